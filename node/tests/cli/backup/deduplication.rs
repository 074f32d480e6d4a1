//! Tests of deduplication between clients, and of the handling of data that the storage loses.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::support::{
    agent::polls,
    fleet::{Done, Fleet, put},
    trees::{Noise, assert_same_content, files_below, put_noise_files, restored_path},
};

/// Two clients of one domain.
pub fn two_clients(fleet: &Fleet) {
    let token = fleet.token(&["--uses", "2"]);
    fleet.enroll("a", &token).well();
    fleet.enroll("b", &token).well();
}

/// Asks for the cluster's status until it says so.
pub fn until(fleet: &Fleet, what: &str, is: impl Fn(&serde_json::Value) -> bool) {
    let all_say = || {
        let status = fleet.operator(&["cluster", "status"]).json();
        status["orchestrators"].as_array().is_some_and(|nodes| nodes.iter().all(&is))
    };
    assert!(polls().any(|()| all_say()), "{what} did not come about");
}

pub fn published(fleet: &Fleet) {
    until(fleet, "publishing", |node| node["segments_waiting"] == 0);
}

pub fn objects(fleet: &Fleet, kind: &str) -> Vec<PathBuf> {
    let mut found = files_below(&fleet.path("storage/objects"));
    found.retain(|path| path.to_string_lossy().contains(kind));
    found
}

pub fn number(done: &serde_json::Value, field: &str) -> u64 {
    done[field].as_u64().unwrap_or_else(|| panic!("no {field} in {done}"))
}

fn restored(fleet: &Fleet, client: &str, source: &Path, target: &str) {
    let target = fleet.path(target);
    fleet.client(client, &["restore", "latest", target.to_str().unwrap()]).well();
    assert_same_content(source, &restored_path(source, &target));
}

#[test]
fn second_client_deduplicates_against_the_first() {
    let fleet = Fleet::ready();
    two_clients(&fleet);
    let source = fleet.path("source");
    // This is more than one pack holds.
    put_noise_files(&source, Noise { mebibytes: 18, seed: 1 });
    let path = source.to_str().unwrap();
    let first = fleet.client("a", &["snapshot", "create", path]).well();
    assert!(number(&first, "bytes_stored") > 18 << 20, "{first}");
    published(&fleet);
    let second = fleet.client("b", &["snapshot", "create", path]).well();
    let stored = number(&second, "bytes_stored");
    let all = number(&first, "bytes_stored");
    assert!(stored < all / 100, "{stored} bytes of {all}: {second}");
    restored(&fleet, "b", &source, "target");
    // A file of its own comes to it, and the first has it next.
    put_noise_files(&fleet.path("other"), Noise { mebibytes: 2, seed: 2 });
    let other = fleet.path("other");
    fleet.client("b", &["snapshot", "create", other.to_str().unwrap()]).well();
    published(&fleet);
    let third = fleet.client("a", &["snapshot", "create", other.to_str().unwrap()]).well();
    assert!(number(&third, "bytes_stored") < 256 << 10, "{third}");
    let verified = fleet.client("a", &["verify", "--read-data"]).well();
    assert_eq!(verified["damages"], 0);
}

#[test]
#[ignore = "variation"]
fn untrusting_domain_shares_verified_data_but_no_small_files() {
    let fleet = Fleet::waiting();
    fleet.init(&fleet.orchestrator.said[1]).well();
    fleet.add_storage("main", &[]).well();
    fleet.operator(&["domain", "create", "laptops", "--storage", "main", "--strangers"]).well();
    let token = fleet.token(&["--uses", "3"]);
    for name in ["a", "b", "c"] {
        fleet.enroll(name, &token).well();
    }
    let source = fleet.path("source");
    put_noise_files(&source, Noise { mebibytes: 8, seed: 1 });
    put(&source.join("small"), &"a short file ".repeat(1000));
    let path = source.to_str().unwrap();
    let create = |name| fleet.client(name, &["snapshot", "create", path]).well();
    let first = create("a");
    published(&fleet);
    // Nothing is shared before a second member has it as well.
    let second = create("b");
    assert!(number(&second, "bytes_stored") > 8 << 20, "{second}");
    published(&fleet);
    let third = create("c");
    let stored = number(&third, "bytes_stored");
    assert!(stored < number(&first, "bytes_stored") / 50, "{stored}: {third}");
    // The small file is not shared, so it was encrypted and stored again.
    assert!(number(&third, "chunks_new") > 0, "{third}");
    restored(&fleet, "c", &source, "target");
}

