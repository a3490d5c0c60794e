//! Commands without data of their own, which transactions and scripts may call, too.

use bytes::Bytes;

use crate::execution::context::{CommandResult, Context, is};
use crate::protocol::reply::CommandError;
use crate::protocol::texts::{PUBLISH, SPUBLISH, encode_texts};
use crate::pubsub::messages::{Kind, SWITCH_MASTER, check_name};
use crate::table::command::SessionCall;

use super::keys::database;

pub(crate) fn ping(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    match args.get(1..).unwrap_or_default() {
        [] => ctx.reply.simple("PONG"),
        [text] => ctx.reply.bulk(text),
        _ => return Err(CommandError::new("ERR wrong number of arguments for 'ping' command")),
    }
    Ok(())
}

pub(crate) fn echo(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    ctx.reply.bulk(args[1]);
    Ok(())
}

pub(crate) fn time(ctx: &mut Context<'_>, _: &[&[u8]]) -> CommandResult {
    let micros = ctx.data.now().as_nanos() / 1_000;
    ctx.reply.strings(&[(micros / 1_000_000).to_string(), (micros % 1_000_000).to_string()]);
    Ok(())
}

/// Commands of a connection that also work in transactions and scripts.
pub(crate) fn run_session_call(
    ctx: &mut Context<'_>,
    call: SessionCall,
    args: &[&[u8]],
) -> CommandResult {
    match call {
        SessionCall::Select => select(ctx, args),
        // `EXEC` has checked the watched keys already, and forgets them.
        SessionCall::Unwatch => {
            ctx.reply.ok();
            Ok(())
        }
        // The command batch cannot wait for its own effects.
        SessionCall::Wait => {
            ctx.reply.integer(0);
            Ok(())
        }
        _ => {
            let name = String::from_utf8_lossy(args[0]);
            Err(format!("ERR '{name}' is not allowed in a transaction or a script").into())
        }
    }
}

fn select(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    ctx.db = database(args[1])?;
    ctx.reply.ok();
    Ok(())
}

/// `PUBLISH` and `SPUBLISH`. The message leaves after the writes before it.
pub(crate) fn publish(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    check_name(args[1])?;
    if args[1] == SWITCH_MASTER {
        // It would send other clients and their tokens to any address.
        return Err(CommandError::new("ERR only nodes publish to +switch-master"));
    }
    let (kind, first) =
        if is(args[0], "spublish") { (Kind::Shard, SPUBLISH) } else { (Kind::Channel, PUBLISH) };
    let topic = (kind, Bytes::copy_from_slice(args[1]));
    ctx.reply.integer(
        (ctx.server.subscribers.count(&topic) + ctx.server.subscriber_counts.count(&topic))
            .cast_signed(),
    );
    ctx.data.publish(encode_texts(&[first, args[1], args[2]]));
    Ok(())
}
