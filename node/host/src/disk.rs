//! The node's data directory.
//!
//! Invariant: small files are replaced atomically, by syncing a temporary file and renaming it. A crash leaves either
//! the old content or the new.

use std::{
    fs::File,
    io::{self, ErrorKind, Write as _},
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::Mutex,
};

use ::env::{
    Disk,
    disk::{DiskSpace, Guard, Mark},
};
use redb::{StorageBackend, backends::FileBackend};
use rustix::{
    fs::{AtFlags, CWD, FallocateFlags, FlockOperation, Gid, Mode, OFlags, StatxFlags, Uid},
    io::Errno,
};
use zeroize::Zeroizing;

use super::{
    directory::{component, give_to_owner, lock_file, private_dir, sync_dir},
    secrets::{self, Secrets},
};

/// QEMU's VM generation id: a GUID that the host changes whenever the machine is rolled back ("Virtual Machine
/// Generation ID", Microsoft 2012). Root can read it if the kernel has the driver.
const MACHINE_GENERATION: &str = "/sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_guid/raw";
/// A generous bound on that file's size.
const MACHINE_GENERATION_BYTES_MAX: u64 = 4096;
/// The suffix of temporary files.
const NEW: &str = ".new";
/// The file that reserves disk space for the small files. Each of them fits into it many times.
const RESERVE: &str = "reserve";
const RESERVE_BYTES: u64 = 1 << 20;
const RESERVE_STEP_BYTES: u64 = 64 << 10;

/// A directory that holds a node's own data.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    // Replacements of one file must not share their temporary name; they are rare
    // enough to go one at a time.
    replacing: Mutex<()>,
    secrets: Secrets,
}

impl DataDir {
    /// Opens the directory; makes it, for its owner only, if it does not exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        private_dir(path)?;
        Ok(Self { path: path.to_path_buf(), replacing: Mutex::new(()), secrets: Secrets::of(path) })
    }

    /// Re-encrypts the key files with a new passphrase, or decrypts them, and returns their number. The caller must
    /// have exclusive access.
    pub fn change_passphrase(&self, passphrase: Option<&str>) -> io::Result<usize> {
        let owner = std::fs::metadata(&self.path)?.uid();
        let key = passphrase.map(|passphrase| self.secrets.add(passphrase)).transpose()?;
        let mut contents = Vec::new();
        for name in self.secrets.names()? {
            // A planted link must not make root read another user's file.
            let found = std::fs::symlink_metadata(self.path.join(&name))?;
            if !found.is_file() || found.nlink() != 1 || found.uid() != owner {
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
                Some(key) => self.write(name, &secrets::sealed(key, name, content))?,
                None => self.write(name, content)?,
            }
        }
        Ok(contents.len())
    }

    /// Reserves space so that small files can be replaced on a full disk, which the machine must still report.
    pub fn keep_reserve(&self) -> io::Result<()> {
        fill(&self.reserve(OFlags::CREATE)?)
    }

    fn reserve(&self, more: OFlags) -> io::Result<File> {
        let path = self.path.join(RESERVE);
        let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC | more;
        let file = File::from(rustix::fs::openat(CWD, &path, flags, Mode::RUSR | Mode::WUSR)?);
        // A planted link must not make root truncate another file.
        let found = file.metadata()?;
        (found.is_file() && found.nlink() == 1)
            .then_some(file)
            .ok_or_else(|| io::Error::other("it is not a regular file with a single link"))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let _one = self.replacing.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let mut written = self.write_once(name, bytes);
        let Ok(reserve) = self.reserve(OFlags::empty()) else { return written };
        let is_full = |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        // Release small steps, because the process that filled the disk may take any freed space.
        while written.as_ref().is_err_and(is_full)
            && let len @ 1.. = reserve.metadata()?.len()
        {
            reserve.set_len(len.saturating_sub(RESERVE_STEP_BYTES))?;
            written = self.write_once(name, bytes);
        }
        // Refill the reserve as far as space allows.
        let _ = fill(&reserve);
        written
    }

    fn write_once(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let target = component(&self.path, name)?;
        let new = component(&self.path, &format!("{name}{NEW}"))?;
        // One that a crash left behind may have wider permissions or be a link.
        remove_if_there(&new)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(CWD, &new, flags, Mode::RUSR | Mode::WUSR)?);
        let written = keep_owner(&target, &file).and_then(|()| file.write_all(bytes)).and_then(|()| file.sync_all());
        if let Err(error) = written.and_then(|()| Ok(rustix::fs::rename(&new, &target)?)) {
            // The error that matters is the first one.
            let _ = remove_if_there(&new);
            return Err(error);
        }
        sync_dir(&self.path)
    }
}

