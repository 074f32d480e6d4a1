//! A copy that is promoted, or refills the primary, after it has missed a rewrite or a prune.

use std::fs;

use super::Sites;
use crate::{
    safety::retention::admin,
    support::{
        agent::eventually,
        fleet::{Node, nuthatch, put, run},
        host::split_line,
        trees::{files_below, put_small_files},
        waits::names_by_id,
    },
};

/// Rewrites a snapshot that the copy has. Returns the path of the removed file, and the forgotten original.
fn rewrite_after_the_last_round(sites: &mut Sites) -> (String, serde_json::Value) {
    let secret = sites.fleet.file("source/secret");
    put_small_files(&sites.fleet.path("source"), 1);
    put(secret.as_ref(), "hunter2");
    let original = sites.fleet.back_up("a").well()["snapshot"].clone();
    sites.fill_copy();

    // These are the steps that release 0.6.0 printed.
    let fleet = &sites.fleet;
    fs::remove_file(&secret).unwrap();
    fleet.client("a", &["snapshot", "rewrite", "--remove", &secret, "--yes"]).well();
    admin(fleet, &format!("snapshot forget --client a {} --now --yes", original.as_str().unwrap())).well();
    (secret, original)
}

#[test]
#[ignore = "variation"]
fn an_original_stands_in_after_a_refill_of_a_lost_primary() {
    let mut sites = Sites::new();
    let (secret, original) = rewrite_after_the_last_round(&mut sites);
    let listed = |sites: &Sites| sites.fleet.client("a", &["snapshot", "list"]).well()["snapshots"].clone();
    // A refill starts a round, which would give the copy the replacement.
    sites.far.kill();
    sites.fleet.add_storage("main", &["--refill"]).well();
    assert_ne!(listed(&sites)[0]["id"], original, "a primary that is not lost keeps the replacement");

    fs::rename(sites.fleet.path("storage/objects/buckets/bucket/fleet"), sites.fleet.path("lost")).unwrap();
    // The second is the repetition after an interruption.
    for _ in 0..2 {
        let refilled = sites.fleet.add_storage("main", &["--refill"]);
        assert_eq!(refilled.well()["unerased"][0], original);
        assert!(format!("{refilled:?}").contains("are back"), "{refilled:?}");
    }
    sites.far = Node::start(&sites.fleet.path("far.toml"), &["serving "]);
    sites.copy("run far").well();
    sites.far.kill();
    let listed = listed(&sites);
    assert!(listed[0]["id"] == original && listed[1].is_null(), "{listed}");
    let dumped = sites.fleet.client_command("a", &["dump", &format!("latest:{secret}")]).output().unwrap();
    assert_eq!(dumped.stdout, b"hunter2");
}

#[test]
#[ignore = "variation"]
fn a_refill_does_not_count_on_newer_copies_that_may_be_lost() {
    let mut sites = Sites::new();
    let (_, original) = rewrite_after_the_last_round(&mut sites);
    sites.far.kill();
    let fleet = &sites.fleet;
    for disk in ["first", "second"] {
        fs::create_dir(fleet.path(disk)).unwrap();
        sites.copy(&format!("add {disk} --dir {} --any-dir --no-service --port 0", fleet.file(disk))).well();
        fs::remove_dir_all(fleet.path(disk)).unwrap();
    }

    fs::rename(fleet.path("storage/objects/buckets/bucket/fleet"), fleet.path("lost")).unwrap();
    for disk in ["second", "first"] {
        let remove = format!("remove {disk} --yes");
        fleet.add_storage("main", &["--refill"]).fails(1, "invalid", &["not connected", &remove]);
        sites.copy(&remove).well();
    }
    assert_eq!(fleet.add_storage("main", &["--refill"]).well()["unerased"][0], original);
}

