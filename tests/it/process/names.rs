//! Nodes that find each other by name: shared names, names that stop resolving, and resolvers that hang.
//!
//! Each node runs in a mount namespace with its own `/etc/hosts` and `/etc/resolv.conf`, which the test changes while
//! the node runs. That needs root and the right to mount.

use std::fmt::Write;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::node::{Node, Setup, free_port};
use super::ring::{wait_equal, wait_joined};
use super::security::{made, node_info};
use super::wait::{TIMEOUT, eventually, is};

/// Mounts two files and runs the rest of its arguments.
const IN_PLACE: &str =
    r#"mount --bind "$0" /etc/hosts && mount --bind "$1" /etc/resolv.conf && shift && exec "$@""#;

/// The DNS environment of a test's nodes: their hosts file and resolver.
struct Names {
    dir: TempDir,
    /// The gRPC port of all nodes; no other test has it.
    port: u16,
    /// A DNS server that never answers.
    silent: Option<UdpSocket>,
}

impl Names {
    /// Creates an environment with no host names and no DNS server.
    fn new() -> Self {
        let names = Self { dir: TempDir::new().unwrap(), port: free_port(), silent: None };
        names.list(&[]);
        names.resolve_by(names.server());
        let possible = Command::new("unshare").args(names.wrapper()).arg("true").output();
        let possible = possible.is_ok_and(|output| output.status.success());
        assert!(possible, "cannot create a mount namespace: this test needs root");
        names
    }

    /// From now on exactly these names resolve. A name may be listed with several addresses.
    fn list(&self, names: &[(&str, Ipv4Addr)]) {
        let hosts = names.iter().fold(String::new(), |mut hosts, (name, addr)| {
            writeln!(hosts, "{addr} {name}").unwrap();
            hosts
        });
        fs::write(self.hosts(), hosts).unwrap();
    }

    /// From now on the lookup of a name that is not listed takes ten seconds.
    fn hang(&mut self) {
        self.silent = Some(UdpSocket::bind((self.server(), 53)).unwrap());
    }

    fn resolve_by(&self, server: Ipv4Addr) {
        fs::write(self.resolver(), format!("nameserver {server}\n")).unwrap();
    }

    /// The address of the DNS server, which no other test uses.
    fn server(&self) -> Ipv4Addr {
        let [high, low] = self.port.to_be_bytes();
        Ipv4Addr::new(127, 17, high, low)
    }

    fn hosts(&self) -> PathBuf {
        self.dir.path().join("hosts")
    }

    fn resolver(&self) -> PathBuf {
        self.dir.path().join("resolv.conf")
    }

    fn wrapper(&self) -> [String; 6] {
        let path = |path: PathBuf| path.display().to_string();
        let [mount, sh, c] = ["--mount", "sh", "-c"].map(ToOwned::to_owned);
        [mount, sh, c, IN_PLACE.to_owned(), path(self.hosts()), path(self.resolver())]
    }

    /// A setup for a node that binds to `addr` and uses this DNS environment.
    fn setup(&self, addr: Ipv4Addr) -> Setup {
        self.move_to(Setup::new().args(["--insecure"]), addr)
    }

    /// Changes `setup` to bind to `addr` and to use this DNS environment.
    fn move_to(&self, setup: Setup, addr: Ipv4Addr) -> Setup {
        let wrapper = self.wrapper();
        let wrapper = ["unshare"].into_iter().chain(wrapper.iter().map(String::as_str));
        setup.under(wrapper).env("LALLY_BIND", &addr.to_string()).grpc_port(Some(self.port))
    }

    fn seed(&self, name: &str) -> String {
        format!("{name}:{}", self.port)
    }
}

/// The address of a node in one of several networks.
const fn at(network: u8, node: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 16 + network, node)
}

