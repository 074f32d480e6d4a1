//! The health issues about a machine's checks: one has failed, or none has passed for too long.

use protocol::replicated::{Cause, HealthIssue, IssueKind, Severity};

use super::{Case, table::new_issue};
use crate::{Ledger, advice::Cure, units::duration_text};

impl Case<'_> {
    /// A failed check, or else the lack of a passed one.
    pub(super) fn checks(&self, ledger: &Ledger) -> Option<HealthIssue> {
        self.check_failed().or_else(|| self.unchecked(ledger))
    }

    fn check_failed(&self) -> Option<HealthIssue> {
        let report = self.report?;
        let (text, advice) = if let Some(cause) = report.check.and_then(|run| run.failed) {
            let (why, mut advice) = self.explain(cause);
            if cause == Cause::DAMAGED {
                advice = format!(
                    "{advice} If the check still fails, only older snapshots may have that data: {verify_data} on the \
                     machine lists the files. Restore what you need from those snapshots, and then give them up with \
                     {forget}.",
                    verify_data = Cure::VerifyData,
                    forget = Cure::Forget(&self.word())
                );
            }
            (format!("The last check failed: {why}."), advice)
        } else {
            let copy = report.damaged_copy()?;
            (
                format!("The last check of the copy {copy:?} found damaged or missing data."),
                format!(
                    "The orchestrators repair the copy in its next round, which {list_copies} shows. Then run \
                     {check} to check it again.",
                    list_copies = Cure::ListCopies,
                    check = Cure::Check(&self.word())
                ),
            )
        };
        Some(new_issue(IssueKind::CheckFailed, text, advice))
    }

    fn unchecked(&self, ledger: &Ledger) -> Option<HealthIssue> {
        let client = &self.enrollment.client;
        let limit = self.terms.check_overdue?;
        // Without a snapshot there is nothing to check, and a machine that is off needs only one alert.
        if self.protection.newest.is_none() || self.is_late {
            return None;
        }
        let passed = ledger.last_passed_check(client).map(|check| check.at);
        let since = passed.max(ledger.first_committed(client))?;
        if self.now <= since.plus_secs(limit.as_secs()) {
            return None;
        }

        let limit = duration_text(limit);
        let text = match passed {
            Some(at) => format!("The last passed check was at {}; the age limit is {limit}.", at.utc()),
            None => format!("No check has passed within {limit} of the first backup."),
        };
        if self.has_next_run {
            let advice = format!(
                "Run {}. Scheduled checks wait while the machine is paused or outside the policy's \
                 windows, and as `on_battery` and `on_metered` say.",
                Cure::Check(&self.word())
            );
            return Some(new_issue(IssueKind::Unchecked, text, advice));
        }
        // The owner may have chosen to do without the agent.
        let advice = format!(
            "Only the agent runs checks. {} To do without them, run {set_for_client}.",
            self.start_advice(),
            set_for_client = Cure::SetForClient(&self.word(), "verify=manual")
        );
        Some(HealthIssue { severity: Severity::Info, ..new_issue(IssueKind::Unchecked, text, advice) })
    }
}
