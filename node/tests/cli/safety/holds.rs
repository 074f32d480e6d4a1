//! Retention keeps the data that newer snapshots lack, and a policy change says what it lets expire.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use serde_json::{Value, json};

use crate::{
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
        shared_fleet::{Member, SharedFleet},
        trees::{Noise, put_noise, put_noise_files, put_small_files},
    },
};

/// A machine whose policy keeps one snapshot of these sources.
fn machine<'a>(shared: &'a SharedFleet, sources: &[&str]) -> Member<'a> {
    let machine = shared.enroll();
    let sources: Vec<String> = sources.iter().map(|name| format!("sources={}", machine.file(name))).collect();
    let changes: Vec<&str> = sources.iter().map(String::as_str).chain(["keep_last=1"]).collect();
    machine.set_policy(&changes);
    machine
}

/// Runs a command of the admin, with the machine's name as its last argument.
#[track_caller]
fn about(machine: &Member<'_>, line: &str) -> Value {
    admin(machine.fleet, &format!("{line} {}", machine.name)).well()
}

/// Whether retention keeps each snapshot.
fn kept(machine: &Member<'_>, command: &str) -> Vec<bool> {
    let preview = about(machine, &format!("snapshot {command}"));
    preview["snapshots"].as_array().unwrap().iter().map(|it| it["state"] == "keep").collect()
}

fn is_reported(machine: &Member<'_>) -> bool {
    about(machine, "client show").to_string().contains("release-holds")
}

#[test]
fn a_mistaken_ignore_file_is_held_until_an_admin_releases_it() {
    let shared = SharedFleet::start();
    let machine = shared.enroll();
    machine.fleet.set("cluster", &["keep_last=1", &format!("sources={}", machine.file("source"))]);
    put_noise_files(&machine.path("source/first"), Noise { mebibytes: 1, seed: 1 });
    put_small_files(&machine.path("source/other"), 2);
    machine.run(&["backup"]).well();
    // Moving the data to another depth changes no size.
    fs::rename(machine.path("source/first"), machine.path("source/other/photos")).unwrap();
    machine.run(&["backup"]).well();
    assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![false, true], false));

    put(&machine.path("source/.nuthatchignore"), "photos\n");
    for _ in 0..2 {
        machine.run(&["backup"]).well();
    }
    assert_eq!(kept(&machine, "release-holds"), [false, false, false, true]);
    assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![true; 4], true));
    // The count lacks the first snapshot until the leader's next round has brought it back.
    eventually(
        || admin(machine.fleet, "policy set cluster retention_holds=off --dry-run").well(),
        |it| it["expiring"].as_u64() >= Some(2),
    );
    about(&machine, "snapshot release-holds --yes");
    assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![false, false, false, true], false));
}

#[test]
#[ignore = "variation"]
fn the_advised_release_ends_the_alarms_of_two_jobs() {
    let shared = SharedFleet::start();
    let machine = machine(&shared, &["source"]);
    machine.set_policy(&["--job", "archive", &format!("sources={}", machine.file("archive"))]);
    for (seed, job, source) in [(1, "main", "source"), (2, "archive", "archive")] {
        put_noise_files(&machine.path(&format!("{source}/videos")), Noise { mebibytes: 1, seed });
        put_small_files(&machine.path(&format!("{source}/other")), 2);
        machine.run(&["backup", "--job", job]).well();
        fs::remove_dir_all(machine.path(&format!("{source}/videos"))).unwrap();
        machine.run(&["backup", "--job", job]).well();
    }
    assert_eq!(kept(&machine, "retention"), [true; 4]);
    let shown = about(&machine, "client show");
    assert!(shown.to_string().contains("Also affected: archive."), "{shown}");
    assert!(shown["jobs"][1]["last_good_ms"].as_u64() < shown["jobs"][1]["last_run_ms"].as_u64(), "{shown}");

    assert!(!shown.to_string().contains("--snapshot "), "{shown}");
    assert_eq!(about(&machine, "snapshot release-holds")["kept"], 2);
    about(&machine, "snapshot release-holds --yes");
    assert_eq!(kept(&machine, "retention"), [false, true, false, true]);
    assert!(!is_reported(&machine));
}

