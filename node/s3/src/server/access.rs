//! The credential and the TLS certificate that the built-in storage makes for itself.
//!
//! They lie in `access/` beside the objects, so that the disk alone is enough to serve the storage again from another
//! machine. Clients trust the storage's own CA through the cluster's record, so a new server certificate needs no
//! change there.

use std::{
    io,
    path::{Path, PathBuf},
};

use ::env::{Disk as _, Rng};
use data_encoding::HEXLOWER;
use node_host::DataDir;
use protocol::record::StorageCredential;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use zeroize::Zeroizing;

use super::TlsFiles;

const CREDENTIALS_FILE: &str = "credentials";
const CA_CERTIFICATE_FILE: &str = "ca.pem";
const CA_KEY_FILE: &str = "ca-key.pem";
/// The server's certificate and key, after a line with the names that it was made for.
const SERVER_PEM_FILE: &str = "server.pem";

/// The `access` directory of one storage. All its functions block.
#[derive(Debug)]
pub struct AccessFiles(PathBuf);

impl AccessFiles {
    /// The `access` directory of this storage directory. Nothing is created yet.
    pub fn of(storage: &Path) -> Self {
        Self(storage.join("access"))
    }

    /// The credential, in the format of the AWS tools.
    pub fn credentials_file(&self) -> PathBuf {
        self.0.join(CREDENTIALS_FILE)
    }

    /// The certificate of the storage's CA.
    pub fn ca_file(&self) -> PathBuf {
        self.0.join(CA_CERTIFICATE_FILE)
    }

    /// Reads the credential, or makes it.
    pub fn credential(&self, rng: &dyn Rng) -> io::Result<StorageCredential> {
        let text = self.read_or_make(CREDENTIALS_FILE, || {
            let access = HEXLOWER.encode(&rng.array::<10>());
            let secret = HEXLOWER.encode(&rng.array::<20>());
            Ok(format!("[default]\naws_access_key_id = {access}\naws_secret_access_key = {secret}\n"))
        })?;
        let value = |name: &str| {
            let mut pairs = text.lines().filter_map(|line| line.split_once('='));
            pairs.find(|(key, value)| key.trim() == name && !value.trim().is_empty()).map(|(_, value)| value.trim())
        };
        match value("aws_access_key_id").zip(value("aws_secret_access_key")) {
            Some((access, secret)) => Ok(StorageCredential::new(access, secret)),
            None => Err(self.damaged_error(CREDENTIALS_FILE, "a key is missing")),
        }
    }

    /// Returns a certificate for these names and for loopback. It makes a new one only if the names have changed.
    pub fn certificate(&self, names: &[String]) -> io::Result<TlsFiles> {
        let heading = format!("# For {}\n", names.join(" "));
        let has_same_names = self.read(SERVER_PEM_FILE)?.is_some_and(|text| text.starts_with(&heading));
        if !has_same_names || self.read(CA_CERTIFICATE_FILE)?.is_none() {
            let pem = self.issue_certificate(names)?;
            DataDir::open(&self.0)?.replace(SERVER_PEM_FILE, Zeroizing::new(heading + &pem).as_bytes())?;
        }
        Ok(TlsFiles { certificate: self.0.join(SERVER_PEM_FILE), key: self.0.join(SERVER_PEM_FILE) })
    }

    /// Issues a server certificate for these names and for loopback, and returns it with its key in PEM. The CA is
    /// created on first use.
    fn issue_certificate(&self, names: &[String]) -> io::Result<Zeroizing<String>> {
        let ca_key = self.read_or_make(CA_KEY_FILE, || Ok(KeyPair::generate()?.serialize_pem()))?;
        let ca_key = KeyPair::from_pem(&ca_key).map_err(|error| self.damaged_error(CA_KEY_FILE, &error.to_string()))?;
        let mut ca = CertificateParams::default();
        ca.distinguished_name = common_name("Nuthatch storage CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        self.read_or_make(CA_CERTIFICATE_FILE, || Ok(ca.self_signed(&ca_key)?.pem()))?;
        let issue = || {
            let mut server = CertificateParams::new([names, &["localhost".into(), "127.0.0.1".into()]].concat())?;
            server.distinguished_name = common_name("Nuthatch storage");
            server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            let key = KeyPair::generate()?;
            Ok(server.signed_by(&key, &Issuer::new(ca, ca_key))?.pem() + &key.serialize_pem())
        };
        issue().map(Zeroizing::new).map_err(|error: rcgen::Error| io::Error::other(error))
    }

    fn read(&self, name: &str) -> io::Result<Option<Zeroizing<String>>> {
        match DataDir::open(&self.0)?.read(name) {
            Ok(bytes) => Ok(Some(Zeroizing::new(String::from_utf8_lossy(&Zeroizing::new(bytes)).into_owned()))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn read_or_make(
        &self,
        name: &str,
        make: impl FnOnce() -> Result<String, rcgen::Error>,
    ) -> io::Result<Zeroizing<String>> {
        if let Some(text) = self.read(name)? {
            return Ok(text);
        }
        let text = Zeroizing::new(make().map_err(io::Error::other)?);
        DataDir::open(&self.0)?.replace(name, text.as_bytes())?;
        Ok(text)
    }

    fn damaged_error(&self, name: &str, why: &str) -> io::Error {
        let file = self.0.join(name);
        let directory = self.0.display();
        let advice = "start the storage again, and run `nuthatch storage add --adopt` with the new files";
        let text = format!("{} is damaged ({why}). Remove {directory}, {advice}", file.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

#[cfg(test)]
mod tests {
    use node_host::OsRandom;

    use super::*;

    #[test]
    fn new_names_get_a_new_certificate_from_the_same_ca() {
        let root = tempfile::TempDir::new().unwrap();
        let access = AccessFiles::of(root.path());
        assert_eq!(access.credential(&OsRandom).unwrap(), access.credential(&OsRandom).unwrap());
        let issue = |name: &str| {
            access.certificate(&[name.into()]).unwrap().acceptor().unwrap();
            [CA_CERTIFICATE_FILE, SERVER_PEM_FILE].map(|file| access.read(file).unwrap().unwrap())
        };
        let first = issue("nas.lan");
        let same = issue("nas.lan");
        let other = issue("192.0.2.7");
        assert_eq!(first, same);
        assert!(first[0] == other[0] && first[1] != other[1]);
    }
}
