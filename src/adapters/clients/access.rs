//! `AccessControl`: what the token of a client allows.

use std::fmt;
use std::sync::Arc;

use lally_domain::{Access, Key, Role};
use lally_ports::Authenticator;

use crate::errors::{ApiError, Code};

/// The maximum length of a token. This limits how much is hashed.
pub(crate) const MAX_TOKEN_BYTES: usize = 512;

/// Checks tokens, if this node has any.
#[derive(Clone, Default)]
pub struct AccessControl(Option<Arc<dyn Authenticator>>);

impl AccessControl {
    /// Requires a token that `authenticator` knows.
    pub fn of(authenticator: Arc<dyn Authenticator>) -> Self {
        Self(Some(authenticator))
    }

    /// Whether there are no tokens, so that every client may do everything.
    pub const fn is_open(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the permissions of a client without a token, or `None` if a token is required.
    pub fn without_token(&self) -> Option<AuthorizedClient> {
        self.is_open().then_some(AuthorizedClient::ANYBODY)
    }

    /// Authenticates a token, and returns its client with its permissions.
    pub fn identify(&self, token: &[u8]) -> Result<AuthorizedClient, ApiError> {
        let Some(authenticator) = &self.0 else { return Ok(AuthorizedClient::ANYBODY) };
        if token.len() > MAX_TOKEN_BYTES {
            return Err(ApiError::new(Code::Unauthorized, "the token is too long"));
        }
        let access = authenticator.access(token);
        let unknown = || ApiError::new(Code::Unauthorized, "unknown or revoked token");
        access.map(|access| AuthorizedClient(Some(access))).ok_or_else(unknown)
    }
}

impl fmt::Debug for AccessControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessControl").field("is_open", &self.is_open()).finish_non_exhaustive()
    }
}

/// A client, and what it may do.
#[derive(Debug, Clone)]
pub struct AuthorizedClient(Option<Arc<Access>>);

impl AuthorizedClient {
    /// A client of a node without tokens, or of a call that needs none.
    pub const ANYBODY: Self = Self(None);

    /// What the client may do.
    pub fn access(&self) -> Access {
        self.0.as_deref().cloned().unwrap_or(Access::EVERYTHING)
    }

    /// Fails if the client's role is lower than `needed`.
    pub fn check_role(&self, needed: Role) -> Result<(), ApiError> {
        match &self.0 {
            Some(access) if !access.has(needed) => {
                let role = needed.as_str();
                let message = format!("requires a token with the role {role} or higher");
                Err(ApiError::new(Code::Forbidden, message))
            }
            _ => Ok(()),
        }
    }

    /// Refuses keys that the client's token does not cover.
    pub fn check_key(&self, key: &Key) -> Result<(), ApiError> {
        self.check_prefix(key.as_bytes())
    }

    /// Fails unless the client's token covers all keys with this prefix.
    pub fn check_prefix(&self, prefix: &[u8]) -> Result<(), ApiError> {
        match &self.0 {
            Some(access) if !access.covers(prefix) => {
                let message = "the token does not cover this key prefix";
                Err(ApiError::new(Code::Forbidden, message))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_ports::MockAuthenticator;

    #[test]
    fn key_outside_token_prefixes_is_rejected() {
        let access = Access::to_prefixes(Role::Read, vec!["a".into()]).unwrap();
        let client = AuthorizedClient(Some(Arc::new(access)));
        assert!(client.check_key(&Key::new("a1").unwrap()).is_ok());
        let refused = client.check_key(&Key::new("b").unwrap()).unwrap_err();
        assert_eq!(refused.code, Code::Forbidden);
        assert!(AuthorizedClient::ANYBODY.check_key(&Key::new("b").unwrap()).is_ok());
    }

    #[test]
    fn call_needing_higher_role_is_rejected() {
        for given in Role::ALL {
            let client = AuthorizedClient(Some(Arc::new(Access::to_all_keys(given))));
            for needed in Role::ALL {
                let refused = client.check_role(needed).err().map(|error| error.code);
                assert_eq!(refused, (given < needed).then_some(Code::Forbidden));
            }
        }
        assert!(AuthorizedClient::ANYBODY.check_role(Role::Admin).is_ok());
    }

    #[test]
    fn a_token_that_is_too_long_is_not_looked_up() {
        let mut authenticator = MockAuthenticator::new();
        authenticator.expect_access().times(1).return_const(None);
        let access = AccessControl::of(Arc::new(authenticator));
        assert!(access.identify(&[b'a'; MAX_TOKEN_BYTES]).is_err());
        assert!(access.identify(&[b'a'; MAX_TOKEN_BYTES + 1]).is_err());
    }
}
