//! The problems of a machine's backups and checks. `client` is the machine as a word of a command.

use std::time::Duration;

use protocol::{
    job::JobName,
    replicated::{Cause, HealthIssue, IssueKind, Severity},
    system::System,
    time::UnixMillis,
};

use super::{ProblemText, causes::describe_cause};
use crate::{
    advice::{Cure, sentences::with_details},
    units::duration_text,
};

/// The reason why a machine's agent starts no backups.
#[derive(Debug, Clone, Copy)]
pub enum IdleReason {
    /// Its keys are revoked.
    LockedOut,
    /// The agent does not run on a machine with this system.
    Stopped(System),
}

impl IdleReason {
    /// The advice that gets scheduled backups going.
    pub(super) fn advice(self, client: &str) -> String {
        match self {
            Self::LockedOut => with_details(
                &format!("Run {} on the machine that replaces it.", Cure::Recover),
                &format!("If there will be none, run {}.", Cure::RevokeClient(client)),
            ),
            Self::Stopped(System::Linux) => with_details(
                "Start the agent on the machine with `systemctl enable --now nuthatch-client`.",
                &format!("Without systemd, {} there shows the command.", Cure::ScheduleStatus),
            ),
            Self::Stopped(_) => "Start the agent on the machine with `nuthatch node service install`.".into(),
        }
    }
}

/// The likeliest reason why a job is late.
#[derive(Debug, Clone, Copy)]
pub enum LatenessCause {
    Idle(IdleReason),
    /// A backup is running, and may wait for this cause.
    Running(Option<Cause>),
    /// The machine last reported at this time.
    Silent(UnixMillis),
    Waiting(Cause),
    Failed(Cause),
    Manual,
    Unknown,
}

impl LatenessCause {
    fn add_to(self, problem: ProblemText, client: &str) -> ProblemText {
        let explained = |problem: ProblemText, opening: &str, cause| {
            let (why, advise) = describe_cause(cause);
            problem.cause(format!("{opening} {why}.")).step(advise(client))
        };
        match self {
            Self::Idle(idle @ IdleReason::LockedOut) => {
                problem.cause("Its keys are revoked.").step(idle.advice(client))
            }
            Self::Idle(idle) => problem.cause("No backup is scheduled on the machine.").step(idle.advice(client)),
            Self::Running(Some(cause)) => explained(problem, "The running backup is waiting because", cause),
            Self::Running(None) => problem.cause("A backup is running now.").step("Wait for it to finish."),
            Self::Silent(at) => problem
                .explain(format!("The client last reported at {}.", at.utc()))
                .step("Check whether the machine is off or offline.")
                .otherwise(format!("If it is gone for good, run {}.", Cure::RevokeClient(client))),
            Self::Waiting(cause) => explained(problem, "The next backup is waiting because", cause),
            Self::Failed(cause) => explained(problem, "The last attempt failed:", cause),
            Self::Manual => {
                problem.cause("Its schedule is manual.").step("Check the timer or cron job that starts it.")
            }
            Self::Unknown => {
                problem.step("Check whether the machine is off or offline, or its agent has stopped.").otherwise(
                    format!("Once the agent is connected, {} shows why it does not back up.", Cure::Diagnose(client)),
                )
            }
        }
    }
}

/// The start of the time in which a job has made no backup.
#[derive(Debug, Clone, Copy)]
pub enum LateSince {
    Backup(UnixMillis),
    Enrollment(UnixMillis),
    /// A named job has never made one.
    Never,
}

pub fn late(
    client: &str,
    since: LateSince,
    overdue: Duration,
    has_later_imports: bool,
    lateness_cause: LatenessCause,
) -> HealthIssue {
    let limit = duration_text(overdue);
    let mut problem = match since {
        LateSince::Backup(at) => ProblemText::new("Backups are late.")
            .cause(format!("The last backup was at {}.", at.utc()))
            .explain(format!("The age limit is {limit}.")),
        LateSince::Never => ProblemText::new(format!("It has made no backup within {limit}.")),
        LateSince::Enrollment(at) => ProblemText::new(format!("The machine has made no backup within {limit}."))
            .explain(format!("It enrolled at {}.", at.utc())),
    };
    if has_later_imports {
        problem = problem.cause("Later snapshots were imported, and do not count.");
    }
    lateness_cause.add_to(problem, client).into_issue(IssueKind::Late)
}

/// Begins the problem that no backup has followed the policy `since` that time. It is critical if `is_certain`, which
/// says that the later snapshots are known to have other paths or exclusions.
fn off_policy_problem(since: UnixMillis, is_certain: bool) -> (ProblemText, Severity) {
    let (severity, later) = if is_certain {
        (Severity::Critical, "have other paths or exclusions")
    } else {
        (Severity::Warning, "may cover other paths")
    };
    let problem = ProblemText::new(format!("No backup has followed the policy since {}.", since.utc()))
        .explain(format!("Later snapshots were made by hand, and {later}."));
    (problem, severity)
}

