//! Directories that no backup may contain: the client's data directory, and the storage that it writes to.
//!
//! The data directory holds the client's keys, which a share of the snapshot would expose. A storage that is backed up
//! into itself doubles with every backup. Both are recognised by identity instead of by path, so that symbolic links,
//! bind mounts and hard links make no difference. The directories of other roles and clients are recognised by their
//! contents; see `data_dirs`.

use std::{
    collections::BTreeMap,
    io,
    sync::{Mutex, PoisonError},
};

use env::{
    Files,
    files::{Directory, Kind, Metadata, Name},
};
use protocol::{
    format::marker,
    ids::RepositoryId,
    limits,
    names::MARKER,
    path::{OsStr, Path, PathBuf},
    record::Storage,
};

use super::rule_files::read_first_bytes;
use crate::{
    data_dirs::{DataDir, RoleLayout, SCRATCH_DIRECTORIES},
    paths,
};

/// The directories of the built-in storage that hold objects: complete ones, those being uploaded, and deleted ones.
const BUCKETS: &str = "buckets";
pub(super) const OBJECT_DIRECTORIES: [&str; 3] = [BUCKETS, "drafts", "trash"];

/// The protected directories of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProtectedDirs {
    data_dir: Option<PathBuf>,
    /// The repository, and the path of its marker below `buckets` if the built-in storage holds it.
    repository: Option<(RepositoryId, PathBuf)>,
}

impl ProtectedDirs {
    /// Protects a client's data directory, if it is in a file system, and its storage, if that is on this machine.
    pub fn new(data_dir: Option<&Path>, storage: &Storage) -> Self {
        // The built-in storage appends `=` to the name of each object.
        let marker = Path::new(&storage.bucket).join(&storage.prefix).join(format!("{MARKER}="));
        Self { data_dir: data_dir.map(Into::into), repository: Some((storage.repository, marker)) }
    }

    /// Looks up the inodes of the client's data directory and of the files in it, so that the walk recognises them
    /// under any path. Blocks.
    pub(in crate::backup) fn identify(&self, files: &dyn Files) -> io::Result<ProtectedIdentities> {
        let mut identities = ProtectedIdentities {
            data_dir: None,
            data_files: Vec::new(),
            repository: self.repository.clone(),
            examined_dirs: Mutex::default(),
        };
        let Some(path) = &self.data_dir else { return Ok(identities) };
        let directory = files.directory(path)?;
        identities.data_dir = Some(directory.metadata()?);
        let names = directory.names()?;
        let entries = names.iter().filter_map(|name| directory.stat(Name::new(name).ok()?).ok());
        identities.data_files.extend(entries.filter(|entry| entry.kind == Kind::File && entry.len > 0));
        Ok(identities)
    }
}

/// The reason why a path is protected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtectionReason {
    DataDirectory,
    Storage,
    /// It is a key or the state of a role that was recognised by its contents.
    RoleKeys(&'static RoleLayout),
}

impl ProtectionReason {
    /// A clause for a message that names the path.
    pub fn reason(self) -> String {
        match self {
            Self::DataDirectory => {
                "it belongs to this client's data directory, which is never backed up; save the keys \
                                    with `nuthatch key export`"
                    .into()
            }
            Self::Storage => "it belongs to the storage that this backup writes to".into(),
            Self::RoleKeys(role) => format!("it belongs to {}, whose keys are never backed up", role.title),
        }
    }
}

/// The identities of the protected directories.
pub struct ProtectedIdentities {
    data_dir: Option<Metadata>,
    /// The files directly in the data directory, the key file among them.
    data_files: Vec<Metadata>,
    repository: Option<(RepositoryId, PathBuf)>,
    /// The directories at and above sources. A long list of files has few of them.
    examined_dirs: Mutex<BTreeMap<PathBuf, Option<DataDir>>>,
}

