//! Tests of storages that are temporarily empty or rolled back. The effects last only as long as the outage.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use super::let_files_age;
use crate::{
    backup::deduplication::{objects, published, until},
    support::{
        agent::polls,
        fleet::{Done, Fleet, Node, nuthatch, put, run},
        trees::{assert_same_content, copy_tree},
    },
};

/// Two clients of one domain, which have files in common and files of their own. The second
/// stores nothing of what the first has stored.
struct Outage {
    fleet: Fleet,
}

const CLIENTS: [&str; 2] = ["a", "b"];

impl Outage {
    fn new() -> Self {
        Self::with(&CLIENTS)
    }

    fn with(clients: &[&str]) -> Self {
        Self::enrolled(clients).backed_up(clients)
    }

    /// The same with first backups whose files the next ones reuse without reading.
    fn with_old_files(clients: &[&str]) -> Self {
        let this = Self::enrolled(clients);
        let_files_age();
        this.backed_up(clients)
    }

    fn enrolled(clients: &[&str]) -> Self {
        let this = Self { fleet: Fleet::ready() };
        let token = this.fleet.token(&["--uses", "2"]);
        for name in clients {
            this.fleet.enroll(name, &token).well();
        }
        for name in clients {
            for number in 0..40 {
                this.write(name, &format!("common/{number}"), &format!("common to all, {number}"));
                this.write(name, &format!("own/{number}"), &format!("only {name} has it, {number}"));
            }
        }
        this
    }

    fn backed_up(self, clients: &[&str]) -> Self {
        for name in clients {
            self.back_up(name);
            self.published();
        }
        self
    }

    fn source(&self, client: &str) -> PathBuf {
        self.fleet.path("machines").join(client)
    }

    /// Writes a file that is old enough for backups to reuse it without reading.
    fn write(&self, client: &str, name: &str, text: &str) {
        let path = self.source(client).join(name);
        put(&path, &text.repeat(200));
        let file = fs::File::options().append(true).open(&path).unwrap();
        file.set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
    }

    fn back_up(&self, client: &str) -> serde_json::Value {
        self.try_to_back_up(client, &[]).well()
    }

    fn try_to_back_up(&self, client: &str, more: &[&str]) -> Done {
        let source = self.source(client);
        self.fleet.client(client, &[&["snapshot", "create", source.to_str().unwrap()], more].concat())
    }

    /// Backs up until unchanged files are reused without reading. Recently written files are always read again.
    fn settled(&self, client: &str) {
        let settled = polls().any(|()| self.back_up(client)["files_unchanged"].as_u64() >= Some(80));
        assert!(settled, "unchanged files are not taken over");
        self.published();
    }

    fn published(&self) {
        // The leader publishes once a second, so earlier polls would mostly be wasted.
        std::thread::sleep(Duration::from_secs(1));
        published(&self.fleet);
    }

    fn prefix(&self) -> PathBuf {
        self.fleet.path("storage/objects/buckets/bucket/fleet")
    }

    /// Takes a disk out of the storage, while it runs.
    fn unmount(&self, disk: &str) {
        fs::rename(self.prefix(), self.fleet.path(disk)).unwrap();
        fs::create_dir(self.prefix()).unwrap();
    }

    /// Mounts the disk again, over any uploads that were in flight when it was removed.
    fn mount(&self, disk: &str) {
        let written = objects(&self.fleet, "buckets/bucket/fleet");
        assert!(written.len() <= 2, "a storage without its marker is written to: {written:?}");
        fs::rename(self.prefix(), self.fleet.path(&format!("below {disk}"))).unwrap();
        fs::rename(self.fleet.path(disk), self.prefix()).unwrap();
    }

    fn copy(&self, disk: &str) {
        copy_tree(&self.prefix(), &self.fleet.path(disk));
    }

    /// Restores a snapshot as another machine would: nothing is cached there.
    fn restore(&self, client: &str, snapshot: &str) -> (Done, PathBuf) {
        let other = self.fleet.path("other");
        let _ = fs::remove_dir_all(&other);
        fs::create_dir(&other).unwrap();
        fs::copy(self.fleet.path(client).join("client"), other.join("client")).unwrap();
        let target = tempfile::tempdir_in(self.fleet.dir.path()).unwrap().keep();
        let done = self.fleet.client("other", &["restore", snapshot, target.to_str().unwrap()]);
        (done, target.join(self.source(client).strip_prefix("/").unwrap()))
    }

