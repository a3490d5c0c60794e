//! RDB, the format of the snapshots and `DUMP` payloads of Redis and Valkey.
//!
//! The layout is that of `rdb.c`, `listpack.c`, `ziplist.c` and `t_stream.c` in Redis. No crate reads streams and functions, reads
//! the files of Valkey, and writes the format.

mod codes;
pub(crate) mod input;
mod packed;
pub(crate) mod reader;
mod streams;
mod values;
pub(crate) mod writer;

pub use reader::count_steps;
