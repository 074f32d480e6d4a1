//! The sweep: checks the snapshots in a copy, and deletes the objects that a prune deleted long enough ago.
//!
//! Invariant: an object is deleted only if its newest deletion record is older than the delay, the primary lacks it, and
//! no snapshot in the copy needs it (I21, I22). Segments are deleted before packs.

use control::{
    advice::Cure,
    copies::{CopiedObject, LocationListing, ObjectDirectory},
};
use protocol::{
    failure::{Code, Failure},
    ids::DomainId,
    replicated::{CopyPhase, CopyRequest, CopyRound, CopyStep, CopySweep},
};

use super::{LocationMemory, LocationTask, check::DamageHints, concurrent, mark::CopiedDomain, store::DATA_DIRECTORY};
use crate::prune::census::describe_snapshots;

/// Objects that are deleted between two checks of the claim and the record.
const DELETES_PER_CHECK: usize = 128;
/// Attempts after which a failed request is reported as the sweep's problem, because each attempt reads every table.
const SWEEP_ATTEMPTS_MAX: u32 = 4;

impl LocationTask {
    /// Sweeps every domain, and records the result. A problem fails the run only if a person asked for the sweep.
    pub(super) async fn sweep(&self, request: CopyRequest, memory: &mut LocationMemory) -> Result<(), Failure> {
        self.progress.begin_listing();
        self.check_claim_and_owner().await?;
        Box::pin(self.apply_waiver(request)).await?;
        let (objects_before, bytes_before) = memory.deleted;
        let mut sweep =
            CopySweep { at: self.context.now(), objects: objects_before, bytes: bytes_before, ..CopySweep::default() };

        // Records are dropped only after a round that began after their purge. If that round had to omit objects, it may
        // have held back the prune records too, and the copy's own records must decide.
        let trusts_floors = memory.last_round.as_ref().is_some_and(|round| round.has_sent_all);
        let dropped = self.context.log.ledger().read().dropped_commits(&self.repository());
        let has_returned_backups = self.context.log.ledger().read().has_returned_backups(&self.repository());
        let is_purged = |key| dropped.contains(&key) && !(has_returned_backups && dropped.may_hide(&key));
        let is_omitted = |object: CopiedObject| trusts_floors && object.key().is_some_and(is_purged);
        let data = [DATA_DIRECTORY.to_owned()];
        let (primary, copy) = tokio::try_join!(self.primary.list(&data), self.target.list_all(is_omitted))?;
        let prunable = copy.objects.iter().filter(|(object, _)| object.prunable_domain().is_some());
        let mut only_copy: LocationListing = prunable.filter(|(object, _)| !primary.contains(object)).collect();
        drop(primary);

        let mut hints = DamageHints::default();
        for domain in self.stored_domains() {
            let swept =
                Box::pin(self.sweep_domain(domain, &copy.objects, &mut only_copy, request, &mut sweep, &mut hints))
                    .await;
            if let Err(failure) = swept {
                let problem = retry_or_report(failure, memory)?;
                sweep.problem.get_or_insert(problem);
            }
        }
        memory.failed_sweeps = 0;

        let CopySweep { objects, bytes, kept, problem, .. } = sweep.clone();
        let stored = (bytes > bytes_before).then(|| copy.bytes().saturating_sub(bytes - bytes_before));
        drop(copy);
        Box::pin(self.update_round(stored, &hints)).await?;
        memory.deleted = (objects, bytes);
        tracing::info!(copy = self.target.name(), objects, bytes, kept, problem, "copy sweep finished");
        self.commit_step(CopyStep::Sweep(sweep)).await?;

        match problem {
            Some(problem) if request.prune || request.read => Err(Failure::invalid(problem)),
            _ => Ok(()),
        }
    }

    /// Corrects the last round by the copy's new size, and by the damage that the sweep has found or deleted.
    async fn update_round(&self, stored: Option<u64>, hints: &DamageHints) -> Result<(), Failure> {
        let state = self.location_state()?;
        let Some(round) = state.round else { return Ok(()) };
        let mut updated = CopyRound { stored: stored.unwrap_or(round.stored), ..round };
        let has_corrupt_objects =
            state.damage.as_ref().is_some_and(|damage| damage.objects.iter().any(|object| !object.is_missing));
        if hints.lacks_data || round.damaged > 0 || has_corrupt_objects || self.has_unchecked_damage()? {
            updated.damaged = self.check_damage(round.began, hints).await?;
        }
        if updated != round {
            self.commit_step(CopyStep::Round(updated)).await?;
        }
        Ok(())
    }

    /// The snapshots may have expired, and then no other warning says how to give them up. A copy needs them until it has
    /// a prune's record of them.
    fn advice_on_lost_data(&self) -> String {
        format!(
            "Run {} on those machines to check the primary. If no location has the data, give these snapshots up with \
             {}, and then run {}",
            Cure::Verify,
            Cure::ForgetNow("NAME"),
            Cure::Prune(&self.storage.name)
        )
    }

