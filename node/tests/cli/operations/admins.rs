//! Tests of adding and removing admins, whose signed changes stay in force.

use serde_json::{Value, json};

use crate::support::{
    agent::eventually,
    fleet::{Done, Fleet, nuthatch, put, run},
};

#[test]
fn signed_changes_stay_in_force_after_their_admin_is_removed() {
    let fleet = Fleet::ready();
    let passphrase = fleet.path("passphrase");
    let listed = fleet.operator(&["admin", "list"]).well();
    assert_eq!(listed["admins"][0]["me"], true, "{listed}");
    let root = listed["root"].as_str().unwrap();
    let create = ["admin", "create", "bob", "--root", root, "--orchestrator", &fleet.orchestrator.said[0]];
    let made = fleet.admin("bob", &create).well();
    let key = made["key"].as_str().unwrap();
    fleet.admin("bob", &create).fails(1, "invalid", &["holds the keys"]);
    fleet.admin("bob", &["cluster", "status"]).fails(1, "denied", &["not known"]);
    let added = fleet.rooted(&["admin", "add", "bob", key]).well();
    assert_eq!((&added["name"], &added["keyset"]), (&json!("bob"), &json!(2)));
    assert_eq!(fleet.rooted(&["admin", "add", "bob", key]).well()["keyset"], 2);

    let name = |status: Done| status.json()["name"].clone();
    assert_eq!(name(fleet.admin("bob", &["cluster", "status"])), name(fleet.operator(&["cluster", "status"])));

    // Bob lets machines join a domain that is older than his key.
    let older = fleet.admin("bob", &["token", "create", "--domain", "laptops"]).well();
    fleet.enroll("d", older["token"].as_str().unwrap()).well();

    // Bob makes a domain, and revokes a client.
    let token = fleet.token(&["--uses", "2"]);
    fleet.enroll("a", &token).well();
    fleet.enroll("b", &token).well();
    fleet.admin("bob", &["domain", "create", "bobs", "--storage", "main"]).well();
    let bobs = fleet.admin("bob", &["token", "create", "--domain", "bobs"]).well();
    fleet.admin("bob", &["client", "revoke", "b", "--yes"]).well();
    fleet.enroll("c", bobs["token"].as_str().unwrap()).well();
    let me = listed["admins"][0]["name"].as_str().unwrap();
    let without_root = ["admin", "remove", me, "--yes", "--passphrase-file", passphrase.to_str().unwrap()];
    fleet.admin("bob", &without_root).fails(1, "not_found", &["root key"]);

    let shown = fleet.rooted(&["admin", "remove", "bob"]).well();
    assert_eq!((&shown["acted"], shown["signed"].as_array().unwrap().len()), (&json!(false), 5), "{shown}");
    // A record that a thief may have signed can be excluded by its id.
    fleet.rooted(&["admin", "remove", "bob", "--except", "0123456789"]).fails(1, "not_found", &["0123456789"]);
    let domain = shown["signed"].as_array().unwrap().iter().find(|signed| signed["what"] == "domain bobs").unwrap();
    let without = fleet.rooted(&["admin", "remove", "bob", "--except", &domain["id"].as_str().unwrap()[..8]]).well();
    assert!(without["would"].to_string().contains("leave out domain bobs"), "{without}");
    let removed = fleet.rooted(&["admin", "remove", "bob", "--yes"]).well();
    // The domain, its secrets, two tokens and the revocation.
    assert_eq!((&removed["keyset"], &removed["signed_again"]), (&json!(3), &json!(5)), "{removed}");
    fleet.rooted(&["admin", "remove", "bob", "--yes"]).fails(1, "not_found", &["bob"]);
    fleet.admin("bob", &["client", "revoke", "a", "--yes"]).fails(1, "denied", &[]);

    // Bob's changes stay in force.
    put(&fleet.path("source/file"), "content\n");
    let source = fleet.path("source");
    let create = ["snapshot", "create", source.to_str().unwrap()];
    fleet.client("a", &create).well();
    fleet.client("b", &create).fails(1, "denied", &["revoked"]);
    fleet.client("c", &create).well();
    // All of it is in the audit trail, with what was replaced since, and who did it.
    let said = |entry: &Value| [&entry["who"], &entry["act"]].map(|part| part.as_str().unwrap().to_owned()).join(" ");
    let trail = || fleet.operator(&["audit"]).well()["entries"].as_array().unwrap().clone();
    let acts = ["bob domain made", "bob index key given", "bob token made", "bob client revoked"];
    let revocations = |entries: &[Value]| entries.iter().filter(|entry| entry["act"] == "client revoked").count();
    let count = |entries: &[Value], act: &str| entries.iter().filter(|entry| said(entry) == act).count();
    let entries = eventually(trail, |entries| {
        let has_removal = count(entries, "root keyset signed") >= 2 && revocations(entries) >= 2;
        has_removal && acts.iter().all(|act| count(entries, act) > 0)
    });
    assert!(entries.iter().all(|entry| entry["verified"].is_null() || entry["verified"] == true), "{entries:?}");
    assert_eq!(count(&entries, "root keyset signed"), 2);
    assert_eq!(count(&entries, "the log voters are"), 1);
    assert_eq!(revocations(&entries), 2, "by bob, and signed again when bob left: {entries:?}");
    assert!(entries.windows(2).all(|pair| pair[0]["at_ms"].as_u64() <= pair[1]["at_ms"].as_u64()));
    let table = run(nuthatch().arg("audit").arg("--home").arg(fleet.path("home"))).stdout;
    let voters = table.lines().find(|line| line.contains("voters changed")).unwrap();
    assert!(voters.contains("the cluster") && !table.contains("1970-01-01"), "{table}");
    assert!(table.lines().any(|line| line.contains("client revoked") && line.contains(" b (")), "{table}");
    assert!(table.lines().any(|line| line.contains("credential stored") && line.contains(" main (")), "{table}");
    // An admin cannot remove their own key, because another admin must sign the records again.
    fleet.rooted(&["admin", "remove", me, "--yes"]).fails(1, "invalid", &["another admin"]);
}
