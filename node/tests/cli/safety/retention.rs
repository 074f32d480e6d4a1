//! Forgetting, retention, pruning, usage and quotas.

use std::fs;

use serde_json::Value;

use crate::{
    backup::deduplication::{number, objects, two_clients},
    emergencies::{
        rebuild::{keep_ledger_backups, ledger_backups, lose_all, rebuild},
        recovery_kits::{by_kit, keep},
    },
    operations::{cluster::Cluster, roles::key_of},
    support::{
        agent::{eventually, polls},
        fleet::{Done, Fleet, put},
        host::split_line,
        trees::{SMALL_BYTES, put_noise, put_small_files},
        waits::{await_ledger_backup, await_published},
    },
};

/// A command of the admin, given as one line.
pub fn admin(fleet: &Fleet, line: &str) -> Done {
    fleet.operator(&split_line(line))
}

fn put_changing_files(fleet: &Fleet, seed: u64) {
    for number in 0..4 {
        put_noise(&fleet.path(&format!("source/changing/f{number}")), [seed as u8, number], SMALL_BYTES as usize / 2);
    }
}

/// Backs up `SMALL_BYTES` that never change, and twice as many that depend on `seed`. Returns the snapshot's id.
fn back_up(fleet: &Fleet, client: &str, seed: u64) -> String {
    put_changing_files(fleet, seed);
    put_small_files(&fleet.path("source/lasting"), 200);
    fleet.back_up(client).well()["snapshot"].as_str().unwrap().to_owned()
}

/// The same by the policy, whose snapshots expire although the next one lacks most of their data.
fn back_up_by_policy(fleet: &Fleet, seed: u64) -> String {
    put_changing_files(fleet, seed);
    put_small_files(&fleet.path("source/lasting"), 200);
    fleet.client("a", &["backup"]).well()["snapshot"].as_str().unwrap().to_owned()
}

fn ids(done: Done) -> Vec<String> {
    let listed = done.well();
    listed["snapshots"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap().to_owned()).collect()
}

fn listed(fleet: &Fleet, client: &str) -> Vec<String> {
    ids(fleet.client(client, &["snapshot", "list"]))
}

/// The bytes of all packs and index segments on the storage's disk.
fn stored(fleet: &Fleet) -> u64 {
    ["/pack/", "/index/"]
        .iter()
        .flat_map(|kind| objects(fleet, kind))
        .map(|path| fs::metadata(path).unwrap().len())
        .sum()
}

#[track_caller]
fn assert_restores(fleet: &Fleet, client: &str, snapshot: &str, seed: u64) {
    let target = format!("restored-{client}-{snapshot}");
    put_changing_files(fleet, seed);
    fleet.client(client, &["restore", snapshot, &fleet.file(&target)]).well();
    fleet.assert_restored("source", &target);
}

#[test]
fn prune_frees_the_data_that_only_forgotten_snapshots_need() {
    let mut fleet = Fleet::ready();
    two_clients(&fleet);
    let of_a: Vec<String> = (1..=4).map(|seed| back_up(&fleet, "a", seed)).collect();
    await_published(&fleet.path("home"));
    let of_b = back_up(&fleet, "b", 2);
    keep(&fleet, "a", "kit");
    await_published(&fleet.path("home"));

    let forget = format!("snapshot forget --client a {} {} {}", &of_a[0][..8], of_a[1], of_a[2]);
    assert_eq!(ids(admin(&fleet, &forget)), of_a[..3]);
    assert_eq!(listed(&fleet, "a"), of_a, "without --yes nothing changes");
    admin(&fleet, &format!("{forget} --yes")).well();
    assert_eq!(listed(&fleet, "a"), of_a[3..]);
    assert_eq!(admin(&fleet, "storage prune --now").well()["snapshots_purged"], 0, "the grace period protects them");
    fleet.client("a", &["restore", &of_a[0], &fleet.file("target")]).fails(1, "not_found", &["snapshot undelete"]);
    admin(&fleet, &format!("snapshot undelete --client a {}", of_a[0])).well();
    assert_restores(&fleet, "a", &of_a[0], 1);
    admin(&fleet, &format!("snapshot unpin --client a {}", of_a[0])).well();
    admin(&fleet, &format!("{forget} --yes")).well();

    admin(&fleet, "snapshot forget --all-clients --forgotten --now --yes").well();
    let before = stored(&fleet);
    let preview = admin(&fleet, "storage prune --dry-run --max-unused 0").well();
    assert_eq!(
        (number(&preview["domains"][0], "bytes_freeable") / SMALL_BYTES, stored(&fleet)),
        (4, before),
        "{preview}"
    );
    let pruned = admin(&fleet, "storage prune --now --max-unused 0").well();
    assert_eq!((number(&pruned, "snapshots_purged"), number(&pruned, "bytes_freed") / SMALL_BYTES), (3, 4), "{pruned}");
    assert!(stored(&fleet) < 5 * SMALL_BYTES * 102 / 100, "{}", stored(&fleet));
    admin(&fleet, &format!("snapshot undelete --client a {}", of_a[0])).fails(1, "invalid", &["purged"]);
    assert_restores(&fleet, "b", &of_b, 2);

    // The client's caches still know the deleted chunks.
    let again = back_up(&fleet, "a", 1);
    assert_restores(&fleet, "a", &again, 1);
    for client in ["a", "b"] {
        fleet.client(client, &["verify", "--read-data"]).well();
    }
    assert_eq!(admin(&fleet, "cluster status").well()["orchestrators"][0]["objects_doubted"], 0);

    fleet.orchestrator.kill();
    assert_eq!(ids(by_kit(&fleet, &["snapshot", "list"])), [of_a[3].clone(), again]);
    assert_eq!(by_kit(&fleet, &["verify", "--read-data"]).well()["damages"], 0);
}

