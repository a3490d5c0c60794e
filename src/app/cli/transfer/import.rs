//! `lally import`: reads lines and sends them to a node in batches.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::adapters::config::ConfigInputs;
use crate::adapters::entry_json::{JsonBytes, JsonValue};
use crate::adapters::http::request::limits::MAX_LARGE_BODY_BYTES;
use crate::adapters::record_lines::MAX_LINE_BYTES;
use crate::app::cli::command_error::CommandError;
use crate::app::cli::session::Session;
use crate::app::daemon::errors::RunError;

use super::batch::{BATCH_BYTES, Batch, BatchAnswer, Line, Nodes, Operation, PROGRESS_INTERVAL};

/// How many requests are sent at a time. All lines with one key go the same way, so the last one counts.
const WAYS: usize = 4;

/// How long an operation is repeated that a busy node refuses.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);

/// The codes with which a busy node refuses an operation.
const BUSY: [&str; 4] = ["overloaded", "not_ready", "shutting_down", "durability_lag"];

/// What to do about a line that cannot be imported.
const AGAIN: &str = "correct it and import everything again, which does no harm";

const FORM: &str =
    r#"expected {"key": ..., "value": ...}, and perhaps "member", "expires" or "ttl_ms""#;

/// The arguments of `lally import`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each line is an object with a key and a value. A string is text; {\"base64\": \"...\"} is any other \
content. \"expires\" is a time, and \"ttl_ms\" a number of milliseconds. Maps and sets have a line for \
each \"member\", and one without a value that says when they expire. A repeated import does no harm.

Examples:
  lally import users.jsonl
  lally import - --addr db-1:3000,db-2:3000 < users.jsonl

Exit codes: 0 everything was imported; 1 the import stopped early; 2 usage; 4 fewer nodes than \
required took part; 5 node unreachable.

See also: docs/commands.md")]
pub struct ImportArgs {
    /// File with lines of JSON; '-' is standard input.
    file: PathBuf,
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(Deserialize)]
struct Imported {
    status: ImportStatus,
    code: Option<String>,
    message: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ImportStatus {
    Success,
    Partial,
    Error,
}

/// Imports a file.
pub(crate) async fn import(
    args: ImportArgs,
    inputs: &ConfigInputs,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let nodes = args.nodes.login.remotes(&args.nodes.addr, "addr", inputs)?;
    let lines = open(&args.file)?;
    let name = args.file.display().to_string();
    let began = Instant::now();
    let (progress, mut sent) = mpsc::channel::<usize>(WAYS);
    let (mut ways, mut senders) = (Vec::new(), Vec::new());
    for number in 0..WAYS {
        let (way, batches) = mpsc::channel::<Batch>(1);
        ways.push(way);
        let session = Session::new(nodes.clone(), number);
        senders.push(send_all(session, batches, name.clone(), progress.clone()));
    }
    drop(progress);
    let (report, reading) = oneshot::channel();
    // Nobody waits for this thread if the import fails, because it may wait for more input.
    std::thread::spawn(move || report.send(read(lines, &name, &ways)).ok());
    let counting = async {
        let (mut lines, mut shown) = (0, Instant::now());
        while let Some(more) = sent.recv().await {
            lines += more;
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                writeln!(io::stderr(), "{lines} lines imported").ok();
            }
        }
        lines
    };
    let (sending, lines) = tokio::join!(try_join_all(senders), counting);
    sending?;
    let expired = reading.await.map_err(|error| RunError::Command(error.to_string()))??;
    let seconds = began.elapsed().as_secs_f64();
    writeln!(out, "{lines} lines imported in {seconds:.1} s")?;
    if expired > 0 {
        writeln!(out, "{expired} lines skipped: their keys have expired")?;
    }
    Ok(())
}

type Lines = BufReader<Box<dyn Read + Send>>;

fn open(file: &Path) -> Result<Lines, RunError> {
    let input: Box<dyn Read + Send> = if file == Path::new("-") {
        Box::new(io::stdin())
    } else {
        let wrong = |error| RunError::Usage(format!("cannot open {}: {error}", file.display()));
        Box::new(File::open(file).map_err(wrong)?)
    };
    Ok(BufReader::with_capacity(1 << 20, input))
}

