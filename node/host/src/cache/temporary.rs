//! Unnamed temporary files, and positioned reads and writes on every system.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use ::env::cache::TemporaryFile;

use crate::os;

/// The `statfs` type of tmpfs.
#[cfg(target_os = "linux")]
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

/// A file that several threads use at positions of their own.
#[derive(Debug)]
pub struct SharedFile(Mutex<File>);

impl SharedFile {
    pub fn new(file: File) -> Self {
        Self(Mutex::new(file))
    }

    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.lock_and_seek(offset)?.read_exact(buffer)
    }

    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.lock_and_seek(offset)?.write_all(bytes)
    }

    pub fn truncate(&self) -> io::Result<()> {
        self.lock_and_seek(0)?.set_len(0)
    }

    fn lock_and_seek(&self, offset: u64) -> io::Result<MutexGuard<'_, File>> {
        let mut file = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        file.seek(SeekFrom::Start(offset))?;
        Ok(file)
    }
}

pub struct UnnamedFile {
    file: SharedFile,
    directory: PathBuf,
}

impl UnnamedFile {
    /// Creates a file in the cache directory, or else in the system's directory for large temporary files.
    pub fn create(cache_directory: Option<&Path>) -> io::Result<Self> {
        // /tmp is often in memory.
        let var_tmp = (cfg!(unix) && std::env::var_os("TMPDIR").is_none()).then(|| PathBuf::from("/var/tmp"));
        let mut preferred_directories = cache_directory.map(PathBuf::from).into_iter().chain(var_tmp);
        match preferred_directories.find_map(|directory| Self::create_in(directory).ok()) {
            Some(file) => Ok(file),
            None => Self::create_in(std::env::temp_dir()),
        }
    }

    fn create_in(directory: PathBuf) -> io::Result<Self> {
        Ok(Self { file: SharedFile::new(tempfile::tempfile_in(&directory)?), directory })
    }
}

impl TemporaryFile for UnnamedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, buffer)
    }

    fn free_space(&self) -> io::Result<u64> {
        let free = os::space(&self.directory)?.free;
        #[cfg(target_os = "linux")]
        if rustix::fs::statfs(&self.directory)?.f_type == TMPFS_MAGIC {
            // The size of a tmpfs says nothing about the memory that this process may use.
            let len = self.file.lock_and_seek(0)?.metadata()?.len();
            return Ok(free.min((crate::memory::available_bytes() / 4).saturating_sub(len)));
        }
        Ok(free)
    }
}
