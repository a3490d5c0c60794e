//! What protects a node from unauthorized access: its tokens and certificates. They are read before
//! anything is changed.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lally_adapters::tls::{HttpTls, PeerTls, PeerTlsFiles, TlsError, TlsErrors};
use lally_adapters::tokens::{TokenError, TokenFile};
use lally_config::Config;
use lally_grpc::Upgrade;
use lally_http::{Guard, HttpSecurity, Origins};
use lally_ports::Authenticator;
use lally_resp as resp;
use lally_resp::RedisSecurity;

use crate::reload::{Prepared, Reloadable};

/// The tokens and certificates that a node checks or presents. Each is optional.
#[derive(Debug, Clone, Default)]
pub(crate) struct Credentials {
    tokens: Option<Arc<TokenFile>>,
    metrics_need_token: bool,
    origins: Origins,
    http: Option<Arc<HttpTls>>,
    pub(crate) peers: Option<Arc<PeerTls>>,
}

impl Credentials {
    /// Reads all the files that are configured. Changes nothing.
    ///
    /// # Errors
    /// What is wrong with each of them, and what to do about it.
    pub(crate) fn read(config: &Config) -> Result<Self, Vec<String>> {
        let mut mistakes = Vec::new();
        let tokens = config.tokens.as_ref().and_then(|path| {
            TokenFile::open(path, resp::can_deny)
                .map_err(|error| mistakes.push(describe_token_error(&error)))
                .ok()
        });
        let http = config.http_tls_cert.as_ref().zip(config.http_tls_key.as_ref());
        let http = http.and_then(|(cert, key)| {
            let named = [("http_tls_cert", cert), ("http_tls_key", key)];
            let read = HttpTls::open(cert, key);
            read.map_err(|errors| mistakes.extend(describe_tls_errors("http_tls", &named, &errors)))
                .ok()
        });
        let peers = config.peer_tls_ca.as_ref().and_then(|ca| {
            let (cert, key) = (config.peer_tls_cert.as_ref()?, config.peer_tls_key.as_ref()?);
            let named = [("peer_tls_ca", ca), ("peer_tls_cert", cert), ("peer_tls_key", key)];
            let files = PeerTlsFiles { ca: ca.clone(), cert: cert.clone(), key: key.clone() };
            let read = PeerTls::open(files, &config.cluster_name);
            read.map_err(|errors| mistakes.extend(describe_tls_errors("peer_tls", &named, &errors)))
                .ok()
        });
        if !mistakes.is_empty() {
            return Err(mistakes);
        }
        let (tokens, http) = (tokens.map(Arc::new), http.map(Arc::new));
        let is_on_loopback = config.bind.to_canonical().is_loopback();
        let origins = Origins::new(&config.allowed_origins, is_on_loopback);
        let metrics_need_token = config.metrics_need_token;
        Ok(Self { tokens, metrics_need_token, origins, http, peers })
    }

    /// Logs the access control of this node, and warns about what it leaves open.
    pub(crate) fn report(&self, config: &Config) {
        let is_reached = !config.bind.to_canonical().is_loopback();
        let (tokens, http, peers) =
            (self.tokens.as_ref().map(|t| t.count()), self.http.is_some(), self.peers.is_some());
        tracing::info!(?tokens, http_tls = http, peer_tls = peers, "access control");
        if is_reached && (tokens.is_none() || !peers) {
            tracing::warn!(
                "insecure: anybody who can reach this node can read and change all data"
            );
        } else if is_reached && !http {
            tracing::warn!(
                "clients send their tokens in the clear: set http_tls_cert and http_tls_key, or use a TLS proxy"
            );
        }
        // Also on the loopback interface: the tokens show that not every local process is trusted.
        if tokens.is_some() && !peers {
            tracing::warn!(
                "tokens do not protect the gRPC port: any process that can connect to it can join the cluster, and read and change all data; set peer_tls_ca, peer_tls_cert and peer_tls_key, see `lally tls init --help`"
            );
        }
    }

    /// The access control for HTTP clients.
    pub(crate) fn http_security(&self) -> HttpSecurity {
        let guard = self.tokens.as_ref().map(|tokens| {
            let tokens = Arc::clone(tokens);
            Guard::of(tokens, self.metrics_need_token)
        });
        let tls = self.http.as_ref().map(|http| http.config());
        HttpSecurity { guard: guard.unwrap_or_default().with_origins(self.origins.clone()), tls }
    }

    /// The access control for Redis clients.
    pub(crate) fn redis_security(&self) -> RedisSecurity {
        let tokens =
            self.tokens.as_ref().map(|tokens| Arc::clone(tokens) as Arc<dyn Authenticator>);
        RedisSecurity::new(tokens, self.http.as_ref().map(|http| http.config()))
    }
}