#[test]
#[ignore = "variation"]
fn lost_data_is_detected_reported_and_stored_again() {
    let fleet = Fleet::ready();
    two_clients(&fleet);
    let source = fleet.path("source");
    put_noise_files(&source, Noise { mebibytes: 20, seed: 3 });
    let path = source.to_str().unwrap();
    // So old that the next backup takes them over unopened.
    for entry in fs::read_dir(&source).unwrap() {
        let file = fs::File::options().append(true).open(entry.unwrap().path()).unwrap();
        file.set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
    }
    super::let_timestamps_settle();
    fleet.client("a", &["snapshot", "create", path]).well();
    let create = || fleet.client("a", &["snapshot", "create", path]).well();
    // Until nothing is younger than two seconds, files are read again.
    let unchanged = polls().map(|()| create()).find(|done| number(done, "files_unchanged") == 4);
    assert_eq!(number(&unchanged.expect("unchanged files are taken over"), "bytes_read"), 0);
    published(&fleet);

    let packs = objects(&fleet, "/pack/");
    let largest = packs.iter().max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    fs::remove_file(largest).unwrap();
    let damaged: Done = fleet.client("a", &["verify"]);
    assert_eq!(damaged.code, 1, "{damaged:?}");
    until(&fleet, "a suspect object", |node| node["objects_doubted"] == 1);
    let health = fleet.operator(&["cluster", "status"]);
    assert!(health.stdout.contains("or damaged in the storage"), "{health:?}");

    let repaired = create();
    assert!(number(&repaired, "bytes_stored") > 4 << 20, "what was lost is stored again: {repaired}");
    assert!(number(&repaired, "files_unchanged") < 4, "{repaired}");
    let snapshot = repaired["snapshot"].as_str().unwrap();
    fleet.client("a", &["verify", snapshot, "--read-data"]).well();
    restored(&fleet, "a", &source, "target");
    // From then on it is as before.
    published(&fleet);
    let after = create();
    assert!(number(&after, "bytes_stored") < 1 << 20, "{after}");
    // The other client did not have it, and does not rely upon what is lost.
    let other = fleet.client("b", &["snapshot", "create", path]).well();
    assert!(number(&other, "bytes_stored") < 1 << 20, "{other}");
    restored(&fleet, "b", &source, "target-b");
}

#[test]
#[ignore = "variation"]
fn lost_index_segments_are_made_again() {
    let fleet = Fleet::ready();
    two_clients(&fleet);
    let source = fleet.path("source");
    put_noise_files(&source, Noise { mebibytes: 2, seed: 4 });
    let path = source.to_str().unwrap();
    fleet.client("a", &["snapshot", "create", path]).well();
    published(&fleet);
    // The published one goes, the client's own is still there.
    let segments = objects(&fleet, "/index/");
    assert_eq!(segments.len(), 2);
    fs::remove_file(&segments[1]).unwrap();
    let verified = fleet.client("a", &["verify", "--read-data"]);
    assert!(verified.stdout.contains("/index/"), "it is named: {verified:?}");
    until(&fleet, "another one", |_| objects(&fleet, "/index/").len() == 2);
    published(&fleet);
    let other = fleet.client("b", &["snapshot", "create", path]).well();
    assert!(number(&other, "bytes_stored") < 256 << 10, "{other}");
    fleet.client("a", &["verify", "--read-data"]).well();
}
