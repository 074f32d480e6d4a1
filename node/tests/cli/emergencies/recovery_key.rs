//! Tests of the recovery key: its words read a location without the cluster, and enrollment asks about it.

use std::{
    fs,
    io::Write as _,
    process::{Command, Stdio},
};

use actors_client::ClientProfile;
use node_session::session::reader_env;
use protocol::{
    codec::blob::Blob,
    crypto::sign::Signer,
    format::{
        commit::{CommitBody, CommitObject},
        escrow::{EscrowRecipient, OpenRing},
        kit::{KeyCertificate, Kit, Ring},
        recovery_key::{RecoveryKeyUnlocker, StoredKey},
    },
    ids::{ClientId, LeaseId, Sha256},
    kit_words::KitWords,
    names::{ObjectName, ObjectPrefix},
};
use serde_json::Value;

use crate::{
    emergencies::{
        lost_machine::recover,
        recovery_kits::words,
        recovery_tokens::{escrow, joined, replace, token},
    },
    support::{
        fleet::{Done, Fleet, nuthatch, put, run},
        trees::files_below,
    },
};

pub const LOCATION: &str = "storage/objects/buckets/bucket/fleet";

/// Gives the domain a recovery key, whose words are then in the file `words`.
pub fn set_recovery_key(fleet: &Fleet) -> String {
    let created = fleet.operator(&["escrow", "create", "--words"]).well();
    let set = fleet.rooted(&["escrow", "set", "laptops", created["key"].as_str().unwrap(), "--yes"]).well();
    assert_eq!(set["is_recovery_key"], true);
    let words = joined(&created["words"]);
    put(&fleet.path("words"), &words);
    words
}

/// A reading command with the keys in a file, on the storage's directory.
fn read(fleet: &Fleet, keys: &str, args: &[&str]) -> Done {
    let location = ["--json", "--kit-file", &fleet.file(keys), "--from-storage", &fleet.file(LOCATION)];
    run(nuthatch().env("HOME", "/nowhere").args(args).args(location))
}

fn count(listed: &Done) -> usize {
    listed.well()["snapshots"].as_array().unwrap().len()
}

#[test]
fn the_words_and_a_location_read_each_machine_that_has_accepted_them() {
    let mut fleet = Fleet::ready();
    put(&fleet.path("source/letter"), "before the key\n");
    fleet.enroll("early", &fleet.token(&[])).well();
    fleet.back_up("early").well();
    let key = set_recovery_key(&fleet);
    fleet.typing("private", &["enroll", "--name", "private", "--no-escrow"], &fleet.token(&[])).well();
    for name in ["early", "private"] {
        fleet.back_up(name).well();
    }
    read(&fleet, "words", &["snapshot", "list"]).fails(1, "invalid", &["has accepted the recovery key"]);

    let preview = fleet.client("early", &["escrow", "consent"]).well();
    assert!(preview["would"].to_string().contains("without an entry in the audit log"), "{preview}");
    fleet.client("early", &["escrow", "consent", "--yes"]).well();
    fleet.back_up("early").well();
    assert_eq!(count(&read(&fleet, "words", &["snapshot", "list"])), 3, "its earlier snapshots count too");
    let listed = run(nuthatch().args(["client", "list", "--home", &fleet.file("home")])).stdout;
    assert!(listed.contains("recovery key") && !listed.contains("escrow"), "{listed}");

    // The words outlast a new root key, a new domain secret and a replaced machine.
    fleet.enroll("laptop", &fleet.token(&[])).well();
    fleet.back_up("laptop").well();
    fleet.rooted(&["cluster", "rotate-root", "--new-passphrase-file", &fleet.file("passphrase"), "--yes"]).well();
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    token(&fleet, "laptop", "token", &[]);
    replace(&fleet, "spare", "token", &key, &[]).well();
    put(&fleet.path("source/letter"), &"on the replacement\n".repeat(100));
    fleet.back_up("spare").well();
    put(&fleet.path("kit"), &words(&fleet, "private"));
    fleet.orchestrator.kill();
    fleet.storage.kill();

    read(&fleet, "words", &["snapshot", "list"]).fails(2, "usage", &["--client", "early (", "laptop (", "1 machine"]);
    read(&fleet, "words", &["restore", "latest", &fleet.file("back"), "--client", "laptop"]).well();
    fleet.assert_restored("source", "back");
    read(&fleet, "words", &["verify", "--read-data", "--client", "laptop"]).well();
    read(&fleet, "words", &["snapshot", "list", "--client", "private"]).fails(1, "not_found", &["own recovery kit"]);
    read(&fleet, "kit", &["snapshot", "list", "--client", "early"]).fails(1, "invalid", &["needs a recovery key"]);
    put(&fleet.path("foreign"), &joined(&escrow(&fleet, &["create", "--words"])["words"]));
    read(&fleet, "foreign", &["snapshot", "list"]).fails(1, "invalid", &["another recovery key", "another cluster"]);
}

