//! Tests of rebuilding a cluster from the storage after all orchestrators are lost.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{
    operations::cluster::Cluster,
    support::{
        agent::eventually,
        fleet::{Done, Fleet, nuthatch, put, run},
        trees::{copy_tree, files_below},
        waits::await_ledger_backup,
    },
};

const NAMES: [&str; 3] = ["one", "two", "three"];
/// Lines of a file that never changes, of which each has more than six bytes.
const KEPT_LINES: u64 = 20_000;

/// A cluster with a client that has a snapshot, and the snapshot.
fn cluster_with_snapshot(orchestrators: &[&str]) -> (Cluster, Value) {
    let cluster = Cluster::of(orchestrators);
    let token = cluster.fleet.token(&[]);
    cluster.fleet.enroll("c", &token).well();
    put(&cluster.fleet.path("source/kept"), &(0..KEPT_LINES).map(|line| format!("line {line}\n")).collect::<String>());
    put(&cluster.fleet.path("source/file"), "first\n");
    let first = back_up(&cluster, "c");
    (cluster, first)
}

fn back_up(cluster: &Cluster, client: &str) -> Value {
    let source = cluster.fleet.path("source");
    cluster.fleet.client(client, &["snapshot", "create", source.to_str().unwrap()]).well()
}

/// Destroys all orchestrators, and returns their empty replacements.
pub fn lose_all(cluster: &mut Cluster) -> Vec<String> {
    let names = cluster.names();
    for name in &names {
        cluster.lose(name);
    }
    names.iter().map(|name| cluster.again(name)).collect()
}

fn command(cluster: &Cluster, named: &[String], more: &[&str]) -> Command {
    from_storage(cluster, "fleet", named, more)
}

/// The command, with the storage of a prefix to begin from.
fn from_storage(cluster: &Cluster, prefix: &str, named: &[String], more: &[&str]) -> Command {
    let at = |name: &str| cluster.fleet.path(name);
    let mut command = nuthatch();
    command.args(["cluster", "rebuild", "--json", "--bucket", "bucket", "--prefix", prefix]);
    command.args(["--endpoint", &cluster.fleet.storage.said[0]]);
    command.arg("--access-key-file").arg(at("access")).arg("--secret-key-file").arg(at("secret"));
    command.arg("--passphrase-file").arg(at("passphrase")).arg("--home").arg(at("home"));
    for name in named.iter() {
        command.args(["--orchestrator", name]);
    }
    command.args(more);
    command
}

pub fn rebuild(cluster: &Cluster, named: &[String], more: &[&str]) -> Done {
    run(&mut command(cluster, named, more))
}

fn restore(cluster: &Cluster, snapshot: &Value, target: &str) -> String {
    let target = cluster.fleet.path(target);
    let id = snapshot["snapshot"].as_str().unwrap();
    cluster.fleet.client("c", &["restore", id, target.to_str().unwrap()]).well();
    let source = cluster.fleet.path("source/file");
    std::fs::read_to_string(target.join(source.strip_prefix("/").unwrap())).unwrap()
}

#[test]
pub fn cluster_is_rebuilt_after_losing_all_orchestrators() {
    let (mut cluster, first) = cluster_with_snapshot(&NAMES);
    let unused = cluster.fleet.token(&["--name", "unused"]);
    await_ledger_backup(&cluster.fleet.path("home"), 1);
    // This snapshot is newer than the ledger backup, which is not urgent for data that the storage already has.
    put(&cluster.fleet.path("source/file"), "second\n");
    let second = back_up(&cluster, "c");

    let refused = rebuild(&cluster, &["x=127.0.0.1:1#k7qm-2xpa-nd4e-w6zt".into()], &["--yes"]);
    refused.fails(1, "invalid", &["is still running", "not lost", "--replace"]);
    let named = lose_all(&mut cluster);

    let shown = rebuild(&cluster, &named, &[]).well();
    assert_eq!((&shown["acted"], &shown["clients"], &shown["incarnation"]), (&json!(false), &json!(1), &json!(2)));
    let rebuilt = rebuild(&cluster, &named, &["--yes"]).well();
    assert_eq!((&rebuilt["acted"], &rebuilt["voters"], &rebuilt["keyset"]), (&json!(true), &json!(3), &json!(102)));
    assert_eq!((&rebuilt["clients"], &rebuilt["snapshots"]), (&json!(1), &json!(2)));
    cluster.wait_well();

    // The client goes on as if nothing had been.
    put(&cluster.fleet.path("source/file"), "third\n");
    let third = back_up(&cluster, "c");
    let new = |backup: &Value| backup["bytes_new"].as_u64().unwrap();
    assert!(new(&first) > 6 * KEPT_LINES && new(&third) < KEPT_LINES, "{third}");
    let listed = cluster.fleet.client("c", &["snapshot", "list"]).well();
    assert_eq!(listed["snapshots"].as_array().map(Vec::len), Some(3), "{listed}");
    assert_eq!(restore(&cluster, &first, "then"), "first\n");
    assert_eq!(restore(&cluster, &second, "later"), "second\n");
    let verified = cluster.fleet.client("c", &["verify", "--read-data"]).well();
    assert_eq!(verified["ok"], true);

    // Tokens from before the rebuild are invalid, and new ones work.
    cluster.fleet.enroll("d", &unused).fails(1, "denied", &["does not know the token"]);
    cluster.fleet.enroll("e", &cluster.fleet.token(&[])).well();
    back_up(&cluster, "e");
    // The rebuilt ledger is backed up too.
    await_ledger_backup(&cluster.fleet.path("home"), 2);
    let status = cluster.wait_status(|status| status["backup"]["clients"] == 2);
    assert_eq!(status["orchestrators"][0]["incarnation"], 2, "{status}");
}

