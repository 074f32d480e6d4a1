//! The state of each location of a storage, and the facts that copying takes from the ledger.
//!
//! A location is the primary of a storage or one of its copies. A round brings a copy up to date, and a claim is a
//! leader's exclusive right to work on a location.
//!
//! Invariant: only the last claim of a location takes steps, and a request is answered only by a run that began after
//! it.

use std::collections::BTreeSet;

use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::Slot,
    replicated::{
        CopyDamage, CopyError, CopyRepairs, CopyRequest, CopyRound, CopyStep, CopySweep, DeleteProtection,
        LocationState, ReturnedBackups, SnapshotRecord,
    },
    time::UnixMillis,
};

use crate::ledger::{
    Ledger, LogPosition,
    prune::state::{BatchPhase, truncated_text},
};

/// A value that changes whenever a prune in a repository purges snapshots or condemns a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PruneGeneration(Vec<DomainPruneProgress>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct DomainPruneProgress {
    purged_count: u64,
    fence: Option<LeaseId>,
    is_fenced: bool,
}

pub(in crate::ledger) fn correct_dates(state: &mut LocationState, correct: impl Fn(UnixMillis) -> UnixMillis) {
    if let Some(round) = &mut state.round {
        round.began = correct(round.began);
        round.ended = correct(round.ended);
    }
    if let Some(error) = &mut state.error {
        error.since = correct(error.since);
    }
    if let Some(sweep) = &mut state.sweep {
        sweep.at = correct(sweep.at);
    }
    if let Some(repairs) = &mut state.repairs {
        repairs.at = correct(repairs.at);
    }
    state.scrub.at = state.scrub.at.map(&correct);
    state.scrub.completed = state.scrub.completed.map(&correct);
    if let Some(backups) = &mut state.returned_backups {
        backups.at = correct(backups.at);
    }
}

/// Queues corrupt objects for a check of their effect. Objects that are already listed, or exceed the limit, are
/// skipped.
fn add_unchecked(damage: &mut CopyDamage, objects: &[ObjectKey]) {
    for key in objects {
        if !damage.has_object(key) && damage.unchecked.len() < limits::COPY_UNCHECKED_OBJECTS_MAX {
            damage.unchecked.push(*key);
        }
    }
}

/// The objects and snapshots that are known to be missing or corrupt in a copy.
pub(crate) fn copy_damage(state: &LocationState) -> CopyDamage {
    // A round in an old log only counts the damage.
    let has_unlisted_snapshots = state.round.is_some_and(|round| round.damaged > 0);
    state.damage.clone().unwrap_or(CopyDamage { has_unlisted_snapshots, ..CopyDamage::default() })
}

fn record_corrupt(state: &mut LocationState, objects: &[ObjectKey]) {
    let mut damage = copy_damage(state);
    add_unchecked(&mut damage, objects);
    state.damage = Some(damage);
}

/// Stores the result of a check. An object that was found corrupt during the check stays unchecked.
fn record_check(state: &mut LocationState, mut damage: CopyDamage, examined: &[ObjectKey]) {
    let mut found_meanwhile = state.damage.clone().unwrap_or_default().unchecked;
    found_meanwhile.retain(|key| !examined.contains(key));
    add_unchecked(&mut damage, &found_meanwhile);
    state.damage = Some(damage);
}

fn record_returned_backups(state: &mut LocationState, backups: &ReturnedBackups, now: UnixMillis) {
    let shorten = |name: &String| name.chars().take(limits::LABEL_BYTES_MAX).collect();
    let newest = backups.newest.iter().map(|(name, id)| (shorten(name), *id)).collect();
    state.returned_backups = Some(ReturnedBackups { at: now, count: backups.count, newest });
}

/// Ends a run, and answers the request with this number if it is still open.
fn finish_run(state: &mut LocationState, request: u64, error: Option<String>, now: UnixMillis) {
    if (state.answered + 1..=state.requested).contains(&request) {
        state.answered = request;
        state.answer.clone_from(&error);
    }
    if state.answered == state.requested {
        state.request = CopyRequest::default();
    }
    let since = state.error.as_ref().map_or(now, |error| error.since);
    state.error = error.map(|message| CopyError { since, message });
    state.progress = None;
}

