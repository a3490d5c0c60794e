//! `SizeLimits`: how long the keys, members and values of a request may be.
//!
//! Redis clients may write far larger ones than HTTP clients. To reach these, a request has the header `Lally-Limits: redis`.
//! `lally export`, `lally import` and the console send it.

use axum::http::{HeaderMap, HeaderName};
use lally_clients::errors::ApiError;
use lally_domain::{Key, MAX_VALUE_BYTES};

use super::headers::find_header;

/// The header that selects other size limits.
pub const LIMITS_HEADER: HeaderName = HeaderName::from_static("lally-limits");

/// The only value of [`LIMITS_HEADER`]. It selects the size limits of Redis.
pub const REDIS_LIMITS: &str = "redis";

/// The longest key and member without the `Lally-Limits` header, in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 1_024;
pub(crate) const MAX_MEMBER_BYTES: usize = 65_536;

/// The maximum body size with the `Lally-Limits` header. It fits the longest member and value, both in base64.
pub(crate) const MAX_LARGE_BODY_BYTES: usize = 3 * MAX_VALUE_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SizeLimits {
    Http,
    Redis,
}

impl SizeLimits {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        if find_header(headers, &LIMITS_HEADER).is_some_and(|given| given == REDIS_LIMITS) {
            Self::Redis
        } else {
            Self::Http
        }
    }

    /// Checks that a key and its member are within these size limits.
    pub(crate) fn check(self, key: &Key) -> Result<(), ApiError> {
        let (bytes, member_bytes) = (key.as_bytes().len(), key.member().map_or(0, <[u8]>::len));
        let wrong = match bytes {
            _ if self == Self::Redis => return Ok(()),
            0 => format!("the key is empty; it must have 1 to {MAX_KEY_BYTES} bytes"),
            _ if bytes > MAX_KEY_BYTES => {
                format!("the key has {bytes} bytes; it must have 1 to {MAX_KEY_BYTES} bytes")
            }
            _ if member_bytes > MAX_MEMBER_BYTES => {
                format!(
                    "the member has {member_bytes} bytes; it must have at most {MAX_MEMBER_BYTES} bytes"
                )
            }
            _ => return Ok(()),
        };
        Err(ApiError::bad_request(wrong))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_limits_allow_keys_of_1_to_1024_bytes() {
        let key = |bytes| Key::new(vec![b'k'; bytes]).unwrap();
        let member = |bytes| key(1).with_member(vec![b'm'; bytes]).unwrap();
        for (key, says) in [(key(0), "empty"), (key(1_025), "1025"), (member(65_537), "65537")] {
            assert!(SizeLimits::Http.check(&key).unwrap_err().message.contains(says));
            assert!(SizeLimits::Redis.check(&key).is_ok());
        }
        for key in [key(1), key(1_024), member(0), member(65_536)] {
            assert!(SizeLimits::Http.check(&key).is_ok());
        }
    }
}
