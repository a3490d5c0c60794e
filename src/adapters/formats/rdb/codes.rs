//! The constants of the RDB format: versions, value types, and opcodes.

use crc::{CRC_64_REDIS, Crc, Table};

pub(super) static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(super) const REDIS_7_0: u16 = 10;
pub(super) const REDIS_7_4: u16 = 12;
/// The first RDB version in which Valkey has its own value types.
pub(super) const VALKEY_9: u16 = 80;

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const ZSET_TEXT: u8 = 3;
pub(super) const HASH: u8 = 4;
pub(super) const ZSET: u8 = 5;
pub(super) const MODULE: u8 = 7;
pub(super) const LIST_ZIPLIST: u8 = 10;
pub(super) const SET_INTSET: u8 = 11;
pub(super) const ZSET_ZIPLIST: u8 = 12;
pub(super) const HASH_ZIPLIST: u8 = 13;
pub(super) const LIST_ZIPLISTS: u8 = 14;
pub(super) const STREAM_1: u8 = 15;
pub(super) const HASH_LISTPACK: u8 = 16;
pub(super) const ZSET_LISTPACK: u8 = 17;
pub(super) const LIST_LISTPACKS: u8 = 18;
/// The stream type that adds totals, and how many entries each group has read.
pub(super) const STREAM_2: u8 = 19;
pub(super) const SET_LISTPACK: u8 = 20;
/// The stream type that adds when each consumer last received an entry.
pub(super) const STREAM_3: u8 = 21;
pub(super) const VALKEY_HASH_EXPIRING: u8 = 22;
pub(super) const HASH_EXPIRING: u8 = 24;
pub(super) const HASH_LISTPACK_EXPIRING: u8 = 25;
/// The stream type that adds the ids of idempotent producers.
pub(super) const STREAM_4: u8 = 26;
/// The stream type that adds pending entries without a consumer.
pub(super) const STREAM_5: u8 = 27;
pub(super) const ARRAY: u8 = 28;

pub(super) const KEY_METADATA: u8 = 243;
pub(super) const SLOT_SIZES: u8 = 244;
pub(super) const LIBRARY: u8 = 245;
pub(super) const MODULE_STATE: u8 = 247;
pub(super) const IDLE_TIME: u8 = 248;
pub(super) const FREQUENCY: u8 = 249;
pub(super) const PROPERTY: u8 = 250;
pub(super) const DATABASE_SIZES: u8 = 251;
pub(super) const EXPIRY_MS: u8 = 252;
pub(super) const EXPIRY_SECONDS: u8 = 253;
pub(super) const DATABASE: u8 = 254;
pub(super) const END: u8 = 255;

/// Flags of an entry of a stream.
pub(super) const DELETED: i64 = 1;
pub(super) const SAME_FIELDS: i64 = 2;

/// The name of a Lally-specific property, which Redis skips. It has one byte for each value of the next key:
/// 1 if the value is binary even though it is valid UTF-8.
pub(super) const BINARY_VALUES: &[u8] = b"lally-binary";