#[test]
#[ignore = "variation"]
fn an_exclusion_in_the_policy_raises_no_alarm_and_keeps_the_snapshot_before_it() {
    let shared = SharedFleet::start();
    let machine = shared.enroll();
    machine.fleet.set("cluster", &["keep_last=1", &format!("sources={}", machine.file("source/*"))]);
    put_noise_files(&machine.path("source/videos"), Noise { mebibytes: 1, seed: 1 });
    put_small_files(&machine.path("source/site"), 2);
    for number in 0..40 {
        put(&machine.path(&format!("source/site/node_modules/{number}/index.js")), &number.to_string());
    }
    for _ in 0..2 {
        machine.run(&["backup"]).well();
    }

    admin(machine.fleet, "policy set cluster exclude+=node_modules exclude+=videos").well();
    for _ in 0..2 {
        machine.run(&["backup"]).well();
    }
    eventually(|| kept(&machine, "retention"), |kept| *kept == [false, true, false, true]);
    assert!(!is_reported(&machine));
    // The first snapshot without the files has expired, and the next one still accounts for them.
    eventually(|| machine.run(&["snapshots"]).well(), |it| it["snapshots"].as_array().unwrap().len() == 2);
    let restored = machine.run(&["restore", "latest", &machine.file("back")]).well();
    assert_eq!(restored["larger_snapshots"], json!([]));

    let review = run(nuthatch().args(["snapshot", "retention", &machine.name, "--home", &machine.fleet.file("home")]));
    assert!(review.stdout.contains("as a precaution") && !review.stdout.contains("is held"), "{review:?}");
}

#[test]
#[ignore = "variation"]
fn a_link_that_moves_is_one_series_and_a_policy_change_counts_the_expiring() {
    let shared = SharedFleet::start();
    let machine = shared.enroll();
    machine.fleet.set("cluster", &["keep_last=3", &format!("sources={}", machine.file("current"))]);
    let by_hand = machine.file("current") + "/";
    for (day, command) in [("1", &["backup"][..]), ("2", &["backup"]), ("3", &["backup", &by_hand])] {
        put_small_files(&machine.path(day), 1);
        let _ = fs::remove_file(machine.path("current"));
        std::os::unix::fs::symlink(day, machine.path("current")).unwrap();
        machine.run(command).well();
    }
    admin(machine.fleet, "policy set cluster keep_last=1").fails(1, "invalid", &["2 snapshots would expire", "--yes"]);
    assert_eq!(kept(&machine, "retention"), [true; 3]);
    assert_eq!(admin(machine.fleet, "policy set cluster keep_last=1 --yes").well()["expiring"], 2);
    assert_eq!(kept(&machine, "retention"), [false, false, true]);
}

/// Backs up `source` and the tiny source `disk`, makes the second one fail, and then repairs it.
fn assert_held_while_lost(machine: &Member<'_>, back_up: impl Fn(), lose: impl Fn(), repair: impl Fn()) {
    put_small_files(&machine.path("source"), 1);
    back_up();
    lose();
    for _ in 0..2 {
        back_up();
    }
    assert_eq!((kept(machine, "retention"), is_reported(machine)), (vec![true, false, true], true));
    repair();
    back_up();
    assert_eq!((kept(machine, "retention"), is_reported(machine)), (vec![false, false, false, true], false));
}

fn back_up(machine: &Member<'_>) {
    assert!(machine.run(&["backup"]).json()["snapshot"].is_string());
}

#[test]
#[ignore = "needs root"]
fn an_unmounted_source_is_held_until_it_is_mounted() {
    let shared = SharedFleet::start();
    // The source is the mount point, which stays, or a directory on the disk, which disappears.
    for source in ["disk", "disk/photos"] {
        let machine = machine(&shared, &["source", source]);
        fs::create_dir(machine.path("disk")).unwrap();
        let is_mounted = std::cell::Cell::new(true);
        let back_up = || {
            let backup = machine.fleet.client_command(&machine.name, &["backup", "--json"]);
            let mount = "mount -t tmpfs none disk && mkdir disk/photos && echo precious >disk/photos/file";
            let script = format!("{} && exec \"$@\"", if is_mounted.get() { mount } else { "true" });
            let mut command = Command::new("unshare");
            command.current_dir(machine.path("")).args(["--mount", "sh", "-c", &script, "sh"]);
            assert!(run(command.arg(backup.get_program()).args(backup.get_args())).json()["snapshot"].is_string());
        };
        assert_held_while_lost(&machine, back_up, || is_mounted.set(false), || is_mounted.set(true));
    }
}

#[test]
#[ignore = "variation"]
fn losses_within_a_source_keep_the_snapshot_before_them() {
    let shared = SharedFleet::start();
    a_loss_is_held_if_it_halves_only_the_chunks_or_only_the_bytes(&shared);
    replaced_files_raise_an_issue_whose_command_restores_them(&shared);
    a_snapshot_that_is_kept_for_a_loss_of_a_third_can_be_released(&shared);
}

