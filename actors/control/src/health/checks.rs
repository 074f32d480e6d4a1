//! The health issues about a machine's checks: one has failed, or none has passed for too long.

use protocol::replicated::HealthIssue;

use super::MachineFacts;
use crate::{Ledger, problem::backups};

impl MachineFacts<'_> {
    /// A failed check, or else the lack of a passed one.
    pub(super) fn check_issue(&self, ledger: &Ledger) -> Option<HealthIssue> {
        self.failed_check_issue().or_else(|| self.unchecked_issue(ledger))
    }

    /// The issue of a failed check of the primary, or else of a copy in which a check has found damage.
    fn failed_check_issue(&self) -> Option<HealthIssue> {
        let report = self.report?;
        Some(match report.check.and_then(|run| run.failed) {
            Some(cause) => backups::check_failed(&self.command_argument(), cause),
            None => backups::check_of_copy_failed(&self.command_argument(), &report.damaged_copy()?),
        })
    }

    /// The issue of a machine that has passed no check within the policy's limit, which starts at its first commit.
    fn unchecked_issue(&self, ledger: &Ledger) -> Option<HealthIssue> {
        let client = &self.enrollment.client;
        let limit = self.policy.check_overdue?;
        // Without a snapshot there is nothing to check, and a machine that is off needs only one alert.
        if self.restorable.newest.is_none() || self.is_late {
            return None;
        }
        if self.is_report_lost {
            return None;
        }
        let passed = ledger.last_passed_check(client).map(|check| check.at);
        let since = passed.max(ledger.first_committed_at(client))?;
        if self.now <= since.plus_secs(limit.as_secs()) {
            return None;
        }

        let idle = (!self.has_next_run).then(|| self.idle_reason());
        Some(backups::unchecked(&self.command_argument(), passed, limit, idle))
    }
}