/// Reads all lines and passes them on. Returns how many have expired already.
fn read(mut lines: Lines, name: &str, ways: &[mpsc::Sender<Batch>]) -> Result<u64, RunError> {
    let mut batches: Vec<Batch> = ways.iter().map(|_| Batch::default()).collect();
    let (mut line, mut number, mut skipped) = (Vec::new(), 0, 0);
    // The hash of the key of the line before, and whether all adjacent lines of that key were skipped.
    let (mut wrong, mut before) = (None, None);
    loop {
        if lines.buffer().is_empty() {
            // More input may take a while, so what is here goes now, if the way is free.
            for (batch, way) in batches.iter_mut().zip(ways) {
                if !batch.is_empty()
                    && let Ok(place) = way.try_reserve()
                {
                    place.send(std::mem::take(batch));
                }
            }
        }
        line.clear();
        number += 1;
        let read = lines.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line);
        let parsed = match read {
            Ok(0) => break,
            Ok(_) if line.trim_ascii().is_empty() => continue,
            Ok(_) => operation(&line, before),
            Err(error) => Err(error.to_string()),
        };
        let (hash, operation, expires) = match parsed {
            Ok((hash, Some((operation, expires)))) => {
                before = Some((hash, false));
                (hash, operation, expires)
            }
            Ok((hash, None)) => {
                before = Some((hash, before != Some((hash, false))));
                skipped += 1;
                continue;
            }
            Err(reason) => {
                wrong = Some(format!("{name}, line {number}: {reason}"));
                break;
            }
        };
        let way = usize::try_from(hash % ways.len() as u64).unwrap_or_default();
        let (Some(batch), Some(send)) = (batches.get_mut(way), ways.get(way)) else { break };
        batch.push(Operation { line: number, text: operation, expires });
        if batch.is_full() && send.blocking_send(std::mem::take(batch)).is_err() {
            return Ok(skipped);
        }
    }
    for (batch, send) in batches.into_iter().zip(ways) {
        if !batch.is_empty() {
            // If the receiver is gone, it says why.
            send.blocking_send(batch).ok();
        }
    }
    wrong.map_or(Ok(skipped), |wrong| Err(RunError::Command(format!("{wrong}; {AGAIN}"))))
}

/// A hash of the key. Unless the line has expired, its operation, and the expiry that this sets.
type Parsed = (u64, Option<(String, Option<jiff::Timestamp>)>);

