//! An orchestrator whose data directory was put back to an earlier state does not vote.

use serde_json::json;

use crate::{
    operations::cluster::Cluster,
    support::{
        fleet::{nuthatch, put, run},
        trees::copy_tree,
    },
};

/// Waits until all nodes have applied the committed entries. Before that, a stopped node's copy may still hold
/// everything that the node has acknowledged.
fn in_step(cluster: &Cluster) {
    cluster.wait_status(|status| {
        let nodes = status["orchestrators"].as_array().unwrap();
        nodes.iter().all(|node| node["applied"].is_u64() && node["applied"] == nodes[0]["applied"])
    });
}

#[test]
#[ignore = "variation"]
fn orchestrator_with_a_restored_data_directory_does_not_vote() {
    let mut cluster = Cluster::of_three();
    let one = cluster.fleet.path("one");
    let aside = cluster.fleet.path("aside");
    // While it runs, as a careless backup would.
    cluster.stop("one");
    copy_tree(&one, &aside);
    cluster.again("one");
    let token = cluster.fleet.token(&[]);
    cluster.fleet.enroll("c", &token).well();
    in_step(&cluster);

    cluster.stop("one");
    std::fs::remove_dir_all(&one).unwrap();
    copy_tree(&aside, &one);
    cluster.again("one");
    let said = cluster.status_warning("one", "restored from an older copy");
    for word in ["--replace one", "orchestrator add", "node vouch"] {
        assert!(said.contains(word), "{word:?}: {said}");
    }
    // The other two still form a quorum.
    put(&cluster.fleet.path("source/file"), "first\n");
    let source = cluster.fleet.path("source");
    cluster.fleet.client("c", &["snapshot", "create", source.to_str().unwrap()]).well();

    // Vouching cannot override the other orchestrators' evidence of a rollback.
    cluster.stop("one");
    let config = cluster.fleet.path("one.toml");
    let vouch = || run(nuthatch().args(["node", "vouch", "--json", "--config"]).arg(&config));
    vouch().well();
    cluster.again("one");
    cluster.status_warning("one", "was rolled back to an earlier state");
    cluster.stop("one");
    vouch().fails(1, "denied", &["was rolled back to an earlier state", "empty data directory"]);

    // It joins as a new node in the place of the old, as its message says.
    std::fs::remove_dir_all(&one).unwrap();
    let named = cluster.start("one");
    let replaced = cluster.rooted(&["orchestrator", "add", &named, "--replace", "one", "--yes"]).well();
    assert_eq!((&replaced["replaced"], &replaced["voters"]), (&json!("one"), &json!(3)));
    let status = cluster.fleet.operator(&["cluster", "status"]).well();
    assert_eq!((&status["problems"], &status["warnings"]), (&json!([]), &json!([])));
    let snapshots = cluster.fleet.client("c", &["snapshot", "list"]).well();
    assert_eq!(snapshots["snapshots"].as_array().map(Vec::len), Some(1));
}

#[test]
#[ignore = "variation"]
fn harmless_changes_to_a_data_directory_are_distinguished_from_a_rollback() {
    let mut cluster = Cluster::of_three();
    changed_file_attributes_do_not_stop_an_orchestrator_from_voting(&mut cluster);
    a_data_directory_that_was_only_moved_is_vouched_for(&mut cluster);
    peers_detect_a_data_directory_that_was_overwritten_in_place(&mut cluster);
}

fn a_data_directory_that_was_only_moved_is_vouched_for(cluster: &mut Cluster) {
    let two = cluster.fleet.path("two");
    let moved = cluster.fleet.path("moved");
    cluster.stop("two");
    copy_tree(&two, &moved);
    std::fs::remove_dir_all(&two).unwrap();
    std::fs::rename(&moved, &two).unwrap();
    cluster.again("two");
    cluster.status_warning("two", "only moved");
    let config = cluster.fleet.path("two.toml");
    let vouch = || run(nuthatch().args(["node", "vouch", "--json", "--config"]).arg(&config));
    vouch().fails(1, "retry", &["another node is using"]);
    cluster.stop("two");
    vouch().well();
    cluster.again("two");
    cluster.wait_well();
    // The next restart needs no vouching.
    cluster.stop("two");
    cluster.again("two");
    cluster.wait_well();
}

fn changed_file_attributes_do_not_stop_an_orchestrator_from_voting(cluster: &mut Cluster) {
    // As some systems do whenever they mount a volume: with all nodes at once.
    for name in ["one", "two", "three"] {
        cluster.stop(name);
    }
    for name in ["one", "two", "three"] {
        let identity = cluster.fleet.path(name).join("identity");
        std::fs::set_permissions(&identity, std::fs::metadata(&identity).unwrap().permissions()).unwrap();
    }
    for name in ["one", "two", "three"] {
        cluster.again(name);
    }
    cluster.wait_well();
    let token = cluster.fleet.token(&[]);
    cluster.fleet.enroll("c", &token).well();
}

/// To the orchestrator itself, this looks like a change of attributes.
fn peers_detect_a_data_directory_that_was_overwritten_in_place(cluster: &mut Cluster) {
    let three = cluster.fleet.path("three");
    let aside = cluster.fleet.path("aside");
    cluster.stop("three");
    copy_tree(&three, &aside);
    cluster.again("three");
    cluster.wait_well();
    cluster.fleet.token(&[]);
    cluster.fleet.enroll("d", &cluster.fleet.token(&[])).well();
    in_step(cluster);
    cluster.stop("three");
    copy_tree(&aside.join("."), &three);
    cluster.again("three");
    cluster.status_warning("three", "was rolled back to an earlier state");
}
