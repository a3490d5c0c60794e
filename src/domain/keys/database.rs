//! The numbered databases of Redis, as prefixes of keys.
//!
//! Database 0 has no prefix. Keys of database n begin with a zero byte, `db`, the number and a zero byte. Tokens and policy
//! look at the name behind that, so they mean the same in every database.

/// The number of databases.
pub const DATABASES: u32 = 16;

/// The length of the longest prefix.
pub(crate) const MAX_PREFIX_BYTES: usize = 6;

/// What the keys of a database begin with.
pub fn database_prefix(db: u32) -> Vec<u8> {
    if db == 0 { Vec::new() } else { format!("\0db{db}\0").into_bytes() }
}

/// The database of a key, and its name there. [Internal keys](crate::InternalKey) are in number [`DATABASES`].
pub fn split_database(key: &[u8]) -> (u32, &[u8]) {
    match key {
        [0, b'd', b'b', digit @ b'1'..=b'9', 0, name @ ..] => (u32::from(digit - b'0'), name),
        [0, b'd', b'b', b'1', digit @ b'0'..=b'5', 0, name @ ..] => {
            (10 + u32::from(digit - b'0'), name)
        }
        [0, ..] if key.starts_with(super::internal_key::PREFIX) => (DATABASES, key),
        _ => (0, key),
    }
}

/// The name of a key in its database.
pub fn without_database(key: &[u8]) -> &[u8] {
    split_database(key).1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_database_prefixes_are_stripped() {
        for db in 0..200 {
            let key = [database_prefix(db), b"name".to_vec()].concat();
            assert_eq!(split_database(&key) == (db, b"name"), db < DATABASES, "{db}");
        }
        assert_eq!(without_database(b"\0db1\0\0db2\0a"), b"\0db2\0a");
        assert_eq!(without_database(b"\0db0\0a"), b"\0db0\0a");
    }
}
