//! Types and parsers for the settings that are not a plain number, size, duration or path.

use std::net::IpAddr;

use figment::value::Value;
use lally_domain::{Eviction, QuorumSpec};
use lally_ports::MAX_COPIES;

use crate::setting::{Kind, Setting, one_of};
use crate::value_parsers;
use crate::value_parsers::{
    AdvertiseAddr, SeedAddr, in_range, integer, list_of, quoted, shown, text,
};

/// The hooks that the configuration can enable.
const KNOWN_HOOKS: &[&str] = &["audit"];

const PORT: &str = "a port: a whole number from 0 to 65535 (0 = any free port)";
const HOST: &str = "HOST is an IPv4 address, an IPv6 address in brackets ([::1]) or a DNS name";

/// When the log is synced to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fsync {
    /// Before every acknowledgement.
    Always,
    /// Every second.
    EverySec,
    /// When the operating system decides to.
    Never,
}

/// The format of log messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

/// Which node serves the reads of Redis clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisReads {
    /// The primary.
    Primary,
    /// The node that the client is connected to.
    Local,
}

/// The port on which the node listens for Redis clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RedisPort {
    /// Listens on [`DEFAULT`](Self::DEFAULT), unless that port is in use.
    #[default]
    Default,
    /// Listens on this port. 0 means any free port.
    Number(u16),
    /// Does not listen on a TCP port for Redis clients.
    Off,
}

impl RedisPort {
    /// The standard Redis port.
    pub const DEFAULT: u16 = 6_379;
}

pub(super) fn port() -> Setting<u16> {
    Setting::new(Kind::Number, "N", PORT, |value| in_range(integer(value)?, 0, 65_535, value))
}

pub(super) fn port_or_off() -> Setting<RedisPort> {
    Setting::new(Kind::Number, "N", format!("{PORT}, or off"), |value| match value {
        Value::String(_, text) if text == "off" => Ok(RedisPort::Off),
        // YAML may parse `off` as `false`.
        Value::Bool(_, false) => Ok(RedisPort::Off),
        _ => in_range(integer(value)?, 0, 65_535, value).map(RedisPort::Number),
    })
}

/// The form of the `copies` setting. `all` is parsed as 0.
pub(super) fn copies() -> Setting<usize> {
    let expected = format!("all, or a whole number from 1 to {MAX_COPIES}");
    Setting::new(Kind::Number, "N", expected, |value| match value.as_str() {
        Some("all") => Ok(0),
        _ => in_range(integer(value)?, 1, MAX_COPIES.into(), value),
    })
}

pub(super) fn eviction() -> Setting<Eviction> {
    Setting::new(Kind::Text, "POLICY", one_of(&Eviction::ALL), |value| {
        text(value)?.parse().map_err(|_| format!("{} is not an eviction policy", shown(value)))
    })
}

pub(super) fn seeds() -> Setting<Vec<SeedAddr>> {
    let expected = format!(
        "HOST:PORT, or several separated by commas (YAML: or a list); {HOST}, PORT is 1 to 65535"
    );
    Setting::new(Kind::List, "HOST:PORT", expected, |value| list_of(value, str::parse))
}

pub(super) fn advertised(to: &str) -> Setting<AdvertiseAddr> {
    let expected = format!("HOST or HOST:PORT; {HOST} that {to} can reach, PORT is 1 to 65535");
    Setting::new(Kind::Text, "HOST[:PORT]", expected, value_parsers::advertise)
}

pub(super) fn hook_names() -> Setting<Vec<String>> {
    let known = KNOWN_HOOKS.join(", ");
    let expected =
        format!("hook names, separated by commas (YAML: or a list); the known hooks are: {known}");
    let hook = |name: &str| {
        let known = KNOWN_HOOKS.contains(&name).then(|| name.to_owned());
        known.ok_or_else(|| format!("{} is not a known hook", quoted(name)))
    };
    Setting::new(Kind::List, "NAME", expected, move |value| list_of(value, hook))
}

pub(super) fn quorum() -> Setting<QuorumSpec> {
    let expected = "a quorum: a whole number >= 1, majority or all";
    Setting::new(Kind::Number, "Q", expected, |value| {
        let text = match value.as_str() {
            Some(word @ ("majority" | "all")) => word.to_owned(),
            _ => integer(value)?.to_string(),
        };
        text.parse().map_err(|_| format!("{text} is not a quorum"))
    })
}

pub(super) fn ip() -> Setting<IpAddr> {
    let expected = "an IPv4 or IPv6 address of this host, or 0.0.0.0 or :: for every interface";
    Setting::new(Kind::Text, "IP", expected, value_parsers::ip)
}

pub(super) fn name() -> Setting<String> {
    let expected = "a name of 1 to 64 characters out of A-Z, a-z, 0-9, '.', '_' and '-'";
    Setting::new(Kind::Text, "NAME", expected, value_parsers::cluster_name)
}

pub(super) fn log_filter() -> Setting<String> {
    let expected = "off, error, warn, info, debug or trace, or a filter such as info,lally=debug";
    Setting::new(Kind::Text, "LEVEL", expected, value_parsers::log_filter)
}

pub(super) fn origins() -> Setting<Vec<String>> {
    let expected = "origins such as https://app.example.com, separated by commas (YAML: or a list)";
    Setting::new(Kind::List, "ORIGIN", expected, value_parsers::origins)
}
