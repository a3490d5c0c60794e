//! Converts packets into messages and back.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lally_domain::layout::ShardId;
use lally_domain::{
    Answered, Beat, Content, Entry, KeyFilter, NodeId, OpKind, Policy, PolicyRule, Position,
    Primary, QuorumSpec, Reason, RoleMessage, Timestamp, TraceContext, Version,
};
use lally_ports::{
    Ack, Answer, CallerHooks, Channel, ClientError, Command, CommandResult, Commit, Exception,
    ExpiryCondition, ForwardedCommand, HookReport, LineMessage, Lookups, Message, Packet, Refusal,
    Relay, Request, Response, Service, Verdict, WaitTimes, WriteCondition,
};
use prost::Message as _;

use super::convert::{
    Malformed, entry_from_wire, entry_to_wire, key_from_wire, keyed_from_wire, keyed_to_wire,
    reply_from_wire, reply_to_wire, stored, trace_to_wire,
};
use super::wire;
use super::wire::packet::Message as Kind;

/// The expiry conditions. The index of each is its number on the wire.
const CONDITIONS: [ExpiryCondition; 5] = [
    ExpiryCondition::Exists,
    ExpiryCondition::NoExpiry,
    ExpiryCondition::HasExpiry,
    ExpiryCondition::Later,
    ExpiryCondition::Sooner,
];

const ALL: u32 = u32::MAX;

const NOTHING: wire::Nothing = wire::Nothing {};

pub(crate) fn encode_packet(packet: &Packet) -> Bytes {
    let (id, message) = match &packet.message {
        Message::Role(message) => (0, role_to_wire(*message)),
        Message::MoreTime(time) => (0, Kind::MoreTimeUs(microseconds(*time))),
        Message::Commit(commit) => (0, Kind::Commit(commit_to_wire(commit))),
        Message::Sent(number) => (0, Kind::Sent(*number)),
        Message::Primary(node, lost) => (
            0,
            Kind::Primary(wire::NewPrimary { node: node.as_u64(), lost: lost.map(NodeId::as_u64) }),
        ),
        Message::Stopping => (0, Kind::Stopping(NOTHING)),
        Message::Layout => (0, Kind::NewLayout(NOTHING)),
        Message::Evict(bytes) => (0, Kind::Evict(*bytes)),
        Message::Full(limit) => (0, Kind::Full(*limit)),
        Message::Ack(ack) => (0, Kind::Ack(ack_to_wire(ack))),
        Message::Deliver(number, texts) => {
            (*number, Kind::Deliver(wire::Texts { texts: texts.clone() }))
        }
        Message::Read(keys) => {
            (0, Kind::Read(wire::Texts { texts: keys.iter().map(stored).collect() }))
        }
        Message::Request(id, request) => (*id, request_to_wire(request)),
        Message::Response(id, response) => (*id, response_to_wire(response)),
        Message::Line(id, LineMessage::Hold { keys, since, is_renewal }) => {
            let keys = keys.iter().map(stored).collect();
            (*id, Kind::Hold(wire::Hold { keys, since: since.as_nanos(), renewal: *is_renewal }))
        }
        Message::Line(id, LineMessage::Wake) => (*id, Kind::Wake(NOTHING)),
        Message::Line(id, LineMessage::Pass) => (*id, Kind::Pass(NOTHING)),
        Message::Line(id, LineMessage::Leave) => (*id, Kind::Leave(NOTHING)),
    };
    let relay = match packet.relay {
        Relay::None => None,
        Relay::To(node) => Some(wire::packet::Relay::To(node.as_u64())),
        Relay::Through(node) => Some(wire::packet::Relay::Through(node.as_u64())),
    };
    let (from, incarnation, channel) =
        (packet.from.as_u64(), packet.incarnation, packet.channel as u32);
    let (shard, layout) = (packet.shard.0, packet.layout);
    wire::Packet { from, incarnation, channel, relay, id, shard, layout, message: Some(message) }
        .encode_to_vec()
        .into()
}

