//! Imports lines of JSON.

use std::io::{BufRead, BufReader, Read};

use lally_domain::{MAX_VALUE_BYTES, Timestamp, Value};
use lally_formats::entry_json::{JsonBytes, JsonValue};
use lally_formats::lines::Line;
use lally_formats::record_lines::MAX_LINE_BYTES;
use lally_formats::redis_files::Source;
use lally_formats::step::Step;

use super::target::{Failure, LinePosition, Target, TransferResult, now};

const FORM: &str =
    r#"expected {"key": ..., "value": ...}, and perhaps "member", "expires" or "ttl_ms""#;

/// The key of the previous line, and whether any of the consecutive lines for that key was imported.
type PreviousKey = Option<(Vec<u8>, bool)>;

pub(crate) fn wrong_line(file: &str, line: u64, reason: &str) -> Failure {
    Failure::stop(format!(
        "{file}, line {line}: {reason}; correct it and import everything again, which does no harm"
    ))
}

pub(crate) fn import(name: &str, source: Source, target: &mut Target) -> TransferResult {
    let (mut input, mut text, mut before) =
        (BufReader::with_capacity(1 << 20, source), Vec::new(), None);
    let (mut imported, mut skipped) = (0_u64, 0_u64);
    for number in 1..u64::MAX {
        target.line.get_or_insert_with(|| LinePosition { file: name.to_owned(), number }).number =
            number;
        if input.buffer().is_empty() {
            // More input may take a while.
            target.send()?;
        }
        text.clear();
        let wrong = |reason: &str| wrong_line(name, number, reason);
        match input
            .by_ref()
            .take(MAX_LINE_BYTES)
            .read_until(b'\n', &mut text)
            .map_err(|error| wrong(&error.to_string()))?
        {
            0 => break,
            _ if text.trim_ascii().is_empty() => {}
            _ if import_line(&text, &mut before, target, &wrong)? => imported += 1,
            _ => skipped += 1,
        }
        target.show_progress(|_| format!("{imported} lines imported"));
    }
    target.drain()?;
    target
        .say(format!("{imported} lines imported in {:.1} s", target.began.elapsed().as_secs_f64()));
    if skipped > 0 {
        target.say(format!("{skipped} lines skipped: their keys have expired"));
    }
    Ok(())
}

/// Imports one line. Returns `false` if it was skipped because its key has expired.
fn import_line(
    text: &[u8],
    before: &mut PreviousKey,
    target: &mut Target,
    wrong: &dyn Fn(&str) -> Failure,
) -> TransferResult<bool> {
    let malformed = |reason: &str| {
        wrong(&format!("{}; {FORM}", reason.split(" at line ").next().unwrap_or_default()))
    };
    let line: Line<'_> =
        serde_json::from_slice(text).map_err(|error| malformed(&error.to_string()))?;
    let key = match (&line.key, &line.library) {
        (Some(key), None) => key.as_bytes(),
        (None, Some(code)) => return target.load_library(code.as_bytes()).map(|()| true),
        _ => return Err(malformed("a line needs either a key or a library")),
    };
    let time = |text: &str| {
        let at = text
            .parse::<jiff::Timestamp>()
            .map_err(|_| malformed(&format!("invalid time {text:?}")))?;
        TransferResult::Ok(Timestamp::from_nanos(
            u64::try_from(at.as_nanosecond().max(0)).unwrap_or(u64::MAX),
        ))
    };
    let expires = line.expires.as_deref().map(time).transpose()?;
    let until = expires.or_else(|| Some(now().plus_nanos(line.ttl_ms?.saturating_mul(1_000_000))));
    let (member, value) = (
        line.member.as_ref().map(JsonBytes::as_bytes),
        line.value.as_ref().map_or_else(Value::nothing, JsonValue::to_value),
    );
    let step = match (member, &line.value, &line.member_expires) {
        _ if value.as_bytes().len().max(member.map_or(0, <[u8]>::len)) > MAX_VALUE_BYTES => {
            return Err(wrong("a value or member has more than 64 MiB"));
        }
        (Some(_), None, Some(at)) => Step::Expiry(member, time(at)?),
        (.., Some(_)) => return Err(wrong(r#""member_expires" needs a "member" and no "value""#)),
        (Some(_), ..) if line.ttl_ms.is_some() => {
            return Err(wrong(r#""ttl_ms" needs a line without a "member""#));
        }
        (Some(member), ..) => Step::Member(member, value.kind(), value.as_bytes()),
        (None, Some(_), _) => Step::Value(value.kind(), value.as_bytes(), until),
        (None, None, _) => {
            Step::Expiry(None, until.ok_or_else(|| malformed("missing field `value`"))?)
        }
    };
    let was_imported = before.as_ref().filter(|it| it.0 == key).map(|it| it.1);
    // Members that were imported need their expiry even if it has passed, or they would stay for ever.
    let is_wanted = expires.is_none_or(|until| until > now())
        || (matches!(step, Step::Expiry(None, _)) && was_imported != Some(false));
    if was_imported != Some(true) {
        *before = Some((key.to_vec(), is_wanted));
        if is_wanted {
            target.begin_key(key)?;
        }
    }
    if is_wanted { target.push(&step).map(|()| true) } else { Ok(false) }
}