#[test]
#[ignore = "variation"]
fn an_original_waits_for_the_copy_and_stands_in_after_a_promotion() {
    let mut sites = Sites::new();
    let (secret, original) = rewrite_after_the_last_round(&mut sites);
    let refused = admin(&sites.fleet, "storage prune --now --max-unused 0");
    refused.fails(1, "invalid", &["has its replacement", "copy run far"]);

    sites.fleet.storage.kill();
    let promoted = sites.copy("promote far --force --yes");
    assert_eq!((&promoted.well()["unerased"][0], &promoted.json()["not_copied"][0]), (&original, &().into()));
    assert!(format!("{promoted:?}").contains("are back"), "{promoted:?}");
    let listed = sites.fleet.client("a", &["snapshot", "list"]).well()["snapshots"].clone();
    assert!(listed[0]["id"] == original && listed[0]["pinned"] == false && listed[1].is_null(), "{listed}");
    assert_eq!(
        sites.fleet.client_command("a", &["dump", &format!("latest:{secret}")]).output().unwrap().stdout,
        b"hunter2"
    );
    // The replacement that the copy lacks stops no prune, so the erasure can be repeated.
    assert_eq!(prune_after_promotion(&sites)["snapshots_purged"], 1);
}

#[test]
#[ignore = "variation"]
fn the_original_of_every_machine_stands_in_after_a_promotion() {
    let mut sites = Sites::new();
    let fleet = &sites.fleet;
    let token = fleet.token(&["--uses", "2"]);
    for client in ["b", "c"] {
        fleet.enroll(client, &token).well();
    }
    // The promotion first meets a machine that has nothing to list again.
    let [_idle, second, third] = names_by_id::<3>(&fleet.path("home"));
    let secret = fleet.file("source/secret");
    put_small_files(&fleet.path("source"), 1);
    put(secret.as_ref(), "hunter2");
    let originals =
        [second.as_str(), third.as_str()].map(|client| (client, fleet.back_up(client).well()["snapshot"].clone()));
    sites.fill_copy();

    fs::remove_file(&secret).unwrap();
    for (client, original) in &originals {
        fleet.client(client, &["snapshot", "rewrite", "--remove", &secret, "--yes"]).well();
        admin(fleet, &format!("snapshot forget --client {client} {} --now --yes", original.as_str().unwrap())).well();
    }

    sites.fleet.storage.kill();
    sites.copy("promote far --force --yes").well();
    for (client, original) in originals {
        // If the copy lacks the newest index segment, the original lacks data until the leader has indexed it again.
        let list = || sites.fleet.client(client, &["snapshot", "list"]).json()["snapshots"].clone();
        let listed = eventually(list, |listed| listed[0]["state"] == "present");
        assert!(listed[0]["id"] == original && listed[0]["pinned"] == false && listed[1].is_null(), "{listed}");
    }
}

#[test]
#[ignore = "variation"]
fn a_refill_with_a_mistyped_prefix_leaves_a_readable_primary_alone() {
    let mut sites = Sites::new();
    let (_, original) = rewrite_after_the_last_round(&mut sites);
    let fleet = &sites.fleet;
    let credential = fleet.file("far/objects/access/credentials");
    let refill = format!("storage add main --refill --endpoint {}/nuthatch/typo", sites.far.said[0]);
    admin(fleet, &format!("{refill} --credentials-file {credential}")).fails(1, "invalid", &["still readable"]);
    assert_ne!(fleet.client("a", &["snapshot", "list"]).well()["snapshots"][0]["id"], original);
}

#[test]
#[ignore = "variation"]
fn a_purged_original_stands_in_after_the_promotion_of_a_copy_that_an_erasure_left_out() {
    let mut sites = Sites::new();
    let secret = sites.fleet.file("source/secret");
    let forgotten = sites.back_up(1);
    put(secret.as_ref(), "hunter2");
    let original = sites.fleet.back_up("a").well()["snapshot"].clone();
    sites.fill_copy();
    sites.far.kill();

    let fleet = &sites.fleet;
    admin(fleet, &format!("snapshot forget --client a {} --now --yes", forgotten.as_str().unwrap())).well();
    fs::remove_file(&secret).unwrap();
    let rewritten = fleet.client("a", &["snapshot", "rewrite", "--remove", &secret, "--yes"]).well();
    let erase = rewritten["erase_command"].as_str().unwrap().strip_prefix("nuthatch ").unwrap();
    assert_eq!(admin(fleet, &format!("{erase} --now --yes --without-copy far")).code, 3);

    sites.fleet.storage.kill();
    sites.far = Node::start(&sites.fleet.path("far.toml"), &["serving "]);
    let promoted = sites.copy("promote far --force --yes");
    assert_eq!(promoted.well()["unerased"][0], original);
    assert!(format!("{promoted:?}").contains("They are pinned"), "{promoted:?}");
    sites.copy("remove main --yes").well();
    let fleet = &sites.fleet;
    // The original lacks data until the leader has indexed the pruned packs again.
    let list = || fleet.client("a", &["snapshot", "list"]).json()["snapshots"].clone();
    let listed = eventually(list, |listed| listed[0]["state"] == "present");
    assert!(listed[0]["id"] == original && listed[1].is_null(), "an admin has forgotten the first: {listed}");
    assert_eq!(listed[0]["pinned"], true);
    admin(fleet, &format!("snapshot unpin --client a {}", original.as_str().unwrap())).well();

    // A backup ends the guard, so only its listing keeps the original from this prune.
    sites.back_up(2);
    prune_after_promotion(&sites);
    let address = format!("{}:{secret}", original.as_str().unwrap());
    assert_eq!(fleet.client_command("a", &["dump", &address]).output().unwrap().stdout, b"hunter2");
}

