//! The operations on the entries of an open directory.

use std::{
    any::Any,
    io,
    sync::{Arc, atomic::Ordering},
};

use ::env::files::{
    Directory, Handle, Kind, Limitation, LinkKind, Metadata, Name, Names, SourceFile, TargetFile, cloud_only_error,
};
use node_sys::windows::{
    file::{self, DELETE, FILE_GENERIC_WRITE, FILE_LIST_DIRECTORY, FILE_WRITE_ATTRIBUTES, Mode, READ_CONTROL},
    file_info, oplock,
    security::Descriptor,
};
use protocol::path::{OsStr, OsStrExt as _, OsString, Path, from_wide};

use super::{
    handle::{self, HostHandle},
    regular::{HostSourceFile, HostTargetFile},
    removal,
};
use crate::{
    os,
    windows_formats::{native_path, reparse},
};

impl HostHandle {
    fn list(&self, count_max: usize) -> io::Result<Names> {
        // Each listing has its own handle, which holds its position.
        let listing = file::reopen(&self.file, FILE_LIST_DIRECTORY)?;
        let mut names = Names::default();
        while let Some(batch) = file_info::next_names(&listing)? {
            for listed in batch {
                let name = from_wide(&listed.name);
                if !matches!(name.as_bytes(), b"." | b"..") && !names.push_listed(&name, listed.is_directory) {
                    return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it has more than 4 GiB of names"));
                }
            }
            if names.len() > count_max {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
        }
        names.set_has_all_types(true);
        Ok(names)
    }

    fn create_dir_with(&self, name: Name<'_>, descriptor: Option<&Descriptor>) -> io::Result<Arc<dyn Directory>> {
        let created = self.open(name, READ_CONTROL | FILE_WRITE_ATTRIBUTES, Mode::CreateDirectory(descriptor))?;
        Ok(Arc::new(created.marked_unfinished()))
    }

    /// The rights for a private entry, or `None` if it inherits them. A directory that only one account can use, such
    /// as a profile, passes on its rights, so that an administrator can restore files for that user. A file server may
    /// know an ordinary user under another id, and would lock them out.
    pub(super) fn private_descriptor(&self) -> io::Result<Option<Descriptor>> {
        let acl = os::acl_of(&self.file);
        let is_private = acl.audience().iter().all(|sid| Some(sid.uid()) == acl.sole_writer());
        if is_private || !os::is_elevated() && file_info::is_remote(&self.file) {
            return Ok(None);
        }
        os::private_descriptor(os::own_sid()).map(Some)
    }

    /// Whether the target of a Unix link is evidently a directory. Nothing outside this directory is looked up.
    fn leads_to_directory(&self, target: &Path) -> bool {
        let descend = |above: Option<Self>, name: &OsStr| {
            above.as_ref().unwrap_or(self).inspect(Name::new(name)?)?.into_directory().map(Some)
        };
        target.file_name().is_none()
            || target.as_os_str().as_bytes().ends_with(b"/")
            || target.iter().filter(|name| name.as_bytes() != b".").try_fold(None, descend).is_ok()
    }
}

fn unsupported(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, reason)
}

impl Directory for HostHandle {
    fn names(&self) -> io::Result<Names> {
        self.names_up_to(usize::MAX)
    }

    fn names_up_to(&self, count_max: usize) -> io::Result<Names> {
        match self.list(count_max) {
            // A directory that is partly in the cloud can hold files that exist nowhere else.
            Ok(names) if !names.is_empty() => Ok(names),
            Err(error) if !file::is_cloud_unavailable(&error) => Err(error),
            _ if handle::is_cloud_only(&self.basic()?) => Err(cloud_only_error()),
            listed => listed,
        }
    }

    fn flags(&self) -> u32 {
        // NTFS marks its root as a hidden system directory, which would make its restored copy invisible.
        if self.is_root { 0 } else { self.basic().map_or(0, |basic| basic.attributes) }
    }

    fn free_space(&self) -> io::Result<u64> {
        Ok(file_info::space(&self.file)?.0)
    }

    /// Each file was written back when it ended, so only the journal and the disk's cache remain.
    fn sync(&self) -> io::Result<()> {
        file::flush_directory(&self.file)
    }

    fn stat(&self, name: Name<'_>) -> io::Result<Metadata> {
        self.inspect(name)?.metadata()
    }

    fn open_handle(&self, name: Name<'_>) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(self.inspect(name)?))
    }

    fn directory(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        Ok(Arc::new(self.inspect(name)?.into_directory()?))
    }

