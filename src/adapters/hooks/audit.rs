//! The audit trail, and the hooks that the setting `hooks` turns on by name.

use std::sync::Arc;

use lally_ports::{Effect, Hook, Operation};

/// The names of the hooks that [`known`] finds.
pub const NAMES: &[&str] = &[AUDIT];

const AUDIT: &str = "audit";

/// The hook with this name.
pub fn known(name: &str) -> Option<Arc<dyn Hook>> {
    match name {
        AUDIT => Some(Arc::new(AuditHook)),
        _ => None,
    }
}

/// Writes an audit trail. There is one event per operation, with the target `lally::audit` and the level info, so the
/// log filter can redirect it or turn it off. Events contain keys, but never values.
#[derive(Debug, Clone, Copy, Default)]
pub struct AuditHook;

impl Hook for AuditHook {
    fn name(&self) -> &'static str {
        AUDIT
    }

    fn after(&self, operation: &Operation, effect: Effect) {
        let version = operation.version;
        tracing::info!(
            target: "lally::audit",
            // Quoted and escaped, because a key with line breaks could forge events.
            key = ?operation.key.to_text(),
            kind = operation.kind.as_str(),
            origin = operation.origin.as_str(),
            effect = effect_name(effect),
            version = version.map(|v| v.timestamp.as_nanos()),
            version_node = version.map(|v| tracing::field::display(v.node)),
            "operation"
        );
    }
}

const fn effect_name(effect: Effect) -> &'static str {
    match effect {
        Effect::Applied => "applied",
        Effect::Found => "found",
        Effect::NotFound => "not_found",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use lally_domain::{Key, NodeId, Timestamp, Value, Version};
    use lally_ports::log_lines::logged_as_json;
    use lally_ports::{OpKind, Origin};

    fn line(operation: &Operation, effect: Effect) -> String {
        let text = logged_as_json(async { AuditHook.after(operation, effect) });
        text.now_or_never().unwrap()
    }

    fn operation(version: Option<Version>) -> Operation {
        Operation {
            key: Key::new("user\n42").unwrap(),
            kind: OpKind::Add,
            origin: Origin::Replica,
            value: Some(Value::new("a secret")),
            expires: None,
            version,
        }
    }

    #[test]
    fn operation_is_logged_as_one_line_without_value() {
        let version = Version::new(Timestamp::from_nanos(123), NodeId::new(10));
        let text = line(&operation(Some(version)), Effect::Applied);
        assert_eq!(text.lines().count(), 1);
        let event: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(event["target"], "lally::audit");
        assert_eq!(event["level"], "INFO");
        let fields = &event["fields"];
        assert_eq!(fields["message"], "operation");
        assert_eq!(fields["key"], r#""user\n42""#);
        assert_eq!(fields["kind"], "add");
        assert_eq!(fields["origin"], "replica");
        assert_eq!(fields["effect"], "applied");
        assert_eq!(fields["version"], 123);
        assert_eq!(fields["version_node"], "000000000000000a");
        assert!(!text.contains("secret"));
    }

    #[test]
    fn read_is_logged_without_version() {
        let text = line(&operation(None), Effect::NotFound);
        let event: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(event["fields"]["effect"], "not_found");
        assert!(event["fields"].get("version").is_none());
    }

    #[test]
    fn every_listed_hook_is_found_by_name() {
        for name in NAMES {
            assert_eq!(known(name).map(|hook| hook.name()), Some(*name));
        }
        assert!(known("webhook").is_none());
    }
}
