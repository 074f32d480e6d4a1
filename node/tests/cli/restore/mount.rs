//! Tests of `mount` and `dump`, checked with `diff`, `rsync`, GNU tar and the zip crate.

use std::{
    ffi::OsStr,
    fs,
    io::{BufRead as _, BufReader, ErrorKind, Read as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink},
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, UNIX_EPOCH},
};

use rustix::{
    fs::{CWD, FileType, Mode, SeekFrom, XattrFlags},
    io::Errno,
    process::{Pid, Signal, kill_process},
};

use crate::{
    backup::deduplication::objects,
    emergencies::recovery_kits,
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
        trees::{assert_identical, assert_same_content_except, noise},
    },
};

const LARGE_BYTES: usize = (5 << 20) + 1;
/// An entry holds 64 pieces, so a file with more extents than this has a chunk list.
const SPARSE_EXTENTS: u64 = 40;
const EXTENT_DISTANCE: u64 = 256 << 10;

/// A running `nuthatch mount`. Dropping it removes the mount, also after a panic.
pub struct Mounted {
    child: Child,
    point: PathBuf,
    /// The object that it printed when it was ready.
    pub report: serde_json::Value,
}

impl Mounted {
    pub fn start(mut command: Command, point: PathBuf) -> Self {
        fs::create_dir_all(&point).unwrap();
        let child = command.arg(&point).arg("--json").stdout(Stdio::piped()).spawn().unwrap();
        let mut mounted = Self { child, point, report: Default::default() };
        let mut line = String::new();
        BufReader::new(mounted.child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert!(line.contains(r#""ok":true"#), "{line}");
        mounted.report = serde_json::from_str(&line).unwrap();
        mounted
    }

    /// Returns where an absolute path appears in a snapshot.
    pub fn path(&self, snapshot: &str, path: &Path) -> PathBuf {
        self.point.join(snapshot).join(path.strip_prefix("/").unwrap())
    }

    /// Returns the exit code, after checking that the mount is gone.
    pub fn stop(mut self, signal: Signal) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
        let code = self.child.wait().unwrap().code();
        assert_eq!(fs::read_dir(&self.point).unwrap().count(), 0);
        code
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
            _ = self.child.wait();
        }
        // The mount outlives a process that crashed.
        _ = Command::new("fusermount3").arg("-uqz").arg(&self.point).output();
    }
}

fn enrolled() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

/// Creates one of everything that needs no privilege.
fn make_sample_tree(source: &Path) {
    let at = |name: &str| source.join(name);
    put(&at("docs/note"), "a note\n");
    fs::File::create(at("empty")).unwrap().set_modified(UNIX_EPOCH - Duration::from_millis(1250)).unwrap();
    put(&source.join(OsStr::from_bytes(b"caf\xe9/th\xe9")), "not UTF-8");
    put(&at(&format!("{0}/{0}ü", "long".repeat(40))), "a long name");
    // More than one page of a listing.
    for number in 0..1100 {
        put(&at(&format!("many/{number}")), &format!("{number} ").repeat(number % 300));
    }
    fs::write(at("large"), noise("large", LARGE_BYTES)).unwrap();
    let sparse = fs::File::create(at("sparse")).unwrap();
    sparse.set_len((SPARSE_EXTENTS + 1) * EXTENT_DISTANCE).unwrap();
    for extent in 1..=SPARSE_EXTENTS {
        sparse.write_all_at(&noise(extent.to_string(), 4096), extent * EXTENT_DISTANCE).unwrap();
    }
    fs::hard_link(at("docs/note"), at("same-note")).unwrap();
    symlink("docs/note", at("link")).unwrap();
    symlink("far/".repeat(50), at("docs/dangling")).unwrap();
    rustix::fs::mknodat(CWD, at("pipe"), FileType::Fifo, Mode::from_raw_mode(0o640), 0).unwrap();
    rustix::fs::setxattr(at("docs/note"), "user.a=b", b"\0\xff\n", XattrFlags::empty()).unwrap();
}

/// The same, with a device, a setuid file of another owner, and ACLs.
fn plant_as_root(source: &Path) {
    make_sample_tree(source);
    let at = |name: &str| source.join(name);
    let device = rustix::fs::makedev(1, 3);
    rustix::fs::mknodat(CWD, at("null"), FileType::CharacterDevice, Mode::from_raw_mode(0o666), device).unwrap();
    std::os::unix::fs::chown(at("large"), Some(3_000_000), Some(4321)).unwrap();
    fs::set_permissions(at("large"), fs::Permissions::from_mode(0o4750)).unwrap();
    assert_eq!(run(Command::new("setfacl").args(["-m", "u:1234:rx,d:g:4321:r"]).arg(at("docs"))).code, 0);
}

fn dump(fleet: &Fleet, path: &str, options: &[&str]) -> Command {
    let mut command = fleet.client_command("a", &["dump", &format!("latest:{}", fleet.file(path))]);
    command.args(options);
    command
}

#[test]
#[ignore = "needs root, FUSE, rsync and setfacl"]
fn a_mount_and_a_tar_archive_show_snapshots_as_they_were_stored() {
    let mut fleet = enrolled();
    let source = fleet.path("source");
    plant_as_root(&source);
    fleet.back_up("a").well();
    tar_archive_of_a_dump_has_every_attribute(&fleet);

    fleet.client("a", &["mount", &fleet.file("source")]).fails(1, "invalid", &["not empty"]);
    let mounted = Mounted::start(fleet.client_command("a", &["mount"]), fleet.path("home-dir/mount"));
    let first = fs::read_link(mounted.point.join("latest")).unwrap();
    let copy = mounted.path(first.to_str().unwrap(), &source);
    assert_identical(&source, &copy);

    let note = copy.join("docs/note").metadata().unwrap();
    let same = copy.join("same-note").metadata().unwrap();
    assert_eq!((note.ino(), note.nlink()), (same.ino(), 2));
    let sparse = fs::File::open(copy.join("sparse")).unwrap();
    assert_eq!(sparse.metadata().unwrap().blocks() * 512, SPARSE_EXTENTS * 4096);
    assert_eq!(rustix::fs::seek(&sparse, SeekFrom::Data(0)), Ok(EXTENT_DISTANCE));
    assert_eq!(rustix::fs::seek(&sparse, SeekFrom::Hole(EXTENT_DISTANCE)), Ok(EXTENT_DISTANCE + 4096));
    assert_eq!(rustix::fs::seek(&sparse, SeekFrom::Data(SPARSE_EXTENTS * EXTENT_DISTANCE + 4096)), Err(Errno::NXIO));
    assert_eq!(fs::write(copy.join("empty"), "").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    assert!(fs::File::open(copy.join("null")).is_err());
    assert!(rustix::fs::statvfs(&copy).unwrap().f_flag.contains(rustix::fs::StatVfsMountFlags::NOSUID));

    // A backup works meanwhile, stays out of the mount, and appears in it.
    put(&fleet.path("home-dir/new"), "new");
    fleet.client("a", &["snapshot", "create", &fleet.file("home-dir")]).well();
    eventually(|| fs::read_dir(mounted.point.join("ids")).unwrap().count(), |count| *count == 2);
    assert_eq!(fs::read(mounted.path("snapshots/latest", &fleet.path("home-dir/new"))).unwrap(), b"new");
    assert_eq!(fs::read_dir(mounted.path("snapshots/latest", &mounted.point)).unwrap().count(), 0);
    // `sparse` is still open, so the mount is busy.
    assert_eq!(mounted.stop(Signal::INT), Some(0));

    recovery_kits::keep(&fleet, "a", "kit");
    fleet.orchestrator.kill();
    let mut by_kit = nuthatch();
    by_kit.args(["mount", "--kit-file", &fleet.file("kit"), "--from-storage", &fleet.storage.said[0]]);
    by_kit.args(["--bucket", "bucket", "--prefix", "fleet", "--access-key-file", &fleet.file("access")]);
    by_kit.args(["--secret-key-file", &fleet.file("secret")]);
    let mounted = Mounted::start(by_kit, fleet.path("by-kit"));
    let large = fs::read(mounted.path(first.to_str().unwrap(), &source.join("large"))).unwrap();
    assert!(large == noise("large", LARGE_BYTES));
    assert_eq!(mounted.stop(Signal::TERM), Some(0));
}

/// Pipes a dump of `source` into GNU tar, and returns the extracted directory.
fn extract_dump(fleet: &Fleet) -> PathBuf {
    fs::create_dir(fleet.path("out")).unwrap();
    let mut dumping = dump(fleet, "source", &[]).stdout(Stdio::piped()).spawn().unwrap();
    let mut tar = Command::new("tar");
    tar.args(["-xpf", "-", "--acls", "--xattrs", "--xattrs-include=*", "-C"]).arg(fleet.path("out"));
    let extracted = run(tar.stdin(dumping.stdout.take().unwrap()));
    assert!(dumping.wait().unwrap().success() && extracted.code == 0, "{extracted:?}");
    fleet.path("out/source")
}

fn tar_archive_of_a_dump_has_every_attribute(fleet: &Fleet) {
    assert_identical(&fleet.path("source"), &extract_dump(fleet));
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn dump_writes_files_and_archives() {
    let fleet = enrolled();
    let source = fleet.path("source");
    make_sample_tree(&source);
    fleet.back_up("a").well();
    let large = dump(&fleet, "source/large", &[]).output().unwrap();
    assert!(large.status.success() && large.stdout == noise("large", LARGE_BYTES));

    assert_same_content_except(&source, &extract_dump(&fleet), &["pipe"]);

    // Zip cannot hold the pipe.
    let zipped = run(&mut dump(&fleet, "source", &["--json", "--target", &fleet.file("out.zip")]));
    assert!(zipped.code == 3 && zipped.json()["problems"].to_string().contains("source/pipe"), "{zipped:?}");
    assert_eq!(zipped.json()["never_saved"], 0);
    let mut archive = zip::ZipArchive::new(fs::File::open(fleet.path("out.zip")).unwrap()).unwrap();
    let mut content = Vec::new();
    archive.by_name("source/large").unwrap().read_to_end(&mut content).unwrap();
    assert!(content == large.stdout && archive.by_name("source/link").unwrap().is_symlink());

    // The forms of restic work too.
    let note = fleet.file("source/docs/note");
    assert_eq!(run(&mut fleet.client_command("a", &["dump", "latest", &note])).stdout, "a note\n");
    let shown = fleet.client("a", &["ls", "-l", &format!("latest:{note}")]);
    assert!(shown.code == 0 && shown.stdout.contains(&note), "{shown:?}");
    fleet.client("a", &["restore", &format!("latest:{note}"), "--target", &fleet.file("one")]).well();
    assert!(fleet.path("one/note").exists());
    fleet.back_up("a").well();
    let newest = fleet.client("a", &["snapshots", "--path", &fleet.file("source"), "--latest", "1"]).well();
    assert_eq!(newest["snapshots"].as_array().unwrap().len(), 1);

    fleet.client("a", &["dump", "latest:docs"]).fails(2, "usage", &["--target"]);
    run(&mut dump(&fleet, "source", &["--json", "/etc"])).fails(2, "usage", &["two paths"]);
    run(&mut dump(&fleet, "source", &["--json", "--target", &fleet.file("out.tgz")])).fails(2, "usage", &["compress"]);
    run(&mut dump(&fleet, "source", &["--json"])).fails(2, "usage", &["--target"]);
    run(&mut dump(&fleet, "source", &["--json", "--target", &fleet.file("out.zip")])).fails(1, "invalid", &["exists"]);
    run(&mut dump(&fleet, "source/link", &["--json", "--target", &fleet.file("x")])).fails(
        1,
        "invalid",
        &["docs/note"],
    );

    let mut closed = dump(&fleet, "source/large", &[]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(closed.stdout.take());
    let closed = closed.wait_with_output().unwrap();
    assert_eq!((closed.status.code(), &closed.stderr[..]), (Some(1), &b""[..]));
}

/// Damages one chunk of the backup of `source/file`, and returns the file's content.
fn back_up_and_damage(fleet: &Fleet) -> Vec<u8> {
    let content = noise("file", 15 << 20);
    put(&fleet.path("source/other"), "other");
    fs::write(fleet.path("source/file"), &content).unwrap();
    fleet.back_up("a").well();
    let pack = objects(fleet, "").into_iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let pack = fs::OpenOptions::new().write(true).open(pack).unwrap();
    pack.write_all_at(b"damage", pack.metadata().unwrap().len() / 2).unwrap();
    content
}

#[test]
#[ignore = "variation"]
fn a_damaged_chunk_fails_any_archive() {
    let fleet = enrolled();
    back_up_and_damage(&fleet);

    let partial = dump(&fleet, "source", &[]).output().unwrap();
    assert!(partial.status.code() == Some(1) && String::from_utf8_lossy(&partial.stderr).contains("source/file"));
    fs::write(fleet.path("partial.tar"), partial.stdout).unwrap();
    assert_ne!(run(Command::new("tar").arg("-tf").arg(fleet.path("partial.tar"))).code, 0);
    run(&mut dump(&fleet, "source", &["--json", "--target", &fleet.file("out.zip")])).fails(1, "corrupt", &[]);
    assert!(!fleet.path("out.zip").exists());
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_damaged_chunk_fails_only_its_range_in_a_mount() {
    let fleet = enrolled();
    let content = back_up_and_damage(&fleet);
    let mounted = Mounted::start(fleet.client_command("a", &["mount"]), fleet.path("mount"));
    let file = fs::File::open(mounted.path("latest", &fleet.path("source/file"))).unwrap();
    let mut block = vec![0; 64 << 10];
    let mut failed = Vec::new();
    for (number, expected) in content.chunks(block.len()).enumerate() {
        match file.read_exact_at(&mut block, (number * expected.len()) as u64) {
            Ok(()) => assert!(block == expected),
            Err(error) => {
                assert_eq!(Errno::from_io_error(&error), Some(Errno::IO));
                failed.push(number);
            }
        }
    }
    // One contiguous range fails, which is no longer than the largest chunk.
    assert_eq!(failed.last().unwrap() - failed[0] + 1, failed.len());
    assert!(failed.len() <= protocol::limits::CHUNK_BYTES_MAX / block.len() + 1, "{failed:?}");
    assert_eq!(fs::read(mounted.path("latest", &fleet.path("source/other"))).unwrap(), b"other");
    drop(file);
    assert_eq!(mounted.stop(Signal::TERM), Some(3));
}
