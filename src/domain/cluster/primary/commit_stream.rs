//! Each process numbers its commits. `Received` says which of them another node has applied.

/// A position in the sequence of commits of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// Identifies the process, which changes when the node restarts.
    pub incarnation: u64,
    /// The number of a commit, from 1.
    pub number: u64,
}

/// The commits of one process that were applied since the last gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Received {
    /// This commit, and earlier ones, may be missing.
    gap: Position,
    last: u64,
}

impl Received {
    /// Starts after a gap: no commit up to this position is known to be applied.
    pub const fn after(gap: Position) -> Self {
        Self { gap, last: gap.number }
    }

    /// The last gap. As long as it stays the same, nothing more was missed.
    pub const fn gap(self) -> Position {
        self.gap
    }

    /// The latest commit that this node knows of.
    pub const fn last(self) -> Position {
        Position { incarnation: self.gap.incarnation, number: self.last }
    }

    /// Records that the sender has sent all commits up to `sent`. Any that have not arrived are lost, and leave a gap.
    pub const fn expect(&mut self, sent: Position) {
        if sent.incarnation != self.gap.incarnation || sent.number > self.last {
            *self = Self::after(sent);
        }
    }

    /// Records whether a commit was fully applied. A commit that arrives after a later one changes nothing.
    pub const fn note(&mut self, commit: Position, is_applied: bool) {
        self.expect(Position { number: commit.number.saturating_sub(is_applied as u64), ..commit });
        if commit.number > self.last {
            self.last = commit.number;
        }
    }

    /// Whether all commits after `known` and up to `wanted` were applied.
    pub const fn covers(self, known: Position, wanted: Position) -> bool {
        known.incarnation == wanted.incarnation
            && wanted.incarnation == self.gap.incarnation
            && self.gap.number <= known.number
            && wanted.number <= self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(number: u64) -> Position {
        Position { incarnation: 7, number }
    }

    /// Every sequence of four events among five commits.
    #[test]
    fn covers_only_applied_commits() {
        for mut events in 0..15_u64.pow(4) {
            let (mut received, mut applied) = (Received::after(at(0)), [false; 6]);
            for _ in 0..4 {
                let (number, kind) = (1 + events % 5, events / 5 % 3);
                events /= 15;
                match kind {
                    0 => received.expect(at(number)),
                    _ => received.note(at(number), kind == 1),
                }
                applied[usize::try_from(number).unwrap()] |= kind == 1;
                for (known, wanted) in (0..6).flat_map(|a| (a..6).map(move |b| (a, b))) {
                    let has_all =
                        (known + 1..=wanted).all(|it| applied[usize::try_from(it).unwrap()]);
                    assert!(has_all || !received.covers(at(known), at(wanted)), "{received:?}");
                }
            }
        }
    }

    #[test]
    fn commits_in_order_leave_no_gap_until_the_sender_restarts() {
        let mut received = Received::after(at(0));
        (1..=3).for_each(|number| received.note(at(number), true));
        received.expect(at(3));
        assert!(received.gap() == at(0) && received.covers(at(0), at(3)));
        received.note(Position { incarnation: 8, number: 1 }, true);
        assert!(!received.covers(at(0), at(1)));
    }
}
