//! A round: compares the listings of the primary and a copy, and sends each side the objects that it lacks.
//!
//! Invariant: commits are listed first and stored last, and not at all if a prune may have moved data since the listing
//! began. Every snapshot in the copy is therefore complete (I21).
//!
//! Commits are never deleted, so the listings hold only a digest of each client's old ones: see `old_commits`.

use std::{collections::BTreeSet, time::Duration};

use control::{
    copies::{
        CopiedLeases, CopiedObject, CopyContents, ListingDifference, LocationListing, NewestLeases, ObjectDirectory,
        TransferStages, is_just_promoted,
    },
    ledger::{KnownDamage, PruneGeneration},
};
use protocol::{
    failure::{Code, Failure},
    ids::{ClientId, DomainId},
    names::ObjectKey,
    replicated::{CopyPhase, CopyRound, CopyStep, LocationState},
    time::UnixMillis,
};

use super::{
    LocationMemory, LocationTask, check::DamageHints, concurrent, store::FilteredListing, transfer::TransferTotals,
};
use crate::index::{store::DomainStore, unindexed};

/// The number of interruptions that end a round. Each attempt keeps what it has copied, so the later ones are short.
const INTERRUPTIONS_MAX: u32 = 8;
/// The delay before another attempt, in which a prune can end or a stale listing can catch up.
const INTERRUPTION_DELAY: Duration = Duration::from_secs(1);
/// The number of further passes in a round. Finding damage, returning lost objects, indexing them, fetching pruned packs
/// and copying the results may each take one.
const REPAIR_PASSES_MAX: u32 = 5;
/// The time for which one round waits for attestation in all. It covers the delay after a failed attestation.
pub(super) const ATTESTATION_TIMEOUT: Duration = Duration::from_secs(90);
const ATTESTATION_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The facts about a complete round that decide when the next one is due.
#[derive(Debug)]
pub struct LastRound {
    /// The duration of its listing.
    pub listing_time: Duration,
    /// The damage that it tried to repair.
    pub damage: KnownDamage,
    /// Whether it could send everything. Otherwise the copy may lack prune records.
    pub has_sent_all: bool,
}

/// The state of the ledger before a listing.
pub(super) struct RoundStart {
    at: UnixMillis,
    pub prune_generation: PruneGeneration,
    /// The objects that the primary must have. Packs are added after the listing.
    required: BTreeSet<ObjectKey>,
    damage: KnownDamage,
    newest_leases: NewestLeases,
}

impl RoundStart {
    /// Whether an object is a commit that no unpurged snapshot has, that a later one follows, and that is not suspect.
    pub(super) fn is_old_commit(&self, object: CopiedObject) -> bool {
        let is_tracked = |key: ObjectKey| self.required.contains(&key) || self.damage.suspects.contains(&key);
        self.newest_leases.is_old_commit(&object) && !object.key().is_some_and(is_tracked)
    }
}

/// The objects that one location may lack.
struct MissingObjects {
    objects: LocationListing,
    /// The clients whose old commits differ.
    differing_clients: Vec<ClientId>,
}

