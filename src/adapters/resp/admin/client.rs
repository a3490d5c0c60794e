//! `CLIENT`: names, lists and closes connections, across all nodes.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::execution::context::{CommandResult, integer, is, refused};
use crate::protocol::reply::{CommandError, Reply};
use crate::protocol::texts::encode_texts;
use crate::server::clients::{ClientInfo, Clients, Unblock};
use crate::server::services::Services;
use crate::table::subcommands::unknown_subcommand;

/// The first string of a request to other nodes about their clients. The arguments of `CLIENT` follow.
pub(crate) const CLIENT: &[u8] = b"client";

/// The longest name of a client or its library, in bytes.
const MAX_CLIENT_TEXT_BYTES: usize = 1_024;

/// Implements `CLIENT`, except for the subcommands that change the state of the `Session`.
pub(crate) async fn client(
    services: &Services,
    info: &ClientInfo,
    args: &[&[u8]],
    reply: &mut Reply,
) -> CommandResult {
    match (args[1].to_ascii_uppercase().as_slice(), &args[2..]) {
        (b"ID", []) => reply.integer(info.id.cast_signed()),
        (b"GETNAME", []) => {
            let name = info.texts.lock().name.clone();
            reply.optional((!name.is_empty()).then_some(name));
        }
        (b"SETNAME", [name]) => {
            info.texts.lock().name = client_text(name, "Client names")?;
            reply.ok();
        }
        (b"SETINFO", [option, value]) => {
            let mut texts = info.texts.lock();
            if is(option, "LIB-NAME") {
                texts.library = client_text(value, "lib-name")?;
            } else if is(option, "LIB-VER") {
                texts.library_version = client_text(value, "lib-ver")?;
            } else {
                let option = String::from_utf8_lossy(option);
                return Err(format!("ERR Unrecognized option '{option}'").into());
            }
            drop(texts);
            reply.ok();
        }
        (b"INFO", []) => reply.verbatim(&(info.line() + "\n")),
        (b"KILL", []) => return Err(unknown_subcommand("client", args[1])),
        (name @ (b"LIST" | b"KILL" | b"UNBLOCK"), options) => {
            let Services { api, shared, .. } = services;
            let mut lines = select_clients(&shared.clients, &args[1..], Some(info.id))?;
            for answer in api.ask_all(encode_texts(&[&[CLIENT], &args[1..]].concat())).await {
                lines += &String::from_utf8_lossy(&answer);
            }
            match (name, options.len(), lines.lines().count()) {
                (b"LIST", ..) => reply.verbatim(&lines),
                (b"KILL", 1, 0) => return Err(CommandError::new("ERR No such client")),
                (b"KILL", 1, _) => reply.ok(),
                (.., count) => reply.count(count),
            }
        }
        (b"NO-EVICT" | b"NO-TOUCH", [mode]) if is(mode, "ON") || is(mode, "OFF") => {
            reply.ok();
        }
        (b"NO-EVICT" | b"NO-TOUCH", [_]) => return Err(CommandError::SYNTAX),
        (b"PAUSE" | b"UNPAUSE", _) => {
            return Err(refused(
                "client|pause",
                "lally failover moves the primary without a pause",
            ));
        }
        _ => return Err(unknown_subcommand("client", args[1])),
    }
    Ok(())
}

/// Fails if `name` is not a known client type.
fn check_type(name: &[u8]) -> Result<&[u8], CommandError> {
    let is_known =
        ["normal", "pubsub", "master", "replica", "slave"].iter().any(|known| is(name, known));
    is_known.then_some(name).ok_or_else(|| {
        format!("ERR Unknown client type '{}'", String::from_utf8_lossy(name)).into()
    })
}

/// Selects the clients that a `CLIENT` subcommand applies to.
#[derive(Default)]
struct Filter<'a> {
    ids: Option<BTreeSet<i64>>,
    addr: Option<&'a [u8]>,
    local_addr: Option<&'a [u8]>,
    /// The minimum age of the connection, in seconds.
    min_age: u64,
    kind: Option<&'a [u8]>,
    user: Option<&'a [u8]>,
    skipped: Option<u64>,
}

