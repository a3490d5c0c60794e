//! `Origins`: which web pages may make a browser call this node.
//!
//! A browser sends what any page asks for, even to addresses that only its own machine or network can reach. Pages
//! have no tokens, but a node without tokens would do what they ask. So it refuses requests
//!
//! - from a page of another origin, unless that is allowed;
//! - on the loopback, for a host name that anybody may have pointed there ("DNS rebinding"): the browser considers
//!   such a page and the node to be one site.
//!
//! Pages of allowed origins may also read the responses: the
//! [CORS protocol](https://fetch.spec.whatwg.org/#http-cors-protocol).

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::Response;
use lally_clients::errors::{ApiError, Code};
use tower::{Layer, ServiceExt};
use tower_http::cors::{AllowOrigin, CorsLayer};

use super::headers::find_header;

/// A header of Fetch Metadata. Browsers say in it where a request comes from, but only to addresses that they trust.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Public DNS has no names in these domains: RFC 6761, RFC 6762 and ICANN's resolution of 2024-07-29.
const PRIVATE_DOMAINS: [&str; 3] = ["localhost", "local", "internal"];

/// The pages that may call a node.
#[derive(Debug, Clone, Default)]
pub struct Origins {
    allowed: Arc<[String]>,
    is_on_loopback: bool,
}

impl Origins {
    /// Allows the node's own pages, and those with these origins (`SCHEME://HOST` or `SCHEME://HOST:PORT`).
    pub fn new(allowed: &[String], is_on_loopback: bool) -> Self {
        Self { allowed: allowed.into(), is_on_loopback }
    }

    /// Refuses a request from a page that is not allowed.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let text =
            |name| find_header(headers, name).map(|value| value.to_str().unwrap_or_default());
        let host = text(&header::HOST).unwrap_or_default();
        let is_own = |origin: &str| {
            origin.split_once("://").is_some_and(|(_, own)| own.eq_ignore_ascii_case(host))
        };
        let is_foreign = match text(&header::ORIGIN) {
            Some(origin) => !is_own(origin) && !self.allows(origin),
            None => text(&SEC_FETCH_SITE) == Some("cross-site"),
        };
        if is_foreign {
            let message = "cross-origin request refused; add the origin of the web page to \
                           allowed_origins, or use tokens";
            return Err(ApiError::new(Code::Forbidden, message));
        }
        let is_allowed_host = || self.allowed.iter().any(|allowed| host_of(allowed) == name(host));
        if self.is_on_loopback && !is_private(name(host)) && !is_allowed_host() {
            let message = "unknown host name in the request; use the IP address of the node or \
                           localhost, or add http://NAME to allowed_origins";
            return Err(ApiError::new(Code::Forbidden, message));
        }
        Ok(())
    }

    /// Whether a page of an allowed origin sent the request.
    pub(crate) fn is_allowed_page(&self, headers: &HeaderMap) -> bool {
        self.allowed
            .iter()
            .any(|allowed| find_header(headers, &header::ORIGIN).is_some_and(|it| it == allowed))
    }

    fn allows(&self, origin: &str) -> bool {
        self.allowed.iter().any(|allowed| allowed == origin)
    }
}

/// Responds to a request, and lets its page read the response. Check [`Origins::is_allowed_page`] first. Other requests
/// skip this layer, because it would add headers to every response.
pub(crate) async fn call_with_cors(
    router: Router,
    request: Request,
) -> Result<Response, Infallible> {
    static CORS: LazyLock<CorsLayer> = LazyLock::new(|| {
        let names =
            |all: &'static str| all.split(' ').map(HeaderName::from_static).collect::<Vec<_>>();
        let sent = "authorization content-type lally-limits last-event-id traceparent x-request-id";
        let read = "retry-after x-request-id lally-timestamp lally-expires lally-status";
        CorsLayer::new()
            .allow_origin(AllowOrigin::mirror_request())
            .allow_methods([Method::GET, Method::POST, Method::PUT, Method::DELETE])
            .allow_headers(names(sent))
            .expose_headers(names(read))
            .max_age(Duration::from_secs(600))
    });
    let is_preflight = request.method() == Method::OPTIONS;
    let mut response = CORS.layer(router).oneshot(request).await?;
    if is_preflight {
        *response.status_mut() = StatusCode::NO_CONTENT;
    }
    Ok(response)
}