pub(crate) fn decode_packet(bytes: Bytes) -> Result<Packet, Malformed> {
    let packet = wire::Packet::decode(bytes).map_err(|error| Malformed(error.to_string()))?;
    let (id, time) = (packet.id, Timestamp::from_nanos);
    let request = |request| Message::Request(id, Box::new(request));
    let response = |response| Message::Response(id, Box::new(response));
    let primary =
        |primary: wire::Primary| Primary { node: NodeId::new(primary.node), term: primary.term };
    let message = match packet.message.ok_or("a packet of an unknown kind")? {
        Kind::Commit(commit) => Message::Commit(Arc::new(commit_from_wire(&commit)?)),
        Kind::Sent(number) => Message::Sent(number),
        Kind::Primary(it) => Message::Primary(NodeId::new(it.node), it.lost.map(NodeId::new)),
        Kind::Stopping(_) => Message::Stopping,
        Kind::NewLayout(_) => Message::Layout,
        Kind::Evict(bytes) => Message::Evict(bytes),
        Kind::Full(limit) => Message::Full(limit),
        Kind::Serve(it) => {
            let service = Service::ALL.get(it.service as usize).ok_or("an unknown service")?;
            request(Request::Serve(*service, it.request))
        }
        Kind::Ack(ack) => Message::Ack(ack_from_wire(ack)?),
        // Copied, so that a waiting message does not keep the whole frame in memory.
        Kind::Deliver(all) => {
            Message::Deliver(id, all.texts.iter().map(|it| Bytes::copy_from_slice(it)).collect())
        }
        Kind::MoreTimeUs(time) => Message::MoreTime(Duration::from_micros(time).min(MAX_TIME)),
        Kind::Read(keys) => Message::Read(
            keys.texts.iter().map(|key| key_from_wire(key)).collect::<Result<_, _>>()?,
        ),
        Kind::Run(call) => request(Request::Run(call_from_wire(call)?)),
        Kind::Confirm(term) => request(Request::Confirm(term)),
        Kind::Ask(query) => request(Request::Ask(query)),
        Kind::Remembered(_) => request(Request::Remembered),
        Kind::Failover(successor) => request(Request::Failover(successor.node.map(NodeId::new))),
        Kind::Done(done) => response(Response::Done(result_from_wire(done)?)),
        Kind::Failed(failed) => response(Response::Failed(error_from_wire(failed))),
        Kind::Declined(_) => response(Response::Declined),
        Kind::Confirmed(all) => {
            let position = |it: wire::Position| {
                (NodeId::new(it.node), Position { incarnation: it.incarnation, number: it.number })
            };
            response(Response::Confirmed(all.positions.into_iter().map(position).collect()))
        }
        Kind::Payloads(all) => response(Response::Payloads(all.texts)),
        Kind::Hold(hold) => {
            let keys = hold.keys.iter().map(|key| key_from_wire(key)).collect::<Result<_, _>>()?;
            Message::Line(
                id,
                LineMessage::Hold { keys, since: time(hold.since), is_renewal: hold.renewal },
            )
        }
        Kind::Wake(_) => Message::Line(id, LineMessage::Wake),
        Kind::Pass(_) => Message::Line(id, LineMessage::Pass),
        Kind::Leave(_) => Message::Line(id, LineMessage::Leave),
        Kind::Beat(it) => Message::Role(RoleMessage::Beat(Beat {
            term: it.term,
            limit: time(it.limit),
            size: it.size,
            confirms: it.confirms,
            is_direct: it.direct,
            is_ready: it.ready,
        })),
        Kind::Answer(it) => Message::Role(RoleMessage::Answer(Answered {
            term: it.term,
            limit: time(it.limit),
            is_healthy: it.healthy,
            is_in_sync: it.in_sync,
            is_relayed: it.relayed,
        })),
        Kind::Takeover(term) => Message::Role(RoleMessage::Takeover(term)),
        Kind::Agreed(it) => {
            Message::Role(RoleMessage::Agreed { term: it.term, limit: time(it.limit) })
        }
        Kind::Refused(wire::Refused { term, known, relay_to }) => {
            Message::Role(RoleMessage::Refused { term, known, relay_to: relay_to.map(primary) })
        }
        Kind::Later(term) => Message::Role(RoleMessage::Later(term)),
        Kind::Rival(rival) => Message::Role(RoleMessage::Rival(primary(rival), rival.size)),
        Kind::Resigned(wire::Resigned { term, successor, reason }) => {
            let reason = Reason::ALL.get(reason as usize).copied().unwrap_or(Reason::Requested);
            Message::Role(RoleMessage::Resigned {
                term,
                successor: successor.map(NodeId::new),
                reason,
            })
        }
    };
    let relay = match packet.relay {
        None => Relay::None,
        Some(wire::packet::Relay::To(node)) => Relay::To(NodeId::new(node)),
        Some(wire::packet::Relay::Through(node)) => Relay::Through(NodeId::new(node)),
    };
    let channel = *Channel::ALL.get(packet.channel as usize).ok_or("an unknown channel")?;
    let (from, shard, layout) = (NodeId::new(packet.from), ShardId(packet.shard), packet.layout);
    Ok(Packet { from, incarnation: packet.incarnation, shard, layout, channel, relay, message })
}

