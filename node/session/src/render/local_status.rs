//! The state of a machine's backups in words for its users: on their page, in a terminal and in a notification.

use control::local_users::Concern;
use node_host::human;
use protocol::{local::Status, replicated::Cause, time::UnixMillis};

use super::cause::CauseText;

/// The age from which a backup does not reassure, if the policy has no limit.
const OLD_AFTER_SECS: u64 = 30 * 86_400;

/// The overall state of a machine's backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The last backup is complete and recent enough.
    BackedUp,
    /// The last backup failed, but backups are not late yet.
    Failed,
    /// There is a hold, damage or a failed check.
    NeedsAttention,
    /// The policy has no limit, and the last complete backup is very old.
    Old,
    /// The last complete backup is older than the policy allows.
    Late,
    /// There is no complete backup, and none is overdue.
    NotYet,
}

impl Verdict {
    /// Judges a status.
    pub fn of(status: &Status, now: UnixMillis) -> Self {
        let is_old = status.last_complete.is_some_and(|at| at.plus_secs(OLD_AFTER_SECS) < now);
        if status.is_late(now) {
            Self::Late
        } else if Concern::of(status).is_some() {
            Self::NeedsAttention
        } else if status.backup.is_some_and(|run| run.failed.is_some() || run.files == 0) {
            Self::Failed
        } else if is_old && status.late_from.is_none() {
            Self::Old
        } else if status.last_complete.is_some() {
            Self::BackedUp
        } else {
            Self::NotYet
        }
    }

    /// The verdict as a heading.
    pub fn title(self) -> &'static str {
        match self {
            Self::BackedUp => "This computer is backed up",
            Self::Failed => "The last backup did not succeed",
            Self::NeedsAttention => "The backups of this computer need attention",
            Self::Old => "The last backup is more than 30 days old",
            Self::Late => "Backups are late",
            Self::NotYet => "This computer has no backup yet",
        }
    }
}

/// A length of time in its largest unit, such as `3 hours`.
fn length(ms: u64) -> String {
    match ms / 60_000 {
        0 => "less than a minute".into(),
        minutes @ 1..120 => human::counted(minutes, "minute"),
        minutes @ 120..2880 => human::counted(minutes / 60, "hour"),
        minutes => human::counted(minutes / 1440, "day"),
    }
}

/// A cause, without the terms that only an admin knows.
fn reason(cause: Cause) -> String {
    match cause {
        Cause::UNREACHABLE => "the backup server cannot be reached".into(),
        Cause::PAUSED => "backups are paused".into(),
        Cause::WINDOW => "backups are not allowed at this time".into(),
        Cause::BATTERY => "the computer is on battery power".into(),
        Cause::SOURCE_MISSING => "a folder that should be backed up is missing".into(),
        cause => CauseText(cause).to_string(),
    }
}

/// The age of the last complete backup, as a sentence.
pub fn last_backup(status: &Status, now: UnixMillis) -> String {
    match status.last_complete {
        Some(at) => format!("The last complete backup was {} ago.", length(now.since(at))),
        None => "No backup has been completed.".into(),
    }
}

/// Describes the problems of the stored backups and of the last one, if there are any.
pub fn problem(status: &Status) -> Option<String> {
    let concern = Concern::of(status).map(|concern| concern_text(concern).to_owned());
    let problems: Vec<String> = concern.into_iter().chain(backup_problem(status)).collect();
    (!problems.is_empty()).then(|| problems.join(" "))
}

fn concern_text(concern: Concern) -> &'static str {
    match concern {
        Concern::Held => {
            "Files have suddenly changed or disappeared, which can mean ransomware or a missing disk. Their older \
             versions are kept. Tell your admin now."
        }
        Concern::Damaged => "Some backed-up data is damaged or missing, and may not be restorable. Tell your admin.",
        Concern::CheckFailed => "The last test of the backups failed, so they may not be restorable. Tell your admin.",
    }
}

fn backup_problem(status: &Status) -> Option<String> {
    let run = status.backup?;
    let time = human::time(run.at);
    match run.failed {
        Some(cause) => Some(format!("The backup of {time} failed, because {}.", reason(cause))),
        None if run.files == 0 => Some(format!("The backup of {time} found no files.")),
        None if run.problems > 0 => {
            Some(format!("The last backup had problems with {}.", human::counted(run.problems, "file")))
        }
        None => None,
    }
}

/// Describes the agent's activity, or the reason for its wait, in a sentence.
pub fn activity(status: &Status, now: UnixMillis) -> String {
    if let Some(backup) = status.running {
        let done = format!("{}, {}", human::counted(backup.files, "file"), human::bytes(backup.bytes));
        return match backup.waits {
            Some((cause, _)) => format!("The backup is waiting, because {} ({done} so far).", reason(cause)),
            None => format!("Backing up: {done} so far."),
        };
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
    match (status.next_run, status.waits.filter(|cause| *cause != Cause::PAUSED)) {
        (Some(_), Some(cause)) => format!("The next backup is waiting, because {}.", reason(cause)),
        (Some(at), None) if at <= now => "A backup is starting.".into(),
        (Some(at), None) => format!("The next backup starts in {}.", length(at.since(now))),
        (None, _) => "No backup is scheduled.".into(),
    }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::Run;

    use super::*;

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    #[test]
    fn only_a_complete_and_recent_backup_reassures() {
        let run = Run { at: NOW, files: 3, ..Run::default() };
        let good = Status { last_complete: Some(NOW), backup: Some(run), late_from: Some(NOW), ..Status::default() };
        assert_eq!(Verdict::of(&good, NOW), Verdict::BackedUp);
        assert_eq!(problem(&good), None);
        assert_eq!(Verdict::of(&good, NOW.plus_secs(1)), Verdict::Late);
        assert_eq!(Verdict::of(&Status::default(), NOW), Verdict::NotYet);
        for run in [Run { failed: Some(Cause::BEFORE), ..run }, Run { files: 0, ..run }] {
            let status = Status { backup: Some(run), ..good.clone() };
            assert_eq!(Verdict::of(&status, NOW), Verdict::Failed);
            assert!(problem(&status).is_some());
        }
        for concern in [Concern::Held, Concern::Damaged, Concern::CheckFailed] {
            let status = Concern::attach(Some(concern), good.clone());
            assert_eq!(Verdict::of(&status, NOW), Verdict::NeedsAttention);
            assert!(problem(&status).unwrap().contains("Tell your admin"));
        }
        let unlimited = Status { late_from: None, ..good };
        assert_eq!(Verdict::of(&unlimited, NOW.plus_secs(OLD_AFTER_SECS)), Verdict::BackedUp);
        assert_eq!(Verdict::of(&unlimited, NOW.plus_secs(OLD_AFTER_SECS + 1)), Verdict::Old);
    }

    #[test]
    fn offline_machine_does_not_promise_a_backup() {
        let offline = Status { is_scheduled: true, next_run: Some(NOW.plus_secs(7200)), ..Status::default() };
        assert!(activity(&offline, NOW).contains("cannot be reached"));
        assert_eq!(activity(&Status { is_connected: true, ..offline }, NOW), "The next backup starts in 2 hours.");
    }
}
