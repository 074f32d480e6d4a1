//! Checks that the storage still has the expected objects before a backup relies on them.
//!
//! A storage may be rolled back or lose writes. Its newest objects reveal that, so they are checked each time; if one
//! is missing, the whole index is compared with the storage's listing.
//!
//! Invariant: missing objects are marked suspect before the call returns, and those that are back are cleared (I15,
//! I16). No client waits for a check of objects that only another client claims to exist.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    time::Duration,
};

use control::ledger::Published;
use env::store::StoreError;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::index::PackRow,
    ids::{ClientId, DomainId, RepositoryId},
    limits,
    names::{MARKER, ObjectKey, ObjectName, ObjectPrefix},
    replicated::{ForgottenBy, SnapshotRecord, Suspect},
};

use super::{prefetch::Prefetched, recheck::review};
use crate::{
    context::Context,
    index::{
        lookup,
        store::{DomainStore, READS_IN_FLIGHT, unanswered},
    },
};

pub(super) const CHECKS_IN_FLIGHT: usize = 16;
/// The number of members whose newest snapshots are checked.
const SNAPSHOTS: usize = 3;
/// The number of the client's own snapshots that are checked. The newest may postdate the loss of data that it needs.
const SNAPSHOTS_OWN: usize = 3;
/// The number of published segments that are checked.
const SEGMENTS: usize = 2;
/// The timeout for reading a segment's list of packs.
const SEGMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of packs checked per segment.
pub(super) const PACKS: usize = 8;
/// The time between two checks of a crowded domain's shared objects. Members wait for the next one, and share it.
const CROWDED_INTERVAL: Duration = Duration::from_secs(1);

/// Fails if the storage does not hold the repository.
pub async fn require_marker(context: &Context, repository: &RepositoryId) -> Result<(), Failure> {
    let store = context.secrets.verified_store(repository)?;
    store.require(store.marker().await.map_err(|error| unanswered(&error))?)
}

/// The results of earlier checks.
#[derive(Debug, Default)]
pub struct Compared {
    /// The monotonic start time of the last successful check.
    checked_at: Option<Duration>,
    /// The suspect epoch of the last full comparison. That can outlast a call, and a retry must not repeat it.
    epoch: Option<u64>,
}

impl Compared {
    /// Whether a full comparison has run since the last of these objects became suspect.
    fn covers(&self, store: &DomainStore, newest: &[Wanted]) -> bool {
        let since = newest.iter().filter_map(|wanted| store.suspects_since(&wanted.key)).max();
        since.is_none() || since <= self.epoch
    }
}

/// An object that should be in the storage.
#[derive(Clone, Copy)]
struct Wanted {
    key: ObjectKey,
    /// Its expected length, if known.
    len: Option<u32>,
    /// Whether this check has read a part of it, which proves more than asking for its length.
    was_read: bool,
}

impl From<ObjectKey> for Wanted {
    fn from(key: ObjectKey) -> Self {
        Self { key, len: None, was_read: false }
    }
}

impl Wanted {
    fn pack(store: &DomainStore, pack: &PackRow) -> Self {
        Self { key: store.pack(pack.name), len: Some(pack.len), was_read: false }
    }

    /// Whether `len` is plausible. A power loss can leave an object truncated or empty.
    fn may_be(&self, len: u64) -> bool {
        self.len.map_or(len > 0, |wanted| u64::from(wanted) == len)
    }
}

/// Checks a domain's newest shared objects, unless a check that started after `asked` has succeeded. They are known to
/// have existed, because publishing and committing verified them.
pub async fn check(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
    asked: Duration,
    early: &Prefetched,
    compared: &mut Compared,
) -> Result<(), Failure> {
    if compared.checked_at.is_some_and(|began| began > asked) {
        return Ok(());
    }
    if let Some(last) = compared.checked_at.filter(|_| early.is_crowded) {
        let clock = &context.env.clock;
        clock.sleep((last + CROWDED_INTERVAL).saturating_sub(clock.monotonic())).await;
    }
    let began = early.began().unwrap_or_else(|| context.env.clock.monotonic());
    let store = DomainStore::open(context, repository, domain)?;
    review(&store, None).await?;
    let mut newest: Vec<Wanted> = newest_commits(context, &store).into_iter().map(Wanted::from).collect();
    newest.extend(segments_and_packs(&store, newest_published(&store, None), early).await?);
    let published = || names(store.published(Option::is_none));
    check_newest(&store, newest, early, compared, None, &published).await?;
    compared.checked_at = Some(began);
    Ok(())
}

