//! `lally export`: prints the snapshot that a node sends.

use std::io::{self, Write};

use bytesize::ByteSize;
use clap::Args;
use http_body_util::BodyExt;
use lally_config::ConfigInputs;
use lally_daemon::RunError;
use lally_formats::export::KEYS_HEADER;
use serde_json::json;
use tokio::time::{Instant, timeout};

use crate::command_error::CommandError;

use super::session::{Nodes, PROGRESS_INTERVAL, RESPONSE_TIMEOUT, Session};

/// The arguments of `lally export`.
#[derive(Debug, Args)]
#[command(after_help = "\
The output is a snapshot, and can be imported again. Redis 7 starts from an RDB file. If fields of \
hashes expire, it needs Redis 7.4.

Examples:
  lally export > all.jsonl
  lally export user: --addr db-2:3000 | jq .key
  lally export --format rdb > dump.rdb

Exit codes: 0 everything was exported; 1 the export stopped early; 2 usage; 5 node unreachable.

See also: docs/commands.md")]
pub struct ExportArgs {
    /// Only keys that begin with this.
    #[arg(default_value = "")]
    prefix: String,
    /// Output format: lines of JSON, or the RDB format of Redis.
    #[arg(long, default_value = "json", value_parser = ["json", "rdb"])]
    format: String,
    #[command(flatten)]
    nodes: Nodes,
}

/// Exports the keys with a prefix.
pub(crate) async fn export(
    args: ExportArgs,
    inputs: &ConfigInputs,
    is_terminal: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    if is_terminal && args.format == "rdb" {
        return Err(RunError::Usage(
            "an RDB file is binary; redirect it, as in 'lally export --format rdb > dump.rdb'"
                .into(),
        )
        .into());
    }
    let broken = || {
        RunError::Command("the export broke off, and its output is incomplete; the log messages of the node say why".into())
    };
    let (mut session, body) = (
        Session::new(&args.nodes, inputs)?,
        json!({ "prefix": args.prefix, "format": args.format }),
    );
    let mut response =
        session.post("/export", &body.to_string().into(), true).await?.ok_or_else(broken)?;
    let keys =
        response.headers().get(KEYS_HEADER).and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
    let keys = keys.ok_or_else(|| {
        RunError::Command("unexpected response; check that this is a Lally node".into())
    })?;
    let (mut bytes, mut shown) = (0, Instant::now());
    while let Some(frame) =
        timeout(RESPONSE_TIMEOUT, response.frame()).await.map_err(|_| broken())?
    {
        let piece = frame.map_err(|_| broken())?.into_data().unwrap_or_default();
        out.write_all(&piece)?;
        bytes += piece.len();
        if shown.elapsed() >= PROGRESS_INTERVAL {
            shown = Instant::now();
            writeln!(io::stderr(), "{} written", ByteSize(bytes as u64)).ok();
        }
    }
    writeln!(io::stderr(), "{keys} keys exported").ok();
    Ok(())
}
