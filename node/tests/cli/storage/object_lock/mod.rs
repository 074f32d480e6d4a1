//! Renewed Object Lock, on the MinIO of `.ci/storages` or the Ceph of `.ci/rgw`.
//!
//! A default retention counts in days. The first backups are therefore made before the bucket has one, and the owner
//! gives their objects a first lock of some seconds.

mod gate;
mod owner;

use std::{env::var, time::Duration};

use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use self::{
    gate::Gate,
    owner::{Owner, Version},
};
use crate::{
    cures::advice::Issue,
    emergencies::recovery_kits,
    operations::cluster::Cluster,
    support::{
        agent::eventually,
        fleet::{Done, Fleet, nuthatch, put, run},
        trees::{assert_identical, put_noise, restored_path},
    },
};

const DAYS: u32 = 21;
const FIRST_LOCK: SignedDuration = SignedDuration::from_secs(20);
const RENEW: [&str; 5] = ["storage", "copy", "set", "vault", "--renew-locks"];
/// The key of somebody else's object among ours.
const FOREIGN: &str = "fleet/domain/notes.txt";

fn in_days(days: u32) -> Timestamp {
    Timestamp::now() + SignedDuration::from_hours(24 * i64::from(days))
}

fn write_credential(fleet: &Fleet, file: &str, variables: [&str; 2]) {
    let [access, secret] = variables.map(|name| var(name).expect(name));
    put(&fleet.path(file), &format!("aws_access_key_id = {access}\naws_secret_access_key = {secret}\n"));
}

/// The second addition adopts the storage, with a key that may renew locks.
#[derive(Clone, Copy, PartialEq)]
enum Addition {
    First,
    Second,
}

/// Makes the change that the manual asks for on Ceph.
fn adapted_to_ceph(mut policy: serde_json::Value, bucket: &str) -> serde_json::Value {
    let statements = policy["Statement"].as_array_mut().unwrap();
    statements.push(json!({
        "Effect": "Allow",
        "Principal": { "AWS": ["arn:aws:iam:::user/owner"] },
        "Action": ["s3:*"],
        "Resource": [format!("arn:aws:s3:::{bucket}/*")],
    }));
    policy
}

/// Adds the storage `vault` with a restricted key. On MinIO, that may renew locks if the bucket has a default retention.
async fn add_vault(fleet: &Fleet, owner: &Owner, gate: &Gate, addition: Addition) {
    let address = format!("{}/{}/fleet", gate.endpoint, owner.bucket);
    let mut add = vec!["storage", "add", "vault", "--endpoint", &address];
    let [owner_file, user_file] = ["owner", "user"].map(|name| fleet.file(name));
    if let Ok(user) = var("S3_MINTER_ID") {
        let principal = format!("arn:aws:iam:::user/{user}");
        let mut print = vec!["storage", "policy", "--bucket", &owner.bucket, "--principal", &principal];
        if addition == Addition::Second {
            print.extend(["--lock-days", "21"]);
        }
        let policy = fleet.operator(&print).well()["policy"].clone();
        owner.set_policy(&adapted_to_ceph(policy, &owner.bucket).to_string()).await;
        write_credential(fleet, "user", ["S3_MINTER_ACCESS_KEY", "S3_MINTER_SECRET_KEY"]);
        add.extend(["--credentials-file", &user_file]);
    } else {
        add.extend(["--admin-credentials-file", &owner_file]);
    }
    if addition == Addition::Second {
        add.push("--adopt");
    }
    fleet.operator(&add).well();
}

/// Makes two snapshots of `source`, of which the second reuses the first one's pack, and one of `mistake`.
fn back_up(fleet: &Fleet) -> String {
    fleet.operator(&["domain", "create", "locked", "--storage", "vault"]).well();
    let token = fleet.operator(&["token", "create", "--domain", "locked"]).well();
    fleet.enroll("c", token["token"].as_str().unwrap()).well();
    recovery_kits::keep(fleet, "c", "kit");
    put_noise(&fleet.path("mistake/file"), "mistake", 300_000);
    let mistake = fleet.client("c", &["snapshot", "create", &fleet.file("mistake")]).well();
    put_noise(&fleet.path("source/old"), "old", 300_000);
    fleet.back_up("c").well();
    put_noise(&fleet.path("source/new"), "new", 1000);
    fleet.back_up("c").well();
    mistake["snapshot"].as_str().unwrap().to_owned()
}

fn leader(cluster: &Cluster) -> String {
    let leader_in = |status: &serde_json::Value| {
        let leader = status["orchestrators"].as_array()?.iter().find(|node| node["leader"] == true)?;
        leader["name"].as_str().map(str::to_owned)
    };
    leader_in(&cluster.wait_status(|status| leader_in(status).is_some())).unwrap()
}

fn locked_until_ms(fleet: &Fleet) -> Option<i64> {
    let listed = fleet.operator(&["storage", "copy", "list"]).json();
    listed["primaries"].as_array()?.iter().find(|it| it["name"] == "vault")?["locked_until_ms"].as_i64()
}

fn as_text(fleet: &Fleet, args: &[&str]) -> Done {
    run(nuthatch().args(args).args(["--home", &fleet.file("home")]))
}

