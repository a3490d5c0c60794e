//! `PrimaryRole`: decides who is the primary.
//!
//! The primary runs all commands that depend on what other clients wrote a moment ago. It is a role with a term, as the
//! leader in Raft (Ongaro and Ousterhout, 2014), but it also works without a majority. `docs/protocol.md` has the rules, and
//! `tests/it/model/primary_role.rs` checks them.
//!
//! This is a value. Its caller passes messages and the [`Situation`] in, and executes its [actions](RoleAction).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Answered, Beat, NodeId, Primary, Reason, RoleMessage, Timestamp};

/// What the decisions depend on, apart from messages.
#[derive(Debug, Clone)]
pub struct Situation {
    /// The time on a clock that never goes back.
    pub now: Duration,
    /// The time on the node clock.
    pub clock: Timestamp,
    /// The latest timestamp that this node has issued or seen.
    pub last_stamp: Timestamp,
    /// The other nodes.
    pub peers: Vec<NodeId>,
    /// Those of them that have joined.
    pub voters: Vec<NodeId>,
    /// Whether this node has joined.
    pub is_joined: bool,
    /// How many nodes are a majority, if writes need one.
    pub majority: Option<usize>,
    /// How well this node would do as the primary.
    pub health: Health,
    /// The primary whose data this node has.
    pub in_sync_with: Option<Primary>,
    /// The term that is on disk.
    pub saved_term: u64,
    /// Whether commands that this node has begun as the primary are still running.
    pub is_busy: bool,
    /// Whether commits of a primary have arrived that are not in the store yet.
    pub is_applying: bool,
}

/// How well a node would do as the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// It can take the role.
    Good,
    /// It is nearly full. It keeps the role, but is not given it.
    Tight,
    /// It keeps the role, but lets others ask first.
    Fair,
    /// It gives the role to a node in good health.
    Bad(Reason),
}

/// What the caller has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleAction {
    /// Send a message.
    Send {
        /// The receiver.
        to: NodeId,
        /// The node that passes it on, if any.
        relay: Option<NodeId>,
        /// The message.
        message: RoleMessage,
    },
    /// Fetch the missing data from a peer, and report to [`PrimaryRole::caught_up`] with this term.
    CatchUp(NodeId, u64),
    /// Log that there is a new primary, or that this node has given up the role.
    Changed(Option<Primary>, Reason),
}

/// What one node knows of the role.
#[derive(Debug, Clone)]
pub struct PrimaryRole {
    me: NodeId,
    /// `failover_timeout`. All other times are fractions of it.
    timeout: Duration,
    max_drift: Duration,
    /// The node that should have the role, if any.
    preferred: Option<NodeId>,
    /// The latest term that this node has agreed to, and the latest that it has heard of.
    term: u64,
    known_term: u64,
    /// Who has its vote in this term, and whether that still has to be sent.
    vote: Option<(NodeId, bool)>,
    /// The latest timestamp limit that this node has accepted.
    limit: Timestamp,
    leading: Option<Leading>,
    following: Option<Following>,
    asking: Option<Asking>,
    next_ask: Duration,
    /// Set after a start or a pause. Connections may not be open then, so answers get more time.
    is_patient: bool,
    /// Since when there is no primary, and why.
    lost: (Duration, Reason),
    /// Late heartbeats of this primary mean nothing.
    resigned: Option<Primary>,
    /// The relay to a node, and when it last worked.
    routes: BTreeMap<NodeId, (NodeId, Duration)>,
    stepped: Duration,
    is_stopping: bool,
    actions: Vec<RoleAction>,
}

