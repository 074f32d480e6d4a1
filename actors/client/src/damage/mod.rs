//! Damage handling on the client: reports missing or damaged objects, and continues without them.
//!
//! Invariant: later backups do not reuse an object that a job found damaged, even if no orchestrator confirms it.

pub(super) mod read_failures;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_net::link::Link;
use async_trait::async_trait;
use env::{Clock, Env};
use protocol::{
    backoff::Backoff,
    failure::Code,
    ids::{ClientId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{SharedSegment, SnapshotRecord, View},
    time::UnixMillis,
    wire,
};
use repo::{CancellationToken, DamagedObjects, RepoError, Segments};
use serde::{Deserialize, Serialize};

use super::Client;
use crate::state;

/// The time that a finished job waits for the orchestrators to scrub the objects that it reported.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// A shorter wait, for results that must not be delayed, such as a backup's success.
pub(super) const BRIEF_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of reports per object. The interval doubles each time, for six weeks in all, because
/// orchestrators cannot scrub while the storage refuses them.
const REPORTS_MAX: u8 = 11;
const REPORT_INTERVAL_MS: u64 = 3600 * 1000;
/// The time for which backups avoid an unconfirmed pack: enough for monthly backups to store its chunks again.
const AVOIDED_MS: u64 = 40 * 24 * 3600 * 1000;
/// The approximate interval at which orchestrators publish index segments.
const PUBLISHED_INTERVAL: Duration = Duration::from_secs(1);
/// The number of polls for new index segments before a chunk is considered lost.
const PUBLISHED_POLLS: u32 = 20;

/// The damaged objects of a repository that no orchestrator has confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unconfirmed {
    repository: RepositoryId,
    objects: BTreeMap<ObjectKey, DamageReport>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct DamageReport {
    found: UnixMillis,
    /// The number of reports so far. `last` is the time of the latest.
    asked: u8,
    last: UnixMillis,
}

impl DamageReport {
    /// Whether it was reported within the last hour. Repeats in that hour count as one report, because a busy
    /// orchestrator may have refused them.
    fn is_asked_now(&self, now: UnixMillis) -> bool {
        self.asked > 0 && now.0.abs_diff(self.last.0) < REPORT_INTERVAL_MS
    }

    /// Whether it should be reported now.
    fn is_due(&self, now: UnixMillis) -> bool {
        let backoff = Backoff::uncapped(Duration::from_millis(REPORT_INTERVAL_MS));
        let pause = backoff.delay(self.asked.saturating_sub(1).into());
        let waited = Duration::from_millis(now.0.abs_diff(self.last.0));
        self.asked < REPORTS_MAX && (self.is_asked_now(now) || self.asked == 0 || waited >= pause)
    }

    /// Whether this finding must still be kept.
    fn is_of_use(&self, prefix: ObjectPrefix, now: UnixMillis) -> bool {
        self.asked < REPORTS_MAX || is_avoided(prefix) && now.0.saturating_sub(self.found.0) < AVOIDED_MS
    }
}

/// Whether backups avoid such an object even if its damage is unconfirmed. They avoid packs: an orchestrator can check
/// a pack's hash but not the encryption of its chunks, and backups reuse packs without reading them.
fn is_avoided(prefix: ObjectPrefix) -> bool {
    matches!(prefix, ObjectPrefix::Pack(_))
}

impl Unconfirmed {
    fn load(env: &Env, repository: RepositoryId) -> Self {
        let kept = state::UNCONFIRMED.load(&*env.disk);
        let mut objects =
            kept.filter(|kept| kept.repository == repository).map(|kept| kept.objects).unwrap_or_default();
        let now = env.clock.now();
        objects.retain(|key, damage| damage.is_of_use(key.prefix, now));
        Self { repository, objects }
    }

    /// Reads, modifies and writes the list. Waits briefly for its lock, then proceeds without it.
    async fn change(env: &Env, repository: RepositoryId, change: impl FnOnce(&mut Self) + Send) -> Self {
        let _guard = state::UNCONFIRMED_LOCK.take_soon(env).await;
        let before = Self::load(env, repository);
        let mut after = before.clone();
        change(&mut after);
        if after != before
            && let Err(failure) = state::UNCONFIRMED.write(&*env.disk, &after)
        {
            tracing::warn!(%failure, "cannot save the list of damaged objects for the next backup");
        }
        after
    }

    /// Adds objects that a job found damaged.
    fn add(&mut self, objects: impl IntoIterator<Item = ObjectKey>, found: UnixMillis) {
        for key in objects {
            let fresh = DamageReport { found, asked: 0, last: UnixMillis(0) };
            // A known object is reported again within an hour, but after those that were never reported.
            let known = self.objects.entry(key).or_insert(fresh);
            *known = DamageReport { found, asked: known.asked.min(1), ..*known };
        }
        while self.objects.len() > limits::DAMAGED_OBJECTS_MAX {
            self.objects.pop_first();
        }
    }

    /// Drops objects that are now suspect, since all clients avoid those.
    fn confirm(&mut self, suspects: &[ObjectName]) {
        let suspects: BTreeSet<&ObjectName> = suspects.iter().collect();
        self.objects.retain(|key, _| !suspects.contains(&key.name));
    }

    /// Counts a report of these objects.
    fn ask(&mut self, asked: &[ObjectKey], now: UnixMillis) {
        for key in asked {
            self.objects.entry(*key).and_modify(|damage| {
                if !damage.is_asked_now(now) {
                    damage.asked = damage.asked.saturating_add(1);
                    damage.last = now;
                }
            });
        }
    }

    /// The objects that are due to be reported, least reported first.
    fn unanswered(&self, now: UnixMillis) -> Vec<ObjectKey> {
        let mut unanswered: Vec<_> = self.objects.iter().filter(|(_, damage)| damage.is_due(now)).collect();
        unanswered.sort_by_key(|(_, damage)| (damage.asked, damage.last));
        unanswered.into_iter().map(|(key, _)| *key).collect()
    }
}

/// Passes the unconfirmed damage from earlier jobs to a backup.
pub(super) fn load_unconfirmed(env: &Env, repository: RepositoryId, distrust: &DamagedObjects) {
    for key in Unconfirmed::load(env, repository).objects.into_keys() {
        match key.prefix {
            prefix if is_avoided(prefix) => distrust.note_earlier(key),
            // Bypass the cache: if only this machine can still read the segment, nobody notices that its packs are
            // unindexed.
            ObjectPrefix::Index(_) => distrust.reread(key.name),
            _ => {}
        }
    }
}

/// The packs that readers avoid although their damage is unconfirmed.
pub(super) fn avoided_packs(env: &Env, repository: RepositoryId) -> impl Iterator<Item = ObjectKey> {
    Unconfirmed::load(env, repository).objects.into_keys().filter(|key| is_avoided(key.prefix))
}

impl Client {
    /// Records and reports objects that seem missing or damaged. Those that the orchestrators confirm become suspect,
    /// so that no backup reuses them.
    pub(super) async fn report(&self, repository: RepositoryId, found: &[ObjectKey], timeout: Duration) {
        let own = found.iter().copied().filter(|key| self.may_report(key));
        let now = self.env.clock.now();
        // Save first, because reporting can be slow and may be cancelled.
        let unconfirmed = Unconfirmed::change(&self.env, repository, |unconfirmed| unconfirmed.add(own, now)).await;
        if !unconfirmed.unanswered(now).is_empty() {
            // Do not keep the user waiting for the findings of earlier jobs.
            let timeout = if found.is_empty() { BRIEF_TIMEOUT } else { timeout };
            let _ = tokio::time::timeout(timeout, self.send_reports(repository)).await;
        }
    }

    fn may_report(&self, key: &ObjectKey) -> bool {
        match key.prefix {
            ObjectPrefix::Pack(_) | ObjectPrefix::Index(_) => true,
            // Skip objects that this machine stored under a former client identity.
            ObjectPrefix::Snapshot(client) => client == self.enrollment.client,
        }
    }

    /// Reports objects that seem missing or damaged in a copy. They are not recorded, because backups use the primary.
    /// One report is enough: the leader answers it with a run that covers the whole copy.
    pub(super) async fn report_of_copy(
        &self,
        repository: RepositoryId,
        found: &[ObjectKey],
        cancel: &CancellationToken,
    ) {
        let own = found.iter().copied().filter(|key| self.may_report(key));
        let objects: Vec<ObjectKey> = own.take(limits::REPORT_OBJECTS_MAX).collect();
        if objects.is_empty() {
            return;
        }
        let call = tokio::time::timeout(REPORT_TIMEOUT, self.link.call_to_scrub(wire::Report { repository, objects }));
        if let Some(Ok(Err(failure))) = cancel.run_until_cancelled(call).await {
            tracing::warn!(%failure, "cannot report the damage in the copy to the orchestrators");
        }
    }

    /// Sends the reports that are due. This is best effort: the next job continues it.
    async fn send_reports(&self, repository: RepositoryId) {
        let Ok(view) = self.link.call(wire::GetView { repository }).await else { return };
        let suspects: Vec<ObjectName> = view.suspects.iter().map(|suspect| suspect.name).collect();
        let change = |unconfirmed: &mut Unconfirmed| unconfirmed.confirm(&suspects);
        let unanswered = Unconfirmed::change(&self.env, repository, change).await.unanswered(self.env.clock.now());
        for objects in unanswered.chunks(limits::REPORT_OBJECTS_MAX) {
            // Count the report before the call, which may be cancelled after it was sent.
            let now = self.env.clock.now();
            let change = |unconfirmed: &mut Unconfirmed| unconfirmed.ask(objects, now);
            Unconfirmed::change(&self.env, repository, change).await;
            let bad = match self.link.call_to_scrub(wire::Report { repository, objects: objects.to_vec() }).await {
                Ok(bad) => bad,
                // The orchestrator is still scrubbing. Report the rest later.
                Err(failure) if matches!(failure.code, Code::Retry | Code::Unavailable) => {
                    tracing::warn!(%failure, "the orchestrators have not yet confirmed the damage that this job found");
                    return;
                }
                Err(failure) => {
                    tracing::warn!(%failure, "the orchestrators rejected this job's damage report");
                    Vec::new()
                }
            };
            for key in &bad {
                tracing::warn!(
                    %key,
                    "the orchestrators confirmed that the object is missing or damaged; it will not be reused"
                );
            }
            // Keep the others: the orchestrator may just have been unable to check them.
            let change = |unconfirmed: &mut Unconfirmed| unconfirmed.objects.retain(|key, _| !bad.contains(key));
            Unconfirmed::change(&self.env, repository, change).await;
        }
    }

    /// Like `report`, but gives up shortly after the user cancels.
    pub(super) async fn report_with_retries(
        &self,
        repository: RepositoryId,
        found: &[ObjectKey],
        cancel: &CancellationToken,
    ) {
        let ended = async {
            cancel.cancelled().await;
            self.env.clock.sleep(BRIEF_TIMEOUT).await;
        };
        tokio::select! {
            () = self.report(repository, found, REPORT_TIMEOUT) => {}
            () = ended => {}
        }
    }
}

/// Supplies more index segments when a reader's segments lack a chunk.
pub(super) struct FallbackIndex {
    link: Link,
    clock: Arc<dyn Clock>,
    client: ClientId,
    repository: RepositoryId,
    /// The published segments that the reader already has.
    known: Mutex<BTreeSet<ObjectName>>,
}

impl FallbackIndex {
    pub fn new(link: Link, clock: Arc<dyn Clock>, snapshot: &SnapshotRecord, view: &View) -> Self {
        let known = Mutex::new(view.shared.iter().map(|segment| segment.name).collect());
        Self { link, clock, client: snapshot.client, repository: snapshot.repository, known }
    }

    /// The index of a reader that has no segments yet.
    pub fn without_view(link: Link, clock: Arc<dyn Clock>, snapshot: &SnapshotRecord) -> Self {
        Self { link, clock, client: snapshot.client, repository: snapshot.repository, known: Mutex::default() }
    }

    async fn news(&self) -> Result<Vec<SharedSegment>, RepoError> {
        let view = self.link.call(wire::GetView { repository: self.repository }).await?;
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(view.shared.into_iter().filter(|segment| known.insert(segment.name)).collect())
    }
}

impl std::fmt::Debug for FallbackIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FallbackIndex({:?})", self.client)
    }
}

