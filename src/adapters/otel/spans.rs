//! `Spans`: begins child spans for requests and for calls of peers.

use std::time::Duration;

use lally_domain::TraceContext;
use opentelemetry::trace::{
    Span as _, SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId,
    TraceState, Tracer,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::{SdkTracer, Span};

#[derive(Debug, Clone)]
pub(super) struct Spans(SdkTracer);

/// A span. It ends when this is dropped.
pub(super) struct Work(Span);

impl Spans {
    pub(super) const fn new(tracer: SdkTracer) -> Self {
        Self(tracer)
    }

    /// Begins a span if the trace is sampled. `operation` is also its name.
    pub(super) fn begin(
        &self,
        operation: &'static str,
        within: Option<TraceContext>,
    ) -> Option<Work> {
        let parent = span_context(within?).filter(SpanContext::is_sampled)?;
        let parent = Context::new().with_remote_span_context(parent);
        let attributes = [("db.system.name", "lally"), ("db.operation.name", operation)];
        let span = self.0.span_builder(operation).with_kind(SpanKind::Server);
        let span = span.with_attributes(attributes.map(|(name, value)| KeyValue::new(name, value)));
        Some(Work(span.start_with_context(&self.0, &parent)))
    }
}

impl Work {
    /// The context for requests to other nodes that belong to this span.
    pub(super) fn context(&self) -> Option<TraceContext> {
        let context = self.0.span_context();
        let (trace, span) = (context.trace_id().to_bytes(), context.span_id().to_bytes());
        let flags = [context.trace_flags().to_u8()];
        TraceContext::from_bytes(&[&trace[..], &span[..], &flags[..]].concat())
    }

    pub(super) fn note(&mut self, name: &'static str, value: impl Into<opentelemetry::Value>) {
        self.0.set_attribute(KeyValue::new(name, value));
    }

    /// Adds a duration in microseconds, unless it is zero.
    pub(super) fn note_time(&mut self, name: &'static str, took: Duration) {
        if !took.is_zero() {
            self.note(name, i64::try_from(took.as_micros()).unwrap_or(i64::MAX));
        }
    }

    pub(super) fn fail(&mut self, error: &dyn ToString) {
        self.0.set_status(Status::error(error.to_string()));
    }
}

fn span_context(context: TraceContext) -> Option<SpanContext> {
    let bytes = context.to_bytes();
    let (trace, rest) = bytes.split_first_chunk()?;
    let (span, flags) = rest.split_first_chunk()?;
    let (trace, span) = (TraceId::from_bytes(*trace), SpanId::from_bytes(*span));
    let flags = TraceFlags::new(*flags.first()?);
    Some(SpanContext::new(trace, span, flags, true, TraceState::default()))
}

#[cfg(test)]
mod tests {
    use crate::otel::kept::{Kept, asked_in};

    #[test]
    fn sampled_trace_creates_child_span() {
        let kept = Kept::default();
        let work = kept.spans().begin("add", Some(asked_in(true))).unwrap();
        let below = work.context().unwrap();
        assert_eq!(below.trace_id(), asked_in(true).trace_id());
        assert_ne!(below, asked_in(true));
        drop(work);
        let [span] = &kept.take()[..] else { panic!("one span") };
        assert_eq!(span.parent_span_id.to_bytes(), asked_in(true).to_bytes()[16..24]);
        assert_eq!(span.span_context.span_id().to_bytes(), below.to_bytes()[16..24]);
        assert!(span.parent_span_is_remote);
    }

    #[test]
    fn missing_or_unsampled_trace_creates_no_span() {
        let kept = Kept::default();
        for within in [None, Some(asked_in(false))] {
            assert!(kept.spans().begin("add", within).is_none());
        }
        assert!(kept.take().is_empty());
    }
}