fn a_loss_is_held_if_it_halves_only_the_chunks_or_only_the_bytes(shared: &SharedFleet) {
    let machine = machine(shared, &["source"]);
    put_noise_files(&machine.path("source/large"), Noise { mebibytes: 2, seed: 1 });
    for number in 0..200_u32 {
        // The file is too long to be stored inline, so it has a chunk of its own.
        put_noise(&machine.path(&format!("source/small/{number}")), number.to_le_bytes(), 700);
    }
    back_up(&machine);

    // Each loss leaves the other measure above nine tenths, which alone would count as the return of the data.
    for (lost, before_loss) in [("source/small", 0), ("source/large", 2)] {
        fs::rename(machine.path(lost), machine.path("gone")).unwrap();
        back_up(&machine);
        let reason = || about(&machine, "snapshot retention")["snapshots"][before_loss]["reasons"][0].clone();
        eventually(reason, |reason| reason == "held: later backups shrank to less than half");

        fs::rename(machine.path("gone"), machine.path(lost)).unwrap();
        back_up(&machine);
        eventually(|| (kept(&machine, "retention"), is_reported(&machine)), |(_, is_reported)| !is_reported);
    }
}

fn replaced_files_raise_an_issue_whose_command_restores_them(shared: &SharedFleet) {
    let machine = machine(shared, &["source"]);
    let write_files = |version: u8| {
        for number in 0..40 {
            put_noise(&machine.path(&format!("source/{number}")), [version, number], 5000);
        }
    };
    write_files(0);
    let original = fs::read(machine.path("source/7")).unwrap();
    back_up(&machine);
    let clean = machine.run(&["backup"]).well()["snapshot"].as_str().unwrap().to_owned();
    write_files(1);
    back_up(&machine);

    let command = "`nuthatch restore latest restored --at last-good`";
    eventually(
        || about(&machine, "client show").to_string(),
        |shown| shown.contains(command) && shown.contains(&clean[..8]),
    );
    assert_eq!(kept(&machine, "retention"), [true; 3]);
    machine.run(&["restore", "latest", &machine.file("restored"), "--at", "last-good"]).well();
    assert!(fs::read(machine.file("restored") + &machine.file("source/7")).unwrap() == original);

    about(&machine, "snapshot release-holds --yes");
    assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![false, false, true], false));
}

fn a_snapshot_that_is_kept_for_a_loss_of_a_third_can_be_released(shared: &SharedFleet) {
    let machine = machine(shared, &["source"]);
    let file = |number: u8| machine.path(&format!("source/{number}"));
    for number in 0..60 {
        put_noise(&file(number), [2, number], 5000);
    }
    for _ in 0..2 {
        back_up(&machine);
    }
    for number in 0..20 {
        fs::remove_file(file(number)).unwrap();
    }
    back_up(&machine);

    let reason = || about(&machine, "snapshot retention")["snapshots"][1]["reasons"][0].clone();
    eventually(reason, |reason| reason == "later backups lack much of its data");
    assert!(!is_reported(&machine));
    about(&machine, "snapshot release-holds --yes");
    eventually(|| kept(&machine, "retention"), |kept| *kept == [false, false, true]);
}

#[test]
#[ignore = "variation"]
fn empty_and_missing_sources_are_held() {
    let shared = SharedFleet::start();
    a_small_source_that_is_empty_is_held_until_it_is_back(&shared);
    a_missing_source_is_held_until_it_is_back(&shared);
    a_missing_source_that_returns_empty_stays_held(&shared);
}

fn a_small_source_that_is_empty_is_held_until_it_is_back(shared: &SharedFleet) {
    let machine = machine(shared, &["source", "disk"]);
    put_small_files(&machine.path("source"), 1);
    fs::create_dir(machine.path("disk")).unwrap();
    put(&machine.path("disk/file"), "precious");
    let good = machine.run(&["backup"]).well()["snapshot"].as_str().unwrap().to_owned();
    fs::remove_file(machine.path("disk/file")).unwrap();
    for _ in 0..2 {
        assert_eq!(machine.run(&["backup"]).json()["problems"], 1);
    }
    assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![true, false, true], true));
    assert!(about(&machine, &format!("snapshot forget {good} --client")).to_string().contains("is held"));
    assert!(about(&machine, "snapshot forget --all --client").to_string().contains("is held"));
    put(&machine.path("disk/file"), "precious");
    machine.run(&["backup"]).well();
    assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![false, false, false, true], false));
}

fn a_missing_source_is_held_until_it_is_back(shared: &SharedFleet) {
    for source in ["disk", "disk/*", "link"] {
        let machine = machine(shared, &["source", source]);
        put(&machine.path("disk/file"), "precious");
        std::os::unix::fs::symlink("disk", machine.path("link")).unwrap();
        let rename = |from, to| fs::rename(machine.path(from), machine.path(to)).unwrap();
        assert_held_while_lost(&machine, || back_up(&machine), || rename("disk", "gone"), || rename("gone", "disk"));
    }
}

