//! `Server` and `Connection`: the Redis that an import reads.
//!
//! Client libraries cannot be used here: a replica has to read an RDB file from its connection, and to count the bytes after it.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use percent_encoding::percent_decode_str;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::adapters::config::{ConfigInputs, SeedAddr};
use crate::adapters::tls;
use crate::adapters::transfer::rdb::input::{Input, ReadError};
use crate::adapters::transfer::rdb::reader::FileKey;
use crate::adapters::transfer::redis_files::{read_line, read_text};
use crate::app::daemon::errors::RunError;
use crate::domain::{Timestamp, parse_number};

use super::target::{Done, Failure, now};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Redis sends a replica something every ten seconds.
pub(super) const SILENCE: Duration = Duration::from_secs(30);

/// No reply that an import asks for is nested deeper.
const MAX_DEPTH: usize = 8;

/// The options for `rediss://`.
#[derive(Debug, Args)]
pub(super) struct RedisTls {
    /// Trust a Redis with a certificate of this CA, in PEM. By default, the CAs of the system are trusted.
    #[arg(long = "redis-ca", id = "redis_ca", value_name = "PATH")]
    ca: Option<PathBuf>,
    /// Show this certificate to Redis, in PEM.
    #[arg(long = "redis-cert", value_name = "PATH", requires = "key")]
    cert: Option<PathBuf>,
    /// The private key of that certificate, in PEM.
    #[arg(long = "redis-key", value_name = "PATH", requires = "cert")]
    key: Option<PathBuf>,
}

pub(super) struct Server {
    /// For messages. It has no password.
    pub(super) name: String,
    addr: SeedAddr,
    /// The arguments of `AUTH`.
    pub(super) login: Vec<Vec<u8>>,
    pub(super) tls: Option<Arc<ClientConfig>>,
}

pub(super) trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

pub(super) struct Connection {
    pub(super) input: Input<Box<dyn Stream>>,
    socket: TcpStream,
    unsent: Vec<u8>,
    /// Whether the server has `PEXPIRETIME`, once that is known.
    has_expiry_times: Option<bool>,
}

/// A number is a text, too.
pub(super) enum Reply {
    Text(Vec<u8>),
    Error(String),
    Nothing,
    List(Vec<Self>),
}

/// The fields of `INFO`.
pub(super) struct Info(pub(super) BTreeMap<String, String>);

/// A key and its payload. A key that does not exist has none.
pub(super) type Dump = (FileKey, Option<Vec<u8>>);

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Connection(error.to_string())
    }
}

impl Server {
    pub(super) fn parse(
        url: &str,
        options: &RedisTls,
        inputs: &ConfigInputs,
    ) -> Result<Self, RunError> {
        let wrong = || {
            RunError::Usage("invalid URL; expected redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// for TLS. All databases are imported".into())
        };
        let (scheme, rest) = url.split_once("://").ok_or_else(wrong)?;
        let own = options.cert.as_deref().zip(options.key.as_deref());
        let tls = match scheme {
            "redis" | "valkey" if options.ca.is_none() && own.is_none() => None,
            "rediss" | "valkeys" => Some(Arc::new(
                tls::client_config(options.ca.as_deref(), own)
                    .map_err(|it| RunError::Usage(it.to_string()))?,
            )),
            _ => return Err(wrong()),
        };
        let (user, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let place = place.strip_suffix("/0").unwrap_or(place).trim_end_matches('/');
        let addr: SeedAddr =
            place.parse().or_else(|_| format!("{place}:6379").parse()).map_err(|_| wrong())?;
        let given = user
            .splitn(2, ':')
            .filter(|it| !it.is_empty())
            .map(|it| percent_decode_str(it).collect());
        let password =
            inputs.variable("REDISCLI_AUTH").filter(|_| !user.contains(':')).map(Vec::from);
        Ok(Self {
            name: format!("{scheme}://{addr}"),
            addr,
            login: given.chain(password).collect(),
            tls,
        })
    }

    pub(super) fn connect(&self) -> Done<Connection> {
        let addrs = (self.addr.host.as_str(), self.addr.port).to_socket_addrs()?;
        let mut socket = Err(io::Error::from(io::ErrorKind::NotFound));
        for addr in addrs {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(SILENCE))?;
        socket.set_write_timeout(Some(SILENCE))?;
        let stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(socket.try_clone()?),
            Some(config) => {
                let name = self.addr.host.clone().try_into().map_err(io::Error::other)?;
                Box::new(StreamOwned::new(
                    ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?,
                    socket.try_clone()?,
                ))
            }
        };
        let mut connection = Connection {
            input: Input::new(stream),
            socket,
            unsent: Vec::new(),
            has_expiry_times: None,
        };
        let name = if self.login.is_empty() { "PING" } else { "AUTH" };
        connection.queue(name, &self.login.iter().map(Vec::as_slice).collect::<Vec<_>>());
        match connection.read()? {
            Reply::Error(error) => Err(Failure::stop(format!(
                "{}: {error} Give the password as in redis://USER:PASSWORD@HOST, or in REDISCLI_AUTH",
                self.name
            ))),
            _ => Ok(connection),
        }
    }
}

