//! Finds the paths about which a snapshot says nothing any more, because their directories are damaged.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{format::tree::What, path::PathBuf};

use super::gaps::journals;
use crate::{
    error::RepoError,
    paths,
    region::Region,
    view::{
        View,
        snapshot::Snapshot,
        walk::{Event, Walk},
    },
};

impl View {
    /// The part of `region` that lies in damaged directories, without the entries that those still have. It reads every
    /// directory of the region.
    #[env::boxed]
    pub async fn unreadable_paths(&self, snapshot: &Snapshot, region: &Region) -> Result<Region, RepoError> {
        let damaged_directories = self.damaged_directories(snapshot, region).await?;
        let mut borders = BTreeMap::new();
        for directory in &damaged_directories {
            let What::Directory { content } = self.lookup(snapshot, directory).await?.what else { continue };
            for entry in self.list(content, None, usize::MAX).await?.entries {
                let path = paths::join(directory, &entry.name);
                // The file may be a database, which no older journal must join.
                if matches!(entry.what, What::File { .. }) {
                    borders.extend(journals(&path).map(|journal| (journal, false)));
                }
                borders.insert(path, false);
            }
        }
        borders.extend(damaged_directories.into_iter().map(|directory| (directory, true)));
        Ok(Region::of_borders(borders).intersection(region))
    }

    async fn damaged_directories(&self, snapshot: &Snapshot, region: &Region) -> Result<BTreeSet<PathBuf>, RepoError> {
        let mut damaged = BTreeSet::new();
        let mut walk = Walk::new("/".into(), snapshot.manifest.directory());
        while let Some(event) = walk.next(&self.trees).await? {
            match event {
                Event::Enter(path, _) if !region.overlaps(&path) => walk.skip(),
                Event::Damaged(path, _) => _ = damaged.insert(path),
                _ => {}
            }
        }
        Ok(damaged)
    }
}
