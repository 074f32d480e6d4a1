//! TLS 1.3 with self-signed certificates.
//!
//! Invariant: a certificate only proves possession of an Ed25519 key. Its names, dates and issuer are ignored; the
//! key's owner is looked up in the signed records for every message. The serial number is random at each start, so that
//! two processes with one key can be distinguished (`ProcessId`).

#[cfg(test)]
mod tests;

use std::sync::Arc;

use env::Rng;
use protocol::{
    failure::Failure,
    ids::{Hash, PublicKey},
    wire,
};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rcgen::{CertificateParams, DnType, KeyPair, SerialNumber, date_time_ymd};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, ring, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

use crate::identity::NodeIdentity;

/// PKCS #8 version 1 around a 32-byte Ed25519 seed (RFC 8410, section 7).
const PKCS8_ED25519_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
/// The DER prefix of an Ed25519 SubjectPublicKeyInfo (RFC 8410).
const SPKI_ED25519: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// A node's TLS certificate and private key.
pub struct TlsCredentials {
    provider: Arc<CryptoProvider>,
    certificate: CertificateDer<'static>,
    key: PrivatePkcs8KeyDer<'static>,
}

impl TlsCredentials {
    /// Makes the self-signed certificate of these keys.
    pub fn new(identity: &NodeIdentity, rng: &dyn Rng) -> Result<Self, Failure> {
        let refuse = |error: rcgen::Error| Failure::internal(format!("cannot make a certificate: {error}"));
        let key = PrivatePkcs8KeyDer::from([&PKCS8_ED25519_PREFIX[..], identity.tls_seed()].concat());
        let pair = KeyPair::from_pkcs8_der_and_sign_algo(&key, &rcgen::PKCS_ED25519).map_err(refuse)?;
        let mut params = CertificateParams::new(vec![wire::SERVER_NAME.into()]).map_err(refuse)?;
        params.distinguished_name.push(DnType::CommonName, wire::SERVER_NAME);
        params.serial_number = Some(SerialNumber::from_slice(&rng.array::<16>()));
        // Dates mean nothing here; these only keep other tools from complaining.
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(4096, 1, 1);
        let certificate = params.self_signed(&pair).map_err(refuse)?.der().clone();
        #[allow(deprecated, reason = "the providers with a post-quantum key exchange cannot be simulated")]
        let mut provider = ring::default_provider();
        // Whatever the order is, rustls chooses the slow P-384 if both sides have it, even at the cost of a round trip.
        // Every release has X25519.
        provider.kx_groups = vec![ring::kx_group::X25519];
        Ok(Self { provider: Arc::new(provider), certificate, key })
    }

    /// The TLS configuration for accepting connections.
    pub fn quic_server_config(&self) -> Result<QuicServerConfig, Failure> {
        QuicServerConfig::try_from(self.server_config()?).map_err(|error| Failure::internal(error.to_string()))
    }

    fn server_config(&self) -> Result<rustls::ServerConfig, Failure> {
        let verifier = Arc::new(PossessionVerifier { provider: self.provider.clone(), pinned_key: None });
        let mut config = rustls::ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(tls_setup_error)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(vec![self.certificate.clone()], PrivateKeyDer::Pkcs8(self.key.clone_key()))
            .map_err(tls_setup_error)?;
        config.alpn_protocols = alpn();
        // A resumed session would carry an old identity, and 0-RTT could be replayed.
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// The TLS configuration for dialing. `pinned_key` pins the callee's key.
    pub fn quic_client_config(&self, pinned_key: Option<PublicKey>) -> Result<QuicClientConfig, Failure> {
        QuicClientConfig::try_from(self.client_config(pinned_key)?)
            .map_err(|error| Failure::internal(error.to_string()))
    }

    fn client_config(&self, expected: Option<PublicKey>) -> Result<rustls::ClientConfig, Failure> {
        let verifier = Arc::new(PossessionVerifier { provider: self.provider.clone(), pinned_key: expected });
        let mut config = rustls::ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(tls_setup_error)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(vec![self.certificate.clone()], PrivateKeyDer::Pkcs8(self.key.clone_key()))
            .map_err(tls_setup_error)?;
        config.alpn_protocols = alpn();
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config)
    }
}

fn tls_setup_error(error: rustls::Error) -> Failure {
    Failure::internal(format!("cannot set up TLS: {error}"))
}

fn alpn() -> Vec<Vec<u8>> {
    wire::ALPN.iter().map(|name| name.to_vec()).collect()
}

/// The Ed25519 key of a certificate.
pub fn key_of(certificate: &CertificateDer<'_>) -> Option<PublicKey> {
    let info = rustls::server::ParsedCertificate::try_from(certificate).ok()?.subject_public_key_info();
    info.strip_prefix(&SPKI_ED25519)?.try_into().ok().map(PublicKey)
}

/// The key that the other side of a connection has proved to hold.
pub fn peer_key(connection: &quinn::Connection) -> Option<PublicKey> {
    key_of(&peer_certificate(connection)?)
}

/// Identifies one running process among those that hold a key, by the hash of its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessId(Option<Hash>);

impl ProcessId {
    /// Returns the id of the process at the other end of a connection.
    pub fn of(connection: &quinn::Connection) -> Self {
        Self(peer_certificate(connection).map(|certificate| Hash::of(&certificate)))
    }
}

fn peer_certificate(connection: &quinn::Connection) -> Option<CertificateDer<'static>> {
    connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?.into_iter().next()
}

/// Accepts any certificate with an Ed25519 key, once its holder has signed the handshake.
#[derive(Debug)]
struct PossessionVerifier {
    provider: Arc<CryptoProvider>,
    pinned_key: Option<PublicKey>,
}

impl PossessionVerifier {
    fn check(&self, certificate: &CertificateDer<'_>, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        let key = key_of(certificate).ok_or(CertificateError::BadEncoding)?;
        // Our certificates are self-signed, so none has intermediates.
        if !chain.is_empty() {
            return Err(CertificateError::BadEncoding.into());
        }
        match self.pinned_key {
            Some(expected) if expected != key => Err(CertificateError::ApplicationVerificationFailure.into()),
            _ => Ok(()),
        }
    }
}

/// The methods that the server and client verifiers share.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            // TLS 1.2 is never negotiated: its signatures are refused.
            Err(rustls::PeerIncompatible::Tls13RequiredForQuic.into())
        }
        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, algorithms)
        }
        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }
    };
}

impl ServerCertVerifier for PossessionVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(certificate, chain).map(|()| ServerCertVerified::assertion())
    }
    signature_checks!();
}

impl ClientCertVerifier for PossessionVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(certificate, chain).map(|()| ClientCertVerified::assertion())
    }
    signature_checks!();
}
