//! Tests of rotating a domain's secrets and the root key. All backups stay readable.

use std::fs;

use actors_client::ClientProfile;
use node_host::DataDir;
use serde_json::json;

use crate::{
    backup::deduplication::number,
    emergencies::{
        lost_machine::{fleet_with_kit, recover},
        rebuild::{keep_ledger_backups, ledger_backups},
        recovery_kits::{by_kit, keep},
    },
    operations::cluster::Cluster,
    support::{
        fleet::{Fleet, bare_cluster, put},
        trees::{SMALL_BYTES, put_small_files},
        waits::await_published,
    },
};

/// The newest generation of which a machine has the secret.
fn generation(fleet: &Fleet, machine: &str) -> u32 {
    ClientProfile::load_enrolled(&DataDir::open(&fleet.path(machine)).unwrap()).unwrap().2.newest_generation()
}

#[test]
fn former_member_does_not_get_the_rotated_domain_secret() {
    let (fleet, kit) = fleet_with_kit();
    let token = fleet.token(&["--uses", "3"]);
    for name in ["away", "left"] {
        fleet.enroll(name, &token).well();
    }
    fleet.operator(&["client", "revoke", "left", "--yes"]).well();
    let explained = || fleet.operator(&["domain", "explain", "laptops"]).well();
    let domain = explained();
    assert_eq!((&domain["exposed"], &domain["no_kit"]), (&json!(["left"]), &json!(["away"])));
    let first = generation(&fleet, "a");
    // Recent files would be read again and encrypted with the newest secret.
    std::thread::sleep(std::time::Duration::from_millis(2100));
    fleet.back_up("a").well();
    for round in 1..=2_u8 {
        assert_eq!(fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well()["members"], 2);
        put_small_files(&fleet.path(&format!("source/{round}")), 10 + u64::from(round));
        assert!(
            number(&fleet.back_up("a").well(), "bytes_new") < u64::from(round) * SMALL_BYTES * 8 / 7,
            "what has not changed is stored again"
        );
    }
    let domain = explained();
    assert_eq!((&domain["exposed"], &domain["behind"]), (&json!([]), &json!(["away"])));
    fleet.enroll("late", &token).fails(1, "denied", &["revoked"]);
    fleet.back_up("left").fails(1, "denied", &["revoked"]);

    // Offline and new members deduplicate against data stored with the newest secret.
    fleet.enroll("joined", &fleet.token(&[])).well();
    await_published(&fleet.path("home"));
    for machine in ["away", "joined"] {
        let made = fleet.client(machine, &["snapshot", "create", &fleet.file("source/2")]).well();
        assert!(number(&made, "bytes_new") < SMALL_BYTES / 8, "{machine}: {made}");
    }
    assert_eq!(["a", "away", "joined", "left"].map(|machine| generation(&fleet, machine) - first), [2, 2, 2, 0]);

    // The kit of the first day.
    by_kit(&fleet, &["restore", "latest", &fleet.file("read")]).well();
    recover(&fleet, "new", &kit, &["--to", &fleet.file("back"), "--yes"]).well();
    for target in ["read", "back"] {
        fleet.assert_restored("source", target);
    }
}

#[test]
fn replaced_root_key_grants_no_access() {
    let (fleet, kit) = fleet_with_kit();
    let early = fleet.token(&[]);
    let at = fleet.orchestrator.said[0].clone();
    fs::copy(fleet.path("home/root.json"), fleet.path("old.json")).unwrap();
    fs::copy(fleet.path("passphrase"), fleet.path("old")).unwrap();
    put(&fleet.path("next"), "another horse altogether\n");
    let rotate = ["cluster", "rotate-root", "--new-passphrase-file", &fleet.file("next"), "--yes"];
    let root = fleet.rooted(&rotate).well()["root"].clone();
    fs::rename(fleet.path("next"), fleet.path("passphrase")).unwrap();
    assert_eq!(fleet.operator(&["admin", "list"]).well()["later_root"], root);

    let regain = |home: &str, key: &str, passphrase: &str| {
        let with = ["--root-key", &fleet.file(key), "--passphrase-file", &fleet.file(passphrase)];
        fleet.admin(home, &[&["admin", "recover", home, "--orchestrator", &at][..], &with].concat())
    };
    regain("thief", "old.json", "old").fails(1, "denied", &["root key"]);
    regain("home", "old.json", "old").fails(1, "denied", &["root key"]);
    let foreign = bare_cluster();
    fs::copy(foreign.path("home/root.json"), fleet.path("foreign.json")).unwrap();
    regain("home", "foreign.json", "old").fails(1, "invalid", &["already holds the keys"]);
    assert_eq!(regain("ada", "foreign.json", "old").code, 1);
    regain("ada", "home/root.json", "passphrase").well();
    // Machines, tokens and kits of before go on, and new ones come.
    let late = fleet.admin("ada", &["token", "create", "--domain", "laptops"]).well();
    fleet.enroll("early", &early).well();
    fleet.enroll("late", late["token"].as_str().unwrap()).well();
    for machine in ["a", "early", "late"] {
        fleet.back_up(machine).well();
    }
    recover(&fleet, "new", &kit, &["--to", &fleet.file("back"), "--yes"]).well();
    fleet.assert_restored("source", "back");
}

