//! `Policy`: the operator's rules that refuse operations of clients.
//!
//! An operation is refused if any rule matches it. The first such rule gives the reason. The rules are plain values, so that
//! they can go with a command to the node that executes it.

use crate::types::pages::written_len;
use crate::{Key, KeyFilter, Value, without_database};

/// Kinds of operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OpKind {
    /// A read by a client.
    Get,
    /// A write of a value.
    Add,
    /// A removal.
    Remove,
    /// A change of the expiry of a key.
    Expire,
    /// An addition to a number.
    Increment,
}

impl OpKind {
    /// All kinds of operations.
    pub const ALL: [Self; 5] = [Self::Get, Self::Add, Self::Remove, Self::Expire, Self::Increment];

    /// The name in lower case: `get`, `add`, `remove`, `expire`, `increment`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Add => "add",
            Self::Remove => "remove",
            Self::Expire => "expire",
            Self::Increment => "increment",
        }
    }
}

/// The rules of a node. By default, there are none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Policy {
    /// The rules, in the order in which they are checked.
    pub rules: Vec<PolicyRule>,
}

/// A rule that refuses operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyRule {
    /// The operations that it applies to.
    pub operations: Vec<OpKind>,
    /// The keys that it applies to, in every Redis database.
    pub keys: KeyFilter,
    /// If set, the rule applies only to values that are longer, in bytes.
    pub value_over: Option<usize>,
    /// The message for the client. `None` means a description of the rule.
    pub reason: Option<String>,
}

impl Policy {
    /// Why an operation on a key or a member is refused, if it is. `value` is the one that is written.
    pub fn refusal(&self, kind: OpKind, key: &Key, value: Option<&Value>) -> Option<String> {
        if self.rules.is_empty() {
            return None;
        }
        let name = String::from_utf8_lossy(without_database(key.as_bytes()));
        let length = value.map_or(0, |value| written_len(key, value));
        let rule = self.rules.iter().find(|rule| rule.refuses(kind, &name, length))?;
        Some(rule.reason.clone().unwrap_or_else(|| rule.describe(kind, length)))
    }
}

impl PolicyRule {
    fn refuses(&self, kind: OpKind, name: &str, length: usize) -> bool {
        let is_implied = match kind {
            // A key that expires in a moment is as good as removed.
            OpKind::Expire => self.operations.contains(&OpKind::Remove),
            // An increment returns the number.
            OpKind::Increment => self.operations.contains(&OpKind::Get),
            OpKind::Get | OpKind::Add | OpKind::Remove => false,
        };
        (is_implied || self.operations.contains(&kind))
            && self.value_over.is_none_or(|limit| length > limit)
            && self.keys.includes(name)
    }

    fn describe(&self, kind: OpKind, length: usize) -> String {
        let (call, keys) = (kind.as_str(), self.keys.shown());
        match self.value_over {
            Some(limit) => {
                format!(
                    "the value has {length} bytes; the limit for {call} of {keys} is {limit} bytes"
                )
            }
            None => format!("{call} of {keys} is not allowed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(operations: &[OpKind], any: &[&str], none: &[&str]) -> PolicyRule {
        let texts =
            |patterns: &[&str]| patterns.iter().map(ToString::to_string).collect::<Vec<_>>();
        let keys = KeyFilter::new(&texts(any), &texts(none));
        PolicyRule { operations: operations.to_vec(), keys, value_over: None, reason: None }
    }

    fn reason(rules: &[PolicyRule], kind: OpKind, key: &str, value: &str) -> Option<String> {
        let policy = Policy { rules: rules.to_vec() };
        policy.refusal(kind, &Key::new(key).unwrap(), Some(&Value::new(value)))
    }

    #[test]
    fn only_the_operations_and_keys_of_a_rule_are_refused() {
        use OpKind::{Add, Expire, Get, Increment, Remove};
        for (named, refused) in [
            (Get, &[Get, Increment][..]),
            (Add, &[Add]),
            (Remove, &[Remove, Expire]),
            (Expire, &[Expire]),
            (Increment, &[Increment]),
        ] {
            let rules = [rule(&[named], &["frozen:*"], &[])];
            for kind in OpKind::ALL {
                let is_refused = |key| reason(&rules, kind, key, "").is_some();
                assert_eq!(is_refused("frozen:1"), refused.contains(&kind), "{named:?} {kind:?}");
                assert_eq!(is_refused("\0db7\0frozen:1"), refused.contains(&kind));
                assert!(!is_refused("free:1"));
            }
        }
    }

    #[test]
    fn a_value_is_refused_from_one_byte_above_the_limit() {
        let small = [PolicyRule { value_over: Some(4), ..rule(&[OpKind::Add], &["k"], &[]) }];
        assert_eq!(reason(&small, OpKind::Add, "k", "1234"), None);
        let said = reason(&small, OpKind::Add, "k", "12345").unwrap();
        assert_eq!(said, "the value has 5 bytes; the limit for add of keys matching k is 4 bytes");
    }

    #[test]
    fn the_first_rule_that_applies_gives_the_reason() {
        let own = PolicyRule {
            reason: Some("ask the owners".into()),
            ..rule(&[OpKind::Get], &[], &["open:*"])
        };
        let rules = [rule(&[OpKind::Get], &["a"], &[]), own];
        let said = |key| reason(&rules, OpKind::Get, key, "");
        assert_eq!(said("a").as_deref(), Some("get of keys matching a is not allowed"));
        assert_eq!(said("b").as_deref(), Some("ask the owners"));
        assert_eq!(said("open:1"), None);
    }
}
