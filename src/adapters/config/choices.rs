//! Settings whose value is one of a few words.

use figment::value::Value;

use crate::domain::{Eviction, QuorumSpec};

use super::settings::{count, port};
use super::value_parsers;
use super::value_parsers::ValueError;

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
    /// Lines for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Where clients of Redis connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RedisPort {
    /// At [`DEFAULT`](Self::DEFAULT), unless somebody else has that port.
    #[default]
    Default,
    /// At this port. 0 means any free port.
    Number(u16),
    /// Nowhere.
    Off,
}

impl RedisPort {
    /// The port of Redis.
    pub const DEFAULT: u16 = 6_379;
}

pub(super) fn fsync(value: &Value) -> Result<Fsync, ValueError> {
    match value_parsers::text(value)? {
        "always" => Ok(Fsync::Always),
        "everysec" => Ok(Fsync::EverySec),
        "never" => Ok(Fsync::Never),
        other => Err(format!("{} is not an fsync policy", value_parsers::quoted(other))),
    }
}

pub(super) fn log_format(value: &Value) -> Result<LogFormat, ValueError> {
    match value_parsers::text(value)? {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        other => Err(format!("{} is not a log format", value_parsers::quoted(other))),
    }
}

pub(super) fn is_local(value: &Value) -> Result<bool, ValueError> {
    match value_parsers::text(value)? {
        "home" => Ok(false),
        "local" => Ok(true),
        other => Err(format!("{} is not a place to read", value_parsers::quoted(other))),
    }
}

pub(super) fn eviction(value: &Value) -> Result<Eviction, ValueError> {
    let text = value_parsers::text(value)?;
    text.parse().map_err(|_| format!("{} is not an eviction policy", value_parsers::quoted(text)))
}

pub(super) fn redis_port(value: &Value) -> Result<RedisPort, ValueError> {
    match value {
        Value::String(_, text) if text == "off" => Ok(RedisPort::Off),
        // YAML reads `off` like this, too.
        Value::Bool(_, false) => Ok(RedisPort::Off),
        _ => port(value).map(RedisPort::Number),
    }
}

/// 0 stands for `all`.
pub(super) fn copies(value: &Value) -> Result<usize, ValueError> {
    if value.as_str() == Some("all") { Ok(0) } else { count(value, 1, 9) }
}

pub(super) fn quorum(value: &Value) -> Result<QuorumSpec, ValueError> {
    let wrong = || format!("{} is not a quorum", value_parsers::shown(value));
    match value {
        Value::String(_, text) if text == "majority" => Ok(QuorumSpec::Majority),
        Value::String(_, text) if text == "all" => Ok(QuorumSpec::All),
        _ => value_parsers::integer(value)?.to_string().parse().map_err(|_| wrong()),
    }
}
