//! Tests of `storage remove` and `domain remove`.

use crate::{
    operations::cluster::Cluster,
    support::{
        fleet::Fleet,
        trees::{Noise, put_noise_files},
        waits::names_by_id,
    },
};

#[test]
fn a_storage_and_a_domain_are_removed_only_when_nothing_needs_them() {
    let fleet = Fleet::ready();
    let admin = |line: &str| fleet.operator(&line.split(' ').collect::<Vec<_>>());
    let token = fleet.token(&["--uses", "3"]);
    for name in ["one", "two"] {
        fleet.enroll(name, &token).well();
    }
    // The member that is checked first no longer needs the domain, so each refusal is due to the second.
    let [first, second] = names_by_id::<2>(&fleet.path("home"));
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 1, seed: 1 });
    fleet.back_up(&second).well();
    admin(&format!("client revoke {first} --yes")).well();
    admin("storage remove main --yes").fails(1, "invalid", &["1 snapshot", "snapshot forget"]);
    admin("domain remove laptops --yes").fails(1, "invalid", &["1 snapshot", "snapshot forget"]);
    admin(&format!("snapshot forget --client {second} --all --now --yes")).well();
    admin("domain remove laptops --yes").fails(1, "invalid", &["member", "client revoke"]);
    admin("storage remove main --yes").fails(1, "invalid", &["domain remove"]);
    admin(&format!("client revoke {second} --yes")).well();

    assert_eq!(admin("domain remove laptops").well()["acted"], false);
    assert_eq!(admin("domain remove laptops --yes").well()["acted"], true);
    assert_eq!(fleet.enroll("b", &token).code, 1, "its token is revoked");
    admin("token create --domain laptops").fails(1, "not_found", &["laptops"]);
    assert!(admin("storage prune --now").well()["bytes_freed"].as_u64() > Some(1 << 19));

    admin("policy set tag:x storage=main").well();
    admin("storage remove main --yes").fails(1, "invalid", &["policy"]);
    admin("policy set tag:x --clear").well();
    admin("storage remove main --yes").well();
    assert_eq!(admin("storage list").well()["storages"], serde_json::json!([]));

    let status = admin("cluster status").well();
    assert!(status["warnings"].to_string().contains("no storage for backups"), "{status}");

    // Both names are free again, and the cluster goes on.
    fleet.add_storage("main", &["--prefix", "second"]).well();
    admin("domain create laptops").well();
    fleet.enroll("c", &fleet.token(&[])).well();
    fleet.back_up("c").well();
    let status = admin("cluster status").well();
    assert_eq!(status["orchestrators"][0]["storages_unreachable"], serde_json::json!({}), "{status}");
}

#[test]
#[ignore = "variation"]
fn an_orchestrator_can_be_added_after_a_storage_was_removed() {
    let mut cluster = Cluster::of(&["one"]);
    cluster.fleet.add_storage("old", &["--prefix", "old"]).well();
    cluster.fleet.operator(&["storage", "remove", "old", "--yes"]).well();
    let two = cluster.start("two");
    assert_eq!(cluster.rooted(&["orchestrator", "add", &two]).well()["voters"], 2);
}
