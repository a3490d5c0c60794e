//! Formats the responses of a node for display.

use std::borrow::Cow;
use std::fmt::Write;

use lally_domain::types::stream::StreamEntry;
use lally_formats::entry_json::{JsonBytes, JsonValue};
use lally_ports::OpKind;
use serde_json::json;

use crate::names;

use super::responses::{
    ClusterResponse, DataResponse, ListedMember, NodeCopy, NodeInfo, OtherNode, Quorum,
    ResponseStatus, StopResponse,
};

/// The response to `get`, `add` or `remove`; empty if the command only ends with an exit code. A value that does not go
/// to a terminal is printed exactly as it is stored.
pub(crate) fn data(call: OpKind, response: &DataResponse, is_terminal: bool) -> Cow<'_, [u8]> {
    match (call, &response.value, &response.timestamp) {
        (
            OpKind::Get,
            Some(
                JsonValue::Bytes(JsonBytes::Text(text)) | JsonValue::Element(JsonBytes::Text(text)),
            ),
            _,
        ) if is_terminal => format!("{}\n", escape_control_chars(text)).into_bytes().into(),
        (OpKind::Get, Some(JsonValue::Score(score)), _) if is_terminal => {
            format!("{score}\n").into_bytes().into()
        }
        (OpKind::Get, Some(value), _) if is_terminal => {
            let length = value.to_bytes().len();
            let hint = "redirect the output to a file, or use --raw";
            format!("binary value of {length} bytes; {hint}\n").into_bytes().into()
        }
        (OpKind::Get, Some(value), _) => value.to_bytes(),
        (OpKind::Add, _, Some(timestamp)) if response.status == ResponseStatus::Success => {
            let Quorum { required, achieved } = response.quorum;
            let timestamp = escape_control_chars(timestamp);
            format!("stored at {timestamp}; nodes: {achieved}, required: {required}\n")
                .into_bytes()
                .into()
        }
        (OpKind::Expire, _, Some(_)) if response.status == ResponseStatus::Success => {
            let expires = response.expires.as_deref().map(escape_control_chars);
            let text =
                expires.map_or("never expires\n".to_owned(), |at| format!("expires at {at}\n"));
            text.into_bytes().into()
        }
        (OpKind::Remove, _, Some(_)) if response.status == ResponseStatus::Success => {
            b"removed\n".into()
        }
        (OpKind::Increment, Some(number), _) if response.status == ResponseStatus::Success => {
            [number.to_bytes().as_ref(), b"\n"].concat().into()
        }
        _ => Cow::default(),
    }
}

/// A line for a member. The position of an element of a list is left out: it is binary, and only gives the order.
pub(crate) fn member(response: &ListedMember, as_json: bool, is_terminal: bool) -> String {
    if as_json {
        let json = json!(response).to_string();
        return if is_terminal { escape_json_control_chars(&json).into_owned() } else { json };
    }
    let name = names::shown(response.member.as_bytes());
    match &response.value {
        None => name.into(),
        Some(JsonValue::Element(element)) => names::shown(element.as_bytes()).into(),
        Some(JsonValue::Stream(value)) => {
            let entry = StreamEntry::read(value.as_bytes());
            entry.fields().fold(entry.id.to_string(), |line, it| line + "\t" + &names::shown(it))
        }
        Some(value) => format!("{name}\t{}", names::shown(&value.to_bytes())),
    }
}

/// Escapes characters that could control a terminal, except line breaks and tabs.
pub(crate) fn escape_control_chars(text: &str) -> Cow<'_, str> {
    let is_control_char = |c: char| c.is_control() && c != '\n' && c != '\t';
    if !text.contains(is_control_char) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if is_control_char(c) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    Cow::Owned(shown)
}

/// Escapes characters in JSON that could control a terminal, without changing its meaning.
pub(crate) fn escape_json_control_chars(json: &str) -> Cow<'_, str> {
    // JSON itself does not allow control characters below the space.
    let is_control_char = |c: char| ('\u{7f}'..='\u{9f}').contains(&c);
    if !json.contains(is_control_char) {
        return Cow::Borrowed(json);
    }
    let mut shown = String::with_capacity(json.len() + 16);
    for c in json.chars() {
        if is_control_char(c) {
            // Writing to a String does not fail.
            write!(shown, "\\u{:04x}", u32::from(c)).unwrap_or_default();
        } else {
            shown.push(c);
        }
    }
    Cow::Owned(shown)
}

