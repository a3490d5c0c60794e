//! How commands find their nodes and connect to them: with or without TLS, with or without a token.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::slice;

use clap::Args;
use lally_adapters::tls;
use lally_config::{ConfigError, ConfigInputs, Flags, SeedAddr};
use lally_daemon::RunError;
use lally_http::Remote;

/// The environment variable with the address of the node.
const ADDR_VARIABLE: &str = "LALLY_ADDR";

/// The help of the option with the address of the node.
pub(crate) const ADDR_HELP: &str =
    "HTTP address of the node [env: LALLY_ADDR] [default: from the local configuration]";

/// How a command authenticates, and which nodes it trusts. The token itself is only taken from the environment, because
/// everybody on the machine can read a command line.
#[derive(Debug, Default, Clone, PartialEq, Args)]
#[command(args = Flags::only(&["config", "bind", "http_port"])
    .map(|flag| flag.help_heading("Node address from the local configuration")))]
pub(crate) struct Login {
    #[arg(
        long,
        value_name = "PATH",
        help = "File with the token for the node [env: LALLY_TOKEN_FILE, or the token itself in LALLY_TOKEN]"
    )]
    token_file: Option<PathBuf>,
    #[arg(
        long,
        value_name = "PATH",
        help = "Use TLS, and trust nodes with a certificate of this CA, in PEM [env: LALLY_CA]"
    )]
    ca: Option<PathBuf>,
}

impl Login {
    /// Returns the nodes at these addresses. Without addresses, returns the node that the environment or the local
    /// configuration names. `option` is the name of the address option, for error messages.
    pub(crate) fn remotes(
        &self,
        addrs: &[String],
        option: &str,
        inputs: &ConfigInputs,
    ) -> Result<Vec<Remote>, RunError> {
        let mut ca = self.ca.clone().or_else(|| inputs.variable("LALLY_CA").map(PathBuf::from));
        let here = if addrs.is_empty() {
            Some(default_node_address(option, inputs, &mut ca)?)
        } else {
            None
        };
        let trusted = ca.as_deref().map(|ca| tls::trusting(Some(ca))).transpose();
        let trusted = trusted.map_err(|error| RunError::Usage(format!("--ca: {error}")))?;
        let token = self.token(inputs)?;
        let is_trusted = ca.is_some() || inputs.variable("LALLY_INSECURE") == Some("true");
        let remote = |addr: &String| {
            let remote = Remote::new(addr).in_tls(trusted.clone());
            let Some(token) = &token else { return Ok(remote) };
            if !is_trusted && !is_loopback_host(remote.host()) {
                return Err(RunError::Usage(format!(
                    "the token would go to {addr} in the clear; set --ca to the CA of the node's certificate, \
                     or LALLY_INSECURE=true if you trust the network"
                )));
            }
            remote.with_token(token).map_err(|_| {
                RunError::Usage("the token has invalid characters, for example a line break".into())
            })
        };
        addrs.iter().chain(&here).map(remote).collect()
    }

    /// Returns the node at `addr`, or else the one that the environment or the local configuration names.
    pub(crate) fn remote(
        &self,
        addr: Option<&String>,
        option: &str,
        inputs: &ConfigInputs,
    ) -> Result<Remote, RunError> {
        let addrs = addr.map(slice::from_ref).unwrap_or_default();
        let remotes = self.remotes(addrs, option, inputs)?;
        remotes.into_iter().next().ok_or_else(|| RunError::Usage("no node address given".into()))
    }

    /// Returns the token from the environment or from the token file.
    /// The option takes precedence over the environment.
    fn token(&self, inputs: &ConfigInputs) -> Result<Option<String>, RunError> {
        let token = inputs.variable("LALLY_TOKEN").filter(|_| self.token_file.is_none());
        if token.is_some() {
            return Ok(token.map(str::to_owned));
        }
        let file = inputs.variable("LALLY_TOKEN_FILE").map(PathBuf::from);
        let Some(path) = self.token_file.clone().or(file) else { return Ok(None) };
        let text = fs::read_to_string(&path);
        let text = text.map_err(|error| {
            RunError::Usage(format!("cannot read the token file {}: {error}", path.display()))
        })?;
        Ok(Some(text.trim().to_owned()))
    }
}

