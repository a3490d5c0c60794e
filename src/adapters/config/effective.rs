//! `Settings`: the value of each key, and where it was set.
//!
//! A node uses [`Config`](crate::Config). `Settings` is for showing a configuration and for comparing two of them. It has the values
//! as they were written. Secrets are in files, so only paths appear here. The path of a webhook's URL can be a secret
//! too, so the URL is shown only up to its host.

use std::path::PathBuf;

use axum::http::Uri;
use figment::value::Value;
use serde_json::{Value as Json, json};

use crate::config::KEYS;
use crate::forms::RedisPort;
use crate::setting::{KeySpec, Kind};
use crate::value_parsers::list_of;

/// Where the value of a key comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SettingSource {
    Default,
    /// The configuration file with this path.
    File(String),
    /// The environment variable with this name.
    Environment(String),
    /// The command-line flag with this name.
    CommandLine(String),
}

impl SettingSource {
    /// Describes where `key` was set, for an error message.
    pub(super) fn place(&self, key: &str) -> String {
        match self {
            Self::Default => format!("the default of {key}"),
            Self::File(path) => format!("configuration file {path}, key {key}"),
            Self::Environment(name) => format!("environment variable {name} (key {key})"),
            Self::CommandLine(flag) => format!("flag {flag} (key {key})"),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::File(_) => "file",
            Self::Environment(_) => "environment",
            Self::CommandLine(_) => "command line",
        }
    }

    fn name(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::File(name) | Self::Environment(name) | Self::CommandLine(name) => Some(name),
        }
    }
}

/// The valid value of a key, and where it comes from.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Effective {
    pub(super) value: Value,
    pub(super) source: SettingSource,
}

/// How settings are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShowForm {
    /// Whether to show where each value comes from.
    pub with_sources: bool,
    /// Whether to print JSON, for programs.
    pub json: bool,
}

/// Every key with its current value.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// The file that was read, if any.
    pub(super) file: Option<PathBuf>,
    /// The value of each key, in the order of [`KEYS`].
    pub(super) keys: Vec<Effective>,
}

impl Settings {
    pub(super) fn all(&self) -> impl Iterator<Item = (&'static KeySpec, &Effective)> {
        KEYS.iter().zip(&self.keys)
    }

    /// The message for a valid configuration.
    pub fn validation_summary(&self) -> String {
        let count = |kind| self.all().filter(|(_, s)| s.source.kind() == kind).count();
        let file = match &self.file {
            Some(path) => format!("{} from {}", count("file"), path.display()),
            None => "no file".to_owned(),
        };
        let (variables, flags) = (count("environment"), count("command line"));
        format!(
            "fine: {} settings ({file}, {variables} from the environment, {flags} from the command \
             line)\n",
            self.all().count()
        )
    }

    /// The settings as YAML, which is a valid configuration file, or as JSON.
    pub fn shown(&self, form: ShowForm) -> String {
        if form.json {
            let all = self.all().map(|(key, it)| (key.name.to_owned(), it.json(key, form)));
            let object = Json::Object(all.collect());
            return format!("{object:#}\n");
        }
        let lines: String = self.all().map(|(key, it)| it.line(key, form)).collect();
        let file = self.file.as_ref().map(|path| one_line(&path.display().to_string()));
        let file = file.map_or("none".to_owned(), |path| path);
        format!("# configuration file: {file}\n{lines}")
    }
}

impl Effective {
    /// The value as users see it. `null` if there is none.
    pub(super) fn shown(&self, key: &KeySpec) -> Json {
        let json = serde_json::to_value(&self.value).unwrap_or_default();
        match key.kind {
            Kind::List => list_of(&self.value, |item| Ok(item.to_owned())).ok().into(),
            Kind::Section => without_secrets(json),
            _ if key.name == "redis_port" && json.is_null() => RedisPort::DEFAULT.into(),
            _ => json,
        }
    }

    fn json(&self, key: &KeySpec, form: ShowForm) -> Json {
        if !form.with_sources {
            return self.shown(key);
        }
        json!({"value": self.shown(key), "source": self.source.kind(), "name": self.source.name()})
    }

    fn line(&self, key: &KeySpec, form: ShowForm) -> String {
        let line = format!("{}: {}", key.name, yaml(&self.shown(key)));
        if !form.with_sources {
            return line + "\n";
        }
        let name = self.source.name().map(|name| format!(" {}", one_line(name)));
        format!("{line}  # {}{}\n", self.source.kind(), name.unwrap_or_default())
    }
}

/// Hides the parts of a section that may be secret. The replacement is not valid in a configuration file.
fn without_secrets(mut value: Json) -> Json {
    let items = match &mut value {
        Json::Array(items) => items.as_mut_slice(),
        one => std::slice::from_mut(one),
    };
    for url in items.iter_mut().filter_map(|item| item.get_mut("url")) {
        let parsed = url.as_str().and_then(|text| text.parse::<Uri>().ok());
        let place = parsed.as_ref().and_then(|url| Some((url.scheme_str()?, url.authority()?)));
        *url = match place {
            Some((scheme, host)) => format!("{scheme}://{host}/<hidden>").into(),
            None => "<hidden>".into(),
        };
    }
    value
}

