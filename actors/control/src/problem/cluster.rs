//! The problems of the orchestrators and of the ledger. Times, sizes and counts arrive in the reader's format.

use protocol::replicated::{HealthIssue, IssueKind, Severity};

use super::ProblemText;
use crate::advice::{self, Cure, sentences};

const STOPPED: &str = "Backups have stopped, because the cluster has no quorum.";
const STILL_SAFE: &str = "Machines can still restore, and no stored data is lost.";

pub fn too_few_orchestrators(voters: usize, online: usize, needed: usize) -> HealthIssue {
    let mut problem = ProblemText::new(STOPPED)
        .cause(format!("It has {online} of {voters} voting orchestrators online and needs {} more.", needed - online))
        .cause(STILL_SAFE);
    if voters - online >= needed {
        problem = problem.explain("If the others are only cut off from here, they may have a quorum among themselves.");
    }
    problem
        .step("Start the missing orchestrators.")
        .otherwise(format!("If they have moved, run {}.", Cure::Reconnect))
        .otherwise(format!("If their disks are lost for good, stop the remaining ones and run {}.", Cure::Rebuild))
        .into_issue(IssueKind::NoQuorum)
}

pub fn no_connected_quorum(voters: usize, needed: usize) -> HealthIssue {
    ProblemText::new(STOPPED)
        .cause(format!("It needs {needed} of its {voters} voting orchestrators to reach each other."))
        .cause(STILL_SAFE)
        .step("Check the network between the orchestrators (UDP).")
        .otherwise("Start any that are stopped.")
        .into_issue(IssueKind::NoQuorum)
}

pub fn no_leader() -> HealthIssue {
    ProblemText::new("The orchestrators have not elected a leader.")
        .cause("An election takes a few seconds.")
        .step("If this persists, check the network between the orchestrators (UDP).")
        .into_issue(IssueKind::NoLeader)
}

/// `why` is the orchestrator's own explanation, which lists every remedy.
pub fn unfit(name: &str, why: &str) -> HealthIssue {
    let step = match sentences::remedy_of_unfit(why) {
        Some(sentences::OrchestratorRemedy::Vouch) => {
            format!("If it was only moved, stop it and run {} there.", Cure::Vouch)
        }
        Some(sentences::OrchestratorRemedy::Replace) => {
            format!("Start it with an empty data directory, and run {}.", Cure::ReplaceOrchestrator(name))
        }
        None => "Read its log.".into(),
    };
    ProblemText::new(format!("{name} runs and does not take part."))
        .error(&sentences::with_orchestrator_name(why, name))
        .step(step)
        .into_issue(IssueKind::OrchestratorDown)
}

/// Completes the issue of a server that was rolled back, whoever has noticed that.
pub(crate) fn with_rollback_cure(problem: ProblemText) -> HealthIssue {
    problem
        .step(format!("Run {} on the server.", Cure::RebuildInPlace))
        .otherwise(format!(
            "If `setup` did not make the server or its storage has moved, start it with an empty data directory, and run {}.",
            Cure::Rebuild
        ))
        .into_issue(IssueKind::RolledBack)
}

pub fn waiting(name: &str) -> HealthIssue {
    let replace = Cure::ReplaceOrchestrator(name);
    ProblemText::new(format!("{name} runs, but is still starting or has an empty disk."))
        .step(format!("If its data was lost, run {replace} with the code that it printed at startup."))
        .into_issue(IssueKind::OrchestratorDown)
}

pub fn removed(name: &str) -> HealthIssue {
    ProblemText::new(format!("{name} reports that it was removed, but the keyset still lists it."))
        .step(format!("Replace it with {}.", Cure::ReplaceOrchestrator(name)))
        .into_issue(IssueKind::OrchestratorDown)
}

pub fn unreachable_from_here(name: &str, error: &str) -> HealthIssue {
    ProblemText::new(format!("{name} does not answer this machine, but the other orchestrators reach it."))
        .error(error)
        .step("Unless it has just stopped, check the network between this machine and it.")
        .into_issue(IssueKind::Network)
}