/// The report of a prune that has finished. It exits with 3 if the leader meanwhile lists what the promoted copy lacks.
#[track_caller]
fn prune_after_promotion(sites: &Sites) -> serde_json::Value {
    let pruned = admin(&sites.fleet, "storage prune --now");
    assert!(matches!(pruned.code, 0 | 3) && pruned.json()["ok"] == true, "{pruned:?}");
    pruned.json()
}

#[test]
#[ignore = "variation"]
fn no_prune_takes_the_only_snapshots_of_a_promoted_copy_until_an_admin_gives_them_up() {
    let mut sites = Sites::new();
    let copied = sites.back_up(1);
    sites.fill_copy();
    let lost = sites.back_up(2);
    let forget = |sites: &Sites, id: &serde_json::Value| {
        admin(&sites.fleet, &format!("snapshot forget --client a {} --now --yes", id.as_str().unwrap())).well();
    };
    forget(&sites, &copied);
    admin(&sites.fleet, "storage prune --now").well();
    sites.fleet.storage.kill();
    sites.copy("promote far --force --yes").well();
    forget(&sites, &lost);

    let fleet = &sites.fleet;
    let stopped = admin(fleet, "storage prune --now");
    stopped.fails(1, "invalid", &["only forgotten snapshots", &copied.as_str().unwrap()[..8]]);
    sites.assert_restores(1, &format!("--from-storage {}", fleet.file("far/objects/buckets/nuthatch/copy")));

    let message = stopped.json()["message"].as_str().unwrap().to_owned();
    let advice = message.split('`').nth(1).unwrap().strip_prefix("nuthatch ").unwrap();
    // A home with a space in its path is quoted.
    run(nuthatch().args(split_line(&advice.replace('\'', ""))).arg("--json")).well();
    assert!(prune_after_promotion(&sites)["bytes_deleted"].as_u64() > Some(0));
}

#[test]
#[ignore = "variation"]
fn the_advice_for_a_removed_job_finds_its_name_and_gives_up_only_that_job() {
    let mut sites = Sites::new();
    // The guard judges the job `main` first, and lets it pass because of its listed snapshot.
    let older_of_main = sites.back_up(3);
    let of_main = sites.back_up(1);
    put_small_files(&sites.fleet.path("photos"), 2);
    admin(&sites.fleet, &format!("policy set client:a --job photos sources={}", sites.fleet.file("photos"))).well();
    let back_up = |sites: &Sites| sites.fleet.client("a", &["backup", "--job", "photos"]).well()["snapshot"].clone();
    let forget = |sites: &Sites, id: &serde_json::Value| {
        admin(&sites.fleet, &format!("snapshot forget --client a {} --now --yes", id.as_str().unwrap())).well();
    };
    let copied = back_up(&sites);
    sites.fill_copy();
    let lost = back_up(&sites);
    forget(&sites, &older_of_main);
    forget(&sites, &copied);
    admin(&sites.fleet, "storage prune --now").well();
    admin(&sites.fleet, "policy set client:a --job photos --clear").well();
    sites.fleet.storage.kill();
    sites.copy("promote far --force --yes").well();
    forget(&sites, &lost);

    let fleet = &sites.fleet;
    let stopped = admin(fleet, "storage prune --now");
    stopped.fails(1, "invalid", &["a removed job", "snapshot list --from-storage"]);

    // Giving up another job does not lift the guard.
    admin(fleet, "snapshot forget --client a --job main --all --yes").well();
    admin(fleet, "storage free --yes").fails(1, "invalid", &["a prune would stop", "a removed job"]);
    admin(fleet, &format!("snapshot undelete --client a {}", of_main.as_str().unwrap())).well();

    let stored = fleet.file("far/objects/buckets/nuthatch/copy");
    let stored = fleet.client("a", &["snapshot", "list", "--from-storage", &stored]).well();
    let row = stored["snapshots"].as_array().unwrap().iter().find(|row| row["id"] == copied).unwrap();

    let message = stopped.json()["message"].as_str().unwrap().replace('\'', "");
    let advice = message.split('`').nth(3).unwrap().strip_prefix("nuthatch ").unwrap();
    let follow = |job: &str| run(nuthatch().args(split_line(&advice.replace(" --job NAME", job))).arg("--json"));
    assert_ne!(follow("").code, 0, "without the job, nothing is selected");
    follow(&format!(" --job {}", row["job"].as_str().unwrap())).well();
    prune_after_promotion(&sites);
    assert_eq!(fleet.client("a", &["snapshot", "list"]).well()["snapshots"][0]["id"], of_main);
}

