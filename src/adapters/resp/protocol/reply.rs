//! `Reply`: writes replies, in version 2 or 3 of the protocol.

use std::borrow::Cow;

use bytes::Bytes;
use lally_clients::errors::Code;
use lally_clients::reply_budget::{NoRoom, ReplyBudget, Reservation, UNCOUNTED_BYTES};
use lally_domain::{InvalidKey, Score};
use lally_ports::{ClientError, Refusal};

use super::glob::InvalidGlob;
use super::numbers::{as_whole, float_text};

/// Marks retry arguments in the buffer. No reply starts with this byte.
const RETRY: u8 = b' ';

/// Why a command was refused, as the client sees it: a code in capitals, and a sentence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommandError(pub(crate) Cow<'static, str>);

impl CommandError {
    pub(crate) const SYNTAX: Self = Self::new("ERR syntax error");
    pub(crate) const NOT_AN_INTEGER: Self =
        Self::new("ERR value is not an integer or out of range");
    pub(crate) const NOT_A_FLOAT: Self = Self::new("ERR value is not a valid float");
    pub(crate) const NO_SUCH_KEY: Self = Self::new("ERR no such key");
    pub(crate) const OUT_OF_RANGE: Self = Self::new("ERR index out of range");
    pub(crate) const WRONG_TYPE: Self =
        Self::new("WRONGTYPE Operation against a key holding the wrong kind of value");
    pub(crate) const MOVING: Self =
        Self::new("TRYAGAIN the keys are moving to other nodes; nothing was changed");
    pub(crate) const PARTIAL: Self = Self::new(
        "NOREPLICAS fewer nodes than required answered in time; a write may have taken effect",
    );

    pub(crate) const fn new(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }

    /// The error code for metrics and the slow log.
    pub(crate) fn code(&self) -> Code {
        match self.0.split(' ').next().unwrap_or_default() {
            "WRONGTYPE" => Code::WrongType,
            "OOM" => Code::MemoryFull,
            "NOAUTH" | "WRONGPASS" => Code::Unauthorized,
            "NOPERM" => Code::Forbidden,
            "LOADING" | "CLUSTERDOWN" => Code::NotReady,
            "MISCONF" => Code::DiskFull,
            "BUSY" => Code::Overloaded,
            _ => Code::BadRequest,
        }
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<InvalidKey> for CommandError {
    fn from(error: InvalidKey) -> Self {
        format!("ERR {error}").into()
    }
}

impl From<InvalidGlob> for CommandError {
    fn from(error: InvalidGlob) -> Self {
        format!("ERR {error}").into()
    }
}

impl From<NoRoom> for CommandError {
    fn from(error: NoRoom) -> Self {
        let code = if error == NoRoom::Busy { "BUSY" } else { "ERR" };
        format!("{code} {error}").into()
    }
}

impl From<Refusal> for CommandError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::WrongType(_) => Self::WRONG_TYPE,
            Refusal::NotANumber => Self::NOT_AN_INTEGER,
            Refusal::OutOfRange => Self::new("ERR increment or decrement would overflow"),
            Refusal::ConditionFailed | Refusal::TooLong => format!("ERR {refusal}").into(),
        }
    }
}

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(refusal) => refusal.into(),
            ClientError::MemoryFull { .. } => {
                Self::new("OOM command not allowed when used memory > 'maxmemory'.")
            }
            ClientError::TooLarge { max_bytes, .. } => format!(
                "ERR string exceeds maximum allowed size ({max_bytes} bytes, redis_max_value_bytes)"
            )
            .into(),
            ClientError::NotReady(why) => format!("LOADING the node is not ready: {why}").into(),
            ClientError::NoPrimary | ClientError::NoOwner => format!("NOREPLICAS {error}").into(),
            ClientError::DiskFull | ClientError::DurabilityLag => format!("MISCONF {error}").into(),
            ClientError::Overloaded(_) => format!("BUSY {error}; try again later").into(),
            ClientError::SpansShards => Self::MOVING,
            ClientError::Vetoed { .. } => format!("NOPERM {error}").into(),
            other => format!("ERR {other}").into(),
        }
    }
}