impl LocationTask {
    /// Runs a round to its end.
    pub(super) async fn run_round(&self, memory: &mut LocationMemory) -> Result<(), Failure> {
        let clock = &self.context.env.clock;
        let mut sent = TransferTotals::default();
        let mut returned = TransferTotals::default();
        let mut interruptions = 0;
        let mut repair_passes = 0;
        let mut has_replaced = false;
        let mut attestation_budget = ATTESTATION_TIMEOUT;
        while interruptions < INTERRUPTIONS_MAX {
            let mut start = self.start_pass().await?;
            let began = clock.monotonic();
            let listings = async {
                let primary = self.primary.list_all(|object| start.is_old_commit(object));
                tokio::try_join!(self.target.check_not_taken_over(), primary, self.list_copy(&start))
            };
            let (heads, primary, copy) = Box::pin(listings).await?;
            let listing_time = clock.monotonic().saturating_sub(began);
            self.request_ledger_backup(&heads);

            let packs = Box::pin(self.required_packs(&start, &copy.objects)).await?;
            start.required.extend(packs);
            let unlisted = self.check_required(&start.required, &[&primary.objects, &copy.objects]).await?;
            // A loss may mean that the disk was swapped between the listings of the commits and the data.
            let may_be_swapped = unlisted.missing > 0 && interruptions == 0;
            let is_listing_incomplete = unlisted.present > 0;
            if is_listing_incomplete || may_be_swapped {
                self.back_off_after_interruption(&mut interruptions).await;
                continue;
            }

            let is_in_copy = |key: &ObjectKey| copy.objects.contains(&CopiedObject::from(*key));
            let repairable = self.suspect_epochs().into_keys().filter(is_in_copy).collect();
            let rotten = self.repairable_in_copy(&primary.objects, &copy.objects)?;
            let stored = copy.bytes();
            let sent_before = sent.bytes;
            let ListingDifference { only_primary, only_copy, unequal_lengths: unequal } =
                ListingDifference::between(primary.objects, copy.objects);
            let damaged: LocationListing = unequal.iter().chain(rotten.iter()).collect();
            let only_primary = MissingObjects {
                objects: only_primary,
                differing_clients: primary.omitted.differing_from(&copy.omitted),
            };
            let only_copy =
                MissingObjects { objects: only_copy, differing_clients: copy.omitted.differing_from(&primary.omitted) };
            // A primary that is full must not keep new snapshots from the copy.
            let repaired = Box::pin(self.repair_primary(&start, only_copy, repairable, &mut returned, memory)).await;
            // Neither must an object that cannot be replaced, as under a credential that may not delete.
            let replacing = concurrent::filter_objects(&damaged, self.target.bytes_in_flight(), |object, _| {
                self.repair_both(object)
            });
            let (replaced, replace_failure) = match replacing.await {
                Ok(replaced) => (replaced, None),
                Err(failure) if failure.code == Code::Fenced => return Err(failure),
                Err(failure) => (LocationListing::default(), Some(failure)),
            };
            has_replaced |= !replaced.is_empty() || replace_failure.is_some();
            let is_sent = Box::pin(self.send_to_copy(&start, only_primary, &mut sent)).await?;
            if !is_sent {
                self.back_off_after_interruption(&mut interruptions).await;
                continue;
            }

            // A disk may be unplugged next, so newly found damage is repaired now, and the results of repairs are copied.
            if let Ok(has_repaired) = repaired {
                let damage = self.await_attestation(&mut attestation_budget).await;
                // Replacing an object changes its length, so only another listing gives the copy's size.
                let has_changed = has_repaired || !replaced.is_empty() || damage != start.damage;
                if has_changed && repair_passes < REPAIR_PASSES_MAX {
                    repair_passes += 1;
                    continue;
                }
            }
            // An attempt to replace an object may have changed the copy's damage, so the last check is outdated.
            let last_round = if has_replaced { None } else { memory.last_round.as_ref() };
            let damaged = Box::pin(self.check_damage_if_changed(&start, &sent, last_round)).await?;
            self.await_ledger_backup().await?;

            let TransferTotals { objects, bytes, skipped, .. } = sent;
            let returned = returned.objects;
            let stored = stored.saturating_add(bytes - sent_before);
            let round =
                CopyRound { began: start.at, ended: self.context.now(), objects, bytes, returned, damaged, stored };
            self.commit_step(CopyStep::Round(round)).await?;
            tracing::info!(copy = self.target.name(), objects, bytes, returned, damaged, "copy round finished");
            memory.last_round =
                Some(LastRound { listing_time, damage: start.damage, has_sent_all: skipped.is_empty() });
            // The scrub and the sweep that follow read this round from the ledger.
            self.context.log.catch_up().await?;
            return replace_failure.map_or(repaired.map(drop), Err);
        }
        Err(Failure::retry("prunes or incomplete listings kept interrupting the round; it will be tried again"))
    }

    async fn back_off_after_interruption(&self, interruptions: &mut u32) {
        *interruptions += 1;
        self.context.env.clock.sleep(INTERRUPTION_DELAY * *interruptions).await;
    }

    /// Confirms the claim, and captures the state of the ledger against which the next listing is judged.
    async fn start_pass(&self) -> Result<RoundStart, Failure> {
        // This entry advances the cluster time past that of every earlier commit.
        self.progress.begin_listing();
        self.commit_step(self.progress.report_step()).await?;
        self.check_claim().await?;
        let damage = self.primary_damage();
        let ledger = self.context.log.ledger().read();
        let repository = self.repository();
        Ok(RoundStart {
            at: ledger.cluster_time(),
            prune_generation: ledger.prune_generation(&repository),
            required: ledger.required_objects(&repository),
            damage,
            newest_leases: NewestLeases::of(&ledger, &repository),
        })
    }

