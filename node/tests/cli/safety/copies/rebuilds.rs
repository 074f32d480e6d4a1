//! The choice between the locations and the histories from which a cluster can be rebuilt.

use std::{fs, path::Path, process::Command};

use serde_json::json;

use super::{Sites, files};
use crate::{
    emergencies::rollback::{without_later_witnesses, witnesses},
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Done, Node, put},
        host::split_line,
    },
};

impl Sites {
    fn rebuild(&self, options: &str) -> Done {
        let line = format!("cluster rebuild {options}");
        self.fleet.rooted(&split_line(&line))
    }

    /// Adds a second copy, and returns its node and its location.
    fn add_near_copy(&self) -> (Node, String) {
        let config = self.fleet.path("near.toml");
        let storage = "[storage]\nlisten = \"127.0.0.1:0\"\n";
        put(&config, &format!("data_dir = {:?}\nroles = [\"storage\"]\n{storage}", self.fleet.path("near")));
        let near = Node::start(&config, &["serving "]);
        let credential = self.fleet.file("near/objects/access/credentials");
        let location = format!("{}/nuthatch/copy --credentials-file {credential}", near.said[0]);
        self.copy(&format!("add near --endpoint {location}")).well();
        (near, location)
    }

    /// Stops the orchestrator, so that it can be started again at its address.
    fn stop_orchestrator(&mut self) {
        self.fleet.orchestrator.kill();
    }

    fn start_orchestrator(&mut self, words: &[&str]) {
        self.fleet.orchestrator = Node::start(&self.fleet.path("orchestrator.toml"), words);
    }

    /// Replaces the orchestrator with an empty one, and returns the option that adopts it.
    fn lose_orchestrator(&mut self) -> String {
        self.stop_orchestrator();
        fs::remove_dir_all(self.fleet.path("orchestrator")).unwrap();
        self.start_orchestrator(&["listening on ", "code "]);
        let said = &self.fleet.orchestrator.said;
        format!("--orchestrator new={}#{}", said[0], said[1])
    }
}

#[test]
#[ignore = "variation"]
fn a_rebuild_is_rehearsed_and_then_refuses_the_older_copy() {
    let mut sites = Sites::copied();
    let (mut near, near_location) = sites.add_near_copy();
    sites.copy("run near").well();
    sites.copy("run far").well();
    let from_far = format!("--endpoint {}", sites.far_location());

    let rehearsed = sites.rebuild(&format!("--rehearse {from_far}")).well();
    assert_eq!(json!([rehearsed["acted"], rehearsed["snapshots"], rehearsed["promoted"]]), json!([false, 1, "far"]));
    sites.copy("run far").well();

    sites.far.kill();
    sites.back_up(2);
    sites.copy("run near").well();
    sites.fleet.storage.kill();
    let adopt = sites.lose_orchestrator();
    sites.far = Node::start(&sites.fleet.path("far.toml"), &["serving "]);
    let stale = sites.rebuild(&format!("{adopt} {from_far} --yes"));
    stale.fails(1, "invalid", &["\"near\" has 1 snapshot", &near.said[0], "--without near"]);
    sites.rebuild(&format!("{adopt} {from_far} --without far")).fails(1, "invalid", &["this command reads"]);

    near.kill();
    let unsure = sites.rebuild(&format!("{adopt} {from_far}"));
    assert_eq!(unsure.well()["not_compared"], json!(["near"]));
    assert!(unsure.stdout.contains("rebuild from it instead"), "{unsure:?}");

    let _near = Node::start(&sites.fleet.path("near.toml"), &["serving "]);
    let rebuilt = sites.rebuild(&format!("{adopt} --endpoint {near_location} --without far --yes")).well();
    assert_eq!(json!([rebuilt["promoted"], rebuilt["snapshots"]]), json!(["near", 2]));
    assert_eq!(sites.copy("list").well()["copies"], json!([]), "a copy that is left out is never swept");
    sites.assert_restores(2, "");
}

#[test]
#[ignore = "variation"]
fn the_newer_backups_of_a_copy_that_returns_after_a_rebuild_are_listed() {
    let mut sites = Sites::copied();
    let (mut near, near_location) = sites.add_near_copy();
    sites.copy("run far").well();
    sites.far.kill();
    sites.back_up(2);
    sites.copy("run near").well();
    near.kill();
    sites.fleet.storage.kill();
    let adopt = sites.lose_orchestrator();
    sites.far = Node::start(&sites.fleet.path("far.toml"), &["serving "]);
    let rebuilt = sites.rebuild(&format!("{adopt} --endpoint {} --yes", sites.far_location()));
    assert_eq!(rebuilt.well()["snapshots"], 1);

    let _near = Node::start(&sites.fleet.path("near.toml"), &["serving "]);
    sites.copy(&format!("add near --adopt --endpoint {near_location}")).well();
    sites.copy("run near").well();
    let listed = || sites.fleet.client("a", &["snapshot", "list"]).well()["snapshots"].as_array().unwrap().len();
    eventually(listed, |count| *count == 2);
    sites.assert_restores(2, "");
}

#[test]
#[ignore = "variation"]
fn a_rebuild_continues_the_history_that_followed_a_rollback() {
    let mut sites = Sites::new();
    let data = sites.fleet.path("orchestrator");
    let image = sites.fleet.path("image");
    let directory = sites.fleet.path("storage/objects/buckets/bucket/fleet/cluster/ledger");
    let heads = || files(&directory);
    // A new leader begins with a ledger backup.
    let start = |sites: &mut Sites| {
        let before = heads();
        sites.start_orchestrator(&["listening on "]);
        eventually(heads, |now| now.iter().any(|head| !before.contains(head)));
        admin(&sites.fleet, "client list").well();
    };
    sites.back_up(1);
    sites.stop_orchestrator();
    copy_files(&data, &image);
    let repository = sites.fleet.path("storage/objects/buckets/bucket/fleet");
    let known = witnesses(&repository);
    start(&mut sites);
    for seed in 2..=4 {
        sites.back_up(seed);
    }
    sites.stop_orchestrator();
    start(&mut sites);

    sites.stop_orchestrator();
    // The files are overwritten in place, because an orchestrator refuses to run on copies of its files.
    copy_files(&image, &data);
    without_later_witnesses(&repository, &known, || {
        start(&mut sites);
        sites.back_up(5);
    });

    let adopt = sites.lose_orchestrator();
    let fleet = &sites.fleet;
    let keys = format!("--access-key-file {} --secret-key-file {}", fleet.file("access"), fleet.file("secret"));
    let rebuilt = sites.rebuild(&format!("{adopt} --endpoint {}/bucket/fleet {keys} --yes", fleet.storage.said[0]));
    assert_eq!(rebuilt.well()["snapshots"], 2);
    assert!(rebuilt.stdout.contains("rolled back"), "{rebuilt:?}");
    sites.assert_restores(5, "");
}

fn copy_files(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}
