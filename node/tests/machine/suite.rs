//! The conformance suite against another storage.
//! `S3_ENDPOINT`, `S3_REGION`, `S3_ACCESS_KEY` and `S3_SECRET_KEY` say which.
//! `S3_TLS_ENDPOINT` and `S3_CA_FILE` say how TLS leads to the same,
//! `S3_VIRTUAL_ENDPOINT` and `S3_VIRTUAL_BUCKET` which bucket's host name resolves,
//! and `S3_SESSION_ACCESS_KEY`, `_SECRET_KEY` and `S3_SESSION_TOKEN` are temporary keys.

use std::sync::Arc;

use conformance::Subject;
use env::{Clock as _, ObjectStore, Rng, Storages as _, store::StoreError};
use hyper::{Method, header::HeaderName};
use md5::{Digest as _, Md5};
use node_host::{OsRandom, SystemClock, ThreadPool};
use node_s3::client::S3Storages;
use protocol::{
    ids::RepositoryId,
    record::{Storage, StorageCredential},
    time::UnixMillis,
};

use crate::raw::HttpRaw;

pub fn storages() -> S3Storages {
    S3Storages::new(Arc::new(SystemClock::new()), Arc::new(ThreadPool::new().unwrap()))
}

pub fn storage(endpoint: impl Into<String>, bucket: &str, prefix: &str) -> Storage {
    Storage {
        repository: RepositoryId([1; 16]),
        name: "under test".into(),
        endpoint: endpoint.into(),
        region: "us-east-1".into(),
        bucket: bucket.into(),
        prefix: prefix.into(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
        credential: Default::default(),
    }
}

pub fn now() -> UnixMillis {
    SystemClock::new().now()
}

/// Runs every check against a storage.
pub async fn run(storage: Storage, credential: StorageCredential) {
    let raw = Box::new(HttpRaw::new(&storage));
    let subject =
        Subject { storages: Arc::new(storages()), clock: Arc::new(SystemClock::new()), raw, storage, credential };
    conformance::run(subject).await;
}

/// An external storage, configured by environment variables.
pub struct Other {
    pub storage: Storage,
    pub credential: StorageCredential,
    pub s3: s3::Client,
}

pub fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"))
}

impl Other {
    /// Creates a bucket.
    pub async fn open() -> Self {
        let unique: [u8; 8] = (&OsRandom as &dyn Rng).array();
        let bucket = format!("nuthatch-test-{:016x}", u64::from_le_bytes(unique));
        let credential = StorageCredential::new(variable("S3_ACCESS_KEY"), variable("S3_SECRET_KEY"));
        let mut storage = storage(variable("S3_ENDPOINT"), &bucket, "some/prefix");
        storage.region = variable("S3_REGION");
        let s3 = s3::Client::builder(&storage.endpoint)
            .unwrap()
            .region(&*storage.region)
            .auth(s3::Auth::Static(s3::Credentials::new(&*credential.access_key, &*credential.secret_key).unwrap()))
            .addressing_style(s3::AddressingStyle::Path)
            .build()
            .unwrap();
        s3.buckets().create(&bucket).send().await.unwrap();
        Self { storage, credential, s3 }
    }

    /// A store with full access to the bucket.
    pub fn store(&self) -> Arc<dyn ObjectStore> {
        storages().store(&self.storage, &self.credential).unwrap()
    }

    /// Sets one of the bucket's settings, as its owner.
    pub async fn set(&self, name: &str, document: String) {
        let request = self.s3.objects().presign(Method::PUT, &self.storage.bucket, "").query_param(name, "");
        let http = reqx::prelude::Client::builder(&self.storage.endpoint).build().unwrap();
        // Servers demand this header for lifecycle rules.
        let md5 = data_encoding::BASE64.encode(&Md5::digest(&document));
        let request = http.put(request.build().unwrap().url.to_string());
        let request = request.header(HeaderName::from_static("content-md5"), md5.parse().unwrap());
        request.body(document).send_response().await.unwrap();
    }

    /// The same, at an address behind which there is TLS.
    fn at(&self, variable_of_endpoint: &str, prefix: &str) -> Storage {
        let endpoint = variable(variable_of_endpoint);
        let pem = std::fs::read(variable("S3_CA_FILE")).unwrap();
        let ca_certificates = node_s3::client::parse_certificates(&pem).unwrap();
        Storage { endpoint, ca_certificates, prefix: prefix.into(), ..self.storage.clone() }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server"]
async fn another_storage_conforms() {
    let other = Other::open().await;
    run(other.storage.clone(), other.credential.clone()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server"]
async fn another_storage_conforms_over_tls() {
    let other = Other::open().await;
    let storage = other.at("S3_TLS_ENDPOINT", "by/tls");
    run(storage, other.credential.clone()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server"]
async fn another_storage_conforms_with_the_bucket_in_the_host_name() {
    let other = Other::open().await;
    let storage = other.at("S3_VIRTUAL_ENDPOINT", &other.storage.bucket);
    let bucket = variable("S3_VIRTUAL_BUCKET");
    run(Storage { virtual_host: true, bucket, ..storage }, other.credential.clone()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server"]
async fn another_storage_conforms_with_temporary_keys() {
    let other = Other::open().await;
    let token = variable("S3_SESSION_TOKEN");
    let keys = StorageCredential::new(variable("S3_SESSION_ACCESS_KEY"), variable("S3_SESSION_SECRET_KEY"));
    let mut whole = keys.clone();
    whole.session_token = Some(token);
    run(other.storage.clone(), whole).await;
    // Without their token they are worth nothing.
    let error = storages().store(&other.storage, &keys).unwrap().put_new("x", "x".into()).await.unwrap_err();
    assert!(matches!(error, StoreError::Refused { .. }), "{error}");
}
