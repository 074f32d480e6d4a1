//! Patterns mean the same in backups, restores and policies, and protected directories are never backed up.

use std::{fs, os::unix::fs::symlink};

use serde_json::Value;

use crate::support::fleet::{Done, Fleet, put, run};

/// A cluster with the client `c`, whose policy backs up `source`, which has these files beside `note`.
fn fleet_with(files: &[&str]) -> Fleet {
    let fleet = Fleet::ready().with_source(&[]);
    for name in files.iter() {
        put(&fleet.path(&format!("source/{name}")), "old");
    }
    fleet.enroll("c", &fleet.token(&[])).well();
    fleet
}

/// Runs a command of the client in `source`, which is also its home directory.
fn in_source(fleet: &Fleet, args: &[&str]) -> Done {
    run(fleet.client_command("c", args).current_dir(fleet.path("source")).env("HOME", fleet.path("source")))
}

#[track_caller]
fn assert_warns(done: &Done, words: &[&str]) {
    assert!(done.code == 0 && words.iter().all(|word| done.stderr.contains(word)), "{done:?}");
}

/// The paths of all files in the newest snapshot.
fn all_files(fleet: &Fleet) -> Vec<String> {
    let listed = fleet.client("c", &["snapshot", "ls", "latest", "/", "--recursive"]);
    let entries = listed.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    entries.filter(|entry| entry["kind"] == "file").map(|entry| entry["path"].as_str().unwrap().into()).collect()
}

#[test]
#[ignore = "variation"]
fn backup_and_restore_accept_the_same_spellings_of_a_path() {
    let fleet = fleet_with(&["docs/thesis"]);
    let source = fleet.file("source");
    let thesis = fleet.file("source/docs/thesis");
    let whole = format!("{}:{source}", fleet.client("c", &["snapshot", "create"]).well()["snapshot"].as_str().unwrap());
    put(thesis.as_ref(), "new work");
    let spellings = [&thesis, "/docs/thesis", "./docs/thesis", "~/docs/thesis", "$HOME/docs/thesis"];
    for (number, pattern) in spellings.into_iter().enumerate() {
        let made = in_source(&fleet, &["snapshot", "create", &source, "--exclude", pattern]);
        // Only the first backup has a predecessor with the file.
        let warnings = made.stderr.matches("Warning").count();
        assert!(made.code == 0 && warnings == usize::from(made.stderr.contains("now excluded")), "{made:?}");
        assert_eq!(fleet.stored("c"), ["note"], "{pattern}");

        let restored = in_source(&fleet, &["restore", &whole, &source, "--overwrite", "always", "--exclude", pattern]);
        assert_eq!((restored.code, &*fs::read_to_string(&thesis).unwrap()), (0, "new work"), "{pattern}");

        let target = fleet.path(&format!("target-{number}"));
        assert_eq!(in_source(&fleet, &["restore", &whole, target.to_str().unwrap(), "--include", pattern]).code, 0);
        assert!(target.join("docs/thesis").exists() && !target.join("note").exists(), "{pattern}");
    }
    let single = [&format!("{whole}/docs/thesis"), &fleet.file("source/docs"), "--overwrite", "always"];
    fleet.client("c", &[&["restore"], &single[..], &["--exclude", &thesis]].concat()).fails(1, "invalid", &["thesis"]);
    assert_eq!(fs::read_to_string(&thesis).unwrap(), "new work");
}

#[test]
fn exclusions_that_do_not_apply_are_reported() {
    let fleet = fleet_with(&["shared/.nobackup", "shared/file", "cache/CACHEDIR.TAG"]);
    rules_without_effect_are_reported(&fleet);
    named_paths_that_an_exclusion_matches_are_reported(&fleet);
}

