//! The sections `policy` and `webhooks`. They exist only in the file, because mappings suit neither a flag nor a variable.

use std::path::PathBuf;
use std::time::Duration;

use axum::http::Uri;
use bytesize::{GIB, KIB};
use figment::value::{Dict, Value};
use lally_domain::MAX_VALUE_BYTES;
use lally_ports::OpKind;

use crate::setting::{KeySpec, Kind, Setting, count, duration, settings, size, switch};
use crate::value_parsers;
use crate::value_parsers::{ValueError, items, list_of, quoted, shown};

/// The expected forms of the sections, for error messages.
pub(super) const POLICY: &str =
    "a list of rules as in docs/hooks.md: - {refuse: [add, remove], keys: [\"frozen:*\"]}";
pub(super) const WEBHOOKS: &str = "a list of webhooks as in docs/hooks.md: - {name: search, url: \"http://HOST/PATH\", secret_file: PATH}";

/// The maximum number of webhooks. Each one has its own thread.
const MAX_WEBHOOKS: usize = 16;

const CHANGES: [OpKind; 4] = [OpKind::Add, OpKind::Remove, OpKind::Expire, OpKind::Increment];

settings! {
    /// One rule of the section `policy`.
    struct PolicyRuleConfig, RULE_KEYS {
        /// The operations that the rule rejects, at least one.
        refuse: Vec<OpKind> = field(|it| kinds(it, &OpKind::ALL));
        /// Patterns of the keys that the rule applies to. Empty means all keys.
        keys: Vec<String> = field(texts).or_default();
        /// Patterns of keys that are excluded.
        except_keys: Vec<String> = field(texts).or_default();
        /// Applies only to values longer than this, in bytes.
        value_over: Option<usize> = size(0, MAX_VALUE_BYTES as u64).optional();
        /// The error message that a rejected client gets.
        reason: Option<String> = field(|it| value_parsers::text(it).map(str::to_owned)).optional();
    }
}

settings! {
    /// One webhook of the section `webhooks`.
    struct WebhookConfig, WEBHOOK_KEYS {
        /// The unique name of the webhook. 1 to 64 characters of `[A-Za-z0-9._-]`, not only dots.
        name: String = field(name);
        /// Where changes are sent: an `http` or `https` URL with a host and without a user name.
        url: Uri = field(url);
        /// The file with the secret that signs requests.
        secret_file: PathBuf = field(value_parsers::path);
        /// The CA certificates to trust instead of those of the system.
        ca_file: Option<PathBuf> = field(value_parsers::path).optional();
        /// Patterns of the keys whose changes are sent. Empty means all keys.
        keys: Vec<String> = field(texts).or_default();
        /// Patterns of keys that are excluded.
        except_keys: Vec<String> = field(texts).or_default();
        /// The kinds of operations that are sent.
        kinds: Vec<OpKind> = field(|it| kinds(it, &CHANGES)).or("add,remove,expire,increment");
        /// Whether values are sent.
        values: bool = switch().or("false");
        /// The timeout of one attempt.
        timeout: Duration = duration("100ms", "60s").or("5s");
        /// The maximum number of requests in flight.
        parallel: usize = count(1, 64).or("4");
        /// How long the delivery of a change is retried.
        give_up_after: Duration = duration("1s", "720h").or("24h");
        /// The size limit of the queue, in bytes.
        max_queue_bytes: u64 = size(64 * KIB, 16 * GIB).or("64MiB");
        /// The size limit of the queue, in changes.
        max_queue_changes: usize = count(1, 1_000_000).or("100000");
        /// Whether the queue is on disk.
        outbox: bool = switch().or("false");
    }
}

pub(super) fn policy(value: &Value) -> Result<Vec<PolicyRuleConfig>, ValueError> {
    section(value, "rule", &RULE_KEYS, |rule: &PolicyRuleConfig, _| {
        (rule.value_over.is_some() && rule.refuse != [OpKind::Add])
            .then(|| "value_over: only add has a value; set refuse: add".to_owned())
    })
}

