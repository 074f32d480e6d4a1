//! The texts that describe entries, paths and snapshots on several pages.

use actors_client::snapshots::ListedSnapshot;
use control::snapshots::Caution;
use node_host::{human, text::safe_path};
use node_session::selection::{Level, Wording};
use protocol::{
    format::tree::{Entry, What},
    ids::SnapshotId,
    path::Path,
};

use super::{
    address::{Address, stored_path},
    picks,
};

/// An entry in a list.
pub(super) struct Row {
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

impl Row {
    pub(super) fn new(snapshot: &SnapshotId, path: &Path, entry: &Entry) -> Self {
        let (icon, size) = match &entry.what {
            What::File { len, .. } => ("file", human::bytes(*len)),
            What::Directory { .. } => ("folder", "Folder".into()),
            What::Symlink { .. } => ("link", "Link".into()),
            What::Fifo => ("file", "Pipe".into()),
            What::Socket => ("file", "Socket".into()),
            What::CharDevice { .. } | What::BlockDevice { .. } => ("file", "Device".into()),
            What::Other => ("file", "Unknown".into()),
        };
        let is_folder = is_folder(entry);
        let query = Address::new(snapshot, path).query();
        let href = format!("{}?{query}", if is_folder { "" } else { "/file" });
        let modified = human::file_time(entry.attributes.mtime);
        let pick = picks::value(stored_path(&entry.name.0));
        Self { name: name(path), href, icon, is_folder, size, modified, pick }
    }
}

pub(super) fn is_folder(entry: &Entry) -> bool {
    matches!(entry.what, What::Directory { .. })
}

/// The last component of a path, with invisible characters and invalid UTF-8 written as escapes.
pub(super) fn name(path: &Path) -> String {
    if path == Path::new("/UNC:") {
        return "Network".into();
    }
    path.file_name().map_or_else(|| "All files".into(), safe_path)
}

/// The name and the query of each folder above `path`, starting at the root.
pub(super) fn crumbs(snapshot: &SnapshotId, path: &Path) -> Vec<(String, String)> {
    let crumb = |folder: &Path| (name(folder), Address::new(snapshot, folder).query());
    let mut crumbs: Vec<_> = path.ancestors().skip(1).map(crumb).collect();
    crumbs.reverse();
    crumbs
}

/// The paths that a snapshot backed up, unless its manifest is unreadable.
pub(super) fn sources(listed: &ListedSnapshot) -> Vec<&Path> {
    listed.contents.iter().flat_map(|contents| &contents.manifest.paths).map(|path| stored_path(&path.0)).collect()
}

/// A caution on a page.
#[derive(Clone)]
pub(super) struct Notice {
    /// The classes of the stylesheet.
    pub(super) class: &'static str,
    pub(super) wording: Wording,
    /// The query of the same path in the snapshot that the caution recommends.
    pub(super) query: String,
}

pub(super) fn notices(cautions: &[Caution], path: Option<&Path>) -> Vec<Notice> {
    cautions.iter().map(|caution| notice(Wording::of(caution), path)).collect()
}

pub(super) fn notice(wording: Wording, path: Option<&Path>) -> Notice {
    Notice {
        class: match wording.level {
            Level::Standing => "muted",
            Level::Note => "notice info",
            Level::Warning => "notice warning",
        },
        query: wording
            .alternative
            .map(|id| Address::new(&id, path.unwrap_or(Path::new(""))).query())
            .unwrap_or_default(),
        wording,
    }
}