fn a_missing_source_that_returns_empty_stays_held(shared: &SharedFleet) {
    let machine = machine(shared, &["source", "disk"]);
    for name in ["source/file", "disk/file"] {
        put(&machine.path(name), "precious");
    }
    back_up(&machine);
    fs::remove_dir_all(machine.path("disk")).unwrap();
    back_up(&machine);
    fs::create_dir(machine.path("disk")).unwrap();
    back_up(&machine);
    assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![true, false, true], true));
}

#[test]
#[ignore = "variation"]
fn broken_unreadable_and_former_sources_keep_their_data() {
    let shared = SharedFleet::start();
    a_broken_link_among_the_matches_of_a_wildcard_displaces_nothing(&shared);
    an_unreadable_source_stays_in_the_snapshots_and_needs_no_hold(&shared);
    the_preview_does_not_advise_forgetting_the_snapshots_of_former_sources(&shared);
}

fn a_broken_link_among_the_matches_of_a_wildcard_displaces_nothing(shared: &SharedFleet) {
    let machine = machine(shared, &["source/*"]);
    put_noise_files(&machine.path("source/large"), Noise { mebibytes: 1, seed: 3 });
    put_small_files(&machine.path("disk"), 1);
    std::os::unix::fs::symlink("../disk", machine.path("source/link")).unwrap();
    machine.run(&["backup"]).well();
    fs::remove_dir_all(machine.path("disk")).unwrap();
    for _ in 0..2 {
        assert!(machine.run(&["backup"]).json()["snapshot"].is_string());
    }
    assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![true, false, true], true));
}

fn an_unreadable_source_stays_in_the_snapshots_and_needs_no_hold(shared: &SharedFleet) {
    for source in ["disk", "disk/file"] {
        let machine = machine(shared, &["source", source]);
        put(&machine.path("disk/file"), "precious");
        let back_up = || {
            let backup = machine.fleet.client_command(&machine.name, &["backup", "--json"]);
            let mut command = Command::new("setpriv");
            if rustix::process::geteuid().is_root() {
                command.arg("--bounding-set=-dac_override,-dac_read_search");
            }
            assert!(run(command.arg(backup.get_program()).args(backup.get_args())).json()["snapshot"].is_string());
        };
        let set_mode = |mode| fs::set_permissions(machine.path(source), fs::Permissions::from_mode(mode)).unwrap();
        put_small_files(&machine.path("source"), 1);
        back_up();
        set_mode(0);
        for _ in 0..2 {
            back_up();
        }
        set_mode(0o700);

        assert_eq!((kept(&machine, "retention"), is_reported(&machine)), (vec![false, false, true], false));
        machine.run(&["restore", &format!("latest:{}", machine.file("disk/file")), &machine.file("back")]).well();
        assert_eq!(fs::read_to_string(machine.path("back/file")).unwrap(), "precious");
    }
}

fn the_preview_does_not_advise_forgetting_the_snapshots_of_former_sources(shared: &SharedFleet) {
    let machine = machine(shared, &["source", "disk"]);
    for name in ["source/file", "disk/file"] {
        put(&machine.path(name), "precious");
    }
    back_up(&machine);
    machine.set_policy(&[&format!("sources={}", machine.file("source"))]);
    back_up(&machine);
    let preview =
        run(nuthatch().args(["snapshot", "retention", &machine.name, "--home"]).arg(machine.fleet.path("home")));
    assert!(preview.stdout.contains("the only copy") && !preview.stdout.contains("forget"), "{preview:?}");

    // After a rollback, `latest` has both sources again.
    machine.set_policy(&[&format!("sources+={}", machine.file("disk"))]);
    back_up(&machine);
    let restored =
        run(&mut machine.fleet.client_command(&machine.name, &["restore", "latest", &machine.file("restored")]));
    assert!(restored.code == 0 && restored.stdout.starts_with("Restored 2 files"), "{restored:?}");
}

#[test]
#[ignore = "variation"]
fn a_preset_adds_to_the_lists_of_a_policy() {
    let fleet = Fleet::ready();
    admin(&fleet, "policy set tag:t exclude+=/private before+=mine sources+=/data").well();
    for preset in ["database", "laptop"] {
        let command = format!("policy set tag:t --preset {preset}");
        assert_eq!([(); 2].map(|()| admin(&fleet, &command).well()["acted"] == true), [true, false]);
    }
    let policy = admin(&fleet, "policy get tag:t").well().to_string();
    assert!(["/private", "mine", "/data", "dump-databases", "/home"].iter().all(|it| policy.contains(it)), "{policy}");
}
