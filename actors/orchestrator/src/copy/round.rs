//! A round: compares the listings of the primary and a copy, and sends each side the objects that it lacks.
//!
//! Invariant: commits are listed first and stored last, and not at all if a prune may have moved data since the listing
//! began. Every snapshot in the copy is therefore complete (I21).

use std::{collections::BTreeSet, time::Duration};

use control::{
    copies::{Difference, Listing, Object, Stages, is_just_promoted},
    ledger::PruneGeneration,
};
use protocol::{
    failure::Failure,
    ids::{DomainId, LeaseId},
    names::ObjectKey,
    replicated::{CopyPhase, CopyRound, CopyStep},
    time::UnixMillis,
};

use super::{Memory, Task, concurrent, transfer::Sent};

/// The number of listings in one round. Each attempt keeps what it has copied, so the later ones are short.
const ATTEMPTS_MAX: u32 = 8;
/// The pause before another attempt, in which a prune can end or a stale listing can catch up.
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

/// The facts about a complete round that decide when the next one is due.
#[derive(Debug)]
pub struct LastRound {
    /// The duration of its listing.
    pub listing: Duration,
    /// The suspect objects that the copy lacks. If the primary regains one, its snapshots would wrongly count as copied.
    pub omitted: Vec<ObjectKey>,
    /// The suspect segments that it tried to repair.
    pub segments: BTreeSet<ObjectKey>,
}

/// The state of the ledger before a listing.
struct Start {
    at: UnixMillis,
    generation: PruneGeneration,
    required: BTreeSet<ObjectKey>,
    segments: BTreeSet<ObjectKey>,
}

