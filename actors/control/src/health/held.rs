//! The health issues of a client whose snapshots are held.

use protocol::{
    job::JobId,
    limits,
    replicated::{HealthIssue, cluster_version},
    time::UnixMillis,
};

use super::{
    MachineFacts,
    summaries::{HeldSnapshot, HeldSnapshots},
};
use crate::{
    Ledger, RecordSet,
    policy::{EXCLUSIONS_STATED_SINCE, excluding_revisions, is_older},
    problem::machines::{self, HoldDetails},
    retention::KeepReason,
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

    /// The time of the last good snapshot, if that is not the `newest` intact one. It is that of a snapshot held for a
    /// loss, or else of the good one before a newest snapshot that looks attacked.
    pub(super) fn last_good_at(&self, ledger: &Ledger, newest: Option<UnixMillis>) -> Option<UnixMillis> {
        let held = self.held_for_losses().min_by_key(|snapshot| snapshot.reason != KeepReason::BeforeChange);
        let passed_over =
            self.attacked.iter().find(|(_, attacked, _)| Some(ledger.corrected_time(*attacked)) >= newest);
        let at = held.map(|held| held.at).or(passed_over.map(|(.., good)| *good))?;
        Some(ledger.corrected_time(at))
    }
}

impl MachineFacts<'_> {
    /// The issues about the held snapshots of one job.
    pub(super) fn hold_issues(
        &self,
        (records, ledger): (&RecordSet, &Ledger),
        held: &HeldSnapshots,
    ) -> Vec<HealthIssue> {
        self.loss_hold_issue((records, ledger), held)
            .into_iter()
            .chain(self.mostly_excluded_issue(ledger, held))
            .collect()
    }

    /// Names each hold with its date. Replaced data comes first and is critical, because ransomware may be at work.
    fn loss_hold_issue(&self, (records, ledger): (&RecordSet, &Ledger), held: &HeldSnapshots) -> Option<HealthIssue> {
        let mut held: Vec<&HeldSnapshot> = held.held_for_losses().collect();
        held.sort_by_key(|snapshot| (snapshot.reason != KeepReason::BeforeChange, snapshot.is_damaged));
        let (first, others) = held.split_first()?;

        let date = |snapshot: &HeldSnapshot| ledger.corrected_time(snapshot.at);
        let describe = |other: &&HeldSnapshot| format!("{} of {}", other.id.short(), date(other).utc());
        let hold = HoldDetails {
            id: first.id.short(),
            at: date(first),
            reason: first.reason,
            is_damaged: first.is_damaged,
            revision: self.unstated_exclusion_revision((records, ledger), first),
            others: others.iter().take(limits::HOLDS_MAX).map(describe).collect(),
        };
        Some(machines::held(&self.command_argument(), &hold))
    }

    /// Asks for a confirmation if a change of the policy has left almost nothing, because a mistyped pattern does that.
    fn mostly_excluded_issue(&self, ledger: &Ledger, held: &HeldSnapshots) -> Option<HealthIssue> {
        let first = held.held.iter().find(|snapshot| snapshot.reason == KeepReason::MostlyExcluded)?;
        Some(machines::mostly_excluded(&self.command_argument(), &first.id.short(), ledger.corrected_time(first.at)))
    }

    /// The revision that added exclusions directly after a held snapshot, if a program is too old to account for them.
    fn unstated_exclusion_revision(
        &self,
        (records, ledger): (&RecordSet, &Ledger),
        snapshot: &HeldSnapshot,
    ) -> Option<u64> {
        let agent = self.report.map(|report| report.agent.as_str());
        let are_exclusions_stated =
            !is_older(agent, &EXCLUSIONS_STATED_SINCE) && ledger.cluster_version() >= cluster_version::FINDINGS;
        if are_exclusions_stated {
            return None;
        }
        let between = (ledger.corrected_time(snapshot.at), ledger.corrected_time(snapshot.unencrypted_successor_at?));
        excluding_revisions((records, ledger), self.enrollment, snapshot.job, between).first().copied()
    }
}