fn yaml(value: &Json) -> String {
    let plain = match value {
        Json::String(_) => serde_yaml::to_string(value).ok(),
        _ => None,
    };
    let plain = plain.map(|text| text.trim_end().to_owned()).filter(|text| !text.contains('\n'));
    // JSON is valid YAML.
    plain.unwrap_or_else(|| value.to_string())
}

/// Makes text safe for a YAML comment.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, "?")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigInputs, Flags};

    fn settings(args: &[&str], env: &[(&str, &str)]) -> Settings {
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        ConfigInputs::new(Flags::parse(args).unwrap(), env).load().unwrap().1
    }

    const PLAIN: ShowForm = ShowForm { with_sources: false, json: false };
    const SOURCES: ShowForm = ShowForm { with_sources: true, json: false };

    #[test]
    fn every_key_is_shown_with_its_source() {
        let shown = settings(
            &["--http-port", "1", "--seed-node", "a:1", "--seed-node", "b:2"],
            &[("LALLY_MAX_MEMORY", "1GiB"), ("RUST_LOG", "warn")],
        )
        .shown(SOURCES);
        for key in &*KEYS {
            assert!(shown.contains(&format!("\n{}: ", key.name)), "{}: {shown}", key.name);
        }
        for line in [
            "# configuration file: none",
            "http_port: 1  # command line --http-port",
            "seed_node: [\"a:1\",\"b:2\"]  # command line --seed-node",
            "max_memory: 1GiB  # environment LALLY_MAX_MEMORY",
            "log_level: warn  # environment RUST_LOG",
            "max_body_bytes: 7340032  # default",
            "replay_log: null  # default",
        ] {
            assert!(shown.lines().any(|shown| shown == line), "{line}: {shown}");
        }
    }

    #[test]
    fn shown_settings_round_trip_as_config_file() {
        let dir = tempfile::tempdir().unwrap();
        let odd = "it's # a: \"path\"\nof two lines";
        let args = ["--data-dir", odd, "--hooks", "audit", "--fresh", "--read-quorum=majority"];
        let first = settings(&args, &[]);
        for (number, form) in [PLAIN, SOURCES].into_iter().enumerate() {
            let file = dir.path().join(number.to_string());
            std::fs::write(&file, first.shown(form)).unwrap();
            let again = settings(&["--config", file.to_str().unwrap()], &[]);
            for ((key, one), (_, two)) in first.all().zip(again.all()) {
                assert_eq!(one.shown(key), two.shown(key), "{}", key.name);
            }
        }
    }

    #[test]
    fn sections_are_shown_with_secrets_hidden() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lally.yml");
        let policy = "policy: [{refuse: remove, keys: ['frozen:*']}]";
        let webhooks = "webhooks: [{name: s, url: 'http://h:1/token?more', secret_file: /f}]";
        std::fs::write(&file, format!("{policy}\n{webhooks}\n")).unwrap();
        let path = file.display().to_string();
        let settings = settings(&["--config", &path], &[]);
        let shown = settings.shown(SOURCES);
        let policy = r#"policy: [{"keys":["frozen:*"],"refuse":"remove"}]"#;
        assert!(shown.contains(&format!("\n{policy}  # file {path}\n")), "{shown}");
        assert!(shown.contains("http://h:1/<hidden>") && shown.contains("/f"), "{shown}");
        let json = settings.shown(ShowForm { json: true, ..PLAIN });
        let all = format!("{shown}{json}{}", settings.shown(PLAIN));
        assert!(!all.contains("token?more"), "{all}");
        let json: Json = serde_json::from_str(&json).unwrap();
        assert_eq!(json["webhooks"][0]["name"], "s");
        assert!(
            settings.validation_summary().contains("2 from"),
            "{}",
            settings.validation_summary()
        );
        // A hidden URL is not accepted as a URL.
        std::fs::write(&file, shown).unwrap();
        let refused =
            ConfigInputs::new(Flags::parse(&["--config", &path]).unwrap(), []).load().unwrap_err();
        assert!(refused.to_string().contains("webhook 1, url"), "{refused}");
        // Sections that are not set are listed too.
        let none = self::settings(&[], &[]).shown(SOURCES);
        assert!(none.contains("\nwebhooks: null  # default\n"), "{none}");
    }

    #[test]
    fn json_output_keeps_value_types() {
        let shown = |form| -> Json {
            serde_json::from_str(&settings(&["--http-port", "1"], &[]).shown(form)).unwrap()
        };
        let plain = shown(ShowForm { json: true, ..PLAIN });
        assert_eq!(plain["http_port"], 1);
        assert_eq!((&plain["fresh"], &plain["seed_node"]), (&json!(false), &Json::Null));
        let sources = shown(ShowForm { json: true, ..SOURCES });
        let port = json!({"value": 1, "source": "command line", "name": "--http-port"});
        assert_eq!(sources["http_port"], port);
        let bind = json!({"value": "127.0.0.1", "source": "default", "name": null});
        assert_eq!(sources["bind"], bind);
    }
}
