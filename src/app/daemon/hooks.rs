//! Creates the configured hooks in their order: those that may refuse come first.

use std::path::PathBuf;
use std::sync::Arc;

use lally_adapters::clock::SystemClock;
use lally_adapters::hooks::{OutboxError, PolicyHook, Secret, WebhookHook, WebhookOptions};
use lally_adapters::{hooks, tls};
use lally_config::{Config, PolicyRuleConfig, WebhookConfig};
use lally_domain::{KeyFilter, Policy, PolicyRule};
use lally_ports::Hook;
use tokio_rustls::rustls::ClientConfig;

use crate::errors::RunError;
use crate::reload::{Prepared, Reloadable};
use crate::storage::Storage;

/// The configured hooks, as far as they can be prepared before the data directory is opened.
pub(crate) struct HookPlan {
    ready: Vec<Arc<dyn Hook>>,
    webhooks: Vec<(WebhookConfig, Secret, Option<Arc<ClientConfig>>)>,
}

impl HookPlan {
    /// Reads the files that hooks need. Changes nothing.
    ///
    /// # Errors
    /// What is wrong with each file and each name.
    pub(crate) fn read(config: &Config) -> Result<Self, Vec<String>> {
        let mut ready: Vec<Arc<dyn Hook>> = Vec::new();
        let mut mistakes = Vec::new();
        if !config.policy.is_empty() {
            let rules = config.policy.iter().map(rule).collect();
            ready.push(Arc::new(PolicyHook(Policy { rules })));
        }
        for name in &config.hooks {
            match hooks::known(name) {
                Some(hook) => ready.push(hook),
                None => mistakes.push(format!("hooks: unknown hook {name:?}")),
            }
        }
        let mut webhooks = Vec::with_capacity(config.webhooks.len());
        for webhook in &config.webhooks {
            let wrong =
                |key: &str, wrong: String| format!("webhooks: {}, {key}: {wrong}", webhook.name);
            let secret = Secret::read(&webhook.secret_file);
            let needs_trust = webhook.url.scheme_str() == Some("https");
            let trust = needs_trust.then(|| tls::trusting(webhook.ca_file.as_deref())).transpose();
            match (secret, trust) {
                (Ok(secret), Ok(trust)) => webhooks.push((webhook.clone(), secret, trust)),
                (secret, trust) => {
                    mistakes.extend(secret.err().map(|error| wrong("secret_file", error)));
                    mistakes.extend(trust.err().map(|error| wrong("ca_file", error.to_string())));
                }
            }
        }
        if mistakes.is_empty() { Ok(Self { ready, webhooks }) } else { Err(mistakes) }
    }

    /// The secrets of the webhooks, for reloads.
    pub(crate) fn secrets(&self) -> WebhookSecrets {
        let secret = |(webhook, secret, _): &(WebhookConfig, Secret, _)| {
            (webhook.name.clone(), webhook.secret_file.clone(), secret.clone())
        };
        WebhookSecrets(self.webhooks.iter().map(secret).collect())
    }

    /// Starts the hooks that need the data directory. Returns all hooks in their order.
    pub(crate) fn start(
        self,
        storage: &Storage,
        cluster: &str,
    ) -> Result<Vec<Arc<dyn Hook>>, RunError> {
        let mut hooks = self.ready;
        for (webhook, secret, trust) in self.webhooks {
            let options = WebhookOptions {
                outbox: webhook.outbox.then(|| storage.outbox_dir(&webhook.name)),
                name: webhook.name,
                cluster: cluster.to_owned(),
                url: webhook.url,
                secret,
                trust,
                keys: KeyFilter::new(&webhook.keys, &webhook.except_keys),
                kinds: webhook.kinds,
                values: webhook.values,
                timeout: webhook.timeout,
                parallel: webhook.parallel,
                give_up_after: webhook.give_up_after,
                max_queue_bytes: webhook.max_queue_bytes,
                max_queue_changes: webhook.max_queue_changes,
            };
            let failed = |error: OutboxError| RunError::DataDir(error.to_string());
            hooks.push(Arc::new(
                WebhookHook::start(options, Arc::new(SystemClock)).map_err(failed)?,
            ));
        }
        Ok(hooks)
    }
}

/// The name of each webhook, its secret file, and the secret in use.
pub(crate) struct WebhookSecrets(Vec<(String, PathBuf, Secret)>);

impl Reloadable for WebhookSecrets {
    /// Reads the files that were configured at the start.
    fn prepare(&self, _: &Config) -> Result<Prepared, Vec<String>> {
        let (mut read, mut mistakes) = (Vec::with_capacity(self.0.len()), Vec::new());
        for (webhook, file, secret) in &self.0 {
            match Secret::read(file) {
                Ok(new) => read.push((secret.clone(), new)),
                Err(wrong) => mistakes.push(format!("webhooks: {webhook}, secret_file: {wrong}")),
            }
        }
        if !mistakes.is_empty() {
            return Err(mistakes);
        }
        Ok(Prepared {
            news: (!read.is_empty()).then(|| "webhook secrets reloaded".to_owned()),
            commit: Box::new(move || {
                for (secret, new) in read {
                    secret.replace_key(&new);
                }
            }),
        })
    }
}

fn rule(config: &PolicyRuleConfig) -> PolicyRule {
    PolicyRule {
        operations: config.refuse.clone(),
        keys: KeyFilter::new(&config.keys, &config.except_keys),
        value_over: config.value_over,
        reason: config.reason.clone(),
    }
}
