//! `lally import`: its arguments, and the choice of the source.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use lally_config::ConfigInputs;
use lally_daemon::RunError;
use lally_formats::rdb::reader::HEAD_BYTES;
use lally_formats::redis_files::{Source, is_from_redis, is_redis_head};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};

use crate::command_error::{CommandError, interrupted};

use super::follow::{Follower, Stop};
use super::session::{Nodes, Session};
use super::source::{RedisTls, Server};
use super::target::{Target, TransferResult};
use super::{check, copy, files, lines};

/// The arguments of `lally import`.
#[derive(Debug, Args)]
#[command(after_help = "\
An import replaces the keys that it brings, and can be repeated. For a password, use \
redis://USER:PASSWORD@HOST or set REDISCLI_AUTH. For TLS, use rediss://.

Examples:
  lally import dump.rdb
  lally import redis://cache-1:6379 --check
  lally import redis://cache-1:6379 --follow
  lally import - --addr db-1:3000,db-2:3000 < users.jsonl

Exit codes: 0 everything was imported; 1 the import stopped early; 2 usage; 4 fewer nodes than \
required took part; 5 node or Redis unreachable; 6 the listed keys were left out, or --check found \
something missing; 65 damaged file.

See also: docs/migrating.md")]
#[expect(clippy::struct_excessive_bools, reason = "they are flags of the command line")]
pub struct ImportArgs {
    /// An RDB file, an append-only directory, lines of JSON, '-' for standard input, or the URL of a Redis.
    source: PathBuf,
    /// After the copy, apply the writes of Redis until Ctrl-C. The cluster must be empty.
    #[arg(long)]
    follow: bool,
    /// With --follow: remove all keys of the cluster first.
    #[arg(long, requires = "follow")]
    replace: bool,
    /// Copy by SCAN and DUMP, and not as a replica.
    #[arg(long, conflicts_with = "follow")]
    scan: bool,
    /// Change nothing; report what a migration from this Redis needs.
    #[arg(long, conflicts_with_all = ["follow", "scan"])]
    check: bool,
    #[command(flatten)]
    tls: RedisTls,
    #[command(flatten)]
    nodes: Nodes,
}

/// Imports a file or a server.
pub(crate) async fn import(
    args: ImportArgs,
    inputs: &ConfigInputs,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let url = args.source.to_str().filter(|it| it.contains("://"));
    let server = url.map(|url| Server::parse(url, &args.tls, inputs)).transpose()?;
    match &server {
        Some(server) if args.check => return check::check(server, out),
        None if args.check || args.follow || args.scan => {
            return Err(RunError::Usage(
                "--check, --follow and --scan need a running Redis, such as redis://localhost:6379"
                    .into(),
            )
            .into());
        }
        _ => {}
    }
    let ((lines, mut output), (report, result), stop) =
        (mpsc::channel(64), oneshot::channel(), Arc::new(Stop::default()));
    let (mut target, stopping) =
        (Target::new(Session::new(&args.nodes, inputs)?, lines), Arc::clone(&stop));
    let mut terminated = signal(SignalKind::terminate())?;
    // This thread is not joined after a signal, because it may be blocked on input.
    std::thread::spawn(move || {
        let done = match &server {
            // It may be the cluster itself, which --replace would empty.
            Some(server) if is_lally(server) => Err(RunError::Usage(format!(
                "{} is a node of Lally; give the address of Redis, or use lally export",
                server.name
            ))
            .into()),
            Some(server) if args.follow => {
                Follower::run(server, &mut target, args.replace, &stopping)
            }
            Some(server) => copy::copy_once(server, &mut target, args.scan),
            None => import_file(&args.source, &mut target),
        };
        let done = done.map_err(|failure| failure.about(server.as_ref().map_or("", |it| &it.name)));
        report.send(done.and_then(|()| target.check_complete())).ok();
    });
    loop {
        tokio::select! {
            line = output.recv() => {
                let Some(line) = line else { break };
                // The import continues if the output is closed.
                writeln!(out, "{line}").and_then(|()| out.flush()).ok();
                continue;
            }
            () = interrupted() => {}
            _ = terminated.recv() => {}
        }
        if !stop.request() {
            return Err(RunError::Command(
                "interrupted; the import is incomplete, run it again".into(),
            )
            .into());
        }
    }
    Ok(result.await.map_err(|error| RunError::Command(error.to_string()))??)
}

fn is_lally(server: &Server) -> bool {
    let info = server.connect().and_then(|mut it| it.info("server"));
    info.is_ok_and(|info| !info.text("lally_version").is_empty())
}

fn import_file(path: &Path, target: &mut Target) -> TransferResult {
    if is_from_redis(path) {
        return files::import_path(path, target);
    }
    let name = path.display().to_string();
    let wrong = |error| RunError::Usage(format!("cannot read {name}: {error}"));
    let mut source: Source = if name == "-" {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path).map_err(wrong)?)
    };
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head).map_err(wrong)?;
    let import = if is_redis_head(&head) { files::import_pipe } else { lines::import };
    import(&name, Box::new(io::Cursor::new(head).chain(source)), target)
}
