//! `lally export`: lists keys, and reads their values in batches.

use std::collections::VecDeque;
use std::io::{self, Write};

use clap::Args;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::adapters::config::ConfigInputs;
use crate::adapters::entry_json::JsonBytes;
use crate::app::cli::ask::{AnswerStatus, DataAnswer, KeysAnswer, MemberAnswer, MembersAnswer};
use crate::app::cli::command_error::CommandError;
use crate::app::cli::session::Session;
use crate::app::daemon::errors::RunError;

use super::batch::{BATCH_KEYS, Batch, BatchAnswer, Line, Nodes, Operation, PROGRESS_INTERVAL};

/// The arguments of `lally export`.
#[derive(Debug, Args)]
#[command(after_help = "\
The output can be imported again. For a copy of a whole node, 'lally backup' is faster and complete: \
an export misses what changes while it runs.

Examples:
  lally export > all.jsonl
  lally export user: --addr db-2:3000 | jq .key

Exit codes: 0 everything was exported; 1 the export stopped early; 2 usage; 4 fewer nodes than \
required took part; 5 node unreachable.

See also: docs/commands.md")]
pub struct ExportArgs {
    /// Only keys that begin with this.
    #[arg(default_value = "")]
    prefix: String,
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum OperationResult {
    Done(DataAnswer),
    Refused { code: String, message: String },
}

/// Exports the keys with a prefix.
pub(crate) async fn export(
    args: ExportArgs,
    inputs: &ConfigInputs,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let nodes = args.nodes.login.remotes(&args.nodes.addr, "addr", inputs)?;
    let mut session = Session::new(nodes, 0);
    let (mut cursor, mut exported, mut shown) = (None, 0_u64, Instant::now());
    loop {
        let page = keys(&mut session, args.prefix.as_bytes(), cursor).await?;
        let mut left: VecDeque<JsonBytes<'static>> = page.keys.into();
        while !left.is_empty() {
            exported += export_some(&mut session, &mut left, out).await?;
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                writeln!(io::stderr(), "{exported} keys exported").ok();
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            writeln!(io::stderr(), "{exported} keys exported").ok();
            return Ok(());
        }
    }
}

/// The next page of keys with this prefix.
async fn keys(
    session: &mut Session,
    prefix: &[u8],
    cursor: Option<String>,
) -> Result<KeysAnswer, RunError> {
    let mut body = json!({ "prefix": JsonBytes::of_bytes(prefix), "limit": BATCH_KEYS });
    if let (Some(cursor), Some(fields)) = (cursor, body.as_object_mut()) {
        fields.insert("cursor".into(), cursor.into());
    }
    session.ask("/keys", &body.to_string().into()).await
}

/// Writes the lines of the first keys. Returns how many there were.
async fn export_some(
    session: &mut Session,
    keys: &mut VecDeque<JsonBytes<'static>>,
    out: &mut (dyn Write + Send),
) -> Result<u64, CommandError> {
    let mut batch = Batch::default();
    for key in keys.iter().take(BATCH_KEYS) {
        let text = json!({ "get": { "key": key } }).to_string();
        batch.push(Operation { line: 0, text, expires: None });
        if batch.is_full() {
            break;
        }
    }
    let answer: BatchAnswer<OperationResult> =
        session.ask("/batch", &batch.body(usize::MAX)).await?;
    let (mut exported, mut again) = (0, Vec::new());
    for result in answer.results {
        let Some(key) = keys.pop_front() else { break };
        match result {
            OperationResult::Done(DataAnswer {
                status: AnswerStatus::Success,
                value,
                expires,
                ..
            }) => {
                // A key may have gone since it was listed.
                if value.is_some() {
                    write(
                        &Line {
                            key,
                            member: None,
                            value,
                            expires,
                            ttl_ms: None,
                            member_expires: None,
                        },
                        out,
                    )?;
                    exported += 1;
                }
            }
            OperationResult::Refused { code, .. } if code == "wrong_type" => {
                exported += export_members(session, &key, out).await?;
            }
            // The response was full.
            OperationResult::Refused { code, .. } if code == "too_large" => again.push(key),
            OperationResult::Refused { code, message } => {
                return Err(RunError::Command(format!("{code}: {message}")).into());
            }
            OperationResult::Done(DataAnswer { message, .. }) => {
                return Err(RunError::QuorumMissed(message).into());
            }
        }
    }
    for key in again.into_iter().rev() {
        keys.push_front(key);
    }
    Ok(exported)
}

/// Writes a line for each member of a map or set, and one that says when the key expires. Returns how many keys
/// this is.
async fn export_members(
    session: &mut Session,
    key: &JsonBytes<'_>,
    out: &mut (dyn Write + Send),
) -> Result<u64, CommandError> {
    let (mut after, mut exported, mut expires) = (None, 0, None);
    loop {
        let mut body = json!({ "key": key, "limit": BATCH_KEYS });
        if let (Some(after), Some(fields)) = (after, body.as_object_mut()) {
            fields.insert("after".into(), after);
        }
        let page: MembersAnswer = session.ask("/members", &body.to_string().into()).await?;
        if page.status == AnswerStatus::Partial {
            return Err(RunError::QuorumMissed(page.message).into());
        }
        // If the key has expired since the page before, this one is empty and has no expiry.
        if !page.members.is_empty() {
            expires = page.expires;
        }
        for MemberAnswer { member, value, expires: member_expires } in page.members {
            let (key, member, expires) = (key.clone(), Some(member), expires.clone());
            let line = Line { key, member, value, expires, ttl_ms: None, member_expires: None };
            write(&line, out)?;
            if member_expires.is_some() {
                write(&Line { value: None, member_expires, ..line }, out)?;
            }
            exported = 1;
        }
        if let Some(next) = page.next {
            after = Some(json!(next));
            continue;
        }
        if expires.is_some() {
            let key = key.clone();
            write(
                &Line {
                    key,
                    member: None,
                    value: None,
                    expires,
                    ttl_ms: None,
                    member_expires: None,
                },
                out,
            )?;
        }
        return Ok(exported);
    }
}

fn write(line: &Line<'_>, out: &mut (dyn Write + Send)) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}
