//! Parsers for values: durations, sizes, addresses and names.
//!
//! Their errors say what is wrong with a value. The setting says what is expected instead.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use figment::value::{Num, Value};
use jiff::SignedDuration;

/// How many characters of an invalid value are quoted.
const MAX_QUOTED_CHARS: usize = 60;

/// The longest DNS name, without the final dot (RFC 1035).
const MAX_NAME_BYTES: usize = 253;

const MAX_LABEL_BYTES: usize = 63;

/// What is wrong with a value.
pub(crate) type ValueError = String;

/// The gRPC address of a peer through which this node joins.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SeedAddr {
    /// An IPv4 address, an IPv6 address without brackets, or a DNS name.
    pub host: String,
    /// The port. Never 0.
    pub port: u16,
}

impl fmt::Display for SeedAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", Bracketed(&self.host), self.port)
    }
}

impl FromStr for SeedAddr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = host_and_port(text)?;
        let port = port.ok_or_else(|| format!("{} has no port", quoted(text)))?;
        Ok(Self { host, port })
    }
}

/// The address that other nodes use for this node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AdvertiseAddr {
    /// An IPv4 address, an IPv6 address without brackets, or a DNS name.
    pub host: String,
    /// The port. Never 0. `None` means the port that the gRPC server listens on.
    pub port: Option<u16>,
}

impl AdvertiseAddr {
    /// Formats the address as `HOST:PORT`. Uses `bound` if no port is configured.
    pub fn with_port(&self, bound: u16) -> String {
        format!("{}:{}", Bracketed(&self.host), self.port.unwrap_or(bound))
    }
}

/// Displays a host so that a port can follow it: an IPv6 address gets brackets.
struct Bracketed<'a>(&'a str);

impl fmt::Display for Bracketed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.contains(':') { write!(f, "[{}]", self.0) } else { f.write_str(self.0) }
    }
}

/// A value as it appears in messages.
pub(crate) fn shown(value: &Value) -> String {
    match value {
        Value::String(_, text) => quoted(text),
        Value::Char(..) | Value::Bool(..) | Value::Num(..) => {
            serde_yaml::to_string(value).unwrap_or_default().trim_end().to_owned()
        }
        Value::Empty(..) => "nothing".to_owned(),
        Value::Dict(..) => "a mapping".to_owned(),
        Value::Array(..) => "a list".to_owned(),
    }
}

pub(crate) fn switch(value: &Value) -> Result<bool, ValueError> {
    let wrong = || unquoted::<bool>(value, "boolean");
    value.to_bool().ok_or_else(wrong)
}

pub(crate) fn text(value: &Value) -> Result<&str, ValueError> {
    match value {
        Value::String(_, text) if text.is_empty() => Err("it is empty".to_owned()),
        Value::String(_, text) => Ok(text),
        Value::Num(..) | Value::Bool(..) => {
            Err(format!("{} is not a string unless it is in quotes", shown(value)))
        }
        _ => Err(format!("{} is not a string", shown(value))),
    }
}

pub(crate) fn integer(value: &Value) -> Result<u64, ValueError> {
    let number = value.to_num().and_then(Num::to_u128_lossy);
    let number = number.and_then(|n| u64::try_from(n).ok());
    number.ok_or_else(|| match value {
        Value::Num(..) => format!("{} is not a whole number in this range", shown(value)),
        // YAML parses it as text.
        Value::String(_, text)
            if text.starts_with('0') && text.parse::<u64>().is_ok_and(|n| n > 0) =>
        {
            format!("{} begins with a zero; remove it", quoted(text))
        }
        _ => unquoted::<u64>(value, "whole number"),
    })
}

/// Checks that `read` is within `min..=max`, and converts it. `value` is quoted in the error.
pub(crate) fn in_range<T: PartialOrd, U: TryFrom<T>>(
    read: T,
    min: T,
    max: T,
    value: &Value,
) -> Result<U, ValueError> {
    let valid = (min..=max).contains(&read).then_some(read).and_then(|it| it.try_into().ok());
    valid.ok_or_else(|| format!("{} is out of range", shown(value)))
}

pub(crate) fn duration(value: &Value) -> Result<Duration, ValueError> {
    let wrong = || format!("{} is not a duration (a whole number and ms, s, m or h)", shown(value));
    with_unit(value, &["ms", "s", "m", "h"]).map(SignedDuration::unsigned_abs).ok_or_else(wrong)
}

/// Parses a duration on a command line, such as `250ms`.
///
/// # Errors
/// Returns a message if the text is not a valid duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    duration(&Value::from(text))
}

