//! Extended attributes, holes, pipes and devices, and paths longer than the kernel takes.

use std::{
    ffi::OsStr,
    io::{BufRead as _, BufReader, ErrorKind},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use env::files::{Attributes, FileTime, Kind, Xattr};
use protocol::{codec::blob::Blob, limits};
use rustix::fs::{XattrFlags, lsetxattr, makedev};
use tempfile::TempDir;

use crate::by_path::ByPath;

fn tree() -> (TempDir, PathBuf, ByPath) {
    let directory = TempDir::new().unwrap();
    let path = directory.path().to_path_buf();
    (directory, path, ByPath::new())
}

fn attributes(kind: Kind, mode: u32, xattrs: &[Xattr]) -> Attributes {
    Attributes {
        kind,
        mode,
        owner: None,
        group: None,
        mtime: FileTime { secs: 1_000_000_007, nanos: 5 },
        xattrs: xattrs.to_vec(),
        flags: 0,
    }
}

fn xattr(name: &str, value: &[u8]) -> Xattr {
    Xattr { name: Blob(name.into()), value: Blob(value.into()) }
}

/// The ACL that `setfacl -m u:4242:rw` gives a group-readable file: version 2, then the tag, permissions and id of each
/// entry.
fn acl() -> Vec<u8> {
    let entries: [(u16, u16, u32); 5] =
        [(1, 6, u32::MAX), (2, 6, 4242), (4, 4, u32::MAX), (0x10, 6, u32::MAX), (0x20, 0, u32::MAX)];
    let mut bytes = 2u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        bytes.extend([tag.to_le_bytes(), permissions.to_le_bytes()].concat());
        bytes.extend(id.to_le_bytes());
    }
    bytes
}

#[test]
#[ignore = "needs extended attributes and ACLs"]
fn extended_attributes_and_acls_replace_existing_ones() {
    let (_directory, root, files) = tree();
    let file = root.join("file");
    let directory = root.join("directory");
    let link = root.join("link");
    drop(files.create_file(&file).unwrap());
    lsetxattr(&file, "user.old", b"goes", XattrFlags::empty()).unwrap();
    files.create_dir(&directory).unwrap();
    files.symlink(OsStr::new("file"), &link).unwrap();
    assert_eq!(files.xattrs(&file).unwrap(), [xattr("user.old", b"goes")]);
    assert_eq!(files.xattrs(&link).unwrap(), [], "the link itself has none");

    let labels = [xattr("system.posix_acl_access", &acl()), xattr("user.empty", b""), xattr("user.words", &[7; 2000])];
    // The group's permissions are the mask of the ACL.
    files.set_attributes(&file, &attributes(Kind::File, 0o660, &labels)).unwrap();
    assert_eq!(files.xattrs(&file).unwrap(), labels);
    assert_eq!(files.open(&file).unwrap().xattrs().unwrap(), labels);
    assert_eq!(files.metadata(&file).unwrap().mode, 0o660);
    let inherited = [xattr("system.posix_acl_access", &acl()), xattr("system.posix_acl_default", &acl())];
    files.set_attributes(&directory, &attributes(Kind::Directory, 0o660, &inherited)).unwrap();
    assert_eq!(files.xattrs(&directory).unwrap(), inherited);
    files.set_attributes(&file, &attributes(Kind::File, 0o600, &[])).unwrap();
    assert_eq!(files.xattrs(&file).unwrap(), []);

    let mut new = files.create_file(&root.join("new")).unwrap();
    new.finish(0, &attributes(Kind::File, 0o660, &labels)).unwrap();
    assert_eq!(files.xattrs(&root.join("new")).unwrap(), labels);

    // An attribute that cannot be set is reported, and the others are applied.
    let strange = [xattr("nonsense", b"x"), xattr("user.kept", b"y")];
    let error = files.set_attributes(&file, &attributes(Kind::File, 0o604, &strange)).unwrap_err();
    assert!(error.to_string().contains("nonsense"), "{error}");
    assert_eq!(files.xattrs(&file).unwrap(), [xattr("user.kept", b"y")]);
    assert_eq!(files.metadata(&file).unwrap().mode, 0o604);
}

