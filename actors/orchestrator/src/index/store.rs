//! Access to one domain's objects, keys and ledger state for index work, and the operations that publish segments.

use std::{
    collections::BTreeSet,
    ops::{Deref, Range},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use control::ledger::{DedupState, PackSources, PublishedSegment};
use env::{Env, ObjectStore, run_blocking, store::StoreError};
use protocol::{
    backoff::Backoff,
    codec::DecodeError,
    crypto::sign::Signer,
    failure::{Code, Failure},
    format::{
        index::{ChunkRow, IndexObject, PackRow},
        keys::IndexKeys,
    },
    ids::{ChunkId, ClientId, DomainId, LeaseId, PublicKey, RepositoryId, Sha256},
    limits,
    names::{MARKER, ObjectKey, ObjectName, ObjectPrefix},
    record::Trust,
    replicated::{Applied, Command, Publication, Suspect},
};

use crate::{
    consensus::{RaftLog, unexpected_result},
    context::Context,
    reads::{CachedPart, ClientReads, ReadCacheKey},
    scrubber::{OBJECT_READ_TIMEOUT, ScrubVerdict},
};

/// Tables, heads or blocks that are read at the same time.
pub const READS_IN_FLIGHT: usize = 8;
/// A failed read that took longer than this counts as hanging.
const HANG_THRESHOLD: Duration = Duration::from_secs(10);
/// The number of segments of each kind to probe. One must be readable before a denied object counts as lost.
const CONTROL_SEGMENTS: usize = 3;

/// Attempts at one request of a long operation, and the delay after the first. Each delay is twice the one before.
const ATTEMPTS_MAX: u32 = 4;
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(250);

/// A chunk's location: one row of a run. Ordered by chunk, then by pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexLocation {
    pub id: ChunkId,
    pub pack: PackRow,
    /// The offset of the encrypted chunk in the pack.
    pub offset: u32,
    /// Its encrypted length.
    pub len: u32,
}

/// A repository and domain that is worked on.
pub struct DomainStore {
    pub env: Env,
    pub repository: RepositoryId,
    pub domain: DomainId,
    pub index_keys: IndexKeys,
    pub objects: Arc<dyn ObjectStore>,
    context: Context,
}

/// A `DomainStore` with a claim to publish.
pub struct IndexPublisher {
    pub store: DomainStore,
    pub claim: LeaseId,
    pub signer: Signer,
}

impl Deref for IndexPublisher {
    type Target = DomainStore;
    fn deref(&self) -> &DomainStore {
        &self.store
    }
}

/// An object that was read whole.
pub enum ObjectRead {
    /// Its bytes match the hash in its name.
    Sound(Bytes),
    /// It is missing, or damaged.
    Bad { suspect: Suspect, reason: String },
}

impl DomainStore {
    pub fn open(context: &Context, repository: RepositoryId, domain: DomainId) -> Result<Self, Failure> {
        Ok(Self {
            env: context.env.clone(),
            repository,
            domain,
            index_keys: context.secrets.index_keys(&domain)?,
            objects: context.secrets.primary_store(&repository)?,
            context: context.clone(),
        })
    }

    fn log(&self) -> &RaftLog {
        &self.context.log
    }

    /// Runs CPU-bound work on a thread.
    pub async fn run_blocking<T, F>(&self, work: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        run_blocking(&*self.env.blocking, work).await
    }

    /// Reads the ledger's state of this domain. None if it has stored nothing here.
    pub fn with_reuse<T>(&self, read: impl FnOnce(&DedupState) -> T) -> Option<T> {
        self.log().ledger().read().dedup_state(&self.repository, &self.domain).map(read)
    }

    /// Whether the members trust each other. Without the domain's record, they do not.
    pub fn trust(&self) -> Trust {
        self.context.records.set().read().domain(&self.domain).map_or(Trust::Untrusting, |domain| domain.trust)
    }

