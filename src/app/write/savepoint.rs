//! Undoing a part of a transaction, such as a command that has failed halfway.

use crate::domain::KeyedEntry;

use super::drafts::Drafts;
use super::transaction::StoreTransaction;

/// How everything was when a part began that can be undone.
pub(super) struct Savepoint {
    pub(super) written: usize,
    /// The last entry of then, if it was replaced.
    pub(super) replaced: Option<KeyedEntry>,
    pub(super) written_bytes: (u64, u64),
    pub(super) messages: usize,
}

impl StoreTransaction<'_, '_> {
    /// Begins a part that can be undone.
    pub(super) fn begin_savepoint(&mut self) {
        self.parts.push(Savepoint {
            written: self.written.len(),
            replaced: None,
            written_bytes: self.written_bytes,
            messages: self.messages.len(),
        });
    }

    /// Ends the part that was begun last.
    pub(super) fn end_savepoint(&mut self, is_kept: bool) {
        let Some(part) = self.parts.pop() else { return };
        if is_kept {
            let outer = self.parts.last_mut().filter(|outer| outer.written == part.written);
            if let (Some(outer), Some(was)) = (outer, part.replaced) {
                outer.replaced.get_or_insert(was);
            }
            return;
        }
        if self.written.len() > part.written || part.replaced.is_some() {
            self.written.truncate(part.written);
            if let (Some(last), Some(was)) = (self.written.last_mut(), part.replaced) {
                *last = was;
            }
            self.drafts = Drafts::default();
        }
        self.written_bytes = part.written_bytes;
        self.messages.truncate(part.messages);
    }
}
