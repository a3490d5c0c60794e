//! TLS: certificates on disk, and connections that use them.
//!
//! * `authority` creates a CA for a cluster, and certificates for its nodes.
//! * `peers` is for connections between nodes: both sides show a certificate of the cluster.
//! * `clients` is for connections from clients: the node shows a certificate, and a token says who the client is.
//!
//! Files are read when a node starts and when it reloads its configuration. Open connections are not affected by
//! that.

mod authority;
mod clients;
mod errors;
mod peers;
mod pem;

pub use authority::{CA_CERT, CA_KEY, Issued, Subject, create_authority, issue};
pub use clients::{HttpTls, client_config, trusting};
pub use errors::{TlsError, TlsErrors};
pub use peers::{PeerTls, PeerTlsFiles};
