//! Undoing a part of a transaction, such as a command that has failed halfway.

use lally_domain::KeyedEntry;

use super::transaction::StoreTransaction;
use super::write_buffer::WriteBuffer;

/// The state of a transaction at a point to which it can be rolled back.
pub(crate) struct Savepoint {
    pub(crate) written: usize,
    /// The entry that was last at the savepoint, if a later write has replaced it.
    pub(crate) replaced: Option<KeyedEntry>,
    pub(crate) written_bytes: (u64, u64),
    pub(crate) messages: usize,
}

impl StoreTransaction<'_, '_> {
    /// Opens a savepoint.
    pub(crate) fn begin_savepoint(&mut self) {
        self.parts.push(Savepoint {
            written: self.written.len(),
            replaced: None,
            written_bytes: self.written_bytes,
            messages: self.messages.len(),
        });
    }

    /// Closes the innermost savepoint. Unless `is_kept`, rolls back to it.
    pub(crate) fn end_savepoint(&mut self, is_kept: bool) {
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
            self.buffer = WriteBuffer::default();
        }
        self.written_bytes = part.written_bytes;
        self.messages.truncate(part.messages);
    }
}
