//! Checks that the storage still has the expected objects before a backup relies on them.
//!
//! A storage may be rolled back or lose writes. Its newest objects reveal that, so they are checked each time; if one
//! is missing, the whole index is compared with the storage's listing.
//!
//! Invariant: missing objects are marked suspect before the call returns, and those that are back are cleared (I15,
//! I16). No client waits for a check of objects that only another client claims to exist.

mod expected;
mod listing;

use std::{collections::BTreeSet, time::Duration};

use control::ledger::PublishedSegment;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, RepositoryId},
    names::{MARKER, ObjectKey, ObjectName, ObjectPrefix},
    replicated::{ForgottenBy, SnapshotRecord, Suspect},
};

use self::{
    expected::{ExpectedObject, ObjectCheck, check_objects},
    listing::compare_with_listing,
};
use super::{prefetch::PrefetchedAnswers, recheck::clear_reappeared};
use crate::{
    context::Context,
    index::{
        lookup,
        store::{DomainStore, READS_IN_FLIGHT, retryable_failure},
    },
};

pub(super) const CHECKS_IN_FLIGHT: usize = 16;
/// The number of members whose newest snapshots are checked.
const MEMBERS_CHECKED: usize = 3;
/// The number of the client's own snapshots that are checked. The newest may postdate the loss of data that it needs.
const OWN_SNAPSHOTS_CHECKED: usize = 3;
/// The number of published segments that are checked.
const SEGMENTS_CHECKED: usize = 2;
/// The timeout for reading a segment's list of packs.
const SEGMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of packs checked per segment.
pub(super) const PACKS_CHECKED: usize = 8;
/// The time between two checks of a crowded domain's shared objects. Members wait for the next one, and share it.
const CROWDED_INTERVAL: Duration = Duration::from_secs(1);

/// Fails if the storage does not hold the repository.
pub async fn require_marker(context: &Context, repository: &RepositoryId) -> Result<(), Failure> {
    let store = context.secrets.verified_store(repository)?;
    store.require_ours(store.refresh_marker().await.map_err(|error| retryable_failure(&error))?)
}

/// The results of earlier checks.
#[derive(Debug, Default)]
pub struct InventoryHistory {
    /// The monotonic start time of the last successful check.
    checked_at: Option<Duration>,
    /// The suspect epoch of the last full comparison. That can outlast a call, and a retry must not repeat it.
    compared_epoch: Option<u64>,
}

impl InventoryHistory {
    /// Whether a full comparison has run since the last of these objects became suspect.
    fn has_compared_since(&self, store: &DomainStore, newest: &[ExpectedObject]) -> bool {
        let since = newest.iter().filter_map(|expected| store.suspect_since(&expected.key)).max();
        since.is_none() || since <= self.compared_epoch
    }
}

/// Checks a domain's newest shared objects, unless a check that started after `requested_at` has succeeded. They are
/// known to have existed, because publishing and committing verified them.
pub async fn check_shared(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
    requested_at: Duration,
    prefetched: &PrefetchedAnswers,
    history: &mut InventoryHistory,
) -> Result<(), Failure> {
    if history.checked_at.is_some_and(|began| began > requested_at) {
        return Ok(());
    }
    if prefetched.is_crowded
        && let Some(last_check) = history.checked_at
    {
        let clock = &context.env.clock;
        clock.sleep((last_check + CROWDED_INTERVAL).saturating_sub(clock.monotonic())).await;
    }

    let began = prefetched.began().unwrap_or_else(|| context.env.clock.monotonic());
    let store = DomainStore::open(context, repository, domain)?;
    clear_reappeared(&store, None).await?;

    let mut newest: Vec<ExpectedObject> =
        newest_commits(context, &store).into_iter().map(ExpectedObject::from).collect();
    newest.extend(segments_and_packs(&store, newest_published(&store, None), prefetched).await?);
    let shared_segments = || segment_names(store.published_segments(Option::is_none));
    check_newest(&store, newest, prefetched, history, None, &shared_segments).await?;

    history.checked_at = Some(began);
    Ok(())
}