impl Task {
    /// Runs a round to its end.
    pub(super) async fn round(&self, memory: &mut Memory) -> Result<(), Failure> {
        let clock = &self.context.env.clock;
        let mut sent = Sent::default();
        let mut returned = Sent::default();
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 {
                clock.sleep(ATTEMPT_PAUSE * attempt).await;
            }
            let start = self.start().await?;
            let began = clock.monotonic();
            let listings =
                async { tokio::try_join!(self.own.check_owner(), self.primary.list_all(), self.list_copy()) };
            let (heads, primary, copy) = Box::pin(listings).await?;
            let listing = clock.monotonic().saturating_sub(began);
            self.request_backup(&heads);
            let unlisted = self.check_required(&start.required, &[&primary, &copy]).await?;
            // A loss may mean that the disk was swapped between the listings of the commits and the data.
            if unlisted.present > 0 || unlisted.missing > 0 && attempt == 0 {
                continue;
            }
            let mut omitted: Vec<ObjectKey> = self.suspects().into_keys().collect();
            omitted.retain(|key| !copy.contains(&Object::from(*key)));
            let stored = copy.bytes();
            let sent_before = sent.bytes;
            let Difference { only_primary, only_copy, unequal } = Difference::between(primary, copy);
            // A primary that is full must not keep new snapshots from the copy.
            let sent_back = Box::pin(self.send_back(&start, only_copy, &mut returned)).await;
            concurrent::select(&unequal, self.own.bytes_in_flight(), |object, _| self.repair_both(object)).await?;
            if !Box::pin(self.send_forward(&start, only_primary, &mut sent)).await? {
                continue;
            }
            self.await_backup().await?;
            let Sent { objects, bytes, damaged, suspects } = sent;
            omitted.extend(suspects);
            let returned = returned.objects;
            let stored = stored.saturating_add(bytes - sent_before);
            let round =
                CopyRound { began: start.at, ended: self.context.now(), objects, bytes, returned, damaged, stored };
            self.step(CopyStep::Round(round)).await?;
            tracing::info!(copy = self.own.name(), objects, bytes, returned, damaged, "copy round finished");
            memory.round = Some(LastRound { listing, omitted, segments: start.segments });
            return sent_back;
        }
        Err(Failure::retry("prunes or incomplete listings kept interrupting the round; it will be tried again"))
    }

    async fn start(&self) -> Result<Start, Failure> {
        // This entry advances the cluster time past that of every earlier commit.
        self.progress.begin_listing();
        self.step(self.progress.report()).await?;
        self.check_claim().await?;
        let segments = self.segments_awaiting_round();
        let ledger = self.context.log.ledger().read();
        let repository = self.repository();
        Ok(Start {
            at: ledger.cluster_time(),
            generation: ledger.prune_generation(&repository),
            required: ledger.required_objects(&repository),
            segments,
        })
    }

    async fn list_copy(&self) -> Result<Listing, Failure> {
        // Clients may still be writing to a former primary.
        if is_just_promoted(&self.primary.location, self.context.now()) {
            self.own.list_all().await
        } else {
            self.own.list_all_unordered().await
        }
    }

    /// Sends the copy what it lacks. Returns false if the round must start again.
    async fn send_forward(&self, start: &Start, objects: Listing, sent: &mut Sent) -> Result<bool, Failure> {
        sent.damaged = 0;
        sent.suspects.clear();
        if objects.is_empty() {
            return Ok(true);
        }
        self.progress.begin(CopyPhase::Copying, objects.count(), objects.bytes());
        let copied = self.copied_leases()?;
        let was_lost = |object: Object| copied.contains(&object.name.lease);
        let direction = (&self.primary, &self.own);
        let Stages { data, commits } = Stages::of(objects, &start.required);
        self.transfer(direction, data, &start.generation, was_lost, sent).await?;
        self.check_current().await?;
        if self.prune_generation() != start.generation {
            return Ok(false);
        }
        let [unpurged, purged @ ..] = commits;
        let damaged_data = sent.damaged;
        self.transfer(direction, [unpurged], &start.generation, was_lost, sent).await?;
        // A prune record must not hide a snapshot whose successor could not be copied.
        if sent.damaged == damaged_data {
            self.transfer(direction, purged, &start.generation, was_lost, sent).await?;
        }
        Ok(true)
    }

    /// Sends the primary what it lacks, apart from the objects that a prune has deleted.
    async fn send_back(&self, start: &Start, mut objects: Listing, returned: &mut Sent) -> Result<(), Failure> {
        let domains: BTreeSet<DomainId> = objects.iter().filter_map(|(object, _)| object.prunable_in()).collect();
        for domain in domains {
            let lost = self.deletions(domain, &mut objects).await?.unrecorded;
            lost.iter().for_each(|(object, len)| objects.insert(object, len));
        }
        self.progress.begin(CopyPhase::Copying, objects.count(), objects.bytes());
        // The last writes to a former primary are no sign of a failing disk.
        let is_loss = self.last_round()?.is_some() && !is_just_promoted(&self.primary.location, self.context.now());
        let Stages { data, commits } = Stages::of(objects, &start.required);
        for stages in [data, commits] {
            self.transfer((&self.own, &self.primary), stages, &start.generation, |_| is_loss, returned).await?;
        }
        self.repair_suspects_from(std::slice::from_ref(&self.own), start.segments.iter().copied().collect()).await
    }

    /// The last complete round between this copy and the current primary.
    fn last_round(&self) -> Result<Option<CopyRound>, Failure> {
        Ok(self.state()?.round.filter(|round| round.began > self.primary.location.since))
    }

    /// The leases whose objects an earlier round has copied, so that the copy must have lost any that it lacks.
    fn copied_leases(&self) -> Result<BTreeSet<LeaseId>, Failure> {
        let Some(round) = self.last_round()?.filter(|round| round.damaged == 0) else { return Ok(BTreeSet::new()) };
        let ledger = self.context.log.ledger().read();
        let repository = self.repository();
        let snapshots = ledger.enrollments().flat_map(|enrollment| ledger.history_in(&enrollment.client, &repository));
        Ok(snapshots.filter(|snapshot| snapshot.at < round.began).map(|snapshot| snapshot.commit.lease).collect())
    }
}