/// Checks the newest objects that only one client may reuse. `believe` decides whether objects may become suspect on
/// that client's claim alone.
pub async fn check_own(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
    client: ClientId,
    early: &Prefetched,
    compared: &mut Compared,
    believe: &(dyn Fn(&[ObjectName]) -> bool + Sync),
) -> Result<(), Failure> {
    let store = DomainStore::open(context, repository, domain)?;
    let (commits, segments) = newest_own(context, &store, client);
    let mut newest = segments_and_packs(&store, newest_published(&store, Some(client)), early).await?;
    // Ignore the lengths in the client's own segments, which are unverified.
    let own = segments_and_packs(&store, segments, early).await?;
    newest.extend(own.into_iter().map(|wanted| Wanted { len: None, ..wanted }));
    newest.extend(commits.into_iter().map(Wanted::from));
    let private = || {
        let published = store.published(|scope| *scope == Some(client));
        names(published).into_iter().chain(store.own_segments(&client)).collect()
    };
    check_newest(&store, newest, early, compared, Some(Word { client, accept: believe }), &private).await
}

/// Marks a check as based on one client's unverified claims.
#[derive(Clone, Copy)]
struct Word<'a> {
    client: ClientId,
    /// Decides whether these objects may become suspect on that client's claim alone.
    accept: &'a (dyn Fn(&[ObjectName]) -> bool + Sync),
}

fn names(published: Vec<(ObjectName, Published)>) -> Vec<ObjectName> {
    published.into_iter().map(|(name, _)| name).collect()
}

/// Returns the commits and the index segments with which [`check`] and [`check_own`] would begin now.
pub(super) fn newest_objects(
    context: &Context,
    store: &DomainStore,
    client: ClientId,
) -> (Vec<ObjectKey>, Vec<ObjectName>) {
    let (mut commits, mut segments) = newest_own(context, store, client);
    commits.extend(newest_commits(context, store));
    segments.extend(newest_published(store, None));
    segments.extend(newest_published(store, Some(client)));
    (commits, segments)
}

/// Whether a snapshot's commit may be absent for good, as it is after a rebuild from a copy that never received it.
fn is_given_up(ledger: &control::Ledger, snapshot: &SnapshotRecord) -> bool {
    let forgotten = ledger.disposition_of(snapshot).and_then(|disposition| disposition.forgotten().copied());
    forgotten.is_some_and(|it| it.purged.is_some() || it.by == ForgottenBy::Rebuild)
}

/// Returns the commit objects of the domain's newest snapshots.
fn newest_commits(context: &Context, store: &DomainStore) -> Vec<ObjectKey> {
    let ledger = context.log.ledger().read();
    let newest = ledger.newest(&store.repository, &store.domain, SNAPSHOTS).into_iter();
    let newest = newest.filter(|snapshot| !is_given_up(&ledger, snapshot));
    newest.map(|snapshot| ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object)).collect()
}

/// Returns the commit objects of a client's newest snapshots, and the last index segment of each.
fn newest_own(context: &Context, store: &DomainStore, client: ClientId) -> (Vec<ObjectKey>, Vec<ObjectName>) {
    let snapshots: Vec<SnapshotRecord> = {
        let ledger = context.log.ledger().read();
        ledger
            .newest_of(&client, &store.repository)
            .filter(|it| !is_given_up(&ledger, it))
            .take(SNAPSHOTS_OWN)
            .cloned()
            .collect()
    };
    let segments = snapshots.iter().filter_map(|snapshot| snapshot.commit.segments.last().copied());
    // Pruning deletes a client's segments once they are published, and some of the packs that they name.
    let unpublished =
        store.reuse(|reuse| reuse.pruning().is_pruned()).unwrap_or(false).then(|| store.own_segments(&client));
    let segments = segments.filter(|name| unpublished.as_ref().is_none_or(|own| own.contains(name)));
    let commits = snapshots.iter().map(|snapshot| ObjectPrefix::Snapshot(client).object(snapshot.commit.object));
    (commits.collect(), segments.collect())
}

