//! `Reloader`: reloads the configuration while the node runs.
//!
//! Everything that can be reloaded is a [`Reloadable`]. Each one prepares first, and may refuse. Only
//! when all are prepared, they make the change, which cannot fail. So a configuration takes effect as a
//! whole, or not at all.

use std::sync::Arc;

use lally_config::{Changes, Config, ConfigInputs, Settings, ShowForm};
use lally_engine::LiveSettings;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::log_level::LogSwitch;

/// Something that can change its settings, or the files that they name, while the node runs.
pub(crate) trait Reloadable: Send + Sync {
    /// Prepares for this configuration, without changing anything yet. Called at every reload, even if the
    /// configuration is the same, because the files that it names may have changed. May block.
    ///
    /// # Errors
    /// All reasons why it cannot accept the configuration. Nothing is changed then, here or elsewhere.
    fn prepare(&self, config: &Config) -> Result<Prepared, Vec<String>>;
}

/// A change that is ready to be made.
pub(crate) struct Prepared {
    /// A short description of the change for the log. `None` if only the values of settings change.
    pub(crate) news: Option<String>,
    /// Makes the change. Must not block.
    pub(crate) commit: Box<dyn FnOnce() + Send>,
}

impl Prepared {
    /// A change that only affects the values of settings.
    pub(crate) fn of_keys(commit: impl FnOnce() + Send + 'static) -> Self {
        Self { news: None, commit: Box::new(commit) }
    }
}

/// Reloads the configuration on request.
pub(crate) struct Reloader {
    origin: ConfigInputs,
    /// The settings that the node runs with.
    settings: Mutex<Settings>,
    parts: Vec<Box<dyn Reloadable>>,
    log: Arc<LogSwitch>,
    live: Arc<LiveSettings>,
    asked: Notify,
}

impl Reloader {
    /// Creates a reloader for a node with these settings. `log` is its log level, and `live` counts its reloads.
    pub(crate) fn new(
        origin: ConfigInputs,
        settings: Settings,
        parts: Vec<Box<dyn Reloadable>>,
        log: Arc<LogSwitch>,
        live: Arc<LiveSettings>,
    ) -> Self {
        let (settings, asked) = (Mutex::new(settings), Notify::new());
        Self { origin, settings, parts, log, live, asked }
    }

    /// The settings that the node runs with, and where they come from, as JSON.
    pub(crate) fn shown(&self) -> String {
        self.settings.lock().shown(ShowForm { with_sources: true, json: true })
    }

    /// Requests a reload, which follows soon. A request during a reload causes another one.
    pub(crate) fn ask(&self) {
        self.asked.notify_one();
    }

    /// Reloads on every request, until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let reloading = async {
            loop {
                self.asked.notified().await;
                let this = Arc::clone(&self);
                // This reads files, and a disk may be slow.
                if tokio::task::spawn_blocking(move || this.reload()).await.is_err() {
                    self.live.count_refused();
                    tracing::error!("configuration not reloaded: the reload panicked");
                }
            }
        };
        tokio::select! {
            () = reloading => {}
            () = stop.cancelled() => {}
        }
    }

    fn reload(&self) {
        if let Err(mistakes) = self.try_reload() {
            self.live.count_refused();
            for mistake in mistakes {
                tracing::error!(%mistake, "configuration not reloaded, settings unchanged");
            }
        } else {
            self.live.count_applied();
        }
    }

    /// Reloads the configuration and applies it.
    ///
    /// # Errors
    /// All problems found in the configuration. Nothing was changed.
    fn try_reload(&self) -> Result<(), Vec<String>> {
        let (config, new) = self.origin.load().map_err(|error| error.0)?;
        // Not held while files are read, because requests show the settings. Reloads run one at a time.
        let changes = self.settings.lock().changes_to(&new).map_err(|mistake| vec![mistake])?;
        let (mut ready, mut refused) = (Vec::new(), Vec::new());
        for part in &self.parts {
            match part.prepare(&config) {
                Ok(prepared) => ready.push(prepared),
                Err(reasons) => refused.extend(reasons),
            }
        }
        if !refused.is_empty() {
            return Err(refused);
        }
        let news: Vec<_> = ready.iter().filter_map(|prepared| prepared.news.clone()).collect();
        for prepared in ready {
            (prepared.commit)();
        }
        self.settings.lock().take_live(&new);
        let to = &config.log_level;
        let is_in_changes = changes.live.iter().any(|change| change.key == "log_level");
        self.log.change(to, |from| {
            // This ends a log level that an operator has set meanwhile.
            let back = (!is_in_changes && from != to).then(|| format!("log_level: {from} -> {to}"));
            report(&changes, news.iter().cloned().chain(back));
        });
        Ok(())
    }
}