#[test]
#[ignore = "needs the tmpfs of Linux 6.6 or later"]
fn too_many_extended_attributes_are_an_error() {
    // Most file systems allow 4 KiB; this one does not count.
    let directory = TempDir::new_in("/dev/shm").unwrap();
    let file = directory.path().join("file");
    let files = ByPath::new();
    drop(files.create_file(&file).unwrap());
    for number in 0..limits::XATTRS_BYTES_MAX / 60_000 + 1 {
        lsetxattr(&file, format!("user.{number}"), &vec![1; 60_000], XattrFlags::empty()).unwrap();
    }
    assert_eq!(files.xattrs(&file).unwrap_err().kind(), ErrorKind::FileTooLarge);
    assert_eq!(files.open(&file).unwrap().xattrs().unwrap_err().kind(), ErrorKind::FileTooLarge);
}

#[test]
fn holes_are_found_and_made() {
    let (_directory, root, files) = tree();
    let path = root.join("sparse");
    let len = 1 << 30;
    let piece = vec![1; 1 << 20];
    let mut file = files.create_file(&path).unwrap();
    file.write_at(4 << 20, &piece).unwrap();
    file.write_at(512 << 20, &piece).unwrap();
    file.finish(len, &attributes(Kind::File, 0o600, &[])).unwrap();
    let found = files.metadata(&path).unwrap();
    assert!((found.len, found.allocated / (1 << 20)) == (len, 2), "{found:?}");
    let open = files.open(&path).unwrap();
    assert_eq!(open.data_after(0).unwrap(), Some(4 << 20..5 << 20));
    assert_eq!(open.data_after((4 << 20) + 7).unwrap(), Some((4 << 20) + 7..5 << 20));
    assert_eq!(open.data_after(5 << 20).unwrap(), Some(512 << 20..513 << 20));
    assert_eq!((open.data_after(513 << 20).unwrap(), open.data_after(len).unwrap()), (None, None));
    let mut open = files.open(&path).unwrap();
    open.seek((5 << 20) - 1);
    let mut buffer = [9; 2];
    assert_eq!((open.read(&mut buffer).unwrap(), buffer), (2, [1, 0]));
    // A file without holes is all data, to its end.
    std::fs::File::create(root.join("dense")).unwrap().write_all_at(&piece, 0).unwrap();
    let found = files.metadata(&root.join("dense")).unwrap();
    assert!(found.allocated >= found.len, "{found:?}");
    assert_eq!(files.open(&root.join("dense")).unwrap().data_after(0).unwrap(), Some(0..1 << 20));
}

#[test]
fn special_files_are_created_and_recognized() {
    create_nodes([("pipe", Kind::Fifo, 0), ("socket", Kind::Socket, 0)]);
}

#[test]
#[ignore = "needs root"]
fn devices_are_created_and_recognized() {
    create_nodes([("null", Kind::CharDevice, makedev(1, 3)), ("disk", Kind::BlockDevice, makedev(7, 9))]);
}

