//! A repository's location: the validated form of a `Storage` record, and the parsers for its address, region and CA.
//!
//! Invariant: no field needs escaping in a URL, header or signature. Plain HTTP is limited to loopback unless an admin
//! has allowed it.

pub mod address;
pub mod ca;
pub mod region;

use std::net::IpAddr;

use ::env::store::StoreError;
use hyper::Uri;
use protocol::{
    limits::{OBJECT_PATH_BYTES_MAX, STORAGE_CA_BYTES_MAX},
    names::is_safe_object_path,
    record::{Storage, StorageFlag},
};
use rustls::{RootCertStore, pki_types::CertificateDer};

use super::tickets::upload_form::UploadForm;

/// A repository's address.
#[derive(Debug, Clone)]
pub struct BucketLocation {
    /// `scheme://host[:port]` of the server, as configured.
    pub endpoint: String,
    /// `scheme://host[:port]` that requests go to: with the bucket, if it stands in the host name.
    pub origin: String,
    /// The `host` header of those requests.
    pub host: String,
    /// Whether requests travel over TLS.
    pub uses_tls: bool,
    /// The region that signatures name.
    pub region: String,
    /// The bucket.
    pub bucket: String,
    /// Whether the bucket stands in the host name.
    pub virtual_host: bool,
    /// The prefix of every key: empty, or ending with a slash.
    pub key_prefix: String,
    /// The DER certificates of the only CAs trusted for this server. If empty, the machine's CAs are trusted.
    pub ca_certificates: Vec<Vec<u8>>,
    /// The optional headers of uploads.
    pub upload_form: UploadForm,
    /// Whether an admin has objects archived on purpose.
    pub allows_archive: bool,
}

impl BucketLocation {
    /// Checks a storage's record.
    pub fn of(storage: &Storage) -> Result<Self, StoreError> {
        let (tls, authority) = parse_endpoint(&storage.endpoint, storage.has_flag(StorageFlag::PlainHttp))?;
        let bucket = &storage.bucket;
        if !is_bucket_name(bucket) {
            return invalid(format!(
                "{bucket:?} is not a bucket name: use 3 to 63 lower-case letters, digits, dots and hyphens"
            ));
        }
        if storage.region.is_empty() || !storage.region.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
            return invalid(format!(
                "{:?} is not a region: us-east-1 works with most self-hosted servers",
                storage.region
            ));
        }
        let key_prefix = match storage.prefix.as_str() {
            "" => String::new(),
            prefix if is_safe_object_path(prefix) => format!("{prefix}/"),
            prefix => {
                return invalid(format!(
                    "the prefix {prefix:?} cannot be used: use only letters, digits, '-', '.', '_', '~', and single \
                     slashes between them"
                ));
            }
        };
        let scheme = if tls { "https" } else { "http" };
        let host = match storage.virtual_host {
            false => authority.clone(),
            true if is_ip(&authority) => {
                return invalid(format!(
                    "{authority} is an IP address, so the bucket cannot be part of the host name: use path style, \
                     without --virtual-host"
                ));
            }
            true => format!("{bucket}.{authority}"),
        };
        Ok(Self {
            endpoint: format!("{scheme}://{authority}"),
            origin: format!("{scheme}://{host}"),
            host,
            uses_tls: tls,
            region: storage.region.clone(),
            bucket: bucket.clone(),
            virtual_host: storage.virtual_host,
            key_prefix,
            ca_certificates: check_ca_certificates(&storage.ca_certificates, tls)?,
            upload_form: UploadForm::of(storage),
            allows_archive: storage.has_flag(StorageFlag::Archive),
        })
    }

    /// The key in the bucket of a path in the repository.
    pub fn key_of(&self, path: &str) -> Result<String, StoreError> {
        let key = format!("{}{path}", self.key_prefix);
        if is_safe_object_path(path) && key.len() <= OBJECT_PATH_BYTES_MAX {
            Ok(key)
        } else {
            invalid(format!("{path:?} is not the path of an object"))
        }
    }

    /// The path of a request for this key.
    pub fn request_path(&self, key: &str) -> String {
        format!("{}{key}", self.request_root())
    }

    /// The path in the repository that a request's path stands for; None if it
    /// leads anywhere else.
    pub fn path_of<'a>(&self, request_path: &'a str) -> Option<&'a str> {
        request_path
            .strip_prefix(&self.request_root())?
            .strip_prefix(&self.key_prefix)
            .filter(|path| is_safe_object_path(path))
    }

    fn request_root(&self) -> String {
        if self.virtual_host { "/".into() } else { format!("/{}/", self.bucket) }
    }
}

