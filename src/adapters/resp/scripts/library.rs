//! `Library`: Lua code that registers functions. `Catalog`: all libraries of the cluster.
//!
//! Libraries are data: the fields of the hash [`InternalKey::Functions`]. Each value is a line of JSON that describes the
//! library, and then its code. So a node finds a function without running any Lua, and two versions of a library never mix.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use lally_domain::{Collection, InternalKey, KeyType, Record, Timestamp};
use lally_ports::Transaction;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::protocol::reply::CommandError;

/// The metadata of a library, which is available without running its code.
#[derive(Serialize, Deserialize)]
pub(crate) struct Library {
    pub(crate) name: String,
    /// The SHA-1 of its code.
    pub(crate) sha: String,
    /// The library's functions, by lower-case name.
    pub(crate) functions: BTreeMap<String, FunctionInfo>,
}

/// What a library has passed to `redis.register_function`, except for the function itself.
#[derive(Serialize, Deserialize)]
pub(crate) struct FunctionInfo {
    pub(crate) name: String,
    pub(crate) description: Option<String>,
    pub(crate) flags: Vec<String>,
}

/// A snapshot of all libraries.
#[derive(Default)]
pub(crate) struct Catalog {
    checksum: u64,
    stored: Collection,
    pub(crate) libraries: BTreeMap<String, Arc<Library>>,
    /// The library of each function, by lower-case function name. After a network partition, several libraries can
    /// define the same function. Then the last library in alphabetical order wins.
    pub(crate) by_function: HashMap<String, Arc<Library>>,
}

/// Caches the most recently read catalog.
#[derive(Default)]
pub(crate) struct CatalogCache(Mutex<Arc<Catalog>>);

/// The name of the library with this code, from a first line such as `#!lua name=shop`. `None` if that line is invalid.
pub fn library_name(code: &[u8]) -> Option<String> {
    Library::name_in(code).ok()
}

impl Library {
    /// Parses the library name from the first line of `code`, such as `#!lua name=shop`.
    pub(crate) fn name_in(code: &[u8]) -> Result<String, CommandError> {
        let rest =
            code.strip_prefix(b"#!").ok_or(CommandError::new("ERR Missing library metadata"))?;
        let (line, _) =
            split_line(rest).ok_or(CommandError::new("ERR Invalid library metadata"))?;
        let line = String::from_utf8_lossy(line);
        let (engine, options) = line.split_once(char::is_whitespace).unwrap_or((&line, ""));
        let mut name = None;
        for option in options.split_whitespace() {
            let pair = option.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"));
            let (_, value) =
                pair.ok_or_else(|| format!("ERR Invalid metadata value given: {option:.128}"))?;
            if name.replace(value.trim_matches(['"', '\''])).is_some() {
                return Err(CommandError::new(
                    "ERR Invalid metadata value, name argument was given multiple times",
                ));
            }
        }
        let name = name.ok_or(CommandError::new("ERR Library name was not given"))?;
        if name.is_empty() || !name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_') {
            return Err(CommandError::new(
                "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
            ));
        }
        if !engine.eq_ignore_ascii_case("lua") {
            return Err(format!("ERR Engine '{engine:.128}' not found").into());
        }
        Ok(name.to_owned())
    }

    /// Encodes the library for storage: one line of JSON metadata, then the code.
    pub(crate) fn encode(&self, code: &[u8]) -> Vec<u8> {
        [&serde_json::to_vec(self).unwrap_or_default(), &b"\n"[..], code].concat()
    }
}

impl Catalog {
    pub(crate) fn of(record: &Record, now: Timestamp) -> Self {
        let (checksum, stored) =
            (record.checksum(now), record.collection(KeyType::Hash, now).unwrap_or_default());
        let (mut libraries, mut by_function) = (BTreeMap::new(), HashMap::new());
        let decode = |value: &[u8]| serde_json::from_slice::<Library>(split_line(value)?.0).ok();
        for library in stored.elements().filter_map(|it| decode(&it.value())).map(Arc::new) {
            libraries.insert(library.name.clone(), library);
        }
        for library in libraries.values() {
            by_function
                .extend(library.functions.keys().map(|it| (it.clone(), Arc::clone(library))));
        }
        Self { checksum, stored, libraries, by_function }
    }

    pub(crate) fn code(&self, library: &Library) -> Vec<u8> {
        let value = self.stored.get(library.name.as_bytes()).map(|it| it.value());
        value.as_deref().and_then(split_line).unwrap_or_default().1.to_vec()
    }

    pub(crate) fn codes(&self) -> Vec<Vec<u8>> {
        self.libraries.values().map(|library| self.code(library)).collect()
    }

    /// The length of all stored values.
    pub(crate) fn bytes(&self) -> usize {
        self.stored.elements().map(|it| it.value().len()).sum()
    }
}

impl CatalogCache {
    /// The catalog as a transaction sees it. It is built again only if the libraries have changed.
    pub(crate) fn read(&self, data: &mut dyn Transaction) -> Arc<Catalog> {
        let (record, now) = (data.record(&InternalKey::Functions.key()), data.now());
        let checksum = record.as_ref().map_or(0, |record| record.checksum(now));
        let mut cached = self.0.lock();
        if cached.checksum != checksum {
            *cached = Arc::new(record.map(|record| Catalog::of(&record, now)).unwrap_or_default());
        }
        Arc::clone(&cached)
    }
}

/// The first line and the rest.
fn split_line(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = memchr::memchr(b'\n', text)?;
    text.get(..end).zip(text.get(end + 1..))
}
