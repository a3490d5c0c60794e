//! `Tcp`: connections over the system's TCP, to addresses and to names.
//!
//! A name is resolved for every new connection, since its address may have changed. But nodes that are up must
//! reach each other even if the resolver fails or hangs. So a lookup has a short timeout, and if it fails, the
//! address that worked last is used.
//!
//! The system's resolver cannot be interrupted and blocks a thread while it waits. So there is only one lookup of a
//! name at a time. It continues after the timeout, and the next connection uses its result. This way a resolver
//! that takes five seconds, because its first server is down, still works.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, select_ok};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::last_addresses::LastAddresses;

/// The timeout of a lookup, counted from its start.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(400);

/// How long the result of a lookup stays valid if no caller was waiting for it.
const RESULT_TTL: Duration = Duration::from_secs(5);

/// The delay between connection attempts to several addresses of a name.
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(50);

/// The maximum number of addresses of a name. More are ignored.
const MAX_ADDRESSES: usize = 64;

/// The number of lookups at which old results are dropped.
const MAX_LOOKUPS: usize = 1_024;

/// Resolves `HOST:PORT`. May block.
type Resolve = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// The system's TCP. Clones share the results of lookups.
#[derive(Clone)]
pub(crate) struct Tcp {
    resolver: Arc<Resolve>,
    /// The DNS lookups, by name.
    lookups: Arc<Mutex<HashMap<String, Lookup>>>,
    last: Arc<LastAddresses>,
}

/// A lookup, running or finished.
#[derive(Clone)]
struct Lookup {
    began: Instant,
    found: Shared<BoxFuture<'static, Found>>,
}

/// The result of a lookup, and when it ended.
type Found = (Result<Vec<SocketAddr>, String>, Instant);

impl Tcp {
    /// Creates a TCP transport that uses the system's resolver.
    pub(crate) fn new(last: LastAddresses) -> Self {
        Self::resolving_by(last, |addr| Ok(addr.to_socket_addrs()?.collect()))
    }

    fn resolving_by(
        last: LastAddresses,
        resolver: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self { resolver: Arc::new(resolver), lookups: Arc::default(), last: Arc::new(last) }
    }

    /// Connects to `HOST:PORT`.
    pub(crate) async fn connect(&self, addr: &str) -> io::Result<TcpStream> {
        let addrs = match self.resolve(addr).await {
            Ok(addrs) => addrs,
            Err(error) => vec![self.last.of(addr).ok_or(error)?],
        };
        let (stream, worked) = first_of(addrs, TcpStream::connect).await?;
        stream.set_nodelay(true)?;
        if !is_literal(addr) {
            self.last.note(addr, worked);
        }
        Ok(stream)
    }

    /// All addresses of `HOST:PORT`, at least one.
    pub(crate) async fn resolve(&self, addr: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse() {
            return Ok(vec![literal]);
        }
        loop {
            let lookup = self.lookup(addr);
            let deadline = lookup.began + LOOKUP_TIMEOUT;
            let found = tokio::time::timeout_at(deadline, lookup.found.clone()).await;
            let (found, at) = found.map_err(|_| wrong("the resolver did not answer in time"))?;
            self.end(addr, &lookup);
            if at.elapsed() < RESULT_TTL {
                return found.map_err(|why| wrong(&why));
            }
        }
    }

    /// The running lookup of a name, or a new one.
    fn lookup(&self, addr: &str) -> Lookup {
        let mut lookups = self.lookups.lock();
        if lookups.len() >= MAX_LOOKUPS {
            lookups.retain(|_, lookup| lookup.began.elapsed() < RESULT_TTL);
        }
        lookups.entry(addr.to_owned()).or_insert_with(|| self.begin(addr)).clone()
    }

    fn begin(&self, addr: &str) -> Lookup {
        let (resolver, addr) = (Arc::clone(&self.resolver), addr.to_owned());
        let resolving = tokio::task::spawn_blocking(move || {
            let found = resolver(&addr).map_err(|error| error.to_string()).and_then(|mut addrs| {
                addrs.truncate(MAX_ADDRESSES);
                if addrs.is_empty() { Err("it has no address".into()) } else { Ok(addrs) }
            });
            (found, Instant::now())
        });
        let found =
            async { resolving.await.unwrap_or_else(|e| (Err(e.to_string()), Instant::now())) };
        Lookup { began: Instant::now(), found: found.boxed().shared() }
    }

