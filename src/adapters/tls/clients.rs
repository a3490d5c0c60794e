//! TLS for clients: the certificate that a node shows them, and the CAs that they trust.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};

use super::errors::{TlsError, TlsErrors, both};
use super::pem;

/// The certificate that a node presents to its clients.
#[derive(Debug)]
pub struct HttpTls {
    cert: PathBuf,
    key: PathBuf,
    /// Shared with the server, which uses it for new connections.
    config: Arc<ArcSwap<ServerConfig>>,
}

impl HttpTls {
    /// Reads the private key and the certificate, with its intermediate certificates.
    ///
    /// # Errors
    /// [`TlsErrors`], with the errors of both files.
    pub fn open(cert: &Path, key: &Path) -> Result<Self, TlsErrors> {
        let config = Arc::new(ArcSwap::from(server_config(cert, key)?));
        Ok(Self { cert: cert.to_owned(), key: key.to_owned(), config })
    }

    /// Reads both files again. Calling the returned function uses them for new connections.
    ///
    /// # Errors
    /// [`TlsErrors`], with the errors of both files.
    pub fn reread(this: &Arc<Self>) -> Result<impl FnOnce() + Send + use<>, TlsErrors> {
        let (config, new) = (this.config(), server_config(&this.cert, &this.key)?);
        Ok(move || config.store(new))
    }

    /// The TLS configuration for new connections.
    pub fn config(&self) -> Arc<ArcSwap<ServerConfig>> {
        Arc::clone(&self.config)
    }
}

fn server_config(cert: &Path, key: &Path) -> Result<Arc<ServerConfig>, TlsErrors> {
    let (chain, private) = both(pem::chain(cert), pem::key(key))?;
    let builder = ServerConfig::builder_with_provider(pem::provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::Refused(error.to_string()))?;
    let built = builder.with_no_client_auth().with_single_cert(chain, private);
    let mut config = built.map_err(|error| pem::no_pair(cert, key, &error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The configuration of an HTTP/1.1 client that trusts only the CAs in this file, or those of the system if there is
/// none.
///
/// # Errors
/// [`TlsError`], also if there are no CAs.
pub fn trusting(authorities: Option<&Path>) -> Result<Arc<ClientConfig>, TlsError> {
    let mut config = client_config(authorities, None)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// A TLS client configuration for any protocol. It trusts only the CAs in `authorities`, or those of the system if
/// that is `None`. `own` is an optional client certificate and its key.
///
/// # Errors
/// [`TlsError`], also if there are no CAs.
pub fn client_config(
    authorities: Option<&Path>,
    own: Option<(&Path, &Path)>,
) -> Result<ClientConfig, TlsError> {
    let roots = match authorities {
        Some(path) => pem::authorities(path)?,
        None => pem::system_authorities()?,
    };
    let builder = ClientConfig::builder_with_provider(pem::provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::Refused(error.to_string()))?;
    let builder = builder.with_root_certificates(roots);
    let Some((cert, key)) = own else { return Ok(builder.with_no_client_auth()) };
    builder
        .with_client_auth_cert(pem::chain(cert)?, pem::key(key)?)
        .map_err(|error| pem::no_pair(cert, key, &error))
}
