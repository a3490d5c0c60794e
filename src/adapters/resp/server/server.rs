//! Accepts connections until the server is stopped.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use futures_util::future::{Either, OptionFuture};
use lally_clients::access::AccessControl;
use lally_clients::options::{ClientOptions, LiveOptions};
use lally_clients::outgoing::{Outgoing, Socket};
use lally_clients::shutdown::Shutdown;
use lally_ports::{Authenticator, ClientApi};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_util::task::TaskTracker;

use crate::cluster::sentinel::keep_announcing;
use crate::session::session::Session;

use super::connection::serve_connection;
use super::executor::RedisExecutor;
use super::gateway::Gateway;
use super::services::Services;
use super::unix_socket::UnixSocket;

/// The pause after an error of the listener, such as too many open files.
const PAUSE: Duration = Duration::from_millis(50);

/// Where clients connect.
pub struct Listeners {
    /// The port for clients of a single server.
    pub tcp: Option<TcpListener>,
    /// The port for Redis Cluster clients. It must be [advertised](RedisExecutor::advertise_cluster_port).
    pub cluster: Option<TcpListener>,
    /// The Unix socket.
    pub unix: Option<UnixSocket>,
}

/// Access control and TLS. By default, everything is allowed and TLS is off.
#[derive(Clone, Default)]
pub struct RedisSecurity {
    access: AccessControl,
    tls: Option<Arc<ArcSwap<ServerConfig>>>,
}

impl RedisSecurity {
    /// Clients need a token if there is an authenticator.
    /// With a TLS configuration, plaintext connections are rejected.
    pub fn new(
        authenticator: Option<Arc<dyn Authenticator>>,
        tls: Option<Arc<ArcSwap<ServerConfig>>>,
    ) -> Self {
        Self { access: authenticator.map(AccessControl::of).unwrap_or_default(), tls }
    }
}

/// Serves Redis clients on these listeners until [`Shutdown::stop`]. Then it rejects new connections, and closes
/// open ones once their received commands are done. It waits for at most
/// [`ClientOptions::drain`](lally_http::ClientOptions::drain).
///
/// It also runs the Redis commands of an HTTP server with the same `options`, even without listeners.
///
/// `executor` must be the instance that the node uses. Cancel safety: dropping the future closes the listener and
/// every connection.
///
/// # Errors
/// If the listener does not work.
pub fn serve(
    listeners: Listeners,
    api: Arc<dyn ClientApi>,
    executor: RedisExecutor,
    options: LiveOptions,
    security: RedisSecurity,
    shutdown: Shutdown,
) -> BoxFuture<'static, io::Result<()>> {
    // Boxed, or the server would be compiled in the crate of the caller, without optimization.
    Box::pin(run(listeners, api, executor, options, security, shutdown))
}

