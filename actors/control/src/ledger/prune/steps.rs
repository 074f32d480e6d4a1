//! Applies the commands of a prune run to a domain's `state`.
//!
//! Invariant: only the run that began last takes steps, and it removes nothing unless an admin has ordered a prune.

use std::collections::BTreeSet;

use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    limits,
    names::ObjectName,
    replicated::{PruneProgress, PruneStep},
};

use super::state::truncated_text;
use crate::ledger::{Ledger, LogPosition, OpenLease, index::publish::DedupState};

impl Ledger {
    /// Begins a run, or takes over the open batch, which needs no order from an admin. Returns the run's claim: the id
    /// that each of its steps must present.
    pub(in crate::ledger) fn begin_prune(
        &mut self,
        log_position: LogPosition,
        repository: &RepositoryId,
        domain: &DomainId,
    ) -> Result<LeaseId, Failure> {
        let claim = self.lease_id_at(log_position)?.of_claim();
        let is_ordered = self.prune_options(repository, domain).is_some();
        let dedup = self.dedup_state_mut(repository, domain)?;
        let state = &mut dedup.pruning.core;
        let request = match (state.active_run, &state.batch) {
            (Some((_, request)), Some(_)) => request,
            _ if is_ordered => state.requested_run.map_or(0, |(number, _)| number),
            _ => return Err(Failure::fenced("no admin has asked for this storage to be pruned")),
        };
        state.has_ever_run = true;
        state.active_run = Some((claim, request));
        // Segments that were written under the old claim can no longer be published, so they are garbage.
        dedup.publisher_claim = None;
        Ok(claim)
    }

    /// The number of packs that one batch can hold.
    pub fn prune_batch_max(&self) -> usize {
        if self.rules().has_large_prune_batches { limits::PRUNE_BATCH_LARGE_MAX } else { limits::PRUNE_BATCH_MAX }
    }

    /// Takes one step of a run.
    pub(in crate::ledger) fn apply_prune_step(
        &mut self,
        log_position: LogPosition,
        (repository, domain): (&RepositoryId, &DomainId),
        run: &LeaseId,
        step: &PruneStep,
    ) -> Result<(), Failure> {
        let position = self.lease_id_at(log_position)?;
        let at = self.cluster_time();
        let is_ordered = self.prune_options(repository, domain).is_some();
        let packs_max = self.prune_batch_max();
        let open_leases: BTreeSet<LeaseId> = self.domain_leases(repository, domain).map(|lease| lease.id).collect();

        let dedup = self.dedup_state_mut(repository, domain)?;
        if dedup.pruning.run_claim() != Some(*run) {
            return Err(Failure::fenced("another prune run has taken over"));
        }
        let removes_data = matches!(
            step,
            PruneStep::Purge { .. } | PruneStep::Drop { .. } | PruneStep::Retire { .. } | PruneStep::Condemn
        );
        if !is_ordered && removes_data {
            return Err(Failure::fenced("pruning was disabled"));
        }

        let pruning = &mut dedup.pruning;
        match step {
            PruneStep::Purge { .. } | PruneStep::Abandon { .. } if pruning.batch().is_some() => {
                return Err(Failure::invalid("nothing is purged while a batch is open"));
            }
            PruneStep::Purge { client, policy, snapshots } => {
                self.check_domain_member(client, domain)?;
                let count = self.purge_snapshots((client, repository), *policy, snapshots, position)?;
                self.dedup_state_mut(repository, domain)?.pruning.core.totals.snapshots += count;
            }
            PruneStep::Drop { client, snapshots, summary } => {
                self.check_domain_member(client, domain)?;
                self.drop_records((client, repository), snapshots, summary.as_ref())?;
            }
            PruneStep::Abandon { clients, commits } => {
                pruning.ignore_commits(commits);
                self.abandon_uploads(repository, domain, clients)?;
            }
            PruneStep::Retire { packs, copied, more } => {
                pruning.retire_packs(packs, *more, position, packs_max)?;
                pruning.core.totals.bytes_copied = pruning.core.totals.bytes_copied.saturating_add(*copied);
                // A publication that was prepared before now may name these packs.
                dedup.publisher_claim = None;
            }
            PruneStep::Fence => dedup.fence_batch(position, at, open_leases)?,
            PruneStep::Spare { packs } => {
                pruning.spare_packs(packs);
                // A publication that was prepared before now leaves these packs out.
                dedup.publisher_claim = None;
            }
            PruneStep::Condemn => {
                let is_any_lease_open = open_leases.first().is_some_and(|first| Some(*first) < pruning.core.fence);
                dedup.condemn_batch(*domain, is_any_lease_open)?;
                // A rebuild from an older backup would have to index everything again.
                self.urgent_changes += 1;
            }
            PruneStep::Finish { objects, bytes, is_recorded, more, problem } => {
                let totals = &mut pruning.core.totals;
                totals.objects = totals.objects.saturating_add(*objects);
                totals.bytes_deleted = totals.bytes_deleted.saturating_add(*bytes);
                pruning.close_batch(at, *more, problem.as_deref())?;
                if *is_recorded {
                    pruning.core.recorded_through = Some(position);
                }
            }
            PruneStep::Progress(progress) => {
                let activity = truncated_text(&progress.activity);
                let error = progress.error.as_deref().map(truncated_text);
                pruning.core.progress = Some(PruneProgress { activity, error, ..*progress });
            }
        }
        Ok(())
    }

