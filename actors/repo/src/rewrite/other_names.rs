//! Searches snapshots for the contents of removed files under names that stay.
//!
//! Two files are the same if their whole contents have the same references. A rotation of keys changes those, so a file
//! is also recognised by its inode, length and modification time. The last two alone are often equal by chance.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    codec,
    format::{
        content::Piece,
        tree::{Entry, EntryContent},
    },
    path::{OsStr, OsStrExt as _, Path, PathBuf},
};

use super::{SnapshotRewriter, removal::is_at_or_below};
use crate::{error::RepoError, find::SnapshotSearch, view::snapshot::Snapshot};

/// The fingerprints and paths that are collected, in about 100 MB. A file has two fingerprints.
const COLLECTED_MAX: usize = 1_000_000;
/// The other names that a search returns.
const NAMES_MAX: usize = 1000;

/// The length of a file, and the digest of either its contents or its inode and time.
type ContentFingerprint = (u64, [u8; 16]);

/// The files that a rewrite removes from any snapshot.
#[derive(Default)]
pub(super) struct RemovedFiles {
    fingerprints: BTreeSet<ContentFingerprint>,
    paths: BTreeSet<PathBuf>,
}

impl RemovedFiles {
    pub fn add_path(&mut self, path: &Path) {
        if !self.is_full() {
            self.paths.insert(path.to_path_buf());
        }
    }

    pub fn add_entry(&mut self, entry: &Entry) {
        if !self.is_full() {
            self.fingerprints.extend(content_fingerprint(entry));
            self.fingerprints.extend(inode_fingerprint(entry));
        }
    }

    fn is_full(&self) -> bool {
        self.fingerprints.len() + self.paths.len() >= COLLECTED_MAX
    }

    fn has_fingerprint(&self, fingerprint: Option<ContentFingerprint>) -> bool {
        fingerprint.is_some_and(|fingerprint| self.fingerprints.contains(&fingerprint))
    }

    fn is_other_name(&self, path: &Path, entry: &Entry) -> bool {
        let EntryContent::File { len, .. } = entry.what else { return false };
        // Most files differ in their length, and need no digest.
        let has_length = self.fingerprints.range((len, [0; 16])..=(len, [u8::MAX; 16])).next().is_some();
        has_length
            && (self.has_fingerprint(content_fingerprint(entry)) || self.has_fingerprint(inode_fingerprint(entry)))
            && !is_at_or_below(&self.paths, path)
    }
}

/// `None` for a file that is empty or one hole, because those are all alike.
fn content_fingerprint(entry: &Entry) -> Option<ContentFingerprint> {
    let EntryContent::File { len, content } = &entry.what else { return None };
    let has_data = content.iter().any(|piece| !matches!(piece, Piece::Hole(_)));
    has_data.then(|| (*len, digest("contents", &codec::encode(content))))
}

/// `None` for an empty file, and for an imported one that has no inode.
fn inode_fingerprint(entry: &Entry) -> Option<ContentFingerprint> {
    let EntryContent::File { len, .. } = entry.what else { return None };
    let attributes = &entry.attributes;
    let is_known = len > 0 && attributes.inode != 0;
    is_known.then(|| (len, digest("inode", &codec::encode(&(attributes.inode, attributes.mtime)))))
}

fn digest(kind: &str, bytes: &[u8]) -> [u8; 16] {
    let mut digest = [0; 16];
    blake3::Hasher::new().update(kind.as_bytes()).update(bytes).finalize_xof().fill(&mut digest);
    digest
}

/// A search for the other names of the removed files. Subtrees that snapshots share are read once.
pub struct OtherNameSearch {
    removed: Arc<RemovedFiles>,
    search: SnapshotSearch,
}

/// A path under which the contents of a removed file stay.
pub struct OtherName {
    /// The absolute path.
    pub path: PathBuf,
    /// Whether it is a hard link to that file.
    pub is_hard_link: bool,
}

impl OtherNameSearch {
    /// Starts a search for copies and hard links of the files that these rewriters remove, and takes their lists of
    /// those files. Returns `None` if there are too many, because the lists may then be incomplete.
    pub fn new(rewriters: &mut [SnapshotRewriter]) -> Option<Self> {
        let mut removed = RemovedFiles::default();
        for rewriter in rewriters {
            let examined = &mut rewriter.removal_finder.removed_files;
            removed.fingerprints.append(&mut examined.fingerprints);
            removed.paths.append(&mut examined.paths);
        }
        if removed.is_full() {
            return None;
        }

        let removed = Arc::new(removed);
        let sought = removed.clone();
        let is_match =
            move |path: &[u8], entry: &Entry| sought.is_other_name(Path::new(OsStr::from_bytes(path)), entry);
        Some(Self { removed, search: SnapshotSearch::by_predicate(Box::new(is_match), NAMES_MAX) })
    }

    /// Searches a snapshot that `rewriter` can read. Its damaged directories are skipped, as a restore would skip them.
    pub async fn search_snapshot(&mut self, rewriter: &SnapshotRewriter, snapshot: &Snapshot) -> Result<(), RepoError> {
        if !self.removed.fingerprints.is_empty() {
            // `finish` needs only the paths, so the snapshots are not told apart.
            let position = 0;
            self.search.search_snapshot(&rewriter.view, snapshot, position, &mut |_, _| {}).await?;
        }
        Ok(())
    }

    /// The names that were found, in order.
    pub fn finish(self) -> Vec<OtherName> {
        let is_link =
            |entry: &Entry| entry.attributes.links > 1 && self.removed.has_fingerprint(inode_fingerprint(entry));
        let mut names = Vec::new();
        for found_path in self.search.finish() {
            let is_hard_link = found_path.versions.iter().any(|version| is_link(&version.entry));
            names.push(OtherName { path: found_path.path, is_hard_link });
        }
        names
    }
}