    /// Checks one domain's snapshots in the copy and, if deleting is allowed, deletes the pruned objects that are due
    /// and that no snapshot there needs. The results are added to `sweep` and `hints`.
    async fn sweep_domain(
        &self,
        domain: DomainId,
        copy: &LocationListing,
        only_copy: &mut LocationListing,
        request: CopyRequest,
        sweep: &mut CopySweep,
        hints: &mut DamageHints,
    ) -> Result<(), Failure> {
        self.progress.begin(CopyPhase::Checking, 0, 0);
        let copied = CopiedDomain::new(self, domain, copy)?;
        let marked = copied.mark_and_repair().await?;
        sweep.snapshots += marked.snapshots_walked;
        hints.lacks_data |= !marked.incomplete.is_empty();
        if !marked.broken.is_empty() {
            return Err(Failure::invalid(format!(
                "the directories of {} cannot be read in the copy, and the primary could not repair them, so nothing \
                 of their domain is deleted. {}",
                describe_snapshots(&marked.broken),
                self.advice_on_lost_data()
            )));
        }
        if !self.may_delete(request) {
            return Ok(());
        }
        let mut packs = self.classify_deletions(domain, only_copy).await?.due;
        self.spare_objects_in_use(domain, &mut packs);
        let segments = packs.extract(|object| object.directory == ObjectDirectory::Index(domain));
        let needed = copied.needed_packs(&marked, &packs).await?;
        copied.repair_failed_reads().await?;
        packs.remove(|pack| needed.contains(pack));
        sweep.kept += needed.count();
        // Only the pruned segments lead a restore to the packs that are kept.
        let segments = if needed.is_empty() { segments } else { LocationListing::default() };
        self.progress.begin(
            CopyPhase::Deleting,
            segments.count() + packs.count(),
            segments.total_bytes() + packs.total_bytes(),
        );
        for objects in [segments, packs] {
            self.delete_all(&objects, request, sweep).await?;
        }
        Ok(())
    }

    /// Whether an admin allows deletions, and a majority of the clocks agrees on the time by which delays are judged.
    fn may_delete(&self, request: CopyRequest) -> bool {
        let (_, schedule) = self.context.log.ledger().read().prune_schedule(&self.repository());
        let is_enabled = schedule.is_some();
        (is_enabled || request.prune) && self.context.log.agreed_time().is_some()
    }

    /// Spares the segments in use and the suspect objects, which the primary needs back whatever a record says.
    fn spare_objects_in_use(&self, domain: DomainId, due: &mut LocationListing) {
        let ledger = self.context.log.ledger().read();
        let Some(reuse) = ledger.dedup_state(&self.repository(), &domain) else { return };
        let in_use = reuse.segments_in_use();
        due.remove(|object| in_use.contains(&object.name) || object.key().is_some_and(|key| reuse.is_suspect(&key)));
    }

    /// Deletes objects in batches, and counts them in `sweep`. It stops without an error once deleting is no longer
    /// allowed.
    async fn delete_all(
        &self,
        objects: &LocationListing,
        request: CopyRequest,
        sweep: &mut CopySweep,
    ) -> Result<(), Failure> {
        let mut rest = objects.iter();
        loop {
            let batch: LocationListing = rest.by_ref().take(DELETES_PER_CHECK).collect();
            if batch.is_empty() {
                return Ok(());
            }
            // A promotion is refused while the ledger shows this phase, so it is committed before the record is checked.
            self.commit_step(self.progress.report_step()).await?;
            self.check_claim_and_owner().await?;
            if !self.may_delete(request) {
                return Ok(());
            }
            let deleted =
                concurrent::filter_objects(&batch, u64::MAX, |object, len| self.delete_pruned(object, len)).await?;
            sweep.objects += deleted.count();
            sweep.bytes += deleted.total_bytes();
        }
    }

    /// Deletes an object from the copy, and returns whether it did. The object stays if the primary has it after all,
    /// because the prune may have been undone during the mark.
    async fn delete_pruned(&self, object: CopiedObject, len: u64) -> Result<bool, Failure> {
        let is_pruned = self.primary.object_len(object).await?.is_none();
        if is_pruned {
            self.target.delete(object).await?;
        }
        self.progress.advance(len);
        Ok(is_pruned)
    }
}

/// Returns a domain's failure as an error if the sweep must be retried, and otherwise as the problem to report.
fn retry_or_report(failure: Failure, memory: &mut LocationMemory) -> Result<String, Failure> {
    if failure.code == Code::Invalid {
        return Ok(failure.message);
    }
    memory.failed_sweeps += 1;
    if failure.code == Code::Retry && memory.failed_sweeps >= SWEEP_ATTEMPTS_MAX {
        return Ok(failure.message);
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_request_is_reported_after_the_last_attempt_and_a_lost_claim_never() {
        let mut memory = LocationMemory::default();
        assert!(retry_or_report(Failure::invalid("broken"), &mut memory).is_ok());
        for attempt in 1..=SWEEP_ATTEMPTS_MAX {
            let is_reported = retry_or_report(Failure::retry("no answer"), &mut memory).is_ok();
            assert_eq!(is_reported, attempt == SWEEP_ATTEMPTS_MAX);
        }
        assert!(retry_or_report(Failure::fenced("taken over"), &mut memory).is_err());
    }
}
