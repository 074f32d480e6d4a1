//! A `[[bucket_role]]` section: a provider of credentials, and the bucket for which they may be used.
//!
//! Invariant: no provider has a default address, and no environment variable gives it one. A metadata service is
//! therefore contacted only if the file names it.

use std::path::PathBuf;

use hyper::Uri;
use protocol::record::{Storage, StorageFlag};
use serde::Deserialize;

use crate::client::location::{
    BucketLocation,
    address::{AWS_ENDPOINT, BucketAddress, StorageAddress},
    is_remote_http, region,
};

/// One `[[bucket_role]]` section of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct BucketRoleSettings {
    /// The address of a bucket, or of a prefix in one.
    pub(super) bucket: String,
    #[serde(flatten)]
    pub(super) provider: ProviderSettings,
}

/// The source of a role's credentials.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "provider", rename_all = "kebab-case", deny_unknown_fields)]
pub(super) enum ProviderSettings {
    /// STS exchanges an OpenID token, such as that of a Kubernetes service account.
    WebIdentity {
        endpoint: String,
        role_arn: Option<String>,
        token_file: Option<String>,
        ca_file: Option<PathBuf>,
        #[serde(default)]
        allow_http: bool,
    },
    /// The agent of ECS or of EKS Pod Identity.
    Container { endpoint: String, token_file: Option<String> },
    /// The metadata service of an EC2 instance, with IMDSv2.
    Instance { endpoint: String },
    /// A program that prints the JSON of AWS's `credential_process`.
    Process { command: String },
}

impl BucketRoleSettings {
    /// Validates the section, without reading a file or asking the provider.
    pub fn check(&self) -> Result<(), String> {
        self.allowed_location().map_err(|reason| format!("bucket_role.bucket cannot be used: {reason}"))?;
        let Some(endpoint) = self.provider.endpoint() else { return Ok(()) };
        let server = server_of(endpoint).map_err(|reason| format!("bucket_role.endpoint cannot be used: {reason}"))?;
        // The other two services are part of the machine, and offer no TLS.
        let needs_tls = matches!(self.provider, ProviderSettings::WebIdentity { allow_http: false, .. });
        if needs_tls && is_remote_http(&server.origin) {
            return Err(format!(
                "bucket_role.endpoint = {endpoint:?} would send the token and the credential unencrypted: use https, \
                 or on a network that you trust set allow_http = true"
            ));
        }
        Ok(())
    }

    /// Whether a location lies in the bucket, and below the prefix, that the role may be used for.
    pub(super) fn covers(&self, storage: &Storage) -> bool {
        let (Ok(allowed), Ok(wanted)) = (self.allowed_location(), BucketLocation::of(storage)) else { return false };
        let endpoint = without_aws_region(&wanted.endpoint);
        // A server that ignores the host name would take the first part of the prefix for the bucket.
        let is_addressed_alike = allowed.virtual_host || !wanted.virtual_host || endpoint == AWS_ENDPOINT;
        without_aws_region(&allowed.endpoint) == endpoint
            && is_addressed_alike
            && allowed.bucket == wanted.bucket
            && wanted.key_prefix.starts_with(&allowed.key_prefix)
    }

    fn allowed_location(&self) -> Result<BucketLocation, String> {
        match StorageAddress::parse(&self.bucket, None)? {
            StorageAddress::Bucket(address) => {
                let address = address.with_options(None, "");
                location_of(address.map_err(|_| {
                    format!("{:?} names no bucket: write s3://BUCKET or https://HOST/BUCKET", self.bucket)
                })?)
            }
            StorageAddress::Directory(_) => Err(format!("{:?} is a directory", self.bucket)),
        }
    }
}

impl ProviderSettings {
    /// The address of the service. A process has none.
    pub fn endpoint(&self) -> Option<&str> {
        match self {
            Self::WebIdentity { endpoint, .. } | Self::Container { endpoint, .. } | Self::Instance { endpoint } => {
                Some(endpoint)
            }
            Self::Process { .. } => None,
        }
    }
}

/// The server of a provider's endpoint, in the form from which the storage's HTTP client is built.
pub(super) fn server_of(endpoint: &str) -> Result<BucketLocation, String> {
    let uri = endpoint.parse::<Uri>().ok();
    let Some((scheme, authority)) = uri.as_ref().and_then(|uri| uri.scheme_str().zip(uri.authority())) else {
        return Err(format!("{endpoint:?} is not http[s]://HOST[:PORT][/PATH]"));
    };
    let origin = format!("{scheme}://{authority}");
    location_of(BucketAddress { endpoint: origin, name: "unused".into(), ..BucketAddress::default() })
}

fn location_of(address: BucketAddress) -> Result<BucketLocation, String> {
    let mut storage = address.into_storage("");
    storage.set_flag(StorageFlag::PlainHttp, true);
    BucketLocation::of(&storage).map_err(|error| error.to_string())
}

/// A bucket's name is unique in all regions of AWS, and a record has the endpoint of the region that was discovered.
fn without_aws_region(endpoint: &str) -> &str {
    // In `s3.s3.amazonaws.com`, the first label would be the end of another bucket's name.
    let is_regional = region::of_endpoint(endpoint).is_some_and(|region| !region.starts_with("s3"));
    if is_regional && endpoint.ends_with(".amazonaws.com") { AWS_ENDPOINT } else { endpoint }
}
