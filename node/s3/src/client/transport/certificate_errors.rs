//! Error messages for a storage's TLS certificate that fails verification, each with its remedy.

use std::error::Error;

use node_host::tls_error;
use rustls::CertificateError;

use crate::client::location::BucketLocation;

/// The explanation and remedy for an error whose cause is a refused certificate, or an answer that is not TLS. Returns
/// `None` for other errors.
pub fn explain(location: &BucketLocation, error: &(dyn Error + 'static)) -> Option<String> {
    let endpoint = &location.origin;
    let has_own_ca = !location.ca_certificates.is_empty();
    Some(match tls_error(error)? {
        rustls::Error::InvalidCertificate(error) => match error {
            // The signature is bad if a CA was created again under its old name.
            CertificateError::UnknownIssuer | CertificateError::BadSignature if has_own_ca => format!(
                "{endpoint} presents a certificate that the storage's CA did not sign. If the server has a new CA, \
                 run `nuthatch storage add` with --adopt and --ca-file; otherwise a different server is answering at \
                 that address"
            ),
            CertificateError::UnknownIssuer => format!(
                "{endpoint} presents a certificate from a CA that this machine does not trust: give the CA \
                 certificate to `nuthatch storage add` with --ca-file"
            ),
            CertificateError::NotValidForNameContext { presented, .. } => format!(
                "{endpoint} presents a certificate for other names ({}): use one of those names, or issue a \
                 certificate for this one",
                presented_names(presented)
            ),
            CertificateError::NotValidForName => format!(
                "{endpoint} presents a certificate for another name: use that name, or issue a certificate for this one"
            ),
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => format!(
                "the certificate of {endpoint} has expired: renew it on the server, or set this machine's clock if \
                 that is wrong"
            ),
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => format!(
                "the certificate of {endpoint} is not valid yet: set the clock of this machine, or of the one that \
                 issued the certificate"
            ),
            error if error.to_string().contains("CaUsedAsEndEntity") => {
                format!("{endpoint} presents a CA certificate as its own: issue a server certificate signed by that CA")
            }
            error => format!("{endpoint} presents a certificate that cannot be verified: {error}"),
        },
        rustls::Error::InvalidMessage(_) => {
            format!("{endpoint} did not respond with TLS: check the port, and that the server uses https")
        }
        _ => return None,
    })
}

/// The names of a certificate, of which rustls writes `DnsName("a")` or `IpAddress(b)`.
fn presented_names(presented: &[String]) -> String {
    let bare = |name: &String| {
        let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
        inner.unwrap_or(name).trim_matches('"').to_owned()
    };
    presented.iter().map(bare).collect::<Vec<_>>().join(", ")
}