/// Adds repaired objects to the counts. The recent count restarts after `REPAIRS_RECENT_SECS` without a repair.
fn count_repairs(state: &mut LocationState, objects: u64, now: UnixMillis) {
    let recent = state.repairs.filter(|repairs| now < repairs.at.plus_secs(limits::REPAIRS_RECENT_SECS));
    state.repairs = Some(CopyRepairs {
        at: now,
        recent: recent.map_or(0, |repairs| repairs.recent).saturating_add(objects),
        total: state.repairs.map_or(0, |repairs| repairs.total).saturating_add(objects),
    });
}

impl Ledger {
    /// The state of a location, with corrected dates.
    pub fn location_state(&self, repository: &RepositoryId, slot: Slot) -> LocationState {
        let mut state = self.locations.get(&(*repository, slot)).cloned().unwrap_or_default();
        correct_dates(&mut state, |date| self.corrected_time(date));
        state
    }

    fn location_mut(&mut self, repository: &RepositoryId, slot: Slot) -> Result<&mut LocationState, Failure> {
        if self.locations.len() >= limits::LOCATIONS_MAX && !self.locations.contains_key(&(*repository, slot)) {
            return Err(Failure::invalid(format!("a cluster can have at most {} locations", limits::LOCATIONS_MAX)));
        }
        Ok(self.locations.entry((*repository, slot)).or_default())
    }

    /// Records a request for a run, and returns its number.
    pub(in crate::ledger) fn request_copy(
        &mut self,
        repository: &RepositoryId,
        slot: Slot,
        request: CopyRequest,
    ) -> Result<u64, Failure> {
        let state = self.location_mut(repository, slot)?;
        state.request.prune |= request.prune;
        state.request.read |= request.read;
        state.requested += 1;
        Ok(state.requested)
    }

    /// The number of runs that were ever requested, in all locations.
    pub fn copy_request_count(&self) -> u64 {
        self.locations.values().map(|state| state.requested).sum()
    }

    /// Ends the earlier claim of a location, and returns a new one.
    pub(in crate::ledger) fn claim_location(
        &mut self,
        position: LogPosition,
        repository: &RepositoryId,
        slot: Slot,
    ) -> Result<LeaseId, Failure> {
        let claim = self.lease_id_at(position)?.of_claim();
        let state = self.location_mut(repository, slot)?;
        state.claim = Some(claim);
        state.progress = None;
        Ok(claim)
    }

    /// Applies a report of the leader that has claimed a location.
    pub(in crate::ledger) fn apply_copy_step(
        &mut self,
        (repository, slot): (&RepositoryId, Slot),
        claim: &LeaseId,
        step: &CopyStep,
        position: LogPosition,
    ) -> Result<(), Failure> {
        let now = self.cluster_time();
        let state = self.locations.get_mut(&(*repository, slot)).filter(|state| state.claim == Some(*claim));
        let state = state.ok_or_else(|| Failure::fenced("another leader has taken over this location"))?;

        match step {
            CopyStep::Progress(progress) => state.progress = Some(*progress),
            // A round that began in the future would cover snapshots that do not exist yet.
            CopyStep::Round(round) => {
                state.round = Some(CopyRound { began: round.began.min(now), ended: now, ..*round })
            }
            CopyStep::Sweep(sweep) => {
                state.sweep = Some(CopySweep { problem: sweep.problem.as_deref().map(truncated_text), ..*sweep });
            }
            CopyStep::Scrub(scrub) => state.scrub = *scrub,
            CopyStep::Protection(protection) => {
                state.protection = Some(match protection {
                    DeleteProtection::Delayed => DeleteProtection::Delayed,
                    DeleteProtection::Immediate(why) => DeleteProtection::Immediate(truncated_text(why)),
                    DeleteProtection::Refused(why) => DeleteProtection::Refused(truncated_text(why)),
                });
            }
            CopyStep::Repaired { slot, objects } => count_repairs(self.location_mut(repository, *slot)?, *objects, now),
            CopyStep::Finish { request, error } => {
                finish_run(state, *request, error.as_deref().map(truncated_text), now)
            }
            CopyStep::Corrupt { slot, objects } => record_corrupt(self.location_mut(repository, *slot)?, objects),
            CopyStep::Checked { damage, examined } => record_check(state, CopyDamage::clone(damage), examined),
            CopyStep::Returned(backups) => record_returned_backups(state, backups, now),
            CopyStep::Relisted(snapshot) if snapshot.repository == *repository => {
                self.list_returned_snapshot(snapshot, self.lease_id_at(position)?)?
            }
            CopyStep::Relisted(_) => return Err(Failure::invalid("that snapshot is in another storage")),
        }
        Ok(())
    }

