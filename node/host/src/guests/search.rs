//! Finds the guests that a walk must store: those that its sources name, and those whose images it reads.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ::env::{
    Files,
    files::{Kind, Metadata},
    guests::GuestScope,
};
use protocol::format::guest::{self, DEFINITION_FILE, TPM_DIRECTORY};
use rustix::fs::{MemfdFlags, memfd_create};

use super::{
    copy::GuestCopy,
    definition::{Definition, DiskDefinition},
    files::{GuestEntry, GuestFiles, GuestTree},
    libvirt::{self, Connection, THROWAWAY_PREFIX},
};
use crate::{files::stat, fs_snapshot::linux::programs};

/// The time for which a backup waits for libvirt while guests are running.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
/// The state of a TPM is a few files, one directory deep.
const TPM_DEPTH_MAX: usize = 2;

/// Returns the files of a walk with its guests. `client_dir` distinguishes the clients of one machine. Blocks.
pub fn add_to_files(scope: &GuestScope<'_>, client_dir: Option<&Path>) -> Arc<dyn Files> {
    let named: BTreeSet<&str> = scope.sources.iter().filter_map(|source| guest::name_in(source)).collect();
    if named.is_empty() && !libvirt::is_in_use() {
        return scope.files.clone();
    }
    let Ok(root) = scope.files.stat(Path::new("/")) else { return scope.files.clone() };
    let series_tag =
        blake3::hash(format!("{client_dir:?} {}", scope.series.label).as_bytes()).to_hex()[..12].to_owned();
    let mut search = GuestSearch { scope, named, series_tag, tree: GuestTree::new(root) };
    if let Err(error) = search.run() {
        if !search.has_only_named_guests() && libvirt::has_running_guests() {
            (scope.warn)(format!(
                "The images of guests are read as ordinary files, because libvirt cannot be asked: {error}."
            ));
        }
        for name in &search.named {
            search.tree.add_failure(guest::directory(name), format!("libvirt cannot be asked: {error}"));
        }
    }
    if search.tree.is_empty() {
        scope.files.clone()
    } else {
        Arc::new(GuestFiles::new(scope.files.clone(), search.tree))
    }
}

struct GuestSearch<'a> {
    scope: &'a GuestScope<'a>,
    named: BTreeSet<&'a str>,
    series_tag: String,
    tree: GuestTree,
}

fn list_guests() -> io::Result<(Connection, Vec<Definition>)> {
    let connection = Connection::open()?;
    let mut guests = Vec::new();
    for uuid in connection.guests()? {
        match Definition::load(&uuid) {
            Ok(guest) if guest.name.starts_with(THROWAWAY_PREFIX) => {}
            Ok(guest) => guests.push(guest),
            Err(_) if !connection.guests()?.contains(&uuid) => {}
            Err(error) => return Err(error),
        }
    }
    Ok((connection, guests))
}

