//! Handles to entries of any type, and their metadata in the terms of `env`.
//!
//! A handle that is kept for long has no access to content, so it causes no sharing violation in other programs. An
//! operation that needs more rights reopens it.

use std::{fs::File, io, sync::atomic::AtomicBool};

use ::env::files::{
    AttributeKind, Attributes, FileTime, Handle, Kind, Metadata, Name, UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE,
    WINDOWS_FLAGS, Xattr,
};
use node_sys::windows::{
    file::{self, FILE_WRITE_ATTRIBUTES, Mode, READ_CONTROL},
    file_info::{self, Basic},
};

use crate::{
    os,
    windows_formats::{native_path, reparse},
};

const TICKS_PER_SECOND: i64 = 10_000_000;
/// The seconds from 1601 to 1970.
const UNIX_EPOCH_SECS: i64 = 11_644_473_600;
/// The creation time of an unfinished entry, in 1985. FAT rounds its fraction away, so a restore sees no marker there
/// and writes each file under a temporary name.
pub const UNFINISHED: i64 = (UNIX_EPOCH_SECS + 487_654_320) * TICKS_PER_SECOND + 1_234;
/// The attributes that can be set, and that a restore leaves as they are.
pub const KEPT_FLAGS: u32 = file_info::ARCHIVE | file_info::OFFLINE | file_info::PINNED | file_info::UNPINNED;

/// An open file, directory or link.
#[derive(Debug)]
pub struct HostHandle {
    pub file: File,
    /// The volume's serial number. It is that of the parent, because no mount point is crossed.
    device: u64,
    /// Whether it is the top directory of a drive or share.
    pub is_root: bool,
    /// Whether new entries of this directory must not inherit the rights of other users.
    pub has_private_entries: AtomicBool,
}

impl HostHandle {
    /// Opens the directory at a native path, following links.
    pub fn start(path: &[u16]) -> io::Result<Self> {
        let file = open_for_metadata(None, path, Mode::Follow)?;
        let is_root = path.ends_with(&[b'\\'.into()]);
        Self {
            device: file_info::volume_serial(&file).into(),
            file,
            is_root,
            has_private_entries: AtomicBool::default(),
        }
        .into_directory()
    }

    /// Opens or creates an entry of this directory.
    pub fn open(&self, name: Name<'_>, access: u32, mode: Mode<'_>) -> io::Result<Self> {
        let file = file::open(Some(&self.file), &native_path::name(name)?, access, mode)?;
        Ok(Self { file, device: self.device, is_root: false, has_private_entries: AtomicBool::default() })
    }

    /// Opens an entry of this directory for its metadata only.
    pub fn inspect(&self, name: Name<'_>) -> io::Result<Self> {
        let file = open_for_metadata(Some(&self.file), &native_path::name(name)?, Mode::Open)?;
        Ok(Self { file, device: self.device, is_root: false, has_private_entries: AtomicBool::default() })
    }

    /// Refuses anything but a directory, in particular a junction.
    pub fn into_directory(self) -> io::Result<Self> {
        if kind(&self.basic()?) == Kind::Directory { Ok(self) } else { Err(io::ErrorKind::NotADirectory.into()) }
    }

    pub fn basic(&self) -> io::Result<Basic> {
        file_info::basic(&self.file)
    }

    /// Marks a new entry. A restore probes whether the file system keeps the marker.
    pub fn marked_unfinished(self) -> Self {
        let _ = file::set_basic(&self.file, Some(UNFINISHED), None, None);
        self
    }
}

/// Opens an entry with the right to read its ACL, or without any access right if that is denied.
fn open_for_metadata(at: Option<&File>, name: &[u16], mode: Mode<'_>) -> io::Result<File> {
    match file::open(at, name, READ_CONTROL, mode) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => file::open(at, name, 0, mode),
        opened => opened,
    }
}

