//! `Replies`: splits encoded replies, so that the replies of several shards can be merged.

use bytes::Bytes;
use lally_formats::resp::{Decoder, Header};

use super::numbers::parse_integer;
use super::reply::CommandError;

/// An iterator over consecutive encoded replies.
pub(crate) struct Replies(pub(crate) Bytes);

impl Replies {
    /// Iterates over the elements of an array reply.
    pub(crate) fn inside(mut array: Bytes) -> Self {
        let mut decoder = Decoder::new(&array);
        decoder.header();
        Self(array.split_off(array.len() - decoder.rest.len()))
    }

    /// The value of an integer, or the length of a string or an array. -1 for a null.
    pub(crate) fn number(reply: &[u8]) -> i64 {
        let number = match Decoder::new(reply).header() {
            Some(Header::Integer(digits)) => parse_integer(digits),
            Some(
                Header::Bulk(len)
                | Header::Verbatim(len)
                | Header::Array(len)
                | Header::Set(len)
                | Header::Push(len)
                | Header::Map(len),
            ) => len.try_into().ok(),
            _ => None,
        };
        number.unwrap_or(-1)
    }

    /// Fails if a reply is an error.
    pub(crate) fn check(reply: Bytes) -> Result<Bytes, CommandError> {
        match Decoder::new(&reply).header() {
            Some(Header::Error(text)) => Err(String::from_utf8_lossy(text).into_owned().into()),
            _ => Ok(reply),
        }
    }
}

impl Iterator for Replies {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut decoder = Decoder::new(&self.0);
        decoder.skip_value();
        let len = self.0.len() - decoder.rest.len();
        (len > 0).then(|| self.0.split_to(len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_split_at_their_boundaries() {
        let all = [
            ":7\r\n",
            "$-1\r\n",
            "$4\r\n\r\n*9\r\n",
            "*0\r\n",
            "*-1\r\n",
            "-ERR no\r\n",
            "*2\r\n%1\r\n$0\r\n\r\n~1\r\n_\r\n=5\r\ntxt:x\r\n",
            ",1.5\r\n",
            "$9\r\ncut",
        ];
        assert_eq!(Replies(all.concat().into()).collect::<Vec<_>>(), all);
    }
}