impl GuestSearch<'_> {
    fn has_only_named_guests(&self) -> bool {
        self.scope.sources.iter().all(|source| guest::name_in(source).is_some())
    }

    /// Warns of the disks that this backup leaves out, unless a job names their guest.
    fn warn_of_left_out(&self, guest: &Definition, disks: &[&DiskDefinition]) {
        let mut named_by_jobs = self.scope.series.sources_of_jobs.iter().filter_map(|source| guest::name_in(source));
        if disks.is_empty() || named_by_jobs.any(|name| name == guest.name || name == guest::ALL) {
            return;
        }
        let targets: Vec<&str> = disks.iter().map(|disk| &*disk.target).collect();
        (self.scope.warn)(format!(
            "The guest {name} has disks that are not backed up with it: {targets}. Add vm:{name} to the sources, or exclude \
             /vm:{name}/{first}.raw if that is intended.",
            name = guest.name,
            targets = targets.join(", "),
            first = targets[0]
        ));
    }

    fn run(&mut self) -> io::Result<()> {
        // The guests outlast a restart of their daemon.
        let timeout = if libvirt::has_running_guests() { RESTART_TIMEOUT } else { Duration::ZERO };
        let (connection, mut guests) = programs::retry(timeout, list_guests)?;
        // An image that two guests name belongs to the one that runs.
        guests.sort_by_key(|guest| guest.id.is_none());
        for guest in &guests {
            if let Err(error) = self.add_guest(&connection, guest) {
                self.tree.add_failure(guest::directory(&guest.name), error.to_string());
            }
        }
        let names: Vec<&str> = guests.iter().map(|guest| &*guest.name).collect();
        for name in self.named.iter().filter(|name| **name != guest::ALL && !names.contains(name)) {
            let known = if names.is_empty() { "none".into() } else { names.join(", ") };
            (self.scope.warn)(format!("{} has no guest named {name}. Its guests are: {known}.", connection.uri()));
        }
        if self.named.contains(guest::ALL) && self.tree.is_empty() {
            self.tree
                .add_failure(guest::directory(guest::ALL), format!("{} has no guest to back up", connection.uri()));
        }
        Ok(())
    }

    fn add_guest(&mut self, connection: &Connection, guest: &Definition) -> io::Result<()> {
        let directory = guest::directory(&guest.name);
        let is_named_itself = self.named.contains(&*guest.name);
        let is_named = is_named_itself || self.named.contains(guest::ALL);
        if !is_named_itself && (self.scope.is_excluded)(&directory) {
            return Ok(());
        }
        let named_path = |disk: &DiskDefinition| directory.join(format!("{}.raw", disk.target));
        let mut stored = Vec::new();
        let mut left_out = Vec::new();
        for disk in &guest.disks {
            let image_paths = self.walked_paths_of(disk);
            let is_excluded = (self.scope.is_excluded)(&named_path(disk)) && !(self.scope.is_excluded)(&directory);
            if !image_paths.is_empty() || is_named && !is_excluded && !disk.is_passed_through {
                stored.push((disk, image_paths));
            } else if !is_excluded {
                left_out.push(disk);
            }
        }
        if !is_named && stored.is_empty() {
            // A backup of libvirt's definitions is meant to cover the host. Whoever has left image files out knows that.
            if !(self.scope.walked_paths)(Path::new(libvirt::SYSTEM_DEFINITIONS)).is_empty() {
                left_out.retain(|disk| !disk.path.as_deref().is_some_and(Path::is_file));
                self.warn_of_left_out(guest, &left_out);
            }
            return Ok(());
        }

        let mut definition = File::from(memfd_create(DEFINITION_FILE, MemfdFlags::CLOEXEC)?);
        writeln!(definition, "{}", guest.to_restorable_xml()?)?;
        self.tree.add(directory.clone(), GuestEntry::Directory);
        self.tree.add(directory.join(DEFINITION_FILE), GuestEntry::Definition(Arc::new(definition)));
        // libvirt creates the firmware variables at the first start.
        for (name, path) in guest.files.iter().filter(|(name, path)| *name != "nvram" || !is_absent(path)) {
            self.tree.add(directory.join(name), GuestEntry::File(path.clone()));
        }
        if guest.has_own_tpm_path {
            let reason =
                "the definition keeps this state at a path of its own: add that to the sources, and exclude this one";
            self.tree.add_failure(directory.join(TPM_DIRECTORY), reason.into());
        } else {
            self.add_directory(&connection.tpm_dir(&guest.uuid), directory.join(TPM_DIRECTORY), TPM_DEPTH_MAX);
        }
        if is_named {
            for disk in left_out {
                let reason =
                    "it is passed through, so QEMU cannot copy it: back it up inside the guest, and exclude this path";
                self.tree.add_failure(named_path(disk), reason.into());
            }
        } else {
            self.warn_of_left_out(guest, &left_out);
        }

        let path_count = stored.iter().map(|(_, paths)| paths.len() + usize::from(is_named)).sum();
        let disks = stored.iter().map(|(disk, _)| (*disk).clone()).collect();
        let copy = Arc::new(GuestCopy::new(guest, disks, path_count, &self.series_tag));
        for (disk, image_paths) in stored {
            let attributes = self.attributes_of(disk);
            let entry = |is_qcow2, attributes| GuestEntry::Disk {
                copy: copy.clone(),
                target: disk.target.clone(),
                is_qcow2,
                attributes,
            };
            if is_named {
                let private = Metadata { mode: 0o600, device: self.tree.root().device, ..attributes.clone() };
                self.tree.add(named_path(disk), entry(false, private));
            } else {
                // In a restored tree, an absolute link would lead to the live image.
                let link = GuestEntry::Link(Path::new("..").iter().chain(image_paths[0].iter().skip(1)).collect());
                self.tree.add(directory.join(format!("{}.{}", disk.target, disk.format)), link);
            }
            for path in image_paths {
                self.tree.add(path, entry(disk.format == "qcow2", attributes.clone()));
            }
        }
        Ok(())
    }

    /// The paths at which the walk meets a disk's image, if the disk can take its place there.
    fn walked_paths_of(&self, disk: &DiskDefinition) -> Vec<PathBuf> {
        let can_replace =
            disk.is_plain && !disk.is_read_only && !disk.is_passed_through && ["raw", "qcow2"].contains(&&*disk.format);
        let Some(real_path) = disk.path.as_ref().filter(|_| can_replace).and_then(|path| path.canonicalize().ok())
        else {
            return Vec::new();
        };
        let mut paths = if real_path.is_file() {
            (self.scope.walked_paths)(&real_path)
        } else {
            // Only a device that is a source is read. A qcow2 image with all clusters mapped would not fit back on it.
            let is_device =
                |source: &&PathBuf| disk.format == "raw" && source.canonicalize().is_ok_and(|path| path == real_path);
            self.scope.sources.iter().filter(|source| source.starts_with("/dev")).filter(is_device).cloned().collect()
        };
        paths.sort();
        paths.dedup();
        paths.retain(|path| !self.tree.has(path));
        paths
    }

    /// The attributes of a disk's image or device, as those of a regular file.
    fn attributes_of(&self, disk: &DiskDefinition) -> Metadata {
        let of_image = disk.path.as_ref().and_then(|path| stat::metadata_of(&rustix::fs::stat(path).ok()?).ok());
        let attributes = of_image.unwrap_or_else(|| Metadata { mode: 0o600, ..self.tree.root().clone() });
        Metadata { kind: Kind::File, links: 1, rdev: 0, ..attributes }
    }

    /// Adds a directory of the host, if it exists.
    fn add_directory(&mut self, real_path: &Path, path: PathBuf, depth: usize) {
        let entries = match real_path.read_dir().and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => return self.tree.add_failure(path, format!("{}: {error}", real_path.display())),
        };
        for entry in entries {
            match entry.file_type() {
                Ok(kind) if kind.is_dir() && depth > 1 => {
                    self.add_directory(&entry.path(), path.join(entry.file_name()), depth - 1)
                }
                Ok(kind) if kind.is_file() => {
                    self.tree.add(path.join(entry.file_name()), GuestEntry::File(entry.path()))
                }
                _ => {}
            }
        }
        self.tree.add(path, GuestEntry::Directory);
    }
}

fn is_absent(path: &Path) -> bool {
    path.try_exists().is_ok_and(|exists| !exists)
}
