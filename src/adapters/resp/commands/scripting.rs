//! `EVAL`, `EVALSHA` and `SCRIPT`.

use crate::adapters::resp::protocol::numbers::parse_integer;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::protocol::texts::{SCRIPT_LOADED, SCRIPTS_FLUSHED, encode_texts};
use crate::adapters::resp::scripts::calls::Call;
use crate::adapters::resp::scripts::engine::sha1;

use super::context::{Context, Done, is};
use super::subcommands::{push_help, wrong_options};

/// `EVAL`, `EVALSHA`, and those that only read.
pub(crate) fn eval(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let name = a[0].to_ascii_lowercase();
    let count = parse_integer(a[2]).ok_or(CommandError::NOT_AN_INTEGER)?;
    let (keys, arguments) = a[3..].split_at(key_count(count, &a[3..])?);
    let (sha, source) = if name.starts_with(b"evalsha") {
        (String::from_utf8_lossy(a[1]).to_lowercase(), None)
    } else {
        (sha1(a[1]), Some(a[1]))
    };
    let is_read_only = name.ends_with(b"_ro");
    let server = c.server;
    server.scripts.run(
        c,
        &Call { name: &sha, is_function: false, keys, arguments, is_read_only },
        source,
    )
}

/// Checks that so many of the arguments can be keys.
pub(super) fn key_count(count: i64, arguments: &[&[u8]]) -> Result<usize, CommandError> {
    match usize::try_from(count) {
        Ok(count) if count <= arguments.len() => Ok(count),
        Ok(_) => Err(CommandError::new("ERR Number of keys can't be greater than number of args")),
        Err(_) => Err(CommandError::new("ERR Number of keys can't be negative")),
    }
}

pub(crate) fn script(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let scripts = &c.server.scripts;
    match (a[1].to_ascii_uppercase().as_slice(), &a[2..]) {
        (b"LOAD", [source]) => {
            c.reply.bulk(scripts.load(source)?);
            c.data.publish(encode_texts(&[SCRIPT_LOADED, source]));
        }
        (b"EXISTS", hashes @ [_, ..]) => {
            c.reply.array(hashes.len());
            for hash in hashes {
                c.reply.boolean(scripts.knows(&String::from_utf8_lossy(hash).to_lowercase()));
            }
        }
        (b"FLUSH", mode @ ([] | [_]))
            if mode.iter().all(|it| is(it, "SYNC") || is(it, "ASYNC")) =>
        {
            scripts.flush();
            c.data.publish(encode_texts(&[SCRIPTS_FLUSHED]));
            c.reply.ok();
        }
        (b"FLUSH", _) => {
            return Err(CommandError::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        (b"KILL", []) => {
            return Err(CommandError::new("NOTBUSY No scripts in execution right now."));
        }
        (b"HELP", []) => push_help(&mut c.reply, "script"),
        _ => return Err(wrong_options("script", a[1])),
    }
    Ok(())
}
