//! Tests of shares, which let somebody else read a part of a snapshot.

use crate::{
    emergencies::lost_machine::{recover, small_fleet_with_kit},
    support::{
        fleet::{Done, Fleet, nuthatch, put, run},
        trees::put_noise,
    },
};

/// A command of whoever has the file `share`, and nothing else.
fn guest(fleet: &Fleet, share: &str, args: &[&str]) -> Done {
    run(nuthatch().env("HOME", "/nowhere").args(args).args(["--json", "--share-file", &fleet.file(share)]))
}

fn share(fleet: &Fleet, path: &str, file: &str, more: &[&str]) -> String {
    let create = ["share", "create", &format!("latest:{}", fleet.file(path)), "--output", &fleet.file(file)];
    fleet.client("a", &[&create, more].concat()).well()["id"].as_str().unwrap().to_owned()
}

#[test]
fn shares_are_created_read_and_ended() {
    let (fleet, kit) = small_fleet_with_kit();
    invalid_shares_and_share_requests_are_refused(&fleet);
    guest_reads_only_the_shared_path(&fleet, &kit);
}

fn guest_reads_only_the_shared_path(fleet: &Fleet, kit: &str) {
    share(fleet, "source/films", "once", &[]);
    let following = share(fleet, "source/films", "following", &["--follow"]);
    guest(fleet, "once", &["restore", "latest", &fleet.file("first")]).well();
    fleet.assert_restored("source/films", "first");
    let listed = guest(fleet, "once", &["snapshot", "ls", "latest", &fleet.file("source")]);
    assert!(listed.stdout.contains("films") && !listed.stdout.contains("thesis"), "{listed:?}");
    let beside = format!("latest:{}", fleet.file("source/thesis"));
    guest(fleet, "once", &["restore", &beside, &fleet.file("beside")]).fails(1, "not_found", &[]);

    put(&fleet.path("source/films/new"), &"a later one\n".repeat(1000));
    put_noise(&fleet.path("source/films/several chunks"), "film", 5 << 20);
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    fleet.back_up("a").well();
    guest(fleet, "following", &["restore", "latest", &fleet.file("second")]).well();
    fleet.assert_restored("source/films", "second");
    assert_eq!(guest(fleet, "once", &["restore", "latest", &fleet.file("third")]).well()["files"], 4);

    share_follows_the_policy_or_says_that_it_has_stopped(fleet);

    let ended = run(&mut fleet.client_command("a", &["share", "end", &following[..8]]));
    assert!(ended.stdout.contains("no later snapshot") && ended.stderr.contains("cannot be taken back"), "{ended:?}");
    guest(fleet, "following", &["snapshot", "ls", "latest"]).fails(1, "denied", &["share"]);
    guest(fleet, "once", &["snapshot", "show", "latest"]).well();
    // A thief of the machine may have made it.
    recover(fleet, "new", kit, &["--yes"]).well();
    guest(fleet, "once", &["snapshot", "ls", "latest"]).fails(1, "denied", &["share"]);
}

fn share_follows_the_policy_or_says_that_it_has_stopped(fleet: &Fleet) {
    let back_up = |source: &str| {
        fleet.set("cluster", &[&format!("sources={}", fleet.file(source))]);
        fleet.client("a", &["backup"]).well()["snapshot"].clone()
    };
    let read = || guest(fleet, "following", &["snapshot", "show", "latest"]);
    let listed = || {
        let shares = fleet.client("a", &["share", "list"]).well()["shares"].as_array().unwrap().clone();
        let share = shares.into_iter().find(|share| share["follows"] == true).unwrap();
        (share["snapshot"].clone(), share["stopped"] == true)
    };

    back_up("source");
    let of_new_series = back_up("source/films");
    fleet.client("a", &["backup", &fleet.file("source"), "--exclude", "new"]).well();
    assert_eq!(listed(), (of_new_series.clone(), false));
    read().well();

    back_up("source/thesis");
    assert_eq!(listed(), (of_new_series, true));
    let outdated = read();
    assert!(outdated.code == 3 && outdated.stdout.contains("share_stopped"), "{outdated:?}");
    let resumed = back_up("source");
    assert_eq!(listed(), (resumed, false));

    put(&fleet.path("dumps/shop"), "rows");
    fleet.client("a", &["backup", &fleet.file("dumps")]).well();
    let of_cron = share(fleet, "dumps", "of-cron", &["--follow"]);
    fleet.client("a", &["backup", &fleet.file("dumps"), &fleet.file("of-cron")]).well();
    let outdated = guest(fleet, "of-cron", &["snapshot", "show", "latest"]);
    assert!(outdated.code == 3 && outdated.stdout.contains("share_stopped"), "cron has gained a path: {outdated:?}");
    fleet.client("a", &["share", "end", &of_cron[..8]]).well();
}

fn invalid_shares_and_share_requests_are_refused(fleet: &Fleet) {
    fleet.client("a", &["share", "create", "latest:/nowhere"]).fails(1, "not_found", &["nowhere"]);
    assert_eq!(fleet.client("a", &["share", "list"]).well()["shares"], serde_json::json!([]));
    put(&fleet.path("token"), &fleet.token(&[]));
    guest(fleet, "token", &["snapshot", "ls", "latest"]).fails(1, "invalid", &["not a valid share"]);
    // One file, and all of a snapshot.
    share(fleet, "source/thesis/chapter", "file", &[]);
    assert_eq!(guest(fleet, "file", &["restore", "latest", &fleet.file("one")]).well()["files"], 1);
    fleet.client("a", &["share", "create", "latest", "--output", &fleet.file("all")]).well();
    guest(fleet, "all", &["restore", "latest", &fleet.file("whole")]).well();
    fleet.assert_restored("source", "whole");
}