    /// The names and lengths of the domain's objects in the directory `pack` or `index`.
    #[env::boxed]
    pub async fn list(&self, directory: &str) -> Result<Vec<(ObjectName, u64)>, Failure> {
        let path = format!("domain/{}/{directory}", self.domain);
        let list = || async { self.objects.list(&path).await.map_err(|error| retryable_failure(&error)) };
        let listed = with_retries(&self.env, list).await?;
        Ok(listed.into_iter().filter_map(|(path, len)| Some((path.parse::<ObjectKey>().ok()?.name, len))).collect())
    }

    /// The error for a published segment that could not be read. If it is damaged, it is suspect from now on.
    #[env::boxed]
    pub async fn unreadable_segment_failure(&self, name: ObjectName) -> Failure {
        let judged = async {
            let suspects: Vec<Suspect> =
                self.confirm_damage(self.segment_key(name)).await?.into_iter().map(|(suspect, _)| suspect).collect();
            self.mark_suspect(&suspects).await
        };
        judged.await.err().unwrap_or_else(|| Failure::retry(format!("{} cannot be read", self.segment_key(name))))
    }

    /// The keys that may have signed a client's commits and own segments.
    pub fn commit_keys(&self, client: &ClientId) -> Vec<PublicKey> {
        self.log().ledger().read().commit_keys(client)
    }

    /// The number of packs that one prune batch can hold.
    pub fn prune_batch_max(&self) -> usize {
        self.log().ledger().read().prune_batch_max()
    }

    /// The leases whose packs one of a client's own segments may name.
    pub fn pack_sources(&self, client: &ClientId, segment: &ObjectName) -> PackSources {
        self.log().ledger().read().pack_sources(client, &self.repository, segment.lease)
    }

    /// The original client of a clone. All its clones share one limit of suspect objects.
    pub fn original_client(&self, client: &ClientId) -> ClientId {
        self.log().ledger().read().original_client(client)
    }

    /// The suspect objects, with reasons.
    pub fn suspects(&self) -> Vec<Suspect> {
        let ledger = self.log().ledger().read();
        let reuse = ledger.dedup_state(&self.repository, &self.domain);
        reuse.map(|reuse| reuse.suspects().copied().collect()).unwrap_or_default()
    }

    /// The suspect epoch, which rises when objects become suspect.
    pub fn suspect_epoch(&self) -> u64 {
        self.log().ledger().read().dedup_state(&self.repository, &self.domain).map_or(0, |reuse| reuse.suspect_epoch())
    }

    /// The keys of the suspect objects.
    pub fn suspect_keys(&self) -> BTreeSet<ObjectKey> {
        self.suspects().into_iter().map(|suspect| suspect.key).collect()
    }

    /// Whether everything that members of the domain have stored is published.
    pub fn is_fully_published(&self) -> bool {
        self.log()
            .ledger()
            .read()
            .dedup_state(&self.repository, &self.domain)
            .is_some_and(DedupState::is_fully_published)
    }

    /// Whether an object is suspect for a reason other than being missing.
    pub fn is_damaged(&self, key: &ObjectKey) -> bool {
        let ledger = self.log().ledger().read();
        ledger.dedup_state(&self.repository, &self.domain).is_some_and(|reuse| reuse.is_corrupt(key))
    }

    /// The epoch in which an object became suspect.
    pub fn suspect_since(&self, key: &ObjectKey) -> Option<u64> {
        self.log().ledger().read().dedup_state(&self.repository, &self.domain)?.epoch_of_suspect(key)
    }

    /// A client's own segments that wait to be published.
    pub fn own_segments(&self, client: &ClientId) -> Vec<ObjectName> {
        let ledger = self.log().ledger().read();
        let reuse = ledger.dedup_state(&self.repository, &self.domain);
        reuse.map(|reuse| reuse.unpublished_of(client).copied().collect()).unwrap_or_default()
    }

