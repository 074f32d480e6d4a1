//! Discovery of a bucket's region, from the server's name or from its answer.

use hyper::Method;
use protocol::{limits::STORE_ERROR_BYTES_MAX, record::Storage};

use super::{body::error_of, object_store::S3ObjectStore, response::element};

/// The region that servers without regions expect.
pub const DEFAULT: &str = "us-east-1";

/// Providers whose endpoints are `s3.REGION.DOMAIN`.
const DOMAINS: [&str; 6] =
    ["amazonaws.com", "backblazeb2.com", "wasabisys.com", "scw.cloud", "io.cloud.ovh.net", "cloud.ovh.net"];

/// The region in the name of a known provider's endpoint.
pub fn of_endpoint(endpoint: &str) -> Option<&str> {
    let (region, domain) = endpoint.strip_prefix("https://s3.")?.split_once('.')?;
    DOMAINS.contains(&domain).then_some(region)
}

/// Makes one request, and returns the region that a refusal names.
pub async fn ask(store: &S3ObjectStore) -> Option<String> {
    const WHAT: &str = "the bucket's region";
    let query = [("list-type", "2"), ("max-keys", "1"), ("prefix", &store.line.place.key_prefix)];
    let response = store.ask(WHAT, Method::GET, "", &query, STORE_ERROR_BYTES_MAX as u64).await.ok()?;
    if response.status().is_success() {
        return None;
    }
    let header = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok()).map(str::to_owned);
    let body = error_of(&store.line, WHAT, response).await;
    let is_region = |text: &String| !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    header.or_else(|| element(&String::from_utf8_lossy(&body), "Region")).filter(is_region)
}

/// Sets a storage's region. AWS serves a bucket only at the endpoint of its region.
pub fn apply(storage: &mut Storage, region: String) {
    let is_regional = of_endpoint(&storage.endpoint).is_some() && storage.endpoint.ends_with(".amazonaws.com");
    if region != storage.region && (is_regional || storage.endpoint == super::address::AWS) {
        storage.endpoint = format!("https://s3.{region}.amazonaws.com");
    }
    storage.region = region;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::s3::Bucket;

    #[test]
    fn the_region_comes_from_the_names_of_known_providers_only() {
        assert_eq!(of_endpoint("https://s3.us-west-004.backblazeb2.com"), Some("us-west-004"));
        assert_eq!(of_endpoint("https://s3.eu-central-1.amazonaws.com"), Some("eu-central-1"));
        for other in ["https://s3.amazonaws.com", "https://s3.home.example.org", "https://s3.example.org"] {
            assert_eq!(of_endpoint(other), None, "{other}");
        }
    }

    #[test]
    fn only_an_endpoint_of_aws_follows_the_region() {
        for (endpoint, expected) in [
            ("https://s3.amazonaws.com", "https://s3.eu-west-1.amazonaws.com"),
            ("https://s3.us-east-2.amazonaws.com", "https://s3.eu-west-1.amazonaws.com"),
            ("https://s3.example.org", "https://s3.example.org"),
        ] {
            let mut storage = Bucket { endpoint: endpoint.into(), ..Bucket::default() }.storage("main");
            apply(&mut storage, "eu-west-1".into());
            assert_eq!((&*storage.endpoint, &*storage.region), (expected, "eu-west-1"));
        }
    }
}
