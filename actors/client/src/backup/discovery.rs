//! Finds the local folders and disks that the default sources cover besides their listed paths.
//!
//! They are no part of the series' name, so a machine stays in its series when one comes or goes, and retention judges
//! that as it judges any directory or disk within a source.
//!
//! Invariant: the kind of each mount comes from the mount table, and only local ones are ever opened.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use control::policy::SourceDiscovery;
use env::{
    Files,
    files::{Directory, Kind, Metadata, Mount, MountKind, Name},
};
use protocol::path::{OsStr, Path, PathBuf};
use repo::{BackupRules, RoleDirectory};

/// The directories that systems create on every disk.
const HOUSEKEEPING_DIRS: [&str; 3] = ["lost+found", "$RECYCLE.BIN", "System Volume Information"];

/// The accounts below this id belong to the system and its services.
const FIRST_ORDINARY_USER: u32 = 1000;

/// A folder or disk that belongs in the backups if it fits the storage.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FoundPath {
    pub path: PathBuf,
    /// Whether it is a mount point.
    pub is_disk: bool,
}

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Parents come first. Disks inside the listed default sources are among them.
    pub found: Vec<FoundPath>,
    /// The paths that must stay out although they may lie in a found one, each with the reason.
    pub rejected: BTreeMap<PathBuf, &'static str>,
}

/// The inputs of a search.
pub(super) struct SourceSearch<'a> {
    pub files: &'a dyn Files,
    pub mounts: &'a [Mount],
    pub scope: &'a SourceDiscovery,
    /// The existing sources that are listed defaults.
    pub listed: &'a [PathBuf],
    /// The existing sources that a policy names. The search decides nothing within them.
    pub named: &'a [PathBuf],
    /// The disks that earlier backups have read.
    pub former_disks: &'a BTreeSet<PathBuf>,
    pub rules: &'a BackupRules,
}

