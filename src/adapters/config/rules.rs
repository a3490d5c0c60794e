//! Validation rules that involve more than one setting.

use std::net::IpAddr;

use crate::config::Config;
use crate::effective::{SettingSource, Settings};
use crate::forms::RedisPort;

const HTTP_TLS: &[&str] = &["http_tls_cert", "http_tls_key"];
const PEER_TLS: &[&str] = &["peer_tls_ca", "peer_tls_cert", "peer_tls_key"];

/// A mistake in a configuration.
pub(super) struct Mistake {
    /// The keys with the mistake. Empty if it concerns the whole file or an unknown key.
    pub(super) keys: Vec<&'static str>,
    /// The error message: where the mistake is, what is wrong, and what is expected.
    pub(super) text: String,
}

/// Why a configuration is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To run a node.
    Run,
    /// To get information about a node.
    Ask,
}

/// The rules that a configuration breaks.
pub(super) fn check(config: &Config, settings: &Settings, purpose: Purpose) -> Vec<Mistake> {
    let source = |name: &str| {
        let found = settings.all().find(|(key, _)| key.name == name);
        found.map_or(SettingSource::Default, |(_, it)| it.source.clone())
    };
    let (place, mut mistakes) = (|key: &str| source(key).place(key), Vec::new());
    // The text follows the place of the first key.
    let mut refuse = |key, others: &[&'static str], text: &str| {
        let text = format!("{} {text}", place(key));
        mistakes.push(Mistake { keys: [&[key], others].concat(), text });
    };
    let Config { http_port, grpc_port, copies, bind, .. } = *config;
    if http_port == grpc_port && http_port != 0 {
        let text = format!(
            "and {} are both {http_port}; expected two different ports, or 0 for any free port",
            place("grpc_port")
        );
        refuse("http_port", &["grpc_port"], &text);
    }
    if let RedisPort::Number(port @ 1..) = config.redis_port
        && [http_port, grpc_port].contains(&port)
    {
        let text =
            format!("is {port}, which is another port of the node; expected a different one");
        refuse("redis_port", &[], &text);
    }
    for (key, quorum) in
        [("read_quorum", config.read_quorum), ("write_quorum", config.write_quorum)]
    {
        if copies > 0 && !quorum.among(copies).is_met_by(copies) {
            let text = format!(
                "is {quorum}, but {} is {copies}; expected a quorum that the copies can meet",
                place("copies")
            );
            refuse(key, &["copies"], &text);
        }
    }
    if config.fresh && config.replay_log.is_some() {
        let text = format!(
            "and {} cannot be used together; start either with an empty log or with the contents of another one",
            place("replay_log")
        );
        refuse("fresh", &["replay_log"], &text);
    }
    let mut too_low = |key, is: &str, other, expected: &str| {
        refuse(key, &[other], &format!("is {is} than {}; expected {expected}", place(other)));
    };
    if config.max_absence < config.tombstone_grace {
        too_low("max_absence", "shorter", "tombstone_grace", "at least as long");
    }
    if config.max_body_bytes < config.max_value_bytes {
        too_low("max_body_bytes", "less", "max_value_bytes", "a body that holds the longest value");
    }
    if config.max_pending_bytes < config.max_body_bytes {
        too_low("max_pending_bytes", "less", "max_body_bytes", "room for the longest body");
    }
    // Such a node would join and then receive nothing. Host names are not checked, since they are resolved later.
    let is_remote = |ip: IpAddr| !ip.to_canonical().is_loopback();
    let remote_seed = config.seed_node.iter().find(|seed| seed.host.parse().is_ok_and(is_remote));
    if let Some(seed) = remote_seed.filter(|_| !is_remote(bind)) {
        let text = format!(
            "is {bind}, which other hosts cannot reach, but the seed {seed} ({}) is on another host; \
             add --bind with an address of this host that the seed can reach, or --bind 0.0.0.0",
            place("seed_node"),
        );
        refuse("bind", &["seed_node"], &text);
    }
    for keys in [HTTP_TLS, PEER_TLS] {
        let first =
            |is_set| keys.iter().find(|key| (source(key) != SettingSource::Default) == is_set);
        if let (Some(&given), Some(missing)) = (first(true), first(false)) {
            let all = keys.join(", ");
            refuse(given, keys, &format!("is set and {missing} is not; expected {all} together"));
        }
    }
    if config.metrics_need_token && config.tokens.is_none() {
        refuse("metrics_need_token", &["tokens"], "is set, but tokens is not; set tokens, too");
    }
    if purpose == Purpose::Run && mistakes.is_empty() && !config.insecure && is_remote(bind) {
        mistakes.extend(open_to_all(config, &place("bind")));
    }
    mistakes
}

/// The error for a node that other hosts can reach, if it has no tokens or no certificates.
fn open_to_all(config: &Config, place: &str) -> Option<Mistake> {
    let missing = match (&config.tokens, &config.peer_tls_ca) {
        (Some(_), Some(_)) => return None,
        (None, None) => "there are no tokens and no certificates for nodes",
        (None, Some(_)) => "there are no tokens",
        (Some(_), None) => "there are no certificates for nodes",
    };
    let bind = config.bind;
    let text = format!(
        "{place} is {bind}, which other hosts can reach, but {missing}. Anybody on the network \
         could read and change all data. Set --tokens (create them with `lally token new`) and \
         --peer-tls-ca, --peer-tls-cert, --peer-tls-key (create them with `lally tls`). If you \
         trust everybody on the network, set --insecure (insecure: true) instead"
    );
    Some(Mistake { keys: vec!["bind"], text })
}
