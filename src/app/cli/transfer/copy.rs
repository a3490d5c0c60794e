//! Copies a running Redis: as a replica, or by `SCAN` and `DUMP`.

use crate::adapters::transfer::rdb::reader::{FileReader, Item, Payload};

use super::source::{Connection, Dump, Reply, Server};
use super::target::{Done, Failure, Target};

/// A place in the writes of a Redis: its replication id, and the number of bytes.
#[derive(Debug, Clone, Default)]
pub(super) struct Position {
    pub(super) id: String,
    pub(super) offset: u64,
}

/// The reply to `PSYNC`.
pub(super) enum Start {
    /// A snapshot of this position follows.
    Snapshot(Position),
    /// The writes follow, perhaps under a new id.
    Resumed(Option<String>),
    Refused(String),
}

pub(super) fn copy_once(server: &Server, target: &mut Target, by_scan: bool) -> Done {
    // Before Redis is made to fork.
    target.ensure(None)?;
    if by_scan {
        return copy_by_scan(server, target);
    }
    let mut link = server.connect()?;
    // Then Redis does not keep its writes for this connection. But with TLS, the end of such a snapshot from Redis 8.8
    // cannot be decrypted.
    if server.tls.is_none() {
        link.call("REPLCONF rdb-only 1")?;
    }
    if let Start::Refused(error) = start(&mut link, target, None)? {
        return copy_instead(server, target, &error);
    }
    copy_snapshot(&mut link, target, false).map(drop)
}

/// Asks for the writes after a position, as a replica does.
pub(super) fn start(
    link: &mut Connection,
    target: &Target,
    from: Option<&Position>,
) -> Done<Start> {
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

/// Returns the database of the next command. A follower also needs the keys that have expired, since a later command may extend them.
pub(super) fn copy_snapshot(
    link: &mut Connection,
    target: &mut Target,
    is_follower: bool,
) -> Done<u64> {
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
pub(super) fn copy_instead(server: &Server, target: &mut Target, error: &str) -> Done {
    target.say(format!("PSYNC is not allowed, so the import cannot follow this Redis, and copies by SCAN and DUMP ({error})"));
    copy_by_scan(server, target)
}

fn copy_by_scan(server: &Server, target: &mut Target) -> Done {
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

/// A payload that cannot be read leaves only its key out.
pub(super) fn import_dump((key, payload): &Dump, target: &mut Target) -> Done {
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
