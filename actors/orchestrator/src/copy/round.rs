//! A round: compares the listings of the primary and a copy, and sends each side the objects that it lacks.
//!
//! Invariant: commits are listed first and stored last, and not at all if a prune may have moved data since the listing
//! began. Every snapshot in the copy is therefore complete (I21).
//!
//! Commits are never deleted, so the listings hold only a digest of each client's old ones: see `old_commits`.

use std::{collections::BTreeSet, time::Duration};

use control::{
    copies::{CopiedLeases, Difference, Directory, Holdings, Listing, NewestLeases, Object, Stages, is_just_promoted},
    ledger::{KnownDamage, PruneGeneration},
};
use protocol::{
    failure::{Code, Failure},
    ids::{ClientId, DomainId},
    names::ObjectKey,
    replicated::{CopyPhase, CopyRound, CopyStep, LocationState},
    time::UnixMillis,
};

use super::{Memory, Task, check::Leads, concurrent, store::Listed, transfer::Sent};
use crate::index::{store::DomainStore, unindexed};

/// The number of interruptions that end a round. Each attempt keeps what it has copied, so the later ones are short.
const ATTEMPTS_MAX: u32 = 8;
/// The delay before another attempt, in which a prune can end or a stale listing can catch up.
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// The number of further passes in a round. Finding damage, returning lost objects, indexing them, fetching pruned packs
/// and copying the results may each take one.
const REPAIR_PASSES_MAX: u32 = 5;
/// The time for which one round waits for attestation in all. It covers the delay after a failed attestation.
pub(super) const ATTESTATION_TIMEOUT: Duration = Duration::from_secs(90);
const ATTESTATION_POLL: Duration = Duration::from_millis(500);

/// The facts about a complete round that decide when the next one is due.
#[derive(Debug)]
pub struct LastRound {
    /// The duration of its listing.
    pub listing: Duration,
    /// The damage that it tried to repair.
    pub damage: KnownDamage,
    /// Whether it could send everything. Otherwise the copy may lack prune records.
    pub is_unhindered: bool,
}

/// The state of the ledger before a listing.
pub(super) struct Start {
    at: UnixMillis,
    pub generation: PruneGeneration,
    /// The objects that the primary must have. Packs are added after the listing.
    required: BTreeSet<ObjectKey>,
    damage: KnownDamage,
    newest: NewestLeases,
}

impl Start {
    /// Whether an object is a commit that no unpurged snapshot has, that a later one follows, and that is not suspect.
    pub(super) fn is_old_commit(&self, object: Object) -> bool {
        let is_tracked = |key: ObjectKey| self.required.contains(&key) || self.damage.suspects.contains(&key);
        self.newest.follow(&object) && !object.key().is_some_and(is_tracked)
    }
}

/// The objects that one location may lack.
struct Missing {
    objects: Listing,
    /// The clients whose old commits differ.
    clients: Vec<ClientId>,
}