async fn run(
    listeners: Listeners,
    api: Arc<dyn ClientApi>,
    executor: RedisExecutor,
    options: LiveOptions,
    security: RedisSecurity,
    shutdown: Shutdown,
) -> io::Result<()> {
    let Listeners { tcp, cluster, unix } = listeners;
    let port = tcp.as_ref().map(TcpListener::local_addr).transpose()?.map_or(0, |it| it.port());
    let tcp = tcp.map(tokio::net::TcpListener::from_std).transpose()?;
    let cluster = cluster.map(tokio::net::TcpListener::from_std).transpose()?;
    executor.0.cluster_port.api.get_or_init(|| Arc::downgrade(&api));
    let metrics = options.metrics(&shutdown);
    metrics.commands.get_or_init(|| Arc::clone(&executor.0.stats.commands));
    let outgoing = Outgoing::new(options.initial().batch_responses);
    let _sending = outgoing.start();
    let services = Arc::new(Services {
        api,
        shared: executor.0,
        options,
        metrics,
        access: security.access,
        port,
        socket: unix.as_ref().map(|it| it.path.display().to_string()).unwrap_or_default(),
        since: Instant::now(),
    });
    let gateway = Gateway::start(&services, shutdown.close.clone());
    let connections = TaskTracker::new();
    let accepting = async {
        loop {
            let by_tcp = OptionFuture::from(tcp.as_ref().map(tokio::net::TcpListener::accept));
            let by_cluster =
                OptionFuture::from(cluster.as_ref().map(tokio::net::TcpListener::accept));
            let by_unix = OptionFuture::from(unix.as_ref().map(|it| it.listener.accept()));
            let accepted = tokio::select! {
                Some(accepted) = by_tcp => accepted.map(|(stream, _)| Either::Left((stream, false))),
                Some(accepted) = by_cluster => accepted.map(|(stream, _)| Either::Left((stream, true))),
                Some(accepted) = by_unix => accepted.map(|(stream, _)| Either::Right(stream)),
                () = shutdown.refuse.cancelled() => return,
            };
            let stream = match accepted {
                Ok(stream) => stream,
                Err(error) => {
                    services.metrics.connections.report_failure(&error);
                    sleep(PAUSE).await;
                    continue;
                }
            };
            shutdown.last_connected.send_replace(Some(Instant::now()));
            let (services, outgoing, tls, shutdown) = (
                Arc::clone(&services),
                Arc::clone(&outgoing),
                security.tls.clone(),
                shutdown.clone(),
            );
            connections.spawn(async move {
                let served = match stream {
                    Either::Left((stream, is_cluster_client)) => {
                        serve_client(stream, is_cluster_client, services, outgoing, tls, shutdown)
                            .await
                    }
                    Either::Right(stream) => serve_local_client(stream, services, shutdown).await,
                };
                if let Err(error) = served {
                    tracing::debug!(%error, "connection of a Redis client ended");
                }
            });
        }
    };
    let mut forwarding = Box::pin(services.shared.trackers.keep_forwarding(services.api.as_ref()));
    tokio::select! {
        () = accepting => {}
        () = services.shared.keep_reporting(services.api.as_ref()) => {}
        () = keep_announcing(&services) => {}
        () = &mut forwarding => {}
        () = gateway.keep_recording() => {}
        () = services.shared.stats.keep_sampling(services.api.as_ref()) => {}
        never = outgoing.watch() => match never {},
    }
    drop((tcp, cluster, unix));
    shutdown.close.run_until_cancelled(forwarding).await;
    connections.close();
    timeout(services.options.initial().drain, connections.wait()).await.ok();
    // Report that this node's subscribers are gone. They reconnect to other nodes.
    services.shared.report_subscriptions(services.api.as_ref(), false).await;
    Ok(())
}

/// Serves one client over any stream, such as an in-memory pipe. Everything is allowed, and no limits are shared
/// with other clients. Cancel safety: dropping the future closes the connection.
///
/// # Errors
/// If the stream does not work.
pub async fn serve_stream(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    api: Arc<dyn ClientApi>,
    executor: RedisExecutor,
) -> io::Result<()> {
    let (options, shutdown) = (LiveOptions::from(ClientOptions::default()), Shutdown::default());
    let services = Arc::new(Services {
        api,
        shared: executor.0,
        metrics: options.metrics(&shutdown),
        options,
        access: AccessControl::default(),
        port: 0,
        socket: String::new(),
        since: Instant::now(),
    });
    let nowhere = "127.0.0.1:0";
    let info = services.shared.clients.connect(nowhere.into(), nowhere.into(), &shutdown.close);
    serve_connection(stream, Session::new(services, info)).await
}

/// Serves one TCP client, with TLS if it is configured.
async fn serve_client(
    stream: TcpStream,
    is_cluster_client: bool,
    services: Arc<Services>,
    outgoing: Arc<Outgoing>,
    tls: Option<Arc<ArcSwap<ServerConfig>>>,
    shutdown: Shutdown,
) -> io::Result<()> {
    let options = &services.options;
    let (max, write_timeout) = (options.max_connections(), options.initial().write_timeout);
    let _counted = services.metrics.connections.accept(&stream, max, write_timeout)?;
    let info = services.shared.clients.connect(
        stream.peer_addr()?.to_string(),
        stream.local_addr()?.to_string(),
        &shutdown.close,
    );
    let mut session = Session::new(Arc::clone(&services), info);
    session.routing.is_cluster_client = is_cluster_client;
    let socket = Socket::new(stream, outgoing);
    let Some(tls) = tls else { return serve_connection(socket, session).await };
    let handshake = TlsAcceptor::from(tls.load_full()).accept(socket);
    let stream = timeout(options.initial().header_read_timeout, handshake).await??;
    serve_connection(stream, session).await
}

/// Serves one client of the Unix socket, which never uses TLS.
async fn serve_local_client(
    stream: UnixStream,
    services: Arc<Services>,
    shutdown: Shutdown,
) -> io::Result<()> {
    let _counted = services.metrics.connections.count(services.options.max_connections())?;
    let addr = format!("{}:0", services.socket);
    let info = services.shared.clients.connect(addr.clone(), addr, &shutdown.close);
    let mut session = Session::new(Arc::clone(&services), info);
    session.write_timeout = Some(services.options.initial().write_timeout);
    serve_connection(stream, session).await
}
