//! Redirects paths into file system snapshots.
//!
//! A snapshot has only an empty directory where another volume is mounted or nested. Each open directory therefore
//! knows its path, and continues at such a name in the other volume's snapshot, or in the live volume.
//!
//! Invariant: files show the device numbers of their live volumes, and no redirection follows a symbolic link.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use env::{
    Files,
    files::{Attributes, Directory, Handle, Kind, LinkKind, Metadata, Name, Names, SourceFile, Xattr},
    fs_snapshot::{PROC_SELF_FD, SnapshotGuard, VolumeState, volume_containing},
};
use protocol::{
    path::{OsStr, OsString, Path, PathBuf},
    system::System,
};

use crate::paths::LINKS_MAX;

/// The limit on each list of noted paths. The manifest has no space for many more.
const NOTED_MAX: usize = 100;

/// The table of redirections. Every open directory refers to it, which keeps the snapshots from being removed.
pub struct SnapshotRedirects {
    pub live_files: Arc<dyn Files>,
    /// The snapshot of each volume, or `None` if it is read live.
    volumes: BTreeMap<PathBuf, Option<(PathBuf, VolumeRenumbering)>>,
    /// The directories that have a volume among their entries. No other needs to consult the table.
    volume_parents: BTreeSet<PathBuf>,
    /// The volumes that the walk is not expected to enter. An ignore file can include one again.
    unneeded_volumes: BTreeSet<PathBuf>,
    exceptions: Mutex<ReadExceptions>,
    guard: Option<Box<dyn SnapshotGuard>>,
}

/// The paths that the walk did not read in the same way as their volume.
#[derive(Default)]
pub struct ReadExceptions {
    /// Volumes that the walk has entered unexpectedly, and read live.
    pub missed_volumes: BTreeSet<PathBuf>,
    /// Files that were read from a reflink copy.
    pub reflinked_files: BTreeSet<PathBuf>,
}

fn insert_unless_full(paths: &mut BTreeSet<PathBuf>, path: PathBuf) {
    if paths.len() < NOTED_MAX {
        paths.insert(path);
    }
}

/// The device and inode numbers of a volume's top directory, in its snapshot and live.
#[derive(Clone, Copy)]
struct VolumeRenumbering {
    snapshot: (u64, u64),
    live: (u64, u64),
}

/// Replaces a snapshot's device number, and the inode number of its top directory, with those of the live volume.
fn with_live_numbers(mut metadata: Metadata, renumbering: Option<VolumeRenumbering>) -> Metadata {
    if let Some(VolumeRenumbering { snapshot, live }) = renumbering {
        let (_, snapshot_top_inode) = snapshot;
        let (live_device, live_top_inode) = live;
        metadata.device = live_device;
        // ZFS gives the top directory of each snapshot its own inode number.
        if metadata.inode == snapshot_top_inode {
            metadata.inode = live_top_inode;
        }
    }
    metadata
}

/// Opens a directory without following any symbolic link, which a user may have put in the place of a directory.
fn open_without_symlinks(files: &dyn Files, path: &Path) -> io::Result<Arc<dyn Directory>> {
    let descriptor_path = path.ancestors().find(|ancestor| ancestor.parent() == Some(Path::new(PROC_SELF_FD)));
    let start = descriptor_path.unwrap_or(Path::new("/"));
    let mut names = path.iter().skip(start.iter().count());
    names.try_fold(files.directory(start)?, |ancestor, name| ancestor.directory(Name::new(name)?))
}

/// The device and inode numbers of a path, found without following symbolic links.
fn device_and_inode(files: &dyn Files, path: &Path) -> io::Result<(u64, u64)> {
    let metadata = match path.parent() {
        Some(parent) => open_without_symlinks(files, parent)?.stat(Name::last_of(path)?)?,
        None => files.stat(path)?,
    };
    Ok((metadata.device, metadata.inode))
}

