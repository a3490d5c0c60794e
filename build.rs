//! Generates the peer protocol from `proto/`. `protox` parses it, so the build needs no `protoc`.

use tonic_prost_build::Builder;

/// These fields are large. Without a box, every request and reply would have their size.
const BOXED: [&str; 2] = ["Reply.kind.copy", "Applied.previous"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let descriptors = protox::compile(["lally/v1/peer.proto"], ["proto"])?;
    let generator = tonic_prost_build::configure().bytes(".").btree_map(".");
    BOXED.iter().fold(generator, Builder::boxed).compile_fds(descriptors)?;
    Ok(())
}
