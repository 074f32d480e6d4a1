//! The files of a container's host, under the paths that they have on the host.
//!
//! Invariant: every path, with its absolute links and `..`, is resolved inside the host's root.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    io::{self, Read as _},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::{ffi::OsStringExt as _, fs::MetadataExt as _},
    },
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use ::env::{
    Files,
    files::{Directory, Mount},
};
use rustix::fs::{Mode, OFlags};

use super::{HostFiles, directory::HostDirectory, in_root};
use crate::mount_table::{self, MountEntry, MountTable};

/// Names the directory at which the host's root is mounted.
const HOST_ROOT_VARIABLE: &str = "NUTHATCH_HOST_ROOT";
/// That directory in our own image, which is recognized by having neither a shell nor an `fstab`.
const DEFAULT_HOST_ROOT: &str = "/host";
/// The size up to which the host's lists of users and groups are read.
const ACCOUNTS_BYTES_MAX: u64 = 16 << 20;
/// The inode number of the machine's own namespace of process ids, which Linux has fixed as `PROC_PID_INIT_INO`.
const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// Whether this process runs in the image that `deploy/container/build` makes.
pub fn is_in_own_image() -> bool {
    ["/bin/sh", "/etc/fstab"].iter().all(|path| fs::symlink_metadata(path).is_err())
}

/// The directory of the host's root, if this process is in a container that backs up its host.
pub fn host_root() -> Option<PathBuf> {
    let named = std::env::var_os(HOST_ROOT_VARIABLE).filter(|root| !root.is_empty());
    named.map(PathBuf::from).or_else(|| is_in_own_image().then(|| DEFAULT_HOST_ROOT.into()))
}

/// Whether this process reads a host's files, also in a volume, without seeing the memory maps of the host's processes.
pub fn hides_host_processes() -> bool {
    let shares_process_ids =
        || fs::metadata("/proc/self/ns/pid").is_ok_and(|metadata| metadata.ino() == HOST_PID_NAMESPACE);
    let may_read_maps = || fs::OpenOptions::new().read(true).open("/proc/1/maps").is_ok();
    host_root().is_some() && !(shares_process_ids() && may_read_maps())
}

/// A warning, if this process is in a container that does not see the mounts which its host makes later.
pub fn missed_mounts_warning() -> Option<String> {
    let root = host_root()?;
    let mounts = mount_table::read().ok()?;
    let volume = unpropagated_volume(&mounts, &root)?;
    Some(format!(
        "This container misses any disk or share that its host has mounted or unlocked since the container started. \
         Give its volume {} the propagation rslave, from a mount that is shared on the host.",
        volume.point.display()
    ))
}

/// A volume at or below `root` that receives no mounts. The host's own mounts inside a volume may be private by design.
fn unpropagated_volume<'a>(mounts: &'a MountTable, root: &Path) -> Option<&'a MountEntry> {
    let is_of_host = |point: &Path| point.starts_with(root) && mounts.contains_key(point);
    let is_volume = |point: &Path| is_of_host(point) && !point.ancestors().skip(1).any(is_of_host);
    mounts.values().find(|mount| !mount.receives_mounts && is_volume(&mount.point))
}

/// The host's files, if this process is in a container and no source names one of the container's own volumes.
pub fn host_files(data_dir: &Path, sources: &[PathBuf]) -> Option<Arc<dyn Files>> {
    let root = host_root()?;
    let is_mounted = |source: &&PathBuf| source.starts_with(&root) || is_on_volume(source);
    if let Some(mounted) = sources.iter().find(is_mounted) {
        if let Some(other) = sources.iter().find(|source| !is_mounted(source)) {
            tracing::warn!(
                "the source {other:?} is read in this container and not on its host, because the source {mounted:?} is \
                 a path of the container; write all sources as the host's paths"
            );
        }
        return None;
    }
    let own = HostFiles::new();
    Some(Arc::new(ContainerHostFiles {
        root,
        data_dir: data_dir.into(),
        container_files: own,
        users: OnceLock::new(),
        groups: OnceLock::new(),
    }))
}

