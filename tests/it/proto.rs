//! The Rust code for the peer protocol is generated once and committed, so that a build needs no generator.

use std::fs;
use std::path::Path;

/// Writes the file anew instead of comparing it: `make proto`.
const WRITE: &str = "LALLY_TEST_PROTO";

#[test]
fn the_generated_code_is_that_of_the_protocol() {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let descriptors = protox::compile(["lally/v1/peer.proto"], [&proto]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let generator = tonic_prost_build::configure().bytes(".").out_dir(dir.path());
    // These are large, and every request and reply would have their size.
    let boxed = ["Request.kind.call", "Reply.kind.copy", "Reply.kind.called", "Applied.previous"];
    let generator = boxed.iter().fold(generator, tonic_prost_build::Builder::boxed);
    generator.compile_fds(descriptors).unwrap();
    let generated = fs::read_to_string(dir.path().join("lally.v1.rs")).unwrap();
    let committed = proto.join("lally.v1.rs");
    if std::env::var_os(WRITE).is_some() {
        fs::write(committed, generated).unwrap();
        return;
    }
    assert!(fs::read_to_string(committed).unwrap() == generated, "run `make proto`");
}
