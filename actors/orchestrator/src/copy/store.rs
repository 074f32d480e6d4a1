//! Requests to one location, with retries, the bandwidth limit, and errors that name the location.
//!
//! Invariant: bytes count as intact only if they match the hash in their name, and as corrupt only if they fail twice.
//! A failed request says nothing about an object until the scrubber has judged it.

use std::{ops::Range, sync::Arc, time::Duration};

use actors_net::{shared::SingleWriter, throttle::FixedRate};
use bytes::Bytes;
use control::{
    advice::Cure,
    copies::{CopiedObject, LocationListing, ObjectDirectory, OldCommitDigests},
};
use env::{
    ObjectStore as _, TicketedStore, run_blocking,
    store::{StoreError, Throttle},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::{Code, Failure},
    ids::{DomainId, Sha256},
    limits,
    names::ObjectName,
    record::{Location, Slot, Storage},
};

use super::backups;
use crate::{
    context::Context,
    index::store::{DomainStore, with_retries},
    marker_check::{MarkerReading, VerifiedStore},
    scrubber::ObjectScrubber,
};

/// The directory of all commits.
pub const COMMITS_DIRECTORY: &str = "client";
/// The directory of all packs, segments and records.
pub const DATA_DIRECTORY: &str = "domain";
/// Uploads rely on a reading of the marker that is at most this old. `LocationTask::transfer` confirms them afterwards.
const MARKER_AGE_MAX: Duration = Duration::from_secs(1);
/// The time for which the objects in flight may fill a limited line. More would only bring each closer to its timeout.
const THROTTLED_SECS: u64 = 4;

/// The result of reading a whole object.
pub enum ObjectContent {
    Intact(Bytes),
    Missing,
    /// Its bytes are wrong.
    Corrupt,
    /// The location works, but cannot read this object.
    Unreadable,
}

/// A listing from which some objects were left out.
#[derive(Default)]
pub struct FilteredListing {
    pub objects: LocationListing,
    pub omitted: OldCommitDigests,
}

impl FilteredListing {
    /// The length of all objects, including the omitted ones.
    pub fn bytes(&self) -> u64 {
        self.objects.total_bytes().saturating_add(self.omitted.bytes())
    }
}

/// Access to one location.
pub struct LocationStore {
    pub location: Location,
    pub is_primary: bool,
    pub objects: Arc<VerifiedStore>,
    /// For a primary, the advice on filling it from its copies.
    refill_advice: Option<String>,
    /// The bandwidth limit, and the connection whose uploads obey it.
    throttled: Option<(Arc<dyn Throttle>, Arc<dyn TicketedStore>)>,
    /// For a copy it has a scrubber of its own, so that the copy's failures never count against the primary.
    context: Context,
}

impl LocationStore {
    /// Opens a location of a storage.
    pub fn open(context: &Context, storage: &Storage, slot: Slot) -> Result<Self, Failure> {
        let location = storage.location(slot).ok_or_else(|| Failure::fenced("the location was removed"))?;
        let objects = context.secrets.location_store(&storage.repository, Some(slot))?;
        let mut throttled = None;
        if let Some(rate) = location.settings.bandwidth {
            let throttle: Arc<dyn Throttle> = Arc::new(FixedRate::new(context.env.clock.clone(), rate));
            let uploads = context.env.storages.ticketed(&location.storage);
            throttled = Some((throttle, uploads.map_err(|error| Failure::invalid(error.to_string()))?));
        }
        let is_primary = slot == storage.primary().slot;
        let scrubber = if is_primary { context.scrubber.clone() } else { ObjectScrubber::default() };
        let refill = (is_primary && !storage.copies().is_empty()).then(|| control::advice::refill_advice(storage));
        Ok(Self {
            location,
            is_primary,
            objects,
            refill_advice: refill,
            throttled,
            context: Context { scrubber, ..context.clone() },
        })
    }

    pub fn name(&self) -> &str {
        &self.location.storage.name
    }

    /// The bytes that may be on their way to or from this location.
    pub fn bytes_in_flight(&self) -> u64 {
        let limited = self.location.settings.bandwidth.map(|rate| rate.saturating_mul(THROTTLED_SECS));
        limited.unwrap_or(u64::MAX).clamp(1, limits::COPY_BYTES_IN_FLIGHT)
    }

    /// Waits until the bandwidth limit allows a download of this length.
    pub async fn await_bandwidth(&self, len: u64) {
        if let Some((throttle, _)) = &self.throttled {
            throttle.admit(len.min(limits::OBJECT_BYTES_MAX as u64) as usize).await;
        }
    }

    fn named_failure(&self, error: &StoreError) -> Failure {
        let name = self.name();
        match error {
            StoreError::Unclear { .. } => Failure::retry(format!("{name}: {error}")),
            StoreError::Full { .. } if !self.is_primary => Failure::invalid(control::copies::full::message(name)),
            _ => Failure::invalid(format!("{name}: {error}")),
        }
    }

