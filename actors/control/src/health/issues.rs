//! Texts of the health issues that an orchestrator detects by itself.

use std::{net::SocketAddr, time::Duration};

use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    time::UnixMillis,
};

use super::table::new_issue;
use crate::{
    advice::{Cure, undelete_advice},
    damage::Rescue,
    problem::ProblemText,
    units::duration_text,
};

/// A cluster issue whose advice refers to `cluster status`.
pub fn of_cluster(kind: IssueKind, severity: Severity, text: &str) -> HealthIssue {
    let advice = format!("For the cause, run {}.", Cure::ClusterStatus);
    HealthIssue { severity, ..new_issue(kind, text, advice) }
}

/// The only orchestrator has found that it was rolled back. `evidence` names what it does not know.
pub fn rolled_back(evidence: &str) -> HealthIssue {
    let problem = ProblemText::new("The server was rolled back to an earlier state.")
        .cause("Its storage has newer data, so backups and restores wait.")
        .explain(format!("The server does not know {evidence}."));
    crate::problem::cluster::with_rollback_cure(problem)
}

/// An orchestrator cannot rule out a rollback of its disk while these peers are silent.
pub fn unconfirmed_disk(silent: &[String]) -> HealthIssue {
    let silent = silent.join(" and ");
    ProblemText::new("It does not vote, because another program has changed its data directory.")
        .cause(format!("{silent} cannot confirm that this was no rollback."))
        .step(format!("Start {silent}."))
        .otherwise(format!(
            "Or, if nobody has restored that directory from a copy, stop the node, run {} there, and start it again.",
            Cure::Vouch
        ))
        .into_issue(IssueKind::OrchestratorDown)
}

/// No quorum has been reachable from an orchestrator for some time.
pub fn cut_off_from_quorum() -> HealthIssue {
    let text = "This orchestrator cannot reach a quorum. Backups have stopped, unless the others have one among \
                themselves. Restores still work.";
    of_cluster(IssueKind::OrchestratorDown, Severity::Critical, text)
}

/// The leader finds no time on which most clocks agree.
pub fn clocks_disagree() -> HealthIssue {
    let text = "The orchestrators' clocks disagree, so late backups cannot be detected.";
    HealthIssue { severity: Severity::Critical, ..new_issue(IssueKind::Clocks, text, "Set their clocks with NTP.") }
}

/// The storage or the clocks contradict the ledger's record of a client's newest snapshot.
pub fn unfounded_snapshot() -> HealthIssue {
    ProblemText::new(
        "The client's newest snapshot has no matching signed commit in the storage, or is dated in the future.",
    )
    .step(format!("Run {} on the machine.", Cure::Verify))
    .otherwise("If the storage has lost nothing, an orchestrator is reporting false data and may be compromised.")
    .into_issue(IssueKind::Unfounded)
}

/// No new commit was seen for so long, though the ledger may say otherwise.
pub fn no_commit_seen(overdue: Duration) -> HealthIssue {
    let overdue = duration_text(overdue);
    ProblemText::new(format!("An orchestrator has found no new snapshot of this client in the storage for {overdue}."))
        .step(format!("Run {} on the machine.", Cure::ScheduleStatus))
        .otherwise(format!(
            "If {list_clients} shows the client as good and {cluster_status} shows the storage as healthy, an \
             orchestrator is reporting false data and may be compromised.",
            list_clients = Cure::ListClients,
            cluster_status = Cure::ClusterStatus
        ))
        .into_issue(IssueKind::Late)
}

/// A leader sent a ledger with `count` contradictions. `by` is its name, if it is still in the roster.
pub fn forged_ledger(by: Option<&str>, at: UnixMillis, first: &str, count: u64) -> HealthIssue {
    let by = by.unwrap_or("a former orchestrator");
    let at = at.utc();
    let more = if count > 1 { format!(", and {} more", count - 1) } else { String::new() };
    ProblemText::new(format!("At {at}, {by} sent this orchestrator a ledger that contradicts committed entries."))
        .cause("The sender or an earlier leader is compromised.")
        .explain(format!("Contradictions: {first}{more}."))
        .step("Do not trust the list of clients, and follow \"Forged ledger\" in THREATS.md.")
        .into_issue(IssueKind::Unfounded)
}

