//! Runs a node as a process, from its start to its end.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{BoxFuture, join};
use lally_adapters::clock::SystemClock;
use lally_adapters::dash_store::DashStore;
use lally_adapters::swim;
use lally_adapters::systemd::{Milestone, ServiceManager};
use lally_config::{Config, ConfigInputs, Settings};
use lally_domain::NodeId;
use lally_engine::{Node, NodeParts, NodeSettings};
use lally_grpc::{Dial, GrpcOptions, GrpcPeers, ServerOptions};
use lally_http::{LiveOptions, Shutdown};
use lally_ports::PeerTransport;
use lally_raft::RaftConsensus;
use lally_resp::RedisExecutor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use {lally_grpc as grpc, lally_http as http, lally_resp as resp};

use crate::adapters::Adapters;
use crate::addresses::Addresses;
use crate::allocator::release_freed_memory;
use crate::backups::Schedule;
use crate::descriptors::raise_limit;
use crate::errors::RunError;
use crate::hooks::HookPlan;
use crate::log_level::{LogSwitch, SetLogLevel};
use crate::named_files::read_files;
use crate::reload::{Reloadable, Reloader};
use crate::reloadables;
use crate::reloadables::{DRAIN_TIMEOUT, http_options, request_limits};
use crate::resources::{report_memory, report_space};
use crate::security::{Credentials, upgrade_incoming, upgrade_outgoing};
use crate::storage::Storage;
use crate::telemetry::Telemetry;

/// How long a stop waits for the last open connections.
const CONNECTION_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// How often the node checks whether its status for the service manager has changed.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// A request from outside the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// Stop gracefully. A second one stops at once.
    Stop,
    /// Reload the configuration.
    Reload,
}

/// Where signals come from.
#[async_trait]
pub trait Signals: Send {
    /// Resolves when the next signal arrives. Cancel safe.
    async fn next(&mut self) -> Signal;
}

/// What a reload needs.
pub struct Reloading {
    /// Where the configuration is read from.
    pub origin: ConfigInputs,
    /// The settings that the node is started with.
    pub settings: Settings,
    /// How the log level is changed.
    pub set_log_level: SetLogLevel,
}

/// Runs a node until it is asked to stop, and reports its status to `manager`. For programs that have their own
/// runtime, logging and signal handling. Others call [`serve`](crate::serve).
///
/// The node is reported as up once nothing in it can fail to start: the log is read and both ports are
/// served. Whether clients should use it (`/readyz`) may depend on other nodes. That is only reported as
/// text, or machines that start at the same time would all wait for each other.
///
/// # Errors
/// [`RunError`] says why the node did not start, or why it ended.
pub fn run<'a>(
    config: Config,
    reloading: Reloading,
    adapters: Adapters,
    signals: &'a mut dyn Signals,
    manager: &'a ServiceManager,
) -> BoxFuture<'a, Result<(), RunError>> {
    // Boxed, or the caller would compile all of this a second time.
    Box::pin(run_until_stopped(config, reloading, adapters, signals, manager))
}

async fn run_until_stopped(
    config: Config,
    reloading: Reloading,
    adapters: Adapters,
    signals: &mut dyn Signals,
    manager: &ServiceManager,
) -> Result<(), RunError> {
    manager.tell(None, "reading the log").await;
    // A signal stops a starting node at once, because it has not served any request yet.
    let (running, is_outdated) = {
        let mut starting = pin!(start(config, reloading, adapters));
        let mut is_outdated = false;
        loop {
            tokio::select! {
                started = &mut starting => break (started?, is_outdated),
                signal = signals.next() => match signal {
                    Signal::Reload => is_outdated = true,
                    Signal::Stop => {
                        tracing::info!("stopped on request during startup");
                        return Ok(());
                    }
                },
            }
        }
    };
    if is_outdated {
        running.reloader.ask();
    }
    let mut reporting = pin!(running.report_to(manager));
    let outcome = loop {
        tokio::select! {
            signal = signals.next() => match signal {
                Signal::Reload => running.reloader.ask(),
                Signal::Stop => break Ok(()),
            },
            failure = running.failure() => break Err(failure),
            never = &mut reporting => match never {},
        }
    };
    let outcome = match outcome {
        Ok(()) => {
            tracing::info!("stopping on request");
            tokio::select! {
                _ = join(running.wind_down(), tell_stopping(manager)) => Ok(()),
                failure = running.failure() => Err(failure),
                () = asked_to_stop(signals) => return Err(RunError::Interrupted),
            }
        }
        failed => failed,
    };
    if let Err(failure) = &outcome {
        tracing::error!(%failure, "node failed, stopping");
    }
    let mode = if outcome.is_ok() { ShutdownMode::Leave } else { ShutdownMode::Stay };
    tokio::select! {
        stopped = running.stop(mode) => outcome.and(stopped),
        () = asked_to_stop(signals) => Err(RunError::Interrupted),
    }
}