/// Checks the newest objects that only one client may reuse. `charge` decides whether objects may become suspect on
/// that client's claim alone.
pub async fn check_own(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
    client: ClientId,
    prefetched: &PrefetchedAnswers,
    history: &mut InventoryHistory,
    charge: &(dyn Fn(&[ObjectName]) -> bool + Sync),
) -> Result<(), Failure> {
    let store = DomainStore::open(context, repository, domain)?;
    let (commits, segments) = newest_of_client(context, &store, client);

    let mut newest = segments_and_packs(&store, newest_published(&store, Some(client)), prefetched).await?;
    // Ignore the lengths in the client's own segments, which are unverified.
    let own_objects = segments_and_packs(&store, segments, prefetched).await?;
    newest.extend(own_objects.into_iter().map(|expected| ExpectedObject { len: None, ..expected }));
    newest.extend(commits.into_iter().map(ExpectedObject::from));

    let private_segments = || {
        let published = store.published_segments(|scope| *scope == Some(client));
        segment_names(published).into_iter().chain(store.own_segments(&client)).collect()
    };
    check_newest(&store, newest, prefetched, history, Some(ClientClaim { client, charge }), &private_segments).await
}

/// Marks a check as based on one client's unverified claims.
#[derive(Clone, Copy)]
struct ClientClaim<'a> {
    client: ClientId,
    /// Charges these objects to the client's quota of unverified suspects. Returns false if they exceed it.
    charge: &'a (dyn Fn(&[ObjectName]) -> bool + Sync),
}

fn segment_names(published: Vec<(ObjectName, PublishedSegment)>) -> Vec<ObjectName> {
    published.into_iter().map(|(name, _)| name).collect()
}

/// Returns the commits and the index segments with which [`check_shared`] and [`check_own`] would begin now.
pub(super) fn newest_objects(
    context: &Context,
    store: &DomainStore,
    client: ClientId,
) -> (Vec<ObjectKey>, Vec<ObjectName>) {
    let (mut commits, mut segments) = newest_of_client(context, store, client);
    commits.extend(newest_commits(context, store));
    segments.extend(newest_published(store, None));
    segments.extend(newest_published(store, Some(client)));
    (commits, segments)
}

/// Whether a snapshot's commit may be absent for good, as it is after a rebuild from a copy that never received it.
fn is_given_up(ledger: &control::Ledger, snapshot: &SnapshotRecord) -> bool {
    let forgotten = ledger.disposition_of(snapshot).and_then(|disposition| disposition.forgotten().copied());
    forgotten.is_some_and(|forgotten| forgotten.purged.is_some() || forgotten.by == ForgottenBy::Rebuild)
}

/// Returns the commit objects of the domain's newest snapshots.
fn newest_commits(context: &Context, store: &DomainStore) -> Vec<ObjectKey> {
    let ledger = context.log.ledger().read();
    let newest = ledger.newest_in_domain(&store.repository, &store.domain, MEMBERS_CHECKED).into_iter();
    let newest = newest.filter(|snapshot| !is_given_up(&ledger, snapshot));
    newest.map(|snapshot| ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object)).collect()
}

/// Returns the commit objects of a client's newest snapshots, and the last index segment of each.
fn newest_of_client(context: &Context, store: &DomainStore, client: ClientId) -> (Vec<ObjectKey>, Vec<ObjectName>) {
    let snapshots: Vec<SnapshotRecord> = {
        let ledger = context.log.ledger().read();
        ledger
            .snapshots_newest_first(&client, &store.repository)
            .filter(|snapshot| !is_given_up(&ledger, snapshot))
            .take(OWN_SNAPSHOTS_CHECKED)
            .cloned()
            .collect()
    };

    let segments = snapshots.iter().filter_map(|snapshot| snapshot.commit.segments.last().copied());
    // Pruning deletes a client's segments once they are published, and some of the packs that they name.
    let unpublished =
        store.with_reuse(|reuse| reuse.pruning().has_ever_run()).unwrap_or(false).then(|| store.own_segments(&client));
    let segments = segments.filter(|name| unpublished.as_ref().is_none_or(|own| own.contains(name)));

    let commits = snapshots.iter().map(|snapshot| ObjectPrefix::Snapshot(client).object(snapshot.commit.object));
    (commits.collect(), segments.collect())
}

