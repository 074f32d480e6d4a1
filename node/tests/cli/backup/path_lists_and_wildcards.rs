//! The dry run and the path lists of a backup, wildcard sources, further ignore files, and `restore --delete`.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use serde_json::Value;

use crate::support::{
    fleet::{Done, Fleet, put, run},
    host::isolated,
};

fn fleet_with(files: &[&str]) -> Fleet {
    let fleet = Fleet::ready().with_source(&[]);
    write(&fleet, files);
    fleet.enroll("c", &fleet.token(&[])).well();
    fleet
}

fn write(fleet: &Fleet, files: &[&str]) {
    for name in files.iter() {
        put(&fleet.path(&format!("source/{name}")), "12345");
    }
}

fn objects(done: &Done) -> Vec<Value> {
    done.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The listed paths below `source` whose object has this value.
fn listed(fleet: &Fleet, done: &Done, key: &str, value: &str) -> Vec<String> {
    let prefix = format!("{}/", fleet.file("source"));
    let chosen = objects(done).into_iter().filter(|line| line[key] == value && line["directory"] != true);
    chosen.filter_map(|line| Some(line["path"].as_str()?.strip_prefix(&prefix)?.to_owned())).collect()
}

#[test]
fn dry_run_predicts_a_backup_of_listed_paths() {
    let fleet = fleet_with(&["a/kept", "a/BIG.ISO", "a/build/one", "a/build/two", "b/kept", "unlisted"]);
    put(&fleet.path("source/a/.kopiaignore"), "build/\n");
    fleet.set("cluster", &["ignore_file_names=.kopiaignore"]);
    put(&fleet.path("list"), &format!("# two paths\n{}\n{}\n", fleet.file("source/a"), fleet.file("source/b/kept")));
    let list = fleet.file("list");
    let create = ["snapshot", "create", "--files-from", &list, "--iexclude", "*.iso"];

    let dry = fleet.client("c", &[&create[..], &["--dry-run", "--exclude", "*.tmp,*.bak"]].concat());
    let lines = objects(&dry);
    let totals = objects(&dry).pop().unwrap();
    assert!(dry.code == 0 && totals["files"] == 3 && totals["bytes_excluded"] == 15, "{dry:?}");
    assert!(totals["notes"].to_string().contains("commas"), "{dry:?}");
    let build = lines.iter().find(|line| line["path"] == fleet.file("source/a/build")).unwrap();
    assert!(build["bytes"] == 10 && build["reason"].to_string().contains(".kopiaignore"), "{build}");
    assert_eq!(fleet.client("c", &["snapshot", "show", "latest"]).code, 1);

    let quiet = run(&mut fleet.client_command("c", &[&create[..], &["--quiet"]].concat()));
    assert!(quiet.code == 0 && quiet.stdout.is_empty() && !quiet.stderr.contains("backing up"), "{quiet:?}");
    let stored = fleet.client("c", &["snapshot", "ls", "latest", "/", "--recursive"]);
    assert_eq!(listed(&fleet, &stored, "kind", "file"), ["a/.kopiaignore", "a/kept", "b/kept"]);
    assert_eq!(listed(&fleet, &dry, "action", "include"), listed(&fleet, &stored, "kind", "file"));

    fleet.typing("c", &["snapshot", "create", "--files-from", "-"], "\n").fails(1, "invalid", &["no paths"]);
}

#[test]
#[ignore = "variation"]
fn wildcard_source_keeps_its_series_as_matches_change() {
    let fleet = fleet_with(&["ann/docs/a", "ann/music/a", "guest/docs/a"]);
    let source = fleet.file("source");
    fleet.set("cluster", &[&format!("sources={source}/*/docs"), &format!("exclude+={source}/guest")]);
    let back_up = || {
        let created = fleet.client("c", &["snapshot", "create"]).json();
        assert_eq!(created["problems"], 0, "{created}");
        let id = created["snapshot"].as_str().unwrap().to_owned();
        let files = fleet.client("c", &["snapshot", "ls", &id, "/", "--recursive"]);
        assert!(!files.stdout.contains("/proc/sys"), "{files:?}");
        let review = fleet.operator(&["snapshot", "retention", "c"]).well();
        let own = review["snapshots"].as_array().unwrap().iter().find(|it| it["id"] == id).unwrap();
        (own["lineage"].as_str().unwrap().to_owned(), listed(&fleet, &files, "kind", "file"))
    };
    let (series, files) = back_up();
    assert_eq!(files, ["ann/docs/a"]);
    write(&fleet, &["bob/docs/b"]);
    // Matches that lead into /proc or to the data directory are left out without an error.
    for (name, target) in [("kernel", PathBuf::from("/proc/sys/kernel/random")), ("own", fleet.path("c"))] {
        fs::create_dir(fleet.path(&format!("source/{name}"))).unwrap();
        symlink(target, fleet.path(&format!("source/{name}/docs"))).unwrap();
    }
    assert_eq!(back_up(), (series.clone(), vec!["ann/docs/a".into(), "bob/docs/b".into()]));
    for (name, is_included) in [("bob/docs/b", true), ("guest/docs/a", false), ("ann/music/a", false)] {
        let tested = fleet.operator(&["policy", "test", "c", &format!("{source}/{name}")]).well();
        assert_eq!(tested["included"], is_included, "{name}");
    }

    fleet.set("cluster", &[&format!("sources+={source}/*/typo")]);
    fleet.client("c", &["snapshot", "create"]).fails(1, "invalid", &["typo matches nothing"]);
    write(&fleet, &["*/docs/literal"]);
    let (other, files) = back_up();
    assert!(other != series && files == ["*/docs/literal"], "{files:?}");
}

#[test]
fn restore_previews_deletions_and_makes_them_with_yes() {
    let fleet = fleet_with(&["dir/kept", "old.tmp"]);
    let source = fleet.file("source");
    fleet.client("c", &["snapshot", "create", &source, "--exclude", "*.tmp"]).well();
    let time = || fs::metadata(fleet.path("source/dir")).unwrap().modified().unwrap();
    let original_time = time();
    write(&fleet, &["dir/new", "new.tmp"]);
    put(&fleet.path("outside/precious"), "x");
    symlink(fleet.path("outside"), fleet.path("source/link")).unwrap();
    fs::remove_file(fleet.path("source/dir/kept")).unwrap();
    let exists = |name: &str| fleet.path(&format!("source/{name}")).exists();

    let from = format!("latest:{source}");
    let restore = ["restore", &from, &source, "--overwrite", "if-changed", "--delete"];
    for more in [&[][..], &["--yes", "--dry-run"]] {
        let preview = fleet.client("c", &[&restore[..], more].concat());
        assert_eq!(listed(&fleet, &preview, "deed", "delete"), ["dir/new", "link"]);
        assert_eq!(listed(&fleet, &preview, "deed", "spare"), ["new.tmp", "old.tmp"]);
        assert!(preview.code == 0 && exists("dir/new") && !exists("dir/kept"), "{preview:?}");
    }
    let done = fleet.client("c", &[&restore[..], &["--yes"]].concat()).well();
    assert!(done["deletion"]["acted"] == true && done["deletion"]["deleted"] == 2, "{done}");
    assert_eq!(["dir/kept", "old.tmp", "new.tmp", "dir/new", "link"].map(exists), [true, true, true, false, false]);
    assert!(fleet.path("outside/precious").exists());
    assert_eq!(time(), original_time);
}

#[test]
#[ignore = "needs root"]
fn restore_deletes_nothing_in_a_bind_mount_below_a_linked_target() {
    let fleet = fleet_with(&["kept"]);
    fleet.client("c", &["backup", &fleet.file("source")]).well();
    for name in ["target/extra", "target/bound/hidden", "outside/precious"] {
        put(&fleet.path(name), "x");
    }
    symlink(fleet.path("target"), fleet.path("link")).unwrap();

    let from = format!("latest:{}", fleet.file("source"));
    let args = ["restore", &from, &fleet.file("link"), "--overwrite", "if-changed", "--delete", "--yes", "--json"];
    let restore = fleet.client_command("c", &args);
    let mut mounted = isolated("unshare");
    mounted.args(["--mount", "sh", "-ec", r#"mount --bind outside target/bound; exec "$0" "$@""#]);
    mounted.arg(restore.get_program()).args(restore.get_args()).current_dir(fleet.dir.path());
    let done = run(&mut mounted);
    assert!(fleet.path("outside/precious").exists() && !fleet.path("target/extra").exists(), "{done:?}");
}