/// Durations in a received packet are capped at this value.
const MAX_TIME: Duration = Duration::from_secs(3_600);

fn role_to_wire(message: RoleMessage) -> Kind {
    let primary = |primary: Primary, size| wire::Primary {
        node: primary.node.as_u64(),
        term: primary.term,
        size,
    };
    match message {
        RoleMessage::Beat(it) => Kind::Beat(wire::Beat {
            term: it.term,
            limit: it.limit.as_nanos(),
            size: it.size,
            confirms: it.confirms,
            direct: it.is_direct,
            ready: it.is_ready,
        }),
        RoleMessage::Answer(it) => Kind::Answer(wire::BeatAnswer {
            term: it.term,
            limit: it.limit.as_nanos(),
            healthy: it.is_healthy,
            in_sync: it.is_in_sync,
            relayed: it.is_relayed,
        }),
        RoleMessage::Takeover(term) => Kind::Takeover(term),
        RoleMessage::Agreed { term, limit } => {
            Kind::Agreed(wire::Agreed { term, limit: limit.as_nanos() })
        }
        RoleMessage::Refused { term, known, relay_to } => Kind::Refused(wire::Refused {
            term,
            known,
            relay_to: relay_to.map(|it| primary(it, 0)),
        }),
        RoleMessage::Later(term) => Kind::Later(term),
        RoleMessage::Rival(rival, size) => Kind::Rival(primary(rival, size)),
        RoleMessage::Resigned { term, successor, reason } => Kind::Resigned(wire::Resigned {
            term,
            successor: successor.map(NodeId::as_u64),
            reason: reason as u32,
        }),
    }
}

fn commit_to_wire(commit: &Commit) -> wire::Commit {
    let trace = |(index, trace): &(usize, TraceContext)| {
        (number(Some(*index)), trace_to_wire(Some(*trace)))
    };
    wire::Commit {
        number: commit.number,
        term: commit.term,
        entries: commit.entries.iter().map(keyed_to_wire).collect(),
        awaited: commit.is_awaited,
        traces: commit.traces.iter().map(trace).collect(),
    }
}

fn commit_from_wire(commit: &wire::Commit) -> Result<Commit, Malformed> {
    let trace =
        |(index, trace): (&u32, &Bytes)| Some((*index as usize, TraceContext::from_bytes(trace)?));
    Ok(Commit {
        number: commit.number,
        term: commit.term,
        entries: commit.entries.iter().map(keyed_from_wire).collect::<Result<_, _>>()?,
        is_awaited: commit.awaited,
        traces: commit.traces.iter().filter_map(trace).collect(),
    })
}

fn ack_to_wire(ack: &Ack) -> wire::Ack {
    let exception = |it: &Exception| {
        let reply = wire::Reply {
            id: it.index as u64,
            kind: Some(reply_to_wire(it.reply.clone().ok_or(""))),
        };
        wire::Exception { commit: it.commit, reply: Some(reply) }
    };
    wire::Ack {
        after: ack.after,
        last: ack.last.number,
        incarnation: ack.last.incarnation,
        in_sync_term: ack.in_sync_term,
        gained: ack.gained,
        sealed: ack.sealed,
        delay_us: microseconds(ack.delay),
        exceptions: ack.exceptions.iter().map(exception).collect(),
    }
}

fn ack_from_wire(ack: wire::Ack) -> Result<Ack, Malformed> {
    let exception = |it: wire::Exception| {
        let wire::Reply { id, kind } = it.reply?;
        Some(Exception {
            commit: it.commit,
            index: id.try_into().ok()?,
            reply: reply_from_wire(kind?).ok(),
        })
    };
    let exceptions = ack.exceptions.into_iter().map(exception).collect::<Option<_>>();
    Ok(Ack {
        after: ack.after,
        last: Position { incarnation: ack.incarnation, number: ack.last },
        in_sync_term: ack.in_sync_term,
        gained: ack.gained,
        sealed: ack.sealed,
        delay: Duration::from_micros(ack.delay_us),
        exceptions: exceptions.ok_or("an exception without a reply")?,
    })
}

fn request_to_wire(request: &Request) -> Kind {
    match request {
        Request::Run(call) => Kind::Run(call_to_wire(call)),
        Request::Confirm(term) => Kind::Confirm(*term),
        Request::Ask(query) => Kind::Ask(query.clone()),
        Request::Remembered => Kind::Remembered(NOTHING),
        Request::Serve(service, query) => {
            Kind::Serve(wire::Serve { service: *service as u32, request: query.clone() })
        }
        Request::Failover(successor) => {
            Kind::Failover(wire::Successor { node: successor.map(NodeId::as_u64) })
        }
    }
}

