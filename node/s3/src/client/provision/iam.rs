//! Provisioning through AWS IAM, which creates a user with an inline policy and an access key.

use ::env::{Rng, store::StoreError};
use hyper::Method;
use node_host::OsRandom;
use protocol::record::{Storage, StorageCredential};
use serde_json::Value;

use super::BucketAdmin;
use crate::client::{
    S3Storages,
    location::{
        invalid,
        region::{AwsPartition, is_aws},
    },
    transport::response::xml_element,
};

/// The part of the bucket's name that fits into a user name of 64 characters.
const BUCKET_CHARS_MAX: usize = 44;

/// The IAM endpoint that belongs to a storage, if it has one.
pub fn endpoint_for(storage: &Storage) -> Option<String> {
    let named = std::env::var("AWS_ENDPOINT_URL_IAM").ok().filter(|url| !url.is_empty());
    named.or_else(|| is_aws(storage).then(|| format!("https://{}", AwsPartition::of(&storage.region).iam_host)))
}

/// Creates a user and its key. Returns the key, and the user in words.
pub async fn create_key(
    storages: &S3Storages,
    (endpoint, storage): (&str, &Storage),
    credential: &StorageCredential,
    policy: &Value,
) -> Result<(StorageCredential, String), StoreError> {
    let region = AwsPartition::of(&storage.region).iam_region.into();
    let mut service = Storage { endpoint: endpoint.into(), region, ..storage.clone() };
    service.virtual_host = false;
    service.ca_certificates = Vec::new();
    // These calls are not idempotent, so they are not repeated.
    let admin = BucketAdmin { store: storages.s3_store(&service, credential)? };
    let bucket: String = storage.bucket.chars().take(BUCKET_CHARS_MAX).collect();
    let user = format!("nuthatch-{bucket}-{}", data_encoding::HEXLOWER.encode(&(&OsRandom as &dyn Rng).array::<4>()));
    let call = async |action: &str, parameters: &[(&str, &str)]| {
        let common = [("Action", action), ("Version", "2010-05-08"), ("UserName", &user)];
        let body =
            form_urlencoded::Serializer::new(String::new()).extend_pairs(common).extend_pairs(parameters).finish();
        let headers = [("content-type", "application/x-www-form-urlencoded; charset=utf-8")];
        admin.send(&format!("iam:{action} for {user}"), "iam", (Method::POST, "/"), &headers, body.into()).await
    };
    call("CreateUser", &[]).await?;
    call("PutUserPolicy", &[("PolicyName", "nuthatch"), ("PolicyDocument", &policy.to_string())]).await?;
    let answer = zeroize::Zeroizing::new(call("CreateAccessKey", &[]).await?);
    match xml_element(&answer, "AccessKeyId").zip(xml_element(&answer, "SecretAccessKey")) {
        Some((access, secret)) => Ok((StorageCredential::new(access, secret), format!("the new IAM user {user}"))),
        None => invalid(format!("IAM returned no key for {user}: delete that user, and try again")),
    }
}
