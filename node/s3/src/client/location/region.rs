//! Discovery of a bucket's region, from the server's name or from its answer.

use hyper::Method;
use protocol::{limits::STORE_ERROR_BYTES_MAX, record::Storage};

use crate::client::{
    stores::object_store::S3ObjectStore,
    transport::{body::read_error_body, response::xml_element},
};

/// The region that servers without regions expect.
pub const DEFAULT: &str = "us-east-1";

/// Providers whose endpoints are `s3.REGION.DOMAIN`.
const PROVIDER_DOMAINS: [&str; 5] =
    ["backblazeb2.com", "wasabisys.com", "scw.cloud", "io.cloud.ovh.net", "cloud.ovh.net"];
/// Hetzner's endpoints are `REGION.DOMAIN`.
const HETZNER_DOMAIN: &str = "your-objectstorage.com";

/// A group of AWS regions with its own accounts, ARNs and host names.
#[derive(Debug, Clone, Copy)]
pub struct AwsPartition {
    /// Its name in an ARN.
    pub name: &'static str,
    domain: &'static str,
    /// The host of its IAM service.
    pub iam_host: &'static str,
    /// The region that IAM requests are signed for.
    pub iam_region: &'static str,
}

impl AwsPartition {
    /// The partition of an AWS region.
    pub fn of(region: &str) -> Self {
        let (name, domain, iam_host, iam_region) = match region.split('-').collect::<Vec<_>>()[..] {
            ["cn", ..] => ("aws-cn", "amazonaws.com.cn", "iam.cn-north-1.amazonaws.com.cn", "cn-north-1"),
            ["us", "gov", ..] => ("aws-us-gov", "amazonaws.com", "iam.us-gov.amazonaws.com", "us-gov-west-1"),
            ["eusc", ..] => ("aws-eusc", "amazonaws.eu", "iam.eusc-de-east-1.amazonaws.eu", "eusc-de-east-1"),
            _ => ("aws", "amazonaws.com", "iam.amazonaws.com", DEFAULT),
        };
        Self { name, domain, iam_host, iam_region }
    }
}

/// Whether a storage is at AWS.
pub fn is_aws(storage: &Storage) -> bool {
    storage.endpoint.ends_with(&format!(".{}", AwsPartition::of(&storage.region).domain))
}

/// Whether an endpoint is one of Cloudflare R2's.
pub fn is_r2(endpoint: &str) -> bool {
    endpoint.ends_with(".r2.cloudflarestorage.com")
}

/// The region in the name of a known provider's endpoint.
pub fn of_endpoint(endpoint: &str) -> Option<&str> {
    match endpoint.strip_prefix("https://")?.split_once('.')? {
        (region, HETZNER_DOMAIN) => Some(region),
        ("s3", rest) => {
            let (region, domain) = rest.split_once('.')?;
            (PROVIDER_DOMAINS.contains(&domain) || domain == AwsPartition::of(region).domain).then_some(region)
        }
        _ => None,
    }
}

/// The region that the variables of the AWS tools name.
pub fn of_environment() -> Option<String> {
    ["AWS_REGION", "AWS_DEFAULT_REGION"]
        .into_iter()
        .filter_map(|name| std::env::var(name).ok())
        .find(|region| is_region(region))
}

/// Sets the region of a new record. The one that the user has `given` wins. The one `inherited` from the environment is
/// used only if the host name contains none.
pub fn choose(storage: &mut Storage, given: Option<String>, inherited: Option<String>) {
    let host_names_region = of_endpoint(&storage.endpoint).is_some();
    let region = if host_names_region { given } else { given.or(inherited) };
    match region {
        Some(region) if storage.endpoint == super::address::AWS_ENDPOINT && is_region(&region) => {
            apply(storage, region)
        }
        Some(region) => storage.region = region,
        None => {}
    }
}