impl SourceSearch<'_> {
    /// Searches the machine. Blocks.
    pub fn run(&self) -> Findings {
        let mut findings = Findings::default();
        for mount in self.mounts.iter().filter(|mount| self.is_in_scope(&mount.point)) {
            let reason = match mount.kind {
                MountKind::Local | MountKind::Attached => continue,
                MountKind::Removable => "it is a removable disk",
                MountKind::Network => "it is a network or FUSE mount",
                MountKind::Virtual => "it is a temporary file system, an image or a view of other files",
            };
            findings.rejected.insert(mount.point.clone(), reason);
        }
        findings
            .rejected
            .extend(self.duplicates().into_iter().map(|path| (path, "its files are backed up under another path")));

        let is_unfit = self.rules.unfit_source_test(self.files);
        for path in self.candidates() {
            let is_wanted = !findings.rejected.contains_key(&path)
                && self.is_reachable(&path)
                && !is_within(&path, self.named)
                && !self.is_excluded(&path);
            if !is_wanted || is_unfit(&path) || repo::is_unnamed_snapshot(self.files, Path::new("/"), &path) {
                continue;
            }
            // A backup does not reach a disk behind `one_file_system` or a marker file.
            let mut outer: Vec<PathBuf> = findings.found.iter().map(|found| found.path.clone()).collect();
            outer.extend_from_slice(self.listed);
            if is_within(&path, &outer) && !self.rules.certainly_stores(self.files, &outer, &path) {
                continue;
            }

            let mount = self.mounts.iter().find(|mount| mount.point == path);
            let is_attached = mount.is_some_and(|mount| mount.kind == MountKind::Attached);
            match self.contents(&path, &findings, is_attached) {
                Contents::Data => findings.found.push(FoundPath { path, is_disk: mount.is_some() }),
                // The backup reports the empty mount point for as long as its disk is missing.
                Contents::Nothing if self.former_disks.contains(&path) => {
                    findings.found.push(FoundPath { path, is_disk: true });
                }
                Contents::Storage if self.is_in_scope(&path) => {
                    findings.rejected.insert(path, "it holds a storage of backups");
                }
                Contents::Nothing | Contents::Storage => {}
            }
        }
        findings
    }

    /// The top-level folders and the local disks outside the operating system.
    fn candidates(&self) -> BTreeSet<PathBuf> {
        let mut candidates = BTreeSet::new();
        for parent in self.scope.parent_directories().filter(|parent| self.is_searched_by_entry(parent)) {
            let Ok(directory) = self.files.directory(parent) else { continue };
            for name in directory.names().unwrap_or_default().iter() {
                let path = parent.join(name);
                let is_folder = || {
                    let metadata = Name::new(name).and_then(|name| directory.stat_cached(name));
                    metadata.map_or_else(|error| !is_absent(&error), |metadata| metadata.kind == Kind::Directory)
                };
                let is_parent = self.scope.parent_directories().any(|parent| parent == path);
                let is_mount = self.mounts.iter().any(|mount| mount.point == path);
                if !is_parent && !is_mount && self.is_in_scope(&path) && is_folder() {
                    candidates.insert(path);
                }
            }
        }

        for Mount { point, is_permanent, .. } in self.local_mounts() {
            let is_inside_listed = is_within(point, self.listed) && !self.listed.contains(point);
            let is_data_in_usr = *is_permanent
                && point.parent() == Some(Path::new("/usr"))
                && !["bin", "lib", "lib64", "local", "sbin", "share"].iter().any(|name| point.ends_with(name));
            if self.is_in_scope(point) || is_inside_listed || is_data_in_usr {
                candidates.insert(point.clone());
            }
        }
        candidates
    }

    /// Whether a directory such as `/mnt` holds mount points and folders, and is not a data disk or a link itself.
    fn is_searched_by_entry(&self, directory: &Path) -> bool {
        let is_mount = self.mounts.iter().any(|mount| mount.point == directory);
        let is_directory = || self.files.stat(directory).is_ok_and(|metadata| metadata.kind == Kind::Directory);
        self.scope.is_of_system(&directory.to_string_lossy()) || !is_mount && is_directory()
    }

    /// The second paths under which bind mounts and subvolumes show files. Of two paths, one in a listed or named source
    /// stays, then one that outlasts a restart, then that of the whole file system, and then the older one.
    fn duplicates(&self) -> Vec<PathBuf> {
        // A container's bind mount would take its files out of the backups of their disk only while it runs.
        let is_lasting =
            |mount: &&Mount| mount.is_permanent || self.is_in_scope(&mount.point) || self.listed.contains(&mount.point);
        let is_root = |mount: &Mount| mount.point.parent().is_none();
        let mut mounts: Vec<&Mount> = self
            .local_mounts()
            .filter(is_lasting)
            .filter(|mount| is_root(mount) || self.is_stored(&mount.point))
            .collect();
        mounts.sort_by_key(|mount| (self.is_in_scope(&mount.point), !mount.is_permanent, mount.root.iter().count()));

        // Only a mount that stays can be the reason to drop a later one, so that no file loses both of its paths.
        let mut kept: Vec<&Mount> = Vec::new();
        let mut duplicates = Vec::new();
        for mount in mounts {
            let same_files = kept.iter().filter(|earlier| earlier.file_system == mount.file_system);
            let stays = |path: &PathBuf| self.is_stored(path) && !is_within(path, &duplicates);
            let original = same_files.clone().find_map(|earlier| self.path_through(earlier, mount).filter(stays));
            if original.is_some() && self.is_in_scope(&mount.point) {
                duplicates.push(mount.point.clone());
                continue;
            }
            duplicates.extend(original);
            duplicates.extend(same_files.filter_map(|earlier| self.path_through(mount, earlier)));
            duplicates.retain(|path| self.is_in_scope(path));
            if !duplicates.contains(&mount.point) {
                kept.push(mount);
            }
        }
        duplicates
    }

    /// The path at which `outer` shows the directory that is mounted as `inner`, if it does.
    fn path_through(&self, outer: &Mount, inner: &Mount) -> Option<PathBuf> {
        let path: PathBuf = outer.point.iter().chain(inner.root.strip_prefix(&outer.root).ok()?).collect();
        (self.mount_containing(&path) == Some(outer)).then_some(path)
    }

    /// Tells a directory with data from an empty one, and from one that only serves as a storage or a copy.
    fn contents(&self, path: &Path, findings: &Findings, is_attached: bool) -> Contents {
        let listing = self.files.directory(path).and_then(|directory| Ok((directory.names()?, directory)));
        let (names, directory) = match listing {
            Ok(listing) => listing,
            Err(error) if is_absent(&error) => return Contents::Nothing,
            // The backup reports the error.
            Err(_) => return Contents::Data,
        };
        // Other users must not be able to take a folder or a disk out of the backups by imitating a storage.
        let owner = directory.metadata().map(|metadata| metadata.uid).ok();
        let is_storage = |directory: &dyn Directory| {
            let is_trusted = |metadata: Metadata| {
                !metadata.is_writable_by_others(|| directory.xattrs())
                    && (metadata.uid < FIRST_ORDINARY_USER || Some(metadata.uid) == owner)
            };
            RoleDirectory::recognize(directory, None).is_some_and(RoleDirectory::is_storage)
                && directory.metadata().is_ok_and(is_trusted)
        };
        if is_storage(&*directory) {
            return Contents::Storage;
        }

        let mut contents = Contents::Nothing;
        let is_housekeeping = |name: &OsStr| HOUSEKEEPING_DIRS.iter().any(|known| name == *known);
        for name in names.iter().filter(|name| !is_housekeeping(name)) {
            let entry_path = path.join(name);
            if findings.rejected.contains_key(&entry_path) {
                continue;
            }
            let open = || Name::new(name).and_then(|name| directory.directory(name));
            let has_storage = self.is_reachable(&entry_path) && open().is_ok_and(|entry| is_storage(&*entry));
            match (has_storage, is_attached) {
                // A disk with a copy is meant to be unplugged, whatever else is on it.
                (true, true) => return Contents::Storage,
                (true, false) => contents = Contents::Storage,
                (false, true) => contents = Contents::Data,
                (false, false) => return Contents::Data,
            }
        }
        contents
    }

    fn local_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().filter(|mount| matches!(mount.kind, MountKind::Local | MountKind::Attached))
    }

    fn mount_containing(&self, path: &Path) -> Option<&Mount> {
        let containing = self.mounts.iter().filter(|mount| path.starts_with(&mount.point));
        containing.max_by_key(|mount| mount.point.as_os_str().len())
    }

    /// Whether a path is not on or below a mount that may hang or be taken away.
    fn is_reachable(&self, path: &Path) -> bool {
        let is_unreliable = |mount: &&Mount| matches!(mount.kind, MountKind::Network | MountKind::Removable);
        let mut unreliable = self.mounts.iter().filter(is_unreliable).filter(|mount| mount.point.parent().is_some());
        !unreliable.any(|mount| path.starts_with(&mount.point))
    }

    /// Whether only the search decides about a path.
    fn is_in_scope(&self, path: &Path) -> bool {
        !self.scope.is_of_system(&path.to_string_lossy())
            && !is_within(path, self.listed)
            && !is_within(path, self.named)
    }

    fn is_stored(&self, path: &Path) -> bool {
        // A walk may stop above the path, at a mount point or a marker file.
        let is_reached = || {
            let sources = [self.listed, self.named].concat();
            self.is_reachable(path) && self.rules.certainly_stores(self.files, &sources, path)
        };
        !self.is_excluded(path) && (self.is_in_scope(path) || is_reached())
    }

    fn is_excluded(&self, path: &Path) -> bool {
        let sources = self.listed.iter().chain(self.named).filter(|source| path.starts_with(source));
        let source = sources.max().map_or(Path::new("/"), PathBuf::as_path);
        matches!(self.rules.deciding_pattern(source, path, true), Ok(Some((true, _))))
    }
}

enum Contents {
    Nothing,
    Storage,
    Data,
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn is_within(path: &Path, directories: &[PathBuf]) -> bool {
    directories.iter().any(|directory| path.starts_with(directory))
}

#[cfg(test)]
#[path = "discovery_tests.rs"]
mod tests;
