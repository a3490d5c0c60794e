//! Shows each node's copy of a key, for diagnostics. This repairs nothing.

use futures_util::future::join_all;
use lally_domain::{Key, KeyState, Liveness, NodeInfo, Placement, ReadTarget};
use lally_ports::{CopyState, KeyCopy, Peer, PeerCall};
use tokio::time::Instant;

use crate::runtime::settings::peer_call_timeout;

use super::read::Reader;

/// How many members of a hash or set are compared.
const MEMBERS: usize = 10_000;

impl Reader {
    /// Reads a key from all of its owners concurrently, except those that are down. This node comes first.
    ///
    /// For a hash or set, only the first members are compared.
    pub(crate) async fn copies(
        &self,
        key: &Key,
        is_value: bool,
        deadline: Instant,
    ) -> Vec<KeyCopy> {
        let view = self.membership.view();
        let (layout, is_plain) = (self.membership.layout(), key.is_part() || is_value);
        let shard = layout.shard_of_key(key);
        let epoch = layout.epoch(shard);
        let placement = Placement::among(&view, layout.owners(shard));
        let members = ReadTarget::Members { key: key.clone(), after: None, limit: MEMBERS };
        let target = if is_plain { key.clone().into() } else { members };
        let asked = placement.receivers().cloned().map(|node| {
            let is_down = view.liveness(node.id) == Liveness::Down;
            let target = target.clone();
            async move {
                if is_down {
                    return (node, Err("the node is down".to_owned()));
                }
                let timeout = peer_call_timeout(deadline, self.peer_timeout);
                let call = PeerCall { timeout, trace: None, epoch };
                let copy = self.transport.read(&Peer::from(&node), target, call).await;
                (node, copy.map_err(|error| error.to_string()))
            }
        });
        let own = (view.me().clone(), Ok(self.replica.view(&target)));
        let others = join_all(asked).await;
        self.compared(
            key,
            placement.includes(view.me().id).then_some(own).into_iter().chain(others).collect(),
        )
    }

    fn compared(&self, key: &Key, all: Vec<(NodeInfo, Result<KeyState, String>)>) -> Vec<KeyCopy> {
        let known = all.iter().filter_map(|(_, copy)| copy.as_ref().ok().cloned());
        let merged = known.fold(KeyState::default(), KeyState::merge);
        let end = KeyState { through: merged.through.clone(), ..KeyState::default() };
        let versions = |state: &KeyState| state.entries().map(|e| e.version).collect::<Vec<_>>();
        let now = self.hlc.now();
        let copies = all.into_iter().map(|(node, copy)| {
            let (copy, error) = match copy {
                Ok(copy) => (copy, None),
                Err(error) => (KeyState::default(), Some(error)),
            };
            // Past that member of the key, not all replicas have reported their entries.
            let copy = copy.merge(end.clone());
            let found = copy.found(key, || now);
            let is_found = found.is_some() || !copy.members(now).is_empty();
            let newest = copy.entries().map(|entry| entry.version.timestamp).max();
            KeyCopy {
                node,
                state: match &error {
                    Some(_) => CopyState::Unknown,
                    None if versions(&copy) == versions(&merged) => CopyState::Newest,
                    None => CopyState::Behind,
                },
                timestamp: found.as_ref().map(|found| found.timestamp).or(newest),
                is_removed: newest.is_some() && !is_found,
                expires: copy.until().filter(|_| is_found),
                value: found.map(|found| found.value),
                error,
            }
        });
        copies.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, key, live};
    use lally_ports::{PeerError, RequestOptions};

    #[tokio::test(start_paused = true)]
    async fn copies_show_value_and_staleness_per_node() {
        let mut fixture = Fixture::with_peers([2, 3, 4, 5]);
        fixture.down = [5].into();
        fixture.transport.expect_read().returning(|peer, _, _| match peer.id.as_u64() {
            2 => Ok(live(9, "new").into()),
            3 => Ok(KeyState::default()),
            _ => Err(PeerError::TimedOut),
        });
        let node = fixture.build();
        node.hold("k", live(5, "old"));
        let copies = node.client().copies(key("k"), RequestOptions::default()).await.unwrap();
        let seen: Vec<_> = copies
            .iter()
            .map(|copy| {
                let value = copy.value.as_ref().and_then(|value| value.as_text());
                (copy.node.id.as_u64(), copy.state, value, copy.error.is_some())
            })
            .collect();
        let expected = [
            (1, CopyState::Behind, Some("old"), false),
            (2, CopyState::Newest, Some("new"), false),
            (3, CopyState::Behind, None, false),
            (4, CopyState::Unknown, None, true),
            (5, CopyState::Unknown, None, true),
        ];
        assert_eq!(seen, expected);
    }
}
