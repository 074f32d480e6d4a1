//! The problems of a storage's copies. None is more than a warning, because backups do not depend on a copy.

use std::time::Duration;

use protocol::{
    record::{Location, LocationSettings},
    replicated::{HealthIssue, IssueKind, ReturnedBackups, Severity},
    time::UnixMillis,
};

use super::{ProblemText, storages::check_role_advice};
use crate::{
    advice::{
        self, Cure,
        sentences::{self, OutageCause},
    },
    snapshots::returned,
    units::duration_text,
};

/// The command that gives a copy a new credential or login, or accepts it empty. A disk has none.
fn adopt_command(copy: &Location) -> Option<String> {
    match &copy.settings.remote {
        Some(address) => Some(Cure::AdoptRemote(&copy.storage.name, address).to_string()),
        None if copy.settings.is_disk() => None,
        None => Some(Cure::AdoptCopy(&copy.storage).to_string()),
    }
}

pub fn none(storage: &str) -> HealthIssue {
    ProblemText::new(format!("The storage {storage} has no second copy."))
        .explain("If it is lost, all backups in it are lost.")
        .step(format!("Add a disk with {}.", Cure::AddDisk(storage)))
        .otherwise(format!("Or add a bucket with {}.", Cure::AddBucket(storage)))
        .into_issue(IssueKind::NoCopy)
}

/// The issue of a copy that has exceeded its age limit. `as_of` is the start of its last round, which is the pass that
/// brings it up to date, and `error` is the error of its last attempt.
pub fn late(copy: &str, settings: &LocationSettings, as_of: Option<UnixMillis>, error: Option<&str>) -> HealthIssue {
    let state =
        as_of.map_or_else(|| "is not complete yet".into(), |at| format!("has no backups from after {}", at.utc()));
    let limit = duration_text(Duration::from_secs(settings.max_age_secs));
    let problem = ProblemText::new(format!("The copy {copy} {state}; its age limit is {limit}."));
    let run = Cure::RunCopy(copy);
    let problem = if settings.is_disk() {
        // The error of an unplugged disk is only a refused connection.
        let error = error.filter(|error| sentences::classify_outage(error) != OutageCause::ConnectFailed);
        let error = error.map(|error| format!("The last attempt failed: {}.", error.trim_end_matches('.')));
        problem.explain(error.unwrap_or_default()).step(format!("Plug its disk in, and run {run}."))
    } else {
        let problem = error.into_iter().fold(problem, ProblemText::error);
        problem.step(format!("{run} tries again.")).otherwise(format!("{} shows its state.", Cure::ListCopies))
    };
    problem.into_issue(IssueKind::CopyLate)
}

/// The issue of a copy whose rounds only a lost ledger had recorded. Disks and remotes must be set up on the new server.
pub fn unchecked_since_rebuild(copy: &str, settings: &LocationSettings, severity: Severity) -> HealthIssue {
    let step = match &settings.remote {
        Some(address) => format!("Run {} on the server.", Cure::AdoptRemote(copy, address)),
        None if settings.is_disk() => {
            format!("Mount its disk, and run {} with its mount point.", Cure::AdoptDisk(copy))
        }
        None => format!("Run {}.", Cure::RunCopy(copy)),
    };
    ProblemText::new(format!("The copy {copy} has not been checked since the rebuild."))
        .explain("The rebuild has removed nothing from it.")
        .step(step)
        .into_issue_as(IssueKind::CopyLate, severity)
}

pub fn write_cache(copy: &str) -> HealthIssue {
    ProblemText::new(format!(
        "The copy {copy} is on a mount with a write cache, so it may lack backups that it has confirmed."
    ))
    .step("Mount it with `rclone mount --vfs-cache-mode off`.")
    .otherwise(format!("Then run {}.", Cure::RunCopy(copy)))
    .into_issue(IssueKind::CopyFailing)
}

