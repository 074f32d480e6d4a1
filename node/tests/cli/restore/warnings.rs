//! A restore gives the newest files, and says so when its result may not be what the user wants.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use serde_json::{Value, json};
use testkit::Process;

use crate::{
    backup::deduplication::published,
    emergencies::recovery_kits::{by_kit, keep},
    emergencies::rollback::{without_later_witnesses, witnesses},
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Fleet, Node, nuthatch, put, run},
        trees::{Noise, put_noise, put_noise_files},
    },
    web::fleet_page::send,
};

fn enrolled() -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

/// A fleet whose client `a` has its recovery kit in the file `kit`.
fn enrolled_with_kit() -> Fleet {
    let fleet = enrolled();
    keep(&fleet, "a", "kit");
    fleet
}

fn back_up(fleet: &Fleet) -> String {
    fleet.back_up("a").well()["snapshot"].as_str().unwrap().to_owned()
}

/// Backs up four files, and then only a new one. Returns the id of the first snapshot.
fn lose_files(fleet: &Fleet) -> String {
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
    let full = back_up(fleet);
    fs::remove_dir_all(fleet.path("source")).unwrap();
    put(&fleet.path("source/fresh"), "fresh");
    back_up(fleet);
    full
}

/// Checks that the first Restore page of client `a` has these texts.
fn assert_page_has(fleet: &Fleet, texts: &[&str]) {
    let mut command = nuthatch();
    command.args(["web", "--json", "--home", &fleet.file("none"), "--data-dir", &fleet.file("a")]);
    let mut web = Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let line = BufReader::new(web.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    let report: Value = serde_json::from_str(&line).unwrap();
    let host = format!("127.0.0.1:{}", report["port"]);
    let link = report["url"].as_str().unwrap().strip_prefix(&format!("http://{host}")).unwrap();

    let opened = send(&host, &format!("GET {link}"), &[("host", &host)], "");
    let cookie = opened.header("set-cookie").split(';').next().unwrap();
    let request = format!("GET {}/restore", opened.header("location").trim_end_matches('/'));
    send(&host, &request, &[("host", &host), ("cookie", cookie)], "").is(200, texts);
}

#[test]
fn latest_names_a_larger_snapshot_without_retention_and_with_a_kit() {
    let fleet = enrolled_with_kit();
    let full = lose_files(&fleet);
    let latest = format!("latest:{}", fleet.file("source"));
    let with_keys = fleet.client("a", &["restore", &latest, &fleet.file("one"), "--at", "now"]);
    let with_kit = by_kit(&fleet, &["restore", &latest, &fleet.file("two"), "--at", "now"]);
    for restored in [with_keys.well(), with_kit.well()] {
        assert_eq!(restored["larger_snapshots"], json!([full]));
        assert!(restored["notes"].to_string().contains("--at last-good"), "{restored}");
    }
    let listed = by_kit(&fleet, &["snapshot", "list"]).well();
    assert!(listed["notes"].to_string().contains(&format!("nuthatch restore {}", &full[..8])), "{listed}");
    assert_page_has(&fleet, &["Which files do you want?", &format!("/restore?snapshot={full}")]);

    let advised = by_kit(&fleet, &["restore", &latest.replace("latest:", &format!("{full}:")), &fleet.file("three")]);
    assert_eq!((&advised.well()["files"], &advised.well()["larger_snapshots"]), (&json!(4), &json!([])));
    // The advice would fail for a path that the larger snapshot lacks.
    let only_new = fleet.client("a", &["restore", &format!("{latest}/fresh"), &fleet.file("four")]);
    assert_eq!(only_new.well()["larger_snapshots"], json!([]));
}

#[test]
#[ignore = "variation"]
fn latest_from_storage_names_the_snapshot_before_replaced_data() {
    let fleet = enrolled_with_kit();
    let write = |seed: u8| {
        for number in 0..20 {
            put_noise(&fleet.path(&format!("source/f{number}")), [seed, number], 10_000 + usize::from(seed));
        }
    };
    write(1);
    back_up(&fleet);
    put(&fleet.path("source/fresh"), "fresh");
    let good = back_up(&fleet);
    write(2);
    back_up(&fleet);

    by_kit(&fleet, &["restore", "latest", &fleet.file("out")]).fails(1, "invalid", &["ransomware"]);
    let restored = by_kit(&fleet, &["restore", "latest", &fleet.file("out"), "--at", "now"]).well();
    assert_eq!(restored["larger_snapshots"], json!([good]));
    assert!(restored["notes"].to_string().contains("ransomware"), "{restored}");
}

#[test]
#[ignore = "variation"]
fn advice_leads_past_files_that_were_encrypted_and_then_deleted() {
    let fleet = enrolled();
    admin(&fleet, "policy set cluster keep_last=5").well();
    let back_up_noise = |seed: u8| {
        for number in 0..24 {
            put_noise(&fleet.path(&format!("source/f{number}")), [seed, number], 10_000);
        }
        back_up(&fleet)
    };
    let [_, good, _] = [1, 1, 2].map(back_up_noise);
    fs::remove_dir_all(fleet.path("source")).unwrap();
    put(&fleet.path("source/note"), "note");
    back_up(&fleet);

    admin(&fleet, "snapshot retention a").well();
    let cautions = || fleet.client("a", &["snapshot", "show", "latest"]).well()["cautions"].as_array().unwrap().clone();
    let shown = eventually(cautions, |cautions| cautions.len() == 1);
    assert_eq!(shown[0]["alternative"], json!(good), "{shown:?}");
    for args in [["find", "f7"], ["versions", &fleet.file("source/f7")]] {
        let done = run(nuthatch().args(args).env("NUTHATCH_DATA_DIR", fleet.path("a")));
        assert!(done.stderr.contains(&format!("nuthatch restore {}:", &good[..8])), "{done:?}");
    }
}

#[test]
#[ignore = "variation"]
fn machine_sees_its_holds_until_an_admin_releases_them() {
    let fleet = enrolled();
    admin(&fleet, "policy set cluster keep_last=5").well();
    let full = lose_files(&fleet);
    let list = || fleet.client("a", &["snapshot", "list"]).well();
    let larger = || {
        fleet.client("a", &["restore", "latest", &fleet.file("out"), "--at", "now", "--dry-run"]).well()["larger_snapshots"].clone()
    };
    admin(&fleet, "snapshot retention a").well();
    let listed = eventually(list, |listed| listed["snapshots"][0]["held"] == true);
    assert_eq!(listed["snapshots"][1]["held"], true);
    assert_eq!(larger(), json!([full]));
    assert_page_has(&fleet, &["Which files do you want?"]);
    let shown = fleet.client("a", &["snapshot", "show", "latest"]).well();
    assert!(shown["notes"].to_string().contains("have lost much data"), "{shown}");

    admin(&fleet, "snapshot release-holds a --yes").well();
    assert_eq!(list()["snapshots"][0]["held"], false);
    assert_eq!(larger(), json!([]));
}

#[test]
#[ignore = "variation"]
fn latest_of_a_kit_is_the_backup_after_a_rollback_of_the_orchestrator() {
    let mut fleet = enrolled_with_kit();
    let config = fleet.path("orchestrator.toml");
    put(&fleet.path("source/file"), "before the image");
    let mut made = vec![back_up(&fleet)];
    fleet.orchestrator.kill();
    let files = fs::read_dir(fleet.path("orchestrator")).unwrap().map(|entry| entry.unwrap().path());
    let image: Vec<_> = files.filter(|path| path.is_file()).map(|path| (fs::read(&path).unwrap(), path)).collect();
    let repository = fleet.path("storage/objects/buckets/bucket/fleet");
    let known = witnesses(&repository);

    fleet.orchestrator = Node::start(&config, &["listening on "]);
    for number in 0..4 {
        put(&fleet.path("source/file"), &format!("lost {number}"));
        made.push(back_up(&fleet));
    }
    fleet.orchestrator.kill();
    // The files keep their inodes, as in the image of a virtual machine.
    for (bytes, path) in image.iter() {
        fs::write(path, bytes).unwrap();
    }
    without_later_witnesses(&repository, &known, || {
        fleet.orchestrator = Node::start(&config, &["listening on "]);
        put(&fleet.path("source/file"), "after the rollback");
        made.push(back_up(&fleet));
    });

    let listed = by_kit(&fleet, &["snapshot", "list"]).well();
    let ids: Vec<_> = listed["snapshots"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()).collect();
    assert_eq!(ids, made);
    by_kit(&fleet, &["restore", "latest", &fleet.file("out")]).well();
    fleet.assert_restored("source", "out");
}

#[test]
#[ignore = "variation"]
fn kit_does_not_warn_of_index_segments_from_after_a_rotation() {
    let fleet = enrolled_with_kit();
    fleet.enroll("b", &fleet.token(&[])).well();
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
    fleet.back_up("b").well();
    published(&fleet);
    // The chunks are in the other client's segments, so the restore has to search those.
    back_up(&fleet);
    admin(&fleet, "domain rotate laptops --yes").well();
    put_noise_files(&fleet.path("other"), Noise { mebibytes: 1, seed: 2 });
    fleet.client("b", &["snapshot", "create", &fleet.file("other")]).well();
    published(&fleet);

    let restored = by_kit(&fleet, &["restore", "latest", &fleet.file("out")]);
    restored.well();
    assert!(!restored.stderr.contains("index segment"), "{restored:?}");
    fleet.assert_restored("source", "out");
}

#[test]
#[ignore = "variation"]
fn stale_journal_fails_a_restore_unless_it_is_deleted() {
    let fleet = enrolled();
    put(&fleet.path("source/app.db"), "SQLite format 3\0");
    back_up(&fleet);
    let wal = fleet.path("source/app.db-wal");
    fs::write(&wal, [&b"\x37\x7f\x06\x82"[..], &[1; 100]].concat()).unwrap();
    let latest = format!("latest:{}", fleet.file("source"));
    let target = fleet.file("source");
    let restore =
        |more: &[&str]| fleet.client("a", &[&["restore", &latest, &target, "--overwrite", "always"], more].concat());

    for options in [&["--dry-run"][..], &[], &["--delete", "--yes", "--exclude", "*-wal"]] {
        let done = restore(options);
        assert_eq!(done.code, 3, "{done:?}");
        assert!(done.json()["problem_list"].to_string().contains("move app.db-wal away"), "{done:?}");
    }
    assert_eq!(restore(&["--delete"]).well()["problems"], 0);
    assert!(wal.exists());
    assert_eq!(restore(&["--delete", "--yes"]).well()["problems"], 0);
    assert!(!wal.exists());
}

#[test]
#[ignore = "variation"]
fn warning_precedes_the_restore_and_is_not_given_for_an_unchanged_file() {
    let fleet = enrolled();
    put(&fleet.path("source/fresh"), "fresh");
    lose_files(&fleet);
    let latest = format!("latest:{}", fleet.file("source"));
    let file = fleet.client("a", &["restore", &format!("{latest}/fresh"), &fleet.file("out")]);
    assert_eq!(file.well()["larger_snapshots"], json!([]));

    // The file is in the way now, so this restore is refused.
    let refused = fleet.client_command("a", &["restore", &latest, &fleet.file("out"), "--at", "now"]).output().unwrap();
    assert!(!refused.status.success(), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("have lost much data"), "{refused:?}");
}
