//! Sends a command's request to a node, prints the response, and picks the exit code.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use lally_config::ConfigInputs;
use lally_daemon::RunError;
use lally_domain::ValueKind;
use lally_formats::entry_json::{JsonBytes, JsonValue};
use lally_http as http;
use lally_http::{NodeResponse, Remote, RequestError};
use lally_ports::OpKind;
use serde_json::{Map, Value, json};

use crate::command_error::CommandError;
use crate::names;
use crate::names::{KeyArgument, quoted};

use super::output;
use super::request::{ClientCommand, DataOptions, Ttl};
use super::responses::{
    ClusterResponse, CopiesResponse, CountResponse, DataResponse, ErrorResponse, FailoverResponse,
    KeysResponse, MembersResponse, NodesResponse, ResponseStatus, StopResponse, parse_response,
};

/// The largest value that any node accepts, whatever its configuration.
const MAX_VALUE_BYTES: u64 = 16 * 1_024 * 1_024;

/// The number of keys in a page of a listing.
const PAGE_KEYS: u64 = 10_000;

/// Sends a request to a node and prints the response. On a terminal, control characters are escaped.
pub(crate) async fn run(
    request: ClientCommand,
    inputs: &ConfigInputs,
    is_terminal: bool,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let args = request.node();
    let node = args.login.remote(args.addr.as_ref(), "addr", inputs)?;
    let client = Client { node, json: args.json, is_terminal, out };
    match request {
        ClientCommand::Get { key, member, options, confirmed, raw, .. } => {
            let client = Client { is_terminal: is_terminal && !raw, ..client };
            let consistency = confirmed.then(|| "confirmed".into());
            let more = [("member", member_of(&key, member)?), ("consistency", consistency)];
            client.data(OpKind::Get, &key.bytes()?, options, more).await
        }
        ClientCommand::Add { key, value, member, file, ttl, if_absent, options, .. } => {
            let value = match (file, value) {
                (Some(path), _) => Some(read_file(&path)?),
                (None, None) if member.is_some() => None,
                (None, Some(value)) if value != "-" => Some(value.into_encoded_bytes()),
                _ => Some(read_value("standard input", &mut io::stdin().lock())?),
            };
            let more = [
                ("value", value.map(|value| json!(JsonBytes::of_bytes(&value)))),
                ("member", member_of(&key, member)?),
                ("ttl_ms", ttl.map(milliseconds)),
                ("if_absent", if_absent.then_some(Value::Bool(true))),
            ];
            client.data(OpKind::Add, &key.bytes()?, options, more).await
        }
        ClientCommand::Remove { key, member, options, .. } => {
            client
                .data(
                    OpKind::Remove,
                    &key.bytes()?,
                    options,
                    [("member", member_of(&key, member)?)],
                )
                .await
        }
        ClientCommand::Increment { key, by, member, options, .. } => {
            let more = [("by", Some(by.into())), ("member", member_of(&key, member)?)];
            client.data(OpKind::Increment, &key.bytes()?, options, more).await
        }
        ClientCommand::Members { key, options, .. } => client.members(&key.bytes()?, options).await,
        ClientCommand::Expire { key, ttl, options, .. } => {
            let ttl = match ttl {
                Ttl::For(ttl) => milliseconds(ttl),
                Ttl::Never => Value::Null,
            };
            client.data(OpKind::Expire, &key.bytes()?, options, [("ttl_ms", Some(ttl))]).await
        }
        ClientCommand::Keys { prefix, .. } => client.keys(&prefix.bytes()?).await,
        ClientCommand::Count { prefix, .. } => client.count(&prefix.bytes()?).await,
        ClientCommand::Copies { key, .. } => client.copies(&key.bytes()?).await,
        ClientCommand::Nodes(_) => client.nodes().await,
        ClientCommand::Cluster(_) => client.cluster().await,
        ClientCommand::Failover { to, .. } => client.failover(to).await,
        ClientCommand::Forget { name, .. } => client.forget(&name).await,
        ClientCommand::Status(_) => client.status().await,
    }
}

fn member_of(key: &KeyArgument, member: Option<OsString>) -> Result<Option<Value>, RunError> {
    let bytes = member.map(|it| names::read(&it, key.quoted)).transpose()?;
    Ok(bytes.map(|it| json!(JsonBytes::of_bytes(&it))))
}

