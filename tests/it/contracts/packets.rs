//! The contract of `PeerTransport::send`, for each adapter.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lally::domain::layout::ShardId;
use lally::domain::{
    Answered, Beat, Content, NodeId, Position, Primary, QuorumSpec, Reason, RoleMessage, Timestamp,
    TraceContext, Value,
};
use lally::ports::{
    Ack, Answer, Channel, ClientError, Command, CommandResult, Commit, Exception, ExpiryCondition,
    ForwardedCommand, HookReport, LineMessage, Lookups, Message, Packet, Peer, Refusal, Relay,
    Request, Response, Verdict, WaitTimes, WriteCondition, WriteReply,
};

use super::networks::{BLUE, Loopback, Network, Switch, eventually, key, keyed};
use super::replica::FakeReplica;

const ME: NodeId = NodeId::new(1);

const fn packet(message: Message) -> Packet {
    Packet {
        from: ME,
        incarnation: 77,
        shard: ShardId::EVERYONE,
        layout: 0,
        channel: Channel::Writes,
        relay: Relay::None,
        message,
    }
}

fn requests() -> Vec<Request> {
    use ExpiryCondition::{Exists, HasExpiry, Later, NoExpiry, Sooner};
    let at = Timestamp::from_nanos;
    let commands = [
        Command::Increment(key("k"), -5),
        Command::Write(key("k"), Content::Tombstone, Some(WriteCondition::Timestamp(at(6)))),
        Command::Write(
            key("k"),
            Content::Live(Value::new("v").expiring(at(7))),
            Some(WriteCondition::Absent),
        ),
        Command::CommandBatch("commands".into(), Arc::default()),
        Command::Wait,
    ];
    let expiries = [Exists, NoExpiry, HasExpiry, Later, Sooner]
        .map(|it| Command::Expire(key("k"), Some(Duration::from_millis(8)), it));
    let quorums = [QuorumSpec::Majority, QuorumSpec::All, QuorumSpec::Count(2.try_into().unwrap())];
    let call = |(command, quorum)| {
        Request::Run(ForwardedCommand {
            term: 3,
            command,
            quorum,
            timeout: Duration::from_secs(12),
            sent: Some(at(13)),
            trace: trace(),
        })
    };
    let others = [
        Request::Confirm(3),
        Request::Ask("who".into()),
        Request::Remembered,
        Request::Failover(None),
        Request::Failover(Some(ME)),
    ];
    commands
        .into_iter()
        .chain(expiries)
        .zip(quorums.into_iter().cycle())
        .map(call)
        .chain(others)
        .collect()
}

fn responses() -> Vec<Response> {
    let answer = Answer {
        verdict: Verdict::Success,
        value: Some(Value::new("9")),
        timestamp: Some(Timestamp::from_nanos(10)),
        expires: Some(Timestamp::from_nanos(11)),
        required: 2,
        achieved: 3,
        wait_times: WaitTimes::default(),
    };
    let for_hooks = HookReport { reads: vec![(key("a"), true), (key("b"), false)], veto: None };
    let errors = Refusal::ALL.map(ClientError::from).into_iter().chain([
        ClientError::MemoryFull { max_memory: 5 },
        ClientError::DiskFull,
        ClientError::DurabilityLag,
        ClientError::NoPrimary,
        ClientError::NotReady("why".into()),
    ]);
    let others = [
        Response::Done(CommandResult {
            answer,
            reply: "reply".into(),
            for_hooks,
            lookups: Lookups { hits: 2, misses: 3 },
        }),
        Response::Done(CommandResult::vetoed("hook", "reason".into())),
        Response::Declined,
        Response::Confirmed(vec![(ME, Position { incarnation: 4, number: 5 })]),
        Response::Payloads(vec!["answer".into()]),
    ];
    errors.map(Response::Failed).chain(others).collect()
}

