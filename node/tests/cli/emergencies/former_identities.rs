//! Tests that a machine which has separated gets its earlier snapshots back after it is lost.

use actors_client::{Client, ClientRecovery};
use actors_net::KeepAlivePace;
use node_session::session::client_env;
use protocol::{
    codec,
    crypto::sign::{self, Signed},
    format::kit::{FormerIdentity, KeyCertificate, OwnSecret, WrappedRing},
    ids::{ClientId, LeaseId},
    kit_words::KitWords,
    replicated::{Custody, Deposition},
    wire,
};

use crate::{
    emergencies::{
        lost_machine::{recover, small_fleet_with_kit},
        recovery_kits::{by_kit, keep},
        recovery_tokens::{escrow, joined, replace, token},
    },
    restore::other_machines::{elsewhere, snapshot_count},
    support::fleet::{Fleet, put},
};

fn back_up_other_files(fleet: &Fleet, machine: &str) {
    put(&fleet.path("other/note"), machine);
    fleet.client(machine, &["snapshot", "create", &fleet.file("other")]).well();
}

/// Asserts that a machine has this many snapshots, and restores `source`, which only the first one has.
#[track_caller]
fn assert_has_first_snapshot(fleet: &Fleet, machine: &str, count: usize) {
    let listed = fleet.client(machine, &["snapshots"]);
    assert_eq!(snapshot_count(&listed), count);
    let first = listed.well()["snapshots"][0]["id"].as_str().unwrap().to_owned();
    let target = format!("{machine}-back");
    fleet.client(machine, &["restore", &first, &fleet.file(&target)]).well();
    fleet.assert_restored("source", &target);
    fleet.client(machine, &["versions", &fleet.file("source")]).well();
}

#[test]
fn the_new_kit_reads_the_snapshots_from_before_a_separation() {
    let (fleet, _) = small_fleet_with_kit();
    fleet.client("a", &["separate", "--name", "a-2", "--yes"]).well();
    let kit = keep(&fleet, "a", "kit");
    back_up_other_files(&fleet, "a");
    assert_eq!(snapshot_count(&by_kit(&fleet, &["snapshots"])), 2);
    let source = fleet.file("source");
    by_kit(&fleet, &["restore", "latest", &fleet.file("stored"), "--path", &source]).well();
    fleet.assert_restored("source", "stored");
    assert_eq!(
        elsewhere(&fleet, "kit", &["verify", "latest", "--source", &source, "--read-data"]).well()["snapshots"],
        1
    );

    recover(&fleet, "new", &kit, &["--yes"]).well();
    assert_has_first_snapshot(&fleet, "new", 2);
    let storage = ["--from-storage", &fleet.storage.said[0], "--bucket", "bucket", "--prefix", "fleet"];
    let credential = ["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")];
    assert_eq!(snapshot_count(&fleet.client("new", &[&["snapshots"][..], &storage, &credential].concat())), 2);

    // The keys pass through a second separation and a second recovery.
    fleet.client("new", &["separate", "--name", "a-3", "--yes"]).well();
    let kit = keep(&fleet, "new", "kit");
    recover(&fleet, "third", &kit, &["--yes"]).well();
    assert_has_first_snapshot(&fleet, "third", 2);
}

/// Separates `a`, and deposits a first key ring with these former identities. Releases before 0.4.0 named none.
async fn separate_with(fleet: &Fleet, old_kit: &str, former: fn(&KeyCertificate) -> Vec<FormerIdentity>) {
    let real = client_env(&fleet.path("a")).await.unwrap();
    let words: KitWords = old_kit.parse().unwrap();
    let old = ClientRecovery::find_by_kit(real.env(), &words, &[]).await.unwrap();
    let (_, mut ring) = old.predecessor.ring.decrypt(&words.kit().first_ring_key()).unwrap();
    let mut client = Client::open(real.env(), KeepAlivePace::Busy).unwrap();
    let enrollment = client.separate("a-2", "test").await.unwrap();
    client.close().await.unwrap();

    let client = Client::open(real.env(), KeepAlivePace::Busy).unwrap();
    let author = client.profile().current_keys().author();
    ring.own = author.own_secrets;
    let certificate = KeyCertificate::verify(&author.key_certificate).unwrap();
    ring.add_former_identities(former(&certificate));
    let ring = WrappedRing::new(author.key_certificate, &certificate, &author.ring_key, &ring);
    let deposition =
        Deposition { client: enrollment.client, ring, custody: Custody::default(), more: Default::default() };
    let deposition = Signed::new(&author.signer, sign::DEPOSITION, codec::encode(&deposition));
    client.link().call(wire::DepositKeyRing { deposition }).await.unwrap();
    client.close().await.unwrap();
    real.close().await;
}

