//! Runs `lally layout`: asks for confirmation, makes the change, and shows the progress of the moves.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use hyper::Method;
use lally_config::ConfigInputs;
use lally_daemon::RunError;
use lally_domain::NodeId;
use lally_domain::layout::NodeUse;
use lally_http::{LayoutNode, LayoutResponse, Remote};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::command_error::CommandError;
use crate::requests::{escape_control_chars, escape_json_control_chars, parse_response, send};

use super::args::{Action, LayoutArgs};
use super::output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The progress is printed at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

const RECOVER_WARNING: &str = "Recover only if the voters that are down will never come back. If they still run \
                               behind a network partition, both sides move partitions, and writes can be lost.\n";

pub(crate) async fn layout(
    args: LayoutArgs,
    inputs: &ConfigInputs,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let (options, wait) = args.node_and_wait();
    let node = options.login.remote(options.addr.as_ref(), "addr", inputs)?;
    let mut run = Run { node, is_json: options.json, wait, out };
    let mut response = match &args.action {
        None => request_layout(&run.node, None).await?,
        Some(action) => run.act(action).await?,
    };
    if let Some(timeout) = run.wait {
        let late =
            "the layout has not settled in time; the moves go on, and `lally layout` shows them";
        let settled = tokio::time::timeout(timeout, run.follow(response)).await;
        response = settled.map_err(|_| RunError::Command(late.to_owned()))??;
    }
    let text = match args.action {
        _ if options.json => {
            format!("{}\n", escape_json_control_chars(&json!(response).to_string()))
        }
        Some(Action::Plan { .. }) => format!("{}Nothing was changed.\n", output::plan(&response)),
        _ => output::layout(&response),
    };
    Ok(run.out.write_all(escape_control_chars(&text).as_bytes())?)
}

struct Run<'a> {
    node: Remote,
    is_json: bool,
    wait: Option<Duration>,
    out: &'a mut (dyn Write + Send),
}

impl Run<'_> {
    async fn act(&mut self, action: &Action) -> Result<LayoutResponse, CommandError> {
        let node = self.node.clone();
        let id = async |name: &str| find(&request_layout(&node, None).await?, name);
        let change = match action {
            Action::Plan { copies: Some(count), .. } => {
                json!({ "action": "copies", "copies": count, "dry_run": true })
            }
            Action::Plan { remove: Some(name), .. } => {
                json!({ "action": "remove", "node": id(name).await?, "dry_run": true })
            }
            Action::Plan { add: Some(name), .. } => {
                json!({ "action": "add", "node": id(name).await?, "dry_run": true })
            }
            Action::Plan { .. } => json!({ "action": "apply", "dry_run": true }),
            Action::Apply(_) => json!({ "action": "apply" }),
            Action::Pause(_) => json!({ "action": "pause" }),
            Action::Add { name, .. } => json!({ "action": "add", "node": id(name).await? }),
            Action::Remove { names, except, .. } => return self.remove(names, *except).await,
            Action::Copies { count, yes, .. } => {
                let trial = json!({ "action": "copies", "copies": count, "dry_run": true });
                self.confirm(&output::plan(&request_layout(&node, Some(trial)).await?), *yes)?;
                json!({ "action": "copies", "copies": count })
            }
            Action::Recover { yes, .. } => {
                request_layout(&node, Some(json!({ "action": "recover", "dry_run": true })))
                    .await?;
                self.confirm(
                    &(output::layout(&request_layout(&node, None).await?) + RECOVER_WARNING),
                    *yes,
                )?;
                json!({ "action": "recover" })
            }
        };
        Ok(request_layout(&node, Some(change)).await?)
    }

    async fn remove(
        &mut self,
        names: &[String],
        except: bool,
    ) -> Result<LayoutResponse, CommandError> {
        let mut response = request_layout(&self.node, None).await?;
        let ids = to_remove(&response, names, except)?;
        if ids.is_empty() {
            // The Helm chart runs this before each upgrade. Other moves must not hold that up.
            self.wait = None;
        }
        for id in ids {
            response =
                request_layout(&self.node, Some(json!({ "action": "remove", "node": id }))).await?;
            self.say(&format!(
                "removing node {id}; keep it running until the layout is settled\n"
            ))?;
        }
        Ok(response)
    }

    /// Shows the progress until the layout is settled. The node may restart meanwhile.
    async fn follow(&mut self, first: LayoutResponse) -> io::Result<LayoutResponse> {
        let (version, mut shown, mut latest) = (first.version, String::new(), Ok(first));
        let mut due = Instant::now();
        loop {
            let progress = match latest {
                Ok(response) if response.version < version => {
                    format!("waiting: the node does not have layout {version} yet\n")
                }
                Ok(response) if response.settled => return Ok(response),
                Ok(response) => output::progress(&response),
                Err(error) => format!("waiting: {error}\n"),
            };
            if progress != shown && Instant::now() >= due {
                self.say(&progress)?;
                (shown, due) = (progress, Instant::now() + PROGRESS_INTERVAL);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            latest = request_layout(&self.node, None).await;
        }
    }

    fn confirm(&mut self, consequences: &str, yes: bool) -> Result<(), CommandError> {
        self.say(consequences)?;
        let mut reply = String::new();
        if !yes && io::stdin().is_terminal() {
            io::stderr().write_all(b"Continue? [y/N] ")?;
            io::stdin().read_line(&mut reply)?;
        }
        if yes || ["y", "yes"].contains(&reply.trim().to_lowercase().as_str()) {
            return Ok(());
        }
        let refusal = "not confirmed, so nothing was changed; in a script, add --yes";
        Err(RunError::Command(refusal.to_owned()).into())
    }

    /// Prints a message immediately. With `--json`, it goes to standard error.
    fn say(&mut self, text: &str) -> io::Result<()> {
        let out: &mut dyn Write = if self.is_json { &mut io::stderr() } else { &mut self.out };
        let written = out.write_all(escape_control_chars(text).as_bytes());
        // A broken pipe would count as a success, but the work is not done yet.
        written.and_then(|()| out.flush()).map_err(io::Error::other)
    }
}

