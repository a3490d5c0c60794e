//! The metrics of hooks that deliver changes, one series per hook.

use std::fmt;

use lally_ports::DeliveryStats;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

type Count = fn(&DeliveryStats) -> u64;

const COUNTERS: [(&str, &str, Count); 6] = [
    ("deliveries", "Changes delivered to the receiver", |of| of.delivered),
    ("failures", "Attempts to deliver a change that failed", |of| of.failures),
    ("refusals", "Changes that the receiver refused permanently", |of| of.refused),
    ("given_up", "Changes not delivered within give_up_after", |of| of.given_up),
    ("drops", "Changes dropped because the queue or the disk was full", |of| of.dropped),
    ("damaged", "Changes in the outbox that cannot be read", |of| of.damaged),
];

const GAUGES: [(&str, &str, Count); 2] = [
    ("queue_length", "Changes waiting for delivery", |of| of.queued),
    ("queue_bytes", "Bytes of the changes waiting for delivery", |of| of.queued_bytes),
];

/// Encodes the webhook metrics. Writes nothing if there are no webhooks.
pub(crate) fn encode(hooks: &[DeliveryStats], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    if hooks.is_empty() {
        return Ok(());
    }
    for (name, help, count) in COUNTERS {
        let name = format!("webhook_{name}");
        let mut family = encoder.encode_descriptor(&name, help, None, MetricType::Counter)?;
        for hook in hooks {
            family
                .encode_family(&[("webhook", hook.name.as_str())])?
                .encode_counter::<NoLabelSet, _, u64>(&count(hook), None)?;
        }
    }
    for (name, help, value) in GAUGES {
        let name = format!("webhook_{name}");
        let mut family = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
        for hook in hooks {
            family.encode_family(&[("webhook", hook.name.as_str())])?.encode_gauge(&value(hook))?;
        }
    }
    Ok(())
}