    /// The segments that a client may rely on: published ones and its own, but not others' unvalidated ones.
    pub fn usable_segments(&self, client: &ClientId) -> Vec<ObjectName> {
        let published = self.published_segments(|_| true).into_iter().map(|(name, _)| name);
        published.chain(self.own_segments(client)).collect()
    }

    /// The published segments whose scope `wanted` accepts. A scope is the only client that may use a segment, or
    /// `None` for all members.
    pub fn published_segments(
        &self,
        wanted: impl Fn(&Option<ClientId>) -> bool,
    ) -> Vec<(ObjectName, PublishedSegment)> {
        let ledger = self.log().ledger().read();
        let reuse = ledger.dedup_state(&self.repository, &self.domain);
        let published = reuse.into_iter().flat_map(|reuse| reuse.published());
        published.filter(|(_, segment)| wanted(&segment.scope)).map(|(name, segment)| (*name, *segment)).collect()
    }

    pub fn pack_key(&self, name: ObjectName) -> ObjectKey {
        ObjectPrefix::Pack(self.domain).object(name)
    }

    pub fn segment_key(&self, name: ObjectName) -> ObjectKey {
        ObjectPrefix::Index(self.domain).object(name)
    }

    /// Reads a whole object, and verifies it against the hash in its name.
    #[env::boxed]
    pub async fn read_verified(&self, key: ObjectKey) -> Result<ObjectRead, Failure> {
        let path = key.to_string();
        let read = tokio::time::timeout(OBJECT_READ_TIMEOUT, self.objects.get(&path, limits::OBJECT_BYTES_MAX)).await;
        let bytes = match read.map_err(|_| Failure::retry(format!("the storage timed out reading {key}")))? {
            Ok(bytes) => {
                self.context.scrubber.record_read(&key);
                bytes
            }
            Err(StoreError::NotFound { .. }) => {
                let suspect = Suspect { key, is_missing: true };
                return Ok(ObjectRead::Bad { suspect, reason: "it is not in the storage".into() });
            }
            // Report a permanently unreadable object as bad.
            Err(error) => {
                let Some((suspect, reason)) = self.confirm_damage(key).await? else {
                    return Err(retryable_failure(&error));
                };
                return Ok(ObjectRead::Bad { suspect, reason });
            }
        };
        let hashed = bytes.clone();
        let hash = self.run_blocking(move || Sha256::of(&hashed)).await;
        if hash == key.name.hash {
            Ok(ObjectRead::Sound(bytes))
        } else {
            Ok(ObjectRead::Bad {
                suspect: Suspect { key, is_missing: false },
                reason: "its content does not match the hash in its name".into(),
            })
        }
    }

    /// The name under which a part of an object may be cached. None if the object is suspect.
    pub fn cache_key(&self, object: ObjectKey, part: CachedPart) -> Option<ReadCacheKey> {
        ReadCacheKey::of(&self.log().ledger().read(), (self.repository, self.domain), object, part)
    }

    /// Reads a range through the spool of `reads`. The bytes are not verified, and `None` does not imply damage.
    pub async fn read_spooled(&self, reads: &ClientReads, key: ObjectKey, range: Range<u64>) -> Option<Bytes> {
        reads.spooled(self.cache_key(key, CachedPart::Bytes), range, |range| self.peek_range(key, range)).await
    }

    /// Reads a range without side effects. Any failure gives `None`, which therefore does not imply damage.
    pub async fn peek_range(&self, key: ObjectKey, range: Range<u64>) -> Option<Bytes> {
        self.objects.get_range(&key.to_string(), range).await.ok()
    }

