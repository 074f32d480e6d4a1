//! A parser for storage addresses: the forms of the AWS tools and of restic, URLs, and directories.

use std::path::PathBuf;

use protocol::{ids::RepositoryId, record::Storage};

use super::region;

/// The endpoint of `s3://BUCKET`, unless the environment names another.
pub const AWS_ENDPOINT: &str = "https://s3.amazonaws.com";

/// The location of a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorageAddress {
    /// A directory on this machine.
    Directory(PathBuf),
    /// A bucket, or a part of one.
    Bucket(BucketAddress),
}

/// The location of a repository at an S3 server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketAddress {
    /// `scheme://host[:port]`, without the bucket.
    pub endpoint: String,
    /// The bucket's name. It is empty if the address has none.
    pub name: String,
    /// The start of all keys, without slashes at its ends.
    pub prefix: String,
    /// Whether the bucket is part of the host name.
    pub virtual_host: bool,
}

impl StorageAddress {
    /// Parses an address. `default_endpoint` is the server of `s3://BUCKET`, if it is not AWS.
    pub fn parse(text: &str, default_endpoint: Option<&str>) -> Result<Self, String> {
        let text = text.trim();
        if let Some(path) = text.strip_prefix("file://").or_else(|| text.strip_prefix("local:")) {
            return Ok(Self::Directory(path.into()));
        }
        if text.starts_with(['/', '\\', '.', '~']) || protocol::path::from_windows(text.as_bytes()).is_some() {
            return Ok(Self::Directory(text.into()));
        }
        if let Some(rest) = text.strip_prefix("s3://") {
            return parse_s3_url(rest, default_endpoint).map(Self::Bucket);
        }
        // A server may be called `s3`, with a port.
        let starts_with_port = |rest: &str| rest.split('/').next().is_some_and(|port| port.parse::<u16>().is_ok());
        let url = text.strip_prefix("s3:").filter(|rest| !starts_with_port(rest)).unwrap_or(text);
        if let Some((kind @ ("sftp" | "rclone"), _)) = url.split_once(':') {
            return Err(format!(
                "an {kind}: address can only hold a copy: add it with `nuthatch storage copy add NAME --remote ADDRESS`, \
                 or rebuild a server from it with `nuthatch setup --from ADDRESS`"
            ));
        }
        if let Some((kind @ ("rest" | "b2" | "azure" | "gs" | "swift" | "smb" | "nfs"), _)) = url.split_once(':') {
            return Err(format!(
                "{kind}: addresses are not supported. Give the provider's S3 address as https://HOST/BUCKET, or mount \
                 the share and use `nuthatch setup --dir`"
            ));
        }
        let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        if host.is_empty() || host.contains('@') || path.contains(['?', '#']) {
            // It may hold a password, so it is not repeated.
            return Err(
                "a storage's address is https://HOST[:PORT][/BUCKET[/PREFIX]], without a login or a query".into()
            );
        }
        let (name, prefix) = split_bucket(path);
        let endpoint = format!("{}://{}", scheme.to_ascii_lowercase(), host.to_ascii_lowercase());
        Ok(Self::Bucket(BucketAddress { endpoint, name, prefix, virtual_host: false }))
    }
}

/// Parses the `BUCKET/PREFIX` of an `s3://` address. Other tools put a server there, so a name that looks like a host
/// is refused, and no request goes to AWS by mistake.
fn parse_s3_url(rest: &str, default_endpoint: Option<&str>) -> Result<BucketAddress, String> {
    let (name, prefix) = split_bucket(rest);
    if name.contains(':') || name.contains('.') && default_endpoint.is_none() {
        return Err(format!(
            "it is unclear whether {name} in s3://{rest} is a server or a bucket. For a server, write https://{rest}, or \
             https://{name} with --bucket. For a bucket at AWS, write {AWS_ENDPOINT}/{rest}"
        ));
    }
    let endpoint = default_endpoint.unwrap_or(AWS_ENDPOINT).trim_end_matches('/').into();
    Ok(BucketAddress { endpoint, name, prefix, virtual_host: false })
}

fn split_bucket(path: &str) -> (String, String) {
    let path = path.trim_matches('/');
    let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
    (name.into(), prefix.into())
}