/// The versions that hold the data of objects which are not deleted.
async fn live_versions(owner: &Owner) -> Vec<Version> {
    let all = owner.versions().await;
    let is_live = |key: &str| all.iter().any(|it| it.key == key && it.is_latest && !it.is_marker);
    all.iter().filter(|it| !it.is_marker && is_live(&it.key)).cloned().collect()
}

#[tokio::test]
#[ignore = "needs MinIO or Ceph RGW"]
pub async fn renewed_locks_outlast_an_attack_by_the_buckets_owner() {
    let mut cluster = Cluster::of_three();
    let fleet = &cluster.fleet;
    let owner = Owner::create(format!("locks-{}", &blake3::hash(fleet.file("").as_bytes()).to_hex()[..16])).await;
    let endpoint = var("S3_ENDPOINT").unwrap();
    let gate = Gate::before(&endpoint);
    write_credential(fleet, "owner", ["S3_ACCESS_KEY", "S3_SECRET_KEY"]);
    add_vault(fleet, &owner, &gate, Addition::First).await;
    let mistake = back_up(fleet);

    owner.overwrite(FOREIGN).await;
    let first_end = Timestamp::from_second((Timestamp::now() + FIRST_LOCK).as_second()).unwrap();
    let originals = live_versions(&owner).await;
    for version in &originals {
        owner.lock(version, first_end).await;
    }
    let original = |key: &str| originals.iter().find(|version| version.key == key).unwrap();

    // Each obstacle is refused with its cure.
    let on_built_in = fleet.operator(&["storage", "copy", "set", "main", "--renew-locks", "--yes"]);
    on_built_in.fails(1, "invalid", &["not a bucket with Object Lock", "storage copy add"]);
    fleet.operator(&RENEW).fails(1, "invalid", &["no default retention", "at least 21 days"]);
    owner.set_default_retention(DAYS - 1).await;
    fleet.operator(&RENEW).fails(1, "invalid", &["under 21 days"]);
    owner.set_default_retention(DAYS).await;
    let cure = format!("storage policy --bucket {} --prefix fleet --lock-days 21", owner.bucket);
    fleet.operator(&RENEW).fails(1, "invalid", &["lacks s3:", &cure]);
    add_vault(fleet, &owner, &gate, Addition::Second).await;

    let preview = fleet.operator(&RENEW).well();
    let terms = &preview["locks"];
    assert_eq!(json!([preview["acted"], terms["mode"], terms["period_days"]]), json!([false, "compliance", DAYS]));
    assert!(terms["requests_per_month"].as_u64() > terms["objects"].as_u64().max(Some(6)), "{preview}");
    assert!(!as_text(fleet, &["storage", "copy", "list"]).stdout.contains("Locked"));

    // The leader dies in the middle of its pass. One request is that of the command's own test.
    gate.allow(4);
    fleet.operator(&[&RENEW[..], &["--yes"]].concat()).well();
    eventually(|| gate.seen(), |seen| *seen > 4);
    assert_eq!(owner.locked_until(original("fleet/nuthatch")).await, first_end, "the marker claims a whole pass");
    let mut hidden = None;
    for commit in originals.iter().filter(|version| version.key.contains("/snapshot/")) {
        if owner.locked_until(commit).await == first_end {
            hidden = Some(commit);
        }
    }
    let hidden = hidden.expect("the pass has not reached every commit");
    owner.overwrite(&hidden.key).await;
    let first_leader = leader(&cluster);
    cluster.stop(&first_leader);
    gate.allow(usize::MAX);

    // The next leader needs one request for each version, and also reaches the original that was overwritten.
    let fleet = &cluster.fleet;
    eventually(|| locked_until_ms(fleet), |until| *until > Some(in_days(DAYS - 1).as_millisecond()));
    let requests = gate.seen();
    let versions = owner.versions().await.iter().filter(|it| !it.is_marker && !it.key.contains("/probe/")).count();
    eprintln!("{requests} requests renewed the locks in a bucket with {versions} versions");
    assert!(requests <= versions, "{requests} requests for {versions} versions");
    for version in originals.iter().filter(|it| it.key.contains("/pack/") || it.key.contains("/snapshot/")) {
        let until = owner.locked_until(version).await;
        assert!(in_days(DAYS - 1) < until && until <= in_days(DAYS), "{version:?} is locked until {until}");
    }
    let address = format!("{endpoint}/{}/fleet", owner.bucket);
    let owner_file = fleet.file("owner");
    let undelete = ["storage", "undelete", "--endpoint", &address, "--since", "1h", "--credentials-file", &owner_file];
    let undelete_now = [&undelete[..], &["--yes"]].concat();
    assert_eq!(fleet.operator(&undelete).well()["overwritten"], 1);
    assert_eq!(fleet.operator(&undelete_now).well()["overwritten"], 1);

    // Each orchestrator answers with its own last reading.
    eventually(|| as_text(fleet, &["storage", "copy", "list"]).stdout, |text| text.contains("Locked    until "));
    eventually(|| as_text(fleet, &["status"]).stdout, |text| text.contains("The backups in vault are locked until"));
    eventually(|| as_text(fleet, &["report"]).stdout, |text| text.contains("Object Lock"));

    // Prunes keep working.
    fleet.operator(&["snapshot", "forget", &mistake, "--client", "c", "--now", "--yes"]).well();
    let pruned = fleet.operator(&["storage", "prune", "vault", "--now"]).well();
    assert!(pruned["objects_deleted"].as_u64() > Some(0), "{pruned}");
    assert!(pruned["locked_until_ms"].as_i64() > Some(in_days(DAYS - 1).as_millisecond()), "{pruned}");

    // A follower reads the bucket when it starts, and reports what the leader has not noticed.
    owner.set_default_retention(1).await;
    cluster.again(&first_leader);
    let issue = Issue::of_cluster(&cluster.fleet, "lock");
    let advice = issue.advice("under 21 days");
    advice.command("storage copy set").exiting(1).run().says("set a default retention of at least 21 days");
    owner.set_default_retention(DAYS).await;
    advice.command("storage copy set").run();
    issue.assert_clears();

    // The cluster is lost, and after the first lock the owner destroys, overwrites and deletes all that they can.
    for name in cluster.names() {
        cluster.stop(&name);
    }
    let fleet = &cluster.fleet;
    let rest = Duration::try_from(first_end.duration_since(Timestamp::now())).unwrap_or_default();
    tokio::time::sleep(rest + Duration::from_secs(1)).await;
    assert!(owner.destroy(original(FOREIGN)).await, "the first lock has ended, and only ours were renewed");
    for version in owner.versions().await {
        owner.destroy(&version).await;
    }
    let mut survivors = live_versions(&owner).await;
    survivors.retain(|version| version.is_latest && !version.key.contains("/cluster/"));
    for (index, version) in survivors.iter().enumerate() {
        owner.overwrite(&version.key).await;
        if index % 2 == 0 {
            owner.delete(&version.key).await;
        }
    }

    let restore = || {
        let mut command = nuthatch();
        command.args(["restore", "latest", &fleet.file("target"), "--json", "--kit-file", &fleet.file("kit")]);
        run(command.args(["--from-storage", &address, "--credentials-file", &owner_file]))
    };
    assert_ne!(restore().code, 0);
    assert_eq!(fleet.operator(&undelete_now).well()["overwritten"], survivors.len());
    restore().well();
    assert_identical(&fleet.path("source"), &restored_path(&fleet.path("source"), &fleet.path("target")));
    let again = fleet.operator(&undelete_now).well();
    assert_eq!(json!([again["markers"], again["overwritten"]]), json!([0, 0]));
}

