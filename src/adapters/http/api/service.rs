//! The HTTP API of a node as a service, which takes requests and returns responses.
//!
//! The router has no layers and uses no extractors, because each would allocate for every request.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Response, Uri, header};
use axum::routing::{MethodFilter, on_service};
use futures_util::{FutureExt, TryFutureExt};
use lally_clients::errors::{ApiError, Code};
use lally_clients::options::{ClientOptions, LiveOptions};
use lally_clients::stats::metrics::{ClientCall, Metrics};
use lally_ports::ClientApi;
use tokio::sync::Semaphore;
use tower::{Service, service_fn};

use crate::console;
use crate::metrics::exporter::Exporter;
use crate::request::guard::{Guard, no_such_path};
use crate::request::identity::Ids;
use crate::request::origins;

use super::call::{Call, Handler};
use super::http_api::HttpApi;
use super::many_keys::MAX_BATCHES;
use super::route::{Route, Target};
use super::routes::routes;

/// The HTTP API of a node as a service, for command batches with a server of their own. That server must limit connections
/// and the time between requests. [`serve`](crate::serve) does both.
pub fn service(
    api: Arc<dyn ClientApi>,
    options: ClientOptions,
) -> impl Service<Request, Response = Response<Body>, Error = Infallible, Future: Send + 'static>
+ Clone
+ Send
+ 'static {
    measured_service(api, options.into(), Guard::open(), Arc::default())
}

/// Builds the HTTP API as a service, with the given access control and metrics.
pub(crate) fn measured_service(
    api: Arc<dyn ClientApi>,
    options: LiveOptions,
    guard: Guard,
    metrics: Arc<Metrics>,
) -> impl Service<Request, Response = Response<Body>, Error = Infallible, Future: Send + 'static>
+ Clone
+ Send
+ 'static {
    let exporter = Exporter::new(Arc::clone(&metrics), Arc::clone(&api));
    let ids = Ids::default();
    let batches = Arc::new(Semaphore::new(MAX_BATCHES));
    let http = Arc::new(HttpApi { api, options, guard, metrics, exporter, ids, batches });
    let mut router = router(&http);
    service_fn(move |mut request: Request| {
        drop_trailing_slash(request.uri_mut());
        let response = if http.guard.origins.is_allowed_page(request.headers()) {
            origins::call_with_cors(router.clone(), request).boxed().left_future()
        } else {
            router.call(request).right_future()
        };
        let http = Arc::clone(&http);
        response.map_ok(move |mut response| {
            if http.metrics.connections.open.is_closed() {
                response
                    .headers_mut()
                    .insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            response
        })
    })
}

fn router(http: &Arc<HttpApi>) -> Router {
    let serve = |access, handler: Handler| {
        let http = Arc::clone(http);
        service_fn(move |request: Request| {
            Call::handle(Arc::clone(&http), access, Arc::clone(&handler), request)
                .map(Ok::<_, Infallible>)
        })
    };
    let (mut router, mut paths) = (Router::new(), BTreeSet::new());
    for Route { method, path, access, target, .. } in routes() {
        let Ok(method) = MethodFilter::try_from(method) else { continue };
        let mut methods = match target {
            Target::Handler(handler) => on_service(method, serve(Some(access), handler)),
            Target::Data(call) => {
                let http = Arc::clone(http);
                let handle = move |request: Request| {
                    let http = Arc::clone(&http);
                    async move { Ok(http.handle_data_request(call, access, request).await) }
                };
                on_service(method, service_fn(handle))
            }
        };
        // Other methods need the same access as the first call of the path.
        if paths.insert(path) {
            methods = methods.fallback_service(serve(Some(access), refuse(wrong_method)));
        }
        router = router.route(path, methods);
    }
    let (has_console, mut not_found) =
        (http.options.initial().console, serve(None, refuse(no_such_path)));
    router.fallback_service(service_fn(move |request: Request| {
        match console::respond(&request).filter(|_| has_console) {
            Some(page) => ready(Ok(page.map(Body::new))).left_future(),
            None => not_found.call(request).right_future(),
        }
    }))
}

/// A handler that counts and returns this error.
fn refuse(error: fn() -> ApiError) -> Handler {
    Arc::new(move |call| {
        Box::pin(async move {
            Ok(call.http.respond(ClientCall::Other, ready(Err(error()))).await.map(Body::new))
        })
    })
}

fn wrong_method() -> ApiError {
    let message = "method not allowed for this path; the Allow header lists the allowed methods";
    ApiError::new(Code::MethodNotAllowed, message)
}

