//! `Changes`: how a new configuration differs, and which differences take effect while a node runs.
//!
//! Settings that can change at run time are read for each request or connection. One that has already started keeps
//! the old limits. All other settings need a restart, and are reported until then.

use std::fmt;

use serde_json::Value as Json;

use crate::config::KEYS;
use crate::effective::Settings;

/// The differences between a new configuration and the one that a node runs with.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Changes {
    /// Changes that take effect at once.
    pub live: Vec<Change>,
    /// Keys whose changes need a restart.
    pub need_restart: Vec<&'static str>,
}

/// A key whose value has changed.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// The key.
    pub key: &'static str,
    from: Json,
    to: Json,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] = [&self.from, &self.to].map(|value| match value {
            Json::Null => "none".to_owned(),
            Json::String(text) => text.clone(),
            other => other.to_string(),
        });
        write!(f, "{}: {from} -> {to}", self.key)
    }
}

impl Settings {
    /// How `new` differs from the settings that the node runs with.
    ///
    /// # Errors
    /// If the file that these settings came from no longer exists. A mistaken `mv` would otherwise reset every limit
    /// to its default.
    pub fn changes_to(&self, new: &Self) -> Result<Changes, String> {
        if let (Some(path), None) = (&self.file, &new.file) {
            let path = path.display();
            return Err(format!(
                "configuration file {path} does not exist any more; to use the defaults, create an empty file"
            ));
        }
        let mut changes = Changes::default();
        for ((key, was), is) in self.all().zip(&new.keys) {
            if key.canonical(&was.value) == key.canonical(&is.value) {
                continue;
            }
            if key.is_live {
                let (from, to) = (was.shown(key), is.shown(key));
                changes.live.push(Change { key: key.name, from, to });
            } else {
                changes.need_restart.push(key.name);
            }
        }
        Ok(changes)
    }

    /// Applies the settings of `new` that can change at run time. All other settings keep their startup values.
    pub fn take_live(&mut self, new: &Self) {
        self.file.clone_from(&new.file);
        for ((key, was), is) in KEYS.iter().zip(&mut self.keys).zip(&new.keys) {
            if key.is_live {
                was.clone_from(is);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigInputs, Flags};

    fn settings(args: &[&str]) -> Settings {
        ConfigInputs::new(Flags::parse(args).unwrap(), []).load().unwrap().1
    }

    fn changes(from: &[&str], to: &[&str]) -> Changes {
        settings(from).changes_to(&settings(to)).unwrap()
    }

    #[test]
    fn live_changes_are_separated_from_those_needing_restart() {
        let to = ["--max-memory=1GiB", "--fsync=always", "--log-level=debug", "--grpc-port=1"];
        let changes = changes(&["--read-quorum=2", "--max-memory=2GiB"], &to);
        let live: Vec<_> = changes.live.iter().map(ToString::to_string).collect();
        let expected = [
            "read_quorum: 2 -> 1",
            "log_level: info -> debug",
            "max_memory: 2GiB -> 1GiB",
            "max_reply_memory: 536870912 -> 268435456",
        ];
        assert_eq!(live, expected);
        assert_eq!(changes.need_restart, ["fsync", "grpc_port"]);
    }

    #[test]
    fn same_value_in_other_units_is_not_a_change() {
        let from = ["--max-memory=1GiB", "--request-timeout=2s", "--max-value-bytes=1024"];
        let to = ["--max-memory=1024MiB", "--request-timeout=2000ms", "--max-value-bytes=1KiB"];
        assert_eq!(changes(&from, &to), Changes::default());
        // Only sizes and durations are converted.
        assert_eq!(changes(&["--data-dir=1s"], &["--data-dir=1000ms"]).need_restart, ["data_dir"]);
    }

    #[test]
    fn change_needing_restart_is_reported_until_restart() {
        let (mut running, new) = (settings(&[]), settings(&["--max-in-flight=7", "--bind=::1"]));
        running.take_live(&new);
        let left = running.changes_to(&new).unwrap();
        assert_eq!((left.live, left.need_restart), (vec![], vec!["bind"]));
        let back = running.changes_to(&settings(&[])).unwrap();
        assert_eq!(back.live.len(), 1);
        assert!(back.need_restart.is_empty());
    }

    #[test]
    fn changed_sections_need_restart() {
        let dir = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            let file = dir.path().join("lally.yml");
            std::fs::write(&file, text).unwrap();
            settings(&["--config", file.to_str().unwrap()])
        };
        let webhook =
            |rest: &str| format!("webhooks: {{name: s, url: 'http://h/a', secret_file: f{rest}}}");
        let before = read(&format!("policy: [{{refuse: [add]}}]\n{}", webhook("")));
        let same = read(&format!("{}\npolicy: {{refuse: add}}", webhook(", timeout: 5s")));
        assert_eq!(before.changes_to(&same).unwrap(), Changes::default());
        let other = read(&format!("policy: {{refuse: get}}\n{}", webhook(", timeout: 6s")));
        let changes = before.changes_to(&other).unwrap();
        assert_eq!((changes.live, changes.need_restart), (vec![], vec!["policy", "webhooks"]));
        assert_eq!(before.changes_to(&read(&webhook(""))).unwrap().need_restart, ["policy"]);
        // A change is also found in the hidden part of a URL.
        let moved =
            read(&format!("policy: {{refuse: add}}\n{}", webhook("").replace("h/a", "h/b")));
        assert_eq!(before.changes_to(&moved).unwrap().need_restart, ["webhooks"]);
    }

    #[test]
    fn reload_rejects_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lally.yml");
        std::fs::write(&file, "").unwrap();
        let with = settings(&["--config", file.to_str().unwrap()]);
        let refused = with.changes_to(&settings(&[])).unwrap_err();
        assert!(refused.contains("lally.yml") && refused.contains("empty file"), "{refused}");
        assert!(settings(&[]).changes_to(&with).is_ok());
    }

    /// The table in `docs/configuration.md` lists exactly the settings that can change at run time.
    #[test]
    fn docs_list_all_live_settings() {
        let reference = include_str!("../../../docs/configuration.md");
        let start = reference.find("## Changing settings").unwrap();
        let table = reference[start..].split("\n## ").next().unwrap();
        for key in &*KEYS {
            let row = format!("| `{}` |", key.name);
            assert_eq!(table.contains(&row), key.is_live, "{}", key.name);
        }
    }
}