/// A second process with the keys of this orchestrator runs at this address.
pub fn cloned_orchestrator(name: &str, at: &SocketAddr) -> HealthIssue {
    ProblemText::new(format!("A copy of the orchestrator {name} is running at {at} with the same keys."))
        .explain("Its connections are refused.")
        .step("Stop the one that you do not want, and delete its data directory.")
        .otherwise(
            "Restart the other if it does not rejoin the cluster. To add an orchestrator, start it with an empty data \
             directory.",
        )
        .into_issue(IssueKind::Cloned)
}

/// Alert delivery to a target fails. The error is omitted: it may reveal the address, which only admins may see.
pub fn alerts_undelivered(target: &str) -> HealthIssue {
    ProblemText::new(format!("Alerts cannot be delivered to {target:?}."))
        .cause("Delivery is being retried.")
        .step(format!("To see the cause, run {}.", Cure::TestAlert(target)))
        .otherwise("This orchestrator's log has it too.")
        .into_issue(IssueKind::Unreached)
}

/// Delivery of the weekly report to a target fails. A test alert may get through where the larger report does not.
pub fn report_undelivered(target: &str) -> HealthIssue {
    let text = format!("The weekly report cannot be delivered to {target:?}. Delivery is being retried.");
    let advice = "To see the cause, read this orchestrator's log.";
    new_issue(IssueKind::Unreached, text, advice)
}

/// A mail server has rejected some recipients of a target. `why` names them.
pub fn rejected_recipients(target: &str, why: &str) -> HealthIssue {
    ProblemText::new(format!("Messages to {target:?} do not reach all of its recipients."))
        .error(why)
        .step(format!("Repair the mailbox, and run {}.", Cure::TestAlert(target)))
        .otherwise("Or add the target again without that address.")
        .into_issue(IssueKind::Unreached)
}

/// A prune run in this storage has stopped early.
pub fn prune_stopped(storage: &str, problem: &str) -> HealthIssue {
    ProblemText::new(format!("Pruning of {storage:?} has stopped, so no space is freed."))
        .error(problem)
        .step(format!("Once that is fixed, {} tries again.", Cure::Prune(storage)))
        .otherwise(format!(
            "This warning ends with that run, which may wait a day. If no restore is running, {} does not wait.",
            Cure::PruneNow(storage)
        ))
        .into_issue(IssueKind::Prune)
}

/// An orchestrator's own integrity check has found that data was deleted, or expired, that should have stayed.
pub fn integrity_check_failed(problem: &str) -> HealthIssue {
    ProblemText::new("An orchestrator's audit has found a wrongful deletion.")
        .error(problem)
        .step(format!("Run {} for each storage now.", Cure::DisablePrunes("NAME")))
        .otherwise(format!(
            "{} They stay for 14 days: see \"Undoing a prune\" in docs/safety/retention.md.",
            Rescue::AnyCopy
        ))
        .into_issue(IssueKind::Integrity)
}

/// A lifecycle rule deletes live objects in this storage. `rule` is a sentence that describes it.
pub fn expiring_objects(storage: &str, rule: &str) -> HealthIssue {
    ProblemText::new(format!("The storage {storage:?} is set to destroy backups."))
        .cause(rule)
        .step("Remove that expiration from the bucket.")
        .otherwise("Even the newest snapshots reuse old objects.")
        .otherwise(undelete_advice(storage))
        .into_issue(IssueKind::Lifecycle)
}

/// A storage refuses to read this object, because it is in an archive class.
pub fn archived_objects(example: &str) -> HealthIssue {
    ProblemText::new("A storage has moved objects to an archive class, so they cannot be restored now.")
        .explain(format!("One of them is {example}."))
        .step("Remove the bucket's transition rule, and thaw the objects.")
        .otherwise(format!(
            "If they are archived on purpose, run {}. The leader tries to read them again every hour.",
            Cure::AllowArchive
        ))
        .into_issue(IssueKind::Archived)
}