    #[track_caller]
    fn restores(&self, client: &str, snapshot: &str) {
        self.restores_as(client, snapshot, &self.source(client));
    }

    /// Asserts that a snapshot restores identically to `source`.
    #[track_caller]
    fn restores_as(&self, client: &str, snapshot: &str, source: &Path) {
        let (done, target) = self.restore(client, snapshot);
        assert_eq!(done.code, 0, "{done:?}");
        assert_same_content(source, &target);
    }

    /// A copy of what a client has now.
    fn remember(&self, client: &str) -> PathBuf {
        let copy = self.fleet.path(&format!("{client} before"));
        copy_tree(&self.source(client), &copy);
        copy
    }
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn a_storage_that_is_empty_for_a_while_loses_nothing() {
    let outage = Outage::with_old_files(&CLIENTS);
    // Something waits to be published when the disk goes.
    outage.write("a", "own/new", "new");
    let before = CLIENTS.map(|name| outage.back_up(name)["snapshot"].as_str().unwrap().to_owned());

    outage.unmount("disk");
    // An emptied bucket looks the same, and waiting would let its old versions expire.
    let reasons = ["main", "contains nothing", "only for a limited time"];
    for name in CLIENTS {
        let verified = outage.fleet.client(name, &["verify"]);
        assert_eq!(verified.code, 1, "{verified:?}");
        outage.try_to_back_up(name, &["--retry-for", "1s"]).fails(1, "retry", &reasons);
    }
    let status = outage.fleet.operator(&["cluster", "status"]);
    assert!(status.stdout.contains("marker") && status.stdout.contains("storage undelete"), "{status:?}");
    outage.mount("disk");

    for (name, before) in CLIENTS.iter().zip(&before) {
        // No check or backup has run since the disk came back.
        if *name == CLIENTS[0] {
            outage.restores(name, before);
        }
        let after = outage.back_up(name);
        assert!(after["files_unchanged"].as_u64() >= Some(80), "nothing is read again for it: {after}");
        outage.restores(name, "latest");
        outage.restores(name, before);
        outage.fleet.client(name, &["verify", "--read-data"]).well();
    }
}

#[test]
#[ignore = "variation"]
fn a_storage_is_adopted_only_with_its_own_repository() {
    let mut outage = Outage::new();
    clients_follow_a_storage_to_its_new_address(&mut outage);
    outage.settled("a");
    another_clusters_repository_in_the_bucket_is_left_alone(&outage);
    outage.published();
    a_storage_that_has_lost_nothing_but_its_marker_gets_it_again(&outage);
}

fn clients_follow_a_storage_to_its_new_address(outage: &mut Outage) {
    outage.fleet.relocate_storage();
    // A copy is not to take its place.
    copy_tree(&outage.prefix(), &outage.prefix().with_file_name("copy"));
    let offsite = outage.fleet.add_storage("offsite", &["--adopt", "--prefix", "copy"]);
    offsite.fails(1, "invalid", &["main", "a copy of it"]);

    outage.fleet.add_storage("main", &[]).fails(1, "invalid", &["already", "--adopt"]);
    outage.fleet.add_storage("main", &["--adopt"]).well();
    for name in CLIENTS {
        let after = outage.back_up(name);
        assert!(after["bytes_stored"].as_u64() < Some(20_000), "{after}");
        outage.restores(name, "latest");
    }
}

fn another_clusters_repository_in_the_bucket_is_left_alone(outage: &Outage) {
    let foreign = Fleet::ready();
    let listed = foreign.operator(&["storage", "list"]).well();
    let repository = listed["storages"][0]["repository"].as_str().unwrap().to_owned();
    outage.unmount("disk");
    fs::copy(foreign.path("storage/objects/buckets/bucket/fleet/nuthatch="), outage.prefix().join("nuthatch="))
        .unwrap();

    outage.write("a", "own/new", "new");
    let said = ["main", "another repository", &repository];
    outage.try_to_back_up("a", &["--retry-for", "1s"]).fails(1, "retry", &said);
    outage.fleet.operator(&["cluster", "status"]).fails(1, "retry", &said);
    for renewal in [&["--adopt"][..], &["--start-over", "--yes"]] {
        outage.fleet.add_storage("main", renewal).fails(1, "invalid", &[&repository]);
    }
    let written = objects(&outage.fleet, "buckets/bucket/fleet");
    assert!(written.iter().all(|path| !format!("{path:?}").contains("/client/")), "{written:?}");

    fs::remove_file(outage.prefix().join("nuthatch=")).unwrap();
    outage.mount("disk");
    let status = outage.fleet.operator(&["cluster", "status"]).well();
    assert_eq!(status["orchestrators"][0]["objects_doubted"], 0, "{status}");
    outage.back_up("a");
    outage.restores("a", "latest");
}

fn a_storage_that_has_lost_nothing_but_its_marker_gets_it_again(outage: &Outage) {
    // The marker is the oldest object, so an expiry rule deletes it first.
    fs::remove_file(outage.prefix().join("nuthatch=")).unwrap();
    outage.try_to_back_up("a", &["--retry-for", "1s"]).fails(1, "retry", &["main", "marker"]);
    outage.fleet.add_storage("main", &["--adopt"]).well();
    for name in CLIENTS {
        outage.restores(name, "latest");
        outage.back_up(name);
    }
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn next_backup_repairs_a_temporary_storage_rollback() {
    let outage = Outage::with_old_files(&CLIENTS);
    outage.copy("yesterday");
    for name in CLIENTS {
        outage.write(name, "common/today", "written today by both");
        outage.write(name, "own/today", &format!("written today by {name}"));
        outage.settled(name);
    }
    let today = CLIENTS.map(|name| outage.back_up(name)["snapshot"].as_str().unwrap().to_owned());
    let then = CLIENTS.map(|name| outage.remember(name));

    outage.unmount("today");
    outage.mount("yesterday");
    for (name, today) in CLIENTS.iter().zip(&today) {
        // The snapshot is named as missing.
        let verified = outage.fleet.client(name, &["verify"]);
        assert!(verified.code == 1 && verified.stdout.contains(&today[..8]), "{verified:?}");
        outage.write(name, "own/meanwhile", &format!("{name} wrote this while another disk was mounted"));
        outage.back_up(name);
        outage.restores(name, "latest");
    }
    let meanwhile = CLIENTS.map(|name| outage.back_up(name)["snapshot"].as_str().unwrap().to_owned());

    outage.unmount("yesterday");
    outage.mount("today");
    for (((name, today), meanwhile), then) in CLIENTS.iter().zip(&today).zip(&meanwhile).zip(&then) {
        outage.restores_as(name, today, then);
        let (lost, _) = outage.restore(name, meanwhile);
        assert_eq!(lost.code, 1, "its disk is not mounted: {lost:?}");
        outage.back_up(name);
        outage.restores(name, "latest");
        outage.restores_as(name, today, then);
        // It stays named, for as long as its disk is away.
        let verified = outage.fleet.client(name, &["verify"]);
        assert!(verified.code == 1 && verified.stdout.contains(&meanwhile[..8]), "{verified:?}");
        assert!(!verified.stdout.contains(&today[..8]), "{verified:?}");
    }
}

#[test]
#[ignore = "variation"]
fn only_client_uploads_everything_again_after_the_storage_is_lost() {
    let outage = Outage::with(&CLIENTS[..1]);
    for day in 0..5 {
        outage.write("a", &format!("own/day-{day}"), &format!("day {day}"));
        outage.back_up("a");
        outage.published();
    }
    outage.unmount("lost");
    outage.fleet.add_storage("main", &["--start-over", "--yes"]).well();
    outage.back_up("a");
    outage.restores("a", "latest");
}

/// The check before each backup does not cover old objects.
#[test]
#[ignore = "variation"]
fn loss_of_a_recent_pack_also_reveals_lost_old_packs() {
    let outage = Outage::with_old_files(&CLIENTS[..1]);
    let packs = || objects(&outage.fleet, "/pack/");
    outage.write("a", "own/first", "the first day");
    let before = packs();
    outage.back_up("a");
    let mut lost: Vec<PathBuf> = packs().into_iter().filter(|pack| !before.contains(pack)).collect();
    for day in 0..5 {
        outage.write("a", &format!("own/day-{day}"), &format!("day {day}"));
        outage.settled("a");
    }
    let before = packs();
    outage.write("a", "own/last", "the last day");
    outage.back_up("a");
    outage.published();
    lost.extend(packs().into_iter().filter(|pack| !before.contains(pack)));
    let aside = |pack: &Path| outage.fleet.path("aside").join(pack.file_name().unwrap());
    fs::create_dir(outage.fleet.path("aside")).unwrap();
    for pack in lost.iter() {
        fs::rename(pack, aside(pack)).unwrap();
    }
    let after = outage.back_up("a");
    assert!(after["chunks_new"].as_u64() >= Some(2), "it is stored again: {after}");
    outage.restores("a", "latest");

    // Once the packs are back, they are no longer suspect.
    for pack in lost.iter() {
        fs::rename(aside(pack), pack).unwrap();
    }
    outage.back_up("a");
    until(&outage.fleet, "no suspect objects", |node| node["objects_doubted"] == 0);
}

#[test]
pub fn a_storage_that_is_lost_for_good_starts_over_with_all_clients() {
    let outage = Outage::new();
    let before = outage.back_up("a")["snapshot"].as_str().unwrap().to_owned();
    let alive = outage.fleet.add_storage("main", &["--start-over", "--yes"]);
    alive.fails(1, "invalid", &["main", "does not need to start over", "storage copy add"]);
    outage.unmount("lost");
    outage.try_to_back_up("a", &["--retry-for", "1s"]).fails(1, "retry", &["main", "contains nothing"]);
    let status = outage.fleet.operator(&["cluster", "status"]);
    assert!(status.stdout.contains("--start-over"), "{status:?}");

    // A disk that is not mounted must not become another repository.
    let again = |more: &[&str]| outage.fleet.add_storage("main", more);
    again(&["--adopt"]).fails(1, "invalid", &["main", "its disk is mounted", "--start-over"]);
    outage.fleet.add_storage("mian", &["--adopt"]).fails(1, "invalid", &["already uses this location", "main"]);
    let elsewhere = ["--start-over", "--yes", "--prefix", "else"];
    outage.fleet.add_storage("mian", &elsewhere).fails(1, "not_found", &["mian", "storage list"]);
    assert_eq!(again(&["--start-over"]).well()["acted"], false);
    let known = outage.fleet.operator(&["storage", "list"]).well();
    assert_eq!(again(&["--start-over", "--yes"]).well()["repository"], known["storages"][0]["repository"]);

    for name in CLIENTS {
        outage.back_up(name);
        outage.restores(name, "latest");
        outage.fleet.client(name, &["verify", "--read-data", "latest"]).well();
    }
    let (lost, _) = outage.restore("a", &before);
    assert_eq!(lost.code, 1, "{lost:?}");
}

#[test]
fn built_in_storage_does_not_start_while_its_disk_is_unmounted() {
    let mut fleet = Fleet::ready();
    let objects = fleet.path("storage/objects");
    let disk = fleet.path("disk");
    let start = |fleet: &Fleet| run(nuthatch().args(["node", "run", "--config"]).arg(fleet.path("storage.toml")));
    fleet.storage.kill();
    fs::rename(&objects, &disk).unwrap();
    for unmounted in [false, true] {
        if unmounted {
            fs::create_dir(&objects).unwrap();
        }
        let refused = start(&fleet);
        assert_eq!(refused.code, 1, "{refused:?}");
        for word in ["is its disk mounted", "storage-id"] {
            assert!(refused.stderr.contains(word), "{word:?}: {refused:?}");
        }
    }
    assert_eq!(fs::read_dir(&objects).unwrap().count(), 0, "nothing is left behind where the disk belongs");
    fs::remove_dir(&objects).unwrap();
    fs::rename(&disk, &objects).unwrap();
    fleet.storage = Node::start(&fleet.path("storage.toml"), &["serving "]);
    let token = fleet.token(&[]);
    fleet.enroll("a", &token).well();
    put(&fleet.path("source/file"), "kept\n");
    fleet.client("a", &["snapshot", "create", fleet.path("source").to_str().unwrap()]).well();
}
