//! Tests of restores into places that differ from the original: by kinds of entries, links, spelling and privacy.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
};

use crate::support::{
    fleet::{Done, Fleet, put},
    trees::assert_same_content,
};

const COMPOSED: &str = "Pr\u{e9}sentations";
const DECOMPOSED: &str = "Pre\u{301}sentations";

fn backed_up(files: &[&str]) -> Fleet {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    for name in files {
        put(&fleet.path("source").join(name), "old");
    }
    fleet
}

fn restore(fleet: &Fleet, folder: &str, target: &str, options: &[&str]) -> Done {
    let address = format!("latest:{}", fleet.file(folder));
    fleet.client("a", &[&["restore", &address, &fleet.file(target)], options].concat())
}

#[test]
fn a_rollback_puts_back_entries_of_another_kind_and_follows_no_link() {
    let fleet = backed_up(&["site/config", "site/assets/logo", "site/cache"]);
    fleet.set("cluster", &["exclude+=*.key"]);
    let site = |name: &str| fleet.path("source/site").join(name);
    symlink("assets", site("current")).unwrap();
    fs::hard_link(site("cache"), site("second")).unwrap();
    fleet.back_up("a").well();
    let roll_back = |folder: &str, more: &[&str]| {
        restore(&fleet, folder, folder, &[&["--overwrite", "if-changed", "--delete"], more].concat())
    };
    restore(&fleet, "source/site", "original", &[]).well();
    let unchanged = roll_back("source/site", &["--yes"]).well();
    assert_eq!([&unchanged["files"], &unchanged["others"], &unchanged["unchanged"]], [0, 0, 5]);

    put(&fleet.path("shared/other"), "of somebody else");
    fs::remove_dir_all(site("assets")).unwrap();
    symlink(fleet.path("shared"), site("assets")).unwrap();
    roll_back("source/site/assets", &["--yes"]).fails(1, "invalid", &["symbolic link", "shared"]);
    for name in ["config", "current"] {
        fs::remove_file(site(name)).unwrap();
        put(&site(name).join("inner"), "new");
    }

    // A directory with a file that no backup would have is never deleted.
    put(&site("config/private.key"), "new");
    assert_eq!(roll_back("source/site", &[]).code, 3);
    roll_back("source/site", &["--yes"]).fails(1, "invalid", &["nothing was changed"]);
    assert!(site("current/inner").exists());
    fs::remove_file(site("config/private.key")).unwrap();

    let preview = roll_back("source/site", &[]).well();
    assert!(site("config/inner").exists());
    let done = roll_back("source/site", &["--yes"]).well();
    assert_eq!([&preview["deletion"]["deleted"], &done["deletion"]["deleted"]], [5, 5]);
    assert_same_content(&fleet.path("original"), &site(""));
    assert_eq!(fs::read_dir(fleet.path("shared")).unwrap().count(), 1);

    for name in ["new", "excluded.key"] {
        put(&site(name), "new");
    }
    assert_eq!(restore(&fleet, "source/site", "source/site", &["--overwrite", "if-changed"]).well()["extra"], 1);
}

#[test]
#[ignore = "variation"]
fn a_typed_name_matches_the_other_unicode_form() {
    let talk = format!("{DECOMPOSED}/talk");
    let fleet = backed_up(&[&talk, "index"]);
    fleet.back_up("a").well();
    assert_eq!(restore(&fleet, &format!("source/{COMPOSED}"), "by-address", &[]).well()["files"], 1);
    assert_eq!(restore(&fleet, "source", "by-path", &["--path", COMPOSED, "--path", "index"]).well()["files"], 2);
    assert_eq!(restore(&fleet, "source", "by-pattern", &["--include", "Pr\u{e9}s*"]).well()["files"], 1);
    let typed_talk = fleet.file(&format!("source/{COMPOSED}/talk"));
    assert_eq!(fleet.client("a", &["versions", &typed_talk]).well()["versions"].as_array().unwrap().len(), 1);

    let typed_source = format!("sources={}", fleet.file(&format!("source/{COMPOSED}")));
    fleet.set("cluster", &["--job", "typed", &typed_source]);
    assert_eq!(fleet.client("a", &["backup", "--job", "typed"]).well()["files"], 1);

    // The newer layer must also win below a start that is typed in the other form.
    fleet
        .set("cluster", &["--job", "hourly", &format!("sources={}", fleet.file(&format!("source/{DECOMPOSED}/work")))]);
    let draft = fleet.path(&format!("source/{DECOMPOSED}/work/draft"));
    for (job, text) in [("main", "1"), ("hourly", "2")] {
        put(&draft, text);
        fleet.client("a", &["backup", "--job", job]).well();
    }
    put(&draft, "3");
    let typed = format!("source/{COMPOSED}");
    restore(&fleet, &typed, &typed, &["--overwrite", "if-changed", "--delete", "--yes"]).well();
    assert!(fs::read_to_string(&draft).unwrap() == "2" && !fleet.path(&typed).exists());

    let newer = [&talk, &format!("{DECOMPOSED}/handout")].map(|name| fleet.path("source").join(name));
    newer.iter().for_each(|file| put(file, "new"));
    restore(&fleet, "source", "source", &["--overwrite", "always", "--delete", "--yes", "--exclude", COMPOSED]).well();
    assert_eq!(newer.map(|file| fs::read_to_string(file).unwrap()), ["new"; 2]);
}

#[test]
#[ignore = "variation"]
fn files_of_a_private_home_stay_private_elsewhere() {
    let fleet = backed_up(&["ada/Documents/letter"]);
    let set_mode = |name: &str, mode| fs::set_permissions(fleet.path(name), fs::Permissions::from_mode(mode)).unwrap();
    let mode = |name: &str| fs::metadata(fleet.path(name)).unwrap().permissions().mode() & 0o777;
    put(&fleet.path("public/other"), "");
    for (name, mode) in [
        ("", 0o755),
        ("public", 0o755),
        ("source/ada", 0o700),
        ("source/ada/Documents", 0o755),
        ("source/ada/Documents/letter", 0o644),
    ] {
        set_mode(name, mode);
    }
    fleet.back_up("a").well();

    for (folder, target, checked, expected) in [
        ("source/ada/Documents", "public/folder", "public/folder", 0o700),
        ("source/ada/Documents/letter", "public", "public/letter", 0o600),
        ("source/ada/Documents/letter", "public/new", "public/new/letter", 0o644),
        ("source/ada/Documents", "source/ada/copy", "source/ada/copy", 0o755),
        ("source/ada", "public/home", "public/home/Documents", 0o755),
    ] {
        restore(&fleet, folder, target, &[]).well();
        assert_eq!(mode(checked), expected, "{checked}");
    }

    // A directory that exists keeps its mode, so its entries must do without its protection.
    put(&fleet.path("public/all/ada/other"), "");
    for name in ["public/all", "public/all/ada"] {
        set_mode(name, 0o755);
    }
    restore(&fleet, "source", "public/all", &["--overwrite", "never"]).well();
    assert!(["public/all/ada", "public/all/ada/Documents"].map(mode).contains(&0o700));
}
