//! Counts what whole commands and the leader download.

use std::fs;

use super::{add, proxy::Proxy, restore_by_kit, start};
use crate::{
    backup::deduplication::objects,
    emergencies::recovery_kits::keep,
    storage::{let_files_age, slow_polls},
    support::{
        fleet::{Fleet, Node, put, run},
        trees::noise,
    },
};

fn cluster() -> (Fleet, Proxy) {
    let (fleet, proxy) = start(&[]);
    add(&fleet, &proxy, &[]).well();
    fleet.operator(&["domain", "create", "laptops"]).well();
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.operator(&["policy", "set", "cluster", "keep_last=100"]).well();
    (fleet, proxy)
}

/// Waits until the leader has attested and compared every snapshot.
fn wait_for_leader(fleet: &Fleet) {
    let list = || fleet.client("a", &["snapshot", "list"]).json();
    let is_attested = || list()["snapshots"].as_array().unwrap().iter().all(|it| it["state"] == "present");
    assert!(slow_polls().any(|()| is_attested()), "{}", list());
    fleet.operator(&["snapshot", "forget", "--client", "a", "--expired"]).well();
}

fn pack_bytes(fleet: &Fleet) -> usize {
    objects(fleet, "/pack/").iter().map(|pack| pack.metadata().unwrap().len() as usize).sum()
}

#[test]
#[ignore = "variation"]
fn leader_does_not_download_a_tree_pack_for_each_level() {
    let (fleet, proxy) = cluster();
    for top in 0..60 {
        fs::create_dir_all(fleet.path(&format!("source/{top}{}", "/d".repeat(20)))).unwrap();
    }
    put(&fleet.path("source/file"), "text");
    fleet.back_up("a").well();
    wait_for_leader(&fleet);
    // The jobs share one download, and the preview of `forget` makes its own if it comes first.
    let reads = proxy.take_pack_reads();
    assert!((pack_bytes(&fleet)..3 * pack_bytes(&fleet)).contains(&reads.bytes), "{reads:?}");
}

#[test]
#[ignore = "variation"]
fn daily_backup_and_prune_do_not_read_scattered_directories_one_by_one() {
    const DIRECTORIES: usize = 1200;
    const CHANGED: usize = 25;
    let (mut fleet, proxy) = cluster();
    let write = |fleet: &Fleet, directory: usize, day: u8| {
        let path = fleet.path(&format!("source/{directory:04}"));
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("inline"), noise(format!("{directory} {day}"), 500)).unwrap();
        if directory.is_multiple_of(12) {
            fs::write(path.join("file"), noise(format!("{directory} {day} file"), 6000)).unwrap();
        }
    };
    for directory in 0..DIRECTORIES {
        write(&fleet, directory, 0);
    }
    let_files_age();
    fleet.back_up("a").well();
    wait_for_leader(&fleet);

    // A restart empties the caches that a day would.
    fleet.orchestrator.stop();
    fleet.orchestrator = Node::start(&fleet.path("orchestrator.toml"), &["listening on ", "code "]);
    for directory in (0..DIRECTORIES).step_by(DIRECTORIES / CHANGED) {
        write(&fleet, directory, 1);
    }
    fleet.operator(&["storage", "prune", "--dry-run"]).well();
    proxy.take_pack_reads();
    fleet.back_up("a").well();
    wait_for_leader(&fleet);
    let daily = proxy.take_pack_reads();
    assert!(daily.requests < CHANGED / 3, "{daily:?}");

    let oldest = fleet.client("a", &["snapshot", "list"]).json()["snapshots"][0]["id"].as_str().unwrap().to_owned();
    fleet.operator(&["snapshot", "forget", "--client", "a", "--now", "--yes", &oldest]).well();
    proxy.take_pack_reads();
    fleet.operator(&["storage", "prune", "--now", "--max-unused", "0"]).well();
    let prune = proxy.take_pack_reads();
    assert!(prune.requests < CHANGED + 12, "{prune:?}");
}

#[test]
#[ignore = "variation"]
fn commands_download_the_packs_of_an_old_snapshot_once_and_obey_transfers() {
    const BACKUPS: usize = 6;
    let (fleet, proxy) = cluster();
    for backup in 0..BACKUPS {
        for directory in (backup..120).step_by(BACKUPS) {
            put(&fleet.path(&format!("source/{directory:03}/file")), &format!("{directory} ").repeat(400));
        }
        // The next backup would read younger files again, and store their directories in its own pack.
        let_files_age();
        fleet.back_up("a").well();
    }
    keep(&fleet, "a", "kit");
    wait_for_leader(&fleet);
    proxy.take_pack_reads();
    let assert_once = |command: &str| {
        let reads = proxy.take_pack_reads();
        assert!((2 * BACKUPS..=3 * BACKUPS).contains(&reads.requests), "{command}: {reads:?}");
        assert!(reads.bytes <= pack_bytes(&fleet) * 3 / 2, "{command}: {reads:?}");
        reads
    };

    run(&mut restore_by_kit(&fleet, &proxy.endpoint)).well();
    fleet.assert_restored("source", "by-kit");
    assert_once("--from-storage");

    fleet.operator(&["policy", "set", "cluster", "transfers=1"]).well();
    fs::remove_dir_all(fleet.path("a/cache")).unwrap();
    fleet.client("a", &["restore", &format!("latest:{}", fleet.file("source")), &fleet.file("back")]).well();
    assert_eq!(assert_once("restore").ticketed_at_once, 1);

    let kit = fs::read_to_string(fleet.path("kit")).unwrap();
    let recover = ["recover", "--orchestrator", &fleet.orchestrator.said[0], "--yes", "--to", &fleet.file("recovered")];
    fleet.typing("new", &recover, &kit).well();
    fleet.assert_restored("source", "recovered");
    assert_once("recover");
}
