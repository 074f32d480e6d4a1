//! The node's data directory.
//!
//! Invariant: small files are replaced atomically, by syncing a temporary file and renaming it. A crash leaves either
//! the old content or the new.

use std::{
    fs::File,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Mutex,
};

use ::env::{
    Disk,
    client_files::RESERVE,
    disk::{CopyFingerprint, DiskLockGuard, DiskSpace},
};
use protocol::path::{StoredPath, StoredPathBuf, from_host};
use redb::{StorageBackend, backends::FileBackend};
use zeroize::Zeroizing;

use super::{
    os::{self, lock_file, private_dir, sync_dir},
    secrets::{self, KeyFileCipher},
};

/// The suffix of temporary files.
const TEMP_SUFFIX: &str = ".new";
const RESERVE_BYTES: u64 = 1 << 20;
const RESERVE_STEP_BYTES: u64 = 64 << 10;

/// A directory that holds a node's own data.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    stored_path: StoredPathBuf,
    // Replacements of one file must not share their temporary name; they are rare
    // enough to go one at a time.
    replacing: Mutex<()>,
    secrets: KeyFileCipher,
}

impl DataDir {
    /// Opens the directory; makes it, for its owner only, if it does not exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        private_dir(path)?;
        Ok(Self {
            path: path.to_path_buf(),
            stored_path: from_host(path),
            replacing: Mutex::new(()),
            secrets: KeyFileCipher::of(path),
        })
    }

    /// Re-encrypts the key files with a new passphrase, or decrypts them, and returns their number. The caller must
    /// have exclusive access.
    pub fn change_passphrase(&self, passphrase: Option<&str>) -> io::Result<usize> {
        let key = passphrase.map(|passphrase| self.secrets.add_passphrase(passphrase)).transpose()?;
        let mut contents = Vec::new();
        for name in self.secrets.key_file_names()? {
            // A planted link must not make root read another user's file.
            if !os::is_own_file(&self.path.join(&name))? {
                return Err(io::Error::other(format!(
                    "{name} must be a regular file with one link, and belong to the directory's owner"
                )));
            }
            let content = Zeroizing::new(self.read(&name)?);
            contents.push((name, content));
        }
        // Nothing has changed yet. Each file decrypts independently, so an interruption from here on loses no key.
        for (name, content) in &contents {
            match &key {
                Some(key) => self.replace_using_reserve(name, &secrets::encrypt(key, name, content))?,
                None => self.replace_using_reserve(name, content)?,
            }
        }
        Ok(contents.len())
    }

    /// Writes a key file as it is, so that one which is encrypted stays so.
    pub fn replace_verbatim(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.replace_using_reserve(name, bytes)
    }

    /// Reserves space so that small files can be replaced on a full disk, which the machine must still report.
    pub fn keep_reserve(&self) -> io::Result<()> {
        fill_reserve(&self.open_reserve(true)?)
    }

    fn open_reserve(&self, create: bool) -> io::Result<File> {
        // A planted link must not make root truncate another file.
        os::open_plain_file(&self.path.join(RESERVE), create)?
            .ok_or_else(|| io::Error::other("it is not a regular file with a single link"))
    }

    /// Replaces a file atomically. On a full disk, it gives up the reserve step by step until the write succeeds.
    fn replace_using_reserve(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let _replacing = self.replacing.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let mut result = self.replace_atomically(name, bytes);
        let Ok(reserve) = self.open_reserve(false) else { return result };
        let is_full = |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        // Release small steps, because the process that filled the disk may take any freed space.
        while result.as_ref().is_err_and(is_full)
            && let len @ 1.. = reserve.metadata()?.len()
        {
            reserve.set_len(len.saturating_sub(RESERVE_STEP_BYTES))?;
            result = self.replace_atomically(name, bytes);
        }
        // Refill the reserve as far as space allows.
        let _ = fill_reserve(&reserve);
        result
    }

    fn replace_atomically(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let target = join_plain_name(&self.path, name)?;
        let temp_path = join_plain_name(&self.path, &format!("{name}{TEMP_SUFFIX}"))?;
        // A temporary file that a crash left behind may have wider permissions or be a link.
        remove_if_exists(&temp_path)?;
        if let Err(error) = os::replace(&target, &temp_path, bytes) {
            // The error that matters is the first one.
            let _ = remove_if_exists(&temp_path);
            return Err(error);
        }
        sync_dir(&self.path)
    }
}