/// Parses a number of bytes, or a whole number followed by `B`, `KiB`, `MiB` or `GiB`.
pub(crate) fn size(value: &Value) -> Result<u64, ValueError> {
    match with_unit(value, &["B", "KiB", "MiB", "GiB"]) {
        // The parser saturates.
        Some(ByteSize(bytes)) if bytes < u64::MAX => Ok(bytes),
        _ if value.as_str().is_none() => integer(value),
        _ => Err(format!("{} is not a size", shown(value))),
    }
}

pub(crate) fn path(value: &Value) -> Result<PathBuf, ValueError> {
    let text = text(value)?;
    if text.contains('\0') {
        return Err(format!("{} contains a NUL", quoted(text)));
    }
    // Shells expand `~` on a command line, but not in files and variables.
    match text.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            let home = std::env::home_dir().filter(|home| !home.as_os_str().is_empty());
            let home =
                home.ok_or_else(|| format!("{}: there is no home directory", quoted(text)))?;
            Ok(home.join(rest.trim_start_matches('/')))
        }
        _ => Ok(text.into()),
    }
}

/// The items of a list. Any other value is treated as a list of one item.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or(std::slice::from_ref(value))
}

/// Parses the items of a list or of a comma-separated string. Drops duplicates.
pub(crate) fn list_of<T: PartialEq>(
    value: &Value,
    read: impl Fn(&str) -> Result<T, ValueError>,
) -> Result<Vec<T>, ValueError> {
    let mut all = Vec::new();
    for item in items(value) {
        for part in split(text(item)?) {
            let new = Some(read(part)?).filter(|it| !all.contains(it));
            all.extend(new);
        }
    }
    Ok(all)
}

/// Origins in the form that browsers send: lower case, without a path, and without the default port of the scheme.
pub(crate) fn origins(value: &Value) -> Result<Vec<String>, ValueError> {
    list_of(value, origin)
}

fn origin(text: &str) -> Result<String, ValueError> {
    let wrong = || format!("{} is not an origin", quoted(text));
    let lower = text.to_ascii_lowercase();
    let (scheme, host) = lower.split_once("://").ok_or_else(wrong)?;
    let is_name = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic());
    if !is_name(scheme) || !is_name(host) || host.contains(['/', '?', '#', '@', '*']) {
        return Err(wrong());
    }
    let usual_port = match scheme {
        "http" => ":80",
        "https" => ":443",
        _ => "",
    };
    Ok(format!("{scheme}://{}", host.strip_suffix(usual_port).unwrap_or(host)))
}

pub(crate) fn ip(value: &Value) -> Result<IpAddr, ValueError> {
    let text = text(value)?;
    let ip =
        IpAddr::from_str(text).map_err(|_| format!("{} is not an IP address", quoted(text)))?;
    let broadcast = matches!(ip, IpAddr::V4(v4) if v4.is_broadcast());
    if ip.is_multicast() || broadcast {
        return Err(format!("{ip} is not the address of one host"));
    }
    Ok(ip)
}

pub(crate) fn advertise(value: &Value) -> Result<AdvertiseAddr, ValueError> {
    let (host, port) = host_and_port(text(value)?)?;
    Ok(AdvertiseAddr { host, port })
}

pub(crate) fn cluster_name(value: &Value) -> Result<String, ValueError> {
    let name = text(value)?;
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    if name.len() > 64 {
        return Err(format!("{} has {} bytes", quoted(name), name.len()));
    }
    match name.chars().find(|c| !u8::try_from(*c).is_ok_and(allowed)) {
        Some(c) => Err(format!("{} contains {c:?}", quoted(name))),
        None => Ok(name.to_owned()),
    }
}

/// Parses a log level, or directives in the format of `tracing_subscriber`.
pub(crate) fn log_filter(value: &Value) -> Result<String, ValueError> {
    let text = text(value)?;
    // `tracing_subscriber` takes an unknown word for the name of a module, so a misspelt level would turn logging off
    // without an error.
    let misspelt =
        split(text).find(|part| !text.contains('[') && !part.contains('=') && !is_level(part));
    if let Some(part) = misspelt {
        return Err(format!("{} is not a log level", quoted(part)));
    }
    match tracing_subscriber::EnvFilter::builder().parse(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(format!("{} is not a log filter: {error}", quoted(text))),
    }
}

pub(crate) fn is_level(word: &str) -> bool {
    let levels = ["off", "error", "warn", "info", "debug", "trace"];
    levels.iter().any(|level| word.eq_ignore_ascii_case(level))
}

pub(crate) fn quoted(text: &str) -> String {
    let mut chars = text.chars();
    let start: String = chars.by_ref().take(MAX_QUOTED_CHARS).collect();
    if chars.next().is_some() { format!("{start:?}...") } else { format!("{start:?}") }
}

