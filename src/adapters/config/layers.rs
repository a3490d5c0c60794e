//! Merges the layers of the configuration. From lowest to highest priority: defaults, file, environment, command
//! line.
//!
//! Each layer is checked before the next one overrides it. So a mistake in the file is an error even if a flag
//! overrides it. Otherwise it would only show up later, when the flag is gone.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use figment::Figment;
use figment::providers::Serialized;
use figment::value::{Dict, Value};

use crate::config::{CONFIG, Config, KEYS};
use crate::effective::{Effective, SettingSource, Settings};
use crate::rules::{Mistake, Purpose};
use crate::setting::KeySpec;
use crate::{file, rules, value_parsers};

const RUST_LOG: &str = "RUST_LOG";

/// Everything that is wrong with a configuration, with one text for each mistake. Nothing was changed. Reading it
/// again helps only after the mistakes are corrected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}\n\nFor all settings, try '--help'.", .0.join("\nerror: "))]
pub struct ConfigError(pub Vec<String>);

/// The valid values so far, and the mistakes.
#[derive(Default)]
struct Merged {
    figment: Figment,
    sources: BTreeMap<&'static str, SettingSource>,
    mistakes: Vec<Mistake>,
}

/// Merges all layers. An error lists every mistake in any of them.
pub(super) fn merge(
    flags: &[(&str, String)],
    env: &BTreeMap<String, String>,
    default_file: &Path,
    purpose: Purpose,
) -> Result<(Config, Settings), ConfigError> {
    let (texts, mut merged) = (texts(flags, env), Merged::default());
    let (files, texts): (Vec<_>, Vec<_>) =
        texts.into_iter().partition(|(key, ..)| key.name == CONFIG.name);
    let file = match files.last() {
        Some((key, path, source)) => Some((PathBuf::from(path), source.place(key.name))),
        None => default_file.exists().then(|| (default_file.into(), "configuration file".into())),
    };
    if let Some((path, named_by)) = &file {
        merged.add_file(path, named_by);
    }
    for (key, text, source) in texts {
        merged.add(key, key.typed(&text), source);
    }

    let Merged { figment, mut sources, mut mistakes } = merged;
    let failed = |error: figment::Error| ConfigError(vec![error.to_string()]);
    let mut values: Dict = figment.extract().map_err(failed)?;
    let mut settings = Settings { file: file.map(|(path, _)| path), keys: Vec::new() };
    // The defaults come last, because some depend on other settings.
    for key in &*KEYS {
        let value = values.remove(key.name).unwrap_or_else(|| key.default_value(&values));
        values.insert(key.name.to_owned(), value.clone());
        let source = sources.remove(key.name).unwrap_or(SettingSource::Default);
        settings.keys.push(Effective { value, source });
    }
    let config = figment.join(Serialized::defaults(values)).extract().map_err(failed)?;

    // Rules between settings are only checked for keys without a mistake.
    let is_valid =
        |key: &&str| mistakes.iter().all(|m| !m.keys.is_empty() && !m.keys.contains(key));
    let mut broken = rules::check(&config, &settings, purpose);
    broken.retain(|rule| rule.keys.iter().all(is_valid));
    mistakes.extend(broken);
    if mistakes.is_empty() {
        return Ok((config, settings));
    }
    Err(ConfigError(mistakes.into_iter().map(|mistake| mistake.text).collect()))
}

impl Merged {
    /// Validates a value, and lets it override the earlier values of its key.
    fn add(&mut self, key: &KeySpec, value: Value, source: SettingSource) {
        let Some(value) = present(value) else { return };
        let (place, expected) = (source.place(key.name), &key.expected);
        if key.restricts_access && value.as_str().is_some_and(|text| text.trim().is_empty()) {
            let way_out = "or write None, or leave the key out";
            self.refuse(Some(key), format!("{place}: it is empty; expected {expected}; {way_out}"));
        } else if let Err(wrong) = key.canonical(&value) {
            self.refuse(Some(key), format!("{place}: {wrong}; expected {expected}"));
        } else {
            let layer = Serialized::default(key.name, value);
            self.figment = std::mem::take(&mut self.figment).merge(layer);
            self.sources.insert(key.name, source);
        }
    }

