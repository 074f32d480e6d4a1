//! Texts of the health issues that an orchestrator detects by itself.

use std::{net::SocketAddr, time::Duration};

use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    time::UnixMillis,
};

use super::table::new_issue;
use crate::{
    advice::{Cure, undelete},
    damage::Rescue,
    units::duration_text,
};

/// A cluster issue whose advice refers to `cluster status`.
pub fn of_cluster(kind: IssueKind, severity: Severity, text: &str) -> HealthIssue {
    let advice = format!("For details and next steps, run {}.", Cure::ClusterStatus);
    HealthIssue { severity, ..new_issue(kind, text, advice) }
}

/// An orchestrator cannot rule out a rollback of its disk while these peers are silent.
pub fn unconfirmed_disk(silent: &[String]) -> HealthIssue {
    let silent = silent.join(" and ");
    let text = format!(
        "It does not vote, because another program has changed its data directory, and {silent} cannot confirm that \
         this was no rollback."
    );
    let advice = format!(
        "Start {silent}. Or, if nobody has restored that directory from a copy, stop the node, run {} there, and \
         start it again.",
        Cure::Vouch
    );
    new_issue(IssueKind::OrchestratorDown, text, advice)
}

/// No quorum has been reachable from an orchestrator for some time.
pub fn cut_off() -> HealthIssue {
    let text = "This orchestrator cannot reach a quorum. Backups have stopped, unless the other orchestrators are only \
                cut off from it and have a quorum among themselves. Restores still work.";
    of_cluster(IssueKind::OrchestratorDown, Severity::Critical, text)
}

/// The leader finds no time on which most clocks agree.
pub fn clocks_disagree() -> HealthIssue {
    let text = "The orchestrators' clocks disagree, so late backups cannot be detected.";
    HealthIssue { severity: Severity::Critical, ..new_issue(IssueKind::Clocks, text, "Set their clocks with NTP.") }
}

/// The storage or the clocks contradict the ledger's record of a client's newest snapshot.
pub fn unfounded() -> HealthIssue {
    let text = "The client's newest snapshot in the ledger has no matching signed commit in the storage, or is dated \
                in the future.";
    let advice = format!(
        "Run {} on the machine. If the storage has lost nothing, an orchestrator is reporting \
         false data and may be compromised.",
        Cure::Verify
    );
    new_issue(IssueKind::Unfounded, text, advice)
}

/// No new commit was seen for so long, though the ledger may say otherwise.
pub fn unseen(overdue: Duration) -> HealthIssue {
    let text = format!(
        "An orchestrator has found no new snapshot of this client in the storage for {}.",
        duration_text(overdue)
    );
    let advice = format!(
        "Run {schedule_status} on the machine. If {list_clients} shows the client as good and \
         {cluster_status} shows the storage as healthy, an orchestrator is reporting false data and may \
         be compromised.",
        schedule_status = Cure::ScheduleStatus,
        list_clients = Cure::ListClients,
        cluster_status = Cure::ClusterStatus
    );
    new_issue(IssueKind::Late, text, advice)
}

/// A leader sent a ledger with `count` contradictions. `by` is its name, if it is still in the roster.
pub fn forged(by: Option<&str>, at: UnixMillis, first: &str, count: u64) -> HealthIssue {
    let by = by.unwrap_or("a former orchestrator");
    let at = at.utc();
    let more = if count > 1 { format!(", and {} more", count - 1) } else { String::new() };
    let text =
        format!("At {at}, {by} sent this orchestrator a ledger that contradicts committed entries: {first}{more}.");
    let advice = "The sender or an earlier leader is compromised. Do not trust the list of clients, and follow \
                  \"Forged ledger\" in THREATS.md.";
    new_issue(IssueKind::Unfounded, text, advice)
}

/// A second process with the keys of this orchestrator runs at this address.
pub fn cloned_orchestrator(name: &str, at: &SocketAddr) -> HealthIssue {
    let text = format!(
        "A copy of the orchestrator {name} is running at {at} with the same keys. Its connections are refused."
    );
    let advice = "Stop the one that you do not want, and delete its data directory. Restart the other if it does not \
                  rejoin the cluster. To add an orchestrator, start it with an empty data directory.";
    new_issue(IssueKind::Cloned, text, advice)
}

/// Alert delivery to a target fails. The error is omitted: it may reveal the address, which only admins may see.
pub fn unreached(target: &str) -> HealthIssue {
    let text = format!("Alerts cannot be delivered to {target:?}. Delivery is being retried.");
    new_issue(
        IssueKind::Unreached,
        text,
        format!("To see the cause, run {} or read this orchestrator's log.", Cure::TestAlert(target)),
    )
}

/// The same for the weekly report. A test alert may get through where the larger report does not.
pub fn unreported(target: &str) -> HealthIssue {
    let text = format!("The weekly report cannot be delivered to {target:?}. Delivery is being retried.");
    let advice = "To see the cause, read this orchestrator's log.";
    new_issue(IssueKind::Unreached, text, advice)
}

/// A mail server has rejected some recipients of a target. `why` names them.
pub fn rejected_recipients(target: &str, why: &str) -> HealthIssue {
    let text = format!("Messages to {target:?} do not reach all of its recipients: {}.", why.trim_end_matches('.'));
    let advice = format!(
        "Repair the mailbox and run {}, or add the target again without that address.",
        Cure::TestAlert(target)
    );
    new_issue(IssueKind::Unreached, text, advice)
}

/// A prune run in this storage has stopped early.
pub fn prune_stopped(storage: &str, problem: &str) -> HealthIssue {
    let text = format!("Pruning of {storage:?} has stopped: {problem}");
    let advice = format!(
        "No space is freed until that is fixed. {prune} tries again, and this warning ends with that run, which \
         may wait a day. If no restore is running, {prune_now} does not wait.",
        prune = Cure::Prune(storage),
        prune_now = Cure::PruneNow(storage)
    );
    new_issue(IssueKind::Prune, text, advice)
}

/// An orchestrator's own integrity check has found that data was deleted, or expired, that should have stayed.
pub fn integrity_check_failed(problem: &str) -> HealthIssue {
    let advice = format!(
        "Run {disable_prunes} for each storage now. {} They stay for 14 days: see \"Undoing a prune\" \
         in docs/retention.md.",
        Rescue::AnyCopy,
        disable_prunes = Cure::DisablePrunes("NAME")
    );
    new_issue(IssueKind::Integrity, format!("An orchestrator's audit has found that {problem}."), advice)
}

/// A lifecycle rule deletes live objects in this storage. `rule` is a sentence that describes it.
pub fn expiring(storage: &str, rule: &str) -> HealthIssue {
    let text = format!("The storage {storage:?} is set to destroy backups. {rule}");
    let advice = format!(
        "Remove that expiration from the bucket: even the newest snapshots reuse old objects. {}",
        undelete(storage)
    );
    new_issue(IssueKind::Lifecycle, text, advice)
}

/// A storage refuses to read this object, because it is in an archive class.
pub fn archived(example: &str) -> HealthIssue {
    let text =
        format!("A storage has moved objects to an archive class, such as {example}. They cannot be restored now.");
    let advice = format!(
        "Remove the bucket's transition rule and thaw the objects. If they are archived on purpose, run {}. The leader \
         tries to read them again every hour.",
        Cure::AllowArchive
    );
    new_issue(IssueKind::Archived, text, advice)
}
