//! A machine's current activity and its next backup, in text and in JSON.

use control::{health::verdict::MachineVerdict, next_run::NextRun, pace::ProgressEstimate};
use node_host::human;
use protocol::{
    replicated::Cause,
    time::UnixMillis,
    wire::{ClientStatus, Health, RunningBackup, RunningRestore},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::cause::CauseText;
use crate::terminal::progress::share_text;

/// A backup that is running.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RunningJson {
    started_ms: u64,
    files: u64,
    bytes: u64,
    bytes_expected: Option<u64>,
    seconds_left: Option<u64>,
    bytes_uploaded: u64,
    waits: Option<CauseText>,
    waiting_since_ms: Option<u64>,
}

impl RunningJson {
    /// Describes a backup that advances by so many bytes per second.
    pub fn new(backup: RunningBackup, rate: Option<u64>) -> Self {
        Self {
            started_ms: backup.started.0,
            files: backup.files,
            bytes: backup.bytes,
            bytes_expected: backup.bytes_expected,
            seconds_left: seconds_left(ProgressEstimate::of_backup(&backup, rate)),
            bytes_uploaded: backup.uploaded,
            waits: backup.waits.map(|(cause, _)| CauseText(cause)),
            waiting_since_ms: backup.waits.map(|(_, since)| since.0),
        }
    }
}

/// A restore that is running.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RestoringJson {
    started_ms: u64,
    files: u64,
    bytes: u64,
    bytes_expected: Option<u64>,
    seconds_left: Option<u64>,
}

impl From<RunningRestore> for RestoringJson {
    fn from(restore: RunningRestore) -> Self {
        Self {
            started_ms: restore.started.0,
            files: restore.files,
            bytes: restore.bytes,
            bytes_expected: restore.bytes_expected,
            seconds_left: seconds_left(ProgressEstimate::of_restore(&restore)),
        }
    }
}

fn seconds_left(completion: Option<ProgressEstimate>) -> Option<u64> {
    Some(completion?.ms_left? / 1000)
}

/// Describes progress as a share of the total, or as the files and bytes so far while the total is unknown.
pub fn progress_text(completion: Option<ProgressEstimate>, files: u64, bytes: u64) -> String {
    completion.map_or_else(|| format!("{}, {} so far", human::counted(files, "file"), human::bytes(bytes)), share_text)
}

/// The progress of a backup that advances by so many bytes per second, or the reason why it waits.
pub fn of_backup(backup: &RunningBackup, rate: Option<u64>, now: UnixMillis) -> String {
    let amount = progress_text(ProgressEstimate::of_backup(backup, rate), backup.files, backup.bytes);
    let done = format!("{amount}; {} uploaded", human::bytes(backup.uploaded));
    match backup.waits {
        Some((cause, since)) => format!("{} ({done})", waiting_text(cause, Some(since), now)),
        None => format!("backing up for {}: {done}", human::rough_duration(now.millis_since(backup.started))),
    }
}

/// The progress of a running restore.
pub fn of_restore(restore: &RunningRestore, now: UnixMillis) -> String {
    let amount = progress_text(ProgressEstimate::of_restore(restore), restore.files, restore.bytes);
    format!("restoring for {}: {amount}", human::rough_duration(now.millis_since(restore.started)))
}

/// The share of the running backup, or else of the running restore, for a progress bar.
pub fn percent(backup: Option<RunningBackup>, restore: Option<RunningRestore>) -> Option<u64> {
    match backup {
        Some(backup) => backup.percent(),
        None => Some(ProgressEstimate::of_restore(&restore?)?.percent),
    }
}

/// Says why a backup waits. `at` is the time at which it was due, or at which a window or a pause lets it start.
pub fn waiting_text(cause: Cause, at: Option<UnixMillis>, now: UnixMillis) -> String {
    // Only a window and a pause have a known end. Any other time in the future comes from a clock that is ahead.
    let word = if matches!(cause, Cause::OUTSIDE_WINDOW | Cause::PAUSED) && at > Some(now) { "until" } else { "since" };
    let time = at.map(|at| format!(" {word} {}", human::time(at))).unwrap_or_default();
    format!("waiting{time}, because {}", CauseText(cause))
}

/// The running or waiting backup of a client, or its restore. None if the client is idle.
pub fn of_client(client: &ClientStatus, now: UnixMillis) -> Option<String> {
    let health = client.health.clone().unwrap_or_default();
    if health.is_locked_out {
        return None;
    }
    match (health.running, health.restoring) {
        (Some(backup), _) => Some(of_backup(&backup, health.backup_rate, now)),
        (None, Some(restore)) => Some(of_restore(&restore, now)),
        (None, None) if client.lease.is_some() => Some("backing up; no progress was reported".into()),
        (None, None) => {
            let next = NextRun::of_health(&health);
            Some(waiting_text(next.waits?, next.at, now))
        }
    }
}

/// The next backup of a client in a few words. It is never a time in the past.
pub fn next_backup(client: &ClientStatus, now: UnixMillis) -> String {
    let Some(health) = &client.health else { return "-".into() };
    let is_stuck = health.running.is_some_and(|backup| backup.waits.is_some());
    if health.is_locked_out {
        "none".into()
    } else if is_stuck {
        "waiting".into()
    } else if client.lease.is_some() {
        "running".into()
    } else if is_report_lost(health) {
        "unknown".into()
    } else {
        next_run(NextRun::of_health(health), paused_until(health), now)
    }
}

/// Whether the schedule and the checks of a machine are unknown, as after a rebuild. In any other case, a machine
/// that has a snapshot and no report is judged to have no schedule.
pub fn is_report_lost(health: &Health) -> bool {
    health.report.is_none() && health.newest.is_some() && !MachineVerdict::of(health).is_manual
}

/// The end of the pause that a client has reported.
pub fn paused_until(health: &Health) -> Option<UnixMillis> {
    health.report.as_ref()?.1.paused
}

/// Describes a run that has not started, such as `in 3 hours` or `due`. `paused` is the end of the machine's pause.
pub(super) fn next_run(run: NextRun, paused: Option<UnixMillis>, now: UnixMillis) -> String {
    match run.at {
        None => "not scheduled".into(),
        Some(at) if paused.is_some_and(|until| until > now && until >= at) => "paused".into(),
        Some(at) if at > now => format!("in {}", human::rough_duration(at.millis_since(now))),
        Some(_) if run.waits.is_some() => "waiting".into(),
        Some(_) => "due".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_shows_its_share_and_no_time_while_it_waits() {
        let now = UnixMillis(7_200_000);
        let backup = RunningBackup {
            files: 12,
            bytes: 130_200_000_000,
            bytes_expected: Some(310_000_000_000),
            uploaded: 120_000_000_000,
            ..RunningBackup::default()
        };
        let text = |backup: RunningBackup| of_backup(&backup, Some(10_000_000), now);
        assert_eq!(text(backup), "backing up for 2 hours: 42% of about 310 GB, about 5 hours left; 120 GB uploaded");
        let waiting = text(RunningBackup { waits: Some((Cause::UNREACHABLE, now)), ..backup });
        assert!(waiting.ends_with("(42% of about 310 GB; 120 GB uploaded)"), "{waiting}");
        assert!(text(RunningBackup { bytes_expected: None, ..backup }).contains(": 12 files, 130 GB so far;"));
    }
}