fn create_nodes(nodes: [(&str, Kind, u64); 2]) {
    let (_directory, root, files) = tree();
    for (name, kind, rdev) in nodes {
        let path = root.join(name);
        files.create_node(&path, kind, rdev).unwrap();
        assert_eq!(files.metadata(&path).unwrap().mode & 0o077, 0, "nobody else may use it yet");
        files.set_attributes(&path, &attributes(kind, 0o640, &[])).unwrap();
        let found = files.metadata(&path).unwrap();
        assert_eq!((found.kind, found.rdev, found.mode), (kind, rdev, 0o640));
        assert_eq!(files.create_node(&path, kind, rdev).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(files.open(&path).err().unwrap().kind(), ErrorKind::InvalidInput);
    }
    assert_eq!(files.create_node(&root.join("x"), Kind::File, 0).unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[test]
fn paths_may_be_longer_than_the_kernel_takes() {
    use_long_paths(&[]);
}

#[test]
#[ignore = "needs extended attributes"]
fn files_with_long_paths_have_extended_attributes() {
    use_long_paths(&[xattr("user.depth", b"great")]);
}

fn use_long_paths(labels: &[Xattr]) {
    let (_directory, root, files) = tree();
    for len in [4000, 4095, 4096, 20_000] {
        let mut deep = root.clone();
        let mut made = Vec::new();
        while deep.as_os_str().len() < len - 20 {
            let more = (len - 20 - deep.as_os_str().len()).min(201);
            deep.push("d".repeat(more.saturating_sub(1).max(1)));
            files.create_dir(&deep).unwrap();
            made.push(deep.clone());
        }
        everything_works_in(&files, &deep, labels);
        for path in made.iter().rev() {
            files.remove(path).unwrap();
        }
        assert!(files.read_dir(&root).unwrap().is_empty());
    }
    let name = root.join("n".repeat(5000));
    assert_eq!(files.metadata(&name).unwrap_err().kind(), ErrorKind::InvalidFilename);
    assert_eq!(files.metadata(&Path::new("/").join("n/".repeat(3000))).unwrap_err().kind(), ErrorKind::NotFound);
}

fn everything_works_in(files: &ByPath, deep: &Path, labels: &[Xattr]) {
    let file = deep.join("file");
    let other = deep.join("other");
    let link = deep.join("link");
    let mut open = files.create_file(&file).unwrap();
    open.write_at(0, b"deep").unwrap();
    open.finish(4, &attributes(Kind::File, 0o640, &[])).unwrap();
    let mut buffer = [0; 8];
    assert_eq!(files.open(&file).unwrap().read(&mut buffer).unwrap(), 4);
    files.hard_link(&file, &other).unwrap();
    files.rename(&other, &deep.join("another")).unwrap();
    files.symlink(OsStr::new("file"), &link).unwrap();
    files.set_attributes(&link, &attributes(Kind::Symlink, 0, &[])).unwrap();
    assert_eq!(files.read_link(&link).unwrap(), Path::new("file"));
    files.create_node(&deep.join("pipe"), Kind::Fifo, 0).unwrap();
    files.set_attributes(&file, &attributes(Kind::File, 0o600, labels)).unwrap();
    let mut found = files.xattrs(&file).unwrap();
    // SELinux labels every file.
    found.retain(|xattr| xattr.name.0.starts_with(b"user."));
    assert_eq!(found, labels);
    assert_eq!(files.metadata(&file).unwrap().links, 2);
    let mut names = files.read_dir(deep).unwrap();
    names.sort();
    assert_eq!(names.to_vec(), ["another", "file", "link", "pipe"]);
    for name in names.iter() {
        files.remove(&deep.join(name)).unwrap();
    }
}

/// Holds a write lease on the file that it is given, as a file server does, and lets go a moment
/// after somebody has asked for the file.
const LEASE_HOLDER: &str = "
import fcntl, signal, sys, time
file = open(sys.argv[1], 'r+b')
def let_go(*_):
    time.sleep(0.1)
    fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
signal.signal(signal.SIGIO, let_go)
fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
print('leased', flush=True)
sys.stdin.read()
";

#[test]
#[ignore = "needs python3"]
fn leased_file_is_read_once_its_lease_is_released() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("leased");
    std::fs::write(&path, "content").unwrap();
    let mut command = Command::new("python3");
    command.args(["-c", LEASE_HOLDER, path.to_str().unwrap()]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = command.spawn().expect("python3 is installed");
    let mut said = String::new();
    BufReader::new(holder.stdout.take().unwrap()).read_line(&mut said).unwrap();
    assert_eq!(said, "leased\n");
    let mut content = [0; 10];
    assert_eq!(ByPath::new().open(&path).unwrap().read(&mut content).unwrap(), 7);
    drop(holder.stdin.take());
    holder.wait().unwrap();
}
