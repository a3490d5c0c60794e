//! The spans that a node exports for sampled traces, received from the real OpenTelemetry exporter.
//!
//! The test collector implements only as much of OTLP over gRPC as it needs to identify spans.

use super::node::Setup;

#[cfg(feature = "otel")]
mod collector {
    use std::convert::Infallible;
    use std::future::{Ready, ready};
    use std::sync::{Arc, Mutex};
    use std::task::{Context, Poll};

    use axum::http::{Request, Response};
    use futures_util::future::BoxFuture;
    use tonic::body::Body;
    use tonic::server::{Grpc, NamedService, UnaryService};
    use tonic_prost::ProstCodec;

    /// The fields of OTLP's `ExportTraceServiceRequest` that these tests need.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Export {
        #[prost(message, repeated, tag = "1")]
        resource_spans: Vec<ResourceSpans>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    struct ResourceSpans {
        #[prost(message, repeated, tag = "2")]
        scope_spans: Vec<ScopeSpans>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    struct ScopeSpans {
        #[prost(message, repeated, tag = "2")]
        spans: Vec<Span>,
    }

    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct Span {
        #[prost(bytes = "vec", tag = "1")]
        pub trace: Vec<u8>,
        #[prost(bytes = "vec", tag = "2")]
        pub id: Vec<u8>,
        #[prost(bytes = "vec", tag = "4")]
        pub parent: Vec<u8>,
        #[prost(string, tag = "5")]
        pub name: String,
    }

    /// An OTLP collector that stores the spans it receives.
    #[derive(Debug, Clone, Default)]
    pub struct Collector(Arc<Mutex<Vec<Span>>>);

    impl Collector {
        pub fn spans(&self) -> Vec<Span> {
            self.0.lock().unwrap().clone()
        }
    }

    impl UnaryService<Export> for Collector {
        type Response = ();
        type Future = Ready<Result<tonic::Response<()>, tonic::Status>>;

        fn call(&mut self, request: tonic::Request<Export>) -> Self::Future {
            let scopes =
                request.into_inner().resource_spans.into_iter().flat_map(|r| r.scope_spans);
            self.0.lock().unwrap().extend(scopes.flat_map(|scope| scope.spans));
            ready(Ok(tonic::Response::new(())))
        }
    }

    impl NamedService for Collector {
        const NAME: &'static str = "opentelemetry.proto.collector.trace.v1.TraceService";
    }

    impl tower::Service<Request<Body>> for Collector {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: Request<Body>) -> Self::Future {
            let collector = self.clone();
            Box::pin(
                async move { Ok(Grpc::new(ProstCodec::default()).unary(collector, request).await) },
            )
        }
    }
}

#[cfg(feature = "otel")]
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

#[cfg(feature = "otel")]
const ASKING: &str = "00f067aa0ba902b7";

/// Writes a key with a `traceparent` header that has these trace `flags`.
#[cfg(feature = "otel")]
fn add_in_a_trace(node: &super::node::Node, flags: &str) {
    let traceparent = format!("00-{TRACE}-{ASKING}-{flags}");
    let headers = [("content-type", "application/json"), ("traceparent", &traceparent)];
    let body = br#"{"key":"secret","value":"secret","quorum":2}"#;
    node.client().try_send("POST", "/add", &headers, body).unwrap().succeeded();
}

#[cfg(feature = "otel")]
#[test]
fn sampled_write_exports_span_with_child_span_on_replica() {
    use super::wait::{TIMEOUT, eventually};

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let collector = collector::Collector::default();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let server = tonic::transport::Server::builder().add_service(collector.clone());
    runtime.spawn(server.serve_with_incoming(incoming));

    let traced = |setup: Setup| {
        setup
            .env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint)
            .env("OTEL_BSP_SCHEDULE_DELAY", "20")
            .start()
    };
    let one = traced(Setup::new());
    one.wait_ready();
    let two = traced(Setup::new().seed(one.grpc()));
    super::ring::wait_joined([&one, &two]);
    add_in_a_trace(&one, "00");
    add_in_a_trace(&one, "01");
    let (write, replica) = eventually("both spans are there", TIMEOUT, || {
        let spans = collector.spans();
        let named = |name: &str| spans.iter().find(|span| span.name == name).cloned();
        named("add").zip(named("replicate")).ok_or_else(|| format!("{spans:?}"))
    });
    let number = |id: &[u8]| id.iter().fold(0, |number, byte| number << 8 | u128::from(*byte));
    let asked = [TRACE, ASKING].map(|id| u128::from_str_radix(id, 16).unwrap());
    assert_eq!([&write.trace, &write.parent].map(|id| number(id)), asked);
    assert_eq!((&replica.trace, &replica.parent), (&write.trace, &write.id));
    assert_eq!(collector.spans().len(), 2);
}

#[cfg(feature = "otel")]
#[test]
fn unreachable_collector_affects_neither_requests_nor_shutdown() {
    let nowhere = format!("http://127.0.0.1:{}", super::node::free_port());
    let one = Setup::new().env("OTEL_EXPORTER_OTLP_ENDPOINT", &nowhere).start_ready();
    let mut two =
        Setup::new().env("OTEL_EXPORTER_OTLP_ENDPOINT", &nowhere).seed(one.grpc()).start();
    super::ring::wait_joined([&one, &two]);
    for _ in 0..100 {
        add_in_a_trace(&two, "01");
    }
    assert_eq!(two.terminate(), Some(0));
}

#[cfg(not(feature = "otel"))]
#[test]
fn build_without_otel_logs_that_export_is_disabled() {
    let node = Setup::new().env("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1").start_ready();
    node.wait_for_log(&["trace export disabled", "--features otel"]);
}
