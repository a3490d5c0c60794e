//! The longest common subsequence of two strings.
//!
//! The table of lengths takes one bit for each pair of bytes, and is filled 64 bits at a time: Crochemore, Iliopoulos, Pinzon and
//! Reid, "A fast and practical bit-vector algorithm for the longest common subsequence problem" (2001).

/// The size limit of the tables, in words: 32 MiB. Each word is computed once, so this also bounds the time.
const MAX_WORDS: usize = 4 << 20;

/// Adjacent bytes that both strings have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Match {
    /// Where the match begins in each string.
    pub starts: [usize; 2],
    /// The length of the match in bytes.
    pub len: usize,
}

/// The pieces of a longest common subsequence, the last one first. Of several, it is the one that Redis returns. `None` if the
/// strings are too long.
pub fn longest_common(first: &[u8], second: &[u8]) -> Option<Vec<Match>> {
    let mut matches: Vec<Match> = Vec::new();
    if first.is_empty() || second.is_empty() {
        return Some(matches);
    }
    let words = second.len().div_ceil(64);
    let table = table(first, second, words)?;
    let (mut row, mut column) = (first.len(), second.len());
    while row > 0 && column > 0 {
        let starts = [row - 1, column - 1];
        if first.get(row - 1) == second.get(column - 1) {
            let next = matches.pop_if(|next| next.starts == [row, column]);
            matches.push(Match { starts, len: 1 + next.map_or(0, |next| next.len) });
            [row, column] = starts;
        } else if table.get((row - 1) * words + (column - 1) / 64)? >> ((column - 1) % 64) & 1 == 1
        {
            column -= 1;
        } else {
            row -= 1;
        }
    }
    Some(matches)
}

/// Builds the table: a row of `words` words for each byte of `first`. A bit is set if that byte of `second` does
/// not make the subsequence longer.
fn table(first: &[u8], second: &[u8], words: usize) -> Option<Vec<u64>> {
    (first.len() + 256).checked_mul(words).filter(|all| *all <= MAX_WORDS)?;
    // Where `second` has each of the 256 bytes.
    let mut places = vec![0_u64; 256 * words];
    for (place, byte) in second.iter().enumerate() {
        *places.get_mut(usize::from(*byte) * words + place / 64)? |= 1 << (place % 64);
    }
    let (mut table, mut row) = (Vec::with_capacity(first.len() * words), vec![u64::MAX; words]);
    for byte in first {
        let mut carry = false;
        for (word, equal) in row.iter_mut().zip(places.get(usize::from(*byte) * words..)?) {
            let (sum, is_over) = word.overflowing_add(*word & equal);
            let (sum, is_carried) = sum.overflowing_add(carry.into());
            (*word, carry) = (sum | (*word & !equal), is_over || is_carried);
        }
        table.extend_from_slice(&row);
    }
    Some(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::{ProptestConfig, proptest};

    #[test]
    fn adjacent_bytes_are_one_match() {
        let expected = vec![Match { starts: [4, 5], len: 4 }, Match { starts: [2, 0], len: 2 }];
        assert_eq!(longest_common(b"ohmytext", b"mynewtext"), Some(expected));
        assert_eq!(longest_common(b"ab", b"ba"), Some(vec![Match { starts: [1, 0], len: 1 }]));
    }

    #[test]
    fn long_strings_are_refused() {
        let fits = |first, second| longest_common(&vec![0; first], &vec![0; second]).is_some();
        assert!(fits(16_000, 16_000) && fits(0, 5 << 20));
        assert!(!fits(17_000, 17_000) && !fits(1, 5 << 20) && !fits(5 << 20, 1));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn result_is_common_subsequence_of_textbook_length(
            first in vec(0..40_u8, 0..60), second in vec(0..40_u8, 0..300),
        ) {
            let mut lengths = vec![0; second.len() + 1];
            for byte in &first {
                let above = lengths.clone();
                for (at, other) in second.iter().enumerate() {
                    lengths[at + 1] = if byte == other { above[at] + 1 } else { lengths[at].max(above[at + 1]) };
                }
            }
            let (mut rest, mut total) = ((&first[..], &second[..]), 0);
            for Match { starts: [a, b], len } in longest_common(&first, &second).unwrap() {
                assert_eq!(rest.0[a..a + len], rest.1[b..b + len]);
                (rest, total) = ((&first[..a], &second[..b]), total + len);
            }
            assert_eq!(total, lengths[second.len()]);
        }
    }
}