fn report(changes: &Changes, news: impl Iterator<Item = String>) {
    let of_keys = changes.live.iter().map(ToString::to_string);
    let all: Vec<_> = of_keys.chain(news).collect();
    let all = if all.is_empty() { "nothing".to_owned() } else { all.join(", ") };
    tracing::info!(changed = %all, "configuration reloaded");
    if !changes.need_restart.is_empty() {
        let keys = changes.need_restart.join(", ");
        tracing::warn!(%keys, "these settings have changed and need a restart");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_config::Flags;
    use lally_engine::{NodeSettings, RequestLimits};
    use std::path::Path;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Accepts `max_in_flight` up to a limit.
    struct Part {
        taken: Arc<AtomicUsize>,
        max: usize,
    }

    impl Reloadable for Part {
        fn prepare(&self, config: &Config) -> Result<Prepared, Vec<String>> {
            let (taken, value) = (Arc::clone(&self.taken), config.max_in_flight);
            if value > self.max {
                return Err(vec![format!("{value} is too much")]);
            }
            Ok(Prepared::of_keys(move || taken.store(value, Ordering::Relaxed)))
        }
    }

    /// A reloader for a file, with two parts. The second part refuses large values.
    fn reloader(file: &Path) -> (Reloader, Arc<AtomicUsize>, Arc<AtomicUsize>) {
        let flags = Flags::parse(&["--config", file.to_str().unwrap()]).unwrap();
        let origin = ConfigInputs::new(flags, []);
        let (_, settings) = origin.load().unwrap();
        let live = LiveSettings::new(RequestLimits::from(&NodeSettings::new("c", "a", "b")));
        let (one, two) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let part = |taken: &Arc<AtomicUsize>, max| -> Box<dyn Reloadable> {
            Box::new(Part { taken: Arc::clone(taken), max })
        };
        let parts = vec![part(&one, usize::MAX), part(&two, 10)];
        let log = LogSwitch::new(Arc::new(|_| Ok(())), "info");
        (Reloader::new(origin, settings, parts, log.into(), live.into()), one, two)
    }

    #[test]
    fn reload_applies_to_all_parts_or_none() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lally.yml");
        std::fs::write(&file, "").unwrap();
        let (reloader, one, two) = reloader(&file);
        let mut counts = (0, 0);
        for (text, expected) in [
            ("max_in_flight: 7", Some(7)),
            // Refused by the second part.
            ("max_in_flight: 11", None),
            // By the configuration itself.
            ("max_in_flight: 0", None),
            ("max_in_flight: 8\nfsnyc: always", None),
            ("max_in_flight: [", None),
            ("max_in_flight: 9", Some(9)),
        ] {
            std::fs::write(&file, text).unwrap();
            let before = one.load(Ordering::Relaxed);
            reloader.reload();
            match expected {
                Some(_) => counts.0 += 1,
                None => counts.1 += 1,
            }
            let now = expected.unwrap_or(before);
            assert_eq!((one.load(Ordering::Relaxed), two.load(Ordering::Relaxed)), (now, now));
            let stats = reloader.live.counts();
            assert_eq!((stats.applied, stats.refused), counts, "{text}");
        }
    }

    #[test]
    fn restart_only_setting_does_not_block_reload() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lally.yml");
        std::fs::write(&file, "").unwrap();
        let (reloader, one, _) = reloader(&file);
        std::fs::write(&file, "max_in_flight: 3\nhttp_port: 1\n").unwrap();
        reloader.reload();
        assert_eq!(one.load(Ordering::Relaxed), 3);
        let (_, new) = reloader.origin.load().unwrap();
        let left = reloader.settings.lock().changes_to(&new).unwrap();
        assert_eq!((left.live, left.need_restart), (vec![], vec!["http_port"]));
    }
}
