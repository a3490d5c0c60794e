//! `Input`: reads lengths and strings, and knows its offset and its checksum.
//!
//! Buffers grow only as bytes arrive. So a wrong length ends in an error, and not in a large allocation.

use std::io::{self, Read};

use crc::{Digest, Table};
use lally_domain::MAX_VALUE_BYTES;

use super::codes::CHECKSUM;
use super::packed::Item;

const BUFFER_BYTES: usize = 256 * 1_024;

/// Why an input cannot be read, and where.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The input is malformed at this offset, for this reason.
    #[error("{1} at offset {0}")]
    Invalid(u64, String),
    /// The input ends too early, at this offset.
    #[error("unexpected end at offset {0}")]
    Ended(u64),
    /// The source failed at this offset.
    #[error("{1} at offset {0}")]
    Io(u64, io::Error),
}

/// The result of reading from an [`Input`].
pub type Parsed<T> = Result<T, ReadError>;

/// A buffered reader that tracks its offset and the checksum of what was read.
pub struct Input<R> {
    /// The underlying reader. Reading from it directly would bypass the buffer.
    pub source: R,
    buffer: Vec<u8>,
    /// The part of the buffer that is not read yet.
    unread: std::ops::Range<usize>,
    /// The offset of the buffer in the input. `checksum` covers everything before it.
    base: u64,
    checksum: Digest<'static, u64, Table<16>>,
    /// How many more bytes compressed strings may decompress to.
    pub(super) expansion_left: u64,
    /// Set when a string was skipped, because it is too long for Lally.
    pub(super) has_skipped: bool,
}

impl<R: Read> Input<R> {
    /// Starts to read `source` at offset 0.
    pub fn new(source: R) -> Self {
        Self {
            source,
            buffer: Vec::new(),
            unread: 0..0,
            base: 0,
            checksum: CHECKSUM.digest(),
            expansion_left: u64::MAX,
            has_skipped: false,
        }
    }

    /// How many bytes have been consumed.
    pub const fn offset(&self) -> u64 {
        self.base + self.unread.start as u64
    }

    /// An error for malformed input at the current offset.
    pub fn invalid(&self, reason: impl Into<String>) -> ReadError {
        ReadError::Invalid(self.offset(), reason.into())
    }

    /// The checksum of what was read since the last call.
    pub(super) fn take_checksum(&mut self) -> u64 {
        self.drop_read();
        std::mem::replace(&mut self.checksum, CHECKSUM.digest()).finalize()
    }

    fn drop_read(&mut self) {
        self.checksum.update(self.buffer.get(..self.unread.start).unwrap_or_default());
        self.buffer.copy_within(self.unread.clone(), 0);
        (self.base, self.unread) = (self.offset(), 0..self.unread.len());
    }

    /// The bytes that are buffered but not consumed yet.
    pub fn buffered(&self) -> &[u8] {
        self.buffer.get(self.unread.clone()).unwrap_or_default()
    }

    /// Reads until `len` bytes are [buffered](Self::buffered). It can be called again after an error.
    #[cold]
    pub fn fill(&mut self, len: usize) -> Parsed<()> {
        self.drop_read();
        while self.unread.end < len {
            if self.buffer.len() < BUFFER_BYTES || self.unread.end == self.buffer.len() {
                self.buffer.resize((2 * self.buffer.len()).clamp(256, len.max(BUFFER_BYTES)), 0);
            }
            match self.source.read(self.buffer.get_mut(self.unread.end..).unwrap_or_default()) {
                Ok(0) => return Err(ReadError::Ended(self.base + self.unread.end as u64)),
                Ok(count) => self.unread.end += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(ReadError::Io(self.base, error)),
            }
        }
        Ok(())
    }

    /// Returns the next byte without consuming it. `None` at the end.
    pub fn peek(&mut self) -> Parsed<Option<u8>> {
        match if self.unread.is_empty() { self.fill(1) } else { Ok(()) } {
            Ok(()) | Err(ReadError::Ended(_)) => Ok(self.buffered().first().copied()),
            Err(error) => Err(error),
        }
    }

    /// Consumes and returns the next `len` bytes.
    #[inline]
    pub fn take(&mut self, len: usize) -> Parsed<&[u8]> {
        if self.unread.len() < len {
            self.fill(len)?;
        }
        self.unread.start += len;
        Ok(self.buffer.get(self.unread.start - len..self.unread.start).unwrap_or_default())
    }

