//! Admins' instructions about pruning, and the task that follows from them for the leader.
//!
//! A batch is a set of packs on their way to deletion. Its fence is the log position from which new leases no longer
//! see them in the index.
//!
//! Invariant: nothing is pruned unless an admin has signed that it should be.

use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::{DomainId, Hash, LeaseId, RepositoryId},
    limits,
    replicated::{PruneAction, PruneOptions, PruneStatement, audit::Act},
    time::UnixMillis,
    wire::{DomainPruning, PruneWait},
};
use serde::{Deserialize, Serialize};

use super::state::{BatchPhase, DomainPruneState};
use crate::{
    advice::Cure,
    ledger::{Ledger, LogPosition, OpenLease, decode_failure},
};

/// The time after which a scheduled run that stopped early is tried again, in seconds.
const RETRY_SECS: u64 = 86_400;

/// The instructions about one storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct PruneInstructions {
    /// The number of statements so far.
    statement_count: u64,
    /// The hash of the last one.
    last_statement: Hash,
    /// The settings of weekly runs, if those are enabled.
    schedule: Option<PruneOptions>,
}

/// The next piece of pruning work in one repository and domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PruneTask {
    /// Measure for the statement with this number.
    Measure(u64, PruneOptions),
    /// Purge, mark, repack and retire.
    Start(PruneOptions),
    /// Remove the retired packs from the index, and fence.
    Fence,
    /// Mark again, condemn and delete.
    Delete(PruneOptions),
    /// Spare the whole batch, because pruning was disabled.
    Cancel,
    /// Close a batch whose deletion was interrupted. The next run finds what is left.
    Close,
}

impl DomainPruneState {
    /// Applies the action of the statement with this number to one domain.
    fn apply_action(&mut self, action: PruneAction, number: u64, position: LeaseId) {
        match action {
            PruneAction::Enable(_) => {}
            PruneAction::Disable => self.core.requested_run = None,
            PruneAction::Run(options) => {
                self.core.requested_run = Some((number, options));
                self.core.progress = None;
            }
            PruneAction::Measure(options) => self.core.requested_measurement = Some((number, options)),
            PruneAction::Reindex => {
                self.core.has_ever_run = true;
                self.core.reindex_request = Some(position);
                self.condemned_packs = Default::default();
            }
        }
    }
}

impl Ledger {
    /// Applies an admin's statement about a storage.
    pub(in crate::ledger) fn order_prune(&mut self, log_position: LogPosition, signed: &Signed) -> Result<(), Failure> {
        let PruneStatement { cluster, incarnation, repository, number, action, more } =
            PruneStatement::verify(signed).map_err(decode_failure)?;
        let is_for_this_ledger = (cluster, incarnation) == (self.cluster, self.incarnation);
        let admin_name = if is_for_this_ledger { self.admin_name(&signed.author) } else { None };
        let admin_name = admin_name.ok_or_else(|| Failure::denied("only an admin of this cluster may prune"))?;
        let is_retry = self
            .prune_instructions
            .get(&repository)
            .is_some_and(|instructions| instructions.last_statement == signed.hash());
        if is_retry {
            return Ok(());
        }

        let (statements, mut schedule) = self.prune_schedule(&repository);
        let position = self.lease_id_at(log_position)?;
        if number != statements + 1 {
            return Err(Failure::superseded("somebody else gave an instruction about this storage meanwhile"));
        }
        if action == PruneAction::Reindex && self.is_prune_deleting(&repository) {
            return Err(Failure::invalid(format!(
                "a prune run is deleting at this moment: run this again when {} shows that it has ended",
                Cure::ClusterStatus
            )));
        }

        match action {
            PruneAction::Enable(options) => {
                schedule = Some(PruneOptions { now: false, ignore_unknown: false, ..options })
            }
            PruneAction::Disable => schedule = None,
            PruneAction::Run(_) | PruneAction::Measure(_) | PruneAction::Reindex => {}
        }
        let is_new_schedule = schedule != self.prune_schedule(&repository).1;
        self.urgent_changes += u64::from(is_new_schedule && self.rules().backs_up_prune_schedules);
        self.prune_instructions
            .insert(repository, PruneInstructions { statement_count: number, last_statement: signed.hash(), schedule });

        for (_, dedup) in self.dedup_states.iter_mut().filter(|((stored_in, _), _)| *stored_in == repository) {
            dedup.pruning.apply_action(action, number, position);
        }

        if !matches!(action, PruneAction::Measure(_)) {
            let by = self.statement_author_name(admin_name, signed, &more);
            self.record_act(Act::Pruning { by, repository, action });
        }
        Ok(())
    }

    /// Whether a batch of any domain in this repository is being deleted.
    fn is_prune_deleting(&self, repository: &RepositoryId) -> bool {
        let mut domains = self.dedup_states.iter().filter(|((stored_in, _), _)| stored_in == repository);
        domains.any(|(_, dedup)| dedup.pruning.batch().is_some_and(|batch| batch.phase == BatchPhase::Condemned))
    }

    /// The number of statements about a storage, and the settings of its weekly runs.
    pub fn prune_schedule(&self, repository: &RepositoryId) -> (u64, Option<PruneOptions>) {
        self.prune_instructions.get(repository).map_or((0, None), |orders| (orders.statement_count, orders.schedule))
    }

