//! Binary keys and values, through every interface of a node.

use std::fs;
use std::process::Command;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::handshake;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpStream;

use super::node::{Node, Setup};
use super::ring;

/// The URL path of a binary key that contains `0xFF`, NUL and slashes.
const KEY_PATH: &str = "/values/%FF%00key/with%2Fslash";
const KEY_BASE64: &str = "/wBrZXkvd2l0aC9zbGFzaA==";

fn every_byte() -> Vec<u8> {
    (0..=u8::MAX).cycle().take(40_000).collect()
}

async fn send(
    node: &Node,
    method: Method,
    path: &str,
    media_type: &str,
    body: &[u8],
) -> Response<Bytes> {
    let stream = TokioIo::new(TcpStream::connect(node.http()).await.unwrap());
    let (mut sender, connection) = handshake(stream).await.unwrap();
    let request = Request::builder().method(method).uri(path).header(HOST, "localhost");
    let request = request.header(CONTENT_TYPE, media_type).body(Full::<Bytes>::from(body.to_vec()));
    let exchange = async move {
        let (head, body) = sender.send_request(request.unwrap()).await.unwrap().into_parts();
        Response::from_parts(head, body.collect().await.unwrap().to_bytes())
    };
    // The connection ends when the exchange drops its sender.
    tokio::join!(exchange, connection).0
}

async fn read(node: &Node, path: &str) -> (StatusCode, String, Vec<u8>) {
    let response = send(node, Method::GET, path, "", b"").await;
    let media_type = response.headers()[CONTENT_TYPE].to_str().unwrap().to_owned();
    (response.status(), media_type, response.body().to_vec())
}

#[tokio::test(flavor = "multi_thread")]
async fn binary_key_and_value_survive_replication_and_restart() {
    let first = Setup::new().start_ready();
    let mut second = Setup::new().seed(first.grpc()).start_ready();
    ring::wait_joined([&first, &second]);
    let binary = "application/octet-stream";
    let path = format!("{KEY_PATH}?quorum=all");
    let stored = send(&first, Method::PUT, &path, binary, &every_byte()).await;
    assert_eq!(stored.status(), StatusCode::OK);
    let answer: serde_json::Value = serde_json::from_slice(stored.body()).unwrap();
    assert_eq!(answer["key"], json!({ "base64": KEY_BASE64 }));
    assert_eq!((&answer["value"], &answer["quorum"]["achieved"]), (&json!(null), &json!(2)));
    let expected = (StatusCode::OK, binary.to_owned(), every_byte());
    assert_eq!(read(&first, KEY_PATH).await, expected);
    assert_eq!(read(&second, KEY_PATH).await, expected);
    second.kill9();
    second.restart();
    second.wait_ready();
    assert_eq!(read(&second, KEY_PATH).await, expected);
    assert_eq!(read(&second, "/values/no%20such%20key").await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn text_and_binary_values_keep_their_type() {
    let node = Setup::new().start_ready();
    let mut client = node.client();
    let bytes = json!({ "base64": "aGk=" });
    client.call("POST", "/add", &json!({ "key": "b", "value": bytes })).succeeded();
    client.call("POST", "/add", &json!({ "key": "t", "value": "hi" })).succeeded();
    let mut got =
        |key: &str| client.call("POST", "/get", &json!({ "key": key })).json()["value"].clone();
    assert_eq!([got("b"), got("t")], [bytes, json!("hi")]);
    let octets = "application/octet-stream".to_owned();
    assert_eq!(read(&node, "/values/b").await, (StatusCode::OK, octets, b"hi".to_vec()));
    // A page that somebody stored is never run by a browser.
    let page = b"<script>alert(1)</script>";
    send(&node, Method::PUT, "/values/page", "text/html", page).await;
    let (status, media_type, body) = read(&node, "/values/page").await;
    assert_eq!((status, media_type.as_str()), (StatusCode::OK, "text/plain; charset=utf-8"));
    assert_eq!(body, page);
    let head = send(&node, Method::HEAD, "/values/page", "", b"").await;
    assert_eq!(head.headers()["content-length"], "25");
    assert_eq!(head.headers()["x-content-type-options"], "nosniff");
    assert!(head.headers()["lally-timestamp"].to_str().unwrap().ends_with('Z'));
    let wrong = send(&node, Method::PUT, "/values/x", "text/plain", &[0xff]).await;
    assert_eq!(wrong.status(), StatusCode::BAD_REQUEST);
    let posted = send(&node, Method::POST, "/values/x", "", b"").await;
    assert_eq!(posted.status(), StatusCode::METHOD_NOT_ALLOWED);
}

#[test]
fn binary_file_round_trips_through_cli_and_log_dump() {
    let setup = Setup::new();
    let (from, to) = (setup.dir().join("in.bin"), setup.dir().join("dump.jsonl"));
    fs::write(&from, every_byte()).unwrap();
    let mut node = setup.start_ready();
    let addr = node.http().to_string();
    let lally = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lally"));
        let output = command.args(args).env("LALLY_ADDR", &addr).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        output.stdout
    };
    lally(&["add", "file", "--file", from.to_str().unwrap()]);
    assert_eq!(lally(&["get", "file"]), every_byte());
    assert_eq!(lally(&["get", "file", "--raw"]), every_byte());
    node.terminate();
    let dumped = node.setup().run_command(["log", "dump", "lally-data"]);
    assert!(dumped.stdout.contains(r#""value":{"base64":"AAEC"#), "{}", dumped.stderr);
    fs::write(&to, &dumped.stdout).unwrap();
    let other = Setup::new();
    fs::create_dir(other.data_dir()).unwrap();
    let imported =
        other.run_command(["log", "import", to.to_str().unwrap(), "--data-dir", "lally-data"]);
    assert_eq!(imported.code, Some(0), "{}", imported.stderr);
    let node = other.start_ready();
    let mut command = Command::new(env!("CARGO_BIN_EXE_lally"));
    let output =
        command.args(["get", "file", "--addr", &node.http().to_string()]).output().unwrap();
    assert!(output.stdout == every_byte());
}
