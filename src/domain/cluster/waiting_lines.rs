//! `WaitingLines`: clients that wait to take something from a key, in the order in which they came.
//!
//! The home node keeps the lines of all nodes. In each line, one client at a time has its turn: it is woken, and tries its
//! command again. Then the turn passes on, as long as the key exists.
//!
//! A stream also exists when there is nothing to take. So its clients wait for [a member](crate::domain::data::stream::Awaited) of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::domain::{Key, NodeId, Timestamp};

/// A client that waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The node that it is connected to.
    pub node: NodeId,
    /// Its number there.
    pub id: u64,
}

/// The lines, by key. Methods return the clients to wake. `lives` tells whether a key exists.
#[derive(Debug, Default)]
pub struct WaitingLines {
    lines: BTreeMap<Key, VecDeque<Ticket>>,
    places: BTreeMap<Ticket, Place>,
    turns: BTreeMap<Key, Turn>,
}

#[derive(Debug)]
struct Place {
    keys: Vec<Key>,
    since: Timestamp,
    renewed: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Turn {
    ticket: Ticket,
    began: Duration,
    /// Whether the key has changed since. Then the next turn begins at the front.
    is_outdated: bool,
}

impl WaitingLines {
    /// How often a client has to renew its place. It loses it after three times as long.
    pub const RENEWED_EVERY: Duration = Duration::from_secs(1);

    /// How long a turn lasts at most, for example if the node of the client is paused.
    const LONGEST_TURN: Duration = Duration::from_millis(250);

    /// How many clients wait.
    pub fn count(&self) -> usize {
        self.places.len()
    }

    /// How many clients wait for this key.
    pub fn length(&self, key: &Key) -> usize {
        self.lines.get(key).map_or(0, VecDeque::len)
    }

    /// A client that has found nothing takes its place, or renews it. It may have missed a change since. One that comes from an
    /// earlier home node keeps its rank, by the time since which it waits.
    pub fn hold(
        &mut self,
        (ticket, since, is_renewal): (Ticket, Timestamp, bool),
        keys: &[Key],
        now: Duration,
        lives: impl Fn(&Key) -> bool,
    ) -> Vec<Ticket> {
        let place = Place { keys: keys.to_vec(), since, renewed: now };
        if self.places.insert(ticket, place).is_none() {
            for key in keys {
                let line = self.lines.entry(key.clone()).or_default();
                let is_later =
                    |other: &&Ticket| self.places.get(other).is_some_and(|it| it.since > since);
                let later =
                    if is_renewal { line.iter().rev().take_while(is_later).count() } else { 0 };
                line.insert(line.len() - later, ticket);
            }
        }
        let missed = keys.iter().filter(|key| !self.turns.contains_key(key));
        let missed: Vec<_> = missed.collect();
        missed.into_iter().filter_map(|key| self.begin_turn(key, 0, now, &lives)).collect()
    }

    /// A key has changed, and perhaps any of its members.
    pub fn note(&mut self, key: &Key, now: Duration, lives: impl Fn(&Key) -> bool) -> Vec<Ticket> {
        let later = self.lines.range(key..).map(|(line, _)| line);
        let of_key: Vec<_> =
            later.take_while(|it| it.as_bytes() == key.as_bytes()).cloned().collect();
        let mut woken = Vec::new();
        for line in &of_key {
            match self.turns.get_mut(line) {
                Some(turn) => turn.is_outdated = true,
                None => woken.extend(self.begin_turn(line, 0, now, &lives)),
            }
        }
        woken
    }

    /// A client has tried its command. It waits on, or leaves.
    pub fn pass(
        &mut self,
        ticket: Ticket,
        leaves: bool,
        now: Duration,
        lives: impl Fn(&Key) -> bool,
    ) -> Vec<Ticket> {
        let keys = self.places.get(&ticket).map(|place| place.keys.clone()).unwrap_or_default();
        let mut woken = Vec::new();
        for key in &keys {
            let Some(line) = self.lines.get_mut(key) else { continue };
            let Some(place) = line.iter().position(|other| *other == ticket) else { continue };
            if leaves && line.remove(place).is_some() && line.is_empty() {
                self.lines.remove(key);
            }
            if let Some(turn) = self.turns.get(key).copied().filter(|turn| turn.ticket == ticket) {
                self.turns.remove(key);
                let next = if turn.is_outdated { 0 } else { place + usize::from(!leaves) };
                woken.extend(self.begin_turn(key, next, now, &lives));
            }
        }
        if leaves {
            self.places.remove(&ticket);
        }
        woken
    }