/// Returns the segments that were published last for these members.
fn newest_published(store: &DomainStore, scope: Option<ClientId>) -> Vec<ObjectName> {
    let mut published = store.published(|of| *of == scope);
    published.sort_by_key(|(_, segment)| std::cmp::Reverse(segment.run));
    published.truncate(SEGMENTS);
    names(published)
}

async fn segments_and_packs(
    store: &DomainStore,
    segments: Vec<ObjectName>,
    early: &Prefetched,
) -> Result<Vec<Wanted>, Failure> {
    let packs = stream::iter(segments.clone()).map(|segment| packs_of(store, segment, early)).buffered(READS_IN_FLIGHT);
    let packs: Vec<Vec<Wanted>> = packs.try_collect().await?;
    let mut wanted = Vec::new();
    for (segment, packs) in segments.into_iter().zip(&packs) {
        wanted.push(Wanted { key: store.segment(segment), len: None, was_read: !packs.is_empty() });
    }
    wanted.extend(packs.into_iter().flatten());
    Ok(wanted)
}

async fn packs_of(store: &DomainStore, segment: ObjectName, early: &Prefetched) -> Result<Vec<Wanted>, Failure> {
    if let Some(packs) = early.packs(&segment, store.env.clock.monotonic()) {
        return Ok(packs.iter().map(|pack| Wanted::pack(store, pack)).collect());
    }
    // A backup waits for this.
    let newest = tokio::time::timeout(SEGMENT_TIMEOUT, lookup::newest_packs(store, segment)).await;
    let packs = match newest.unwrap_or_else(|_| Err(Failure::retry("the storage timed out"))) {
        Ok(packs) => packs,
        // An unreadable segment does not fail the check, as long as the storage responds.
        Err(failure) => {
            store.objects.head(MARKER).await.map_err(|error| unanswered(&error))?;
            tracing::warn!(segment = %store.segment(segment), %failure, "cannot read an index segment");
            Vec::new()
        }
    };
    Ok(packs.iter().rev().take(PACKS).map(|pack| Wanted::pack(store, pack)).collect())
}

/// Checks these objects. If one is missing, compares everything that `segments` reference with the listing.
async fn check_newest(
    store: &DomainStore,
    newest: Vec<Wanted>,
    early: &Prefetched,
    compared: &mut Compared,
    word: Option<Word<'_>>,
    segments: &(dyn Fn() -> Vec<ObjectName> + Sync),
) -> Result<(), Failure> {
    let suspect_keys = store.suspect_keys();
    let (known, mut unknown): (Vec<Wanted>, Vec<Wanted>) =
        newest.into_iter().partition(|wanted| suspect_keys.contains(&wanted.key));
    let now = store.env.clock.monotonic();
    unknown.retain(|wanted| !wanted.was_read && !early.length(&wanted.key, now).is_some_and(|len| wanted.may_be(len)));
    let CheckResult { bad, unclear } = check_objects(store, unknown).await?;
    // An earlier check may have marked objects as suspect without finishing the full comparison.
    if bad.is_empty() && compared.covers(store, &known) {
        return unclear.map_or(Ok(()), Err);
    }
    if let Some(suspect) = bad.first() {
        probe::sometimes("the storage has lost what is newest, and all of it is compared");
        tracing::warn!(
            key = %suspect.key,
            "the most recently stored objects are missing; checking all objects against the storage's listing"
        );
    }
    compare(store, segments, word).await?;
    // The rest is in no current segment. Mark it last, because a later check may take that to mean that the comparison
    // has finished.
    let suspect_keys = store.suspect_keys();
    let left: Vec<Suspect> = bad.into_iter().filter(|suspect| !suspect_keys.contains(&suspect.key)).collect();
    mark_suspect(store, &left, word, |_| true).await?;
    compared.epoch = Some(store.epoch());
    unclear.map_or(Ok(()), Err)
}