/// A buffer for replies. Its memory counts towards the reply budget that all clients share.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) bytes: Vec<u8>,
    /// Shared strings that were not copied into `bytes`, each with its offset in `bytes`.
    shared: Vec<(usize, Bytes)>,
    reservation: Reservation,
    /// The size limit, if the reply is for another node that has less memory left.
    pub(crate) max_bytes: usize,
    /// Set when a string was omitted because it did not fit. The reply is then invalid.
    pub(crate) refused: Option<NoRoom>,
    pub(crate) is_resp3: bool,
}

impl Reply {
    pub(crate) fn new(budget: &ReplyBudget, is_resp3: bool) -> Self {
        Self {
            bytes: Vec::new(),
            shared: Vec::new(),
            reservation: budget.reservation(),
            max_bytes: usize::MAX,
            refused: None,
            is_resp3,
        }
    }

    /// Reserves memory for the content plus `more` bytes. Returns `false` if the reply is [refused](Self::refused).
    pub(crate) fn reserve(&mut self, more: usize) -> bool {
        let bytes = self.bytes.len() + more;
        if bytes > self.reservation.bytes() && self.refused.is_none() {
            self.refused = self.reservation.grow_to(bytes).err();
        }
        if bytes > self.max_bytes {
            self.refused.get_or_insert(NoRoom::Busy);
        }
        self.refused.is_none()
    }

    /// Whether the content from offset `begun` is only a null, or [arguments for a retry](Self::retry_with).
    pub(crate) fn is_nothing_from(&self, begun: usize) -> bool {
        matches!(self.bytes.get(begun..), Some(b"*-1\r\n" | b"$-1\r\n" | b"_\r\n" | [RETRY, ..]))
    }

    /// Signals that a blocking command found nothing, and must be retried with these as its last arguments.
    pub(crate) fn retry_with(&mut self, arguments: &[impl ToString]) {
        for argument in arguments {
            self.bytes.push(RETRY);
            self.bytes.extend_from_slice(argument.to_string().as_bytes());
        }
    }

    /// If this has only [arguments for a retry](Self::retry_with), returns them and leaves a null.
    pub(crate) fn take_retry(&mut self) -> Option<Vec<Vec<u8>>> {
        self.pieces().flatten().next().filter(|first| **first == RETRY)?;
        let all = self.take();
        self.null_array();
        Some(all.split(|byte| *byte == RETRY).skip(1).map(<[u8]>::to_vec).collect())
    }