/// Formats the nodes of the cluster, one per line. The queried node comes first.
pub(crate) fn cluster(response: &ClusterResponse) -> String {
    let ClusterResponse { keys, tombstones, term, .. } = response;
    let [cluster, digest] =
        [&response.cluster, &response.digest].map(|text| escape_control_chars(text));
    let titles = [
        "ID", "STATE", "ROLE", "GRPC", "HTTP", "VERSION", "HINTS", "IN SYNC", "LAG", "HEARD",
        "CLOCK",
    ];
    let mut rows = vec![titles.map(str::to_owned)];
    rows.push(row(&response.node, ["-"; 5].map(str::to_owned)));
    for other in &response.members {
        let OtherNode { node, hints, in_sync, clock_offset_ms, last_heard_ms, lag_ms } = other;
        let clock = clock_offset_ms.map_or_else(unknown, |ms| format!("{ms:+} ms"));
        let heard = last_heard_ms.map_or_else(unknown, |ms| format!("{} ago", seconds(ms)));
        let lag = lag_ms.map_or_else(unknown, seconds);
        rows.push(row(node, [hints.to_string(), yes(*in_sync).to_owned(), lag, heard, clock]));
    }
    let mut out = match response.copies {
        None => format!(
            "cluster {cluster}: {keys} keys, {tombstones} tombstones, digest {digest}, term {term}\n"
        ),
        Some(copies) => format!(
            "cluster {cluster}: {copies} copies of each key (see `lally layout`); {keys} keys, {tombstones} tombstones on this node\n"
        ),
    };
    out.push_str(&table(&rows));
    out
}

fn unknown() -> String {
    "-".to_owned()
}

/// A time in whole seconds, because it is not known more precisely.
fn seconds(ms: u64) -> String {
    format!("{} s", ms / 1_000)
}

fn row(node: &NodeInfo, rest: [String; 5]) -> [String; 11] {
    let [hints, in_sync, lag, heard, clock] = rest;
    let NodeInfo { id, state, grpc_addr, http_addr, primary, version } = node;
    let role = if *primary { "primary" } else { "-" }.to_owned();
    let version = version.as_ref().map_or("-", String::as_str);
    let [id, state, grpc_addr, http_addr, version] = [id, state, grpc_addr, http_addr, version]
        .map(|text| escape_control_chars(text).into_owned());
    [id, state, role, grpc_addr, http_addr, version, hints, in_sync, lag, heard, clock]
}