#[test]
#[ignore = "variation"]
fn the_words_read_a_machine_that_its_kit_has_replaced_once_it_consents() {
    let fleet = Fleet::ready();
    set_recovery_key(&fleet);
    put(&fleet.path("source/letter"), "a letter\n");
    fleet.enroll("laptop", &fleet.token(&[])).well();
    fleet.back_up("laptop").well();
    let kit = words(&fleet, "laptop");
    let recovered = recover(&fleet, "spare", &kit, &["--to", &fleet.file("recovered"), "--yes"]).well();
    assert!(recovered["notes"].to_string().contains("nuthatch escrow consent"), "{recovered}");
    fleet.back_up("spare").well();

    let restore = || read(&fleet, "words", &["restore", "latest", &fleet.file("back")]);
    restore().fails(1, "invalid", &["these keys cannot open 1 newer snapshot", "machine's current recovery kit"]);
    let listed = read(&fleet, "words", &["snapshot", "list"]).stdout;
    assert!(listed.contains("it needs newer keys") && !listed.contains("newer recovery kit"), "{listed}");
    let verified = read(&fleet, "words", &["verify"]);
    verified.fails(1, "invalid", &["Not checked: 1 newer snapshot"]);
    assert!(verified.stdout.contains("\"damages\":0"), "{verified:?}");
    fleet.client("spare", &["escrow", "consent", "--yes"]).well();
    fleet.back_up("spare").well();
    restore().well();
    assert_eq!(count(&read(&fleet, "words", &["snapshot", "list"])), 3);
}

#[test]
#[ignore = "variation"]
fn a_key_that_was_set_as_an_escrow_key_reads_no_location_until_the_root_turns_that_on() {
    let fleet = Fleet::ready();
    let created = escrow(&fleet, &["create", "--words"]);
    let public = created["key"].as_str().unwrap();
    put(&fleet.path("words"), &joined(&created["words"]));
    let set = |args: &[&str]| fleet.rooted(&[&["escrow", "set", "laptops"], args].concat());
    assert_eq!(set(&[public, "--yes"]).well()["is_recovery_key"], false);
    put(&fleet.path("source/letter"), "dear\n");
    fleet.enroll("a", &fleet.token(&[])).well();

    put(&fleet.path("kit"), &words(&fleet, "a"));
    set(&["--kit-file", &fleet.file("kit"), "--yes"]).fails(1, "invalid", &["not a recovery key"]);
    let preview = set(&["--kit-file", &fleet.file("words")]).well();
    assert!(preview["would"].to_string().contains("without an entry in the audit log"), "{preview}");
    fleet.back_up("a").well();
    read(&fleet, "words", &["snapshot", "list"]).fails(1, "invalid", &["needs the cluster"]);

    set(&["--kit-file", &fleet.file("words"), "--yes"]).well();
    assert_eq!(set(&[public, "--yes"]).well()["is_recovery_key"], true, "a repeated command keeps it on");
    fleet.back_up("a").well();
    assert_eq!(count(&read(&fleet, "words", &["snapshot", "list"])), 2);
}

#[test]
#[ignore = "variation"]
fn a_lost_machines_kit_skips_packs_under_later_keys_without_a_warning() {
    let mut fleet = Fleet::ready();
    for name in ["lost", "other"] {
        fleet.enroll(name, &fleet.token(&[])).well();
    }
    put(&fleet.path("source/letter"), &"dear\n".repeat(1000));
    fleet.back_up("lost").well();
    put(&fleet.path("kit"), &words(&fleet, "lost"));
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    put(&fleet.path("later/note"), &"later\n".repeat(1000));
    fleet.client("other", &["snapshot", "create", &fleet.file("later")]).well();
    fleet.orchestrator.kill();
    // A prune leaves the same state: no index object that the kit can read knows the chunks.
    for path in files_below(&fleet.path(LOCATION).join("domain")) {
        if path.parent().unwrap().ends_with("index") {
            fs::remove_file(path).unwrap();
        }
    }

    let restored = read(&fleet, "kit", &["restore", "latest", &fleet.file("back")]);
    restored.well();
    fleet.assert_restored("source", "back");
    assert!(restored.stderr.contains("searching the table of contents"), "{restored:?}");
    assert!(!restored.stderr.contains("cannot read a pack's table"), "{restored:?}");
}

/// Stores a successor of a commit under keys of the forger's own, with this key ring. Returns its snapshot id.
fn forge(fleet: &Fleet, words: &KitWords, real: &CommitBody, client: ClientId, ring: &Ring) -> String {
    let kit = Kit::new([2; 16]);
    let signer = Signer::from_seed(&[1; 32]);
    let last = KeyCertificate { client, ..KeyCertificate::verify(&real.key_certificate).unwrap() };
    let key_certificate = kit.issue_next_certificate(&last, signer.public(), &kit);
    let certificate = KeyCertificate::verify(&key_certificate).unwrap();
    let stored = StoredKey { key: kit.ring_key(&certificate).unwrap(), name: "forged".into() };
    let recipient = EscrowRecipient::of(&words.kit().decryption_key());
    let sealed = stored.encrypt(&recipient, &key_certificate, &mut |bytes| bytes.fill(3)).unwrap();
    let ring = Blob(certificate.wrap_ring(&stored.key, ring));
    let lease = LeaseId { index: real.lease.index + 1, ..real.lease };
    let body = CommitBody { client, lease, sequence: 2, key_certificate, ring, ..real.clone() };
    let bytes = CommitObject::sign(&CommitBody { stored_key: Some(sealed), ..body }, &signer);

    let name = ObjectName { lease, hash: Sha256::of(&bytes) };
    // The built-in storage ends the name of each object's file with `=`.
    let path = fleet.path(LOCATION).join(format!("{}=", ObjectPrefix::Snapshot(client).object(name)));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
    name.hash.to_string()
}

