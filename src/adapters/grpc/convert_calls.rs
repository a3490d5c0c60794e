//! Converts calls for the home node, and their answers.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use crate::domain::{
    Content, Entry, KeyFilter, NodeId, OpKind, Policy, PolicyRule, QuorumSpec, Timestamp, Version,
};
use crate::ports::{
    Answer, CallerHooks, ExpiryCondition, HomeAction, HomeAnswer, HomeCall, HookReport, PeerError,
    Refusal, SeenEntries, Verdict, WaitTimes, WriteCondition,
};

use super::convert::{
    Malformed, entry_from_wire, entry_to_wire, key_from_wire, keyed_from_wire, keyed_to_wire,
    stored,
};
use super::wire;

/// In the order of their numbers.
const CONDITIONS: [ExpiryCondition; 5] = [
    ExpiryCondition::Exists,
    ExpiryCondition::NoExpiry,
    ExpiryCondition::HasExpiry,
    ExpiryCondition::Later,
    ExpiryCondition::Sooner,
];

const ALL: u32 = u32::MAX;

pub(super) fn call_to_wire(call: &HomeCall) -> wire::Call {
    let action = match &call.action {
        HomeAction::Increment(by) => wire::call::Action::Increment(*by),
        HomeAction::Write(content, condition) => {
            wire::call::Action::Write(wire::ConditionalWrite {
                content: Some(content_to_wire(content.clone())),
                if_timestamp: match condition {
                    WriteCondition::Absent => None,
                    WriteCondition::Timestamp(timestamp) => Some(timestamp.as_nanos()),
                },
            })
        }
        HomeAction::Expire(ttl, condition) => wire::call::Action::Expire(wire::Expire {
            ttl_ms: ttl.map(milliseconds),
            condition: number(CONDITIONS.iter().position(|known| known == condition)),
        }),
        HomeAction::Run(commands, seen, hooks) => {
            let seen = seen.iter().map(|(key, seen)| wire::Seen {
                key: stored(key),
                own: seen.own.as_nanos(),
                lifetime: seen.lifetime.as_nanos(),
                shares: seen.others.as_nanos(),
            });
            wire::call::Action::Program(wire::Program {
                commands: commands.clone(),
                seen: seen.collect(),
                policy: hooks.policy.rules.iter().map(rule_to_wire).collect(),
                vetoers: hooks.vetoers.clone(),
                watches_reads: hooks.watches_reads,
            })
        }
        HomeAction::Deliver(message) => wire::call::Action::Deliver(message.clone()),
    };
    wire::Call {
        key: stored(&call.key),
        seen_key: call.seen.own.as_nanos(),
        seen_lifetime: call.seen.lifetime.as_nanos(),
        seen_member: call.seen.member.as_nanos(),
        seen_shares: call.seen.others.as_nanos(),
        quorum: match call.quorum {
            QuorumSpec::Majority => 0,
            QuorumSpec::All => ALL,
            QuorumSpec::Count(count) => count.get(),
        },
        timeout_ms: milliseconds(call.timeout),
        sent: call.sent.map(Timestamp::as_nanos),
        last_resort: call.is_last_resort,
        action: Some(action),
    }
}

