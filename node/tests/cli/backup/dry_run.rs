//! The exit code of a backup's dry run.

use crate::support::fleet::{Fleet, put};

#[test]
#[ignore = "variation"]
fn a_dry_run_exits_as_the_backup_does() {
    let fleet = Fleet::ready();
    fleet.enroll("c", &fleet.token(&[])).well();
    for path in ["source/disk/file", "source/other/file"] {
        put(&fleet.path(path), "x");
    }
    let disk = fleet.file("source/disk");
    let other = fleet.file("source/other");
    let set = |change: &str| fleet.operator(&["policy", "set", "cluster", change]).well();
    let both_exit = |code: i32, paths: &[&str]| {
        for command in [&["backup", "--dry-run"][..], &["backup"]] {
            let done = fleet.client("c", &[command, paths].concat());
            assert_eq!(done.code, code, "{command:?}: {done:?}");
        }
    };
    set("quota=1GB");
    both_exit(0, &[&disk, &other]);
    std::fs::remove_file(fleet.path("source/disk/file")).unwrap();
    both_exit(3, &[&disk, &other]);

    set(&format!("sources={other}"));
    put(&fleet.path("source/other/.nuthatchignore"), "\0");
    both_exit(3, &[]);
    set("file_errors=fail");
    both_exit(1, &[]);
    set("quota=1kB");
    both_exit(1, &[&other]);
}
