//! Each kind of attribute against each kind of refusal, in backups and in restores.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
};

use self::Report::{Error, Note, Silent};
use super::destinations::{Mount, enrolled, tool};
use crate::support::fleet::{Done, Fleet, put, run};

/// What a command says about a refusal. The words occur once, however many files are affected.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Report {
    Silent,
    Note(&'static str),
    Error(&'static str),
}

const DENIED: &str = "Permission denied";
const BROKEN: &str = "Input/output error";
const FULL: &str = "No space left on device";

/// The view of `refusing_fs.py`, the report of a backup from it, and that of a restore to it. Owners, modes and times
/// come with `stat`, so a backup has no call for them that could be refused. It reads flags only where there are any.
const TABLE: [(&str, Report, Report); 27] = [
    ("list-ENOTSUP", Silent, Silent),
    ("list-ENODATA", Silent, Silent),
    ("list-EINVAL", Silent, Silent),
    ("list-EACCES", Note(DENIED), Silent),
    ("list-EIO", Error(BROKEN), Silent),
    ("xattr-ENOTSUP", Silent, Note("cannot store some attributes")),
    ("xattr-EACCES", Note(DENIED), Note(DENIED)),
    ("xattr-EIO", Error(BROKEN), Error(BROKEN)),
    ("xattr-ENOSPC", Error(FULL), Error(FULL)),
    ("acl-ENOTSUP", Silent, Error("without access control lists")),
    ("acl-EACCES", Error(DENIED), Error(DENIED)),
    ("acl-EIO", Error(BROKEN), Error(BROKEN)),
    ("owner-ENOTSUP", Silent, Note("without the original owners")),
    ("owner-EPERM", Silent, Note("without the original owners")),
    ("owner-EACCES", Silent, Error(DENIED)),
    ("owner-EIO", Silent, Error(BROKEN)),
    ("mode-ENOTSUP", Silent, Note("without the original permissions")),
    ("mode-EPERM", Silent, Note("without the original permissions")),
    ("mode-EACCES", Silent, Error(DENIED)),
    ("mode-EIO", Silent, Error(BROKEN)),
    ("time-ENOTSUP", Silent, Note("without the original modification times")),
    ("time-EACCES", Silent, Note(DENIED)),
    ("time-EIO", Silent, Error(BROKEN)),
    ("flags-ENOTSUP", Silent, Silent),
    ("flags-ENOTTY", Silent, Silent),
    ("flags-EACCES", Silent, Note(DENIED)),
    ("flags-EIO", Silent, Error(BROKEN)),
];

/// Only the first two have an ACL, which sets the mode too.
const FILES: [&str; 4] = ["file1", "file2", "file3", "file4"];

fn assert_report(done: &Done, expected: Report, view: &str) {
    let about_files = done.stderr.lines().filter(|line| line.contains("/file")).count();
    let (code, words) = match expected {
        Silent => (0, None),
        Note(words) => (0, Some(words)),
        Error(words) => (3, Some(words)),
    };
    assert_eq!(done.code, code, "{view}: {done:?}");
    match words {
        Some(words) => assert_eq!(done.stderr.matches(words).count(), 1, "{view}: {done:?}"),
        None => assert_eq!(about_files, 0, "{view}: {done:?}"),
    }
    for false_alarm in ["could not be backed up", "could not be restored", "is full"] {
        assert!(!done.stderr.contains(false_alarm), "{view}: {done:?}");
    }
}

fn assert_contents(fleet: &Fleet, directory: &str) {
    for name in FILES {
        assert_eq!(fs::read_to_string(fleet.path(directory).join(name)).unwrap(), name, "{directory}");
    }
}

fn has_acl(fleet: &Fleet, file: &str) -> bool {
    tool("getfacl", &["--numeric", &fleet.file(file)]).contains("user:1002:r--")
}

#[test]
#[ignore = "needs root, FUSE, python3-fusepy, ACLs and chattr flags"]
fn refused_attribute_costs_no_content_and_is_reported_once() {
    let fleet = enrolled();
    for name in FILES {
        let file = fleet.file(&format!("behind/source/{name}"));
        put(file.as_ref(), name);
        chown(&file, Some(1001), Some(1001)).unwrap();
        tool("chmod", &["644", &file]);
        tool("setfattr", &["-n", "user.note", "-v", "kept", &file]);
        tool("setfattr", &["-n", "security.NTACL", "-v", "private", &file]);
        tool("touch", &["-d", "2020-02-02", &file]);
        tool("chattr", &["+d", &file]);
        if FILES[..2].contains(&name) {
            tool("setfacl", &["-m", "u:1002:r", &file]);
        }
    }
    let command = |args: &[&str]| run(&mut fleet.client_command("a", args));
    let local = fleet.client("a", &["backup", &fleet.file("behind/source")]).well();
    let local = format!("{}:{}", local["snapshot"].as_str().unwrap(), fleet.file("behind/source"));
    let script = include_str!("refusing_fs.py");
    let _mount = Mount::new("/usr/bin/python3", &["-c", script, &fleet.file("behind")], fleet.path("views"));

    for (view, of_backup, of_restore) in TABLE {
        let source = fleet.file(&format!("views/{view}/source"));
        assert_report(&command(&["backup", &source]), of_backup, view);
        if of_backup != Silent {
            // The next backup must not take the files for complete, and counts one problem at most.
            let again = fleet.client("a", &["backup", &source]);
            let problems = u64::from(matches!(of_backup, Error(_)));
            assert_eq!(again.json()["problems"], problems, "{view}: {again:?}");
        }
        let out = format!("from-{view}");
        let restored = fleet.client("a", &["restore", &format!("latest:{source}"), &fleet.file(&out)]).well();
        assert_eq!(restored["never_saved"], 0, "{view}");
        if view == "acl-EIO" {
            let dumped = command(&["dump", &format!("latest:{source}"), "--target", &fleet.file("dump.tar")]);
            assert!(dumped.stderr.contains(BROKEN) && !dumped.stderr.contains("may be missing"), "{dumped:?}");
        }
        assert_contents(&fleet, &out);
        let file = format!("{out}/file2");
        assert_eq!(has_acl(&fleet, &file), !view.starts_with("acl"), "{view}");
        let nt_acl = tool("getfattr", &["--only-values", "-n", "security.NTACL", &fleet.file(&file)]);
        assert_eq!(nt_acl, "private", "{view}");

        let target = fleet.file(&format!("views/{view}/to-{view}"));
        assert_report(&command(&["restore", &local, &target]), of_restore, view);
        assert_contents(&fleet, &format!("behind/to-{view}"));
        assert_eq!(has_acl(&fleet, &format!("behind/to-{view}/file2")), !view.starts_with("acl"), "{view}");
    }

    // A restore finishes in a directory whose attributes cannot be listed, and in one that refuses them.
    for view in ["list-EIO", "mode-EIO", "time-EIO"] {
        let directory = format!("behind/files-{view}");
        fs::create_dir(fleet.path(&directory)).unwrap();
        fs::set_permissions(fleet.path(&directory), fs::Permissions::from_mode(0o711)).unwrap();
        let done = fleet.client("a", &["restore", &local, &fleet.file(&format!("views/{view}/files-{view}"))]);
        let problems = done.json()["problem_list"].to_string();
        assert!(!problems.contains(&format!("files-{view}\"")), "{view}: {done:?}");
        assert_contents(&fleet, &directory);
    }
    put(&fleet.path("behind/files/mine"), "mine");
    fleet.client("a", &["restore", &local, &fleet.file("views/list-EIO/files")]).well();
    assert_contents(&fleet, "behind/files");
}

#[test]
#[ignore = "needs root"]
fn unrelated_destination_is_no_error_and_stops_a_deletion_in_advance() {
    let fleet = enrolled();
    put(&fleet.path("source/file"), "stored");
    put(&fleet.path("out/mine"), "mine");
    tool("chmod", &["700", &fleet.file("source")]);
    tool("chmod", &["755", &fleet.file("out"), &fleet.file("")]);
    fleet.back_up("a").well();
    let from = format!("latest:{}", fleet.file("source"));
    let out = fleet.file("out");
    let restore =
        |more: &[&str]| fleet.client("a", &[&["restore", &from, &out, "--overwrite", "always"], more].concat());

    restore(&["--delete", "--yes"]).fails(1, "invalid", &["Nothing was changed", "owner 0:0 and the mode 700"]);
    assert!(!fleet.path("out/file").exists());
    let done = restore(&[]);
    assert!(done.code == 0 && done.stdout.contains("only their owners can reach"), "{done:?}");
    assert_eq!(fs::metadata(fleet.path("out/file")).unwrap().mode() & 0o077, 0);
    assert_eq!(fs::metadata(&out).unwrap().mode() & 0o777, 0o755);

    tool("chmod", &["700", &out]);
    restore(&["--delete", "--yes"]).well();
    assert!(fleet.path("out/file").exists() && !fleet.path("out/mine").exists());
}

#[test]
#[ignore = "needs root"]
fn destination_that_admits_another_group_gets_private_files() {
    let fleet = enrolled();
    put(&fleet.path("source/file"), "stored");
    put(&fleet.path("out/mine"), "mine");
    let source = fleet.file("source");
    let out = fleet.file("out");
    tool("chmod", &["750", &out]);
    for (stored_mode, group, is_exposed) in [("700", 0, true), ("750", 1001, true), ("750", 0, false)] {
        tool("chmod", &[stored_mode, &source]);
        fleet.back_up("a").well();
        chown(&out, None, Some(group)).unwrap();
        let done = fleet.client("a", &["restore", &format!("latest:{source}"), &out, "--overwrite", "never"]);
        let is_private = fs::metadata(fleet.path("out/file")).unwrap().mode() & 0o040 == 0;
        assert_eq!((done.code, is_private), (0, is_exposed), "{done:?}");
        fs::remove_file(fleet.path("out/file")).unwrap();
    }
}