#[tokio::test]
#[ignore = "variation"]
async fn forged_stored_keys_add_no_machine_and_no_snapshot() {
    let fleet = Fleet::ready();
    let words: KitWords = set_recovery_key(&fleet).parse().unwrap();
    put(&fleet.path("source/letter"), "dear\n");
    fleet.enroll("a", &fleet.token(&[])).well();
    let snapshot = fleet.back_up("a").well()["snapshot"].as_str().unwrap().to_owned();
    let real_env = reader_env(&fleet.path("a")).await.unwrap();
    let client = ClientProfile::load_enrolled(&*real_env.env().disk).unwrap().0.client();
    real_env.close().await;
    let real_path = files_below(&fleet.path(LOCATION).join("client")).remove(0);
    let (real, _) = CommitBody::verify_self_certified(&fs::read(&real_path).unwrap(), &client).unwrap();
    let OpenRing { ring, key } = RecoveryKeyUnlocker::of(&words).unlock(&real).unwrap().ring;
    let (_, ring) = ring.decrypt(&key).unwrap();

    // An orchestrator has the domain's record, but not its secret.
    let mut of_outsider = ring.clone();
    of_outsider.generations[0].secret = [4; 32];
    forge(&fleet, &words, &real, ClientId([5; 16]), &of_outsider);
    let forged = forge(&fleet, &words, &real, client, &of_outsider);

    let listed = read(&fleet, "words", &["snapshot", "list"]).json();
    let ids: Vec<&Value> = listed["snapshots"].as_array().unwrap().iter().map(|row| &row["id"]).collect();
    assert_eq!(ids, [&Value::from(&*snapshot)], "{listed}");
    assert_eq!(read(&fleet, "words", &["restore", &forged, &fleet.file("never")]).code, 1);
    read(&fleet, "words", &["restore", "latest", &fleet.file("never")]).fails(1, "invalid", &[&snapshot[..8]]);
    read(&fleet, "words", &["restore", &snapshot, &fleet.file("back")]).well();
    fleet.assert_restored("source", "back");

    // Another member has the domain's secret, but not the client's.
    let mut of_member = ring;
    of_member.own[0].secret = [6; 32];
    let by_member = forge(&fleet, &words, &real, client, &of_member);
    read(&fleet, "words", &["snapshot", "list"]).fails(1, "invalid", &["two histories", "recovery kit"]);

    // An outsider gains nothing by deleting the real commits either.
    for path in files_below(&fleet.path(LOCATION).join("client")) {
        if path == real_path || path.to_string_lossy().contains(&by_member) {
            fs::remove_file(path).unwrap();
        }
    }
    read(&fleet, "words", &["snapshot", "list"]).fails(1, "invalid", &["are forged"]);
}

#[test]
#[ignore = "needs script"]
fn a_piped_token_is_followed_by_questions_on_the_terminal() {
    let fleet = Fleet::ready();
    set_recovery_key(&fleet);
    let paste = |name: &str, options: &str, answers: &str| {
        let line = format!("echo \"$TOKEN\" | \"$PROGRAM\" enroll --name {name} --data-dir {name} {options}");
        let mut script = Command::new("script");
        script.args(["-qec", &line, "/dev/null"]).current_dir(fleet.path("")).env("SHELL", "/bin/sh");
        script.env("TOKEN", fleet.token(&[])).env("PROGRAM", nuthatch().get_program());
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut keyboard = child.stdin.take().unwrap();
        keyboard.write_all(answers.as_bytes()).unwrap();
        let done = child.wait_with_output().unwrap();
        let screen = String::from_utf8_lossy(&done.stdout).into_owned();
        assert!(done.status.success(), "{screen}");
        (screen, !fleet.operator(&["client", "show", name]).well()["escrow"].is_null())
    };

    let (screen, has_accepted) = paste("declines", "", "n\ny\n");
    assert!(!has_accepted && screen.contains("no log records that") && screen.contains("key check"), "{screen}");
    let (screen, has_accepted) = paste("accepts", "", "ls\n\ny\n");
    assert!(has_accepted && !screen.contains("kit"), "{screen}");
    let (screen, has_accepted) = paste("scripted", "--json", "");
    assert!(has_accepted && !screen.contains("Accept it?"), "{screen}");
}