/// The error for a value of the wrong kind. If the value is text that would parse, it was in quotes. Text from flags
/// and environment variables has been converted before.
fn unquoted<T: FromStr>(value: &Value, kind: &str) -> ValueError {
    match value {
        Value::String(_, text) if text.parse::<T>().is_ok() => {
            format!("{} is a string because of its quotes, not a {kind}", quoted(text))
        }
        _ => format!("{} is not a {kind}", shown(value)),
    }
}

fn split(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim)
}

/// Parses a whole number with one of these units. The libraries accept more, such as `1GB`, which means another size in Redis.
fn with_unit<T: FromStr>(value: &Value, units: &[&str]) -> Option<T> {
    let text = value.as_str()?;
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit()).trim_start();
    text.parse().ok().filter(|_| units.contains(&unit))
}

fn host_and_port(text: &str) -> Result<(String, Option<u16>), ValueError> {
    let (host, port) = split_port(text)?;
    let port = match port {
        None => None,
        Some(digits) => {
            let number: Option<u16> = digits.parse().ok();
            let plain = digits.bytes().all(|b| b.is_ascii_digit());
            match number {
                Some(0) => return Err(format!("{} has port 0", quoted(text))),
                Some(port) if plain => Some(port),
                _ => return Err(format!("{} has no valid port", quoted(text))),
            }
        }
    };
    if host.is_empty() {
        return Err(format!("{} has no host", quoted(text)));
    }
    Ok((checked_host(host, text)?, port))
}

/// Splits off the port. An IPv6 address is returned without brackets, so its host has at least one colon.
fn split_port(text: &str) -> Result<(&str, Option<&str>), ValueError> {
    if let Some(rest) = text.strip_prefix('[') {
        let unclosed = || format!("{} has no closing bracket", quoted(text));
        let (host, after) = rest.split_once(']').ok_or_else(unclosed)?;
        if Ipv6Addr::from_str(host).is_err() {
            return Err(format!("{} has no IPv6 address in its brackets", quoted(text)));
        }
        return match after.strip_prefix(':') {
            Some(port) => Ok((host, Some(port))),
            None if after.is_empty() => Ok((host, None)),
            None => Err(format!("{} has extra text after the bracket", quoted(text))),
        };
    }
    match text.rsplit_once(':') {
        Some(_) if text.contains('/') => {
            Err(format!("{} has no valid host: URLs are not accepted here", quoted(text)))
        }
        Some((host, _)) if host.contains(':') => {
            Err(format!("{} is ambiguous: an IPv6 address goes in brackets", quoted(text)))
        }
        Some((host, port)) => Ok((host, Some(port))),
        None => Ok((text, None)),
    }
}

