//! Tests of `client revoke --compromised` for machines without a recovery key. `manual::attacks` has the main path.

use std::fs::File;

use node_session::lookup::clients;
use protocol::time::UnixMillis;
use serde_json::{Value, json};

use crate::{
    emergencies::{
        recovery_key::set_recovery_key,
        recovery_kits::words,
        recovery_tokens::{escrow, replace},
    },
    support::{
        fleet::{Done, Fleet, nuthatch, put, run},
        host::split_line,
        waits::{poll_slowly, with_session},
    },
};

fn lock_out(fleet: &Fleet, more: &[&str]) -> Done {
    fleet.operator(&[&["client", "revoke", "a", "--compromised"], more].concat())
}

/// The arguments of the advised command that starts with these words.
#[track_caller]
fn advised<'a>(report: &'a Value, start: &str) -> &'a str {
    let notes = report["notes"].as_array().unwrap().iter().map(|note| note.as_str().unwrap());
    let mut commands = notes.flat_map(|note| note.split('`')).filter_map(|quoted| quoted.strip_prefix("nuthatch "));
    commands.find(|command| command.starts_with(start)).unwrap_or_else(|| panic!("no `{start}` in {report}"))
}

fn generation_of(fleet: &Fleet, client: &str) -> u32 {
    with_session(&fleet.path("home"), async |session| {
        let client = clients::find(session, client).await.unwrap();
        client.custody.unwrap().generation
    })
}

#[test]
#[ignore = "variation"]
fn a_second_run_finishes_a_lockout_and_an_exposed_kit_does_not_get_the_new_secret() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    let token = fleet.token(&["--uses", "2"]);
    fleet.enroll("a", &token).well();
    let snapshot = fleet.client("a", &["backup"]).well()["snapshot"].take();
    let kit = words(&fleet, "a");
    let unused_token = fleet.token(&[]);

    lock_out(&fleet, &["--at", "3d", "--yes"]).fails(1, "not_found", &["nothing was changed", "Its oldest"]);
    lock_out(&fleet, &["--at", "2999-01-01", "--yes"]).fails(2, "usage", &["future"]);
    let preview = lock_out(&fleet, &[]).well();
    assert_eq!((&preview["acted"], &preview["pinned"]), (&json!(false), &json!([snapshot])));
    fleet.client("a", &["snapshot", "list"]).well();

    // This is the state after a run that was interrupted after its first step.
    fleet.operator(&["client", "revoke", "a", "--keys-only", "--yes"]).well();
    let report = lock_out(&fleet, &["--yes"]).well();
    assert_eq!((&report["pinned"], &report["recovery_token"]), (&json!([snapshot]), &Value::Null));
    for (thief, token) in [("thief", &token), ("other-thief", &unused_token)] {
        assert_eq!(fleet.enroll(thief, token).json()["code"], "denied");
    }
    let retention = fleet.operator(&["snapshot", "retention", "a"]).well().to_string();
    assert!(retention.contains("held: pinned by the lockout"), "{retention}");

    let recover = advised(&report, "recover").replace("FOLDER", &fleet.file("back"));
    assert!(recover.ends_with("--at last-good --new-kit"), "{recover}");
    fleet.typing("spare", &[split_line(&recover), vec!["--yes"]].concat(), &kit).well();
    fleet.assert_restored("source", "back");
    assert_eq!(generation_of(&fleet, "a"), 0);
    assert!(advised(&report, "domain deliver").starts_with("domain deliver laptops"));
    fleet.operator(&["domain", "deliver", "laptops"]).well();
    fleet.client("spare", &["backup"]).well();
    assert_ne!(generation_of(&fleet, "a"), 0);

    a_permanently_revoked_machine_can_still_be_read(&fleet);
}

fn a_permanently_revoked_machine_can_still_be_read(fleet: &Fleet) {
    fleet.operator(&["client", "revoke", "a", "--yes"]).well();
    let report = lock_out(fleet, &["--yes"]).well();
    assert!(advised(&report, "token create").contains("--read-only"));
    fleet.operator(&["token", "create", "--recover", "a", "--read-only", "--output", &fleet.file("token")]).well();

    let restore =
        advised(&report, "restore").replace("FOLDER", &fleet.file("read")).replace("FILE", &fleet.file("token"));
    put(&fleet.path("kit"), &words(fleet, "spare"));
    let kit = File::open(fleet.path("kit")).unwrap();
    run(nuthatch().args(split_line(&restore)).arg("--json").env("HOME", "/nowhere").stdin(kit)).well();
    fleet.assert_restored("source", "read");
}

