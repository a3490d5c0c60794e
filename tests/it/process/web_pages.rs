//! Cross-origin requests that web pages make browsers send to a node without tokens.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde_json::json;

use super::client::{Client, JSON, Reply};
use super::node::{Node, Setup};
use super::program::Program;

const APP: (&str, &str) = ("origin", "https://app.example.com");

fn add(client: &mut Client, origin: (&str, &str)) -> Reply {
    let body = json!({"key": "k", "value": "v"}).to_string();
    client.send("POST", "/add", &[JSON, origin], body.as_bytes())
}

#[test]
fn foreign_origin_can_neither_read_nor_write() {
    let node = Setup::new().start_ready();
    let mut client = node.client();
    for origin in ["http://evil.test", "null", "http://localhost:1"] {
        add(&mut client, ("origin", origin)).failed(403, "forbidden");
        client.send("GET", "/admin/backup", &[("origin", origin)], b"").failed(403, "forbidden");
    }
    assert_eq!(client.get("k").value(), None);
    add(&mut client, ("origin", &format!("http://{}", node.http()))).succeeded();
    // The browser's preflight request is denied.
    let ask = [APP, ("access-control-request-method", "POST")];
    let asked = client.send("OPTIONS", "/add", &ask, b"");
    assert_eq!((asked.status, asked.header("access-control-allow-origin")), (403, None));
}

#[test]
fn allowed_origin_can_read_and_write() {
    let node = Setup::new().args(["--allowed-origins", APP.1]).start_ready();
    let mut client = node.client();
    let ask = [APP, ("access-control-request-method", "POST")];
    let asked = client.send("OPTIONS", "/add", &ask, b"");
    assert_eq!((asked.status, asked.header("access-control-allow-origin")), (204, Some(APP.1)));
    assert!(asked.header("access-control-allow-headers").unwrap().contains("content-type"));
    let added = add(&mut client, APP).succeeded();
    assert_eq!(added.header("access-control-allow-origin"), Some(APP.1));
    let refused = client.send("GET", "/nope", &[APP], b"");
    assert_eq!((refused.status, refused.header("access-control-allow-origin")), (404, Some(APP.1)));
    add(&mut client, ("origin", "http://evil.test")).failed(403, "forbidden");
    assert_eq!(client.get("k").succeeded().header("access-control-allow-origin"), None);
}

/// A web page that tries to write and read, and reports the result of each attempt on one line.
const PAGE: &str = r#"<!doctype html>
<script type="module">
const node = "http://NODE";
// Without a type, so that the browser need not ask the node first.
const write = (value) => new Blob([JSON.stringify({key: "k", value})]);
const read = {method: "POST", headers: {"content-type": "application/json"}, body: '{"key":"secret"}'};
const tries = [
  fetch(node + "/add", {method: "POST", mode: "no-cors", body: write("blind")}).then(String),
  fetch(node + "/add", {method: "POST", body: write("seen")}).then(answer => answer.text()),
  fetch(node + "/get", read).then(answer => answer.text()),
  fetch(node + "/cluster").then(answer => answer.text()),
];
const report = await Promise.all(tries.map(attempt => attempt.catch(String)));
await fetch("/report", {method: "POST", body: report.join("\n")});
</script>"#;

/// How long a browser may take to load its first page on a busy machine.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(90);

/// Responds to one request with `page`. Returns the request's body if it was the page's report.
fn serve(stream: TcpStream, page: &str) -> std::io::Result<Option<String>> {
    let mut stream = BufReader::new(stream);
    let (mut first, mut length) = (String::new(), 0);
    stream.read_line(&mut first)?;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? <= 2 {
            break;
        }
        let line = line.to_ascii_lowercase();
        if let Some(bytes) = line.strip_prefix("content-length:") {
            length = bytes.trim().parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    let head = "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\nconnection: close\r\ncontent-length:";
    write!(stream.get_mut(), "{head} {}\r\n\r\n{page}", page.len())?;
    Ok(first.starts_with("POST /report").then(|| String::from_utf8(body).unwrap()))
}

/// Opens the test page in a real browser, served from `listener` on localhost. Returns the report's lines.
fn opened_in_browser(listener: TcpListener, node: &Node) -> Vec<String> {
    let page = PAGE.replace("NODE", &node.http().to_string());
    let origin = format!("http://localhost:{}", listener.local_addr().unwrap().port());
    let (report, reported) = mpsc::sync_channel(1);
    thread::spawn(move || {
        for stream in listener.incoming() {
            if let Ok(Some(text)) = serve(stream.unwrap(), &page) {
                return report.send(text);
            }
        }
        Ok(())
    });
    let profile = tempfile::tempdir().unwrap();
    let mut command = Command::new("chromium");
    command
        .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"])
        .args(["--disable-background-networking", "--disable-component-update", "--disable-sync"])
        .arg(format!("--user-data-dir={}", profile.path().display()))
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    if rustix::process::geteuid().is_root() {
        // It does not start as root otherwise.
        command.arg("--no-sandbox");
    }
    let _browser = Program::start(command.arg(origin));
    let report = reported.recv_timeout(BROWSER_TIMEOUT).expect("the page reports nothing");
    report.lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "needs chromium; run by make test-system"]
fn real_browser_gets_access_only_from_allowed_origins() {
    for is_allowed in [false, true] {
        let listener = TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let origin = format!("http://localhost:{}", listener.local_addr().unwrap().port());
        let other = "http://localhost:1".to_owned();
        let allowed = if is_allowed { origin } else { other };
        let node = Setup::new().args(["--allowed-origins", &allowed]).start_ready();
        node.client().add("secret", "of the user").succeeded();
        let report = opened_in_browser(listener, &node);
        let [_, written, read, cluster] = &report[..] else { panic!("{report:?}") };
        let value = node.client().get("k").value();
        if is_allowed {
            assert!(read.contains("of the user") && cluster.contains("members"), "{report:?}");
            assert!(written.contains("success") && value.is_some(), "{report:?}");
        } else {
            assert!([written, read, cluster].iter().all(|s| s.contains("TypeError")), "{report:?}");
            assert_eq!(value, None);
        }
    }
}