pub(super) fn call_from_wire(call: wire::Call) -> Result<HomeCall, Malformed> {
    let action = match call.action.ok_or("a call without an action")? {
        wire::call::Action::Increment(by) => HomeAction::Increment(by),
        wire::call::Action::Write(write) => {
            let content = write.content.ok_or("a write without content")?;
            let condition = write.if_timestamp.map(Timestamp::from_nanos);
            let condition = condition.map_or(WriteCondition::Absent, WriteCondition::Timestamp);
            HomeAction::Write(entry_from_wire(&content)?.content, condition)
        }
        wire::call::Action::Expire(expire) => {
            let condition = usize::try_from(expire.condition).ok();
            let condition = condition.and_then(|place| CONDITIONS.get(place));
            let condition = condition.ok_or("an unknown condition")?;
            HomeAction::Expire(expire.ttl_ms.map(Duration::from_millis), *condition)
        }
        wire::call::Action::Program(program) => {
            let seen = program.seen.iter().map(|seen| {
                let entries = SeenEntries {
                    own: Timestamp::from_nanos(seen.own),
                    lifetime: Timestamp::from_nanos(seen.lifetime),
                    member: Timestamp::ZERO,
                    others: Timestamp::from_nanos(seen.shares),
                };
                Ok::<_, Malformed>((key_from_wire(&seen.key)?, entries))
            });
            let rules = program.policy.into_iter().map(rule_from_wire);
            let hooks = CallerHooks {
                policy: Policy { rules: rules.collect::<Result<_, _>>()? },
                vetoers: program.vetoers,
                watches_reads: program.watches_reads,
            };
            HomeAction::Run(program.commands, seen.collect::<Result<_, _>>()?, Arc::new(hooks))
        }
        wire::call::Action::Deliver(message) => HomeAction::Deliver(message),
    };
    Ok(HomeCall {
        key: key_from_wire(&call.key)?,
        action,
        quorum: match (call.quorum, NonZeroU32::new(call.quorum)) {
            (ALL, _) => QuorumSpec::All,
            (_, None) => QuorumSpec::Majority,
            (_, Some(count)) => QuorumSpec::Count(count),
        },
        seen: SeenEntries {
            own: Timestamp::from_nanos(call.seen_key),
            lifetime: Timestamp::from_nanos(call.seen_lifetime),
            member: Timestamp::from_nanos(call.seen_member),
            others: Timestamp::from_nanos(call.seen_shares),
        },
        timeout: Duration::from_millis(call.timeout_ms),
        sent: call.sent.map(Timestamp::from_nanos),
        is_last_resort: call.last_resort,
    })
}

pub(super) fn answer_to_wire(answer: Result<HomeAnswer, Refusal>) -> wire::Called {
    let HomeAnswer { answer, reply, written, for_hooks } = match answer {
        Ok(answer) => answer,
        Err(refusal) => {
            let place = Refusal::ALL.iter().position(|known| *known == refusal);
            return wire::Called { refused: number(place) + 1, ..wire::Called::default() };
        }
    };
    let read = |wanted: bool| {
        let keys = for_hooks.reads.iter().filter(|(_, is_found)| *is_found == wanted);
        keys.map(|(key, _)| stored(key)).collect()
    };
    let (read_found, read_missing) = (read(true), read(false));
    let (vetoed_by, veto_reason) = for_hooks.veto.unzip();
    wire::Called {
        read_found,
        read_missing,
        vetoed_by,
        veto_reason: veto_reason.unwrap_or_default(),
        refused: 0,
        met: answer.verdict == Verdict::Success,
        required: answer.required,
        achieved: answer.achieved,
        found: answer.value.map(|value| content_to_wire(Content::Live(value))),
        timestamp: answer.timestamp.map(Timestamp::as_nanos),
        expires: answer.expires.map(Timestamp::as_nanos),
        written: written.iter().map(keyed_to_wire).collect(),
        reply,
    }
}

