//! `RequestIdentity`: the id of a request, and the trace that it belongs to.
//!
//! If a client sends an id, the response has it too. Otherwise the node generates one, except for data requests
//! that are fast and succeed. Nearly all requests are like that, they are never looked up, and a header costs
//! more than a tenth of a read.

use std::sync::atomic::{AtomicU64, Ordering};

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use lally_domain::TraceContext;

use super::headers::find_header;

/// The header with the id, in requests and responses.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The header of the W3C recommendation "Trace Context".
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The maximum length of a request id. Longer ones are ignored.
const MAX_ID_BYTES: usize = 128;

/// Generates ids. They start at a random number, so they almost certainly differ between nodes.
#[derive(Debug)]
pub(crate) struct Ids {
    first: u64,
    made: AtomicU64,
}

impl Default for Ids {
    fn default() -> Self {
        Self { first: rand::random(), made: AtomicU64::new(0) }
    }
}

impl Ids {
    fn make(&self) -> Option<HeaderValue> {
        let number = self.first.wrapping_add(self.made.fetch_add(1, Ordering::Relaxed));
        HeaderValue::try_from(format!("{number:016x}")).ok()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RequestIdentity {
    id: Option<HeaderValue>,
    trace: Option<TraceContext>,
}

impl RequestIdentity {
    /// Reads the id and the trace from the headers. Invalid ones are ignored.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self {
            id: find_header(headers, &REQUEST_ID).filter(|id| is_id(id)).cloned(),
            trace: find_header(headers, &TRACEPARENT)
                .and_then(|header| TraceContext::parse(header.to_str().ok()?)),
        }
    }

    /// Generates an id if there is none.
    pub(crate) fn ensure_id(&mut self, ids: &Ids) {
        if self.id.is_none() {
            self.id = ids.make();
        }
    }

    pub(crate) fn id(&self) -> Option<&str> {
        self.id.as_ref()?.to_str().ok()
    }

    /// The trace that the request belongs to, if there is one.
    pub(crate) const fn trace(&self) -> Option<TraceContext> {
        self.trace
    }

    /// The id of the trace, as text.
    pub(crate) fn trace_id(&self) -> Option<String> {
        self.trace.map(TraceContext::trace_id)
    }

    /// Adds the id, if there is one, to the headers of the response.
    pub(crate) fn add_id_header(self, headers: &mut HeaderMap) {
        if let Some(id) = self.id {
            headers.insert(REQUEST_ID, id);
        }
    }
}

/// Whether this is a valid id: not too long, and only visible ASCII, so that it is safe in logs and headers.
fn is_id(value: &HeaderValue) -> bool {
    let bytes = value.as_bytes();
    (1..=MAX_ID_BYTES).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_id_must_be_short_visible_ascii() {
        let long = "i".repeat(MAX_ID_BYTES);
        for (text, is) in [
            ("a", true),
            ("req-1/2:{3}", true),
            (long.as_str(), true),
            ("", false),
            ("a b", false),
            ("a\tb", false),
            ("\u{e9}", false),
            (&format!("{long}i"), false),
        ] {
            let value = HeaderValue::from_bytes(text.as_bytes()).unwrap();
            assert_eq!(is_id(&value), is, "{text:?}");
        }
    }

    #[test]
    fn generated_ids_are_unique() {
        let ids = Ids::default();
        let made: std::collections::BTreeSet<_> =
            (0..100).map(|_| ids.make().unwrap().to_str().unwrap().to_owned()).collect();
        assert!(made.len() == 100 && made.iter().all(|id| id.len() == 16));
        assert_ne!(Ids::default().first, ids.first);
    }
}
