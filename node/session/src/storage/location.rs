//! Conversion of a storage's address and its options into a record and a credential.

use node_s3::{
    client as s3,
    client::{NewKey, S3Storages, StorageAddress},
};
use protocol::record::{Storage, StorageCredential, StorageFlag};

use super::{
    args::{BucketArgs, CredentialArgs, ProvisionArgs},
    probe::error_at,
    read_ca_certificates, read_credential,
};
pub use crate::options::paths::expand_home;
use crate::{
    command,
    error::{CliError, ErrorCode},
    terminal::output::CommandOutput,
};

/// Parses an address. `s3://BUCKET` is at the endpoint that the variables of the AWS tools name, or else at AWS.
pub fn parse(address: &str) -> Result<StorageAddress, CliError> {
    // Only a look at the disk tells `backups/home` from a host name with a bucket.
    if !address.contains(':') && std::path::Path::new(address).is_dir() {
        return Ok(StorageAddress::Directory(address.into()));
    }
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let endpoint = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
    Ok(match StorageAddress::parse(address, endpoint.as_deref()).map_err(CliError::usage)? {
        StorageAddress::Directory(path) => StorageAddress::Directory(expand_home(path)),
        bucket => bucket,
    })
}

/// Builds the record of the bucket at `address`, without a repository id and without a request. A directory is refused.
pub fn read_storage(address: &str, options: &BucketArgs, name: &str) -> Result<Storage, CliError> {
    let bucket = match parse(address)? {
        StorageAddress::Bucket(bucket) => {
            bucket.with_options(options.bucket.as_deref(), &options.prefix).map_err(CliError::usage)?
        }
        StorageAddress::Directory(path) => {
            let path = path.to_string_lossy();
            return Err(CliError::invalid(format!(
                "{path} is a directory, which other machines cannot reach by themselves"
            ))
            .hint(format!(
                "The built-in storage serves it to them. For a new cluster, run {}. For an existing one, see \
                 docs/storage/built-in-storage.md.",
                command!("nuthatch setup --dir {}", path)
            )));
        }
    };
    let mut storage = bucket.into_storage(name);
    storage.virtual_host |= options.virtual_host;
    s3::region::choose(&mut storage, options.region.clone(), s3::region::of_environment());
    storage.ca_certificates = options.ca_file.as_deref().map(read_ca_certificates).transpose()?.unwrap_or_default();
    storage.set_flag(StorageFlag::PlainHttp, options.allow_http && s3::is_remote_http(&storage.endpoint));
    Ok(storage)
}

/// Builds the record of a bucket and reads its credential. Without `--region`, it asks the server for the region.
#[env::boxed]
pub async fn read_location(
    address: &str,
    options: &BucketArgs,
    name: &str,
) -> Result<(Storage, StorageCredential), CliError> {
    let mut storage = read_storage(address, options, name)?;
    let credential = read_credential(&options.credential)?;
    discover_region(&mut storage, options, &credential).await?;
    Ok((storage, credential))
}

/// The storage of `--from-storage`, which may also be a directory.
pub async fn read_source(address: &str, options: &BucketArgs) -> Result<(Storage, StorageCredential), CliError> {
    const NAME: &str = "the storage";
    match parse(address)? {
        StorageAddress::Directory(path) => {
            Ok((s3::directory_storage(&path, NAME).map_err(CliError::not_found)?, StorageCredential::new("", "")))
        }
        StorageAddress::Bucket(_) => read_location(address, options, NAME).await,
    }
}

async fn discover_region(
    storage: &mut Storage,
    options: &BucketArgs,
    credential: &StorageCredential,
) -> Result<(), CliError> {
    if options.region.is_none() {
        S3Storages::standalone()?.discover_region(storage, credential).await;
    }
    Ok(())
}

/// The credentials with which a storage is added.
pub enum StorageKeys {
    /// The cluster's own.
    Cluster(StorageCredential),
    /// An administrator's, and the cluster's own unless that is to be created.
    Administrator(StorageCredential, Option<StorageCredential>),
}

impl StorageKeys {
    /// Reads those that the options name.
    pub fn read(options: &BucketArgs, provision: &ProvisionArgs) -> Result<Self, CliError> {
        let Some(file) = &provision.admin_credentials_file else {
            return read_credential(&options.credential).map(Self::Cluster);
        };
        let administrator =
            read_credential(&CredentialArgs { credentials_file: Some(file.clone()), ..Default::default() })?;
        // The environment may well hold the administrator's key, so it is not taken for the cluster's.
        let own = options.credential.is_given().then(|| read_credential(&options.credential)).transpose()?;
        Ok(Self::Administrator(administrator, own))
    }

    /// Finds the region, creates whatever an administrator has to, and returns the cluster's credential.
    /// The caller passes the result of using it through [`CreatedKey::delete_on_failure`].
    #[env::boxed]
    pub async fn prepare(
        self,
        storage: &mut Storage,
        options: &BucketArgs,
        output: CommandOutput,
    ) -> Result<(StorageCredential, CreatedKey), CliError> {
        let (Self::Cluster(first) | Self::Administrator(first, _)) = &self;
        discover_region(storage, options, first).await?;
        match self {
            Self::Cluster(credential) => Ok((credential, CreatedKey::default())),
            Self::Administrator(administrator, cluster_credential) => {
                let report = |note: &str| output.note(note);
                let storages = S3Storages::standalone()?;
                let key = storages.provision(storage, &administrator, cluster_credential.is_none(), &report).await;
                let key = key.map_err(|error| error_at(storage, error))?;
                let credential = cluster_credential.or_else(|| key.as_ref().map(|key| key.credential.clone()));
                let credential = credential.ok_or_else(|| CliError::internal("no key was created"))?;
                Ok((credential, CreatedKey(key.map(Box::new))))
            }
        }
    }
}

/// The key that was created for a storage, if one was.
#[derive(Default)]
pub struct CreatedKey(Option<Box<NewKey>>);

impl CreatedKey {
    /// Deletes the key if the storage was not added. After an unclear failure the cluster may use the key, so it stays.
    pub async fn delete_on_failure<T>(self, added: Result<T, CliError>, output: CommandOutput) -> Result<T, CliError> {
        match (&self.0, &added) {
            (Some(key), Err(error)) if error.code != ErrorCode::Retry => output.note(&key.delete().await),
            _ => return self.keep(added, output),
        }
        added
    }

    /// Names the key after a failure, and never deletes it. It may have replaced the only key of a location in use.
    pub fn keep<T>(self, updated: Result<T, CliError>, output: CommandOutput) -> Result<T, CliError> {
        if let (Some(key), Err(_)) = (self.0, &updated) {
            output.note(&format!(
                "Warning: The cluster may have received the access key {}, so that was kept. Delete it once you have \
                 repeated this command successfully.",
                key.credential.access_key
            ));
        }
        updated
    }
}
