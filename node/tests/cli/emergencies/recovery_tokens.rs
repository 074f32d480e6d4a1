//! Tests of recovery tokens: a new kit for a machine whose kit is lost, and a replacement through escrow.

use std::{fs, time::Duration};

use actors_client::{ClientProfile, ClientRecovery};
use node_session::session::client_env;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{
    emergencies::{
        lost_machine::{recover, small_fleet_with_kit},
        recovery_kits::{by_kit, keep, words},
    },
    support::fleet::{Done, Fleet, nuthatch, put, run},
};

/// Creates a recovery token for a client, saves it in `file`, and returns the report.
pub fn token(fleet: &Fleet, client: &str, file: &str, more: &[&str]) -> Value {
    fleet.operator(&[&["token", "create", "--recover", client, "--output", &fleet.file(file)], more].concat()).well()
}

fn new_kit(fleet: &Fleet, machine: &str, token: &str) -> Done {
    fleet.client(machine, &["key", "rotate", "--new-kit", "--token-file", &fleet.file(token), "--yes"])
}

/// `recover` with the token in a file, and `keys` on standard input.
pub fn replace(fleet: &Fleet, machine: &str, token: &str, keys: &str, more: &[&str]) -> Done {
    fleet.typing(machine, &[&["recover", "--token-file", &fleet.file(token), "--yes"], more].concat(), keys)
}