/// Gets the layout, after a change if there is one.
async fn request_layout(node: &Remote, change: Option<Value>) -> Result<LayoutResponse, RunError> {
    let method = if change.is_some() { Method::POST } else { Method::GET };
    let body = change.map(|it| it.to_string()).unwrap_or_default();
    parse_response(&send(node, method, "/layout", body.into()).await?)
}

fn has_name(node: &LayoutNode, name: &str) -> bool {
    node.id.to_string() == name
        || [&node.http_addr, &node.grpc_addr].iter().any(|it| it.as_deref() == Some(name))
}

fn find(response: &LayoutResponse, name: &str) -> Result<NodeId, RunError> {
    let found: Vec<_> = response.nodes.iter().filter(|it| has_name(it, name)).collect();
    match found.as_slice() {
        [node] => Ok(node.id),
        [] => Err(RunError::Command(format!(
            "there is no node {name:?}; `lally layout` lists the nodes"
        ))),
        _ => Err(RunError::Command(format!(
            "several nodes have had the address {name}; use an id from `lally layout`"
        ))),
    }
}

/// Resolves the nodes to remove. They are removed one by one, so this first checks that enough nodes remain.
fn to_remove(
    response: &LayoutResponse,
    names: &[String],
    except: bool,
) -> Result<Vec<NodeId>, RunError> {
    let is_active = |it: &LayoutNode| it.state == NodeUse::Active;
    let ids: Vec<_> = if except {
        let is_used = |it: &&LayoutNode| {
            is_active(it) || it.voter || it.partitions > 0 || it.unowned > Some(0)
        };
        let others =
            response.nodes.iter().filter(|it| !names.iter().any(|name| has_name(it, name)));
        others.filter(is_used).map(|it| it.id).collect()
    } else {
        names.iter().map(|name| find(response, name)).collect::<Result<_, _>>()?
    };
    let left = response.nodes.iter().filter(|it| is_active(it) && !ids.contains(&it.id)).count();
    match response.copies.as_u64() {
        Some(copies) if ids.len() > 1 && (left as u64) < copies => Err(RunError::Command(format!(
            "{left} nodes would be left for {copies} copies; nothing was changed; add nodes first"
        ))),
        _ => Ok(ids),
    }
}