/// Returns whether the endpoint uses TLS, and its `host[:port]` without a default port.
fn parse_endpoint(endpoint: &str, allows_http: bool) -> Result<(bool, String), StoreError> {
    let expected_form = "expected https://host[:port]";
    let uri: Uri = match endpoint.trim_end_matches('/').parse() {
        Ok(uri) => uri,
        Err(error) => return invalid(format!("{endpoint:?} is not an address ({error}): {expected_form}")),
    };
    let (Some(scheme), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        return invalid(format!("{endpoint:?} is not an address: {expected_form}"));
    };
    if authority.as_str().contains('@') || uri.path() != "/" || uri.query().is_some() {
        return invalid(format!("{endpoint:?} must contain only the server's address: {expected_form}"));
    }
    let host = authority.host().to_ascii_lowercase();
    let (tls, usual_port) = match scheme {
        "https" => (true, 443),
        "http" if allows_http || is_loopback(&host) => (false, 80),
        "http" => {
            return invalid(format!(
                "{endpoint} is plain HTTP to another machine: use https, or on a network that you trust add \
                 --allow-http. {PLAIN_HTTP_RISK}"
            ));
        }
        _ => return invalid(format!("{endpoint:?}: {scheme} is not HTTP: {expected_form}")),
    };
    Ok(match authority.port_u16() {
        Some(port) if port != usual_port => (tls, format!("{host}:{port}")),
        _ => (tls, host),
    })
}

/// The consequences of plain HTTP, for a person.
pub const PLAIN_HTTP_RISK: &str = "Over plain HTTP, files stay encrypted, but anyone on the network path can copy the \
    encrypted objects, repeat captured requests, and make an upload seem stored when it is not.";

/// Whether an endpoint is plain HTTP to another machine.
pub fn is_remote_http(endpoint: &str) -> bool {
    parse_endpoint(endpoint, true).is_ok() && parse_endpoint(endpoint, false).is_err()
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || parse_ip(host).is_some_and(|address| address.is_loopback())
}

fn is_ip(authority: &str) -> bool {
    authority.parse::<std::net::SocketAddr>().is_ok() || parse_ip(authority).is_some()
}

/// Whether this is a valid bucket name: 3 to 63 lower-case letters, digits, dots and hyphens, in labels as in a host
/// name.
pub fn is_bucket_name(name: &str) -> bool {
    (3..=63).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'.')
        && name.split('.').all(|label| !label.is_empty() && !label.starts_with('-') && !label.ends_with('-'))
}

/// Checks that a storage's CAs are certificates within the size limit, and that it uses TLS.
fn check_ca_certificates(given: &[Vec<u8>], tls: bool) -> Result<Vec<Vec<u8>>, StoreError> {
    if !given.is_empty() && !tls {
        return invalid("a storage that uses plain HTTP has no certificate: omit --ca-file".into());
    }
    let len: usize = given.iter().map(Vec::len).sum();
    if len > STORAGE_CA_BYTES_MAX {
        return invalid(format!(
            "the CA certificates have {len} bytes, but may have at most {STORAGE_CA_BYTES_MAX}: give only the CA that \
             signed the server's certificate"
        ));
    }
    let mut roots = RootCertStore::empty();
    for (number, certificate) in given.iter().enumerate() {
        if let Err(error) = roots.add(CertificateDer::from(certificate.as_slice())) {
            return invalid(format!("certificate {} of the storage's CA cannot be used: {error}", number + 1));
        }
    }
    Ok(given.to_vec())
}

pub fn invalid<T>(reason: String) -> Result<T, StoreError> {
    Err(StoreError::Invalid { reason })
}

#[cfg(test)]
mod tests {
    use protocol::ids::RepositoryId;

