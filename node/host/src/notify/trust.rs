//! Verification of the certificates of mail servers and webhooks.
//!
//! A server may present a trusted certificate itself, instead of one that a trusted CA has signed. rustls refuses that
//! for the certificates of `openssl req -x509`, because they are marked as CAs.

use std::sync::Arc;

use hyper::http::uri::Authority;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::tunnel::tcp;

/// The certificates that one target trusts.
#[derive(Debug)]
pub struct CertificateTrust {
    certificates: Vec<CertificateDer<'static>>,
    /// Whether an admin has given them for this target. Otherwise they are the machine's trust store.
    are_chosen_by_admin: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CertificateTrust {
    /// Trusts the given certificates, or the machine's if there are none.
    pub fn new(given: Vec<Vec<u8>>) -> Self {
        let are_given = !given.is_empty();
        let certificates = if are_given {
            given.into_iter().map(CertificateDer::from).collect()
        } else {
            [&rustls_native_certs::load_native_certs().certs[..], crate::tls_roots::additional()].concat()
        };
        let algorithms = crate::tls::provider().signature_verification_algorithms;
        Self { certificates, are_chosen_by_admin: are_given, algorithms }
    }

    /// Opens a verified TLS connection to an HTTPS server, through the proxy if there is one.
    #[env::boxed]
    pub async fn connect(
        self,
        authority: &Authority,
    ) -> Result<TlsStream<TcpStream>, Box<dyn std::error::Error + Send + Sync>> {
        let config = ClientConfig::builder_with_provider(crate::tls::provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_no_client_auth();
        let name = ServerName::try_from(authority.host().trim_matches(['[', ']']).to_owned())?;
        let connected = tcp::connect(&format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(443)))
            .await
            .map_err(|error| error.to_string())?;
        Ok(TlsConnector::from(Arc::new(config)).connect(name, connected.stream).await?)
    }
}

impl ServerCertVerifier for CertificateTrust {
    fn verify_server_cert(
        &self,
        server_certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_listed = self.certificates.iter().any(|trusted| trusted.as_ref() == server_certificate.as_ref());
        // The admin has chosen this certificate for this server, so its names and dates add nothing.
        if is_listed && self.are_chosen_by_admin {
            return Ok(ServerCertVerified::assertion());
        }

        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.certificates.iter().cloned());
        let parsed = ParsedCertificate::try_from(server_certificate)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, self.algorithms.all) {
            // The dates are checked before the CA mark, so an expired certificate has another error.
            Err(error) if is_listed && is_marked_as_ca(&error) => {}
            verified => verified?,
        }
        verify_server_name(&parsed, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// rustls has no variant for this error of its verifier.
fn is_marked_as_ca(error: &Error) -> bool {
    error.to_string().contains("CaUsedAsEndEntity")
}

/// Says why a certificate was refused, and what to do. Returns `None` for other errors.
pub fn explain_refusal(error: &Error) -> Option<String> {
    let Error::InvalidCertificate(reason) = error else { return None };
    let problem = match reason {
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => "is for another name",
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => "is not valid yet",
        CertificateError::UnknownIssuer | CertificateError::BadSignature => "is not signed by a trusted CA",
        _ if is_marked_as_ca(error) => "is self-signed and not trusted",
        _ => return Some(format!("its certificate cannot be verified ({reason})")),
    };
    Some(format!(
        "its certificate {problem}. To trust a private CA or this very certificate, add the target again with \
         --ca-file"
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::notify::tests::Identity;

    #[test]
    fn a_self_signed_certificate_in_the_trust_store_needs_the_right_name_and_date() {
        let own = CertificateDer::from(Identity::self_signed("mail.example.org").trusted);
        let trust = CertificateTrust { are_chosen_by_admin: false, ..CertificateTrust::new(vec![own.to_vec()]) };
        let is_valid = |name: &'static str, secs| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(secs));
            trust.verify_server_cert(&own, &[], &name.try_into().unwrap(), &[], now).is_ok()
        };
        assert!(is_valid("mail.example.org", 1_800_000_000));
        assert!(!is_valid("other.example.org", 1_800_000_000));
        assert!(!is_valid("mail.example.org", 1 << 40));
    }
}