fn read_file(path: &Path) -> Result<Vec<u8>, RunError> {
    let name = path.display().to_string();
    let mut file = File::open(path)
        .map_err(|error| RunError::Usage(format!("cannot open {name}: {error}")))?;
    read_value(&name, &mut file)
}

/// Reads a value to its end, unchanged.
fn read_value(name: &str, from: &mut dyn Read) -> Result<Vec<u8>, RunError> {
    let mut value = Vec::new();
    let read = from.take(MAX_VALUE_BYTES + 1).read_to_end(&mut value);
    read.map_err(|error| RunError::Command(format!("cannot read {name}: {error}")))?;
    if value.len() as u64 > MAX_VALUE_BYTES {
        let wrong =
            format!("{name} is longer than {MAX_VALUE_BYTES} bytes, the longest value allowed");
        return Err(RunError::Usage(wrong));
    }
    Ok(value)
}

/// The node that a command queries, and where and how the response is printed.
struct Client<'a> {
    node: Remote,
    json: bool,
    is_terminal: bool,
    out: &'a mut (dyn Write + Send),
}

impl Client<'_> {
    async fn data(
        self,
        call: OpKind,
        key: &[u8],
        options: DataOptions,
        more: impl IntoIterator<Item = (&'static str, Option<Value>)>,
    ) -> Result<(), CommandError> {
        let method = if call == OpKind::Remove { Method::DELETE } else { Method::POST };
        let path = format!("/{}", call.as_str());
        let response = self.send(method, &path, body(key, options, more)).await?;
        let decoded: DataResponse = parse_response(&response)?;
        let ended = verdict(call, key, &decoded);
        let shown = if self.json {
            self.show_json(&response.body)
        } else {
            self.out.write_all(&output::data(call, &decoded, self.is_terminal))
        };
        match shown {
            // If the output is closed early, still return the right exit code.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => ended,
        }
    }

    fn show_json(self, body: &[u8]) -> io::Result<()> {
        let json = String::from_utf8_lossy(body);
        let shown = if self.is_terminal {
            output::escape_json_control_chars(&json)
        } else {
            json.as_ref().into()
        };
        writeln!(self.out, "{shown}")
    }

    async fn members(self, key: &[u8], options: DataOptions) -> Result<(), CommandError> {
        let (mut cursor, mut listed, mut scored) = (None, 0, Vec::new());
        let ended = loop {
            let more = [("limit", Some(PAGE_KEYS.into())), ("cursor", cursor)];
            let response = self.send(Method::POST, "/members", body(key, options, more)).await?;
            let MembersResponse { status, members, next, message, .. } = parse_response(&response)?;
            listed += members.len();
            for member in members {
                let is_state = matches!(&member.value, Some(JsonValue::Stream(it)) if it.kind() == ValueKind::StreamState);
                if is_state && !self.json {
                    continue;
                }
                let line = output::member(&member, self.json, self.is_terminal);
                match member.value {
                    // Pages are in the order of the names.
                    Some(JsonValue::Score(score)) => scored.push((score.as_f64(), line)),
                    _ => writeln!(self.out, "{line}")?,
                }
            }
            if status == ResponseStatus::Partial {
                let message = output::escape_control_chars(&message).into_owned();
                break Err(RunError::QuorumMissed(message));
            }
            match next {
                Some(next) => cursor = Some(json!(next)),
                None if listed == 0 => {
                    break Err(RunError::NoSuchKey(format!("no such key: {}", quoted(key))));
                }
                None => break Ok(()),
            }
        };
        scored.sort_by(|a, b| a.0.total_cmp(&b.0));
        scored.iter().try_for_each(|(_, line)| writeln!(self.out, "{line}"))?;
        Ok(ended?)
    }

    async fn keys(self, prefix: &[u8]) -> Result<(), CommandError> {
        let mut cursor = json!({ "prefix": JsonBytes::of_bytes(prefix), "limit": PAGE_KEYS });
        loop {
            let response = self.send(Method::POST, "/keys", cursor.to_string().into()).await?;
            let KeysResponse { keys, next } = parse_response(&response)?;
            for key in keys {
                if self.json {
                    writeln!(self.out, "{}", json!(key))?;
                } else {
                    writeln!(self.out, "{}", names::shown(key.as_bytes()))?;
                }
            }
            let Some(next) = next else { return Ok(()) };
            cursor = json!({ "prefix": JsonBytes::of_bytes(prefix), "limit": PAGE_KEYS, "cursor": next });
        }
    }

    async fn count(self, prefix: &[u8]) -> Result<(), CommandError> {
        let body = json!({ "prefix": JsonBytes::of_bytes(prefix) }).to_string();
        let response = self.send(Method::POST, "/count", body.into()).await?;
        let CountResponse { count } = parse_response(&response)?;
        if self.json {
            self.show_json(&response.body)?;
        } else {
            writeln!(self.out, "{count}")?;
        }
        Ok(())
    }

    async fn copies(self, key: &[u8]) -> Result<(), CommandError> {
        let body = json!({ "key": JsonBytes::of_bytes(key) }).to_string();
        let response = self.send(Method::POST, "/copies", body.into()).await?;
        let CopiesResponse { copies } = parse_response(&response)?;
        if self.json {
            self.show_json(&response.body)?;
        } else {
            self.out.write_all(output::copies(&copies).as_bytes())?;
        }
        Ok(())
    }

    async fn nodes(self) -> Result<(), CommandError> {
        let response = self.send(Method::GET, "/nodes", Bytes::new()).await?;
        let decoded: NodesResponse = parse_response(&response)?;
        if self.json {
            self.show_json(&response.body)?;
        } else {
            for addr in &decoded.nodes {
                writeln!(self.out, "{}", output::escape_control_chars(addr))?;
            }
        }
        Ok(())
    }

    /// Returns the id of the node with this id or address. A new node may reuse the address of an old one, so
    /// `wants_gone` says whether to prefer a node that is down or has left.
    async fn find_node(&self, name: &str, wants_gone: bool) -> Result<String, RunError> {
        let seen: ClusterResponse =
            parse_response(&self.send(Method::GET, "/cluster", Bytes::new()).await?)?;
        let all = seen.members.into_iter().map(|other| other.node).chain([seen.node]);
        let named = all.filter(|it| [&*it.id, &it.http_addr, &it.grpc_addr].contains(&name));
        let named = named.filter(|it| wants_gone || it.state != "left");
        let best = named.max_by_key(|it| {
            (matches!(&*it.state, "down" | "left") == wants_gone, it.state != "left")
        });
        best.map(|it| it.id).ok_or_else(|| {
            RunError::Command(format!("there is no node {name:?}; `lally cluster` lists the nodes"))
        })
    }

    async fn forget(self, name: &str) -> Result<(), CommandError> {
        let body = json!({ "id": self.find_node(name, true).await? });
        let response = self.send(Method::POST, "/cluster/forget", body.to_string().into()).await?;
        let ErrorResponse { message, .. } = parse_response(&response)?;
        if self.json {
            self.show_json(&response.body)?;
        } else {
            writeln!(self.out, "{}", output::escape_control_chars(&message))?;
        }
        Ok(())
    }

    async fn failover(self, to: Option<String>) -> Result<(), CommandError> {
        let body = match to {
            Some(name) => json!({ "id": self.find_node(&name, false).await? }),
            None => json!({}),
        };
        let response =
            self.send(Method::POST, "/cluster/failover", body.to_string().into()).await?;
        let FailoverResponse { primary, term } = parse_response(&response)?;
        if self.json {
            self.show_json(&response.body)?;
        } else {
            writeln!(self.out, "primary {}, term {term}", output::escape_control_chars(&primary))?;
        }
        Ok(())
    }

    async fn cluster(self) -> Result<(), CommandError> {
        let response = self.send(Method::GET, "/cluster", Bytes::new()).await?;
        let decoded: ClusterResponse = parse_response(&response)?;
        if self.json {
            self.show_json(&response.body)?;
        } else {
            self.out.write_all(output::cluster(&decoded).as_bytes())?;
        }
        Ok(())
    }

    async fn status(self) -> Result<(), CommandError> {
        let ready = self.send(Method::GET, "/readyz", Bytes::new()).await?;
        let cluster = self.send(Method::GET, "/cluster", Bytes::new()).await?;
        let stop = self.send(Method::GET, "/cluster/safe-to-stop", Bytes::new()).await?;
        let (not_ready, said) = match serde_json::from_slice::<ErrorResponse>(&ready.body) {
            Ok(said) if !ready.status.is_success() => (Some(said.message), String::new()),
            _ => (None, parse_response::<ErrorResponse>(&ready)?.message),
        };
        let warning = said.split_once(", but ").map(|(_, warning)| warning.trim_end_matches('.'));
        let (seen, stopping): (ClusterResponse, StopResponse) =
            (parse_response(&cluster)?, parse_response(&stop)?);
        if self.json {
            let [cluster, stop] = [cluster, stop].map(|response| parsed(&response));
            let is_ready = not_ready.is_none();
            let all = json!({
                "ready": is_ready, "not_ready": &not_ready, "warning": warning, "cluster": cluster, "safe_to_stop": stop,
            });
            self.show_json(all.to_string().as_bytes())?;
        } else {
            let text = output::status(self.node.addr(), not_ready.as_deref(), &seen, &stopping);
            self.out.write_all(text.as_bytes())?;
            if let Some(warning) = warning {
                writeln!(self.out, "warning: {}", output::escape_control_chars(warning))?;
            }
        }
        let Some(why) = not_ready else { return Ok(()) };
        let why = output::escape_control_chars(&why);
        Err(RunError::Command(format!("the node is not ready: {why}")).into())
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<NodeResponse, RunError> {
        send(&self.node, method, path, body).await
    }
}

/// Sends a request to a node.
pub(crate) async fn send(
    node: &Remote,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<NodeResponse, RunError> {
    http::send_request(node, method, path, body).await.map_err(|error| match error {
        RequestError::Unreachable { .. }
        | RequestError::NotPlain { .. }
        | RequestError::NotTls { .. } => RunError::Unreachable(error.to_string()),
        RequestError::BrokenOff { .. } => RunError::Command(error.to_string()),
    })
}

/// Returns a response body as JSON. It has been parsed before, so it is valid.
fn parsed(response: &NodeResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}

fn milliseconds(time: Duration) -> Value {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).into()
}

fn body(
    key: &[u8],
    options: DataOptions,
    more: impl IntoIterator<Item = (&'static str, Option<Value>)>,
) -> Bytes {
    let mut fields = Map::new();
    fields.insert("key".into(), json!(JsonBytes::of_bytes(key)));
    if let Some(quorum) = options.quorum {
        let quorum = quorum.to_string();
        // Send a numeric quorum as a JSON number.
        let number = quorum.parse::<u32>().map(Value::from);
        fields.insert("quorum".into(), number.unwrap_or_else(|_| quorum.into()));
    }
    if let Some(timeout) = options.timeout {
        fields.insert("timeout_ms".into(), milliseconds(timeout));
    }
    let given = |(name, value): (&str, Option<Value>)| Some((name.to_owned(), value?));
    fields.extend(more.into_iter().filter_map(given));
    Value::Object(fields).to_string().into()
}

/// Maps the response to a data command to its result: an error for a missed quorum or a missing key.
fn verdict(call: OpKind, key: &[u8], decoded: &DataResponse) -> Result<(), CommandError> {
    if decoded.status == ResponseStatus::Partial {
        return Err(RunError::QuorumMissed(
            output::escape_control_chars(&decoded.message).into_owned(),
        )
        .into());
    }
    if call != OpKind::Add && decoded.timestamp.is_none() {
        let missing = match &decoded.member {
            Some(member) => {
                format!("no such member of {}: {}", quoted(key), quoted(member.as_bytes()))
            }
            None => format!("no such key: {}", quoted(key)),
        };
        return Err(RunError::NoSuchKey(missing).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::QuorumSpec;

    #[test]
    fn request_body_contains_only_given_options() {
        let plain = body(b"k", DataOptions::default(), [("value", None)]);
        assert_eq!(plain, r#"{"key":"k"}"#);
        let options = DataOptions {
            quorum: Some("3".parse().unwrap()),
            timeout: Some(Duration::from_millis(250)),
        };
        let more = [("value", Some("\"v".into())), ("consistency", Some("confirmed".into()))];
        let all = body(b"k", options, more);
        let all: Value = serde_json::from_slice(&all).unwrap();
        let expected = json!({
            "key": "k", "value": "\"v", "quorum": 3, "timeout_ms": 250, "consistency": "confirmed",
        });
        assert_eq!(all, expected);
        let all = DataOptions { quorum: Some(QuorumSpec::All), timeout: None };
        let said: Value = serde_json::from_slice(&body(b"k", all, [])).unwrap();
        assert_eq!(said["quorum"], "all");
    }
}