fn rules_without_effect_are_reported(fleet: &Fleet) {
    fs::set_permissions(fleet.path("source/shared"), std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    let source = fleet.file("source");
    let target = fleet.file("target");
    let rules = ["--exclude", "/typo", "--exclude", "*.tmp", "--exclude-if-present", ".nobackup", "--exclude-caches"];
    let made = in_source(fleet, &[&["snapshot", "create", &source], &rules[..]].concat());
    assert_warns(&made, &["'/typo'", "shared/.nobackup is ignored", "cache/CACHEDIR.TAG is ignored"]);
    assert!(!made.stderr.contains("*.tmp"), "{made:?}");

    fleet.client("c", &["restore", "latest", &target, "--include", "typo"]).fails(1, "not_found", &["'typo'"]);
    let some = ["restore", "latest", &target, "--include", "note", "--include", "typo", "--exclude", "/gone"];
    assert_warns(&in_source(fleet, &some), &["--include 'typo'", "--exclude '/gone'"]);

    for rule in ["exclude+=./Downloads", "exclude+=$HOME/Downloads", "exclude+=~/Downloads"] {
        fleet.operator(&["policy", "set", "cluster", rule]).fails(1, "invalid", &["absolute path"]);
    }
}

fn named_paths_that_an_exclusion_matches_are_reported(fleet: &Fleet) {
    let names = ["d/id.key", "d/private/deep/file", "d/marked/file", "d/ignored", "d/plain", "d/marked/.skip"];
    for name in names.iter() {
        put(&fleet.path(name), "x");
    }
    put(&fleet.path("d/.nuthatchignore"), "ignored");
    put(&fleet.path("list"), &names.map(|name| fleet.file(name)).join("\n"));
    fleet.operator(&["policy", "set", "cluster", &format!("exclude+={}", fleet.file("d/private"))]).well();
    let notes = |args: &[&str]| fleet.client("c", &[&["backup"], args].concat()).well()["notes"].to_string();
    let list = fleet.file("list");
    let top = fleet.file("d");
    let listed = ["--files-from", &list, "--exclude", "*.key", "--exclude-if-present", ".skip"];
    // The ignore file counts only if its directory is a source.
    for (notes, count) in [(notes(&listed), 3), (notes(&[&listed[..], &[&top]].concat()), 4)] {
        assert_eq!(
            names.into_iter().filter(|name| notes.contains(name)).collect::<Vec<_>>(),
            names[..count],
            "{notes}"
        );
    }
    assert!(!notes(&[&top, "--exclude", "/*", "--exclude", "!/plain"]).contains("even though"));
}

#[test]
fn command_line_and_fixed_policy_take_precedence_over_ignore_files() {
    let fleet = fleet_with(&["private/secret.txt", "public.txt"]);
    put(&fleet.path("source/.nuthatchignore"), "*\n!*/\n!*.txt\n");
    let source = fleet.file("source");
    let rule = format!("exclude+={}", fleet.file("source/private"));
    for args in [&[&source, "--exclude", "private/"][..], &["--set", &rule]] {
        assert_warns(&in_source(&fleet, &[&["snapshot", "create"], args].concat()), &["'!*/' is overruled"]);
        assert_eq!(fleet.stored("c"), ["public.txt"], "{args:?}");
    }
    fleet.set("cluster", &[&rule]);
    fleet.client("c", &["snapshot", "create"]).well();
    assert_eq!(fleet.stored("c"), ["private/secret.txt", "public.txt"]);
    fleet.set("cluster", &[&rule, "--fixed"]);
    fleet.client("c", &["snapshot", "create"]).well();
    assert_eq!(fleet.stored("c"), ["public.txt"]);
}

#[test]
#[ignore = "variation"]
fn rules_apply_below_a_source_that_is_a_symbolic_link() {
    let fleet = fleet_with(&["sub/private", "sub/public"]);
    let link = fleet.file("link");
    let source = fleet.file("source");
    symlink(&source, &link).unwrap();
    fleet.client("c", &["snapshot", "create", &format!("{link}/"), "--exclude", &format!("{link}/*/private")]).well();
    assert_eq!(fleet.stored("c"), ["note", "sub/public"]);
    fleet.client("c", &["snapshot", "create", &format!("{link}/sub"), "-e", &format!("{source}/sub/private")]).well();
    assert_eq!(all_files(&fleet), [format!("{link}/sub/public")]);

    fleet.set("cluster", &[&format!("sources={link}"), &format!("exclude+={link}/sub/private")]);
    fleet.set("cluster", &["--path", &format!("{link}/sub"), "exclude+=public"]);
    fleet.client("c", &["snapshot", "create"]).well();
    assert_eq!(fleet.stored("c"), ["note"]);
    for (name, is_included) in [("note", true), ("sub/private", false), ("sub/public", false)] {
        assert_eq!(fleet.operator(&["policy", "test", "c", &format!("{link}/{name}")]).well()["included"], is_included);
    }
}

#[test]
fn data_directory_is_in_no_backup() {
    let fleet = Fleet::ready().with_source(&[]);
    let source = fleet.file("source");
    let data = fleet.file("source/data");
    fs::create_dir(&data).unwrap();
    // The client knows its directory only by another name.
    symlink(&data, fleet.path("c")).unwrap();
    fleet.enroll("c", &fleet.token(&[])).well();
    put(&fleet.path("source/.nuthatchignore"), "!*\n");
    put(&fleet.path("source/data/sub/inner/file"), "x");
    for args in [&[][..], &[&*source], &[&source, "--exclude", "!data"]] {
        fleet.client("c", &[&["snapshot", "create"], args].concat()).well();
        assert_eq!(fleet.stored("c"), [".nuthatchignore", "note"], "{args:?}");
    }
    fs::hard_link(fleet.path("c/client"), fleet.path("source/second-name")).unwrap();
    let made = fleet.client("c", &["snapshot", "create", &source, &format!("{data}/client")]);
    assert_eq!((made.code, fleet.stored("c")), (3, vec![".nuthatchignore".to_owned(), "note".into()]), "{made:?}");

    symlink(fleet.path("source/data/sub"), fleet.path("deep")).unwrap();
    for path in [data, fleet.file("c/"), fleet.file("c/client"), fleet.file("deep/inner")] {
        fleet.client("c", &["snapshot", "create", &path]).fails(1, "invalid", &["data directory"]);
    }
}

#[test]
#[ignore = "variation"]
fn built_in_storage_is_not_backed_up_into_itself() {
    let fleet = fleet_with(&[]);
    let other = Fleet::ready();
    fleet.client("c", &["snapshot", "create"]).well();
    assert_warns(&in_source(&fleet, &["snapshot", "create", &fleet.file("storage")]), &["objects/buckets is excluded"]);
    assert!(all_files(&fleet).iter().all(|path| !path.contains("/buckets/")));
    let inside = fleet.file("storage/objects/buckets/bucket");
    fleet.client("c", &["snapshot", "create", &inside]).fails(1, "invalid", &["storage"]);
    // The storage of another repository is ordinary data.
    fleet.client("c", &["snapshot", "create", &other.file("storage")]);
    assert!(all_files(&fleet).iter().any(|path| path.starts_with(&other.file("storage/objects/buckets"))));
}

#[test]
#[ignore = "variation"]
fn snapshots_of_other_tools_do_not_defeat_exclusions() {
    let fleet =
        fleet_with(&[".snapshots/1/info.xml", ".snapshots/1/snapshot/ada/private", "ada/private", "ada/letter"]);
    let source = fleet.file("source");
    fleet.set("cluster", &[&format!("exclude+={source}/ada/private")]);
    for sources in [source.clone(), format!("{source}/*")] {
        fleet.set("cluster", &[&format!("sources={sources}")]);
        fleet.client("c", &["snapshot", "create"]).well();
        assert_eq!(fleet.stored("c"), ["ada/letter", "note"], "{sources}");
    }
    fleet.set("cluster", &[&format!("sources={source}/.snapshots/*/snapshot")]);
    fleet.client("c", &["snapshot", "create"]).well();
    assert_eq!(fleet.stored("c"), [".snapshots/1/snapshot/ada/private"]);
}