#[derive(Debug, Clone, Default)]
struct Leading {
    since: Duration,
    /// When the last heartbeats were sent, and whether they said that this node is ready.
    beaten: Option<(Duration, bool)>,
    answers: BTreeMap<NodeId, Follower>,
    /// The nodes whose data this node still has to fetch.
    missing: BTreeSet<NodeId>,
    /// Earlier primaries may have used timestamps up to here.
    floor: Timestamp,
    has_begun: bool,
    /// Why it is about to give up, in favour of whom, and when at the latest.
    resigning: Option<(Reason, Option<NodeId>, Duration)>,
    /// Other primaries, and when each was first and last heard of.
    rivals: BTreeMap<NodeId, (Duration, Duration)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Follower {
    at: Duration,
    directly_at: Option<Duration>,
    said: Answered,
}

#[derive(Debug, Clone, Copy)]
struct Following {
    primary: Primary,
    heard: Duration,
    beat: Beat,
}

#[derive(Debug, Clone)]
struct Asking {
    term: u64,
    until: Duration,
    open: BTreeSet<NodeId>,
    agreed: BTreeMap<NodeId, Timestamp>,
    is_refused: bool,
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl PrimaryRole {
    /// A node that starts. A restarted node never has the role, but remembers its term.
    pub fn new(me: NodeId, timeout: Duration, max_drift: Duration, s: &Situation) -> Self {
        let mut role = Self {
            me,
            timeout,
            max_drift,
            preferred: None,
            term: s.saved_term,
            known_term: 0,
            vote: None,
            limit: Timestamp::ZERO,
            leading: None,
            following: None,
            asking: None,
            next_ask: Duration::ZERO,
            is_patient: true,
            lost: (s.now, Reason::Start),
            resigned: None,
            routes: BTreeMap::new(),
            stepped: s.now,
            is_stopping: false,
            actions: Vec::new(),
        };
        role.next_ask = s.now + role.lately() + role.delay(s, None);
        if s.saved_term > 0 && !s.voters.is_empty() {
            // It has forgotten which limit it accepted last.
            role.limit = s.clock.plus_nanos(nanos(max_drift + timeout / 3));
        }
        role
    }

    /// Lets this node ask first.
    #[must_use]
    pub fn preferring(mut self, node: Option<NodeId>, s: &Situation) -> Self {
        self.preferred = node;
        self.next_ask = s.now + self.lately() + self.delay(s, None);
        if node.is_some_and(|it| it != self.me) {
            // It may hear of a new shard later than this node.
            self.next_ask += self.timeout / 2;
        }
        self
    }

    /// The preferred node, if it follows this primary, has all its data and could take the role.
    pub fn preferred_successor(&self, s: &Situation) -> Option<NodeId> {
        let (id, said) = self.followers(s, self.timeout).find(|it| Some(it.0) == self.preferred)?;
        (said.is_healthy && said.is_in_sync && !said.is_relayed).then_some(id)
    }

    /// The time between two heartbeats.
    pub fn interval(&self) -> Duration {
        self.timeout / 10
    }

    /// What is not older than this is news.
    fn lately(&self) -> Duration {
        self.interval() * 3
    }

    /// The term that must be saved.
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// Why the last primary was lost.
    pub const fn last_reason(&self) -> Reason {
        self.lost.1
    }

    /// The primary: this one, or the one that it hears.
    pub fn primary(&self) -> Option<Primary> {
        let me = self.leading.as_ref().map(|_| Primary { node: self.me, term: self.term });
        me.or(self.following.map(|following| following.primary))
    }

    /// The primary for whose quorums this node may count. None if it has agreed to a later term.
    pub fn counts_for(&self) -> Option<Primary> {
        self.primary().filter(|primary| primary.term == self.term)
    }

    /// Whether the primary runs new commands.
    pub fn is_ready(&self) -> bool {
        match (&self.leading, self.following) {
            (Some(it), _) => it.has_begun && it.resigning.is_none() && self.asking.is_none(),
            (None, following) => following.is_some_and(|it| it.beat.is_ready),
        }
    }

    /// Whether there has been no primary for longer than a takeover takes.
    pub fn is_orphan(&self, s: &Situation) -> bool {
        self.primary().is_none() && s.now >= self.lost.0 + self.timeout * 3 / 2
    }

    /// Until when no node takes the role away from this node. `None` if there is none that could.
    pub fn lease(&self, s: &Situation) -> Option<Duration> {
        let (beaten, _) = self.leading.as_ref()?.beaten?;
        (!s.voters.is_empty()).then_some(beaten + self.timeout)
    }

    /// The latest timestamp that this node may use as the primary. `None` if there is no limit.
    pub fn stamp_limit(&self, s: &Situation) -> Option<Timestamp> {
        let place = s.majority?.checked_sub(2)?;
        let mut limits: Vec<_> = self.followers(s, Duration::MAX).map(|(_, it)| it.limit).collect();
        limits.sort_unstable_by_key(|limit| Reverse(*limit));
        Some(limits.get(place).copied().unwrap_or_default())
    }

    /// The nodes that this node reaches through a relay, each with its relay.
    pub fn routes(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.routes.iter().map(|(to, (relay, _))| (*to, *relay))
    }

    /// The joined nodes that have answered this node within this time, with their answers.
    fn followers(
        &self,
        s: &Situation,
        within: Duration,
    ) -> impl Iterator<Item = (NodeId, Answered)> {
        let answers = self.leading.iter().flat_map(|leading| &leading.answers);
        answers
            .filter(move |(id, it)| s.voters.contains(id) && s.now.saturating_sub(it.at) < within)
            .map(|(id, it)| (*id, it.said))
    }

    /// Whether any node answers this primary.
    pub fn has_followers(&self, s: &Situation) -> bool {
        self.followers(s, self.timeout).next().is_some()
    }

    /// The nodes to which this primary can give the role, the best one first.
    pub fn successors(&self, s: &Situation) -> Vec<NodeId> {
        let mut able: Vec<_> =
            self.followers(s, self.lately()).filter(|it| it.1.is_healthy).collect();
        able.sort_by_key(|(id, said)| (!said.is_in_sync, said.is_relayed, *id));
        able.into_iter().map(|(id, _)| id).collect()
    }

    /// How long the caller may wait until the next [`tick`](Self::tick).
    pub fn pause(&self, s: &Situation) -> Duration {
        let until = match (&self.leading, self.following) {
            (Some(Leading { beaten: Some((at, true)), .. }), _) => *at + self.interval(),
            (None, Some(following)) => following.heard + self.timeout,
            (None, None) if self.is_orphan(s) || !s.is_joined => Duration::MAX,
            _ => s.now + self.interval() / 10,
        };
        until.saturating_sub(s.now).min(self.interval())
    }

    /// Takes out what the caller has to do.
    pub fn take_actions(&mut self) -> Vec<RoleAction> {
        std::mem::take(&mut self.actions)
    }

    /// Time has passed, or the situation has changed.
    pub fn tick(&mut self, s: &Situation) {
        self.notice_time(s);
        if let Some((to, true)) = self.vote
            // Without a majority, commits that no replica has applied may be acknowledged. The next primary should find them.
            && s.majority.map_or(!s.is_applying, |_| s.saved_term >= self.term)
        {
            self.vote = Some((to, false));
            self.send(to, RoleMessage::Agreed { term: self.term, limit: self.limit });
        }
        let is_alone = s.voters.is_empty() && s.majority.is_none_or(|needed| needed <= 1);
        if !s.is_joined || self.is_stopping {
            (self.asking, self.next_ask) = (None, s.now + self.lately());
        } else if self.primary().is_none()
            && self.asking.is_none()
            && (is_alone || s.now >= self.next_ask)
        {
            self.ask(s);
        }
        self.decide(s);
        if let Some(reason) = self.reason_to_give_up(s) {
            self.give_up(s, reason);
        }
        self.lead(s);
    }

    /// A message has arrived, maybe through a relay.
    pub fn receive(
        &mut self,
        s: &Situation,
        from: NodeId,
        relay: Option<NodeId>,
        message: RoleMessage,
    ) {
        self.notice_time(s);
        if let Some(relay) =
            relay.filter(|_| self.leading.is_some() || self.routes.contains_key(&from))
        {
            self.routes.insert(from, (relay, s.now));
        }
        match message {
            RoleMessage::Beat(beat) => self.on_beat(s, from, relay.is_none(), beat),
            RoleMessage::Answer(answer) => self.on_answer(s, from, relay.is_none(), answer),
            RoleMessage::Takeover(term) => self.on_takeover(s, from, term),
            RoleMessage::Agreed { term, limit } => {
                if let Some(asking) = self.asking.as_mut().filter(|it| it.term == term)
                    && s.voters.contains(&from)
                {
                    asking.open.remove(&from);
                    asking.agreed.insert(from, limit);
                }
            }
            RoleMessage::Refused { term, known, relay_to } => {
                self.known_term = self.known_term.max(known);
                let Some(asking) = self.asking.as_mut().filter(|it| it.term == term) else {
                    return;
                };
                asking.open.remove(&from);
                (asking.is_refused, asking.until) =
                    (true, asking.until.min(s.now + self.timeout / 5));
                if let Some(primary) =
                    relay_to.filter(|primary| primary.node != self.me && self.leading.is_none())
                {
                    self.routes.insert(primary.node, (from, s.now));
                    self.on_beat(
                        s,
                        primary.node,
                        false,
                        Beat { term: primary.term, ..Beat::default() },
                    );
                }
            }
            RoleMessage::Later(term) => {
                self.known_term = self.known_term.max(term);
                if self.is_ready() && self.leading.is_some() && term > self.term {
                    self.lost.1 = Reason::LaterTerm;
                    self.ask(s);
                }
            }
            RoleMessage::Rival(rival, size) => self.on_rival(s, rival, size),
            RoleMessage::Resigned { term, successor, reason } => {
                self.resigned = Some(Primary { node: from, term });
                if self
                    .following
                    .is_some_and(|it| it.primary.node == from && it.primary.term <= term)
                {
                    self.lose(s, reason);
                    match successor {
                        Some(successor) if successor == self.me => self.next_ask = s.now,
                        Some(_) => self.next_ask += self.lately(),
                        None => {}
                    }
                }
            }
        }
        self.tick(s);
    }

    /// A connection from a node was closed. Its process has probably ended.
    pub fn closed(&mut self, s: &Situation, node: NodeId) {
        let is_primary = self.following.is_some_and(|it| it.primary.node == node);
        if is_primary && !self.routes.contains_key(&node) {
            self.lose(s, Reason::Closed);
        }
        self.tick(s);
    }

    /// The result of [`RoleAction::CatchUp`].
    pub fn caught_up(&mut self, s: &Situation, node: NodeId, term: u64, has_worked: bool) {
        let leading = self.leading.as_mut().filter(|_| self.term == term);
        if leading.is_some_and(|it| it.missing.remove(&node)) && !has_worked && s.majority.is_some()
        {
            self.give_up(s, Reason::NotCaughtUp);
        }
        self.tick(s);
    }

    /// Gives up the role once the commands that have begun are done. Without a successor, the best one is chosen.
    pub fn resign(&mut self, s: &Situation, reason: Reason, successor: Option<NodeId>) {
        self.is_stopping |= reason == Reason::Stopping;
        if let Some(leading) = &mut self.leading {
            leading.resigning.get_or_insert((reason, successor, s.now + self.timeout));
        }
        self.tick(s);
    }

    fn notice_time(&mut self, s: &Situation) {
        if self.lease(s).is_some_and(|lease| s.now >= lease) {
            self.give_up(s, Reason::Paused);
        }
        if self.following.is_some_and(|it| s.now >= it.heard + self.timeout) {
            self.lose(s, Reason::Silent);
        }
        if s.now > std::mem::replace(&mut self.stepped, s.now) + self.timeout
            && self.leading.is_none()
        {
            (self.is_patient, self.asking) = (true, None);
            self.next_ask = s.now + self.lately() + self.delay(s, None);
        }
        self.routes.retain(|_, (_, at)| s.now < *at + self.timeout);
    }

    fn rank(&self, node: NodeId) -> (bool, NodeId) {
        (Some(node) != self.preferred, node)
    }

    /// How long this node lets others ask first: those in better health, those that were in sync, and smaller ids.
    fn delay(&self, s: &Situation, old: Option<Primary>) -> Duration {
        let before = s.voters.iter().filter(|id| {
            self.rank(**id) < self.rank(self.me) && old.is_none_or(|it| it.node != **id)
        });
        let behind = if old.is_some() && s.in_sync_with != old { s.voters.len() } else { 0 };
        let place = u32::try_from(before.count() + behind).unwrap_or(u32::MAX).min(10);
        let is_ill = matches!(s.health, Health::Fair | Health::Bad(Reason::Disk));
        let ill = if is_ill { self.timeout / 2 } else { Duration::ZERO };
        self.timeout / 25 * place + ill
    }

    fn lose(&mut self, s: &Situation, reason: Reason) {
        let old = self.following.take().map(|it| it.primary);
        (self.lost, self.next_ask) = ((s.now, reason), s.now + self.delay(s, old));
    }

    fn send(&mut self, to: NodeId, message: RoleMessage) {
        // Also directly, so that the two notice when their link works again.
        self.actions.push(RoleAction::Send { to, relay: None, message });
        if let Some((relay, _)) = self.routes.get(&to) {
            self.actions.push(RoleAction::Send { to, relay: Some(*relay), message });
        }
    }

    fn ask(&mut self, s: &Situation) {
        let term = self.term.max(self.known_term).saturating_add(1);
        // A majority answers only after it has saved the term.
        let wait =
            if self.is_patient || s.majority.is_some() { self.timeout } else { self.timeout / 5 };
        let (open, agreed) = (s.voters.iter().copied().collect(), BTreeMap::new());
        self.asking = Some(Asking { term, until: s.now + wait, open, agreed, is_refused: false });
        for voter in &s.voters {
            self.send(*voter, RoleMessage::Takeover(term));
        }
    }

    fn on_takeover(&mut self, s: &Situation, from: NodeId, term: u64) {
        let other = self.primary().filter(|primary| primary.node != from);
        let is_again = term == self.term && self.vote.is_some_and(|(to, _)| to == from);
        let comes_first =
            self.asking.is_some() && self.rank(self.me) < self.rank(from) && !is_again;
        if other.is_some() || comes_first || (term <= self.term && !is_again) {
            let is_near = self.following.is_some_and(|it| {
                s.now < it.heard + self.lately() && !self.routes.contains_key(&it.primary.node)
            });
            let relay_to = other.filter(|_| is_near);
            self.send(from, RoleMessage::Refused { term, known: self.term, relay_to });
        } else if s.is_joined {
            if !is_again {
                (self.asking, self.next_ask) = (None, self.next_ask.max(s.now + self.lately()));
            }
            (self.term, self.vote) = (term, Some((from, true)));
        }
    }

    fn decide(&mut self, s: &Situation) {
        let Some(asking) = &self.asking else { return };
        let is_over = asking.open.is_empty() || s.now >= asking.until;
        let (is_decided, has_won) = match s.majority {
            Some(needed) => (asking.agreed.len() + 1 >= needed, asking.agreed.len() + 1 >= needed),
            None => (asking.is_refused, !asking.is_refused),
        };
        let Some(Asking { term, agreed, .. }) = self.asking.take_if(|_| is_over || is_decided)
        else {
            return;
        };
        if !has_won || term <= self.term {
            self.next_ask = s.now + self.timeout / 25 + self.delay(s, None);
            return self.give_up(s, Reason::LaterTerm);
        }
        // A limit that is further ahead comes from a wrong clock. The entries of that clock are refused anyway.
        let furthest = s.clock.plus_nanos(nanos(2 * self.max_drift + self.timeout / 3));
        let floor = agreed.values().copied().fold(self.limit, Timestamp::max).min(furthest);
        let follower = Follower { at: s.now, ..Follower::default() };
        self.leading = Some(Leading {
            since: s.now,
            answers: agreed.keys().map(|id| (*id, follower)).collect(),
            missing: agreed.keys().copied().collect(),
            floor,
            ..Leading::default()
        });
        (self.term, self.vote, self.following, self.is_patient) = (term, None, None, false);
        self.actions.extend(agreed.keys().map(|id| RoleAction::CatchUp(*id, term)));
        self.actions.push(RoleAction::Changed(self.primary(), self.lost.1));
    }

    fn reason_to_give_up(&mut self, s: &Situation) -> Option<Reason> {
        let answering: BTreeMap<_, _> = self.followers(s, self.timeout).collect();
        // A node that needs a relay cannot compare its data, so it never gets in sync again.
        let counted = answering.values().filter(|said| said.is_in_sync || !said.is_relayed).count();
        let has_successor = matches!(s.health, Health::Bad(_)) && !self.successors(s).is_empty();
        let leading = self.leading.as_mut()?;
        if !s.is_joined {
            return Some(Reason::Rejoining);
        }
        let is_overdue = s.now > leading.since + self.timeout;
        match s.majority {
            Some(needed) if counted + 1 < needed && is_overdue => return Some(Reason::NoMajority),
            Some(2..) if s.saved_term < self.term && !leading.has_begun && is_overdue => {
                return Some(Reason::Disk);
            }
            Some(_) if leading.missing.iter().any(|id| !answering.contains_key(id)) => {
                return Some(Reason::NotCaughtUp);
            }
            _ => leading.missing.retain(|id| answering.contains_key(id)),
        }
        if let (Health::Bad(reason), true) = (s.health, has_successor) {
            leading.resigning.get_or_insert((reason, None, s.now + self.timeout / 20));
        }
        let (reason, _, at_the_latest) = leading.resigning?;
        (!s.is_busy || s.now >= at_the_latest).then_some(reason)
    }

    fn give_up(&mut self, s: &Situation, reason: Reason) {
        let best = self.successors(s).first().copied();
        let Some(leading) = self.leading.take() else { return };
        let successor = leading.resigning.and_then(|(_, successor, _)| successor.or(best));
        for peer in &s.peers {
            self.send(*peer, RoleMessage::Resigned { term: self.term, successor, reason });
        }
        (self.asking, self.lost) = (None, (s.now, reason));
        self.next_ask = s.now + self.timeout / 2 + self.delay(s, None);
        self.actions.push(RoleAction::Changed(None, reason));
    }

    fn lead(&mut self, s: &Situation) {
        let limit = self.stamp_limit(s);
        let Some(leading) = &mut self.leading else { return };
        let may_stamp =
            |limit| s.saved_term >= self.term && s.clock > leading.floor && s.clock < limit;
        let has_applied = !s.is_applying || s.now > leading.since + self.timeout / 2;
        leading.has_begun |=
            leading.missing.is_empty() && has_applied && limit.is_none_or(may_stamp);

        let (beaten, is_ready) = (leading.beaten, self.is_ready());
        if beaten
            .is_none_or(|(at, was_ready)| s.now >= at + self.interval() || was_ready != is_ready)
        {
            self.leading.iter_mut().for_each(|it| it.beaten = Some((s.now, is_ready)));
            s.peers.iter().for_each(|peer| self.beat(s, *peer));
        }
    }

    fn size(&self, s: &Situation) -> u32 {
        u32::try_from(1 + self.followers(s, self.timeout).count()).unwrap_or(u32::MAX)
    }

    fn beat(&mut self, s: &Situation, to: NodeId) {
        let follower = self.leading.as_ref().and_then(|leading| leading.answers.get(&to));
        let is_recent = |at: Duration| s.now < at + self.timeout / 2;
        let beat = Beat {
            term: self.term,
            limit: s.clock.max(s.last_stamp).plus_nanos(nanos(self.timeout / 3)),
            size: self.size(s),
            confirms: follower.is_some_and(|it| is_recent(it.at)),
            is_direct: follower.and_then(|it| it.directly_at).is_some_and(is_recent),
            is_ready: self.is_ready(),
        };
        self.limit = self.limit.max(beat.limit);
        self.send(to, RoleMessage::Beat(beat));
    }

    fn on_beat(&mut self, s: &Situation, from: NodeId, is_direct: bool, beat: Beat) {
        let primary = Primary { node: from, term: beat.term };
        if self.resigned.is_some_and(|old| old.node == from && old.term >= beat.term) {
            return;
        }
        if self.leading.is_some() {
            return self.on_rival(s, primary, beat.size);
        }
        if let Some(ours) = self.following.filter(|it| it.primary.node != from) {
            if s.now < ours.heard + self.lately() && beat.size > 0 {
                self.send(from, RoleMessage::Rival(ours.primary, ours.beat.size));
                self.send(ours.primary.node, RoleMessage::Rival(primary, beat.size));
            }
            return;
        }
        if beat.term < self.term {
            return self.send(from, RoleMessage::Later(self.term));
        }
        if beat.term > self.term {
            (self.term, self.vote) = (beat.term, None);
        }
        self.limit = self.limit.max(beat.limit);
        if is_direct && beat.is_direct {
            self.routes.remove(&from);
        }
        if beat.confirms {
            if self.primary() != Some(primary) {
                let reason = if self.following.is_some() { Reason::LaterTerm } else { self.lost.1 };
                self.actions.push(RoleAction::Changed(Some(primary), reason));
            }
            self.following = Some(Following { primary, heard: s.now, beat });
            (self.asking, self.is_patient) = (None, false);
        }
        let answer = Answered {
            term: beat.term,
            limit: beat.limit,
            is_healthy: s.health == Health::Good && s.is_joined && !self.is_stopping,
            is_in_sync: s.in_sync_with == Some(primary),
            is_relayed: self.routes.contains_key(&from),
        };
        self.send(from, RoleMessage::Answer(answer));
    }

    fn on_answer(&mut self, s: &Situation, from: NodeId, is_direct: bool, answer: Answered) {
        let Some(leading) = self.leading.as_mut().filter(|_| answer.term == self.term) else {
            return;
        };
        let before = leading.answers.get(&from).copied();
        let said =
            Answered { limit: answer.limit.max(before.unwrap_or_default().said.limit), ..answer };
        let directly_at = is_direct.then_some(s.now).or(before.and_then(|it| it.directly_at));
        leading.answers.insert(from, Follower { at: s.now, directly_at, said });
        leading.answers.retain(|id, _| s.peers.contains(id));
        if is_direct && !answer.is_relayed {
            self.routes.remove(&from);
        }
        // It waits for a heartbeat that confirms its answer.
        if s.peers.contains(&from) && before.is_none_or(|it| s.now >= it.at + self.timeout / 2) {
            self.beat(s, from);
        }
    }

    /// Of two primaries, the one with fewer nodes gives up, then the one with the lower term, then the higher id.
    fn on_rival(&mut self, s: &Situation, rival: Primary, size: u32) {
        let (ours, lately) = (self.size(s), self.lately());
        let Some(leading) = self.leading.as_mut().filter(|_| rival.node != self.me) else { return };
        leading.rivals.retain(|_, (_, last)| s.now < *last + lately);
        let first = leading.rivals.get(&rival.node).map_or(s.now, |(first, _)| *first);
        leading.rivals.insert(rival.node, (first, s.now));
        // A majority has agreed to the later term.
        let weight = |size| if s.majority.is_some() { 0 } else { size };
        let is_weaker = (weight(ours), self.term, Reverse(self.me))
            < (weight(size), rival.term, Reverse(rival.node));
        // When a link works again, old heartbeats arrive first.
        if is_weaker && s.now >= first + lately {
            self.give_up(s, Reason::Rival);
        }
    }
}
