//! The problems of a machine's snapshots, keys, policy and program. `client` is the machine as a word of a command.

use protocol::{
    limits,
    replicated::{Cause, HealthIssue, IssueKind, LossKind, Ownership, PolicyLoss, Severity, WaitingDisks},
    time::UnixMillis,
};

use super::{ProblemText, backups::IdleReason, causes::describe_cause};
use crate::{
    advice::{Cure, free_space_advice},
    damage::Rescue,
    overlap::PREVIOUS_RELEASE,
    policy::shown_value,
    quota::ExceededQuota,
};

pub(super) const UPGRADE_ADVICE: &str = "Upgrade nuthatch on the machine.";

pub fn damaged(client: &str, is_newest: bool, rescue: &Rescue) -> HealthIssue {
    let (severity, which) = if is_newest {
        (Severity::Critical, "The newest snapshot")
    } else {
        (Severity::Warning, "An earlier snapshot")
    };
    ProblemText::new(format!("{which} cannot be fully restored."))
        .cause("Some of its data is missing, damaged or archived.")
        .rescue(rescue, &format!("Run {} to upload again what the machine still has.", Cure::BackUp(client)))
        .otherwise(format!(
            "Restore what you need from the snapshots that stay damaged, and give them up with {}.",
            Cure::ForgetNow(client)
        ))
        .into_issue_as(IssueKind::Damaged, severity)
}

/// The open alarms of a machine. Snapshots are named by their short ids, with their jobs if it has several.
#[derive(Debug, Clone)]
pub struct AlarmDetails {
    /// The cause of the alarm before which the machine was last good.
    pub kind: LossKind,
    pub good_at: UnixMillis,
    /// The last good snapshots of the series that lack data.
    pub last_good: Vec<String>,
    /// The snapshots with a source or disk that the last good state may lack.
    pub before_gaps: Vec<String>,
    /// The last good moment before another alarm.
    pub other_alarm_at: Option<UnixMillis>,
    /// The short id of the last good snapshot, if only its series has to be released.
    pub only_series: Option<String>,
    pub is_damaged: bool,
    /// Whether the machine's keys are revoked, so that it can restore nothing.
    pub is_locked_out: bool,
    /// Whether a replacement has taken over since, which a lockout would hit.
    pub is_replaced: bool,
}

const DAMAGED_HOLD: &str = "The held snapshot is damaged, so its restore may lack files.";

/// The issue of an open alarm. All but a deletion are critical, because ransomware may be at work.
pub fn alarm(client: &str, alarm: &AlarmDetails) -> HealthIssue {
    let loss = match alarm.kind {
        LossKind::Deleted => "have lost much data",
        LossKind::Replaced => "have replaced more files than is usual, as ransomware does",
        LossKind::Encrypted => "have replaced files by ones that look encrypted, as ransomware does",
        LossKind::LockedOut => "are from a machine that was locked out, and its earlier files are not back",
    };
    let mut problem = ProblemText::new(format!("The backups after {} {loss}.", alarm.good_at.utc()))
        .explain("A hold keeps all snapshots up to the alarm from expiring.");
    if !alarm.last_good.is_empty() {
        problem = problem.explain(format!("The last good files are in snapshot {}.", alarm.last_good.join(", ")));
    }
    if !alarm.before_gaps.is_empty() {
        problem = problem.explain(format!("A missing source or disk is in snapshot {}.", alarm.before_gaps.join(", ")));
    }
    if let Some(at) = alarm.other_alarm_at {
        problem = problem.explain(format!("Another alarm is open for a loss after {}.", at.utc()));
    }

    let restore = format!("get the files back, run {} on it.", Cure::RestoreLastGood);
    let release = match &alarm.only_series {
        Some(id) => Cure::ReleaseHolds(client, id),
        None => Cure::ReleaseAllHolds(client),
    };
    let release = format!("If the change is intended, run {release}.");
    problem = match alarm.kind {
        _ if alarm.is_locked_out => {
            problem.step(format!("To get the files back, run {} on a clean machine.", Cure::RecoverLastGood))
        }
        _ if alarm.is_replaced => problem
            .step("A replacement has taken over. Put its files back in place, and back up each job.")
            .otherwise(format!("To {restore}"))
            .otherwise(release),
        LossKind::Deleted | LossKind::LockedOut => problem.step(format!("To {restore}")).otherwise(release),
        LossKind::Replaced | LossKind::Encrypted => problem
            .step(format!("If it may have ransomware, restore nothing on it, and run {}.", Cure::LockOut(client)))
            .otherwise(format!("If it is clean and you want to {restore}"))
            .otherwise(release),
    };
    let severity = if alarm.kind == LossKind::Deleted { Severity::Warning } else { Severity::Critical };
    problem.otherwise(if alarm.is_damaged { DAMAGED_HOLD } else { "" }).into_issue_as(IssueKind::Held, severity)
}

