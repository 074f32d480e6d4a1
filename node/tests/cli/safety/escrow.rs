//! Tests of escrow: an organization decrypts a machine's backups with an offline key, but only where it is allowed to.

use std::fs;

use serde_json::{Value, json};

use crate::{
    emergencies::{
        lost_machine::recover,
        recovery_kits::{by_kit, words},
    },
    support::{
        agent::eventually,
        fleet::{Done, Fleet, nuthatch, put, run},
    },
};

/// A command on the machine that is offline.
fn offline(fleet: &Fleet, args: &[&str]) -> Done {
    run(nuthatch().env("HOME", "/nowhere").current_dir(fleet.path("")).arg("escrow").args(args).arg("--json"))
}

/// Creates an escrow key, split into three parts in `directory`, of which two are needed. Returns the public
/// key, and the short form in which other commands show it.
fn key(fleet: &Fleet, directory: &str) -> [String; 2] {
    let made = offline(fleet, &["create", "--parts", "3", "--needed", "2", "--output", directory]).well();
    ["key", "short_key"].map(|name| made[name].as_str().unwrap().to_owned())
}

fn join(fleet: &Fleet, name: &str, owner: &str) -> Value {
    fleet.typing(name, &["enroll", "--name", name, "--owner", owner], &fleet.token(&[])).well()
}

/// The escrow key that a client uses after a backup.
fn escrow_of(fleet: &Fleet, name: &str) -> Value {
    fleet.back_up(name).well();
    fleet.operator(&["client", "show", name]).well()["escrow"].clone()
}

#[test]
fn two_of_three_escrow_parts_decrypt_backups_but_cannot_act_as_the_client() {
    let fleet = Fleet::ready();
    key(&fleet, "others");
    let [public, key] = key(&fleet, "parts");
    join(&fleet, "a", "company");
    put(&fleet.path("source/file"), "first\n");
    assert_eq!(fleet.back_up("a").well()["in_escrow"], false);
    let set = |key: &str| fleet.rooted(&["escrow", "set", "laptops", key, "--yes"]).well()["is_hybrid"].clone();
    assert_eq!(set(&key), false, "the short form lacks the hybrid key");
    assert_eq!(set(&public), true);
    assert_eq!(set(&key), true, "the short form does not take it away");
    assert_eq!(fleet.back_up("a").well()["in_escrow"], true);
    // Its keys change, and the domain's.
    let kit = words(&fleet, "a");
    recover(&fleet, "new", &kit, &["--yes"]).fails(2, "usage", &["--owner company", "--owner personal"]);
    assert_eq!(recover(&fleet, "new", &kit, &["--owner", "company", "--yes"]).well()["in_escrow"], true);
    fleet.operator(&["escrow", "request", "a", "--output", &fleet.file("request")]).well();
    let audit = || fleet.operator(&["audit"]).well().to_string();
    let audit = eventually(audit, |audit| audit.contains("exported the escrowed keys of a ("));
    assert!(audit.contains("escrow key set"), "{audit}");
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    put(&fleet.path("source/file"), &"second\n".repeat(1000));
    fleet.back_up("new").well();

    let open = |parts: [&str; 2]| {
        offline(&fleet, &["recover", "request", "--part", parts[0], "--part", parts[1], "--output", "kit"])
    };
    open(["parts/part-1", "parts/part-1"]).fails(1, "invalid", &["needs 2 different parts"]);
    open(["parts/part-1", "others/part-2"]).fails(1, "invalid", &["others/part-2", "another escrow key"]);
    open(["others/part-1", "others/part-2"]).fails(1, "invalid", &["another escrow key", &key]);
    assert_eq!(open(["parts/part-3", "parts/part-1"]).well()["closed"], 0);
    assert_eq!(by_kit(&fleet, &["snapshot", "list"]).well()["snapshots"].as_array().map(Vec::len), Some(3));
    by_kit(&fleet, &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
    let answer = fs::read_to_string(fleet.path("kit")).unwrap();
    recover(&fleet, "company", &answer, &["--yes"]).fails(1, "invalid", &["escrow"]);
}

#[test]
#[ignore = "variation"]
pub fn personal_machine_uses_an_escrow_key_only_with_consent() {
    let fleet = Fleet::ready();
    let [first_public, first] = key(&fleet, "first");
    let [second_public, second] = key(&fleet, "second");
    put(&fleet.path("source/file"), "content\n");
    let token = fleet.token(&[]);
    assert_eq!(fleet.enroll("early", &token).well()["escrow"], Value::Null);
    join(&fleet, "firms", "company");
    let shown = fleet.rooted(&["escrow", "set", "laptops", &first_public]).well();
    assert_eq!((&shown["acted"], &shown["company"], &shown["personal"]), (&json!(false), &json!(1), &json!(1)));
    fleet.rooted(&["escrow", "set", "laptops", &first_public, "--yes"]).well();
    assert_eq!(join(&fleet, "late", "personal")["escrow"], json!(first));
    // A script that sets machines up runs again.
    fleet.enroll("early", &token).well();
    let all = || json!(["early", "late", "firms"].map(|name| escrow_of(&fleet, name)));
    assert_eq!(all(), json!([null, first, first]));
    fleet.operator(&["escrow", "request", "early", "--output", &fleet.file("request")]).fails(
        1,
        "not_found",
        &["never"],
    );

    // Consent at enrollment covers only the escrow key of that time.
    fleet.rooted(&["escrow", "set", "laptops", &second_public, "--yes"]).well();
    let in_escrow = || fleet.operator(&["domain", "explain", "laptops"]).well()["in_escrow"].clone();
    assert_eq!(in_escrow(), json!([]), "no machine has the second key yet");
    let concerns = |name: &str| fleet.operator(&["client", "show", name]).well()["concerns"].to_string();
    let has_earlier_key = |name: &str| concerns(name).contains("earlier escrow or recovery key");
    assert!(has_earlier_key("late") && has_earlier_key("firms"), "{}", concerns("late"));
    assert_eq!(fleet.client("early", &["escrow", "consent"]).well()["acted"], false);
    assert_eq!(all(), json!([null, null, second]));
    fleet.client("early", &["escrow", "consent", "--yes"]).well();
    fleet.client("firms", &["escrow", "consent", "--withdraw", "--yes"]).fails(1, "invalid", &["company's"]);
    assert_eq!(all(), json!([second, null, second]));
    assert_eq!(in_escrow(), json!(["early", "firms"]));
    assert!(!has_earlier_key("early") && !has_earlier_key("firms"));
    fleet.rooted(&["escrow", "set", "laptops", "--off", "--yes"]).well();
    assert_eq!(all(), json!([null, null, null]));
}
