//! The key exchange between a client and the built-in storage, also with release 0.6.0 on either side.

use std::sync::Arc;

use env::Storages as _;
use node_s3::server::{TlsAcceptor, TlsFiles};
use protocol::{ids::RepositoryId, record::Storage};
use rustls::{
    ClientConfig, HandshakeKind, NamedGroup, RootCertStore, ServerConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer},
};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use crate::{built_in::credential, suite::storages};

#[allow(deprecated, reason = "that release used it")]
fn provider_of_0_6_0() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

enum Acceptor {
    Current(TlsAcceptor),
    Released(tokio_rustls::TlsAcceptor),
}

struct Server {
    listener: TcpListener,
    acceptor: Acceptor,
    certificate: CertificateDer<'static>,
}

fn new_identity() -> rcgen::CertifiedKey<rcgen::KeyPair> {
    rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap()
}

impl Server {
    async fn listen(acceptor: Acceptor, certificate: &rcgen::Certificate) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { listener, acceptor, certificate: certificate.der().clone() }
    }

    async fn of_this_release() -> Self {
        let identity = new_identity();
        let directory = tempfile::tempdir().unwrap();
        let files = TlsFiles { certificate: directory.path().join("certificate"), key: directory.path().join("key") };
        std::fs::write(&files.certificate, identity.cert.pem()).unwrap();
        std::fs::write(&files.key, identity.signing_key.serialize_pem()).unwrap();
        Self::listen(Acceptor::Current(files.acceptor().unwrap()), &identity.cert).await
    }

    async fn of_0_6_0() -> Self {
        let identity = new_identity();
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(provider_of_0_6_0())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key)
            .unwrap();
        Self::listen(Acceptor::Released(Arc::new(config).into()), &identity.cert).await
    }

    async fn accept(&self) -> (NamedGroup, HandshakeKind) {
        let (socket, _) = self.listener.accept().await.unwrap();
        let accepted = match &self.acceptor {
            Acceptor::Current(acceptor) => acceptor.accept(socket).await,
            Acceptor::Released(acceptor) => acceptor.accept(socket).await,
        };
        let (_, connection) = accepted.unwrap().into_inner();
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
            flags: 0,
            capacity: None,
            public: None,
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

#[tokio::test]
async fn caller_with_only_p384_connects() {
    let mut provider = node_host::tls::provider();
    Arc::make_mut(&mut provider).kx_groups.retain(|group| group.name() == NamedGroup::secp384r1);
    let negotiated = Server::of_this_release().await.handshake_with(provider).await;
    assert_eq!(negotiated, (NamedGroup::secp384r1, HandshakeKind::Full));
}
