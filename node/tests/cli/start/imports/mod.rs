//! Imports of tar archives, and of the histories of real restic, real Borg and recordings of Kopia.
//!
//! A history has three snapshots, or as many as `NUTHATCH_TEST_IMPORT_SNAPSHOTS` says.

mod incomplete;
pub mod kopia;

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink},
    },
    path::{Path, PathBuf},
    process::Command,
};

use rustix::fs::{CWD, FileType, FlockOperation, Mode, XattrFlags};
use serde_json::{Value, json};

use crate::support::{
    fleet::{Done, Fleet, put, run},
    trees::{noise, paths_below},
};

const DAY_MS: u64 = 86_400_000;
/// 2020-03-01 12:00:00 UTC.
const FIRST_MS: u64 = 1_583_064_000_000;

fn enrolled() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("c", &fleet.token(&[])).well();
    fleet
}

#[track_caller]
fn succeed(command: &mut Command) -> Done {
    let done = run(command);
    assert_eq!(done.code, 0, "{command:?}: {done:?}");
    done
}

/// Makes files of every kind that needs no privilege.
fn make_source(source: &Path) {
    put(&source.join("sub/small"), "small\n");
    put(&source.join("empty"), "");
    put(&source.join("n".repeat(150)), "a long name");
    put(&source.join(OsStr::from_bytes(b"odd\xff\nname")), "an odd name");
    fs::write(source.join("large"), noise("large", 2 << 20)).unwrap();
    fs::hard_link(source.join("large"), source.join("sub/hard")).unwrap();
    symlink("t".repeat(150), source.join("sub/link")).unwrap();
    rustix::fs::mknodat(CWD, source.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    fs::set_permissions(source.join("sub/small"), Permissions::from_mode(0o4751)).unwrap();
    rustix::fs::setxattr(source.join("large"), "user.binary", b"a\nb\0\xff", XattrFlags::empty()).unwrap();
    // user::rwx user:4242:r-- group::r-x mask::r-x other::---
    let entries = [(1, 7, u32::MAX), (2, 4, 4242), (4, 5, u32::MAX), (16, 5, u32::MAX), (32, 0, u32::MAX)];
    let entries = entries.map(|(tag, may, id)| [[tag, 0, may, 0], id.to_le_bytes()].concat());
    let acl = [vec![2, 0, 0, 0], entries.concat()].concat();
    rustix::fs::setxattr(source.join("sub"), "system.posix_acl_access", &acl, XattrFlags::empty()).unwrap();
}

/// The properties of a file that a restore must bring back.
#[derive(Debug, PartialEq, Eq)]
struct Seen {
    mode: u32,
    owner: (u32, u32),
    mtime: (i64, i64),
    links: u64,
    /// The hash of the content or of the link's target.
    content: blake3::Hash,
    xattrs: [Option<Vec<u8>>; 2],
}

type Tree = BTreeMap<PathBuf, Seen>;

fn tree(root: &Path) -> Tree {
    let mut tree = Tree::new();
    for path in paths_below(root).into_iter().chain([root.to_owned()]) {
        let stat = fs::symlink_metadata(&path).unwrap();
        let content = match FileType::from_raw_mode(stat.mode()) {
            FileType::RegularFile => fs::read(&path).unwrap(),
            FileType::Symlink => fs::read_link(&path).unwrap().as_os_str().as_bytes().to_vec(),
            _ => Vec::new(),
        };
        let xattr = |name: &str| {
            let mut value = [0_u8; 256];
            let len = rustix::fs::lgetxattr(&path, name, &mut value[..]).ok()?;
            Some(value[..len].to_vec())
        };
        let seen = Seen {
            mode: stat.mode(),
            owner: (stat.uid(), stat.gid()),
            mtime: (stat.mtime(), stat.mtime_nsec()),
            links: stat.nlink(),
            content: blake3::hash(&content),
            xattrs: ["user.binary", "system.posix_acl_access"].map(xattr),
        };
        tree.insert(path.strip_prefix(root).unwrap().to_owned(), seen);
    }
    tree
}

/// Restores the directory `path` of a snapshot.
fn restored(fleet: &Fleet, snapshot: &Value, path: &str) -> PathBuf {
    let id = snapshot.as_str().unwrap();
    fleet.client("c", &["restore", &format!("{id}:{path}"), &fleet.file(id)]).well();
    fleet.path(id)
}

fn snapshots(fleet: &Fleet) -> Vec<Value> {
    fleet.client("c", &["snapshot", "list"]).well()["snapshots"].as_array().unwrap().clone()
}

fn assert_backup_stores_almost_nothing(fleet: &Fleet) {
    let backup = fleet.client("c", &["snapshot", "create", &fleet.file("source")]).well();
    assert!(backup["bytes_read"].as_u64() >= Some(2 << 20), "{backup}");
    assert!(backup["bytes_stored"].as_u64() < Some(20_000), "{backup}");
}

#[test]
#[ignore = "needs GNU tar, extended attributes and ACLs"]
fn archives_of_gnu_tar_restore_identically_and_deduplicate() {
    let fleet = enrolled();
    let runs = 30;
    let source = fleet.file("source");
    let archive = fleet.file("archive.tar");
    make_source(source.as_ref());
    // More runs of data than a GNU header and its first extension have room for.
    let sparse = File::create(fleet.path("source/sparse")).unwrap();
    for run in 1..=runs {
        sparse.write_all_at(&noise(run.to_string(), 4096), run << 17).unwrap();
    }
    sparse.set_len((runs + 2) << 17).unwrap();
    for format in ["--sparse-version=1.0", "--sparse-version=0.1", "--sparse-version=0.0", "--format=gnu"] {
        let is_pax = format != "--format=gnu";
        let more: &[&str] =
            if is_pax { &["--format=pax", "--acls", "--xattrs", "--xattrs-include=user.*"] } else { &[] };
        succeed(Command::new("tar").args(more).args([format, "--sparse", "-cf", &archive, "-C", &source, "."]));
        let options = ["--source", &source, "--time", "2020-03-01T12:00Z", "--host", "old", "--tag", "t"];
        let imported = fleet.client("c", &[&["import", "tar", &archive][..], &options].concat()).well();
        let target = restored(&fleet, &imported["snapshot"], &source);
        let mut expected = tree(source.as_ref());
        if !is_pax {
            for seen in expected.values_mut() {
                (seen.mtime.1, seen.xattrs) = (0, [None, None]);
            }
        }
        assert_eq!(tree(&target), expected, "{format}");
        assert!(fs::metadata(target.join("sparse")).unwrap().blocks() <= 2 * sparse.metadata().unwrap().blocks());
    }
    let listed = &snapshots(&fleet)[0];
    // The archive has no entry for the source's parent, and a restore in place must not change that directory.
    let parent = Path::new(&source).parent().unwrap();
    fs::set_permissions(parent, Permissions::from_mode(0o710)).unwrap();
    let imported = fleet.client("c", &["import", "tar", &archive, "--source", &source]).well();
    // Without --time, it has the time of its newest entry, which this format gives in whole seconds.
    assert_eq!(imported["taken_ms"].as_u64().unwrap() % 1000, 0, "{imported}");
    let copy = restored(&fleet, &imported["snapshot"], parent.to_str().unwrap());
    assert_eq!(fs::metadata(copy).unwrap().mode() & 0o7777, 0o710);
    let facts = ["imported", "taken_ms", "host", "tags", "paths"].map(|key| &listed[key]);
    assert_eq!(json!(facts), json!([true, FIRST_MS, "old", ["t"], [source]]));
    assert_backup_stores_almost_nothing(&fleet);
}

fn append(builder: &mut tar::Builder<Vec<u8>>, name: &str, flag: u8, mode: u64, content: &[u8]) {
    let mut header = tar::Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    // In base 256, as Go writes a mode that does not fit in seven octal digits.
    header.as_old_mut().mode = (mode | (1 << 63)).to_be_bytes();
    header.set_entry_type(tar::EntryType::new(flag));
    header.set_size(content.len() as u64);
    // An ordinary user gets a setuid bit back only on their own files.
    header.set_uid(rustix::process::geteuid().as_raw().into());
    header.set_gid(rustix::process::getegid().as_raw().into());
    header.set_cksum();
    builder.append(&header, content).unwrap();
}

fn archive(entries: &[(&str, u8, u64, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for &(name, flag, mode, content) in entries.iter() {
        append(&mut builder, name, flag, mode, content);
    }
    builder.into_inner().unwrap()
}

#[test]
fn a_bad_archive_makes_no_snapshot() {
    let fleet = enrolled();
    let import = |bytes: &[u8]| {
        fs::write(fleet.path("input"), bytes).unwrap();
        let input = File::open(fleet.path("input")).unwrap();
        run(fleet.client_command("c", &["import", "tar", "-", "--json"]).stdin(input))
    };
    let sound = archive(&[("d/e/b", b'0', 0o600, b"old"), ("d/a", b'0', 0o600, b"a"), ("d/e/b", b'0', 0o600, b"new")]);
    import(&sound[..1024]).fails(1, "invalid", &["truncated", "no snapshot"]);
    import(&sound[..514]).fails(1, "invalid", &["truncated"]);
    import(b"\x28\xb5\x2f\xfd").fails(1, "invalid", &["compressed", "zstd -dc"]);
    import(&archive(&[("a/../../b", b'0', 0o600, b"")])).fails(1, "invalid", &["a/../../b", "leave the root"]);
    // Only gzip's exit code shows that its checksum is wrong, because the archive itself is complete.
    fs::write(fleet.path("input"), &sound).unwrap();
    succeed(Command::new("gzip").arg(fleet.path("input")));
    let mut damaged = fs::read(fleet.path("input.gz")).unwrap();
    *damaged.iter_mut().nth_back(7).unwrap() ^= 1;
    fs::write(fleet.path("damaged.gz"), damaged).unwrap();
    fleet.client("c", &["import", "tar", &fleet.file("damaged.gz")]).fails(
        1,
        "invalid",
        &["damaged.gz", "gzip failed"],
    );
    let at = |time: &str| fleet.client("c", &["import", "tar", &fleet.file("input.gz"), "--time", time]);
    at("1960-01-01").fails(2, "usage", &["1970"]);
    assert!(snapshots(&fleet).is_empty());

    assert_eq!(at("2020-03-01").well()["files"], 2);
    let target = restored(&fleet, &import(&sound).well()["snapshot"], "/d");
    assert_eq!(fs::read_to_string(target.join("e/b")).unwrap(), "new");
}

/// Makes a history with a real program, imports it, and compares each snapshot with that program's own restore.
///
/// `back_up` gets the number and time of a snapshot. `restore` gets its name and a target, and returns the restored
/// source. `lose` applies the losses of the export.
fn import_history(
    fleet: &Fleet,
    program: &str,
    environment: &[(&str, String)],
    back_up: impl Fn(u64, &str),
    restore: impl Fn(&str, &Path) -> PathBuf,
    lose: impl Fn(&mut Tree),
) -> Vec<Value> {
    let count: u64 = std::env::var("NUTHATCH_TEST_IMPORT_SNAPSHOTS").map_or(3, |count| count.parse().unwrap());
    make_source(&fleet.path("source"));
    for day in 0..count {
        fs::write(fleet.path(&format!("source/sub/day{day}")), noise(format!("day {day}"), 100_000)).unwrap();
        put(&fleet.path("source/changing"), &day.to_string());
        let _ = fs::remove_file(fleet.path(&format!("source/sub/day{}", day.wrapping_sub(2))));
        back_up(day, &format!("2020-03-{:02} 12:00:00", 1 + day));
    }
    // The old program has made its cache and its other files in `home-of-old`.
    let old_files = || ["old", "home-of-old"].map(|directory| tree(&fleet.path(directory)));
    let before = old_files();
    fs::create_dir(fleet.path("temporary")).unwrap();
    let import = |more: &[&str]| {
        let mut command = fleet.client_command("c", &[&["import", program, "--json"][..], more].concat());
        run(command.envs(environment.iter().cloned()).env("TZ", "JST-9").env("TMPDIR", fleet.path("temporary"))).well()
    };
    let preview = import(&["--dry-run"]);
    assert!(preview["pending"] == count && snapshots(fleet).is_empty(), "{preview}");
    assert_eq!(import(&["--snapshot", preview["snapshots"][0]["name"].as_str().unwrap()])["imported"], 1);
    let rest = import(&[]);
    assert!(rest["imported"] == count - 1 && rest["skipped"] == 1, "{rest}");
    assert_eq!(old_files(), before, "the old program's files have changed");
    assert_eq!(fs::read_dir(fleet.path("temporary")).unwrap().count(), 0);

    let listed = snapshots(fleet);
    let source = fleet.file("source");
    assert_eq!(listed.len() as u64, count);
    for (day, (row, listed)) in (0..).zip(rest["snapshots"].as_array().unwrap().iter().zip(&listed)) {
        let facts = ["id", "taken_ms", "paths"].map(|key| &listed[key]);
        assert_eq!(json!(facts), json!([row["snapshot"], FIRST_MS + day * DAY_MS, [source]]));
        let name = row["name"].as_str().unwrap();
        let target = fleet.path(&format!("own{day}"));
        fs::create_dir(&target).unwrap();
        let mut expected = tree(&restore(name, &target));
        lose(&mut expected);
        assert_eq!(tree(&restored(fleet, &row["snapshot"], &source)), expected, "snapshot {day}");
    }
    assert_backup_stores_almost_nothing(fleet);
    listed
}

#[test]
#[ignore = "needs restic"]
fn a_history_of_restic_restores_as_restic_restores_it() {
    let fleet = enrolled();
    let environment = [
        ("RESTIC_REPOSITORY", fleet.file("old")),
        ("RESTIC_PASSWORD", "test".into()),
        ("RESTIC_CACHE_DIR", fleet.file("home-of-old")),
    ];
    let restic = |args: &[&str]| {
        succeed(
            Command::new("restic").envs(environment.clone()).env("TZ", "UTC").current_dir(fleet.path("")).args(args),
        )
    };
    restic(&["init"]);
    let back_up = |day: u64, time: &str| {
        // restic stores a relative source under its relative name.
        let source = if day == 1 { "source".into() } else { fleet.file("source") };
        restic(&["backup", "--host", "old", "--tag", "a,b", "--time", time, &source]);
    };
    let restore = |name: &str, target: &Path| {
        restic(&["restore", name, "--target", target.to_str().unwrap()]);
        let relative = target.join("source");
        if relative.exists() { relative } else { target.join(&fleet.file("source")[1..]) }
    };
    let lose = |tree: &mut Tree| {
        tree.remove(Path::new("pipe"));
        for seen in tree.values_mut() {
            seen.mtime = (seen.mtime.0 + seen.mtime.1 / 500_000_000, 0);
        }
        for name in ["large", "sub/hard"] {
            tree.get_mut(Path::new(name)).unwrap().links = 1;
        }
    };
    let listed = import_history(&fleet, "restic", &environment, back_up, restore, lose);
    assert!(listed.iter().all(|it| it["host"] == "old" && it["tags"] == json!(["a", "b"])), "{listed:?}");

    let table = run(&mut fleet.client_command("c", &["snapshot", "list"])).stdout;
    assert!(table.contains(" HOST ") && table.contains(" old "), "{table}");

    // restic leaves a snapshot that it cannot read out of its list, and exits with 0.
    put(&fleet.path(&format!("old/snapshots/{}", "ab".repeat(32))), &"damaged".repeat(20));
    let mut again = fleet.client_command("c", &["import", "restic", "--json"]);
    let done = run(again.envs(environment.clone()).env("RESTIC_HOST", "another"));
    assert!(done.code == 3 && done.json()["skipped"] == listed.len(), "{done:?}");
    assert!(done.json().to_string().contains("restic cannot read abababab"), "{done:?}");
}

#[test]
#[ignore = "needs borg"]
fn a_history_of_borg_restores_as_borg_restores_it() {
    let fleet = enrolled();
    let environment = [
        ("BORG_REPO", fleet.file("old")),
        ("BORG_PASSPHRASE", "test".into()),
        ("BORG_BASE_DIR", fleet.file("home-of-old")),
    ];
    let borg = |directory: &Path, args: &[&str]| {
        succeed(Command::new("borg").envs(environment.clone()).current_dir(directory).args(args))
    };
    borg(&fleet.path(""), &["init", "--encryption=repokey"]);
    let back_up = |day: u64, time: &str| {
        let time = time.replace(' ', "T");
        let name = format!("::day{day}");
        borg(&fleet.path(""), &["create", "--comment", "note", "--timestamp", &time, &name, &fleet.file("source")]);
    };
    let restore = |name: &str, target: &Path| {
        borg(target, &["extract", &format!("::{name}")]);
        target.join(&fleet.file("source")[1..])
    };
    let lose = |tree: &mut Tree| tree.values_mut().for_each(|seen| seen.mtime.1 = 0);
    let listed = import_history(&fleet, "borg", &environment, back_up, restore, lose);
    assert_eq!(listed[0]["description"], "day0: note");
}

/// Installs a script and returns its path.
fn install(fleet: &Fleet, name: &str, script: &str) -> String {
    // `sh` writes the script, because a descriptor that this process had open for writing could keep it from running.
    succeed(Command::new("sh").args(["-c", r#"printf %s "$1" > "$0" && chmod +x "$0""#, &fleet.file(name), script]));
    fleet.file(name)
}
