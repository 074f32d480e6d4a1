//! Describes how the sources of a snapshot were read, for `snapshot create` and `snapshot show`.

use node_host::{human, text::safe};
use node_session::terminal::output::Output;
use protocol::{
    codec::blob::Blob,
    format::{manifest::Manifest, reading::Reading},
};
use repo::Outcome;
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
    match manifest.readings() {
        Some(readings) => readings,
        None if is_import => Vec::new(),
        None => manifest.paths.iter().map(live).collect(),
    }
}

/// Describes a reading in words that follow "Read".
pub fn text(Reading { path, method, reason }: &Reading) -> String {
    match method.as_str() {
        Reading::LIVE if reason.is_empty() => format!("{path} live"),
        Reading::LIVE => format!("{path} live, because {reason}"),
        Reading::REFLINK => format!("{path} from a reflink copy, which may not match related files such as a journal"),
        kind => format!("{path} from a file system snapshot ({kind})"),
    }
}

/// Prints how a backup has read its sources.
pub fn note(outcome: &Outcome, output: Output) {
    for reading in outcome.readings.iter().take(PRINTED_MAX) {
        output.note(&safe(&format!("Read {}.", text(reading))));
    }
    if outcome.readings.len() > PRINTED_MAX {
        let rest = human::counted((outcome.readings.len() - PRINTED_MAX) as u64, "more path");
        output.note(&format!("For {rest}, see `nuthatch snapshot show {}`.", outcome.snapshot.short()));
    }
}

/// Prints the remedy if a backup has stored files while they changed.
pub fn note_torn_files(outcome: &Outcome, output: Output) {
    if outcome.problems.named.iter().any(|problem| problem.is_torn()) {
        let remedy = match outcome.readings.is_empty() {
            true => "Set fs_snapshot=auto in the policy",
            false => "Back it up from Btrfs, LVM or ZFS as root",
        };
        output.note(&format!(
            "Warning: A file that changed while it was read may be unusable after a restore. {remedy}, or back up a \
             dump of it."
        ));
    }
}