/// The issue of a machine with an agent that only manual backups keep from being late. `lateness_cause` is the likely
/// reason.
pub fn unscheduled(client: &str, since: UnixMillis, lateness_cause: LatenessCause) -> HealthIssue {
    let (problem, severity) = off_policy_problem(since, true);
    lateness_cause.add_to(problem, client).into_issue_as(IssueKind::Unscheduled, severity)
}

/// The issue of a machine whose recent backups were all made by hand, for no known reason. `derived_limit` is the age
/// limit if it is derived from the schedule, and so would end with `schedule=manual`.
pub fn only_by_hand(client: &str, since: UnixMillis, is_certain: bool, derived_limit: Option<Duration>) -> HealthIssue {
    let (problem, severity) = off_policy_problem(since, is_certain);
    let mut commands = Cure::SetForClient(client, "schedule=manual").to_string();
    if let Some(limit) = derived_limit {
        commands += &format!(" and {}", Cure::SetForClient(client, &format!("overdue={}", duration_text(limit))));
    }
    problem
        .step("Check that the agent is running on the machine.")
        .otherwise(format!("If a timer is to start all its backups, run {commands}."))
        .into_issue_as(IssueKind::Unscheduled, severity)
}

pub fn failed(client: &str, cause: Cause, severity: Severity) -> HealthIssue {
    let (why, advise) = describe_cause(cause);
    ProblemText::new(format!("The last backup failed: {why}."))
        .step(advise(client))
        .into_issue_as(IssueKind::Failing, severity)
}

/// The issue of a job whose failure outlasts later snapshots.
pub fn failed_sources(client: &str, cause: Cause, severity: Severity) -> HealthIssue {
    let (why, advise) = describe_cause(cause);
    ProblemText::new(format!("A backup failed: {why}."))
        .cause("Good backups of other sources do not make up for it.")
        .step(advise(client))
        .into_issue_as(IssueKind::Failing, severity)
}

/// The issue of a job that is on time, although the series of the snapshot `id` has stopped.
pub fn stopped_sources(id: &str, at: UnixMillis, overdue: Duration) -> HealthIssue {
    ProblemText::new(format!("The sources of snapshot {id} have had no backup since {}.", at.utc()))
        .explain(format!("The age limit is {}, and only other sources of the job are on time.", duration_text(overdue)))
        .step("Check the timer or cron job that backs them up.")
        .otherwise("If you have retired them, this warning ends within four weeks.")
        .into_issue_as(IssueKind::Late, Severity::Warning)
}

pub fn empty(client: &str, has_unread: bool) -> HealthIssue {
    let headline = if has_unread {
        "The last backup contains no current files, because it could not read any."
    } else {
        "The last backup contains no files."
    };
    ProblemText::new(headline)
        .step("Check that the disk is mounted.")
        .otherwise(format!("{} shows why a file is excluded.", Cure::TestPolicy(client)))
        .into_issue(IssueKind::Empty)
}

fn file_errors(client: &str, headline: String) -> ProblemText {
    ProblemText::new(headline).step(format!("For the paths and the reason for each, run {}.", Cure::Diagnose(client)))
}

pub fn mostly_unread(client: &str, unread: u64, read: u64) -> HealthIssue {
    let headline = format!("The last backup could not read {unread} files or directories, and read only {read}.");
    file_errors(client, headline).into_issue_as(IssueKind::FileErrors, Severity::Critical)
}

pub fn unread(client: &str, count: u64) -> HealthIssue {
    let headline = match count {
        // A run that has only lost attributes reports one problem, however many files lack them.
        1 => "The last backup could not read a file, a directory, a disk or an attribute.".to_owned(),
        _ => format!("The last backup could not read {count} files, directories or disks."),
    };
    file_errors(client, headline).into_issue(IssueKind::FileErrors)
}

pub fn lapsed(paths: u64) -> HealthIssue {
    let headline = match paths {
        1 => "A backup of named paths no longer reads a file or directory that still exists.".to_owned(),
        _ => format!("A backup of named paths no longer reads {paths} files or directories that still exist."),
    };
    ProblemText::new(headline)
        .step(format!("{} on the machine lists them, each with the reason.", Cure::ShowLatest))
        .otherwise(
            "If that backup is not the latest, give its id instead. This issue ends when the same paths or the \
             policy's sources are backed up without such paths.",
        )
        .into_issue(IssueKind::FileErrors)
}

pub fn missed(count: u32) -> HealthIssue {
    ProblemText::new(format!("The client missed {count} of its scheduled backups; the last backup caught up."))
        .into_issue(IssueKind::Missed)
}

/// The facts about the torn files of a job, or of backups of named paths.
#[derive(Debug, Clone, Copy)]
pub struct TornFileFacts {
    pub files: u64,
    pub is_in_named_paths: bool,
    pub system: System,
    pub are_snapshots_off: bool,
}

