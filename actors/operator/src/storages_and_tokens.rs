//! Adds storages and tokens to a cluster.

use env::{Env, ObjectStore, store::StoreError};
use protocol::{
    codec,
    failure::{Code, Failure},
    format::{
        ledger::{HEADS_PREFIX, LedgerBackupHead},
        marker,
    },
    ids::{ClusterId, DomainId, RepositoryId},
    limits,
    names::MARKER,
    record::{Payload, Record, Storage, StorageCredential, StorageFlag, Subject, TokenTerms},
    time::UnixMillis,
    token::{PolicyTerms, Token, Welcome},
    wire,
};

use super::{Operator, RETRY_DELAY};

/// The terms of a new token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEnrollmentToken {
    /// The display name.
    pub name: String,
    /// The number of clients that may redeem it.
    pub uses: u32,
    /// The expiry time.
    pub expires: UnixMillis,
    /// The domain that its clients join.
    pub domain: DomainId,
    /// Tags that its clients get.
    pub tags: Vec<String>,
}

/// The repository marker that is expected at a storage's location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedMarker {
    /// Nothing: a repository begins there.
    Nothing,
    /// A repository, which is used from then on.
    AnyRepository,
    /// The repository that the storage is known as, and nothing else: a disk that is not
    /// mounted must not become another repository. It may have lost its marker.
    KnownRepository,
    /// The known repository, or an empty location if its data is permanently lost.
    KnownOrNothing,
}

impl Operator {
    /// Adds or updates a storage: tests the credential, writes the marker if it may be absent, and submits the record
    /// and the encrypted credential.
    ///
    /// A new marker gets `storage.repository`. An existing marker's id is used instead, if one is expected.
    pub async fn add_storage(
        &self,
        mut storage: Storage,
        credential: &StorageCredential,
        expect: ExpectedMarker,
    ) -> Result<Storage, Failure> {
        let cluster = ClusterId::of_root(&self.trust().root);
        let recorded = storage.credential_to_record(credential);
        storage.repository = write_marker(&self.env, &cluster, &storage, credential, expect).await?;
        if expect == ExpectedMarker::AnyRepository {
            self.refuse_copy(&storage).await?;
        }
        if expect != ExpectedMarker::Nothing {
            self.carry_over_copies(&mut storage).await?;
        }
        if expect == ExpectedMarker::KnownOrNothing {
            control::damage::refill::begin(&mut storage, self.env.clock.now())?;
        }
        let id = storage.credential_id();
        let credential = self.salted_secret(codec::encode(&recorded));
        storage.credential = credential.hash(&id);
        let secret = self.encrypt_for_orchestrators(id, &credential).await?;
        self.submit_with_unique_name(vec![Payload::Storage(storage.clone()), Payload::Secret(secret)]).await?;
        Ok(storage)
    }

    /// Rejects a copy of a known storage under another name. Clients would switch to it, and the next copy would
    /// overwrite their backups.
    async fn refuse_copy(&self, storage: &Storage) -> Result<(), Failure> {
        let known = self.records(vec![Subject::Storage(storage.repository)]).await?;
        let name = known.iter().find_map(|record| match record.payload() {
            Payload::Storage(known) if known.name != storage.name && !known.has_flag(StorageFlag::Removed) => {
                Some(&known.name)
            }
            _ => None,
        });
        match name {
            None => Ok(()),
            Some(name) => Err(Failure::invalid(format!(
                "this is the storage {name:?}, or a copy of it. If it permanently replaces that storage, add it \
                 under that name; to keep it as a copy, run `nuthatch storage copy add`"
            ))),
        }
    }

