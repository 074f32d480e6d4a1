//! Compares two snapshots of a client.
//!
//! Both trees are walked together. Where they list the same chunks, nothing is read:
//! the cost follows the difference, not the size.
//!
//! Invariant: the walk does not recurse, and holds one node per side for each open directory. Changes are reported in
//! path order.

mod additions;
mod content;
mod moves;
mod read_ahead;
pub(crate) mod sides;

use protocol::{
    format::tree::{Directory, Entry, EntryContent},
    limits,
    path::{Path, PathBuf},
};

use self::sides::{DirectoryPair, EntryPair};
pub use self::{
    additions::{AddedData, AddedPath, find_added_data},
    moves::{MoveEnd, MoveFinder, Moves},
};
use crate::{
    error::RepoError,
    paths,
    sizes::{DirectorySize, DirectorySizer},
    view::{SnapshotView, snapshot::Snapshot},
};

/// The kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// Only the second snapshot has it.
    Added,
    /// Only the first has it.
    Removed,
    /// Its content differs: of a file, the target of a link, the number of a device.
    Modified,
    /// Only the mode, owner, mtime or extended attributes differ. A directory's mtime is ignored.
    Metadata,
    /// The file type differs.
    Type,
}

/// A path that differs.
#[derive(Debug)]
pub struct PathChange<'a> {
    /// The absolute path.
    pub path: &'a Path,
    /// The kind of change.
    pub kind: ChangeKind,
    /// The entry in the first snapshot.
    pub before: Option<&'a Entry>,
    /// The entry in the second snapshot.
    pub after: Option<&'a Entry>,
    /// The bytes that only the second snapshot has in the file at this path.
    pub bytes_added: u64,
    /// The bytes that only the first has in it.
    pub bytes_removed: u64,
    /// The size of a directory that only the second snapshot has. Its contents follow as changes of their own.
    pub directory_added: Option<DirectorySize>,
    /// The size of a directory that only the first has.
    pub directory_removed: Option<DirectorySize>,
}

/// The totals of a comparison.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiffSummary {
    /// Added entries of any type.
    pub added: u64,
    /// Removed.
    pub removed: u64,
    /// Entries whose content changed.
    pub modified: u64,
    /// Entries of which only the attributes changed.
    pub metadata_changed: u64,
    /// Entries whose type changed.
    pub type_changed: u64,
    /// File bytes that only the second snapshot has, compared path by path.
    pub bytes_added: u64,
    /// File bytes that only the first snapshot has, compared path by path.
    pub bytes_removed: u64,
}

impl DiffSummary {
    /// Counts one entry.
    pub fn count(&mut self, change_kind: ChangeKind) {
        match change_kind {
            ChangeKind::Added => self.added += 1,
            ChangeKind::Removed => self.removed += 1,
            ChangeKind::Modified => self.modified += 1,
            ChangeKind::Metadata => self.metadata_changed += 1,
            ChangeKind::Type => self.type_changed += 1,
        }
    }
}

/// Compares `path` in two snapshots that `view` reads, and calls `visit` with each change until it returns false.
#[env::boxed]
pub async fn compare_snapshots(
    view: &SnapshotView,
    before: &Snapshot,
    after: &Snapshot,
    path: &Path,
    visit: &mut (dyn FnMut(&PathChange<'_>) -> bool + Send),
) -> Result<DiffSummary, RepoError> {
    let mut differ = TreeDiffer {
        view,
        visit,
        summary: DiffSummary::default(),
        stack: Vec::new(),
        sizes: DirectorySizer::default(),
    };
    differ.start(before, after, path).await?;
    while differ.compare_next_pair().await? {}
    Ok(differ.summary)
}

struct TreeDiffer<'a> {
    view: &'a SnapshotView,
    visit: &'a mut (dyn FnMut(&PathChange<'_>) -> bool + Send),
    summary: DiffSummary,
    stack: Vec<(PathBuf, DirectoryPair)>,
    sizes: DirectorySizer,
}

