//! `Replies`: takes replies apart that a node has written, so that those of several shards can be joined.

use bytes::Bytes;

use super::numbers::parse_integer;
use super::reply::CommandError;

/// Replies that follow each other.
pub(crate) struct Replies(pub(crate) Bytes);

impl Replies {
    /// The elements of an array.
    pub(crate) fn inside(mut array: Bytes) -> Self {
        Self(array.split_off(first_line(&array).len()))
    }

    /// The value of an integer, or the length of a string or an array. -1 for a null.
    pub(crate) fn number(reply: &[u8]) -> i64 {
        first_line(reply).trim_ascii_end().get(1..).and_then(parse_integer).unwrap_or(-1)
    }

    /// Fails if a reply is an error.
    pub(crate) fn check(reply: Bytes) -> Result<Bytes, CommandError> {
        match &reply[..] {
            [b'-', text @ .., b'\r', b'\n'] => {
                Err(String::from_utf8_lossy(text).into_owned().into())
            }
            _ => Ok(reply),
        }
    }
}

impl Iterator for Replies {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let (mut end, mut missing) = (0, 1_usize);
        while missing > 0
            && let Some(rest @ [kind, ..]) = self.0.get(end..)
        {
            let length = usize::try_from(Self::number(rest)).map(|it| it.min(rest.len()));
            end += first_line(rest).len();
            missing -= 1;
            match (kind, length) {
                (b'$' | b'=', Ok(bytes)) => end += bytes + 2,
                (b'*' | b'~' | b'>', Ok(elements)) => missing += elements,
                (b'%', Ok(pairs)) => missing += 2 * pairs,
                _ => {}
            }
        }
        (end > 0).then(|| self.0.split_to(end.min(self.0.len())))
    }
}

/// With its line break.
fn first_line(bytes: &[u8]) -> &[u8] {
    bytes.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reply_ends_where_its_last_element_does() {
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
