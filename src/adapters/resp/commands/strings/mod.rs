//! Commands for strings, and for the types that are stored as strings.

pub(crate) mod bitmaps;
pub(crate) mod hyperloglogs;
pub(crate) mod lcs;
pub(crate) mod strings;