/// Treats `/get/` as `/get`, because some clients and proxies add the slash.
fn drop_trailing_slash(uri: &mut Uri) {
    // Not in `/values/`, where the slash belongs to the key.
    let is_one = |path: &&str| !path.is_empty() && !path.starts_with("/values");
    let Some(path) = uri.path().strip_suffix('/').filter(is_one) else { return };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    if let Ok(target) = format!("{path}{query}").parse() {
        *uri = target;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::exporter::CONTENT_TYPE;
    use axum::http::{Method, StatusCode};
    use bytes::Bytes;
    use http_body_util::BodyExt;
    use lally_domain::{
        Access, CannotForget, Digest, Forgotten, MemoryLimit, NodeId, NodeInfo, NodeState, Phase,
        QuorumSpec, Role, StopRisk, StoreStats, Timestamp, TraceContext, Value,
    };
    use lally_ports::log_lines::logged;
    use lally_ports::{
        Answer, ClientError, ClusterStatus, ComparisonStats, Consistency, ForgetError, LogError,
        LogLevel, LogStats, MockAuthenticator, MockBackupStream, MockClientApi, NoLogLevel,
        NodeStats, NodeStatus, PeerStats, PeerStatus, ReloadStats, RequestOptions, SyncTimes,
        Verdict, WaitTimes,
    };
    use proptest::prelude::*;
    use std::time::Duration;
    use tower::ServiceExt;
    use tower::util::BoxCloneSyncService;

    const TIMESTAMP: u64 = 1_700_000_000_123_456_789;
    const SHOWN: &str = "2023-11-14T22:13:20.123456789Z";

    fn found(value: Option<&str>) -> Answer {
        Answer {
            verdict: Verdict::Success,
            value: value.map(Value::new),
            timestamp: value.map(|_| Timestamp::from_nanos(TIMESTAMP)),
            expires: None,
            required: 2,
            achieved: 3,
            wait_times: WaitTimes::default(),
        }
    }

    type App = BoxCloneSyncService<Request, Response<Body>, Infallible>;

    fn app(api: MockClientApi) -> App {
        app_with(api, ClientOptions::default())
    }

    fn app_with(api: MockClientApi, options: ClientOptions) -> App {
        let (api, options) = (Arc::new(api), options.into());
        BoxCloneSyncService::new(measured_service(api, options, Guard::open(), Arc::default()))
    }

    fn request(method: Method, path: &str, body: impl Into<Body>) -> Request {
        axum::http::Request::builder().method(method).uri(path).body(body.into()).unwrap()
    }

    async fn send(app: &App, request: Request) -> (Response<()>, String) {
        let (head, body) = app.clone().oneshot(request).await.unwrap().into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        (Response::from_parts(head, ()), String::from_utf8(bytes.to_vec()).unwrap())
    }

    async fn post(app: &App, path: &str, body: &'static str) -> (u16, String) {
        let method = if path == "/remove" { Method::DELETE } else { Method::POST };
        let (head, text) = send(app, request(method, path, body)).await;
        assert_eq!(head.headers()[header::CONTENT_TYPE], "application/json");
        (head.status().as_u16(), text)
    }

    async fn get_from(app: &App, path: &str) -> (u16, String) {
        let (head, text) = send(app, request(Method::GET, path, Body::empty())).await;
        (head.status().as_u16(), text)
    }

    /// A mock API whose backup consists of these pieces and then ends with this result.
    fn backup_of(pieces: &'static [&'static str], end: Result<(), LogError>) -> MockClientApi {
        let mut stream = MockBackupStream::new();
        let mut left = pieces.iter().copied();
        stream.expect_expected_bytes().return_const(7_u64);
        stream.expect_next().returning(move || match left.next() {
            Some(piece) => Ok(Some(Bytes::from_static(piece.as_bytes()))),
            None => end.clone().map(|()| None),
        });
        let mut api = MockClientApi::new();
        api.expect_backup().return_once(move || Ok(Box::new(stream)));
        api
    }

    #[tokio::test]
    async fn backup_streams_pieces_with_expected_length_header() {
        let app = app(backup_of(&["abc", "de"], Ok(())));
        let (head, body) = send(&app, request(Method::GET, "/admin/backup", Body::empty())).await;
        assert_eq!((head.status(), body.as_str()), (StatusCode::OK, "abcde"));
        assert_eq!(head.headers()["content-type"], "application/octet-stream");
        assert_eq!(head.headers()["lally-expected-bytes"], "7");
    }

    #[tokio::test]
    async fn failed_backup_aborts_response_body() {
        let app = app(backup_of(&["abc"], Err(LogError::Closed)));
        let request = request(Method::GET, "/admin/backup", Body::empty());
        let (_, body) = app.oneshot(request).await.unwrap().into_parts();
        assert!(body.collect().await.is_err());
    }

    #[tokio::test]
    async fn log_level_is_set_by_name() {
        let mut api = MockClientApi::new();
        api.expect_set_log_level().withf(|level| *level == LogLevel::Debug).return_once(|_| Ok(()));
        api.expect_set_log_level().return_once(|_| Err(NoLogLevel));
        let app = app(api);
        for (body, status, says) in [
            (r#"{"level":"debug"}"#, 200, "The log level is changed."),
            (r#"{"level":"warn"}"#, 404, "cannot be changed"),
            (r#"{"level":"loud"}"#, 400, r#"\"debug\" or \"trace\""#),
            (r#"{"level":"info,hyper=trace"}"#, 400, "not a log level"),
            ("{}", 400, "missing field"),
            ("", 400, "empty"),
        ] {
            let request = request(Method::PUT, "/admin/log-level", body);
            let (head, text) = send(&app, request).await;
            assert_eq!(head.status().as_u16(), status, "{text}");
            assert!(text.contains(says), "{text}");
        }
    }

    #[tokio::test]
    async fn rejected_backup_returns_error_code() {
        for (error, status, code) in [
            (ClientError::Overloaded("busy"), 503, "overloaded"),
            (ClientError::NoBackups, 404, "not_found"),
        ] {
            let mut api = MockClientApi::new();
            api.expect_backup().return_once(move || Err(error));
            let (found, body) = get_from(&app(api), "/admin/backup").await;
            assert_eq!(found, status);
            assert!(body.contains(code), "{body}");
        }
    }

    #[tokio::test]
    async fn get_returns_value_and_version() {
        let mut api = MockClientApi::new();
        api.expect_get().return_once(|_, _| Ok(found(Some("v"))));
        let (status, body) = post(&app(api), "/get", r#"{"key":"k"}"#).await;
        assert_eq!(status, 200);
        assert_eq!(
            body,
            format!(
                r#"{{"status":"success","key":"k","value":"v","timestamp":"{SHOWN}","quorum":{{"required":2,"achieved":3}},"message":"Operation completed successfully."}}"#
            )
        );
    }

    #[tokio::test]
    async fn embedded_service_responds_like_server() {
        let mut api = MockClientApi::new();
        api.expect_get().return_once(|_, _| Ok(found(None)));
        let service = service(Arc::new(api), ClientOptions::default());
        let response = service.oneshot(request(Method::POST, "/get", r#"{"key":"k"}"#)).await;
        let (head, body) = response.unwrap().into_parts();
        assert_eq!(head.status, StatusCode::OK);
        let text = body.collect().await.unwrap().to_bytes();
        assert!(text.starts_with(br#"{"status":"success","key":"k","value":null"#), "{text:?}");
    }

    #[tokio::test]
    async fn missing_key_returns_success_with_null_value() {
        let mut api = MockClientApi::new();
        api.expect_get().return_once(|_, _| Ok(found(None)));
        api.expect_remove().return_once(|_, _| Ok(found(None)));
        let app = app(api);
        for path in ["/get", "/remove"] {
            let (status, body) = post(&app, path, r#"{"key":"k"}"#).await;
            assert_eq!(status, 200);
            assert_eq!(
                body,
                r#"{"status":"success","key":"k","value":null,"timestamp":null,"quorum":{"required":2,"achieved":3},"message":"The key does not exist."}"#
            );
        }
    }

    #[tokio::test]
    async fn add_returns_written_value() {
        let mut api = MockClientApi::new();
        api.expect_add()
            .withf(|key, value, options| {
                key.as_text() == Some("a b")
                    && value.as_text() == Some("\"\n")
                    && *options == RequestOptions::default()
            })
            .return_once(|_, value, _| Ok(found(value.as_text())));
        let (status, body) = post(&app(api), "/add", r#"{"key":"a b","value":"\"\n"}"#).await;
        assert_eq!(status, 200);
        assert_eq!(
            body,
            format!(
                r#"{{"status":"success","key":"a b","value":"\"\n","timestamp":"{SHOWN}","quorum":{{"required":2,"achieved":3}},"message":"Operation completed successfully."}}"#
            )
        );
    }

    #[tokio::test]
    async fn remove_returns_removed_value() {
        let mut api = MockClientApi::new();
        api.expect_remove().return_once(|_, _| Ok(found(Some("old"))));
        let (status, body) = post(&app(api), "/remove", r#"{"key":"k"}"#).await;
        assert_eq!(status, 200);
        assert!(
            body.starts_with(r#"{"status":"success","key":"k","value":"old","timestamp":"2023"#)
        );
        assert!(body.ends_with(r#""message":"Key successfully removed."}"#), "{body}");
    }

    #[tokio::test]
    async fn missed_quorum_returns_partial_status() {
        let mut api = MockClientApi::new();
        api.expect_add().return_once(|_, _, _| {
            Ok(Answer { verdict: Verdict::Partial, achieved: 1, ..found(Some("v")) })
        });
        let (status, body) = post(&app(api), "/add", r#"{"key":"k","value":"v"}"#).await;
        assert_eq!(status, 200);
        assert!(body.starts_with(r#"{"status":"partial","key":"k","value":"v""#), "{body}");
        assert!(body.contains(r#""quorum":{"required":2,"achieved":1}"#), "{body}");
        assert!(body.contains("1 of the 2") && body.contains("may have happened"), "{body}");
    }

    #[tokio::test]
    async fn request_options_are_passed_to_client_api() {
        let mut api = MockClientApi::new();
        let expected = RequestOptions {
            quorum: Some(QuorumSpec::Majority),
            timeout: Some(Duration::from_millis(150)),
            consistency: Consistency::Confirmed,
            ttl: None,
            condition: None,
            has_redis_limits: false,
            is_local: false,
            trace: TraceContext::parse(TRACEPARENT),
        };
        api.expect_get()
            .withf(move |_, options| *options == expected)
            .return_once(|_, _| Ok(found(None)));
        let body = r#"{"key":"k","quorum":"majority","timeout_ms":150,"consistency":"confirmed"}"#;
        let mut request = request(Method::POST, "/get", body);
        request.headers_mut().insert("traceparent", TRACEPARENT.parse().unwrap());
        assert_eq!(send(&app(api), request).await.0.status(), 200);
    }

    #[tokio::test]
    async fn client_errors_map_to_statuses_and_codes() {
        let cases = [
            (ClientError::NotReady("joining".into()), 503, "not_ready"),
            (ClientError::Overloaded("the log is behind"), 503, "overloaded"),
            (ClientError::ShuttingDown, 503, "shutting_down"),
            (ClientError::TooLarge { bytes: 2, max_bytes: 1 }, 413, "too_large"),
            (ClientError::DiskFull, 507, "disk_full"),
            (ClientError::MemoryFull { max_memory: 1 << 30 }, 507, "memory_full"),
            (ClientError::Vetoed { hook: "h", reason: "no".into() }, 403, "vetoed"),
        ];
        for (error, status, code) in cases {
            let message = error.to_string();
            let mut api = MockClientApi::new();
            api.expect_add().return_once(|_, _, _| Err(error));
            let body = r#"{"key":"k","value":"v"}"#;
            let (head, text) = send(&app(api), request(Method::POST, "/add", body)).await;
            assert_eq!(head.status().as_u16(), status);
            let expected = format!(r#"{{"status":"error","code":"{code}","message":"{message}"}}"#);
            assert_eq!(text, expected);
            let retry = head.headers().get(header::RETRY_AFTER).map(|v| v.to_str().unwrap());
            assert_eq!(retry, (status == 503).then_some("1"));
        }
    }

    #[tokio::test]
    async fn unknown_path_returns_404() {
        let app = app(MockClientApi::new());
        for path in ["/", "/gets", "/get//", "/get/k", "*", "/admin", "//get", "/%67et", "/values/"]
        {
            let (status, body) = get_from(&app, path).await;
            assert_eq!(status, 404, "{path}");
            assert!(body.starts_with(r#"{"status":"error","code":"not_found","message":""#));
        }
    }

    #[tokio::test]
    async fn wrong_method_returns_405_with_allow_header() {
        let app = app(MockClientApi::new());
        for (method, path, allow) in [
            (Method::GET, "/get", "POST"),
            (Method::PUT, "/add", "POST"),
            (Method::POST, "/remove", "DELETE"),
            (Method::POST, "/nodes", "GET,HEAD"),
        ] {
            let (head, body) = send(&app, request(method, path, "{}")).await;
            assert_eq!(head.status(), StatusCode::METHOD_NOT_ALLOWED);
            assert_eq!(head.headers()[header::ALLOW], allow);
            assert!(
                body.starts_with(r#"{"status":"error","code":"method_not_allowed","message":""#)
            );
        }
    }

    #[tokio::test]
    async fn non_json_content_type_returns_415() {
        let app = app(MockClientApi::new());
        let mut request = request(Method::POST, "/get", r#"{"key":"k"}"#);
        let plain = HeaderValue::from_static("text/plain");
        request.headers_mut().insert(header::CONTENT_TYPE, plain);
        let (head, body) = send(&app, request).await;
        assert_eq!(head.status(), StatusCode::UNSUPPORTED_MEDIA_TYPE);
        assert!(body.starts_with(r#"{"status":"error","code":"unsupported_media_type","#));
    }

    #[tokio::test]
    async fn invalid_body_returns_400() {
        let app = app(MockClientApi::new());
        for path in ["/get", "/add", "/remove"] {
            for body in ["", "{", "[]", "{}", r#"{"key":""}"#, r#"{"key":"k","x":1}"#] {
                let (status, text) = post(&app, path, body).await;
                assert_eq!(status, 400, "{path} {body}");
                assert!(text.starts_with(r#"{"status":"error","code":"bad_request","message":""#));
            }
        }
        assert_eq!(post(&app, "/get", r#"{"key":"k","value":"v"}"#).await.0, 400);
    }

    #[tokio::test]
    async fn oversized_body_returns_413() {
        let options = ClientOptions { max_body_bytes: 10, ..ClientOptions::default() };
        let app = app_with(MockClientApi::new(), options);
        let (status, body) = post(&app, "/get", r#"{"key":"kkkkk"}"#).await;
        assert_eq!(status, 413);
        assert!(body.starts_with(r#"{"status":"error","code":"too_large","message":""#));
        assert!(body.contains("max_body_bytes"));
    }

    #[tokio::test]
    async fn request_above_max_in_flight_is_shed_before_body_is_read() {
        let options = ClientOptions { max_in_flight: 0, ..ClientOptions::default() };
        let app = app_with(MockClientApi::new(), options);
        let never = futures_util::stream::pending::<Result<&[u8], std::io::Error>>();
        let never = Body::from_stream(never);
        let (head, body) = send(&app, request(Method::POST, "/add", never)).await;
        assert_eq!(head.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(head.headers()[header::RETRY_AFTER], "1");
        assert!(body.starts_with(r#"{"status":"error","code":"overloaded","message":""#));
        assert_eq!(get_from(&app, "/healthz").await.0, 200);
    }

    #[tokio::test]
    async fn finished_request_frees_its_slot() {
        let options = ClientOptions { max_in_flight: 1, ..ClientOptions::default() };
        let mut api = MockClientApi::new();
        api.expect_get().times(3).returning(|_, _| Ok(found(None)));
        let app = app_with(api, options);
        for _ in 0..3 {
            assert_eq!(post(&app, "/get", r#"{"key":"k"}"#).await.0, 200);
        }
    }

    async fn id_of(
        app: &App,
        path: &str,
        body: &'static str,
        given: Option<&str>,
    ) -> Option<String> {
        let method = if path == "/get" { Method::POST } else { Method::GET };
        let mut request = request(method, path, body);
        if let Some(given) = given {
            request.headers_mut().insert("x-request-id", given.parse().unwrap());
        }
        let (head, _) = send(app, request).await;
        head.headers().get("x-request-id").map(|id| id.to_str().unwrap().to_owned())
    }

    #[tokio::test]
    async fn request_id_is_echoed_or_generated_except_on_fast_path() {
        let mut api = MockClientApi::new();
        api.expect_get().returning(|_, _| Ok(found(None)));
        let app = app(api);
        for (path, body) in
            [("/get", r#"{"key":"k"}"#), ("/get", "{}"), ("/healthz", ""), ("/x", "")]
        {
            let (kept, made) = (
                id_of(&app, path, body, Some("mine-1")).await,
                id_of(&app, path, body, None).await,
            );
            assert_eq!(kept.as_deref(), Some("mine-1"), "{path} {body}");
            let goes_well = path == "/get" && body != "{}";
            assert_eq!(made.map(|id| id.len()), (!goes_well).then_some(16), "{path} {body}");
            let replaced = id_of(&app, path, body, Some("not one")).await;
            assert_eq!(replaced.is_none(), goes_well, "{path} {body}");
        }
    }

    const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[tokio::test(start_paused = true)]
    async fn slow_request_is_logged_with_wait_times_but_no_key_or_value() {
        let mut api = MockClientApi::new();
        api.expect_add().returning(|_, value, _| {
            let peers = Duration::from_millis(700);
            Ok(Answer {
                wait_times: WaitTimes { peers, log: peers / 2, ..WaitTimes::default() },
                ..found(value.as_text())
            })
        });
        let mut authenticator = MockAuthenticator::new();
        authenticator.expect_access().returning(|token| {
            let some = Access::to_prefixes(Role::Write, vec!["secret".into()]).unwrap();
            Some(Arc::new(if token == b"some" { some } else { Access::to_all_keys(Role::Write) }))
        });
        let metrics = Arc::<Metrics>::default();
        let app = BoxCloneSyncService::new(measured_service(
            Arc::new(api),
            ClientOptions::default().into(),
            Guard::of(Arc::new(authenticator), false),
            Arc::clone(&metrics),
        ));
        let late = |ms| async move {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            Ok::<_, Infallible>(r#"{"key":"secret-key","value":"secret-value"}"#)
        };
        let log = logged(async {
            for ms in [249, 300] {
                let body = Body::from_stream(futures_util::stream::once(late(ms)));
                let mut request = request(Method::POST, "/add", body);
                request.headers_mut().insert("x-request-id", "r-1".parse().unwrap());
                request.headers_mut().insert("traceparent", TRACEPARENT.parse().unwrap());
                request.headers_mut().insert("authorization", "Bearer all".parse().unwrap());
                assert_eq!(send(&app, request).await.0.status(), StatusCode::OK);
            }
        })
        .await;
        let slow: Vec<_> = log.lines().filter(|line| line.contains("slow request")).collect();
        assert_eq!(slow.len(), 1, "{log}");
        for part in [
            " WARN ",
            r#"call="add" status="success""#,
            "key_bytes=10 key_hash=\"",
            "total_ms=300 body_ms=300 hooks_ms=0 log_ms=350 peers_ms=700 local_ms=0",
            r#"request_id="r-1" trace_id="4bf92f3577b34da6a3ce929d0e0e4736" suppressed=0"#,
        ] {
            assert!(slow[0].contains(part), "{part}: {}", slow[0]);
        }
        assert!(!log.contains("secret"), "{log}");
        for (token, key_hash) in [("all", "\"key_hash\":\""), ("some", "\"key_hash\":null")] {
            let mut request = request(Method::GET, "/slow-requests", "");
            request
                .headers_mut()
                .insert("authorization", format!("Bearer {token}").parse().unwrap());
            let (_, listed) = send(&app, request).await;
            assert!(listed.contains(key_hash), "{token}: {listed}");
        }
        assert_eq!(
            metrics.calls[ClientCall::Add as usize].slow.load(std::sync::atomic::Ordering::Relaxed),
            1
        );
    }

    #[tokio::test]
    async fn error_is_logged_with_code_request_id_and_trace_id() {
        let app = app(MockClientApi::new());
        let log = logged(async {
            let mut request = request(Method::POST, "/get", "{\"secret\":1}");
            request.headers_mut().insert("traceparent", TRACEPARENT.parse().unwrap());
            let (head, _) = send(&app, request).await;
            assert_eq!(head.headers()["x-request-id"].len(), 16);
        })
        .await;
        let line = log.lines().find(|line| line.contains("bad_request")).unwrap();
        assert!(line.contains("request_id=\"") && line.contains("trace_id=\"4bf92f"), "{line}");
        assert!(!log.contains("secret"), "{log}");
    }

    #[tokio::test]
    async fn nodes_lists_peer_addresses() {
        let mut api = MockClientApi::new();
        api.expect_nodes().return_once(|| vec!["10.0.0.2:50071".into(), "b:1".into()]);
        let (status, body) = get_from(&app(api), "/nodes").await;
        assert_eq!(status, 200);
        assert_eq!(body, r#"{"status":"success","nodes":["10.0.0.2:50071","b:1"]}"#);
    }

    #[tokio::test]
    async fn nodes_is_empty_without_peers() {
        let mut api = MockClientApi::new();
        api.expect_nodes().return_once(Vec::new);
        assert_eq!(get_from(&app(api), "/nodes").await.1, r#"{"status":"success","nodes":[]}"#);
    }

    #[tokio::test]
    async fn readiness_reports_reason_when_not_ready() {
        let mut api = MockClientApi::new();
        api.expect_readiness().times(1).return_once(|| Ok(None));
        assert_eq!(
            get_from(&app(api), "/readyz").await,
            (200, r#"{"status":"success","message":"The node is ready."}"#.to_owned())
        );
        let mut api = MockClientApi::new();
        api.expect_readiness().return_once(|| Ok(Some("the disk is full".into())));
        let (status, body) = get_from(&app(api), "/readyz").await;
        assert_eq!(status, 200);
        assert!(body.contains("The node is ready, but the disk is full."), "{body}");
        let mut api = MockClientApi::new();
        api.expect_readiness().return_once(|| Err("joining: 3 of 9 chunks".into()));
        let ready = request(Method::GET, "/readyz", Body::empty());
        let (head, body) = send(&app(api), ready).await;
        assert_eq!(head.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(head.headers()[header::RETRY_AFTER], "1");
        assert_eq!(
            body,
            r#"{"status":"error","code":"not_ready","message":"joining: 3 of 9 chunks"}"#
        );
    }

    fn node_info(id: u64) -> NodeInfo {
        NodeInfo {
            id: NodeId::new(id),
            generation: 1,
            phase: Phase::Joined,
            grpc_addr: format!("10.0.0.{id}:50071"),
            http_addr: format!("10.0.0.{id}:3000"),
        }
    }

    fn two_nodes() -> ClusterStatus {
        let state = NodeState::Suspect;
        ClusterStatus {
            cluster: "lally".into(),
            primary: Some(lally_domain::Primary { node: node_info(2).id, term: 3 }),
            term: 3,
            node: NodeStatus {
                node: node_info(1),
                state: NodeState::Alive,
                version: "1.2.3".into(),
            },
            nodes: vec![PeerStatus {
                node: node_info(2),
                state,
                hints: 7,
                in_sync: false,
                clock_offset_ms: Some(-1_500),
                clock_refusals: 4,
                lag: Some(Duration::from_millis(9_500)),
                last_heard: Some(Duration::from_millis(700)),
                version: None,
                calls: PeerStats { failures: [0, 3, 0, 0, 0], queued: 2, ..PeerStats::default() },
            }],
            store: StoreStats {
                keys: 10,
                tombstones: 2,
                parts: 4,
                expiring: 1,
                payload_bytes: 300,
                memory_bytes: 2_000,
                garbage_bytes: 200,
            },
            digest: Digest::default(),
            gc_watermark: Some(Timestamp::from_nanos(1_500_000_000)),
        }
    }

    #[tokio::test]
    async fn cluster_shows_local_node_peers_and_digest() {
        let mut api = MockClientApi::new();
        api.expect_layout().returning(Arc::default);
        api.expect_cluster().return_once(two_nodes);
        let (status, body) = get_from(&app(api), "/cluster").await;
        assert_eq!(status, 200);
        assert_eq!(
            body,
            concat!(
                r#"{"status":"success","cluster":"lally","#,
                r#""node":{"id":"0000000000000001","grpc_addr":"10.0.0.1:50071","#,
                r#""http_addr":"10.0.0.1:3000","state":"alive","primary":false,"primary_partitions":0,"redis_addr":null,"version":"1.2.3","keys":10,"memory_bytes":2000},"#,
                r#""members":[{"id":"0000000000000002","grpc_addr":"10.0.0.2:50071","#,
                r#""http_addr":"10.0.0.2:3000","state":"suspect","primary":true,"primary_partitions":4096,"redis_addr":null,"hints":7,"in_sync":false,"clock_offset_ms":-1500,"#,
                r#""last_heard_ms":700,"lag_ms":9500,"version":null,"keys":null,"memory_bytes":null}],"#,
                r#""keys":10,"tombstones":2,"digest":"0000000000000000","#,
                r#""gc_watermark":"1970-01-01T00:00:01.500000000Z","term":3}"#
            )
        );
    }

    #[tokio::test]
    async fn forget_removes_node_or_returns_reason() {
        let id = NodeId::new(2);
        let cases = [
            (Ok(Forgotten::Now(node_info(2))), 200, "is forgotten"),
            (Ok(Forgotten::Before), 200, "already forgotten"),
            (Err(CannotForget::Unknown(id).into()), 404, r#""not_found","message":"no node"#),
            (
                Err(CannotForget::ThisNode(id).into()),
                409,
                r#""conflict","message":"0000000000000002 is this node"#,
            ),
            (Err(CannotForget::NotDown(id).into()), 409, r#""conflict","message":"the node 0000"#),
            (Err(ClientError::ShuttingDown.into()), 503, r#""shutting_down""#),
        ];
        for (outcome, status, says) in cases {
            let mut api = MockClientApi::new();
            let outcome: Result<_, ForgetError> = outcome;
            api.expect_forget().withf(move |of| *of == id).return_once(|_| outcome);
            let body = r#"{"id":"0000000000000002"}"#;
            let (got, text) = post(&app(api), "/cluster/forget", body).await;
            assert_eq!(got, status, "{text}");
            assert!(text.contains(says), "{text}");
        }
        let (status, text) = post(&app(MockClientApi::new()), "/cluster/forget", "{}").await;
        assert!(status == 400 && text.contains("16 hexadecimal digits"), "{text}");
    }

    #[tokio::test]
    async fn safe_to_stop_lists_risks() {
        let mut api = MockClientApi::new();
        api.expect_stop_risks().times(1).return_once(Vec::new);
        let safe = r#"{"status":"success","safe":true,"reasons":[]}"#;
        assert_eq!(get_from(&app(api), "/cluster/safe-to-stop").await, (200, safe.to_owned()));
        let mut api = MockClientApi::new();
        api.expect_stop_risks().return_once(|| vec![StopRisk::Alone, StopRisk::LastCopy]);
        let (status, text) = get_from(&app(api), "/cluster/safe-to-stop").await;
        let (alone, last) = (StopRisk::Alone, StopRisk::LastCopy);
        let unsafe_now =
            format!(r#"{{"status":"success","safe":false,"reasons":["{alone}","{last}"]}}"#);
        assert_eq!((status, text), (200, unsafe_now));
    }

    #[tokio::test]
    async fn metrics_cover_requests_peers_and_local_node() {
        let mut api = MockClientApi::new();
        api.expect_get().return_once(|_, _| Ok(found(None)));
        api.expect_layout().returning(Arc::default);
        api.expect_cluster().returning(two_nodes);
        api.expect_readiness().returning(|| Ok(None));
        let total = Duration::from_millis(2_500);
        let syncs = SyncTimes { counts: [0, 0, 0, 1, 0, 0, 0, 0, 0, 1, 1], total };
        api.expect_stats().returning(move || NodeStats {
            store: two_nodes().store,
            memory_limit: MemoryLimit::bytes(9_000),
            log: LogStats {
                bytes: 4_096,
                appended: 12,
                syncs,
                writes: SyncTimes { counts: [8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1], total },
                queued_bytes: 17,
                unsynced_for: Some(Duration::from_millis(1_500)),
                is_full: true,
            },
            read_repairs: 5,
            quarantined: 6,
            digest_drift: 2,
            reloads: ReloadStats { applied: 3, refused: 1 },
            gc_watermark_age: Some(Duration::from_millis(86_400_900)),
            comparison: ComparisonStats { rounds: 9, bytes_pushed: 77, ..Default::default() },
            ..NodeStats::default()
        });
        let app = app(api);
        post(&app, "/get", r#"{"key":"k"}"#).await;
        post(&app, "/get", "{}").await;
        get_from(&app, "/nothing").await;
        let (head, text) = send(&app, request(Method::GET, "/metrics", Body::empty())).await;
        assert_eq!(head.headers()[header::CONTENT_TYPE], CONTENT_TYPE);
        for line in [
            r#"lally_requests_total{call="get",status="success"} 1"#,
            r#"lally_requests_total{call="get",status="error",code="bad_request"} 1"#,
            r#"lally_requests_total{call="other",status="error",code="not_found"} 1"#,
            r#"lally_requests_total{call="add",status="success"} 0"#,
            r#"lally_request_duration_seconds_count{call="get"} 2"#,
            r#"lally_request_duration_seconds_bucket{le="+Inf",call="get"} 2"#,
            r#"lally_peers{state="suspect"} 1"#,
            r#"lally_peers{state="alive"} 0"#,
            "lally_hints_pending 7",
            "lally_entries_quarantined_total 6",
            "lally_gc_watermark_age_seconds 86400",
            r#"lally_peer_hints{peer="0000000000000002"} 7"#,
            r#"lally_clock_offset_seconds{peer="0000000000000002"} -1.5"#,
            r#"lally_clock_refusals_total{peer="0000000000000002"} 4"#,
            "lally_comparison_rounds_total 9",
            "lally_digest_drift_total 2",
            r#"lally_reloads_total{result="ok"} 3"#,
            r#"lally_reloads_total{result="failed"} 1"#,
            "lally_comparison_bytes_pushed_total 77",
            "lally_keys 10",
            "lally_tombstones 2",
            "lally_payload_bytes 300",
            "lally_memory_bytes 2000",
            "lally_memory_limit_bytes 9000",
            "lally_log_bytes 4096",
            "lally_log_appended_records_total 12",
            "lally_log_sync_duration_seconds_count 3",
            "lally_log_sync_duration_seconds_sum 2.5",
            r#"lally_log_sync_duration_seconds_bucket{le="0.005"} 1"#,
            r#"lally_log_sync_duration_seconds_bucket{le="10.0"} 2"#,
            r#"lally_log_sync_duration_seconds_bucket{le="+Inf"} 3"#,
            "lally_log_unsynced_seconds 1.5",
            "lally_log_write_duration_seconds_count 9",
            "lally_log_queue_bytes 17",
            "lally_log_disk_full 1",
            r#"lally_peer_in_sync{peer="0000000000000002"} 0.0"#,
            r#"lally_peer_lag_seconds{peer="0000000000000002"} 9.5"#,
            r#"lally_peer_last_heard_seconds{peer="0000000000000002"} 0.7"#,
            r#"lally_peer_call_failures_total{peer="0000000000000002",reason="timed_out"} 3"#,
            r#"lally_peer_calls_queued{peer="0000000000000002"} 2"#,
            concat!(r#"lally_build_info{version=""#, env!("CARGO_PKG_VERSION"), r#""} 1"#),
            r#"lally_slow_requests_total{call="get"} 0"#,
            "lally_read_repairs_total 5",
            "lally_drift_refusals_total 0",
            "lally_ready 1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, cases: 128, ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_body_returns_success_or_client_error(
            raw in proptest::collection::vec(any::<u8>(), 0..64),
            json in r#"\{"key":"[a-z\\"]{0,3}"(,"(value|quorum|x)":("v"|1|null|\[\]))?\}"#,
        ) {
            let mut api = MockClientApi::new();
            api.expect_get().returning(|_, _| Ok(found(None)));
            api.expect_add().returning(|_, value, _| Ok(found(value.as_text())));
            api.expect_remove().returning(|_, _| Ok(found(None)));
            let app = app(api);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            let paths = [(Method::POST, "/get"), (Method::POST, "/add"), (Method::DELETE, "/remove")];
            for (method, path) in paths {
                for body in [raw.clone(), json.clone().into_bytes()] {
                    let (head, text) =
                        runtime.block_on(send(&app, request(method.clone(), path, body)));
                    prop_assert!(head.status() == 200 || head.status().is_client_error());
                    let answer: serde_json::Value = serde_json::from_str(&text).unwrap();
                    prop_assert_eq!(answer["status"] == "error", head.status() != 200);
                }
            }
        }
    }
}
