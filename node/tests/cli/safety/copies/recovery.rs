//! Restores and rebuilds after the primary has been damaged or lost.

use std::fs;

use serde_json::json;

use super::{Sites, files};
use crate::{
    backup::deduplication::objects,
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Node, nuthatch, put, run},
        host::split_line,
        trees::put_small_files,
    },
};

#[test]
#[ignore = "variation"]
fn a_restore_reads_damaged_objects_from_the_copy() {
    let sites = Sites::copied();
    for path in ["/pack/", "/index/", "/snapshot/"].iter().flat_map(|kind| objects(&sites.fleet, kind)) {
        let inverted: Vec<u8> = fs::read(&path).unwrap().iter().map(|byte| !byte).collect();
        fs::write(&path, inverted).unwrap();
    }
    let done = sites.assert_restores(1, "");
    assert!(done.stderr.contains("reading from its copy"), "{done:?}");
    sites.copy("run main --read").well();
    sites.fleet.client("a", &["verify", "latest"]).well();
}

#[test]
#[ignore = "variation"]
fn an_equally_damaged_copy_is_incomplete_until_the_advised_backup() {
    let sites = Sites::copied();
    let copied = files(&sites.fleet.path("far/objects/buckets/nuthatch/copy/domain"));
    let pack =
        objects(&sites.fleet, "/pack/").into_iter().max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap();
    let twin = copied.iter().find(|path| path.file_name() == pack.file_name()).unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[1000] ^= 1;
    for path in [&pack, twin] {
        fs::write(path, &bytes).unwrap();
    }

    for line in ["run far --read", "run far"] {
        let round = sites.copy(line);
        round.fails(1, "corrupt", &["another round with it will not help", "back up the machines"]);
        assert!(!round.stdout.contains("storage copy run"), "{round:?}");
    }
    status_says(&sites, "The copy far is not complete. Its last round");
    let listed = printed(&sites, &["storage", "copy", "list"]);
    assert!(listed.contains("without 1 damaged object"), "{listed}");

    sites.fleet.back_up("a").well();
    eventually(|| sites.copy("run far"), |round| round.code == 0);
    status_says(&sites, "The copy far has all backups");
}

/// The text output of an operator's command.
fn printed(sites: &Sites, args: &[&str]) -> String {
    run(nuthatch().args(args).env("NUTHATCH_HOME", sites.fleet.path("home"))).stdout
}

#[track_caller]
fn status_says(sites: &Sites, line: &str) {
    eventually(|| printed(sites, &["cluster", "status"]), |status| status.contains(line));
}

#[test]
fn an_emptied_primary_is_read_around_and_refilled() {
    let mut sites = Sites::copied();
    fs::rename(sites.fleet.path("storage/objects/buckets/bucket/fleet"), sites.fleet.path("lost")).unwrap();
    sites.assert_restores(1, "");
    assert_eq!(sites.fleet.client("a", &["verify", "latest"]).code, 1, "a verification never falls back");
    sites.fleet.add_storage("main", &["--start-over", "--yes"]).fails(1, "invalid", &["--refill"]);
    let status = sites.fleet.operator(&["cluster", "status"]);
    assert!(status.stdout.contains("storage add main --refill --endpoint http"), "{status:?}");
    sites.fleet.add_storage("main", &["--refill"]).well();
    let heads =
        files(&sites.fleet.path("storage/objects/buckets/bucket/fleet").join(protocol::format::ledger::HEADS_PREFIX));
    assert!(!heads.is_empty(), "the new disk has no ledger backup to rebuild from");
    sites.copy("run far").well();
    assert_eq!(sites.copy("list").well()["primaries"][0]["repaired"], 0, "the new disk is not blamed");
    sites.far.kill();
    sites.assert_restores(1, "");

    // A read from the stopped copy names it, and the way around it.
    let mut command = nuthatch();
    command.args(["restore", "latest", &sites.fleet.file("waits"), "--from-copy", "far"]);
    command.args(["--data-dir", &sites.fleet.file("a")]).stderr(std::process::Stdio::piped());
    let mut waiting = command.spawn().unwrap();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(waiting.stderr.take().unwrap()));
    let warning = lines.map(Result::unwrap).find(|line| line.contains("waiting for")).unwrap_or_default();
    waiting.kill().unwrap();
    waiting.wait().unwrap();
    assert!(warning.contains("far") && warning.contains("--from-storage MOUNT_POINT"), "{warning}");
}

#[test]
fn a_cluster_is_rebuilt_from_a_copy_that_lags_behind_its_ledger_backup() {
    let mut sites = Sites::copied();
    let copy = sites.fleet.path("far/objects/buckets/nuthatch/copy");
    let data = || [files(&copy.join("domain")), files(&copy.join("client"))].concat();
    let old = data();
    let lost = sites.back_up(2);
    sites.copy("run far").well();
    sites.fleet.storage.kill();
    sites.assert_restores(2, "");

    // The second round's ledger backup has arrived, and its data has not.
    for path in data().iter().filter(|path| !old.contains(path)) {
        fs::remove_file(path).unwrap();
    }
    let older = sites.fleet.client("a", &["restore", "latest", &sites.fleet.file("older"), "--from-copy", "far"]);
    assert_eq!(older.code, 3, "{older:?}");
    put_small_files(&sites.fleet.path("source"), 1);
    sites.fleet.assert_restored("source", "older");
    sites.fleet.client("a", &["snapshot", "list", "--from-copy", "near"]).fails(1, "not_found", &["far"]);
    sites.fleet.orchestrator.kill();
    let config = sites.fleet.path("new.toml");
    let address = sites.fleet.orchestrator.said[0].clone();
    let data_dir = sites.fleet.path("new");
    put(&config, &format!("data_dir = {data_dir:?}\nroles = [\"orchestrator\"]\nlisten = \"{address}\"\n"));
    sites.fleet.orchestrator = Node::start(&config, &["listening on ", "code "]);
    let fleet = &sites.fleet;
    let code = &sites.fleet.orchestrator.said[1];
    let rebuild =
        format!("cluster rebuild --yes --orchestrator b={address}#{code} --endpoint {}", sites.far_location());
    let rebuilt = fleet.rooted(&split_line(&rebuild)).well();
    assert_eq!(json!([rebuilt["promoted"], rebuilt["absent"]]), json!(["far", [lost]]));
    assert_eq!(sites.copy("list").well()["copies"], json!([]), "the old primary is dropped");

    sites.assert_restores(1, "");
    sites.back_up(2);
    admin(fleet, "storage prune --now").well();
    let status = admin(fleet, "cluster status").well().to_string();
    assert!(!status.contains("missing or damaged"), "{status}");
    sites.assert_restores(2, "");
}