/// The newest segments that were published for the client `scope` alone, or with `None` for all members.
fn newest_published(store: &DomainStore, scope: Option<ClientId>) -> Vec<ObjectName> {
    let mut published = store.published_segments(|published_for| *published_for == scope);
    published.sort_by_key(|(_, segment)| std::cmp::Reverse(segment.run));
    published.truncate(SEGMENTS_CHECKED);
    segment_names(published)
}

/// The objects to check for these segments: each segment itself, and the newest packs that it names.
async fn segments_and_packs(
    store: &DomainStore,
    segments: Vec<ObjectName>,
    prefetched: &PrefetchedAnswers,
) -> Result<Vec<ExpectedObject>, Failure> {
    let packs = stream::iter(segments.clone())
        .map(|segment| newest_packs_of(store, segment, prefetched))
        .buffered(READS_IN_FLIGHT);
    let packs: Vec<Vec<ExpectedObject>> = packs.try_collect().await?;
    let mut expected = Vec::new();
    for (segment, packs) in segments.into_iter().zip(&packs) {
        expected.push(ExpectedObject { key: store.segment_key(segment), len: None, was_read: !packs.is_empty() });
    }
    expected.extend(packs.into_iter().flatten());
    Ok(expected)
}

/// The newest packs that a segment names. The list is empty if the segment is unreadable while the storage responds.
async fn newest_packs_of(
    store: &DomainStore,
    segment: ObjectName,
    prefetched: &PrefetchedAnswers,
) -> Result<Vec<ExpectedObject>, Failure> {
    if let Some(packs) = prefetched.fresh_packs(&segment, store.env.clock.monotonic()) {
        return Ok(packs.iter().map(|pack| ExpectedObject::pack(store, pack)).collect());
    }

    // A backup waits for this.
    let newest = tokio::time::timeout(SEGMENT_TIMEOUT, lookup::newest_packs(store, segment)).await;
    let packs = match newest.unwrap_or_else(|_| Err(Failure::retry("the storage timed out"))) {
        Ok(packs) => packs,
        // An unreadable segment does not fail the check, as long as the storage responds.
        Err(failure) => {
            store.objects.head(MARKER).await.map_err(|error| retryable_failure(&error))?;
            tracing::warn!(segment = %store.segment_key(segment), %failure, "cannot read an index segment");
            Vec::new()
        }
    };
    Ok(packs.iter().rev().take(PACKS_CHECKED).map(|pack| ExpectedObject::pack(store, pack)).collect())
}

/// Checks these objects. If one is missing, compares everything that `segments` reference with the listing.
async fn check_newest(
    store: &DomainStore,
    newest: Vec<ExpectedObject>,
    prefetched: &PrefetchedAnswers,
    history: &mut InventoryHistory,
    claim: Option<ClientClaim<'_>>,
    segments: &(dyn Fn() -> Vec<ObjectName> + Sync),
) -> Result<(), Failure> {
    let suspect_keys = store.suspect_keys();
    let (already_suspect, mut unchecked): (Vec<ExpectedObject>, Vec<ExpectedObject>) =
        newest.into_iter().partition(|expected| suspect_keys.contains(&expected.key));
    let now = store.env.clock.monotonic();
    let is_confirmed = |expected: &ExpectedObject| {
        expected.was_read
            || prefetched.fresh_length(&expected.key, now).is_some_and(|len| expected.is_plausible_len(len))
    };
    unchecked.retain(|expected| !is_confirmed(expected));

    let ObjectCheck { bad, inconclusive } = check_objects(store, unchecked).await?;
    // An earlier check may have marked objects as suspect without finishing the full comparison.
    if bad.is_empty() && history.has_compared_since(store, &already_suspect) {
        return inconclusive.map_or(Ok(()), Err);
    }

    if let Some(suspect) = bad.first() {
        probe::sometimes("the storage has lost what is newest, and all of it is compared");
        tracing::warn!(
            key = %suspect.key,
            "the most recently stored objects are missing; checking all objects against the storage's listing"
        );
    }
    compare_with_listing(store, segments, claim).await?;

    // The rest is in no current segment. Mark it last, because a later check may take that to mean that the comparison
    // has finished.
    let suspect_keys = store.suspect_keys();
    let unindexed: Vec<Suspect> = bad.into_iter().filter(|suspect| !suspect_keys.contains(&suspect.key)).collect();
    mark_suspect(store, &unindexed, claim, |_| true).await?;

    history.compared_epoch = Some(store.suspect_epoch());
    inconclusive.map_or(Ok(()), Err)
}

