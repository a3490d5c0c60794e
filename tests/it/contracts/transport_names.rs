//! Peers that are called by name, over gRPC. DNS may be out of date, so that a name leads to another node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lally::adapters::grpc::{Dial, GrpcOptions, GrpcPeers};
use lally::domain::NodeId;
use lally::ports::{HandshakeError, Peer, PeerError, PeerTransport};
use tokio::net::TcpStream;

use super::networks::{BLUE, LONG, Loopback, Network, eventually, keyed};
use super::replica::FakeReplica;
use super::transport::all_reach;

/// Both nodes stay up, so no connection breaks.
#[tokio::test]
async fn peer_is_reached_once_stale_dns_name_is_corrected() {
    let network = Loopback::default();
    let (replica, other) = (FakeReplica::new(2, BLUE), FakeReplica::new(3, BLUE));
    let addrs = [network.serve(&other), network.serve(&replica)];
    let leads_to = Arc::new(AtomicUsize::new(0));
    let now = Arc::clone(&leads_to);
    let dial = Dial::with(move |_| TcpStream::connect(addrs[now.load(Ordering::SeqCst)].clone()));
    let transport = GrpcPeers::new(GrpcOptions::new(BLUE, NodeId::new(1), 1).dialling(dial));

    let peer = Peer { id: replica.me.id, addr: "node-2:1".into() };
    let refusal = HandshakeError::WrongNode { expected: peer.id, found: other.me.id };
    let refused = Err(PeerError::Refused(refusal));
    let written = transport.write(&peer, keyed("k", 1, None), LONG.into()).await;
    assert_eq!(written.map(drop), refused);
    assert_eq!(transport.digest(&peer, LONG).await.map(drop), refused);
    transport.gossip(&peer.addr, vec![1]);

    leads_to.store(1, Ordering::SeqCst);
    all_reach(transport.as_ref(), &peer).await;
    eventually("packets arrive", async || {
        transport.gossip(&peer.addr, vec![2]);
        replica.seen().packets.contains(&vec![2])
    })
    .await;
    assert_eq!(other.applied(), []);
}
