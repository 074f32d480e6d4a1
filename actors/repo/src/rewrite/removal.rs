//! Finds and measures the entries that a rewrite removes from a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    codec::blob::Blob,
    format::{
        manifest::{Omissions, Stats},
        tree::{Directory, Entry, What},
    },
    ids::ChunkId,
    path::{Path, PathBuf},
};

use crate::{
    error::RepoError,
    paths, spelling,
    view::{
        View,
        snapshot::Snapshot,
        walk::{Event, Walk},
    },
};

/// The directories that the search for hard links remembers. Beyond that, it reads some of them again.
const SEARCHED_MAX: usize = 200_000;
/// The other hard links that are returned for one snapshot.
const LINKS_MAX: usize = 1000;

/// The volume and inode of a file.
type Inode = (u32, u64);

/// The entries that a rewrite removes from one snapshot.
#[derive(Debug, Clone, Default)]
pub struct Removal {
    /// The requested paths that the snapshot has.
    pub found: Vec<PathBuf>,
    /// The requested paths that an earlier rewrite has removed from it.
    pub removed_before: Vec<PathBuf>,
    /// The found paths as the snapshot spells them, without those that lie below another.
    paths: Vec<PathBuf>,
    contents: Contents,
}

/// The totals of some entries.
#[derive(Debug, Clone, Default)]
struct Contents {
    files: u64,
    directories: u64,
    others: u64,
    /// The length of the files that have one name.
    bytes: u64,
    linked: BTreeMap<Inode, Linked>,
}

/// A file with several names.
#[derive(Debug, Clone, Copy)]
struct Linked {
    len: u64,
    links: u64,
    /// Its names among the entries.
    names: u64,
}

impl Contents {
    fn add_entry(&mut self, entry: &Entry) {
        let attributes = &entry.attributes;
        match entry.what {
            What::File { len, .. } if attributes.links > 1 => {
                self.files += 1;
                self.add_linked(
                    (attributes.volume, attributes.inode),
                    Linked { len, links: attributes.links, names: 1 },
                );
            }
            What::File { len, .. } => {
                self.files += 1;
                self.bytes = self.bytes.saturating_add(len);
            }
            What::Directory { .. } => self.directories += 1,
            _ => self.others += 1,
        }
    }

    fn add_linked(&mut self, inode: Inode, file: Linked) {
        self.linked.entry(inode).or_insert(Linked { names: 0, ..file }).names += file.names;
    }

    fn add(&mut self, other: &Self) {
        self.files += other.files;
        self.directories += other.directories;
        self.others += other.others;
        self.bytes = self.bytes.saturating_add(other.bytes);
        for (inode, file) in &other.linked {
            self.add_linked(*inode, *file);
        }
    }
}

impl Removal {
    /// Whether the snapshot has none of the paths.
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// The number of regular files.
    pub fn files(&self) -> u64 {
        self.contents.files
    }

    /// Their length, with hard links counted once.
    pub fn bytes(&self) -> u64 {
        self.contents.linked.values().map(|file| file.len).fold(self.contents.bytes, u64::saturating_add)
    }

    /// Whether every source of the snapshot is removed.
    pub fn leaves_nothing_of(&self, snapshot: &Snapshot) -> bool {
        let sources = &snapshot.manifest.paths;
        !sources.is_empty() && sources.iter().all(|source| self.covers(Path::new(&paths::os(source))))
    }

    pub(super) fn covers(&self, path: &Path) -> bool {
        self.paths.iter().any(|removed| path.starts_with(removed))
    }

    /// Whether a path is removed or lies below a removed one. The path is text in which invalid UTF-8 was replaced.
    pub(super) fn covers_text(&self, path: &str) -> bool {
        self.paths.iter().any(|removed| Path::new(path).starts_with(Path::new(&*removed.to_string_lossy())))
    }

    /// The components of each path.
    pub(super) fn names(&self) -> Result<Vec<Vec<Blob>>, RepoError> {
        self.paths.iter().map(|path| paths::components(path)).collect()
    }

    /// Subtracts the removed entries from a snapshot's statistics. The bytes of a file with hard links are subtracted
    /// only if all its names are removed.
    pub(super) fn subtract_from(&self, stats: &mut Stats) {
        let contents = &self.contents;
        let unlinked = contents.linked.values().filter(|file| file.names >= file.links);
        let bytes = unlinked.map(|file| file.len).fold(contents.bytes, u64::saturating_add);
        stats.bytes_source = stats.bytes_source.saturating_sub(bytes);
        stats.files = stats.files.saturating_sub(contents.files);
        stats.files_unchanged = stats.files_unchanged.min(stats.files);
        stats.directories = stats.directories.saturating_sub(contents.directories);
        stats.others = stats.others.saturating_sub(contents.others);
    }
}