    fn add_file(&mut self, path: &Path, named_by: &str) {
        let shown = path.display().to_string();
        let mapping = match file::mapping(path) {
            Ok(mapping) => mapping,
            Err(wrong) => return self.refuse(None, format!("{named_by}: {shown} {wrong}")),
        };
        for (name, value) in mapping {
            let source = SettingSource::File(shown.clone());
            match (known(&name), Value::serialize(value)) {
                (Ok(key), Ok(value)) => self.add(key, value, source),
                (Ok(key), Err(error)) => {
                    self.refuse(Some(key), format!("{}: {error}", source.place(key.name)));
                }
                (Err(wrong), _) => {
                    self.refuse(None, format!("configuration file {shown}: {wrong}"));
                }
            }
        }
    }

    fn refuse(&mut self, key: Option<&KeySpec>, text: String) {
        self.mistakes.push(Mistake { keys: key.iter().map(|key| key.name).collect(), text });
    }
}

/// The values from the environment and the flags, lowest priority first. Only known variables are read, because
/// orchestrators set others, such as `LALLY_PORT` for a service called `lally`.
fn texts(
    flags: &[(&str, String)],
    env: &BTreeMap<String, String>,
) -> Vec<(&'static KeySpec, String, SettingSource)> {
    let level = KeySpec::find("log_level").zip(env.get(RUST_LOG));
    let level =
        level.map(|(key, text)| (key, rust_log(text), SettingSource::Environment(RUST_LOG.into())));
    let variables = KeySpec::flags().filter_map(|key| {
        Some((key, env.get(&key.variable())?.clone(), SettingSource::Environment(key.variable())))
    });
    let flags = KeySpec::flags().filter_map(|key| {
        let (_, text) = flags.iter().find(|(name, _)| *name == key.name)?;
        Some((key, text.clone(), SettingSource::CommandLine(format!("--{}", key.flag))))
    });
    level.into_iter().chain(variables).chain(flags).filter(|it| !is_absent(&it.1)).collect()
}

fn known(name: &serde_yaml::Value) -> Result<&'static KeySpec, String> {
    let name = name.as_str().ok_or("a key is not a string; expected lines of KEY: VALUE")?;
    KeySpec::find(name).ok_or_else(|| {
        let names: Vec<_> = KEYS.iter().map(|key| key.name).collect();
        let hint = match KeySpec::nearest(name) {
            Some(key) => format!("did you mean {}?", key.name),
            None => format!("expected one of {}", names.join(", ")),
        };
        format!("unknown key {}; {hint}", value_parsers::quoted(name))
    })
}

/// Converts `RUST_LOG` to a `log_level` filter. `RUST_LOG` follows the rules of `tracing_subscriber`, where a word
/// that is not a level names a module to log in full. `log_level` is stricter, so such a word gets `=trace`.
fn rust_log(text: &str) -> String {
    let spelt_out = |part: &str| {
        let bare = !part.is_empty() && !part.contains('=') && !value_parsers::is_level(part);
        if bare { format!("{part}=trace") } else { part.to_owned() }
    };
    if text.contains('[') {
        return text.to_owned();
    }
    text.split(',').map(str::trim).map(spelt_out).collect::<Vec<_>>().join(",")
}

/// Whether this text means "no value".
fn is_absent(text: &str) -> bool {
    matches!(text, "None" | "null" | "~")
}

