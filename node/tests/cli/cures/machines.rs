//! The cures for the health issues of machines.

use std::fs;

use super::{advice::Issue, cluster, cluster_with_laptop, enroll};
use crate::{
    backup::deduplication::objects,
    emergencies::lost_machine::{fleet_with_kit, recover},
    support::{
        fleet::{Fleet, put},
        trees::{Noise, put_noise_files, restored_path},
        waits::poll_slowly,
    },
};

#[test]
#[ignore = "variation"]
pub fn late_machine_recovers_once_its_agent_is_started_or_resumed() {
    // Each backup ends the lateness for a moment only. They repeat, so a slow machine gets to see that too.
    let fleet = cluster_with_laptop(&["schedule=every 1s", "overdue=3s"]);
    let late = Issue::of_machine(&fleet, "laptop", "late");

    late.advice("No backup is scheduled").says("Start the agent").says("systemctl enable --now nuthatch-client");
    let _agent = fleet.start_agent("laptop");
    late.assert_clears_briefly();

    fleet.client("laptop", &["schedule", "pause"]).well();
    late.advice("the client is paused").command("order resume").run();
    late.assert_clears_briefly();
    Issue::of_machine(&fleet, "laptop", "paused").assert_clears();
}

#[test]
pub fn advice_cures_failing_incomplete_and_empty_backups() {
    let fleet = cluster();
    failing_for_a_missing_source(&fleet);
    file_errors_for_an_unmounted_disk(&fleet);
    empty_for_an_exclusion(&fleet);
}

fn failing_for_a_missing_source(fleet: &Fleet) {
    let disk = fleet.file("server-disk");
    enroll(fleet, "server", &[&format!("sources+={disk}"), "retry=1s"]);
    let _agent = fleet.start_agent("server");
    let failing = Issue::of_machine(fleet, "server", "failing");

    let advice = failing.advice("a source path in the policy does not exist");
    advice.command("policy explain").run().says(&disk);
    advice.says("Mount the path");
    put(&fleet.path("unmounted/file"), "precious");
    fs::rename(fleet.path("unmounted"), &disk).unwrap();
    failing.assert_clears();
}

fn file_errors_for_an_unmounted_disk(fleet: &Fleet) {
    let disk = fleet.file("desk-disk");
    enroll(fleet, "desk", &[&format!("sources+={disk}"), "schedule=manual"]);
    put(&fleet.path("desk-disk/file"), "precious");
    fleet.client("desk", &["backup"]).well();
    // The empty mount point stays behind.
    fs::remove_file(fleet.path("desk-disk/file")).unwrap();
    assert_eq!(fleet.client("desk", &["backup"]).json()["problems"], 1);
    let _agent = fleet.start_agent("desk");
    let file_errors = Issue::of_machine(fleet, "desk", "file_errors");

    let advice = file_errors.advice("could not read");
    advice.command("order diagnose").run().says(&disk);
    advice.says("the reason for each");
    put(&fleet.path("desk-disk/file"), "precious");
    // The order stands in for the next scheduled backup.
    fleet.operator(&["order", "back-up", "client:desk", "--wait", "2m"]).well();
    file_errors.assert_clears();
}

fn empty_for_an_exclusion(fleet: &Fleet) {
    enroll(fleet, "kiosk", &["exclude+=no*e"]);
    assert_eq!(fleet.client("kiosk", &["backup"]).code, 3);
    let empty = Issue::of_machine(fleet, "kiosk", "empty");

    let test = empty.advice("contains no files").command("policy test");
    test.filling("PATH", &fleet.file("kiosk-files/note")).run().says("no*e");
    fleet.set("client:kiosk", &["exclude-=no*e"]);
    fleet.client("kiosk", &["backup"]).well();
    empty.assert_clears();
}

#[test]
#[ignore = "variation"]
pub fn advice_cures_a_missing_kit_a_hold_and_a_reached_quota() {
    let fleet = cluster();
    no_kit(&fleet);
    held_after_an_intended_deletion(&fleet);
    lockout_that_was_cut(&fleet);
    policy_that_excludes_nearly_everything(&fleet);
    quota_that_is_too_low(&fleet);
}