/// The heads of the ledger's backups, the oldest first.
fn heads(cluster: &Cluster) -> Vec<PathBuf> {
    let root = cluster.fleet.path("storage/objects");
    let mut found: Vec<PathBuf> = files_below(&root).into_iter().filter(|path| is_in(path, "cluster/ledger")).collect();
    found.sort();
    found
}

fn is_in(path: &Path, directory: &str) -> bool {
    path.parent().is_some_and(|parent| parent.ends_with(directory))
}

/// Writes over an object: storages lose and damage what they hold.
fn damage(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::remove_file(path).unwrap();
    std::fs::write(path, bytes).unwrap();
}

#[test]
#[ignore = "variation"]
fn rebuild_reports_damaged_ledger_backups_and_uses_an_older_one() {
    let (mut cluster, _) = cluster_with_snapshot(&["one"]);
    await_ledger_backup(&cluster.fleet.path("home"), 1);
    cluster.fleet.enroll("d", &cluster.fleet.token(&[])).well();
    await_ledger_backup(&cluster.fleet.path("home"), 2);
    // Changes that are close in time share one ledger backup.
    while heads(&cluster).len() < 3 {
        let before = heads(&cluster).len();
        cluster.fleet.token(&[]);
        eventually(|| heads(&cluster).len(), |count| *count > before);
    }
    let named = lose_all(&mut cluster);
    let all = heads(&cluster);
    let says = |shown: &Value, count: usize, words: &[&str]| {
        assert_eq!(shown["skipped"].as_array().map(Vec::len), Some(count), "{shown}");
        for word in words.iter() {
            assert!(shown["skipped"].to_string().contains(word), "{word:?}: {shown}");
        }
    };
    let shown = rebuild(&cluster, &named, &[]).well();
    assert_eq!((&shown["clients"], &shown["skipped"]), (&json!(2), &json!([])), "{shown}");

    // An attacker with write access gives a backup the name that sorts last.
    let newest = all.last().unwrap();
    let (_, rest) = newest.file_name().unwrap().to_str().unwrap().split_at(24);
    let forged = newest.with_file_name("f".repeat(24) + rest);
    std::fs::copy(newest, &forged).unwrap();
    let shown = rebuild(&cluster, &named, &[]).well();
    assert_eq!((&shown["clients"], &shown["incarnation"]), (&json!(2), &json!(2)), "{shown}");
    std::fs::remove_file(forged).unwrap();

    // The newest is cut short, and one byte of the one before it is another.
    let name = |from_end: usize| {
        all[all.len() - from_end].file_name().unwrap().to_str().unwrap().trim_end_matches('=').to_owned()
    };
    damage(&all[all.len() - 1], |bytes| bytes.truncate(bytes.len() / 2));
    says(&rebuild(&cluster, &named, &[]).well(), 1, &["cluster/ledger", &name(1)]);
    damage(&all[all.len() - 2], |bytes| bytes[40] ^= 1);
    let shown = rebuild(&cluster, &named, &[]);
    says(&shown.well(), 2, &[&name(1), &name(2)]);

    // With another passphrase nothing is looked at.
    put(&cluster.fleet.path("passphrase"), "wrong\n");
    rebuild(&cluster, &named, &["--yes"]).fails(1, "denied", &["passphrase"]);
    put(&cluster.fleet.path("passphrase"), "correct horse battery staple\n");

    // None is left: what is there is named, and nothing is done.
    let volumes = files_below(&cluster.fleet.path("storage/objects")).into_iter();
    for path in volumes.filter(|path| is_in(path, "cluster/volume")) {
        damage(&path, |bytes| bytes[40] ^= 1);
    }
    rebuild(&cluster, &named, &["--yes"]).fails(1, "not_found", &["no readable ledger backup", &name(1)]);
    // An unreachable storage must not lead to a rebuild from incomplete data.
    let fleet = &cluster.fleet;
    fleet.storage.signal(Signal::KILL);
    rebuild(&cluster, &named, &["--yes"]).fails(1, "retry", &[]);
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn a_rebuild_that_is_killed_goes_on_when_it_is_run_again() {
    let (mut cluster, first) = cluster_with_snapshot(&NAMES);
    await_ledger_backup(&cluster.fleet.path("home"), 1);
    put(&cluster.fleet.path("source/file"), "second\n");
    back_up(&cluster, "c");
    let named = lose_all(&mut cluster);
    // Killed as soon as the first of them is adopted, and that one dies as well.
    let mut child = command(&cluster, &named, &["--yes"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    while !cluster.fleet.path("one").join("cluster").exists() {
        assert_eq!(child.try_wait().unwrap(), None, "the command ended before it had adopted anyone");
    }
    child.kill().unwrap();
    child.wait().unwrap();
    cluster.restart("one");
    let again = rebuild(&cluster, &named, &["--yes"]);
    if again.code == 0 {
        let rebuilt = again.well();
        assert_eq!((&rebuilt["clients"], &rebuilt["snapshots"]), (&json!(1), &json!(2)), "{rebuilt}");
    } else {
        // On a machine that was very busy the kill came after the work.
        again.fails(1, "invalid", &["is still running"]);
    }
    cluster.wait_well();
    assert_eq!(restore(&cluster, &first, "then"), "first\n");
    back_up(&cluster, "c");
    // A finished rebuild cannot be repeated.
    rebuild(&cluster, &named, &["--yes"]).fails(1, "invalid", &["is still running", "not lost"]);
}

/// The newest backups of the ledger are lost as well.
#[test]
#[ignore = "needs many seconds of processor time"]
fn clients_go_on_though_they_have_seen_newer_records_than_the_backup_has() {
    let (mut cluster, first) = cluster_with_snapshot(&["one"]);
    await_ledger_backup(&cluster.fleet.path("home"), 1);
    let old = heads(&cluster);
    for _ in 0..2 {
        cluster.fleet.add_storage("main", &["--adopt"]).well();
    }
    let key = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    let passphrase = cluster.passphrase();
    cluster.fleet.operator(&["admin", "add", "bob", key, "--passphrase-file", &passphrase]).well();
    back_up(&cluster, "c");
    let named = lose_all(&mut cluster);
    for head in heads(&cluster).iter().filter(|head| !old.contains(head)) {
        std::fs::remove_file(head).unwrap();
    }
    let rebuilt = rebuild(&cluster, &named, &["--yes"]).well();
    assert_eq!(rebuilt["snapshots"], 2, "{rebuilt}");
    // The older keyset brings back removed members, so the operator must be warned.
    assert_eq!((&rebuilt["backup_keyset"], &rebuilt["known_keyset"]), (&json!(1), &json!(2)), "{rebuilt}");
    cluster.wait_well();
    back_up(&cluster, "c");
    assert_eq!(restore(&cluster, &first, "then"), "first\n");
}

/// Adds another storage, with a domain and a client.
fn add_servers(cluster: &Cluster) {
    let at = |name: &str| cluster.fleet.path(name).to_str().unwrap().to_owned();
    let access = at("access");
    let secret = at("secret");
    let mut add = vec!["storage", "add", "second", "--bucket", "bucket", "--prefix", "other"];
    add.extend(["--access-key-file", &access, "--secret-key-file", &secret]);
    add.extend(["--endpoint", &cluster.fleet.storage.said[0]]);
    cluster.fleet.operator(&add).well();
    cluster.fleet.operator(&["domain", "create", "servers", "--storage", "second"]).well();
    let made = cluster.fleet.operator(&["token", "create", "--domain", "servers"]).well();
    cluster.fleet.enroll("s", made["token"].as_str().unwrap()).well();
    await_ledger_backup(&cluster.fleet.path("home"), 2);
}

/// Each storage has the whole ledger, and any of them is enough to begin from: what the
/// others need is in it.
#[test]
#[ignore = "needs many seconds of processor time"]
fn rebuild_works_from_any_storage() {
    let (mut cluster, first) = cluster_with_snapshot(&NAMES);
    add_servers(&cluster);
    // Later than the backup, in the storage that the command is not told of.
    let late = back_up(&cluster, "s");
    let named = lose_all(&mut cluster);
    for prefix in ["fleet", "other"] {
        let shown = run(&mut from_storage(&cluster, prefix, &named, &[])).well();
        assert_eq!((&shown["clients"], &shown["snapshots"]), (&json!(2), &json!(2)), "{prefix}: {shown}");
    }
    // A copy is enough to begin from, and does not take the place of the original.
    let copy = |prefix: &str| cluster.fleet.path("storage/objects/buckets/bucket").join(prefix);
    copy_tree(&copy("other"), &copy("copy"));
    let rebuilt = run(&mut from_storage(&cluster, "copy", &named, &["--yes"])).well();
    assert_eq!(rebuilt["moved"], Value::Null);
    cluster.wait_well();
    for (client, earlier) in [("c", first), ("s", late)] {
        back_up(&cluster, client);
        let listed = cluster.fleet.client(client, &["snapshot", "list"]).well();
        assert_eq!(listed["snapshots"].as_array().map(Vec::len), Some(2), "{client}: {listed}");
        assert!(listed.to_string().contains(earlier["snapshot"].as_str().unwrap()), "{listed}");
        assert_eq!(cluster.fleet.client(client, &["verify", "--read-data"]).well()["ok"], true);
    }
}

/// The storage that is named was put back to a state from before another one moved. Only the other storages know
/// who has joined since, so the rebuild must use the newest ledger backup of all.
#[test]
#[ignore = "needs many seconds of processor time"]
fn a_storage_that_has_moved_since_the_backup_is_found_where_it_is() {
    let (mut cluster, _) = cluster_with_snapshot(&["one"]);
    let buckets = cluster.fleet.path("storage/objects/buckets");
    std::fs::create_dir(buckets.join("attic")).unwrap();
    let access = cluster.fleet.path("access");
    let secret = cluster.fleet.path("secret");
    let add = |name: &str, bucket: &str, more: &[&str]| {
        let keys = ["--access-key-file", access.to_str().unwrap(), "--secret-key-file", secret.to_str().unwrap()];
        let location = ["--endpoint", &cluster.fleet.storage.said[0], "--bucket", bucket, "--prefix", name];
        cluster.fleet.operator(&[&["storage", "add", name], &location[..], &keys, more].concat()).well();
    };
    add("second", "attic", &[]);
    add("third", "bucket", &[]);
    cluster.fleet.enroll("d", &cluster.fleet.token(&[])).well();
    await_ledger_backup(&cluster.fleet.path("home"), 2);
    let now = buckets.join("bucket/fleet/cluster");
    let then = cluster.fleet.path("then");
    copy_tree(&now, &then);

    std::fs::rename(buckets.join("attic/second"), buckets.join("bucket/second")).unwrap();
    std::fs::remove_dir_all(buckets.join("attic")).unwrap();
    add("second", "bucket", &["--adopt"]);
    cluster.fleet.enroll("e", &cluster.fleet.token(&[])).well();
    await_ledger_backup(&cluster.fleet.path("home"), 3);
    let named = lose_all(&mut cluster);
    std::fs::rename(&now, cluster.fleet.path("later")).unwrap();
    std::fs::rename(then, now).unwrap();
    assert_eq!(rebuild(&cluster, &named, &[]).well()["clients"], 3);
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn rebuild_works_with_one_storage_moved_and_another_lost() {
    let (mut cluster, first) = cluster_with_snapshot(&["one"]);
    add_servers(&cluster);
    let named = lose_all(&mut cluster);
    // The records have the old address for both.
    cluster.fleet.relocate_storage();
    rebuild(&cluster, &named, &["--yes"]).fails(1, "retry", &["second", "--without second"]);
    rebuild(&cluster, &named, &["--yes", "--without", "third"]).fails(1, "not_found", &["third"]);
    let rebuilt = rebuild(&cluster, &named, &["--yes", "--without", "second"]).well();
    assert!(rebuilt["moved"].as_str().unwrap().ends_with("/bucket/fleet"), "{rebuilt}");
    assert_eq!((&rebuilt["clients"], &rebuilt["snapshots"]), (&json!(2), &json!(1)), "{rebuilt}");
    assert_eq!(restore(&cluster, &first, "then"), "first\n");
    back_up(&cluster, "c");
}

/// The heads of the ledger backups that the storage has now.
pub fn ledger_backups(fleet: &Fleet) -> Vec<PathBuf> {
    let directory = fleet.path("storage/objects/buckets/bucket/fleet").join(protocol::format::ledger::HEADS_PREFIX);
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Removes all ledger backups but these.
pub fn keep_ledger_backups(fleet: &Fleet, kept: &[PathBuf]) {
    let others = ledger_backups(fleet).into_iter().filter(|head| !kept.contains(head));
    for head in others {
        std::fs::remove_file(head).unwrap();
    }
}
