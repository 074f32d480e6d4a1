//! Pruning and rebuilding when objects are missing, the storage goes back in time or is full, or the server is lost.

mod kit_reading;
pub mod server;
mod table_cache;

use std::{fs, path::Path};

use protocol::format::deleted::DeletionRecord;

use self::server::{REPOSITORY, Server};
use crate::{
    backup::deduplication::number,
    support::{
        agent::polls,
        trees::{Noise, copy_tree, put_noise_files, put_small_files},
    },
};

const PRUNE: &str = "storage prune --now --max-unused 0";

/// The kind of an object that a mark reads.
fn kind_of(object: &Path) -> Option<&'static str> {
    let is_in = |directory: &str| object.iter().any(|part| part == directory);
    match ["snapshot", "index", "pack"].into_iter().find(|directory| is_in(directory))? {
        "pack" if fs::metadata(object).unwrap().len() < 100_000 => Some("tree pack"),
        kind => Some(kind),
    }
}

/// The mark of a prune during which objects are missing. The second one follows the fence.
#[derive(Clone, Copy, PartialEq)]
enum Mark {
    First,
    Second,
}

/// Takes away all objects of one kind after the other, prunes, and puts them back.
fn prune_without_each_kind(mark: Mark) {
    for (kind, must_stop) in [("snapshot", true), ("tree pack", true), ("pack", false), ("index", false)] {
        let server = Server::new();
        let kept = server.make_half_used_pack(1);
        if mark == Mark::Second {
            assert!(server.run("storage prune --max-unused 0").well()["waiting_until_ms"].is_u64());
        }
        let missing = server.objects().into_iter().filter(|object| kind_of(object) == Some(kind));
        let missing: Vec<_> = missing.map(|object| (fs::read(&object).unwrap(), object)).collect();
        assert!(!missing.is_empty(), "{kind}");
        for (_, object) in missing.iter() {
            fs::remove_file(object).unwrap();
        }
        let pruned = server.run(PRUNE);
        assert_eq!(pruned.code == 1, must_stop, "without any {kind}: {pruned:?}");
        assert!(kind != "pack" || pruned.code == 3, "a run that finishes still reports the damage: {pruned:?}");
        assert!(polls().any(|()| server.run("storage usage --cached").well()["domains"][0]["running"] == false));
        for (bytes, object) in missing.iter() {
            fs::write(object, bytes).unwrap();
        }
        server.assert_restores(&kept);
        server.run(PRUNE).well();
        server.assert_restores(&kept);
    }
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn objects_that_are_missing_during_the_first_mark_cost_no_data() {
    prune_without_each_kind(Mark::First);
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn objects_that_are_missing_during_the_second_mark_cost_no_data() {
    prune_without_each_kind(Mark::Second);
}

#[test]
#[ignore = "variation"]
fn purged_snapshots_are_recorded_again_after_the_storage_was_put_back() {
    let mut server = Server::new();
    let kept = server.make_half_used_pack(1);
    server.stop();
    copy_tree(&server.path(REPOSITORY), &server.path("earlier"));
    server.start();
    server.run(PRUNE).well();
    server.stop();
    fs::remove_dir_all(server.path(REPOSITORY)).unwrap();
    fs::rename(server.path("earlier"), server.path(REPOSITORY)).unwrap();
    server.start();
    assert!(number(&server.run(PRUNE).well(), "bytes_deleted") > 1 << 19);
    let listed = server.run("snapshot list --kit-file kit --from-storage disk").well();
    let listed: Vec<_> = listed["snapshots"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()).collect();
    assert_eq!(listed, [&kept]);
    server.assert_restores(&kept);
}

#[test]
#[ignore = "variation"]
fn pruning_works_after_a_rebuild_from_between_forgetting_and_purging() {
    let mut server = Server::new();
    let kept = server.make_half_used_pack(1);
    server.back_up_ledger();
    let earlier = server.objects();
    // The rebuilt ledger does not remember that this commit was given up.
    let commit = earlier.iter().find(|object| kind_of(object) == Some("snapshot")).unwrap();
    let name = format!("{:024x}-{}=", 1, protocol::ids::Sha256::of(b"unknown"));
    fs::write(commit.with_file_name(name), "unknown").unwrap();
    server.run(PRUNE).fails(1, "invalid", &["do not know"]);
    server.run(&format!("{PRUNE} --ignore-unknown")).well();
    server.stop();
    let heads = server.path(REPOSITORY).join(protocol::format::ledger::HEADS_PREFIX);
    let later = server.objects().into_iter().filter(|object| object.starts_with(&heads) && !earlier.contains(object));
    for head in later {
        fs::remove_file(head).unwrap();
    }
    server.rebuild();
    server.run(PRUNE).well();
    server.assert_restores(&kept);
}

#[test]
#[ignore = "variation"]
fn rebuild_takes_the_ca_of_a_new_storage_at_the_old_address() {
    let mut server = Server::new();
    put_small_files(&server.path("source"), 1);
    let kept = server.back_up();
    server.back_up_ledger();
    server.stop();
    fs::remove_dir_all(server.path("disk/nuthatch/access")).unwrap();
    server.rebuild();
    server.back_up();
    server.assert_restores(&kept);
}

#[test]
#[ignore = "needs root"]
fn repack_uses_half_of_the_reserve_and_reports_when_that_is_taken() {
    // The reserve is 2 MiB.
    let server = Server::on_disk("40m");
    let kept = server.make_half_used_pack(1);
    let leave_free = |bytes: u64| {
        fs::write(server.path("disk/other"), "").unwrap();
        let space = rustix::fs::statvfs(server.path("disk")).unwrap();
        fs::write(server.path("disk/other"), vec![1; (space.f_bavail * space.f_frsize - bytes) as usize]).unwrap();
    };
    leave_free(1 << 20);
    // The first runs still delete what needs no copying.
    let stopped = (0..4).map(|_| server.run(PRUNE)).find(|done| done.code != 0);
    stopped.unwrap().fails(1, "invalid", &["too full to repack"]);
    leave_free(2 << 20);
    assert!(number(&server.run(PRUNE).well(), "bytes_freed") > 500_000);
    server.assert_restores(&kept);
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn prune_ends_the_warning_about_a_damaged_pack_that_has_vanished() {
    let server = Server::new();
    let warns = || server.run("status").stdout.contains("objects_damaged");
    put_noise_files(&server.path("source"), Noise { mebibytes: 1, seed: 1 });
    let snapshot = server.back_up();
    let pack = server.objects().into_iter().find(|object| kind_of(object) == Some("pack")).unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[1000] ^= 1;
    fs::write(&pack, bytes).unwrap();
    assert_ne!(server.run("verify --read-data").code, 0);
    assert!(polls().any(|()| warns()));

    fs::remove_file(&pack).unwrap();
    server.run(PRUNE);
    assert!(warns(), "the snapshot still needs the pack");

    server.back_up();
    assert!(polls().any(|()| server.run(PRUNE).code == 0 && !warns()));
    server.assert_restores(&snapshot);

    // Without a deletion record, a copy would keep the damaged pack, and trust it after a promotion.
    let records = server.objects().into_iter().filter(|object| object.parent().unwrap().ends_with("deleted"));
    let mut recorded = records.flat_map(|record| DeletionRecord::decode(&fs::read(record).unwrap()).unwrap().packs);
    assert!(recorded.any(|name| pack.to_str().unwrap().contains(&name.to_string())));
}
