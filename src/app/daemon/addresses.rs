//! Where this node listens, and which addresses it gives to others.
//!
//! The node listens first and resolves names afterwards. A slow resolver delays the start by at most a
//! second: here, the addresses of seeds are only needed for an error message and to guess the address of this
//! node. A running node resolves them again and again.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use futures_util::future::join_all;
use lally_config::{AdvertiseAddr, Config, RedisPort, SeedAddr};
use lally_resp::UnixSocket;
use rustix::io::Errno;

use crate::errors::RunError;

/// Timeout for resolving the names of all seeds at the start.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The open ports, and the addresses that others use for them.
pub(crate) struct Addresses {
    pub(crate) http: TcpListener,
    pub(crate) grpc: TcpListener,
    /// The listener for Redis clients, and its bound address.
    pub(crate) redis: Option<(TcpListener, SocketAddr)>,
    pub(crate) redis_cluster: Option<(TcpListener, SocketAddr)>,
    pub(crate) redis_socket: Option<UnixSocket>,
    pub(crate) redis_addr: AdvertiseAddr,
    /// Where this node listens, with the actual ports.
    pub(crate) http_bound: SocketAddr,
    pub(crate) grpc_bound: SocketAddr,
    /// `HOST:PORT` for clients.
    pub(crate) http_addr: String,
    /// `HOST:PORT` for peers.
    pub(crate) grpc_addr: String,
}

impl Addresses {
    /// Opens the ports.
    pub(crate) async fn open(config: &Config) -> Result<Self, RunError> {
        let (http, http_bound) = listen(config.bind, config.http_port, "--http-port")?;
        let (grpc, grpc_bound) = listen(config.bind, config.grpc_port, "--grpc-port")?;
        let redis_cluster = config
            .redis_cluster_port
            .map(|port| listen(config.bind, port, "--redis-cluster-port"))
            .transpose()?;
        let redis = match config.redis_port {
            RedisPort::Off => None,
            RedisPort::Number(port) => Some(listen(config.bind, port, "--redis-port")?),
            RedisPort::Default => listen_if_free(config.bind, RedisPort::DEFAULT),
        };
        let redis_socket = config.redis_socket.as_deref().map(|path| {
            UnixSocket::bind(path).map_err(|error| {
                let path = path.display();
                RunError::Usage(format!(
                    "cannot listen on {path}: {error}; choose another --redis-socket"
                ))
            })
        });
        let redis_socket = redis_socket.transpose()?;
        let seeds = resolve(config).await;
        refuse_unreachable_seeds(config, &seeds)?;
        let advertised = config.advertise_addr.clone().unwrap_or_else(|| AdvertiseAddr {
            host: host_to_advertise(config.bind, seeds.into_iter().flatten()).to_string(),
            port: None,
        });
        let grpc_addr = advertised.with_port(grpc_bound.port());
        let for_clients = AdvertiseAddr { port: None, ..advertised };
        let http_addr = for_clients.with_port(http_bound.port());
        let redis_addr = config.redis_advertise_addr.clone().unwrap_or(for_clients);
        Ok(Self {
            http,
            grpc,
            redis,
            redis_cluster,
            redis_socket,
            redis_addr,
            http_bound,
            grpc_bound,
            http_addr,
            grpc_addr,
        })
    }
}

/// Refuses seeds on other hosts if the node only listens on the loopback interface. It would join a cluster
/// that cannot call it back. A name that does not resolve yet is accepted.
fn refuse_unreachable_seeds(config: &Config, seeds: &[Vec<SocketAddr>]) -> Result<(), RunError> {
    if !config.bind.to_canonical().is_loopback() {
        return Ok(());
    }
    for (seed, resolved) in config.seed_node.iter().zip(seeds) {
        if !resolved.is_empty() && resolved.iter().all(|addr| !addr.ip().is_loopback()) {
            return Err(RunError::Usage(format!(
                "seed_node {seed} is on another host, which cannot reach this node on {}; add --bind with an address that it can reach, or --bind 0.0.0.0",
                config.bind
            )));
        }
    }
    Ok(())
}

/// The number of connections that may wait to be accepted. The kernel's own limit (`somaxconn`) applies too.
const BACKLOG: i32 = 4_096;

/// Listens on the default Redis port if it is free. Otherwise logs a warning.
fn listen_if_free(ip: IpAddr, port: u16) -> Option<(TcpListener, SocketAddr)> {
    let listener = listen(ip, port, "--redis-port");
    if let Err(error) = &listener {
        tracing::warn!(
            %error,
            "no port for Redis clients: redis-cli and others on this port talk to another server, not to this node; set redis_port to a free port, or to off"
        );
    }
    listener.ok()
}