#[test]
#[ignore = "variation"]
pub fn advice_cures_a_kit_that_somebody_else_has_used() {
    let fleet = cluster();
    enroll(&fleet, "exposed", &[]);
    let kit = crate::emergencies::recovery_kits::keep(&fleet, "exposed", "kit");
    crate::restore::other_machines::elsewhere(&fleet, "kit", &["snapshots"]).well();
    let read = Issue::of_machine(&fleet, "exposed", "read_by_kit");

    let advice = read.advice("with its recovery kit");
    // A terminal asks for the kit and for confirmation.
    advice.command("key rotate").on("exposed").adding(&["--kit-file", "-", "--yes"]).typing(&kit).run();
    read.assert_clears();
    crate::restore::other_machines::elsewhere(&fleet, "kit", &["snapshots"]).fails(
        1,
        "denied",
        &["newer recovery kit"],
    );
}

#[test]
#[ignore = "variation"]
pub fn advice_brings_a_machine_back_into_escrow() {
    let fleet = cluster();
    let created = fleet.operator(&["escrow", "create", "--output", &fleet.file("parts")]).well();
    fleet.rooted(&["escrow", "set", "laptops", created["key"].as_str().unwrap(), "--yes"]).well();
    fleet.typing("shop", &["enroll", "--name", "shop", "--owner", "company"], &fleet.token(&[])).well();
    put(&fleet.path("source/note"), "sales");
    fleet.back_up("shop").well();
    let kit = crate::emergencies::recovery_kits::words(&fleet, "shop");
    recover(&fleet, "reinstalled", &kit, &["--owner", "personal", "--yes"]).well();
    let left = Issue::of_machine(&fleet, "shop", "left_escrow");

    left.advice("has left escrow").command("escrow consent").on("reinstalled").run();
    left.assert_clears();
    let audit = fleet.operator(&["audit"]).well().to_string();
    assert!(audit.contains("machine made personal") && audit.contains("escrow accepted"), "{audit}");
}

fn no_kit(fleet: &Fleet) {
    enroll(fleet, "new", &[]);
    let no_kit = Issue::of_machine(fleet, "new", "no_kit");

    let advice = no_kit.advice("no recovery kit");
    advice.says("On the machine");
    let kit = advice.command("key export").on("new").run();
    advice.command("key check").on("new").typing(&kit.text).run();
    no_kit.assert_clears();
}

fn held_after_an_intended_deletion(fleet: &Fleet) {
    enroll(fleet, "tidy", &["keep_last=1"]);
    put_noise_files(&fleet.path("tidy-files/videos"), Noise { mebibytes: 1, seed: 1 });
    fleet.client("tidy", &["backup"]).well();
    fs::remove_dir_all(fleet.path("tidy-files/videos")).unwrap();
    fleet.client("tidy", &["backup"]).well();
    let held = Issue::of_machine(fleet, "tidy", "held");

    let advice = held.advice("have lost much");
    advice.command("restore").on("tidy").filling("restored", &fleet.file("back")).run();
    assert!(restored_path(&fleet.path("tidy-files/videos"), &fleet.path("back")).is_dir());
    let preview = advice.command("snapshot release-holds").run();
    preview.says("changed nothing").command("snapshot release-holds").run();
    held.assert_clears();
}

fn lockout_that_was_cut(fleet: &Fleet) {
    enroll(fleet, "lost", &[]);
    crate::support::waits::with_session(&fleet.path("home"), async |session| {
        let client = node_session::lookup::clients::find(session, "lost").await.unwrap().enrollment.client;
        let first_step = protocol::record::Lockout {
            certificate: 1,
            through: None,
            good_until: None,
            generation: 0,
            refuses_kit: false,
        };
        session.operator.lock_out(client, first_step, "").await.unwrap();
    });
    let unfinished = Issue::of_machine(fleet, "lost", "unfinished_lockout");

    let advice = unfinished.advice("lockout is unfinished");
    advice.command("client revoke").adding(&["--yes"]).run();
    unfinished.assert_clears();
}

