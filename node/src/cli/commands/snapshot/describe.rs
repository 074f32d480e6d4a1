//! Descriptions of snapshots and their entries, in text and JSON, that several subcommands print.

use control::snapshots::JobNames;
use node_host::{human, text::safe_path};
use protocol::{
    codec::blob::Blob,
    format::{
        manifest::{BackupStats, Manifest},
        tree::{Entry, EntryContent},
    },
    path::{OsStr, OsStrExt as _},
    replicated::{Forgotten, ForgottenBy, SnapshotRecord},
};
use repo::{RepoError, Snapshot};
use schemars::JsonSchema;
use serde::Serialize;

/// The width of the source paths in a list. A snapshot can have thousands, which `snapshot show` prints in full.
const PATHS_CHARS_MAX: usize = 60;

/// The keys that come from the ledger's record of a snapshot.
#[derive(Serialize, JsonSchema)]
pub struct RecordInfo {
    id: String,
    at_ms: u64,
    taken_ms: u64,
    imported: bool,
    complete: bool,
    job: Option<String>,
    bytes_stored: u64,
}

impl RecordInfo {
    pub fn new(record: &SnapshotRecord, names: &JobNames) -> Self {
        Self {
            id: record.id.to_string(),
            at_ms: record.at.0,
            taken_ms: record.taken_at().0,
            imported: record.original_time().is_some(),
            complete: record.commit.complete,
            job: names.name(record).map(|job| job.to_string()),
            bytes_stored: record.commit.bytes_stored,
        }
    }
}

/// The keys that `list` and `show` have in common.
#[derive(Serialize, JsonSchema)]
pub struct SnapshotInfo {
    #[serde(flatten)]
    record: RecordInfo,
    pinned: bool,
    error: Option<String>,
    /// Absent if the manifest cannot be read.
    #[serde(flatten)]
    manifest: Option<ManifestInfo>,
}

#[derive(Serialize, JsonSchema)]
struct ManifestInfo {
    host: String,
    paths: Vec<String>,
    description: String,
    tags: Vec<String>,
    files: u64,
    bytes_source: u64,
    problems: u64,
}

impl SnapshotInfo {
    pub fn new(record: &SnapshotRecord, contents: Result<&Snapshot, &RepoError>) -> Self {
        let names: JobNames = contents.ok().and_then(actors_client::snapshots::job_of).into_iter().collect();
        Self {
            record: RecordInfo::new(record, &names),
            pinned: record.is_pinned(),
            error: contents.err().map(ToString::to_string),
            manifest: contents.ok().map(|Snapshot { manifest, .. }| ManifestInfo {
                host: manifest.host.clone(),
                paths: manifest.paths.iter().map(lossy_path).collect(),
                description: manifest.description.clone(),
                tags: manifest.tags.clone(),
                files: manifest.stats.files,
                bytes_source: manifest.stats.bytes_source,
                problems: manifest.stats.problems,
            }),
        }
    }
}

/// The statistics of a backup that `create` and `show` print and that `list` does not.
#[derive(Serialize, JsonSchema)]
pub struct DetailedStats {
    files_unchanged: u64,
    directories: u64,
    others: u64,
    bytes_read: u64,
    bytes_new: u64,
    chunks_new: u64,
    packs: u64,
    excluded: u64,
    vanished: u64,
}

impl DetailedStats {
    pub fn new(stats: &BackupStats) -> Self {
        Self {
            files_unchanged: stats.files_unchanged,
            directories: stats.directories,
            others: stats.others,
            bytes_read: stats.bytes_read,
            bytes_new: stats.bytes_new,
            chunks_new: stats.chunks_new,
            packs: stats.packs,
            excluded: stats.excluded,
            vanished: stats.vanished,
        }
    }
}

/// The keys that describe a file or directory in a snapshot.
#[derive(Serialize, JsonSchema)]
pub struct EntryInfo {
    kind: &'static str,
    mode: u32,
    uid: u32,
    gid: u32,
    size: Option<u64>,
    mtime_s: i64,
    mtime_ns: u32,
    birth_s: Option<i64>,
    flags: u32,
    target: Option<String>,
}

impl EntryInfo {
    pub fn new(entry: &Entry) -> Self {
        let attributes = &entry.attributes;
        Self {
            kind: kind_name_and_letter(&entry.what).0,
            mode: attributes.mode,
            uid: attributes.uid,
            gid: attributes.gid,
            size: file_size(&entry.what),
            mtime_s: attributes.mtime.secs,
            mtime_ns: attributes.mtime.nanos,
            birth_s: attributes.birth.map(|birth| birth.secs),
            flags: entry.flags,
            target: if let EntryContent::Symlink { target } = &entry.what { Some(lossy_path(target)) } else { None },
        }
    }
}

