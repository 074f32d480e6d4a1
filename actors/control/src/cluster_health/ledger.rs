//! Health checks of the ledger: its backup, and its counts of tokens, clones, leases and damaged objects.

use protocol::replicated::IssueKind;

use super::{Answers, ClusterIssues, ClusterView, Wording};
use crate::{
    advice::{self, Cure},
    damage::Rescue,
};

/// Checks the ledger backup, which is all that remains if every orchestrator is lost.
pub(super) fn backup(answers: &Answers, wording: &Wording, issues: &mut ClusterIssues) {
    if answers.inspections.iter().flatten().any(|seen| seen.importing) {
        issues.raise(
            IssueKind::Rebuilding,
            "The ledger is being rebuilt from its backup. Backups are blocked until that has finished.",
            format!("If {} was interrupted, run it again.", Cure::Rebuild),
        );
        return;
    }
    let Some(backup) = answers.ledger_backup() else { return };
    if let Some(error) = &backup.trouble {
        let last = match backup.at {
            Some(at) => format!("The last ledger backup was at {}.", (wording.time)(at)),
            None => "The leader knows of no earlier ledger backup.".to_owned(),
        };
        issues.raise(
            IssueKind::LedgerBackup,
            format!(
                "The ledger could not be backed up to every storage, or its backup lacks a secret ({error}). {last} \
                 Client backups may be failing too. Losing all orchestrators now would lose the changes since then."
            ),
            backup.full.first().map_or_else(|| advice::check_storage("NAME", None), |name| advice::free_space(name)),
        );
    }
}

pub(super) fn counters(view: &ClusterView<'_>, wording: &Wording, issues: &mut ClusterIssues) {
    let counted = wording.counted;
    let overused = view.highest(|status| status.tokens_overused);
    if overused > 0 {
        issues.raise(
            IssueKind::TokenOverused,
            format!("{} may have been stolen: more machines tried to enroll than allowed.", counted(overused, "token")),
            format!(
                "Run {list_tokens} to see which, and {revoke_token} to revoke a token.",
                list_tokens = Cure::ListTokens,
                revoke_token = Cure::RevokeToken
            ),
        );
    }
    let cloned = view.highest(|status| status.clients_shared);
    if cloned > 0 {
        let subject = if cloned == 1 { "A client is".to_owned() } else { format!("{} are", counted(cloned, "client")) };
        issues.raise(
            IssueKind::Cloned,
            format!("{subject} used by several machines. They are clones of one disk, and their snapshots are mixed."),
            format!(
                "Run {list_clients} to see which, then {separate} on one of the clones.",
                list_clients = Cure::ListClients,
                separate = Cure::Separate
            ),
        );
    }
    let overdue = view.statuses().map(|(_, status)| status.leases_overdue).min().unwrap_or(0);
    if overdue > 0 {
        issues.raise(
            IssueKind::LeasesOverdue,
            format!("{} expired without being closed.", counted(overdue, "lease")),
            "Check that the cluster has a quorum and that the clocks are right.",
        );
    }
    let suspect = view.highest(|status| status.suspect_objects);
    if suspect > 0 {
        let storages = view.storages();
        let prune_now = Cure::PruneNow(if let [only] = &storages[..] { &only.name } else { "NAME" }).to_string();
        let rescue = Rescue::of_health(&storages);
        issues.raise(
            IssueKind::ObjectsDamaged,
            format!(
                "{} {} missing or damaged in the storage. New backups do not rely on such objects.",
                counted(suspect, "object"),
                if suspect == 1 { "is" } else { "are" }
            ),
            format!(
                "{rescue} Otherwise each machine's next backup uploads the data that it still has, and \
                 {} there lists the files that are lost. This warning ends when no snapshot needs the \
                 damaged objects, and a prune has deleted them. If no restore is running, {prune_now} \
                 does that without waiting a day, or names the snapshots that stop it. A snapshot that has expired \
                 or was forgotten keeps its objects for another seven days.",
                Cure::Verify
            ),
        );
    }
}