    /// Removes a finished lookup, so that the next connection starts another one.
    fn end(&self, addr: &str, ended: &Lookup) {
        let mut lookups = self.lookups.lock();
        if lookups.get(addr).is_some_and(|last| last.found.ptr_eq(&ended.found)) {
            lookups.remove(addr);
        }
    }
}

/// Connects to the address that answers first.
async fn first_of<C, F: Future<Output = io::Result<C>> + Send>(
    addrs: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F + Sync,
) -> io::Result<(C, SocketAddr)> {
    let connect = &connect;
    let attempts = addrs.into_iter().zip(0..).map(|(addr, turn)| {
        let attempt = async move {
            tokio::time::sleep(CONNECTION_ATTEMPT_DELAY * turn).await;
            Ok((connect(addr).await?, addr))
        };
        attempt.boxed()
    });
    select_ok(attempts).await.map(|(connected, _slower)| connected)
}

/// Whether `HOST:PORT` contains an IP address rather than a DNS name.
fn is_literal(addr: &str) -> bool {
    addr.parse::<SocketAddr>().is_ok()
}

fn wrong(why: &str) -> io::Error {
    io::Error::other(format!("the name does not resolve: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc::{SyncSender, sync_channel};
    use tokio::net::TcpListener;

    const NAME: &str = "db-1.test:50071";

    /// A resolver that answers each lookup with the next result that the test sends, and hangs until then.
    fn scripted_resolver() -> (Tcp, SyncSender<io::Result<Vec<SocketAddr>>>, Arc<AtomicUsize>) {
        let (tell, answers) = sync_channel(8);
        let (answers, asked) = (Mutex::new(answers), Arc::new(AtomicUsize::new(0)));
        let count = Arc::clone(&asked);
        let tcp = Tcp::resolving_by(LastAddresses::default(), move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            // When the sender is dropped, the test has ended.
            answers.lock().recv().unwrap_or_else(|_| Err(io::Error::other("over")))
        });
        (tcp, tell, asked)
    }

    async fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        (listener, addr)
    }

    #[tokio::test]
    async fn failed_lookup_falls_back_to_last_address() {
        let (tcp, tell, _) = scripted_resolver();
        let ((_first, one), (_second, two)) = (listener().await, listener().await);
        tell.send(Err(io::Error::other("unknown"))).unwrap();
        let error = tcp.connect(NAME).await.unwrap_err();
        assert!(error.to_string().contains("unknown"), "{error}");
        for (answer, reached) in [
            (Ok(vec![one]), one),
            (Err(io::Error::other("unknown")), one),
            (Ok(vec![]), one),
            (Ok(vec![two]), two),
            (Err(io::Error::other("unknown")), two),
        ] {
            tell.send(answer).unwrap();
            assert_eq!(tcp.connect(NAME).await.unwrap().peer_addr().unwrap(), reached);
        }
    }

    #[tokio::test]
    async fn hung_resolver_is_queried_once_and_delays_only_briefly() {
        let (tcp, tell, asked) = scripted_resolver();
        let (_listener, one) = listener().await;
        tell.send(Ok(vec![one])).unwrap();
        tcp.connect(NAME).await.unwrap();
        let began = Instant::now();
        for _ in 0..20 {
            tcp.connect(NAME).await.unwrap();
        }
        assert!(began.elapsed() < LOOKUP_TIMEOUT * 5, "{:?}", began.elapsed());
        assert_eq!(asked.load(Ordering::SeqCst), 2);

        // The late answer is used.
        let (_listener, two) = listener().await;
        tell.send(Ok(vec![two])).unwrap();
        let moved = async {
            while tcp.connect(NAME).await.unwrap().peer_addr().unwrap() != two {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), moved).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_address_does_not_delay_others() {
        let addrs: Vec<SocketAddr> =
            ["[2001:db8::1]:1", "192.0.2.1:1", "192.0.2.2:1"].map(|a| a.parse().unwrap()).into();
        let began = Instant::now();
        let connecting = first_of(addrs.clone(), async |addr: SocketAddr| {
            if addr.is_ipv6() {
                std::future::pending::<()>().await;
            }
            if addr == addrs[1] { Err(io::Error::other("refused")) } else { Ok(()) }
        });
        assert_eq!(connecting.await.unwrap(), ((), addrs[2]));
        assert!(began.elapsed() <= CONNECTION_ATTEMPT_DELAY * 3);
    }
}
