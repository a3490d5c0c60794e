//! `Balance`: gives each node its share, with the fewest new copies.
//!
//! This is a minimum-cost flow, solved by the Hungarian method. A node below its share searches, breadth first, for a chain of
//! swaps that ends at a missing copy or at a node above its share. Each node has a price, and a swap is only allowed if it costs
//! the difference of the two prices. If there is no such chain, the prices of all nodes in the search rise. So a dearer chain is
//! only used when no cheaper one is left.
//!
//! It counts partitions and does not name them. A chain moves as many as it can, so that few sets of owners arise.

#![expect(
    clippy::indexing_slicing,
    reason = "nodes and pieces are places in lists that never shrink"
)]

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use super::shares::Share;

/// How many swaps of the same cost are compared. It bounds the time in large clusters.
const CHOICES: usize = 128;

/// A sorted set of nodes, each given by its index in the list of shares.
pub(crate) type Nodes = Vec<usize>;

/// Partitions that are treated alike.
#[derive(Clone)]
struct Piece<'a> {
    /// The nodes that can own these partitions at no cost, because they hold them already.
    holders: &'a Nodes,
    /// The owner of each copy. `None` if the copy has no owner yet.
    owners: Vec<Option<usize>>,
    size: usize,
}

struct Node {
    zone: usize,
    share: Share,
    /// The share, rounded up or down.
    target: usize,
    load: usize,
    price: usize,
    /// The pieces of which it is a holder.
    held: Vec<usize>,
}

/// One node takes partitions from another one.
#[derive(Clone, Copy)]
struct Swap {
    /// `None`: nothing moves. The taker rounds its share down instead, and the giver rounds up.
    piece: Option<usize>,
    /// `None`: the copy had no owner.
    giver: Option<usize>,
    taker: usize,
}

/// Nodes, and the partitions that they own so far.
pub(crate) struct Balance<'a> {
    nodes: Vec<Node>,
    pieces: Vec<Piece<'a>>,
    copies: usize,
    zone_limit: usize,
}

impl<'a> Balance<'a> {
    /// Creates a balance without partitions. `nodes` yields the zone and the share of each node.
    pub(crate) fn new(
        nodes: impl Iterator<Item = (usize, Share)>,
        copies: usize,
        zone_limit: usize,
    ) -> Self {
        let node = |(zone, share): (_, Share)| Node {
            zone,
            share,
            target: share.floor(),
            load: 0,
            price: 0,
            held: Vec::new(),
        };
        Self { nodes: nodes.map(node).collect(), pieces: Vec::new(), copies, zone_limit }
    }

    /// Adds partitions. As many of their holders as possible own them at first, beginning with number `first`.
    pub(crate) fn add(&mut self, holders: &'a Nodes, size: usize, first: usize) {
        let mut owners = Vec::new();
        for &node in holders.iter().cycle().skip(first).take(holders.len()) {
            if owners.len() < self.copies && self.has_room(&owners, None, node) {
                owners.push(Some(node));
                self.nodes[node].load += size;
            }
        }
        owners.resize(self.copies, None);
        self.push(Piece { holders, owners, size });
    }

    fn push(&mut self, piece: Piece<'a>) {
        for holder in piece.holders {
            self.nodes[*holder].held.push(self.pieces.len());
        }
        self.pieces.push(piece);
    }