impl Task {
    /// Runs a round to its end.
    pub(super) async fn round(&self, memory: &mut Memory) -> Result<(), Failure> {
        let clock = &self.context.env.clock;
        let mut sent = Sent::default();
        let mut returned = Sent::default();
        let mut interruptions = 0;
        let mut repair_passes = 0;
        let mut has_replaced = false;
        let mut attestation_budget = ATTESTATION_TIMEOUT;
        while interruptions < ATTEMPTS_MAX {
            let mut start = self.start().await?;
            let began = clock.monotonic();
            let listings = async {
                let primary = self.primary.list_all(|object| start.is_old_commit(object));
                tokio::try_join!(self.own.check_owner(), primary, self.list_copy(&start))
            };
            let (heads, primary, copy) = Box::pin(listings).await?;
            let listing_time = clock.monotonic().saturating_sub(began);
            self.request_backup(&heads);

            let packs = Box::pin(self.required_packs(&start, &copy.objects)).await?;
            start.required.extend(packs);
            let unlisted = self.check_required(&start.required, &[&primary.objects, &copy.objects]).await?;
            // A loss may mean that the disk was swapped between the listings of the commits and the data.
            let may_be_swapped = unlisted.missing > 0 && interruptions == 0;
            let is_listing_incomplete = unlisted.present > 0;
            if is_listing_incomplete || may_be_swapped {
                self.pause_after_interruption(&mut interruptions).await;
                continue;
            }

            let is_in_copy = |key: &ObjectKey| copy.objects.contains(&Object::from(*key));
            let repairable = self.suspects().into_keys().filter(is_in_copy).collect();
            let rotten = self.known_rot(&primary.objects, &copy.objects)?;
            let stored = copy.bytes();
            let sent_before = sent.bytes;
            let Difference { only_primary, only_copy, unequal } = Difference::between(primary.objects, copy.objects);
            let damaged: Listing = unequal.iter().chain(rotten.iter()).collect();
            let only_primary =
                Missing { objects: only_primary, clients: primary.omitted.differing_from(&copy.omitted) };
            let only_copy = Missing { objects: only_copy, clients: copy.omitted.differing_from(&primary.omitted) };
            // A primary that is full must not keep new snapshots from the copy.
            let repaired = Box::pin(self.repair_primary(&start, only_copy, repairable, &mut returned, memory)).await;
            // Neither must an object that cannot be replaced, as under a credential that may not delete.
            let replacing =
                concurrent::select(&damaged, self.own.bytes_in_flight(), |object, _| self.repair_both(object));
            let (replaced, replace_failure) = match replacing.await {
                Ok(replaced) => (replaced, None),
                Err(failure) if failure.code == Code::Fenced => return Err(failure),
                Err(failure) => (Listing::default(), Some(failure)),
            };
            has_replaced |= !replaced.is_empty() || replace_failure.is_some();
            let is_sent = Box::pin(self.send_forward(&start, only_primary, &mut sent)).await?;
            if !is_sent {
                self.pause_after_interruption(&mut interruptions).await;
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
            let last_round = if has_replaced { None } else { memory.round.as_ref() };
            let damaged = Box::pin(self.check_if_changed(&start, &sent, last_round)).await?;
            self.await_backup().await?;

            let Sent { objects, bytes, skipped, .. } = sent;
            let returned = returned.objects;
            let stored = stored.saturating_add(bytes - sent_before);
            let round =
                CopyRound { began: start.at, ended: self.context.now(), objects, bytes, returned, damaged, stored };
            self.step(CopyStep::Round(round)).await?;
            tracing::info!(copy = self.own.name(), objects, bytes, returned, damaged, "copy round finished");
            memory.round =
                Some(LastRound { listing: listing_time, damage: start.damage, is_unhindered: skipped.is_empty() });
            // The scrub and the sweep that follow read this round from the ledger.
            self.context.log.sync().await?;
            return replace_failure.map_or(repaired.map(drop), Err);
        }
        Err(Failure::retry("prunes or incomplete listings kept interrupting the round; it will be tried again"))
    }

    async fn pause_after_interruption(&self, interruptions: &mut u32) {
        *interruptions += 1;
        self.context.env.clock.sleep(ATTEMPT_PAUSE * *interruptions).await;
    }

    /// Confirms the claim, and captures the state of the ledger against which the next listing is judged.
    async fn start(&self) -> Result<Start, Failure> {
        // This entry advances the cluster time past that of every earlier commit.
        self.progress.begin_listing();
        self.step(self.progress.report()).await?;
        self.check_claim().await?;
        let damage = self.known_damage();
        let ledger = self.context.log.ledger().read();
        let repository = self.repository();
        Ok(Start {
            at: ledger.cluster_time(),
            generation: ledger.prune_generation(&repository),
            required: ledger.required_objects(&repository),
            damage,
            newest: NewestLeases::of(&ledger, &repository),
        })
    }

    /// The packs that are named by the published segments which the copy lacks. A pack that the primary has lost before
    /// its first round is in neither listing, and its snapshots must not count as copied (I25).
    ///
    /// For a disk it reads all published segments, because the disk may be gone when the daily comparison finds a loss.
    async fn required_packs(&self, start: &Start, copy: &Listing) -> Result<Vec<ObjectKey>, Failure> {
        let must_read = |key: ObjectKey| {
            let is_usable = start.required.contains(&key) && !start.damage.suspects.contains(&key);
            is_usable && (self.own.location.settings.is_removable || !copy.contains(&key.into()))
        };
        let mut required = Vec::new();
        for domain in self.domains() {
            let store = DomainStore::open(&self.context, self.repository(), domain)?;
            let published = store.published(|_| true).into_iter().map(|(name, _)| name);
            let segments = published.filter(|name| must_read(store.segment(*name))).collect();
            let packs = unindexed::named_packs(&store, segments).await?;
            required.extend(packs.into_iter().map(|name| store.pack(name)));
        }
        Ok(required)
    }

    /// Repairs the primary with everything that the copy has. Returns whether another pass may repair or copy more.
    async fn repair_primary(
        &self,
        start: &Start,
        only_copy: Missing,
        repairable: Vec<ObjectKey>,
        returned: &mut Sent,
        memory: &mut Memory,
    ) -> Result<bool, Failure> {
        let returned_before = returned.objects;
        self.send_back(start, only_copy, returned).await?;
        // The return of one of these segments rebuilds the index from the packs, so they come last.
        let awaiting_round = self.segments_awaiting_round();
        let repairable_now = repairable.iter().copied().filter(|key| !awaiting_round.contains(key)).collect();
        for keys in [repairable_now, awaiting_round.iter().copied().collect()] {
            self.repair_suspects_from(std::slice::from_ref(&self.own), keys).await?;
        }

        let suspects = self.suspects();
        let has_returned_any = returned.objects > returned_before;
        let has_repaired_any = repairable.iter().any(|key| !suspects.contains_key(key));
        if has_returned_any || has_repaired_any {
            memory.unsalvaged = None;
            self.index_returned(&start.damage).await?;
            // A search of the pruned packs is expensive, so attestation first shows whether these objects are enough.
            return Ok(!start.damage.incomplete.is_empty());
        }
        if memory.unsalvaged.as_ref() == Some(&start.damage) {
            return Ok(false);
        }
        let is_indexed = self.index_returned(&start.damage).await?;
        let is_salvaged = self.salvage(&start.damage, returned).await?;
        memory.unsalvaged = Some(start.damage.clone());
        Ok(is_indexed || is_salvaged)
    }

    /// Waits until attestation has checked the effect of losses and repairs, and takes the time from `budget`.
    pub(super) async fn await_attestation(&self, budget: &mut Duration) -> KnownDamage {
        loop {
            let damage = self.known_damage();
            if !damage.is_unchecked || budget.is_zero() {
                return damage;
            }
            self.context.env.clock.sleep(ATTESTATION_POLL).await;
            *budget = budget.saturating_sub(ATTESTATION_POLL);
        }
    }

    /// The objects that the ledger lists as damaged in the copy, and that the primary may have intact.
    fn known_rot(&self, primary: &Listing, copy: &Listing) -> Result<Listing, Failure> {
        let suspects = self.suspects();
        let damage = self.state()?.damage().unwrap_or_default();
        let objects = damage.keys().filter(|key| !suspects.contains_key(key)).map(Object::from);
        Ok(objects
            .filter(|object| copy.contains(object))
            .filter_map(|object| Some((object, primary.get(&object)?)))
            .collect())
    }

    /// Checks the copy's damage, unless the result of the `last_round` round still stands. Some losses last for good,
    /// and must not cost a mark in every round. Returns the value for `CopyRound::damaged`.
    async fn check_if_changed(
        &self,
        start: &Start,
        sent: &Sent,
        last_round: Option<&LastRound>,
    ) -> Result<u64, Failure> {
        let primary_damage = self.known_damage();
        let skipped: Vec<ObjectKey> = sent.skipped.iter().filter_map(Object::key).collect();
        let is_primary_unchanged = last_round.is_some_and(|last_round| last_round.damage == primary_damage)
            && skipped.iter().all(|key| primary_damage.suspects.contains(key));

        let state = self.state()?;
        let holdings = Holdings::of(&state);
        let damage = holdings.damage();
        let shortfall = holdings.shortfall(&self.context.log.ledger().read(), &self.repository());
        // The round may have brought data that attestation has not seen yet, and a person waits for the answer.
        let is_requested = state.requested > state.answered && !damage.snapshots.is_empty();
        let may_have_gained =
            is_requested || damage.has_unlisted_snapshots || shortfall.is_none_or(|shortfall| shortfall.curable > 0);

        if is_primary_unchanged && !may_have_gained && damage.unchecked.is_empty() {
            return Ok(self.count_damaged(start.at, damage, &state));
        }
        self.check_damage(start.at, &Leads { skipped, lacks_data: false }).await
    }

    /// Lists the copy without its old commits. The commits are listed before the data only just after a promotion.
    async fn list_copy(&self, start: &Start) -> Result<Listed, Failure> {
        let is_omitted = |object| start.is_old_commit(object);
        // Clients may still be writing to a former primary.
        if is_just_promoted(&self.primary.location, self.context.now()) {
            self.own.list_all(is_omitted).await
        } else {
            self.own.list_all_unordered(is_omitted).await
        }
    }

    /// Sends the copy what it lacks. Returns false if the round must start again.
    async fn send_forward(&self, start: &Start, missing: Missing, sent: &mut Sent) -> Result<bool, Failure> {
        let Missing { objects, clients } = missing;
        sent.skipped.clear();
        if objects.is_empty() && clients.is_empty() {
            return Ok(true);
        }
        self.progress.begin(CopyPhase::Copying, objects.count(), objects.bytes());
        let state = LocationState { round: self.last_round()?, ..self.state()? };
        let copied = CopiedLeases::of(&self.context.log.ledger().read(), &self.repository(), &state);
        let never_sent: Listing = state.damage().unwrap_or_default().keys().map(|key| (key.into(), 0)).collect();
        let was_lost = |object: Object| copied.contains(object.name.lease) && !never_sent.contains(&object);
        let direction = (&self.primary, &self.own);
        let Stages { data, commits } = Stages::of(objects, &start.required);
        self.transfer(direction, data, &start.generation, was_lost, sent).await?;
        self.check_current().await?;
        // A prune may have moved data since the listing, so the commits could arrive without their chunks (I21).
        if self.prune_generation() != start.generation {
            return Ok(false);
        }
        let [unpurged, purged @ ..] = commits;
        let skipped_before = sent.skipped.len();
        self.transfer(direction, [unpurged], &start.generation, was_lost, sent).await?;
        // A prune record must not hide a snapshot whose successor could not be copied.
        if sent.skipped.len() == skipped_before {
            self.transfer(direction, purged, &start.generation, was_lost, sent).await?;
            Box::pin(self.send_old_commits(direction, start, &clients, was_lost, sent)).await?;
        }
        Ok(true)
    }

    /// Sends the primary what it lacks, apart from the objects that a prune has deleted.
    async fn send_back(&self, start: &Start, missing: Missing, returned: &mut Sent) -> Result<(), Failure> {
        let Missing { mut objects, clients } = missing;
        let domains: BTreeSet<DomainId> = objects.iter().filter_map(|(object, _)| object.prunable_in()).collect();
        for domain in domains {
            // A pack that was indexed again after its return is needed, whatever an old deletion record says.
            let is_required = |object: &Object| object.key().is_some_and(|key| start.required.contains(&key));
            let indexed = objects.extract(|object| object.directory == Directory::Pack(domain) && is_required(object));
            let lost = self.deletions(domain, &mut objects).await?.unrecorded;
            for (object, len) in lost.iter().chain(indexed.iter()) {
                objects.insert(object, len);
            }
        }
        self.progress.begin(CopyPhase::Copying, objects.count(), objects.bytes());
        // The last writes to a former primary are no sign of a failing disk.
        let is_loss = self.last_round()?.is_some() && !is_just_promoted(&self.primary.location, self.context.now());
        let Stages { data, commits } = Stages::of(objects, &start.required);
        let direction = (&self.own, &self.primary);
        for stages in [data, commits] {
            self.transfer(direction, stages, &start.generation, |_| is_loss, returned).await?;
        }
        Box::pin(self.send_old_commits(direction, start, &clients, |_| is_loss, returned)).await?;
        Box::pin(self.record_returned(std::mem::take(&mut returned.unlisted_commits))).await
    }

    /// The last complete round between this copy and the current primary.
    fn last_round(&self) -> Result<Option<CopyRound>, Failure> {
        Ok(self.state()?.round.filter(|round| round.began > self.primary.location.since))
    }
}
