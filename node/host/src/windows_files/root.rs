//! The read-only directories above the drives and shares: `/`, `/UNC:` and `/UNC:/host`.

use std::{io, sync::Arc};

use ::env::files::{
    Attributes, Directory, FileTime, Handle, Kind, Metadata, Mount, MountKind, Name, Names, SourceFile, TargetFile,
    Xattr,
};
use node_sys::windows::system;
use protocol::path::{OsString, Path, PathBuf};

use super::handle::HostHandle;
use crate::windows_formats::native_path::{self, NativeLocation};

/// No volume has this device number, because serial numbers have 32 bits.
const DEVICE: u64 = 1 << 32;

/// Opens the real or virtual directory at an absolute path, following links.
pub fn open(path: &Path) -> io::Result<Arc<dyn Directory>> {
    open_boxed(path).map(Arc::from)
}

fn open_boxed(path: &Path) -> io::Result<Box<dyn Directory>> {
    Ok(match native_path::locate(path)? {
        NativeLocation::Virtual => Box::new(VirtualDirectory(path.to_path_buf())),
        NativeLocation::Native(native) => Box::new(HostHandle::start(&native)?),
    })
}

/// The drives that the root directory lists.
pub fn fixed_drives() -> Vec<Mount> {
    let describe = |letter: u8| {
        let kind = match letter {
            b'C' => MountKind::Local,
            // Wine's drives are views of the host's directories.
            _ if system::is_wine() || !system::is_disk_volume(letter) => MountKind::Virtual,
            _ if system::is_pluggable_drive(letter) => MountKind::Removable,
            _ => MountKind::Local,
        };
        let drive = format!("/{}:", char::from(letter));
        Mount { point: drive.as_str().into(), kind, file_system: drive, root: PathBuf::new(), is_permanent: true }
    };
    (b'A'..=b'Z').filter(|letter| system::is_fixed_drive(*letter)).map(describe).collect()
}

struct VirtualDirectory(PathBuf);

fn refuse<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::InvalidInput, "the path must be on an existing drive or network share"))
}

impl Handle for VirtualDirectory {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(Metadata {
            kind: Kind::Directory,
            len: 0,
            allocated: 0,
            mode: 0o700,
            uid: 0,
            gid: 0,
            mtime: FileTime::default(),
            ctime: FileTime::default(),
            birth: None,
            inode: self.0.components().count() as u64,
            device: DEVICE,
            links: 1,
            rdev: 0,
            usn: 0,
            is_cloud_only: false,
            locks: 0,
        })
    }

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }

    fn set_attributes(&self, _: &Attributes) -> io::Result<()> {
        refuse()
    }
}

impl Directory for VirtualDirectory {
    /// Lists the fixed drives. Other drives, servers and shares can only be opened by name.
    fn names(&self) -> io::Result<Names> {
        if self.0.parent().is_some() {
            return refuse();
        }
        let letters = (b'A'..=b'Z').filter(|letter| system::is_fixed_drive(*letter));
        Ok(letters.map(|letter| format!("{}:", char::from(letter))).collect())
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.directory(name)?.metadata()
    }

    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        let directory = open_boxed(&self.0.join(name.as_os()))?;
        Ok(directory)
    }

    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        open(&self.0.join(name.as_os()))
    }

    fn file(&self, _: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn read_link(&self, _: Name<'_>) -> io::Result<OsString> {
        refuse()
    }

    fn create_dir(&self, _: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        refuse()
    }

    fn create_file(&self, _: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        refuse()
    }
}