/// The host name in an origin.
fn host_of(origin: &str) -> &str {
    name(origin.split_once("://").map_or(origin, |(_, host)| host))
}

/// Removes the port from a host.
fn name(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Whether outsiders cannot point this name at the loopback. That is true for an address, a name without a dot, and a
/// name that public DNS does not have.
fn is_private(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_address = || name.starts_with('[') || name.parse::<IpAddr>().is_ok();
    let is_below =
        |domain: &str| PRIVATE_DOMAINS.iter().any(|private| domain.eq_ignore_ascii_case(private));
    name.rsplit_once('.').is_none_or(|(_, domain)| is_below(domain)) || is_address()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(HeaderName, &str)]) -> HeaderMap {
        lines.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect()
    }

    fn from(origin: &str, host: &str) -> HeaderMap {
        headers(&[(header::ORIGIN, origin), (header::HOST, host)])
    }

    fn origins(is_on_loopback: bool) -> Origins {
        Origins::new(&["https://app.example.com".to_owned()], is_on_loopback)
    }

    #[test]
    fn only_same_origin_and_allowed_origins_are_accepted() {
        for (origin, host, taken) in [
            ("http://localhost:3000", "localhost:3000", true),
            ("http://LOCALHOST:3000", "localhost:3000", true),
            ("https://app.example.com", "localhost:3000", true),
            ("http://app.example.com", "localhost:3000", false),
            ("https://app.example.com.evil.test", "localhost:3000", false),
            ("http://localhost:8080", "localhost:3000", false),
            ("http://evil.test", "10.0.0.1:3000", false),
            ("null", "localhost:3000", false),
            ("", "localhost:3000", false),
            ("http://", "", true),
        ] {
            let outcome = origins(false).check(&from(origin, host));
            assert_eq!(outcome.is_ok(), taken, "{origin} to {host}");
        }
    }

    #[test]
    fn loopback_rejects_public_host_name_unless_allowed() {
        for (host, taken) in [
            ("localhost:3000", true),
            ("localhost.", true),
            ("db-1.localhost", true),
            ("host.docker.internal:3000", true),
            ("laptop.local", true),
            ("laptop", true),
            ("127.0.0.1:3000", true),
            ("[::1]:3000", true),
            ("[::1]", true),
            ("", true),
            ("app.example.com", true),
            ("evil.test:3000", false),
            ("localhost.evil.test", false),
            ("127.0.0.1.evil.test", false),
        ] {
            let headers = headers(&[(header::HOST, host)]);
            assert_eq!(origins(true).check(&headers).is_ok(), taken, "{host}");
            assert!(origins(false).check(&headers).is_ok());
        }
        // The browser considers them to be the same site.
        assert!(origins(true).check(&from("http://evil.test:3000", "evil.test:3000")).is_err());
    }

    #[test]
    fn sec_fetch_site_decides_when_origin_is_missing() {
        for (site, taken) in
            [("cross-site", false), ("same-site", true), ("same-origin", true), ("none", true)]
        {
            let headers = headers(&[(SEC_FETCH_SITE, site)]);
            assert_eq!(origins(true).check(&headers).is_ok(), taken, "{site}");
        }
    }

    #[tokio::test]
    async fn cors_headers_are_sent_only_to_allowed_origins() {
        let may_read = |origin| origins(false).is_allowed_page(&from(origin, "localhost:3000"));
        assert!(!may_read("http://evil.test") && !may_read("http://localhost:3000"));
        assert!(may_read("https://app.example.com"));
        let mut request = Request::default();
        *request.headers_mut() = from("https://app.example.com", "localhost:3000");
        let response = call_with_cors(Router::new(), request).await.unwrap();
        let headers = response.headers();
        assert_eq!(headers[header::ACCESS_CONTROL_ALLOW_ORIGIN], "https://app.example.com");
        assert_eq!(headers[header::VARY], "origin");
    }
}