#[test]
#[ignore = "variation"]
fn a_prune_without_now_deletes_nothing_today() {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    let [old, new] = [1, 2].map(|seed| back_up(&fleet, "a", seed));
    await_published(&fleet.path("home"));
    admin(&fleet, &format!("snapshot forget --client a {old} --now --yes")).well();
    let packs = objects(&fleet, "/pack/");
    assert!(admin(&fleet, "storage prune").well()["waiting_until_ms"].is_u64());
    assert!(packs.iter().all(|pack| pack.exists()));
    assert_restores(&fleet, "a", &new, 2);

    admin(&fleet, "storage prune --disable").well();
    let is_idle = || admin(&fleet, "storage usage --cached").well()["domains"][0]["running"] == false;
    assert!(polls().any(|()| is_idle()));
    assert!(packs.iter().all(|pack| pack.exists()));
    fleet.client("a", &["verify", "--read-data"]).well();
}

#[test]
fn the_policy_expires_snapshots_and_a_pin_keeps_one() {
    let fleet = Fleet::ready().with_source(&[]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let made: Vec<String> = (1..=4).map(|seed| back_up_by_policy(&fleet, seed)).collect();
    admin(&fleet, "snapshot forget --client a --expired --yes").fails(1, "invalid", &["no retention is set"]);
    admin(&fleet, &format!("snapshot pin --client a {}", made[0])).well();
    let preview = admin(&fleet, "snapshot retention a keep_last=2").well();
    let states: Vec<&Value> = preview["snapshots"].as_array().unwrap().iter().map(|it| &it["state"]).collect();
    assert_eq!(states, ["keep", "expire", "keep", "keep"], "{preview}");
    assert_eq!(preview["snapshots"][0]["reasons"][0], "pinned");
    admin(&fleet, "snapshot retention a keep_last=some").fails(1, "invalid", &["keep_last"]);
    assert_eq!(listed(&fleet, "a"), made);

    let comes_to = |count: usize| assert!(polls().any(|()| listed(&fleet, "a").len() == count), "not {count}");
    admin(&fleet, "policy set cluster keep_last=2 --yes").well();
    comes_to(3);
    assert_eq!(ids(fleet.client("a", &["snapshot", "list", "--forgotten"])), made[1..2]);
    admin(&fleet, "policy set cluster keep_last=3").well();
    comes_to(4);
    admin(&fleet, &format!("snapshot forget --client a {} --yes", made[0])).fails(1, "invalid", &["pinned", "unpin"]);
}

#[test]
#[ignore = "variation"]
fn retention_keeps_the_newest_intact_snapshot_when_newer_ones_lose_data() {
    let fleet = Fleet::ready().with_source(&[]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let mut made = Vec::new();
    let mut own_packs = Vec::new();
    for seed in 1..=3 {
        let earlier = objects(&fleet, "/pack/");
        made.push(back_up_by_policy(&fleet, seed));
        let added = objects(&fleet, "/pack/").into_iter().filter(|pack| !earlier.contains(pack));
        own_packs.push(added.max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap());
    }
    await_published(&fleet.path("home"));
    let damage = |index: usize| {
        fs::remove_file(&own_packs[index]).unwrap();
        assert_eq!(fleet.client("a", &["verify", &made[index]]).code, 1);
    };
    let column = |key: &str| -> Vec<Value> {
        let listed = fleet.client("a", &["snapshot", "list"]).json();
        listed["snapshots"].as_array().unwrap().iter().map(|snapshot| snapshot[key].clone()).collect()
    };

    damage(2);
    eventually(|| column("state"), |states| *states == ["present", "present", "lacking"]);
    // Holds are off, so that nothing else can keep a snapshot.
    admin(&fleet, "policy set cluster keep_last=1 retention_holds=off --yes").well();
    assert_eq!(eventually(|| column("id"), |ids| ids.len() < 3), made[1..]);

    // A snapshot that has expired returns when it becomes the newest intact one.
    damage(1);
    eventually(|| column("state"), |states| *states == ["present", "lacking", "lacking"]);
    assert_eq!(column("id"), made);
    assert_restores(&fleet, "a", &made[0], 1);
}

#[test]
#[ignore = "variation"]
fn owners_and_admins_forget_snapshots() {
    let fleet = Fleet::ready();
    two_clients(&fleet);
    admin(&fleet, &format!("person add owner {} --role owner --client a", key_of(&fleet, "owner"))).well();
    an_owner_forgets_and_undeletes_only_on_the_own_machine(&fleet);
    a_repeated_forget_changes_nothing_for_an_admin_or_an_owner(&fleet);
}

fn an_owner_forgets_and_undeletes_only_on_the_own_machine(fleet: &Fleet) {
    let [own, other] = ["a", "b"].map(|client| back_up(fleet, client, 1));
    let owner = |line: String| fleet.admin("owner", &split_line(&line));
    assert_ne!(owner(format!("snapshot forget --client b {other} --yes")).code, 0);
    owner(format!("snapshot forget --client a {own} --now --yes")).fails(1, "denied", &["only an admin"]);
    assert_ne!(owner("storage prune --now".into()).code, 0);

    let forgotten = owner(format!("snapshot forget --client a {own} --yes")).well();
    assert!(forgotten["warnings"][0].as_str().unwrap().contains("No complete snapshot"), "{forgotten}");
    assert_eq!((listed(fleet, "a").len(), listed(fleet, "b").len()), (0, 1));
    owner(format!("snapshot undelete --client a {own}")).well();
    assert_eq!(listed(fleet, "a"), [own]);
}

fn a_repeated_forget_changes_nothing_for_an_admin_or_an_owner(fleet: &Fleet) {
    let earlier = listed(fleet, "a");
    let made = [2, 3].map(|seed| back_up(fleet, "a", seed));
    for (home, snapshot) in ["home", "owner"].into_iter().zip(&made) {
        let forget = || fleet.admin(home, &["snapshot", "forget", "--client", "a", snapshot, "--yes"]);
        let state = || [fleet.client("a", &["snapshot", "list", "--forgotten"]).well(), admin(fleet, "audit").well()];
        assert_eq!(ids(forget()), [snapshot.as_str()]);
        let before = state();
        assert!(ids(forget()).is_empty(), "{home}");
        assert_eq!(state(), before, "{home}");
    }
    assert_eq!(listed(fleet, "a"), earlier);
}

#[test]
fn a_quota_refuses_backups_until_space_is_given_up() {
    let fleet = Fleet::ready();
    two_clients(&fleet);
    let [old, new] = [1, 2].map(|seed| back_up(&fleet, "a", seed));
    admin(&fleet, "policy set client:a quota=1MiB").well();
    fleet.back_up("a").fails(1, "denied", &["quota", "snapshot forget"]);
    assert_restores(&fleet, "a", &new, 2);
    await_published(&fleet.path("home"));
    back_up(&fleet, "b", 3);

    admin(&fleet, &format!("snapshot forget --client a {old} --yes")).well();
    let usage = admin(&fleet, "storage usage").well();
    let of_a = usage["clients"].as_array().unwrap().iter().find(|it| it["name"] == "a").unwrap();
    assert_eq!(["bytes_own", "bytes_shared", "quota"].map(|key| number(of_a, key) / SMALL_BYTES), [2, 1, 4], "{usage}");
    fleet.back_up("a").well();
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn a_cluster_that_is_rebuilt_after_a_prune_reuses_nothing_that_was_deleted() {
    let mut cluster = Cluster::of(&["one"]);
    two_clients(&cluster.fleet);
    let [old, new] = [1, 2].map(|seed| back_up(&cluster.fleet, "a", seed));
    await_published(&cluster.fleet.path("home"));
    await_ledger_backup(&cluster.fleet.path("home"), 2);
    let early = ledger_backups(&cluster.fleet);
    admin(&cluster.fleet, &format!("snapshot forget --client a {old} --now --yes")).well();
    admin(&cluster.fleet, "storage prune --now --max-unused 0").well();

    // The rebuild starts from a ledger that knows nothing of the prune.
    let named = lose_all(&mut cluster);
    keep_ledger_backups(&cluster.fleet, &early);
    rebuild(&cluster, &named, &["--yes"]).well();
    let fleet = &cluster.fleet;
    put(&fleet.path("source/note"), "after the rebuild\n");
    let again = back_up(fleet, "a", 1);
    assert_eq!(listed(fleet, "a"), [new, again.clone()]);
    admin(fleet, "storage prune --now").well();
    assert_restores(fleet, "a", &again, 1);
    fleet.client("a", &["verify", "--read-data"]).well();
}
