//! `ValueReader`: turns the value of one key into steps, without holding all of it.

use std::io::Read;

use lally_domain::types::{list, string};
use lally_domain::{Score, Timestamp, ValueKind};

use crate::step::Step;

use super::codes;
use super::input::{Input, Parsed, ReadError};
use super::packed::Packed;

pub(super) type Open = fn(&[u8]) -> Option<Packed<'_>>;

pub(super) struct ValueReader<'a, R, E> {
    pub(super) input: &'a mut Input<R>,
    pub(super) sink: &'a mut dyn FnMut(Step<'_>) -> Result<(), E>,
    /// The number of elements of a list so far.
    pub(super) elements: i64,
}

impl<R: Read, E: From<ReadError>> ValueReader<'_, R, E> {
    /// Reads a value of type `code`. Returns the reason if Lally cannot store it. Some steps may have been emitted
    /// even then.
    pub(super) fn read(
        &mut self,
        code: u8,
        version: u16,
        expires: Option<Timestamp>,
    ) -> Result<Option<String>, E> {
        match code {
            _ if !is_type(code, version) => return Err(unknown_type(self.input, code).into()),
            codes::STRING => {
                let value = self.input.string()?;
                self.step(Step::Value(string::kind(&value), &value, expires))?;
            }
            codes::MODULE => {
                let name = module_name(self.input.length()?);
                skip_module_data(self.input)?;
                return Ok(Some(format!("it has the type {name} of a module")));
            }
            codes::ARRAY => {
                skip_array(self.input)?;
                return Ok(Some("it is an array, a type that Redis 7.4 does not have".to_owned()));
            }
            _ => {
                self.step(Step::Clear)?;
                self.collection(code)?;
                expires.map_or(Ok(()), |until| self.step(Step::Expiry(None, until)))?;
            }
        }
        Ok(self.input.has_skipped.then(|| {
            "it has a string over 64 MiB, or a group or consumer with a name over 1 KiB".to_owned()
        }))
    }

    fn collection(&mut self, code: u8) -> Result<(), E> {
        let has_earliest = matches!(code, codes::HASH_EXPIRING | codes::HASH_LISTPACK_EXPIRING);
        let earliest = if has_earliest { self.input.millis()? } else { 0 };
        match code {
            codes::SET_INTSET => self.packed(code, |it| Packed::intset(it)),
            codes::LIST_ZIPLIST | codes::ZSET_ZIPLIST | codes::HASH_ZIPLIST => {
                self.packed(code, |it| Packed::ziplist(it))
            }
            codes::SET_LISTPACK
            | codes::ZSET_LISTPACK
            | codes::HASH_LISTPACK
            | codes::HASH_LISTPACK_EXPIRING => self.packed(code, |it| Packed::listpack(it)),
            codes::STREAM_1
            | codes::STREAM_2
            | codes::STREAM_3
            | codes::STREAM_4
            | codes::STREAM_5 => self.stream(code),
            _ => (0..self.input.length()?).try_for_each(|_| self.member(code, earliest)),
        }
    }

    /// Reads one member, or one node of a list. Expiry times are relative to `earliest`.
    fn member(&mut self, code: u8, earliest: i64) -> Result<(), E> {
        let mut expires = None;
        match code {
            codes::LIST_ZIPLISTS => return self.packed(code, |it| Packed::ziplist(it)),
            codes::LIST_LISTPACKS => match self.input.length()? {
                1 => {}
                2 => return self.packed(code, |it| Packed::listpack(it)),
                _ => return Err(self.input.invalid("invalid node of a list").into()),
            },
            codes::HASH_EXPIRING => {
                expires = self
                    .input
                    .length()?
                    .checked_sub(1)
                    .map(|ms| earliest.saturating_add_unsigned(ms));
            }
            _ => {}
        }
        let name = self.input.string()?;
        match code {
            codes::LIST | codes::LIST_LISTPACKS => self.element(&name),
            codes::SET => self.step(Step::Member(&name, ValueKind::Nothing, &[])),
            codes::ZSET => {
                let score = f64::from_le_bytes(self.input.array()?);
                self.scored(&name, Some(score))
            }
            codes::ZSET_TEXT => {
                let score = match self.input.byte()? {
                    254 => Some(f64::INFINITY),
                    255 => Some(f64::NEG_INFINITY),
                    len => parse_score(self.input.take(len.into())?),
                };
                self.scored(&name, score)
            }
            _ => {
                let value = self.input.string()?;
                if code == codes::VALKEY_HASH_EXPIRING {
                    expires = Some(self.input.millis()?).filter(|ms| *ms >= 0);
                }
                self.field(&name, &value, expires)
            }
        }
    }

    fn packed(&mut self, code: u8, open: Open) -> Result<(), E> {
        let (offset, bytes) = (self.input.offset(), self.input.string()?);
        if self.input.has_skipped {
            return Ok(());
        }
        let invalid = || ReadError::Invalid(offset, "invalid packed collection".to_owned());
        let mut items = open(&bytes).ok_or_else(invalid)?;
        while !items.is_empty() {
            let name = items.item().ok_or_else(invalid)?.bytes();
            match code {
                codes::LIST_ZIPLIST | codes::LIST_ZIPLISTS | codes::LIST_LISTPACKS => {
                    self.element(&name)?;
                }
                codes::SET_INTSET | codes::SET_LISTPACK => {
                    self.step(Step::Member(&name, ValueKind::Nothing, &[]))?;
                }
                codes::ZSET_ZIPLIST | codes::ZSET_LISTPACK => {
                    self.scored(&name, parse_score(&items.item().ok_or_else(invalid)?.bytes()))?;
                }
                _ => {
                    let value = items.item().ok_or_else(invalid)?.bytes();
                    let expires = if code == codes::HASH_LISTPACK_EXPIRING {
                        items.number().ok_or_else(invalid)?
                    } else {
                        0
                    };
                    self.field(&name, &value, Some(expires).filter(|ms| *ms > 0))?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn step(&mut self, step: Step<'_>) -> Result<(), E> {
        if self.input.has_skipped { Ok(()) } else { (self.sink)(step) }
    }

    /// Emits a list element, with its index as its position. So a repeated import adds no duplicates, even after a
    /// failover.
    fn element(&mut self, value: &[u8]) -> Result<(), E> {
        self.elements += 1;
        self.step(Step::Member(&list::position(self.elements), ValueKind::Element, value))
    }

    fn scored(&mut self, name: &[u8], score: Option<f64>) -> Result<(), E> {
        let score =
            score.and_then(Score::new).ok_or_else(|| self.input.invalid("invalid score"))?;
        self.step(Step::Member(name, ValueKind::Score, &score.as_f64().to_le_bytes()))
    }

    fn field(&mut self, name: &[u8], value: &[u8], expires: Option<i64>) -> Result<(), E> {
        self.step(Step::Member(name, string::kind(value), value))?;
        expires.map_or(Ok(()), |ms| self.step(Step::Expiry(Some(name), Timestamp::from_millis(ms))))
    }
}

/// Whether values of this type can be read, or at least skipped.
pub(super) const fn is_type(code: u8, version: u16) -> bool {
    match code {
        codes::STRING..=codes::ZSET | codes::MODULE | codes::LIST_ZIPLIST..=codes::STREAM_3 => true,
        codes::VALKEY_HASH_EXPIRING => version >= codes::VALKEY_9,
        codes::HASH_EXPIRING..=codes::ARRAY => version < codes::VALKEY_9,
        _ => false,
    }
}

pub(super) fn unknown_type(input: &Input<impl Read>, code: u8) -> ReadError {
    input.invalid(format!("unknown type {code} (damaged, or newer than Redis 8.8 and Valkey 9.1)"))
}

fn parse_score(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Decodes a module's type name: nine characters in the first 54 bits of its id.
fn module_name(id: u64) -> String {
    let letters = ('A'..='Z').chain('a'..='z').chain('0'..='9').chain(['-', '_']);
    (0..9).filter_map(|place| letters.clone().nth((id >> (58 - 6 * place) & 63) as usize)).collect()
}

/// Skips the data of a module. Each number or string in it is preceded by its type.
pub(super) fn skip_module_data(input: &mut Input<impl Read>) -> Parsed<()> {
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => input.skip_lengths(1)?,
            3 => input.skip(4)?,
            4 => input.skip(8)?,
            5 => _ = input.string()?,
            _ => return Err(input.invalid("invalid data of a module")),
        }
    }
}

fn skip_array(input: &mut Input<impl Read>) -> Parsed<()> {
    let (count, has_cursor) = (input.length()?, input.length()? > 0);
    input.skip_lengths(has_cursor.into())?;
    for _ in 0..count {
        // An index and a kind.
        match (input.length()?, input.length()?) {
            (_, 0 | 3) => _ = input.string()?,
            (_, 1 | 2) => input.skip(8)?,
            _ => return Err(input.invalid("invalid element of an array")),
        }
    }
    Ok(())
}