fn call_to_wire(call: &ForwardedCommand) -> wire::ForwardedCommand {
    use wire::forwarded_command::Command as Kind;
    let (key, command) = match &call.command {
        Command::Increment(key, by) => (Some(key), Kind::Increment(*by)),
        Command::Write(key, content, condition) => {
            let if_timestamp = match condition {
                Some(WriteCondition::Timestamp(timestamp)) => Some(timestamp.as_nanos()),
                Some(WriteCondition::Absent) | None => None,
            };
            (
                Some(key),
                Kind::Write(wire::ConditionalWrite {
                    content: Some(content_to_wire(content.clone())),
                    if_timestamp,
                    plain: condition.is_none(),
                }),
            )
        }
        Command::Expire(key, ttl, condition) => {
            let condition = number(CONDITIONS.iter().position(|known| known == condition));
            (Some(key), Kind::Expire(wire::Expire { ttl_ms: ttl.map(milliseconds), condition }))
        }
        Command::CommandBatch(commands, hooks) => {
            let batch = wire::CommandBatch {
                commands: commands.clone(),
                policy: hooks.policy.rules.iter().map(rule_to_wire).collect(),
                vetoers: hooks.vetoers.clone(),
                watches_reads: hooks.watches_reads,
            };
            (None, Kind::Batch(batch))
        }
        Command::Wait => (None, Kind::Wait(NOTHING)),
    };
    wire::ForwardedCommand {
        term: call.term,
        quorum: match call.quorum {
            QuorumSpec::Majority => 0,
            QuorumSpec::All => ALL,
            QuorumSpec::Count(count) => count.get(),
        },
        timeout_ms: milliseconds(call.timeout),
        sent: call.sent.map(Timestamp::as_nanos),
        trace: trace_to_wire(call.trace),
        key: key.map(stored).unwrap_or_default(),
        command: Some(command),
    }
}

fn call_from_wire(call: wire::ForwardedCommand) -> Result<ForwardedCommand, Malformed> {
    use wire::forwarded_command::Command as Kind;
    let key = || key_from_wire(&call.key);
    let command = match call.command.ok_or("a call without a command")? {
        Kind::Increment(by) => Command::Increment(key()?, by),
        Kind::Write(write) => {
            let content =
                entry_from_wire(&write.content.ok_or("a write without content")?)?.content;
            let condition = write.if_timestamp.map(Timestamp::from_nanos);
            Command::Write(
                key()?,
                content,
                Some(condition.map_or(WriteCondition::Absent, WriteCondition::Timestamp))
                    .filter(|_| !write.plain),
            )
        }
        Kind::Expire(expire) => {
            let condition =
                CONDITIONS.get(expire.condition as usize).ok_or("an unknown condition")?;
            Command::Expire(key()?, expire.ttl_ms.map(Duration::from_millis), *condition)
        }
        Kind::Batch(batch) => {
            let rules = batch.policy.into_iter().map(rule_from_wire);
            let hooks = CallerHooks {
                policy: Policy { rules: rules.collect::<Result<_, _>>()? },
                vetoers: batch.vetoers,
                watches_reads: batch.watches_reads,
            };
            Command::CommandBatch(batch.commands, Arc::new(hooks))
        }
        Kind::Wait(_) => Command::Wait,
    };
    Ok(ForwardedCommand {
        term: call.term,
        command,
        quorum: match (call.quorum, NonZeroU32::new(call.quorum)) {
            (ALL, _) => QuorumSpec::All,
            (_, None) => QuorumSpec::Majority,
            (_, Some(count)) => QuorumSpec::Count(count),
        },
        timeout: Duration::from_millis(call.timeout_ms).min(MAX_TIME),
        sent: call.sent.map(Timestamp::from_nanos),
        trace: TraceContext::from_bytes(&call.trace),
    })
}

fn response_to_wire(response: &Response) -> Kind {
    match response {
        Response::Done(result) => Kind::Done(result_to_wire(result)),
        Response::Failed(error) => Kind::Failed(error_to_wire(error)),
        Response::Declined => Kind::Declined(NOTHING),
        Response::Confirmed(all) => {
            let position = |(node, it): &(NodeId, Position)| wire::Position {
                node: node.as_u64(),
                incarnation: it.incarnation,
                number: it.number,
            };
            Kind::Confirmed(wire::Positions { positions: all.iter().map(position).collect() })
        }
        Response::Payloads(texts) => Kind::Payloads(wire::Texts { texts: texts.clone() }),
    }
}