pub fn down(name: &str, error: &str) -> HealthIssue {
    ProblemText::new(format!("{name} does not answer."))
        .error(error)
        .step("Start it, or read its log.")
        .otherwise(format!("If its disk is lost, replace it with {}.", Cure::ReplaceOrchestrator(name)))
        .into_issue(IssueKind::OrchestratorDown)
}

pub fn disk_nearly_full(name: &str, free: &str, total: &str, directory: &str) -> HealthIssue {
    ProblemText::new(format!("{name} has {free} left of {total} on the disk of its data directory ({directory})."))
        .explain("An orchestrator stops taking part while its disk is full.")
        .step("Free some space there.")
        .into_issue(IssueKind::OrchestratorDisk)
}

/// `sides` has a sentence for each side.
pub fn partitioned(sides: &[String]) -> HealthIssue {
    ProblemText::new("The network between the orchestrators is partitioned.")
        .cause(sides.join(" "))
        .explain("A side without the quorum serves only restores.")
        .step("Check the network between the sides (UDP). Do not stop or replace an orchestrator meanwhile.")
        .into_issue(IssueKind::Network)
}

pub fn broken_link(from: &str, to: &str, address: &str) -> HealthIssue {
    ProblemText::new(format!("{from} cannot reach {to}, although both answer this machine."))
        .step(format!("Check the network between them (UDP to {address})."))
        .into_issue(IssueKind::Network)
}

pub fn not_voting(name: &str) -> HealthIssue {
    ProblemText::new(format!("{name} does not vote yet."))
        .cause("It will once it has caught up.")
        .step("If that takes long, read its log.")
        .into_issue(IssueKind::Membership)
}

pub fn removed_voters(counted: &str) -> HealthIssue {
    ProblemText::new(format!("The voters still include {counted}."))
        .step("Wait for the change to finish.")
        .into_issue(IssueKind::Membership)
}

pub fn old_keyset(name: &str, own: u64, newest: u64) -> HealthIssue {
    ProblemText::new(format!("{name} still has keyset {own}; the newest is {newest}."))
        .step("Wait for it to catch up.")
        .into_issue(IssueKind::Membership)
}

pub fn records_differ() -> HealthIssue {
    ProblemText::new("The orchestrators' records differ.")
        .cause("They normally synchronize within seconds.")
        .step("If this persists, check the network between the orchestrators.")
        .into_issue(IssueKind::Lagging)
}

pub fn lagging(name: &str, changes: &str) -> HealthIssue {
    ProblemText::new(format!("{name} is {changes} behind the others."))
        .step("Unless it has just started, check whether its disk or its network is slow.")
        .into_issue(IssueKind::Lagging)
}

pub fn different_programs(oldest: &str, newest: &str, outdated: &str) -> HealthIssue {
    ProblemText::new(format!("The orchestrators run different versions, {oldest} and {newest}."))
        .step(format!("Upgrade {outdated}, one orchestrator at a time."))
        .into_issue(IssueKind::Versions)
}

pub fn too_old(name: &str, active: u8, first: u8, last: u8) -> HealthIssue {
    ProblemText::new(format!("{name} cannot take part."))
        .cause(format!("The cluster version is {active}, and its program supports {first} to {last}."))
        .step("Upgrade Nuthatch on that machine.")
        .into_issue(IssueKind::Versions)
}

pub fn version_held_back(active: u8, next: u8, obstacles: &str) -> HealthIssue {
    ProblemText::new(format!(
        "The cluster version stays at {active} until all orchestrators support version {next}: {obstacles}."
    ))
    .step("Upgrade or start them to enable the new features.")
    .into_issue(IssueKind::Versions)
}

/// The cluster version is too low for backups, and cannot rise.
pub fn version_blocks_backups(obstacles: &str) -> HealthIssue {
    ProblemText::new("Backups are blocked until all orchestrators have run this release together.")
        .cause(format!("Restores still work, but {obstacles}."))
        .step("Upgrade or start them.")
        .otherwise("If one is lost, remove it with `nuthatch orchestrator remove NAME`.")
        .into_issue_as(IssueKind::Versions, Severity::Critical)
}

