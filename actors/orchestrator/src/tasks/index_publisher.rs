//! The leader's task that publishes and merges index segments, and checks suspect and missing objects.
//!
//! Pending work is in the ledger (`control::index::publishing`), so the next leader resumes it. Segments that a dead
//! leader wrote but did not publish are garbage under an ended claim.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use control::{
    index::{
        deferred::{DeferredIndexWork, IndexWorkItem},
        publishing::{self, IndexTask},
    },
    ledger::DedupState,
};
use probe::Point;
use protocol::{
    backoff::Backoff,
    failure::{Code, Failure},
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    limits,
    names::ObjectName,
};

use crate::{
    context::Context,
    damage::{
        inventory,
        recheck::{RereadScope, clear_intact, clear_reappeared},
    },
    index::{
        heads::SegmentHeads,
        merge, own_segments,
        read_retries::ChoreRound,
        reindex, repair,
        store::{DomainStore, IndexPublisher},
        suspect_quota::SuspectQuotas,
    },
    rounds,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval between checks for suspect objects that have returned. Each backup also triggers one.
const REVIEW_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between rereads of a damaged object.
const REREAD_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval between full comparisons of the index with the storage's listing.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The delay before an incomplete comparison is retried.
const COMPARISON_RETRY_DELAY: Duration = Duration::from_secs(3600);
/// The cap on exponential backoff after a domain-wide failure.
const BACKOFF_MAX: Duration = Duration::from_secs(600);
/// Pieces of work in one domain before the next has its turn.
const CHORES_PER_TURN: usize = 16;

/// Clients' segments that wait to be published.
type WaitingSegments = BTreeSet<(ClientId, ObjectName)>;

/// Runs the publisher.
pub async fn run(context: Context) {
    let task = PublisherTask { context, memory: Mutex::default(), heads: SegmentHeads::default() };
    loop {
        if task.context.log.is_leader() {
            task.round().await;
        }
        let is_late = probe::buggify(Point::PublisherSleeps);
        rounds::wait(&*task.context.env.clock, if is_late { 6 * INTERVAL } else { INTERVAL }).await;
    }
}

/// The publisher's in-memory state, which is safe to lose.
#[derive(Default)]
struct PublisherMemory {
    /// The deadline and length of each failed domain's backoff.
    backoffs: BTreeMap<(RepositoryId, DomainId), (Duration, Duration)>,
    deferred: DeferredIndexWork,
    suspect_quotas: SuspectQuotas,
    /// The time of the next check of suspect objects.
    review_at: BTreeMap<(RepositoryId, DomainId), Duration>,
    /// The time of the next reread of damaged objects.
    reread_at: BTreeMap<(RepositoryId, DomainId), Duration>,
    /// The request for a new index for which all damaged objects were read, so that a retry does not read them again.
    reread_for: BTreeMap<(RepositoryId, DomainId), LeaseId>,
    /// The time of the next full comparison.
    compare_at: BTreeMap<(RepositoryId, DomainId), Duration>,
}

struct PublisherTask {
    context: Context,
    memory: Mutex<PublisherMemory>,
    /// The heads of published segments among strangers, in whose filters each publication looks for common chunks.
    heads: SegmentHeads,
}

impl PublisherTask {
    fn with_memory<R>(&self, access: impl FnOnce(&mut PublisherMemory) -> R) -> R {
        access(&mut self.memory.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Gives a turn to each domain that is not backing off after a failure.
    async fn round(&self) {
        for domain_key in self.context.stored_domains() {
            let (repository, domain) = domain_key;
            let now = || self.context.env.clock.monotonic();
            if self.with_memory(|memory| memory.backoffs.get(&domain_key).is_some_and(|(until, _)| *until > now())) {
                continue;
            }
            let Err(failure) = self.serve_domain(repository, domain).await else {
                self.with_memory(|memory| memory.backoffs.remove(&domain_key));
                continue;
            };
            tracing::warn!(%failure, domain = domain.short(), "cannot publish index segments");
            self.with_memory(|memory| match failure.code {
                // The next turn takes a new claim.
                Code::Fenced => {}
                // The storage or the log rejects writes. Back off, because each attempt wastes many reads.
                _ => {
                    let previous = memory.backoffs.get(&domain_key).map_or(Duration::ZERO, |(_, delay)| *delay);
                    let delay = Backoff::new(INTERVAL, BACKOFF_MAX).after(previous);
                    memory.backoffs.insert(domain_key, (now() + delay, delay));
                }
            });
        }
    }

    /// Runs one domain's due checks of suspect and missing objects, and then rebuilds, publishes and merges its index.
    async fn serve_domain(&self, repository: RepositoryId, domain: DomainId) -> Result<(), Failure> {
        let domain_key = (repository, domain);
        let now = self.context.env.clock.monotonic();
        let is_due = |at: &BTreeMap<_, Duration>| at.get(&domain_key).is_none_or(|at| *at <= now);
        if self.with_memory(|memory| is_due(&memory.review_at)) {
            self.with_memory(|memory| memory.review_at.insert(domain_key, now + REVIEW_INTERVAL));
            let turn = (now.as_secs() / REVIEW_INTERVAL.as_secs()) as usize;
            clear_reappeared(&DomainStore::open(&self.context, repository, domain)?, Some(turn)).await?;
        }
        if self.with_memory(|memory| is_due(&memory.reread_at)) {
            self.with_memory(|memory| memory.reread_at.insert(domain_key, now + REREAD_INTERVAL));
            clear_intact(&DomainStore::open(&self.context, repository, domain)?, RereadScope::Sample).await?;
        }
        if self.with_memory(|memory| is_due(&memory.compare_at)) || probe::buggify(Point::ComparisonEarly) {
            // This earlier time stays if the comparison fails.
            self.with_memory(|memory| memory.compare_at.insert(domain_key, now + COMPARISON_RETRY_DELAY));
            inventory::check_all(&self.context, repository, domain).await?;
            self.with_memory(|memory| memory.compare_at.insert(domain_key, now + COMPARISON_INTERVAL));
        }
        // Even if this fails, the chores merge what it has published, so that the next attempt has room.
        let reindexed = self.reindex_if_needed(repository, domain).await;
        self.run_chores(repository, domain).await.and(reindexed)
    }

    async fn reindex_if_needed(&self, repository: RepositoryId, domain: DomainId) -> Result<(), Failure> {
        if !self.context.log.ledger().read().dedup_state(&repository, &domain).is_some_and(DedupState::needs_reindex) {
            return Ok(());
        }
        let store = DomainStore::open(&self.context, repository, domain)?;
        // An admin asks for this after an undelete. Until the next hourly reread, whole snapshots would count as damaged.
        let domain_key = (repository, domain);
        if let Some(request) = store.with_reuse(|reuse| reuse.pruning().reindex_request()).flatten()
            && self.with_memory(|memory| memory.reread_for.get(&domain_key) != Some(&request))
        {
            Box::pin(clear_intact(&store, RereadScope::All)).await?;
            self.with_memory(|memory| memory.reread_for.insert(domain_key, request));
        }
        let _publishing = self.context.publish_lock.lock().await;
        reindex::reindex(&self.context, &IndexPublisher::open(&self.context, repository, domain).await?).await
    }

    /// Publishes, merges or repairs segments until nothing is left to do, at most `CHORES_PER_TURN` times.
    async fn run_chores(&self, repository: RepositoryId, domain: DomainId) -> Result<(), Failure> {
        let waiting = {
            let ledger = self.context.log.ledger().read();
            ledger.dedup_state(&repository, &domain).and_then(waiting_if_few).cloned()
        };
        for _ in 0..CHORES_PER_TURN {
            if probe::buggify(Point::PublisherRests) {
                return Ok(());
            }
            let _publishing = self.context.publish_lock.lock().await;
            let Some(chore) = self.next_chore(&repository, &domain, waiting.as_ref()) else { return Ok(()) };
            let publisher = IndexPublisher::open(&self.context, repository, domain).await?;
            let mut round = ChoreRound::new(&publisher);
            let done = self.run_chore(chore, &publisher, &mut round).await;
            self.with_memory(|memory| memory.deferred.extend(round.deferred));
            done?;
        }
        Ok(())
    }

    async fn run_chore(
        &self,
        chore: IndexTask,
        publisher: &IndexPublisher,
        round: &mut ChoreRound<'_>,
    ) -> Result<(), Failure> {
        let mut suspect_quotas = self.with_memory(|memory| memory.suspect_quotas.clone());
        let done = match chore {
            IndexTask::Publish { scope, segments: own } => {
                let is_private = scope.is_some();
                Box::pin(own_segments::publish(publisher, is_private, own, &mut suspect_quotas, round, &self.heads))
                    .await
            }
            IndexTask::Merge { scope, runs } => {
                let first = runs.iter().flatten().next().copied();
                match (merge::merge_runs(publisher, scope, runs).await, first) {
                    (Err(failure), Some(first)) => {
                        round.defer_failed(IndexWorkItem::Runs(first), failure).await.map(drop)
                    }
                    _ => Ok(()),
                }
            }
            IndexTask::Repair { scope, leases: lost } => {
                repair::reindex_leases(publisher, scope, lost, &mut suspect_quotas, round).await
            }
        };
        self.with_memory(|memory| memory.suspect_quotas = suspect_quotas);
        done
    }

    /// Chooses the next chore, or `None` if there is none. Segments that were not `waiting` when the turn began are
    /// left to the next one. A steady stream of backups then makes one publication in each round, and leaves time for
    /// merges.
    fn next_chore(
        &self,
        repository: &RepositoryId,
        domain: &DomainId,
        waiting: Option<&WaitingSegments>,
    ) -> Option<IndexTask> {
        let trust = self.context.records.set().read().domain(domain)?.trust;
        let ledger = self.context.log.ledger().read();
        let reuse = ledger.dedup_state(repository, domain)?;
        let now = self.context.env.clock.monotonic();
        let mut deferred = self.with_memory(|memory| {
            memory.deferred.drop_old_entries(now);
            memory.deferred.clone()
        });
        if let Some((present, earlier)) = waiting_if_few(reuse).zip(waiting) {
            for (client, name) in present.difference(earlier) {
                deferred.defer_forever(IndexWorkItem::Own(*client, *name));
            }
        }
        let mut chore = publishing::next_task(reuse, trust, &deferred, now)?;
        if let IndexTask::Publish { scope: Some(client), segments: own } = &mut chore {
            own.extend(publishing::segments_of_other_members(reuse, client, &deferred, now));
            own.truncate(limits::PUBLISH_OWN_SEGMENTS_MAX);
        }
        Some(chore)
    }
}

/// The segments that wait to be published, unless there are more than one turn can take.
fn waiting_if_few(reuse: &DedupState) -> Option<&WaitingSegments> {
    Some(reuse.unpublished()).filter(|own| own.len() <= CHORES_PER_TURN * limits::PUBLISH_OWN_SEGMENTS_MAX)
}
