//! Finds the paths about which a snapshot says nothing any more, because their directories are damaged.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{format::tree::EntryContent, path::PathBuf};

use super::gaps::journal_paths_of;
use crate::{
    error::RepoError,
    paths,
    region::PathRegion,
    view::{
        SnapshotView,
        snapshot::Snapshot,
        walk::{SnapshotWalk, WalkEvent},
    },
};

impl SnapshotView {
    /// The part of `region` that lies in damaged directories, without the entries that those still have. It reads every
    /// directory of the region.
    #[env::boxed]
    pub async fn unreadable_paths(&self, snapshot: &Snapshot, region: &PathRegion) -> Result<PathRegion, RepoError> {
        let damaged_directories = self.damaged_directories(snapshot, region).await?;
        // The result begins at each border with `true`, and ends at each with `false`.
        let mut borders = BTreeMap::new();
        for directory in &damaged_directories {
            let EntryContent::Directory { content } = self.require_entry(snapshot, directory).await?.what else {
                continue;
            };
            for entry in self.list_page(content, None, usize::MAX).await?.entries {
                let path = paths::join(directory, &entry.name);
                // The file may be a database, which no older journal must join.
                if matches!(entry.what, EntryContent::File { .. }) {
                    borders.extend(journal_paths_of(&path).map(|journal| (journal, false)));
                }
                borders.insert(path, false);
            }
        }
        borders.extend(damaged_directories.into_iter().map(|directory| (directory, true)));
        Ok(PathRegion::of_borders(borders).intersection(region))
    }

    /// The directories at, above or below `region` whose listing cannot be read in full.
    async fn damaged_directories(
        &self,
        snapshot: &Snapshot,
        region: &PathRegion,
    ) -> Result<BTreeSet<PathBuf>, RepoError> {
        let mut damaged = BTreeSet::new();
        let mut walk = SnapshotWalk::new("/".into(), snapshot.manifest.root_directory());
        while let Some(event) = walk.next(&self.trees).await? {
            match event {
                WalkEvent::Enter(path, _) if !region.overlaps(&path) => walk.skip_directory(),
                WalkEvent::Damaged(path, _) => _ = damaged.insert(path),
                _ => {}
            }
        }
        Ok(damaged)
    }
}
