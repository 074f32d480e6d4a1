//! The health checks of a client's keys and stored data, which the ledger answers without a report from the client.

use protocol::replicated::{HealthIssue, IssueKind, Ownership, Severity};

use super::{Case, table::new_issue};
use crate::{Ledger, RecordSet, advice::Cure, quota};

/// The time after which a missing recovery kit needs attention.
const KIT_SECS: u64 = 24 * 3600;
/// The time for which admins are warned that an owner has forgotten snapshots.
const OWNER_ALERT_SECS: u64 = 24 * 3600;

impl Case<'_> {
    pub(super) fn without_kit(&self, records: &RecordSet, ledger: &Ledger) -> Option<HealthIssue> {
        let custody = ledger.custody(&self.enrollment.client).unwrap_or_default();
        if custody.kit_kept {
            return None;
        }
        if let Some(own) = custody.escrow {
            // This only decides about a warning, and a check of the signature for each client would be slow.
            let current = records.domain(&self.enrollment.domain)?.unverified_escrow()?.key;
            return (own != current).then(|| self.earlier_escrow_key(custody.ownership));
        }
        let severity = if self.joined.plus_secs(KIT_SECS) < self.now { Severity::Warning } else { Severity::Info };
        let text = "The client has no recovery kit. If the machine is lost, nobody can decrypt its backups.";
        let advice = format!(
            "On the machine, run {export_kit}, then {check_kit}.",
            export_kit = Cure::ExportKit,
            check_kit = Cure::CheckKit
        );
        Some(HealthIssue { severity, ..new_issue(IssueKind::NoKit, text, advice) })
    }

    fn earlier_escrow_key(&self, ownership: Ownership) -> HealthIssue {
        let text = "The client has no recovery kit, and still uses an earlier escrow or recovery key. The current key \
                    cannot decrypt its backups.";
        // A company's machines follow by themselves, so a new key must not raise an alert for each of them.
        let (severity, advice) = match ownership {
            Ownership::Company => (
                Severity::Info,
                "Keep the earlier key. The machine changes to the current one with its next backup.".into(),
            ),
            Ownership::Personal => {
                (Severity::Warning, format!("Keep the earlier key. On the machine, run {}.", Cure::Consent))
            }
        };
        HealthIssue { severity, ..new_issue(IssueKind::NoKit, text, advice) }
    }

    pub(super) fn cloned(&self, ledger: &Ledger) -> Option<HealthIssue> {
        if ledger.machines(&self.enrollment.client).is_empty() {
            return None;
        }
        let text = "Several machines are using this client's keys, so their snapshots are mixed.";
        let advice = format!("Run {} on one of them.", Cure::Separate);
        Some(new_issue(IssueKind::Cloned, text, advice))
    }

    pub(super) fn read_by_kit(&self, ledger: &Ledger) -> Option<HealthIssue> {
        let at = ledger.read_by_kit(&self.enrollment.client, self.now)?;
        let text = format!("Somebody began to read this machine's backups with its recovery kit at {}.", at.utc());
        let advice = format!(
            "If that was the owner, nothing needs doing, and this warning ends after a day. Otherwise \
             replace the kit: run {replace_kit} on the machine, or {recover_with_new_kit} on its \
             replacement.",
            replace_kit = Cure::ReplaceKit,
            recover_with_new_kit = Cure::RecoverWithNewKit
        );
        Some(new_issue(IssueKind::ReadByKit, text, advice))
    }

    pub(super) fn over_quota(&self, records: &RecordSet, ledger: &Ledger) -> Option<HealthIssue> {
        let values = &self.terms.values;
        // The cached size spares a pass over the records of each client that is within its quota.
        let reached = values.quota.filter(|limit| self.totals.bytes >= *limit);
        let exceeded = quota::exceeded((records, ledger), self.enrollment, reached, values.domain_quota)?;
        let text = format!("{} New backups are refused.", exceeded.text);
        Some(new_issue(IssueKind::Quota, text, exceeded.advice))
    }

    pub(super) fn forgotten_by_owner(&self, ledger: &Ledger) -> Option<HealthIssue> {
        let times = self.totals.forgotten_by_owner.iter();
        let recent = times.filter(|at| ledger.corrected(**at).plus_secs(OWNER_ALERT_SECS) > self.now).count();
        if recent == 0 {
            return None;
        }
        let text = format!(
            "The machine's owner has forgotten {recent} of its snapshots. They can be undeleted for seven days."
        );
        let advice = format!(
            "{list_snapshots} lists them; {undelete} brings one back.",
            list_snapshots = Cure::ListSnapshots(&self.word()),
            undelete = Cure::Undelete(&self.word())
        );
        Some(new_issue(IssueKind::Forgotten, text, advice))
    }
}