/// Destroys all orchestrators, and rebuilds the cluster with the root key.
pub fn burn_and_rebuild(cluster: &mut Cluster) {
    let names = cluster.names();
    replace_and_rebuild(cluster, &names);
}

/// Does the same with these orchestrators, which may have stopped already.
fn replace_and_rebuild(cluster: &mut Cluster, names: &[String]) {
    for name in names.iter() {
        cluster.lose(name);
    }
    let named: Vec<String> = names.iter().map(|name| cluster.again(name)).collect();
    let fleet = &cluster.fleet;
    let access = fleet.file("access");
    let secret = fleet.file("secret");
    let mut args = vec!["cluster", "rebuild", "--yes", "--bucket", "bucket", "--prefix", "fleet"];
    args.extend(["--endpoint", &fleet.storage.said[0], "--access-key-file", &access, "--secret-key-file", &secret]);
    for name in named.iter() {
        args.extend(["--orchestrator", name]);
    }
    fleet.rooted(&args).well();
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn rotation_survives_the_immediate_loss_of_all_orchestrators() {
    let mut cluster = Cluster::of_three();
    let fleet = &cluster.fleet;
    fleet.enroll("a", &fleet.token(&[])).well();
    let kit = keep(fleet, "a", "kit");
    let made = fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well()["generation"].as_u64().unwrap();
    put_small_files(&fleet.path("source/first"), 1);
    fleet.back_up("a").well();
    burn_and_rebuild(&mut cluster);

    let fleet = &cluster.fleet;
    let next = fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    assert!(next["generation"].as_u64() > Some(made + 1) && next["members"] == 1, "{next}");
    fleet.rooted(&["cluster", "rotate-root", "--new-passphrase-file", &fleet.file("passphrase"), "--yes"]).well();
    put_small_files(&fleet.path("source/second"), 2);
    fleet.back_up("a").well();
    burn_and_rebuild(&mut cluster);

    let fleet = &cluster.fleet;
    let at = &cluster.node("one").said[0];
    fleet.back_up("a").well();
    fleet.typing("new", &["recover", "--orchestrator", at, "--to", &fleet.file("back"), "--yes"], &kit).well();
    by_kit(fleet, &["restore", "latest", &fleet.file("read")]).well();
    for target in ["read", "back"] {
        fleet.assert_restored("source", target);
    }
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn a_rebuild_finishes_a_rotation_of_which_the_backup_has_the_beginning() {
    let mut cluster = Cluster::of(&["one"]);
    let fleet = &cluster.fleet;
    fleet.enroll("a", &fleet.token(&[])).well();
    let kit = keep(fleet, "a", "kit");
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    // The next backup comes five seconds after the one that the command has waited for.
    let early = ledger_backups(fleet);
    put_small_files(&fleet.path("source"), 1);
    fleet.back_up("a").well();
    await_published(&fleet.path("home"));
    let names = cluster.names();
    for name in names.iter() {
        cluster.stop(name);
    }
    keep_ledger_backups(&cluster.fleet, &early);
    replace_and_rebuild(&mut cluster, &names);

    let fleet = &cluster.fleet;
    let at = &cluster.node("one").said[0];
    fleet.typing("new", &["recover", "--orchestrator", at, "--to", &fleet.file("back"), "--yes"], &kit).well();
    fleet.assert_restored("source", "back");
}
