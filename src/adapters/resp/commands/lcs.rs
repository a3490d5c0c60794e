//! `LCS`: the longest common subsequence of two strings.

use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::data::subsequence::{Match, longest_common};

use super::context::{Context, Done, integer};

pub(crate) fn lcs(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let mut read = |name| {
        c.read_string(&c.key(name)?, |_, value| value.unwrap_or_default().to_vec())
            .map_err(|_| CommandError::new("ERR The specified keys must contain string values"))
    };
    let (first, second) = (read(a[1])?, read(a[2])?);
    let (mut wants_len, mut wants_places, mut with_lengths, mut min_len) = (false, false, false, 0);
    let mut options = a[3..].iter();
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
        c.reply.map(2);
        c.reply.bulk("matches");
        c.reply.array(matches.len());
        for Match { starts, len } in matches {
            c.reply.array(2 + usize::from(with_lengths));
            for start in starts {
                c.reply.array(2);
                c.reply.count(start);
                c.reply.count(start + len - 1);
            }
            if with_lengths {
                c.reply.count(len);
            }
        }
        c.reply.bulk("len");
    }
    if wants_places || wants_len {
        c.reply.count(common.len());
    } else {
        c.reply.bulk(common);
    }
    Ok(())
}
