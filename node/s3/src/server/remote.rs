//! Tests the remote, and saves round trips, where the storage's directory is a mount of sshfs or rclone.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

use ::env::Clock as _;
use node_host::{SystemClock, private_dir};

use super::temp_file::TempFile;
use crate::client::built_in::{LARGE_UPLOAD_BYTES, TRASH_NAME_BYTES_MAX};

/// The directories that are read at once ahead of a listing. It is more than the threads of sshfs.
pub const READ_AHEAD_DIRECTORIES: usize = 32;
/// A directory with at most this many entries is only a step to the objects, so it is read ahead in depth.
const FEW_ENTRIES: usize = 4;
const READ_AHEAD_DEPTH_MAX: usize = 2;
/// The directories for temporary files. The kernel locks one for five round trips of each upload.
const TEMP_DIRECTORIES: usize = 4;
/// The start of their names.
pub const TEMP_DIRECTORY_PREFIX: &str = "part-";
/// The time for which an answer of the remote is reused.
const REUSE_PERIOD: Duration = Duration::from_secs(5);

/// An answer that is reused for a few seconds on a remote, and never on a local disk.
#[derive(Debug)]
pub struct RecentAnswer<T> {
    clock: Option<SystemClock>,
    last: Mutex<Option<(Duration, T)>>,
}

impl<T: Clone> RecentAnswer<T> {
    /// No answer yet.
    pub fn new(is_remote: bool) -> Self {
        Self { clock: is_remote.then(SystemClock::new), last: Mutex::new(None) }
    }

    /// Returns the last answer if it is recent and reusable, and otherwise asks.
    pub fn reuse_or_ask(&self, is_reusable: impl FnOnce(&T) -> bool, ask: impl FnOnce() -> T) -> T {
        let Some(clock) = &self.clock else { return ask() };
        let lock = || self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock.monotonic();
        let last = lock().clone();
        if let Some((_, answer)) =
            last.filter(|(at, answer)| now.saturating_sub(*at) < REUSE_PERIOD && is_reusable(answer))
        {
            return answer;
        }
        let answer = ask();
        *lock() = Some((now, answer.clone()));
        answer
    }
}

/// Stores and removes a file with the size of a pack and the longest name of the trash, in the way of an upload. A
/// server before the remote may limit either. It blocks.
pub fn test_large_upload(directory: &Path) -> io::Result<()> {
    let time = SystemClock::new().now().0;
    let stored = directory.join(format!("{:-<TRASH_NAME_BYTES_MAX$}={time}", "upload-test"));
    let mut temp_file = TempFile::create(directory.join(format!("upload-test-{time}")))?;
    temp_file.write(&[vec![0; LARGE_UPLOAD_BYTES].into()])?;
    temp_file.finish()?;
    temp_file.link(&stored)?;
    fs::remove_file(stored)
}

/// Creates the directories for temporary files below `drafts`, so that uploads do not wait for each other.
pub fn temp_directories(temp_root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut directories = Vec::new();
    for number in 0..TEMP_DIRECTORIES {
        let directory = temp_root.join(format!("{TEMP_DIRECTORY_PREFIX}{number}"));
        if !directory.is_dir() {
            private_dir(&directory)?;
        }
        directories.push(directory);
    }
    Ok(directories)
}

/// Reads these directories concurrently into the mount's cache. The listing that follows reports any error.
pub fn read_ahead(directories: &[PathBuf]) {
    thread::scope(|scope| {
        for directory in directories {
            let _ =
                thread::Builder::new().spawn_scoped(scope, move || prefetch_directory(directory, READ_AHEAD_DEPTH_MAX));
        }
    });
}

/// Reads the start of a directory, which makes the mount fetch all of it. If it has at most `FEW_ENTRIES`, its
/// subdirectories follow, down to `depth` levels.
fn prefetch_directory(directory: &Path, depth: usize) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    let first: Vec<_> = entries.take(FEW_ENTRIES + 1).flatten().collect();
    if depth == 0 || first.len() > FEW_ENTRIES {
        return;
    }
    for entry in first.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        prefetch_directory(&entry.path(), depth - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_disks_and_unusable_answers_are_always_asked_again() {
        for (is_remote, is_reusable) in [(false, true), (true, false)] {
            let recent = RecentAnswer::new(is_remote);
            assert_eq!([1, 2].map(|answer| recent.reuse_or_ask(|_| is_reusable, || answer)), [1, 2]);
        }
    }
}
