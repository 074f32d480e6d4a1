//! The client for S3-compatible object storage.
//!
//! Invariant: a `TicketedStore` holds no credential and sends nothing but what a ticket
//! signed; only an `ObjectStore` holds one, and no error text ever contains it.
//!
//! `location` says where a repository is, and `transport` reaches its server. `tickets` and `stores` read and write
//! objects. `probe`, `provision`, `locks` and `versioning` test, create and protect a bucket. `roles` renews
//! temporary credentials.

pub(crate) mod built_in;
mod location;
mod locks;
mod probe;
mod provision;
mod roles;
mod stores;
#[cfg(test)]
mod tests;
mod tickets;
mod transport;
mod versioning;

use std::{fmt, sync::Arc};

use ::env::{
    Blocking, Clock, ObjectStore, Storages, TicketedStore,
    store::{RenewalFailure, StoreError},
};
use protocol::{
    record::{Storage, StorageCredential, StorageFlag},
    time::UnixMillis,
};

pub(crate) use self::versioning::deletion::PROBE_DIRECTORY;
pub use self::{
    built_in::LARGE_UPLOAD_BYTES,
    location::{
        PLAIN_HTTP_RISK,
        address::{BucketAddress, StorageAddress},
        ca::parse_certificates,
        is_bucket_name, is_remote_http, region,
    },
    probe::{ProbeResult, ProbeVerdict, UNSIGNED_HEADERS_CHECK},
    provision::{
        NewKey, ReportNote,
        policy::{bucket_policy, user_policy},
    },
    roles::{BucketRoleSettings, configure_roles},
    stores::directory_store::directory_storage,
    versioning::undelete::{UndeleteError, UndeleteStats},
};
use self::{
    location::BucketLocation,
    stores::{
        directory_store::{self, DirectoryStore},
        object_store::S3ObjectStore,
        signers::SignerSource,
    },
    tickets::{
        roaming,
        ticketed_store::S3TicketedStore,
        upload_form::{self, UploadForm},
    },
    transport::{
        connection::{self, StorageConnection},
        response::xml_element,
    },
    versioning::undelete,
};
#[cfg(fuzzing)]
pub use self::{stores::listing::parse_page as listing_page, transport::response::failure_in};

/// Connects to storages over HTTP.
pub struct S3Storages {
    clock: Arc<dyn Clock>,
    blocking: Arc<dyn Blocking>,
    /// Whether a `file://` endpoint is read from this machine. No record of a cluster can switch that on.
    reads_directories: bool,
}

impl fmt::Debug for S3Storages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("S3Storages")
    }
}

impl S3Storages {
    /// `clock` times transfers out; `blocking` hashes what a store writes itself.
    pub fn new(clock: Arc<dyn Clock>, blocking: Arc<dyn Blocking>) -> Self {
        Self { clock, blocking, reads_directories: false }
    }

    /// Also allows `file://` endpoints, which `directory_storage` makes for a repository in a directory.
    pub fn with_directories(self) -> Self {
        Self { reads_directories: true, ..self }
    }

    /// Creates the storages with the system clock and a new thread pool, for a command that has no `Env`.
    pub fn standalone() -> Result<Self, StoreError> {
        let pool = node_host::ThreadPool::new()
            .or_else(|error| location::invalid(format!("cannot start threads: {error}")))?;
        Ok(Self::new(Arc::new(node_host::SystemClock::new()), Arc::new(pool)))
    }

    /// Corrects a storage's region, and at AWS its endpoint, if the server names another. Any failure changes nothing.
    #[env::boxed]
    pub async fn discover_region(&self, storage: &mut Storage, credential: &StorageCredential) {
        let Ok(store) = self.s3_store(storage, credential) else { return };
        if let Some(region) = Box::pin(region::ask_server(&store)).await {
            region::apply(storage, region);
        }
    }

    /// Creates a storage's bucket if it is missing, and with `with_key` a credential that is limited to the repository.
    /// Returns when the storage serves both reliably.
    pub async fn provision(
        &self,
        storage: &Storage,
        administrator: &StorageCredential,
        with_key: bool,
        report: ReportNote<'_>,
    ) -> Result<Option<NewKey>, StoreError> {
        Box::pin(provision::run(self, storage, administrator, with_key, report)).await
    }

    /// Whether a bucket is versioned. None if the storage does not say.
    #[env::boxed]
    pub async fn keeps_versions(&self, storage: &Storage, credential: &StorageCredential) -> Option<bool> {
        let store = self.s3_store(storage, credential).ok()?.with_retries();
        let (status, _, document) = probe::bucket::read_bucket_setting(&store, "versioning").await.ok()?;
        (status == 200).then(|| xml_element(&document, "Status").as_deref() == Some("Enabled"))
    }