fn checked_host(host: &str, whole: &str) -> Result<String, ValueError> {
    if let Ok(ip) = IpAddr::from_str(host) {
        let broadcast = matches!(ip, IpAddr::V4(v4) if v4.is_broadcast());
        if ip.is_unspecified() || ip.is_multicast() || broadcast {
            return Err(format!("{} is not the address of one host", quoted(whole)));
        }
        return Ok(ip.to_string());
    }
    let name = host.strip_suffix('.').unwrap_or(host);
    let label_ok = |label: &str| {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
        (1..=MAX_LABEL_BYTES).contains(&label.len()) && label.bytes().all(allowed)
    };
    // If the last label of a name is a number, the name is an invalid IPv4 address.
    let numeric = name.rsplit('.').next().is_some_and(|l| l.bytes().all(|b| b.is_ascii_digit()));
    if name.len() > MAX_NAME_BYTES || numeric || !name.split('.').all(label_ok) {
        return Err(format!("{} has no valid host", quoted(whole)));
    }
    Ok(host.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed(text: &str) -> Result<SeedAddr, String> {
        text.parse()
    }

    #[test]
    fn durations_parse_as_number_and_unit() {
        for (text, ms) in [("500ms", 500), ("2s", 2_000), ("1m", 60_000), ("1 h", 3_600_000)] {
            assert_eq!(duration(&text.into()), Ok(Duration::from_millis(ms)));
        }
        for text in ["", "2", "s", "1.5s", "-1s", "2 sec", "2S", "99999999999999999999s"] {
            assert!(duration(&text.into()).is_err(), "{text}");
        }
        assert!(duration(&2u8.into()).is_err());
        assert!(duration(&"18446744073709551615h".into()).is_err());
    }

    #[test]
    fn origins_are_normalized_to_browser_form() {
        let read = |text: &str| origins(&text.into());
        for (text, expected) in [
            ("https://app.example.com", "https://app.example.com"),
            ("HTTP://Localhost:8080", "http://localhost:8080"),
            ("https://a.test:443", "https://a.test"),
            ("http://a.test:443", "http://a.test:443"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            ("tauri://localhost", "tauri://localhost"),
        ] {
            assert_eq!(read(text), Ok(vec![expected.to_owned()]));
        }
        assert_eq!(read("http://a.test, http://b.test").map(|all| all.len()), Ok(2));
        for text in
            ["*", "app.example.com", "http://", "://a", "http://a/", "http://a/b", "http://*.a"]
        {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_parse_as_bytes_or_number_and_unit() {
        for (text, bytes) in [("10B", 10), ("1KiB", 1_024), ("2 MiB", 2 << 20), ("1GiB", 1 << 30)] {
            assert_eq!(size(&text.into()), Ok(bytes));
        }
        assert_eq!(size(&123u16.into()), Ok(123));
        for text in ["", "1MB", "1.5MiB", "-1", "MiB", "18446744073709551615GiB"] {
            assert!(size(&text.into()).is_err(), "{text}");
        }
        assert!(size(&(-1).into()).is_err());
    }

    #[test]
    fn seed_requires_valid_host_and_port() {
        for (text, host, port) in [
            ("10.0.0.1:50071", "10.0.0.1", 50_071),
            ("[::1]:1", "::1", 1),
            ("[2001:DB8::1]:65535", "2001:db8::1", 65_535),
            ("localhost:50071", "localhost", 50_071),
            ("DB-1.internal_zone.:80", "db-1.internal_zone.", 80),
        ] {
            assert_eq!(seed(text), Ok(SeedAddr { host: host.into(), port }), "{text}");
        }
        for (text, says) in [
            ("10.0.0.1", "no port"),
            ("host", "no port"),
            ("host:", "no valid port"),
            ("host:0", "port 0"),
            ("host:65536", "no valid port"),
            ("host:+1", "no valid port"),
            ("host:http", "no valid port"),
            (":50071", "no host"),
            ("", "no host"),
            ("::1:50071", "brackets"),
            ("[::1", "closing bracket"),
            ("[::1]50071", "after the bracket"),
            ("[host]:1", "no IPv6 address"),
            ("10.0.0.300:1", "no valid host"),
            ("10.0.1:1", "no valid host"),
            ("a b:1", "no valid host"),
            ("a..b:1", "no valid host"),
            ("http://host:1", "URL"),
            ("0.0.0.0:1", "not the address of one host"),
            ("[::]:1", "not the address of one host"),
            ("224.0.0.1:1", "not the address of one host"),
            ("255.255.255.255:1", "not the address of one host"),
        ] {
            let wrong = seed(text).unwrap_err();
            assert!(wrong.contains(says), "{text}: {wrong}");
        }
    }

    #[test]
    fn seed_round_trips() {
        for text in ["10.0.0.1:1", "[::1]:2", "host.example:3"] {
            assert_eq!(seed(text).map(|seed| seed.to_string()), Ok(text.to_owned()));
        }
    }

    #[test]
    fn an_advertised_port_is_optional() {
        let shown = |text: &str| advertise(&text.into()).map(|addr| addr.with_port(7));
        assert_eq!(shown("10.0.0.1"), Ok("10.0.0.1:7".to_owned()));
        assert_eq!(shown("10.0.0.1:9"), Ok("10.0.0.1:9".to_owned()));
        assert_eq!(shown("[::1]"), Ok("[::1]:7".to_owned()));
        for text in ["0.0.0.0", "[::]:1", "239.1.1.1", "host:0", ":1", "::1"] {
            assert!(shown(text).is_err(), "{text}");
        }
    }

    #[test]
    fn bind_address_must_be_unicast_ip_or_wildcard() {
        for text in ["127.0.0.1", "0.0.0.0", "::", "::1", "10.1.2.3"] {
            assert!(ip(&text.into()).is_ok(), "{text}");
        }
        for text in ["localhost", "10.0.0.1:80", "[::1]", "224.0.0.1", "ff02::1", ""] {
            assert!(ip(&text.into()).is_err(), "{text}");
        }
    }

    #[test]
    fn cluster_names_are_limited_in_characters_and_length() {
        for name in ["a", "Prod-1.eu_west", &"x".repeat(64)] {
            assert_eq!(cluster_name(&name.into()), Ok(name.to_owned()));
        }
        for name in ["", "a b", "a/b", "é", &"x".repeat(65)] {
            assert!(cluster_name(&name.into()).is_err(), "{name}");
        }
    }

    #[test]
    fn misspelt_log_level_is_rejected() {
        for filter in ["info", "WARN", "info,lally=debug", "lally::audit=off", "[span{a=1}]=trace"]
        {
            assert_eq!(log_filter(&filter.into()), Ok(filter.to_owned()));
        }
        for filter in ["", "loud", "inof,lally=debug", "lally=loud"] {
            assert!(log_filter(&filter.into()).is_err(), "{filter}");
        }
    }

    #[test]
    fn long_value_is_truncated_in_messages() {
        assert!(quoted(&"é".repeat(1_000)).chars().count() < 80);
        assert_eq!(quoted("a\nb"), r#""a\nb""#);
    }
}
