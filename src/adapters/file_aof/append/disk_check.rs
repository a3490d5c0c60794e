//! What the writer's thread checks every second, even if nobody writes.
//!
//! - Whether the log is still at its path. A file that was deleted, moved away or unmounted still accepts appends,
//!   but the next start does not find them. Appends to a volume that turned read-only may never reach the disk. In
//!   both cases the log fails, and the node ends.
//! - Whether the disk has space for the next writes. So a full disk is noticed, and the end of that too, without a
//!   write.

use std::sync::Arc;

use crate::ports::LogError;

use super::shared::Shared;

impl Shared {
    /// Fails the log if its file is gone. Allocates disk space if it runs low.
    pub(crate) fn check_disk(&self) {
        let segment = Arc::clone(&self.state().segment);
        match segment.disk.check_still_at_path(&segment.path) {
            Ok(()) => self.ask_for_space(),
            Err(error) => self.fail(&LogError::Failed(format!(
                "{}: deleted, moved or made read-only while in use: {error}; check the file and its volume, then restart the node",
                segment.path.display()
            ))),
        }
    }

    /// Does nothing if somebody is writing.
    fn ask_for_space(&self) {
        let mut state = self.state();
        let ahead = state.reserve.ahead_of_next(state.valid_bytes);
        if let (Some(ahead), true) = (ahead, state.is_idle()) {
            let writing = state.take();
            drop(state);
            self.allocate(&writing.segment, ahead);
            self.put_back(self.state(), writing.batch, &Ok(()));
        }
    }
}