    /// Creates a token. The orchestrators store its terms and enrollment secret, but never the token itself.
    pub async fn add_token(&self, new: NewEnrollmentToken, secrets: &Welcome) -> Result<Token, Failure> {
        // This comes first, because it updates the addresses that the token carries.
        let roster = self.roster().await?;
        let token = self.trust().new_token(self.env.rng.array());
        let enrollment_secret: [u8; 32] = self.env.rng.array();
        let policy_records = match self.records_from_majority(&roster, vec![Subject::Policies]).await {
            Ok(policy_records) => policy_records,
            // A token can be made where no majority answers.
            Err(_) => self.records(vec![Subject::Policies]).await?,
        };
        let index = self.authorized_records(policy_records).await?;
        let policy_floor = index.winner(&Subject::Policies).map(Record::version);
        let secrets = secrets.with_terms(&PolicyTerms { tags: new.tags.clone(), floor: policy_floor });
        let terms = TokenTerms {
            token: token.id(),
            name: new.name,
            uses: new.uses,
            expires: new.expires,
            domain: new.domain,
            tags: new.tags,
            welcome: token.encrypt_welcome(&enrollment_secret, &new.domain, &secrets),
            recovery: None,
            more: Default::default(),
        };
        self.call(wire::PutEnrollmentSecret { token: token.id(), value: enrollment_secret, expires: new.expires })
            .await?;
        self.submit(vec![Payload::Token(terms)]).await?;
        Ok(token)
    }
}

/// Backups of the ledger that are looked at where a marker is missing.
const HEADS_READ: usize = 4;
/// The number of attempts on transient storage errors.
const MARKER_ATTEMPTS: u32 = 5;

pub(super) fn unusable_storage_error(error: StoreError) -> Failure {
    let code = if matches!(error, StoreError::Unclear { .. }) { Code::Retry } else { Code::Invalid };
    Failure::new(code, format!("the storage cannot be used: {error}"))
}

/// Writes or reads a storage's marker, and returns its repository id. Retries transient errors.
pub async fn write_marker(
    env: &Env,
    cluster: &ClusterId,
    storage: &Storage,
    credential: &StorageCredential,
    expect: ExpectedMarker,
) -> Result<RepositoryId, Failure> {
    let store = env.storages.store(storage, credential).map_err(unusable_storage_error)?;
    for _ in 1..MARKER_ATTEMPTS {
        match write_marker_once(&*store, cluster, storage, expect).await {
            Err(Failure { code: Code::Retry, .. }) => env.clock.sleep(RETRY_DELAY).await,
            done => return done,
        }
    }
    write_marker_once(&*store, cluster, storage, expect).await
}

/// Fails if the marker at a known storage's location names another repository. It is called before test
/// objects are written there, and leaves every other problem to that test.
#[env::boxed]
pub async fn refuse_foreign_repository(
    env: &Env,
    storage: &Storage,
    credential: &StorageCredential,
) -> Result<(), Failure> {
    let Ok(store) = env.storages.store(storage, credential) else { return Ok(()) };
    match read_marker_once(&*store).await {
        Ok(Ok(marked_id)) if marked_id != storage.repository => Err(foreign_repository_error(storage, marked_id)),
        _ => Ok(()),
    }
}

fn foreign_repository_error(storage: &Storage, marked_id: RepositoryId) -> Failure {
    let Storage { name, repository, bucket, prefix, .. } = storage;
    Failure::invalid(format!(
        "{bucket}/{prefix} holds repository {marked_id}, and the storage {name:?} is {repository}: check that the \
         right disk is mounted, and that endpoint, bucket and prefix are right. To add that repository, give it \
         another name"
    ))
}

