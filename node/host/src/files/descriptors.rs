//! A limit on the number of open directories, which keeps the process within its file descriptor limit.
//!
//! Invariant: directories that are in use stay open. Of the others, the oldest are closed, and are reopened when they
//! are needed.

use std::{
    collections::VecDeque,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use rustix::process::Resource;

use super::{attributes::InodeFd, directory::OpenedDirectory};

/// The most open directories: as many as the waves of a restore can touch.
const OPEN_DIRECTORIES_MAX: u64 = 8192;
/// Directories may use the process's descriptor limit divided by this.
const DESCRIPTOR_LIMIT_DIVISOR: u64 = 2;

/// The directories that are open.
#[derive(Debug)]
pub struct OpenDirectories {
    count_max: usize,
    count: AtomicUsize,
    /// In the order in which they were opened, with some that are gone by now.
    oldest_first: Mutex<VecDeque<Weak<OpenedDirectory>>>,
}

/// A directory's descriptor, which counts towards the limit until it is dropped.
#[derive(Debug)]
pub struct DirectoryFd {
    fd: OwnedFd,
    /// Whether it was opened with `O_PATH`, because the directory is not readable.
    pub is_path_only: bool,
    open_directories: Arc<OpenDirectories>,
}

impl DirectoryFd {
    pub fn new(fd: OwnedFd, is_path_only: bool, open_directories: Arc<OpenDirectories>) -> Arc<Self> {
        open_directories.count.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self { fd, is_path_only, open_directories })
    }

    pub fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// Gives access to its attributes.
    pub fn inode(&self) -> InodeFd<'_> {
        let needs_proc = self.is_path_only && cfg!(target_os = "linux");
        if needs_proc { InodeFd::PathOnly(self.fd()) } else { InodeFd::Open(self.fd()) }
    }
}

impl Drop for DirectoryFd {
    fn drop(&mut self) {
        self.open_directories.count.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OpenDirectories {
    /// Derives the limit from `RLIMIT_NOFILE`.
    pub fn of_this_process() -> Self {
        let limit = rustix::process::getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Self::new((limit / DESCRIPTOR_LIMIT_DIVISOR).min(OPEN_DIRECTORIES_MAX) as usize)
    }

    fn new(count_max: usize) -> Self {
        Self { count_max, count: AtomicUsize::new(0), oldest_first: Mutex::default() }
    }

    /// Registers an open directory. Above the limit, closes the oldest ones not recently used (second chance).
    pub fn register(&self, directory: &Arc<OpenedDirectory>) {
        let mut open = lock(&self.oldest_first);
        open.push_back(Arc::downgrade(directory));
        if open.len() > 2 * self.count_max {
            open.retain(|directory| directory.strong_count() > 0);
        }
        // A second pass is needed if all were recently used.
        for _ in 0..2 * open.len() {
            if self.count.load(Ordering::Relaxed) <= self.count_max {
                return;
            }
            let Some(oldest) = open.pop_front() else { return };
            let stays_open = oldest.upgrade().is_some_and(|directory| !directory.try_close());
            if stays_open {
                open.push_back(oldest);
            }
        }
    }
}

/// Ignores poisoning, which is safe because every update is a single step.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use ::env::files::{Directory, Name};

    use super::{
        super::{directory::HostDirectory, open_path},
        *,
    };

    fn start(most: usize) -> (tempfile::TempDir, Arc<OpenDirectories>, HostDirectory) {
        let ground = tempfile::tempdir().unwrap();
        let all = Arc::new(OpenDirectories::new(most));
        let start = HostDirectory::without_parent(open_path::open_in_stretches(ground.path()).unwrap(), all.clone());
        (ground, all, start)
    }

    #[test]
    fn all_directories_can_be_used_and_few_are_open() {
        let (_ground, all, start) = start(5);
        let name = Name::new("deeper").unwrap();
        let mut held: Vec<Arc<dyn Directory>> = vec![Arc::new(start)];
        for _ in 0..300 {
            held.push(held.last().unwrap().create_dir(name).unwrap());
            assert!(all.count.load(Ordering::Relaxed) <= 6, "with the one that is in use");
        }
        for directory in held.iter().rev().chain(&held) {
            drop(directory.create_file(Name::new("file").unwrap()).unwrap());
            directory.remove(Name::new("file").unwrap()).unwrap();
            assert!(all.count.load(Ordering::Relaxed) <= 6);
        }
        assert_eq!(held[299].stat(name).unwrap(), held[300].metadata().unwrap());
        drop(held);
        assert_eq!(all.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_directory_that_was_closed_is_the_same_or_an_error() {
        let (ground, _, start) = start(2);
        let sub = ground.path().join("sub");
        let away = ground.path().join("away");
        let held = start.create_dir(Name::new("sub").unwrap()).unwrap();
        let file = Name::new("file").unwrap();
        for number in 0..9 {
            start.create_dir(Name::new(&format!("other{number}")).unwrap()).unwrap();
        }
        let others: Vec<_> =
            (0..9).map(|number| start.directory(Name::new(&format!("other{number}")).unwrap()).unwrap()).collect();
        fs::rename(&sub, &away).unwrap();
        assert!(held.stat(file).unwrap_err().to_string().contains("moved"), "nothing has its name");
        symlink("away", &sub).unwrap();
        assert!(held.create_file(file).err().unwrap().to_string().contains("moved"), "a link has its name");
        fs::remove_file(&sub).unwrap();
        fs::create_dir(&sub).unwrap();
        assert!(held.create_file(file).err().unwrap().to_string().contains("moved"), "another has its name");
        fs::remove_dir(&sub).unwrap();
        fs::rename(&away, &sub).unwrap();
        assert!(held.create_file(file).is_ok(), "it is back");
        assert!(others.iter().all(|other| other.names().unwrap().is_empty()));
    }
}