/// The shared name, with the addresses of three nodes.
fn shared(network: u8) -> [(&'static str, Ipv4Addr); 3] {
    [1, 2, 3].map(|node| ("peers.test", at(network, node)))
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn shared_seed_name_forms_cluster_even_after_all_addresses_change() {
    let names = Names::new();
    names.list(&shared(0));
    let seeded = |node| names.setup(at(0, node)).seed(names.seed("peers.test"));
    let mut nodes: Vec<Node> = [2, 3, 1].map(|node| seeded(node).start()).into();
    wait_joined(&nodes);
    nodes[0].client().add_to("k", "v", "all").succeeded();
    for (network, is_crash) in [(1, true), (2, false)] {
        for node in &mut nodes {
            if is_crash {
                node.kill9();
            } else {
                assert_eq!(node.terminate(), Some(0));
            }
        }
        names.list(&shared(network));
        for (node, addr) in nodes.iter_mut().zip(1..) {
            node.restart_as(|setup| names.move_to(setup, at(network, addr)));
        }
        wait_joined(&nodes);
        let written = nodes[2].client().add_to("k", "w", "majority").succeeded();
        assert_eq!(written.quorum().0, 2);
        wait_equal(&nodes);
    }
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn node_behind_shared_seed_name_needs_cluster_certificate() {
    let names = Names::new();
    let [ours, theirs] = [0, 1].map(|_| Setup::new());
    for authority in [&ours, &theirs] {
        made(&authority.run_command(["tls", "init"]));
    }
    let start = |authority, node: u8| {
        let setup = node_info(authority, &format!("n{node}"), "lally", None);
        let setup = setup.args(["--insecure", "--log-level", "debug"]);
        names.move_to(setup, at(0, node)).seed(names.seed("peers.test")).start()
    };
    names.list(&shared(0)[..2]);
    let nodes = [start(&ours, 1), start(&ours, 2)];
    wait_joined(&nodes);
    names.list(&shared(0));
    let other = start(&theirs, 3);
    eventually("its certificate is refused", TIMEOUT, || {
        let why = other.readiness().unwrap_err();
        is(why.contains("certificate"), why)
    });
    for node in &nodes {
        node.wait_for_log(&["no node found at this address", &other.grpc().to_string()]);
        assert_eq!(node.cluster()["members"].as_array().unwrap().len(), 1);
    }
}

/// Advertising the shared seed name instead of the node's own name is a common mistake.
#[test]
#[ignore = "needs root; run by make test-system"]
fn advertising_shared_seed_name_is_reported_as_mistake() {
    let names = Names::new();
    names.list(&shared(0)[..2]);
    let start = |node| {
        let setup = names.setup(at(0, node)).args(["--advertise-addr", "peers.test"]);
        setup.seed(names.seed("peers.test")).start()
    };
    let nodes = [start(1), start(2)];
    eventually("one waits and says why", TIMEOUT, || {
        let waits = nodes.iter().filter_map(|node| node.readiness().err()).collect::<Vec<_>>();
        is(waits.iter().any(|why| why.contains("--advertise-addr")), waits.join("\n"))
    });
}

/// Starts three nodes that advertise host names.
fn named(names: &Names) -> Vec<Node> {
    let hosts = [1, 2, 3].map(|node| format!("db-{node}.test"));
    let listed: Vec<_> =
        hosts.iter().map(String::as_str).zip([1, 2, 3].map(|n| at(0, n))).collect();
    names.list(&listed);
    let start = |(host, addr): &(&str, Ipv4Addr)| {
        let setup = names.setup(*addr).args(["--advertise-addr", host]);
        hosts.iter().fold(setup, |setup, host| setup.seed(names.seed(host))).start()
    };
    let nodes: Vec<_> = listed.iter().map(start).collect();
    see_each_other(&nodes);
    nodes
}

fn see_each_other(nodes: &[Node]) {
    eventually("all nodes are alive everywhere", TIMEOUT, || {
        nodes.iter().try_for_each(|node| {
            node.readiness()?;
            let cluster = node.cluster();
            let peers = cluster["members"].as_array().unwrap();
            let alive = peers.iter().filter(|peer| peer["state"] == "alive").count();
            is(alive == nodes.len() - 1, &cluster)
        })
    });
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn cluster_accepts_writes_while_dns_fails() {
    let mut names = Names::new();
    let mut nodes = named(&names);
    for is_hanging in [false, true] {
        names.list(&[]);
        if is_hanging {
            names.hang();
        }
        for node in &nodes {
            node.client().add_to("k", "v", "all").succeeded();
            node.client().get_from("k", "all").succeeded();
        }
        // All connections to and from it are new.
        nodes[2].kill9();
        nodes[2].restart();
        see_each_other(&nodes);
        nodes[0].client().add_to("k", "w", "all").succeeded();
    }
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn hung_resolver_delays_neither_startup_nor_shutdown() {
    let mut names = Names::new();
    names.hang();
    for bind in [at(0, 1), Ipv4Addr::UNSPECIFIED] {
        let began = Instant::now();
        let setup = names.setup(bind);
        let mut node = setup.seed(names.seed("db-1.test")).seed(names.seed("db-2.test")).start();
        assert_eq!(node.client().ask("GET", "/healthz").status, 200);
        // Before a single lookup has ended.
        assert!(began.elapsed() < Duration::from_secs(9), "{:?}", began.elapsed());
        eventually("it says what it waits for", TIMEOUT, || {
            let why = node.readiness().unwrap_err();
            is(why.contains("db-") && why.contains("did not answer in time"), why)
        });
        let asked = Instant::now();
        assert_eq!(node.terminate(), Some(0));
        assert!(asked.elapsed() < Duration::from_secs(9), "{:?}", asked.elapsed());
    }
}