/// Whether a storage holds a backup of this cluster's ledger, which identifies it without a marker. The marker is the
/// oldest object, so expiry rules remove it first.
async fn has_ledger_backup(store: &dyn ObjectStore, cluster: &ClusterId) -> Result<bool, Failure> {
    for (path, _) in store.list(HEADS_PREFIX).await.map_err(unusable_storage_error)?.iter().rev().take(HEADS_READ) {
        let head = store.get(path, limits::OBJECT_BYTES_MAX).await.map_err(unusable_storage_error)?;
        if LedgerBackupHead::verify(&head, cluster).is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads the repository id from the marker. The inner error means that it is missing, damaged or unavailable.
///
/// The outer error means that it needs another version of this program.
pub(super) async fn read_marker_once(store: &dyn ObjectStore) -> Result<Result<RepositoryId, Failure>, Failure> {
    match store.get(MARKER, limits::MARKER_BYTES_MAX).await.map(|bytes| marker::decode(&bytes)) {
        Ok(Err(error)) if error.is_reader_limitation() => Err(error.into()),
        Ok(decoded) => Ok(decoded.map_err(Failure::from)),
        Err(error) => Ok(Err(unusable_storage_error(error))),
    }
}

/// Fails if a repository lies in the subdirectory that has the marker's name, which is where `setup` puts it. On some
/// servers, a marker there would hide that whole repository from listings.
pub(super) async fn refuse_nested_repository(store: &dyn ObjectStore, storage: &Storage) -> Result<(), Failure> {
    match store.head(&format!("{MARKER}/{MARKER}")).await {
        Ok(_) => Err(Failure::invalid(format!(
            "{}/{MARKER} already holds a repository: choose another bucket or prefix",
            storage.url()
        ))),
        Err(StoreError::NotFound { .. }) => Ok(()),
        Err(error) => Err(unusable_storage_error(error)),
    }
}

/// Writes the marker if it is absent and `expect` allows that, then reads it back and checks it against `expect`.
/// Returns the repository that it names.
async fn write_marker_once(
    store: &dyn ObjectStore,
    cluster: &ClusterId,
    storage: &Storage,
    expect: ExpectedMarker,
) -> Result<RepositoryId, Failure> {
    let Storage { name, repository, bucket, prefix, .. } = storage;
    let mut is_refused = false;
    match store.head(MARKER).await {
        Err(StoreError::NotFound { .. }) if expect == ExpectedMarker::AnyRepository => {
            return Err(Failure::invalid(format!(
                "{bucket}/{prefix} holds no repository: give the repository's location, or omit --adopt to create \
                 one there"
            )));
        }
        Err(StoreError::NotFound { .. })
            if expect == ExpectedMarker::KnownRepository && !has_ledger_backup(store, cluster).await? =>
        {
            return Err(Failure::invalid(format!(
                "{bucket}/{prefix} contains nothing of the storage {name:?}, not even its marker: check that its \
                 disk is mounted and that the location is right. {} If it has a copy, add --refill. Only if the \
                 data is lost everywhere, add --start-over",
                control::damage::Rescue::Copies(Vec::new())
            )));
        }
        Err(StoreError::NotFound { .. }) => {
            refuse_nested_repository(store, storage).await?;
            let written = store.put_new(MARKER, marker::encode(repository).into()).await;
            // Another process may have written a marker meanwhile, in which case that one is checked.
            is_refused = matches!(written, Err(StoreError::Exists { .. }));
            if !is_refused {
                written.map_err(unusable_storage_error)?;
            }
        }
        marked_id => drop(marked_id.map_err(unusable_storage_error)?),
    }
    let marked_id = match read_marker_once(store).await? {
        Err(failure) if is_refused => {
            return Err(Failure::retry(format!(
                "{failure}, although the storage reports that the marker already exists: try again"
            )));
        }
        Err(failure) if expect == ExpectedMarker::KnownRepository && has_ledger_backup(store, cluster).await? => {
            return Err(Failure::new(
                failure.code,
                format!(
                    "{failure}. If this persists, delete only {prefix}/{MARKER} in the bucket {bucket}, and run this \
                     command again to rewrite it"
                ),
            ));
        }
        marked_id => marked_id?,
    };
    match expect {
        _ if marked_id == *repository => Ok(marked_id),
        ExpectedMarker::AnyRepository => Ok(marked_id),
        ExpectedMarker::Nothing => Err(Failure::invalid(format!(
            "{bucket}/{prefix} already holds repository {marked_id}: choose another prefix, or add --adopt to use it"
        ))),
        ExpectedMarker::KnownRepository | ExpectedMarker::KnownOrNothing => {
            Err(foreign_repository_error(storage, marked_id))
        }
    }
}
