//! Commands without data of their own, which transactions and scripts may call, too.

use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::server::messages::check_name;
use crate::adapters::resp::server::shared::{PUBLISH, encode_texts};

use super::command::SessionCall;
use super::context::{Context, Done};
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

/// The message leaves after the writes before it.
pub(crate) fn publish(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    check_name(a[1])?;
    c.reply.integer((c.server.subscribers.count(a[1]) + c.server.census.count(a[1])).cast_signed());
    c.data.publish(encode_texts(&[PUBLISH, a[1], a[2]]));
    Ok(())
}
