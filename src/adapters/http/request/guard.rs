//! `Guard`: access control for HTTP.
//!
//! Health and readiness are public, since supervisors have no tokens. If there are tokens, everything else needs one,
//! and a request without it is refused before its body is read. Whether a token covers a key can only be checked
//! after that.

use std::sync::Arc;

use axum::http::{HeaderMap, header};
use lally_clients::access::{AccessControl, AuthorizedClient};
use lally_clients::errors::{ApiError, Code};
use lally_domain::Role;
use lally_ports::Authenticator;

use super::origins::Origins;

const NO_TOKEN: &str = "this node requires a token; send the header `Authorization: Bearer TOKEN`, or set \
                        LALLY_TOKEN for lally commands; create a token with `lally token new`";

/// Checks which requests are allowed.
#[derive(Debug, Clone, Default)]
pub struct Guard {
    access: AccessControl,
    metrics_need_token: bool,
    pub(crate) origins: Origins,
}

/// The access that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequiredAccess {
    /// The call is public.
    Nothing,
    /// The call requires a token with this role or a higher one.
    Role(Role),
    /// The call is public if metrics are. Otherwise it requires a token.
    Metrics,
}

impl Guard {
    /// A guard that requires no token.
    pub fn open() -> Self {
        Self::default()
    }

    /// A guard that requires a token. `metrics_need_token` says whether that includes the metrics.
    pub fn of(authenticator: Arc<dyn Authenticator>, metrics_need_token: bool) -> Self {
        let access = AccessControl::of(authenticator);
        Self { access, metrics_need_token, origins: Origins::default() }
    }

    /// Allows requests from web pages of these origins.
    #[must_use]
    pub fn with_origins(self, origins: Origins) -> Self {
        Self { origins, ..self }
    }

    /// Whether clients need a token.
    pub(crate) const fn needs_token(&self) -> bool {
        !self.access.is_open()
    }

    /// Checks whether a request may make a call that requires this access. `None` is an unknown call: if there are
    /// tokens, only clients with one learn that it does not exist.
    pub(crate) fn authorize(
        &self,
        required: Option<RequiredAccess>,
        headers: &HeaderMap,
    ) -> Result<AuthorizedClient, ApiError> {
        let role = match required {
            Some(RequiredAccess::Nothing) => return Ok(AuthorizedClient::ANYBODY),
            Some(RequiredAccess::Metrics) if !self.metrics_need_token => {
                return Ok(AuthorizedClient::ANYBODY);
            }
            Some(RequiredAccess::Metrics) => Some(Role::Read),
            Some(RequiredAccess::Role(role)) => Some(role),
            None => None,
        };
        if self.access.is_open() {
            // Everything is allowed, except for requests from web pages that are not allowed.
            self.origins.check(headers)?;
            return Ok(AuthorizedClient::ANYBODY);
        }
        let client = self.access.identify(token(headers)?)?;
        client.check_role(role.ok_or_else(no_such_path)?)?;
        Ok(client)
    }
}

/// The error for an unknown path.
pub(crate) fn no_such_path() -> ApiError {
    let message = "unknown path; GET /openapi.json lists all calls";
    ApiError::new(Code::NotFound, message)
}