/// The issue of the last snapshot with a source or disk that later ones lack.
pub fn missing_source(client: &str, id: &str, at: UnixMillis, is_damaged: bool) -> HealthIssue {
    ProblemText::new(format!("The backups after {} lack a source or disk that earlier ones have.", at.utc()))
        .explain(format!("A hold keeps the data from expiring, in snapshot {id}."))
        .step(format!(
            "Check the machine's disks and exclusions. To get the files back, run {} on it.",
            Cure::Restore(id)
        ))
        .otherwise(if is_damaged { DAMAGED_HOLD } else { "" })
        .otherwise(format!("If the change is intended, run {}.", Cure::ReleaseHolds(client, id)))
        .into_issue(IssueKind::Held)
}

/// The issue of a lockout whose later steps have not run.
pub fn unfinished_lockout(client: &str) -> HealthIssue {
    ProblemText::new("The lockout is unfinished, so the machine still knows the domain's secret.")
        .step(format!("Unless the lockout is still running, repeat {}.", Cure::LockOut(client)))
        .into_issue(IssueKind::UnfinishedLockout)
}

/// The state of a machine whose keys are revoked. It is no health issue, because an admin has asked for it.
pub fn locked_out(client: &str) -> ProblemText {
    ProblemText::new("The machine is locked out, and makes no backups.")
        .step(format!("Run {} on the clean machine that replaces it.", Cure::Recover))
        .otherwise(format!("If there will be none, run {}.", Cure::RevokeClient(client)))
}

pub fn mostly_excluded(client: &str, id: &str, at: UnixMillis) -> HealthIssue {
    ProblemText::new("A change of the policy excludes more than nine tenths of the data.")
        .explain(format!("A hold keeps snapshot {id} of {} from expiring.", at.utc()))
        .step(format!("If that is intended, run {}.", Cure::ReleaseHolds(client, id)))
        .otherwise("Otherwise remove the exclusion, and the next backup ends the hold.")
        .into_issue(IssueKind::MostlyExcluded)
}

pub fn forgotten_by_owner(client: &str, count: usize) -> HealthIssue {
    ProblemText::new(format!("The machine's owner has forgotten {count} of its snapshots."))
        .cause("They can be undeleted for seven days.")
        .step(format!("{} lists them.", Cure::ListSnapshots(client)))
        .otherwise(format!("{} brings one back.", Cure::Undelete(client)))
        .into_issue(IssueKind::Forgotten)
}

pub fn over_quota(exceeded: &ExceededQuota) -> HealthIssue {
    ProblemText::new("New backups are refused.")
        .cause(&exceeded.text)
        .step(&exceeded.advice)
        .into_issue(IssueKind::Quota)
}

fn unprotected(storage: &str, why: &str) -> ProblemText {
    ProblemText::new(format!("The machine is not protected, because its storage {storage} {why}."))
}

pub fn storage_full(storage: &str) -> HealthIssue {
    unprotected(storage, "is full").step(free_space_advice(storage)).into_issue(IssueKind::StorageFull)
}

pub fn storage_unreachable(storage: &str) -> HealthIssue {
    let step = format!("For the cause, run {}.", Cure::Status);
    unprotected(storage, "is unreachable").step(step).into_issue(IssueKind::StorageUnreachable)
}

pub fn uploads_refused(storage: &str) -> HealthIssue {
    let problem = unprotected(storage, "has no space for its uploads").step(free_space_advice(storage));
    problem.into_issue_as(IssueKind::Failing, Severity::Critical)
}

