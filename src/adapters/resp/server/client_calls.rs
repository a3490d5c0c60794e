//! `CLIENT`: names, lists and ends connections.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::adapters::resp::commands::context::{integer, is};
use crate::adapters::resp::protocol::reply::CommandError;

use super::clients::ClientInfo;
use super::session::{ReplyMode, Session};
use super::session_calls::{client_text, unknown_subcommand};

type Done = Result<(), CommandError>;

impl Session {
    pub(super) fn client_call(&mut self, a: &[&[u8]]) -> Done {
        let clients = &self.services.shared.clients;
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
            (b"LIST", options) => {
                let (mut ids, mut kind) = (None, None);
                match options {
                    [] => {}
                    [word, name] if is(word, "TYPE") => kind = Some(self.check_type(name)?),
                    [word, given @ ..] if is(word, "ID") && !given.is_empty() => {
                        let given = given.iter().map(|id| integer(id));
                        ids = Some(given.collect::<Result<BTreeSet<_>, _>>()?);
                    }
                    _ => return Err(CommandError::SYNTAX),
                }
                let lines = clients.all().into_iter().filter(|client| {
                    ids.as_ref().is_none_or(|ids| ids.contains(&client.id.cast_signed()))
                        && kind.is_none_or(|kind| client.has_type(kind) == Some(true))
                });
                let text: String = lines.map(|client| client.line() + "\n").collect();
                self.reply.verbatim(&text);
            }
            (b"KILL", options) => self.kill(options)?,
            (b"UNBLOCK", [id, mode @ ..]) => {
                let how = match mode {
                    [] => 1,
                    [word] if is(word, "TIMEOUT") => 1,
                    [word] if is(word, "ERROR") => 2,
                    _ => return Err(CommandError::SYNTAX),
                };
                let client = clients.get(integer(id)?.cast_unsigned());
                let client = client.filter(|client| client.is_blocked.load(Ordering::Relaxed));
                if let Some(client) = &client {
                    client.unblocked_by.store(how, Ordering::Relaxed);
                    client.unblock.notify_one();
                }
                self.reply.boolean(client.is_some());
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
            (b"GETREDIR", []) => self.reply.integer(-1),
            (b"TRACKING" | b"CACHING" | b"TRACKINGINFO", _) => {
                return Err(CommandError::new(
                    "ERR CLIENT TRACKING is not supported; see docs/redis.md",
                ));
            }
            _ => return Err(unknown_subcommand("client", a[1])),
        }
        Ok(())
    }

    /// Fails if there is no such type of clients.
    fn check_type<'a>(&self, name: &'a [u8]) -> Result<&'a [u8], CommandError> {
        let unknown = || format!("ERR Unknown client type '{}'", String::from_utf8_lossy(name));
        self.info.has_type(name).map(|_| name).ok_or_else(|| unknown().into())
    }

    fn kill(&mut self, options: &[&[u8]]) -> Done {
        let (mut addr, mut id, mut skips_me) = (None, None, true);
        let (mut kind, mut user) = (None, None);
        match options {
            [old] => (addr, skips_me) = (Some(String::from_utf8_lossy(old).into_owned()), false),
            _ => {
                for pair in options.chunks(2) {
                    let [option, value] = pair else { return Err(CommandError::SYNTAX) };
                    if is(option, "ID") {
                        id = Some(integer(value)?);
                    } else if is(option, "ADDR") {
                        addr = Some(String::from_utf8_lossy(value).into_owned());
                    } else if is(option, "SKIPME") {
                        skips_me = is(value, "yes");
                    } else if is(option, "TYPE") {
                        kind = Some(self.check_type(value)?);
                    } else if is(option, "USER") {
                        user = Some(*value);
                    } else {
                        return Err(CommandError::SYNTAX);
                    }
                }
            }
        }
        let all = self.services.shared.clients.all();
        let is_wanted = |client: &&Arc<ClientInfo>| {
            id.is_none_or(|id| client.id.cast_signed() == id)
                && addr.as_ref().is_none_or(|addr| client.addr.to_string() == *addr)
                && kind.is_none_or(|kind| client.has_type(kind) == Some(true))
                && user.is_none_or(|user| client.texts.lock().user().as_bytes() == user)
                && !(skips_me && client.id == self.info.id)
        };
        let wanted: Vec<_> = all.iter().filter(is_wanted).collect();
        for client in &wanted {
            client.kill.cancel();
        }
        if options.len() > 1 {
            self.reply.count(wanted.len());
        } else if wanted.is_empty() {
            return Err(CommandError::new("ERR No such client"));
        } else {
            self.reply.ok();
        }
        Ok(())
    }
}
