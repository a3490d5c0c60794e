//! A node with mocks, for the unit tests of the use cases.
//!
//! A [`MockPeerTransport`] answers for the peers. It is wrapped in a decorator that can delay the calls to a
//! peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lally_adapters::dash_store::DashStore;
use lally_domain::layout::LayoutId;
use lally_domain::{
    Entry, Key, KeyedEntry, Liveness, NodeId, NodeInfo, Phase, Start, Timestamp, Value, Version,
};
use lally_ports::{
    Announcement, Answer, ClientApi, Hook, LayoutMetadata, LogStats, MockClock,
    MockFailureDetector, MockMetadataStore, MockOpLog, MockPeerTransport, MockQuarantine,
    NodeMetadata, PeerStats, ProtocolRange, Replayed, WriteReply,
};
use lally_raft::RaftConsensus;

use crate::delayed::{Delayed, DelayedLog, LogDelays};
use crate::node::Node;
use crate::parts::NodeParts;
use crate::peers::membership::Membership;
use crate::runtime::settings::NodeSettings;

/// The uptime of the machine in every test.
const UPTIME: Duration = Duration::from_secs(1_000);

/// The wall time of every test.
pub(crate) const NOW: u64 = 1_000_000_000_000;

/// The id of the node under test.
pub(crate) const ME: u64 = 1;

/// A node under test.
pub(crate) struct TestNode {
    pub(crate) node: Node,
}

/// The parts of a node under test.
pub(crate) struct Fixture {
    pub(crate) transport: MockPeerTransport,
    pub(crate) log: MockOpLog,
    pub(crate) log_delays: LogDelays,
    pub(crate) peers: Vec<NodeInfo>,
    pub(crate) down: Vec<u64>,
    /// How long calls to a peer take.
    pub(crate) delays: BTreeMap<u64, Duration>,
    /// How much longer writes to a peer take.
    pub(crate) write_delays: BTreeMap<u64, Duration>,
    pub(crate) hooks: Vec<Arc<dyn Hook>>,
    pub(crate) settings: NodeSettings,
}

impl Fixture {
    /// A node with these joined peers, which are all alive. Its log accepts everything, and its transport has
    /// no expectations.
    pub(crate) fn with_peers(peers: impl IntoIterator<Item = u64>) -> Self {
        let mut log = MockOpLog::new();
        log.expect_append().returning(|_| Ok(()));
        log.expect_replay().returning(|_| Ok(Replayed::default()));
        log.expect_stats().return_const(LogStats::default());
        let mut settings = NodeSettings::new("lally", &addr(ME), "127.0.0.1:1");
        settings.request_timeout = Duration::from_secs(1);
        Self {
            transport: MockPeerTransport::new(),
            log,
            log_delays: LogDelays::default(),
            peers: peers.into_iter().map(|id| node_info(id, Phase::Joined)).collect(),
            down: Vec::new(),
            delays: BTreeMap::new(),
            write_delays: BTreeMap::new(),
            hooks: Vec::new(),
            settings,
        }
    }

    /// Every peer acknowledges every write.
    pub(crate) fn all_acknowledge(mut self) -> Self {
        self.transport
            .expect_write()
            .returning(|_, _, _| Ok(WriteReply::Applied { previous: None }));
        self
    }

    /// Builds the node, which serves at once.
    pub(crate) fn build(mut self) -> TestNode {
        self.transport.expect_round_trip().return_const(None);
        self.transport.expect_stats().return_const(PeerStats::default());
        let mut clock = MockClock::new();
        clock.expect_now().returning(|| Timestamp::from_nanos(NOW));
        clock.expect_uptime().return_const(UPTIME);
        let api = Arc::<std::sync::OnceLock<_>>::default();
        let parts = NodeParts {
            store: Arc::new(DashStore::new()),
            log: Arc::new(DelayedLog { inner: self.log, delays: self.log_delays }),
            transport: Arc::new(Delayed {
                inner: Arc::new(self.transport),
                node: Arc::clone(&api),
                delays: self.delays,
                write_delays: self.write_delays,
            }),
            detector: Arc::new(MockFailureDetector::new()),
            metadata: Arc::new(MockMetadataStore::new()),
            consensus: Arc::new(RaftConsensus::default()),
            quarantine: Arc::new(MockQuarantine::new()),
            clock: Arc::new(clock),
            hooks: self.hooks,
        };
        let metadata = NodeMetadata {
            id: NodeId::new(ME),
            generation: 1,
            phase: Phase::Joined,
            cluster: "lally".into(),
            nodes: Vec::new(),
            term: 0,
            replacements: Vec::new(),
            layout: LayoutMetadata::default(),
        };
        let node = Node::new(parts, self.settings, &metadata, Start::Resume);
        api.get_or_init(|| Arc::downgrade(&node.replica_api()));
        for peer in self.peers {
            meet(node.membership(), peer);
        }
        for id in self.down {
            node.membership().set_liveness(NodeId::new(id), 1, Liveness::Down);
        }
        node.serve_at_once();
        TestNode { node }
    }
}

impl TestNode {
    pub(crate) fn client(&self) -> Arc<dyn ClientApi> {
        self.node.client_api()
    }

    /// The entry that the node holds.
    pub(crate) fn held(&self, name: &str) -> Option<Entry> {
        self.node.keyspace().get(&key(name))
    }

    pub(crate) fn hold(&self, name: &str, entry: Entry) {
        self.node.keyspace().merge(&KeyedEntry::new(key(name), entry));
    }

    /// The number of hints kept for a peer.
    pub(crate) fn hints(&self, peer: u64) -> u64 {
        let cluster = self.client().cluster();
        cluster.nodes.iter().find(|m| m.id() == NodeId::new(peer)).map_or(0, |m| m.hints)
    }
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

pub(crate) fn live(at: u64, text: &str) -> Entry {
    Entry::live(version(at), Value::new(text))
}

/// A version that another node stamped.
pub(crate) fn version(at: u64) -> Version {
    Version::new(Timestamp::from_nanos(at), NodeId::new(99))
}

pub(crate) fn node_info(id: u64, phase: Phase) -> NodeInfo {
    let http_addr = format!("127.0.0.1:{id}");
    NodeInfo { id: NodeId::new(id), generation: 1, phase, grpc_addr: addr(id), http_addr }
}

pub(crate) fn text(answer: &Answer) -> Option<&str> {
    answer.value.as_ref().and_then(Value::as_text)
}

fn addr(id: u64) -> String {
    format!("10.0.0.{id}:50071")
}

fn meet(membership: &Membership, peer: NodeInfo) {
    membership.merge_announcement(announced(peer, vec![membership.view().me().clone()]), None);
}

/// The announcement of a node that knows these others.
pub(crate) fn announced(sender: NodeInfo, nodes: Vec<NodeInfo>) -> Announcement {
    Announcement {
        cluster: "lally".into(),
        protocol: ProtocolRange::OURS,
        sender,
        nodes,
        gc_watermark: Timestamp::ZERO,
        version: "1.2.3".into(),
        called: String::new(),
        is_complete: false,
        max_memory: 0,
        layout: LayoutId::default(),
    }
}