/// Marks objects as suspect. Fails if those known only from a client's claim exceed its quota.
async fn mark_suspect(
    store: &DomainStore,
    bad: &[Suspect],
    claim: Option<ClientClaim<'_>>,
    is_unverified: impl Fn(&ObjectName) -> bool,
) -> Result<(), Failure> {
    let unverified: Vec<ObjectName> = bad.iter().map(|suspect| suspect.key.name).filter(is_unverified).collect();
    if claim.is_some_and(|claim| !(claim.charge)(&unverified)) {
        return Err(Failure::invalid(
            "this client has committed too many objects that are not in the storage: enroll it again with another \
             data directory",
        ));
    }
    store.mark_suspect(bad).await
}

/// Checks all of a domain's published objects, since daily backups do not reveal the loss of old ones.
pub async fn check_all(context: &Context, repository: RepositoryId, domain: DomainId) -> Result<(), Failure> {
    require_marker(context, &repository).await?;
    let store = DomainStore::open(context, repository, domain)?;
    compare_with_listing(&store, &|| segment_names(store.published_segments(|_| true)), None).await
}

/// Drops reported objects that no backup could reuse, so that invented names cannot fill the suspect set. `charge`
/// applies the client's quota to objects that only it knows.
pub async fn retain_reusable(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
    client: &ClientId,
    suspects: Vec<Suspect>,
    charge: impl Fn(ObjectName) -> bool,
) -> Result<Vec<Suspect>, Failure> {
    let store = DomainStore::open(context, repository, domain)?;
    let segments = store.usable_segments(client);
    let is_pack = |suspect: &&Suspect| matches!(suspect.key.prefix, ObjectPrefix::Pack(_));
    let packs: Vec<ObjectName> = suspects.iter().filter(is_pack).map(|suspect| suspect.key.name).collect();
    let references = find_references(&store, &segments, &packs).await;
    // Conclude nothing if the whole storage is unavailable.
    if references.has_unread_segment {
        require_marker(context, &repository).await?;
    }

    // A pack that appears only in the client's own segments counts against its quota.
    let is_reusable = |suspect: &Suspect| {
        let name = suspect.key.name;
        match suspect.key.prefix {
            ObjectPrefix::Pack(_) if references.published.contains(&name) => true,
            ObjectPrefix::Pack(_) => (references.own.contains(&name) || references.has_unread_segment) && charge(name),
            ObjectPrefix::Index(_) => segments.contains(&name),
            ObjectPrefix::Snapshot(_) => charge(name),
        }
    };
    Ok(suspects.into_iter().filter(is_reusable).collect())
}

/// The reported packs that index segments refer to.
#[derive(Default)]
struct PackReferences {
    /// The packs that a published segment refers to.
    published: BTreeSet<ObjectName>,
    /// The packs that one of the client's unpublished segments refers to.
    own: BTreeSet<ObjectName>,
    /// Whether a segment could not be read. It might refer to any of the packs.
    has_unread_segment: bool,
}

async fn find_references(store: &DomainStore, segments: &[ObjectName], packs: &[ObjectName]) -> PackReferences {
    let mut references = PackReferences::default();
    if packs.is_empty() {
        return references;
    }

    let published: BTreeSet<ObjectName> =
        store.published_segments(|_| true).into_iter().map(|(name, _)| name).collect();
    let lookups = stream::iter(segments.to_vec())
        .map(|segment| async move { (segment, lookup::named_among(store, segment, packs).await) });
    let mut lookups = lookups.buffer_unordered(READS_IN_FLIGHT);
    while let Some((segment, named)) = lookups.next().await {
        match named {
            Ok(Some(packs)) if published.contains(&segment) => references.published.extend(packs),
            Ok(Some(packs)) => references.own.extend(packs),
            Ok(None) | Err(_) => references.has_unread_segment = true,
        }
    }
    references
}