/// The issue of a remote whose node does not answer. Without systemd, that node may run only during `storage copy run`.
/// With systemd, it stops when the remote cannot be mounted. The leader cannot tell these cases apart.
pub fn unserved(copy: &Location, since: UnixMillis, error: &str, severity: Severity) -> HealthIssue {
    let name = &copy.storage.name;
    let is_expected = severity == Severity::Info;
    let serve = advice::serve_copy_advice(copy).map(|serve| format!("{serve}."));
    let adopt = adopt_command(copy).map(|adopt| format!("If its login or its host key has changed, run {adopt}."));
    ProblemText::new(format!("The node that serves the copy {name} has not answered since {}.", since.utc()))
        .cause(if is_expected { "Without systemd, that is normal between rounds." } else { "" })
        .explain(format!("Reason: {}.", error.trim_end_matches('.')))
        .step(format!("{} on the server updates the copy or names the cause.", Cure::RunCopy(name)))
        .otherwise(serve.unwrap_or_default())
        .otherwise(adopt.unwrap_or_default())
        .into_issue_as(IssueKind::CopyFailing, severity)
}

/// The issue of a copy that should always be connected, and whose rounds fail. `record` is `None` if the copy's
/// settings are unknown.
pub fn failing(
    copy: &str,
    record: Option<&Location>,
    since: UnixMillis,
    outage: OutageCause,
    error: &str,
    severity: Severity,
) -> HealthIssue {
    let problem = ProblemText::new(format!("The copy {copy} has been failing since {}.", since.utc())).error(error);
    let run = Cure::RunCopy(copy);
    let retry = format!("Once the cause is fixed, {run} tries again.");
    let adopt = record.and_then(adopt_command).unwrap_or_default();
    let problem = match record {
        None => problem.step(retry),
        // The leader sees only the storage in front of the remote. The command also tries the login.
        Some(record) if record.settings.remote.is_some() => problem
            .step(format!("Run {run} on the server, which tries the remote and names the cause."))
            .otherwise(format!("If its login or its host key has changed, run {adopt}.")),
        Some(_) if matches!(outage, OutageCause::NoRoleCredential | OutageCause::RoleRefused) => {
            problem.step(check_role_advice()).otherwise(retry)
        }
        Some(_) if outage == OutageCause::CredentialRefused => {
            problem.step(format!("If its credential has changed, run {adopt}.")).otherwise(retry)
        }
        Some(_) => problem.step(retry).otherwise(format!("If its credential has changed, run {adopt}.")),
    };
    problem.into_issue_as(IssueKind::CopyFailing, severity)
}

/// A copy answers, but its marker is gone.
pub fn emptied(copy: &Location, is_built_in: bool) -> HealthIssue {
    let name = &copy.storage.name;
    let problem = ProblemText::new(format!(
        "The copy {name} no longer holds the repository, so nothing can be restored from it."
    ));
    let problem = if let Some(address) = &copy.settings.remote {
        problem
            .step(format!("Bring the files at {address} back from the provider's snapshots, if it has any."))
            .otherwise(advice::restore_trash_advice())
    } else if copy.settings.is_disk() || is_built_in {
        problem.step("Check that the right disk is mounted.").otherwise(advice::restore_trash_advice())
    } else {
        problem.step(advice::undelete_advice(name))
    };
    let accept = adopt_command(copy).map(|adopt| format!("If they are gone for good, {adopt} accepts the empty copy."));
    problem
        .otherwise(accept.unwrap_or_default())
        .otherwise(format!("Then run {}.", Cure::RunCopy(name)))
        .into_issue(IssueKind::CopyFailing)
}

pub fn full(copy: &str) -> HealthIssue {
    ProblemText::new(format!("The copy {copy} is full and receives no new backups."))
        .step(format!("{} shows what it can give up.", Cure::FreeCopy(copy)))
        .otherwise(format!(
            "To keep everything, enlarge it or remove other files from its disk, and run {}.",
            Cure::RunCopy(copy)
        ))
        .into_issue_as(IssueKind::StorageFull, Severity::Warning)
}

/// `rule` is a sentence that describes the bucket's lifecycle rule.
pub fn expiring(copy: &str, rule: &str) -> HealthIssue {
    ProblemText::new(format!("The copy {copy} is set to destroy its backups."))
        .cause(rule)
        .step("Remove that expiration from the bucket.")
        .otherwise(format!(
            "Even the newest snapshots reuse old objects. Then run {} to send the expired objects again.",
            Cure::RunCopy(copy)
        ))
        .into_issue_as(IssueKind::Lifecycle, Severity::Warning)
}