#[test]
#[ignore = "variation"]
fn a_listed_snapshot_without_its_commit_lets_no_prune_take_the_others_of_a_promoted_copy() {
    let mut sites = Sites::new();
    let forgotten = sites.back_up(1);
    let listed = sites.back_up(2);
    sites.fill_copy();
    admin(&sites.fleet, &format!("snapshot forget --client a {} --now --yes", forgotten.as_str().unwrap())).well();
    admin(&sites.fleet, "storage prune --now").well();
    sites.fleet.storage.kill();
    sites.copy("promote far --force --yes").well();

    let objects = files_below(&sites.fleet.path("far/objects/buckets"));
    let commit = objects.iter().find(|object| object.to_string_lossy().contains(listed.as_str().unwrap()));
    fs::remove_file(commit.unwrap()).unwrap();
    let stopped = admin(&sites.fleet, "storage prune --now");
    stopped.fails(1, "invalid", &["only forgotten snapshots", &forgotten.as_str().unwrap()[..8]]);
}

#[test]
#[ignore = "variation"]
fn damage_stops_emptying_the_trash_and_warns_of_removing_a_copy() {
    let mut sites = Sites::new();
    let pruned = sites.back_up(1);
    sites.back_up(2);
    admin(&sites.fleet, &format!("snapshot forget --client a {} --now --yes", pruned.as_str().unwrap())).well();
    admin(&sites.fleet, "storage prune --now --max-unused 0").well();
    sites.fill_copy();
    sites.far.kill();
    let fleet = &sites.fleet;
    let empty =
        |options: &str| admin(fleet, &format!("node empty-trash --config {}{options}", fleet.file("storage.toml")));
    let warns_of_removal = || format!("{:?}", sites.copy("remove far")).contains("may have whole");
    assert!(empty("").well()["objects"].as_u64() > Some(0));
    assert!(!warns_of_removal());

    for object in files_below(&fleet.path("storage/objects/buckets")) {
        if object.to_string_lossy().contains("/pack/") {
            fs::remove_file(object).unwrap();
        }
    }
    assert_ne!(admin(fleet, "storage prune --now").code, 0);
    eventually(warns_of_removal, |warns| *warns);
    for options in [" --yes", " --only bucket/fleet --yes"] {
        let refused = empty(options);
        assert!(refused.code == 1 && refused.stdout.contains("--irreversible"), "{refused:?}");
    }
    // These commands pass --irreversible to `node empty-trash`, so only their own check protects a trash.
    let primary = format!("--config {}", fleet.file("storage.toml"));
    for command in [
        format!("storage free {primary} --yes"),
        format!("storage copy free far --config {} --yes", fleet.file("far.toml")),
        format!("snapshot erase --client a {} {primary} --now --yes", pruned.as_str().unwrap()),
    ] {
        admin(fleet, &command).fails(1, "invalid", &["the trash may hold them", "--irreversible"]);
    }
    assert!(empty(" --yes --irreversible").well()["objects"].as_u64() > Some(0));
}
