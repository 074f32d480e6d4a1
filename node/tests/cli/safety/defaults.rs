//! Tests that the default settings give nothing away and let nothing expire unasked.

use std::{fs, os::unix::fs::PermissionsExt as _};

use serde_json::Value;

use crate::{
    backup::deduplication::number,
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Fleet, put},
        trees::put_noise,
        waits::await_published,
    },
};

const FILE_BYTES: usize = 20_000;

fn fleet_with(clients: &[&str]) -> Fleet {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    for name in clients {
        fleet.enroll(name, &fleet.token(&[])).well();
    }
    fleet
}

#[test]
#[ignore = "variation"]
fn only_a_small_file_that_all_accounts_can_read_is_shared() {
    let fleet = fleet_with(&["a", "b"]);
    let set_mode = |name: &str, mode| fs::set_permissions(fleet.path(name), fs::Permissions::from_mode(mode)).unwrap();
    let cases = [("open", 0o755, 0o644), ("private-file", 0o755, 0o600), ("private-folder", 0o700, 0o644)];
    set_mode("", 0o755);
    for (name, folder_mode, file_mode) in cases {
        put_noise(&fleet.path(&format!("source/{name}/letter")), name, FILE_BYTES);
        set_mode(&format!("source/{name}"), folder_mode);
        set_mode(&format!("source/{name}/letter"), file_mode);
    }
    fleet.back_up("a").well();
    await_published(&fleet.path("home"));

    let is_confirmed = |name: &str| {
        put_noise(&fleet.path(&format!("guess-{name}/letter")), name, FILE_BYTES);
        let guess = fleet.client("b", &["backup", &fleet.file(&format!("guess-{name}"))]).well();
        number(&guess, "bytes_stored") < FILE_BYTES as u64
    };
    assert_eq!(cases.map(|(name, ..)| is_confirmed(name)), [true, false, false]);

    // A folder that becomes private and moves is not stored again.
    set_mode("source/open", 0o700);
    fs::rename(fleet.path("source/open"), fleet.path("source/moved")).unwrap();
    assert!(number(&fleet.back_up("a").well(), "bytes_stored") < FILE_BYTES as u64);
    fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
}

#[test]
#[ignore = "variation"]
fn a_backup_by_hand_expires_only_if_a_kept_one_has_most_of_its_data() {
    let fleet = fleet_with(&["a"]);
    admin(&fleet, "policy set cluster retention_holds=false").well();
    // The second card is backed up twice, and has one more photo the second time.
    for (card, photos) in [(1, 5), (2, 5), (2, 6), (3, 5)] {
        let _ = fs::remove_dir_all(fleet.path("card"));
        for photo in 0..photos {
            put_noise(&fleet.path(&format!("card/{card}-{photo}")), [card, photo], FILE_BYTES);
        }
        fleet.client("a", &["backup", &fleet.file("card")]).well();
    }
    let states = || -> Vec<Value> {
        let preview = admin(&fleet, "snapshot retention a keep_last=1").well();
        preview["snapshots"].as_array().unwrap().iter().map(|snapshot| snapshot["state"].clone()).collect()
    };
    eventually(states, |states| *states == ["keep", "expire", "keep", "keep"]);
}

#[test]
#[ignore = "variation"]
fn the_first_retention_rule_of_a_job_keeps_the_inherited_ones() {
    let fleet = fleet_with(&["a"]);
    admin(&fleet, "policy set cluster keep_within=2d keep_monthly=12").well();
    admin(&fleet, "policy set client:a --job photos sources=/photos").well();
    admin(&fleet, "policy set client:a --job photos keep_within=30d").well();
    let settings = admin(&fleet, "policy get client:a").well()["settings"].to_string();
    assert!(settings.contains("job photos: keep_within=30d") && settings.contains("job photos: keep_monthly=12"));
}

#[test]
#[ignore = "variation"]
fn the_secret_of_a_webhook_needs_https_on_another_machine() {
    let fleet = Fleet::ready();
    put(&fleet.path("headers"), "Authorization: Bearer secret");
    let add = format!("alert add chat --webhook http://chat.invalid --header-file {}", fleet.file("headers"));
    admin(&fleet, &add).fails(2, "usage", &["plain HTTP", "--allow-http"]);
    admin(&fleet, "alert add chat --webhook http://chat.invalid/secret").fails(2, "usage", &["--allow-http"]);
    assert!(!admin(&fleet, "alert list").stdout.contains("chat"));
}