    /// Whether a bucket has no versioning, at a server where `provision` could create a protected bucket and its key.
    #[env::boxed]
    pub async fn can_provision_safer(&self, storage: &Storage, credential: &StorageCredential) -> bool {
        let mut storage = storage.clone();
        self.discover_region(&mut storage, credential).await;
        let Ok(store) = self.s3_store(&storage, credential) else { return false };
        self.keeps_versions(&storage, credential).await == Some(false)
            && provision::can_create_keys(store, &storage).await
    }

    /// Finds out which upload headers a storage needs, probes it with those, and notes the results in its record.
    pub async fn adapt(
        &self,
        storage: &mut Storage,
        credential: &StorageCredential,
        random: [u8; 16],
    ) -> Result<Vec<ProbeResult>, StoreError> {
        Box::pin(upload_form::detect(self, storage, credential)).await?.write_to(storage);
        let findings = self.probe(storage, credential, random).await?;
        let obeys_unsigned_copy = |finding: &ProbeResult| {
            finding.verdict == ProbeVerdict::Bad && finding.observation.contains(probe::writes::COPY_SOURCE_HEADER)
        };
        storage.set_flag(StorageFlag::CopiesUnsigned, findings.iter().any(obeys_unsigned_copy));
        Ok(findings)
    }

    /// Whether uploads with a storage's recorded headers are refused, although other headers work.
    #[env::boxed]
    pub async fn needs_other_headers(&self, storage: &Storage, credential: &StorageCredential) -> bool {
        Box::pin(upload_form::detect(self, storage, credential)).await.is_ok_and(|form| form != UploadForm::of(storage))
    }

    /// Tests which guarantees a storage enforces with this credential. `random` makes the names of the temporary
    /// objects unique. An error means that the storage is unusable.
    pub async fn probe(
        &self,
        storage: &Storage,
        credential: &StorageCredential,
        random: [u8; 16],
    ) -> Result<Vec<ProbeResult>, StoreError> {
        let store = self.s3_store(storage, credential)?.with_retries();
        Box::pin(probe::StorageProbe::new(&store, &*self.clock, random).run()).await
    }

    /// Removes the delete markers of the repository's objects that were made at or after `since`, and brings back the
    /// objects that were overwritten since then.
    /// With `dry_run` it only counts them. An interrupted call can be repeated.
    #[env::boxed]
    pub async fn undelete(
        &self,
        storage: &Storage,
        credential: &StorageCredential,
        since: UnixMillis,
        dry_run: bool,
    ) -> Result<UndeleteStats, UndeleteError> {
        undelete::undelete(&self.s3_store(storage, credential)?.with_retries(), since, dry_run).await
    }

    fn s3_store(&self, storage: &Storage, credential: &StorageCredential) -> Result<S3ObjectStore, StoreError> {
        let location = Arc::new(BucketLocation::of(storage)?);
        let signer_source = if credential.is_role() {
            SignerSource::of_role(roles::role_for(storage)?)
        } else {
            SignerSource::fixed(&location, credential)?
        };
        S3ObjectStore::new(location, signer_source, self.clock.clone(), self.blocking.clone())
    }
}

impl Storages for S3Storages {
    fn ticketed(&self, storage: &Storage) -> Result<Arc<dyn TicketedStore>, StoreError> {
        let location = Arc::new(BucketLocation::of(storage)?);
        let mut connection = StorageConnection::new(location, self.clock.clone(), connection::CLIENT_POOL_MAX)?;
        connection.is_roaming = true;
        let store = S3TicketedStore(Arc::new(connection));
        match storage.public_address() {
            // Only a certificate shows that both addresses lead to the same server.
            Some(public) if store.0.location.uses_tls => {
                Ok(Arc::new(roaming::RoamingStore::new(store, public, self.clock.clone())))
            }
            _ => Ok(Arc::new(store)),
        }
    }

    fn store(&self, storage: &Storage, credential: &StorageCredential) -> Result<Arc<dyn ObjectStore>, StoreError> {
        match storage.endpoint.strip_prefix(directory_store::SCHEME) {
            Some(path) if self.reads_directories => Ok(Arc::new(DirectoryStore::open(path, self.blocking.clone())?)),
            _ => Ok(Arc::new(self.s3_store(storage, credential)?)),
        }
    }

    fn renewal_failure(&self, storage: &Storage) -> Option<RenewalFailure> {
        match roles::role_for(storage) {
            Ok(role) => role.lasting_failure(),
            Err(error) => Some(RenewalFailure { cause: error.to_string(), has_credential: false, usable_until: None }),
        }
    }
}
