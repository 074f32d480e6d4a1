//! Retention keeps the data that newer snapshots lack, and a policy change says what it lets expire.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use crate::{
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
        trees::{Noise, put_noise, put_noise_files},
    },
};

/// A fleet whose policy keeps one snapshot of these sources.
fn fleet(sources: &[&str]) -> Fleet {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    let sources: Vec<String> = sources.iter().map(|name| format!("sources={}", fleet.file(name))).collect();
    admin(&fleet, &format!("policy set cluster keep_last=1 {}", sources.join(" "))).well();
    fleet
}

/// Whether retention keeps each snapshot.
fn kept(fleet: &Fleet, options: &str) -> Vec<bool> {
    let preview = admin(fleet, format!("snapshot retention a {options}").trim()).well();
    preview["snapshots"].as_array().unwrap().iter().map(|it| it["state"] == "keep").collect()
}

fn is_reported(fleet: &Fleet) -> bool {
    admin(fleet, "client show a").well().to_string().contains("release-holds")
}

#[test]
fn a_mistaken_ignore_file_is_held_until_an_admin_releases_it() {
    let fleet = fleet(&["source"]);
    put_noise_files(&fleet.path("source/first"), Noise { mebibytes: 3, seed: 1 });
    put_noise_files(&fleet.path("source/other"), Noise { mebibytes: 1, seed: 2 });
    fleet.client("a", &["backup"]).well();
    // Moving the data to another depth changes no size.
    fs::rename(fleet.path("source/first"), fleet.path("source/other/photos")).unwrap();
    fleet.client("a", &["backup"]).well();
    assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![false, true], false));

    put(&fleet.path("source/.nuthatchignore"), "photos\n");
    for _ in 0..2 {
        fleet.client("a", &["backup"]).well();
    }
    assert_eq!(kept(&fleet, "--release-holds"), [false, false, false, true]);
    assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![false, true, false, true], true));
    // The count includes the third snapshot until the leader's next round has expired it.
    eventually(|| admin(&fleet, "policy set cluster retention_holds=off --dry-run").well(), |it| it["expiring"] == 1);
    admin(&fleet, "snapshot release-holds a --yes").well();
    assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![false, false, false, true], false));
}

#[test]
fn an_exclusion_in_the_policy_raises_no_alarm_and_keeps_the_snapshot_before_it() {
    let fleet = fleet(&["source/*"]);
    put_noise_files(&fleet.path("source/videos"), Noise { mebibytes: 3, seed: 1 });
    put_noise_files(&fleet.path("source/site"), Noise { mebibytes: 1, seed: 2 });
    for number in 0..40 {
        put(&fleet.path(&format!("source/site/node_modules/{number}/index.js")), &number.to_string());
    }
    for _ in 0..2 {
        fleet.client("a", &["backup"]).well();
    }

    admin(&fleet, "policy set cluster exclude+=node_modules exclude+=videos").well();
    for _ in 0..2 {
        fleet.client("a", &["backup"]).well();
    }
    eventually(|| kept(&fleet, ""), |kept| *kept == [false, true, false, true]);
    assert!(!is_reported(&fleet));
    // The first snapshot without the files has expired, and the next one still accounts for them.
    eventually(|| fleet.client("a", &["snapshots"]).well(), |it| it["snapshots"].as_array().unwrap().len() == 2);
    let restored = fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
    assert_eq!(restored["larger_snapshots"], serde_json::json!([]));

    let review = run(nuthatch().args(["snapshot", "retention", "a", "--home", &fleet.file("home")]));
    assert!(review.stdout.contains("as a precaution") && !review.stdout.contains("This client has"), "{review:?}");
}

#[test]
fn a_loss_is_held_if_it_halves_only_the_chunks_or_only_the_bytes() {
    let fleet = fleet(&["source"]);
    put_noise_files(&fleet.path("source/large"), Noise { mebibytes: 8, seed: 1 });
    for number in 0..400_u32 {
        // The file is too long to be stored inline, so it has a chunk of its own.
        put_noise(&fleet.path(&format!("source/small/{number}")), number.to_le_bytes(), 1500);
    }
    back_up(&fleet);
    // A snapshot is also kept until it is measured, which may take longer than a preview waits.
    let await_kept = |newest: &[bool]| eventually(|| kept(&fleet, ""), |kept| kept.ends_with(newest));

    // Each loss leaves the other measure above nine tenths, which alone would count as the return of the data.
    for (lost, before_loss) in [("source/small", 0), ("source/large", 2)] {
        fs::rename(fleet.path(lost), fleet.path("gone")).unwrap();
        back_up(&fleet);
        let reason = || admin(&fleet, "snapshot retention a").well()["snapshots"][before_loss]["reasons"][0].clone();
        eventually(reason, |reason| reason == "held: later backups shrank to less than half");

        fs::rename(fleet.path("gone"), fleet.path(lost)).unwrap();
        back_up(&fleet);
        await_kept(&[false, false, true]);
    }
}