pub(super) fn answer_from_wire(
    reply: wire::reply::Kind,
) -> Result<Result<HomeAnswer, Refusal>, PeerError> {
    let called = match reply {
        wire::reply::Kind::Called(called) => *called,
        wire::reply::Kind::Rejected(why) => return Err(PeerError::Rejected(why)),
        _ => return Err(Malformed::from("unexpected reply to a call").into()),
    };
    if called.refused > 0 {
        let place = usize::try_from(called.refused - 1).ok();
        let refusal = place.and_then(|place| Refusal::ALL.get(place));
        return Ok(Err(*refusal.ok_or_else(|| Malformed::from("an unknown refusal"))?));
    }
    let found = called.found.as_ref().map(entry_from_wire).transpose()?;
    let written = called.written.iter().map(keyed_from_wire).collect::<Result<_, _>>()?;
    let answer = Answer {
        verdict: if called.met { Verdict::Success } else { Verdict::Partial },
        value: found.and_then(|found| found.value().cloned()),
        timestamp: called.timestamp.map(Timestamp::from_nanos),
        expires: called.expires.map(Timestamp::from_nanos),
        required: called.required,
        achieved: called.achieved,
        wait_times: WaitTimes::default(),
    };
    let found = called.read_found.iter().map(|key| (key, true));
    let reads = found.chain(called.read_missing.iter().map(|key| (key, false)));
    let reads = reads.map(|(key, is_found)| key_from_wire(key).map(|key| (key, is_found)));
    let for_hooks = HookReport {
        reads: reads.collect::<Result<_, _>>()?,
        veto: called.vetoed_by.map(|hook| (hook, called.veto_reason)),
    };
    Ok(Ok(HomeAnswer { answer, reply: called.reply, written, for_hooks }))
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

/// An entry without a version.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Key, KeyedEntry, Value};

    #[test]
    fn calls_and_answers_survive_the_wire() {
        let at = Timestamp::from_nanos;
        let key = Key::new("k").unwrap();
        let actions = [
            HomeAction::Increment(i64::MIN),
            HomeAction::Write(Content::Tombstone, WriteCondition::Absent),
            HomeAction::Write(
                Content::Live(Value::binary(b"v").expiring(at(9))),
                WriteCondition::Timestamp(at(0)),
            ),
            HomeAction::Expire(None, ExpiryCondition::Exists),
            HomeAction::Expire(Some(Duration::from_millis(7)), ExpiryCondition::Sooner),
            HomeAction::Run(
                "commands".into(),
                vec![(key.clone(), SeenEntries { own: at(1), ..SeenEntries::default() })],
                Arc::new(CallerHooks {
                    policy: Policy {
                        rules: vec![PolicyRule {
                            operations: OpKind::ALL.into(),
                            keys: KeyFilter::new(&["a*".into(), "?".into()], &["ab".into()]),
                            value_over: Some(0),
                            reason: Some(String::new()),
                        }],
                    },
                    vetoers: vec!["custom".into()],
                    watches_reads: true,
                }),
            ),
            HomeAction::Deliver("message".into()),
        ];
        let two = QuorumSpec::Count(NonZeroU32::new(2).unwrap());
        for action in actions {
            for quorum in [QuorumSpec::Majority, QuorumSpec::All, two] {
                let call = HomeCall {
                    is_last_resort: true,
                    key: key.with_member("m").unwrap(),
                    action: action.clone(),
                    quorum,
                    seen: SeenEntries { own: at(1), lifetime: at(2), member: at(3), others: at(4) },
                    timeout: Duration::from_millis(5),
                    sent: Some(at(6)),
                };
                assert_eq!(call_from_wire(call_to_wire(&call)), Ok(call));
            }
        }
        let answer = Answer {
            verdict: Verdict::Partial,
            value: Some(Value::new("5")),
            timestamp: Some(at(4)),
            expires: Some(at(5)),
            required: 2,
            achieved: 1,
            wait_times: WaitTimes::default(),
        };
        let version = Version::new(at(4), NodeId::new(1));
        let written = vec![KeyedEntry::new(key, Entry::live(version, Value::sum(5)))];
        let nothing = Answer { value: None, timestamp: None, expires: None, ..answer.clone() };
        let refused = Refusal::ALL.into_iter().map(Err);
        let done = [(answer, "", written), (nothing, "reply", vec![])];
        let done = done.map(|(answer, reply, written)| {
            let reply = bytes::Bytes::from_static(reply.as_bytes());
            let reads = [("a", true), ("b", false)].map(|(k, found)| (Key::new(k).unwrap(), found));
            let veto = written.is_empty().then(|| ("custom".to_owned(), "no".to_owned()));
            HomeAnswer {
                answer,
                reply,
                written,
                for_hooks: HookReport { reads: reads.into(), veto },
            }
        });
        for answer in refused.chain(done.map(Ok)) {
            let wire = wire::reply::Kind::Called(answer_to_wire(answer.clone()).into());
            assert_eq!(answer_from_wire(wire), Ok(answer));
        }
    }

    #[test]
    fn what_is_no_call_and_no_answer_is_refused() {
        let key = bytes::Bytes::from_static(b"k");
        let increment = Some(wire::call::Action::Increment(1));
        let expire = wire::call::Action::Expire(wire::Expire { ttl_ms: None, condition: 5 });
        let write = wire::call::Action::Write(wire::ConditionalWrite::default());
        for (key, action) in [
            (key.clone(), None),
            (vec![b'k'; 70_000].into(), increment),
            (key.clone(), Some(expire)),
            (key, Some(write)),
        ] {
            let call = wire::Call { key, action, ..wire::Call::default() };
            assert!(call_from_wire(call).is_err());
        }
        let unknown = wire::Called { refused: 7, ..wire::Called::default() };
        assert!(answer_from_wire(wire::reply::Kind::Called(unknown.into())).is_err());
    }
}
