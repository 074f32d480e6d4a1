//! The health issues of a client whose snapshots are held.

use std::collections::BTreeSet;

use protocol::{job::JobId, limits, replicated::HealthIssue, time::UnixMillis};

use super::{
    MachineFacts,
    summaries::{HeldSnapshot, HeldSnapshots},
};
use crate::{
    Ledger,
    problem::machines::{self, HoldDetails, HoldRestore},
    retention::KeepReason,
    snapshots::JobNames,
};

impl HeldSnapshots {
    /// The part that belongs to one job.
    pub(super) fn of_job(&self, job: Option<JobId>) -> Self {
        Self {
            held: self.held.iter().filter(|snapshot| snapshot.job == job).cloned().collect(),
            attacked: self.attacked.iter().filter(|(of_job, ..)| *of_job == job).copied().collect(),
        }
    }

    /// The snapshots that are held for a loss which the policy does not explain.
    fn held_for_losses(&self) -> impl Iterator<Item = &HeldSnapshot> {
        self.held.iter().filter(|snapshot| snapshot.reason != KeepReason::MostlyExcluded)
    }

    /// The snapshot to restore in each series, in the order of their times. That is its first hold for lost or replaced
    /// data, as in `Moment::LastGood`. The series that only lack a disk come last.
    fn to_restore(&self) -> Vec<&HeldSnapshot> {
        let mut good: Vec<&HeldSnapshot> = self.held_for_losses().filter(|snapshot| !snapshot.is_after_loss).collect();
        good.sort_by_key(|snapshot| snapshot.reason.is_for_gap());
        let mut seen = BTreeSet::new();
        good.retain(|snapshot| seen.insert(snapshot.series));
        good
    }

    /// The time of the last good snapshot, if that is not the `newest` intact one. It is that of a snapshot held for a
    /// loss, or else of the good one before a newest snapshot that looks attacked.
    pub(super) fn last_good_at(&self, ledger: &Ledger, newest: Option<UnixMillis>) -> Option<UnixMillis> {
        let held = self.to_restore().first().copied();
        let passed_over =
            self.attacked.iter().find(|(_, attacked, _)| Some(ledger.corrected_time(*attacked)) >= newest);
        let at = held.map(|held| held.at).or(passed_over.map(|(.., good)| *good))?;
        Some(ledger.corrected_time(at))
    }
}

impl MachineFacts<'_> {
    /// The issues about the held snapshots of one job. Their advice covers the holds of `all` jobs, because a machine
    /// shows only one issue of each kind.
    pub(super) fn hold_issues(&self, ledger: &Ledger, held: &HeldSnapshots, all: &HeldSnapshots) -> Vec<HealthIssue> {
        self.loss_hold_issue(ledger, held, all).into_iter().chain(self.mostly_excluded_issue(ledger, held)).collect()
    }

    /// Names each hold with its date. Replaced data is critical, because ransomware may be at work.
    fn loss_hold_issue(&self, ledger: &Ledger, held: &HeldSnapshots, all: &HeldSnapshots) -> Option<HealthIssue> {
        let first = held.to_restore().first().copied().or(held.held_for_losses().next())?;
        let is_replaced = held.held_for_losses().any(|snapshot| snapshot.reason == KeepReason::BeforeChange);
        let to_restore = all.to_restore();

        // The bound must not leave out a job in favour of the further holds of another.
        let is_restored = |snapshot: &HeldSnapshot| to_restore.iter().any(|chosen| chosen.id == snapshot.id);
        let further = all.held_for_losses().filter(|snapshot| !is_restored(snapshot)).take(limits::HOLDS_MAX);
        let others = to_restore.iter().copied().take(limits::JOBS_MAX).chain(further);
        let describe = |other: &HeldSnapshot| {
            let remark = if other.is_after_loss { " from after the loss" } else { "" };
            format!("{} of {}{remark}", self.id_with_job(other), ledger.corrected_time(other.at).utc())
        };
        let hold = HoldDetails {
            id: first.id.short(),
            at: ledger.corrected_time(first.at),
            reason: if is_replaced { KeepReason::BeforeChange } else { first.reason },
            is_damaged: to_restore.iter().any(|snapshot| snapshot.is_damaged),
            others: others.filter(|other| other.id != first.id).map(describe).collect(),
            restore: self.restore_advice(first, &to_restore),
            is_locked_out: self.is_locked_out,
        };
        Some(machines::held(&self.command_argument(), &hold))
    }

    /// The restores that bring back the files of these snapshots. `first` is the one that the issue is about.
    fn restore_advice(&self, first: &HeldSnapshot, snapshots: &[&HeldSnapshot]) -> Option<HoldRestore> {
        let (for_gaps, for_losses): (Vec<_>, Vec<_>) =
            snapshots.iter().copied().partition(|snapshot| snapshot.reason.is_for_gap());
        let is_one_id_enough = for_losses.is_empty() || (for_losses.len() == 1 && !self.policy.has_named_jobs());
        let describe = |snapshots: Vec<&HeldSnapshot>| {
            snapshots.into_iter().take(limits::JOBS_MAX).map(|snapshot| self.id_with_job(snapshot)).collect()
        };
        if !is_one_id_enough {
            return Some(HoldRestore { id: None, included: describe(for_losses), further: describe(for_gaps) });
        }

        let leading = snapshots.iter().find(|snapshot| snapshot.id == first.id).or(snapshots.first())?.id;
        let further = snapshots.iter().copied().filter(|snapshot| snapshot.id != leading).collect();
        Some(HoldRestore { id: Some(leading.short()), included: Vec::new(), further: describe(further) })
    }

    /// The short id of a snapshot, with its job if the machine has several.
    fn id_with_job(&self, snapshot: &HeldSnapshot) -> String {
        if !self.policy.has_named_jobs() {
            return snapshot.id.short();
        }
        let names: JobNames = self.policy.jobs.iter().map(|job| job.name.clone()).collect();
        format!("{} (job {})", snapshot.id.short(), names.label_of(snapshot.job))
    }

    /// Asks for a confirmation if a change of the policy has left almost nothing, because a mistyped pattern does that.
    fn mostly_excluded_issue(&self, ledger: &Ledger, held: &HeldSnapshots) -> Option<HealthIssue> {
        let first = held.held.iter().find(|snapshot| snapshot.reason == KeepReason::MostlyExcluded)?;
        Some(machines::mostly_excluded(&self.command_argument(), &first.id.short(), ledger.corrected_time(first.at)))
    }
}
