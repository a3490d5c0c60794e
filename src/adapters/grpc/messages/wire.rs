//! The messages and stubs generated from `proto/lally/v1/peer.proto` by `build.rs`.

#![allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]

tonic::include_proto!("lally.v1");