fn is_region(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Makes one request, and returns the region that a refusal names or implies.
#[env::boxed]
pub async fn ask_server(store: &S3ObjectStore) -> Option<String> {
    const WHAT: &str = "the bucket's region";
    let query = [("list-type", "2"), ("max-keys", "1"), ("prefix", &store.connection.location.key_prefix)];
    let response = store.request(WHAT, Method::GET, "", &query, STORE_ERROR_BYTES_MAX as u64).await.ok()?;
    if response.status().is_success() {
        return None;
    }
    let header = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok()).map(str::to_owned);
    let body = read_error_body(&store.connection, WHAT, response).await;
    let body = String::from_utf8_lossy(&body);
    // Cloudflare R2 refuses the regions of AWS, which a shell may export, except for the default one.
    let is_unknown = xml_element(&body, "Code").as_deref() == Some("InvalidRegionName");
    let named = header.or_else(|| xml_element(&body, "Region")).filter(|region| is_region(region));
    named.or_else(|| is_unknown.then(|| DEFAULT.to_owned()))
}

/// Sets a storage's region. AWS serves a bucket only at the endpoint of its region.
pub fn apply(storage: &mut Storage, region: String) {
    let is_regional = of_endpoint(&storage.endpoint).is_some() && is_aws(storage);
    if region != storage.region && (is_regional || storage.endpoint == super::address::AWS_ENDPOINT) {
        storage.endpoint = format!("https://s3.{region}.{}", AwsPartition::of(&region).domain);
    }
    storage.region = region;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::BucketAddress;

    #[test]
    fn the_region_comes_from_the_names_of_known_providers_only() {
        assert_eq!(of_endpoint("https://s3.us-west-004.backblazeb2.com"), Some("us-west-004"));
        assert_eq!(of_endpoint("https://s3.eu-central-1.amazonaws.com"), Some("eu-central-1"));
        for other in ["https://s3.amazonaws.com", "https://s3.home.example.org", "https://s3.example.org"] {
            assert_eq!(of_endpoint(other), None, "{other}");
        }
    }

    #[test]
    fn r2_is_recognized_in_every_jurisdiction() {
        assert!(is_r2("https://0a1b.r2.cloudflarestorage.com") && is_r2("https://0a1b.eu.r2.cloudflarestorage.com"));
        assert!(!is_r2("https://r2.example.org"));
    }

    #[test]
    fn only_an_endpoint_of_aws_follows_the_region() {
        for (endpoint, expected) in [
            ("https://s3.amazonaws.com", "https://s3.eu-west-1.amazonaws.com"),
            ("https://s3.us-east-2.amazonaws.com", "https://s3.eu-west-1.amazonaws.com"),
            ("https://s3.example.org", "https://s3.example.org"),
        ] {
            let mut storage =
                BucketAddress { endpoint: endpoint.into(), ..BucketAddress::default() }.into_storage("main");
            apply(&mut storage, "eu-west-1".into());
            assert_eq!((&*storage.endpoint, &*storage.region), (expected, "eu-west-1"));
        }
    }

    #[test]
    fn the_option_wins_over_the_host_name_and_that_over_the_environment() {
        for (host, given, expected) in [
            ("fsn1.your-objectstorage.com", None, "fsn1.your-objectstorage.com fsn1"),
            ("fsn1.your-objectstorage.com", Some("own"), "fsn1.your-objectstorage.com own"),
            ("s3.cn-northwest-1.amazonaws.com.cn", None, "s3.cn-northwest-1.amazonaws.com.cn cn-northwest-1"),
            ("s3.example.org", None, "s3.example.org cn-north-1"),
            ("s3.amazonaws.com", None, "s3.cn-north-1.amazonaws.com.cn cn-north-1"),
            ("s3.amazonaws.com", Some("us-gov-east-1"), "s3.us-gov-east-1.amazonaws.com us-gov-east-1"),
        ] {
            let mut storage =
                BucketAddress { endpoint: format!("https://{host}"), ..BucketAddress::default() }.into_storage("main");
            choose(&mut storage, given.map(String::from), Some("cn-north-1".into()));
            assert_eq!(format!("{} {}", storage.endpoint, storage.region), format!("https://{expected}"));
        }
    }
}