pub(super) fn webhooks(value: &Value) -> Result<Vec<WebhookConfig>, ValueError> {
    let count = items(value).len();
    if count > MAX_WEBHOOKS {
        return Err(format!("{count} webhooks are more than the maximum of {MAX_WEBHOOKS}"));
    }
    section(value, "webhook", &WEBHOOK_KEYS, |webhook: &WebhookConfig, others| {
        if webhook.ca_file.is_some() && webhook.url.scheme_str() != Some("https") {
            return Some("ca_file: the url is not https".to_owned());
        }
        let other = others.iter().find(|other| other.name == webhook.name)?;
        Some(format!("name: {} is the name of another webhook", quoted(&other.name)))
    })
}

/// Parses one mapping or a list of them. `mistake` validates each item against the items before it.
fn section<T: TryFrom<Dict, Error = String>>(
    value: &Value,
    what: &str,
    keys: &[KeySpec],
    mistake: fn(&T, &[T]) -> Option<String>,
) -> Result<Vec<T>, ValueError> {
    let (known, mut all): (Vec<_>, _) = (keys.iter().map(|key| key.name).collect(), Vec::new());
    for item in items(value) {
        let called = format!("{what} {}", all.len() + 1);
        let values = item
            .as_dict()
            .ok_or_else(|| format!("{called} is not a mapping but {}", shown(item)))?;
        if let Some(unknown) = values.keys().find(|key| !known.contains(&key.as_str())) {
            let (unknown, known) = (quoted(unknown), known.join(", "));
            return Err(format!("{called} has an unknown key {unknown}; known keys: {known}"));
        }
        let read = T::try_from(values.clone()).map_err(|wrong| format!("{called}{wrong}"))?;
        if let Some(wrong) = mistake(&read, &all) {
            return Err(format!("{called}, {wrong}"));
        }
        all.push(read);
    }
    Ok(all)
}

/// A field of a section. It needs no description, because errors show the form of the whole section.
fn field<T: std::fmt::Debug + 'static>(read: fn(&Value) -> Result<T, ValueError>) -> Setting<T> {
    Setting::new(Kind::Text, "", "", read)
}

/// Parses one string or a list of strings. Does not split at commas.
fn texts(value: &Value) -> Result<Vec<String>, ValueError> {
    items(value).iter().map(|item| value_parsers::text(item).map(str::to_owned)).collect()
}

fn kinds(value: &Value, known: &[OpKind]) -> Result<Vec<OpKind>, ValueError> {
    let names = known.iter().map(|kind| kind.as_str()).collect::<Vec<_>>().join(", ");
    let kinds = list_of(value, |name| {
        let kind = known.iter().find(|kind| kind.as_str() == name);
        kind.copied().ok_or_else(|| format!("{} is not one of {names}", quoted(name)))
    })?;
    if kinds.is_empty() { Err("the list is empty".to_owned()) } else { Ok(kinds) }
}

/// Parses the name of a webhook, which must also be valid as a directory name.
fn name(value: &Value) -> Result<String, ValueError> {
    let name = value_parsers::cluster_name(value)?;
    if name.chars().all(|c| c == '.') {
        return Err(format!("{} consists only of dots", quoted(&name)));
    }
    Ok(name)
}