fn policy_that_excludes_nearly_everything(fleet: &Fleet) {
    enroll(fleet, "strict", &["keep_last=1"]);
    for number in 0..200_u32 {
        crate::support::trees::put_noise(
            &fleet.path(&format!("strict-files/plan/{number}")),
            number.to_le_bytes(),
            1500,
        );
    }
    fleet.client("strict", &["backup"]).well();
    fleet.set("client:strict", &["exclude+=plan"]);
    fleet.client("strict", &["backup"]).well();
    let excluded = Issue::of_machine(fleet, "strict", "mostly_excluded");

    let preview = excluded.advice("nine tenths").command("snapshot release-holds").run();
    preview.says("changed nothing").command("snapshot release-holds").run();
    excluded.assert_clears();
}

fn quota_that_is_too_low(fleet: &Fleet) {
    enroll(fleet, "large", &["tags+=big"]);
    put_noise_files(&fleet.path("large-files"), Noise { mebibytes: 1, seed: 2 });
    let first = fleet.client("large", &["backup"]).well()["snapshot"].clone();
    fleet.set("client:large", &["quota=500kB"]);
    let quota = Issue::of_machine(fleet, "large", "quota");

    let advice = quota.advice("its quota is");
    advice.says("raise the quota").command("policy set").run();
    quota.assert_clears();

    // The tag's policy overrides that of the domain.
    for policy in ["domain:laptops", "tag:big"] {
        fleet.set(policy, &["domain_quota=500kB"]);
        quota.advice("its domain_quota is").command("policy set").run();
        quota.assert_clears();
    }

    let large = fleet.client("large", &["backup"]).well()["snapshot"].clone();
    fs::remove_dir_all(fleet.path("large-files")).unwrap();
    put(&fleet.path("large-files/note"), "small");
    fleet.client("large", &["backup"]).well();
    fleet.set("client:large", &["quota=500kB"]);
    let advice = quota.advice("its quota is");
    let listed = advice.command("snapshot retention").run();
    for id in [first, large] {
        let id = &id.as_str().unwrap()[..8];
        listed.says(id);
        advice.command("snapshot forget").filling("SNAPSHOT", id).run();
    }
    advice.command("storage usage").run();
    quota.assert_clears();
    fleet.client("large", &["backup"]).well();
}

#[test]
#[ignore = "variation"]
pub fn damaged_snapshot_is_repaired_by_the_advised_backup() {
    let fleet = cluster();
    enroll(&fleet, "laptop", &["schedule=manual"]);
    enroll(&fleet, "other", &[]);
    put_noise_files(&fleet.path("laptop-files"), Noise { mebibytes: 1, seed: 1 });
    fleet.client("laptop", &["backup"]).well();
    poll_slowly(|| fleet.operator(&["client", "show", "laptop"]).well(), |shown| shown["sure"] == "present");
    let largest = objects(&fleet, "/pack/").into_iter().max_by_key(|pack| fs::metadata(pack).unwrap().len());
    fs::remove_file(largest.unwrap()).unwrap();
    // Another member's backup triggers a check of the storage.
    fleet.client("other", &["backup"]).well();
    let _agent = fleet.start_agent("laptop");
    let damaged = Issue::of_machine(&fleet, "laptop", "damaged");

    damaged.advice("cannot be fully restored").command("order back-up").run();
    damaged.assert_clears();
    fleet.client("laptop", &["restore", "latest~1", &fleet.file("target")]).well();
    fleet.assert_restored("laptop-files", "target");
}

#[test]
#[ignore = "variation"]
pub fn unfinished_recovery_ends_when_it_is_repeated_or_abandoned() {
    let (fleet, kit) = fleet_with_kit();
    let recovering = Issue::of_machine(&fleet, "a", "recovering");
    let recover_to = |target: &str| recover(&fleet, "new", &kit, &["--to", &fleet.file(target), "--yes"]);
    let films = objects(&fleet, "/pack/").into_iter().max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap();

    fs::rename(&films, fleet.path("aside")).unwrap();
    assert_eq!(recover_to("first").code, 3);
    recovering.advice("has not finished").command("recover --abandon").on("new").run().says("Abandoned");
    recovering.assert_clears();

    assert_eq!(recover_to("second").code, 3);
    recovering.advice("has not finished").says("repeat its command");
    fs::rename(fleet.path("aside"), &films).unwrap();
    recover_to("second").well();
    recovering.assert_clears();
    fleet.assert_restored("source", "second");
}
