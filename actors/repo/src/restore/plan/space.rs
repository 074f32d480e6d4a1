//! Predicts the disk space that a restore needs on each file system of its target.
//!
//! Invariant: an exact prediction is a lower bound, so that a restore which fits is never said not to. Files that the
//! target has, holes, further hard links and the part that an interrupted restore has written need no space.

use std::{collections::BTreeMap, sync::Arc};

use env::files::{Directory, Kind};
use protocol::{
    format::{
        content::Piece,
        list::ListCursor,
        tree::{Entry, EntryContent},
    },
    path::{Path, PathBuf},
};

use super::{
    hard_links::{HardLinks, LinkRelation},
    select::{RestoreSelector, SelectionVerdict},
};
use crate::{
    error::RepoError,
    paths,
    restore::{RestoreRun, has_unfinished_mode, plan, target::destination::EntryDestination},
    view::{
        SnapshotView,
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// The effort that a prediction takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpacePrecision {
    /// It may be far too high. It reads no chunk list, and for an empty target no directory either.
    Rough,
    /// It reads the directories and the chunk lists.
    Exact,
}

/// The space that restores need on one file system.
#[derive(Debug, Clone)]
pub struct DiskNeed {
    /// The first directory of the restores on it, which need not exist yet.
    pub path: PathBuf,
    /// The bytes that are available.
    pub free_bytes: u64,
    added_bytes: u64,
    /// The bytes of the files that are replaced.
    released_bytes: u64,
}

impl DiskNeed {
    /// The bytes by which the used space grows.
    pub fn needed_bytes(&self) -> u64 {
        self.added_bytes.saturating_sub(self.released_bytes)
    }

    /// Whether the files do not fit.
    pub fn is_short(&self) -> bool {
        self.needed_bytes() > self.free_bytes
    }
}

/// The needs of one or several restores, by device number.
#[derive(Debug, Clone, Default)]
pub struct SpaceNeeds(BTreeMap<u64, DiskNeed>);

/// A directory of the target.
#[derive(Clone)]
struct TargetDirectory {
    /// `None` if it does not exist.
    directory: Option<Arc<dyn Directory>>,
    /// The file system that has it, or will have it.
    device: u64,
}

impl SpaceNeeds {
    /// The file systems that are written to.
    pub fn disks(&self) -> impl Iterator<Item = &DiskNeed> {
        self.0.values().filter(|disk| disk.needed_bytes() > 0)
    }

    /// Adds the needs of a run. It writes nothing.
    #[env::boxed]
    pub async fn add(
        &mut self,
        view: &SnapshotView,
        mut run: RestoreRun,
        precision: SpacePrecision,
    ) -> Result<(), RepoError> {
        let Some((target, is_empty)) = self.open_target(view, &run.target).await else { return Ok(()) };
        let snapshot = view.open_snapshot(run.snapshot).await?;
        if precision == SpacePrecision::Rough && is_empty {
            self.count(target.device, snapshot.manifest.stats.bytes_source, 0);
            return Ok(());
        }

        Box::pin(plan::respell_paths(view, &snapshot, &mut run)).await?;
        let start = run.path.as_deref().unwrap_or(Path::new("/"));
        let start_entry = view.require_entry(&snapshot, start).await?;
        let EntryContent::Directory { content } = start_entry.what.clone() else {
            let path = paths::join(&run.target, &start_entry.name);
            return self.add_file(view, (&run, precision), &target, (path, start.into()), start_entry).await;
        };

        let ignores_case = view.context.files.system().ignores_case();
        let selector = RestoreSelector::new(&run.options.selection, run.path.as_deref(), &run.target, ignores_case)?;
        let mut walk = SnapshotWalk::new(run.target.clone(), content);
        let mut hard_links = HardLinks::default();
        // The open directories, each with whether the patterns include it.
        let mut stack = vec![(target, false)];
        while let Some(event) = walk.next(&view.trees).await? {
            let Some((parent, is_parent_included)) = stack.last().cloned() else { break };
            let relative = |path: &Path| path.strip_prefix(&run.target).unwrap_or(path).to_path_buf();
            match event {
                WalkEvent::Enter(path, _) => {
                    let (verdict, is_included) = selector.evaluate(&relative(&path), true, is_parent_included);
                    if verdict == SelectionVerdict::Excluded {
                        walk.skip_directory();
                        stack.push((parent, is_included));
                    } else {
                        stack.push((self.enter(view, parent, path).await, is_included));
                    }
                    // Cached nodes are read without waiting, and the caller must be able to stop this.
                    tokio::task::yield_now().await;
                }
                WalkEvent::Leave(_) => _ = stack.pop(),
                WalkEvent::NonDirectory(path, entry) => {
                    let relative_path = relative(&path);
                    let (verdict, _) = selector.evaluate(&relative_path, false, is_parent_included);
                    if verdict != SelectionVerdict::Selected {
                        continue;
                    }
                    let relation = hard_links.relate(&path, &entry.attributes, &entry.what);
                    if !matches!(relation, LinkRelation::FurtherName(_)) {
                        self.add_file(view, (&run, precision), &parent, (path, start.join(relative_path)), entry)
                            .await?;
                    }
                }
                WalkEvent::Damaged(..) | WalkEvent::Withheld(_) => {}
            }
        }
        Ok(())
    }

    /// Finds the file system of the target, and whether the target is missing or empty.
    async fn open_target(&mut self, view: &SnapshotView, target: &Path) -> Option<(TargetDirectory, bool)> {
        let files = view.context.files.clone();
        let path = target.to_path_buf();
        let open = move || {
            let mut existing = path.ancestors().filter_map(|above| Some((above, files.directory(above).ok()?)));
            let (nearest_path, nearest) = existing.next()?;
            let exists = nearest_path == &*path;
            let is_empty = !exists || nearest.names_up_to(0).is_ok();
            Some((file_system_of(&*nearest)?, exists.then_some(nearest), is_empty))
        };
        let ((device, free_bytes), directory, is_empty) = view.context.run_blocking(open).await?;
        self.add_disk(device, target.into(), free_bytes);
        Some((TargetDirectory { directory, device }, is_empty))
    }

    /// Opens a subdirectory, on which another file system may be mounted.
    async fn enter(&mut self, view: &SnapshotView, parent: TargetDirectory, path: PathBuf) -> TargetDirectory {
        let absent = TargetDirectory { directory: None, device: parent.device };
        let Some(directory) = parent.directory else { return absent };
        let destination = EntryDestination { directory, path: path.clone() };
        let open = move || {
            let opened = destination.directory.directory(destination.name().ok()?).ok()?;
            Some((file_system_of(&*opened)?, opened))
        };
        let Some(((device, free_bytes), opened)) = view.context.run_blocking(open).await else { return absent };
        self.add_disk(device, path, free_bytes);
        TargetDirectory { directory: Some(opened), device }
    }

    /// Counts an entry that is restored to `path` from `stored_path`.
    async fn add_file(
        &mut self,
        view: &SnapshotView,
        (run, precision): (&RestoreRun, SpacePrecision),
        parent: &TargetDirectory,
        (path, stored_path): (PathBuf, PathBuf),
        entry: Entry,
    ) -> Result<(), RepoError> {
        let EntryContent::File { len, content } = entry.what else { return Ok(()) };
        // The zeros of a device's image become holes, and only its data shows how many there are.
        if stored_path.starts_with("/dev") && !stored_path.starts_with("/dev/shm") {
            return Ok(());
        }

        let mut released_bytes = 0;
        if let Some(directory) = parent.directory.clone() {
            let destination = EntryDestination { directory, path };
            let stat = move || [destination.stat(), destination.temporary().stat()].map(|found| found.ok().flatten());
            let [existing, temporary] = view.context.run_blocking(stat).await;
            if let Some(existing) = &existing
                && !has_unfinished_mode(existing)
                && (existing.len == len || run.options.overwrite.may_keep_existing())
            {
                return Ok(());
            }
            let replaced = [existing, temporary].into_iter().flatten().filter(|file| file.kind == Kind::File);
            released_bytes = replaced.map(|file| file.allocated).sum();
        }

        let mut data_bytes = len;
        if precision == SpacePrecision::Exact {
            data_bytes = 0;
            let mut cursor = ListCursor::new(content);
            // The restore reports a chunk list that cannot be read.
            while let Ok(Some(piece)) = view.trees.next_piece(&mut cursor).await {
                if !matches!(piece, Piece::Hole(_)) {
                    data_bytes = data_bytes.saturating_add(piece.len());
                }
            }
        }
        self.count(parent.device, data_bytes, released_bytes);
        Ok(())
    }

    fn add_disk(&mut self, device: u64, path: PathBuf, free_bytes: u64) {
        self.0.entry(device).or_insert(DiskNeed { path, free_bytes, added_bytes: 0, released_bytes: 0 });
    }

    fn count(&mut self, device: u64, added_bytes: u64, released_bytes: u64) {
        if let Some(disk) = self.0.get_mut(&device) {
            disk.added_bytes = disk.added_bytes.saturating_add(added_bytes);
            disk.released_bytes = disk.released_bytes.saturating_add(released_bytes);
        }
    }
}

/// The pool or device number, and the free space, of a directory's file system. Blocks.
fn file_system_of(directory: &dyn Directory) -> Option<(u64, u64)> {
    let device = directory.shared_pool().or(directory.metadata().ok().map(|metadata| metadata.device))?;
    Some((device, directory.free_space().unwrap_or(u64::MAX)))
}
