//! Serves connections until the server is stopped.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Request, Response, StatusCode, header};
use axum_server::Handle;
use futures_util::future;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper_util::rt::TokioTimer;
use lally_clients::outgoing::Outgoing;
use lally_ports::ClientApi;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio_rustls::rustls::ServerConfig;
use tower::{Service, service_fn};

use crate::api::service;
use crate::request::guard::Guard;
use crate::{LiveOptions, Shutdown};

use super::connections::ConnectionLimiter;

/// How much a connection reads at once, and the maximum size of its buffer. Reading a long body in small pieces is
/// slow, because its data leaves the CPU caches between the turns of other connections.
const READ_BYTES: usize = 128 * 1_024;

/// The default limit of hyper for the number of headers.
const HEADERS_BY_DEFAULT: usize = 100;

/// Access control and TLS for clients. By default, everything is allowed and TLS is off.
#[derive(Debug, Clone, Default)]
pub struct HttpSecurity {
    /// Access control.
    pub guard: Guard,
    /// The TLS configuration for new connections. `None` means plain HTTP.
    pub tls: Option<Arc<ArcSwap<ServerConfig>>>,
}

/// Serves the API on this listener until [`Shutdown::stop`]. Then new connections are refused, idle ones are closed,
/// and running requests are finished, for at most [`ClientOptions::drain`](crate::ClientOptions::drain).
/// Returns when the last connection is closed. [`LiveOptions`] can be changed while it runs.
///
/// Cancel safety: dropping the future closes the listener and every connection at once.
///
/// # Errors
/// If the listener does not work. Errors of a connection only end that connection.
pub fn serve(
    listener: TcpListener,
    api: Arc<dyn ClientApi>,
    options: LiveOptions,
    security: HttpSecurity,
    shutdown: Shutdown,
) -> BoxFuture<'static, io::Result<()>> {
    // Boxed, or the server would be compiled in the crate of the caller, without optimization.
    Box::pin(run(listener, api, options, security, shutdown))
}

async fn run(
    listener: TcpListener,
    api: Arc<dyn ClientApi>,
    live: LiveOptions,
    security: HttpSecurity,
    shutdown: Shutdown,
) -> io::Result<()> {
    let HttpSecurity { guard, tls } = security;
    let options = *live.initial();
    let metrics = live.metrics(&shutdown);
    let measured = Arc::clone(&metrics);
    let mut service = service::measured_service(api, live.clone(), guard, measured);
    let service = service_fn(move |request: Request<Incoming>| {
        let is_long = request.headers().len() > options.max_headers;
        if is_long || head_bytes(&request) > options.max_header_bytes {
            return future::Either::Left(ready(Ok(head_too_long())));
        }
        future::Either::Right(service.call(request.map(Body::new)))
    });
    let accepting = Arc::clone(&metrics);
    let outgoing = Outgoing::new(options.batch_responses);
    let _sending = outgoing.start();
    let handle = Handle::<SocketAddr>::new();
    let _closed_at_the_latest = CloseOnDrop(handle.clone());

    // Used to check whether connections wait to be accepted.
    let backlog = listener.try_clone()?;
    let last_connected = Arc::clone(&shutdown.last_connected);
    let mut server = axum_server::from_tcp(listener)?
        .acceptor(ConnectionLimiter::new(live, tls, metrics, last_connected, Arc::clone(&outgoing)))
        .handle(handle.clone())
        .accept_error_handler(move |client, error| {
            // If there is an address, the error concerns only that connection: it was above the limit, which is
            // counted, was closed already, or did not use TLS.
            if client.is_none() {
                accepting.connections.report_failure(error);
            }
        })
        // The timeout below starts with the previous response, so it must allow for idle connections. This one limits
        // how long a new connection may take to send its headers.
        .first_request_timeout(options.header_read_timeout)
        .http1_only();
    if options.max_headers > HEADERS_BY_DEFAULT {
        // Only if necessary, because with another limit than the default, hyper allocates memory for each request.
        server.http_builder().http1().max_headers(options.max_headers);
    }
    server
        .http_builder()
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(READ_BYTES.max(options.max_header_bytes))
        .header_read_timeout(options.keep_alive_timeout);

    let service = service_fn(move |_: SocketAddr| ready(Ok::<_, Infallible>(service.clone())));
    let accepting = async {
        // Closed together with the listener, or the port would stay open.
        let backlog = backlog;
        let mut serving = pin!(server.serve(service));
        tokio::select! {
            ended = &mut serving => return ended,
            () = shutdown.refuse.cancelled() => {}
        }
        // Connections that were opened before this moment are still served.
        while !shutdown.close.is_cancelled() && has_pending_connection(&backlog) {
            tokio::select! {
                biased;
                ended = &mut serving => return ended,
                () = tokio::task::yield_now() => {}
            }
        }
        Ok(())
    };
    let serving = async {
        accepting.await?;
        shutdown.close.cancelled().await;
        handle.graceful_shutdown(None);
        tokio::time::timeout(options.drain, shutdown.connections.wait()).await.ok();
        Ok(())
    };
    tokio::select! {
        ended = serving => ended,
        never = outgoing.watch() => match never {},
    }
}