impl SnapshotRedirects {
    /// Builds the table. A volume whose snapshot cannot be opened is marked as failed.
    pub fn new(
        live: Arc<dyn Files>,
        volumes: &mut BTreeMap<PathBuf, VolumeState>,
        guard: Option<Box<dyn SnapshotGuard>>,
    ) -> Self {
        let unneeded = volumes
            .iter()
            .filter(|(_, volume)| **volume == VolumeState::Unneeded)
            .map(|(path, _)| path.clone())
            .collect();

        let mut table = BTreeMap::new();
        for (path, volume) in volumes {
            let mut redirect = None;
            if let VolumeState::Snapshot { location, .. } = &*volume {
                match (device_and_inode(&*live, location), device_and_inode(&*live, path)) {
                    (Ok(snapshot), Ok(live)) => {
                        redirect = Some((location.clone(), VolumeRenumbering { snapshot, live }))
                    }
                    (Err(error), _) | (_, Err(error)) => {
                        *volume = VolumeState::Failed(format!("it cannot be opened: {error}"));
                    }
                }
            }
            table.insert(path.clone(), redirect);
        }

        // Without any snapshot, every path is opened directly.
        if table.values().all(Option::is_none) {
            table.clear();
        }
        let volume_parents = table.keys().filter_map(|path| path.parent()).map(Path::to_owned).collect();
        Self {
            live_files: live,
            volumes: table,
            volume_parents,
            unneeded_volumes: unneeded,
            exceptions: Mutex::default(),
            guard,
        }
    }

    /// Fails if a snapshot has become invalid.
    pub fn check_snapshots_valid(&self) -> Result<(), String> {
        self.guard.as_ref().map_or(Ok(()), |guard| guard.check())
    }

    pub fn lock_exceptions(&self) -> MutexGuard<'_, ReadExceptions> {
        self.exceptions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a directory by its live path, but within the file system snapshots. Symbolic links are resolved here,
    /// because an absolute one would lead the kernel to live files.
    pub fn open_directory(self: &Arc<Self>, path: &Path) -> io::Result<Arc<dyn Directory>> {
        let open_live =
            |path: &Path| self.live_files.directory(path).map(|inner| self.wrap_directory(path.into(), inner, None));
        if self.volumes.is_empty() || path.is_relative() {
            return open_live(path);
        }

        let root = match self.volumes.get(Path::new("/")) {
            Some(Some((location, renumbering))) => {
                self.wrap_directory("/".into(), open_without_symlinks(&*self.live_files, location)?, Some(*renumbering))
            }
            _ => open_live(Path::new("/"))?,
        };

        let mut remaining_names: Vec<OsString> = path.iter().rev().map(OsStr::to_owned).collect();
        let mut open_dirs: Vec<Arc<dyn Directory>> = Vec::new();
        let mut links_followed = 0;
        while let Some(name) = remaining_names.pop() {
            let current_dir = open_dirs.last().unwrap_or(&root).clone();
            match Name::new(&name) {
                Err(_) if name == "/" => open_dirs.clear(),
                Err(_) if name == ".." => drop(open_dirs.pop()),
                Err(_) if name == "." => {}
                Err(error) => return Err(error),
                Ok(name) if current_dir.stat(name)?.kind != Kind::Symlink => {
                    open_dirs.push(current_dir.directory(name)?)
                }
                // Only the kernel can follow the links in /proc.
                Ok(_) if current_dir.is_virtual()? => return open_live(path),
                Ok(_) if links_followed == LINKS_MAX => {
                    return Err(io::Error::other("too many levels of symbolic links"));
                }
                Ok(name) => {
                    links_followed += 1;
                    remaining_names.extend(Path::new(&current_dir.read_link(name)?).iter().rev().map(OsStr::to_owned));
                }
            }
        }
        Ok(open_dirs.pop().unwrap_or(root))
    }

