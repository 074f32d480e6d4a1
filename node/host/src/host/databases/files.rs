//! The files of a machine as a walk must see them during online copies: some are hidden, and some are added.
//!
//! Only the directories in a server, and those on the way to one, are wrapped.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};

use ::env::{
    Files,
    files::{
        Attributes, Directory, Handle, Metadata, Name, Names, OnlineCopyEnd, SourceFile, Xattr, replaced_by_dump_error,
    },
};
use protocol::{format::reading::Reading, time::UnixMillis};

use super::{
    Method, OnlineCopy, ServerPart, mariadb,
    source_files::{WalSegment, report_lost_segment},
};
use crate::files::added_file::AddedFile;

pub struct OnlineFiles {
    inner: Arc<dyn Files>,
    copies: Arc<[OnlineCopy]>,
}

impl OnlineFiles {
    pub(super) fn new(inner: Arc<dyn Files>, copies: Vec<OnlineCopy>) -> Self {
        Self { inner, copies: copies.into() }
    }
}

/// The innermost directory of a server that contains a path.
fn part_containing<'a>(copies: &'a [OnlineCopy], path: &Path) -> Option<(&'a OnlineCopy, &'a ServerPart)> {
    let parts = copies.iter().flat_map(|copy| copy.parts.iter().map(move |part| (copy, part)));
    parts.filter(|(_, part)| path.starts_with(&part.path)).max_by_key(|(_, part)| part.path.as_os_str().len())
}

/// Opens the directory at a path with `open`, unless it is the top of a server's part, and wraps it if necessary.
fn open_wrapped(
    copies: &Arc<[OnlineCopy]>,
    path: PathBuf,
    open: impl FnOnce() -> io::Result<Arc<dyn Directory>>,
) -> io::Result<Arc<dyn Directory>> {
    let leads_to_server = || copies.iter().flat_map(|copy| &copy.parts).any(|part| part.path.starts_with(&path));
    let inner = match part_containing(copies, &path) {
        Some((_, part)) if part.path == path => {
            // The WAL's directory may have nothing in it that the walk would open.
            part.was_entered.fetch_or(!part.role.as_os_str().is_empty(), Ordering::Relaxed);
            part.directory.clone()
        }
        Some((_, part)) => {
            part.was_entered.store(true, Ordering::Relaxed);
            open()?
        }
        None if leads_to_server() => open()?,
        None => return open(),
    };
    Ok(Arc::new(OnlineDirectory { inner, path, copies: copies.clone() }))
}

impl Files for OnlineFiles {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        match (part_containing(&self.copies, path), path.parent()) {
            // The inner files might lead into a file system snapshot.
            (Some((_, part)), Some(parent)) if part.path != path => {
                self.directory(parent)?.directory(Name::last_of(path)?).or_else(|_| self.inner.directory(path))
            }
            _ => open_wrapped(&self.copies, path.into(), || self.inner.directory(path)),
        }
    }

    fn is_in_online_copy(&self, path: &Path) -> bool {
        part_containing(&self.copies, path).is_some()
    }

    fn end_online_copies(&self) -> OnlineCopyEnd {
        let mut end = OnlineCopyEnd::default();
        for copy in self.copies.iter() {
            copy.end(&mut end);
        }
        end
    }

    fn confirm_readings(&self) -> Result<Vec<Reading>, String> {
        self.inner.confirm_readings()
    }

    fn snapshot_time(&self) -> Option<UnixMillis> {
        self.inner.snapshot_time()
    }

    fn mapped(&self) -> Option<BTreeSet<u64>> {
        self.inner.mapped()
    }

    fn may_set_owner(&self) -> bool {
        self.inner.may_set_owner()
    }

    fn block_device(&self, path: &Path) -> io::Result<Box<dyn SourceFile>> {
        self.inner.block_device(path)
    }

    fn own_user(&self) -> Option<u32> {
        self.inner.own_user()
    }

    fn user(&self, id: u32) -> Option<OsString> {
        self.inner.user(id)
    }

    fn group(&self, id: u32) -> Option<OsString> {
        self.inner.group(id)
    }
}

struct OnlineDirectory {
    inner: Arc<dyn Directory>,
    path: PathBuf,
    copies: Arc<[OnlineCopy]>,
}

impl Method {
    /// The files that the copy adds, by their paths in the data directory.
    fn added_files(&self) -> Option<&BTreeMap<PathBuf, Arc<File>>> {
        match self {
            Self::BaseBackup(backup) => Some(&backup.added_files),
            Self::Dump(dump) => Some(&dump.added_files),
            Self::Unassisted(_) => None,
        }
    }

