//! `GET /watch`: changes as they happen, as server-sent events (WHATWG HTML, "Server-sent events").
//!
//! An event has the name of the change, and the key in JSON. The id of an event is a position. Browsers and other
//! clients send it again after they have reconnected, and continue there.

use std::collections::VecDeque;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, Response, Uri};
use axum::response::sse::{Event, Sse};
use futures_util::stream::unfold;
use lally_clients::errors::ApiError;
use lally_clients::reply_budget::{ReplyBudget, Reservation};
use lally_clients::stats::metrics::{ClientCall, Outcome};
use lally_domain::ValueKind;
use lally_formats::entry_json::{JsonBytes, JsonValue};
use lally_ports::{Change, ChangeStream, Changes, Watch, WatchStart};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use tokio::time::Instant;

use crate::json::render::Time;
use crate::request::headers::find_header;

use super::call::{Call, Reply};
use super::events::{HEARTBEAT, respond};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

pub(super) async fn watch(call: Call) -> Reply<Body> {
    let received = Instant::now();
    let stream = async {
        let watch = parse(&call.head)?;
        call.client.check_prefix(&watch.prefix)?;
        Ok::<_, ApiError>(call.http.api.watch(watch).await?)
    };
    let stream = stream.await;
    let outcome =
        stream.as_ref().map_or_else(|error| Outcome::Refused(error.code), |_| Outcome::Success);
    call.http.metrics.record(ClientCall::Watch, outcome, received.elapsed());
    Ok(Events::respond(stream?, call.http.options.reply_budget()))
}

/// Parses a watch request. The query may have `prefix`, and `from=start` to get all existing keys first.
fn parse(head: &Parts) -> Result<Watch, ApiError> {
    let mut watch = Watch { prefix: Vec::new(), from: WatchStart::Now };
    for (name, value) in parameters(&head.uri) {
        match name {
            // Form encoding writes a space as `+`.
            "prefix" => watch.prefix = percent_decode_str(&value.replace('+', " ")).collect(),
            "from" if value == "start" => watch.from = WatchStart::Beginning,
            "from" if value == "now" => {}
            _ => {
                let expected = "expected prefix=TEXT, from=start or from=now";
                return Err(ApiError::bad_request(format!("invalid query parameter; {expected}")));
            }
        }
    }
    let last = find_header(&head.headers, &LAST_EVENT_ID).and_then(|last| last.to_str().ok());
    if let Some(last) = last.filter(|last| !last.is_empty()) {
        watch.from = WatchStart::After(last.to_owned());
    }
    Ok(watch)
}

pub(super) fn parameters(uri: &Uri) -> impl Iterator<Item = (&str, &str)> {
    let parts = uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty());
    parts.map(|part| part.split_once('=').unwrap_or((part, "")))
}

struct Events {
    stream: Box<dyn ChangeStream>,
    /// The changes that are not sent yet, the position after them, and their memory.
    pending: VecDeque<Change>,
    position: Option<String>,
    reservation: Reservation,
}

impl Events {
    fn respond(stream: Box<dyn ChangeStream>, budget: &ReplyBudget) -> Response<Body> {
        let reservation = budget.reservation();
        let events = Self { stream, pending: VecDeque::new(), position: None, reservation };
        let events = unfold(events, |mut events| async { Some((events.next().await?, events)) });
        respond(Sse::new(events), budget.clone())
    }

    /// The next event. `None` when the node stops, or has no memory for the changes. The client then reconnects.
    async fn next(&mut self) -> Option<Result<Event, axum::Error>> {
        let began = Instant::now();
        while self.pending.is_empty() && began.elapsed() < HEARTBEAT {
            let Changes { changes, position } = self.stream.next().await?;
            // The first change is sent at once, and `respond` counts it.
            self.reservation.grow_to(changes.iter().skip(1).map(length).sum()).ok()?;
            (self.pending, self.position) = (changes.into(), position);
        }
        // The client does not see a comment as an event, but it still remembers the position.
        let heartbeat = || Ok(Event::default().comment("still here"));
        let mut event = self.pending.pop_front().as_ref().map_or_else(heartbeat, event);
        if self.pending.is_empty() {
            self.reservation.set(0);
            if let Some(position) = &self.position {
                event = event.map(|event| event.id(position));
            }
        }
        Some(event)
    }
}