/// Formats columns that are as wide as their content.
pub(crate) fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let mut widths = [0; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    let mut out = String::new();
    for row in rows {
        let mut line = String::new();
        for (width, cell) in widths.iter().zip(row) {
            // Writing to a String does not fail.
            write!(line, "{cell:<width$}  ").unwrap_or_default();
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// Formats each node's copy of a key, one per line.
pub(crate) fn copies(copies: &[NodeCopy]) -> String {
    let mut rows = vec![["ID", "HTTP", "COPY", "WRITTEN", "HOLDS"].map(str::to_owned)];
    for copy in copies {
        let NodeCopy { node, http_addr, state, value, timestamp, removed, error } = copy;
        let holds = match (error, value) {
            (Some(error), _) => error.clone(),
            (None, Some(value)) => format!("a value of {} bytes", value.to_bytes().len()),
            (None, None) if *removed => "its removal".to_owned(),
            (None, None) if timestamp.is_some() => "members".to_owned(),
            (None, None) => "nothing".to_owned(),
        };
        let timestamp = timestamp.as_ref().map_or("-", String::as_str);
        let row = [node, http_addr, state, timestamp, &holds];
        rows.push(row.map(|text| escape_control_chars(text).into_owned()));
    }
    table(&rows)
}

/// The status of a node, in three lines.
pub(crate) fn status(
    addr: &str,
    not_ready: Option<&str>,
    cluster: &ClusterResponse,
    stop: &StopResponse,
) -> String {
    let others = &cluster.members;
    let count = |state: &str| others.iter().filter(|other| other.node.state == state).count();
    let behind = others.iter().filter(|other| !other.in_sync).count();
    let ready = not_ready
        .map_or("ready".to_owned(), |why| format!("not ready: {}", escape_control_chars(why)));
    let version = cluster.node.version.as_ref();
    let version =
        version.map(|is| format!(", version {}", escape_control_chars(is))).unwrap_or_default();
    let lag = others.iter().filter(|other| !other.in_sync).filter_map(|other| other.lag_ms).max();
    let lag = lag.map(|ms| format!(" (for up to {})", seconds(ms))).unwrap_or_default();
    let place = if cluster.copies.is_some() { " on this node" } else { "" };
    let stopping = if stop.safe {
        "safe to stop".to_owned()
    } else {
        format!("not safe to stop: {}", escape_control_chars(&stop.reasons.join("; ")))
    };
    format!(
        "node {} of cluster {} at {addr}{version}: {ready}\n{} keys, {} tombstones{place}; {} other nodes, {} alive, {behind} \
         not in sync{lag}\n{stopping}\n",
        escape_control_chars(&cluster.node.id),
        escape_control_chars(&cluster.cluster),
        cluster.keys,
        cluster.tombstones,
        others.len(),
        count("alive"),
    )
}

const fn yes(is_so: bool) -> &'static str {
    if is_so { "yes" } else { "no" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_scores_and_elements_of_lists_as_text() {
        for (value, shown) in [(r#"{"score":"1.5"}"#, "1.5\n"), (r#"{"element":"a"}"#, "a\n")] {
            let response = format!(
                r#"{{"status":"success","value":{value},"timestamp":"t","quorum":{{"required":1,"achieved":1}},"message":""}}"#
            );
            let response = serde_json::from_str(&response).unwrap();
            assert_eq!(data(OpKind::Get, &response, true), shown.as_bytes());
        }
    }

    fn cluster_response() -> ClusterResponse {
        serde_json::from_str(
            r#"{"cluster":"lally","node":{"id":"1","grpc_addr":"a:1","http_addr":"a:2","state":"alive",
                "primary":true,"version":"0.2.0"},"members":[{"id":"22","grpc_addr":"bb:1","http_addr":"b:2","state":"down","hints":7,
                "in_sync":false,"clock_offset_ms":-3,"last_heard_ms":61999,"lag_ms":62000,
                "version":null}],"keys":5,"tombstones":1,"digest":"00ff","term":4}"#,
        )
        .unwrap()
    }

    #[test]
    fn cluster_nodes_are_shown_in_columns() {
        let expected = "\
cluster lally: 5 keys, 1 tombstones, digest 00ff, term 4
ID  STATE  ROLE     GRPC  HTTP  VERSION  HINTS  IN SYNC  LAG   HEARD     CLOCK
1   alive  primary  a:1   a:2   0.2.0    -      -        -     -         -
22  down   -        bb:1  b:2   -        7      no       62 s  61 s ago  -3 ms
";
        assert_eq!(cluster(&cluster_response()), expected);
    }

    #[test]
    fn status_shows_readiness_and_stop_safety_with_reasons() {
        let safe = StopResponse { safe: true, reasons: Vec::new() };
        let expected = "node 1 of cluster lally at a:2, version 0.2.0: ready\n5 keys, 1 tombstones; \
                        1 other nodes, 0 alive, 1 not in sync (for up to 62 s)\nsafe to stop\n";
        assert_eq!(status("a:2", None, &cluster_response(), &safe), expected);
        let reasons = vec!["it is the last one".to_owned(), "b needs it".to_owned()];
        let shown = status(
            "a:2",
            Some("joining"),
            &cluster_response(),
            &StopResponse { safe: false, reasons },
        );
        assert!(shown.contains("not ready: joining\n"), "{shown}");
        assert!(shown.ends_with("not safe to stop: it is the last one; b needs it\n"), "{shown}");
    }

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(escape_control_chars("\u{1b}[2Jx\r"), "\\u{1b}[2Jx\\r");
        for text in ["", "a b", "a\n\tb", "é🦀", "\\u{1b}"] {
            assert!(matches!(escape_control_chars(text), Cow::Borrowed(_)), "{text:?}");
        }
        assert_eq!(escape_control_chars("\u{9b}31m"), "\\u{9b}31m");
    }

    #[test]
    fn escaping_control_characters_preserves_json_value() {
        let value = "\u{9b}2J é\u{7f}\n";
        let json = serde_json::to_string(value).unwrap();
        let shown = escape_json_control_chars(&json);
        assert!(!shown.contains(char::is_control), "{shown}");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), value);
        assert!(matches!(escape_json_control_chars("{}"), Cow::Borrowed(_)));
    }
}
