//! `LCS`: the longest common subsequence of two strings.

use lally_domain::types::subsequence::{Match, longest_common};

use crate::execution::context::{CommandResult, Context, integer};
use crate::protocol::reply::CommandError;

pub(crate) fn lcs(ctx: &mut Context<'_>, args: &[&[u8]]) -> CommandResult {
    let mut read = |name| {
        ctx.read_string(&ctx.key(name)?, |_, value| value.unwrap_or_default().to_vec())
            .map_err(|_| CommandError::new("ERR The specified keys must contain string values"))
    };
    let (first, second) = (read(args[1])?, read(args[2])?);
    let (mut wants_len, mut wants_places, mut with_lengths, mut min_len) = (false, false, false, 0);
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"LEN" => wants_len = true,
            b"IDX" => wants_places = true,
            b"WITHMATCHLEN" => with_lengths = true,
            b"MINMATCHLEN" => {
                let number = integer(options.next().ok_or(CommandError::SYNTAX)?)?;
                min_len = usize::try_from(number).unwrap_or(0);
            }
            _ => return Err(CommandError::SYNTAX),
        }
    }
    if wants_len && wants_places {
        return Err(CommandError::new(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    let mut matches = longest_common(&first, &second).ok_or(CommandError::new(
        "ERR Insufficient memory, transient memory for LCS exceeds 32 MiB; compare shorter strings",
    ))?;
    let pieces = matches.iter().rev().map(|it| &first[it.starts[0]..][..it.len]);
    let common = pieces.collect::<Vec<_>>().concat();
    if wants_places {
        matches.retain(|it| it.len >= min_len);
        ctx.reply.map(2);
        ctx.reply.bulk("matches");
        ctx.reply.array(matches.len());
        for Match { starts, len } in matches {
            ctx.reply.array(2 + usize::from(with_lengths));
            for start in starts {
                ctx.reply.array(2);
                ctx.reply.count(start);
                ctx.reply.count(start + len - 1);
            }
            if with_lengths {
                ctx.reply.count(len);
            }
        }
        ctx.reply.bulk("len");
    }
    if wants_places || wants_len {
        ctx.reply.count(common.len());
    } else {
        ctx.reply.bulk(common);
    }
    Ok(())
}
