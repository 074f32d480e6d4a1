//! Tests of reading through an orchestrator that has no quorum.

use std::{fs, time::Duration};

use serde_json::Value;

use crate::{
    emergencies::recovery_kits::words,
    operations::cluster::Cluster,
    support::{
        agent::{eventually, polls_every},
        fleet::{Done, Fleet, put, run},
        trees::{files_below, put_noise, restored_path},
    },
};

/// Three orchestrators, and the client `c` with one snapshot, whose id this returns.
fn cluster_with_snapshot() -> (Cluster, String) {
    let cluster = Cluster::of_three();
    cluster.fleet.enroll("c", &cluster.fleet.token(&[])).well();
    let first = back_up(&cluster.fleet, "first");
    (cluster, first)
}

fn back_up(fleet: &Fleet, content: &str) -> String {
    put(&fleet.path("source/file"), content);
    fleet.back_up("c").well()["snapshot"].as_str().unwrap().to_owned()
}

/// Waits until all orchestrators have applied the same log entries.
fn replicate(cluster: &Cluster) {
    cluster.wait_status(|status| {
        let nodes = status["orchestrators"].as_array().cloned().unwrap_or_default();
        let applied: Vec<Option<u64>> = nodes.iter().map(|node| node["applied"].as_u64()).collect();
        applied.len() == 3 && applied.iter().all(|index| index.is_some() && *index == applied[0])
    });
}

/// Restores a snapshot of `c`, and returns the command's result with the content of the file.
fn restore(fleet: &Fleet, snapshot: &str) -> (Done, String) {
    let target = tempfile::tempdir().unwrap();
    let done = fleet.client("c", &["restore", snapshot, target.path().to_str().unwrap()]);
    let content = fs::read_to_string(restored_path(&fleet.path("source/file"), target.path()));
    let content = content.unwrap_or_else(|error| panic!("{error}: {done:?}"));
    (done, content)
}

fn cautions(result: &Value) -> Vec<&str> {
    result["cautions"].as_array().unwrap().iter().map(|caution| caution["kind"].as_str().unwrap()).collect()
}

#[track_caller]
fn assert_restores(fleet: &Fleet, snapshot: &str, content: &str, exit: i32, kinds: &[&str]) {
    let (done, restored) = restore(fleet, snapshot);
    assert_eq!((restored.as_str(), done.code), (content, exit), "{done:?}");
    assert_eq!(cautions(&done.json()), kinds, "{done:?}");
}

#[test]
#[ignore = "needs many seconds of waiting"]
fn last_orchestrator_serves_restores_and_nothing_else() {
    let (mut cluster, _) = cluster_with_snapshot();
    let fleet = &cluster.fleet;
    // The newest snapshot is forgotten, which must not count as one that the survivor lacks.
    let forgotten = back_up(fleet, "forgotten");
    fleet.operator(&["snapshot", "forget", "--client", "c", &forgotten, "--yes"]).well();
    let token = fleet.token(&["--uses", "2"]);
    fleet.enroll("revoked", &token).well();
    fleet.operator(&["client", "revoke", "revoked", "--yes"]).well();
    fleet.enroll("stolen", &token).well();
    let recover = ["recover", "--orchestrator", &cluster.node("one").said[0], "--yes"];
    fleet.typing("replacement", &recover, &words(fleet, "stolen")).well();
    replicate(&cluster);

    cluster.stop("two");
    cluster.stop("three");
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.restart("one");
        }
        let fleet = &cluster.fleet;
        assert_restores(fleet, "latest", "first", 0, &["no_quorum"]);
        fleet.client("revoked", &["snapshot", "list"]).fails(1, "denied", &["revoked"]);
        fleet.client("stolen", &["snapshot", "list"]).fails(1, "denied", &["keys were replaced"]);
    }

    let fleet = &cluster.fleet;
    let listed = fleet.client("c", &["snapshot", "list"]).well();
    assert_eq!((listed["snapshots"].as_array().unwrap().len(), cautions(&listed)), (1, vec!["no_quorum"]), "{listed}");
    let unknown = fleet.client("c", &["snapshot", "show", "0123456789"]);
    unknown.fails(1, "not_found", &[]);
    assert!(unknown.stdout.contains("cannot reach a quorum"), "{unknown:?}");
    // The survivor cannot know that this machine has made no backup.
    fleet.client("replacement", &["snapshot", "show", "latest"]).fails(1, "retry", &["some may exist"]);
    let backup = ["snapshot", "create", &fleet.file("source"), "--retry-for", "1s"];
    fleet.client("c", &backup).fails(1, "retry", &[]);

    // The wait is shown only after the first request for a lease has failed.
    let mut patient = fleet.client_command("c", &["backup", &fleet.file("source"), "--retry-for", "10m"]);
    let patient = std::thread::spawn(move || run(&mut patient));
    let is_waiting = || !fleet.client("c", &["schedule", "status"]).well()["running"]["waits"].is_null();
    assert!(
        polls_every(Duration::from_secs(1), Duration::from_secs(300)).any(|()| is_waiting() || patient.is_finished())
    );

    cluster.again("two");
    let done = patient.join().unwrap();
    assert_eq!(done.code, 0, "{done:?}");
    eventually(|| cluster.fleet.client("c", &["snapshot", "list"]).well(), |listed| cautions(listed).is_empty());
}

