//! The state of a machine's backups in words for its users: on their page, in a terminal and in a notification.

use control::{
    health::{
        table::describe_kind,
        verdict::{AssessmentAge, HomeCoverage, LastGoodBackup, LocalHeadline, LocalVerdict},
    },
    next_run::NextRun,
    pace::ProgressEstimate,
    run_outcome::RunOutcome,
};
use node_host::human;
use protocol::{
    local::Status,
    replicated::{Cause, Run},
    time::UnixMillis,
};

use super::{activity::progress_text, cause::CauseText};

/// The verdict as a heading.
pub fn title(verdict: &LocalVerdict) -> &'static str {
    match verdict.headline {
        LocalHeadline::Late => "Backups are late",
        LocalHeadline::Unprotected => "This computer is not protected",
        LocalHeadline::Failed => "The last backup did not succeed",
        LocalHeadline::NeedsAttention => "The backups of this computer need attention",
        // The machine's own records omit backups of named paths, and those from before a recovery.
        LocalHeadline::NotYet if verdict.knowledge == AssessmentAge::Absent => "No backup of this computer is known",
        LocalHeadline::NotYet => "This computer has no backup yet",
        LocalHeadline::Home(HomeCoverage::Outside) => "Your home folder is not backed up",
        LocalHeadline::Home(HomeCoverage::Pending) => "Your home folder is not backed up yet",
        LocalHeadline::Home(HomeCoverage::Partial) => "Only a part of your home folder is backed up",
        LocalHeadline::Old => "The last backup is more than 30 days old",
        LocalHeadline::Unconfirmed => "This computer was backed up, as far as it knows",
        LocalHeadline::BackedUp | LocalHeadline::Home(HomeCoverage::Covered) => "This computer is backed up",
    }
}

/// The labelled facts that qualify the heading.
pub fn facts(verdict: &LocalVerdict, now: UnixMillis) -> Vec<(&'static str, String)> {
    let mut facts = Vec::new();
    if let Some(at) = verdict.machine.last_good.time_if_earlier() {
        facts.push(("Last good backup", human::time(at)));
    }
    facts.extend(verdict.home.map(|home| ("Your home folder", home_text(home).to_owned())));
    facts.extend(knowledge_caveat(verdict, now).map(|text| ("Backup server", text)));
    facts
}

fn home_text(home: HomeCoverage) -> &'static str {
    match home {
        HomeCoverage::Outside => "Backups leave it out. Ask your admin to add it.",
        HomeCoverage::Pending => "The next backup will include it.",
        HomeCoverage::Partial => "Backups include only some of the folders in it.",
        HomeCoverage::Covered => "Backups include it.",
    }
}

/// Says how old the knowledge behind a verdict is, unless it is current.
pub fn knowledge_caveat(verdict: &LocalVerdict, now: UnixMillis) -> Option<String> {
    match verdict.knowledge {
        AssessmentAge::Current => None,
        AssessmentAge::Limited => Some("The server runs an older version, which does not report every problem.".into()),
        AssessmentAge::AsOf(at) => Some(format!(
            "The server last reported on the backups {} ago. Later problems may not be shown.",
            duration_text(now.millis_since(at))
        )),
        AssessmentAge::Absent => {
            Some("The server has not reported on the backups, so problems may not be shown.".into())
        }
    }
}

/// A length of time in its largest unit, such as `3 hours`.
fn duration_text(ms: u64) -> String {
    if ms < 60_000 { "less than a minute".into() } else { human::rough_duration(ms) }
}

/// Words a cause without the terms that only an admin knows.
fn plain_cause(cause: Cause) -> String {
    match cause {
        Cause::UNREACHABLE => "the backup server cannot be reached".into(),
        Cause::PAUSED => "backups are paused".into(),
        Cause::OUTSIDE_WINDOW => "backups are not allowed at this time".into(),
        Cause::BATTERY => "the computer is on battery power".into(),
        Cause::SOURCE_MISSING => "a folder that should be backed up is missing".into(),
        Cause::WAITS_FOR_PATH => "the disk that it backs up is not connected".into(),
        cause => CauseText(cause).to_string(),
    }
}

