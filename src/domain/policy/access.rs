//! Access: what a token allows.
//!
//! There are three roles. Each may do what the previous one may. Access for reads and writes can also be
//! limited to some keys and channels, and Redis commands can be denied. Who owns a token is not decided here.

use std::sync::Arc;

use crate::without_database;

/// The permission level of a token, from lowest to highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Read values, and see the cluster.
    Read,
    /// Also write and remove values.
    Write,
    /// Also operate the cluster: forget nodes, compact logs, make backups.
    Admin,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    /// The name of the role.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }

    /// The role with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == name)
    }
}

/// What a token allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    role: Role,
    /// Prefixes of the allowed keys. If there are none, all keys are allowed.
    prefixes: Vec<String>,
    /// Redis commands, or `@` and a group of them, in lower case.
    denied: Vec<String>,
    name: Option<Arc<str>>,
}

impl Access {
    /// Full access. Every client has it if no tokens are configured.
    pub const EVERYTHING: Self = Self::to_all_keys(Role::Admin);

    /// All keys, with this role.
    pub const fn to_all_keys(role: Role) -> Self {
        Self { role, prefixes: Vec::new(), denied: Vec::new(), name: None }
    }

    /// The keys that begin with one of these prefixes, with this role.
    ///
    /// # Errors
    /// [`InvalidAccess`] when the combination makes no sense.
    pub fn to_prefixes(role: Role, prefixes: Vec<String>) -> Result<Self, InvalidAccess> {
        if role == Role::Admin {
            return Err(InvalidAccess::AdminOfPrefixes);
        }
        if prefixes.is_empty() || prefixes.iter().any(String::is_empty) {
            return Err(InvalidAccess::EmptyPrefix);
        }
        Ok(Self { prefixes, ..Self::to_all_keys(role) })
    }

    /// Denies these Redis commands. `@` followed by the name of a group stands for all commands in that group.
    #[must_use]
    pub fn denying(self, commands: &[String]) -> Self {
        Self { denied: commands.iter().map(|name| name.to_ascii_lowercase()).collect(), ..self }
    }

    /// Sets the name of the token.
    #[must_use]
    pub fn named(self, name: &str) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// The name of the token, if there is one.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// The Redis commands and groups that are denied, in lower case.
    pub fn denied(&self) -> &[String] {
        &self.denied
    }

    /// Whether this Redis command of this group is denied. Both are in lower case.
    pub fn denies(&self, command: &str, group: &str) -> bool {
        self.denied.iter().any(|name| name == command || name.strip_prefix('@') == Some(group))
    }

    /// The highest role that is allowed.
    pub const fn role(&self) -> Role {
        self.role
    }

    /// The prefixes of the allowed keys. If there are none, all keys are allowed.
    pub fn prefixes(&self) -> &[String] {
        &self.prefixes
    }

    /// Whether actions that need this role are allowed.
    pub fn has(&self, role: Role) -> bool {
        self.role >= role
    }

    /// Whether this key is allowed. A prefix covers its keys in every Redis database.
    pub fn covers(&self, key: impl AsRef<[u8]>) -> bool {
        self.covers_name(without_database(key.as_ref()))
    }

    /// Whether this channel name, or key name without its database, is allowed. If it is, so are all names that begin
    /// with it.
    pub fn covers_name(&self, name: &[u8]) -> bool {
        let starts = |prefix: &String| name.starts_with(prefix.as_bytes());
        self.prefixes.is_empty() || self.prefixes.iter().any(starts)
    }
}

/// Why an access is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAccess {
    /// An admin operates the whole cluster and makes backups, which contain every key.
    #[error("the admin role covers the whole node and cannot be limited to prefixes")]
    AdminOfPrefixes,
    /// The list of prefixes is empty, or contains an empty prefix, which would match every key.
    #[error("a prefix is empty; leave out prefixes to allow all keys")]
    EmptyPrefix,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_role_includes_lower_roles() {
        for (place, role) in Role::ALL.into_iter().enumerate() {
            let access = Access::to_all_keys(role);
            for (needed, need) in Role::ALL.into_iter().enumerate() {
                assert_eq!(access.has(need), needed <= place, "{role:?} {need:?}");
            }
            assert_eq!(Role::named(role.as_str()), Some(role));
        }
        assert_eq!(Role::named("root"), None);
        assert!(Role::ALL.into_iter().all(|need| Access::EVERYTHING.has(need)));
    }

    #[test]
    fn keys_are_allowed_by_prefix() {
        let access =
            Access::to_prefixes(Role::Write, vec!["user:".into(), "é".into(), "a".into()]).unwrap();
        for (key, reached) in [
            ("user:1", true),
            ("user:", true),
            ("user", false),
            ("User:1", false),
            (" user:1", false),
            ("é1", true),
            ("e", false),
            ("a", true),
            ("\0db1\0user:1", true),
            ("\0db1\0other", false),
        ] {
            assert_eq!(access.covers(key), reached, "{key}");
        }
        for role in Role::ALL {
            assert!(Access::to_all_keys(role).covers("any"));
        }
    }

    #[test]
    fn a_command_is_denied_by_its_name_or_its_group() {
        let access = Access::EVERYTHING.denying(&["FlushAll".into(), "@scripting".into()]);
        assert!(access.denies("flushall", "server") && access.denies("eval", "scripting"));
        assert!(!access.denies("flushdb", "server") && !access.denies("scripting", "flushall"));
    }

    #[test]
    fn admin_with_prefixes_and_empty_prefixes_are_rejected() {
        let of = |role, prefixes: &[&str]| {
            Access::to_prefixes(role, prefixes.iter().map(ToString::to_string).collect())
        };
        assert_eq!(of(Role::Admin, &["a"]), Err(InvalidAccess::AdminOfPrefixes));
        assert_eq!(of(Role::Read, &[]), Err(InvalidAccess::EmptyPrefix));
        assert_eq!(of(Role::Read, &["a", ""]), Err(InvalidAccess::EmptyPrefix));
    }
}