    /// Reads a range. Returns None if the object is missing or unreadable; an unreadable one becomes suspect.
    #[env::boxed]
    pub async fn read_range_or_scrub(&self, key: ObjectKey, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        // A readable range does not prove the object intact, so the scrubber's record of failures is not cleared.
        let path = key.to_string();
        let began = self.env.clock.monotonic();
        match self.objects.get_range(&path, range.clone()).await {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(StoreError::NotFound { .. }) => return Ok(None),
            Err(_) => {}
        }
        let has_hung = self.env.clock.monotonic().saturating_sub(began) > HANG_THRESHOLD;
        let is_sound = if self.is_damaged(&key) {
            false
        } else if let Some((suspect, reason)) = self.confirm_damage(key).await? {
            tracing::warn!(%key, reason, "an object is suspect");
            self.mark_suspect(&[suspect]).await?;
            false
        } else {
            true
        };
        // Retry: the error may have been transient, or the damage may lie outside this range.
        if is_sound || !has_hung {
            match self.objects.get_range(&path, range).await {
                Ok(bytes) => return Ok(Some(bytes)),
                Err(error) if is_sound => return Err(retryable_failure(&error)),
                Err(_) => {}
            }
        }
        // The range counts as unreadable only if the storage otherwise responds.
        self.objects.head(MARKER).await.map(|_| None).map_err(|error| retryable_failure(&error))
    }

    /// Scrubs an object that is reported as bad.
    #[env::boxed]
    pub async fn scrub(&self, key: ObjectKey) -> ScrubVerdict {
        let mut controls = self.control_segments();
        controls.retain(|other| *other != key);
        self.context.scrubber.scrub(&self.env, &*self.objects, &key, &self.index_keys, &controls).await
    }

    /// The newest segments of each kind, as controls: if all are unreadable too, the fault may be the storage's.
    fn control_segments(&self) -> Vec<ObjectKey> {
        let mut published = self.published_segments(|_| true);
        published.sort_by_key(|(_, segment)| std::cmp::Reverse(segment.run));
        let published = published.into_iter().take(CONTROL_SEGMENTS).map(|(name, _)| name);
        let ledger = self.log().ledger().read();
        let snapshots = ledger.newest_in_domain(&self.repository, &self.domain, CONTROL_SEGMENTS);
        let own = snapshots.into_iter().filter_map(|snapshot| snapshot.commit.segments.last().copied());
        published.chain(own).map(|name| self.segment_key(name)).collect()
    }

    /// Scrubs an object, and returns the finding if it is bad.
    pub async fn confirm_damage(&self, key: ObjectKey) -> Result<Option<(Suspect, String)>, Failure> {
        match self.scrub(key).await {
            ScrubVerdict::Sound => Ok(None),
            ScrubVerdict::Bad { suspect, reason } => Ok(Some((suspect, reason))),
            ScrubVerdict::Inconclusive { reason, .. } => Err(Failure::retry(reason)),
        }
    }

    /// Marks objects as suspect.
    #[env::boxed]
    pub async fn mark_suspect(&self, objects: &[Suspect]) -> Result<(), Failure> {
        for batch in objects.chunks(limits::SUSPECTS_AT_ONCE) {
            let command =
                Command::MarkSuspect { repository: self.repository, domain: self.domain, objects: batch.to_vec() };
            match self.log().propose(command).await? {
                Applied::SuspectMarked(_) => {}
                other => return Err(unexpected_result(&other)),
            }
        }
        Ok(())
    }

    /// Removes objects from the suspect set, so that backups can reuse them.
    pub async fn clear_suspect(&self, objects: &[ObjectKey]) -> Result<(), Failure> {
        for batch in objects.chunks(limits::SUSPECTS_AT_ONCE) {
            let command =
                Command::ClearSuspect { repository: self.repository, domain: self.domain, objects: batch.to_vec() };
            match self.log().propose(command).await? {
                Applied::SuspectCleared => {}
                other => return Err(unexpected_result(&other)),
            }
        }
        Ok(())
    }
}