async fn tell_stopping(manager: &ServiceManager) {
    manager.tell(Some(Milestone::Stopping), "finishing requests in progress").await;
}

async fn asked_to_stop(signals: &mut dyn Signals) {
    while signals.next().await != Signal::Stop {}
}

async fn start(
    config: Config,
    reloading: Reloading,
    mut adapters: Adapters,
) -> Result<Running, RunError> {
    tracing::info!(version = %env!("CARGO_PKG_VERSION"), "starting");
    let addresses = Addresses::open(&config).await?;
    raise_limit(config.max_connections.saturating_add(config.max_peer_connections));
    let (credentials, hooks) = read_files(&config)?;
    if adapters.network.is_some() && credentials.peers.is_some() {
        return Err(RunError::Usage(
            "TLS between nodes needs the built-in gRPC transport, but this program has its own; start it without the peer certificates".into(),
        ));
    }
    credentials.report(&config);
    let storage = Storage::open(&config, adapters.log.take()).await?;
    tracing::info!(path = %config.data_dir.display(), "data directory");
    report_memory(&config);
    Running::start(&config, addresses, credentials, hooks, storage, reloading, adapters).await
}

/// Whether the node leaves the cluster when it stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownMode {
    /// The node announces to its peers that it has left.
    Leave,
    /// The node failed, and stays in the cluster. If it left, the rest could outvote a write that few acknowledged.
    Stay,
}

struct Running {
    node: Node,
    storage: Storage,
    servers: TaskTracker,
    http_shutdown: Shutdown,
    shutdown_delay: Duration,
    grpc_stop: CancellationToken,
    server_failed: Arc<tokio::sync::Mutex<tokio::sync::mpsc::Receiver<RunError>>>,
    reloader: Arc<Reloader>,
    telemetry: Telemetry,
}

