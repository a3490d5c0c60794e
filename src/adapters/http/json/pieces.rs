//! `Pieces`: a complete response body in one buffer, or in three if it has a long value. A long value is sent from
//! the store's memory, without a copy.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use lally_clients::reply_budget::Reservation;
use lally_domain::Value;

#[derive(Debug)]
pub(crate) struct Pieces {
    /// The first buffer. Empty after it was sent.
    first: Bytes,
    /// The other two buffers, in order. Boxed, because nearly all bodies have only one.
    rest: Option<Box<[Bytes; 2]>>,
}

impl Pieces {
    /// A body with this value in the middle.
    pub(crate) fn around(before: Vec<u8>, value: Value, after: Vec<u8>) -> Self {
        let rest = [Bytes::from_owner(Held(value)), after.into()];
        Self { first: before.into(), rest: Some(Box::new(rest)) }
    }

    /// A body that is this value and nothing else.
    pub(crate) fn of_value(value: Value) -> Self {
        Self { first: Bytes::from_owner(Held(value)), rest: None }
    }

    /// The whole body in one buffer.
    pub(crate) fn into_bytes(mut self) -> Vec<u8> {
        let mut all = Vec::with_capacity(self.bytes_left());
        while let Some(piece) = self.take() {
            all.extend_from_slice(&piece);
        }
        all
    }

    /// Keeps this reservation until the last buffer is sent.
    pub(crate) fn hold(&mut self, reservation: Reservation) {
        let last = self.rest.as_deref_mut().map_or(&mut self.first, |[_, last]| last);
        *last = reservation.attach(std::mem::take(last));
    }

    fn take(&mut self) -> Option<Bytes> {
        if !self.first.is_empty() {
            return Some(std::mem::take(&mut self.first));
        }
        let piece = self.rest.as_mut()?.iter_mut().find(|piece| !piece.is_empty())?;
        Some(std::mem::take(piece))
    }

    pub(crate) fn bytes_left(&self) -> usize {
        let rest = self.rest.iter().flat_map(|rest| rest.iter());
        self.first.len() + rest.map(Bytes::len).sum::<usize>()
    }
}

impl From<Vec<u8>> for Pieces {
    fn from(body: Vec<u8>) -> Self {
        Self { first: body.into(), rest: None }
    }
}

impl From<Bytes> for Pieces {
    fn from(body: Bytes) -> Self {
        Self { first: body, rest: None }
    }
}

impl From<String> for Pieces {
    fn from(body: String) -> Self {
        body.into_bytes().into()
    }
}

impl Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.take().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes_left() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes_left() as u64)
    }
}

/// Keeps a value in memory until every response that contains it has been sent.
struct Held(Value);

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use http_body_util::BodyExt;

    fn frames(mut body: Pieces) -> Vec<String> {
        let mut frames = Vec::new();
        loop {
            let left = body.size_hint().exact().unwrap();
            assert_eq!(body.is_end_stream(), left == 0);
            let Some(frame) = body.frame().now_or_never().unwrap() else { break };
            let bytes = frame.unwrap().into_data().unwrap();
            assert_eq!(body.size_hint().exact().unwrap() + bytes.len() as u64, left);
            frames.push(String::from_utf8(bytes.to_vec()).unwrap());
        }
        frames
    }

    #[test]
    fn pieces_are_sent_in_order_with_exact_size_hint() {
        assert_eq!(frames(Pieces::from(b"all".to_vec())), ["all"]);
        assert_eq!(frames(Pieces::from(Vec::new())), [""; 0]);
        let around = Pieces::around(b"be".to_vec(), Value::new("value"), b"after".to_vec());
        assert_eq!(frames(around), ["be", "value", "after"]);
        let around = Pieces::around(Vec::new(), Value::new(""), b"after".to_vec());
        assert_eq!(frames(around), ["after"]);
    }

    #[test]
    fn value_is_not_copied() {
        let value = Value::new("value");
        let place = value.as_bytes().as_ptr();
        let mut body = Pieces::around(Vec::new(), value, Vec::new());
        assert_eq!(body.take().unwrap().as_ptr(), place);
    }
}