    fn file(&self, name: Name<'_>) -> io::Result<Box<dyn SourceFile>> {
        Ok(Box::new(HostSourceFile::open(self, name)?))
    }

    /// Whether the file has another open handle. Files on a share never count as in use: a share may refuse every
    /// oplock, which would make each backup read all its files.
    fn is_in_use(&self, name: Name<'_>) -> bool {
        !file_info::is_remote(&self.file)
            && native_path::name(name).and_then(|name| oplock::has_other_handles(&self.file, &name)).unwrap_or(false)
    }

    fn read_link(&self, name: Name<'_>) -> io::Result<OsString> {
        let data = file_info::reparse_data(&self.inspect(name)?.file)?;
        reparse::target(&data).ok_or_else(|| unsupported("it is a reparse point that does not lead to a path"))
    }

    fn link_kind(&self, name: Name<'_>) -> Option<LinkKind> {
        let basic = self.inspect(name).ok()?.basic().ok()?;
        reparse::is_link(basic.tag).then(|| match basic.tag {
            reparse::JUNCTION => LinkKind::Junction,
            _ if basic.has(file_info::DIRECTORY) => LinkKind::Directory,
            _ => LinkKind::File,
        })
    }

    fn create_dir(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        // A restored profile must not inherit every user's right to read `C:\Users`.
        let is_private = os::holds_profiles(&self.file) || self.has_private_entries.load(Ordering::Relaxed);
        if is_private { self.create_private_dir(name) } else { self.create_dir_with(name, None) }
    }

    fn create_private_dir(&self, name: Name<'_>) -> io::Result<Arc<dyn Directory>> {
        self.create_dir_with(name, self.private_descriptor()?.as_ref())
    }

    fn keep_new_entries_private(&self) {
        self.has_private_entries.store(true, Ordering::Relaxed);
    }

    fn create_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        Ok(Box::new(HostTargetFile::create(self, name)?))
    }

    fn reopen_file(&self, name: Name<'_>) -> io::Result<Box<dyn TargetFile>> {
        // Any open handle is a claim. Those on a share cannot be seen from here.
        if file_info::is_remote(&self.file) || oplock::has_other_handles(&self.file, &native_path::name(name)?)? {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        Ok(Box::new(HostTargetFile::reopen(self, name)?))
    }

    fn create_node(&self, _: Name<'_>, _: Kind, _: u64) -> io::Result<Box<dyn Handle>> {
        Err(Limitation::SpecialFile.into())
    }

    fn symlink(&self, name: Name<'_>, target: &OsStr) -> io::Result<Box<dyn Handle>> {
        let kind = if self.leads_to_directory(Path::new(target)) { LinkKind::Directory } else { LinkKind::File };
        self.link(name, target, kind)
    }

    fn link(&self, name: Name<'_>, target: &OsStr, kind: LinkKind) -> io::Result<Box<dyn Handle>> {
        let data = reparse::encode(Path::new(target), kind)?;
        let mode = if kind == LinkKind::File { Mode::CreateFile(None) } else { Mode::CreateDirectory(None) };
        let mut created = self.open(name, FILE_GENERIC_WRITE | DELETE, mode)?;
        let error = match file::set_reparse_data(&created.file, &data).and_then(|()| created.basic()) {
            Ok(basic) if reparse::is_link(basic.tag) => {
                created.file = file::reopen(&created.file, READ_CONTROL)?;
                return Ok(Box::new(created));
            }
            Err(error) if !file::is_unsupported(&error) => error,
            _ => Limitation::Symlink.into(),
        };
        // The first error matters more than an empty entry that stays behind.
        let _ = file::delete(&created.file);
        Err(error)
    }

    fn hard_link(&self, name: Name<'_>, existing: &dyn Handle) -> io::Result<()> {
        let existing: &dyn Any = existing;
        let existing = existing.downcast_ref::<Self>().ok_or(io::ErrorKind::InvalidInput)?;
        let linkable = file::reopen(&existing.file, FILE_WRITE_ATTRIBUTES)?;
        match file::hard_link(&linkable, &self.file, &native_path::name(name)?) {
            Err(error) if file::is_unsupported(&error) => Err(unsupported("the file system has no hard links")),
            linked => linked,
        }
    }

    fn rename(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        removal::rename(self, from, to, true)
    }

    fn rename_new(&self, from: Name<'_>, to: Name<'_>) -> io::Result<()> {
        removal::rename(self, from, to, false)
    }

    fn remove(&self, name: Name<'_>) -> io::Result<()> {
        removal::remove(self, name)
    }
}
