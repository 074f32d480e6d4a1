//! A test helper that offers the file operations by path, each resolved from its parent directory.

use std::{ffi::OsStr, io, path::Path};

use env::{
    Files as _,
    files::{Attributes, Kind, Metadata, Names, SourceFile, TargetFile, Xattr},
};
use node_host::HostFiles;

/// This machine's files.
pub struct ByPath(HostFiles);

impl ByPath {
    pub fn new() -> Self {
        Self(HostFiles::new())
    }
    pub fn may_set_owner(&self) -> bool {
        self.0.may_set_owner()
    }
    pub fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let found = self.0.stat(path)?;
        if let Ok((directory, name)) = self.0.open_parent(path) {
            assert_eq!(directory.open_handle(name)?.metadata()?, found);
        }
        Ok(found)
    }
    pub fn read_dir(&self, path: &Path) -> io::Result<Names> {
        let (directory, name) = self.0.open_parent(path)?;
        directory.directory(name)?.names()
    }
    pub fn open(&self, path: &Path) -> io::Result<Box<dyn SourceFile>> {
        let (directory, name) = self.0.open_parent(path)?;
        directory.file(name)
    }
    pub fn read_link(&self, path: &Path) -> io::Result<std::path::PathBuf> {
        let (directory, name) = self.0.open_parent(path)?;
        directory.read_link(name).map(Into::into)
    }
    pub fn xattrs(&self, path: &Path) -> io::Result<Vec<Xattr>> {
        let (directory, name) = self.0.open_parent(path)?;
        let xattrs = directory.open_handle(name)?.xattrs()?;
        if let Ok(opened) = directory.directory(name) {
            assert_eq!(opened.xattrs()?, xattrs);
        }
        Ok(xattrs)
    }
    pub fn create_dir(&self, path: &Path) -> io::Result<()> {
        let (directory, name) = self.0.open_parent(path)?;
        directory.create_dir(name).map(drop)
    }
    pub fn create_file(&self, path: &Path) -> io::Result<Box<dyn TargetFile>> {
        let (directory, name) = self.0.open_parent(path)?;
        directory.create_file(name)
    }
    pub fn create_node(&self, path: &Path, kind: Kind, rdev: u64) -> io::Result<()> {
        let (directory, name) = self.0.open_parent(path)?;
        directory.create_node(name, kind, rdev).map(drop)
    }
    pub fn symlink(&self, target: &OsStr, path: &Path) -> io::Result<()> {
        let (directory, name) = self.0.open_parent(path)?;
        directory.symlink(name, target).map(drop)
    }
    pub fn hard_link(&self, existing: &Path, path: &Path) -> io::Result<()> {
        let (from, existing) = self.0.open_parent(existing)?;
        let (directory, name) = self.0.open_parent(path)?;
        directory.hard_link(name, &*from.open_handle(existing)?)
    }
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (directory, from) = self.0.open_parent(from)?;
        let (_, to) = self.0.open_parent(to)?;
        directory.rename(from, to)
    }
    pub fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (directory, from) = self.0.open_parent(from)?;
        let (_, to) = self.0.open_parent(to)?;
        directory.rename_new(from, to)
    }
    pub fn set_attributes(&self, path: &Path, attributes: &Attributes) -> io::Result<()> {
        let (directory, name) = self.0.open_parent(path)?;
        match directory.directory(name) {
            Ok(opened) => opened.set_attributes(attributes),
            Err(_) => directory.open_handle(name)?.set_attributes(attributes),
        }
    }
    pub fn remove(&self, path: &Path) -> io::Result<()> {
        let (directory, name) = self.0.open_parent(path)?;
        directory.remove(name)
    }
}
