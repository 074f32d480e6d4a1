//! Compares two snapshots of a client.
//!
//! Both trees are walked together. Where they list the same chunks, nothing is read:
//! the cost follows the difference, not the size.
//!
//! Invariant: the walk does not recurse, and holds one node per side for each open directory. Changes are reported in
//! path order.

mod additions;
mod content;
mod read_ahead;
pub(crate) mod sides;

use protocol::{
    format::tree::{Directory, Entry, What},
    limits,
    names::ObjectName,
    path::{Path, PathBuf},
};

pub use self::additions::{Addition, Additions, additions};
use self::sides::{Pair, Sides};
use crate::{
    context::Context,
    error::RepoError,
    index::Segments,
    paths,
    sizes::{Size, Sizes},
    view::{View, snapshot::Snapshot},
};

/// The snapshots and path to compare.
#[derive(Debug, Clone)]
pub struct DiffJob {
    /// The commit object of the first snapshot.
    pub before: ObjectName,
    /// The commit object of the second.
    pub after: ObjectName,
    /// The segments in which the chunks of both are.
    pub segments: Segments,
    /// An absolute path in at least one of them.
    pub path: PathBuf,
}

/// The kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Difference {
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
pub struct Change<'a> {
    /// The absolute path.
    pub path: &'a Path,
    /// The kind of change.
    pub difference: Difference,
    /// The entry in the first snapshot.
    pub before: Option<&'a Entry>,
    /// The entry in the second snapshot.
    pub after: Option<&'a Entry>,
    /// The bytes that only the second snapshot has in the file at this path.
    pub bytes_added: u64,
    /// The bytes that only the first has in it.
    pub bytes_removed: u64,
    /// The size of a directory that only the second snapshot has. Its contents follow as changes of their own.
    pub directory_added: Option<Size>,
    /// The size of a directory that only the first has.
    pub directory_removed: Option<Size>,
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
    pub metadata: u64,
    /// Entries whose type changed.
    pub types: u64,
    /// File bytes that only the second snapshot has, compared path by path.
    pub bytes_added: u64,
    /// File bytes that only the first snapshot has, compared path by path.
    pub bytes_removed: u64,
}

