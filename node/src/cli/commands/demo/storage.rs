//! The demo's storage: the built-in one, or a fresh prefix on the user's S3 server.

use std::path::PathBuf;

use data_encoding::HEXLOWER;
use env::{Rng, Storages as _, store::StoreError};
use node_host::{OsRandom, human};
use node_s3::client::{BucketAddress, LARGE_UPLOAD_BYTES, S3Storages};
use node_session::{
    error::CliError,
    storage::{
        args::{BucketArgs, CredentialArgs},
        location::read_location,
    },
};
use protocol::record::{Storage, StorageCredential};

/// The options for an S3 server. The demo stores below a fresh prefix, and deletes that if the credential allows it.
#[derive(Debug, clap::Args)]
pub struct DemoStorageArgs {
    /// Use this S3 server instead of the built-in storage. The address is as for `storage add --endpoint`.
    #[arg(long, value_name = "URL")]
    s3: Option<String>,
    /// The bucket, if the address does not include it. It must exist.
    #[arg(long, requires = "s3")]
    bucket: Option<String>,
    /// The region for signing requests. Default: the one that the server reports, or us-east-1.
    #[arg(long, requires = "s3")]
    region: Option<String>,
    /// Allow plain HTTP to another machine.
    #[arg(long, requires = "s3")]
    allow_http: bool,
    /// Put the bucket in the host name instead of the path.
    #[arg(long, requires = "s3")]
    virtual_host: bool,
    /// A file with the CA certificate that verifies the server, in PEM or DER.
    #[arg(long, value_name = "FILE", requires = "s3")]
    ca_file: Option<PathBuf>,
    #[command(flatten)]
    credential: CredentialArgs,
}

/// The demo's storage and its credential.
#[derive(Clone)]
pub struct DemoStorage {
    pub storage: Storage,
    /// Its credential.
    pub credential: StorageCredential,
}

impl DemoStorage {
    /// A fresh prefix on the server of `--s3`, if that is given.
    pub async fn from_args(args: &DemoStorageArgs) -> Result<Option<Self>, CliError> {
        let Some(address) = &args.s3 else { return Ok(None) };
        args.credential.refuse_role()?;
        let options = BucketArgs {
            bucket: args.bucket.clone(),
            prefix: String::new(),
            region: args.region.clone(),
            credential: args.credential.clone(),
            virtual_host: args.virtual_host,
            ca_file: args.ca_file.clone(),
            allow_http: args.allow_http,
        };
        let (mut storage, credential) = read_location(address, &options, "demo").await?;
        storage.prefix = format!("{}/nuthatch-demo-{}", storage.prefix, random_hex(16)).trim_start_matches('/').into();
        Ok(Some(Self { storage, credential }))
    }

    /// Deletes what the demo stored, as far as the credential may. Both the sentence and the error say what stays.
    pub async fn clear(&self) -> Result<String, CliError> {
        let storages = S3Storages::standalone()?;
        let Storage { bucket, prefix, .. } = &self.storage;
        let objects = format!("objects below {prefix}/ in the bucket {bucket}");
        let clear = async {
            let store = storages.store(&self.storage, &self.credential)?;
            // The probe has deleted its large test object already.
            let mut bytes = LARGE_UPLOAD_BYTES as u64;
            for (path, len) in store.list("").await? {
                store.delete(&path).await?;
                bytes += len;
            }
            Ok(bytes)
        };
        let bytes = clear.await.map_err(|error: StoreError| {
            CliError::denied(format!("cannot delete the demo's {objects}: {error}"))
                .hint("Delete them with a credential that is allowed to.")
        })?;

        let deleted = format!("The demo has deleted its {objects}.");
        let keeper = match storages.keeps_versions(&self.storage, &self.credential).await {
            Some(false) => return Ok(deleted),
            Some(true) => "The bucket is versioned, so it keeps",
            None => "If the bucket is versioned, it keeps",
        };
        Ok(format!(
            "{deleted} {keeper} more than {} of old versions there, until a lifecycle rule or its owner removes them.",
            human::bytes(bytes)
        ))
    }
}

/// A storage of the demo.
pub fn demo_storage(endpoint: String, bucket: &str, prefix: String) -> Storage {
    BucketAddress { endpoint, name: bucket.into(), prefix, virtual_host: false }.into_storage("demo")
}

/// Up to 64 random hexadecimal digits.
pub fn random_hex(len: usize) -> String {
    HEXLOWER.encode(&(&OsRandom as &dyn Rng).array::<32>())[..len].to_owned()
}
