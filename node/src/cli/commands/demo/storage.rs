//! The demo's storage: its own, or one that a person named.

use data_encoding::HEXLOWER;
use env::{Rng, Storages as _, store::StoreError};
use protocol::record::{Storage, StorageCredential};

use crate::{
    cli::{DemoStorage, args::BucketArgs, storage::read_place},
    env::OsRandom,
    error::CliError,
    s3::{Bucket, S3Storages},
};

/// Where the demo's storage is, and what opens it.
#[derive(Clone)]
pub struct StorageAccess {
    /// Where.
    pub storage: Storage,
    /// Its credential.
    pub credential: StorageCredential,
}

impl StorageAccess {
    /// The S3 that a person named, if they did: a part of it that nobody has used.
    pub async fn named(args: &DemoStorage) -> Result<Option<Self>, CliError> {
        let Some(address) = &args.s3 else { return Ok(None) };
        let options = BucketArgs {
            bucket: args.bucket.clone(),
            prefix: String::new(),
            region: args.region.clone(),
            credential: args.credential.clone(),
            virtual_host: args.virtual_host,
            ca_file: args.ca_file.clone(),
            allow_http: args.allow_http,
        };
        let (mut storage, credential) = read_place(address, &options, "demo").await?;
        storage.prefix = format!("{}/nuthatch-demo-{}", storage.prefix, random(16)).trim_start_matches('/').into();
        Ok(Some(Self { storage, credential }))
    }

    /// Deletes what the demo stored, as far as the credential may. The error says what stays.
    pub async fn clear(&self) -> Result<(), CliError> {
        let storages = S3Storages::standalone()?;
        let clear = async {
            let store = storages.store(&self.storage, &self.credential)?;
            for (path, _) in store.list("").await? {
                store.delete(&path).await?;
            }
            Ok(())
        };
        clear.await.map_err(|error: StoreError| {
            let Storage { bucket, prefix, .. } = &self.storage;
            let stays = format!("what the demo stored stays, below {prefix}/ in the bucket {bucket}");
            CliError::new("denied", format!("{stays}: {error}")).hint("Delete it with a key that may.")
        })
    }
}

/// A storage of the demo.
pub fn storage(endpoint: String, bucket: &str, prefix: String) -> Storage {
    Bucket { endpoint, name: bucket.into(), prefix, virtual_host: false }.storage("demo")
}

/// Up to 64 digits that nobody guesses.
pub fn random(len: usize) -> String {
    HEXLOWER.encode(&(&OsRandom as &dyn Rng).array::<32>())[..len].to_owned()
}
