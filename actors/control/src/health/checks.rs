//! The health issues about a machine's checks: one has failed, or none has passed for too long.

use protocol::replicated::{HealthIssue, IssueKind, Severity};

use super::{Case, words};
use crate::{Ledger, units::duration_text};

const REPAIR_COPY: &str = "The orchestrators repair the copy in its next round, which `nuthatch storage copy list` \
    shows. Then run `nuthatch order verify client:CLIENT` to check it again.";

impl Case<'_> {
    /// A failed check, or else the lack of a passed one.
    pub(super) fn checks(&self, ledger: &Ledger) -> Option<HealthIssue> {
        self.check_failed().or_else(|| self.unchecked(ledger))
    }

    fn check_failed(&self) -> Option<HealthIssue> {
        let report = self.report?;
        let (text, advice) = if let Some((why, advice)) = report.check.and_then(|run| run.failed).map(words) {
            (format!("The last check failed: {why}."), advice)
        } else {
            let copy = report.damaged_copy()?;
            (format!("The last check of the copy {copy:?} found damaged or missing data."), REPAIR_COPY)
        };
        Some(self.health_issue(IssueKind::CheckFailed, Severity::Warning, &text, advice))
    }

    fn unchecked(&self, ledger: &Ledger) -> Option<HealthIssue> {
        let client = &self.enrollment.client;
        let limit = self.terms.check_overdue?;
        // Without a snapshot there is nothing to check, and a machine that is off needs only one alert.
        if self.protection.newest.is_none() || self.late().is_some() {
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
        if self.report.is_some_and(|report| report.next_run.is_some()) {
            let advice = "Run `nuthatch order verify client:CLIENT`. Scheduled checks wait while the machine is \
                          paused or outside the policy's windows, and as `on_battery` and `on_metered` say.";
            return Some(self.health_issue(IssueKind::Unchecked, Severity::Warning, &text, advice));
        }
        // The owner may have chosen to do without the agent.
        let advice = format!(
            "Only the agent runs checks. {} To do without them, run `nuthatch policy set client:CLIENT \
             verify=manual`.",
            self.start_advice()
        );
        Some(self.health_issue(IssueKind::Unchecked, Severity::Info, &text, &advice))
    }
}
