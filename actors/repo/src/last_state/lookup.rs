//! Looks up paths in one snapshot, and finds out why it lacks one.

use protocol::{
    codec::blob::Blob,
    format::{
        manifest::{Exclusions, Omissions},
        tree::{Entry, EntryContent},
    },
    path::Path,
};

use crate::{
    error::{RepoError, RepoErrorKind},
    paths,
    view::{SnapshotView, snapshot::Snapshot},
};

/// The state of a path in a snapshot.
pub enum PathState {
    /// The snapshot has this entry.
    Entry(Box<Entry>),
    /// The snapshot lacks the path.
    Absent {
        /// Whether the path may have existed, because the backup excluded it or could not read it.
        is_omitted: bool,
    },
    /// A parent of the path is not a directory.
    BelowFile,
    /// A directory above the path cannot be read.
    Damaged,
}

impl PathState {
    pub fn is_file(&self) -> bool {
        matches!(self, Self::Entry(entry) if matches!(entry.what, EntryContent::File { .. }))
    }
}

/// A snapshot with its view.
pub struct PathLookup<'a> {
    pub view: &'a SnapshotView,
    pub snapshot: &'a Snapshot,
    /// The entries that lead to the previous path, which the next one usually shares.
    ancestor_entries: Vec<Entry>,
}

impl<'a> PathLookup<'a> {
    pub fn new(view: &'a SnapshotView, snapshot: &'a Snapshot) -> Self {
        Self { view, snapshot, ancestor_entries: Vec::new() }
    }

    /// Returns the entry at an absolute path, or the reason why the snapshot has none. Damage is a state, not an error.
    #[env::boxed]
    pub async fn find(&mut self, path: &Path) -> Result<PathState, RepoError> {
        let Ok(names) = paths::components(path) else { return Ok(PathState::Absent { is_omitted: false }) };
        // Successive paths usually share their parents, so the entries from the last lookup are reused.
        let shared_depth =
            self.ancestor_entries.iter().zip(&names).take_while(|(entry, name)| entry.name == **name).count();
        self.ancestor_entries.truncate(shared_depth);
        for name in &names[shared_depth..] {
            let parent = self.deepest_entry();
            let EntryContent::Directory { content } = &parent.what else { return Ok(PathState::BelowFile) };
            match self.view.trees.find_path(content.clone(), std::slice::from_ref(name)).await {
                Ok(Some(entry)) => self.ancestor_entries.push(entry),
                Ok(None) => return Ok(PathState::Absent { is_omitted: self.has_omitted(parent, name) }),
                Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                    return Ok(PathState::Damaged);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(PathState::Entry(Box::new(self.deepest_entry().clone())))
    }

    /// Whether the snapshot's directories record the names that its backup left out. Those of imports and of the
    /// oldest snapshots do not.
    pub fn records_omissions(&self) -> bool {
        let manifest = &self.snapshot.manifest;
        let has_left_nothing_out = manifest.stats.excluded == 0 && manifest.stats.problems == 0;
        !self.snapshot.is_foreign() && (manifest.more.get(Exclusions::TAG).is_some() || has_left_nothing_out)
    }

    fn deepest_entry(&self) -> &Entry {
        self.ancestor_entries.last().unwrap_or(&self.snapshot.manifest.root)
    }

    /// Whether `name`, which `directory` lacks, may have existed during the backup.
    fn has_omitted(&self, directory: &Entry, name: &Blob) -> bool {
        match omitted_names_of(directory) {
            Some(Omissions::Unknown) => true,
            Some(Omissions::Names(digests)) => digests.contains(&Omissions::digest(&name.0)),
            None => !self.records_omissions(),
        }
    }
}

/// The names that a stored directory lacks although they existed.
pub fn omitted_names_of(directory: &Entry) -> Option<Omissions> {
    // The backup sets this flag if the directory's contents were missing, as when its disk was not mounted.
    if directory.unsettled {
        return Some(Omissions::Unknown);
    }
    // A record of a later version may mean anything.
    directory.more.read("omissions", Omissions::TAG).unwrap_or(Some(Omissions::Unknown))
}