impl Reloadable for Credentials {
    /// Reads the files that were configured at the start. Other paths need a restart.
    fn prepare(&self, _: &Config) -> Result<Prepared, Vec<String>> {
        let mut mistakes = Vec::new();
        let tokens = self.tokens.as_ref().map(TokenFile::reread).transpose();
        let tokens = tokens.unwrap_or_else(|error| {
            mistakes.push(describe_token_error(&error));
            None
        });
        let http = self.http.as_ref().map(HttpTls::reread).transpose();
        let http = http.unwrap_or_else(|errors| {
            mistakes.extend(describe_tls_errors("http_tls", &[], &errors));
            None
        });
        let peers = self.peers.as_ref().map(PeerTls::reread).transpose();
        let peers = peers.unwrap_or_else(|errors| {
            mistakes.extend(describe_tls_errors("peer_tls", &[], &errors));
            None
        });
        if !mistakes.is_empty() {
            return Err(mistakes);
        }
        let read = [
            tokens.is_some().then_some("tokens"),
            (http.is_some() || peers.is_some()).then_some("certificates"),
        ];
        let read: Vec<&str> = read.into_iter().flatten().collect();
        Ok(Prepared {
            news: (!read.is_empty()).then(|| format!("{} reloaded", read.join(" and "))),
            commit: Box::new(move || {
                if let Some(change_over) = tokens {
                    change_over();
                }
                if let Some(change_over) = http {
                    change_over();
                }
                if let Some(change_over) = peers {
                    change_over();
                }
            }),
        })
    }
}

/// Adds TLS to the connections to other nodes.
pub(crate) fn upgrade_outgoing(peers: &Arc<PeerTls>) -> Upgrade {
    let peers = Arc::clone(peers);
    Upgrade::with(move |connection| {
        let peers = Arc::clone(&peers);
        async move { peers.connect(connection).await }
    })
}

/// Adds TLS to the connections from other nodes.
pub(crate) fn upgrade_incoming(peers: &Arc<PeerTls>) -> Upgrade {
    let peers = Arc::clone(peers);
    Upgrade::with(move |connection| {
        let peers = Arc::clone(&peers);
        async move { peers.accept(connection).await }
    })
}

/// What is wrong with the token file, and what to do.
fn describe_token_error(error: &TokenError) -> String {
    let remedy = match error {
        TokenError::Io { error, .. } if error.kind() == io::ErrorKind::NotFound => {
            "create it with `lally token new NAME --role ROLE --file PATH`"
        }
        TokenError::Io { error, .. } => unreadable(error),
        TokenError::Wrong { .. } => "see docs/security.md",
    };
    format_setting_error("tokens", error, remedy)
}

/// What is wrong with each of these files, with the setting that names it, and what to do.
fn describe_tls_errors(group: &str, named: &[(&str, &PathBuf)], errors: &TlsErrors) -> Vec<String> {
    let tell = |error: &TlsError| {
        let is_about = |path: &Path| named.iter().find(|(_, named)| named.as_path() == path);
        let key = error.path().and_then(is_about).map_or(group, |(key, _)| key);
        let made = if key == "peer_tls_ca" {
            "create one with `lally tls init`"
        } else {
            "create a certificate and its key with `lally tls node NAME`"
        };
        let remedy = match error {
            TlsError::Io { error, .. } if error.kind() != io::ErrorKind::NotFound => {
                unreadable(error)
            }
            _ => made,
        };
        format_setting_error(key, error, remedy)
    };
    errors.0.iter().map(tell).collect()
}

fn unreadable(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "the user that runs the node must be able to read it",
        _ => "expected a readable file",
    }
}

fn format_setting_error(key: &str, error: &impl Display, remedy: &str) -> String {
    format!("{key}: {error}; {remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_config::{ConfigInputs, Flags};
    use std::fs;

    #[test]
    fn credential_file_errors_name_setting_file_and_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        fs::write(path("bad.yml"), "- {name: a}\n").unwrap();
        fs::write(path("bad.pem"), "nothing\n").unwrap();
        let args = [
            ("--tokens", path("bad.yml")),
            ("--http-tls-cert", path("bad.pem")),
            ("--http-tls-key", path("none.key")),
            ("--peer-tls-ca", path("none.pem")),
            ("--peer-tls-cert", path("bad.pem")),
            ("--peer-tls-key", path("")),
        ];
        let args: Vec<_> = args.iter().flat_map(|(flag, path)| [*flag, path]).collect();
        let (config, _) = ConfigInputs::new(Flags::parse(&args).unwrap(), []).load().unwrap();
        let mistakes = Credentials::read(&config).unwrap_err();
        let expected = [
            ("tokens: ", "bad.yml", "docs/security.md"),
            ("http_tls_cert: ", "bad.pem", "lally tls node"),
            ("http_tls_key: ", "none.key", "lally tls node"),
            ("peer_tls_ca: ", "none.pem", "lally tls init"),
            ("peer_tls_cert: ", "bad.pem", "lally tls node"),
            ("peer_tls_key: ", "directory", "expected a readable file"),
        ];
        assert_eq!(mistakes.len(), expected.len(), "{mistakes:#?}");
        for (mistake, (key, file, remedy)) in mistakes.iter().zip(expected) {
            assert!(mistake.starts_with(key), "{mistake}");
            assert!(mistake.contains(file) && mistake.contains(remedy), "{mistake}");
        }
    }
}