    use super::*;

    fn storage(endpoint: &str, prefix: &str, virtual_host: bool) -> Storage {
        Storage {
            repository: RepositoryId([0; 16]),
            name: "test".into(),
            endpoint: endpoint.into(),
            region: "us-east-1".into(),
            bucket: "backups".into(),
            prefix: prefix.into(),
            virtual_host,
            ca_certificates: Vec::new(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
            credential: Default::default(),
        }
    }

    #[test]
    fn plain_http_leads_to_this_machine_only() {
        for endpoint in ["http://127.0.0.1:9000", "http://[::1]:9000", "http://localhost:9000", "http://127.8.9.1"] {
            BucketLocation::of(&storage(endpoint, "", false)).unwrap();
        }
        for endpoint in
            ["http://10.0.0.1:9000", "http://example.org", "http://localhost.example.org", "http://127.0.0.1.nip.io"]
        {
            let error = BucketLocation::of(&storage(endpoint, "", false)).unwrap_err().to_string();
            assert!(error.contains("use https"), "{error}");
        }
        BucketLocation::of(&storage("https://example.org", "", false)).unwrap();
        let mut allowed = storage("http://10.0.0.1:9000", "", false);
        allowed.set_flag(StorageFlag::PlainHttp, true);
        assert!(!BucketLocation::of(&allowed).unwrap().uses_tls);
    }

    #[test]
    fn addresses_that_say_more_than_a_server_are_refused() {
        for endpoint in [
            "",
            "example.org",
            "https://",
            "ftp://example.org",
            "https://a@example.org",
            "https://example.org/x",
            "https://example.org?x=1",
        ] {
            BucketLocation::of(&storage(endpoint, "", false)).unwrap_err();
        }
        for prefix in ["/a", "a/", "a//b", "a/../b", "a b", "ä", "a?b", "a%2e"] {
            BucketLocation::of(&storage("https://example.org", prefix, false)).unwrap_err();
        }
    }

    #[test]
    fn ca_certificates_must_be_valid_and_need_tls() {
        let with = |endpoint: &str, ca_certificates: Vec<Vec<u8>>| {
            BucketLocation::of(&Storage { ca_certificates, ..storage(endpoint, "", false) })
        };
        let key = rcgen::KeyPair::generate().unwrap();
        let made = rcgen::CertificateParams::new(vec!["x".into()]).unwrap().self_signed(&key).unwrap();
        let good = made.der().to_vec();
        assert_eq!(
            with("https://example.org", vec![good.clone()]).unwrap().ca_certificates,
            std::slice::from_ref(&good)
        );
        for (endpoint, ca_certificates, word) in [
            ("http://127.0.0.1:1", vec![good.clone()], "plain HTTP"),
            ("https://example.org", vec![good.clone(), vec![0x30; 40]], "certificate 2"),
            ("https://example.org", vec![Vec::new()], "certificate 1"),
            ("https://example.org", vec![vec![0x30; STORAGE_CA_BYTES_MAX + 1]], "at most"),
        ] {
            let error = with(endpoint, ca_certificates).unwrap_err().to_string();
            assert!(error.contains(word), "{error}");
        }
    }

    #[test]
    fn both_styles_put_the_bucket_where_they_say() {
        let location = BucketLocation::of(&storage("https://Example.org:443/", "fleet/one", false)).unwrap();
        assert_eq!(location.origin, "https://example.org");
        assert_eq!(location.request_path(&location.key_of("a/b").unwrap()), "/backups/fleet/one/a/b");
        assert_eq!(location.path_of("/backups/fleet/one/a/b"), Some("a/b"));
        for foreign in ["/backups/fleet/two/a", "/other/fleet/one/a", "/backups/fleet/one/../a", "/backups/fleet/one/"]
        {
            assert_eq!(location.path_of(foreign), None);
        }
        let location = BucketLocation::of(&storage("https://example.org:8443", "", true)).unwrap();
        assert_eq!(location.host, "backups.example.org:8443");
        assert_eq!(location.request_path(&location.key_of("a/b").unwrap()), "/a/b");
        BucketLocation::of(&storage("https://192.0.2.1", "", true)).unwrap_err();
    }
}