impl Connection {
    /// Adds a command: words with spaces between them, and further arguments.
    pub(super) fn queue(&mut self, words: &str, more: &[&[u8]]) {
        let all = || words.split(' ').map(str::as_bytes).chain(more.iter().copied());
        self.unsent.extend(format!("*{}\r\n", all().count()).bytes());
        for argument in all() {
            self.unsent.extend(
                [format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat(),
            );
        }
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.input.source.write_all(&std::mem::take(&mut self.unsent))?;
        self.input.source.flush()
    }

    pub(super) fn call(&mut self, words: &str) -> Done<Reply> {
        self.queue(words, &[]);
        self.read()
    }

    /// Whether something arrives within this time.
    pub(super) fn has_input(&mut self, patience: Duration) -> Done<bool> {
        if !self.input.buffered().is_empty() {
            return Ok(true);
        }
        self.socket.set_read_timeout(Some(patience))?;
        let filled = self.input.fill(1);
        self.socket.set_read_timeout(Some(SILENCE))?;
        match filled {
            Err(ReadError::Io(_, error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            filled => Ok(filled.map(|()| true)?),
        }
    }

    /// While Redis prepares a snapshot, it sends empty lines.
    pub(super) fn read_line(&mut self) -> Done<String> {
        self.flush()?;
        loop {
            if let line @ [_, ..] = read_line(&mut self.input)? {
                return Ok(String::from_utf8_lossy(line).replace(char::is_control, "?"));
            }
        }
    }

    /// The next reply. An error that passes by itself counts as a broken connection.
    pub(super) fn read(&mut self) -> Done<Reply> {
        self.read_nested(0)
    }

    fn read_nested(&mut self, depth: usize) -> Done<Reply> {
        let line = self.read_line()?;
        let (kind, text) = line.split_at_checked(1).unwrap_or_default();
        Ok(match (kind, text.parse::<u64>()) {
            ("-", _)
                if ["LOADING", "BUSY ", "NOMASTERLINK", "MASTERDOWN"]
                    .iter()
                    .any(|it| text.starts_with(it)) =>
            {
                return Err(Failure::Connection(text.to_owned()));
            }
            ("-", _) => Reply::Error(text.to_owned()),
            ("+" | ":", _) => Reply::Text(text.into()),
            ("$" | "*", _) if text == "-1" => Reply::Nothing,
            ("$", Ok(len)) => Reply::Text(read_text(&mut self.input, len)?),
            ("*", Ok(len)) if depth < MAX_DEPTH => {
                Reply::List((0..len).map(|_| self.read_nested(depth + 1)).collect::<Done<_>>()?)
            }
            _ => return Err(self.input.invalid("no reply of Redis").into()),
        })
    }

    pub(super) fn info(&mut self, section: &str) -> Done<Info> {
        self.call(&format!("INFO {section}"))?.info()
    }

    /// The names on the next page of a scan. The cursor is `None` after the last one.
    pub(super) fn scan(&mut self, cursor: &mut Option<String>) -> Done<Vec<Vec<u8>>> {
        let mut page =
            self.call(&format!("SCAN {} COUNT 200", cursor.take().unwrap_or_default()))?.list()?;
        *cursor = Some(page.next().unwrap_or(Reply::Nothing).string()?).filter(|it| it != "0");
        page.next().unwrap_or(Reply::Nothing).list()?.map(Reply::bytes).collect()
    }

    /// Must come before [`queue_dump`](Self::queue_dump), when no reply is due.
    pub(super) fn prepare_dumps(&mut self) -> Done {
        if self.has_expiry_times.is_none() {
            self.has_expiry_times = Some(self.call("PEXPIRETIME none")?.number().is_some());
        }
        Ok(())
    }

    pub(super) fn queue_dump(&mut self, name: &[u8]) {
        self.queue(
            if self.has_expiry_times == Some(true) { "PEXPIRETIME" } else { "PTTL" },
            &[name],
        );
        self.queue("DUMP", &[name]);
    }

    /// The two replies to [`queue_dump`](Self::queue_dump).
    pub(super) fn read_dump(&mut self, db: u64, name: Vec<u8>) -> Done<Dump> {
        let (ms, base) = (
            parse_number(&self.read()?.bytes()?),
            if self.has_expiry_times == Some(true) { 0 } else { now().as_millis() },
        );
        let key = FileKey {
            db,
            name,
            expires: ms
                .filter(|ms| *ms >= 0)
                .map(|ms| Timestamp::from_millis(base.saturating_add(ms))),
        };
        match self.read()? {
            Reply::Nothing => Ok((key, None)),
            payload => Ok((key, Some(payload.bytes()?).filter(|_| ms != Some(-2)))),
        }
    }
}

impl Reply {
    fn unexpected(&self) -> Failure {
        Failure::stop(if let Self::Error(error) = self {
            format!("Redis has refused a command of the import: {error}")
        } else {
            "unexpected reply of Redis".to_owned()
        })
    }

    pub(super) fn bytes(self) -> Done<Vec<u8>> {
        if let Self::Text(text) = self { Ok(text) } else { Err(self.unexpected()) }
    }

    pub(super) fn string(self) -> Done<String> {
        Ok(String::from_utf8_lossy(&self.bytes()?).into_owned())
    }

    pub(super) fn number(self) -> Option<i64> {
        parse_number(&self.bytes().ok()?)
    }

    pub(super) fn list(self) -> Done<std::vec::IntoIter<Self>> {
        if let Self::List(all) = self { Ok(all.into_iter()) } else { Err(self.unexpected()) }
    }

    pub(super) fn info(self) -> Done<Info> {
        let field = |line: &str| {
            line.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        Ok(Info(self.string()?.lines().filter_map(field).collect()))
    }
}

impl Info {
    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// For lines such as `db0:keys=3,expires=1` with this prefix: the rest of the name, and the first number.
    pub(super) fn counts(&self, prefix: &str) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().filter_map(move |(name, value)| {
            Some((name.strip_prefix(prefix)?, value.split(['=', ',']).nth(1)?.parse().ok()?))
        })
    }

    /// The databases that have keys, and how many.
    pub(super) fn databases(&self) -> Vec<(u64, u64)> {
        self.counts("db").filter_map(|(db, keys)| Some((db.parse().ok()?, keys))).collect()
    }
}