/// The client errors in the order of their numbers on the wire, starting at 1.
fn errors(max_memory: u64) -> impl Iterator<Item = ClientError> {
    Refusal::ALL.into_iter().map(ClientError::from).chain([
        ClientError::MemoryFull { max_memory },
        ClientError::DiskFull,
        ClientError::DurabilityLag,
        ClientError::NoPrimary,
        ClientError::Overloaded("the log cannot keep up"),
    ])
}

fn error_to_wire(error: &ClientError) -> wire::Failed {
    let max_memory =
        if let ClientError::MemoryFull { max_memory } = error { *max_memory } else { 0 };
    let reason =
        number(errors(max_memory).position(|known| known == *error).map(|place| place + 1));
    let text = if let ClientError::NotReady(why) = error { why.clone() } else { error.to_string() };
    wire::Failed { reason, text, max_memory }
}

fn error_from_wire(failed: wire::Failed) -> ClientError {
    let known = (failed.reason as usize)
        .checked_sub(1)
        .and_then(|place| errors(failed.max_memory).nth(place));
    known.unwrap_or(ClientError::NotReady(failed.text))
}

fn result_to_wire(
    CommandResult { answer, reply, for_hooks, lookups }: &CommandResult,
) -> wire::Done {
    let read = |wanted: bool| {
        let keys = for_hooks.reads.iter().filter(|(_, is_found)| *is_found == wanted);
        keys.map(|(key, _)| stored(key)).collect()
    };
    let (vetoed_by, veto_reason) = for_hooks.veto.clone().unzip();
    wire::Done {
        read_found: read(true),
        read_missing: read(false),
        vetoed_by,
        veto_reason: veto_reason.unwrap_or_default(),
        met: answer.verdict == Verdict::Success,
        required: answer.required,
        achieved: answer.achieved,
        found: answer.value.clone().map(|value| content_to_wire(Content::Live(value))),
        timestamp: answer.timestamp.map(Timestamp::as_nanos),
        expires: answer.expires.map(Timestamp::as_nanos),
        reply: reply.clone(),
        hits: lookups.hits,
        misses: lookups.misses,
    }
}

fn result_from_wire(done: wire::Done) -> Result<CommandResult, Malformed> {
    let found = done.found.as_ref().map(entry_from_wire).transpose()?;
    let answer = Answer {
        verdict: if done.met { Verdict::Success } else { Verdict::Partial },
        value: found.and_then(|found| found.value().cloned()),
        timestamp: done.timestamp.map(Timestamp::from_nanos),
        expires: done.expires.map(Timestamp::from_nanos),
        required: done.required,
        achieved: done.achieved,
        wait_times: WaitTimes::default(),
    };
    let found = done.read_found.iter().map(|key| (key, true));
    let reads = found.chain(done.read_missing.iter().map(|key| (key, false)));
    let reads = reads.map(|(key, is_found)| key_from_wire(key).map(|key| (key, is_found)));
    let for_hooks = HookReport {
        reads: reads.collect::<Result<_, _>>()?,
        veto: done.vetoed_by.map(|hook| (hook, done.veto_reason)),
    };
    let lookups = Lookups { hits: done.hits, misses: done.misses };
    Ok(CommandResult { answer, reply: done.reply, for_hooks, lookups })
}

fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn rule_to_wire(rule: &PolicyRule) -> wire::PolicyRule {
    let [keys, except_keys] = rule.keys.patterns();
    wire::PolicyRule {
        refuse: rule.operations.iter().map(|kind| kind.as_str().to_owned()).collect(),
        keys,
        except_keys,
        value_over: rule.value_over.map(|bytes| bytes as u64),
        reason: rule.reason.clone(),
    }
}

fn rule_from_wire(rule: wire::PolicyRule) -> Result<PolicyRule, Malformed> {
    let named = |name: &String| OpKind::ALL.into_iter().find(|kind| kind.as_str() == name);
    let operations = rule.refuse.iter().map(named).collect::<Option<_>>();
    Ok(PolicyRule {
        operations: operations.ok_or("a rule for an unknown operation")?,
        keys: KeyFilter::new(&rule.keys, &rule.except_keys),
        value_over: rule.value_over.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX)),
        reason: rule.reason,
    })
}

/// Encodes content as an entry whose version is zero.
fn content_to_wire(content: Content) -> wire::Entry {
    let version = Version::new(Timestamp::ZERO, NodeId::new(0));
    entry_to_wire(&Entry { version, content })
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn number(place: Option<usize>) -> u32 {
    place.and_then(|place| u32::try_from(place).ok()).unwrap_or_default()
}
