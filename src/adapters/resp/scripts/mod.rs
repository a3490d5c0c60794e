//! Scripts in Lua: `EVAL` and its relatives.
//!
//! * `engine` runs them, and `limits` bounds their time and memory.
//! * `prelude.lua` is what they see of Lua.
//! * `values` converts between Lua and replies.
//! * `patterns` finds texts, with limits that the library of Lua does not have.
//! * `json`, `msgpack`, `bits` and `pack` are the libraries that Redis has, too.

mod bits;
pub(crate) mod engine;
mod json;
mod limits;
mod msgpack;
mod pack;
mod patterns;
mod sources;
mod values;
