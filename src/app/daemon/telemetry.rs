//! `Telemetry`: sends traces to a collector, if there is one.
//!
//! It is configured by the environment variables of all OpenTelemetry software, not by settings of Lally. A
//! machine with a collector has them set for all programs. Errors in them are logged, and the node still
//! runs: no data should have to wait for a collector.

use std::sync::Arc;

#[cfg(feature = "otel")]
use lally_adapters::otel::Collector;
use lally_domain::NodeId;
use lally_ports::{ClientApi, ReplicaApi};
#[cfg(not(feature = "otel"))]
use none::Collector;

/// The environment variables that can name a collector.
const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];

/// The collector, if there is one.
pub(crate) struct Telemetry(Option<Collector>);

impl Telemetry {
    /// Starts to send the traces of this node.
    pub(crate) fn begin(node: NodeId) -> Self {
        let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let Some(variable) = ENDPOINTS.into_iter().find(is_set) else { return Self(None) };
        match Collector::of_environment(node) {
            Ok(collector) => {
                tracing::info!(variable, "trace export enabled");
                Self(Some(collector))
            }
            Err(error) => {
                tracing::error!(variable, %error, "trace export disabled");
                Self(None)
            }
        }
    }

    /// Wraps the client API with tracing, if there is a collector.
    pub(crate) fn of_clients(&self, api: Arc<dyn ClientApi>) -> Arc<dyn ClientApi> {
        match &self.0 {
            Some(collector) => collector.trace_clients(api),
            None => api,
        }
    }

    /// Wraps the replica API with tracing, if there is a collector.
    pub(crate) fn of_peers(&self, api: Arc<dyn ReplicaApi>) -> Arc<dyn ReplicaApi> {
        match &self.0 {
            Some(collector) => collector.trace_peers(api),
            None => api,
        }
    }

    /// Sends the remaining traces. Takes at most a second.
    pub(crate) async fn end(&self) {
        if let Some(collector) = self.0.clone() {
            tokio::task::spawn_blocking(move || collector.close()).await.ok();
        }
    }
}

/// Replaces the adapter in a binary without it. This type has no values.
#[cfg(not(feature = "otel"))]
mod none {
    use super::{Arc, ClientApi, NodeId, ReplicaApi};

    #[derive(Clone)]
    pub(crate) enum Collector {}

    impl Collector {
        pub(crate) const fn of_environment(_: NodeId) -> Result<Self, &'static str> {
            Err("this binary was built without trace export; build it with `--features otel`")
        }

        pub(crate) fn trace_clients(&self, _: Arc<dyn ClientApi>) -> Arc<dyn ClientApi> {
            match *self {}
        }

        pub(crate) fn trace_peers(&self, _: Arc<dyn ReplicaApi>) -> Arc<dyn ReplicaApi> {
            match *self {}
        }

        pub(crate) const fn close(&self) {
            match *self {}
        }
    }
}