fn operation(line: &[u8], before: Option<(u64, bool)>) -> Result<Parsed, String> {
    let said = |error: serde_json::Error| {
        let said = error.to_string();
        format!("{}; {FORM}", said.split(" at line ").next().unwrap_or_default())
    };
    let line: Line<'_> = serde_json::from_slice(line).map_err(said)?;
    let Line { key, member, value, expires, ttl_ms, member_expires } = line;
    let time = |expires: String| {
        expires.parse::<jiff::Timestamp>().map_err(|_| format!("invalid time {expires:?}; {FORM}"))
    };
    let expires = expires.map(time).transpose()?;
    let hash = xxh3_64(key.as_bytes());
    // Members that were imported need their expiry even if it has passed, or they would stay for ever.
    let ends_members = member.is_none() && value.is_none() && before != Some((hash, true));
    if !ends_members && expires.is_some_and(|expires| expires <= jiff::Timestamp::now()) {
        return Ok((hash, None));
    }
    // A key with members gets its expiry from a line of its own, and so does a field.
    let member_expires = member_expires.map(time).transpose()?;
    let expires = if member.is_some() { member_expires } else { expires };
    let ttl_ms = ttl_ms.filter(|_| expires.is_none());
    let call = match (&member, &value) {
        (Some(_), None) if member_expires.is_some() => "expire",
        _ if member_expires.is_some() => {
            return Err(r#""member_expires" needs a "member" and no "value""#.to_owned());
        }
        (None, None) if expires.is_none() && ttl_ms.is_none() => {
            return Err(format!("missing field `value`; {FORM}"));
        }
        (None, None) => "expire",
        _ => "add",
    };
    let line = Line { key, member, value, expires: None, ttl_ms, member_expires: None };
    let mut operation = json!({ call: &line }).to_string();
    if operation.len() > MAX_LARGE_BODY_BYTES - 2 * BATCH_BYTES {
        // Text with many control characters is up to six times as long in JSON. Redis clients see no difference.
        let binary = |bytes: &JsonBytes<'_>| JsonBytes::Binary(bytes.as_bytes().to_vec().into());
        let value = line.value.as_ref().map(|value| match value {
            JsonValue::Bytes(bytes) => JsonValue::Bytes(binary(bytes)),
            JsonValue::Element(bytes) => JsonValue::Element(binary(bytes)),
            other => other.clone(),
        });
        let member = line.member.as_ref().map(binary);
        operation = json!({ call: Line { member, value, ..line } }).to_string();
    }
    Ok((hash, Some((operation, expires))))
}

/// Sends batches one after the other. Operations that a busy node has refused, or that reached too few nodes, are
/// sent again.
async fn send_all(
    mut session: Session,
    mut batches: mpsc::Receiver<Batch>,
    name: String,
    progress: mpsc::Sender<usize>,
) -> Result<(), RunError> {
    while let Some(mut batch) = batches.recv().await {
        let (mut began, mut limit) = (Instant::now(), usize::MAX);
        while let Some(first) = batch.first_line() {
            let wrong = |line, reason: &str| format!("{name}, line {line}: {reason}");
            let asked = session.ask::<BatchAnswer<Imported>>("/batch", &batch.body(limit)).await;
            let results = match asked {
                Ok(BatchAnswer { results }) => results,
                // Because of one operation, the node has refused them all. So each is sent alone.
                Err(RunError::Command(_)) if batch.len().min(limit) > 1 => {
                    limit = 1;
                    continue;
                }
                Err(RunError::Command(reason)) => {
                    return Err(RunError::Command(format!("{}; {AGAIN}", wrong(first, &reason))));
                }
                Err(error) => return Err(error),
            };
            let is_done = |result: &Imported| result.status == ImportStatus::Success;
            let done = results.iter().take_while(|result| is_done(result)).count();
            for (line, Imported { status, code, message }) in batch.lines().zip(results) {
                let is_busy = code.as_ref().is_none_or(|code| BUSY.contains(&code.as_str()));
                let reason = wrong(
                    line,
                    &format!("{}{message}", code.map(|code| code + ": ").unwrap_or_default()),
                );
                match status {
                    ImportStatus::Error if !is_busy => {
                        return Err(RunError::Command(format!("{reason}; {AGAIN}")));
                    }
                    ImportStatus::Partial if began.elapsed() > PATIENCE => {
                        return Err(RunError::QuorumMissed(reason));
                    }
                    ImportStatus::Error if began.elapsed() > PATIENCE => {
                        return Err(RunError::Command(reason));
                    }
                    _ => {}
                }
            }
            if done > 0 {
                began = Instant::now();
            }
            // All that follow are sent again, too: a later line may have the same key.
            batch.drop_first(done);
            progress.send(done).await.ok();
            if done < limit && !batch.is_empty() {
                session.pass_on();
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_becomes_an_operation_with_the_time_that_is_left() {
        let parsed = |line: &str| {
            operation(line.as_bytes(), None).map(|(_, parsed)| parsed.map(|(text, _)| text))
        };
        assert_eq!(
            parsed(r#"{"key":"a","value":{"base64":"AA=="},"ttl_ms":5}"#),
            Ok(Some(r#"{"add":{"key":"a","ttl_ms":5,"value":{"base64":"AA=="}}}"#.into()))
        );
        for (line, operation) in [
            (r#"{"key":"a","member":"b"}"#, r#"{"add":{"key":"a","member":"b"}}"#),
            (r#"{"key":"a","ttl_ms":5}"#, r#"{"expire":{"key":"a","ttl_ms":5}}"#),
        ] {
            assert_eq!(parsed(line), Ok(Some(operation.into())));
        }
        let past = r#"{"key":"a","value":"v","expires":"2020-01-01T00:00:00Z"}"#;
        assert_eq!(parsed(past), Ok(None));
        let future = r#"{"key":"a","value":"v","expires":"2400-01-01T00:00:00Z"}"#;
        let (text, expires) = operation(future.as_bytes(), None).unwrap().1.unwrap();
        let mut batch = Batch::default();
        batch.push(Operation { line: 1, text, expires });
        let body = String::from_utf8(batch.body(1).to_vec()).unwrap();
        assert!(
            body.contains(r#"{"add":{"key":"a","value":"v","ttl_ms":3153600000000}"#),
            "{body}"
        );
        for (line, said) in [
            ("x", "expected value"),
            (r#"{"key":"a"}"#, "missing field `value`"),
            (r#"{"key":"a","value":"v","more":1}"#, "unknown field `more`"),
            (r#"{"key":"a","value":"v","expires":"soon"}"#, "invalid time"),
        ] {
            let wrong = parsed(line).unwrap_err();
            assert!(wrong.contains(said) && wrong.ends_with(FORM), "{wrong}");
        }
    }
}