impl BucketAddress {
    /// Adds the options `--bucket` and `--prefix`, which must not contradict the address.
    pub fn with_options(mut self, name: Option<&str>, prefix: &str) -> Result<Self, String> {
        // The providers' consoles show the bucket in front of the endpoint's host name.
        let host = self.endpoint.strip_prefix("https://").unwrap_or_default().to_owned();
        let mut host_splits =
            host.match_indices('.').map(|(at, _)| (host[..at].to_owned(), format!("https://{}", &host[at + 1..])));
        let is_known_provider = |endpoint: &str| endpoint == AWS_ENDPOINT || region::of_endpoint(endpoint).is_some();
        if let Some((bucket, endpoint)) = host_splits.find(|(_, endpoint)| is_known_provider(endpoint)) {
            let prefix = format!("{}/{}", self.name, self.prefix).trim_matches('/').into();
            self = Self { endpoint, virtual_host: !bucket.contains('.'), name: bucket, prefix };
        }
        for (option, from_address, given) in [
            ("--bucket", &mut self.name, name.unwrap_or_default()),
            ("--prefix", &mut self.prefix, prefix.trim_matches('/')),
        ] {
            if from_address.is_empty() {
                *from_address = given.into();
            } else if !given.is_empty() && given != from_address {
                return Err(format!(
                    "the address names {from_address:?}, but {option} is {given:?}: give only one of them"
                ));
            }
        }
        if self.name.is_empty() {
            Err(format!("the bucket is missing: write {}/BUCKET, or add --bucket", self.endpoint))
        } else {
            Ok(self)
        }
    }

    /// A record for this location that belongs to no repository yet.
    pub fn into_storage(self, name: &str) -> Storage {
        Storage {
            repository: RepositoryId([0; 16]),
            name: name.into(),
            region: region::of_endpoint(&self.endpoint).unwrap_or(region::DEFAULT).into(),
            endpoint: self.endpoint,
            bucket: self.name,
            prefix: self.prefix,
            virtual_host: self.virtual_host,
            ca_certificates: Vec::new(),
            credential: Default::default(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(text: &str, name: Option<&str>, prefix: &str) -> Result<String, String> {
        let StorageAddress::Bucket(bucket) = StorageAddress::parse(text, None)? else {
            return Ok("a directory".into());
        };
        let BucketAddress { endpoint, name, prefix, virtual_host } = bucket.with_options(name, prefix)?;
        Ok(format!("{endpoint} {name} {prefix} {virtual_host}"))
    }

    #[test]
    fn addresses_are_read_as_other_tools_write_them() {
        for (text, expected) in [
            ("https://S3.example.org/backups/a/b/", "https://s3.example.org backups a/b false"),
            ("s3:https://host:9000/backups", "https://host:9000 backups  false"),
            ("s3:http://[::1]:9000/backups/a", "http://[::1]:9000 backups a false"),
            ("s3:s3.example.org/backups", "https://s3.example.org backups  false"),
            ("s3:9000/backups", "https://s3:9000 backups  false"),
            ("nas.lan:9000/backups", "https://nas.lan:9000 backups  false"),
            ("s3://backups/home", "https://s3.amazonaws.com backups home false"),
            ("https://mine.s3.eu-west-1.amazonaws.com/a/b", "https://s3.eu-west-1.amazonaws.com mine a/b true"),
            ("https://eu.s3.example.org/backups", "https://eu.s3.example.org backups  false"),
            ("https://mine.hel1.your-objectstorage.com/a", "https://hel1.your-objectstorage.com mine a true"),
            ("/mnt/backup", "a directory"),
            (r"E:\backup", "a directory"),
            (r"\\nas\backup", "a directory"),
            ("file:///mnt/backup", "a directory"),
        ] {
            assert_eq!(bucket(text, None, "").as_deref(), Ok(expected), "{text}");
        }
        let Ok(StorageAddress::Bucket(own)) = StorageAddress::parse("s3://my.backups", Some("https://own/")) else {
            panic!()
        };
        assert_eq!((&*own.endpoint, &*own.name), ("https://own", "my.backups"));
    }

    #[test]
    fn options_complete_an_address_and_may_not_contradict_it() {
        assert_eq!(bucket("https://host/", Some("b"), "/p/").unwrap(), "https://host b p false");
        assert_eq!(bucket("https://host/b", Some("b"), "p").unwrap(), "https://host b p false");
        for (text, name, prefix, word) in [
            ("https://host/a", Some("b"), "", "--bucket"),
            ("https://host/a/x", None, "y", "--prefix"),
            ("https://host", None, "", "bucket is missing"),
            ("s3://host:9000/backups", None, "", "https://host:9000/backups"),
            ("s3://minio.example.org/backups", None, "", "unclear"),
            ("sftp:ada@host:/srv", None, "", "--remote"),
            ("smb://host/srv", None, "", "setup --dir"),
            ("https://key:secret@host/b", None, "", "login"),
        ] {
            let error = bucket(text, name, prefix).unwrap_err();
            assert!(error.contains(word) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
