//! Generates the peer protocol from `proto/`. `protox` parses it, so the build needs no `protoc`.

use tonic_prost_build::Builder;

/// These fields are large. Without a box, every request and reply would have their size.
const BOXED: [&str; 4] =
    ["Request.kind.call", "Reply.kind.copy", "Reply.kind.called", "Applied.previous"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let descriptors = protox::compile(["lally/v1/peer.proto"], ["proto"])?;
    let generator = tonic_prost_build::configure().bytes(".");
    BOXED.iter().fold(generator, Builder::boxed).compile_fds(descriptors)?;
    Ok(())
}
