//! `Sources`: the texts of scripts, by their hash. Every node has them, so that any node can become the home node.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

/// Scripts that clients have loaded are kept. Of those that were only run, the last ones.
pub(super) const KEPT_SCRIPTS: usize = 500;

/// How long all scripts that are kept may be together, in bytes. Each counts [`SCRIPT_BYTES`] more than its text.
const KEPT_BYTES: usize = 64 << 20;
const SCRIPT_BYTES: usize = 256;

#[derive(Default)]
pub(crate) struct Sources {
    /// Each with whether it was loaded.
    scripts: BTreeMap<String, (Bytes, bool)>,
    /// Those that were only run, the oldest first.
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

    /// All scripts, each with whether it was loaded.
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