/// Parses `HOST:PORT`.
pub(crate) fn address(text: &str) -> Result<String, String> {
    text.parse().map(|addr: SeedAddr| addr.to_string())
}

/// The address in the environment variable, or else the one in the local configuration. The latter also says whether
/// the node uses TLS, and from which CA its certificate is.
fn default_node_address(
    option: &str,
    inputs: &ConfigInputs,
    ca: &mut Option<PathBuf>,
) -> Result<String, ConfigError> {
    let mistake = |text: String| ConfigError(vec![text]);
    // Flags of this command take precedence over the variable.
    if let Some(named) = inputs.variable(ADDR_VARIABLE).filter(|_| !inputs.has_flags()) {
        let wrong = |wrong| mistake(format!("environment variable {ADDR_VARIABLE}: {wrong}"));
        return address(named).map_err(wrong);
    }
    let config = inputs.load_for_command()?;
    if config.http_tls_cert.is_some() && ca.is_none() {
        let own = config.peer_tls_ca;
        let unknown = "the node uses TLS; set --ca to the CA of its certificate";
        *ca = Some(own.ok_or_else(|| mistake(unknown.to_owned()))?);
    }
    if config.http_port == 0 {
        return Err(mistake(format!(
            "http_port is 0, so the port of the node is not known; add --{option} HOST:PORT"
        )));
    }
    // `::` also accepts IPv4. Containers may have no IPv6 address, not even for the loopback.
    let ip = if config.bind.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { config.bind };
    Ok(SocketAddr::new(ip, config.http_port).to_string())
}

/// Whether a host is this machine: a loopback address or `localhost`. Other names are not trusted.
fn is_loopback_host(host: &str) -> bool {
    let ip = host.parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(flags: &[&str], env: &[(&str, &str)]) -> ConfigInputs {
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        ConfigInputs::new(Flags::parse(flags).unwrap(), env)
    }

    #[test]
    fn plaintext_token_to_remote_host_requires_opt_in() {
        let token = ("LALLY_TOKEN", "abc");
        let remote = |addr: &str, env: &[(&str, &str)]| {
            Login::default().remote(Some(&addr.to_owned()), "addr", &inputs(&[], env))
        };
        for here in ["localhost:1", "127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"]
        {
            assert!(remote(here, &[token]).is_ok(), "{here}");
        }
        for away in ["db-1:1", "10.0.0.1:1", "[2001:db8::1]:1", "localhost.example.com:1"] {
            let refused = remote(away, &[token]).unwrap_err();
            assert!(refused.to_string().contains("--ca"), "{refused}");
            assert!(!refused.to_string().contains("abc"));
            assert!(remote(away, &[token, ("LALLY_INSECURE", "true")]).is_ok());
            assert!(remote(away, &[]).is_ok());
        }
    }

    #[test]
    fn address_defaults_to_configured_node() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lally.yml");
        let remote = |yaml: &str, addr: Option<&str>, flags: &[&str], env: &[(&str, &str)]| {
            fs::write(&file, yaml).unwrap();
            let env = [&[("LALLY_CONFIG", file.to_str().unwrap())], env].concat();
            let addr = addr.map(str::to_owned);
            let remote = Login::default().remote(addr.as_ref(), "from", &inputs(flags, &env));
            remote.map(|remote| remote.addr().to_owned()).map_err(|error| error.to_string())
        };
        let found = |addr: &str| Ok(addr.to_owned());
        assert_eq!(remote("", None, &[], &[]), found("127.0.0.1:3000"));
        let wildcard = "http_port: 3001\nbind: 0.0.0.0\n";
        assert_eq!(remote(wildcard, None, &[], &[]), found("127.0.0.1:3001"));
        assert_eq!(remote("bind: '::'\n", None, &["--http-port=7"], &[]), found("127.0.0.1:7"));
        assert_eq!(remote("", None, &[], &[("LALLY_BIND", "10.0.0.1")]), found("10.0.0.1:3000"));
        assert_eq!(remote("http_port: abc\n", Some("db:1"), &[], &[]), found("db:1"));
        let refused = remote("http_port: 0\n", None, &[], &[]).unwrap_err();
        assert!(refused.contains("http_port") && refused.contains("--from"), "{refused}");
    }
}