#[test]
#[ignore = "variation"]
fn one_backup_brings_the_keys_to_a_machine_that_separated_under_an_earlier_release() {
    let (fleet, old_kit) = small_fleet_with_kit();
    tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(separate_with(&fleet, &old_kit, |_| Vec::new())));
    let kit = keep(&fleet, "a", "kit");
    let without_keys = elsewhere(&fleet, "kit", &["snapshots"]);
    assert!(snapshot_count(&without_keys) == 0 && without_keys.stderr.contains("are left out"), "{without_keys:?}");

    back_up_other_files(&fleet, "a");
    assert_eq!(snapshot_count(&elsewhere(&fleet, "kit", &["snapshots"])), 2);
    recover(&fleet, "new", &kit, &["--yes"]).well();
    assert_has_first_snapshot(&fleet, "new", 2);
}

#[test]
#[ignore = "variation"]
fn a_ring_cannot_hide_its_clients_snapshots_by_naming_it_as_a_former_identity() {
    let (fleet, old_kit) = small_fleet_with_kit();
    let itself = |certificate: &KeyCertificate| {
        vec![FormerIdentity {
            client: certificate.client,
            until: LeaseId { incarnation: u32::MAX, index: 0 },
            commit_keys: Vec::new(),
            own: vec![OwnSecret { number: 1, secret: [0; 32] }],
        }]
    };
    tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(separate_with(&fleet, &old_kit, itself)));
    keep(&fleet, "a", "kit");
    back_up_other_files(&fleet, "a");
    elsewhere(&fleet, "kit", &["restore", "latest", &fleet.file("back")]).well();
    fleet.assert_restored("other", "back");
}

#[test]
#[ignore = "variation"]
fn a_recovery_key_finds_the_keys_of_a_separation_under_an_earlier_release() {
    let (fleet, old_kit) = small_fleet_with_kit();
    tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(separate_with(&fleet, &old_kit, |_| Vec::new())));
    let created = escrow(&fleet, &["create", "--words"]);
    fleet.rooted(&["escrow", "set", "laptops", created["key"].as_str().unwrap(), "--yes"]).well();
    fleet.client("a", &["escrow", "consent", "--yes"]).well();
    back_up_other_files(&fleet, "a");

    let key = joined(&created["words"]);
    token(&fleet, "a-2", "token", &[]);
    let listed = fleet.typing("reader", &["snapshots", "--kit-file", "-", "--token-file", &fleet.file("token")], &key);
    assert_eq!(snapshot_count(&listed), 2);
    replace(&fleet, "new", "token", &key, &[]).well();
    assert_has_first_snapshot(&fleet, "new", 2);
}

#[test]
#[ignore = "variation"]
fn a_former_identity_without_secrets_does_not_stop_a_restore_from_the_storage() {
    let (fleet, old_kit) = small_fleet_with_kit();
    let invalid = |_: &KeyCertificate| {
        let until = LeaseId { incarnation: u32::MAX, index: 0 };
        vec![FormerIdentity { client: ClientId([9; 16]), until, commit_keys: Vec::new(), own: Vec::new() }]
    };
    tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(separate_with(&fleet, &old_kit, invalid)));
    // The recovered machine copies the entry into its commits.
    recover(&fleet, "new", &keep(&fleet, "a", "kit"), &["--yes"]).well();
    back_up_other_files(&fleet, "new");
    let restored = by_kit(&fleet, &["restore", "latest", &fleet.file("back")]);
    assert!(restored.stderr.contains("its keys are invalid"), "{restored:?}");
    restored.well();
    fleet.assert_restored("other", "back");
}