#[test]
#[ignore = "needs many seconds of waiting"]
fn latest_is_outdated_if_the_survivor_lacks_a_snapshot_of_this_machine() {
    let (mut cluster, first) = cluster_with_snapshot();
    replicate(&cluster);
    // A node saves its commit index with the next entry, or a second later. Killed sooner, it would lack the snapshot.
    cluster.fleet.enroll("later", &cluster.fleet.token(&[])).well();
    // An election is no reason for a caution.
    let status = cluster.fleet.operator(&["cluster", "status"]).well();
    let leader = status["orchestrators"].as_array().unwrap().iter().find(|node| node["leader"] == true).unwrap();
    let leader = leader["name"].as_str().unwrap().to_owned();
    cluster.stop(&leader);
    assert_restores(&cluster.fleet, "latest", "first", 0, &[]);

    back_up(&cluster.fleet, "second");
    let others = cluster.names();
    for name in others.iter() {
        cluster.stop(name);
    }
    cluster.again(&leader);
    assert_restores(&cluster.fleet, "latest", "first", 3, &["newer_unreadable", "no_quorum"]);
    assert_restores(&cluster.fleet, &first, "first", 0, &["newer_unreadable", "no_quorum"]);

    cluster.again(&others[0]);
    let (done, _) = eventually(|| restore(&cluster.fleet, "latest"), |(_, content)| content == "second");
    assert_eq!(done.code, 0, "{done:?}");
}

#[test]
#[ignore = "needs many seconds of waiting"]
fn data_that_the_survivor_cannot_find_is_not_called_lost() {
    let (mut cluster, _) = cluster_with_snapshot();
    put_noise(&cluster.fleet.path("source/large"), "large", 300_000);
    back_up(&cluster.fleet, "second");
    cluster.fleet.enroll("later", &cluster.fleet.token(&[])).well();
    replicate(&cluster);
    cluster.stop("two");
    cluster.stop("three");

    // The survivor sees the same after a prune on the other side of a partition.
    let objects = files_below(&cluster.fleet.path("storage/objects"));
    let pack = objects.iter().max_by_key(|object| fs::metadata(object).unwrap().len()).unwrap();
    fs::remove_file(pack).unwrap();
    let done = cluster.fleet.client("c", &["restore", "latest", &cluster.fleet.file("back")]);
    let said = format!("{}{}", done.stdout, done.stderr);
    assert!(done.code != 0 && said.contains("may only have moved") && !said.contains("restore-trash"), "{done:?}");
}
