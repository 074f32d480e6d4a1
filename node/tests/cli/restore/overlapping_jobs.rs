//! Tests of restoring a folder that two jobs back up with different exclusions.

use std::fs;

use serde_json::json;

use crate::{
    emergencies::{lost_machine::recover, recovery_kits::keep},
    support::{
        agent::eventually,
        fleet::{Fleet, Node, nuthatch, put, run},
        host::split_line,
        trees::{files_below, restored_path},
    },
    web::fleet_page::Web,
};

/// The folder has the note from `hourly`, the poster from `main`, and not the file that was deleted between them.
#[track_caller]
fn assert_whole(folder: &std::path::Path) {
    let contents = ["note", "art/poster.psd", "art/deleted.psd"].map(|name| fs::read_to_string(folder.join(name)).ok());
    assert_eq!(contents, [Some("new".into()), Some("old".into()), None], "{folder:?}");
}

#[test]
fn folder_is_whole_by_every_way_of_restoring() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    let work = fleet.file("source/work");
    fleet.set("cluster", &["--job", "hourly", &format!("sources={work}"), "exclude+=*.psd"]);
    fleet.set("cluster", &["--job", "main", "exclude+=note"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let kit = keep(&fleet, "a", "kit");
    for name in ["note", "art/poster.psd", "art/deleted.psd"] {
        put(&fleet.path("source/work").join(name), "old");
    }
    let main = fleet.back_up("a").well()["snapshot"].clone();
    put(&fleet.path("source/work/note"), "new");
    fs::remove_file(fleet.path("source/work/art/deleted.psd")).unwrap();
    let hourly = fleet.client("a", &["backup", "--job", "hourly"]).well()["snapshot"].as_str().unwrap().to_owned();

    command_adds_the_other_job(&fleet, &main);
    page_adds_the_other_job(&fleet, &hourly);
    order_adds_the_other_job(&fleet, main.as_str().unwrap());

    // The newest snapshot has excluded the poster, but `main` would store it again.
    let poster = fleet.file("source/work/art/poster.psd");
    fleet.client("a", &["snapshot", "rewrite", "--remove", &poster, "--yes"]).fails(1, "invalid", &["still exists"]);

    // A directory is in the way of the first job's file, and the success of the second job must not hide that.
    let restored = restored_path(&fleet.path("source/work"), &fleet.path("back"));
    put(&restored.join("note/obstacle"), "");
    let args = ["--to", &fleet.file("back"), "--overwrite", "if-changed", "--yes"];
    let stuck = recover(&fleet, "new", &kit, &args);
    assert_eq!((stuck.code, &stuck.json()["restored"][1]["problems"]), (3, &json!(0)), "{stuck:?}");
    fs::remove_dir_all(restored.join("note")).unwrap();

    assert_eq!(recover(&fleet, "new", &kit, &args).well()["cautions"], json!([]));
    assert_whole(&restored);
}

fn command_adds_the_other_job(fleet: &Fleet, main: &serde_json::Value) {
    let address = format!("latest:{}", fleet.file("source/work"));
    let restore =
        |to: &str, more: &[&str]| fleet.client("a", &[&["restore", &address, &fleet.file(to)], more].concat());
    let done = restore("out", &[]).well();
    assert_eq!([&done["files"], &done["cautions"], &done["layers"][0]["snapshot"]], [&json!(2), &json!([]), main]);
    assert_whole(&fleet.path("out"));

    // A collision with the other job's file is found before anything is written.
    fs::remove_file(fleet.path("out/note")).unwrap();
    put(&fleet.path("out/art/poster.psd"), "edited");
    restore("out", &[]).fails(1, "invalid", &["poster.psd"]);
    assert!(!fleet.path("out/note").exists());

    put(&fleet.path("out/extra"), "new");
    restore("out", &["--overwrite", "always", "--delete", "--yes"]).well();
    assert!(!fleet.path("out/extra").exists());
    assert_whole(&fleet.path("out"));

    assert_eq!(restore("art", &["--path", "art"]).well()["files"], 1);
    assert_eq!(restore("psd", &["--include", "*.psd"]).well()["files"], 1);
    restore("pdf", &["--include", "*.pdf"]).fails(1, "not_found", &["--include"]);
    restore("none", &["--exclude", "*", "--exclude", "!*.pdf"]).fails(1, "not_found", &["every file"]);
    fleet.client("a", &["dump", &address, "--target", &fleet.file("work.zip")]).well();
    fleet.client("a", &["dump", &address, "--target", &fleet.file("work.tar")]).well();
    tar::Archive::new(fs::File::open(fleet.path("work.tar")).unwrap()).unpack(fleet.path("unpacked")).unwrap();
    assert_whole(&fleet.path("unpacked/work"));

    // An id means one snapshot.
    let by_id = format!("{}:{}", main.as_str().unwrap(), fleet.file("source/work"));
    assert_eq!(fleet.client("a", &["restore", &by_id, &fleet.file("one")]).well()["cautions"], json!([]));
    assert!(fleet.path("one/art/deleted.psd").exists() && !fleet.path("one/note").exists());
}

/// Runs the restore that a caution advises, into this directory.
pub(super) fn follow(fleet: &Fleet, caution: &str, directory: &str) -> serde_json::Value {
    let command = caution.split('`').nth(1).unwrap().replace('\'', "").replace("DIRECTORY", &fleet.file(directory));
    run(nuthatch().args(&split_line(&command)[1..]).arg("--json")).well()
}

fn page_adds_the_other_job(fleet: &Fleet, hourly: &str) {
    let mut command = nuthatch();
    command.args(["web", "--json", "--home", &fleet.file("none"), "--data-dir", &fleet.file("a")]);
    let web = Web::start_my_backups(command);
    let work = fleet.file("source/work");
    let preview = web.get(&format!("/restore/confirm?snapshot={hourly}&path={work}"));
    let preview = preview.is(200, &["latest:"]);
    let archive = web.get(&format!("/restore/download/tar?snapshot={hourly}&path={work}"));
    assert!(!archive.is(200, &["work/art/poster.psd"]).body.contains("nuthatch-missing-files.txt"));
    web.post("/restore/jobs", &[("snapshot", hourly), ("path", &work)]).is(303, &[]);
    eventually(|| web.get("/restore/jobs/1").body, |page| page.contains("The restore is complete"));
    assert_whole(preview.between("<dd class=\"mono path\">", "<").as_ref());
}

fn order_adds_the_other_job(fleet: &Fleet, main: &str) {
    let config = fleet.path("a.toml");
    let base = fleet.path("restores");
    let data = fleet.path("a");
    put(&config, &format!("data_dir = {data:?}\nroles = [\"client\"]\n[client]\nrestore_dir = {base:?}\n"));
    let order = || fleet.operator(&["order", "restore", "a", &fleet.file("source/work"), "--wait", "2m"]);

    // The order fails while the other job's snapshot cannot be read.
    let objects = files_below(&fleet.path("storage/objects"));
    let commit = objects.iter().find(|path| path.to_str().unwrap().contains(main)).unwrap();
    fs::rename(commit, fleet.path("lost")).unwrap();
    fs::remove_dir_all(data.join("cache")).unwrap();
    let _agent = Node::start(&config, &["client "]);
    let lacking = order();
    assert_eq!((lacking.code, &lacking.json()["failed"]), (1, &json!(1)), "{lacking:?}");
    fs::rename(fleet.path("lost"), commit).unwrap();

    let done = order().well();
    assert_whole(&base.join(done["restore"]["directory"].as_str().unwrap()).join("work"));
}

#[test]
#[ignore = "variation"]
fn a_file_that_no_backup_could_read_makes_a_restore_incomplete() {
    use std::os::unix::fs::PermissionsExt as _;
    if rustix::process::geteuid().is_root() {
        return eprintln!("skipped: root can read every file");
    }
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.set("cluster", &["--job", "hourly", &format!("sources={}", fleet.file("source/work")), "exclude+=*.psd"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    for name in ["work/note", "work/locked.psd", "secret/diary.txt", "letter.txt"] {
        put(&fleet.path("source").join(name), "text");
    }
    let set_mode = |name: &str, mode| fs::set_permissions(fleet.path(name), fs::Permissions::from_mode(mode)).unwrap();
    set_mode("source/work/locked.psd", 0);
    set_mode("source/secret", 0);
    assert_eq!(fleet.client("a", &["backup", "--job", "main"]).code, 3);
    set_mode("source/secret", 0o700);
    fleet.client("a", &["backup", "--job", "hourly"]).well();

    for (folder, options, lacking) in [
        ("source", &[][..], 2),
        ("source/work", &[], 1),
        ("source", &["--include", "*.txt"], 1),
        ("source", &["--exclude", "secret/", "--exclude", "*.psd"], 0),
        ("source/work/note", &[], 0),
    ] {
        let restore = ["restore", &format!("latest:{}", fleet.file(folder)), &fleet.file("out"), "--dry-run"];
        let done = fleet.client("a", &[&restore, options].concat());
        let found = (done.code, &done.json()["never_saved"], &done.json()["complete"]);
        assert_eq!(
            found,
            (3 * lacking.min(1), &json!(lacking), &json!(lacking == 0)),
            "{folder} {options:?}: {done:?}"
        );
    }
    let dump = ["dump", &format!("latest:{}", fleet.file("source/work")), "--target", &fleet.file("work.tar")];
    assert_eq!(fleet.client("a", &dump).code, 3);
}
