//! `GET` and `PUT /values/{key}`: a value as raw bytes, without JSON around it.
//!
//! Everything after `/values/` is the key, percent-encoded. Options are in the query, with the names that they
//! have in JSON. A text value is sent as `text/plain`, and any other as `application/octet-stream`, whatever it
//! may look like. So a browser never executes stored content.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, Uri, header};
use lally_clients::errors::{ApiError, Code};
use lally_domain::{Key, Value, ValueKind};
use lally_formats::entry_json::time_text;
use lally_ports::{Answer, Consistency, RequestOptions, Verdict};
use percent_encoding::percent_decode_str;

use crate::json::fields::{Action, DataRequest};
use crate::json::option_fields::{MAX_TIMEOUT_MS, MAX_TTL_MS};
use crate::json::render::ResponseBody;
use crate::request::headers::find_header;

/// The path of the calls, as the router understands it.
pub(crate) const VALUES_PATH: &str = "/values/{*key}";

const PREFIX: &str = "/values/";

/// The response headers for the version of the value, its expiry, and whether the quorum was met. JSON responses
/// have these as fields.
const TIMESTAMP: HeaderName = HeaderName::from_static("lally-timestamp");
const EXPIRES: HeaderName = HeaderName::from_static("lally-expires");
const STATUS: HeaderName = HeaderName::from_static("lally-status");

/// Parses a read request from its URI.
pub(crate) fn parse_get(target: &Uri) -> Result<DataRequest, ApiError> {
    Ok(DataRequest { key: key(target)?, action: Action::Get, options: options(target, true)? })
}

/// Parses a write. The value is text if its media type says so, and otherwise binary.
pub(crate) fn parse_put(
    target: &Uri,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<DataRequest, ApiError> {
    let media_type =
        find_header(headers, &header::CONTENT_TYPE).and_then(|given| given.to_str().ok());
    let is_text = media_type.is_some_and(|given| {
        given.trim_start().get(..5).is_some_and(|start| start.eq_ignore_ascii_case("text/"))
    });
    let kind = if is_text { ValueKind::Text } else { ValueKind::Binary };
    let not_text = "the content type is text, but the body is not UTF-8; send it as \
                    application/octet-stream";
    let value = Value::of_kind(kind, body).ok_or_else(|| ApiError::bad_request(not_text))?;
    let action = Action::Add { value, is_plain: false };
    Ok(DataRequest { key: key(target)?, action, options: options(target, false)? })
}

/// The response to a read.
pub(crate) fn respond(answer: &Answer) -> Result<Response<ResponseBody>, ApiError> {
    let (Some(value), Some(timestamp)) = (&answer.value, answer.timestamp) else {
        return Err(match answer.verdict {
            Verdict::Success => ApiError::new(Code::NotFound, "the key does not exist"),
            // The nodes that did not reply may hold the key.
            Verdict::Partial => ApiError::new(
                Code::NotReady,
                "fewer nodes than required answered, and the key does not exist on them",
            ),
        });
    };
    let mut response = Response::new(ResponseBody::of_value(value.clone()));
    let headers = response.headers_mut();
    let media_type = match value.kind() {
        ValueKind::Text => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    };
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    for (name, time) in [(TIMESTAMP, Some(timestamp)), (EXPIRES, answer.expires)] {
        if let Some(Ok(time)) = time.map(|time| time_text(time).parse()) {
            headers.insert(name, time);
        }
    }
    let status = match answer.verdict {
        Verdict::Success => "success",
        Verdict::Partial => "partial",
    };
    headers.insert(STATUS, HeaderValue::from_static(status));
    Ok(response)
}

fn key(target: &Uri) -> Result<Key, ApiError> {
    let encoded = target.path().strip_prefix(PREFIX).unwrap_or_default();
    let bytes: Cow<'_, [u8]> = percent_decode_str(encoded).into();
    Key::new(bytes).map_err(|invalid| ApiError::bad_request(invalid.to_string()))
}

fn options(target: &Uri, is_read: bool) -> Result<RequestOptions, ApiError> {
    let mut options = RequestOptions::default();
    let parameters = target.query().unwrap_or_default().split('&').filter(|part| !part.is_empty());
    for parameter in parameters {
        let wrong = || {
            let expected = "quorum=N, quorum=majority, quorum=all, timeout_ms=1 to 10000, for reads \
                            consistency=confirmed, or for writes ttl_ms";
            ApiError::bad_request(format!("invalid query parameter; expected {expected}"))
        };
        let (name, value) = parameter.split_once('=').ok_or_else(wrong)?;
        let milliseconds = |max| {
            let ms = value.parse().ok().filter(|ms| (1..=max).contains(ms));
            ms.map(Duration::from_millis)
        };
        match name {
            "quorum" => options.quorum = Some(value.parse().map_err(|_| wrong())?),
            "timeout_ms" => options.timeout = Some(milliseconds(MAX_TIMEOUT_MS).ok_or_else(wrong)?),
            "ttl_ms" if !is_read => {
                options.ttl = Some(milliseconds(MAX_TTL_MS).ok_or_else(wrong)?);
            }
            "consistency" if is_read && value == "confirmed" => {
                options.consistency = Consistency::Confirmed;
            }
            "consistency" if is_read && value == "default" => {}
            _ => return Err(wrong()),
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::QuorumSpec;

    fn target(text: &str) -> Uri {
        text.parse().unwrap()
    }

    #[test]
    fn key_is_decoded_path_after_prefix() {
        for (path, key) in [
            ("/values/a", &b"a"[..]),
            ("/values/a/b/", b"a/b/"),
            ("/values/a%2Fb%20c+d", b"a/b c+d"),
            ("/values/%ff%00", &[0xff, 0]),
            ("/values/%zz", b"%zz"),
        ] {
            assert_eq!(parse_get(&target(path)).unwrap().key.as_bytes(), key, "{path}");
        }
    }

    #[test]
    fn options_are_parsed_from_query() {
        let DataRequest { options, .. } =
            parse_get(&target("/values/k?quorum=majority&timeout_ms=5&consistency=confirmed"))
                .unwrap();
        assert_eq!(options.quorum, Some(QuorumSpec::Majority));
        assert_eq!(options.timeout, Some(Duration::from_millis(5)));
        assert_eq!(options.consistency, Consistency::Confirmed);
        for wrong in ["quorum", "quorum=0", "timeout_ms=0", "timeout_ms=10001", "ttl=1"] {
            assert!(parse_get(&target(&format!("/values/k?{wrong}"))).is_err(), "{wrong}");
        }
        let confirmed = target("/values/k?consistency=confirmed");
        assert!(parse_put(&confirmed, &HeaderMap::new(), b"").is_err());
    }

    #[test]
    fn content_type_selects_text_or_binary_value() {
        let adds = |value| Action::Add { value, is_plain: false };
        let put = |media_type: Option<&str>, body: &[u8]| {
            let headers = media_type.map(|given| (header::CONTENT_TYPE, given.parse().unwrap()));
            parse_put(&target("/values/k"), &headers.into_iter().collect(), body)
        };
        assert_eq!(put(None, b"a").unwrap().action, adds(Value::binary(b"a")));
        assert_eq!(put(Some("image/png"), b"a").unwrap().action, adds(Value::binary(b"a")));
        for text in ["text/plain", "Text/html; charset=utf-8"] {
            assert_eq!(put(Some(text), "é".as_bytes()).unwrap().action, adds(Value::new("é")));
            assert!(put(Some(text), &[0xff]).is_err());
        }
    }
}