/// The age of the last good backup, as a sentence.
pub fn last_backup(verdict: &LocalVerdict, now: UnixMillis) -> String {
    match verdict.machine.last_good {
        LastGoodBackup::Newest(at) => {
            format!("The last complete backup of this computer was {} ago.", duration_text(now.millis_since(at)))
        }
        LastGoodBackup::BeforeChange(Some(at)) | LastGoodBackup::BeforeFailures(Some(at)) => {
            format!("The last good backup of this computer was {} ago.", duration_text(now.millis_since(at)))
        }
        LastGoodBackup::BeforeChange(None) => "The newest backup lacks data that an older one has.".into(),
        LastGoodBackup::BeforeFailures(None) => "No recent backup has succeeded.".into(),
        LastGoodBackup::Empty => "The last backup contains no files.".into(),
        LastGoodBackup::Never => "There is no complete backup.".into(),
    }
}

/// Describes each of the machine's issues, the worst first.
pub fn issues(verdict: &LocalVerdict) -> Vec<&'static str> {
    let for_admin = "There is an issue that only your admin can fix.";
    let each = verdict.machine.issues.iter().map(|kind| describe_kind(kind.clone()).for_user.unwrap_or(for_admin));
    let mut issues: Vec<&str> = each.collect();
    issues.dedup();
    issues
}

/// The issues, and what went wrong in the last backup of each job.
pub fn problems(verdict: &LocalVerdict, status: &Status) -> Vec<String> {
    let mut problems: Vec<String> = issues(verdict).into_iter().map(String::from).collect();
    let jobs = status.jobs();
    if jobs.is_empty() {
        problems.extend(status.backup.and_then(backup_problem));
    }
    for job in jobs {
        problems.extend(job.backup.and_then(backup_problem).map(|problem| format!("Job {}: {problem}", job.name)));
    }
    problems
}

fn backup_problem(run: Run) -> Option<String> {
    let time = human::time(run.at);
    match RunOutcome::of(&run) {
        RunOutcome::Failed(cause) => Some(format!("The backup of {time} failed, because {}.", plain_cause(cause))),
        RunOutcome::Interrupted => Some(format!("The backup of {time} was interrupted.")),
        RunOutcome::Empty => Some(format!("The backup of {time} found no files.")),
        RunOutcome::Incomplete => {
            Some(format!("The last backup had problems with {}.", human::counted(run.problems, "file")))
        }
        RunOutcome::Complete => None,
    }
}

/// Describes the agent's activity, or the reason for its wait, in a sentence.
pub fn activity(status: &Status, now: UnixMillis) -> String {
    if let Some(backup) = status.running {
        let done = progress_text(ProgressEstimate::of_backup(&backup, status.backup_rate), backup.files, backup.bytes);
        return match backup.waits {
            Some((cause, _)) => format!("The backup is waiting, because {} ({done}).", plain_cause(cause)),
            None => format!("Backing up: {done}."),
        };
    }
    if let Some(restore) = status.restoring {
        return format!(
            "Restoring: {}.",
            progress_text(ProgressEstimate::of_restore(&restore), restore.files, restore.bytes)
        );
    }
    if status.is_requested {
        return "A backup is starting.".into();
    }
    if let Some(until) = status.paused_by_admin {
        return format!("An admin has paused backups until {}.", human::time(until));
    }
    if let Some(until) = status.paused_by_user {
        return format!("Backups are paused until {}.", human::time(until));
    }
    if status.is_scheduled && !status.is_connected {
        return "The backup server cannot be reached. Backups continue when it can.".into();
    }
    // The scheduler notices the end of a pause a few seconds later.
    let next = NextRun::of_status(status).with_pause(None, now);
    match (next.at, next.waits) {
        (Some(_), Some(cause)) => format!("The next backup is waiting, because {}.", plain_cause(cause)),
        (Some(at), None) if at <= now => "A backup is starting.".into(),
        (Some(at), None) => format!("The next backup starts in {}.", duration_text(at.millis_since(now))),
        (None, _) => "No backup is scheduled.".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    #[test]
    fn machine_that_has_had_no_answer_does_not_deny_its_backups() {
        assert_eq!(title(&LocalVerdict::of(&Status::default(), NOW)), "No backup of this computer is known");
    }

    #[test]
    fn offline_machine_does_not_promise_a_backup() {
        let offline = Status { is_scheduled: true, next_run: Some(NOW.plus_secs(7200)), ..Status::default() };
        assert!(activity(&offline, NOW).contains("cannot be reached"));
        assert_eq!(activity(&Status { is_connected: true, ..offline }, NOW), "The next backup starts in 2 hours.");
    }
}