#[test]
fn a_small_source_that_is_empty_is_held_until_it_is_back() {
    let fleet = fleet(&["source", "disk"]);
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
    fs::create_dir(fleet.path("disk")).unwrap();
    put(&fleet.path("disk/file"), "precious");
    let good = fleet.client("a", &["backup"]).well()["snapshot"].as_str().unwrap().to_owned();
    fs::remove_file(fleet.path("disk/file")).unwrap();
    for _ in 0..2 {
        assert_eq!(fleet.client("a", &["backup"]).json()["problems"], 1);
    }
    assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![true, false, true], true));
    assert!(admin(&fleet, &format!("snapshot forget --client a {good}")).well().to_string().contains("is held"));
    put(&fleet.path("disk/file"), "precious");
    fleet.client("a", &["backup"]).well();
    assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![false, false, false, true], false));
}

#[test]
fn a_link_that_moves_is_one_series_and_a_policy_change_counts_the_expiring() {
    let fleet = fleet(&["current"]);
    admin(&fleet, "policy set cluster keep_last=3").well();
    let by_hand = fleet.file("current") + "/";
    for (day, command) in [("1", &["backup"][..]), ("2", &["backup"]), ("3", &["backup", &by_hand])] {
        put_noise_files(&fleet.path(day), Noise { mebibytes: 1, seed: 1 });
        let _ = fs::remove_file(fleet.path("current"));
        std::os::unix::fs::symlink(day, fleet.path("current")).unwrap();
        fleet.client("a", command).well();
    }
    assert_eq!(admin(&fleet, "policy set cluster keep_last=1").well()["expiring"], 2);
    assert_eq!(kept(&fleet, ""), [false, false, true]);
}

#[test]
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

#[test]
fn a_broken_link_among_the_matches_of_a_wildcard_displaces_nothing() {
    let fleet = fleet(&["source/*"]);
    put_noise_files(&fleet.path("source/large"), Noise { mebibytes: 3, seed: 3 });
    put_noise_files(&fleet.path("disk"), Noise { mebibytes: 1, seed: 1 });
    std::os::unix::fs::symlink("../disk", fleet.path("source/link")).unwrap();
    fleet.client("a", &["backup"]).well();
    fs::remove_dir_all(fleet.path("disk")).unwrap();
    for _ in 0..2 {
        assert!(fleet.client("a", &["backup"]).json()["snapshot"].is_string());
    }
    assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![true, false, true], true));
}

/// Backs up `source` and the tiny source `disk`, makes the second one fail, and then repairs it.
fn assert_held_while_lost(fleet: &Fleet, back_up: impl Fn(), lose: impl Fn(), repair: impl Fn()) {
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
    back_up();
    lose();
    for _ in 0..2 {
        back_up();
    }
    assert_eq!((kept(fleet, ""), is_reported(fleet)), (vec![true, false, true], true));
    repair();
    back_up();
    assert_eq!((kept(fleet, ""), is_reported(fleet)), (vec![false, false, false, true], false));
}

fn back_up(fleet: &Fleet) {
    assert!(fleet.client("a", &["backup"]).json()["snapshot"].is_string());
}

#[test]
fn a_missing_source_is_held_until_it_is_back() {
    for source in ["disk", "disk/*", "link"] {
        let fleet = fleet(&["source", source]);
        put(&fleet.path("disk/file"), "precious");
        std::os::unix::fs::symlink("disk", fleet.path("link")).unwrap();
        let rename = |from, to| fs::rename(fleet.path(from), fleet.path(to)).unwrap();
        assert_held_while_lost(&fleet, || back_up(&fleet), || rename("disk", "gone"), || rename("gone", "disk"));
    }
}

#[test]
fn a_missing_source_that_returns_empty_stays_held() {
    let fleet = fleet(&["source", "disk"]);
    for name in ["source/file", "disk/file"] {
        put(&fleet.path(name), "precious");
    }
    back_up(&fleet);
    fs::remove_dir_all(fleet.path("disk")).unwrap();
    back_up(&fleet);
    fs::create_dir(fleet.path("disk")).unwrap();
    back_up(&fleet);
    assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![true, false, true], true));
}