/// The issue of a copy whose deletions cannot be undone. It is only a note, because some providers cannot delay
/// deletion, and such a copy still protects against fire.
pub fn deletes_at_once(copy: &str, finding: &str) -> HealthIssue {
    // The storage's test gives the reason, the remedy, and then other remedies.
    let (reason, remedies) = sentences::first_sentence(finding);
    let (remedy, others) = sentences::first_sentence(remedies);
    ProblemText::new(format!("The copy {copy} deletes without delay, so ransomware could destroy it."))
        .cause(reason)
        .step(remedy)
        .otherwise(others)
        .otherwise(format!("After a change, {} tests it again.", Cure::SweepCopy(copy)))
        .into_issue_as(IssueKind::Configuration, Severity::Info)
}

pub fn failed_check(copy: &str, error: &str) -> HealthIssue {
    ProblemText::new(format!("The copy {copy} has failed its check."))
        .error(error)
        .step(format!("Once the cause is fixed, {} checks it again.", Cure::SweepCopy(copy)))
        .into_issue(IssueKind::CopyDamaged)
}

/// The way in which a copy can get the data that it lacks.
#[derive(Debug, Clone, Copy)]
pub enum MissingDataSource {
    /// The ledger has only a count of the damage.
    Unknown,
    /// The primary lacks it too.
    AlsoMissingInPrimary,
    /// A round sends it, once the disk is plugged in.
    OnDisk,
    /// The next round sends it.
    Online,
}

pub fn incomplete(copy: &str, snapshots: u64, is_exact: bool, gap: MissingDataSource) -> HealthIssue {
    let noun = if snapshots == 1 { "snapshot" } else { "snapshots" };
    let bound = if is_exact { "" } else { "up to " };
    let problem = ProblemText::new(format!(
        "The copy {copy} lacks data, and cannot restore {bound}{snapshots} {noun} from before its last round."
    ));
    let run = Cure::RunCopy(copy);
    let problem = match gap {
        MissingDataSource::Unknown => problem.step(format!("Run {run} to find out which ones.")),
        MissingDataSource::AlsoMissingInPrimary => problem
            .step("The primary lacks that data too. Follow the advice for the machines whose snapshots are damaged.")
            .otherwise("This warning then ends, or asks for a round."),
        MissingDataSource::OnDisk => {
            problem.step(format!("The primary has data that it lacks. Plug its disk in, and run {run}."))
        }
        MissingDataSource::Online => problem
            .step("The primary has data that it lacks. The next round sends it.")
            .otherwise(format!("{run} starts one now.")),
    };
    problem.into_issue(IssueKind::CopyDamaged)
}

pub fn returned_backups(copy: &str, backups: &ReturnedBackups) -> HealthIssue {
    ProblemText::new(returned::text(copy, backups))
        .explain(returned::CAUSE)
        .step(returned::ADVICE)
        .otherwise("This warning ends after a week.")
        .into_issue(IssueKind::Repaired)
}

/// The issue of an erasure whose originals are forgotten, and still stored.
pub fn unpurged_originals(machine: &str) -> HealthIssue {
    ProblemText::new(format!("Files that a rewrite has removed from the backups of {machine} are not erased yet."))
        .explain("The original snapshots are forgotten, and wait for their seven days to end or for a copy.")
        .step("Run the erase command that the rewrite has printed. Repeating the rewrite prints it again.")
        .into_issue(IssueKind::Erasure)
}

/// The issue of an erasure that has not reached a copy. `pair` is its last original, with the replacement.
pub fn unerased(machine: &str, copy: &str, settings: &LocationSettings, (client, pair): (&str, &str)) -> HealthIssue {
    let erase = Cure::Erase(client, pair);
    let step = if settings.is_disk() { format!("Plug its disk in, and run {erase}.") } else { format!("Run {erase}.") };
    ProblemText::new(format!("The copy {copy} may still have files that were erased from the backups of {machine}."))
        .step(step)
        .into_issue(IssueKind::Erasure)
}