/// A report has only the number of torn files, so the advice must fit every reason. `listing` says where to find them.
fn torn(client: &str, facts: TornFileFacts, listing: String, turn_on_snapshots: Cure<'_>) -> ProblemText {
    let headline = match facts.files {
        1 => "1 file or database changed while it was backed up, and may be unusable after a restore.".to_owned(),
        files => {
            format!(
                "{files} files or databases changed while they were backed up, and may be unusable after a restore."
            )
        }
    };
    let snapshots = match facts.system {
        System::MacOs => String::new(),
        System::Windows if facts.are_snapshots_off => format!(", or run {turn_on_snapshots}"),
        System::Windows => ", or check with `nuthatch self-test` that shadow copies work there".to_owned(),
        _ if facts.are_snapshots_off => {
            format!(". If the files are on Btrfs, LVM or ZFS, run {turn_on_snapshots} instead")
        }
        _ => ", or move the files to Btrfs, LVM or ZFS".to_owned(),
    };
    ProblemText::new(headline)
        .step(listing)
        .otherwise("If a reason names a remedy, follow it.")
        .otherwise(format!("Otherwise stop the program that writes them during backups{snapshots}."))
        .otherwise(format!(
            "To accept the risk for a path, run {}. Each step takes effect with the next backup.",
            Cure::SetForClient(client, "allow_inconsistent+=PATH")
        ))
}

pub fn torn_in_job(client: &str, job: &JobName, facts: TornFileFacts) -> HealthIssue {
    let listing = format!("For the paths and the reasons, run {}.", Cure::Diagnose(client));
    let turn_on_snapshots = Cure::SetForJob(client, job.as_str(), "fs_snapshot=auto");
    torn(client, facts, listing, turn_on_snapshots).into_issue(IssueKind::Inconsistent)
}

/// The issue of files that changed while `main` or a backup of named paths read them.
pub fn torn_in_main(client: &str, facts: TornFileFacts) -> HealthIssue {
    let listing = format!("{} on the machine lists the paths, each with the reason.", Cure::ShowLatest);
    let mut problem = torn(client, facts, listing, Cure::SetForClient(client, "fs_snapshot=auto"));
    if facts.is_in_named_paths {
        problem = problem.otherwise(
            "A backup of named paths has such files. If it is not the latest, give its id instead. This issue ends \
             when the same paths or the policy's sources are backed up without such files.",
        );
    }
    problem.into_issue(IssueKind::Inconsistent)
}

pub fn cloud_only(items: u64, severity: Severity) -> HealthIssue {
    let headline = match items {
        1 => "1 cloud-only file or folder is not backed up.".to_owned(),
        _ => format!("{items} cloud-only files or folders are not backed up."),
    };
    ProblemText::new(headline)
        .step("Make the files available offline on the machine.")
        .otherwise(format!("Or exclude their folders. {} on the machine lists them.", Cure::DryRun))
        .into_issue_as(IssueKind::CloudOnly, severity)
}

pub fn check_failed(client: &str, cause: Cause) -> HealthIssue {
    let (why, advise) = describe_cause(cause);
    let failed = ProblemText::new(format!("The last check failed: {why}."));
    // An outage that still lasts has an issue of its own, and one that has ended leaves nothing to check.
    let mut problem = if cause == Cause::UNREACHABLE {
        failed.step(format!("Repeat it with {}.", Cure::Check(client))).otherwise(advise(client))
    } else {
        failed.step(advise(client))
    };
    if cause == Cause::DAMAGED {
        problem = problem.otherwise(format!(
            "If the check still fails, only older snapshots may have that data: {verify_data} on the machine lists the \
             files. Restore what you need from those snapshots, and then give them up with {forget}.",
            verify_data = Cure::VerifyData,
            forget = Cure::Forget(client)
        ));
    }
    problem.into_issue(IssueKind::CheckFailed)
}

pub fn check_of_copy_failed(client: &str, copy: &str) -> HealthIssue {
    ProblemText::new(format!("The last check of the copy {copy:?} found damaged or missing data."))
        .step(format!("Its next round repairs it. Then run {}.", Cure::Check(client)))
        .otherwise(format!("{} shows the rounds.", Cure::ListCopies))
        .into_issue(IssueKind::CheckFailed)
}

/// The issue of a machine that has passed no check within `limit`. If its agent is `idle`, the owner may have chosen
/// that, so the issue is only a note.
pub fn unchecked(client: &str, passed: Option<UnixMillis>, limit: Duration, idle: Option<IdleReason>) -> HealthIssue {
    let limit = duration_text(limit);
    let problem = ProblemText::new(match passed {
        Some(at) => format!("The last passed check was at {}; the age limit is {limit}.", at.utc()),
        None => format!("No check has passed within {limit} of the first backup."),
    });
    let Some(idle) = idle else {
        return problem
            .step(format!("Run {}.", Cure::Check(client)))
            .otherwise(
                "Scheduled checks wait while the machine is paused or outside the policy's windows, and as \
                 `on_battery` and `on_metered` say.",
            )
            .into_issue(IssueKind::Unchecked);
    };
    problem
        .cause("Only the agent runs checks.")
        .step(idle.advice(client))
        .otherwise(format!("To do without them, run {}.", Cure::SetForClient(client, "verify=manual")))
        .into_issue_as(IssueKind::Unchecked, Severity::Info)
}
