//! The built-in storage's TLS certificate and private key, and the handshake with them.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use node_host::{text_file, tls};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::Acceptor,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

/// The size limit of a PEM file.
const PEM_BYTES_MAX: u64 = 64 << 10;

/// The paths of the certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The server's certificate and any intermediates, in PEM.
    pub certificate: PathBuf,
    /// Its private key, in PEM.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Reads the files. The error says which cannot be used, and why.
    pub fn acceptor(&self) -> io::Result<TlsAcceptor> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_pem(&self.certificate)?).collect();
        let chain = chain.map_err(|error| unusable_file(&self.certificate, &error.to_string()))?;
        if chain.is_empty() {
            return Err(unusable_file(&self.certificate, "it holds no certificate in PEM"));
        }
        let key = PrivateKeyDer::from_pem_slice(&read_pem(&self.key)?)
            .map_err(|error| unusable_file(&self.key, &format!("it holds no private key in PEM: {error}")))?;
        let configure = |provider| {
            let config = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(io::Error::other)?
                .with_no_client_auth()
                .with_single_cert(chain.clone(), key.clone_key());
            let mut config = config.map_err(|error| {
                unusable_file(&self.certificate, &format!("it does not match the key {}: {error}", self.key.display()))
            })?;
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            io::Result::Ok(Arc::new(config))
        };
        Ok(TlsAcceptor { quick: configure(tls::quick_provider())?, complete: configure(tls::provider())? })
    }
}

/// Accepts TLS, with the slow P-384 only for callers that have no other group. rustls would choose that curve whenever a
/// caller has it, even at the cost of a round trip.
#[derive(Clone)]
pub struct TlsAcceptor {
    quick: Arc<ServerConfig>,
    complete: Arc<ServerConfig>,
}

impl TlsAcceptor {
    /// Performs the handshake.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let offered = handshake.client_hello().named_groups().unwrap_or_default();
        let has_quick_group =
            self.quick.crypto_provider().kx_groups.iter().any(|group| offered.contains(&group.name()));
        let config = if has_quick_group { &self.quick } else { &self.complete };
        handshake.into_stream(config.clone()).await
    }
}

fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    text_file::read_pem_or_der(path, PEM_BYTES_MAX).map_err(|error| unusable_file(path, &error.to_string()))
}

fn unusable_file(path: &Path, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("{} cannot be used: {reason}", path.display()))
}