/// Whether a path lies in a file system that was mounted into the container, apart from its temporary directories.
fn is_on_volume(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().filter(fs::Metadata::is_dir).map(|metadata| metadata.dev());
    let is_temporary = ["/tmp", "/var/tmp", "/run"].iter().any(|directory| path.starts_with(directory));
    !is_temporary && path.ancestors().find_map(device) != device(Path::new("/"))
}

struct ContainerHostFiles {
    root: PathBuf,
    /// The client's data directory, which a backup looks up in order to leave it out.
    data_dir: PathBuf,
    container_files: HostFiles,
    users: OnceLock<BTreeMap<u32, OsString>>,
    groups: OnceLock<BTreeMap<u32, OsString>>,
}

impl ContainerHostFiles {
    fn open_in_root(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let root = rustix::fs::open(&self.root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let flags = flags | OFlags::RDONLY | OFlags::CLOEXEC;
        Ok(in_root::open(root.as_fd(), path, flags)?)
    }

    /// The names in the host's `/etc/passwd` or `/etc/group`, by their ids. Without the file, a snapshot has only ids.
    fn read_account_names(&self, list_path: &str) -> BTreeMap<u32, OsString> {
        let mut text = Vec::new();
        if let Ok(file) = self.open_in_root(Path::new(list_path), OFlags::NONBLOCK) {
            let _ = fs::File::from(file).take(ACCOUNTS_BYTES_MAX).read_to_end(&mut text);
        }
        let account = |line: &[u8]| {
            let mut fields = line.split(|byte| *byte == b':');
            let name = OsString::from_vec(fields.next()?.to_vec());
            Some((str::from_utf8(fields.nth(1)?).ok()?.parse().ok()?, name))
        };
        // The first line of an id counts.
        text.rsplit(|byte| *byte == b'\n').filter_map(account).collect()
    }
}

impl Files for ContainerHostFiles {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        if path == self.data_dir {
            return self.container_files.directory(path);
        }
        let opened = self.open_in_root(path, OFlags::DIRECTORY)?;
        Ok(Arc::new(HostDirectory::without_parent((opened, false), self.container_files.descriptors.clone())))
    }

    fn mounts(&self) -> Option<Vec<Mount>> {
        Some(mount_table::media::of_machine(&self.root))
    }

    fn may_set_owner(&self) -> bool {
        self.container_files.may_set_owner()
    }

    fn mapped(&self) -> Option<BTreeSet<u64>> {
        self.container_files.mapped()
    }

    fn own_user(&self) -> Option<u32> {
        self.container_files.own_user()
    }

    fn user(&self, id: u32) -> Option<OsString> {
        self.users.get_or_init(|| self.read_account_names("/etc/passwd")).get(&id).cloned()
    }

    fn group(&self, id: u32) -> Option<OsString> {
        self.groups.get_or_init(|| self.read_account_names("/etc/group")).get(&id).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_private_volume_of_the_host_misses_mounts() {
        for (point, tags, is_private) in [
            ("/host", "", true),
            ("/host/volume1", "", true),
            ("/host/volume1", " master:1", false),
            ("/host", " shared:1", false),
            ("/hostel", "", false),
        ] {
            let text = format!(
                "30 1 0:31 / / ro - overlay overlay ro\n\
                 31 30 8:3 / {point} ro{tags} - ext4 /dev/sda3 rw\n\
                 32 31 0:32 / {point}/inner rw - tmpfs none rw\n"
            );
            let mounts = mount_table::parse(text.as_bytes()).unwrap();
            let found = unpropagated_volume(&mounts, Path::new("/host")).map(|mount| mount.point.as_path());
            assert_eq!(found, is_private.then_some(Path::new(point)), "{point}{tags}");
        }
    }
}
