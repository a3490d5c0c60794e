//! Copies a running Redis: as a replica, or by `SCAN` and `DUMP`.

use lally_formats::rdb::reader::{FileReader, Item, Payload};

use super::source::{Connection, Dump, Reply, Server};
use super::target::{Failure, Target, TransferResult};

/// A position in the replication stream of a Redis: its replication id and byte offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct Position {
    pub(crate) id: String,
    pub(crate) offset: u64,
}

/// The reply to `PSYNC`.
pub(crate) enum Start {
    /// A full resync: a snapshot at this position follows.
    Snapshot(Position),
    /// A partial resync: the missed writes follow, perhaps under a new replication id.
    Resumed(Option<String>),
    Refused(String),
}

pub(crate) fn copy_once(server: &Server, target: &mut Target, by_scan: bool) -> TransferResult {
    // Check the cluster before making Redis fork.
    target.ensure(None)?;
    if by_scan {
        return copy_by_scan(server, target);
    }
    let mut link = server.connect()?;
    // With `rdb-only`, Redis does not buffer its writes for this connection. But with TLS, the end of such a
    // snapshot from Redis 8.8 cannot be decrypted.
    if server.tls.is_none() {
        link.call("REPLCONF rdb-only 1")?;
    }
    if let Start::Refused(error) = start(&mut link, target, None)? {
        return copy_instead(server, target, &error);
    }
    copy_snapshot(&mut link, target, false).map(drop)
}

/// Sends `PSYNC` to request the writes after a position, as a replica does.
pub(crate) fn start(
    link: &mut Connection,
    target: &Target,
    from: Option<&Position>,
) -> TransferResult<Start> {
    link.call("REPLCONF capa eof capa psync2")?;
    // Valkey sends its newer types only to a replica of a newer version.
    link.call("REPLCONF version 9.1.0")?;
    if from.is_none() {
        target.say("asking Redis for a snapshot");
    }
    let reply =
        match link
            .call(&from.map_or("PSYNC ? -1".to_owned(), |it| {
                format!("PSYNC {} {}", it.id, it.offset + 1)
            }))? {
            Reply::Error(error) => return Ok(Start::Refused(error)),
            reply => reply.string()?,
        };
    let mut words = reply.split(' ');
    Ok(match (words.next(), words.next().map(str::to_owned), words.next().map(str::parse)) {
        (Some("FULLRESYNC"), Some(id), Some(Ok(offset))) => {
            Start::Snapshot(Position { id, offset })
        }
        (Some("CONTINUE"), id, _) if from.is_some() => Start::Resumed(id),
        _ => Start::Refused(reply),
    })
}

/// Imports the snapshot that Redis sends. Returns the database of the next command. A follower also imports
/// expired keys, since a later command may extend their expiry.
pub(crate) fn copy_snapshot(
    link: &mut Connection,
    target: &mut Target,
    is_follower: bool,
) -> TransferResult<u64> {
    let (head, input) = (link.read_line()?, &mut link.input);
    if !head.starts_with('$') {
        return Err(Failure::Connection(format!("no snapshot: {head}")));
    }
    let mut file = FileReader::open(input)?;
    while let Some(item) = file.next(input)? {
        match item {
            Item::Library(code) => target.load_library(&code)?,
            Item::Key(key) if !is_follower && target.skips(&key) => {}
            Item::Key(key) => target.import_key(&key, |sink| file.read_value(input, sink))?,
        }
        target.show_progress(|it| format!("{} keys copied", it.keys));
    }
    input.skip(head.strip_prefix("$EOF:").map_or(0, |mark| mark.len() as u64))?;
    target.finish().map(|()| file.selected)
}

/// Copies a server that has refused `PSYNC`.
pub(crate) fn copy_instead(server: &Server, target: &mut Target, error: &str) -> TransferResult {
    target.say(format!("PSYNC is not allowed, so the import cannot follow this Redis, and copies by SCAN and DUMP ({error})"));
    copy_by_scan(server, target)
}

fn copy_by_scan(server: &Server, target: &mut Target) -> TransferResult {
    let mut redis = server.connect()?;
    redis.prepare_dumps()?;
    match redis.call("FUNCTION DUMP")? {
        Reply::Text(payload) => target.load_libraries(&payload)?,
        _ if redis.info("memory")?.number("number_of_libraries") > 0 => {
            _ = target.leave_out("all libraries", "FUNCTION DUMP is not allowed");
        }
        _ => {}
    }
    let mut databases = redis.info("keyspace")?.databases();
    // Proxies show no databases, and refuse `SELECT`.
    databases.retain(|(db, _)| *db > 0);
    for db in [0].into_iter().chain(databases.into_iter().map(|(db, _)| db)) {
        if db > 0 {
            redis.call(&format!("SELECT {db}"))?.bytes()?;
        }
        let mut cursor = Some("0".to_owned());
        while cursor.is_some() {
            let names = redis.scan(&mut cursor)?;
            for name in &names {
                redis.queue_dump(name);
            }
            names
                .into_iter()
                .try_for_each(|name| import_dump(&redis.read_dump(db, name)?, target))?;
            target.show_progress(|it| format!("{} keys copied", it.keys));
        }
    }
    target.finish()?;
    target.say("writes to Redis during the copy may be missing");
    Ok(())
}

/// Imports one dumped key. If its payload is invalid, only that key is skipped.
pub(crate) fn import_dump(Dump { key, payload }: &Dump, target: &mut Target) -> TransferResult {
    let Some(payload) = payload else { return Ok(()) };
    target.import_key(key, |sink| {
        match Payload::open(payload, u64::MAX)
            .map_err(Failure::from)
            .and_then(|it| it.read_value(key.expires, sink))
        {
            Err(Failure::Read(error)) => Ok(Some(error.to_string())),
            read => read,
        }
    })
}
