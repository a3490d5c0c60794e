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
use lally_adapters::tls;
use lally_config::{ConfigInputs, SeedAddr};
use lally_daemon::RunError;
use lally_domain::{Timestamp, parse_number};
use lally_formats::rdb::input::{Input, ReadError};
use lally_formats::rdb::reader::FileKey;
use lally_formats::resp::{Header, read_line, read_string};
use percent_encoding::percent_decode_str;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::target::{Failure, TransferResult, now};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The read and write timeout for Redis. Redis sends something to a replica every ten seconds.
pub(crate) const SILENCE: Duration = Duration::from_secs(30);

/// The maximum nesting depth of a reply. No reply that an import needs is deeper.
const MAX_DEPTH: usize = 8;

/// How the errors begin after which another attempt may succeed.
const TRANSIENT_ERRORS: [&str; 4] = ["LOADING", "BUSY ", "NOMASTERLINK", "MASTERDOWN"];

/// The options for `rediss://`.
#[derive(Debug, Args)]
pub(crate) struct RedisTls {
    /// Trust a Redis with a certificate of this CA, in PEM. By default, the CAs of the system are trusted.
    #[arg(long = "redis-ca", id = "redis_ca", value_name = "PATH")]
    ca: Option<PathBuf>,
    /// Present this client certificate to Redis, in PEM.
    #[arg(long = "redis-cert", value_name = "PATH", requires = "key")]
    cert: Option<PathBuf>,
    /// The private key of the client certificate, in PEM.
    #[arg(long = "redis-key", value_name = "PATH", requires = "cert")]
    key: Option<PathBuf>,
}

pub(crate) struct Server {
    /// The URL without the password, for messages.
    pub(crate) name: String,
    addr: SeedAddr,
    /// The arguments of `AUTH`.
    pub(crate) login: Vec<Vec<u8>>,
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

pub(crate) trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

pub(crate) struct Connection {
    pub(crate) input: Input<Box<dyn Stream>>,
    socket: TcpStream,
    unsent: Vec<u8>,
    /// Whether the server has `PEXPIRETIME`, once that is known.
    has_expiry_times: Option<bool>,
}

/// A reply from Redis. Integers are represented as text.
pub(crate) enum Reply {
    Text(Vec<u8>),
    Error(String),
    Nothing,
    List(Vec<Self>),
}

/// The fields of an `INFO` reply, by name.
pub(crate) struct Info(pub(crate) BTreeMap<String, String>);

/// A key, as Redis has dumped it.
pub(crate) struct Dump {
    pub(crate) key: FileKey,
    /// `None` if the key does not exist.
    pub(crate) payload: Option<Vec<u8>>,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Connection(error.to_string())
    }
}

