//! Looks up paths in one snapshot, and finds out why it lacks one.

use protocol::{
    codec::blob::Blob,
    format::{
        manifest::{Exclusions, Omissions},
        tree::{Entry, What},
    },
    path::Path,
};

use crate::{
    error::{Kind, RepoError},
    paths,
    view::{View, snapshot::Snapshot},
};

/// The state of a path in a snapshot.
pub enum Found {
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

impl Found {
    pub fn is_file(&self) -> bool {
        matches!(self, Self::Entry(entry) if matches!(entry.what, What::File { .. }))
    }
}

/// A snapshot with its view.
pub struct Lookup<'a> {
    pub view: &'a View,
    pub snapshot: &'a Snapshot,
    /// The entries that lead to the previous path, which the next one usually shares.
    trail: Vec<Entry>,
}

impl<'a> Lookup<'a> {
    pub fn new(view: &'a View, snapshot: &'a Snapshot) -> Self {
        Self { view, snapshot, trail: Vec::new() }
    }

    #[env::boxed]
    pub async fn find(&mut self, path: &Path) -> Result<Found, RepoError> {
        let Ok(names) = paths::components(path) else { return Ok(Found::Absent { is_omitted: false }) };
        let shared_depth = self.trail.iter().zip(&names).take_while(|(entry, name)| entry.name == **name).count();
        self.trail.truncate(shared_depth);
        for name in &names[shared_depth..] {
            let parent = self.deepest();
            let What::Directory { content } = &parent.what else { return Ok(Found::BelowFile) };
            match self.view.trees.find(content.clone(), std::slice::from_ref(name)).await {
                Ok(Some(entry)) => self.trail.push(entry),
                Ok(None) => return Ok(Found::Absent { is_omitted: self.has_omitted(parent, name) }),
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => return Ok(Found::Damaged),
                Err(error) => return Err(error),
            }
        }
        Ok(Found::Entry(Box::new(self.deepest().clone())))
    }

    /// Whether the snapshot's directories record the names that its backup left out. Those of imports and of 0.1.0 do
    /// not.
    pub fn records_omissions(&self) -> bool {
        let manifest = &self.snapshot.manifest;
        let has_left_nothing_out = manifest.stats.excluded == 0 && manifest.stats.problems == 0;
        !self.snapshot.is_foreign() && (manifest.more.get(Exclusions::TAG).is_some() || has_left_nothing_out)
    }

    fn deepest(&self) -> &Entry {
        self.trail.last().unwrap_or(&self.snapshot.manifest.root)
    }

    fn has_omitted(&self, directory: &Entry, name: &Blob) -> bool {
        match omissions(directory) {
            Some(Omissions::Unknown) => true,
            Some(Omissions::Names(digests)) => digests.contains(&Omissions::digest(&name.0)),
            None => !self.records_omissions(),
        }
    }
}

/// The names that a stored directory lacks although they existed.
pub fn omissions(directory: &Entry) -> Option<Omissions> {
    if directory.unsettled {
        return Some(Omissions::Unknown);
    }
    // A record of a later version may mean anything.
    directory.more.read("omissions", Omissions::TAG).unwrap_or(Some(Omissions::Unknown))
}
