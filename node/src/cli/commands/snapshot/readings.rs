//! Describes how the sources of a snapshot were read, for `snapshot create` and `snapshot show`.

use node_host::{
    human, os,
    text::{escape_controls, safe_path},
};
use node_session::{command, terminal::output::CommandOutput};
use protocol::{
    codec::blob::Blob,
    format::{manifest::Manifest, platform::NotStoredCounts, reading::Reading},
};
use repo::{BackupOutcome, FileProblems};
use schemars::JsonSchema;
use serde::Serialize;

/// The number of readings that `snapshot create` prints. The rest are counted.
const PRINTED_MAX: usize = 10;

/// The way in which a path was read.
#[derive(Serialize, JsonSchema)]
pub struct ReadingInfo {
    path: String,
    method: String,
    reason: String,
}

/// The JSON form of readings.
pub fn json(readings: &[Reading]) -> Vec<ReadingInfo> {
    readings.iter().cloned().map(|Reading { path, method, reason }| ReadingInfo { path, method, reason }).collect()
}

/// The readings of a snapshot. A backup that has recorded none read all its sources live; of an import it is unknown.
pub fn of_manifest(manifest: &Manifest, is_import: bool) -> Vec<Reading> {
    let live = |path: &Blob| Reading {
        path: String::from_utf8_lossy(&path.0).into_owned(),
        method: Reading::LIVE.into(),
        reason: String::new(),
    };
    match manifest.readings.clone() {
        Some(readings) => readings,
        None if is_import => Vec::new(),
        None => manifest.paths.iter().map(live).collect(),
    }
}

/// Describes a reading in words that follow "Read".
pub fn text(Reading { path, method, reason }: &Reading) -> String {
    let path = safe_path(path);
    match method.as_str() {
        Reading::LIVE if reason.is_empty() => format!("{path} live"),
        Reading::LIVE => format!("{path} live, because {reason}"),
        Reading::REFLINK => format!("{path} from a reflink copy, which may not match related files such as a journal"),
        kind => format!("{path} from a file system snapshot ({kind})"),
    }
}

/// Prints how a backup has read its sources.
pub fn note_readings(outcome: &BackupOutcome, output: CommandOutput) {
    for what in not_stored_phrases(outcome.not_stored) {
        output.note(&format!("Not backed up: {what}."));
    }
    if outcome.not_stored.cloud_only > 0 {
        output.note("To back up cloud-only files, make them available offline. `--dry-run` lists them as excluded.");
    }
    if outcome.not_stored.cloud_kept > 0 {
        let files = human::counted(outcome.not_stored.cloud_kept, "cloud-only file");
        output.note(&format!("Kept the previous version of {files}."));
    }
    if outcome.shortfall.kept_files > 0 {
        let files = human::counted(outcome.shortfall.kept_files, "unreadable file");
        output.note(&format!("Kept the previous version of {files}."));
    }
    // An ordinary user never gets a file system snapshot, so that is no news. `snapshot show` has the readings.
    let is_usual = |reading: &Reading| reading.method == Reading::LIVE;
    if !os::is_elevated() && outcome.read_methods.iter().all(is_usual) {
        return;
    }
    for reading in outcome.read_methods.iter().take(PRINTED_MAX) {
        output.note(&escape_controls(&format!("Read {}.", text(reading))));
    }
    if outcome.read_methods.len() > PRINTED_MAX {
        let rest = human::counted((outcome.read_methods.len() - PRINTED_MAX) as u64, "more path");
        output
            .note(&format!("For {rest}, see {}.", command!("nuthatch snapshot show {}", outcome.snapshot_id.short())));
    }
}

/// A phrase for each kind of data that a backup on Windows or macOS has left out by design.
pub fn not_stored_phrases(NotStoredCounts { cloud_only, with_streams, .. }: NotStoredCounts) -> Vec<String> {
    let mut phrases = Vec::new();
    if cloud_only > 0 {
        phrases.push(human::counted(cloud_only, "cloud-only item"));
    }
    if with_streams > 0 {
        phrases.push(format!("the alternate data streams of {}", human::counted(with_streams, "file")));
    }
    phrases
}

/// Prints the remedy if a backup has stored files while they changed.
pub fn note_torn_files(outcome: &BackupOutcome, output: CommandOutput) {
    // The reason for a database has its own remedy.
    let has_remedy = |reason: &str| {
        [FileProblems::MISSING_JOURNAL, FileProblems::OPEN_TRANSACTION].contains(&reason)
            || reason.starts_with(FileProblems::NO_ONLINE_COPY)
    };
    if outcome.problems.listed.iter().any(|problem| problem.is_torn() && !has_remedy(&problem.reason)) {
        let remedy = match outcome.read_methods.is_empty() {
            _ if cfg!(target_os = "macos") => "Close the program that writes it",
            false if cfg!(windows) => "Back it up from a shadow copy, as an administrator",
            true => "Set fs_snapshot=auto in the policy",
            false => "Back it up from Btrfs, LVM or ZFS as root",
        };
        output.note(&format!(
            "Warning: A file that changed while it was read may be unusable after a restore. {remedy}, or back up a \
             dump of it. To accept the risk for a file, add it to allow_inconsistent in the policy."
        ));
    }
}