/// `offset` is a phrase such as `2 minutes ahead of`.
pub fn wrong_clock(name: &str, offset: &str, redirects: bool) -> HealthIssue {
    let effect = if redirects { "It redirects backups and restores to the other orchestrators." } else { "" };
    ProblemText::new(format!("{name}'s clock is {offset} the others."))
        .cause(effect)
        .step("Set its clock with NTP.")
        .into_issue(IssueKind::Clocks)
}

pub fn wrong_local_clock(offset: &str, orchestrators: usize) -> HealthIssue {
    let whose = if orchestrators == 1 { "orchestrator's" } else { "orchestrators'" };
    ProblemText::new(format!("This machine's clock is {offset} the {whose}."))
        .explain("Storages refuse requests whose time is 15 minutes off.")
        .step("Set the wrong clock with NTP.")
        .into_issue(IssueKind::Clocks)
}

pub fn time_ahead(time: &str, offset: &str, misdated: &str) -> HealthIssue {
    ProblemText::new(format!("The cluster's time is {time}, which is {offset} the clocks."))
        .cause("Most of them were once wrong.")
        .explain(format!("New tokens expire before they can be used. The date is wrong on {misdated}."))
        .step(format!("Once all clocks are right, run {}.", Cure::SetTime))
        .into_issue(IssueKind::Clocks)
}

pub fn rebuilding() -> HealthIssue {
    ProblemText::new("The ledger is being rebuilt from its backup.")
        .cause("Backups are blocked until that has finished.")
        .step(format!("If {} was interrupted, run it again.", Cure::Rebuild))
        .into_issue(IssueKind::Rebuilding)
}

/// `last` is the time of the last ledger backup, and `full` a storage that has no space for it.
pub fn ledger_backup(error: &str, last: Option<&str>, full: Option<&str>) -> HealthIssue {
    let last = match last {
        Some(at) => format!("The last ledger backup was at {at}."),
        None => "The leader knows of no earlier ledger backup.".to_owned(),
    };
    if sentences::lacks_only_secrets(error) {
        return ProblemText::new("The leader lacks a secret that the ledger's backup needs.")
            .explain(format!("Reason: {error}. {last}"))
            .step("Start the other orchestrators, because any that has the secret passes it on.")
            .otherwise(format!(
                "If none has it and it is a storage's credential, run {}.",
                Cure::AdoptStorage("NAME", None)
            ))
            .into_issue(IssueKind::LedgerBackup);
    }
    ProblemText::new("The ledger could not be backed up to every storage.")
        .error(error)
        .explain(last)
        .explain("Client backups may be failing too. Losing all orchestrators now would lose the changes since then.")
        .step(full.map_or_else(|| advice::check_storage_advice("NAME", None), advice::free_space_advice))
        .into_issue(IssueKind::LedgerBackup)
}

pub fn tokens_overused(tokens: &str) -> HealthIssue {
    ProblemText::new(format!("{tokens} may have been stolen: more machines tried to enroll than allowed."))
        .step(format!("Run {} to see which.", Cure::ListTokens))
        .otherwise(format!("{} revokes a token.", Cure::RevokeToken))
        .into_issue(IssueKind::TokenOverused)
}

/// `subject` is a phrase such as `2 clients are`.
pub fn clients_cloned(subject: &str) -> HealthIssue {
    ProblemText::new(format!("{subject} used by several machines."))
        .cause("They are clones of one disk, and their snapshots are mixed.")
        .step(format!("Run {} on one of the clones.", Cure::Separate))
        .otherwise(format!("{} shows which they are.", Cure::ListClients))
        .into_issue(IssueKind::Cloned)
}

pub fn leases_overdue(leases: &str) -> HealthIssue {
    ProblemText::new(format!("{leases} expired without being closed."))
        .step("Check that the cluster has a quorum and that the clocks are right.")
        .into_issue(IssueKind::LeasesOverdue)
}