impl Handle for HostHandle {
    fn metadata(&self) -> io::Result<Metadata> {
        let basic = self.basic()?;
        let size = file_info::size(&self.file)?;
        let acl = os::acl_of(&self.file);
        let kind = kind(&basic);
        let inode = file_info::id(&self.file)?;
        // The only ordinary writer stands for the Unix owner. With several writers, the mode is writable by all.
        let (uid, shared) = acl.sole_writer().map_or_else(|| (acl.owner.uid(), 0o022), |uid| (uid, 0));
        let mode = match (kind, basic.created) {
            (Kind::Directory, UNFINISHED) => UNFINISHED_DIRECTORY_MODE,
            (Kind::Directory, _) => 0o700 | shared,
            (Kind::File, UNFINISHED) => UNFINISHED_FILE_MODE,
            _ => 0o600 | shared,
        };
        Ok(Metadata {
            kind,
            len: size.len,
            // Many file systems count the holes of a sparse file as allocated.
            allocated: if has_holes(&basic) { size.allocated.min(size.len.saturating_sub(1)) } else { size.len },
            mode,
            uid,
            gid: uid,
            mtime: from_ticks(basic.written),
            // FAT has no change time.
            ctime: from_ticks(if basic.changed == 0 { basic.written } else { basic.changed }),
            birth: (basic.created != 0).then(|| from_ticks(basic.created)),
            inode,
            device: self.device,
            // Hard links cannot be matched without a unique id, which ReFS may lack in 64 bits.
            links: if matches!(inode, 0 | u64::MAX) { 1 } else { size.links.max(1).into() },
            rdev: 0,
            usn: if kind == Kind::File { file_info::usn(&self.file) } else { 0 },
            is_cloud_only: kind == Kind::File && is_cloud_only(&basic),
            locks: 0,
        })
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }

    fn set_attributes(&self, wanted: &Attributes) -> io::Result<()> {
        let file =
            file::reopen(&self.file, FILE_WRITE_ATTRIBUTES).map_err(|error| AttributeKind::Time.failure(error))?;
        set_attributes(&file, wanted)
    }
}

/// Sets the modification time and the flags, and removes the marker of an unfinished entry.
pub fn set_attributes(file: &File, wanted: &Attributes) -> io::Result<()> {
    let basic = file_info::basic(file)?;
    if kind(&basic) != wanted.kind {
        let reason = format!("there is a {:?} where a {:?} was expected", kind(&basic), wanted.kind);
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    let written = to_ticks(wanted.mtime);
    // A marker that the file system has rounded is removed too.
    let is_marked = basic.created.abs_diff(UNFINISHED) <= 2 * TICKS_PER_SECOND.cast_unsigned();
    let is_finished = !matches!(wanted.mode, UNFINISHED_FILE_MODE | UNFINISHED_DIRECTORY_MODE);
    let flags = basic.attributes & KEPT_FLAGS | wanted.flags & WINDOWS_FLAGS;
    let changes_flags =
        (basic.attributes ^ flags) & WINDOWS_FLAGS != 0 && (wanted.kind == Kind::File || wanted.flags != 0);
    file::set_basic(file, (is_marked && is_finished).then_some(written), Some(written), changes_flags.then_some(flags))
        .map_err(|error| AttributeKind::Time.failure(error).into())
}

pub fn kind(basic: &Basic) -> Kind {
    if reparse::is_link(basic.tag) {
        Kind::Symlink
    } else if basic.has(file_info::DIRECTORY) {
        Kind::Directory
    } else {
        Kind::File
    }
}

/// Whether unallocated ranges read as zeros. A deduplicated file is sparse too, but a filter supplies its content.
pub fn has_holes(basic: &Basic) -> bool {
    basic.has(file_info::SPARSE) && !basic.has(file_info::REPARSE_POINT)
}

/// Whether reading it would download it. `RECALL_ON_OPEN` cannot be used: outside listings, its bit has another meaning.
pub fn is_cloud_only(basic: &Basic) -> bool {
    basic.has(file_info::RECALL_ON_DATA_ACCESS) || basic.has(file_info::OFFLINE | file_info::REPARSE_POINT)
}

fn from_ticks(ticks: i64) -> FileTime {
    FileTime {
        secs: ticks.div_euclid(TICKS_PER_SECOND) - UNIX_EPOCH_SECS,
        nanos: ticks.rem_euclid(TICKS_PER_SECOND) as u32 * 100,
    }
}

fn to_ticks(time: FileTime) -> i64 {
    let whole = time.secs.saturating_add(UNIX_EPOCH_SECS).saturating_mul(TICKS_PER_SECOND);
    whole.saturating_add((time.nanos / 100).into())
}
