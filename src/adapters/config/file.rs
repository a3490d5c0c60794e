//! Reads the configuration file: YAML of limited size.

use std::fmt;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, Visitor};

use crate::setting::KeySpec;

/// Size limit of the configuration file. It guards against reading a device or a log that was given by mistake.
const MAX_FILE_BYTES: u64 = 1_024 * 1_024;

/// The contents of the file. An error is the end of a sentence that begins with the path.
pub(super) fn mapping(path: &Path) -> Result<serde_yaml::Mapping, String> {
    let text = read_text(path)?;
    let yaml: serde_yaml::Value =
        serde_yaml::from_str(&text).map_err(|error| not_yaml(&text, &error))?;
    match yaml {
        serde_yaml::Value::Null => Ok(serde_yaml::Mapping::new()),
        serde_yaml::Value::Mapping(mut mapping) => {
            mapping.extend(blank_in(&text).into_iter().map(|key| (key.into(), "".into())));
            Ok(mapping)
        }
        _ => Err("is not a mapping; expected lines of KEY: VALUE".to_owned()),
    }
}

fn not_yaml(text: &str, error: &serde_yaml::Error) -> String {
    let is_indented_by_tab = |line: &str| line.trim_start_matches(' ').starts_with('\t');
    match text.lines().position(is_indented_by_tab) {
        Some(at) => {
            format!(
                "is not valid YAML: {error}; line {} begins with a tab, expected spaces",
                at + 1
            )
        }
        None => format!("is not valid YAML: {error}"),
    }
}

/// The text of the file. An error is the end of a sentence that begins with the path.
fn read_text(path: &Path) -> Result<String, String> {
    let fails = |error: std::io::Error| match error.kind() {
        ErrorKind::NotFound => "does not exist; expected the path of a YAML file".to_owned(),
        ErrorKind::IsADirectory => "is a directory; expected the path of a YAML file".to_owned(),
        _ => format!("cannot be read: {error}"),
    };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(fails)?;
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(fails)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!("is longer than {MAX_FILE_BYTES} bytes"));
    }
    let text = String::from_utf8(bytes).map_err(|_| "is not UTF-8 text".to_owned())?;
    // Some editors write a byte-order mark at the beginning.
    Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text))
}

/// The keys that restrict access and are empty. This needs its own pass, because parsing turns an empty value into `null`.
fn blank_in(yaml: &str) -> Vec<String> {
    // Other mistakes are reported when the file is parsed as a whole.
    serde_yaml::Deserializer::from_str(yaml).deserialize_map(BlankKeys).unwrap_or_default()
}

struct BlankKeys;

impl<'de> Visitor<'de> for BlankKeys {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<String>, A::Error> {
        let mut blank = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            if !KeySpec::find(&name).is_some_and(|key| key.restricts_access) {
                map.next_value::<IgnoredAny>()?;
            } else if map.next_value::<String>()?.trim().is_empty() {
                blank.push(name);
            }
        }
        Ok(blank)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_value_is_distinguished_from_explicit_null() {
        for (yaml, expected) in [
            ("tokens:", &["tokens"][..]),
            ("tokens: # none yet", &["tokens"]),
            (
                "http_port: 1\npeer_tls_ca:\nhttp_tls_key: ''\nseed_node:\n",
                &["peer_tls_ca", "http_tls_key"],
            ),
            ("{tokens: , http_port: 1}", &["tokens"]),
            ("tokens: '  '", &["tokens"]),
            ("tokens: null", &[]),
            ("tokens: ~", &[]),
            ("tokens: None", &[]),
            ("tokens: a", &[]),
            ("metrics_need_token: false", &[]),
            ("policy:\n  - tokens:\n", &[]),
            ("# tokens:\n", &[]),
            ("", &[]),
            ("tokens: [", &[]),
        ] {
            assert_eq!(blank_in(yaml), expected, "{yaml}");
        }
    }

    #[test]
    fn all_tls_and_token_keys_restrict_access() {
        for key in KeySpec::flags() {
            assert_eq!(
                key.restricts_access,
                key.name.contains("_tls_") || key.name.contains("token"),
                "{}",
                key.name
            );
        }
    }
}
