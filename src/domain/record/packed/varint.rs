//! Numbers that take few bytes if they are small: LEB128, with the zigzag encoding of Protocol Buffers for signs.
//!
//! Reading never fails: bytes that are missing read as zeros.

/// Appends a number.
#[inline]
pub(crate) fn push(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Appends a number that may be negative.
#[inline]
pub(crate) fn push_signed(out: &mut Vec<u8>, number: i64) {
    push(out, ((number << 1) ^ (number >> 63)).cast_unsigned());
}

/// Appends bytes, with their length before them.
#[inline]
pub(crate) fn push_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    push(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads varints and bytes from a slice. It holds the bytes that are left to read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads a number that [`push`] has written.
    #[inline]
    pub(crate) fn number(&mut self) -> u64 {
        let (mut number, mut shift) = (0, 0);
        while let [byte, rest @ ..] = self.0 {
            self.0 = rest;
            number |= u64::from(byte & 0x7f).wrapping_shl(shift);
            if *byte < 0x80 {
                break;
            }
            shift += 7;
        }
        number
    }

    /// Reads a number as a length.
    #[inline]
    pub(crate) fn length(&mut self) -> usize {
        usize::try_from(self.number()).unwrap_or_default()
    }

    /// Reads a signed number that [`push_signed`] has written.
    #[inline]
    pub(crate) fn signed(&mut self) -> i64 {
        let number = self.number();
        (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
    }

    /// Reads bytes that [`push_bytes`] has written.
    #[inline]
    pub(crate) fn bytes(&mut self) -> &'a [u8] {
        let len = self.length();
        let bytes;
        (bytes, self.0) = self.0.split_at_checked(len).unwrap_or_default();
        bytes
    }

    /// A number of eight bytes, little-endian.
    #[inline]
    pub(crate) fn word(&mut self) -> u64 {
        let Some((word, rest)) = self.0.split_first_chunk() else { return 0 };
        self.0 = rest;
        u64::from_le_bytes(*word)
    }

    /// Everything that is left.
    #[inline]
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_every_length_round_trip() {
        let edges = (0..64).flat_map(|bit| [-1, 0, 1].map(|by| (1_i64 << bit).wrapping_add(by)));
        for number in edges.flat_map(|number| [number, number.wrapping_neg()]) {
            let mut out = Vec::new();
            push(&mut out, number.cast_unsigned());
            push_signed(&mut out, number);
            push_bytes(&mut out, b"end");
            let mut reader = Reader(&out);
            let read = (reader.number(), reader.signed(), reader.bytes(), reader.rest());
            assert_eq!(read, (number.cast_unsigned(), number, &b"end"[..], &[][..]));
        }
    }
}
