//! Writes the responses about the node and its cluster.

use std::io::Write;

use axum::body::Body;
use axum::http::{HeaderValue, Response, StatusCode, header};

use crate::adapters::http::client::download::EXPECTED_BYTES;
use crate::domain::{Home, Member, MemberState, StopRisk};
use crate::ports::{BackupStream, ClusterStatus, Compacted, Holdings};

use super::json_text::push_text;
use super::render::{
    ENVELOPE_BYTES, ResponseBody, json, push_list, push_number, push_optional_timestamp,
};

/// The response to `/nodes`.
pub(crate) fn nodes(addresses: &[String]) -> Response<ResponseBody> {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + 32 * addresses.len());
    out.extend_from_slice(br#"{"status":"success","nodes":["#);
    push_list(&mut out, addresses, push_text);
    out.extend_from_slice(b"]}");
    json(StatusCode::OK, out)
}

/// The response to `/cluster`. `copies` is 0 unless the cluster is partitioned.
pub(crate) fn cluster(status: &ClusterStatus, copies: usize) -> Response<ResponseBody> {
    let mut out = Vec::with_capacity(2 * ENVELOPE_BYTES + 160 * status.members.len());
    out.extend_from_slice(br#"{"status":"success","cluster":"#);
    push_text(&mut out, &status.cluster);
    out.extend_from_slice(br#","node":{"#);
    push_member(&mut out, &status.node.member, status.node.state, status.home);
    out.extend_from_slice(br#","version":"#);
    push_text(&mut out, &status.node.version);
    push_holdings(&mut out, Some(status.store.holdings()));
    out.extend_from_slice(br#"},"members":["#);
    push_list(&mut out, &status.members, |out, other| {
        out.push(b'{');
        push_member(out, &other.member, other.state, status.home);
        out.extend_from_slice(br#","hints":"#);
        push_number(out, other.hints);
        out.extend_from_slice(if other.in_sync {
            br#","in_sync":true,"clock_offset_ms":"#
        } else {
            br#","in_sync":false,"clock_offset_ms":"#
        });
        push_optional(out, other.clock_offset_ms);
        out.extend_from_slice(br#","last_heard_ms":"#);
        push_optional(out, other.last_heard.map(|time| time.as_millis()));
        out.extend_from_slice(br#","lag_ms":"#);
        push_optional(out, other.lag.map(|time| time.as_millis()));
        out.extend_from_slice(br#","version":"#);
        match &other.version {
            Some(version) => push_text(out, version),
            None => out.extend_from_slice(b"null"),
        }
        push_holdings(out, other.calls.holdings);
        out.push(b'}');
    });
    out.extend_from_slice(br#"],"keys":"#);
    push_number(&mut out, status.store.keys);
    out.extend_from_slice(br#","tombstones":"#);
    push_number(&mut out, status.store.tombstones);
    out.extend_from_slice(br#","digest":"#);
    push_text(&mut out, &status.digest.to_string());
    out.extend_from_slice(br#","horizon":"#);
    push_optional_timestamp(&mut out, status.horizon);
    out.extend_from_slice(br#","term":"#);
    push_number(&mut out, status.term);
    if copies > 0 {
        out.extend_from_slice(br#","copies":"#);
        push_number(&mut out, copies as u64);
    }
    out.push(b'}');
    json(StatusCode::OK, out)
}

/// The response to `/cluster/failover`.
pub(crate) fn failover(Home { node, term }: Home) -> Response<ResponseBody> {
    json(
        StatusCode::OK,
        format!(r#"{{"status":"success","home":"{node}","term":{term}}}"#).into_bytes(),
    )
}

/// The response to `/cluster/safe-to-stop`.
pub(crate) fn stop_risks(risks: &[StopRisk]) -> Response<ResponseBody> {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + 128 * risks.len());
    out.extend_from_slice(if risks.is_empty() {
        br#"{"status":"success","safe":true,"reasons":["#
    } else {
        br#"{"status":"success","safe":false,"reasons":["#
    });
    push_list(&mut out, risks, |out, risk| push_text(out, &risk.to_string()));
    out.extend_from_slice(b"]}");
    json(StatusCode::OK, out)
}

/// The response to `/admin/compact`.
pub(crate) fn compacted(compacted: &Compacted) -> Response<ResponseBody> {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES);
    let Compacted { records, bytes_before, bytes_after } = *compacted;
    out.extend_from_slice(br#"{"status":"success","records":"#);
    push_number(&mut out, records);
    out.extend_from_slice(br#","bytes_before":"#);
    push_number(&mut out, bytes_before);
    out.extend_from_slice(br#","bytes_after":"#);
    push_number(&mut out, bytes_after);
    out.extend_from_slice(br#","message":"The log is compacted."}"#);
    json(StatusCode::OK, out)
}

/// The response to `/admin/backup`, sent piece by piece. If the backup fails, the connection is broken, so that no
/// client considers it complete.
pub(crate) fn backup(stream: Box<dyn BackupStream>) -> Response<Body> {
    let expected_bytes = HeaderValue::from(stream.expected_bytes());
    let pieces = futures_util::stream::try_unfold(stream, |mut stream| async move {
        stream.next().await.map(|piece| piece.map(|bytes| (bytes, stream)))
    });
    let mut response = Response::new(Body::from_stream(pieces));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(EXPECTED_BYTES, expected_bytes);
    response
}

/// The name of a state in `/cluster` and in the metrics.
pub(crate) const fn state_name(state: MemberState) -> &'static str {
    match state {
        MemberState::Joining => "joining",
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
        MemberState::Left => "left",
    }
}

fn push_member(out: &mut Vec<u8>, member: &Member, state: MemberState, home: Option<Home>) {
    out.extend_from_slice(br#""id":"#);
    push_text(out, &member.id.to_string());
    out.extend_from_slice(br#","grpc_addr":"#);
    push_text(out, &member.grpc_addr);
    out.extend_from_slice(br#","http_addr":"#);
    push_text(out, &member.http_addr);
    out.extend_from_slice(br#","state":"#);
    push_text(out, state_name(state));
    let is_home = home.is_some_and(|home| home.node == member.id);
    out.extend_from_slice(if is_home { br#","home":true"# } else { br#","home":false"# });
}

fn push_holdings(out: &mut Vec<u8>, holdings: Option<Holdings>) {
    out.extend_from_slice(br#","keys":"#);
    push_optional(out, holdings.map(|held| held.keys));
    out.extend_from_slice(br#","memory_bytes":"#);
    push_optional(out, holdings.map(|held| held.memory_bytes));
}

fn push_optional(out: &mut Vec<u8>, number: Option<impl std::fmt::Display>) {
    match number {
        Some(number) => write!(out, "{number}").unwrap_or_default(),
        None => out.extend_from_slice(b"null"),
    }
}