/// The memory that a change holds, in bytes.
fn length(change: &Change) -> usize {
    size_of::<Change>()
        + match change {
            Change::Added { key, value, .. } => key.stored().len() + value.as_bytes().len(),
            Change::Removed { key } | Change::Expired { key } => key.stored().len(),
            Change::Reset | Change::Synced => 0,
        }
}

#[derive(Serialize)]
struct Data<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<JsonBytes<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<JsonBytes<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<JsonValue<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<Time>,
}

fn event(change: &Change) -> Result<Event, axum::Error> {
    let mut data = Data { key: None, member: None, value: None, timestamp: None, expires: None };
    let member = match change {
        Change::Added { key, .. } | Change::Removed { key } => key.member(),
        _ => None,
    };
    data.member = member.map(JsonBytes::of_bytes);
    let name = match change {
        Change::Reset => "reset",
        Change::Synced => "synced",
        Change::Added { key, value, timestamp, expires } => {
            data.key = Some(JsonBytes::of_key(key));
            let has_value = value.kind() != ValueKind::Nothing;
            data.value = has_value.then(|| JsonValue::of(value));
            (data.timestamp, data.expires) = (Some(Time(*timestamp)), expires.map(Time));
            "add"
        }
        Change::Removed { key } => {
            data.key = Some(JsonBytes::of_key(key));
            "remove"
        }
        Change::Expired { key } => {
            data.key = Some(JsonBytes::of_key(key));
            "expire"
        }
    };
    Event::default().event(name).json_data(data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::{Key, Timestamp, Value};

    fn request(target: &str, last: Option<&str>) -> Parts {
        let mut request = axum::http::Request::new(());
        *request.uri_mut() = target.parse().unwrap();
        let last = last.map(|last| last.parse().unwrap());
        request.headers_mut().extend(last.map(|last| (Some(LAST_EVENT_ID), last)));
        request.into_parts().0
    }

    #[test]
    fn reconnecting_client_resumes_from_last_event_id() {
        let watch = |target, last| parse(&request(target, last));
        let prefix = b"user: +\xff".to_vec();
        let from = WatchStart::Beginning;
        let target = "/watch?prefix=user%3A+%2B%ff&from=start";
        assert_eq!(watch(target, None).unwrap(), Watch { prefix: prefix.clone(), from });
        let from = WatchStart::After("a-1-7".into());
        assert_eq!(watch(target, Some("a-1-7")).unwrap(), Watch { prefix, from });
        assert_eq!(watch("/watch", Some("")).unwrap().from, WatchStart::Now);
        for wrong in ["/watch?since=1", "/watch?from=end", "/watch?prefix"] {
            assert_eq!(watch(wrong, None).is_err(), wrong != "/watch?prefix", "{wrong}");
        }
    }

    /// What a client gets for these changes, with this `max_reply_memory`.
    async fn sent(changes: Vec<Change>, max_bytes: usize) -> String {
        let mut changes = Some(Changes { changes, position: Some("p".into()) });
        let mut stream = Box::new(lally_ports::MockChangeStream::new());
        stream.expect_next().returning(move || changes.take());
        let budget = ReplyBudget::default();
        budget.set_max(max_bytes);
        let body = Events::respond(stream, &budget).into_body();
        String::from_utf8(axum::body::to_bytes(body, usize::MAX).await.unwrap().into()).unwrap()
    }

    #[tokio::test]
    async fn stream_ends_when_changes_exceed_reply_memory() {
        for (count, bytes) in [(1, 200_000), (20, 10_000)] {
            let (key, value) = (Key::new("k").unwrap(), Value::binary(&vec![0; bytes]));
            let added = Change::Added { key, value, timestamp: Timestamp::ZERO, expires: None };
            let changes = vec![added; count];
            assert_eq!(sent(changes.clone(), 100_000).await, "");
            assert!(sent(changes, 300_000).await.ends_with("id: p\n\n"));
        }
    }

    #[tokio::test]
    async fn event_data_is_one_line_and_last_event_has_position() {
        let (key, time) = (Key::new("a\nb").unwrap(), Timestamp::from_nanos(1));
        let added =
            Change::Added { key, value: Value::binary(&[0]), timestamp: time, expires: None };
        let expected = "event: add\ndata: {\"key\":\"a\\nb\",\"value\":{\"base64\":\"AA==\"},\
                        \"timestamp\":\"1970-01-01T00:00:00.000000001Z\"}\n\nevent: synced\ndata: {}\nid: p\n\n";
        assert_eq!(sent(vec![added, Change::Synced], 0).await, expected);
    }
}