impl TreeDiffer<'_> {
    /// Looks up `path` in both snapshots, reports its own change, and queues its contents for comparison.
    async fn start(&mut self, before: &Snapshot, after: &Snapshot, path: &Path) -> Result<(), RepoError> {
        let names = paths::components(path)?;
        let roots = [before.manifest.root_directory(), after.manifest.root_directory()];
        // The root has no entry in a parent directory, so only its contents are compared.
        if names.is_empty() {
            read_ahead::prefetch_differing_nodes(&self.view.trees, [&roots[0], &roots[1]]).await?;
            return self.queue_directories(path.into(), roots);
        }
        let [first, second] = roots;
        let pair = EntryPair {
            before: self.view.trees.find_typed_path(first, &names).await?,
            after: self.view.trees.find_typed_path(second, &names).await?,
        };
        if pair.before.is_none() && pair.after.is_none() {
            return Err(after.path_not_found(path));
        }
        read_ahead::prefetch_differing_nodes(
            &self.view.trees,
            [&pair.before, &pair.after].map(read_ahead::directory_branches),
        )
        .await?;
        self.report_and_descend(path.into(), pair).await.map(drop)
    }

    /// Takes one step in the innermost open directory. Returns whether to call it again.
    async fn compare_next_pair(&mut self) -> Result<bool, RepoError> {
        let Some((path, sides)) = self.stack.last_mut() else { return Ok(false) };
        let unreadable_error = |error: RepoError| {
            RepoError::new(error.kind, format!("the tree of {} cannot be read", path.display())).because(error)
        };
        match sides.next_pair(&self.view.trees).await.map_err(unreadable_error)? {
            Some(pair) => {
                let Some(name) = pair.name() else { return Ok(true) };
                let path = paths::join(path, name);
                let should_continue = self.report_and_descend(path, pair).await?;
                if !should_continue {
                    // The visitor has asked to stop, and an empty stack makes the next call return false.
                    self.stack.clear();
                }
            }
            None => drop(self.stack.pop()),
        }
        Ok(true)
    }

    /// Queues the two versions of a directory for comparison, unless they consist of the same nodes.
    fn queue_directories(&mut self, path: PathBuf, contents: [Directory; 2]) -> Result<(), RepoError> {
        let [before, after] = contents;
        if before == after {
            return Ok(());
        }
        if self.stack.len() >= limits::TREE_DEPTH_MAX {
            return Err(RepoError::corrupt("directories are nested deeper than the format allows"));
        }
        self.stack.push((path, DirectoryPair::new(before, after)));
        Ok(())
    }

    /// Reports a pair's difference and descends into its directories. Returns false if the visitor asks to stop.
    async fn report_and_descend(&mut self, path: PathBuf, pair: EntryPair) -> Result<bool, RepoError> {
        let should_continue = match pair.change_kind() {
            Some(change_kind) => {
                let [bytes_removed, bytes_added] = self.add_to_summary(change_kind, &pair).await?;
                let before = pair.before.as_ref();
                let after = pair.after.as_ref();
                let directory_added = self.size_if_one_sided(after, change_kind).await?;
                let directory_removed = self.size_if_one_sided(before, change_kind).await?;
                (self.visit)(&PathChange {
                    path: &path,
                    kind: change_kind,
                    before,
                    after,
                    bytes_added,
                    bytes_removed,
                    directory_added,
                    directory_removed,
                })
            }
            None => true,
        };
        if should_continue {
            let directory_content = |entry: Option<Entry>| match entry.map(|entry| entry.what) {
                Some(EntryContent::Directory { content: directory_content }) => directory_content,
                _ => Directory::new(),
            };
            self.queue_directories(path, [directory_content(pair.before), directory_content(pair.after)])?;
        }
        Ok(should_continue)
    }

    /// The size of a directory that the other side lacks.
    async fn size_if_one_sided(
        &mut self,
        entry: Option<&Entry>,
        change_kind: ChangeKind,
    ) -> Result<Option<DirectorySize>, RepoError> {
        match entry {
            // A directory that both sides have can only differ in its metadata.
            Some(entry) if change_kind != ChangeKind::Metadata => self.sizes.size_of_directory(self.view, entry).await,
            _ => Ok(None),
        }
    }

    /// Adds a difference to the summary, and returns the bytes that only the first and only the second file has.
    async fn add_to_summary(&mut self, change_kind: ChangeKind, pair: &EntryPair) -> Result<[u64; 2], RepoError> {
        self.summary.count(change_kind);
        let content_of = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.what.clone());
        let [removed, added] = match (content_of(&pair.before), content_of(&pair.after)) {
            (Some(EntryContent::File { content: before, .. }), Some(EntryContent::File { content: after, .. })) => {
                content::count_differing_bytes(&self.view.trees, before, after).await?
            }
            (before, after) => [len_if_file(before.as_ref()), len_if_file(after.as_ref())],
        };
        self.summary.bytes_added += added;
        self.summary.bytes_removed += removed;
        Ok([removed, added])
    }
}

fn len_if_file(what: Option<&EntryContent>) -> u64 {
    if let Some(EntryContent::File { len, .. }) = what { *len } else { 0 }
}
