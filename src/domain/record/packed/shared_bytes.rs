//! Bytes that clones share, built with one allocation.

use triomphe::ThinArc;

/// Pieces up to this total length are joined on the stack.
const SHORT_BYTES: usize = 192;

/// A header, and a copy of these pieces one after the other.
pub(crate) fn joined<H>(header: H, pieces: &[&[u8]]) -> ThinArc<H, u8> {
    let (mut short, mut len) = ([0; SHORT_BYTES], 0);
    for piece in pieces.iter().filter(|piece| !piece.is_empty()) {
        let Some(place) = short.get_mut(len..len + piece.len()) else {
            return ThinArc::from_header_and_slice(header, &pieces.concat());
        };
        place.copy_from_slice(piece);
        len += piece.len();
    }
    ThinArc::from_header_and_slice(header, short.get(..len).unwrap_or_default())
}
