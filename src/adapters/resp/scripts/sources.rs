//! `Sources`: the texts of scripts, by their hash. Every node has them, so that any node can become the primary.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

/// How many scripts are cached that were only run, not loaded. Loaded scripts are always kept.
pub(crate) const KEPT_SCRIPTS: usize = 500;

/// The limit on the total size of the cached scripts, in bytes. Each counts [`SCRIPT_BYTES`] more than its text.
const KEPT_BYTES: usize = 64 << 20;
const SCRIPT_BYTES: usize = 256;

#[derive(Default)]
pub(crate) struct Sources {
    /// By hash: the source of each script, and whether it was added by `SCRIPT LOAD`.
    scripts: BTreeMap<String, (Bytes, bool)>,
    /// The hashes of the scripts that were run but not loaded, oldest first.
    unloaded: VecDeque<String>,
    bytes: usize,
}

impl Sources {
    pub(crate) fn get(&self, sha: &str) -> Option<Bytes> {
        self.scripts.get(sha).map(|(source, _)| source.clone())
    }

    pub(crate) fn count(&self) -> usize {
        self.scripts.len()
    }

    /// The source of each script, and whether it was added by `SCRIPT LOAD`.
    pub(crate) fn all(&self) -> impl Iterator<Item = &(Bytes, bool)> {
        self.scripts.values()
    }

    /// Remembers a script. Returns whether there is room for it.
    pub(crate) fn insert(&mut self, sha: &str, source: &[u8], is_loaded: bool) -> bool {
        if let Some((_, was_loaded)) = self.scripts.get_mut(sha) {
            if is_loaded && !std::mem::replace(was_loaded, true) {
                self.unloaded.retain(|known| known != sha);
            }
            return true;
        }
        let bytes = source.len() + SCRIPT_BYTES;
        while self.unloaded.len() >= KEPT_SCRIPTS || self.bytes + bytes > KEPT_BYTES {
            let Some(oldest) = self.unloaded.pop_front() else { return false };
            self.bytes -=
                self.scripts.remove(&oldest).map_or(0, |(old, _)| old.len() + SCRIPT_BYTES);
        }
        self.bytes += bytes;
        self.unloaded.extend((!is_loaded).then(|| sha.to_owned()));
        self.scripts.insert(sha.to_owned(), (Bytes::copy_from_slice(source), is_loaded));
        true
    }
}
