//! The temporary file of an upload in progress.
//!
//! Invariant: an upload is invisible until it is linked under its key. The temporary name is removed on drop.

use std::{
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use rustix::{
    fs::{AtFlags, CWD, Mode, OFlags, RenameFlags},
    io::Errno,
};

/// The temporary file of an upload in progress.
#[derive(Debug)]
pub struct TempFile {
    /// None once it is complete.
    file: Option<File>,
    path: PathBuf,
}

impl TempFile {
    /// Creates an empty temporary file.
    pub fn create(path: PathBuf) -> io::Result<Self> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR)?);
        Ok(Self { file: Some(file), path })
    }

    /// Adds bytes at the end.
    pub fn write(&mut self, pieces: &[Bytes]) -> io::Result<()> {
        let file = self.file.as_mut().ok_or_else(|| io::Error::other("the upload has ended"))?;
        pieces.iter().try_for_each(|piece| file.write_all(piece))
    }

    /// Brings the bytes to the disk. rclone ignores a sync: it finishes its upload, or fails, when the file is closed.
    pub fn finish(&mut self) -> io::Result<()> {
        let Some(file) = self.file.take() else { return Ok(()) };
        file.sync_data()?;
        node_host::os::close(file)
    }

    /// Links it at `path`, or fails with `AlreadyExists`.
    pub fn link(&self, path: &Path) -> io::Result<()> {
        link_or_move(&self.path, path)
    }
}

/// Gives a file the name `to`, or fails with `AlreadyExists`. Without hard links, it loses the name `from`.
pub fn link_or_move(from: &Path, to: &Path) -> io::Result<()> {
    match rustix::fs::linkat(CWD, from, CWD, to, AtFlags::empty()) {
        // exFAT and many SMB shares have no hard links. rclone 1.60 says so with an I/O error.
        Err(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS | Errno::IO) => move_without_replacing(from, to),
        linked => Ok(linked?),
    }
}

fn move_without_replacing(from: &Path, to: &Path) -> io::Result<()> {
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some FUSE file systems lack that flag too. Only the storage uploads here, so a lock does the same.
        Err(Errno::INVAL | Errno::NOSYS) => {
            static RENAMING: Mutex<()> = Mutex::new(());
            let _only_one = RENAMING.lock().unwrap_or_else(PoisonError::into_inner);
            if to.try_exists()? { Err(io::ErrorKind::AlreadyExists.into()) } else { std::fs::rename(from, to) }
        }
        renamed => Ok(renamed?),
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // FUSE and NFS would only rename a file that is still open.
        self.file = None;
        // What cannot be removed now is removed at the next start.
        if let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(target: "node::s3_server::temp_file", path = %self.path.display(), %error, "a partial upload stays until the next start");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renaming_in_place_of_linking_never_overwrites() {
        let root = tempfile::TempDir::new().unwrap();
        let object = root.path().join("object");
        let temp_file = |name: &'static str| {
            let mut temp_file = TempFile::create(root.path().join(name)).unwrap();
            temp_file.write(&[name.into()]).unwrap();
            temp_file
        };
        move_without_replacing(&temp_file("first").path, &object).unwrap();
        let refused = move_without_replacing(&temp_file("second").path, &object).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::metadata(&object).unwrap().len(), 5);
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