    fn segments(&self) -> Option<&BTreeSet<PathBuf>> {
        if let Self::BaseBackup(backup) = self { Some(&backup.segments) } else { None }
    }
}

impl OnlineDirectory {
    /// The copy and the part that this directory is in, and its path in the data directory.
    fn position(&self) -> Option<(&OnlineCopy, &ServerPart, PathBuf)> {
        let (copy, part) = part_containing(&self.copies, &self.path)?;
        Some((copy, part, part.role.iter().chain(self.path.strip_prefix(&part.path).ok()?).collect()))
    }

    fn is_needed_segment(&self, name: Name<'_>) -> bool {
        self.position().is_some_and(|(copy, _, directory)| {
            copy.lock_method().segments().is_some_and(|segments| segments.contains(&directory.join(name.as_os())))
        })
    }

    /// The added file of this name, if there is one. Fails for an entry that the walk must not store.
    fn added_file(&self, name: Name<'_>, is_opened: bool) -> io::Result<Option<AddedFile>> {
        let Some((copy, part, directory)) = self.position() else { return Ok(None) };
        let path = directory.join(name.as_os());
        let mut method = copy.lock_method();
        let added = method.added_files().and_then(|files| files.get(&path)).cloned();
        match (&mut *method, &added) {
            (Method::Dump(dump), Some(_)) => dump.was_opened |= is_opened,
            (Method::Dump(_), None) if directory.as_os_str().is_empty() && mariadb::is_replaced(&*self.inner, name) => {
                part.was_entered.store(true, Ordering::Relaxed);
                return Err(replaced_by_dump_error());
            }
            (Method::BaseBackup(backup), None) if backup.hides(&path) => return Err(io::ErrorKind::NotFound.into()),
            _ => {}
        }
        added.map(|file| AddedFile::new(file, &part.metadata)).transpose()
    }
}

impl Handle for OnlineDirectory {
    fn metadata(&self) -> io::Result<Metadata> {
        self.inner.metadata()
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        self.inner.xattrs()
    }

    fn set_attributes(&self, _: &Attributes) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

impl Directory for OnlineDirectory {
    fn names(&self) -> io::Result<Names> {
        self.names_up_to(usize::MAX)
    }

    fn names_up_to(&self, count_max: usize) -> io::Result<Names> {
        let live_names = self.inner.names_up_to(count_max)?;
        let Some((copy, _, directory)) = self.position() else { return Ok(live_names) };
        let method = copy.lock_method();
        let is_hidden = |name| matches!(&*method, Method::BaseBackup(backup) if backup.hides(&directory.join(name)));
        let segments = method.segments().into_iter().flatten();
        let added_paths = method.added_files().into_iter().flat_map(BTreeMap::keys).chain(segments);
        let added_names =
            added_paths.filter(|path| path.parent() == Some(&directory)).filter_map(|path| path.file_name());
        let mut names: Names = live_names.iter().filter(|name| !is_hidden(*name)).chain(added_names).collect();
        names.sort();
        Ok(names)
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        if self.is_needed_segment(name) {
            return self.inner.stat(name).map_err(report_lost_segment);
        }
        self.added_file(name, false)?.map_or_else(|| self.inner.stat(name), |added| Ok(added.metadata))
    }

    fn stat_cached(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.added_file(name, false)?.map_or_else(|| self.inner.stat_cached(name), |added| Ok(added.metadata))
    }

    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        if self.is_needed_segment(name) {
            let file = self.inner.file(name).map_err(report_lost_segment)?;
            return Ok(Box::new(WalSegment { file, directory: self.inner.clone(), name: name.as_os().into() }));
        }
        self.added_file(name, true)?.map_or_else(|| self.inner.file(name), |added| Ok(Box::new(added)))
    }

    fn clone_file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        if self.position().is_some() { Err(io::ErrorKind::Unsupported.into()) } else { self.inner.clone_file(name) }
    }

    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        self.added_file(name, false)?;
        open_wrapped(&self.copies, self.path.join(name.as_os()), || self.inner.directory(name))
    }

    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        self.inner.open_handle(name)
    }

    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        self.inner.read_link(name)
    }

    fn is_virtual(&self) -> io::Result<bool> {
        self.inner.is_virtual()
    }

    fn has_stable_inodes(&self) -> bool {
        self.inner.has_stable_inodes()
    }

    fn is_in_snapshot(&self) -> bool {
        self.inner.is_in_snapshot()
    }

    fn flags(&self) -> u32 {
        self.inner.flags()
    }
}