#[tokio::test]
#[ignore = "needs MinIO"]
pub async fn locked_bucket_is_not_called_freed_or_erased() {
    let cluster = Cluster::of_three();
    let fleet = &cluster.fleet;
    let owner = Owner::create(format!("locks-{}", &blake3::hash(fleet.file("").as_bytes()).to_hex()[..16])).await;
    owner.set_default_retention(DAYS).await;
    let gate = Gate::before(&var("S3_ENDPOINT").unwrap());
    write_credential(fleet, "owner", ["S3_ACCESS_KEY", "S3_SECRET_KEY"]);
    add_vault(fleet, &owner, &gate, Addition::First).await;
    let mistake = back_up(fleet);
    gate.allow(usize::MAX);
    fleet.operator(&[&RENEW[..], &["--yes"]].concat()).well();
    eventually(|| locked_until_ms(fleet), Option::is_some);
    let locked = live_versions(&owner).await;

    fleet.operator(&["snapshot", "forget", &mistake, "--client", "c", "--yes"]).well();
    let freed = as_text(fleet, &["storage", "free", "vault", "--yes"]);
    assert!(freed.code == 1 && freed.stdout.contains("that space is not free yet"), "{freed:?}");

    let secret = fleet.file("source/old");
    std::fs::remove_file(&secret).unwrap();
    let rewritten = fleet.client("c", &["snapshot", "rewrite", "--remove", &secret, "--yes"]).well();
    let pair = |row: &serde_json::Value| Some(format!("{}={}", row["id"].as_str()?, row["replacement"].as_str()?));
    let pairs: Vec<String> = rewritten["snapshots"].as_array().unwrap().iter().filter_map(pair).collect();
    assert_eq!(pairs.len(), 2, "{rewritten}");
    let erased = as_text(fleet, &["snapshot", "erase", "--client", "c", &pairs[0], &pairs[1], "--now", "--yes"]);
    assert!(erased.code == 3 && erased.stdout.contains("Object Lock keeps its old versions until"), "{erased:?}");

    let versions = owner.versions().await;
    let is_kept = |version: &Version| versions.iter().any(|other| other.key == version.key && other.id == version.id);
    assert!(locked.iter().all(is_kept));
    assert!(versions.iter().any(|version| version.is_marker && version.key.contains("/pack/")));
    fleet.client("c", &["restore", "latest", &fleet.file("target")]).well();
    let restored = restored_path(&fleet.path("source"), &fleet.path("target"));
    assert!(restored.join("new").exists() && !restored.join("old").exists());
}