/// Parses the URL of a webhook. Errors do not quote it, because for many services the URL is the only secret.
fn url(value: &Value) -> Result<Uri, ValueError> {
    let text = value_parsers::text(value)?;
    let url: Uri = text.parse().map_err(|_| "it is not a URL".to_owned())?;
    let authority = url.authority().map_or("", |authority| authority.as_str());
    if !matches!(url.scheme_str(), Some("http" | "https")) || url.host().is_none_or(str::is_empty) {
        return Err("expected http://HOST[:PORT]/PATH, or https://".to_owned());
    }
    if authority.contains('@') {
        return Err(
            "user names are not supported; receivers check the signature instead".to_owned()
        );
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;
    use figment::value::Value;

    fn value(yaml: &str) -> Value {
        let yaml: serde_yaml::Value = serde_yaml::from_str(yaml).unwrap();
        Value::serialize(&yaml).unwrap()
    }

    #[test]
    fn rule_requires_only_refuse_field() {
        let rules = policy(&value("[{refuse: remove}]")).unwrap();
        let (refuse, keys, except_keys) = (vec![OpKind::Remove], Vec::new(), Vec::new());
        let least = PolicyRuleConfig { refuse, keys, except_keys, value_over: None, reason: None };
        assert_eq!(rules, [least]);
        let all =
            "[{refuse: [add], keys: 'a,b*', except_keys: ['c'], value_over: 1KiB, reason: r}]";
        let rule = policy(&value(all)).unwrap().remove(0);
        assert_eq!((rule.keys, rule.value_over), (vec!["a,b*".to_owned()], Some(1_024)));
    }

    #[test]
    fn invalid_rule_error_names_rule_and_field() {
        for (yaml, says) in [
            ("refuse", "rule 1 is not a mapping"),
            ("[{refuse: add}, {keys: a}]", "rule 2 has no refuse"),
            ("[{refuse: update}]", "rule 1, refuse: \"update\" is not one of get, add, remove"),
            ("[{refuse: []}]", "the list is empty"),
            ("[{refuse: add, key: a}]", "rule 1 has an unknown key \"key\""),
            ("[{refuse: remove, value_over: 1}]", "only add has a value"),
            ("[{refuse: add, value_over: 1 apple}]", "is not a size"),
            ("[{refuse: add, keys: 5}]", "is not a string"),
        ] {
            let wrong = policy(&value(yaml)).unwrap_err();
            assert!(wrong.contains(says), "{yaml}: {wrong}");
        }
    }

    #[test]
    fn webhook_requires_only_name_url_and_secret() {
        let least = "{name: s, url: 'http://[::1]:80/x?y', secret_file: f}";
        let webhook = webhooks(&value(least)).unwrap().remove(0);
        assert_eq!(webhook.url.host(), Some("[::1]"));
        assert_eq!(webhook.kinds, OpKind::ALL[1..]);
        assert_eq!((webhook.values, webhook.outbox, webhook.parallel), (false, false, 4));
        assert_eq!(webhook.timeout, Duration::from_secs(5));
    }

    #[test]
    fn invalid_webhook_error_does_not_leak_url() {
        let least = "name: s, url: 'http://h/token', secret_file: f";
        for (rest, says) in [
            ("outbox: yes please", "outbox"),
            ("kinds: get", "not one of add, remove"),
            ("parallel: 0", "parallel: 0 is out of range"),
            ("timeout: 61s", "timeout"),
            ("max_queue_bytes: 1KiB", "max_queue_bytes"),
            ("ca_file: f", "not https"),
            ("secret: s3cret", "unknown key \"secret\""),
        ] {
            let wrong = webhooks(&value(&format!("[{{{least}, {rest}}}]"))).unwrap_err();
            assert!(wrong.contains(says) && !wrong.contains("token"), "{rest}: {wrong}");
        }
        for url in ["ftp://h/token", "token", "http:///token", "http://me:token@h/", "a b"] {
            let yaml = format!("[{{name: s, url: '{url}', secret_file: f}}]");
            let wrong = webhooks(&value(&yaml)).unwrap_err();
            assert!(wrong.contains("webhook 1, url") && !wrong.contains("token"), "{wrong}");
        }
        for name in ["..", "a/b", ""] {
            let yaml = format!("[{{name: '{name}', url: 'http://h', secret_file: f}}]");
            assert!(webhooks(&value(&yaml)).unwrap_err().contains("webhook 1, name"));
        }
        let wrong = webhooks(&value(&format!("[{{{least}}}, {{{least}}}]"))).unwrap_err();
        assert!(wrong.contains("webhook 2, name: \"s\" is the name of another webhook"), "{wrong}");
    }
}