/// The token of a request (RFC 6750, 2.1).
fn token(headers: &HeaderMap) -> Result<&[u8], ApiError> {
    let unauthorized = |message| ApiError::new(Code::Unauthorized, message);
    let mut given = headers.get_all(header::AUTHORIZATION).iter();
    let Some(first) = given.next() else { return Err(unauthorized(NO_TOKEN)) };
    if given.next().is_some() {
        return Err(unauthorized("there is more than one Authorization header; send one"));
    }
    let (scheme, token) = first.as_bytes().split_at_checked("bearer ".len()).unwrap_or_default();
    let token = token.trim_ascii();
    if !scheme.eq_ignore_ascii_case(b"bearer ") || token.is_empty() {
        return Err(unauthorized(NO_TOKEN));
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::Access;
    use lally_ports::MockAuthenticator;

    const ROLES: [RequiredAccess; 3] = [
        RequiredAccess::Role(Role::Read),
        RequiredAccess::Role(Role::Write),
        RequiredAccess::Role(Role::Admin),
    ];

    fn guard(metrics_need_token: bool) -> Guard {
        let mut authenticator = MockAuthenticator::new();
        authenticator.expect_access().returning(|token| {
            let role = Role::named(std::str::from_utf8(token).ok()?)?;
            Some(Arc::new(Access::to_all_keys(role)))
        });
        Guard::of(Arc::new(authenticator), metrics_need_token)
    }

    fn with(authorization: &[&str]) -> HeaderMap {
        let header = |text: &&str| (header::AUTHORIZATION, text.parse().unwrap());
        authorization.iter().map(header).collect()
    }

    fn code(guard: &Guard, required: Option<RequiredAccess>, headers: &HeaderMap) -> Option<Code> {
        guard.authorize(required, headers).err().map(|refusal| refusal.code)
    }

    #[test]
    fn call_requires_its_role_or_higher() {
        for (required, needed) in ROLES.into_iter().zip(Role::ALL) {
            let (guard, required) = (guard(true), Some(required));
            assert_eq!(code(&Guard::open(), required, &HeaderMap::new()), None);
            for headers in [&[][..], &["Bearer unknown"], &["Basic read"]] {
                assert_eq!(code(&guard, required, &with(headers)), Some(Code::Unauthorized));
            }
            for role in Role::ALL {
                let headers = with(&[&format!("Bearer {}", role.as_str())]);
                let refused = (role < needed).then_some(Code::Forbidden);
                assert_eq!(code(&guard, required, &headers), refused, "{needed:?} {role:?}");
            }
        }
    }

    #[test]
    fn public_calls_need_no_token_and_metrics_only_if_configured() {
        let nobody = HeaderMap::new();
        assert_eq!(code(&guard(true), Some(RequiredAccess::Nothing), &nobody), None);
        assert_eq!(code(&guard(false), Some(RequiredAccess::Metrics), &nobody), None);
        let refused = code(&guard(true), Some(RequiredAccess::Metrics), &nobody);
        assert_eq!(refused, Some(Code::Unauthorized));
        assert_eq!(
            code(&guard(true), Some(RequiredAccess::Metrics), &with(&["Bearer read"])),
            None
        );
    }

    #[test]
    fn unknown_path_returns_404_only_with_valid_token() {
        assert_eq!(code(&guard(true), None, &HeaderMap::new()), Some(Code::Unauthorized));
        assert_eq!(code(&guard(true), None, &with(&["Bearer no"])), Some(Code::Unauthorized));
        for role in Role::ALL {
            let headers = with(&[&format!("Bearer {}", role.as_str())]);
            assert_eq!(code(&guard(true), None, &headers), Some(Code::NotFound));
        }
        // Without tokens, the router reports unknown paths.
        assert_eq!(code(&Guard::open(), None, &HeaderMap::new()), None);
    }

    #[test]
    fn token_is_read_only_from_single_bearer_header() {
        for (headers, expected) in [
            (&["Bearer abc"][..], Some("abc")),
            (&["bearer abc"], Some("abc")),
            (&["BEARER  abc "], Some("abc")),
            (&[], None),
            (&["Bearer"], None),
            (&["Bearer "], None),
            (&["abc"], None),
            (&["Basic YTpi"], None),
            (&["Bearerabc def"], None),
            (&["Bearer abc", "Bearer abc"], None),
        ] {
            let headers = with(headers);
            assert_eq!(token(&headers).ok(), expected.map(str::as_bytes), "{headers:?}");
        }
    }

    #[test]
    fn cross_origin_request_requires_token() {
        let mut headers = with(&["Bearer admin"]);
        headers.insert(header::ORIGIN, "http://evil.test".parse().unwrap());
        for required in ROLES.map(Some) {
            assert_eq!(code(&Guard::open(), required, &headers), Some(Code::Forbidden));
            assert_eq!(code(&guard(true), required, &headers), None);
        }
        assert_eq!(code(&Guard::open(), Some(RequiredAccess::Nothing), &headers), None);
    }
}
