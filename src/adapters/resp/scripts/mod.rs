//! Scripts in Lua: `EVAL` and its relatives.
//!
//! * `engine` compiles them, `calls` runs them, and `limits` bounds their time and memory.
//! * `library` stores functions, which run like scripts.
//! * `prelude.lua` is what they see of Lua.
//! * `values` converts between Lua and replies.
//! * `patterns` finds texts, with limits that the library of Lua does not have.
//! * `json`, `msgpack`, `bits` and `pack` are the libraries that Redis has, too.

mod bits;
pub(crate) mod calls;
pub(crate) mod engine;
mod json;
pub(crate) mod library;
mod limits;
mod msgpack;
mod pack;
mod patterns;
mod sources;
mod values;
