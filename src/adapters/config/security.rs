//! The settings for access control and TLS, and the rules between them.

use std::net::IpAddr;
use std::path::PathBuf;

use super::errors::Mistake;
use super::settings::{Reader, path};
use super::value_parsers;

/// The settings for access control and TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Security {
    /// The token file. Without it, everybody who can reach the node has full access.
    pub tokens: Option<PathBuf>,
    /// Whether the metrics need a token too. Only valid with tokens.
    pub metrics_need_token: bool,
    /// The origins of the web pages that may call the node.
    pub allowed_origins: Vec<String>,
    /// The node's certificate for clients. `None` means plain HTTP.
    pub http_tls: Option<CertFiles>,
    /// The certificates for connections between nodes. `None` means no TLS between them.
    pub peer_tls: Option<PeerCertFiles>,
}

/// A certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertFiles {
    /// The certificate, followed by the intermediate certificates up to its CA.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// The certificates for connections between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCertFiles {
    /// The CA that other nodes' certificates must be from.
    pub ca: PathBuf,
    /// The node's own certificate.
    pub cert: CertFiles,
}

const HTTP_TLS: [&str; 2] = ["http_tls_cert", "http_tls_key"];
const PEER_TLS: [&str; 3] = ["peer_tls_ca", "peer_tls_cert", "peer_tls_key"];

impl Security {
    /// Reads the settings. Whether they fit together is checked later.
    pub(super) fn read(from: &Reader<'_>, metrics_need_token: bool) -> Result<Self, Mistake> {
        let file = |key| from.optional(key, path);
        let (http_cert, http_key) = (file("http_tls_cert")?, file("http_tls_key")?);
        let http_tls = http_cert.zip(http_key).map(|(cert, key)| CertFiles { cert, key });
        let (ca, cert) = (file("peer_tls_ca")?, file("peer_tls_cert")?);
        let peer_tls = ca.zip(cert).zip(file("peer_tls_key")?);
        let peer_tls =
            peer_tls.map(|((ca, cert), key)| PeerCertFiles { ca, cert: CertFiles { cert, key } });
        let allowed_origins =
            from.optional("allowed_origins", value_parsers::origins)?.unwrap_or_default();
        let tokens = file("tokens")?;
        Ok(Self { tokens, metrics_need_token, allowed_origins, http_tls, peer_tls })
    }

    /// Checks the rules between settings.
    pub(super) fn check(&self, from: &Reader<'_>) -> Vec<Mistake> {
        let mut mistakes: Vec<_> =
            [check_set_together(from, &HTTP_TLS), check_set_together(from, &PEER_TLS)]
                .into_iter()
                .flatten()
                .collect();
        if self.metrics_need_token && self.tokens.is_none() {
            let place = from.place("metrics_need_token");
            let text = format!("{place} is set, but tokens is not; set tokens, too");
            mistakes.push(Mistake::new(text).about(&["metrics_need_token", "tokens"]));
        }
        mistakes
    }

    /// The error for a node that other hosts can reach without tokens or without certificates.
    pub(super) fn open_to_all(&self, from: &Reader<'_>, bind: IpAddr) -> Option<Mistake> {
        let missing = match (&self.tokens, &self.peer_tls) {
            _ if bind.to_canonical().is_loopback() => return None,
            (Some(_), Some(_)) => return None,
            (None, None) => "there are no tokens and no certificates for nodes",
            (None, Some(_)) => "there are no tokens",
            (Some(_), None) => "there are no certificates for nodes",
        };
        let place = from.place("bind");
        let text = format!(
            "{place} is {bind}, which other hosts can reach, but {missing}. Anybody on the network \
             could read and change all data. Set --tokens (create them with `lally token new`) and \
             --peer-tls-ca, --peer-tls-cert, --peer-tls-key (create them with `lally tls`). If you \
             trust everybody on the network, set --insecure (insecure: true) instead"
        );
        Some(Mistake::new(text).about(&["bind"]))
    }
}

/// Why a configuration is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To run a node.
    Run,
    /// To get information about a node.
    Ask,
}

/// The error for keys that must be set together, if only some of them are.
fn check_set_together(from: &Reader<'_>, keys: &'static [&'static str]) -> Option<Mistake> {
    let (given, missing): (Vec<&str>, Vec<&str>) = keys.iter().partition(|key| from.has(key));
    let (given, missing) = (given.first()?, missing.first()?);
    let text = format!(
        "{} is set and {missing} is not; expected {} together",
        from.place(given),
        keys.join(", ")
    );
    Some(Mistake::new(text).about(keys))
}