    /// The settings by which a domain may be pruned now. None if no admin has asked for that.
    pub fn prune_options(&self, repository: &RepositoryId, domain: &DomainId) -> Option<PruneOptions> {
        let requested = self.dedup_state(repository, domain)?.pruning.core.requested_run;
        let (_, schedule) = self.prune_schedule(repository);
        let Some((_, mut options)) = requested else { return schedule };
        options.irreversible |= schedule.is_some_and(|schedule| schedule.irreversible);
        Some(options)
    }

    /// The delay and the open leases that a fenced batch still waits for at `now`. Returns `None` if there is no fenced
    /// batch, or if its wait is over.
    pub fn prune_wait(&self, repository: &RepositoryId, domain: &DomainId, now: UnixMillis) -> Option<PruneWait> {
        let state = &self.dedup_state(repository, domain)?.pruning.core;
        let BatchPhase::Fenced(at) = state.batch.as_ref()?.phase else { return None };
        let is_waived = self.prune_options(repository, domain).is_none_or(|options| options.now);
        let delay_ends = self.corrected_time(at).plus_secs(limits::PRUNE_WAIT_SECS);
        let until = (delay_ends > now && !is_waived).then_some(delay_ends);

        let lease_ends: Vec<UnixMillis> =
            self.leases_before_fence(repository, domain).map(|lease| self.lease_expiry(lease)).collect();
        if until.is_none() && lease_ends.is_empty() {
            return None;
        }
        let backups_until = lease_ends.iter().max().copied().unwrap_or_default();
        Some(PruneWait { until, backups: lease_ends.len() as u64, backups_until })
    }

    /// The open leases that a batch waits for at `now`, if it waits for nothing else.
    pub fn leases_blocking_prune(
        &self,
        repository: &RepositoryId,
        domain: &DomainId,
        now: UnixMillis,
    ) -> Vec<&OpenLease> {
        let is_blocked = self.prune_wait(repository, domain, now).is_some_and(|wait| wait.until.is_none())
            && self.prune_options(repository, domain).is_some()
            && self.dedup_state(repository, domain).is_some_and(|dedup| !dedup.needs_reindex());
        if is_blocked { self.leases_before_fence(repository, domain).collect() } else { Vec::new() }
    }

    /// The open leases that were granted before the domain's last fence.
    fn leases_before_fence(&self, repository: &RepositoryId, domain: &DomainId) -> impl Iterator<Item = &OpenLease> {
        let fence = self.dedup_state(repository, domain).and_then(|dedup| dedup.pruning.core.fence);
        self.domain_leases(repository, domain).filter(move |lease| Some(lease.id) < fence)
    }

    /// The next pruning work that is due at `now`. Returns `None` if nothing is due, or if the index must be rebuilt
    /// first. A requested measurement comes before all other work.
    pub fn prune_task(&self, repository: &RepositoryId, domain: &DomainId, now: UnixMillis) -> Option<PruneTask> {
        let dedup = self.dedup_state(repository, domain).filter(|dedup| !dedup.needs_reindex())?;
        let state = &dedup.pruning.core;
        if let Some((number, options)) = state.requested_measurement {
            return Some(PruneTask::Measure(number, options));
        }
        let is_due_by_schedule = || {
            dedup.pruning.last_report().is_none_or(|last| {
                let interval_secs = if last.problem.is_some() { RETRY_SECS } else { limits::PRUNE_INTERVAL_SECS };
                self.corrected_time(last.at).plus_secs(interval_secs) <= now
            })
        };
        match (state.batch.as_ref().map(|batch| batch.phase), self.prune_options(repository, domain)) {
            (None, None) => None,
            (None, Some(options)) => {
                (state.requested_run.is_some() || is_due_by_schedule()).then_some(PruneTask::Start(options))
            }
            (Some(BatchPhase::Condemned), _) => Some(PruneTask::Close),
            (Some(_), None) => Some(PruneTask::Cancel),
            (Some(BatchPhase::Retired), Some(_)) => Some(PruneTask::Fence),
            (Some(BatchPhase::Fenced(_)), Some(options)) => {
                self.prune_wait(repository, domain, now).is_none().then_some(PruneTask::Delete(options))
            }
        }
    }

    /// The state of pruning in one domain, as people are shown it. The caller adds the domain's name.
    pub fn prune_status(&self, repository: &RepositoryId, domain: &DomainId, now: UnixMillis) -> Option<DomainPruning> {
        let dedup = self.dedup_state(repository, domain)?;
        let state = &dedup.pruning.core;
        let is_ordered = self.prune_options(repository, domain).is_some();
        let is_pruning =
            state.requested_run.is_some() || state.batch.is_some() || is_ordered && state.active_run.is_some();
        Some(DomainPruning {
            domain: *domain,
            name: String::new(),
            is_pruning,
            is_measuring: state.requested_measurement.is_some(),
            is_reindexing: dedup.needs_reindex(),
            progress: if is_pruning { state.progress.clone() } else { None },
            wait: self.prune_wait(repository, domain, now),
            last: dedup.pruning.last_report().cloned(),
            totals: state.totals,
            usage: dedup.usage_state.last_measurement.clone(),
            measure_error: dedup.usage_state.error.clone(),
        })
    }
}