impl Running {
    async fn start(
        config: &Config,
        addresses: Addresses,
        credentials: Credentials,
        hooks: HookPlan,
        storage: Storage,
        reloading: Reloading,
        adapters: Adapters,
    ) -> Result<Self, RunError> {
        let id = storage.metadata.id;
        let random_seed = rand::random();
        let webhook_secrets = hooks.secrets();
        let settings = settings(config, &addresses, random_seed);
        let me = Node::first_record(&storage.metadata, storage.start, &settings);
        let transport = match &adapters.network {
            Some(network) => network.transport(&config.cluster_name, &me),
            None => grpc_transport(config, &credentials, &storage, random_seed),
        };
        let detector = swim::Swim::start(
            &swim::SwimOptions::new(me.clone(), &config.cluster_name, random_seed),
            Arc::clone(&transport),
        );
        let parts = NodeParts {
            store: adapters.store.unwrap_or_else(|| Arc::new(DashStore::new())),
            log: Arc::clone(&storage.log),
            transport,
            detector,
            metadata: Arc::clone(&storage.metadata_file) as _,
            consensus: Arc::new(RaftConsensus::default()),
            quarantine: Arc::clone(&storage.quarantine) as _,
            clock: Arc::new(SystemClock),
            hooks: [hooks.start(&storage, &config.cluster_name)?, adapters.hooks].concat(),
        };
        let node = Node::new(parts, settings, &storage.metadata, storage.start);

        let (servers, http_shutdown, grpc_stop) =
            (TaskTracker::new(), Shutdown::default(), CancellationToken::new());
        let (failed, server_failed) = tokio::sync::mpsc::channel(3);
        // Clients get answers from the start, even if they only say that the log is being replayed.
        let options = LiveOptions::from(http_options(config));
        let parts: Vec<Box<dyn Reloadable>> = vec![
            Box::new(reloadables::Requests(node.live())),
            Box::new(reloadables::Http(options.clone())),
            Box::new(credentials.clone()),
            Box::new(webhook_secrets),
        ];
        let reloader = reloader(reloading, &config.log_level, &node, parts);
        let telemetry = Telemetry::begin(id);
        let clients = telemetry.of_clients(node.client_api());
        // Also without a Redis port, because any node can become the primary.
        let executor = RedisExecutor::new(&options, rand::random());
        node.set_executor(Arc::new(executor.clone()));
        advertise(&executor, id, &addresses);
        let ((tcp, bound), unix) = (addresses.redis.unzip(), addresses.redis_socket);
        let cluster = addresses.redis_cluster.map(|(listener, _)| listener);
        if let Some(schedule) = Schedule::of(config, id) {
            let running = schedule.run(node.client_api(), options.metrics(&http_shutdown));
            servers.spawn(http_shutdown.close.clone().run_until_cancelled_owned(running));
        }
        if tcp.is_some() || cluster.is_some() || unix.is_some() {
            let socket =
                config.redis_socket.as_ref().map(|path| tracing::field::display(path.display()));
            tracing::info!(addr = bound.map(tracing::field::display), socket, "Redis listening");
        }
        // Also without listeners, for `POST /redis`.
        let (api, shutdown) = (Arc::clone(&clients), http_shutdown.clone());
        let security = credentials.redis_security();
        let listeners = resp::Listeners { tcp, cluster, unix };
        let serving = resp::serve(listeners, api, executor, options.clone(), security, shutdown);
        servers.spawn(report("Redis server", serving, failed.clone()));
        let (entrance, shutdown) = (credentials.http_security(), http_shutdown.clone());
        let serving = http::serve(addresses.http, clients, options, entrance, shutdown);
        servers.spawn(report("HTTP server", serving, failed.clone()));
        let (bound, advertised) = (addresses.http_bound, &addresses.http_addr);
        tracing::info!(addr = %bound, %advertised, "HTTP listening");

        let replayed = node.replay().await?;
        tracing::info!(records = replayed.records, bytes = replayed.bytes, "log replayed");
        report_space(storage.free_bytes(), &node.client_api().stats());

        let peers = telemetry.of_peers(node.replica_api());
        node.apply_commits_through(&peers);
        let (listener, stop) = (addresses.grpc, grpc_stop.clone());
        let serving = if let Some(network) = adapters.network {
            let cluster = config.cluster_name.clone();
            Box::pin(async move {
                let serving = network.serve(&cluster, &me, listener, peers);
                stop.run_until_cancelled(serving).await.unwrap_or(Ok(()))
            })
        } else {
            grpc::serve(listener, peers, grpc_options(config, &credentials, &node, id), stop)
        };
        servers.spawn(report("gRPC server", serving, failed));
        // Before the line below, because scripts wait for that line and then call the node.
        node.start();
        let (bound, advertised) = (addresses.grpc_bound, &addresses.grpc_addr);
        tracing::info!(addr = %bound, %advertised, "gRPC listening");

        servers.spawn(Arc::clone(&reloader).run(grpc_stop.clone()));
        let releasing = release_freed_memory(Arc::clone(node.keyspace()));
        servers.spawn(grpc_stop.clone().run_until_cancelled_owned(releasing));
        let server_failed = Arc::new(tokio::sync::Mutex::new(server_failed));
        Ok(Self {
            node,
            storage,
            servers,
            http_shutdown,
            shutdown_delay: config.shutdown_delay,
            grpc_stop,
            server_failed,
            reloader,
            telemetry,
        })
    }

    /// Reports that the node is up, and then every change of its status.
    async fn report_to(&self, manager: &ServiceManager) -> Infallible {
        let api = self.node.client_api();
        let (mut milestone, mut told) = (Some(Milestone::Ready), None);
        loop {
            let readiness = api.readiness();
            if told.as_ref() != Some(&readiness) {
                let status = match &readiness {
                    Ok(None) => "ready".to_owned(),
                    Ok(Some(trouble)) => format!("ready, but {trouble}"),
                    Err(why) => format!("not ready: {why}"),
                };
                manager.tell(milestone.take(), &status).await;
                told = Some(readiness);
            }
            tokio::time::sleep(STATUS_INTERVAL).await;
        }
    }

    /// Resolves when the log or one of the servers fails.
    async fn failure(&self) -> RunError {
        let mut server_failed = self.server_failed.lock().await;
        tokio::select! {
            failure = self.storage.log.wait_failed() => failure.into(),
            Some(failure) = server_failed.recv() => failure,
        }
    }

    /// Signals to load balancers and clients that the node will stop, and keeps serving for the shutdown delay.
    async fn wind_down(&self) {
        self.node.announce_stop();
        self.http_shutdown.wind_down(self.shutdown_delay).await;
    }

