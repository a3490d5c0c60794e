//! What two nodes send each other is compared with a recording in `tests/golden`, so that releases understand each other.
//!
//! A proxy between a caller and a server notes every message. It decodes them with the schema of the recording, not with the
//! present one. So new fields are ignored, as an older node ignores them. Any other change fails the test: of a field's number or
//! meaning, of the stored form of keys, of buckets, of fingerprints.

use std::fmt::Write;
use std::fs;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::Request;
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use lally::domain::{BucketSet, DigestLevel, Group, Phase, ReadTarget, Timestamp, TraceContext};
use lally::ports::{Certification, Peer, PeerCall, PeerTransport};
use protox::prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, ServiceDescriptor};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_64;

use super::networks::{BLUE, Loopback, Network, eventually, key, keyed, next};
use super::packets::every_packet;
use super::replica::{DEADLINE, FakeReplica, node_info, statement};
use crate::golden::{every_kind, golden};

/// Longer lines are recorded as their first `LINE_CHARS` characters and a hash.
const LINE_CHARS: usize = 600;

type Recording = Arc<Mutex<String>>;

#[tokio::test]
async fn peer_messages_match_golden_recording() {
    let dir = golden().join("protocol-1");
    let schema = protox::compile(["peer.proto"], [&dir]).unwrap();
    let schema = DescriptorPool::from_file_descriptor_set(schema).unwrap();
    let service = schema.services().next().unwrap();
    let (network, replica) = (Loopback::default(), FakeReplica::new(2, BLUE));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let peer = Peer { id: replica.me.id, addr: listener.local_addr().unwrap().to_string() };
    let (transport, recording) = (network.transport(BLUE), Recording::default());
    let exchange = async {
        meet(&*transport, &peer, &replica).await;
        write_and_read(&*transport, &peer).await;
        send_packets(&*transport, &peer, &replica).await;
        repair(&*transport, &peer).await;
    };
    tokio::select! {
        () = exchange => {}
        () = proxy(listener, network.serve(&replica), &service, &recording) => {}
    }
    let said = recording.lock().unwrap().clone();
    for method in service.methods() {
        assert!(said.contains(&format!("/{} ", method.name())), "{} was not called", method.name());
    }
    let file = dir.join("exchange.txt");
    if std::env::var_os("LALLY_TEST_GOLDEN").is_some() && !file.exists() {
        fs::write(&file, &said).unwrap();
    }
    let recorded = fs::read_to_string(file).unwrap();
    for (number, (said, recorded)) in said.lines().zip(recorded.lines()).enumerate() {
        assert_eq!(said, recorded, "line {}", number + 1);
    }
    assert_eq!(said.lines().count(), recorded.lines().count());
}

async fn meet(transport: &dyn PeerTransport, peer: &Peer, replica: &FakeReplica) {
    let announcement = statement(BLUE, node_info(1, Phase::Joining));
    transport.announce(&peer.addr, announcement, DEADLINE).await.unwrap();
    transport.gossip(&peer.addr, b"packet".to_vec());
    eventually("the packet arrives", async || !replica.seen().packets.is_empty()).await;
}