    /// The packs that are named by the published segments which the copy lacks. A pack that the primary has lost before
    /// its first round is in neither listing, and its snapshots must not count as copied (I25).
    ///
    /// For a disk it reads all published segments, because the disk may be gone when the daily comparison finds a loss.
    async fn required_packs(&self, start: &RoundStart, copy: &LocationListing) -> Result<Vec<ObjectKey>, Failure> {
        let must_read = |key: ObjectKey| {
            let is_usable = start.required.contains(&key) && !start.damage.suspects.contains(&key);
            is_usable && (self.target.location.settings.is_removable || !copy.contains(&key.into()))
        };
        let mut required = Vec::new();
        for domain in self.stored_domains() {
            let store = DomainStore::open(&self.context, self.repository(), domain)?;
            let published = store.published_segments(|_| true).into_iter().map(|(name, _)| name);
            let segments = published.filter(|name| must_read(store.segment_key(*name))).collect();
            let packs = unindexed::named_packs(&store, segments).await?;
            required.extend(packs.into_iter().map(|name| store.pack_key(name)));
        }
        Ok(required)
    }

    /// Repairs the primary with everything that the copy has. Returns whether another pass may repair or copy more.
    async fn repair_primary(
        &self,
        start: &RoundStart,
        only_copy: MissingObjects,
        repairable: Vec<ObjectKey>,
        returned: &mut TransferTotals,
        memory: &mut LocationMemory,
    ) -> Result<bool, Failure> {
        let returned_before = returned.objects;
        self.send_to_primary(start, only_copy, returned).await?;
        // The return of one of these segments rebuilds the index from the packs, so they come last.
        let awaiting_round = self.segments_awaiting_round();
        let repairable_now = repairable.iter().copied().filter(|key| !awaiting_round.contains(key)).collect();
        for keys in [repairable_now, awaiting_round.iter().copied().collect()] {
            self.repair_suspects_from(std::slice::from_ref(&self.target), keys).await?;
        }

        let suspects = self.suspect_epochs();
        let has_returned_any = returned.objects > returned_before;
        let has_repaired_any = repairable.iter().any(|key| !suspects.contains_key(key));
        if has_returned_any || has_repaired_any {
            memory.unsalvaged_damage = None;
            self.index_returned_packs(&start.damage).await?;
            // A search of the pruned packs is expensive, so attestation first shows whether these objects are enough.
            return Ok(!start.damage.incomplete.is_empty());
        }
        if memory.unsalvaged_damage.as_ref() == Some(&start.damage) {
            return Ok(false);
        }
        let is_indexed = self.index_returned_packs(&start.damage).await?;
        let is_salvaged = self.salvage_pruned_packs(&start.damage, returned).await?;
        memory.unsalvaged_damage = Some(start.damage.clone());
        Ok(is_indexed || is_salvaged)
    }

    /// Waits until attestation has checked the effect of losses and repairs, and takes the time from `budget`.
    pub(super) async fn await_attestation(&self, budget: &mut Duration) -> KnownDamage {
        loop {
            let damage = self.primary_damage();
            if !damage.awaits_attestation || budget.is_zero() {
                return damage;
            }
            self.context.env.clock.sleep(ATTESTATION_POLL_INTERVAL).await;
            *budget = budget.saturating_sub(ATTESTATION_POLL_INTERVAL);
        }
    }

    /// The objects that the ledger lists as damaged in the copy, and that the primary may have intact.
    fn repairable_in_copy(
        &self,
        primary: &LocationListing,
        copy: &LocationListing,
    ) -> Result<LocationListing, Failure> {
        let suspects = self.suspect_epochs();
        let damage = self.location_state()?.damage.unwrap_or_default();
        let objects = damage.keys().filter(|key| !suspects.contains_key(key)).map(CopiedObject::from);
        Ok(objects
            .filter(|object| copy.contains(object))
            .filter_map(|object| Some((object, primary.len_of(&object)?)))
            .collect())
    }

    /// Checks the copy's damage, unless the result of the `last_round` round still stands. Some losses last for good,
    /// and must not cost a mark in every round. Returns the value for `CopyRound::damaged`.
    async fn check_damage_if_changed(
        &self,
        start: &RoundStart,
        sent: &TransferTotals,
        last_round: Option<&LastRound>,
    ) -> Result<u64, Failure> {
        let primary_damage = self.primary_damage();
        let skipped: Vec<ObjectKey> = sent.skipped.iter().filter_map(CopiedObject::key).collect();
        let is_primary_unchanged = last_round.is_some_and(|last_round| last_round.damage == primary_damage)
            && skipped.iter().all(|key| primary_damage.suspects.contains(key));

        let state = self.location_state()?;
        let holdings = CopyContents::of(&state);
        let damage = holdings.damage();
        let shortfall = holdings.shortfall(&self.context.log.ledger().read(), &self.repository());
        // The round may have brought data that attestation has not seen yet, and a person waits for the answer.
        let is_requested = state.requested > state.answered && !damage.snapshots.is_empty();
        let may_have_gained =
            is_requested || damage.has_unlisted_snapshots || shortfall.is_none_or(|shortfall| shortfall.curable > 0);

        if is_primary_unchanged && !may_have_gained && damage.unchecked.is_empty() {
            return Ok(self.count_damaged(start.at, damage, &state));
        }
        self.check_damage(start.at, &DamageHints { skipped, lacks_data: false }).await
    }