    /// Repeats a request that gets no clear answer.
    async fn request_with_retries<T, A>(&self, request: impl Fn() -> A) -> Result<T, Failure>
    where
        A: Future<Output = Result<T, StoreError>>,
    {
        with_retries(&self.context.env, || async { request().await.map_err(|error| self.named_failure(&error)) }).await
    }

    /// Fails unless the location holds the repository.
    pub async fn check_marker(&self) -> Result<(), Failure> {
        let marker = match self.request_with_retries(|| self.objects.refresh_marker()).await {
            // A built-in storage on a new disk has a new CA and credential, so its marker cannot even be asked for.
            Err(failure) if failure.code == Code::Invalid => return Err(self.with_refill_advice(failure)),
            answer => answer?,
        };
        let problem = match marker {
            MarkerReading::Ours => return Ok(()),
            MarkerReading::Missing => "does not hold the repository's marker",
            MarkerReading::Foreign(_) => "holds another repository",
        };
        let advice = format!(
            "check that the right disk is mounted, and that the bucket has not been emptied. If it has, \
             `nuthatch storage undelete` may bring its objects back: see {}",
            Cure::Status
        );
        let failure = Failure::new(Code::Unavailable, format!("{} {problem}: {advice}", self.name()));
        Err(if marker == MarkerReading::Missing { self.with_refill_advice(failure) } else { failure })
    }

    fn with_refill_advice(&self, failure: Failure) -> Failure {
        let Some(refill) = &self.refill_advice else { return failure };
        Failure::new(failure.code, format!("{}. {refill}", failure.message.trim_end_matches('.')))
    }

    /// Fails if a rebuilt cluster has taken over the location. Returns the heads of its ledger backups.
    pub async fn check_not_taken_over(&self) -> Result<Vec<ObjectName>, Failure> {
        let heads =
            with_retries(&self.context.env, || backups::check_not_taken_over(&self.context, &self.objects)).await;
        heads.map_err(|failure| Failure::new(failure.code, format!("{}: {}", self.name(), failure.message)))
    }

    /// Lists these directories concurrently, between two readings of the marker.
    pub async fn list(&self, directories: &[String]) -> Result<LocationListing, Failure> {
        Ok(self.list_except(directories, |_| false).await?.objects)
    }

    /// Lists these directories concurrently. Objects for which `is_omitted` is true enter only a digest.
    pub async fn list_except(
        &self,
        directories: &[String],
        is_omitted: impl Fn(CopiedObject) -> bool + Sync,
    ) -> Result<FilteredListing, Failure> {
        self.request_with_retries(|| async {
            let listed = SingleWriter::new(FilteredListing::default());
            self.try_list(directories, &is_omitted, &listed).await?;
            Ok(listed.write(std::mem::take))
        })
        .await
    }

    async fn try_list(
        &self,
        directories: &[String],
        is_omitted: &(impl Fn(CopiedObject) -> bool + Sync),
        listed: &SingleWriter<FilteredListing>,
    ) -> Result<(), StoreError> {
        let list = |directory: String| async move {
            let mut insert = |path: &str, len: u64| {
                let Some(object) = CopiedObject::parse(path) else { return };
                if is_omitted(object) {
                    listed.write(|listed| listed.omitted.add(object, len));
                } else {
                    listed.write(|listed| listed.objects.insert(object, len));
                }
            };
            self.objects.unchecked().list_each(&directory, &mut insert).await
        };
        self.objects.check_marker(MARKER_AGE_MAX).await?;
        let lists = stream::iter(directories.to_vec()).map(list).buffer_unordered(limits::COPY_OBJECTS_IN_FLIGHT);
        lists.try_collect::<()>().await?;
        self.objects.check_marker(Duration::ZERO).await?;
        Ok(())
    }

    /// Lists every object. The commits come first, so the listing has all data that was stored before any of them.
    pub async fn list_all(&self, is_omitted: impl Fn(CopiedObject) -> bool + Sync) -> Result<FilteredListing, Failure> {
        self.request_with_retries(|| async {
            let listed = SingleWriter::new(FilteredListing::default());
            self.try_list(&[COMMITS_DIRECTORY.into()], &is_omitted, &listed).await?;
            self.try_list(&[DATA_DIRECTORY.into()], &is_omitted, &listed).await?;
            Ok(listed.write(std::mem::take))
        })
        .await
    }

    /// Lists every object of a location to which no client writes, so that the order does not matter.
    pub async fn list_all_unordered(
        &self,
        is_omitted: impl Fn(CopiedObject) -> bool + Sync,
    ) -> Result<FilteredListing, Failure> {
        self.list_except(&[COMMITS_DIRECTORY.into(), DATA_DIRECTORY.into()], is_omitted).await
    }

    /// The length of an object, if it exists.
    pub async fn object_len(&self, object: CopiedObject) -> Result<Option<u64>, Failure> {
        let path = object.to_string();
        self.request_with_retries(|| async { none_if_missing(self.objects.head(&path).await) }).await
    }

