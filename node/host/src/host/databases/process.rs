//! Finds database servers among the processes. A server works in its data directory, even in a container.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::{
            ffi::OsStrExt as _,
            fs::{FileTypeExt as _, MetadataExt as _},
        },
    },
    path::{Path, PathBuf},
};

use ::env::{files::Metadata, fs_snapshot::PROC_SELF_FD};
use rustix::fs::{Mode, OFlags};

use super::postgresql::{TABLESPACES, WAL};
use crate::{
    files::{container, in_root},
    fs_snapshot::linux::read_kernel_file,
    mount_table::{MOUNTINFO, MountEntry},
};

/// The flags of a listening socket in `/proc/net/unix`.
const LISTENING: &str = "00010000";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    Postgresql,
    /// MariaDB or MySQL.
    Mariadb,
}

/// The main process of a server.
pub struct ServerProcess {
    pub engine: Engine,
    pub pid: i32,
    pub uid: u32,
    pub gid: u32,
    /// The data directory, as the process names it.
    pub directory: PathBuf,
}

impl ServerProcess {
    /// The servers that this process may examine.
    pub fn all() -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::with_pid(entry.file_name().to_str()?.parse().ok()?)).collect()
    }

    fn with_pid(pid: i32) -> Option<Self> {
        let engine = engine_of(pid)?;
        let status = read_kernel_file(format!("/proc/{pid}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        // The first of the ids is the real one, which a setuid program does not change.
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        if engine_of(field("PPid:")?.parse().ok()?) == Some(engine) {
            return None;
        }
        let directory = fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
        Some(Self { engine, pid, uid: field("Uid:")?.parse().ok()?, gid: field("Gid:")?.parse().ok()?, directory })
    }

    /// The path of an entry of the process's directory in `/proc`.
    pub fn proc_path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.pid).into()
    }

    /// Opens a path as the process would resolve it, without access to the contents.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root = rustix::fs::open(self.proc_path("root"), flags, Mode::empty())?;
        // The kernel names the working directory of a process in a chroot from the outside.
        let chroot = fs::read_link(self.proc_path("root"))?;
        let directory = self.directory.strip_prefix(chroot).unwrap_or(&self.directory);
        Ok(in_root::open(root.as_fd(), &Path::new("/").join(directory).join(path), flags)?.into())
    }

    /// The path without symbolic links, in the process's mount namespace, of something in the data directory.
    pub fn resolve(&self, role: &Path) -> io::Result<PathBuf> {
        // The data directory may be on an excluded mount that hangs, so it is not opened.
        if role.as_os_str().is_empty() { Ok(self.directory.clone()) } else { fs::read_link(path_of(&self.open(role)?)) }
    }

    /// Whether a directory is the one that has this role for the server, and belongs to the server's user.
    pub fn owns(&self, role: &Path, found: &Metadata) -> bool {
        let actual = self.open(role).and_then(|directory| directory.metadata());
        found.uid == self.uid && actual.is_ok_and(|actual| (actual.dev(), actual.ino()) == (found.device, found.inode))
    }

    /// The paths at which our own mounts may show one of the server's directories.
    pub fn possible_paths(&self, role: &Path) -> BTreeSet<PathBuf> {
        let Ok(path) = self.resolve(role) else { return BTreeSet::new() };
        let mut paths = translate(&path, &read_mounts(&self.proc_path("mountinfo")), &read_mounts(MOUNTINFO.as_ref()));
        if let Some(host_root) = container::host_root() {
            let on_host = |path: &PathBuf| Some(Path::new("/").join(path.strip_prefix(&host_root).ok()?));
            paths.extend(paths.iter().filter_map(on_host).collect::<Vec<_>>());
        }
        paths.insert(path);
        paths
    }

    /// The entries of the data directory that may lead elsewhere: PostgreSQL's WAL and tablespaces.
    pub fn linked_directories(&self) -> Vec<PathBuf> {
        if self.engine != Engine::Postgresql {
            return Vec::new();
        }
        let listing = self.open(TABLESPACES.as_ref()).and_then(|directory| fs::read_dir(path_of(&directory)));
        let names = listing.into_iter().flatten().flatten().map(|entry| entry.file_name());
        let numbers = names.filter(|name| name.as_bytes().iter().all(u8::is_ascii_digit));
        [WAL.into()].into_iter().chain(numbers.map(|number| Path::new(TABLESPACES).join(number))).collect()
    }

    /// The descriptors of the process, each with what it leads to.
    fn open_files(&self) -> impl Iterator<Item = (PathBuf, PathBuf)> {
        let descriptors = fs::read_dir(self.proc_path("fd")).into_iter().flatten().flatten();
        descriptors.filter_map(|descriptor| Some((descriptor.path(), fs::read_link(descriptor.path()).ok()?)))
    }

    /// Whether the server keeps tables or its redo log on another device than this one.
    pub fn uses_other_device(&self, device: u64) -> bool {
        let is_innodb = |target: &Path| {
            let name = target.file_name().unwrap_or_default().to_string_lossy();
            name.ends_with(".ibd")
                || ["ibdata", "ib_logfile", "#ib_redo", "undo"].iter().any(|start| name.starts_with(start))
        };
        let innodb_files = self.open_files().filter(|(_, target)| is_innodb(target)).map(|(descriptor, _)| descriptor);
        let mut paths = innodb_files.chain([self.proc_path("cwd/base")]);
        paths.any(|path| fs::metadata(path).is_ok_and(|metadata| metadata.dev() != device))
    }

    /// Opens the Unix socket on which the server listens, without connecting. It returns the process's name for it too.
    pub fn open_socket(&self) -> io::Result<(PathBuf, File)> {
        let path = self.socket().ok_or_else(no_socket_error)?;
        let file = self.open(&path)?;
        let metadata = file.metadata()?;
        // The user may have replaced the socket by a link to that of another service.
        if metadata.file_type().is_socket() && metadata.uid() == self.uid {
            Ok((path, file))
        } else {
            Err(no_socket_error())
        }
    }

    fn socket(&self) -> Option<PathBuf> {
        let open_files: BTreeSet<PathBuf> = self.open_files().map(|(_, target)| target).collect();
        let table = read_kernel_file(self.proc_path("net/unix")).ok()?;
        String::from_utf8_lossy(&table).lines().find_map(|line| {
            let (flags, inode, path) = parse_socket(line)?;
            // MySQL has a second socket for another protocol.
            let is_usable = flags == LISTENING && !path.starts_with('@') && !path.ends_with("mysqlx.sock");
            (is_usable && open_files.contains(Path::new(&format!("socket:[{inode}]"))))
                .then(|| self.directory.join(path))
        })
    }

    /// A variable of the server's environment. The images of containers take their accounts from there.
    pub fn variable(&self, name: &str) -> Option<String> {
        let environment = read_kernel_file(self.proc_path("environ")).ok()?;
        let mut variables = environment.split(|byte| *byte == 0).filter_map(|variable| str::from_utf8(variable).ok());
        variables.find_map(|variable| variable.strip_prefix(name)?.strip_prefix('=')).map(Into::into)
    }
}

