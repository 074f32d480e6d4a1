//! The service's file `tls.pem`: a given or a self-signed certificate, followed by its private key.

use std::path::Path;

use node_s3::server::{TlsAcceptor, TlsFiles};
use node_session::{error::CliError, terminal::input};
use protocol::ids::Sha256;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
use zeroize::Zeroizing;

pub(super) const FILE: &str = "tls.pem";
/// The start of the first line of a self-signed certificate. The host name follows.
const SELF_SIGNED_HEADING: &str = "# Self-signed for ";

fn load(certificate: &Path, key: &Path) -> Result<TlsAcceptor, CliError> {
    let files = TlsFiles { certificate: certificate.into(), key: key.into() };
    files.acceptor().map_err(|error| CliError::invalid(error.to_string()))
}

pub(super) fn acceptor(directory: &Path) -> Result<TlsAcceptor, CliError> {
    let path = directory.join(FILE);
    load(&path, &path)
}

/// Returns the file's content for a given certificate, if the key matches it.
pub(super) fn read_given(certificate: &Path, key: &Path) -> Result<Zeroizing<String>, CliError> {
    load(certificate, key)?;
    Ok(Zeroizing::new(format!("{}\n{}", *input::read_file(certificate)?, *input::read_file(key)?)))
}

/// Returns a new self-signed certificate with its key. Returns `None` if the directory already has a certificate that
/// the user supplied, or a self-signed one for this host.
pub(super) fn self_sign_unless_present(directory: &Path, host: &str) -> Result<Option<Zeroizing<String>>, CliError> {
    let heading = format!("{SELF_SIGNED_HEADING}{host}\n");
    let present = input::read_file(&directory.join(FILE));
    let is_kept = present.is_ok_and(|text| text.starts_with(&heading) || !text.starts_with(SELF_SIGNED_HEADING));
    if is_kept {
        return acceptor(directory).map(|_| None);
    }
    let issue = || -> Result<String, rcgen::Error> {
        let mut parameters = CertificateParams::new(vec![host.to_owned()])?;
        parameters.distinguished_name.push(DnType::CommonName, "Nuthatch fleet page");
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate()?;
        Ok(format!("{heading}{}{}", parameters.self_signed(&key)?.pem(), key.serialize_pem()))
    };
    let text = issue().map_err(|error| CliError::invalid(format!("cannot make a certificate for {host}: {error}")))?;
    Ok(Some(Zeroizing::new(text)))
}

/// The SHA-256 fingerprint that browsers show, if the certificate is self-signed.
pub(super) fn fingerprint(directory: &Path) -> Option<String> {
    let text = input::read_file(&directory.join(FILE)).ok().filter(|text| text.starts_with(SELF_SIGNED_HEADING))?;
    let certificate = pem::parse(text.as_bytes()).ok()?;
    Some(data_encoding::HEXLOWER.encode(&Sha256::of(certificate.contents()).0))
}
