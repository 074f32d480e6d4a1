//! Opens a path as if a directory were the root of the file system.
//!
//! Invariant: neither an absolute link nor `..` leads out of that directory.

use std::{
    ffi::OsString,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::ffi::OsStringExt as _,
    },
    path::{Component, Path},
};

use rustix::{
    fs::{FileType, Mode, OFlags, ResolveFlags},
    io::{Errno, Result},
};

/// The number of links that Linux follows in one path.
const LINKS_MAX: usize = 40;

/// Opens `path` below `root`, following links.
pub fn open(root: BorrowedFd<'_>, path: &Path, flags: OFlags) -> Result<OwnedFd> {
    match rustix::fs::openat2(root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT) {
        // Kernels before 5.6 lack `openat2`, and old containers forbid it.
        Err(Errno::NOSYS | Errno::PERM) => open_stepwise(root, path, flags),
        opened => opened,
    }
}

/// Resolves one name at a time. The kernel is never given `..` and follows no link, so a concurrent rename cannot make
/// it leave the root.
fn open_stepwise(root: BorrowedFd<'_>, path: &Path, flags: OFlags) -> Result<OwnedFd> {
    let mut ancestors: Vec<OwnedFd> = Vec::new();
    let mut pending = names_in_reverse(path);
    let mut links = 0;
    while let Some(name) = pending.pop() {
        if name == ".." {
            ancestors.pop();
            continue;
        }
        let parent = ancestors.last().map_or(root, |directory| directory.as_fd());
        let entry =
            rustix::fs::openat(parent, &name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let kind = FileType::from_raw_mode(rustix::fs::fstat(&entry)?.st_mode);

        if kind == FileType::Symlink {
            links += 1;
            if links > LINKS_MAX {
                return Err(Errno::LOOP);
            }
            let target = OsString::from_vec(rustix::fs::readlinkat(&entry, "", Vec::new())?.into_bytes());
            let target = Path::new(&target);
            if target.is_absolute() {
                ancestors.clear();
            }
            pending.extend(names_in_reverse(target));
        } else if pending.is_empty() {
            return rustix::fs::openat(parent, &name, flags | OFlags::NOFOLLOW, Mode::empty());
        } else if kind == FileType::Directory {
            // Unlike the first call, this one triggers an automount.
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let directory = rustix::fs::openat(parent, &name, flags, Mode::empty())?;
            ancestors.push(directory);
        } else {
            return Err(Errno::NOTDIR);
        }
    }
    let last = ancestors.last().map_or(root, |directory| directory.as_fd());
    rustix::fs::openat(last, ".", flags, Mode::empty())
}

fn names_in_reverse(path: &Path) -> Vec<OsString> {
    let names = path.components().filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
    names.rev().map(|name| name.as_os_str().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn links_and_parents_stay_inside_the_root_without_openat2() {
        let ground = tempfile::tempdir().unwrap();
        let top = ground.path().join("root");
        std::fs::create_dir_all(top.join("a/b")).unwrap();
        std::fs::create_dir(ground.path().join("outside")).unwrap();
        for (link, target) in [("a/absolute", "/a/b"), ("a/up", "../../../a"), ("out", "../outside"), ("loop", "loop")]
        {
            symlink(target, top.join(link)).unwrap();
        }
        let root = rustix::fs::open(&top, OFlags::PATH, Mode::empty()).unwrap();

        for (path, expected) in [
            ("/", Ok("")),
            ("/../..", Ok("")),
            ("/a/./b/", Ok("a/b")),
            ("/a/absolute", Ok("a/b")),
            ("/a/absolute/..", Ok("a")),
            ("/a/up/up/b", Ok("a/b")),
            ("/out", Err(Errno::NOENT)),
            ("/loop", Err(Errno::LOOP)),
        ] {
            let opened = open_stepwise(root.as_fd(), Path::new(path), OFlags::RDONLY | OFlags::DIRECTORY);
            let inode = opened.map(|directory| rustix::fs::fstat(directory).unwrap().st_ino);
            assert_eq!(inode, expected.map(|real| top.join(real).metadata().unwrap().ino()), "{path}");
        }
    }
}