    fn wrap_directory(
        self: &Arc<Self>,
        path: PathBuf,
        inner: Arc<dyn Directory>,
        renumbering: Option<VolumeRenumbering>,
    ) -> Arc<dyn Directory> {
        let has_volumes = self.volume_parents.contains(&path);
        let live = OnceLock::new();
        Arc::new(RedirectedDirectory {
            inner,
            path,
            renumbering,
            has_nested_volumes: has_volumes,
            live_counterpart: live,
            redirects: self.clone(),
        })
    }
}

struct RedirectedDirectory {
    inner: Arc<dyn Directory>,
    path: PathBuf,
    /// `None` if the directory is live.
    renumbering: Option<VolumeRenumbering>,
    has_nested_volumes: bool,
    /// The live counterpart of a directory in a shadow copy, once it has been looked for.
    live_counterpart: OnceLock<Option<Arc<dyn Directory>>>,
    redirects: Arc<SnapshotRedirects>,
}

/// The real position of a directory entry.
struct EntryLocation<'a> {
    parent: Arc<dyn Directory>,
    name: Name<'a>,
    renumbering: Option<VolumeRenumbering>,
}

impl RedirectedDirectory {
    /// Finds the directory and name through which an entry is opened. The top of another volume leads to that volume's
    /// snapshot, or to the live volume if it has none. Any other entry is in this directory.
    fn locate<'a>(&'a self, name: Name<'a>) -> io::Result<EntryLocation<'a>> {
        let volume =
            if self.has_nested_volumes { self.redirects.volumes.get(&self.path.join(name.as_os())) } else { None };
        let redirected = match volume {
            Some(Some((location, renumbering))) => Some(EntryLocation {
                parent: open_without_symlinks(&*self.redirects.live_files, location.parent().unwrap_or(location))?,
                name: Name::last_of(location)?,
                renumbering: Some(*renumbering),
            }),
            // The nested volume has no snapshot, and this directory's snapshot has only an empty placeholder for it.
            Some(None) if self.renumbering.is_some() => {
                self.live_dir_containing(name)?.map(|parent| EntryLocation { parent, name, renumbering: None })
            }
            _ => None,
        };
        Ok(redirected.unwrap_or_else(|| EntryLocation {
            parent: self.inner.clone(),
            name,
            renumbering: self.renumbering,
        }))
    }

