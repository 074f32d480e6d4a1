//! The files and directories of the mount, and their attributes.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use actors_client::snapshots::MachineTree;
use fuser::{FileAttr, FileType, INodeNo};
use protocol::{
    codec::{self, blob::Blob},
    format::{
        content::Piece,
        tree::{Entry, EntryAttributes, EntryContent},
    },
    time::{FileTime, UnixMillis},
};
use repo::RepoError;

/// The contents of a snapshot never change, so the kernel may cache them for as long as it likes.
pub const STORED_TTL: Duration = Duration::from_secs(365 * 24 * 3600);
/// The names of snapshots come and go.
const LAYOUT_TTL: Duration = Duration::from_secs(1);
/// The read size that `stat` recommends, which is the kernel's read-ahead.
const IO_BLOCK_BYTES: u32 = 128 << 10;

/// Identifies a node for the lifetime of the mount. It is a hash of the node's path, or of its hard link group.
pub type MountNodeKey = u128;

/// One appearance of a snapshot in the mount.
pub struct MountedSnapshot {
    pub key: MountNodeKey,
    pub tree: Arc<MachineTree>,
}

/// The part of the mount to which a node belongs.
#[derive(Clone)]
pub enum MountNodeRole {
    MountPoint,
    /// The directory of snapshots by id.
    ById,
    /// The directory of snapshots by time.
    ByTime,
    /// A symbolic link to the latest snapshot.
    Latest,
    /// A snapshot whose manifest cannot be read.
    Unreadable(RepoError),
    /// The root of a snapshot, or anything in it.
    Stored(Arc<MountedSnapshot>),
}

/// A file or directory.
pub struct MountNode {
    pub key: MountNodeKey,
    pub role: MountNodeRole,
    pub entry: Entry,
    pub parent: Option<Arc<MountNode>>,
    /// The bytes outside holes. For a file with chunk lists it is unset until those have been read.
    pub allocated_bytes: OnceLock<u64>,
}

/// Derives a key from a parent's key and what distinguishes the child.
pub fn child_key(parent: MountNodeKey, child: &[u8]) -> MountNodeKey {
    let mut hash = [0; 16];
    blake3::Hasher::new().update(&parent.to_le_bytes()).update(child).finalize_xof().fill(&mut hash);
    MountNodeKey::from_le_bytes(hash)
}

/// Returns an entry that is not stored in any snapshot. It belongs to the user who mounts.
pub fn synthetic_entry(name: &str, what: EntryContent, time: UnixMillis) -> Entry {
    let time = FileTime { secs: (time.0 / 1000).cast_signed(), nanos: 0 };
    let attributes = EntryAttributes {
        mode: if matches!(what, EntryContent::Symlink { .. }) { 0o777 } else { 0o555 },
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
        mtime: time,
        ctime: time,
        links: 1,
        ..EntryAttributes::default()
    };
    Entry::new(Blob(name.into()), attributes, what)
}

impl MountNode {
    pub fn new(key: MountNodeKey, role: MountNodeRole, entry: Entry, parent: Option<Arc<Self>>) -> Arc<Self> {
        let allocated_bytes = match bytes_outside_holes(&entry) {
            Some(bytes) => OnceLock::from(bytes),
            None => OnceLock::new(),
        };
        Arc::new(Self { key, role, entry, parent, allocated_bytes })
    }

    /// Returns the node of an entry in a directory of a snapshot.
    pub fn stored(parent: &Arc<Self>, snapshot: &Arc<MountedSnapshot>, entry: Entry) -> Arc<Self> {
        let EntryAttributes { volume, inode, uid, gid, .. } = entry.attributes;
        // As in a restore, a file that changed between two of its names during the backup is two files.
        let key = if is_hard_link(&entry) {
            // The inverted key cannot collide with that of a name in the snapshot's root.
            child_key(!snapshot.key, &codec::encode(&(volume, inode, uid, gid, &entry.what)))
        } else {
            child_key(parent.key, &entry.name.0)
        };
        Self::new(key, MountNodeRole::Stored(snapshot.clone()), entry, Some(parent.clone()))
    }

    pub fn name(&self) -> &OsStr {
        OsStr::from_bytes(&self.entry.name.0)
    }