pub fn no_kit(severity: Severity) -> HealthIssue {
    ProblemText::new("The machine has no recovery kit.")
        .cause("If it is lost, nobody can decrypt its backups.")
        .step(format!("On the machine, run {}.", Cure::ExportKit))
        .otherwise(format!("Then confirm the saved kit with {}.", Cure::CheckKit))
        .into_issue_as(IssueKind::NoKit, severity)
}

/// The issue of a machine that has no recovery kit and uses an earlier escrow key. A company's machines change to the
/// new key by themselves, so for them it is only a note.
pub fn earlier_escrow_key(ownership: Ownership) -> HealthIssue {
    let (severity, step) = match ownership {
        Ownership::Company => (Severity::Info, "The machine changes to the current one with its next backup.".into()),
        Ownership::Personal => (Severity::Warning, format!("On the machine, run {}.", Cure::Consent)),
    };
    ProblemText::new("The machine has no recovery kit, and still uses an earlier escrow or recovery key.")
        .explain("The current key cannot decrypt its backups.")
        .step(format!("Keep the earlier key. {step}"))
        .into_issue_as(IssueKind::NoKit, severity)
}

pub fn left_escrow(client: &str) -> HealthIssue {
    ProblemText::new("The machine has left escrow, so only its own recovery kit decrypts its new backups.")
        .cause("It was the company's, and was recovered as a personal machine.")
        .step(format!("On the machine, run {}.", Cure::Consent))
        .otherwise(format!("If it no longer belongs to the company, run {}.", Cure::RevokeClient(client)))
        .into_issue(IssueKind::LeftEscrow)
}

pub fn cloned() -> HealthIssue {
    ProblemText::new("Several machines are using this client's keys, so their snapshots are mixed.")
        .step(format!("Run {} on one of them.", Cure::Separate))
        .into_issue(IssueKind::Cloned)
}

pub fn read_by_kit(at: UnixMillis) -> HealthIssue {
    ProblemText::new(format!("Somebody began to read this machine's backups with its recovery kit at {}.", at.utc()))
        .step(format!("Unless that was the owner, run {} on the machine.", Cure::ReplaceKit))
        .otherwise(format!(
            "If the machine is lost, run {} on its replacement. If it was the owner, nothing needs doing, and this \
             warning ends after a day.",
            Cure::RecoverWithNewKit
        ))
        .into_issue(IssueKind::ReadByKit)
}

pub fn disk_waiting(client: &str, waiting: &WaitingDisks) -> HealthIssue {
    // The client chooses the path, so only one that cannot be a pattern or markup gets into a command.
    let is_plain = |letter: char| letter.is_alphanumeric() || " /:._-+@".contains(letter);
    let stored_path = &waiting.first_path;
    if !stored_path.starts_with('/') || !stored_path.chars().all(is_plain) {
        return ProblemText::new("A new disk or folder is not backed up, because it does not fit the storage.")
            .step(format!("{} names it. Add it to `sources` or to `exclude`.", Cure::Diagnose(client)))
            .into_issue(IssueKind::DiskWaiting);
    }

    let path = shown_value(stored_path);
    let others =
        if waiting.count > 1 { format!(" (one of {} disks or folders)", waiting.count) } else { String::new() };
    ProblemText::new(format!("{path} is not backed up{others}, because the storage has too little space."))
        .step(format!("To back it up all the same, run {}.", Cure::SetForClient(client, &format!("sources+={path}"))))
        .otherwise(format!("To do without it, run {}.", Cure::SetForClient(client, &format!("exclude+={path}"))))
        .otherwise("Or enlarge the storage or the quota, and the next backup includes it.")
        .into_issue(IssueKind::DiskWaiting)
}

pub fn unfinished_recovery() -> HealthIssue {
    ProblemText::new("The recovery of this machine has not finished, so it may lack files.")
        .step(format!("If it has stopped, repeat its command there, usually {}.", Cure::Recover))
        .otherwise(format!(
            "To do without the remaining files, run {} there. Until then, the snapshots that it reads do not expire.",
            Cure::AbandonRecovery
        ))
        .into_issue(IssueKind::Recovering)
}

pub fn too_many_jobs(client: &str, job: &str) -> HealthIssue {
    ProblemText::new(format!("The machine has more than {} jobs, so the job {job} does not run.", limits::JOBS_MAX))
        .step(format!("Remove a job from one of its policies. {} lists them.", Cure::ExplainPolicy(client)))
        .into_issue_as(IssueKind::Policy, Severity::Critical)
}