async fn write_and_read(transport: &dyn PeerTransport, peer: &Peer) {
    let applied_superseded_removed =
        [keyed("k", 2, Some("v")), keyed("k", 1, Some("older")), keyed("k", 3, None)];
    for write in applied_superseded_removed.into_iter().chain(every_kind()) {
        transport.write(peer, write, DEADLINE.into()).await.unwrap();
    }
    let trace = TraceContext::parse("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
    let after = key("map").with_member("a").ok();
    let page = ReadTarget::Members { key: key("map"), after, limit: 1 };
    for target in [key("missing").into(), key("k").into(), key("counter").into(), page] {
        transport.read(peer, target, PeerCall { trace, ..DEADLINE.into() }).await.unwrap();
    }
}

async fn send_packets(transport: &dyn PeerTransport, peer: &Peer, replica: &FakeReplica) {
    for packet in every_packet() {
        assert_eq!(transport.send(std::slice::from_ref(peer), &packet), []);
        eventually("it arrives", async || replica.seen().received.last() == Some(&packet)).await;
    }
}

async fn repair(transport: &dyn PeerTransport, peer: &Peer) {
    transport.digest(peer, DEADLINE).await.unwrap();
    let groups = (0..16).map(Group::new).collect();
    for level in [DigestLevel::Groups, DigestLevel::BucketsOf(groups)] {
        transport.level_digests(peer, level, DEADLINE).await.unwrap();
    }
    let mut summaries = transport.summaries(peer, BucketSet::all()).await.unwrap();
    while next(&mut *summaries).await.transpose().unwrap().is_some() {}
    let mut entries = transport.pull(peer, BucketSet::all()).await.unwrap();
    while next(&mut *entries).await.transpose().unwrap().is_some() {}
    let mut entries = transport.fetch(peer, vec![key("k"), key("missing")]).await.unwrap();
    while next(&mut *entries).await.transpose().unwrap().is_some() {}
    let in_fragments = keyed("large", 4, Some(&"v".repeat(1 << 20)));
    transport.push(peer, vec![in_fragments], DEADLINE).await.unwrap();
    let (gc_watermark, age) = (Timestamp::from_nanos(5), Duration::from_nanos(6));
    transport
        .fence(peer, Certification { gc_watermark, generation: 2, age }, DEADLINE)
        .await
        .unwrap();
}

/// Passes calls on to a server and records them. Never returns.
async fn proxy(listener: TcpListener, to: String, service: &ServiceDescriptor, out: &Recording) {
    let mut connections = JoinSet::new();
    loop {
        let caller = TokioIo::new(listener.accept().await.unwrap().0);
        let server = TokioIo::new(TcpStream::connect(&to).await.unwrap());
        let (mut server, outgoing) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), server).await.unwrap();
        server.ready().await.unwrap();
        let (service, out) = (service.clone(), Arc::clone(out));
        let pass_on = service_fn(move |request: Request<Incoming>| {
            let path = request.uri().path();
            let name = path.rsplit('/').next().unwrap();
            let method = service.methods().find(|method| method.name() == name).unwrap();
            let metadata = ["lally-cluster-bin", "lally-protocol", "lally-node", "lally-caller"]
                .map(|name| request.headers().get(name).map_or("-", |v| v.to_str().unwrap()));
            writeln!(out.lock().unwrap(), "{path} {}", metadata.join(" ")).unwrap();
            let requests = recorder('>', method.input(), Arc::clone(&out));
            let replies = recorder('<', method.output(), Arc::clone(&out));
            let sent = server.clone().send_request(request.map(|body| body.map_frame(requests)));
            async { sent.await.map(|response| response.map(|body| body.map_frame(replies))) }
        });
        let incoming = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        connections.spawn(incoming.serve_connection(caller, pass_on));
        connections.spawn(outgoing);
    }
}

/// Records the gRPC messages in the frames of one body, a line for each.
fn recorder(
    direction: char,
    schema: MessageDescriptor,
    out: Recording,
) -> impl FnMut(Frame<Bytes>) -> Frame<Bytes> {
    let mut received = BytesMut::new();
    move |frame| {
        received.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        // A byte of flags, four of length, then the message.
        while let Some(end) = received.get(1..5).map(|mut length| 5 + length.get_u32() as usize)
            && end <= received.len()
        {
            let message = DynamicMessage::decode(schema.clone(), &received.split_to(end)[5..]);
            let mut text = message.unwrap().to_text_format();
            if text.len() > LINE_CHARS {
                text = format!("{text:.LINE_CHARS$}... {:016x}", xxh3_64(text.as_bytes()));
            }
            writeln!(out.lock().unwrap(), "{direction} {{{text}}}").unwrap();
        }
        frame
    }
}
