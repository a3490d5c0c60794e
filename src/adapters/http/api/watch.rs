//! `GET /watch`: changes as they happen, as server-sent events (WHATWG HTML, "Server-sent events").
//!
//! An event has the name of the change, and the key in JSON. The id of an event is a position. Browsers and other
//! clients send it again after they have reconnected, and continue there.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, Response, Uri, header};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use tokio::time::Instant;

use crate::adapters::clients::errors::ApiError;
use crate::adapters::clients::metrics::{ClientCall, Outcome};
use crate::adapters::clients::reply_budget::ReplyBudget;
use crate::adapters::entry_json::{JsonBytes, JsonValue, time_text};
use crate::adapters::http::json::render;
use crate::adapters::http::request::headers::find_header;
use crate::domain::ValueKind;
use crate::ports::{Change, ChangeStream, Changes, Watch, WatchStart};

use super::http_api::HttpApi;
use super::many_keys::client_of;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// How often something is sent at least. Proxies close connections that are silent for a minute.
const HEARTBEAT: Duration = Duration::from_secs(15);

/// After this time, the client has to connect again. Its token may have been revoked.
const MAX_AGE: Duration = Duration::from_secs(3_600);

pub(crate) async fn watch(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<Body> {
    let received = Instant::now();
    let parsed = parse(&request).and_then(|watch| {
        client_of(&request).check_prefix(&watch.prefix)?;
        Ok(watch)
    });
    let stream = match parsed {
        Ok(watch) => http_api.api.watch(watch).await.map_err(ApiError::from),
        Err(refusal) => Err(refusal),
    };
    let outcome =
        stream.as_ref().map_or_else(|error| Outcome::Refused(error.code), |_| Outcome::Success);
    http_api.metrics.record(ClientCall::Watch, outcome, received.elapsed());
    let stream = match stream {
        Ok(stream) => stream,
        Err(refusal) => return render::refusal(&refusal).map(Body::new),
    };
    let events = futures_util::stream::unfold(
        Events {
            stream,
            budget: http_api.options.reply_budget().clone(),
            began: received,
            sent: received,
        },
        |mut events| async {
            let text = events.next().await?;
            Some((Ok::<_, std::convert::Infallible>(text), events))
        },
    );
    let mut response = Response::new(Body::from_stream(events));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // nginx would collect events otherwise.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// The query has `prefix`, and `from=start` for all keys that exist.
fn parse(request: &Request) -> Result<Watch, ApiError> {
    let mut watch = Watch { prefix: Vec::new(), from: WatchStart::Now };
    for (name, value) in parameters(request.uri()) {
        match name {
            // Forms write spaces like this.
            "prefix" => watch.prefix = percent_decode_str(&value.replace('+', " ")).collect(),
            "from" if value == "start" => watch.from = WatchStart::Beginning,
            "from" if value == "now" => {}
            _ => {
                let expected = "expected prefix=TEXT, from=start or from=now";
                return Err(ApiError::bad_request(format!("invalid query parameter; {expected}")));
            }
        }
    }
    let last = find_header(request.headers(), &LAST_EVENT_ID).and_then(|last| last.to_str().ok());
    if let Some(last) = last.filter(|last| !last.is_empty()) {
        watch.from = WatchStart::After(last.to_owned());
    }
    Ok(watch)
}

fn parameters(uri: &Uri) -> impl Iterator<Item = (&str, &str)> {
    let parts = uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty());
    parts.map(|part| part.split_once('=').unwrap_or((part, "")))
}

struct Events {
    stream: Box<dyn ChangeStream>,
    budget: ReplyBudget,
    began: Instant,
    /// When something was last sent.
    sent: Instant,
}

impl Events {
    /// The next events as text; `None` when the node stops, or has no memory for them. Then the client connects again.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if self.began.elapsed() > MAX_AGE {
                return None;
            }
            let Changes { changes, position } = self.stream.next().await?;
            if changes.is_empty() && self.sent.elapsed() < HEARTBEAT {
                continue;
            }
            self.sent = Instant::now();
            let mut out = Vec::new();
            let last = changes.len().saturating_sub(1);
            for (place, change) in changes.into_iter().enumerate() {
                let position = position.as_ref().filter(|_| place == last);
                push_event(&mut out, &change, position);
            }
            if out.is_empty() {
                // This is no event for the client, but it remembers the position.
                let position = position.map(|position| format!("id: {position}\n"));
                out = format!(": still here\n{}\n", position.unwrap_or_default()).into_bytes();
            }
            let mut reservation = self.budget.reservation();
            reservation.grow_to(out.len()).ok()?;
            return Some(reservation.attach(out.into()));
        }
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
    timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
}

fn push_event(out: &mut Vec<u8>, change: &Change, position: Option<&String>) {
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
            (data.timestamp, data.expires) = (Some(time_text(*timestamp)), expires.map(time_text));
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
    out.extend_from_slice(format!("event: {name}\ndata: ").as_bytes());
    // This cannot fail, and JSON has no line breaks.
    serde_json::to_writer(&mut *out, &data).ok();
    if let Some(position) = position {
        out.extend_from_slice(format!("\nid: {position}").as_bytes());
    }
    out.extend_from_slice(b"\n\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Key, Timestamp, Value};

    fn request(target: &str, last: Option<&str>) -> Request {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = target.parse().unwrap();
        let last = last.map(|last| last.parse().unwrap());
        request.headers_mut().extend(last.map(|last| (Some(LAST_EVENT_ID), last)));
        request
    }

    #[test]
    fn a_client_that_reconnects_continues_where_it_was() {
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

    #[test]
    fn an_event_is_text_on_one_line_and_the_last_one_has_the_position() {
        let mut out = Vec::new();
        let (key, time) = (Key::new("a\nb").unwrap(), Timestamp::from_nanos(1));
        let added =
            Change::Added { key, value: Value::binary(&[0]), timestamp: time, expires: None };
        push_event(&mut out, &added, None);
        push_event(&mut out, &Change::Synced, Some(&"p".to_owned()));
        let expected = "event: add\ndata: {\"key\":\"a\\nb\",\"value\":{\"base64\":\"AA==\"},\
                        \"timestamp\":\"1970-01-01T00:00:00.000000001Z\"}\n\nevent: synced\ndata: {}\nid: p\n\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
