//! `lally import` and `lally export`: move data into and out of a cluster.
//!
//! An import reads `lines` of JSON, `files` of Redis, or a running Redis (`source`), which it can `check`, `copy` and `follow`.
//! It runs on a thread of its own, and writes to a `target`.

pub(crate) mod check;
pub(crate) mod copy;
pub(crate) mod effects;
pub(crate) mod export;
pub(crate) mod files;
pub(crate) mod follow;
pub(crate) mod import;
pub(crate) mod lines;
pub(crate) mod session;
pub(crate) mod source;
pub(crate) mod target;

pub(crate) use export::{ExportArgs, export};
pub(crate) use import::{ImportArgs, import};