/// Executes `CLIENT LIST`, `KILL` or `UNBLOCK` on the clients of this node. Returns a line for each matching
/// client. `me` is the calling client, if it is on this node.
pub(crate) fn select_clients(
    clients: &Clients,
    args: &[&[u8]],
    me: Option<u64>,
) -> Result<String, CommandError> {
    let Some((name, options)) = args.split_first() else { return Err(CommandError::SYNTAX) };
    let (mut filter, mut unblock) = (Filter::default(), None);
    let ids =
        |given: &[&[u8]]| given.iter().map(|id| integer(id)).collect::<Result<_, _>>().map(Some);
    match (name.to_ascii_uppercase().as_slice(), options) {
        (b"LIST", []) => {}
        (b"LIST", [word, kind]) if is(word, "TYPE") => filter.kind = Some(check_type(kind)?),
        (b"LIST", [word, given @ ..]) if is(word, "ID") && !given.is_empty() => {
            filter.ids = ids(given)?;
        }
        (b"UNBLOCK", [id, mode @ ..]) => {
            unblock = Some(match mode {
                [] => Unblock::Timeout,
                [word] if is(word, "TIMEOUT") => Unblock::Timeout,
                [word] if is(word, "ERROR") => Unblock::Error,
                _ => return Err(CommandError::SYNTAX),
            });
            filter.ids = ids(&[id])?;
        }
        (b"KILL", [addr]) => filter.addr = Some(addr),
        (b"KILL", [_, ..]) => {
            filter.skipped = me;
            for pair in options.chunks(2) {
                let [option, value] = pair else { return Err(CommandError::SYNTAX) };
                match option.to_ascii_uppercase().as_slice() {
                    b"ID" => {
                        let id = integer(value).ok().filter(|id| *id > 0);
                        let wrong = CommandError::new("ERR client-id should be greater than 0");
                        filter.ids = Some([id.ok_or(wrong)?].into());
                    }
                    b"MAXAGE" => {
                        let age = u64::try_from(integer(value)?).ok().filter(|age| *age > 0);
                        let wrong = CommandError::new("ERR maxage should be greater than 0");
                        filter.min_age = age.ok_or(wrong)?;
                    }
                    b"LADDR" => filter.local_addr = Some(value),
                    b"ADDR" => filter.addr = Some(value),
                    b"SKIPME" if is(value, "yes") => filter.skipped = me,
                    b"SKIPME" if is(value, "no") => filter.skipped = None,
                    b"TYPE" => filter.kind = Some(check_type(value)?),
                    b"USER" => filter.user = Some(value),
                    _ => return Err(CommandError::SYNTAX),
                }
            }
        }
        _ => return Err(CommandError::SYNTAX),
    }
    let is_wanted = |client: &Arc<ClientInfo>| {
        filter.ids.as_ref().is_none_or(|ids| ids.contains(&client.id.cast_signed()))
            && filter.addr.is_none_or(|addr| client.addr.as_bytes() == addr)
            && filter.local_addr.is_none_or(|addr| client.local_addr.as_bytes() == addr)
            && client.since.elapsed().as_secs() >= filter.min_age
            && filter.kind.is_none_or(|kind| client.has_type(kind))
            && filter.user.is_none_or(|user| client.is_user(user))
            && filter.skipped != Some(client.id)
            && (unblock.is_none() || client.is_blocked.load(Ordering::Relaxed))
    };
    let mut lines = String::new();
    for client in clients.all().into_iter().filter(is_wanted) {
        lines += &(client.line() + "\n");
        if let Some(mode) = unblock {
            client.unblock(mode);
        } else if is(name, "KILL") {
            client.kill.cancel();
            clients.disconnect(client.id);
        }
    }
    Ok(lines)
}

/// Validates a client name, library name or library version.
pub(crate) fn client_text(text: &[u8], what: &str) -> Result<String, CommandError> {
    if text.len() > MAX_CLIENT_TEXT_BYTES {
        return Err(format!("ERR {what} can have at most {MAX_CLIENT_TEXT_BYTES} bytes").into());
    }
    let is_visible = text.iter().all(u8::is_ascii_graphic);
    let text = std::str::from_utf8(text).ok().filter(|_| is_visible);
    let wrong = || format!("ERR {what} cannot contain spaces, newlines or special characters.");
    text.map(ToOwned::to_owned).ok_or_else(|| wrong().into())
}