    /// Consumes `len` bytes, and passes them to `visit` in chunks.
    pub fn pass(&mut self, mut len: u64, mut visit: impl FnMut(&[u8])) -> Parsed<()> {
        while len > 0 {
            let piece = self.take(usize::try_from(len).unwrap_or(usize::MAX).min(BUFFER_BYTES))?;
            len -= piece.len() as u64;
            visit(piece);
        }
        Ok(())
    }

    /// Consumes and discards the next `len` bytes.
    pub fn skip(&mut self, len: u64) -> Parsed<()> {
        self.pass(len, |_| {})
    }

    #[inline]
    pub(super) fn array<const N: usize>(&mut self) -> Parsed<[u8; N]> {
        Ok(self.take(N)?.try_into().unwrap_or([0; N]))
    }

    #[inline]
    pub(super) fn byte(&mut self) -> Parsed<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn millis(&mut self) -> Parsed<i64> {
        self.array().map(i64::from_le_bytes)
    }

    pub(super) fn length(&mut self) -> Parsed<u64> {
        let first = self.byte()?;
        self.length_from(first)
    }

    pub(super) fn skip_lengths(&mut self, count: usize) -> Parsed<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn length_from(&mut self, first: u8) -> Parsed<u64> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(self.invalid("invalid length")),
        })
    }

    /// The next string. It is empty if it was [skipped](Self::has_skipped).
    pub(super) fn string(&mut self) -> Parsed<Vec<u8>> {
        self.string_up_to(MAX_VALUE_BYTES)
    }

    pub(super) fn string_up_to(&mut self, max_bytes: usize) -> Parsed<Vec<u8>> {
        let (len, expanded) = match self.byte()? {
            first @ 0xc0..=0xc2 => {
                return Ok(Item::of_le(self.take(1 << (first & 3))?).bytes().into_owned());
            }
            0xc3 => (self.length()?, Some(self.length()?)),
            first => (self.length_from(first)?, None),
        };
        let mut bytes = Vec::new();
        if len.max(expanded.unwrap_or(0)) > max_bytes as u64 {
            self.has_skipped = true;
            return self.skip(len).map(|()| bytes);
        }
        self.pass(len, |piece| bytes.extend_from_slice(piece))?;
        let Some(expanded) = expanded else { return Ok(bytes) };
        let left = self.expansion_left.checked_sub(expanded);
        self.expansion_left = left.ok_or_else(|| self.invalid("too much data for one command"))?;
        expand(&bytes, expanded).ok_or_else(|| self.invalid("invalid compressed string"))
    }
}

/// Decompresses LZF (Marc Lehmann). Returns `None` unless the result has exactly `len` bytes.
fn expand(mut rest: &[u8], len: u64) -> Option<Vec<u8>> {
    let len = usize::try_from(len).ok()?;
    let mut out = Vec::with_capacity(len.min(4 * rest.len()));
    while let Some(&control) = rest.split_off_first() {
        let (mut count, low) = (usize::from(control >> 5), usize::from(control & 0x1f));
        if count == 0 {
            out.extend_from_slice(rest.split_off(..=low)?);
        } else {
            if count == 7 {
                count += usize::from(*rest.split_off_first()?);
            }
            let from =
                out.len().checked_sub((low << 8) + usize::from(*rest.split_off_first()?) + 1)?;
            let end = out.len() + count + 2;
            // The copy can overlap itself.
            while out.len() < end {
                out.extend_from_within(from..out.len().min(from + end - out.len()));
            }
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_length_is_not_preallocated() {
        let mut input = Input::new(&[0; 1_000][..]);
        assert!(matches!(input.take(1 << 40), Err(ReadError::Ended(1_000))));
        assert!(input.buffer.capacity() <= 4_096);
    }

    #[test]
    fn lzf_rejects_invalid_back_references_and_lengths() {
        assert_eq!(expand(b"\x01ab\x60\x01", 7).unwrap(), b"abababa");
        for (bytes, len) in [
            (&b"\x01ab\x60\x02"[..], 7),
            (b"\x01ab\x60\x01", 6),
            (b"\x01ab", 1 << 40),
            (b"\x02ab", 3),
        ] {
            assert_eq!(expand(bytes, len), None);
        }
    }
}
