//! The texts that describe entries, paths and snapshots on several pages.

use actors_client::snapshots::ListedSnapshot;
use control::snapshots::SnapshotCaution;
use node_host::{human, text::safe_path};
use node_session::{
    render::run_result::flaw_sentences,
    selection::{CautionLevel, CautionWording},
};
use protocol::{
    format::tree::{Entry, EntryContent},
    ids::SnapshotId,
    path::Path,
};
use repo::{FileProblems, Snapshot};

use super::{
    address::{EntryAddress, stored_path},
    picks,
};

/// The flaws that a page names. The rest are counted.
const FLAWS_NAMED_MAX: usize = 3;

/// An entry in a list.
pub(super) struct EntryRow {
    pub(super) name: String,
    /// The link to its page, after `/restore`.
    pub(super) href: String,
    /// The id of a symbol in `restore/layout.html`.
    pub(super) icon: &'static str,
    pub(super) is_folder: bool,
    /// The size of a file, or else the kind of entry.
    pub(super) size: String,
    pub(super) modified: String,
    /// The value of its checkbox in a list of its folder.
    pub(super) pick: String,
}

impl EntryRow {
    pub(super) fn new(snapshot: &SnapshotId, path: &Path, entry: &Entry) -> Self {
        let (icon, size) = match &entry.what {
            EntryContent::File { len, .. } => ("file", human::bytes(*len)),
            EntryContent::Directory { .. } => ("folder", "Folder".into()),
            EntryContent::Symlink { .. } => ("link", "Link".into()),
            EntryContent::Fifo => ("file", "Pipe".into()),
            EntryContent::Socket => ("file", "Socket".into()),
            EntryContent::CharDevice { .. } | EntryContent::BlockDevice { .. } => ("file", "Device".into()),
            EntryContent::Other => ("file", "Unknown".into()),
        };
        let is_folder = is_folder(entry);
        let query = EntryAddress::new(snapshot, path).query();
        let href = format!("{}?{query}", if is_folder { "" } else { "/file" });
        let modified = human::file_time(entry.attributes.mtime);
        let pick = picks::checkbox_value(stored_path(&entry.name.0));
        Self { name: entry_name(path), href, icon, is_folder, size, modified, pick }
    }
}

pub(super) fn is_folder(entry: &Entry) -> bool {
    matches!(entry.what, EntryContent::Directory { .. })
}

/// The last component of a path, with invisible characters and invalid UTF-8 written as escapes.
pub(super) fn entry_name(path: &Path) -> String {
    if path == Path::new("/UNC:") {
        return "Network".into();
    }
    path.file_name().map_or_else(|| "All files".into(), safe_path)
}

/// The name and the query of each folder above `path`, starting at the root.
pub(super) fn crumbs(snapshot: &SnapshotId, path: &Path) -> Vec<(String, String)> {
    let crumb = |folder: &Path| (entry_name(folder), EntryAddress::new(snapshot, folder).query());
    let mut crumbs: Vec<_> = path.ancestors().skip(1).map(crumb).collect();
    crumbs.reverse();
    crumbs
}

/// The paths that a snapshot backed up, unless its manifest is unreadable.
pub(super) fn sources(listed: &ListedSnapshot) -> Vec<&Path> {
    listed.contents.iter().flat_map(sources_of).collect()
}

/// The paths that a snapshot, or any layer of a tree, backed up.
pub(super) fn sources_of(snapshot: &Snapshot) -> Vec<&Path> {
    snapshot.manifest.paths.iter().map(|path| stored_path(&path.0)).collect()
}

/// Whether a snapshot backed up any part of a folder.
pub(super) fn covers(listed: &ListedSnapshot, folder: &Path) -> bool {
    sources(listed).iter().any(|source| source.starts_with(folder) || folder.starts_with(source))
}

/// The words that follow the time of a backup where one of `listing` is chosen.
pub(super) fn snapshot_marks(listed: &ListedSnapshot, listing: &[ListedSnapshot]) -> Vec<String> {
    let newest = listing.iter().rfind(|other| other.can_be_latest());
    let marks = [
        (newest.is_some_and(|newest| newest.record.id == listed.record.id), "newest"),
        (!listed.record.commit.complete, "partial"),
        (listed.record.is_held(), "held"),
        (listed.record.is_after_loss(), "after an alarm"),
        (!listed.is_own, "another machine"),
        (listed.contents.is_err(), "unreadable"),
    ];
    marks.iter().filter(|(applies, _)| *applies).map(|(_, mark)| (*mark).to_owned()).collect()
}

/// A caution on a page.
#[derive(Clone)]
pub(super) struct CautionNotice {
    /// The classes of the stylesheet.
    pub(super) class: &'static str,
    pub(super) wording: CautionWording,
    /// The query of the same path in the snapshot that the caution recommends.
    pub(super) query: String,
}

pub(super) fn caution_notices(cautions: &[SnapshotCaution], path: Option<&Path>) -> Vec<CautionNotice> {
    let mut notices: Vec<CautionNotice> = Vec::new();
    for wording in cautions.iter().map(CautionWording::on_page) {
        if notices.iter().all(|notice| notice.wording.text != wording.text) {
            notices.push(caution_notice(wording, path));
        }
    }
    notices
}

/// The warning for files that are torn or could never be read, if there are any.
pub(super) fn flaw_notice(flaws: &FileProblems) -> Option<CautionNotice> {
    let text = flaw_sentences(flaws, FLAWS_NAMED_MAX).join(" ");
    let wording = CautionWording { kind: "flawed", level: CautionLevel::Warning, text, alternative: None };
    (flaws.count > 0).then(|| caution_notice(wording, None))
}

pub(super) fn caution_notice(wording: CautionWording, path: Option<&Path>) -> CautionNotice {
    CautionNotice {
        class: match wording.level {
            CautionLevel::Standing => "muted",
            CautionLevel::Note => "notice info",
            CautionLevel::Warning => "notice warning",
        },
        query: wording
            .alternative
            .map(|id| EntryAddress::new(&id, path.unwrap_or(Path::new(""))).query())
            .unwrap_or_default(),
        wording,
    }
}
