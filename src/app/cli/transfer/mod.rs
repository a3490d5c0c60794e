//! `lally import` and `lally export`: data into a cluster and out of it.
//!
//! An import reads `lines` of JSON, `files` of Redis, or a running Redis (`source`), which it can `check`, `copy` and `follow`.
//! It runs on a thread of its own, and writes to a `target`.

mod check;
mod copy;
mod effects;
mod export;
mod files;
mod follow;
mod import;
mod lines;
mod session;
mod source;
mod target;

pub(crate) use export::{ExportArgs, export};
pub(crate) use import::{ImportArgs, import};