impl IndexPublisher {
    /// Publishes under this node's claim, and takes a new one if it has none.
    pub async fn open(context: &Context, repository: RepositoryId, domain: DomainId) -> Result<Self, Failure> {
        let store = DomainStore::open(context, repository, domain)?;
        match store.with_reuse(DedupState::publisher_claim).flatten() {
            Some((claim, node)) if node == context.me => Ok(Self { store, claim, signer: context.identity.signer() }),
            _ => Self::with_new_claim(context, repository, domain).await,
        }
    }

    /// Publishes under a claim that no object has in its name yet.
    pub async fn with_new_claim(
        context: &Context,
        repository: RepositoryId,
        domain: DomainId,
    ) -> Result<Self, Failure> {
        let store = DomainStore::open(context, repository, domain)?;
        match context.log.propose(Command::ClaimPublisher { node: context.me, repository, domain }).await? {
            Applied::Claimed(claim) => Ok(Self { store, claim, signer: context.identity.signer() }),
            other => Err(unexpected_result(&other)),
        }
    }

    /// An empty publication.
    pub fn new_publication(&self, scope: Option<ClientId>) -> Publication {
        Publication {
            claim: self.claim,
            repository: self.repository,
            domain: self.domain,
            scope,
            segments: Vec::new(),
            covers_own: Vec::new(),
            covers: Vec::new(),
            repairs: Vec::new(),
        }
    }

    pub async fn publish(&self, publication: Publication) -> Result<(), Failure> {
        match self.log().propose(Command::PublishSegments { publication }).await? {
            Applied::Published => Ok(()),
            other => Err(unexpected_result(&other)),
        }
    }
}

/// Converts a storage error into a retryable failure.
pub fn retryable_failure(error: &StoreError) -> Failure {
    Failure::retry(error.to_string())
}

/// Repeats a request that gets no clear answer. Work of a million requests would otherwise never end.
pub async fn with_retries<T, A>(env: &Env, request: impl Fn() -> A) -> Result<T, Failure>
where
    A: Future<Output = Result<T, Failure>>,
{
    for attempt in 0..ATTEMPTS_MAX - 1 {
        match request().await {
            Err(failure) if failure.code == Code::Retry => {}
            done => return done,
        }
        env.clock.sleep(Backoff::uncapped(FIRST_RETRY_DELAY).delay(attempt)).await;
    }
    request().await
}

/// A segment that was read whole.
pub struct WholeSegment {
    pub segment: IndexObject,
    bytes: Bytes,
    packs: Vec<PackRow>,
}

impl WholeSegment {
    /// Opens head and pack table.
    pub fn open(bytes: Bytes, index: &IndexKeys) -> Result<Self, DecodeError> {
        let mut whole = Self { segment: IndexObject::open(&bytes, index)?, bytes, packs: Vec::new() };
        for number in 0..whole.segment.block_count::<PackRow>() {
            whole.packs.extend(whole.segment.block::<PackRow>(&whole.bytes, number)?);
        }
        Ok(whole)
    }

    /// The number of blocks in the chunk table.
    pub fn block_count(&self) -> usize {
        self.segment.block_count::<ChunkRow>()
    }

    /// The chunks in all blocks.
    pub fn all_locations(&self) -> Result<Vec<IndexLocation>, DecodeError> {
        let mut rows = Vec::new();
        for block in 0..self.block_count() {
            rows.extend(self.block_locations(block)?);
        }
        Ok(rows)
    }

    /// The chunks in a block.
    pub fn block_locations(&self, number: usize) -> Result<Vec<IndexLocation>, DecodeError> {
        let location = |ChunkRow { id, pack, offset, len }| {
            let pack = self.packs.get(pack as usize).ok_or_else(|| DecodeError::Malformed {
                what: "index segment",
                reason: "it names a pack that is not in its table".into(),
            })?;
            Ok(IndexLocation { id, pack: *pack, offset, len })
        };
        self.segment.block(&self.bytes, number)?.into_iter().map(location).collect()
    }
}
