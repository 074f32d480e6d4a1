//! Finds a built-in storage that is being served from a volume of this machine.
//!
//! A client knows only the address of its storage, and other clients' uploads count as much as its own. But every
//! storage server locks the file `lock` in its directory, and the kernel lists each lock with its device and process.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{major, minor};

use super::read_kernel_file;

/// The directory of a running storage on the device with this `MAJOR:MINOR`.
pub fn find_on_device(device: &str) -> Option<PathBuf> {
    let locks = read_kernel_file("/proc/locks").ok()?;
    let locks = String::from_utf8_lossy(&locks);
    let processes: BTreeSet<u32> = locks.lines().filter_map(|line| lock_holder_pid(line, device)).collect();
    processes.into_iter().find_map(|process| directory_served_by(process, device))
}

/// Whether a file is on the device with this `MAJOR:MINOR`.
pub fn is_on_device(path: &Path, device: &str) -> bool {
    path.metadata().is_ok_and(|metadata| format!("{}:{}", major(metadata.dev()), minor(metadata.dev())) == device)
}

/// The process of a lock on the device. A line is `1: FLOCK ADVISORY WRITE PROCESS MAJOR:MINOR:INODE 0 EOF`, with
/// hexadecimal device numbers.
fn lock_holder_pid(line: &str, device: &str) -> Option<u32> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, "FLOCK", _, "WRITE", process, file, ..] = fields.as_slice() else { return None };
    let mut numbers = file.split(':').map(|number| u32::from_str_radix(number, 16).ok());
    let locked_device = format!("{}:{}", numbers.next()??, numbers.next()??);
    if locked_device == device { process.parse().ok() } else { None }
}

/// The storage directory on `device` whose file `lock` the process has open, if there is one.
fn directory_served_by(process: u32, device: &str) -> Option<PathBuf> {
    let process = PathBuf::from(format!("/proc/{process}"));
    fs::read_dir(process.join("fd")).ok()?.flatten().find_map(|descriptor| {
        let file = fs::read_link(descriptor.path()).ok().filter(|file| file.ends_with("lock"))?;
        let directory = file.parent()?;
        // The server may run in a container.
        let reachable = process.join("root").join(directory.strip_prefix("/").ok()?);
        let is_storage = is_on_device(&reachable.join("buckets"), device) && reachable.join("drafts").is_dir();
        is_storage.then(|| directory.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_numbers_of_locks_are_hexadecimal() {
        let line = "3: FLOCK  ADVISORY  WRITE 812 fd:10:131 0 EOF";
        assert_eq!(lock_holder_pid(line, "253:16"), Some(812));
        assert_eq!(lock_holder_pid(line, "253:10"), None);
        assert_eq!(lock_holder_pid("3: -> FLOCK  ADVISORY  WRITE 813 fd:10:131 0 EOF", "253:16"), None);
    }
}