    /// Gives up the interrupted backups of these clients, except for a client that is running a backup now.
    fn abandon_uploads(
        &mut self,
        repository: &RepositoryId,
        domain: &DomainId,
        clients: &[ClientId],
    ) -> Result<(), Failure> {
        for client in clients {
            self.check_domain_member(client, domain)?;
            if let Some(chain) = self.enrolled_client_mut(client)?.chains.get_mut(repository)
                && chain.open_lease.is_none()
            {
                chain.closed_leases.clear();
            }
        }
        Ok(())
    }

    /// Records that all packs were indexed again, so that these damaged segments are no longer needed.
    pub(in crate::ledger) fn finish_reindex(
        &mut self,
        (repository, domain): (&RepositoryId, &DomainId),
        claim: &LeaseId,
        request: Option<LeaseId>,
        segments: &[ObjectName],
    ) -> Result<(), Failure> {
        let dedup = self.dedup_state_mut(repository, domain)?;
        if dedup.publisher_claim().is_none_or(|(current, _)| current != *claim) {
            return Err(Failure::fenced(format!("claim {claim} has ended: another orchestrator publishes now")));
        }
        // The segments stay suspect, so that backups check what they reuse, and a segment that returns is noticed.
        for name in segments.iter().filter(|name| dedup.suspects.has_segment(name)) {
            if let Some(segment) = dedup.published.remove(name) {
                dedup.pruning.keep_replaced(*name, segment);
            }
        }
        dedup.pruning.core.reindex_request.take_if(|requested| Some(*requested) == request);
        self.recheck_incomplete(repository, domain);
        Ok(())
    }

    /// The open leases of a domain in a repository, oldest first.
    pub fn domain_leases(&self, repository: &RepositoryId, domain: &DomainId) -> impl Iterator<Item = &OpenLease> {
        self.open_leases().filter(move |lease| (&lease.repository, &lease.domain) == (repository, domain))
    }

    pub(in crate::ledger) fn dedup_state_mut(
        &mut self,
        repository: &RepositoryId,
        domain: &DomainId,
    ) -> Result<&mut DedupState, Failure> {
        let dedup = self.dedup_states.get_mut(&(*repository, *domain));
        dedup.ok_or_else(|| Failure::not_found("this domain has stored nothing in this storage"))
    }

    fn check_domain_member(&self, client: &ClientId, domain: &DomainId) -> Result<(), Failure> {
        if self.enrollment(client).is_some_and(|enrollment| enrollment.domain == *domain) {
            Ok(())
        } else {
            Err(Failure::invalid(format!("client {} is not a member of this domain", client.short())))
        }
    }
}