    /// Stops in an order in which no acknowledged data is lost: refuse clients, leave the cluster, stop serving
    /// peers, close the log.
    async fn stop(&self, mode: ShutdownMode) -> Result<(), RunError> {
        self.node.refuse_clients();
        self.http_shutdown.stop();
        let leaving = async {
            match mode {
                ShutdownMode::Leave => self.node.leave().await,
                ShutdownMode::Stay => self.node.finish_up().await,
            }
        };
        // Requests in progress are finished meanwhile.
        join(leaving, tokio::time::timeout(DRAIN_TIMEOUT, self.http_shutdown.drained()))
            .await
            .1
            .ok();
        self.grpc_stop.cancel();
        self.servers.close();
        if tokio::time::timeout(CONNECTION_CLOSE_TIMEOUT, self.servers.wait()).await.is_err() {
            tracing::warn!("closing connections that are still open");
        }
        self.node.close().await?;
        self.telemetry.end().await;
        tracing::info!("stopped");
        Ok(())
    }
}

fn grpc_transport(
    config: &Config,
    credentials: &Credentials,
    storage: &Storage,
    random_seed: u64,
) -> Arc<dyn PeerTransport> {
    let tcp = Dial::tcp_remembering(storage.addresses_path());
    let dial = match &credentials.peers {
        Some(peers) => tcp.upgraded_by(upgrade_outgoing(peers)),
        None => tcp,
    };
    let options = GrpcOptions::new(&config.cluster_name, storage.metadata.id, random_seed);
    GrpcPeers::new(options.dialling(dial))
}

/// The options of the gRPC server. Connects its connection counts with the metrics of the node.
fn grpc_options(
    config: &Config,
    credentials: &Credentials,
    node: &Node,
    id: NodeId,
) -> ServerOptions {
    let options = ServerOptions::new(&config.cluster_name, id)
        .limited(config.max_peer_connections, config.max_peer_streams)
        .upgraded_by(credentials.peers.as_ref().map(upgrade_incoming));
    node.live().meter_peer_connections_by(options.meter());
    options
}

/// Sets the addresses that this node gives to Redis clients.
fn advertise(executor: &RedisExecutor, id: NodeId, addresses: &Addresses) {
    let given = &addresses.redis_addr;
    if let Some((_, bound)) = &addresses.redis {
        executor.advertise(id, given.host.clone(), given.port.unwrap_or(bound.port()));
    }
    if let Some((_, addr)) = &addresses.redis_cluster {
        executor.advertise_cluster_port(id, given.host.clone(), addr.port());
        tracing::info!(%addr, "Redis Cluster listening");
    }
}

/// Connects the reloads and the API call for the log level with everything they change.
fn reloader(
    reloading: Reloading,
    log_level: &str,
    node: &Node,
    parts: Vec<Box<dyn Reloadable>>,
) -> Arc<Reloader> {
    let Reloading { origin, settings, set_log_level } = reloading;
    let log = Arc::new(LogSwitch::new(set_log_level, log_level));
    let asked = Arc::clone(&log);
    node.live().set_log_level_by(move |level| asked.ask(level));
    let reloader = Arc::new(Reloader::new(origin, settings, parts, log, node.live()));
    // Weak, because the reloader holds the live settings.
    let shown = Arc::downgrade(&reloader);
    node.live().show_settings_by(move || shown.upgrade().map(|it| it.shown()).unwrap_or_default());
    reloader
}

async fn report(
    server: &'static str,
    serving: impl Future<Output = io::Result<()>>,
    failed: tokio::sync::mpsc::Sender<RunError>,
) {
    if let Err(error) = serving.await {
        failed.send(RunError::Server { server, error }).await.ok();
    }
}

fn settings(config: &Config, addresses: &Addresses, random_seed: u64) -> NodeSettings {
    let limits = request_limits(config);
    NodeSettings {
        seeds: config.seed_node.iter().map(ToString::to_string).collect(),
        read_quorum: limits.read_quorum,
        write_quorum: limits.write_quorum,
        request_timeout: limits.request_timeout,
        max_value_bytes: limits.max_value_bytes,
        redis_max_value_bytes: limits.redis_max_value_bytes,
        peer_timeout: config.peer_timeout,
        max_hint_bytes: config.max_hints,
        slow_log_threshold: config.slow_log_threshold,
        max_memory: limits.max_memory,
        max_clock_drift: config.max_clock_drift,
        anti_entropy_interval: config.anti_entropy_interval,
        tombstone_grace: config.tombstone_grace,
        min_absence: config.min_absence,
        max_absence: config.max_absence,
        eviction: limits.eviction,
        random_seed,
        failover_timeout: config.failover_timeout,
        copies: config.copies,
        zone: config.zone.clone(),
        replace_after: config.replace_after,
        transfer_rate: config.transfer_rate as u64,
        ..NodeSettings::new(&config.cluster_name, &addresses.grpc_addr, &addresses.http_addr)
    }
}