    /// A client's snapshots in a repository, newest first, including the forgotten and purged ones.
    pub fn history_in<'a>(
        &'a self,
        client: &ClientId,
        repository: &RepositoryId,
    ) -> impl Iterator<Item = &'a SnapshotRecord> + use<'a> {
        let chain = self.chain(client, repository);
        chain.into_iter().flat_map(|chain| chain.snapshots.values().rev())
    }

    /// The corrected time of the newest commit in a repository.
    pub fn last_commit_at(&self, repository: &RepositoryId) -> Option<UnixMillis> {
        let newest = self.clients.values().filter_map(|client| client.chains.get(repository)?.newest());
        newest.map(|snapshot| snapshot.relisted_at().unwrap_or(snapshot.at)).max().map(|at| self.corrected_time(at))
    }

    /// The latest of the times at which each client committed its first complete snapshot in a repository. The time is
    /// corrected for wrong clocks.
    pub fn latest_first_backup_at(&self, repository: &RepositoryId) -> Option<UnixMillis> {
        let chains = self.clients.values().filter_map(|client| client.chains.get(repository));
        let first = chains.filter_map(|chain| chain.snapshots.values().find(|snapshot| snapshot.commit.complete));
        first.map(|snapshot| snapshot.at).max().map(|at| self.corrected_time(at))
    }

    /// The progress of pruning in a repository, as far as it invalidates a listing.
    pub fn prune_generation(&self, repository: &RepositoryId) -> PruneGeneration {
        let domains = self.dedup_states.iter().filter(|((stored_in, _), _)| stored_in == repository);
        let generations = domains.map(|(_, dedup)| DomainPruneProgress {
            purged_count: dedup.pruning.totals().snapshots,
            fence: dedup.pruning.core.fence,
            is_fenced: dedup.pruning.batch().is_some_and(|batch| matches!(batch.phase, BatchPhase::Fenced(_))),
        });
        PruneGeneration(generations.filter(|domain| domain.purged_count > 0 || domain.fence.is_some()).collect())
    }

    /// Whether a prune may have deleted this object on purpose.
    pub fn may_be_pruned(&self, repository: &RepositoryId, domain: &DomainId, key: &ObjectKey) -> bool {
        self.dedup_state(repository, domain).is_some_and(|dedup| dedup.may_be_deleted(key))
    }

    /// The objects that the primary must have, apart from packs: the index segments in use, and the commits of the
    /// unpurged snapshots.
    pub fn required_objects(&self, repository: &RepositoryId) -> BTreeSet<ObjectKey> {
        let mut required = Vec::new();
        for ((_, domain), dedup) in self.dedup_states.iter().filter(|((stored_in, _), _)| stored_in == repository) {
            required.extend(dedup.segments_in_use().into_iter().map(|name| ObjectPrefix::Index(*domain).object(name)));
            for member in self.mark_input(repository, domain, &[]).into_iter().flat_map(|input| input.members) {
                let roots = member.roots.iter().filter(|root| !root.was_purged);
                required.extend(roots.map(|root| ObjectPrefix::Snapshot(member.client).object(root.object)));
            }
        }
        required.into_iter().collect()
    }

    /// Keeps the segments that a client may learn of: its own, and published ones that are not private to another
    /// member.
    pub fn retain_usable_segments(&self, client: &ClientId, repository: &RepositoryId, segments: &mut Vec<ObjectName>) {
        let own_segments: BTreeSet<_> =
            self.history_in(client, repository).flat_map(|snapshot| &snapshot.commit.segments).collect();
        let dedup = self.enrollment(client).and_then(|enrollment| self.dedup_state(repository, &enrollment.domain));
        segments.retain(|name| {
            let scope = dedup.and_then(|dedup| dedup.published().get(name)?.scope);
            // Published segments are named after the publisher's claim.
            let is_published_for_client = name.lease.is_claim() && scope.is_none_or(|scope| scope == *client);
            own_segments.contains(name) || is_published_for_client
        });
    }
}
