//! `lally watch`: prints changes as they happen.

use std::io::Write;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use clap::Args;
use http_body_util::{BodyExt, Full};
use hyper::header::HOST;
use hyper::{Method, Request};
use lally_config::ConfigInputs;
use lally_daemon::RunError;
use lally_http::{HttpClient, NodeResponse, Remote};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use tokio::time::{sleep, timeout};

use crate::command_error::CommandError;
use crate::names::PrefixArgument;
use crate::remote::{ADDR_HELP, Login, address};
use crate::requests::{ErrorResponse, escape_json_control_chars, parse_response};

/// How long a silent connection is kept. The node sends something every 15 seconds.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(40);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before the next attempt to connect.
const PAUSE: Duration = Duration::from_secs(1);

/// The arguments of `lally watch`.
#[derive(Debug, Args)]
#[command(after_help = "\
Prints a line of JSON for each change: the event (add, remove or expire), the key, and its value. \
If the connection breaks, the command connects again, and the node sends what was missed. After \
\"reset\", all keys come once more.

Examples:
  lally watch
  lally watch user: --from-start | jq -r .key

Exit codes: 0 the output was closed; 1 refused; 2 usage; 5 node unreachable.

See also: docs/commands.md")]
pub struct WatchArgs {
    #[command(flatten)]
    prefix: PrefixArgument,
    /// First print all keys that exist.
    #[arg(long)]
    from_start: bool,
    #[arg(long, value_name = "HOST:PORT", value_parser = address, help = ADDR_HELP)]
    addr: Option<String>,
    #[command(flatten)]
    login: Login,
}

/// Prints changes until the output is closed.
pub(crate) async fn watch(
    args: WatchArgs,
    inputs: &ConfigInputs,
    is_terminal: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let node = args.login.remote(args.addr.as_ref(), "addr", inputs)?;
    let from = if args.from_start { "start" } else { "now" };
    let prefix = percent_encode(&args.prefix.bytes()?, NON_ALPHANUMERIC).to_string();
    let path = format!("/watch?prefix={prefix}&from={from}");
    let mut events = EventReader::default();
    loop {
        let ended = follow(&node, &path, &mut events, is_terminal, out).await?;
        // The first attempt must work.
        if events.position.is_none() {
            return Err(RunError::Unreachable(format!("{}: {ended}", node.addr())).into());
        }
        tracing::debug!(%ended, "connection lost");
        events.rest.clear();
        sleep(PAUSE).await;
    }
}

/// Prints the events of one connection. Returns why it ended.
async fn follow(
    node: &Remote,
    path: &str,
    events: &mut EventReader,
    is_terminal: bool,
    out: &mut (dyn Write + Send),
) -> Result<String, CommandError> {
    let mut request = Request::builder().method(Method::GET).uri(path).header(HOST, node.addr());
    if let Some(position) = &events.position {
        request = request.header("last-event-id", position);
    }
    let request = request.body(Full::new(Bytes::new()));
    let request = request.map_err(|error| RunError::Usage(error.to_string()))?;
    let connecting = async {
        let mut client = HttpClient::connect(node).await?;
        let response = client.send(request).await?;
        Ok::<_, std::io::Error>((client, response))
    };
    let (_client, response) = match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(connected)) => connected,
        Ok(Err(error)) => return Ok(error.to_string()),
        Err(_) => return Ok("timed out".to_owned()),
    };
    let status = response.status();
    let mut body = response.into_body();
    if !status.is_success() {
        let body =
            body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
        let refused = parse_response::<ErrorResponse>(&NodeResponse { status, body }).err();
        return match refused {
            // The node is starting or stopping.
            Some(refused) if status.as_u16() == 503 => Ok(refused.to_string()),
            Some(refused) => Err(refused.into()),
            None => Ok(status.to_string()),
        };
    }
    loop {
        match timeout(SILENCE_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => {
                for line in events.read(&frame.into_data().unwrap_or_default()) {
                    let shown = if is_terminal {
                        escape_json_control_chars(&line)
                    } else {
                        line.as_str().into()
                    };
                    writeln!(out, "{shown}")?;
                }
                out.flush()?;
            }
            Ok(Some(Err(error))) => return Ok(error.to_string()),
            Ok(None) => return Ok("the node closed the connection".to_owned()),
            Err(_) => return Ok("timed out waiting for data from the node".to_owned()),
        }
    }
}

/// Parses server-sent events from the chunks of a response.
#[derive(Default)]
struct EventReader {
    rest: BytesMut,
    /// The id of the last event.
    position: Option<String>,
}

impl EventReader {
    /// Appends a chunk, and returns the events that are now complete, as lines of JSON.
    fn read(&mut self, piece: &[u8]) -> Vec<String> {
        self.rest.extend_from_slice(piece);
        let mut lines = Vec::new();
        while let Some(end) = self.rest.windows(2).position(|end| end == b"\n\n") {
            let event = self.rest.split_to(end + 2);
            let text = String::from_utf8_lossy(&event);
            let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
            if let Some(position) = field("id: ") {
                self.position = Some(position.to_owned());
            }
            if let (Some(name), Some(data)) = (field("event: "), field("data: ")) {
                let fields = data.strip_prefix('{').unwrap_or_default();
                let comma = if fields == "}" { "" } else { "," };
                lines.push(format!(r#"{{"event":"{name}"{comma}{fields}"#));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_parse_at_any_chunk_size() {
        let text = "event: add\ndata: {\"key\":\"a\"}\n\n: still here\nid: 7\n\nevent: synced\ndata: {}\nid: 8\n\n";
        let expected = [r#"{"event":"add","key":"a"}"#, r#"{"event":"synced"}"#];
        for length in 1..text.len() {
            let mut events = EventReader::default();
            let lines = text.as_bytes().chunks(length).flat_map(|piece| events.read(piece));
            assert_eq!(lines.collect::<Vec<_>>(), expected);
            assert_eq!((events.position.as_deref(), events.rest.len()), (Some("8"), 0));
        }
    }
}