    /// Drops the places that were not renewed. If a turn takes too long, all clients of that node lose their places until they
    /// renew them. So a node that has failed costs one turn, however many clients it had.
    pub fn expire(&mut self, now: Duration, lives: impl Fn(&Key) -> bool) -> Vec<Ticket> {
        let slow = self.turns.values().filter(|turn| now >= turn.began + Self::LONGEST_TURN);
        let silent: BTreeSet<_> = slow.map(|turn| turn.ticket.node).collect();
        let gone = self.places.iter().filter(|(ticket, place)| {
            silent.contains(&ticket.node) || now >= place.renewed + 3 * Self::RENEWED_EVERY
        });
        let gone: Vec<_> = gone.map(|(ticket, _)| *ticket).collect();
        let mut woken: Vec<_> =
            gone.into_iter().flat_map(|ticket| self.pass(ticket, true, now, &lives)).collect();
        woken.retain(|ticket| self.places.contains_key(ticket));
        woken
    }

    fn begin_turn(
        &mut self,
        key: &Key,
        place: usize,
        began: Duration,
        lives: &impl Fn(&Key) -> bool,
    ) -> Option<Ticket> {
        let ticket = *self.lines.get(key)?.get(place).filter(|_| lives(key))?;
        self.turns.insert(key.clone(), Turn { ticket, began, is_outdated: false });
        Some(ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    const fn ticket(id: u64) -> Ticket {
        Ticket { node: NodeId::new(id % 2), id }
    }

    fn lines(ids: &[u64], is_renewal: bool) -> (WaitingLines, Key) {
        let (mut lines, keys) = (WaitingLines::default(), [Key::new("q").unwrap()]);
        for id in ids {
            lines
                .hold((ticket(*id), Timestamp::from_nanos(*id), is_renewal), &keys, NOW, |_| false);
        }
        (lines, keys[0].clone())
    }

    #[test]
    fn clients_are_woken_one_by_one_as_long_as_the_key_exists() {
        let (mut lines, key) = lines(&[3, 1, 2], false);
        assert_eq!(lines.note(&key, NOW, |_| true), [ticket(3)]);
        assert_eq!(lines.note(&key, NOW, |_| true), []);
        assert_eq!(lines.pass(ticket(3), true, NOW, |_| true), [ticket(1)]);
        assert_eq!(lines.pass(ticket(1), true, NOW, |_| false), []);
        assert_eq!(lines.note(&key, NOW, |_| true), [ticket(2)]);
        assert_eq!(lines.pass(ticket(2), true, NOW, |_| true), []);
        assert!(lines.count() == 0 && lines.lines.is_empty() && lines.turns.is_empty());
    }

    #[test]
    fn a_client_that_finds_nothing_gets_another_turn_only_after_a_change() {
        let (mut lines, key) = lines(&[1, 2], false);
        lines.note(&key, NOW, |_| true);
        lines.note(&key, NOW, |_| true);
        assert_eq!(lines.pass(ticket(1), false, NOW, |_| true), [ticket(1)]);
        assert_eq!(lines.pass(ticket(1), false, NOW, |_| true), [ticket(2)]);
        assert_eq!(lines.pass(ticket(2), false, NOW, |_| true), []);
    }

    #[test]
    fn a_change_of_a_key_wakes_the_lines_of_its_members_that_are_ready() {
        let (mut lines, key) = lines(&[], false);
        for (id, name, member) in [(1, "q", "a"), (2, "q", "idle"), (3, "q", "z"), (4, "qq", "a")] {
            let line = Key::new(name).unwrap().with_member(member).unwrap();
            lines.hold((ticket(id), Timestamp::ZERO, false), &[line], NOW, |_| false);
        }
        assert_eq!(
            lines.note(&key, NOW, |it| it.member() != Some(b"idle")),
            [ticket(1), ticket(3)]
        );
    }

    #[test]
    fn the_order_survives_a_failover_and_a_missed_change_is_made_up_for() {
        let (mut lines, key) = lines(&[3, 1, 2], true);
        let again = (ticket(2), Timestamp::from_nanos(2), true);
        assert_eq!(lines.hold(again, &[key], NOW, |_| true), [ticket(1)]);
    }

    #[test]
    fn a_change_between_the_first_attempt_and_the_place_in_line_is_not_missed() {
        let (mut lines, key) = lines(&[], false);
        let first = (ticket(1), Timestamp::ZERO, false);
        assert_eq!(lines.hold(first, std::slice::from_ref(&key), NOW, |_| true), [ticket(1)]);
        assert_eq!(lines.length(&key), 1);
    }

    #[test]
    fn the_clients_of_a_silent_node_hold_the_others_up_for_one_turn() {
        let (mut lines, key) = lines(&[3, 1, 5, 2], false);
        lines.note(&key, NOW, |_| true);
        assert_eq!(lines.expire(WaitingLines::LONGEST_TURN / 2, |_| true), []);
        assert_eq!(lines.expire(WaitingLines::LONGEST_TURN, |_| true), [ticket(2)]);
        lines.expire(3 * WaitingLines::RENEWED_EVERY, |_| true);
        assert!(lines.count() == 0 && lines.lines.is_empty() && lines.turns.is_empty());
    }
}