/// Compares, and calls `visit` with each change until it returns false.
#[env::boxed]
pub async fn diff(
    context: &Context,
    run: DiffJob,
    visit: &mut (dyn FnMut(&Change<'_>) -> bool + Send),
) -> Result<DiffSummary, RepoError> {
    let view = View::new(context.clone(), run.segments);
    let before = view.snapshot(run.before).await?;
    let after = view.snapshot(run.after).await?;
    compare(&view, &before, &after, &run.path, visit).await
}

/// Compares `path` in two snapshots that `view` reads, and calls `visit` with each change until it returns false.
#[env::boxed]
pub async fn compare(
    view: &View,
    before: &Snapshot,
    after: &Snapshot,
    path: &Path,
    visit: &mut (dyn FnMut(&Change<'_>) -> bool + Send),
) -> Result<DiffSummary, RepoError> {
    let mut differ =
        Differ { view, visit, summary: DiffSummary::default(), stack: Vec::new(), sizes: Sizes::default() };
    differ.start(before, after, path).await?;
    while differ.step().await? {}
    Ok(differ.summary)
}

struct Differ<'a> {
    view: &'a View,
    visit: &'a mut (dyn FnMut(&Change<'_>) -> bool + Send),
    summary: DiffSummary,
    stack: Vec<(PathBuf, Sides)>,
    sizes: Sizes,
}

impl Differ<'_> {
    async fn start(&mut self, before: &Snapshot, after: &Snapshot, path: &Path) -> Result<(), RepoError> {
        let names = paths::components(path)?;
        let roots = [before.manifest.directory(), after.manifest.directory()];
        if names.is_empty() {
            read_ahead::differences(&self.view.trees, [&roots[0], &roots[1]]).await?;
            return self.enter(path.into(), roots);
        }
        let [first, second] = roots;
        let pair = Pair {
            before: self.view.trees.find(first, &names).await?,
            after: self.view.trees.find(second, &names).await?,
        };
        if pair.before.is_none() && pair.after.is_none() {
            return Err(after.path_not_found(path));
        }
        read_ahead::differences(&self.view.trees, [&pair.before, &pair.after].map(read_ahead::branches)).await?;
        self.pair(path.into(), pair).await.map(drop)
    }

    /// Compares the next pair of entries. Returns false at the end.
    async fn step(&mut self) -> Result<bool, RepoError> {
        let Some((path, sides)) = self.stack.last_mut() else { return Ok(false) };
        let unreadable_error = |error: RepoError| {
            RepoError::new(error.kind, format!("the tree of {} cannot be read", path.display())).because(error)
        };
        match sides.next(&self.view.trees).await.map_err(unreadable_error)? {
            Some(pair) => {
                let Some(name) = pair.name() else { return Ok(true) };
                let path = paths::join(path, name);
                let should_continue = self.pair(path, pair).await?;
                if !should_continue {
                    self.stack.clear();
                }
            }
            None => drop(self.stack.pop()),
        }
        Ok(true)
    }

    /// Queues the two versions of a directory for comparison, unless they consist of the same nodes.
    fn enter(&mut self, path: PathBuf, contents: [Directory; 2]) -> Result<(), RepoError> {
        let [before, after] = contents;
        if before == after {
            return Ok(());
        }
        if self.stack.len() >= limits::TREE_DEPTH_MAX {
            return Err(RepoError::corrupt("directories are nested deeper than the format allows"));
        }
        self.stack.push((path, Sides::new(before, after)));
        Ok(())
    }

    /// Reports a pair's difference and descends into its directories. Returns false if the visitor asks to stop.
    async fn pair(&mut self, path: PathBuf, pair: Pair) -> Result<bool, RepoError> {
        let should_continue = match pair.difference() {
            Some(change_kind) => {
                let [bytes_removed, bytes_added] = self.count(change_kind, &pair).await?;
                let before = pair.before.as_ref();
                let after = pair.after.as_ref();
                let directory_added = self.measure(after, change_kind).await?;
                let directory_removed = self.measure(before, change_kind).await?;
                (self.visit)(&Change {
                    path: &path,
                    difference: change_kind,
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
                Some(What::Directory { content: directory_content }) => directory_content,
                _ => Directory::new(),
            };
            self.enter(path, [directory_content(pair.before), directory_content(pair.after)])?;
        }
        Ok(should_continue)
    }

    /// The size of a directory that the other side lacks.
    async fn measure(&mut self, entry: Option<&Entry>, change_kind: Difference) -> Result<Option<Size>, RepoError> {
        match entry {
            Some(entry) if change_kind != Difference::Metadata => self.sizes.of(self.view, entry).await,
            _ => Ok(None),
        }
    }

    /// Adds a difference to the summary, and returns the bytes that only the first and only the second file has.
    async fn count(&mut self, change_kind: Difference, pair: &Pair) -> Result<[u64; 2], RepoError> {
        match change_kind {
            Difference::Added => self.summary.added += 1,
            Difference::Removed => self.summary.removed += 1,
            Difference::Modified => self.summary.modified += 1,
            Difference::Metadata => self.summary.metadata += 1,
            Difference::Type => self.summary.types += 1,
        }
        let kind_of = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.what.clone());
        let [removed, added] = match (kind_of(&pair.before), kind_of(&pair.after)) {
            (Some(What::File { content: before, .. }), Some(What::File { content: after, .. })) => {
                content::differing(&self.view.trees, before, after).await?
            }
            (before, after) => [len(before.as_ref()), len(after.as_ref())],
        };
        self.summary.bytes_added += added;
        self.summary.bytes_removed += removed;
        Ok([removed, added])
    }
}

fn len(what: Option<&What>) -> u64 {
    if let Some(What::File { len, .. }) = what { *len } else { 0 }
}
