//! Locations, users and file system queries on Linux and macOS.

mod private;

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    process::Command,
};

use ::env::disk::DiskSpace;
use rustix::{
    fs::{Access, Mode, OFlags},
    process::{getegid, geteuid},
};

pub use self::private::*;

/// Whether this process runs as root.
pub fn is_elevated() -> bool {
    geteuid().is_root()
}

/// Closes a file. Unlike dropping it, this reports the failed upload of a network file system.
pub fn close(file: File) -> io::Result<()> {
    Ok(nix::unistd::close(file)?)
}

/// The effective user and group of this process.
pub fn user_ids() -> (u32, u32) {
    (geteuid().as_raw(), getegid().as_raw())
}

/// The data directory of the machine's client.
pub fn system_data_dir() -> PathBuf {
    "/var/lib/nuthatch".into()
}

/// The data directory of a client that an ordinary user runs.
pub fn user_data_dir() -> Option<PathBuf> {
    xdg_dir("XDG_DATA_HOME", ".local/share")
}

/// The operator's directory.
pub fn user_config_dir() -> Option<PathBuf> {
    xdg_dir("XDG_CONFIG_HOME", ".config")
}

fn xdg_dir(variable: &str, default: &str) -> Option<PathBuf> {
    let base = std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(base.or_else(|| Some(home_dir()?.join(default)))?.join("nuthatch"))
}

/// The user's home directory.
pub fn home_dir() -> Option<PathBuf> {
    std::env::var_os("HOME").map(PathBuf::from)
}

/// The directory that `~` means in the shell that has started this program. After `sudo nuthatch`, it is not `HOME`.
pub fn shell_home_dir() -> Option<PathBuf> {
    let of_sudo_user = || {
        // A shell that `sudo -i` has started passes these variables on too, and there `~` is root's home.
        let command = std::env::var("SUDO_COMMAND").ok()?;
        let own_program = PathBuf::from(std::env::args_os().next()?);
        if Path::new(command.split(' ').next()?).file_name() != own_program.file_name() {
            return None;
        }
        Some(nix::unistd::User::from_name(&std::env::var("SUDO_USER").ok()?).ok()??.dir)
    };
    of_sudo_user().or_else(home_dir)
}

/// Fails unless this user may create entries in a directory.
pub fn check_may_create_in(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(directory, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Opens a file without blocking if it is a FIFO or a device.
pub fn open_for_reading(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// The free and total space of a path's file system.
pub fn space(path: &Path) -> io::Result<DiskSpace> {
    let statistics = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(statistics.f_frsize);
    Ok(DiskSpace { free: bytes(statistics.f_bavail), total: bytes(statistics.f_blocks) })
}

/// The device number of a path's file system.
pub fn device(path: &Path) -> io::Result<u64> {
    Ok(path.metadata()?.dev())
}

/// The device of standard input, if that is a regular file.
pub fn stdin_device() -> Option<u64> {
    let metadata = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?).metadata().ok()?;
    metadata.is_file().then(|| metadata.dev())
}

/// The absolute path without links.
pub fn canonical(path: &Path) -> io::Result<PathBuf> {
    path.canonicalize()
}

/// A command that runs a line of the system's shell.
pub fn shell(line: &OsStr) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(line);
    command
}
