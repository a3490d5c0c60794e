//! Runs a real Prometheus with the documented configuration. It scrapes three nodes and evaluates every alert
//! rule and dashboard expression.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value as Json;

use super::client::Client;
use super::documents::block;
use super::node::free_port;
use super::program::Program;
use super::ring;
use super::wait::{TIMEOUT, eventually, is};

/// Scrapes and evaluates every second. With the defaults, the test would wait for a minute.
const GLOBAL: &str = "global: {scrape_interval: 1s, evaluation_interval: 1s}\n";

struct Prometheus {
    _process: Program,
    addr: SocketAddr,
}

impl Prometheus {
    /// Starts with these settings in a directory.
    fn start(dir: &Path, settings: &str) -> Self {
        let file = dir.join("prometheus.yml");
        std::fs::write(&file, settings).unwrap();
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.tsdb.path={}", dir.join("data").display()))
            .arg(format!("--web.listen-address={addr}"))
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(dir.join("prometheus.log")).unwrap());
        Self { _process: Program::start(&mut command), addr }
    }

    fn ask(&self, method: &str, path: &str, form: &str) -> Result<Json, String> {
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let mut client = Client::new(self.addr);
        let reply = client.try_send(method, path, &headers, form.as_bytes());
        let reply = reply.map_err(|error| error.to_string())?;
        is(reply.status == 200, &reply.body)?;
        Ok(reply.json()["data"].clone())
    }

    /// Evaluates a query expression and returns the resulting time series.
    fn query(&self, expression: &str) -> Result<Vec<Json>, String> {
        let encoded: Vec<_> = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.ask("POST", "/api/v1/query", &format!("query={}", encoded.concat()))?;
        Ok(data["result"].as_array().cloned().unwrap_or_default())
    }
}

/// Collects the query expressions of all dashboard panels into `found`.
fn expressions(of: &Json, found: &mut Vec<String>) {
    match of {
        Json::Object(fields) => {
            found.extend(fields.get("expr").and_then(Json::as_str).map(str::to_owned));
            fields.values().for_each(|value| expressions(value, found));
        }
        Json::Array(values) => values.iter().for_each(|value| expressions(value, found)),
        _ => {}
    }
}

#[test]
#[ignore = "needs prometheus; run by make test-system"]
fn prometheus_scrapes_nodes_and_evaluates_rules_and_dashboard() {
    let nodes = ring::start(3, &[]);
    nodes[0].client().add("key", "value").succeeded();
    let mut settings = block("docs/metrics.md", "scrape_configs:");
    for (number, node) in nodes.iter().enumerate() {
        let named = format!("10.0.0.{}:3000", number + 1);
        assert!(settings.contains(&named), "{settings}");
        settings = settings.replace(&named, &node.http().to_string());
    }
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/prometheus/lally-alerts.yml");
    let settings = format!("{GLOBAL}rule_files: ['{}']\n{settings}", rules.display());
    let dir = tempfile::tempdir().unwrap();
    let prometheus = Prometheus::start(dir.path(), &settings);

    eventually("all nodes are read", TIMEOUT, || {
        let up = prometheus.query("up{job=\"lally\"} == 1")?;
        let ready = prometheus.query("lally_ready == 1")?;
        is(up.len() == 3 && ready.len() == 3, format!("{up:?} {ready:?}"))
    });
    eventually("all rules are evaluated", TIMEOUT, || {
        let groups = prometheus.ask("GET", "/api/v1/rules", "")?;
        let rules = groups["groups"][0]["rules"].as_array().cloned().unwrap_or_default();
        is(rules.len() > 10 && rules.iter().all(|rule| rule["health"] == "ok"), groups)
    });
    let mut asked = Vec::new();
    expressions(
        &serde_json::from_str(include_str!("../../../docs/grafana/lally.json")).unwrap(),
        &mut asked,
    );
    assert!(asked.len() > 30);
    for expression in asked {
        let expression = expression.replace("$instance", ".*").replace("$__rate_interval", "1m");
        prometheus.query(&expression).unwrap_or_else(|error| panic!("{expression}: {error}"));
    }
}