    /// Removes and returns the whole content. Avoids a copy, which would not count towards the budget.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        let all = if self.shared.is_empty() {
            std::mem::take(&mut self.bytes)
        } else {
            self.pieces().collect::<Vec<_>>().concat()
        };
        self.truncate(0);
        all
    }

    /// Counts the content towards the budget, even if that exceeds it.
    pub(crate) fn count_memory(&mut self) {
        self.reservation.set(self.bytes.len());
    }

    /// Truncates the content to `len` bytes, and frees the unused memory.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.shared.retain(|(place, _)| *place < len);
        if self.bytes.capacity() > 2 * len.max(UNCOUNTED_BYTES / 2) {
            self.bytes.shrink_to_fit();
        }
        self.refused = None;
        self.count_memory();
    }

    /// Appends replies that were written elsewhere. Long ones are not copied if that can be avoided.
    pub(crate) fn append(&mut self, replies: Bytes) {
        if self.bytes.is_empty() && replies.len() > UNCOUNTED_BYTES {
            self.bytes = replies.into();
        } else {
            self.bytes.extend_from_slice(&replies);
        }
        self.count_memory();
    }

    /// How many bytes there are to send.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.shared.iter().map(|(_, bytes)| bytes.len()).sum::<usize>()
    }

    /// The byte slices to send, in order.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let shared = self.shared.iter().map(|(place, bytes)| (*place, &**bytes));
        let mut from = 0;
        let pieces =
            shared.chain([(self.bytes.len(), &[][..])]).flat_map(move |(place, shared)| {
                [
                    self.bytes.get(std::mem::replace(&mut from, place)..place).unwrap_or_default(),
                    shared,
                ]
            });
        pieces.filter(|piece| !piece.is_empty())
    }

    /// Returns the written bytes and their memory reservation.
    pub(crate) fn into_parts(self) -> (Vec<u8>, Reservation) {
        (self.bytes, self.reservation)
    }

    pub(crate) fn ok(&mut self) {
        self.simple("OK");
    }

    pub(crate) fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    pub(crate) fn error(&mut self, error: &CommandError) {
        // A line break would end the reply.
        let text = error.0.replace(['\r', '\n'], " ");
        self.line(b'-', text.as_bytes());
    }

    pub(crate) fn integer(&mut self, number: i64) {
        self.number(b':', number);
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.integer(i64::try_from(count).unwrap_or(i64::MAX));
    }

    pub(crate) fn boolean(&mut self, is_true: bool) {
        self.integer(i64::from(is_true));
    }

    pub(crate) fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        if self.reserve(bytes.len()) {
            self.short_bulk(bytes);
        }
    }

    /// Writes a bulk string even if the budget is exhausted. The caller must limit how many it writes.
    pub(crate) fn short_bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        self.length(b'$', bytes.len());
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string that many clients receive.
    /// A long one is not copied, and its owner accounts for its memory.
    pub(crate) fn shared_bulk(&mut self, bytes: &Bytes) {
        if bytes.len() <= UNCOUNTED_BYTES {
            return self.short_bulk(bytes);
        }
        self.length(b'$', bytes.len());
        self.shared.push((self.bytes.len(), bytes.clone()));
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes human-readable text: a verbatim string in RESP3, a bulk string in RESP2.
    pub(crate) fn verbatim(&mut self, text: &str) {
        self.formatted(b"txt", text.as_bytes());
    }

    /// Writes a verbatim string with a three-byte format name. In RESP2, writes a bulk string.
    pub(crate) fn formatted(&mut self, format: &[u8], text: &[u8]) {
        if !self.is_resp3 {
            return self.bulk(text);
        }
        self.length(b'=', text.len() + 4);
        self.bytes.extend(format.iter().chain(b"   ").take(3).chain(b":"));
        self.bytes.extend_from_slice(text);
        self.bytes.extend_from_slice(b"\r\n");
    }

    pub(crate) fn big_number(&mut self, digits: &str) {
        if self.is_resp3 { self.line(b'(', digits.as_bytes()) } else { self.bulk(digits) }
    }

    pub(crate) fn optional(&mut self, bytes: Option<impl AsRef<[u8]>>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    pub(crate) fn score(&mut self, score: Score) {
        self.float(score.as_f64());
    }

    pub(crate) fn float(&mut self, number: f64) {
        match as_whole(number) {
            _ if !self.is_resp3 => self.float_bulk(number),
            Some(whole) => self.number(b',', whole),
            None => self.line(b',', float_text(number).as_bytes()),
        }
    }

    /// Writes a float that is already formatted.
    pub(crate) fn decimal(&mut self, text: &str) {
        if !self.is_resp3 {
            self.bulk(text);
        } else if self.reserve(text.len()) {
            self.line(b',', text.as_bytes());
        }
    }

    /// Writes a float as a bulk string, in both protocol versions.
    pub(crate) fn float_bulk(&mut self, number: f64) {
        match as_whole(number) {
            Some(whole) => self.bulk(digits(whole, &mut [0; 20])),
            None => self.bulk(float_text(number)),
        }
    }

    pub(crate) fn null(&mut self) {
        self.bytes.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub(crate) fn null_array(&mut self) {
        self.bytes.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// Writes the header of an array. `len` replies must follow.
    pub(crate) fn array(&mut self, len: usize) {
        self.length(b'*', len);
    }

    /// Writes the header of a map. `len` pairs of replies must follow.
    pub(crate) fn map(&mut self, len: usize) {
        if self.is_resp3 { self.length(b'%', len) } else { self.length(b'*', 2 * len) }
    }

    pub(crate) fn set(&mut self, len: usize) {
        self.length(if self.is_resp3 { b'~' } else { b'*' }, len);
    }

    /// Writes the header of a push message, which is not a reply to a command.
    pub(crate) fn push(&mut self, len: usize) {
        self.length(if self.is_resp3 { b'>' } else { b'*' }, len);
    }

    pub(crate) fn strings(&mut self, strings: &[impl AsRef<[u8]>]) {
        self.array(strings.len());
        for string in strings {
            self.bulk(string);
        }
    }

    /// Writes pairs of names and values as a map.
    pub(crate) fn string_map(&mut self, pairs: &[(&str, String)]) {
        self.map(pairs.len());
        for (name, value) in pairs {
            self.bulk(name);
            self.bulk(value);
        }
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.bytes.push(kind);
        self.bytes.extend_from_slice(text);
        self.bytes.extend_from_slice(b"\r\n");
    }

    fn length(&mut self, kind: u8, len: usize) {
        self.number(kind, i64::try_from(len).unwrap_or(i64::MAX));
    }

    fn number(&mut self, kind: u8, number: i64) {
        match u8::try_from(number) {
            Ok(digit @ 0..10) => self.bytes.extend_from_slice(&[kind, b'0' + digit, b'\r', b'\n']),
            Ok(two @ 10..100) => self.bytes.extend_from_slice(&[
                kind,
                b'0' + two / 10,
                b'0' + two % 10,
                b'\r',
                b'\n',
            ]),
            _ => self.line(kind, digits(number, &mut [0; 20])),
        }
    }
}

/// Formats a number at the end of `buffer`, and returns that part.
fn digits(number: i64, buffer: &mut [u8; 20]) -> &[u8] {
    let (mut left, mut len) = (number.unsigned_abs(), 0);
    for place in buffer.iter_mut().rev() {
        *place = if left > 0 || len == 0 {
            b'0' + u8::try_from(left % 10).unwrap_or_default()
        } else {
            b'-'
        };
        if left == 0 && len > 0 {
            len += usize::from(number < 0);
            break;
        }
        (left, len) = (left / 10, len + 1);
    }
    buffer.get(buffer.len() - len..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(is_resp3: bool, write: impl FnOnce(&mut Reply)) -> String {
        let mut reply = Reply::new(&ReplyBudget::default(), is_resp3);
        write(&mut reply);
        String::from_utf8(reply.bytes).unwrap()
    }

    #[test]
    fn integers_are_formatted_correctly() {
        for number in [0, 9, 10, -1, 1_234, i64::MAX, i64::MIN] {
            assert_eq!(written(false, |reply| reply.integer(number)), format!(":{number}\r\n"));
        }
    }

    #[test]
    fn resp2_and_resp3_use_their_own_encodings() {
        let all = |reply: &mut Reply| {
            reply.null();
            reply.null_array();
            reply.map(1);
            reply.set(1);
            reply.float(1.5);
            reply.verbatim("x");
        };
        assert_eq!(written(false, all), "$-1\r\n*-1\r\n*2\r\n*1\r\n$3\r\n1.5\r\n$1\r\nx\r\n");
        assert_eq!(written(true, all), "_\r\n_\r\n%1\r\n~1\r\n,1.5\r\n=5\r\ntxt:x\r\n");
    }

    #[test]
    fn line_breaks_in_errors_are_replaced() {
        let error = CommandError::from("ERR a\r\nb".to_owned());
        assert_eq!(written(false, |reply| reply.error(&error)), "-ERR a  b\r\n");
    }

    #[test]
    fn a_long_reply_is_taken_without_a_copy() {
        let (budget, long) = (ReplyBudget::default(), Bytes::from(vec![7; 2 * UNCOUNTED_BYTES]));
        budget.set_max(1 << 20);
        let mut reply = Reply::new(&budget, true);
        reply.bulk(&long);
        let (place, taken) = (reply.bytes.as_ptr(), reply.take());
        assert_eq!((taken.as_ptr(), reply.len(), budget.used()), (place, 0, 0));
        reply.shared_bulk(&long);
        assert_eq!((reply.take(), reply.len()), (taken, 0));
    }
}
