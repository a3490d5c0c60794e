//! `Collector`: sends spans to a collector. The standard environment variables of OpenTelemetry configure it.

use std::sync::Arc;
use std::time::Duration;

use lally_domain::NodeId;
use lally_ports::{ClientApi, ReplicaApi};
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;

use super::client::TracedClient;
use super::replica::TracedReplica;
use super::spans::Spans;

/// How long sending the last spans may take when the node stops.
const SPAN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection to a collector. Spans wait in a bounded queue, and a separate thread sends them in batches. If the
/// queue is full, they are dropped. So a slow or unreachable collector does not slow down the node.
#[derive(Debug, Clone)]
pub struct Collector {
    provider: SdkTracerProvider,
}

/// The environment variables for the collector are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use the trace collector: {0}; check OTEL_EXPORTER_OTLP_ENDPOINT")]
pub struct NoCollector(String);

impl Collector {
    /// The collector that the environment variables `OTEL_EXPORTER_OTLP_*` specify, for spans of this node. It
    /// connects when there is something to send. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`NoCollector`].
    pub fn of_environment(node: NodeId) -> Result<Self, NoCollector> {
        let exporter = SpanExporter::builder().with_tonic().build();
        let exporter = exporter.map_err(|error| NoCollector(error.to_string()))?;
        let about = [
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", node.to_string()),
        ];
        let resource = Resource::builder().with_attributes(about);
        let has_name = std::env::var_os("OTEL_SERVICE_NAME").is_some();
        let resource = if has_name { resource } else { resource.with_service_name("lally") };
        let provider = SdkTracerProvider::builder()
            .with_resource(resource.build())
            .with_batch_exporter(exporter)
            .build();
        Ok(Self { provider })
    }

    /// Wraps the clients' port, so that its operations are recorded as spans.
    pub fn trace_clients(&self, api: Arc<dyn ClientApi>) -> Arc<dyn ClientApi> {
        Arc::new(TracedClient { api, spans: self.spans() })
    }

    /// Wraps the peers' port, so that its reads and writes are recorded as spans.
    pub fn trace_peers(&self, api: Arc<dyn ReplicaApi>) -> Arc<dyn ReplicaApi> {
        Arc::new(TracedReplica { api, spans: self.spans() })
    }

    fn spans(&self) -> Spans {
        Spans::new(self.provider.tracer("lally"))
    }

    /// Sends the remaining spans. Blocks the thread for up to a second.
    pub fn close(&self) {
        if let Err(error) = self.provider.shutdown_with_timeout(SPAN_FLUSH_TIMEOUT) {
            tracing::warn!(%error, "cannot export the last spans");
        }
    }
}