pub fn no_socket_error() -> io::Error {
    io::Error::new(io::ErrorKind::AddrNotAvailable, "it has no Unix socket")
}

/// A path that leads to an open file.
pub fn path_of(file: &File) -> PathBuf {
    Path::new(PROC_SELF_FD).join(file.as_raw_fd().to_string())
}

fn engine_of(pid: i32) -> Option<Engine> {
    match OsStr::from_bytes(read_kernel_file(format!("/proc/{pid}/comm")).ok()?.trim_ascii_end()).to_str()? {
        "postgres" | "postmaster" => Some(Engine::Postgresql),
        "mariadbd" | "mysqld" => Some(Engine::Mariadb),
        _ => None,
    }
}

fn read_mounts(table: &Path) -> Vec<MountEntry> {
    read_kernel_file(table).unwrap_or_default().split(|byte| *byte == b'\n').filter_map(MountEntry::parse).collect()
}

/// The paths at which `own_mounts` show what a process with `other_mounts` has at `path`.
fn translate(path: &Path, other_mounts: &[MountEntry], own_mounts: &[MountEntry]) -> BTreeSet<PathBuf> {
    let containing = other_mounts.iter().filter_map(|mount| Some((mount, path.strip_prefix(&mount.point).ok()?)));
    let Some((mount, below)) = containing.max_by_key(|(mount, _)| mount.point.as_os_str().len()) else {
        return BTreeSet::new();
    };
    let in_file_system = mount.root.join(below);
    let same_device = own_mounts.iter().filter(|own| own.device == mount.device);
    same_device
        .filter_map(|own| Some(own.point.iter().chain(in_file_system.strip_prefix(&own.root).ok()?).collect()))
        .collect()
}

/// The flags, the inode and the path in a line of `/proc/net/unix`. The path may have blanks.
fn parse_socket(line: &str) -> Option<(&str, &str, &str)> {
    let mut fields = [""; 7];
    let mut rest = line;
    for field in &mut fields {
        (*field, rest) = rest.trim_start().split_once(' ')?;
    }
    Some((fields[3], fields[6], rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_of_a_container_is_found_under_each_mount_of_its_disk() {
        let mounts = |lines: &[&str]| -> Vec<MountEntry> {
            let parse = |line| MountEntry::parse(format!("2 1 {line} rw - ext4 /dev/sda rw").as_bytes()).unwrap();
            lines.iter().map(parse).collect()
        };
        let container = mounts(&["0:50 / /", "8:1 /docker/volumes/db /var/lib/postgresql"]);
        let host = mounts(&["8:0 / /", "8:1 / /srv", "8:1 /docker/volumes/db/data /mnt", "8:1 /home /home"]);
        let paths = translate(Path::new("/var/lib/postgresql/data"), &container, &host);
        assert_eq!(paths, ["/mnt", "/srv/docker/volumes/db/data"].map(PathBuf::from).into());
    }

    #[test]
    fn socket_may_have_a_padded_inode_and_blanks_in_its_path() {
        let line = "0000000000000000: 00000002 00000000 00010000 0001 01   812 /run/my db/socket";
        assert_eq!(parse_socket(line), Some((LISTENING, "812", "/run/my db/socket")));
        assert_eq!(parse_socket("0000000000000000: 00000003 00000000 00000000 0001 03 20812"), None);
    }
}