    /// Reads and verifies a whole object.
    #[env::boxed]
    pub async fn read(&self, object: CopiedObject) -> Result<ObjectContent, Failure> {
        match self.read_once(object).await? {
            // The transfer may have damaged it.
            ObjectContent::Corrupt => self.read_once(object).await,
            content => Ok(content),
        }
    }

    async fn read_once(&self, object: CopiedObject) -> Result<ObjectContent, Failure> {
        let path = object.to_string();
        let get = || async {
            match self.objects.get(&path, limits::OBJECT_BYTES_MAX).await {
                // No intact object is so long, and empty bytes count as corrupt below.
                Err(StoreError::TooLong { .. }) => Ok(Some(Bytes::new())),
                read => none_if_missing(read),
            }
        };
        let bytes = match self.request_with_retries(get).await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Ok(ObjectContent::Missing),
            Err(failure) => {
                return Box::pin(self.require_damage(object, failure)).await.map(|()| ObjectContent::Unreadable);
            }
        };
        if let Some(key) = object.key() {
            self.context.scrubber.record_read(&key);
        }
        let hashed = bytes.clone();
        let hash = run_blocking(&*self.context.env.blocking, move || Sha256::of(&hashed)).await;
        Ok(if hash == object.name.hash && !bytes.is_empty() {
            ObjectContent::Intact(bytes)
        } else {
            ObjectContent::Corrupt
        })
    }

    /// Reads a range. Returns None if the object is missing or unreadable.
    pub async fn read_range(&self, object: CopiedObject, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        let path = object.to_string();
        match self
            .request_with_retries(|| async { none_if_missing(self.objects.get_range(&path, range.clone()).await) })
            .await
        {
            Err(failure) => Box::pin(self.require_damage(object, failure)).await.map(|()| None),
            read => read,
        }
    }

    /// Decides whether a failed read means that the object is damaged: it succeeds if so, and otherwise returns an
    /// error. No snapshot depends on a record or on the commit of an unknown client, so for those it is enough that the
    /// location works.
    async fn require_damage(&self, object: CopiedObject, failure: Failure) -> Result<(), Failure> {
        self.check_marker().await?;
        let Some((key, domain)) = object.key().zip(self.domain_of(object)) else { return Ok(()) };
        let mut store = DomainStore::open(&self.context, self.location.storage.repository, domain)?;
        store.objects = self.objects.clone();
        // The suspect set describes only the primary.
        let is_known_damage = self.is_primary && store.is_damaged(&key);
        let is_damaged = is_known_damage || matches!(store.confirm_damage(key).await, Ok(Some(_)));
        if is_damaged { Ok(()) } else { Err(failure) }
    }

    /// The time for which an object that alone is unreadable must stay so before it counts as damaged.
    pub fn time_until_damaged(&self, object: CopiedObject) -> Option<Duration> {
        self.context.scrubber.time_until_damaged(&object.key()?)
    }

    /// The domain of a pack, segment or commit, if the cluster knows it.
    pub fn domain_of(&self, object: CopiedObject) -> Option<DomainId> {
        let ledger = self.context.log.ledger().read();
        let domain = match object.directory {
            ObjectDirectory::Snapshot(client) => ledger.enrollment(&client)?.domain,
            _ => object.prunable_domain()?,
        };
        ledger.has_stored(&self.location.storage.repository, &domain).then_some(domain)
    }

    /// Stores verified bytes. Returns false if the location keeps an object of that name instead.
    #[env::boxed]
    pub async fn write(&self, object: CopiedObject, bytes: &Bytes) -> Result<bool, Failure> {
        let path = object.to_string();
        let hash = object.name.hash;
        let put = || async {
            self.objects.check_marker(MARKER_AGE_MAX).await?;
            let written = match &self.throttled {
                None => self.objects.unchecked().put_hashed(&path, bytes.clone(), &hash).await,
                Some((throttle, uploads)) => {
                    let ticket =
                        self.objects.mint_put(&path, bytes.len() as u64, &hash, self.context.env.clock.now())?;
                    uploads.put_throttled(&ticket, bytes.clone(), throttle.clone()).await
                }
            };
            match written {
                Err(StoreError::Exists { .. }) => Ok(false),
                written => written.map(|()| true),
            }
        };
        self.request_with_retries(put).await
    }

    /// Fails unless the location shows an object that was written, with this length.
    pub async fn confirm_stored(&self, object: CopiedObject, len: u64) -> Result<(), Failure> {
        let path = object.to_string();
        let head = || async {
            if none_if_missing(self.objects.head(&path).await)? == Some(len) {
                return Ok(());
            }
            let reason = "the storage accepted the object, but does not show it whole: check its disk";
            Err(StoreError::unclear(path.clone(), reason))
        };
        self.request_with_retries(head).await
    }

    pub async fn delete(&self, object: CopiedObject) -> Result<(), Failure> {
        let path = object.to_string();
        self.request_with_retries(|| self.objects.delete(&path)).await
    }
}

fn none_if_missing<T>(answer: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match answer {
        Err(StoreError::NotFound { .. }) => Ok(None),
        answer => answer.map(Some),
    }
}
