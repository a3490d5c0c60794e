//! What nodes send each other for their Redis clients: lists of texts, and sets of partitions.

use bytes::{Buf, BufMut, Bytes};
use lally_domain::layout::PartitionSet;

/// A message or request between nodes is a list of strings. These constants are the possible first strings.
/// `docs/protocol.md` describes the rest.
pub(crate) const PUBLISH: &[u8] = b"publish";
pub(crate) const SPUBLISH: &[u8] = b"spublish";
pub(crate) const MONITOR: &[u8] = b"monitor";
pub(crate) const STALE: &[u8] = b"stale";
pub(crate) const FIND: &[u8] = b"find";
pub(crate) const REDIRECTED: &[u8] = b"redirected";
pub(crate) const SCRIPT_LOADED: &[u8] = b"loaded";
pub(crate) const SCRIPT_RUN: &[u8] = b"run";
pub(crate) const SCRIPTS_FLUSHED: &[u8] = b"flushed";

/// Encodes strings for another node. Each is prefixed with its length: 4 bytes, big-endian.
pub(crate) fn encode_texts(texts: &[impl AsRef<[u8]>]) -> Bytes {
    let mut out = Vec::with_capacity(texts.iter().map(|text| 4 + text.as_ref().len()).sum());
    for text in texts {
        out.put_u32(u32::try_from(text.as_ref().len()).unwrap_or(u32::MAX));
        out.put_slice(text.as_ref());
    }
    out.into()
}

/// Decodes length-prefixed strings. Stops at the first truncated one.
pub(crate) fn decode_texts(bytes: &Bytes) -> Vec<Bytes> {
    let mut rest = bytes.clone();
    let next = || {
        let len = usize::try_from(rest.try_get_u32().ok()?).ok()?;
        (len <= rest.len()).then(|| rest.split_to(len))
    };
    std::iter::from_fn(next).collect()
}

/// Encodes a set of partitions: the number of ranges, then the first and the last partition of each.
pub(crate) fn encode_partitions(partitions: &PartitionSet, out: &mut Vec<u8>) {
    let runs = partitions.runs();
    out.put_u16(u16::try_from(runs.len()).unwrap_or(u16::MAX));
    for (first, last) in runs {
        out.put_u16(first);
        out.put_u16(last);
    }
}

pub(crate) fn decode_partitions(rest: &mut &[u8]) -> Option<PartitionSet> {
    let mut next = || rest.try_get_u16().ok();
    (0..next()?).map(|_| next().zip(next())).collect::<Option<Vec<_>>>()?.try_into().ok()
}
