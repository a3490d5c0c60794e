//! `BlockedClients`: first-come, first-served queues of the clients that are blocked on a key.
//!
//! The primary keeps the queues for the clients of all nodes. In each queue, one client at a time has its turn: it
//! is woken and retries its command. Then the turn passes to the next client, as long as the key exists.
//!
//! A stream also exists when there is nothing to read. So its clients wait for
//! [a member](crate::types::stream::names::Awaited) of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::{Key, NodeId, Timestamp};

/// Identifies a blocked client in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The node that the client is connected to.
    pub node: NodeId,
    /// The id of the client on that node.
    pub id: u64,
}

/// A client that asks for a place in the queues.
#[derive(Debug, Clone, Copy)]
pub struct BlockedClient {
    /// Identifies the client.
    pub ticket: Ticket,
    /// When it began to wait.
    pub since: Timestamp,
    /// Whether it was enqueued before.
    pub is_renewal: bool,
}

/// The queues of blocked clients, by key. Methods return the clients to wake. Their `exists` argument says whether
/// a key exists.
#[derive(Debug, Default)]
pub struct BlockedClients {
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
    /// Whether the key has changed during this turn. Then the next turn begins at the front of the queue.
    is_outdated: bool,
}

impl BlockedClients {
    /// How often a client has to renew its place in the queue. It loses the place after three times as long.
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

    /// Enqueues a client whose command found nothing, or renews its place. Starts a turn if the client may have
    /// missed a change. A client that comes from an earlier primary is placed by the time at which it began to wait.
    pub fn hold(
        &mut self,
        BlockedClient { ticket, since, is_renewal }: BlockedClient,
        keys: &[Key],
        now: Duration,
        exists: impl Fn(&Key) -> bool,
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
        missed.into_iter().filter_map(|key| self.begin_turn(key, 0, now, &exists)).collect()
    }

    /// Starts a turn in the queues of a key that has changed, and in those of its members.
    pub fn note(&mut self, key: &Key, now: Duration, exists: impl Fn(&Key) -> bool) -> Vec<Ticket> {
        let later = self.lines.range(key..).map(|(line, _)| line);
        let of_key: Vec<_> =
            later.take_while(|it| it.as_bytes() == key.as_bytes()).cloned().collect();
        let mut woken = Vec::new();
        for line in &of_key {
            match self.turns.get_mut(line) {
                Some(turn) => turn.is_outdated = true,
                None => woken.extend(self.begin_turn(line, 0, now, &exists)),
            }
        }
        woken
    }

    /// Ends the turn of a client that has retried its command. The client stays in its queues unless `leaves` is set.
    pub fn pass(
        &mut self,
        ticket: Ticket,
        leaves: bool,
        now: Duration,
        exists: impl Fn(&Key) -> bool,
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
                woken.extend(self.begin_turn(key, next, now, &exists));
            }
        }
        if leaves {
            self.places.remove(&ticket);
        }
        woken
    }

    /// Drops the places that were not renewed. If a turn takes too long, all clients of that node lose their places until they
    /// renew them. So a node that has failed costs one turn, however many clients it had.
    pub fn expire(&mut self, now: Duration, exists: impl Fn(&Key) -> bool) -> Vec<Ticket> {
        let slow = self.turns.values().filter(|turn| now >= turn.began + Self::LONGEST_TURN);
        let silent: BTreeSet<_> = slow.map(|turn| turn.ticket.node).collect();
        let gone = self.places.iter().filter(|(ticket, place)| {
            silent.contains(&ticket.node) || now >= place.renewed + 3 * Self::RENEWED_EVERY
        });
        let gone: Vec<_> = gone.map(|(ticket, _)| *ticket).collect();
        let mut woken: Vec<_> =
            gone.into_iter().flat_map(|ticket| self.pass(ticket, true, now, &exists)).collect();
        woken.retain(|ticket| self.places.contains_key(ticket));
        woken
    }

    fn begin_turn(
        &mut self,
        key: &Key,
        place: usize,
        began: Duration,
        exists: &impl Fn(&Key) -> bool,
    ) -> Option<Ticket> {
        let ticket = *self.lines.get(key)?.get(place).filter(|_| exists(key))?;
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

    fn client(id: u64, since: u64, is_renewal: bool) -> BlockedClient {
        BlockedClient { ticket: ticket(id), since: Timestamp::from_nanos(since), is_renewal }
    }

    fn lines(ids: &[u64], is_renewal: bool) -> (BlockedClients, Key) {
        let (mut lines, keys) = (BlockedClients::default(), [Key::new("q").unwrap()]);
        for id in ids {
            lines.hold(client(*id, *id, is_renewal), &keys, NOW, |_| false);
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
    fn unserved_client_is_woken_again_only_after_change() {
        let (mut lines, key) = lines(&[1, 2], false);
        lines.note(&key, NOW, |_| true);
        lines.note(&key, NOW, |_| true);
        assert_eq!(lines.pass(ticket(1), false, NOW, |_| true), [ticket(1)]);
        assert_eq!(lines.pass(ticket(1), false, NOW, |_| true), [ticket(2)]);
        assert_eq!(lines.pass(ticket(2), false, NOW, |_| true), []);
    }

    #[test]
    fn key_change_wakes_clients_blocked_on_ready_members() {
        let (mut lines, key) = lines(&[], false);
        for (id, name, member) in [(1, "q", "a"), (2, "q", "idle"), (3, "q", "z"), (4, "qq", "a")] {
            let line = Key::new(name).unwrap().with_member(member).unwrap();
            lines.hold(client(id, 0, false), &[line], NOW, |_| false);
        }
        assert_eq!(
            lines.note(&key, NOW, |it| it.member() != Some(b"idle")),
            [ticket(1), ticket(3)]
        );
    }

    #[test]
    fn failover_keeps_order_and_wakes_client_for_missed_change() {
        let (mut lines, key) = lines(&[3, 1, 2], true);
        let again = client(2, 2, true);
        assert_eq!(lines.hold(again, &[key], NOW, |_| true), [ticket(1)]);
    }

    #[test]
    fn change_just_before_enqueue_wakes_client() {
        let (mut lines, key) = lines(&[], false);
        let first = client(1, 0, false);
        assert_eq!(lines.hold(first, std::slice::from_ref(&key), NOW, |_| true), [ticket(1)]);
        assert_eq!(lines.length(&key), 1);
    }

    #[test]
    fn unresponsive_node_delays_other_clients_by_one_turn() {
        let (mut lines, key) = lines(&[3, 1, 5, 2], false);
        lines.note(&key, NOW, |_| true);
        assert_eq!(lines.expire(BlockedClients::LONGEST_TURN / 2, |_| true), []);
        assert_eq!(lines.expire(BlockedClients::LONGEST_TURN, |_| true), [ticket(2)]);
        lines.expire(3 * BlockedClients::RENEWED_EVERY, |_| true);
        assert!(lines.count() == 0 && lines.lines.is_empty() && lines.turns.is_empty());
    }
}
