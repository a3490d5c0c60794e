//! `Target`: the URL of a webhook receiver, split into what a connection and a request need.

use std::sync::Arc;

use hyper::Uri;
use lally_clients::http_client::Remote;
use tokio_rustls::rustls::ClientConfig;

/// Where changes are sent.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) remote: Remote,
    /// The value of the `Host` header.
    pub(super) authority: String,
    /// The path and the query.
    pub(super) path: String,
}

impl Target {
    /// The target of a URL. `trust` is needed for `https`.
    pub(super) fn new(url: &Uri, trust: Option<Arc<ClientConfig>>) -> Self {
        let host = url.host().unwrap_or_default();
        let port = url.port_u16().unwrap_or(if trust.is_some() { 443 } else { 80 });
        Self {
            remote: Remote::new(&format!("{host}:{port}")).in_tls(trust),
            authority: url.authority().map_or_else(String::new, ToString::to_string),
            path: url.path_and_query().map_or("/", |path| path.as_str()).to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_host_port_and_path() {
        let target = Target::new(&"http://[::1]:8080/hook?a=b".parse().unwrap(), None);
        assert_eq!((target.remote.host(), target.remote.addr()), ("::1", "[::1]:8080"));
        assert_eq!((target.authority.as_str(), target.path.as_str()), ("[::1]:8080", "/hook?a=b"));
        let target = Target::new(&"http://receiver".parse().unwrap(), None);
        assert_eq!((target.remote.addr(), target.path.as_str()), ("receiver:80", "/"));
    }
}
