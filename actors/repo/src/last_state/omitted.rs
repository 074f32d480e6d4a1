//! Finds the names that one job has excluded and another job has stored.
//!
//! A directory records only digests of the names that it omits, so the other job's snapshot must be listed to learn
//! them. An omitted name existed when the backup ran, so a file that was deleted before stays deleted.
//!
//! Invariant: a database and its journals come from one snapshot.

use std::collections::BTreeSet;

use protocol::{
    format::{
        manifest::Omissions,
        tree::{Entry, EntryContent},
    },
    path::{Path, PathBuf},
};

use super::lookup::{PathLookup, PathState, omitted_names_of};
use crate::{
    error::RepoError,
    paths,
    region::PathRegion,
    sqlite_names,
    view::{
        SnapshotView,
        snapshot::Snapshot,
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// A stored directory that lacks some of the names that it had.
pub struct PartialDirectory {
    pub path: PathBuf,
    /// The digests of its stored names.
    stored_digests: BTreeSet<[u8; 8]>,
    /// The digests of the omitted names. `None` if any name may be missing.
    omitted_digests: Option<BTreeSet<[u8; 8]>>,
}

/// The paths that a snapshot takes over from the layers of other jobs.
#[derive(Default)]
pub struct LayerTakeover {
    /// The omitted paths that it has.
    pub supplied: Vec<PathBuf>,
    /// The journals in the other layers that belong to another version of a supplied database.
    pub displaced_journals: Vec<PathBuf>,
    /// Whether a damaged directory may hide more of them.
    pub has_damage: bool,
}

impl PartialDirectory {
    /// Finds the directories in `area` from which the backup has omitted names. It reads every directory there.
    #[env::boxed]
    pub async fn find_all(view: &SnapshotView, snapshot: &Snapshot, area: &PathRegion) -> Result<Vec<Self>, RepoError> {
        let mut directories = Vec::new();
        if area.is_empty() {
            return Ok(directories);
        }
        directories.extend(Self::read(view, "/".into(), &snapshot.manifest.root, area).await?);
        let mut walk = SnapshotWalk::new("/".into(), snapshot.manifest.root_directory());
        while let Some(event) = walk.next(&view.trees).await? {
            match event {
                WalkEvent::Enter(path, _) if !area.overlaps(&path) => walk.skip_directory(),
                WalkEvent::Enter(path, entry) => directories.extend(Self::read(view, path, &entry, area).await?),
                // The restore reports any damage.
                _ => {}
            }
        }
        Ok(directories)
    }

    /// Reads the digests of a directory's stored and omitted names. Returns `None` if it omits nothing, or lies outside
    /// `area`.
    async fn read(
        view: &SnapshotView,
        path: PathBuf,
        entry: &Entry,
        area: &PathRegion,
    ) -> Result<Option<Self>, RepoError> {
        let EntryContent::Directory { content } = &entry.what else { return Ok(None) };
        let omitted = match omitted_names_of(entry) {
            None => return Ok(None),
            Some(_) if !area.contains(&path) => return Ok(None),
            Some(Omissions::Unknown) => None,
            Some(Omissions::Names(digests)) => Some(digests.into_iter().collect()),
        };
        let entries = view.list_page(content.clone(), None, usize::MAX).await?.entries;
        let stored = entries.iter().map(|entry| Omissions::digest(&entry.name.0)).collect();
        Ok(Some(Self { path, stored_digests: stored, omitted_digests: omitted }))
    }

    fn stores(&self, name: &[u8]) -> bool {
        self.stored_digests.contains(&Omissions::digest(name))
    }

    fn omits(&self, name: &[u8]) -> bool {
        !self.stores(name)
            && self.omitted_digests.as_ref().is_none_or(|omitted| omitted.contains(&Omissions::digest(name)))
    }

    /// Adds to `takeover` the entries that this directory's backup omitted and that another job's snapshot, `lookup`,
    /// has. Only paths in `region` count, which is the part that this directory's snapshot still supplies.
    pub async fn complete_from(
        &self,
        lookup: &mut PathLookup<'_>,
        region: &PathRegion,
        takeover: &mut LayerTakeover,
    ) -> Result<(), RepoError> {
        let state = lookup.find(&self.path).await?;
        takeover.has_damage |= matches!(state, PathState::Damaged);
        let PathState::Entry(directory) = state else { return Ok(()) };
        let EntryContent::Directory { content } = directory.what else { return Ok(()) };
        let page = lookup.view.list_page(content, None, usize::MAX).await?;
        takeover.has_damage |= page.damage.is_some();

        let names: BTreeSet<&[u8]> = page.entries.iter().map(|entry| &entry.name.0[..]).collect();
        let is_journal = |name: &[u8]| {
            let mut databases = sqlite_names::ALL.iter().filter_map(|suffix| name.strip_suffix(suffix.as_bytes()));
            databases.any(|database| self.stores(database) || names.contains(database))
        };
        for entry in page.entries.iter().filter(|entry| self.omits(&entry.name.0)) {
            let path = paths::join(&self.path, &entry.name);
            let is_file = matches!(entry.what, EntryContent::File { .. });
            // A journal is never supplied by itself. It follows its database below.
            if !region.contains(&path) || is_file && is_journal(&entry.name.0) {
                continue;
            }
            if is_file {
                self.add_journals(&path, &entry.name.0, &names, takeover);
            }
            takeover.supplied.push(path);
        }
        // The snapshot also answers for the files that it could not read.
        let unread = super::omitting_problems(lookup.snapshot).map(|problem| PathBuf::from(&problem.path));
        let is_omitted = |path: &PathBuf| path.file_name().is_some_and(|name| self.omits(name.as_encoded_bytes()));
        takeover.supplied.extend(unread.filter(|path| path.parent() == Some(&self.path) && is_omitted(path)));
        Ok(())
    }

    /// Makes the SQLite journals of `file` come from the same snapshot as the file, because a journal of another time
    /// would corrupt a database. `names` are the names beside it in that snapshot.
    fn add_journals(&self, file: &Path, name: &[u8], names: &BTreeSet<&[u8]>, takeover: &mut LayerTakeover) {
        for (suffix, journal) in sqlite_names::ALL.into_iter().zip(super::journal_paths_of(file)) {
            let journal_name = [name, suffix.as_bytes()].concat();
            let is_stored = self.stores(&journal_name);
            // A stored `diary-journal` may be a document, but a WAL is useless without its database.
            if is_stored && suffix == sqlite_names::ROLLBACK_JOURNAL {
                continue;
            }
            if names.contains(&journal_name[..]) {
                takeover.supplied.push(journal);
            } else if is_stored {
                takeover.displaced_journals.push(journal);
            }
        }
    }
}