impl Server {
    pub(crate) fn parse(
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

    pub(crate) fn connect(&self) -> TransferResult<Connection> {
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
    /// Enqueues a command, given as space-separated `words` and `more` arguments.
    pub(crate) fn queue(&mut self, words: &str, more: &[&[u8]]) {
        let all = || words.split(' ').map(str::as_bytes).chain(more.iter().copied());
        self.unsent.extend(format!("*{}\r\n", all().count()).bytes());
        for argument in all() {
            self.unsent.extend(
                [format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat(),
            );
        }
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.input.source.write_all(&std::mem::take(&mut self.unsent))?;
        self.input.source.flush()
    }

    pub(crate) fn call(&mut self, words: &str) -> TransferResult<Reply> {
        self.queue(words, &[]);
        self.read()
    }

    /// Whether input arrives within this timeout.
    pub(crate) fn has_input(&mut self, timeout: Duration) -> TransferResult<bool> {
        if !self.input.buffered().is_empty() {
            return Ok(true);
        }
        self.socket.set_read_timeout(Some(timeout))?;
        let filled = self.input.fill(1);
        self.socket.set_read_timeout(Some(SILENCE))?;
        match filled {
            Err(ReadError::Io(_, error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            filled => Ok(filled.map(|()| true)?),
        }
    }

    /// Reads the next non-empty line. Redis sends empty lines while it prepares a snapshot.
    pub(crate) fn read_line(&mut self) -> TransferResult<String> {
        self.flush()?;
        loop {
            if let line @ [_, ..] = read_line(&mut self.input)? {
                return Ok(String::from_utf8_lossy(line).replace(char::is_control, "?"));
            }
        }
    }

    /// Reads the next reply. A transient error, such as `LOADING`, counts as a broken connection.
    pub(crate) fn read(&mut self) -> TransferResult<Reply> {
        self.read_nested(0)
    }

    fn read_nested(&mut self, depth: usize) -> TransferResult<Reply> {
        let line = self.read_line()?;
        Ok(match Header::parse(line.as_bytes()) {
            Header::Error(text) => {
                let text = String::from_utf8_lossy(text).into_owned();
                if TRANSIENT_ERRORS.iter().any(|it| text.starts_with(it)) {
                    return Err(Failure::Connection(text));
                }
                Reply::Error(text)
            }
            Header::Simple(text) | Header::Integer(text) => Reply::Text(text.into()),
            Header::Nil => Reply::Nothing,
            Header::Bulk(len) => Reply::Text(read_string(&mut self.input, len)?),
            Header::Array(len) if depth < MAX_DEPTH => Reply::List(
                (0..len).map(|_| self.read_nested(depth + 1)).collect::<TransferResult<_>>()?,
            ),
            _ => return Err(self.input.invalid("no reply of Redis").into()),
        })
    }

    pub(crate) fn info(&mut self, section: &str) -> TransferResult<Info> {
        self.call(&format!("INFO {section}"))?.info()
    }

    /// The names on the next page of a scan. The cursor is `None` after the last one.
    pub(crate) fn scan(&mut self, cursor: &mut Option<String>) -> TransferResult<Vec<Vec<u8>>> {
        let mut page =
            self.call(&format!("SCAN {} COUNT 200", cursor.take().unwrap_or_default()))?.list()?;
        *cursor = Some(page.next().unwrap_or(Reply::Nothing).string()?).filter(|it| it != "0");
        page.next().unwrap_or(Reply::Nothing).list()?.map(Reply::bytes).collect()
    }

    /// Detects whether Redis has `PEXPIRETIME`. Must be called before [`queue_dump`](Self::queue_dump), when no reply
    /// is pending.
    pub(crate) fn prepare_dumps(&mut self) -> TransferResult {
        if self.has_expiry_times.is_none() {
            self.has_expiry_times = Some(self.call("PEXPIRETIME none")?.number().is_some());
        }
        Ok(())
    }

    pub(crate) fn queue_dump(&mut self, name: &[u8]) {
        self.queue(
            if self.has_expiry_times == Some(true) { "PEXPIRETIME" } else { "PTTL" },
            &[name],
        );
        self.queue("DUMP", &[name]);
    }

    /// The two replies to [`queue_dump`](Self::queue_dump).
    pub(crate) fn read_dump(&mut self, db: u64, name: Vec<u8>) -> TransferResult<Dump> {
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
            Reply::Nothing => Ok(Dump { key, payload: None }),
            payload => Ok(Dump { key, payload: Some(payload.bytes()?).filter(|_| ms != Some(-2)) }),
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

    pub(crate) fn bytes(self) -> TransferResult<Vec<u8>> {
        if let Self::Text(text) = self { Ok(text) } else { Err(self.unexpected()) }
    }

    pub(crate) fn string(self) -> TransferResult<String> {
        Ok(String::from_utf8_lossy(&self.bytes()?).into_owned())
    }

    pub(crate) fn number(self) -> Option<i64> {
        parse_number(&self.bytes().ok()?)
    }

    pub(crate) fn list(self) -> TransferResult<std::vec::IntoIter<Self>> {
        if let Self::List(all) = self { Ok(all.into_iter()) } else { Err(self.unexpected()) }
    }

    pub(crate) fn info(self) -> TransferResult<Info> {
        let field = |line: &str| {
            line.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        Ok(Info(self.string()?.lines().filter_map(field).collect()))
    }
}

impl Info {
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(crate) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// For lines such as `db0:keys=3,expires=1` with this prefix: the rest of the name, and the first number.
    pub(crate) fn counts(&self, prefix: &str) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().filter_map(move |(name, value)| {
            Some((name.strip_prefix(prefix)?, value.split(['=', ',']).nth(1)?.parse().ok()?))
        })
    }

    /// The databases that have keys, and how many.
    pub(crate) fn databases(&self) -> Vec<(u64, u64)> {
        self.counts("db").filter_map(|(db, keys)| Some((db.parse().ok()?, keys))).collect()
    }
}
