//! The `lally` binary: the command line, with the built-in adapters.

use std::process::ExitCode;

#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    lally::main(lally::Adapters::default())
}