impl Disk for DataDir {
    fn file(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        let path = component(&self.path, name)?;
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file: OwnedFd = rustix::fs::openat(CWD, &path, flags, Mode::RUSR | Mode::WUSR)?;
        give_to_owner(&path, &file)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        sync_dir(&self.path)?;
        let backend = FileBackend::new(File::from(file)).map_err(io::Error::other)?;
        Ok(Box::new(LockedFile(backend)))
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        component(&self.path, name)?.try_exists()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        // Do not block if the name refers to a FIFO or a device.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(CWD, component(&self.path, name)?, flags, Mode::empty())?);
        if !file.metadata()?.is_file() {
            return Err(io::Error::other(format!("{name} is not a regular file")));
        }
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut file, &mut bytes)?;
        self.secrets.open(name, bytes)
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.write(name, &self.secrets.seal(name, bytes)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        remove_if_there(&component(&self.path, name)?)?;
        sync_dir(&self.path)
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn Guard>> {
        Ok(Box::new(lock_file(&component(&self.path, name)?)?))
    }

    fn mark(&self, name: &str) -> io::Result<Mark> {
        let path = component(&self.path, name)?;
        let wanted = StatxFlags::INO | StatxFlags::CTIME | StatxFlags::BTIME;
        let found = rustix::fs::statx(CWD, &path, AtFlags::SYMLINK_NOFOLLOW, wanted)?;
        let nanos = |secs: i64, nanos: u32| i128::from(secs) * 1_000_000_000 + i128::from(nanos);
        let has_birth = found.stx_mask & StatxFlags::BTIME.bits() != 0;
        Ok(Mark {
            inode: found.stx_ino,
            born_ns: has_birth.then(|| nanos(found.stx_btime.tv_sec, found.stx_btime.tv_nsec)),
            changed_ns: nanos(found.stx_ctime.tv_sec, found.stx_ctime.tv_nsec),
            machine: machine_generation(),
        })
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let found = rustix::fs::statvfs(&self.path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(DiskSpace { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
    }

    fn location(&self) -> String {
        self.path.display().to_string()
    }

    fn path(&self) -> Option<&Path> {
        Some(&self.path)
    }
}

/// Allocates the reserve's disk space.
fn fill(reserve: &File) -> io::Result<()> {
    const BLOCK_BYTES: u64 = 4096;
    for at in (reserve.metadata()?.len()..RESERVE_BYTES).step_by(BLOCK_BYTES as usize) {
        rustix::fs::fallocate(reserve, FallocateFlags::empty(), at, BLOCK_BYTES)?;
    }
    Ok(())
}

/// The VM generation id, or `None` if it is unreadable or absent, as on most machines.
fn machine_generation() -> Option<Vec<u8>> {
    let file = std::fs::OpenOptions::new().read(true).open(MACHINE_GENERATION).ok()?;
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut io::Read::take(file, MACHINE_GENERATION_BYTES_MAX), &mut bytes).ok()?;
    (!bytes.is_empty()).then_some(bytes)
}

/// Preserves the owner when root replaces a file, so that a root command does not lock the service out.
fn keep_owner(old: &Path, new: &File) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    match rustix::fs::lstat(old) {
        Ok(old) if old.st_uid != 0 => {
            match rustix::fs::fchown(new, Some(Uid::from_raw(old.st_uid)), Some(Gid::from_raw(old.st_gid))) {
                // If root cannot chown the file, root can still read it.
                Ok(()) | Err(Errno::PERM) => Ok(()),
                Err(error) => Err(error.into()),
            }
        }
        Ok(_) => Ok(()),
        Err(Errno::NOENT) => give_to_owner(old, new),
        Err(error) => Err(error.into()),
    }
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match rustix::fs::unlink(path) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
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