/// Marks objects as suspect. Fails if those known only from a client's claim exceed its quota.
async fn mark_suspect(
    store: &DomainStore,
    bad: &[Suspect],
    word: Option<Word<'_>>,
    is_by_word: impl Fn(&ObjectName) -> bool,
) -> Result<(), Failure> {
    let by_word: Vec<ObjectName> = bad.iter().map(|suspect| suspect.key.name).filter(is_by_word).collect();
    if word.is_some_and(|word| !(word.accept)(&by_word)) {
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
    compare(&store, &|| names(store.published(|_| true)), None).await
}

/// Drops reported objects that no backup could reuse, so that invented names cannot fill the suspect set. `charge`
/// applies the client's quota to objects that only it knows.
pub async fn known(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
    client: &ClientId,
    suspects: Vec<Suspect>,
    charge: impl Fn(ObjectName) -> bool,
) -> Result<Vec<Suspect>, Failure> {
    let store = DomainStore::open(context, repository, domain)?;
    let segments = store.segments(client);
    let is_pack = |suspect: &&Suspect| matches!(suspect.key.prefix, ObjectPrefix::Pack(_));
    let packs: Vec<ObjectName> = suspects.iter().filter(is_pack).map(|suspect| suspect.key.name).collect();
    let published: BTreeSet<ObjectName> = store.published(|_| true).into_iter().map(|(name, _)| name).collect();
    let mut named = BTreeMap::new();
    let mut all_read = true;
    if !packs.is_empty() {
        let checks = stream::iter(segments.clone()).map(|segment| {
            let store = &store;
            let packs = &packs;
            let is_own = !published.contains(&segment);
            async move { (is_own, lookup::named(store, segment, packs).await) }
        });
        let mut checks = checks.buffer_unordered(READS_IN_FLIGHT);
        while let Some((is_own, found)) = checks.next().await {
            // An unreadable segment might reference any of the packs.
            let found = found.ok().flatten();
            all_read &= found.is_some();
            found.into_iter().flatten().for_each(|pack| *named.entry(pack).or_insert(true) &= is_own);
        }
        // Conclude nothing if the whole storage is unavailable.
        if !all_read {
            require_marker(context, &repository).await?;
        }
    }
    // A pack that appears only in the client's own segments counts against its quota.
    let is_known = |suspect: &Suspect| match suspect.key.prefix {
        ObjectPrefix::Pack(_) => match named.get(&suspect.key.name) {
            Some(is_own) => !is_own || charge(suspect.key.name),
            None => !all_read && charge(suspect.key.name),
        },
        ObjectPrefix::Index(_) => segments.contains(&suspect.key.name),
        _ => charge(suspect.key.name),
    };
    Ok(suspects.into_iter().filter(is_known).collect())
}

struct CheckResult {
    /// The objects that are missing, damaged or unreadable.
    bad: Vec<Suspect>,
    /// The error of an inconclusive check, if there was one.
    unclear: Option<Failure>,
}

/// Scrubs an object. Fails if the result is inconclusive.
async fn judge(store: &DomainStore, key: ObjectKey) -> Result<Option<Suspect>, Failure> {
    store.judge(key).await.map(|judged| judged.map(|(suspect, _)| suspect))
}

/// Checks that these objects exist with the expected lengths.
async fn check_objects(store: &DomainStore, wanted: Vec<Wanted>) -> Result<CheckResult, Failure> {
    let checks = stream::iter(wanted).map(|wanted| async move {
        let key = wanted.key;
        match store.objects.head(&key.to_string()).await {
            Ok(len) if wanted.may_be(len) => Ok(Ok(None)),
            // The expected length may be wrong, so let the content decide.
            Ok(_) => Ok(judge(store, key).await),
            Err(StoreError::NotFound { .. }) => Ok(Ok(Some(Suspect { key, is_missing: true }))),
            // Scrub it if the storage otherwise responds, so that one failing object cannot block backups forever.
            Err(error) => match store.objects.head(MARKER).await {
                Ok(_) => Ok(judge(store, key).await),
                Err(_) => Err(unanswered(&error)),
            },
        }
    });
    let found: Vec<Result<Option<Suspect>, Failure>> = checks.buffer_unordered(CHECKS_IN_FLIGHT).try_collect().await?;
    let mut checked = CheckResult { bad: Vec::new(), unclear: None };
    for found in found {
        match found {
            Ok(suspect) => checked.bad.extend(suspect),
            Err(failure) => checked.unclear = Some(failure),
        }
    }
    Ok(checked)
}

/// Compares the objects that these index segments reference with the storage's listing.
async fn compare(
    store: &DomainStore,
    segments: &(dyn Fn() -> Vec<ObjectName> + Sync),
    word: Option<Word<'_>>,
) -> Result<(), Failure> {
    let listed = store.objects.list_readable(&format!("domain/{}", store.domain)).await;
    let listed = listed.map_err(|error| unanswered(&error))?;
    let listed: BTreeMap<ObjectName, u64> =
        listed.into_iter().filter_map(|(path, len)| Some((path.parse::<ObjectKey>().ok()?.name, len))).collect();
    let mut seen = BTreeSet::new();
    let mut unread = None;
    loop {
        let suspect_keys = store.suspect_keys();
        let epoch = store.epoch();
        let unchecked = word.map(|word| store.own_segments(&word.client)).unwrap_or_default();
        let mut unlisted = BTreeMap::new();
        let mut rotten = Vec::new();
        let mut by_word_alone = 0;
        let mut miss = |wanted: Wanted, by_word: bool| {
            let is_listed = listed.get(&wanted.key.name).is_some_and(|len| wanted.may_be(*len));
            if is_listed || suspect_keys.contains(&wanted.key) {
                return;
            }
            match unlisted.entry(wanted.key.name) {
                Entry::Occupied(mut known) => {
                    let (_, only): &mut (Wanted, bool) = known.get_mut();
                    *only &= by_word;
                }
                // The client's quota is already exceeded, so save the memory.
                Entry::Vacant(_) if by_word && by_word_alone > limits::SUSPECTS_OWN_MAX => {}
                Entry::Vacant(entry) => {
                    by_word_alone += usize::from(by_word);
                    entry.insert((wanted, by_word));
                }
            }
        };
        for segment in segments().into_iter().filter(|segment| seen.insert(*segment)) {
            miss(store.segment(segment).into(), false);
            if listed.contains_key(&segment) {
                let by_word = unchecked.binary_search(&segment).is_ok();
                match lookup::packs(store, segment).await {
                    // The segment cannot be opened and is not suspect yet.
                    Ok(None) if !suspect_keys.contains(&store.segment(segment)) => {
                        match judge(store, store.segment(segment)).await {
                            Ok(suspect) => rotten.extend(suspect),
                            Err(failure) => unread = Some(failure),
                        }
                    }
                    Ok(packs) => packs.iter().flatten().for_each(|pack| {
                        if by_word {
                            miss(store.pack(pack.name).into(), true)
                        } else {
                            miss(Wanted::pack(store, pack), false)
                        }
                    }),
                    // Continue with the other segments.
                    Err(failure) => unread = Some(failure),
                }
            }
        }
        // Some may have been stored since the list was made.
        let CheckResult { mut bad, unclear } =
            check_objects(store, unlisted.values().map(|(wanted, _)| *wanted).collect()).await?;
        unread = unclear.or(unread);
        bad.append(&mut rotten);
        if !bad.is_empty() {
            tracing::warn!(
                objects = bad.len(),
                domain = %store.domain,
                "objects are missing from the storage or have the wrong size; marking them as suspect"
            );
            mark_suspect(store, &bad, word, |name| unlisted.get(name).is_some_and(|(_, only)| *only)).await?;
        }
        // Repeat after a change: a suspect segment reactivates those that it had replaced.
        if store.epoch() == epoch {
            return unread.map_or(Ok(()), Err);
        }
    }
}