impl Disk for DataDir {
    fn file(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        let file = os::open_or_create(&join_plain_name(&self.path, name)?)?;
        os::try_lock(&file)?;
        sync_dir(&self.path)?;
        let backend = FileBackend::new(file).map_err(io::Error::other)?;
        Ok(Box::new(LockedFile(backend)))
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        join_plain_name(&self.path, name)?.try_exists()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut file = os::open_for_reading(&join_plain_name(&self.path, name)?)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other(format!("{name} is not a regular file")));
        }
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut file, &mut bytes)?;
        self.secrets.decrypt_if_needed(name, bytes)
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.replace_using_reserve(name, &self.secrets.encrypt_if_needed(name, bytes)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        remove_if_exists(&join_plain_name(&self.path, name)?)?;
        sync_dir(&self.path)
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn DiskLockGuard>> {
        let path = join_plain_name(&self.path, name)?;
        if !cfg!(windows) {
            return Ok(Box::new(lock_file(&path)?));
        }
        // A file may be replaced under its own lock, and Windows cannot always replace a file that is open.
        let lock = lock_file(&path.with_added_extension("lock"))?;
        // Shares and `restore --delete` recognise a data directory by the plain names, so these exist as on Unix.
        if !path.exists() {
            os::open_or_create(&path)?;
        }
        Ok(Box::new(lock))
    }

    #[cfg(target_os = "linux")]
    fn marker(&self, name: &str) -> io::Result<CopyFingerprint> {
        crate::disk_marker::of(&join_plain_name(&self.path, name)?)
    }

    /// Only orchestrators ask for it, and they run on Linux.
    #[cfg(not(target_os = "linux"))]
    fn marker(&self, _: &str) -> io::Result<CopyFingerprint> {
        Err(ErrorKind::Unsupported.into())
    }

    fn space(&self) -> io::Result<DiskSpace> {
        os::space(&self.path)
    }

    fn location(&self) -> String {
        self.path.display().to_string()
    }

    fn path(&self) -> Option<&StoredPath> {
        Some(&self.stored_path)
    }
}

/// Reads a JSON file that the caller can do without. If it is damaged or unreadable, warns of the `consequence`.
pub fn read_json_or_warn<T: serde::de::DeserializeOwned>(disk: &dyn Disk, name: &str, consequence: &str) -> Option<T> {
    let fault = match disk.read(name).map(|bytes| serde_json::from_slice(&bytes)) {
        Ok(Ok(value)) => return Some(value),
        Ok(Err(_)) => "damaged".into(),
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => format!("unreadable ({error})"),
    };
    tracing::warn!("the file {name} in {} is {fault}: {consequence}", disk.location());
    None
}

fn fill_reserve(reserve: &File) -> io::Result<()> {
    const BLOCK_BYTES: u64 = 4096;
    for offset in (reserve.metadata()?.len()..RESERVE_BYTES).step_by(BLOCK_BYTES as usize) {
        // On macOS, each `fallocate` would add the file's whole length to its allocation.
        #[cfg(target_os = "macos")]
        std::os::unix::fs::FileExt::write_all_at(reserve, &[0; BLOCK_BYTES as usize], offset)?;
        #[cfg(target_os = "linux")]
        rustix::fs::fallocate(reserve, rustix::fs::FallocateFlags::empty(), offset, BLOCK_BYTES)?;
        // Windows allocates the whole length of a file that is not marked as sparse.
        #[cfg(windows)]
        reserve.set_len(offset + BLOCK_BYTES)?;
    }
    Ok(())
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match os::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// `directory/name`, if `name` is one plain path component.
fn join_plain_name(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let forbidden: &[char] = if cfg!(windows) { &['/', '\0', '\\', ':'] } else { &['/', '\0'] };
    let is_plain = !name.is_empty() && name != "." && name != ".." && !name.contains(forbidden);
    if is_plain {
        Ok(directory.join(name))
    } else {
        Err(io::Error::new(ErrorKind::InvalidInput, format!("{name:?} is not a plain file name")))
    }
}

/// A database file that this opening has locked as a whole.
///
/// redb's own locks are left out on purpose (their default says that there are
/// none): on some kernels it gives the whole file's lock back after a probe, and
/// the whole file is ours until it is closed.
#[derive(Debug)]
struct LockedFile(FileBackend);

impl StorageBackend for LockedFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }
    fn close(&self) -> io::Result<()> {
        self.0.close()
    }
}