    /// How many partitions go from which holders to which owners. `None` if the shares do not fit the zones.
    pub(crate) fn solve(mut self) -> Option<BTreeMap<&'a Nodes, BTreeMap<Nodes, usize>>> {
        self.round_shares();
        for node in 0..self.nodes.len() {
            while self.nodes[node].load < self.nodes[node].target {
                match self.search(node) {
                    Ok(chain) => self.apply(&chain, node),
                    Err(_) if self.nodes[node].price > self.nodes.len() => return None,
                    Err(seen) => seen.into_iter().for_each(|it| self.nodes[it].price += 1),
                }
            }
        }
        let mut result = BTreeMap::<_, BTreeMap<_, _>>::new();
        for Piece { holders, owners, size } in self.pieces {
            let mut owners: Nodes = owners.into_iter().flatten().collect();
            owners.sort_unstable();
            *result.entry(holders).or_default().entry(owners).or_default() += size;
        }
        Some(result)
    }

    /// Rounds the shares to whole partitions. It first rounds up for nodes that have that much already, and then where
    /// the running sum of the shares passes a whole number. That makes the shares of a new cluster end at the same
    /// partitions.
    fn round_shares(&mut self) {
        let total: usize = self.pieces.iter().map(|it| it.size * self.copies).sum();
        let spare = total.saturating_sub(self.nodes.iter().map(|it| it.target).sum());
        let (mut sum, mut ranked) = (Share::default(), Vec::new());
        for node in self.nodes.iter_mut().filter(|it| it.target < it.share.ceil()) {
            let without_carry = sum.floor() + node.target;
            sum = sum.plus(node.share);
            ranked.push(((node.load <= node.target, sum.floor() == without_carry), node));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().take(spare).for_each(|(_, node)| node.target += 1);
    }

    /// The shortest chain of swaps that brings partitions to a node, starting from its far end. If there is none, the
    /// error has the nodes that the search has visited.
    fn search(&self, start: usize) -> Result<Vec<Swap>, Nodes> {
        let mut seen = BTreeMap::from([(start, None)]);
        let mut queue = VecDeque::from([start]);
        while let Some(taker) = queue.pop_front() {
            let ends = self.swaps(taker).filter(|it| self.surplus(it.giver) > 0).take(CHOICES);
            let own: Vec<_> = self
                .affordable_pieces(taker)
                .map(|(_, it)| it)
                .filter(|it| it.owners.contains(&Some(taker)))
                .collect();
            if let Some(end) = ends.min_by_key(|it| self.rank(*it, &own)) {
                return Ok(std::iter::successors(Some(end), |it| seen[&it.taker]).collect());
            }
            let mut swaps: Vec<_> = self.swaps(taker).collect();
            swaps.sort_by_key(|it| Reverse(self.size(*it)));
            for swap in swaps {
                if let Some(giver) = swap.giver.filter(|it| !seen.contains_key(it)) {
                    seen.insert(giver, Some(swap));
                    queue.push_back(giver);
                }
            }
        }
        Err(seen.into_keys().collect())
    }

    /// The pieces that a node can own. At a price of 0 it cannot pay for a copy.
    fn affordable_pieces(&self, node: usize) -> impl Iterator<Item = (usize, &Piece<'a>)> {
        let Node { price, held, .. } = &self.nodes[node];
        let (held, all) = if *price == 0 { (&held[..], 0) } else { (&[][..], self.pieces.len()) };
        held.iter().copied().chain(0..all).map(|place| (place, &self.pieces[place]))
    }

    /// The swaps that the zones and the prices allow a node.
    fn swaps(&self, taker: usize) -> impl Iterator<Item = Swap> {
        let Node { price, target, share, .. } = self.nodes[taker];
        let others =
            self.affordable_pieces(taker).filter(move |(_, it)| !it.owners.contains(&Some(taker)));
        let moves = others.flat_map(move |(place, piece)| {
            // The price less the cost, plus one.
            let gain = move |node: usize| {
                self.nodes[node].price + usize::from(piece.holders.contains(&node))
            };
            let wanted = gain(taker);
            let givers = piece.owners.iter().filter(move |giver| {
                giver.map_or(1, gain) == wanted && self.has_room(&piece.owners, **giver, taker)
            });
            givers.map(move |&giver| Swap { piece: Some(place), giver, taker })
        });
        let nodes = if target > share.floor() { &self.nodes[..] } else { &[] };
        let rounded_down = nodes
            .iter()
            .enumerate()
            .filter(move |(_, it)| it.price == price && it.target < it.share.ceil());
        moves.chain(rounded_down.map(move |(giver, _)| Swap {
            piece: None,
            giver: Some(giver),
            taker,
        }))
    }

    /// Whether the zone of the taker may hold another copy, once the giver has left.
    fn has_room(&self, owners: &[Option<usize>], giver: Option<usize>, taker: usize) -> bool {
        let staying = owners.iter().filter(|it| **it != giver).flatten();
        staying.filter(|it| self.nodes[**it].zone == self.nodes[taker].zone).count()
            < self.zone_limit
    }

    /// Among swaps of the same cost, the lowest rank adds the fewest sets of owners. `own` are the pieces of the taker.
    ///
    /// Filling the emptiest piece first is the wrap-around rule of scheduling: it cuts a new cluster once for each node. Sizes do not
    /// count, so that a plan that is made again halfway chooses as before.
    fn rank(&self, swap: Swap, own: &[&Piece]) -> Option<impl Ord + use<>> {
        let owners = &self.pieces[swap.piece?].owners;
        let staying = || owners.iter().filter(|it| it.is_some() && **it != swap.giver);
        let familiar =
            own.iter().map(|own| staying().filter(|it| own.owners.contains(it)).count()).max();
        Some((
            owners.iter().flatten().count(),
            Reverse(familiar),
            swap.giver,
            owners.iter().max().copied(),
        ))
    }

    fn surplus(&self, giver: Option<usize>) -> usize {
        giver.map_or(usize::MAX, |it| self.nodes[it].load.saturating_sub(self.nodes[it].target))
    }

    fn size(&self, swap: Swap) -> usize {
        swap.piece.map_or(1, |it| self.pieces[it].size)
    }

    /// Moves as many partitions as possible along a chain. Two swaps in one piece never conflict: there would be a shorter chain.
    fn apply(&mut self, chain: &[Swap], start: usize) {
        let most =
            self.surplus(chain[0].giver).min(self.nodes[start].target - self.nodes[start].load);
        let amount = chain.iter().map(|it| self.size(*it)).fold(most, usize::min);
        for &Swap { piece, giver, taker } in chain {
            let Some(piece) = piece else {
                self.nodes[taker].target -= 1;
                if let Some(giver) = giver {
                    self.nodes[giver].target += 1;
                }
                continue;
            };
            let rest = std::mem::replace(&mut self.pieces[piece].size, amount) - amount;
            if rest > 0 {
                self.push(Piece { size: rest, ..self.pieces[piece].clone() });
            }
            if let Some(owner) = self.pieces[piece].owners.iter_mut().find(|it| **it == giver) {
                *owner = Some(taker);
            }
            self.nodes[taker].load += amount;
            if let Some(giver) = giver {
                self.nodes[giver].load -= amount;
            }
        }
    }
}