    /// Returns the absolute path in the node's snapshot. For a hard link, that is one of its paths.
    pub fn path(&self) -> PathBuf {
        let ancestors = std::iter::successors(Some(self), |node| node.parent.as_deref());
        let names: Vec<&OsStr> = ancestors.take_while(|node| node.is_below_snapshot_root()).map(Self::name).collect();
        [OsStr::new("/")].into_iter().chain(names.into_iter().rev()).collect()
    }

    fn is_below_snapshot_root(&self) -> bool {
        self.parent.as_ref().is_some_and(|parent| matches!(parent.role, MountNodeRole::Stored(_)))
    }

    pub fn is_hard_link(&self) -> bool {
        is_hard_link(&self.entry)
    }

    /// Returns how long the kernel may cache the node's name.
    pub fn name_ttl(&self) -> Duration {
        if self.is_below_snapshot_root() { STORED_TTL } else { LAYOUT_TTL }
    }

    /// Returns how long the kernel may cache the attributes. While the block count is a guess, `stat` must ask.
    pub fn attributes_ttl(&self) -> Duration {
        match (&self.role, self.allocated_bytes.get()) {
            (_, None) => Duration::ZERO,
            // If this process is killed, `stat` of the mount point must fail, so that a backup recognises it.
            (MountNodeRole::MountPoint, _) => LAYOUT_TTL,
            _ => STORED_TTL,
        }
    }

    pub fn attributes(&self, number: INodeNo) -> FileAttr {
        let stored = &self.entry.attributes;
        let (kind, size, device) = match &self.entry.what {
            EntryContent::File { len, .. } => (FileType::RegularFile, *len, 0),
            EntryContent::Directory { .. } => (FileType::Directory, 0, 0),
            EntryContent::Symlink { target } => (FileType::Symlink, target.0.len() as u64, 0),
            EntryContent::Fifo => (FileType::NamedPipe, 0, 0),
            // An entry of an unknown kind appears as a socket, which cannot be opened either.
            EntryContent::Socket | EntryContent::Other => (FileType::Socket, 0, 0),
            EntryContent::CharDevice { rdev } => (FileType::CharDevice, 0, *rdev),
            EntryContent::BlockDevice { rdev } => (FileType::BlockDevice, 0, *rdev),
        };
        let major = rustix::fs::major(device);
        let minor = rustix::fs::minor(device);
        FileAttr {
            ino: number,
            size,
            blocks: self.allocated_bytes.get().copied().unwrap_or(size).div_ceil(512),
            // Access times are not stored.
            atime: system_time(stored.mtime),
            mtime: system_time(stored.mtime),
            ctime: system_time(stored.ctime),
            crtime: system_time(stored.birth.unwrap_or(stored.mtime)),
            kind,
            perm: (stored.mode & 0o7777) as u16,
            nlink: u32::try_from(stored.links.max(1)).unwrap_or(u32::MAX),
            uid: stored.uid,
            gid: stored.gid,
            // The kernel's 32-bit encoding.
            rdev: (minor & 0xff) | (major << 8) | ((minor & !0xff) << 12),
            blksize: IO_BLOCK_BYTES,
            flags: 0,
        }
    }
}

/// The bytes of a file's content that are not holes, or 0 for other entries. Returns `None` for a file with chunk
/// lists, because they may contain holes and have not been read.
fn bytes_outside_holes(entry: &Entry) -> Option<u64> {
    let EntryContent::File { content, .. } = &entry.what else { return Some(0) };
    let mut bytes = 0;
    for piece in content {
        match piece {
            Piece::List(_) => return None,
            Piece::Hole(_) => {}
            piece => bytes += piece.len(),
        }
    }
    Some(bytes)
}

fn is_hard_link(entry: &Entry) -> bool {
    entry.attributes.links > 1 && !matches!(entry.what, EntryContent::Directory { .. })
}

fn system_time(time: FileTime) -> SystemTime {
    let seconds = Duration::from_secs(time.secs.unsigned_abs());
    let whole = if time.secs < 0 {
        SystemTime::UNIX_EPOCH.checked_sub(seconds)
    } else {
        SystemTime::UNIX_EPOCH.checked_add(seconds)
    };
    whole.and_then(|whole| whole.checked_add(Duration::from_nanos(time.nanos.into()))).unwrap_or(SystemTime::UNIX_EPOCH)
}
