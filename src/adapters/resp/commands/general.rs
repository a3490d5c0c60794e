//! Commands without data of their own, which transactions and scripts may call, too.

use bytes::Bytes;

use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::protocol::texts::{PUBLISH, SPUBLISH, encode_texts};
use crate::adapters::resp::server::messages::{Kind, SWITCH_MASTER, check_name};

use super::command::SessionCall;
use super::context::{Context, Done, is};
use super::keys::database;

pub(crate) fn ping(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    match a.get(1..).unwrap_or_default() {
        [] => c.reply.simple("PONG"),
        [text] => c.reply.bulk(text),
        _ => return Err(CommandError::new("ERR wrong number of arguments for 'ping' command")),
    }
    Ok(())
}

pub(crate) fn echo(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    c.reply.bulk(a[1]);
    Ok(())
}

pub(crate) fn time(c: &mut Context<'_>, _: &[&[u8]]) -> Done {
    let micros = c.data.now().as_nanos() / 1_000;
    c.reply.strings(&[(micros / 1_000_000).to_string(), (micros % 1_000_000).to_string()]);
    Ok(())
}

/// Commands of a connection that also work in transactions and scripts.
pub(crate) fn run_session_call(c: &mut Context<'_>, call: SessionCall, a: &[&[u8]]) -> Done {
    match call {
        SessionCall::Select => select(c, a),
        // `EXEC` has checked the watched keys already, and forgets them.
        SessionCall::Unwatch => {
            c.reply.ok();
            Ok(())
        }
        // The program cannot wait for its own effects.
        SessionCall::Wait => {
            c.reply.integer(0);
            Ok(())
        }
        _ => {
            let name = String::from_utf8_lossy(a[0]);
            Err(format!("ERR '{name}' is not allowed in a transaction or a script").into())
        }
    }
}

fn select(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    c.db = database(a[1])?;
    c.reply.ok();
    Ok(())
}

/// `PUBLISH` and `SPUBLISH`. The message leaves after the writes before it.
pub(crate) fn publish(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    check_name(a[1])?;
    if a[1] == SWITCH_MASTER {
        // It would send other clients and their tokens to any address.
        return Err(CommandError::new("ERR only nodes publish to +switch-master"));
    }
    let (kind, first) =
        if is(a[0], "spublish") { (Kind::Shard, SPUBLISH) } else { (Kind::Channel, PUBLISH) };
    let topic = (kind, Bytes::copy_from_slice(a[1]));
    c.reply.integer(
        (c.server.subscribers.count(&topic) + c.server.census.count(&topic)).cast_signed(),
    );
    c.data.publish(encode_texts(&[first, a[1], a[2]]));
    Ok(())
}
