//! The health issue of a machine whose `recover --to` has not finished.

use protocol::replicated::{HealthIssue, IssueKind};

use super::{Case, table::new_issue};
use crate::advice::Cure;

impl Case<'_> {
    pub(super) fn unfinished_recovery(&self) -> Option<HealthIssue> {
        self.report?.unfinished_recovery()?;
        let text = "The recovery of this machine has not finished, so it may lack files that its snapshots have.";
        let advice = format!(
            "If the recovery has stopped, repeat its command on the machine. To do without the remaining files, run {} \
             there. Until then, the snapshots that it reads do not expire.",
            Cure::AbandonRecovery
        );
        Some(new_issue(IssueKind::Recovering, text, advice))
    }
}
