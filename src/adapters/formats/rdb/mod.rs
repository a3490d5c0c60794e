//! RDB, the format of the snapshots and `DUMP` payloads of Redis and Valkey.
//!
//! The layout is that of `rdb.c`, `listpack.c`, `ziplist.c` and `t_stream.c` in Redis. No crate reads streams and functions, reads
//! the files of Valkey, and writes the format.

pub mod codes;
pub mod input;
pub mod packed;
pub mod reader;
pub mod streams;
pub mod values;
pub mod writer;

pub use reader::count_steps;