pub fn unusable_policy(error: &str) -> HealthIssue {
    ProblemText::new("The machine cannot back up.")
        .error(error)
        .step(format!("Find a working revision with {}, and roll back to it.", Cure::PolicyHistory))
        .into_issue_as(IssueKind::Policy, Severity::Critical)
}

pub fn ahead_of_server() -> HealthIssue {
    let problem = ProblemText::new("The machine reports that the server was rolled back to an earlier state.")
        .cause("It has seen newer settings, and makes no backup with older ones.")
        .explain("If nobody has put the server back to an image, the server or this machine may be compromised.");
    super::cluster::with_rollback_cure(problem)
}

pub fn policy_lost(client: &str, loss: PolicyLoss) -> HealthIssue {
    let confirmation = format!("confirmed_revision={}", loss.revision);
    ProblemText::new("The machine backs up less since the server went back to older policies.")
        .cause(format!("It has lost {} of its sources, jobs and other settings.", loss.settings))
        .step(format!("{} prints the commands that bring them back.", Cure::Diagnose(client)))
        .otherwise("So does each backup on the machine.")
        .otherwise(format!("To do without them, run {}.", Cure::SetForClient(client, &confirmation)))
        .into_issue(IssueKind::PolicyLost)
}

pub fn ignored_settings() -> HealthIssue {
    ProblemText::new("The client's version of nuthatch does not understand some policy settings, and ignores them.")
        .step(UPGRADE_ADVICE)
        .into_issue(IssueKind::Policy)
}

/// The issue of a machine on which nothing is scheduled. `idle` says why its agent starts no backups. If it is `None`,
/// the policy has no schedule.
pub fn manual(client: &str, idle: Option<IdleReason>, is_never_late: bool) -> HealthIssue {
    let schedule = || format!("If that is not intended, run {}.", Cure::SetForClient(client, "schedule=daily"));
    let mut problem = ProblemText::new("Nothing is scheduled on the machine.")
        .explain("It is backed up only when somebody starts a backup.")
        .step(idle.map_or_else(schedule, |idle| idle.advice(client)));
    if is_never_late {
        problem = problem.cause("It is never reported as late, because its policy has no `overdue` limit.");
    }
    problem.into_issue(IssueKind::Manual)
}

pub fn paused(client: &str, until: UnixMillis) -> HealthIssue {
    ProblemText::new(format!("The client is paused until {}.", until.utc()))
        .step(format!("To resume, run {}.", Cure::Resume(client)))
        .into_issue(IssueKind::Paused)
}

pub fn silenced(client: &str, until: UnixMillis, reason: &str) -> HealthIssue {
    let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    ProblemText::new(format!("Alerts are silenced until {}{reason}.", until.utc()))
        .step(format!("To end the silence, run {}.", Cure::Unsilence(client)))
        .into_issue(IssueKind::Silenced)
}

pub fn outdated(agent: Option<&str>, version: &semver::Version, is_required: bool) -> HealthIssue {
    let has = agent.map_or_else(|| "has never reported its version".into(), |agent| format!("runs {agent}"));
    let (kind, demand) = if is_required {
        (IssueKind::Outdated, format!("requires {version} or later for backups"))
    } else {
        (IssueKind::Behind, format!("recommends {version} or later"))
    };
    ProblemText::new(format!("The client {has}; the policy {demand}.")).step(UPGRADE_ADVICE).into_issue(kind)
}

/// The machine's last report came from a program that the orchestrators refuse.
pub fn refused_program(version: &semver::Version) -> HealthIssue {
    ProblemText::new(format!("The client runs nuthatch {version}; the cluster needs {PREVIOUS_RELEASE} or later."))
        .step("Upgrade nuthatch on the machine by hand, and restart its agent.")
        .into_issue(IssueKind::Outdated)
}

pub fn upgrade_failed(client: &str, version: &str, cause: Cause) -> HealthIssue {
    let severity = if cause == Cause::NOT_ALLOWED { Severity::Info } else { Severity::Warning };
    let (why, advise) = describe_cause(cause);
    ProblemText::new(format!("The upgrade to {version} failed: {why}."))
        .step(advise(client))
        .into_issue_as(IssueKind::UpgradeFailed, severity)
}
