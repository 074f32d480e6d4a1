//! Storages that are used with a role. The provider is a program that prints the built-in storage's key with an expiry.
//!
//! `.ci/roles` has the runs with real temporary credentials, from MinIO's STS.

use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use crate::{
    cures::advice::Issue,
    emergencies::recovery_kits,
    support::{
        fleet::{Fleet, Node, nuthatch, put, run},
        waits::poll_slowly,
    },
};

/// Makes the provider give a credential that lasts for an hour.
fn provide_credential(fleet: &Fleet, secret: &str) {
    let expiration = Timestamp::now() + SignedDuration::from_hours(1);
    let answer = json!({
        "Version": 1,
        "AccessKeyId": "the-access-key",
        "SecretAccessKey": secret,
        "Expiration": expiration.to_string(),
    });
    put(&fleet.path("answer"), &answer.to_string());
}

/// Restarts the orchestrator with a role for this prefix.
fn configure_role(fleet: &mut Fleet, prefix: &str) {
    let config = fleet.path("orchestrator.toml");
    let section = format!(
        "[[bucket_role]]\nbucket = \"{}/bucket/{prefix}\"\nprovider = \"process\"\ncommand = 'cat \"{}\"'\n",
        fleet.storage.said[0],
        fleet.file("answer")
    );
    put(&config, &(std::fs::read_to_string(&config).unwrap() + &section));
    fleet.orchestrator.stop();
    fleet.orchestrator = Node::start(&config, &["listening on "]);
}

#[test]
#[ignore = "variation"]
pub fn advice_cures_a_missing_role_and_an_absent_provider() {
    let mut fleet = Fleet::ready();
    fleet.enroll("laptop", &fleet.token(&[])).well();
    recovery_kits::keep(&fleet, "laptop", "kit");
    put(&fleet.path("source/note"), "a note");

    // The record alone turns no provider on, and the admin's key is not stored.
    let unusable = ["works on no orchestrator", "has no [[bucket_role]]"];
    fleet.add_storage("main", &["--adopt", "--use-role"]).fails(1, "invalid", &unusable);
    // A later change of another setting stores no key either.
    fleet.add_storage("main", &["--adopt"]).fails(1, "invalid", &unusable);
    assert!(fleet.operator(&["storage", "list"]).well().to_string().contains("\"role\""));
    Issue::of_cluster(&fleet, "credential").advice("has no [[bucket_role]]").says("Check [[bucket_role]]");

    configure_role(&mut fleet, "fleet");
    let issue = Issue::of_cluster(&fleet, "credential");
    issue.advice("cat has failed").says("and its provider");
    provide_credential(&fleet, "a-wrong-key");
    issue.assert_clears();
    fleet.add_storage("main", &["--adopt"]).fails(1, "invalid", &["works on no orchestrator", "the storage refused"]);
    let advice = Issue::of_cluster(&fleet, "storage_unreachable").advice("the storage refused");
    assert!(!advice.says("and its provider").text.contains("--adopt"), "{}", advice.text);
    // The bucket refuses that credential, so it is replaced long before the half of its life.
    provide_credential(&fleet, "the-secret-key");
    poll_slowly(|| fleet.operator(&["cluster", "status"]).json(), |status| status["problems"] == json!([]));
    fleet.add_storage("main", &["--adopt"]).well();
    fleet.back_up("laptop").well();

    // A command uses the role of the file that it is given, and only for that role's prefix.
    let role_config = ["--role-config", &fleet.file("orchestrator.toml")];
    let address = |prefix: &str| format!("{}/bucket/{prefix}", fleet.storage.said[0]);
    let elsewhere = ["storage", "add", "other", "--endpoint", &address("other")];
    fleet.operator(&[&elsewhere[..], &role_config].concat()).fails(1, "invalid", &["has no [[bucket_role]]"]);

    let without_key = ["storage", "add", "main", "--endpoint", &address("fleet"), "--adopt", "--use-role=no"];
    fleet.operator(&[&without_key[..], &role_config].concat()).fails(2, "usage", &["needs a key"]);

    let mut restore = nuthatch();
    restore.args(["restore", "latest", &fleet.file("target"), "--json", "--kit-file", &fleet.file("kit")]);
    run(restore.args(["--from-storage", &address("fleet")]).args(role_config)).well();
    fleet.assert_restored("source", "target");

    fleet.add_storage("main", &["--adopt", "--use-role=no"]).well();
    assert!(!fleet.operator(&["storage", "list"]).well().to_string().contains("\"role\""));

    // A copy whose role works nowhere is no success either.
    let copy = ["storage", "copy", "add", "other", "--endpoint", &address("other"), "--use-role"];
    let keys = ["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")];
    fleet.operator(&[&copy[..], &keys].concat()).fails(1, "invalid", &unusable);
    provide_credential(&fleet, "a-wrong-key");
    configure_role(&mut fleet, "other");
    let adopt = [&copy[..], &keys, &["--adopt"]].concat();
    fleet.operator(&adopt).fails(1, "invalid", &["works on no orchestrator", "refuses the credential"]);
    fleet.add_storage("main", &["--refill", "--use-role"]).fails(1, "invalid", &["works on no orchestrator"]);
    provide_credential(&fleet, "the-secret-key");
    poll_slowly(|| fleet.operator(&adopt).code, |code| *code == 0);
}
