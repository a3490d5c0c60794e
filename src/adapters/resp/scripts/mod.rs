//! Scripts in Lua: `EVAL` and its relatives.
//!
//! * `engine` compiles them, `calls` runs them, and `limits` bounds their time and memory.
//! * `library` stores functions, which run like scripts.
//! * `prelude.lua` defines the Lua environment that scripts see.
//! * `values` converts between Lua and replies.
//! * `patterns` implements Lua's pattern matching, with limits that Lua's own library does not have.
//! * `json`, `msgpack`, `bits` and `pack` are the libraries that Redis has, too.

pub(crate) mod bits;
pub(crate) mod calls;
pub(crate) mod engine;
pub(crate) mod json;
pub(crate) mod library;
pub(crate) mod limits;
pub(crate) mod msgpack;
pub(crate) mod pack;
pub(crate) mod patterns;
pub(crate) mod sources;
pub(crate) mod values;
