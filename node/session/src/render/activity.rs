//! A machine's current activity and its next backup, in text and in JSON.

use control::next_run::NextRun;
use node_host::human;
use protocol::{
    replicated::Cause,
    time::UnixMillis,
    wire::{ClientStatus, Health, RunningBackup},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::cause::CauseText;

/// A backup that is running.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RunningJson {
    started_ms: u64,
    files: u64,
    bytes: u64,
    bytes_expected: Option<u64>,
    bytes_uploaded: u64,
    waits: Option<CauseText>,
    waiting_since_ms: Option<u64>,
}

impl From<RunningBackup> for RunningJson {
    fn from(backup: RunningBackup) -> Self {
        Self {
            started_ms: backup.started.0,
            files: backup.files,
            bytes: backup.bytes,
            bytes_expected: backup.bytes_expected,
            bytes_uploaded: backup.uploaded,
            waits: backup.waits.map(|(cause, _)| CauseText(cause)),
            waiting_since_ms: backup.waits.map(|(_, since)| since.0),
        }
    }
}

/// The progress of a running backup, or the reason why it waits.
pub fn of_backup(backup: &RunningBackup, now: UnixMillis) -> String {
    let files = human::counted(backup.files, "file");
    let bytes = human::bytes(backup.bytes);
    let percent = backup.percent().map(|percent| format!("{percent}%, ")).unwrap_or_default();
    let done = format!("{percent}{files}, {bytes}, {} uploaded", human::bytes(backup.uploaded));
    match backup.waits {
        Some((cause, since)) => format!("{} ({done})", waiting(cause, Some(since), now)),
        None => format!("backing up for {}: {done}", human::roughly(now.since(backup.started))),
    }
}

/// The wait of a backup that was due at the time `at`, or that will start then.
pub fn waiting(cause: Cause, at: Option<UnixMillis>, now: UnixMillis) -> String {
    // Only a window and a pause have a known end. Any other time in the future comes from a clock that is ahead.
    let word = if matches!(cause, Cause::WINDOW | Cause::PAUSED) && at > Some(now) { "until" } else { "since" };
    let time = at.map(|at| format!(" {word} {}", human::time(at))).unwrap_or_default();
    format!("waiting{time}, because {}", CauseText(cause))
}

/// The running or waiting backup of a client. None if the client is idle.
pub fn of_client(client: &ClientStatus, now: UnixMillis) -> Option<String> {
    let health = client.health().unwrap_or_default();
    match health.running() {
        Some(backup) => Some(of_backup(&backup, now)),
        None if client.lease.is_some() => Some("backing up; no progress was reported".into()),
        None => {
            let next = NextRun::of_health(&health);
            Some(waiting(next.waits?, next.at, now))
        }
    }
}

/// The next backup of a client in a few words. It is never a time in the past.
pub fn next_backup(client: &ClientStatus, now: UnixMillis) -> String {
    let Some(health) = client.health() else { return "-".into() };
    let is_stuck = health.running().is_some_and(|backup| backup.waits.is_some());
    if is_stuck {
        "waiting".into()
    } else if client.lease.is_some() {
        "running".into()
    } else {
        next_run(NextRun::of_health(&health), paused_until(&health), now)
    }
}

/// The end of the pause that a client has reported.
pub fn paused_until(health: &Health) -> Option<UnixMillis> {
    health.report.as_ref()?.1.paused
}

/// A run that has not started, in a few words.
pub(super) fn next_run(run: NextRun, paused: Option<UnixMillis>, now: UnixMillis) -> String {
    match run.at {
        None => "not scheduled".into(),
        Some(at) if paused.is_some_and(|until| until > now && until >= at) => "paused".into(),
        Some(at) if at > now => format!("in {}", human::roughly(at.since(now))),
        Some(_) if run.waits.is_some() => "waiting".into(),
        Some(_) => "due".into(),
    }
}