    /// The live counterpart of this directory, unless it has lost the entry since the snapshot.
    fn live_dir_containing(&self, name: Name<'_>) -> io::Result<Option<Arc<dyn Directory>>> {
        let is_gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        match open_without_symlinks(&*self.redirects.live_files, &self.path) {
            Err(error) if is_gone(&error) => Ok(None),
            Ok(parent) if parent.stat_cached(name).is_err_and(|error| is_gone(&error)) => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// A snapshot has only an empty placeholder, with another device number, where a volume is nested. If `metadata` is
    /// such a placeholder, returns the live directory through which that volume can be read.
    fn live_parent_if_placeholder(
        &self,
        location: &EntryLocation<'_>,
        metadata: &Metadata,
    ) -> io::Result<Option<Arc<dyn Directory>>> {
        match location.renumbering {
            Some(VolumeRenumbering { snapshot: (snapshot_device, _), .. }) if metadata.device != snapshot_device => {
                self.live_dir_containing(location.name)
            }
            _ => Ok(None),
        }
    }

    fn stat_with(
        &self,
        name: Name<'_>,
        stat: impl Fn(&dyn Directory, Name<'_>) -> io::Result<Metadata>,
    ) -> io::Result<Metadata> {
        let location = self.locate(name)?;
        let metadata = stat(&*location.parent, location.name)?;
        match self.live_parent_if_placeholder(&location, &metadata)? {
            Some(live) => stat(&*live, name),
            None => Ok(with_live_numbers(metadata, location.renumbering)),
        }
    }
}

impl Handle for RedirectedDirectory {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(with_live_numbers(self.inner.metadata()?, self.renumbering))
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.inner.xattrs()
    }

    fn set_attributes(&self, _: &Attributes) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

impl Directory for RedirectedDirectory {
    fn names(&self) -> io::Result<Names> {
        self.inner.names()
    }

    fn names_up_to(&self, count_max: usize) -> io::Result<Names> {
        self.inner.names_up_to(count_max)
    }

    fn is_virtual(&self) -> io::Result<bool> {
        self.inner.is_virtual()
    }

    fn has_stable_inodes(&self) -> bool {
        self.inner.has_stable_inodes()
    }

    fn is_in_snapshot(&self) -> bool {
        self.renumbering.is_some()
    }

    fn flags(&self) -> u32 {
        self.inner.flags()
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.stat_with(name, |parent, name| parent.stat(name))
    }

    fn stat_cached(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.stat_with(name, |parent, name| parent.stat_cached(name))
    }

    /// A backup reads only extended attributes through a handle, so it is not renumbered.
    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        let location = self.locate(name)?;
        location.parent.open_handle(location.name)
    }

    /// Opens a subdirectory. A nested volume that was not known when the snapshots were taken is opened live, and
    /// recorded as having no snapshot.
    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        let location = self.locate(name)?;
        let path = self.path.join(name.as_os());
        let opened = location.parent.directory(location.name)?;
        if location.renumbering.is_some()
            && let Some(parent) = self.live_parent_if_placeholder(&location, &opened.metadata()?)?
        {
            let live = parent.directory(name)?;
            // A live volume that began as a snapshot has empty placeholders too.
            if !live.names()?.is_empty() {
                insert_unless_full(&mut self.redirects.lock_exceptions().missed_volumes, path.clone());
            }
            return Ok(self.redirects.wrap_directory(path, live, None));
        }
        Ok(self.redirects.wrap_directory(path, opened, location.renumbering))
    }

    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        let location = self.locate(name)?;
        // An ignore file can include a volume that was thought to need no snapshot. Record that it was read live.
        if location.renumbering.is_none()
            && let Some((volume, _)) = volume_containing(&self.redirects.volumes, &self.path)
            && self.redirects.unneeded_volumes.contains(volume)
        {
            insert_unless_full(&mut self.redirects.lock_exceptions().missed_volumes, volume.clone());
        }
        Ok(Box::new(RedirectedFile { inner: location.parent.file(location.name)?, renumbering: location.renumbering }))
    }

    /// Programs hold the live file open, not its shadow copy. Only Windows needs to be asked.
    fn is_in_use(&self, name: Name<'_>) -> bool {
        let files = &*self.redirects.live_files;
        if self.renumbering.is_none() || files.system() != System::Windows {
            return self.inner.is_in_use(name);
        }
        let live = self.live_counterpart.get_or_init(|| open_without_symlinks(files, &self.path).ok());
        live.as_ref().is_some_and(|live| live.is_in_use(name))
    }

    fn clone_file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        let location = self.locate(name)?;
        // A file in a snapshot cannot change, so it needs no reflink copy.
        if location.renumbering.is_some() {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        let clone = location.parent.clone_file(location.name)?;
        insert_unless_full(&mut self.redirects.lock_exceptions().reflinked_files, self.path.join(name.as_os()));
        Ok(clone)
    }

    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        self.inner.read_link(name)
    }

    fn link_kind(&self, name: Name<'_>) -> Option<LinkKind> {
        self.inner.link_kind(name)
    }
}

struct RedirectedFile {
    inner: Box<dyn SourceFile>,
    renumbering: Option<VolumeRenumbering>,
}

impl SourceFile for RedirectedFile {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(with_live_numbers(self.inner.metadata()?, self.renumbering))
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer)
    }

    fn start_fetching(&self, len: u64) -> bool {
        self.inner.start_fetching(len)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        self.inner.data_after(offset)
    }

    fn is_write_locked(&self, range: Range<u64>) -> bool {
        self.inner.is_write_locked(range)
    }

    fn has_streams(&self) -> bool {
        self.inner.has_streams()
    }

    fn seek(&mut self, offset: u64) {
        self.inner.seek(offset);
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.inner.xattrs()
    }

    fn flags(&self) -> u32 {
        self.inner.flags()
    }
}
