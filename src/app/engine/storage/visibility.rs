//! `Visibility`: keeps reading command batches from seeing a partial commit.
//!
//! The lock admits any number of readers, or any number of commits being merged, but never both (group mutual
//! exclusion; Joung, 1998). Under contention the groups take turns. No holder waits for a disk, and waiting blocks
//! no thread.

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Visibility {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Whether commits, rather than readers, hold the lock or held it last.
    is_merging: bool,
    inside: usize,
    /// How many readers and how many commits wait.
    waiting: [usize; 2],
}

impl State {
    const fn waiting(&mut self, is_merging: bool) -> &mut usize {
        let [readers, commits] = &mut self.waiting;
        if is_merging { commits } else { readers }
    }

    const fn try_enter(&mut self, is_merging: bool) -> bool {
        let is_contended = *self.waiting(!is_merging) > 0;
        let is_open = if self.is_merging == is_merging { !is_contended } else { self.inside == 0 };
        if is_open {
            (self.is_merging, self.inside) = (is_merging, self.inside + 1);
        }
        is_open
    }
}

/// A guard for a reader or a commit that holds the lock or waits for it.
pub(crate) struct Visitor<'a> {
    visibility: &'a Visibility,
    is_merging: bool,
    is_inside: bool,
}

impl Visibility {
    /// Takes the lock as a reader. Cancel safe.
    pub(crate) async fn read(&self) -> Visitor<'_> {
        self.enter(false).await
    }

    /// Takes the lock to merge a commit. Cancel safe.
    pub(crate) async fn merge(&self) -> Visitor<'_> {
        self.enter(true).await
    }

    async fn enter(&self, is_merging: bool) -> Visitor<'_> {
        let is_inside = {
            let mut state = self.state.lock();
            let is_inside = state.try_enter(is_merging);
            *state.waiting(is_merging) += usize::from(!is_inside);
            is_inside
        };
        let mut visitor = Visitor { visibility: self, is_merging, is_inside };
        while !visitor.is_inside {
            let changed = self.changed.notified();
            {
                let mut state = self.state.lock();
                visitor.is_inside = state.try_enter(is_merging);
                *state.waiting(is_merging) -= usize::from(visitor.is_inside);
            }
            if !visitor.is_inside {
                changed.await;
            }
        }
        visitor
    }
}

impl Drop for Visitor<'_> {
    fn drop(&mut self) {
        let mut state = self.visibility.state.lock();
        *if self.is_inside { &mut state.inside } else { state.waiting(self.is_merging) } -= 1;
        if state.waiting != [0; 2] {
            drop(state);
            self.visibility.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn readers_and_commits_exclude_each_other_and_take_turns() {
        let visibility = Visibility::default();
        let readers = [(); 2].map(|()| visibility.read().now_or_never().unwrap());
        let mut commit = Box::pin(visibility.merge());
        assert!((&mut commit).now_or_never().is_none());
        let mut late = Box::pin(visibility.read());
        assert!((&mut late).now_or_never().is_none());
        drop(readers);
        assert!((&mut late).now_or_never().is_none());
        let commit = commit.now_or_never().unwrap();
        assert!(
            (&mut late).now_or_never().is_none() && visibility.merge().now_or_never().is_none()
        );
        drop(commit);
        assert!(late.now_or_never().is_some());
    }
}
