//! The key exchange between a client and the built-in storage, also with release 0.6.0 on either side.

use std::sync::Arc;

use env::Storages as _;
use node_s3::server::TlsFiles;
use protocol::{ids::RepositoryId, record::Storage};
use rustls::{
    ClientConfig, HandshakeKind, NamedGroup, RootCertStore, ServerConfig, crypto::CryptoProvider,
    pki_types::CertificateDer,
};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::{built_in::credential, suite::storages};

#[allow(deprecated, reason = "that release used it")]
fn provider_of_0_6_0() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

struct Server {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    certificate: CertificateDer<'static>,
}

impl Server {
    async fn of_this_release() -> Self {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let files = TlsFiles { certificate: directory.path().join("certificate"), key: directory.path().join("key") };
        std::fs::write(&files.certificate, identity.cert.pem()).unwrap();
        std::fs::write(&files.key, identity.signing_key.serialize_pem()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { listener, acceptor: files.acceptor().unwrap(), certificate: identity.cert.der().clone() }
    }

    async fn of_0_6_0() -> Self {
        let server = Self::of_this_release().await;
        let config = ServerConfig::builder_with_provider(provider_of_0_6_0())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(server.acceptor.config().cert_resolver.clone());
        Self { acceptor: Arc::new(config).into(), ..server }
    }

    async fn accept(&self) -> (NamedGroup, HandshakeKind) {
        let (socket, _) = self.listener.accept().await.unwrap();
        let (_, connection) = self.acceptor.accept(socket).await.unwrap().into_inner();
        (connection.negotiated_key_exchange_group().unwrap().name(), connection.handshake_kind().unwrap())
    }

    async fn handshake_with_storage_client(&self) -> (NamedGroup, HandshakeKind) {
        let storage = Storage {
            repository: RepositoryId([1; 16]),
            name: "main".into(),
            endpoint: format!("https://{}", self.listener.local_addr().unwrap()),
            region: "us-east-1".into(),
            bucket: "bucket".into(),
            prefix: "fleet".into(),
            virtual_host: false,
            ca_certificates: vec![self.certificate.to_vec()],
            more: Default::default(),
            credential: Default::default(),
        };
        let store = storages().store(&storage, &credential()).unwrap();
        tokio::select! {
            negotiated = self.accept() => negotiated,
            answer = store.head("object") => panic!("the request ended before the handshake: {answer:?}"),
        }
    }

    async fn handshake_with(&self, provider: Arc<CryptoProvider>) -> (NamedGroup, HandshakeKind) {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let address = self.listener.local_addr().unwrap();
        let socket = TcpStream::connect(address).await.unwrap();
        let dialing = TlsConnector::from(Arc::new(config)).connect(address.ip().into(), socket);
        let (negotiated, dialed) = tokio::join!(self.accept(), dialing);
        dialed.unwrap();
        negotiated
    }
}

#[tokio::test]
async fn handshake_takes_x25519_and_one_round_trip() {
    let server = Server::of_this_release().await;
    let quick = (NamedGroup::X25519, HandshakeKind::Full);
    assert_eq!(server.handshake_with(node_host::tls::provider()).await, quick);
    assert_eq!(server.handshake_with_storage_client().await, quick);
}

#[tokio::test]
async fn release_0_6_0_connects_on_either_side() {
    let (group, _) = Server::of_this_release().await.handshake_with(provider_of_0_6_0()).await;
    assert_eq!(group, NamedGroup::X25519);
    let (group, _) = Server::of_0_6_0().await.handshake_with_storage_client().await;
    assert_eq!(group, NamedGroup::secp384r1);
}