fn listen(
    ip: IpAddr,
    port: u16,
    flag: &'static str,
) -> Result<(TcpListener, SocketAddr), RunError> {
    let addr = SocketAddr::new(ip, port);
    let failed = |error| RunError::Listen { addr, flag, error };
    // macOS lets one program listen on all interfaces, and another one on the same port of one interface. So this node could
    // take the clients of a Redis server that is running.
    if cfg!(not(target_os = "linux")) && accepts_connections(addr) {
        return Err(failed(io::ErrorKind::AddrInUse.into()));
    }
    let listener = TcpListener::bind(addr).or_else(|error| {
        // `::` means every interface, even if the kernel does not support IPv6.
        let no_ipv6 =
            ip.is_unspecified() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT);
        if no_ipv6 { TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) } else { Err(error) }
    });
    let listener = listener.map_err(failed)?;
    // Listens again, for a longer queue than the 128 of the standard library. If more connections
    // than that arrive at once, the kernel drops some, and their clients retry after a second.
    rustix::net::listen(&listener, BACKLOG).map_err(|error| failed(error.into()))?;
    listener.set_nonblocking(true).map_err(failed)?;
    let real = listener.local_addr().map_err(failed)?;
    Ok((listener, real))
}

/// Whether a process on this machine listens at this address.
fn accepts_connections(addr: SocketAddr) -> bool {
    let ip = if addr.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { addr.ip() };
    TcpStream::connect_timeout(&(ip, addr.port()).into(), Duration::from_millis(100)).is_ok()
}

/// The IP address to advertise: the bind address, unless it is a wildcard. In that case, the local address of the
/// route to a seed or, without one, of the default route.
fn host_to_advertise(bind: IpAddr, seeds: impl Iterator<Item = SocketAddr>) -> IpAddr {
    if !bind.is_unspecified() {
        return bind;
    }
    let documentation_nets = [
        SocketAddr::from((Ipv4Addr::new(192, 0, 2, 1), 9)),
        SocketAddr::from((Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1), 9)),
    ];
    // Addresses of the other family would not be listened on. `::` accepts both.
    let listening = |target: &SocketAddr| bind.is_ipv6() || target.is_ipv4();
    let mut routed = seeds
        .chain(documentation_nets)
        .filter(listening)
        .filter_map(|target| local_address_towards(target).ok());
    routed.find(|ip| !ip.is_unspecified()).unwrap_or_else(|| {
        tracing::warn!("no route to other hosts: advertising 127.0.0.1; see --advertise-addr");
        IpAddr::V4(Ipv4Addr::LOCALHOST)
    })
}

/// The addresses of each seed. Empty if its name does not resolve in time. Resolves nothing if the result
/// does not matter.
async fn resolve(config: &Config) -> Vec<Vec<SocketAddr>> {
    let guesses = config.bind.is_unspecified() && config.advertise_addr.is_none();
    if !guesses && !config.bind.to_canonical().is_loopback() {
        return Vec::new();
    }
    let lookup = async |seed: &SeedAddr| {
        let addrs = tokio::net::lookup_host((seed.host.as_str(), seed.port));
        let Ok(addrs) = tokio::time::timeout(LOOKUP_TIMEOUT, addrs).await else {
            tracing::warn!(%seed, "seed name not resolved in time, trying again later");
            return Vec::new();
        };
        addrs.map(Iterator::collect).unwrap_or_default()
    };
    join_all(config.seed_node.iter().map(lookup)).await
}

/// The local address that the routing table picks for `target`. Connecting a UDP socket sends nothing.
fn local_address_towards(target: SocketAddr) -> io::Result<IpAddr> {
    let any: SocketAddr = if target.is_ipv4() {
        (Ipv4Addr::UNSPECIFIED, 0).into()
    } else {
        (Ipv6Addr::UNSPECIFIED, 0).into()
    };
    let socket = UdpSocket::bind(any)?;
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_to_loopback_uses_loopback_address() {
        let towards = local_address_towards((Ipv4Addr::LOCALHOST, 9).into()).unwrap();
        assert!(towards.is_loopback());
    }

    #[test]
    fn wildcard_bind_fails_if_port_is_used_on_one_interface() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        assert!(accepts_connections((Ipv4Addr::UNSPECIFIED, port).into()));
        assert!(!accepts_connections((Ipv4Addr::LOCALHOST, 0).into()));
        listen(Ipv4Addr::UNSPECIFIED.into(), port, "--redis-port").unwrap_err();
    }

    #[test]
    fn port_in_use_error_names_flag() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let refused = listen(Ipv4Addr::LOCALHOST.into(), port, "--http-port").unwrap_err();
        assert!(refused.to_string().contains("--http-port"), "{refused}");
        assert_eq!(refused.exit_code(), 1);
    }
}
