//! A prune leaves the expired snapshots of a client whose retention is paused, even after their grace period.

use std::{fs, path::Path, process::Command};

use protocol::limits;

use crate::{
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Done, FAKETIME, Fleet, Node, nuthatch, put, run},
        host::split_line,
        waits::await_published,
    },
};

const DAY_SECS: u64 = 86_400;

/// The program, with the clock that `set_day` moves.
fn with_test_clock(fleet: &Fleet) -> Command {
    let library = FAKETIME.iter().find(|path| Path::new(path).exists()).expect("libfaketime is installed");
    let mut command = nuthatch();
    command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", fleet.path("clock"));
    command.envs(["FAKETIME_NO_CACHE", "NO_FAKE_STAT", "FAKETIME_DONT_FAKE_MONOTONIC"].map(|name| (name, "1")));
    command
}

fn set_day(fleet: &Fleet, day: u64) {
    // The running nodes must never read a partial file.
    put(&fleet.path("clock.new"), &format!("+{}\n", day * DAY_SECS));
    fs::rename(fleet.path("clock.new"), fleet.path("clock")).unwrap();
}

fn restart_with_test_clock(fleet: &mut Fleet) {
    set_day(fleet, 0);
    fleet.orchestrator.kill();
    fleet.storage.kill();
    fleet.storage = Node::start_as(with_test_clock(fleet), &fleet.path("storage.toml"), &["serving "]);
    let config = fleet.path("orchestrator.toml");
    fleet.orchestrator = Node::start_as(with_test_clock(fleet), &config, &["listening on ", "code "]);
}

fn admin_with_test_clock(fleet: &Fleet, line: &str) -> Done {
    run(with_test_clock(fleet).args(split_line(line)).args(["--json", "--home", &fleet.file("home")]))
}

/// Makes two snapshots, waits until the older one has expired, and returns its id.
fn expire_snapshot(fleet: &Fleet, client: &str) -> String {
    let [older, _] = ["one", "three"].map(|text| {
        put(&fleet.path("source/diary"), text);
        fleet.client(client, &["backup"]).well()["snapshot"].as_str().unwrap().to_owned()
    });
    let forgotten = || fleet.client(client, &["snapshot", "list", "--forgotten"]).well();
    eventually(forgotten, |listed| listed["snapshots"][0]["id"] == older.as_str());
    older
}

#[test]
#[ignore = "needs libfaketime"]
fn prune_purges_no_expired_snapshot_while_retention_is_paused() {
    let mut fleet = Fleet::ready().with_source(&["schedule=manual", "keep_last=1", "retention_holds=false"]);
    let token = fleet.token(&["--uses", "2"]);
    fleet.enroll("rekeyed", &token).well();
    let of_rekeyed = expire_snapshot(&fleet, "rekeyed");
    await_published(&fleet.path("home"));
    fleet.client("rekeyed", &["key", "rotate", "--yes"]).well();
    let review = admin(&fleet, "snapshot retention rekeyed").well();
    assert!(review["hold"].is_string(), "{review}");

    // `storage free` skips the grace period, but not the pause.
    let freed = admin(&fleet, "storage free --need 1GB --yes");
    assert!(freed.code == 1 && freed.json()["notes"].to_string().contains("retention pauses"), "{freed:?}");

    fleet.enroll("steady", &token).well();
    let of_steady = expire_snapshot(&fleet, "steady");
    await_published(&fleet.path("home"));

    // A day counts towards the grace period only if the log gets an entry on it.
    restart_with_test_clock(&mut fleet);
    for day in 0..=limits::GRACE_SECS / DAY_SECS + 1 {
        set_day(&fleet, day);
        admin_with_test_clock(&fleet, "storage prune --disable").well();
    }
    let pruned = admin_with_test_clock(&fleet, "storage prune --now").well();
    assert_eq!(pruned["snapshots_purged"], 1, "{pruned}");

    // The other client's snapshot shows that the grace period is over.
    let undelete =
        |client: &str, id: &str| admin_with_test_clock(&fleet, &format!("snapshot undelete --client {client} {id}"));
    undelete("steady", &of_steady).fails(1, "invalid", &["purged"]);
    undelete("rekeyed", &of_rekeyed).well();
}
