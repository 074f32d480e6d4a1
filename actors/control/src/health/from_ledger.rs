//! The health checks of a client's keys and stored data, which the ledger answers without a report from the client.

use protocol::replicated::{Enrollment, HealthIssue, Severity};

use super::MachineFacts;
use crate::{Ledger, RecordSet, problem::machines, quota};

/// The time after which a missing recovery kit needs attention.
const KIT_GRACE_SECS: u64 = 24 * 3600;
/// The time for which admins are warned that an owner has forgotten snapshots.
const OWNER_ALERT_SECS: u64 = 24 * 3600;

impl MachineFacts<'_> {
    /// The issue of a client whose recovery kit is not saved, unless its keys are in escrow for the domain's current
    /// key. A missing kit is only a note during the first `KIT_GRACE_SECS`.
    pub(super) fn missing_kit_issue(&self, records: &RecordSet, ledger: &Ledger) -> Option<HealthIssue> {
        let custody = ledger.custody(&self.enrollment.client).unwrap_or_default();
        if custody.kit_kept {
            return None;
        }
        if let Some(own_escrow_key) = custody.escrow {
            // This only decides about a warning, and a check of the signature for each client would be slow.
            let domain_escrow_key = records.domain(&self.enrollment.domain)?.unverified_escrow()?.key;
            return (own_escrow_key != domain_escrow_key).then(|| machines::earlier_escrow_key(custody.ownership));
        }
        let severity =
            if self.enrolled_at.plus_secs(KIT_GRACE_SECS) < self.now { Severity::Warning } else { Severity::Info };
        Some(machines::no_kit(severity))
    }

    /// The issue of a former company machine whose new backups the domain's escrow key does not decrypt. A machine that
    /// was always personal is free to withdraw its consent.
    pub(super) fn left_escrow_issue(&self, records: &RecordSet, ledger: &Ledger) -> Option<HealthIssue> {
        self.enrollment.more.get(Enrollment::WAS_COMPANY)?;
        let domain_escrow_key = records.domain(&self.enrollment.domain)?.unverified_escrow()?.key;
        let custody = ledger.custody(&self.enrollment.client)?;
        (custody.escrow != Some(domain_escrow_key)).then(|| machines::left_escrow(&self.command_argument()))
    }

    pub(super) fn cloned_issue(&self, ledger: &Ledger) -> Option<HealthIssue> {
        (!ledger.active_clones(&self.enrollment.client).is_empty()).then(machines::cloned)
    }

    pub(super) fn read_by_kit_issue(&self, ledger: &Ledger) -> Option<HealthIssue> {
        ledger.last_read_by_kit(&self.enrollment.client, self.now).map(machines::read_by_kit)
    }

    pub(super) fn quota_issue(&self, records: &RecordSet, ledger: &Ledger) -> Option<HealthIssue> {
        let values = &self.policy.values;
        // The cached size spares a pass over the records of each client that is within its quota.
        let reached = values.quota.filter(|limit| self.totals.bytes >= *limit);
        let exceeded = quota::exceeded_quota((records, ledger), self.enrollment, reached, values.domain_quota)?;
        Some(machines::over_quota(&exceeded))
    }

    pub(super) fn owner_forgot_issue(&self, ledger: &Ledger) -> Option<HealthIssue> {
        let times = self.totals.forgotten_by_owner.iter();
        let recent = times.filter(|at| ledger.corrected_time(**at).plus_secs(OWNER_ALERT_SECS) > self.now).count();
        (recent > 0).then(|| machines::forgotten_by_owner(&self.command_argument(), recent))
    }
}
