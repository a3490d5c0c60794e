//! `EVAL`, `EVALSHA` and `SCRIPT`.

use crate::execution::context::{CommandResult, Context, is};
use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::CommandError;
use crate::protocol::texts::{SCRIPT_LOADED, SCRIPTS_FLUSHED, encode_texts};
use crate::scripts::calls::ScriptCall;
use crate::scripts::engine::sha1;
use crate::table::subcommands::{push_help, wrong_options};

/// `EVAL`, `EVALSHA`, `EVAL_RO` and `EVALSHA_RO`.
pub(crate) fn eval(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let name = args[0].to_ascii_lowercase();
    let count = parse_integer(args[2]).ok_or(CommandError::NOT_AN_INTEGER)?;
    let (keys, arguments) = args[3..].split_at(key_count(count, &args[3..])?);
    let (sha, source) = if name.starts_with(b"evalsha") {
        (String::from_utf8_lossy(args[1]).to_lowercase(), None)
    } else {
        (sha1(args[1]), Some(args[1]))
    };
    let is_read_only = name.ends_with(b"_ro");
    let server = ctx.server;
    server.scripts.run(
        ctx,
        &ScriptCall { name: &sha, is_function: false, keys, arguments, is_read_only },
        source,
    )
}

/// Validates the `numkeys` argument against the arguments that follow it.
pub(crate) fn key_count(count: i64, arguments: &[&[u8]]) -> Result<usize, CommandError> {
    match usize::try_from(count) {
        Ok(count) if count <= arguments.len() => Ok(count),
        Ok(_) => Err(CommandError::new("ERR Number of keys can't be greater than number of args")),
        Err(_) => Err(CommandError::new("ERR Number of keys can't be negative")),
    }
}

pub(crate) fn script(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let scripts = &ctx.server.scripts;
    match (args[1].to_ascii_uppercase().as_slice(), &args[2..]) {
        (b"LOAD", [source]) => {
            ctx.reply.bulk(scripts.load(source)?);
            ctx.data.publish(encode_texts(&[SCRIPT_LOADED, source]));
        }
        (b"EXISTS", hashes @ [_, ..]) => {
            ctx.reply.array(hashes.len());
            for hash in hashes {
                ctx.reply.boolean(scripts.knows(&String::from_utf8_lossy(hash).to_lowercase()));
            }
        }
        (b"FLUSH", mode @ ([] | [_]))
            if mode.iter().all(|it| is(it, "SYNC") || is(it, "ASYNC")) =>
        {
            scripts.flush();
            ctx.data.publish(encode_texts(&[SCRIPTS_FLUSHED]));
            ctx.reply.ok();
        }
        (b"FLUSH", _) => {
            return Err(CommandError::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        (b"KILL", []) => {
            return Err(CommandError::new("NOTBUSY No scripts in execution right now."));
        }
        (b"HELP", []) => push_help(&mut ctx.reply, "script"),
        _ => return Err(wrong_options("script", args[1])),
    }
    Ok(())
}
