//! The disk or bucket from which a cluster is rebuilt. It is only read, and a disk needs no server for that.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use env::{ObjectStore, Storages as _, store::StoreError};
use node_admin::storage::copy::SUBDIRECTORY as COPY_SUBDIRECTORY;
use node_s3::{
    client::{S3Storages, StorageAddress, directory_storage},
    server::AccessFiles,
};
use node_session::{
    error::{CliError, ErrorCode},
    remote::{OpenRemote, RemoteAddress},
    storage::{
        args::CredentialArgs,
        location, read_credential,
        recovery::{BUILT_IN_BUCKET, BUILT_IN_PREFIX},
    },
    terminal::{input, output::CommandOutput},
};
use protocol::{
    format::ledger::HEADS_PREFIX,
    record::{Storage, StorageCredential},
};

use crate::cli::commands::setup::{
    SetupArgs,
    storage::{self, STORAGE_NAME, SUBDIRECTORY},
};

/// A location that holds a cluster.
pub struct RebuildSource {
    /// Its directory or URL, for messages and for a later run.
    pub address: String,
    pub storage: Storage,
    pub credential: StorageCredential,
    pub store: Arc<dyn ObjectStore>,
    /// The directory of a built-in storage, which can be served again as it is.
    pub directory: Option<PathBuf>,
    pub is_bucket: bool,
    /// The mount from which `store` reads, if the location is a remote.
    _remote: Option<OpenRemote>,
}

/// The repository's path in the directory of a built-in storage.
fn repository_path() -> PathBuf {
    ["buckets", BUILT_IN_BUCKET, BUILT_IN_PREFIX].iter().collect()
}

/// The directory on this disk in which `setup` or `storage copy add` has left a cluster.
pub fn find_cluster_directory(disk: &Path) -> Option<PathBuf> {
    let candidates = [disk.join(SUBDIRECTORY), disk.join(COPY_SUBDIRECTORY), disk.into()];
    candidates.into_iter().find(|directory| directory.join(repository_path()).join(HEADS_PREFIX).is_dir())
}

impl RebuildSource {
    /// Opens a directory, a remote or an S3 address, and fails unless it holds a cluster.
    pub async fn open(args: &SetupArgs, address: &str, output: CommandOutput) -> Result<Self, CliError> {
        let found = if RemoteAddress::has_remote_scheme(address) {
            Box::pin(Self::on_remote(&RemoteAddress::parse(address)?)).await?
        } else {
            match location::parse(address)? {
                StorageAddress::Directory(path) => Self::in_directory(&path).await?,
                StorageAddress::Bucket(_) => Box::pin(Self::find_in_bucket(args, address, output)).await?,
            }
        };
        found.ok_or_else(|| {
            CliError::not_found(format!("{address} holds no backup of a cluster. Nothing was changed")).hint(
                "Give a location from the recovery sheet. If the primary is lost, give the copy with the newest round.",
            )
        })
    }

    /// The cluster on a remote. Its mount is read-only and temporary, so it cannot become the primary.
    pub async fn on_remote(address: &RemoteAddress) -> Result<Option<Self>, CliError> {
        let remote = OpenRemote::open(address).await?;
        let Some(directory) = find_cluster_directory(&remote.directory) else { return Ok(None) };
        let found = Self::in_directory(&directory).await?;
        Ok(found.map(|found| Self {
            address: remote.address.to_string(),
            directory: None,
            _remote: Some(remote),
            ..found
        }))
    }

    /// Opens the cluster in or below a directory. Returns `None` if the repository there has no ledger backup.
    pub async fn in_directory(path: &Path) -> Result<Option<Self>, CliError> {
        let path = find_cluster_directory(path).unwrap_or_else(|| path.into());
        let mut storage = directory_storage(&path, STORAGE_NAME).map_err(CliError::not_found)?;
        let repository = PathBuf::from(&storage.bucket);
        // `directory` is set only if the repository lies in a built-in storage that still has its credential.
        let directory = repository.ancestors().nth(repository_path().components().count());
        let directory = directory.filter(|directory| {
            repository.ends_with(repository_path()) && AccessFiles::of(directory).credentials_file().exists()
        });
        // The ledger backup recognises a disk by its bucket, its prefix and its credential.
        let mut credential = StorageCredential::new("", "");
        if let Some(directory) = directory {
            let credentials_file = Some(AccessFiles::of(directory).credentials_file());
            credential = read_credential(&CredentialArgs { credentials_file, ..Default::default() })?;
            storage.bucket = BUILT_IN_BUCKET.into();
            storage.prefix = BUILT_IN_PREFIX.into();
        }
        let store = S3Storages::standalone()?.with_directories().store(&storage, &credential)?;
        let address = directory.unwrap_or(&repository).display().to_string();
        let directory = directory.map(Path::to_path_buf);
        Ok(Self { address, storage, credential, store, directory, is_bucket: false, _remote: None }
            .if_it_holds_a_cluster()
            .await?)
    }

    /// The cluster at exactly this bucket and prefix.
    pub async fn in_bucket(
        args: &SetupArgs,
        mut storage: Storage,
        credential: StorageCredential,
    ) -> Result<Option<Self>, StoreError> {
        let storages = S3Storages::standalone()?;
        if args.options.region.is_none() {
            storages.discover_region(&mut storage, &credential).await;
        }
        let store = storages.store(&storage, &credential)?;
        let address = storage.url();
        Self { address, storage, credential, store, directory: None, is_bucket: true, _remote: None }
            .if_it_holds_a_cluster()
            .await
    }

    /// An address without a prefix may also mean the prefix that `setup` adds.
    async fn find_in_bucket(args: &SetupArgs, address: &str, output: CommandOutput) -> Result<Option<Self>, CliError> {
        let storage = location::read_storage(address, &args.options, STORAGE_NAME)?;
        let credential = match read_credential(&args.options.credential) {
            Err(missing) if missing.code == ErrorCode::Usage && input::can_ask(output) => storage::ask_credential()?,
            credential => credential?,
        };
        let as_given = Self::in_bucket(args, storage.clone(), credential.clone()).await;
        if !storage.prefix.is_empty() || matches!(as_given, Ok(Some(_))) {
            return Ok(as_given?);
        }
        Ok(Self::in_bucket(args, Storage { prefix: SUBDIRECTORY.into(), ..storage }, credential).await?)
    }

    async fn if_it_holds_a_cluster(self) -> Result<Option<Self>, StoreError> {
        let has_ledger_backup = !self.store.list(HEADS_PREFIX).await?.is_empty();
        Ok(has_ledger_backup.then_some(self))
    }

    /// The mount point of the disk, if this is the directory that `storage copy add` makes.
    pub fn copy_mount_point(&self) -> Option<&Path> {
        self.directory.as_deref().filter(|directory| directory.ends_with(COPY_SUBDIRECTORY))?.parent()
    }
}