#[test]
#[ignore = "variation"]
fn a_machine_in_escrow_is_replaced_with_the_line_of_the_last_run() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    let key = escrow(&fleet, &["create", "--parts", "2", "--needed", "2", "--output", "parts"]);
    fleet.rooted(&["escrow", "set", "laptops", key["key"].as_str().unwrap(), "--yes"]).well();
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.client("a", &["backup"]).well();
    let [earlier, report] = [(); 2].map(|()| lock_out(&fleet, &["--yes"]).well());

    assert!(advised(&report, "escrow request").contains("--output REQUEST"));
    fleet.operator(&["escrow", "request", "a", "--output", &fleet.file("request")]).well();
    escrow(&fleet, &["recover", "request", "--part", "parts/part-1", "--part", "parts/part-2", "--output", "keys"]);
    let recover = |report: &Value| {
        put(&fleet.path("token"), report["recovery_token"].as_str().unwrap());
        let mut line = format!("{} --yes", advised(report, "recover"));
        for (placeholder, name) in [("FILE", "token"), ("FOLDER", "back"), ("KEYS", "keys")] {
            line = line.replace(placeholder, &fleet.file(name));
        }
        fleet.client("spare", &split_line(&line))
    };
    recover(&earlier).fails(1, "denied", &["was revoked"]);
    recover(&report).well();
    fleet.assert_restored("source", "back");
    fleet.client("spare", &["backup"]).well();
    assert_ne!(generation_of(&fleet, "a"), 0, "the line carries the new secret");
}

#[test]
#[ignore = "variation"]
fn a_second_lockout_gives_the_new_secret_to_neither_exposed_kit() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    for name in ["a", "b"] {
        fleet.enroll(name, &fleet.token(&[])).well();
    }
    for name in ["a", "b"] {
        fleet.operator(&["client", "revoke", name, "--compromised", "--yes"]).well();
    }
    assert_eq!([generation_of(&fleet, "a"), generation_of(&fleet, "b")], [0, 0]);
}

#[test]
fn a_lockout_stops_the_kit_keeps_its_time_and_spares_the_line_of_another() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    let family_words = set_recovery_key(&fleet);
    for name in ["a", "b"] {
        fleet.enroll(name, &fleet.token(&[])).well();
    }
    let good = fleet.client("a", &["backup"]).well()["snapshot"].take();
    let good_at = fleet.client("a", &["snapshot", "list"]).well()["snapshots"][0]["taken_ms"].as_u64().unwrap();
    // The time of a lockout stands for its whole second.
    std::thread::sleep(std::time::Duration::from_secs(1));
    put(&fleet.path("source/backdoor"), "no detector notices this");
    fleet.client("a", &["backup"]).well();
    std::fs::remove_file(fleet.path("source/backdoor")).unwrap();
    put(&fleet.path("kit"), &words(&fleet, "a"));

    lock_out(&fleet, &["--at", &UnixMillis(good_at).utc(), "--yes"]).well();
    let report = lock_out(&fleet, &["--yes"]).well();
    assert_eq!(report["pinned"], json!([good]), "the second run has forgotten the time");
    put(&fleet.path("token"), report["recovery_token"].as_str().unwrap());
    fleet.operator(&["client", "revoke", "b", "--compromised", "--yes"]).well();

    let by_kit = ["--kit-file", &fleet.file("kit"), "--orchestrator", &fleet.orchestrator.said[0]];
    for command in [&["snapshot", "list"][..], &["recover", "--yes"]] {
        fleet.client("thief", &[command, &by_kit[..]].concat()).fails(1, "denied", &["locked out"]);
    }

    let back = fleet.file("back");
    replace(&fleet, "spare", "token", &family_words, &["--to", &back]).fails(1, "invalid", &["lockout", "--at now"]);
    assert!(!fleet.path("back").exists());
    replace(&fleet, "spare", "token", &family_words, &["--to", &back, "--at", "last-good"]).well();
    fleet.assert_restored("source", "back");
    fleet.client("spare", &["backup"]).well();
    assert_eq!(generation_of(&fleet, "a"), 3, "the first line lacks the secret of the third lockout");
    poll_slowly(|| fleet.operator(&["client", "show", "a"]).well(), |client| client["protected"] == true);
    fleet.client("spare", &["restore", "latest", &fleet.file("again")]).well();
}