fn trace() -> Option<TraceContext> {
    TraceContext::parse("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
}

/// One packet of each kind.
pub fn every_packet() -> Vec<Packet> {
    let (limit, primary, write) =
        (Timestamp::from_nanos(9), Primary { node: ME, term: 3 }, keyed("k", 2, Some("v")));
    let roles = [
        RoleMessage::Beat(Beat {
            term: 3,
            limit,
            size: 2,
            confirms: true,
            is_direct: false,
            is_ready: true,
        }),
        RoleMessage::Beat(Beat { is_direct: true, is_ready: true, ..Beat::default() }),
        RoleMessage::Answer(Answered {
            term: 3,
            limit,
            is_healthy: true,
            is_in_sync: false,
            is_relayed: true,
        }),
        RoleMessage::Answer(Answered { is_in_sync: true, is_relayed: true, ..Answered::default() }),
        RoleMessage::Takeover(4),
        RoleMessage::Agreed { term: 4, limit },
        RoleMessage::Refused { term: 4, known: 3, relay_to: Some(primary) },
        RoleMessage::Later(5),
        RoleMessage::Rival(primary, 2),
        RoleMessage::Resigned { term: 3, successor: Some(ME), reason: Reason::Disk },
    ];
    let replies = [
        None,
        Some(WriteReply::Superseded { by: write.entry.version }),
        Some(WriteReply::Applied { previous: Some(write.entry.clone()) }),
    ];
    let exceptions = replies
        .into_iter()
        .enumerate()
        .map(|(index, reply)| Exception { commit: 2, index, reply })
        .collect();
    let last = Position { incarnation: 4, number: 5 };
    let (entries, traces) = (vec![write, keyed("gone", 3, None)], vec![(1, trace().unwrap())]);
    let others = [
        Message::MoreTime(Duration::from_millis(3)),
        Message::Read(vec![lally::domain::Key::new("read").unwrap()]),
        Message::Commit(Arc::new(Commit { number: 1, term: 3, entries, is_awaited: true, traces })),
        Message::Sent(1),
        Message::Ack(Ack {
            after: 1,
            last,
            in_sync_term: 3,
            gained: 0,
            sealed: 0,
            delay: Duration::from_micros(6),
            exceptions,
        }),
        Message::Deliver(3, vec!["a".into(), "b".into()]),
        Message::Line(
            1,
            LineMessage::Hold { keys: vec![key("q")], since: limit, is_renewal: true },
        ),
        Message::Line(1, LineMessage::Wake),
        Message::Line(1, LineMessage::Pass),
        Message::Line(1, LineMessage::Leave),
    ];
    let requests = requests().into_iter().map(|it| Message::Request(8, Box::new(it)));
    let responses = responses().into_iter().map(|it| Message::Response(8, Box::new(it)));
    let relayed = [Relay::To(ME), Relay::Through(ME)]
        .map(|relay| Packet { relay, ..packet(Message::Sent(2)) });
    roles
        .map(Message::Role)
        .into_iter()
        .chain(others)
        .chain(requests)
        .chain(responses)
        .map(packet)
        .chain(relayed)
        .collect()
}

async fn packets_arrive_unchanged_and_in_order(network: impl Network) {
    let replica = FakeReplica::new(2, BLUE);
    let (peer, transport) =
        (Peer { id: replica.me.id, addr: network.serve(&replica) }, network.transport(BLUE));
    let long = packet(Message::Deliver(3, vec![Bytes::from(vec![7; 3 << 20])]));
    let numbered = (0..2_000).map(|number| packet(Message::Sent(number)));
    let all: Vec<_> = every_packet().into_iter().chain([long]).chain(numbered).collect();
    for packet in &all {
        assert_eq!(transport.send(std::slice::from_ref(&peer), packet), []);
    }
    eventually("all arrive", async || replica.seen.lock().unwrap().received.len() >= all.len())
        .await;
    assert!(replica.seen().received == all);
    assert!(!transport.is_unreachable(peer.id));

    // Another node at that address gets nothing.
    let stranger = Peer { id: NodeId::new(3), ..peer };
    transport.send(std::slice::from_ref(&stranger), &all[0]);
    eventually("it is unreachable", async || transport.is_unreachable(stranger.id)).await;
    assert_eq!(replica.seen.lock().unwrap().received.len(), all.len());
}

#[tokio::test]
async fn packets_arrive_in_memory() {
    packets_arrive_unchanged_and_in_order(Switch::default()).await;
}

#[tokio::test]
async fn packets_arrive_over_grpc() {
    packets_arrive_unchanged_and_in_order(Loopback::default()).await;
}

#[tokio::test]
async fn close_flushes_packets_and_peer_sees_stream_end() {
    let (network, replica) = (Loopback::default(), FakeReplica::new(2, BLUE));
    let (peers, transport) =
        ([Peer { id: replica.me.id, addr: network.serve(&replica) }], network.transport(BLUE));
    let beat =
        Packet { channel: Channel::Control, ..packet(Message::Role(RoleMessage::Takeover(1))) };
    transport.send(&peers, &beat);
    eventually("it arrives", async || replica.seen().received.len() == 1).await;
    transport.send(&peers, &beat);
    transport.close().await;
    eventually("the stream ends", async || replica.seen().closed == [ME]).await;
    assert_eq!(replica.seen().received.len(), 2);
}