/// The contents of a snapshot in one line.
pub fn contents_text(stats: &BackupStats) -> String {
    let mut text = format!(
        "{} ({} unchanged), {} {}, {}, {}",
        human::counted(stats.files, "file"),
        human::count(stats.files_unchanged),
        human::count(stats.directories),
        if stats.directories == 1 { "directory" } else { "directories" },
        human::counted(stats.others, "other item"),
        human::bytes(stats.bytes_source),
    );
    for (count, what) in [(stats.excluded, "excluded"), (stats.vanished, "vanished during the backup")] {
        if count > 0 {
            text.push_str(&format!(", {} {what}", human::count(count)));
        }
    }
    text
}

/// The source paths of a snapshot in one short line.
pub fn paths_text(manifest: &Manifest) -> String {
    abbreviate(manifest.paths.iter().map(escaped_path), " ", PATHS_CHARS_MAX)
}

/// Joins the first items, as far as they fit into `width` characters, and counts the rest. The first is always whole.
pub fn abbreviate(mut items: impl ExactSizeIterator<Item = String>, separator: &str, width: usize) -> String {
    let mut text = items.next().unwrap_or_default();
    while let Some(item) = items.next() {
        let longer = format!("{text}{separator}{item}");
        if longer.chars().count() > width {
            return format!("{text} and {} more", human::count(items.len() as u64 + 1));
        }
        text = longer;
    }
    text
}

/// The labels that apply, each in parentheses.
pub fn labels_text(labels: &[(bool, &str)]) -> String {
    labels.iter().filter(|(applies, _)| *applies).map(|(_, label)| format!(" ({label})")).collect()
}

/// The state of a forgotten snapshot.
pub fn forgotten_text(forgotten: &Forgotten) -> String {
    let how = match forgotten.by {
        ForgottenBy::Policy(_) => "expired",
        ForgottenBy::Admin | ForgottenBy::AdminNow => "forgotten by an admin",
        ForgottenBy::Owner => "forgotten by its owner",
        ForgottenBy::Rebuild => "purged or lost before the rebuild",
    };
    match (forgotten.purged, forgotten.by) {
        (Some(_), _) => format!("{how}; purged at {}", human::time(forgotten.at)),
        (None, ForgottenBy::AdminNow) => format!("{how}; can be undeleted until the next prune"),
        (None, ForgottenBy::Rebuild) => format!(
            "{how}; if its objects are back in the storage, it can be undeleted until at least {}",
            human::time(forgotten.grace_ends())
        ),
        (None, _) => format!("{how}; can be undeleted until at least {}", human::time(forgotten.grace_ends())),
    }
}

/// A stored path, escaped for a terminal.
pub fn escaped_path(path: &Blob) -> String {
    safe_path(OsStr::from_bytes(&path.0))
}

/// A stored path for JSON, in which bytes that are not UTF-8 are replaced.
pub fn lossy_path(path: &Blob) -> String {
    String::from_utf8_lossy(&path.0).into_owned()
}

/// The type of an entry: its name in JSON, and its letter as in `ls -l`.
pub fn kind_name_and_letter(what: &EntryContent) -> (&'static str, char) {
    match what {
        EntryContent::File { .. } => ("file", '-'),
        EntryContent::Directory { .. } => ("directory", 'd'),
        EntryContent::Symlink { .. } => ("symlink", 'l'),
        EntryContent::Fifo => ("fifo", 'p'),
        EntryContent::Socket => ("socket", 's'),
        EntryContent::CharDevice { .. } => ("char_device", 'c'),
        EntryContent::BlockDevice { .. } => ("block_device", 'b'),
        EntryContent::Other => ("other", '?'),
    }
}

/// The size of an entry, if it is a regular file.
pub fn file_size(what: &EntryContent) -> Option<u64> {
    if let EntryContent::File { len, .. } = what { Some(*len) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_cut_after_a_whole_item() {
        let short = |count: usize, width| abbreviate((0..count).map(|number| format!("/srv/{number}")), " ", width);
        assert_eq!(short(2, 13), "/srv/0 /srv/1");
        assert_eq!(short(3000, 13), "/srv/0 /srv/1 and 2,998 more");
        assert_eq!(short(2, 1), "/srv/0 and 1 more");
        assert_eq!(short(0, 13), "");
    }
}