    /// Lists the copy without its old commits. The commits are listed before the data only just after a promotion.
    async fn list_copy(&self, start: &RoundStart) -> Result<FilteredListing, Failure> {
        let is_omitted = |object| start.is_old_commit(object);
        // Clients may still be writing to a former primary.
        if is_just_promoted(&self.primary.location, self.context.now()) {
            self.target.list_all(is_omitted).await
        } else {
            self.target.list_all_unordered(is_omitted).await
        }
    }

    /// Sends the copy what it lacks. Returns false if the round must start again.
    async fn send_to_copy(
        &self,
        start: &RoundStart,
        missing: MissingObjects,
        sent: &mut TransferTotals,
    ) -> Result<bool, Failure> {
        let MissingObjects { objects, differing_clients: clients } = missing;
        sent.skipped.clear();
        if objects.is_empty() && clients.is_empty() {
            return Ok(true);
        }
        self.progress.begin(CopyPhase::Copying, objects.count(), objects.total_bytes());
        let state = LocationState { round: self.last_round()?, ..self.location_state()? };
        let copied = CopiedLeases::of(&self.context.log.ledger().read(), &self.repository(), &state);
        let never_sent: LocationListing =
            state.damage.clone().unwrap_or_default().keys().map(|key| (key.into(), 0)).collect();
        let was_lost = |object: CopiedObject| copied.contains(object.name.lease) && !never_sent.contains(&object);
        let direction = (&self.primary, &self.target);
        let TransferStages { data, commits } = TransferStages::of(objects, &start.required);
        self.transfer(direction, data, &start.prune_generation, was_lost, sent).await?;
        self.check_claim_and_owner().await?;
        // A prune may have moved data since the listing, so the commits could arrive without their chunks (I21).
        if self.prune_generation() != start.prune_generation {
            return Ok(false);
        }
        let [unpurged, purged @ ..] = commits;
        let skipped_before = sent.skipped.len();
        self.transfer(direction, [unpurged], &start.prune_generation, was_lost, sent).await?;
        // A prune record must not hide a snapshot whose successor could not be copied.
        if sent.skipped.len() == skipped_before {
            self.transfer(direction, purged, &start.prune_generation, was_lost, sent).await?;
            Box::pin(self.send_old_commits(direction, start, &clients, was_lost, sent)).await?;
        }
        Ok(true)
    }

    /// Sends the primary what it lacks, apart from the objects that a prune has deleted.
    async fn send_to_primary(
        &self,
        start: &RoundStart,
        missing: MissingObjects,
        returned: &mut TransferTotals,
    ) -> Result<(), Failure> {
        let MissingObjects { mut objects, differing_clients: clients } = missing;
        let domains: BTreeSet<DomainId> = objects.iter().filter_map(|(object, _)| object.prunable_domain()).collect();
        for domain in domains {
            // A pack that was indexed again after its return is needed, whatever an old deletion record says.
            let is_required = |object: &CopiedObject| object.key().is_some_and(|key| start.required.contains(&key));
            let indexed =
                objects.extract(|object| object.directory == ObjectDirectory::Pack(domain) && is_required(object));
            let lost = self.classify_deletions(domain, &mut objects).await?.unrecorded;
            for (object, len) in lost.iter().chain(indexed.iter()) {
                objects.insert(object, len);
            }
        }
        self.progress.begin(CopyPhase::Copying, objects.count(), objects.total_bytes());
        // The last writes to a former primary are no sign of a failing disk.
        let is_loss = self.last_round()?.is_some() && !is_just_promoted(&self.primary.location, self.context.now());
        let TransferStages { data, commits } = TransferStages::of(objects, &start.required);
        let direction = (&self.target, &self.primary);
        for stages in [data, commits] {
            self.transfer(direction, stages, &start.prune_generation, |_| is_loss, returned).await?;
        }
        Box::pin(self.send_old_commits(direction, start, &clients, |_| is_loss, returned)).await?;
        let commits = std::mem::take(&mut returned.unlisted_commits);
        // Whatever could not be listed must be reported.
        let listed = Box::pin(self.list_returned(&commits)).await;
        Box::pin(self.record_returned(commits)).await.and(listed)
    }

    /// The last complete round between this copy and the current primary.
    fn last_round(&self) -> Result<Option<CopyRound>, Failure> {
        Ok(self.location_state()?.round.filter(|round| round.began > self.primary.location.since))
    }
}
