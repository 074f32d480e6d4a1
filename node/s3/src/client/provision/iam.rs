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
const POLICY_NAME: &str = "nuthatch";

/// The IAM endpoint that belongs to a storage, if it has one.
pub fn endpoint_for(storage: &Storage) -> Option<String> {
    let named = std::env::var("AWS_ENDPOINT_URL_IAM").ok().filter(|url| !url.is_empty());
    named.or_else(|| is_aws(storage).then(|| format!("https://{}", AwsPartition::of(&storage.region).iam_host)))
}

/// A user that provisioning has created.
pub struct IamUser {
    iam: BucketAdmin,
    pub name: String,
}

impl IamUser {
    /// Creates a user without rights.
    pub async fn create(
        storages: &S3Storages,
        (endpoint, storage): (&str, &Storage),
        credential: &StorageCredential,
    ) -> Result<Self, StoreError> {
        let region = AwsPartition::of(&storage.region).iam_region.into();
        let mut service = Storage { endpoint: endpoint.into(), region, ..storage.clone() };
        service.virtual_host = false;
        service.ca_certificates = Vec::new();
        // These calls are not idempotent, so they are not repeated.
        let iam = BucketAdmin { store: storages.s3_store(&service, credential)? };
        let bucket: String = storage.bucket.chars().take(BUCKET_CHARS_MAX).collect();
        let suffix = data_encoding::HEXLOWER.encode(&(&OsRandom as &dyn Rng).array::<4>());
        let user = Self { iam, name: format!("nuthatch-{bucket}-{suffix}") };
        user.call("CreateUser", &[]).await?;
        Ok(user)
    }

    /// Gives the user its policy and a key.
    pub async fn create_key(&self, policy: &Value) -> Result<StorageCredential, StoreError> {
        self.call("PutUserPolicy", &[("PolicyName", POLICY_NAME), ("PolicyDocument", &policy.to_string())]).await?;
        let answer = zeroize::Zeroizing::new(self.call("CreateAccessKey", &[]).await?);
        match xml_element(&answer, "AccessKeyId").zip(xml_element(&answer, "SecretAccessKey")) {
            Some((access, secret)) => Ok(StorageCredential::new(access, secret)),
            None => invalid(format!("IAM returned no key for {}", self.name)),
        }
    }

    /// Deletes the user. IAM demands that its key and its policy go first, so only the last answer counts.
    pub async fn delete(&self, access_key: Option<&str>) -> Result<(), StoreError> {
        if let Some(access_key) = access_key {
            let _ = self.call("DeleteAccessKey", &[("AccessKeyId", access_key)]).await;
        }
        let _ = self.call("DeleteUserPolicy", &[("PolicyName", POLICY_NAME)]).await;
        self.call("DeleteUser", &[]).await.map(drop)
    }

    async fn call(&self, action: &str, parameters: &[(&str, &str)]) -> Result<String, StoreError> {
        let common = [("Action", action), ("Version", "2010-05-08"), ("UserName", self.name.as_str())];
        let body =
            form_urlencoded::Serializer::new(String::new()).extend_pairs(common).extend_pairs(parameters).finish();
        let headers = [("content-type", "application/x-www-form-urlencoded; charset=utf-8")];
        let what = format!("iam:{action} for {}", self.name);
        self.iam.send(&what, "iam", (Method::POST, "/"), &headers, body.into()).await
    }
}