/// Whether a connection waits in the listener's queue.
fn has_pending_connection(listener: &TcpListener) -> bool {
    let mut listener = [PollFd::new(listener, PollFlags::IN)];
    poll(&mut listener, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// The size of a request's headers, without parts that were dropped because they have no meaning.
fn head_bytes<B>(request: &Request<B>) -> usize {
    let uri = request.uri();
    let authority = uri.authority().map_or(0, |authority| authority.as_str().len());
    let target = uri.path_and_query().map_or(0, |target| target.as_str().len());
    let line = |(name, value): (&HeaderName, &HeaderValue)| name.as_str().len() + value.len() + 4;
    let lines: usize = request.headers().iter().map(line).sum();
    let first = request.method().as_str().len() + authority + target + "  HTTP/1.1\r\n".len();
    first + lines + "\r\n".len()
}

/// The same response as hyper sends if the headers exceed its buffer.
fn head_too_long() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

struct CloseOnDrop(Handle<SocketAddr>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.shutdown();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientOptions;
    use lally_domain::Key;
    use lally_ports::{Answer, MockClientApi, RequestOptions, Verdict, WaitTimes};
    use std::future::Future;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio_util::task::TaskTracker;

    /// The timeout of each step in these tests. Only a bug can exceed it.
    const STEP_TIMEOUT: Duration = Duration::from_secs(20);

    const GET: &[u8] =
        b"POST /get HTTP/1.1\r\nhost: x\r\ncontent-length: 11\r\n\r\n{\"key\":\"k\"}";

    struct Running {
        addr: SocketAddr,
        stop: Shutdown,
        ended: tokio::task::JoinHandle<io::Result<()>>,
    }

    fn start(api: Arc<dyn ClientApi>, options: ClientOptions) -> Running {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let addr = listener.local_addr().unwrap();
        let stop = Shutdown::default();
        let ended = TaskTracker::new().spawn(serve(
            listener,
            api,
            options.into(),
            HttpSecurity::default(),
            stop.clone(),
        ));
        Running { addr, stop, ended }
    }

    fn absent() -> Answer {
        let verdict = Verdict::Success;
        Answer {
            verdict,
            value: None,
            timestamp: None,
            expires: None,
            required: 1,
            achieved: 1,
            wait_times: WaitTimes::default(),
        }
    }

    fn empty_api() -> Arc<dyn ClientApi> {
        let mut api = MockClientApi::new();
        api.expect_get().returning(|_, _| Ok(absent()));
        Arc::new(api)
    }

    async fn soon<T>(future: impl Future<Output = T>) -> T {
        tokio::time::timeout(STEP_TIMEOUT, future).await.expect("this does not come to an end")
    }

    /// Reads one response with a JSON body, up to its closing brace.
    async fn response(stream: &mut TcpStream) -> String {
        let mut text = Vec::new();
        while !text.ends_with(b"\"}") {
            let read = soon(stream.read_buf(&mut text)).await.unwrap();
            assert_ne!(read, 0, "the connection ended: {}", String::from_utf8_lossy(&text));
        }
        String::from_utf8(text).unwrap()
    }

    /// Whether the other side closes the connection without sending anything else.
    async fn is_closed(stream: &mut TcpStream) -> bool {
        matches!(soon(stream.read(&mut [0; 64])).await, Ok(0) | Err(_))
    }

    #[tokio::test]
    async fn connection_is_reused_for_several_requests() {
        let server = start(empty_api(), ClientOptions::default());
        let mut client = TcpStream::connect(server.addr).await.unwrap();
        for _ in 0..3 {
            client.write_all(GET).await.unwrap();
            let text = response(&mut client).await;
            assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
            assert!(text.contains("content-type: application/json\r\n"), "{text}");
        }
    }

    #[tokio::test]
    async fn idle_connections_do_not_delay_shutdown() {
        let drain = Duration::from_secs(600);
        let server = start(empty_api(), ClientOptions { drain, ..ClientOptions::default() });
        let mut used = TcpStream::connect(server.addr).await.unwrap();
        used.write_all(GET).await.unwrap();
        response(&mut used).await;
        let mut unused = TcpStream::connect(server.addr).await.unwrap();
        server.stop.stop();
        soon(server.ended).await.unwrap().unwrap();
        assert!(is_closed(&mut used).await && is_closed(&mut unused).await);
        assert!(TcpStream::connect(server.addr).await.is_err());
    }

    #[tokio::test]
    async fn shutdown_delay_serves_requests_with_connection_close() {
        let server = start(empty_api(), ClientOptions::default());
        let mut client = TcpStream::connect(server.addr).await.unwrap();
        client.write_all(GET).await.unwrap();
        assert!(!response(&mut client).await.contains("connection: close"));
        let stop = server.stop.clone();
        let winding_down =
            TaskTracker::new().spawn(async move { stop.wind_down(Duration::from_secs(600)).await });
        while !server.stop.connections.is_closed() {
            tokio::task::yield_now().await;
        }
        let mut newcomer = TcpStream::connect(server.addr).await.unwrap();
        for client in [&mut client, &mut newcomer] {
            client.write_all(GET).await.unwrap();
            let text = response(client).await;
            assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
            assert!(text.contains("connection: close\r\n"), "{text}");
            assert!(is_closed(client).await);
        }
        assert!(!winding_down.is_finished());
        winding_down.abort();
    }

    /// A fake client API whose `get` signals each call, and then blocks until the test releases it.
    struct Held {
        called: tokio::sync::Notify,
        go_on: tokio::sync::Notify,
    }

    #[async_trait::async_trait]
    impl lally_ports::DataApi for Held {
        async fn get(&self, _: Key, _: RequestOptions) -> Result<Answer, lally_ports::ClientError> {
            self.called.notify_one();
            self.go_on.notified().await;
            Ok(absent())
        }

        async fn add(
            &self,
            _: Key,
            _: lally_domain::Value,
            _: RequestOptions,
        ) -> Result<Answer, lally_ports::ClientError> {
            Ok(absent())
        }

        async fn expire(
            &self,
            _: Key,
            _: Option<Duration>,
            _: lally_ports::ExpiryCondition,
            _: RequestOptions,
        ) -> Result<Answer, lally_ports::ClientError> {
            Ok(absent())
        }

        async fn increment(
            &self,
            _: Key,
            _: i64,
            _: RequestOptions,
        ) -> Result<Answer, lally_ports::ClientError> {
            Ok(absent())
        }

        async fn members(
            &self,
            _: lally_ports::MemberListing,
            _: RequestOptions,
        ) -> Result<lally_ports::MemberPage, lally_ports::ClientError> {
            Err(lally_ports::ClientError::ShuttingDown)
        }

        async fn remove(
            &self,
            _: Key,
            _: RequestOptions,
        ) -> Result<Answer, lally_ports::ClientError> {
            Ok(absent())
        }

        async fn list(
            &self,
            _: lally_ports::Listing,
        ) -> Result<lally_domain::KeyPage, lally_ports::ClientError> {
            Ok(lally_domain::KeyPage::default())
        }

        async fn count(&self, _: Vec<u8>) -> Result<u64, lally_ports::ClientError> {
            Err(lally_ports::ClientError::ShuttingDown)
        }

        async fn usage(
            &self,
            _: lally_domain::UsageScan,
        ) -> Result<lally_domain::UsagePage, lally_ports::ClientError> {
            Err(lally_ports::ClientError::ShuttingDown)
        }

        async fn run(
            &self,
            _: Arc<dyn lally_ports::CommandBatch>,
            _: RequestOptions,
        ) -> Result<lally_ports::BatchResponse, lally_ports::ClientError> {
            Err(lally_ports::ClientError::ShuttingDown)
        }

        async fn import(
            &self,
            _: bytes::Bytes,
            _: lally_domain::Access,
        ) -> Result<Option<lally_ports::BatchResponse>, lally_ports::ClientError> {
            Ok(None)
        }

        async fn snapshot(
            &self,
            _: Vec<u8>,
        ) -> Result<lally_ports::Snapshot, lally_ports::ClientError> {
            Err(lally_ports::ClientError::ShuttingDown)
        }

        fn wait_for_change(&self, _: Vec<Key>) -> Box<dyn lally_ports::ChangeWaiter> {
            unreachable!("not called")
        }

        async fn watch(
            &self,
            _: lally_ports::Watch,
        ) -> Result<Box<dyn lally_ports::ChangeStream>, lally_ports::ClientError> {
            Err(lally_ports::ClientError::ShuttingDown)
        }

        async fn copies(
            &self,
            _: Key,
            _: RequestOptions,
        ) -> Result<Vec<lally_ports::KeyCopy>, lally_ports::ClientError> {
            Ok(Vec::new())
        }

        async fn wait_for_copies(
            &self,
            _: u32,
            _: RequestOptions,
        ) -> Result<u32, lally_ports::ClientError> {
            Ok(0)
        }
    }

    #[async_trait::async_trait]
    impl lally_ports::ClusterApi for Held {
        fn primary(&self) -> Option<lally_domain::Primary> {
            None
        }

        fn layout(&self) -> Arc<lally_domain::layout::Layout> {
            Arc::default()
        }

        fn primary_of(&self, _: lally_domain::layout::ShardId) -> Option<lally_domain::NodeId> {
            None
        }

        fn nodes(&self) -> Vec<String> {
            Vec::new()
        }

        fn readiness(&self) -> Result<Option<String>, String> {
            Ok(None)
        }

        fn cluster(&self) -> lally_ports::ClusterStatus {
            unreachable!("not called")
        }

        fn stats(&self) -> lally_ports::NodeStats {
            lally_ports::NodeStats::default()
        }

        async fn ask_all(&self, _: bytes::Bytes) -> Vec<bytes::Bytes> {
            Vec::new()
        }

        async fn cross_slot(&self) -> Vec<lally_ports::CrossSlot> {
            Vec::new()
        }
    }

    #[async_trait::async_trait]
    impl lally_ports::AdminApi for Held {
        fn layout_api(&self) -> Arc<dyn lally_ports::LayoutApi> {
            unreachable!()
        }

        async fn set_setting(
            &self,
            _: lally_domain::InternalKey,
            _: Option<String>,
        ) -> Result<(), lally_ports::ClientError> {
            Ok(())
        }

        async fn forget(
            &self,
            _: lally_domain::NodeId,
        ) -> Result<lally_domain::Forgotten, lally_ports::ForgetError> {
            unreachable!("not called")
        }

        async fn failover(
            &self,
            _: Option<lally_domain::NodeId>,
        ) -> Result<lally_domain::Primary, lally_ports::FailoverError> {
            Err(lally_ports::FailoverError::NoSuccessor)
        }

        async fn compact_log(&self) -> Result<lally_ports::Compacted, lally_ports::ClientError> {
            unreachable!("not called")
        }

        async fn backup(
            &self,
        ) -> Result<Box<dyn lally_ports::BackupStream>, lally_ports::ClientError> {
            unreachable!("not called")
        }

        async fn snapshot_for_backup(
            &self,
        ) -> Result<lally_ports::Snapshot, lally_ports::ClientError> {
            Err(lally_ports::ClientError::ShuttingDown)
        }

        fn settings(&self) -> Option<String> {
            None
        }

        fn stop_risks(&self) -> Vec<lally_domain::StopRisk> {
            unreachable!("not called")
        }

        fn set_log_level(&self, _: lally_ports::LogLevel) -> Result<(), lally_ports::NoLogLevel> {
            unreachable!("not called")
        }
    }

    fn held() -> Arc<Held> {
        Arc::new(Held { called: tokio::sync::Notify::new(), go_on: tokio::sync::Notify::new() })
    }

    #[tokio::test]
    async fn in_flight_request_finishes_before_shutdown() {
        let api = held();
        let server = start(Arc::<Held>::clone(&api), ClientOptions::default());
        let mut client = TcpStream::connect(server.addr).await.unwrap();
        client.write_all(GET).await.unwrap();
        soon(api.called.notified()).await;
        server.stop.stop();
        api.go_on.notify_one();
        let text = response(&mut client).await;
        assert!(text.contains("connection: close\r\n"), "{text}");
        soon(server.ended).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn hung_request_delays_shutdown_only_for_drain_time() {
        let api = held();
        let drain = Duration::from_millis(50);
        let options = ClientOptions { drain, ..ClientOptions::default() };
        let server = start(Arc::<Held>::clone(&api), options);
        let mut client = TcpStream::connect(server.addr).await.unwrap();
        client.write_all(GET).await.unwrap();
        soon(api.called.notified()).await;
        server.stop.stop();
        soon(server.ended).await.unwrap().unwrap();
        assert!(is_closed(&mut client).await);
    }

    #[tokio::test]
    async fn slow_headers_close_connection() {
        let header_read_timeout = Duration::from_millis(50);
        let options = ClientOptions { header_read_timeout, ..ClientOptions::default() };
        let server = start(empty_api(), options);
        let mut silent = TcpStream::connect(server.addr).await.unwrap();
        let mut slow = TcpStream::connect(server.addr).await.unwrap();
        slow.write_all(b"POST /get HTTP/1.1\r\nhost: x\r\n").await.unwrap();
        assert!(is_closed(&mut silent).await && is_closed(&mut slow).await);
    }

    #[tokio::test]
    async fn idle_connection_closes_after_keep_alive_timeout() {
        let keep_alive_timeout = Duration::from_millis(50);
        let options = ClientOptions { keep_alive_timeout, ..ClientOptions::default() };
        let server = start(empty_api(), options);
        let mut client = TcpStream::connect(server.addr).await.unwrap();
        client.write_all(GET).await.unwrap();
        response(&mut client).await;
        assert!(is_closed(&mut client).await);
    }

    #[tokio::test]
    async fn slow_body_returns_408() {
        let body_read_timeout = Duration::from_millis(50);
        let options = ClientOptions { body_read_timeout, ..ClientOptions::default() };
        let server = start(empty_api(), options);
        let mut client = TcpStream::connect(server.addr).await.unwrap();
        client.write_all(&GET[..GET.len() - 1]).await.unwrap();
        let text = response(&mut client).await;
        assert!(text.starts_with("HTTP/1.1 408"), "{text}");
        assert!(text.contains("request_timeout"), "{text}");
        assert!(is_closed(&mut client).await);
    }

    #[tokio::test]
    async fn connection_above_limit_is_closed_immediately() {
        let options = ClientOptions { max_connections: 1, ..ClientOptions::default() };
        let server = start(empty_api(), options);
        let mut first = TcpStream::connect(server.addr).await.unwrap();
        first.write_all(GET).await.unwrap();
        response(&mut first).await;
        let mut second = TcpStream::connect(server.addr).await.unwrap();
        assert!(is_closed(&mut second).await);
        first.write_all(GET).await.unwrap();
        response(&mut first).await;
    }

    /// Request headers with this number of lines and bytes.
    fn head(lines: usize, bytes: usize) -> Vec<u8> {
        let mut head = b"POST /get HTTP/1.1\r\ncontent-length: 11\r\n".to_vec();
        (1..lines - 1).for_each(|_| head.extend(b"x: y\r\n"));
        head.extend(b"x: ");
        head.resize(bytes - 4, b'y');
        head.extend(b"\r\n\r\n");
        head
    }

    #[tokio::test]
    async fn headers_above_count_or_size_limit_return_431() {
        let options = ClientOptions::default();
        let server = start(empty_api(), options);
        for (lines, bytes, status) in [
            (options.max_headers, 1_000, 200),
            (options.max_headers + 1, 1_000, 431),
            (10, options.max_header_bytes, 200),
            (10, options.max_header_bytes + 1, 431),
            (10, READ_BYTES + 16_384, 431),
        ] {
            let mut client = TcpStream::connect(server.addr).await.unwrap();
            client
                .write_all(&[&head(lines, bytes), &GET[GET.len() - 11..]].concat())
                .await
                .unwrap();
            let mut line = vec![0; 12];
            soon(client.read_exact(&mut line)).await.unwrap();
            let line = String::from_utf8(line).unwrap();
            assert_eq!(line, format!("HTTP/1.1 {status}"), "{lines} lines, {bytes} bytes");
        }
    }

    #[tokio::test]
    async fn client_that_stops_reading_is_disconnected() {
        let mut api = MockClientApi::new();
        let value = lally_domain::Value::new("v".repeat(16 << 20));
        api.expect_get()
            .returning(move |_, _| Ok(Answer { value: Some(value.clone()), ..absent() }));
        let write_timeout = Duration::from_millis(50);
        let options =
            ClientOptions { write_timeout, max_connections: 1, ..ClientOptions::default() };
        let server = start(Arc::new(api), options);
        // Small buffers, or the kernel would accept the whole response.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4_096).unwrap();
        let mut slow = socket.connect(server.addr).await.unwrap();
        slow.write_all(GET).await.unwrap();
        // Closing the connection frees its slot, and a client that reads gets the whole response.
        let taken = soon(async {
            loop {
                let mut eager = TcpStream::connect(server.addr).await.unwrap();
                let mut taken = Vec::new();
                eager.write_all(GET).await.ok();
                while !taken.ends_with(b"\"}")
                    && matches!(eager.read_buf(&mut taken).await, Ok(1..))
                {}
                if !taken.is_empty() {
                    break taken.len();
                }
            }
        })
        .await;
        assert!(taken > 16 << 20, "{taken} bytes");
        // Data that the kernel has accepted still arrives, followed by the end.
        let mut taken = Vec::new();
        let ended = soon(slow.read_to_end(&mut taken)).await;
        assert!(taken.len() < 16 << 20, "{ended:?} after {} bytes", taken.len());
    }

    #[tokio::test]
    async fn pending_bodies_are_limited_by_max_pending_bytes() {
        let options = ClientOptions { max_pending_bytes: 22, ..ClientOptions::default() };
        let server = start(empty_api(), options);
        let mut waiting = Vec::new();
        for _ in 0..2 {
            let mut client = TcpStream::connect(server.addr).await.unwrap();
            let head = "POST /get HTTP/1.1\r\ncontent-length: 11\r\nexpect: 100-continue\r\n\r\n";
            client.write_all(head.as_bytes()).await.unwrap();
            let mut interim = [0; 25];
            soon(client.read_exact(&mut interim)).await.unwrap();
            assert!(interim.starts_with(b"HTTP/1.1 100"));
            waiting.push(client);
        }
        let mut third = TcpStream::connect(server.addr).await.unwrap();
        third.write_all(&GET[..GET.len() - 1]).await.unwrap();
        let text = response(&mut third).await;
        assert!(text.starts_with("HTTP/1.1 503") && text.contains("overloaded"), "{text}");
        // A body that arrives with its headers needs no slot.
        let mut whole = TcpStream::connect(server.addr).await.unwrap();
        whole.write_all(GET).await.unwrap();
        assert!(response(&mut whole).await.starts_with("HTTP/1.1 200"));
        for client in &mut waiting {
            client.write_all(&GET[GET.len() - 11..]).await.unwrap();
            assert!(response(client).await.starts_with("HTTP/1.1 200"));
        }
        let mut again = TcpStream::connect(server.addr).await.unwrap();
        again.write_all(&GET[..GET.len() - 1]).await.unwrap();
        again.write_all(&GET[GET.len() - 1..]).await.unwrap();
        assert!(response(&mut again).await.starts_with("HTTP/1.1 200"), "the room is given back");
    }

    /// This also applies to routes that take no body. The next request uses the same connection.
    #[tokio::test]
    async fn client_rejected_during_upload_still_gets_response() {
        let server = start(empty_api(), ClientOptions::default());
        let kind = "content-type: text/plain\r\n";
        for (line, status) in [("POST /no", 404), ("PUT /get", 405), ("POST /get", 415)] {
            let mut client = TcpStream::connect(server.addr).await.unwrap();
            let length = 5 << 20;
            let head =
                format!("{line} HTTP/1.1\r\nhost: x\r\n{kind}content-length: {length}\r\n\r\n");
            client.write_all(head.as_bytes()).await.unwrap();
            soon(client.write_all(&vec![b' '; length])).await.unwrap();
            let text = response(&mut client).await;
            assert!(text.starts_with(&format!("HTTP/1.1 {status}")), "{text}");
            client.write_all(GET).await.unwrap();
            assert!(response(&mut client).await.starts_with("HTTP/1.1 200"));
        }
    }

    #[tokio::test]
    async fn oversized_body_is_drained_so_client_gets_413() {
        let server = start(empty_api(), ClientOptions::default());
        let mut client = TcpStream::connect(server.addr).await.unwrap();
        let length = 10 * 1_024 * 1_024;
        let head = format!("POST /get HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n");
        client.write_all(head.as_bytes()).await.unwrap();
        soon(client.write_all(&vec![b' '; length])).await.unwrap();
        let text = response(&mut client).await;
        assert!(text.starts_with("HTTP/1.1 413"), "{text}");
        client.write_all(GET).await.unwrap();
        assert!(response(&mut client).await.starts_with("HTTP/1.1 200"));
    }

    #[tokio::test]
    async fn dropping_server_closes_listener_and_connections() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let addr = listener.local_addr().unwrap();
        let stop = Shutdown::default();
        let options = ClientOptions::default();
        let mut serving =
            serve(listener, empty_api(), options.into(), HttpSecurity::default(), stop);
        let mut client = TcpStream::connect(addr).await.unwrap();
        client.write_all(GET).await.unwrap();
        tokio::select! {
            _ = &mut serving => panic!("it ended"),
            _ = response(&mut client) => {}
        }
        drop(serving);
        assert!(is_closed(&mut client).await);
        assert!(TcpStream::connect(addr).await.is_err());
    }
}