fn replacements(fleet: &Fleet) -> usize {
    fleet.operator(&["audit"]).well().to_string().matches(r#""act":"new keys""#).count()
}

pub fn escrow(fleet: &Fleet, args: &[&str]) -> Value {
    run(nuthatch().env("HOME", "/nowhere").current_dir(fleet.path("")).arg("escrow").args(args).arg("--json")).well()
}

/// Joins the words in a report.
pub fn joined(words: &Value) -> String {
    words.as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_lost_kit_is_replaced_and_the_client_keeps_its_name_policy_and_history() {
    let (fleet, lost) = small_fleet_with_kit();
    let first = fleet.client("a", &["snapshot", "list"]).well()["snapshots"][0]["id"].as_str().unwrap().to_owned();
    put(&fleet.path("photos/cat"), "a cat\n");
    fleet.operator(&["policy", "set", "client:a", &format!("sources={}", fleet.file("photos"))]).well();
    let before = fleet.operator(&["client", "show", "a"]).well();

    // Follow the printed advice, which names the client.
    let advice = fleet.client("a", &["key", "export"]).json()["hint"].as_str().unwrap().to_owned();
    assert!(advice.contains("`nuthatch key rotate --new-kit --token-file token --data-dir "), "{advice}");
    let named = advice.split_once("token create --recover ").unwrap().1.split(' ').next().unwrap();
    let created = token(&fleet, named, "token", &[]);
    assert!(created["client"] == before["client"] && created["notes"].to_string().contains("last seen"), "{created}");
    let done = new_kit(&fleet, "a", "token").well();
    assert_eq!((&done["client"], &done["name"], &done["tags"]), (&before["client"], &json!("a"), &json!(["desk"])));
    assert_eq!((&done["has_kit"], &done["old_kit_only"]), (&json!(false), &json!(["main"])));

    let kit = keep(&fleet, "a", "kit");
    by_kit(&fleet, &["snapshot", "list"]).fails(1, "invalid", &["--orchestrator", "make one backup"]);
    fleet.client("a", &["snapshot", "create"]).well();
    by_kit(&fleet, &["restore", "latest", &fleet.file("by-policy")]).well();
    fleet.assert_restored("photos", "by-policy");
    by_kit(&fleet, &["restore", &first, &fleet.file("from-storage")]).well();
    fleet.assert_restored("source", "from-storage");

    // The replaced kit must not pass an old snapshot off as the latest.
    put(&fleet.path("kit"), &lost);
    let stale = by_kit(&fleet, &["restore", "latest", &fleet.file("stale")]);
    stale.fails(1, "invalid", &["was replaced", "1 newer snapshot", &first[..8]]);
    by_kit(&fleet, &["restore", &first, &fleet.file("stale")]).well();

    new_kit(&fleet, "a", "token").fails(1, "denied", &["is spent"]);
    assert_eq!(fleet.operator(&["token", "list"]).well().to_string().matches("\"spent\"").count(), 2);
    recover(&fleet, "finder", &lost, &["--yes"]).fails(1, "denied", &["newer recovery kit"]);
    let recovered = recover(&fleet, "new", &kit, &["--to", &fleet.file("back"), "--yes"]).well();
    assert!(recovered["notes"].to_string().contains("nuthatch node run --config"), "{recovered}");
    assert!(fleet.path("new/client.toml").is_file());
    fleet.back_up("a").fails(1, "denied", &["keys were replaced", "token create --recover"]);
    fleet.assert_restored("source", "back");

    // The old disk lacks the secrets of the machine that has taken over.
    token(&fleet, "a", "second", &[]);
    new_kit(&fleet, "a", "second").fails(1, "denied", &["another machine has taken over"]);
}

#[test]
#[ignore = "variation"]
fn wrong_kits_and_tokens_are_refused() {
    let (fleet, kit) = small_fleet_with_kit();
    fleet.enroll("b", &fleet.token(&[])).well();
    let elsewhere = Fleet::ready();
    a_kit_that_is_not_the_right_one_changes_nothing_and_says_why(&fleet, &kit, &elsewhere);
    wrong_tokens_are_refused_with_their_cause_and_change_nothing(&fleet, &elsewhere);
}

fn a_kit_that_is_not_the_right_one_changes_nothing_and_says_why(fleet: &Fleet, kit: &str, elsewhere: &Fleet) {
    recover(fleet, "new", &kit.replacen(' ', " abandno ", 1), &["--yes"]).fails(1, "invalid", &["word 2", "abandon"]);
    recover(elsewhere, "new", kit, &["--yes"]).fails(1, "not_found", &["another cluster"]);
    recover(fleet, "b", kit, &["--yes"]).fails(1, "invalid", &["another client", "move this directory aside"]);
    fleet.typing("new", &["recover", "--yes"], kit).fails(1, "invalid", &["--orchestrator"]);
    fleet.back_up("a").well();
}

fn wrong_tokens_are_refused_with_their_cause_and_change_nothing(fleet: &Fleet, elsewhere: &Fleet) {
    let keys = fs::read(fleet.path("a/client")).unwrap();
    let refused = |file: &str, code: &str, words: &[&str]| {
        new_kit(fleet, "a", file).fails(1, code, words);
        assert!(fs::read(fleet.path("a/client")).unwrap() == keys, "{file} has changed the machine's keys");
    };
    let expires_ms = token(fleet, "a", "expired", &["--expires", "2s"])["expires_ms"].as_u64().unwrap();

    refused("missing", "not_found", &["missing"]);
    put(&fleet.path("enrolls"), &fleet.token(&[]));
    refused("enrolls", "invalid", &["only enrolls", "token create --recover"]);
    token(fleet, "b", "other", &[]);
    refused("other", "invalid", &["another client"]);
    let text = fs::read_to_string(fleet.path("other")).unwrap();
    put(&fleet.path("garbled"), &text[..text.len() - 9]);
    refused("garbled", "invalid", &["garbled"]);
    fleet.enroll("c", &text).fails(1, "invalid", &["recovery token", "nuthatch recover"]);
    token(fleet, "a", "reads", &["--read-only"]);
    refused("reads", "denied", &["--read-only"]);
    token(fleet, "a", "revoked", &["--name", "mislaid"]);
    fleet.operator(&["token", "revoke", "mislaid", "--yes"]).well();
    refused("revoked", "denied", &["was revoked"]);
    elsewhere.enroll("a", &elsewhere.token(&[])).well();
    token(elsewhere, "a", "token", &[]);
    fs::copy(elsewhere.path("token"), fleet.path("foreign")).unwrap();
    refused("foreign", "denied", &["another cluster"]);
    while std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() <= u128::from(expires_ms) {
        std::thread::sleep(Duration::from_millis(50));
    }
    refused("expired", "denied", &["has expired"]);

    // A token on a stolen disk does not undo the revocation. A later one does, with a warning to the admin.
    token(fleet, "a", "early", &[]);
    fleet.operator(&["client", "revoke", "a", "--keys-only", "--yes"]).well();
    refused("early", "denied", &["revoked after the token was created"]);
    assert_eq!(replacements(fleet), 0);
    assert!(token(fleet, "a", "late", &[])["notes"].to_string().contains("its keys are revoked"));
    new_kit(fleet, "a", "late").well();
    fleet.back_up("a").well();

    fleet.operator(&["client", "revoke", "a", "--yes"]).well();
    fleet.operator(&["token", "create", "--recover", "a"]).fails(1, "invalid", &["permanently revoked", "--read-only"]);
    token(fleet, "a", "last", &["--read-only"]);
}

#[tokio::test]
#[ignore = "variation"]
async fn an_interrupted_replacement_resumes_with_the_same_kit_although_its_token_is_spent() {
    let (fleet, _) = small_fleet_with_kit();
    token(&fleet, "a", "token", &[]);
    let token = fs::read_to_string(fleet.path("token")).unwrap().parse().unwrap();

    // Stop after the new keys are saved, while the orchestrator cannot answer.
    let real = client_env(&fleet.path("a")).await.unwrap();
    let env = real.env();
    let recovery = ClientRecovery::of_this_machine(env, &token).await.unwrap();
    fleet.orchestrator.signal(Signal::STOP);
    let saved = async {
        loop {
            match ClientProfile::load(&*env.disk).unwrap().unwrap().pending_keys() {
                Some(next) => break next.kit_words().unwrap().words().join(" "),
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let pending = tokio::select! {
        done = recovery.replace_keys(env, true, "test") => panic!("{done:?}"),
        kit = saved => kit,
    };
    real.close().await;
    fleet.orchestrator.signal(Signal::CONT);
    let interrupted = fs::read(fleet.path("a/client")).unwrap();

    new_kit(&fleet, "a", "token").well();
    assert_eq!(words(&fleet, "a"), pending);
    // The same state remains if the answer is lost after the cluster has committed the keys.
    fs::write(fleet.path("a/client"), interrupted).unwrap();
    fleet.back_up("a").fails(1, "denied", &["run it again"]);
    for _ in 0..2 {
        new_kit(&fleet, "a", "token").well();
        assert_eq!(words(&fleet, "a"), pending);
    }
    fleet.back_up("a").well();
    assert_eq!(replacements(&fleet), 1);
}

#[test]
pub fn escrow_and_a_token_replace_a_machine_without_a_storage_credential() {
    let fleet = Fleet::ready();
    let key = escrow(&fleet, &["create", "--parts", "2", "--needed", "2", "--output", "parts"]);
    fleet.rooted(&["escrow", "set", "laptops", key["key"].as_str().unwrap(), "--yes"]).well();
    fleet.enroll("a", &fleet.token(&["--tag", "db"])).well();
    fleet.enroll("b", &fleet.token(&[])).well();
    let old_kit = words(&fleet, "a");
    let from_escrow = |client: &str| {
        let request = format!("{client}.request");
        fleet.operator(&["escrow", "request", client, "--output", &fleet.file(&request)]).well();
        let file = format!("{client}.keys");
        escrow(&fleet, &["recover", &request, "--part", "parts/part-1", "--part", "parts/part-2", "--output", &file]);
        fs::read_to_string(fleet.path(&file)).unwrap()
    };
    // The deposited ring lacks the secret of the last backup, and the one after it.
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    put(&fleet.path("source/rows"), &"a row\n".repeat(1000));
    fleet.back_up("a").well();
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    let keys = from_escrow("a");
    token(&fleet, "a", "token", &[]);

    replace(&fleet, "new", "token", "", &[]).fails(1, "invalid", &["no recovery kit"]);
    replace(&fleet, "new", "token", &from_escrow("b"), &[]).fails(1, "denied", &["not those of \"a\""]);
    recover(&fleet, "new", &keys, &["--yes"]).fails(1, "invalid", &["escrow", "token create --recover"]);
    replace(&fleet, "b", "token", &keys, &[]).fails(1, "invalid", &["another client"]);
    assert!(!fleet.path("new/client").exists());

    let done = replace(&fleet, "new", "token", &keys, &[]).well();
    assert_eq!((&done["name"], &done["tags"], &done["in_escrow"]), (&json!("a"), &json!(["db"]), &json!(false)));
    // A repeated run continues with the files, although the token is spent.
    replace(&fleet, "new", "token", &keys, &["--to", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
    fleet.back_up("new").well();
    assert_eq!(fleet.operator(&["client", "show", "a"]).well()["snapshots"], 2);
    fleet.back_up("a").fails(1, "denied", &["keys were replaced"]);
    recover(&fleet, "third", &old_kit, &["--yes"]).fails(1, "denied", &["newer recovery kit"]);
    replace(&fleet, "third", "token", &keys, &[]).fails(1, "denied", &["is spent"]);
    token(&fleet, "a", "second", &[]);
    replace(&fleet, "third", "second", &keys, &[]).fails(1, "denied", &["only read its older snapshots"]);
    assert_eq!(replacements(&fleet), 1);
}

#[test]
#[ignore = "variation"]
fn a_recovery_key_replaces_only_the_machines_that_have_consented() {
    let fleet = Fleet::ready();
    let created = escrow(&fleet, &["create", "--words"]);
    let key = joined(&created["words"]);
    let other = escrow(&fleet, &["create", "--words", "--page", "other.html"]);
    let other_page = fs::read_to_string(fleet.path("other.html")).unwrap();
    assert!(other["words"].is_null() && other_page.contains("--from-storage"), "{other}");
    fleet.rooted(&["escrow", "set", "laptops", created["key"].as_str().unwrap(), "--yes"]).well();
    put(&fleet.path("source/letter"), "dear\n");
    fleet.enroll("a", &fleet.token(&[])).well();
    let declined = fleet.typing("b", &["enroll", "--name", "b", "--no-escrow"], &fleet.token(&[])).well();
    assert_eq!(declined["escrow"], Value::Null);
    fleet.client("c", &["enroll", "--no-escrow", "--owner", "company"]).fails(2, "usage", &["company machine"]);
    for name in ["a", "b"] {
        fleet.back_up(name).well();
        token(&fleet, name, &format!("{name}.token"), &[]);
    }

    replace(&fleet, "new", "b.token", &key, &[]).fails(1, "denied", &["never accepted a recovery key"]);
    replace(&fleet, "new", "a.token", &other_page, &[]).fails(1, "denied", &["another key"]);
    replace(&fleet, "new", "a.token", &words(&fleet, "b"), &[]).fails(1, "denied", &["neither a recovery key nor"]);
    recover(&fleet, "new", &key, &["--yes"]).fails(1, "invalid", &["recovery key", "token create --recover"]);
    put(&fleet.path("kit"), &key);
    by_kit(&fleet, &["snapshot", "list"]).fails(1, "invalid", &["needs the cluster"]);

    // The words were entered on the replacement, so they also recover that.
    assert_eq!(replace(&fleet, "new", "a.token", &key, &[]).well()["in_escrow"], true);
    token(&fleet, "a", "again", &[]);
    replace(&fleet, "third", "again", &key, &["--to", &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");
    // A repeated command does not report success on a machine that has been replaced since.
    replace(&fleet, "new", "a.token", &key, &[]).fails(1, "denied", &["keys were replaced"]);
    new_kit(&fleet, "new", "a.token").fails(1, "denied", &["keys were replaced"]);

    // An exported request lets the words read the storage without the cluster.
    fleet.operator(&["escrow", "request", "a", "--output", &fleet.file("request")]).well();
    let words_file = fs::OpenOptions::new().read(true).open(fleet.path("kit")).unwrap();
    fs::remove_file(fleet.path("kit")).unwrap();
    let offline = ["escrow", "recover", "request", "--part", "-", "--output", "kit", "--json"];
    run(nuthatch().current_dir(fleet.path("")).args(offline).stdin(words_file)).well();
    by_kit(&fleet, &["restore", "latest", &fleet.file("offline")]).well();
    fleet.assert_restored("source", "offline");
}
