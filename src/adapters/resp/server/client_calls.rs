//! `CLIENT`: names, lists and ends connections, those of all nodes.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::adapters::resp::commands::context::{integer, is, refused};
use crate::adapters::resp::commands::subcommands::unknown_subcommand;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::protocol::texts::encode_texts;

use super::clients::{ClientInfo, Clients};
use super::session::{ReplyMode, Services, Session};
use super::session_calls::client_text;

/// The first text of a question to other nodes about their clients. The arguments of `CLIENT` follow.
pub(super) const CLIENT: &[u8] = b"client";

type Done = Result<(), CommandError>;

impl Session {
    pub(super) async fn client_call(&mut self, a: &[&[u8]]) -> Done {
        match (a[1].to_ascii_uppercase().as_slice(), &a[2..]) {
            (b"ID", []) => self.reply.integer(self.info.id.cast_signed()),
            (b"GETNAME", []) => {
                let name = self.info.texts.lock().name.clone();
                self.reply.optional((!name.is_empty()).then_some(name));
            }
            (b"SETNAME", [name]) => {
                self.info.texts.lock().name = client_text(name, "Client names")?;
                self.reply.ok();
            }
            (b"SETINFO", [option, value]) => {
                let mut texts = self.info.texts.lock();
                if is(option, "LIB-NAME") {
                    texts.library = client_text(value, "lib-name")?;
                } else if is(option, "LIB-VER") {
                    texts.library_version = client_text(value, "lib-ver")?;
                } else {
                    let option = String::from_utf8_lossy(option);
                    return Err(format!("ERR Unrecognized option '{option}'").into());
                }
                drop(texts);
                self.reply.ok();
            }
            (b"INFO", []) => self.reply.verbatim(&(self.info.line() + "\n")),
            (b"KILL", []) => return Err(unknown_subcommand("client", a[1])),
            (name @ (b"LIST" | b"KILL" | b"UNBLOCK"), options) => {
                let Services { api, shared, .. } = &*self.services;
                let mut lines = shared.clients.select(&a[1..], Some(self.info.id))?;
                for answer in api.ask_all(encode_texts(&[&[CLIENT], &a[1..]].concat())).await {
                    lines += &String::from_utf8_lossy(&answer);
                }
                match (name, options.len(), lines.lines().count()) {
                    (b"LIST", ..) => self.reply.verbatim(&lines),
                    (b"KILL", 1, 0) => return Err(CommandError::new("ERR No such client")),
                    (b"KILL", 1, _) => self.reply.ok(),
                    (.., count) => self.reply.count(count),
                }
            }
            (b"REPLY", [mode]) => {
                if is(mode, "ON") {
                    self.reply_mode = ReplyMode::On;
                    self.reply.ok();
                } else if is(mode, "OFF") {
                    self.reply_mode = ReplyMode::Off;
                } else if is(mode, "SKIP") {
                    self.reply_mode = ReplyMode::SkipNext;
                } else {
                    return Err(CommandError::SYNTAX);
                }
            }
            (b"NO-EVICT" | b"NO-TOUCH", [mode]) if is(mode, "ON") || is(mode, "OFF") => {
                self.reply.ok();
            }
            (b"NO-EVICT" | b"NO-TOUCH", [_]) => return Err(CommandError::SYNTAX),
            (b"PAUSE" | b"UNPAUSE", _) => {
                return Err(refused(
                    "client|pause",
                    "lally failover moves the home node without a pause",
                ));
            }
            (b"GETREDIR", []) => self.reply.integer(self.redirect()),
            (b"TRACKING", [switch, options @ ..]) => self.set_tracking(switch, options).await?,
            (b"CACHING", [choice]) => self.set_caching(choice)?,
            (b"TRACKINGINFO", []) => self.tracking_info(),
            _ => return Err(unknown_subcommand("client", a[1])),
        }
        Ok(())
    }
}

/// Fails if there is no such type of clients.
fn check_type(name: &[u8]) -> Result<&[u8], CommandError> {
    let is_known =
        ["normal", "pubsub", "master", "replica", "slave"].iter().any(|known| is(name, known));
    is_known.then_some(name).ok_or_else(|| {
        format!("ERR Unknown client type '{}'", String::from_utf8_lossy(name)).into()
    })
}

/// Which clients a command is about.
#[derive(Default)]
struct Filter<'a> {
    ids: Option<BTreeSet<i64>>,
    addr: Option<&'a [u8]>,
    local_addr: Option<&'a [u8]>,
    /// In seconds.
    min_age: u64,
    kind: Option<&'a [u8]>,
    user: Option<&'a [u8]>,
    skipped: Option<u64>,
}

impl Clients {
    /// Does the part of this node in `CLIENT LIST`, `KILL` or `UNBLOCK`. Returns a line for each client that it concerns. `me` is
    /// the client that asks, if it is on this node.
    pub(super) fn select(&self, a: &[&[u8]], me: Option<u64>) -> Result<String, CommandError> {
        let Some((name, options)) = a.split_first() else { return Err(CommandError::SYNTAX) };
        let (mut filter, mut unblocked_by) = (Filter::default(), None);
        let ids = |given: &[&[u8]]| {
            given.iter().map(|id| integer(id)).collect::<Result<_, _>>().map(Some)
        };
        match (name.to_ascii_uppercase().as_slice(), options) {
            (b"LIST", []) => {}
            (b"LIST", [word, kind]) if is(word, "TYPE") => filter.kind = Some(check_type(kind)?),
            (b"LIST", [word, given @ ..]) if is(word, "ID") && !given.is_empty() => {
                filter.ids = ids(given)?;
            }
            (b"UNBLOCK", [id, mode @ ..]) => {
                unblocked_by = Some(match mode {
                    [] => 1,
                    [word] if is(word, "TIMEOUT") => 1,
                    [word] if is(word, "ERROR") => 2,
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
                && (unblocked_by.is_none() || client.is_blocked.load(Ordering::Relaxed))
        };
        let mut lines = String::new();
        for client in self.all().into_iter().filter(is_wanted) {
            lines += &(client.line() + "\n");
            if let Some(how) = unblocked_by {
                client.unblocked_by.store(how, Ordering::Relaxed);
                client.unblock.notify_one();
            } else if is(name, "KILL") {
                client.kill.cancel();
                self.disconnect(client.id);
            }
        }
        Ok(lines)
    }
}
