//! `LastAddresses`: the IP address that worked last for each name. It is used when the name does not resolve.
//!
//! The addresses are kept in a file, so that a node can be restarted during a DNS outage. An outdated address does
//! no harm: a node refuses calls that are meant for another one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;

/// The maximum number of names. When it is reached, all are dropped. Those in use are added again.
const MAX_NAMES: usize = 1_024;

/// The address of the last connection, by `HOST:PORT`.
#[derive(Debug, Default)]
pub(crate) struct LastAddresses {
    known: Mutex<BTreeMap<String, SocketAddr>>,
    path: Option<PathBuf>,
    /// Held while the file is written.
    saving: Mutex<()>,
}

impl LastAddresses {
    /// Loads the addresses from a file, and writes them there when one changes.
    pub(crate) fn kept_in(path: PathBuf) -> Self {
        let known = load(&path).unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), %error, "cannot read the last known node addresses");
            BTreeMap::new()
        });
        Self { known: Mutex::new(known), path: Some(path), saving: Mutex::default() }
    }

    /// The last address at which a name was reached.
    pub(crate) fn of(&self, name: &str) -> Option<SocketAddr> {
        self.known.lock().get(name).copied()
    }

    /// Remembers the address at which a name was reached.
    pub(crate) fn note(self: &Arc<Self>, name: &str, addr: SocketAddr) {
        let mut known = self.known.lock();
        if known.get(name) == Some(&addr) {
            return;
        }
        if known.len() >= MAX_NAMES {
            known.clear();
        }
        known.insert(name.to_owned(), addr);
        drop(known);
        if self.path.is_some() {
            let this = Arc::clone(self);
            drop(tokio::task::spawn_blocking(move || this.save()));
        }
    }

    fn save(&self) {
        let Some(path) = &self.path else { return };
        let _turn = self.saving.lock();
        let known = self.known.lock().clone();
        if let Err(error) = replace(path, &known) {
            tracing::warn!(file = %path.display(), %error, "cannot save the last known node addresses");
        }
    }
}

fn load(path: &Path) -> io::Result<BTreeMap<String, SocketAddr>> {
    match fs::read(path) {
        Ok(text) => Ok(serde_json::from_slice(&text)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(error),
    }
}

fn replace(path: &Path, known: &BTreeMap<String, SocketAddr>) -> io::Result<()> {
    let draft = path.with_extension("new");
    fs::write(&draft, serde_json::to_vec_pretty(known)?)?;
    fs::rename(&draft, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_survive_a_restart_and_an_unreadable_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("addresses.json");
        let addr: SocketAddr = "[::1]:50071".parse().unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let addresses = Arc::new(LastAddresses::kept_in(path.clone()));
            assert_eq!(addresses.of("db-1:50071"), None);
            addresses.note("db-1:50071", addr);
        });
        // Waits until the file is written.
        drop(runtime);
        assert_eq!(LastAddresses::kept_in(path.clone()).of("db-1:50071"), Some(addr));
        fs::write(&path, "").unwrap();
        assert_eq!(LastAddresses::kept_in(path).of("db-1:50071"), None);
    }
}