#[async_trait]
impl repo::FallbackIndex for FallbackIndex {
    async fn names(&self) -> Result<Vec<ObjectName>, RepoError> {
        let page =
            |last: Option<&SnapshotRecord>| wire::ListSnapshots { client: None, after: last.map(|last| last.id) };
        let all = self.link.list(page).await?;
        Ok(Segments::of_snapshots(&all, &self.client, &self.repository).own)
    }

    async fn published(&self, wait: bool) -> Result<Vec<SharedSegment>, RepoError> {
        for poll in 0..PUBLISHED_POLLS {
            let news = self.news().await?;
            if !news.is_empty() || !wait {
                return Ok(news);
            }
            if poll == 0 {
                probe::sometimes("a chunk is waited for that is in no index segment yet");
                tracing::warn!(
                    "a chunk is in no index segment; waiting, because the orchestrators may be reindexing it"
                );
            }
            self.clock.sleep(PUBLISHED_INTERVAL).await;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::{DomainId, LeaseId, Sha256};

    use super::*;

    fn key(n: u8) -> ObjectKey {
        let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([n; 32]) };
        ObjectPrefix::Pack(DomainId([0; 16])).object(name)
    }

    #[test]
    fn unconfirmed_damage_is_reported_with_backoff() {
        let mut unconfirmed = Unconfirmed { repository: RepositoryId([0; 16]), objects: BTreeMap::new() };
        unconfirmed.add([key(1), key(2), key(3)], UnixMillis(0));
        let mut ask = |keys: &[ObjectKey], hours: u64| {
            let now = UnixMillis(hours * REPORT_INTERVAL_MS);
            unconfirmed.ask(keys, now);
            unconfirmed.unanswered(now)
        };
        assert_eq!(ask(&[key(1)], 5), [key(2), key(3), key(1)]);
        assert_eq!(ask(&[key(1), key(2)], 6), [key(3), key(2), key(1)]);
        assert_eq!(ask(&[key(1), key(2)], 6), [key(3), key(2), key(1)], "that counts as one time");
        assert_eq!(
            [ask(&[], 7), ask(&[], 8)],
            [vec![key(3), key(2)], vec![key(3), key(2), key(1)]],
            "after twice as long"
        );
        unconfirmed.confirm(&[key(3).name]);
        let later = |times: u8| UnixMillis(REPORT_INTERVAL_MS << (4 + times));
        for times in 1..REPORTS_MAX {
            assert!(unconfirmed.unanswered(later(times)).contains(&key(2)), "{times}");
            unconfirmed.ask(&[key(1), key(2)], later(times));
        }
        let end = later(REPORTS_MAX);
        assert!(unconfirmed.unanswered(end).is_empty() && unconfirmed.objects.len() == 2);
        // A later job finds it again.
        unconfirmed.add([key(2), key(4)], end);
        assert_eq!(unconfirmed.unanswered(end), [key(4), key(2)]);
    }

    #[test]
    fn only_packs_are_avoided_without_confirmation() {
        let pack = key(1).prefix;
        let segment = ObjectPrefix::Index(DomainId([0; 16]));
        let found = UnixMillis(5);
        let last = UnixMillis(0);
        let is_of_use = |prefix, now, asked| DamageReport { found, asked, last }.is_of_use(prefix, UnixMillis(now));
        assert!(is_of_use(pack, 4 + AVOIDED_MS, REPORTS_MAX) && !is_of_use(pack, 5 + AVOIDED_MS, REPORTS_MAX));
        assert!(is_of_use(pack, 0, REPORTS_MAX), "a clock was set back");
        assert!(is_of_use(segment, 5, REPORTS_MAX - 1) && !is_of_use(segment, 5, REPORTS_MAX));
    }
}