/// The results that consecutive snapshots can share.
#[derive(Default)]
pub(super) struct Survey {
    /// The last version of each removed directory, with the totals of its contents.
    measured: BTreeMap<PathBuf, (Directory, Contents)>,
    /// The files whose other names were sought last.
    sought: BTreeSet<Inode>,
    /// The directories that have been searched for them.
    searched: BTreeSet<(PathBuf, Vec<ChunkId>)>,
}

impl Survey {
    /// Finds the `typed` paths in a snapshot, and adds up the entries at and below them.
    pub async fn examine(&mut self, view: &View, snapshot: &Snapshot, typed: &[PathBuf]) -> Result<Removal, RepoError> {
        let mut removal = Removal::default();
        let mut entries = BTreeMap::new();
        for typed in typed {
            let path = Box::pin(spelling::stored_spelling(view, snapshot, typed)).await?;
            if let Some(entry) = view.find_entry(snapshot, &path).await? {
                removal.found.push(typed.clone());
                entries.insert(path, entry);
            } else if snapshot.manifest.original().is_some() && is_omitted(view, snapshot, &path).await? {
                removal.removed_before.push(typed.clone());
            }
        }

        // A directory sorts before its contents.
        for (path, entry) in entries {
            if removal.covers(&path) {
                continue;
            }
            removal.contents.add_entry(&entry);
            if let What::Directory { content } = entry.what {
                let below = self.measure(view, &path, content).await?;
                removal.contents.add(&below);
            }
            removal.paths.push(path);
        }
        Ok(removal)
    }

    /// Adds up the entries below a directory. The last result for `path` is reused if the directory has not changed.
    async fn measure(&mut self, view: &View, path: &Path, directory: Directory) -> Result<Contents, RepoError> {
        if let Some((last, contents)) = self.measured.get(path)
            && *last == directory
        {
            return Ok(contents.clone());
        }

        let mut contents = Contents::default();
        let mut walk = Walk::new(path.to_path_buf(), directory.clone());
        while let Some(event) = walk.next(&view.trees).await? {
            match event {
                Event::Enter(_, entry) | Event::Other(_, entry) => contents.add_entry(&entry),
                Event::Damaged(_, error) => return Err(error),
                Event::Leave(_) | Event::Withheld(_) => {}
            }
        }
        self.measured.insert(path.to_path_buf(), (directory, contents.clone()));
        Ok(contents)
    }

    /// Finds the paths outside the removal that are hard links to a removed file. Directories that an earlier call has
    /// searched for the same files are skipped.
    pub async fn other_links(
        &mut self,
        view: &View,
        snapshot: &Snapshot,
        removal: &Removal,
    ) -> Result<Vec<PathBuf>, RepoError> {
        let linked = removal.contents.linked.iter();
        let sought: BTreeSet<Inode> =
            linked.filter(|(_, file)| file.names < file.links).map(|(inode, _)| *inode).collect();
        if sought.is_empty() {
            return Ok(Vec::new());
        }
        if sought != self.sought || self.searched.len() > SEARCHED_MAX {
            self.sought = sought;
            self.searched.clear();
        }

        let mut links = Vec::new();
        let mut walk = Walk::new("/".into(), snapshot.manifest.directory());
        while let Some(event) = walk.next(&view.trees).await? {
            match event {
                Event::Enter(path, Entry { what: What::Directory { content }, .. }) => {
                    let nodes = content.iter().map(|branch| branch.node.id).collect();
                    if removal.covers(&path) || !self.searched.insert((path, nodes)) {
                        walk.skip();
                    }
                }
                Event::Other(path, Entry { attributes, .. }) => {
                    let is_link = attributes.links > 1 && self.sought.contains(&(attributes.volume, attributes.inode));
                    if is_link && !removal.covers(&path) && links.len() < LINKS_MAX {
                        links.push(path);
                    }
                }
                Event::Damaged(_, error) => {
                    // The directories that are still open were not searched to their end.
                    self.searched.clear();
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(links)
    }
}

/// Whether the deepest directory on the way to a path records the next name as omitted.
async fn is_omitted(view: &View, snapshot: &Snapshot, path: &Path) -> Result<bool, RepoError> {
    let mut directory = snapshot.manifest.root.clone();
    for name in paths::components(path)? {
        let What::Directory { content } = &directory.what else { break };
        let found = view.trees.find(content.clone(), std::slice::from_ref(&name)).await?;
        let Some(entry) = found else {
            let omissions = directory.more.read::<Omissions>("omissions", Omissions::TAG);
            let digest = Omissions::digest(&name.0);
            return Ok(matches!(omissions, Ok(Some(Omissions::Names(digests))) if digests.contains(&digest)));
        };
        directory = entry;
    }
    Ok(false)
}