impl ProtectedIdentities {
    /// The reason why an entry of `parent_dir` must not be backed up, or `None` if it may. `parent_dir` itself is not
    /// checked.
    pub fn protection_of_entry(
        &self,
        parent_dir: &dyn Directory,
        path: &Path,
        metadata: &Metadata,
    ) -> Option<ProtectionReason> {
        let is_in_data_dir = match metadata.kind {
            Kind::Directory => self
                .data_dir
                .as_ref()
                .is_some_and(|data_dir| (data_dir.device, data_dir.inode) == (metadata.device, metadata.inode)),
            // The device is not compared, because a file system snapshot shows the same file on another device. The
            // times tell it from a new file that reuses the inode.
            Kind::File => {
                let identity = |file: &Metadata| (file.inode, file.len, file.mtime, file.birth);
                self.data_files.iter().any(|file| identity(file) == identity(metadata))
            }
            _ => false,
        };
        if is_in_data_dir {
            return Some(ProtectionReason::DataDirectory);
        }
        let has_objects =
            metadata.kind == Kind::Directory && OBJECT_DIRECTORIES.iter().any(|name| path.ends_with(name));
        (has_objects && self.is_own_storage(parent_dir, metadata.uid).unwrap_or(false))
            .then_some(ProtectionReason::Storage)
    }

    /// The reason why a source must not be backed up, or `None` if it may. The directories above it are checked too.
    pub fn protection_of_source(&self, files: &dyn Files, source: &Path) -> Option<ProtectionReason> {
        let real_path = paths::resolve_parents(files, source);
        // The name of the directory or file that was examined before, one level down.
        let mut previous_name = None;
        real_path.ancestors().find_map(|path| {
            let child_name = std::mem::replace(&mut previous_name, path.file_name());
            let (parent, name) = files.open_parent(path).ok()?;
            let entry = parent.stat(name).ok()?;
            self.protection_of_entry(&*parent, path, &entry).or_else(|| {
                let data_dir = (entry.kind == Kind::Directory).then(|| self.data_dir_at(files, path))??;
                // The scratch directories hold no keys, and the self-test backs them up.
                let is_withheld = |child_name: &OsStr| {
                    data_dir.is_left_out_of_backups(child_name)
                        && SCRATCH_DIRECTORIES.iter().all(|name| child_name != *name)
                };
                // Without a child, the source is the data directory itself. It is refused only if all of it is state.
                child_name
                    .map_or(data_dir.owns_all_entries, is_withheld)
                    .then_some(ProtectionReason::RoleKeys(data_dir.role))
            })
        })
    }

    fn data_dir_at(&self, files: &dyn Files, path: &Path) -> Option<DataDir> {
        let cache = || self.examined_dirs.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(data_dir) = cache().get(path) {
            return *data_dir;
        }
        let data_dir = files.directory(path).ok().and_then(|directory| DataDir::recognize(&*directory, None));
        cache().insert(path.into(), data_dir);
        data_dir
    }

    /// Whether a directory holds this backup's repository in a `buckets` that only `owner` can write to. Without the
    /// second condition, any user could plant a marker to exclude the files of another.
    fn is_own_storage(&self, directory: &dyn Directory, owner: u32) -> io::Result<bool> {
        let Some((repository, marker)) = &self.repository else { return Ok(false) };
        let mut directory = directory.directory(Name::new(BUCKETS)?)?;
        let buckets = directory.metadata()?;
        if buckets.uid != owner || buckets.is_writable_by_others(|| directory.xattrs()) {
            return Ok(false);
        }
        for name in marker.parent().into_iter().flatten() {
            directory = directory.directory(Name::new(name)?)?;
            if directory.metadata()?.uid != owner {
                return Ok(false);
            }
        }
        let bytes = read_first_bytes(&mut *directory.file(Name::last_of(marker)?)?, limits::MARKER_BYTES_MAX)?;
        Ok(marker::decode(&bytes).is_ok_and(|marked_repository| marked_repository == *repository))
    }
}
