//! Keeps spans in memory instead of sending them to a collector, for tests.

use std::sync::Arc;

use lally_domain::TraceContext;
use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;

use super::spans::Spans;

#[derive(Debug, Clone, Default)]
pub(super) struct Kept(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Kept {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().extend(batch);
        Ok(())
    }
}

impl Kept {
    pub(super) fn spans(&self) -> Spans {
        let provider = SdkTracerProvider::builder().with_simple_exporter(self.clone()).build();
        Spans::new(provider.tracer("test"))
    }

    pub(super) fn take(&self) -> Vec<SpanData> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// The trace context of a request, sampled or not.
pub(super) fn asked_in(sampled: bool) -> TraceContext {
    let flags = u8::from(sampled);
    let text = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags:02x}");
    TraceContext::parse(&text).unwrap()
}

/// The value of an attribute as text. Empty if there is none.
pub(super) fn attribute(span: &SpanData, name: &str) -> String {
    let found = span.attributes.iter().find(|attribute| attribute.key.as_str() == name);
    found.map(|attribute| attribute.value.to_string()).unwrap_or_default()
}