/// Removes the parts of a value that are not set. `None` if the value itself is not set.
fn present(value: Value) -> Option<Value> {
    match value {
        Value::Empty(..) => None,
        Value::String(_, text) if is_absent(&text) => None,
        Value::Array(tag, items) => {
            Some(Value::Array(tag, items.into_iter().filter_map(present).collect()))
        }
        Value::Dict(tag, values) => {
            let given = values.into_iter().filter_map(|(key, value)| Some((key, present(value)?)));
            Some(Value::Dict(tag, given.collect()))
        }
        value => Some(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::default_max_memory;
    use crate::{ConfigInputs, Flags, Fsync, LogFormat, SeedAddr};
    use lally_domain::QuorumSpec;
    use std::time::Duration;

    const NON_EMPTY_KEYS: [&str; 7] = [
        "tokens",
        "metrics_need_token",
        "http_tls_cert",
        "http_tls_key",
        "peer_tls_ca",
        "peer_tls_cert",
        "peer_tls_key",
    ];

    /// The example from the product's description, word for word.
    const EXAMPLE: &str = "\
fresh: false # Start fresh, wiping the previous AOF log (default: false)
replay_log: None # Path to a custom AOF log file for replay
seed_node: None # IPv4 address and port of the seed node (if joining a cluster)
grpc_port: 50071 # Port for the gRPC server
http_port: 3000 # Port for the HTTP server
read_quorum: 1 # Number of nodes required for a successful read operation
write_quorum: 1 # Number of nodes required for a successful write operation
";

    struct Layers {
        dir: tempfile::TempDir,
        args: Vec<String>,
        env: Vec<(String, String)>,
    }

    fn layers() -> Layers {
        Layers { dir: tempfile::tempdir().unwrap(), args: Vec::new(), env: Vec::new() }
    }

    fn file(content: impl AsRef<[u8]>) -> Layers {
        let layers = layers();
        std::fs::write(layers.path("lally.yml"), content).unwrap();
        layers
    }

    impl Layers {
        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join(name)
        }

        fn args(mut self, args: &[&str]) -> Self {
            self.args.extend(args.iter().map(ToString::to_string));
            self
        }

        fn env(mut self, name: &str, value: &str) -> Self {
            self.env.push((name.to_owned(), value.to_owned()));
            self
        }

        fn load(&self) -> Result<(Config, Settings), ConfigError> {
            let args: Vec<_> = self.args.iter().map(String::as_str).collect();
            let inputs = ConfigInputs::new(Flags::parse(&args).unwrap(), self.env.clone());
            ConfigInputs { default_file: self.path("lally.yml"), ..inputs }.load()
        }

        fn config(&self) -> Config {
            self.load().unwrap().0
        }

        /// The error message of an invalid configuration.
        fn refused(&self) -> String {
            self.load().unwrap_err().to_string()
        }
    }

    fn assert_says(message: &str, parts: &[&str]) {
        for part in parts {
            assert!(message.contains(part), "{part:?} is not in {message:?}");
        }
    }

    #[test]
    fn empty_configuration_uses_defaults() {
        let config = layers().config();
        assert_eq!(layers().load().unwrap().1.file, None);
        assert!(!config.fresh && config.replay_log.is_none() && config.seed_node.is_empty());
        assert!(!config.recover_from_peers);
        assert_eq!((config.http_port, config.grpc_port), (3_000, 50_071));
        assert_eq!((config.read_quorum, config.write_quorum), (QuorumSpec::ONE, QuorumSpec::ONE));
        assert_eq!(config.bind.to_string(), "127.0.0.1");
        assert_eq!(config.advertise_addr, None);
        assert_eq!(config.data_dir, PathBuf::from("./lally-data"));
        assert_eq!((config.fsync, config.log_format), (Fsync::EverySec, LogFormat::Text));
        assert_eq!((config.cluster_name.as_str(), config.log_level.as_str()), ("lally", "info"));
        assert_eq!(config.request_timeout, Duration::from_secs(2));
        assert_eq!((config.max_value_bytes, config.max_body_bytes), (1 << 20, 7 << 20));
        assert_eq!(config.max_memory, default_max_memory());
        assert_eq!(config.max_clock_drift, Duration::from_millis(500));
        assert_eq!(config.anti_entropy_interval, Duration::from_secs(30));
        assert_eq!(config.tombstone_grace, Duration::from_secs(60));
        assert_eq!(config.max_absence, Duration::from_secs(604_800));
        assert!(config.hooks.is_empty());
        assert!(config.worker_threads.get() >= 1);
        assert_eq!((config.max_in_flight, config.max_connections), (1_024, 4_096));
        assert_eq!(config.header_read_timeout, Duration::from_secs(5));
        assert_eq!(config.body_read_timeout, Duration::from_secs(10));
        assert_eq!(config.keep_alive_timeout, Duration::from_secs(120));
        assert_eq!(config.shutdown_delay, Duration::from_secs(1));
    }

    #[test]
    fn example_file_equals_defaults() {
        let layers = file(EXAMPLE);
        let (config, settings) = layers.load().unwrap();
        assert_eq!(settings.file, Some(layers.path("lally.yml")));
        assert_eq!(config, self::layers().config());
    }

    #[test]
    fn empty_file_is_accepted() {
        for content in ["", "\n", "# nothing\n", "---\n", "{}"] {
            assert_eq!(file(content).config().http_port, 3_000);
        }
    }

    #[test]
    fn precedence_is_flags_then_environment_then_file_then_defaults() {
        let layers = file("http_port: 1\n");
        assert_eq!(layers.config().http_port, 1);
        let layers = layers.env("LALLY_HTTP_PORT", "2");
        assert_eq!(layers.config().http_port, 2);
        assert_eq!(layers.args(&["--http-port", "3"]).config().http_port, 3);
    }

    #[test]
    fn null_in_any_spelling_keeps_lower_layer_value() {
        for absent in ["None", "null", "~", "", "\"None\"", "\"~\""] {
            let is_refused = |name| absent.is_empty() && NON_EMPTY_KEYS.contains(&name);
            for key in KEYS.iter().filter(|key| !is_refused(key.name)) {
                let config = file(format!("{}: {absent}\n", key.name)).config();
                assert_eq!(config, layers().config());
            }
        }
        for absent in ["None", "null", "~"] {
            let layers = file("http_port: 1\n").env("LALLY_HTTP_PORT", absent);
            assert_eq!(layers.args(&["--http-port", absent]).config().http_port, 1);
        }
        assert_eq!(file("http_port: 1\n").env("LALLY_HTTP_PORT", "").config().http_port, 1);
        assert!(layers().args(&["--config", "None"]).load().is_ok());
    }

    #[test]
    fn blank_security_settings_are_rejected() {
        for name in NON_EMPTY_KEYS {
            let key = KeySpec::find(name).unwrap();
            let says = [name, "it is empty", "expected", "None"];
            for blank in ["", "\"\"", "'  '", "# later"] {
                let layers = file(format!("{name}: {blank}\n"));
                assert_says(&layers.refused(), &[&says[..], &["lally.yml"]].concat());
                // Even if a flag overrides it.
                let overruled = layers.args(&[&format!("--{}=None", key.flag)]);
                assert_says(&overruled.refused(), &says);
            }
            for blank in ["", " "] {
                let variable = key.variable();
                let from_env = layers().env(&variable, blank).refused();
                assert_says(&from_env, &[&says[..], &[&variable]].concat());
                let flag = format!("--{}={blank}", key.flag);
                assert_says(&layers().args(&[&flag]).refused(), &says);
            }
        }
        let all: String = NON_EMPTY_KEYS.map(|name| format!("{name}:\n")).concat();
        assert_eq!(file(all).refused().matches("it is empty").count(), NON_EMPTY_KEYS.len());
    }

    #[test]
    fn every_setting_can_be_given_in_every_layer() {
        let settings = [
            ("fresh", "true"),
            ("recover_from_peers", "true"),
            ("seed_node", "127.0.0.1:9"),
            ("http_port", "0"),
            ("grpc_port", "0"),
            ("read_quorum", "majority"),
            ("write_quorum", "2"),
            ("bind", "0.0.0.0"),
            ("insecure", "true"),
            ("advertise_addr", "db-1.internal"),
            ("data_dir", "some/dir"),
            ("fsync", "always"),
            ("cluster_name", "prod"),
            ("request_timeout", "500ms"),
            ("log_level", "debug"),
            ("log_format", "json"),
            ("max_value_bytes", "16MiB"),
            ("max_body_bytes", "20MiB"),
            ("max_memory", "8GiB"),
            ("max_clock_drift", "1s"),
            ("failover_timeout", "2s"),
            ("copies", "3"),
            ("zone", "eu-1a"),
            ("replace_after", "5m"),
            ("transfer_rate", "1MiB"),
            ("redis_reads", "local"),
            ("redis_cluster_port", "7000"),
            ("redis_socket", "redis.sock"),
            ("redis_advertise_addr", "db.example:7000"),
            ("backup_dir", "backups"),
            ("backup_interval", "5m"),
            ("backup_keep", "3"),
            ("hooks", "audit"),
            ("anti_entropy_interval", "1m"),
            ("tombstone_grace", "2h"),
            ("max_absence", "4h"),
            ("min_absence", "3h"),
            ("eviction", "allkeys-lfu"),
            ("worker_threads", "3"),
            ("max_in_flight", "10"),
            ("max_connections", "20"),
            ("header_read_timeout", "1s"),
            ("body_read_timeout", "2s"),
            ("keep_alive_timeout", "3s"),
            ("shutdown_delay", "8s"),
            ("tokens", "tokens.yml"),
            ("metrics_need_token", "true"),
            ("allowed_origins", "https://app.example.com"),
            ("console", "false"),
            ("http_tls_cert", "a.pem"),
            ("http_tls_key", "a.key"),
            ("peer_tls_ca", "ca.pem"),
            ("peer_tls_cert", "b.pem"),
            ("peer_tls_key", "b.key"),
            ("max_pending_bytes", "20MiB"),
            ("max_headers", "12"),
            ("max_header_bytes", "9KiB"),
            ("write_timeout", "4s"),
            ("max_log_queue", "5MiB"),
            ("max_hints", "6MiB"),
            ("max_peer_connections", "13"),
            ("max_peer_streams", "16"),
            ("peer_timeout", "7s"),
        ];
        let (mut flags, mut variables) = (layers(), layers());
        let mut yaml = String::new();
        for (name, text) in settings {
            let key = KeySpec::find(name).unwrap();
            yaml.extend([name, ": ", text, "\n"]);
            variables = variables.env(&key.variable(), text);
            flags = flags.args(&[&format!("--{}={text}", key.flag)]);
        }
        let from_file = file(&yaml).config();
        assert_eq!(flags.config(), from_file);
        assert_eq!(variables.config(), from_file);
        assert_eq!(from_file.write_quorum.to_string(), "2");
        assert_eq!(from_file.max_body_bytes, 20 << 20);
        assert_eq!(from_file.max_memory, Some(8 << 30));
        assert_ne!(from_file.worker_threads.get(), 0);
        assert_eq!((from_file.max_connections, from_file.max_in_flight), (20, 10));
        assert_eq!((from_file.max_headers, from_file.max_header_bytes), (12, 9 << 10));
        let timeouts = [
            from_file.header_read_timeout,
            from_file.body_read_timeout,
            from_file.keep_alive_timeout,
            from_file.shutdown_delay,
            from_file.write_timeout,
            from_file.peer_timeout,
        ];
        assert_eq!(timeouts.map(|timeout| timeout.as_secs()), [1, 2, 3, 8, 4, 7]);
        assert_eq!((from_file.max_log_queue, from_file.max_hints), (5 << 20, 6 << 20));
        assert_eq!((from_file.max_peer_connections, from_file.max_peer_streams), (13, 16));
        assert_eq!(from_file.max_pending_bytes, 20 << 20);
        let replay = layers().env("LALLY_REPLAY_LOG", "/x.aof").config().replay_log;
        assert_eq!(replay, Some(PathBuf::from("/x.aof")));
    }

    #[test]
    fn seeds_accept_commas_lists_and_repeated_flags() {
        let expected: Vec<SeedAddr> = [("127.0.0.1", 1), ("localhost", 2)]
            .map(|(host, port)| SeedAddr { host: host.to_owned(), port })
            .into();
        for layers in [
            file("seed_node: 127.0.0.1:1, localhost:2\n"),
            file("seed_node: [\"127.0.0.1:1\", \"localhost:2\", None]\n"),
            file("seed_node:\n  - 127.0.0.1:1\n  - localhost:2\n  - 127.0.0.1:1\n"),
            layers().env("LALLY_SEED_NODE", "127.0.0.1:1,localhost:2"),
            layers().args(&["--seed-node", "127.0.0.1:1", "--seed_node", "localhost:2"]),
        ] {
            assert_eq!(layers.config().seed_node, expected);
        }
    }

    #[test]
    fn config_path_precedence_is_flag_then_variable_then_default() {
        let layers = file("http_port: 1\n");
        let (second, third) = (layers.path("2.yml"), layers.path("3.yml"));
        std::fs::write(&second, "http_port: 2\n").unwrap();
        std::fs::write(&third, "http_port: 3\n").unwrap();
        let layers = layers.env("LALLY_CONFIG", second.to_str().unwrap());
        assert_eq!(layers.config().http_port, 2);
        let layers = layers.args(&["--config", third.to_str().unwrap()]);
        assert_eq!(layers.config().http_port, 3);
        assert_eq!(layers.load().unwrap().1.file, Some(third));
    }

    #[test]
    fn missing_named_file_is_rejected() {
        let message = layers().args(&["--config", "/no/such.yml"]).refused();
        assert_says(&message, &["--config", "/no/such.yml", "does not exist", "YAML file"]);
        let message = layers().env("LALLY_CONFIG", "/no/such.yml").refused();
        assert_says(&message, &["LALLY_CONFIG", "/no/such.yml", "does not exist"]);
    }

    #[test]
    fn file_that_is_not_yaml_mapping_is_rejected() {
        let layers = layers();
        std::fs::create_dir(layers.path("lally.yml")).unwrap();
        assert_says(&layers.refused(), &["lally.yml", "is a directory"]);
        let endless = "#".repeat(1_024 * 1_024 + 1);
        for (content, says) in [
            (&b"\xff\xfe"[..], "not UTF-8"),
            (b"- a\n- b\n", "not a mapping"),
            (b"hello\n", "not a mapping"),
            (b"a: [\n", "not valid YAML"),
            (b"http_port: 1\nhttp_port: 1\n", "duplicate entry"),
            (b"http_port: 1\n---\nhttp_port: 2\n", "not valid YAML"),
            (b"5: x\n", "a key is not a string"),
            (endless.as_bytes(), "longer than"),
        ] {
            assert_says(&file(content).refused(), &["lally.yml", says]);
        }
    }

    #[test]
    fn unknown_key_is_rejected_with_suggestion() {
        let message = file("http_prot: 3000\n").refused();
        assert_says(
            &message,
            &["lally.yml", "unknown key \"http_prot\"", "did you mean http_port?"],
        );
        let message = file("colour: red\n").refused();
        assert_says(&message, &["\"colour\"", "expected one of fresh, replay_log", "http_port"]);
        assert_says(&file("config: x.yml\n").refused(), &["unknown key \"config\""]);
    }

    #[test]
    fn unknown_variables_are_ignored() {
        let layers = layers().env("LALLY_PORT", "tcp://10.0.0.1:80").env("LALLY_NOPE", "1");
        assert_eq!(layers.config(), self::layers().config());
    }

    #[test]
    fn invalid_value_error_names_source_key_and_expected_form() {
        for (key, wrong, form) in [
            ("fresh", "maybe", "true or false"),
            ("recover_from_peers", "seldom", "true or false"),
            ("http_port", "65536", "from 0 to 65535"),
            ("http_port", "abc", "from 0 to 65535"),
            ("grpc_port", "-1", "from 0 to 65535"),
            ("read_quorum", "0", "majority or all"),
            ("write_quorum", "two", "majority or all"),
            ("write_quorum", "1.5", "majority or all"),
            ("seed_node", "10.0.0.1", "HOST:PORT"),
            ("seed_node", "10.0.0.1:0", "HOST:PORT"),
            ("seed_node", "0.0.0.0:1", "HOST:PORT"),
            ("bind", "localhost", "IPv4 or IPv6"),
            ("advertise_addr", "0.0.0.0", "that peers can reach"),
            ("advertise_addr", "224.0.0.1:1", "that peers can reach"),
            ("fsync", "sometimes", "always, everysec or never"),
            ("cluster_name", "a b", "1 to 64 characters"),
            ("request_timeout", "2 apples", "from 1ms to 10s"),
            ("request_timeout", "0s", "from 1ms to 10s"),
            ("request_timeout", "11s", "from 1ms to 10s"),
            ("log_level", "loud", "off, error, warn"),
            ("log_format", "xml", "text or json"),
            ("max_value_bytes", "0", "16MiB"),
            ("max_value_bytes", "17MiB", "16MiB"),
            ("max_body_bytes", "1B", "128MiB"),
            ("max_memory", "0", "1MiB or more"),
            ("max_memory", "1023KiB", "1MiB or more"),
            ("max_memory", "1 GB", "1MiB or more"),
            ("max_memory", "half", "1MiB or more"),
            ("max_clock_drift", "2h", "to 1h"),
            ("failover_timeout", "10ms", "from 100ms"),
            ("copies", "0", "all, or a whole number"),
            ("copies", "10", "from 1 to 9"),
            ("zone", "a/b", "1 to 64 characters"),
            ("replace_after", "1ms", "from 1s"),
            ("transfer_rate", "0", "from 1KiB"),
            ("redis_reads", "near", "primary or local"),
            ("hooks", "webhook", "the known hooks are: audit"),
            ("anti_entropy_interval", "1ms", "10ms to 24h"),
            ("worker_threads", "0", "from 1 to 1024"),
            ("max_in_flight", "0", "from 1 to 1000000"),
            ("max_connections", "many", "from 1 to 1000000"),
            ("header_read_timeout", "1ms", "10ms to 10m"),
            ("body_read_timeout", "11m", "10ms to 10m"),
            ("keep_alive_timeout", "60", "10ms to 24h"),
            ("shutdown_delay", "11m", "0ms to 10m"),
            ("max_pending_bytes", "1KiB", "from 1MiB to 64GiB"),
            ("max_headers", "7", "from 8 to 1024"),
            ("max_headers", "1025", "from 8 to 1024"),
            ("max_header_bytes", "8191", "from 8KiB to 1MiB"),
            ("write_timeout", "9ms", "from 10ms to 1h"),
            ("max_log_queue", "0", "from 1MiB to 64GiB"),
            ("max_hints", "65GiB", "from 64KiB to 64GiB"),
            ("max_peer_connections", "0", "from 1 to 1000000"),
            ("max_peer_streams", "15", "from 16 to 65536"),
            ("peer_timeout", "61s", "from 100ms to 1m"),
        ] {
            let spec = KeySpec::find(key).unwrap();
            let message = file(format!("{key}: {wrong}\n")).refused();
            assert_says(&message, &["lally.yml", key, form]);
            let message = layers().env(&spec.variable(), wrong).refused();
            assert_says(&message, &[&format!("environment variable {}", spec.variable()), form]);
            let message = layers().args(&[&format!("--{}={wrong}", spec.flag)]).refused();
            assert_says(&message, &[&format!("flag --{}", spec.flag), key, form]);
        }
    }

    #[test]
    fn quorum_above_copies_is_rejected() {
        for key in ["read_quorum", "write_quorum"] {
            assert_says(&file(format!("copies: 2\n{key}: 3\n")).refused(), &[key, "copies"]);
            assert_eq!(file(format!("copies: 3\n{key}: 3\n")).config().copies, 3);
            assert_eq!(file(format!("copies: all\n{key}: 3\n")).config().copies, 0);
        }
    }

    #[test]
    fn wrong_yaml_type_is_rejected() {
        for wrong in [
            "http_port: \"3000\"",
            "http_port: 3000.0",
            "http_port: true",
            "http_port: [3000]",
            "http_port: {a: 1}",
            "fresh: \"true\"",
            "fresh: 1",
            "read_quorum: \"2\"",
            "read_quorum: true",
            "cluster_name: 5",
            "data_dir: [a]",
            "seed_node: 5",
            "seed_node: [[\"a:1\"]]",
            "request_timeout: 2",
            "log_level: true",
            "bind: \"\"",
            "http_port: !tag 3000",
        ] {
            assert_says(&file(wrong).refused(), &["lally.yml", wrong.split(':').next().unwrap()]);
        }
    }

    #[test]
    fn invalid_file_value_is_rejected_even_if_overridden() {
        let layers = file("http_port: abc\n").args(&["--http-port", "1"]);
        assert_says(&layers.refused(), &["lally.yml", "http_port"]);
    }

    #[test]
    fn equal_ports_are_rejected_unless_zero() {
        let layers = file("http_port: 7\n").args(&["--grpc-port", "7"]);
        assert_says(&layers.refused(), &["lally.yml, key http_port", "--grpc-port", "both 7"]);
        let message = self::layers().args(&["--http-port", "50071"]).refused();
        assert_says(&message, &["--http-port", "the default of grpc_port"]);
        assert!(self::layers().args(&["--http-port=0", "--grpc-port=0"]).load().is_ok());
    }

    #[test]
    fn fresh_and_replay_log_exclude_each_other_across_layers() {
        let layers = file("replay_log: old.aof\n").args(&["--fresh"]);
        assert_says(&layers.refused(), &["flag --fresh", "lally.yml, key replay_log", "together"]);
        let overruled = file("fresh: true\n").args(&["--fresh=false", "--replay-log", "x"]);
        assert!(overruled.load().is_ok());
    }

    #[test]
    fn remote_seed_requires_non_loopback_bind() {
        let seed = ["--seed-node", "10.0.0.1:50071"];
        let message = layers().args(&seed).refused();
        assert_says(&message, &["--bind", "10.0.0.1:50071", "127.0.0.1", "--seed-node"]);
        assert!(
            layers().args(&["--bind", "::1", "--seed-node", "[2001:db8::1]:1"]).load().is_err()
        );
        assert!(layers().args(&seed).args(&["--bind", "0.0.0.0", "--insecure"]).load().is_ok());
        for near in ["127.0.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "localhost:1", "db-1:1"] {
            assert!(layers().args(&["--seed-node", near]).load().is_ok(), "{near}");
        }
    }

    #[test]
    fn max_pending_bytes_must_fit_largest_body() {
        let message = layers().args(&["--max-pending-bytes", "1MiB"]).refused();
        assert_says(&message, &["max-pending-bytes", "max_body_bytes", "longest body"]);
        let config = layers().args(&["--max-pending-bytes", "7MiB"]).config();
        assert_eq!(config.max_pending_bytes, config.max_body_bytes);
    }

    #[test]
    fn max_body_bytes_must_fit_largest_value() {
        let config = layers().args(&["--max-value-bytes", "4MiB"]).config();
        assert_eq!(config.max_body_bytes, 28 << 20);
        let layers = layers().args(&["--max-value-bytes", "4MiB", "--max-body-bytes", "3MiB"]);
        assert_says(&layers.refused(), &["--max-body-bytes", "--max-value-bytes", "less than"]);
    }

    #[test]
    fn rust_log_overrides_file_but_not_lally_log_level() {
        let level = |layers: Layers| layers.config().log_level;
        let layers = || file("log_level: warn\n");
        assert_eq!(level(layers()), "warn");
        assert_eq!(level(layers().env("RUST_LOG", "debug,hyper")), "debug,hyper=trace");
        let both = layers().env("RUST_LOG", "debug").env("LALLY_LOG_LEVEL", "error");
        assert_eq!(level(both), "error");
        assert_says(
            &layers().env("RUST_LOG", "a=b=c").refused(),
            &["environment variable RUST_LOG"],
        );
    }

    #[test]
    fn empty_flag_value_is_rejected() {
        assert_says(&layers().args(&["--data-dir="]).refused(), &["--data-dir", "path"]);
    }

    #[test]
    fn docs_contain_example_file() {
        assert!(include_str!("../../../docs/configuration.md").contains(EXAMPLE));
    }
}
