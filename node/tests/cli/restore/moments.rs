//! Tests of restoring a machine with two jobs at an earlier moment, and of a folder that was emptied.

use std::fs;

use serde_json::{Value, json};

use super::overlapping_jobs::follow;
use crate::{
    emergencies::{lost_machine::recover, recovery_kits::keep},
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
        host::isolated,
        trees::{assert_same_content, copy_tree, files_below, noise, put_noise, restored_path},
    },
};

fn kinds(done: &Value) -> Vec<&str> {
    done["cautions"].as_array().unwrap().iter().map(|caution| caution["kind"].as_str().unwrap()).collect()
}

fn back_up(fleet: &Fleet, job: &str) -> String {
    fleet.client("a", &["backup", "--job", job]).well()["snapshot"].as_str().unwrap().to_owned()
}

/// The job `shop` has a folder that `main` excludes.
fn machine_with_shop() -> Fleet {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "keep_last=9"]);
    let shop = fleet.file("source/shop");
    fleet.set("cluster", &["--job", "shop", &format!("sources={shop}")]);
    fleet.set("cluster", &["--job", "main", &format!("exclude+={shop}")]);
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

#[test]
#[ignore = "needs script"]
fn last_good_state_has_the_files_of_every_job() {
    let fleet = machine_with_shop();
    let kit = keep(&fleet, "a", "kit");
    for name in (0..40).flat_map(|number| ["documents", "shop"].map(|folder| format!("source/{folder}/{number}.txt"))) {
        put(&fleet.path(&name), &data_encoding::BASE32.encode(&noise(&name, 6000)));
    }
    for day in ["1", "2", "3"] {
        put(&fleet.path("source/shop/today"), day);
        back_up(&fleet, "main");
        back_up(&fleet, "shop");
    }
    copy_tree(&fleet.path("source"), &fleet.path("good"));
    let restore = |more: &[&str]| fleet.client("a", &[&["restore"], more].concat());
    assert_eq!(kinds(&restore(&["latest", &fleet.file("early"), "--at", "last-good"]).well()), ["no_hold"]);

    for file in files_below(&fleet.path("source")) {
        put_noise(&file, file.to_str().unwrap(), 9700);
    }
    back_up(&fleet, "main");
    back_up(&fleet, "shop");
    let listed = || fleet.client("a", &["snapshots"]).well()["snapshots"].as_array().unwrap().clone();
    eventually(listed, |all| all.iter().all(|snapshot| snapshot["held"] == true));
    let assert_good = |copy: &str| {
        assert_same_content(&fleet.path("good"), &restored_path(&fleet.path("source"), &fleet.path(copy)));
    };

    restore(&["latest", &fleet.file("all"), "--at", "last-good"]).well();
    assert_good("all");

    // The attacker has kept the size and the time of a file.
    let disguised = restored_path(&fleet.path("source/shop/today"), &fleet.path("all"));
    let modified = fs::metadata(&disguised).unwrap().modified().unwrap();
    fs::write(&disguised, "X").unwrap();
    fs::File::options().write(true).open(&disguised).unwrap().set_modified(modified).unwrap();
    restore(&["latest", &fleet.file("all"), "--at", "last-good", "--overwrite", "if-changed"]).well();
    assert_good("all");

    // A script that asks for the newest state gets a caution that leads to the good one.
    let newest = recover(&fleet, "new", &kit, &["--to", &fleet.file("newest"), "--at", "now", "--yes"]).well();
    assert_eq!(kinds(&newest), ["held", "held"]);
    let mut notes = newest["notes"].as_array().unwrap().iter().filter_map(Value::as_str);
    follow(&fleet, notes.find(|note| note.contains("To get its files")).unwrap(), "advised");
    assert_good("advised");

    let mut terminal = isolated("script");
    let line = r#"exec "$PROGRAM" recover --orchestrator "$ADDRESS" --kit-file kit --data-dir new --to asked"#;
    terminal.args(["--quiet", "--return", "--command", line, "/dev/null"]).current_dir(fleet.path(""));
    terminal
        .env("PROGRAM", nuthatch().get_program())
        .env("SHELL", "/bin/sh")
        .env("ADDRESS", &fleet.orchestrator.said[0]);
    put(&fleet.path("answers"), "y\ny\n");
    let asked = run(terminal.stdin(fs::File::open(fleet.path("answers")).unwrap()));
    assert!(asked.code == 0 && asked.stdout.contains("Restore the last good state"), "{asked:?}");
    assert_good("asked");

    // A link in place of a directory keeps the first run from finishing.
    let shop = restored_path(&fleet.path("source/shop"), &fleet.path("back"));
    fs::create_dir_all(shop.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("elsewhere", &shop).unwrap();
    let back = ["--to", &fleet.file("back"), "--overwrite", "if-changed", "--yes"];
    let recover_at = |at: &[&str]| recover(&fleet, "new", &kit, &[&back, at].concat());
    assert_eq!(recover_at(&["--at", "last-good"]).code, 3);
    fs::remove_file(&shop).unwrap();
    recover_at(&["--at", "0s"]).fails(1, "invalid", &["another moment"]);
    assert_eq!(kinds(&recover_at(&["--at", "last-good"]).well()), ["last_good"]);
    assert_good("back");
    recover_at(&["--at", "2001-01-01"]).fails(1, "not_found", &["no snapshot from that moment"]);
}

#[test]
#[ignore = "variation"]
fn restore_says_what_its_moment_lacks() {
    let fleet = machine_with_shop();
    for name in ["source/music/song", "source/shop/orders", "source/letter"] {
        put(&fleet.path(name), name);
    }
    let with_music = back_up(&fleet, "main");
    fs::remove_file(fleet.path("source/music/song")).unwrap();
    back_up(&fleet, "main");
    back_up(&fleet, "main");
    back_up(&fleet, "shop");
    let restore = |snapshot: &str, folder: &str, to: &str| {
        fleet.client("a", &["restore", &format!("{snapshot}:{}", fleet.file(folder)), &fleet.file(to)]).well()
    };

    let emptied = restore("latest", "source/music", "music");
    assert_eq!((kinds(&emptied), &emptied["files"]), (vec!["emptied"], &json!(0)));
    assert!(emptied["cautions"][0]["message"].as_str().unwrap().contains(&format!("with {}:", &with_music[..8])));
    assert_eq!(restore(&with_music, "source/music", "music")["files"], 1);

    // An empty source may be a missing disk, so the restore takes the earlier files, and says so.
    fs::rename(fleet.path("source/shop/orders"), fleet.path("orders")).unwrap();
    fleet.client("a", &["backup", "--job", "shop"]);
    let filled = restore("latest", "source/shop", "shop");
    assert!(kinds(&filled).contains(&"path_partly_in_newer") && filled["files"] == 1, "{filled}");

    assert_eq!(kinds(&restore("latest~1", "source", "before")), ["job_absent"]);

    // A deleted folder has the state in which any job last saw it.
    fs::remove_dir(fleet.path("source/music")).unwrap();
    put(&fleet.path("source/work/draft/one"), "old");
    back_up(&fleet, "main");
    put(&fleet.path("source/work/draft/one"), "new");
    fleet.client("a", &["backup", &fleet.file("source/work/draft")]).well();
    fs::remove_dir_all(fleet.path("source/work")).unwrap();
    fleet.set("cluster", &["--job", "all", &format!("sources={}", fleet.file("source"))]);
    back_up(&fleet, "main");
    back_up(&fleet, "all");
    restore("latest", "source/work", "work");
    assert_eq!(fs::read_to_string(fleet.path("work/draft/one")).unwrap(), "new");
}

#[test]
#[ignore = "variation"]
fn each_job_decides_on_the_deletions_in_its_part_of_a_folder() {
    let fleet = machine_with_shop();
    fleet.set("cluster", &["--job", "hourly", &format!("sources={}", fleet.file("source/work"))]);
    for name in ["source/work/note", "source/shop/orders", "source/letter"] {
        put(&fleet.path(name), "old");
    }
    back_up(&fleet, "shop");
    back_up(&fleet, "main");
    put(&fleet.path("source/work/added"), "new");
    back_up(&fleet, "hourly");

    let source = fleet.file("source");
    for name in ["source/extra", "source/work/extra"] {
        put(&fleet.path(name), "later");
    }
    let address = format!("latest:{source}");
    let restore = ["restore", &address, &source, "--overwrite", "always", "--delete", "--yes"];
    fleet.client("a", &restore).well();
    let exists = |name: &str| fleet.path("source").join(name).exists();
    assert_eq!(["extra", "work/extra", "work/added", "shop/orders"].map(exists), [false, false, true, true]);

    fleet.set("cluster", &["--job", "hourly", "exclude+=*.psd"]);
    put(&fleet.path("source/work/poster.psd"), "old");
    back_up(&fleet, "main");
    back_up(&fleet, "hourly");
    for name in ["source/work/note", "source/work/junk", "source/work/poster.psd"] {
        put(&fleet.path(name), "changed");
    }
    fleet.client("a", &restore).well();
    let read = |name: &str| fs::read_to_string(fleet.path("source/work").join(name)).ok();
    assert_eq!(["note", "junk", "poster.psd"].map(read), [Some("old".into()), None, Some("old".into())]);

    // After a backup by hand, the other folders are still repaired.
    fleet.client("a", &["backup", &fleet.file("source/work")]).well();
    put(&fleet.path("source/letter"), "bad");
    fleet.client("a", &[&restore[..5], &["--path", "work", "--path", "letter"]].concat()).well();
    assert_eq!(fs::read_to_string(fleet.path("source/letter")).unwrap(), "old");

    // It is all of `latest` only until the next backup.
    let files = |to: &str| fleet.client("a", &["restore", "latest", &fleet.file(to)]).well()["files"].clone();
    assert_eq!(files("alone"), 3);
    back_up(&fleet, "hourly");
    assert_eq!(files("together"), files_below(&fleet.path("source")).len());

    // A deleted folder also has the files that the job which last saw it excludes.
    back_up(&fleet, "main");
    back_up(&fleet, "hourly");
    fs::remove_dir_all(fleet.path("source/work")).unwrap();
    back_up(&fleet, "main");
    fleet.client("a", &["restore", &format!("{address}/work"), &fleet.file("source/work"), "--at", "now"]).well();
    assert_eq!(["note", "poster.psd"].map(read), [Some("old".into()), Some("old".into())]);
}