#[test]
fn an_unreadable_source_stays_in_the_snapshots_and_needs_no_hold() {
    for source in ["disk", "disk/file"] {
        let fleet = fleet(&["source", source]);
        put(&fleet.path("disk/file"), "precious");
        let back_up = || {
            let backup = fleet.client_command("a", &["backup", "--json"]);
            let mut command = Command::new("setpriv");
            if rustix::process::geteuid().is_root() {
                command.arg("--bounding-set=-dac_override,-dac_read_search");
            }
            assert!(run(command.arg(backup.get_program()).args(backup.get_args())).json()["snapshot"].is_string());
        };
        let set_mode = |mode| fs::set_permissions(fleet.path(source), fs::Permissions::from_mode(mode)).unwrap();
        put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
        back_up();
        set_mode(0);
        for _ in 0..2 {
            back_up();
        }
        set_mode(0o700);

        assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![false, false, true], false));
        fleet.client("a", &["restore", &format!("latest:{}", fleet.file("disk/file")), &fleet.file("back")]).well();
        assert_eq!(fs::read_to_string(fleet.path("back/file")).unwrap(), "precious");
    }
}

#[test]
#[ignore = "needs root"]
fn an_unmounted_source_is_held_until_it_is_mounted() {
    // The source is the mount point, which stays, or a directory on the disk, which disappears.
    for source in ["disk", "disk/photos"] {
        let fleet = fleet(&["source", source]);
        fs::create_dir(fleet.path("disk")).unwrap();
        let is_mounted = std::cell::Cell::new(true);
        let back_up = || {
            let backup = fleet.client_command("a", &["backup", "--json"]);
            let mount = "mount -t tmpfs none disk && mkdir disk/photos && echo precious >disk/photos/file";
            let script = format!("{} && exec \"$@\"", if is_mounted.get() { mount } else { "true" });
            let mut command = Command::new("unshare");
            command.current_dir(fleet.dir.path()).args(["--mount", "sh", "-c", &script, "sh"]);
            assert!(run(command.arg(backup.get_program()).args(backup.get_args())).json()["snapshot"].is_string());
        };
        assert_held_while_lost(&fleet, back_up, || is_mounted.set(false), || is_mounted.set(true));
    }
}

#[test]
fn the_preview_does_not_advise_forgetting_the_snapshots_of_former_sources() {
    let fleet = fleet(&["source", "disk"]);
    for name in ["source/file", "disk/file"] {
        put(&fleet.path(name), "precious");
    }
    back_up(&fleet);
    admin(&fleet, &format!("policy set cluster sources={}", fleet.file("source"))).well();
    back_up(&fleet);
    let preview =
        run(crate::support::fleet::nuthatch().args(["snapshot", "retention", "a", "--home"]).arg(fleet.path("home")));
    assert!(preview.stdout.contains("the only copy") && !preview.stdout.contains("forget"), "{preview:?}");

    // After a rollback the other series has no source of its own, so the note must not claim one.
    admin(&fleet, &format!("policy set cluster sources+={}", fleet.file("disk"))).well();
    back_up(&fleet);
    let restored = run(&mut fleet.client_command("a", &["restore", "latest", &fleet.file("restored")]));
    assert!(restored.stderr.contains("snapshots of a different set of source paths"), "{restored:?}");
}

#[test]
fn replaced_files_raise_an_issue_whose_command_restores_them() {
    let fleet = fleet(&["source"]);
    let write_files = |version: u8| {
        for number in 0..40 {
            put_noise(&fleet.path(&format!("source/{number}")), [version, number], 5000);
        }
    };
    write_files(0);
    let original = fs::read(fleet.path("source/7")).unwrap();
    back_up(&fleet);
    let clean = fleet.client("a", &["backup"]).well()["snapshot"].as_str().unwrap().to_owned();
    write_files(1);
    back_up(&fleet);

    let command = format!("`nuthatch restore {} restored`", &clean[..8]);
    eventually(|| admin(&fleet, "client show a").well().to_string(), |shown| shown.contains(&command));
    assert_eq!(kept(&fleet, ""), [false, true, true]);
    fleet.client("a", &["restore", &clean[..8], &fleet.file("restored")]).well();
    assert!(fs::read(fleet.file("restored") + &fleet.file("source/7")).unwrap() == original);

    admin(&fleet, "snapshot release-holds a --yes").well();
    assert_eq!((kept(&fleet, ""), is_reported(&fleet)), (vec![false, false, true], false));
}

#[test]
fn a_snapshot_that_is_kept_for_a_loss_of_a_third_can_be_released() {
    let fleet = fleet(&["source"]);
    let file = |number: u8| fleet.path(&format!("source/{number}"));
    for number in 0..60 {
        put_noise(&file(number), [0, number], 5000);
    }
    for _ in 0..2 {
        back_up(&fleet);
    }
    for number in 0..20 {
        fs::remove_file(file(number)).unwrap();
    }
    back_up(&fleet);

    let reason = || admin(&fleet, "snapshot retention a").well()["snapshots"][1]["reasons"][0].clone();
    eventually(reason, |reason| reason == "later backups lack much of its data");
    assert!(!is_reported(&fleet));
    admin(&fleet, "snapshot release-holds a --yes").well();
    eventually(|| kept(&fleet, ""), |kept| *kept == [false, false, true]);
}
