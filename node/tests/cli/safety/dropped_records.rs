//! Prunes drop the records of snapshots that were purged long ago, and clients notice nothing.
//!
//! libfaketime moves the clocks of all processes. `NUTHATCH_TEST_OLD_CLIENT` names the program of an earlier release.

use std::{
    ffi::OsString,
    fs,
    path::Path,
    process::{Command, Stdio},
};

use crate::{
    backup::deduplication::number,
    support::{
        fleet::{Done, FAKETIME, Fleet, Node, nuthatch, put, run},
        host::split_line,
        trees::{assert_same_content, copy_tree, put_noise, restored_path},
    },
};

/// The backups that are purged. The first is never dropped, and neither are the neighbours of the kept ones.
const PURGED: usize = 8;
const BUCKET: &str = "--bucket bucket --prefix fleet --access-key-file access --secret-key-file secret";

/// The program of a node or a command: an earlier release, or with `None` the one under test.
type Program = Option<OsString>;

/// A cluster with one client, whose commands run in the fleet's directory.
struct Site {
    fleet: Fleet,
    client: Program,
    /// The days by which all clocks are ahead.
    days: u32,
    purged: Vec<String>,
    /// The snapshots that must restore, oldest first. Each has a copy of its files in the directory of that name.
    kept: Vec<String>,
}

fn old_program() -> Program {
    Some(std::env::var_os("NUTHATCH_TEST_OLD_CLIENT").expect("NUTHATCH_TEST_OLD_CLIENT is set"))
}

#[test]
#[ignore = "takes minutes"]
fn a_client_backs_up_and_restores_across_a_drop() {
    let mut site = Site::with_purged_snapshots(None);
    assert_eq!(site.admin("storage prune --now").well()["records_dropped"], 0, "the records are not due yet");
    site.pass_month();
    site.drop_records_and_restore();
}

#[test]
#[ignore = "takes minutes, and needs an earlier release"]
fn an_old_client_backs_up_and_restores_across_a_drop() {
    let mut site = Site::with_purged_snapshots(old_program());
    site.pass_month();
    site.drop_records_and_restore();
}

#[test]
#[ignore = "takes minutes"]
fn a_newer_disk_that_is_added_after_a_drop_keeps_its_backup_until_that_is_given_up() {
    let mut site = Site::with_purged_snapshots(None);
    let shared = site.fleet.path("source/shared");
    put_noise(&shared, "only in a purged snapshot and in the newer one", 500_000);
    site.back_up();
    site.fleet.storage.kill();
    copy_tree(&site.fleet.path("storage"), &site.fleet.path("older"));
    site.restart_storage();

    site.back_up();
    let newer = site.kept.pop().unwrap();
    fs::create_dir(site.fleet.path("usb")).unwrap();
    let usb = site.fleet.file("usb");
    let add = format!("storage copy add usb --dir {usb} --any-dir --no-service --address 127.0.0.1 --port 0");
    site.admin(&add).well();
    site.rebuild_from("older");

    fs::remove_file(shared).unwrap();
    for _ in 0..PURGED {
        site.back_up();
    }
    site.purged.extend(site.kept.drain(..site.kept.len() - 1));
    site.admin(&format!("snapshot forget --client a {} --now --yes", site.purged[PURGED..].join(" "))).well();
    site.admin("storage prune --now --max-unused 0").well();
    site.pass_month();
    assert_ne!(site.admin("storage prune --now").well()["records_dropped"], 0);

    let notes = site.admin(&add).well()["notes"].to_string();
    assert!(notes.contains("1 backup that the cluster does not list") && notes.contains(&newer[..8]), "{notes}");
    site.admin("storage prune --now").fails(1, "invalid", &["1 commit", "--ignore-unknown"]);
    site.admin("storage copy run usb --prune");
    let restore = format!("restore {newer} target --json --kit-file kit --from-storage {usb}");
    run(site.command(&None).env("HOME", "/nowhere").args(split_line(&restore))).well();
    let restored = restored_path(&site.fleet.path("source"), &site.fleet.path("target"));
    assert_same_content(&site.fleet.path(&newer), &restored);

    site.admin("storage prune --now --ignore-unknown").well();
    site.admin("storage prune --now").well();
}

impl Site {
    /// Makes a history in which all snapshots but the newest are purged.
    fn with_purged_snapshots(client: Program) -> Self {
        let mut fleet = Fleet::waiting();
        fleet.orchestrator.kill();
        fs::remove_dir_all(fleet.path("orchestrator")).unwrap();
        let mut site = Self { fleet, client, days: 0, purged: Vec::new(), kept: Vec::new() };
        site.start_orchestrator();
        let [address, code] = [0, 1].map(|line| &site.fleet.orchestrator.said[line]);
        site.admin(&format!("cluster init --name test --orchestrator a={address}#{code} --passphrase-file passphrase"))
            .well();
        site.admin(&format!("storage add main --endpoint {} {BUCKET}", site.fleet.storage.said[0])).well();
        site.admin("domain create laptops --storage main").well();
        let token = site.admin("token create --domain laptops").well();
        put(&site.fleet.path("token"), token["token"].as_str().unwrap());
        site.client("enroll --name a --token-file token").well();
        let kit = site.client("key export").well();
        let words: Vec<&str> = kit["words"].as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect();
        put(&site.fleet.path("kit"), &words.join(" "));

        for _ in 0..=PURGED {
            site.back_up();
        }
        site.purged = site.kept.drain(..PURGED).collect();
        site.admin(&format!("snapshot forget --client a {} --now --yes", site.purged.join(" "))).well();
        assert_eq!(site.admin("storage prune --now --max-unused 0").well()["snapshots_purged"], PURGED);
        site
    }

    fn command(&self, program: &Program) -> Command {
        let library = FAKETIME.iter().find(|path| Path::new(path).exists()).expect("libfaketime is installed");
        let mut command = program.as_ref().map_or_else(nuthatch, Command::new);
        command.env("LD_PRELOAD", library).env("FAKETIME", format!("+{}d", self.days));
        command.envs(["NO_FAKE_STAT", "FAKETIME_DONT_FAKE_MONOTONIC"].map(|name| (name, "1")));
        command.current_dir(self.fleet.dir.path()).stdin(Stdio::null());
        command
    }

    fn admin(&self, line: &str) -> Done {
        run(self.command(&None).args(split_line(line)).args(["--json", "--home", "home"]))
    }

    fn client(&self, line: &str) -> Done {
        run(self.command(&self.client).args(split_line(line)).args(["--json", "--data-dir", "a"]))
    }

    /// A command of the client's program that has only the kit and the storage's credential.
    fn by_kit(&self, line: &str) -> Done {
        let line = format!("{line} --json --kit-file kit --from-storage {} {BUCKET}", self.fleet.storage.said[0]);
        run(self.command(&self.client).env("HOME", "/nowhere").args(split_line(&line)))
    }

    fn start_orchestrator(&mut self) {
        let config = self.fleet.path("orchestrator.toml");
        self.fleet.orchestrator = Node::start_as(self.command(&None), &config, &["listening on ", "code "]);
    }

    /// Restarts the nodes at a time when the records of the purged snapshots are due.
    fn pass_month(&mut self) {
        self.fleet.orchestrator.kill();
        self.fleet.storage.kill();
        self.days += 31;
        self.restart_storage();
        self.start_orchestrator();
    }

    fn restart_storage(&mut self) {
        self.fleet.storage = Node::start_as(self.command(&None), &self.fleet.path("storage.toml"), &["serving "]);
    }

    /// Loses the orchestrator and the storage, and rebuilds the cluster from this copy of the storage's directory.
    fn rebuild_from(&mut self, directory: &str) {
        self.fleet.orchestrator.kill();
        self.fleet.storage.kill();
        for lost in ["orchestrator", "storage"] {
            fs::remove_dir_all(self.fleet.path(lost)).unwrap();
        }
        fs::rename(self.fleet.path(directory), self.fleet.path("storage")).unwrap();
        self.restart_storage();
        self.start_orchestrator();

        let [address, code] = [0, 1].map(|line| &self.fleet.orchestrator.said[line]);
        let endpoint = &self.fleet.storage.said[0];
        let options = format!("--orchestrator a={address}#{code} --endpoint {endpoint} {BUCKET}");
        self.admin(&format!("cluster rebuild {options} --passphrase-file passphrase --yes")).well();
    }

    fn back_up(&mut self) {
        let source = self.fleet.path("source");
        let seed = format!("backup {}", self.purged.len() + self.kept.len());
        put(&source.join("lasting"), &"the same in every backup\n".repeat(1000));
        // The lengths differ, so that no backup depends on the resolution of modification times.
        put_noise(&source.join("changing"), seed, 50_000 + self.purged.len() + self.kept.len());
        let made = self.client(&format!("snapshot create {}", self.fleet.file("source"))).well();
        let id = made["snapshot"].as_str().unwrap().to_owned();
        copy_tree(&source, &self.fleet.path(&id));
        self.kept.push(id);
    }

    /// The number of purged snapshots that the cluster no longer knows.
    fn count_dropped(&self) -> usize {
        let is_dropped = |id: &&String| {
            let refusal = self.admin(&format!("snapshot undelete --client a {id}"));
            let is_unknown = refusal.json()["code"] == "not_found";
            if !is_unknown {
                refusal.fails(1, "invalid", &["purged"]);
            }
            is_unknown
        };
        self.purged.iter().filter(is_dropped).count()
    }

    /// Prunes and backs up again. The kept snapshots must then be intact, through the cluster and with the kit alone.
    fn drop_records_and_restore(&mut self) {
        let pruned = self.admin("storage prune --now").well();
        let dropped = number(&pruned, "records_dropped") as usize;
        assert!(dropped >= PURGED / 2, "{pruned}");
        assert_eq!(number(&pruned, "records") as usize, PURGED + self.kept.len() - dropped, "{pruned}");
        assert_eq!(self.count_dropped(), dropped);

        self.back_up();
        // The commits of the dropped records are still in the storage, and must not stop a prune as unknown.
        self.admin("storage prune --now").well();
        self.assert_intact(Self::client, &[]);
        self.fleet.orchestrator.kill();
        fs::remove_dir_all(self.fleet.path("a")).unwrap();
        self.assert_intact(Self::by_kit, &[]);
    }

    /// Fails unless exactly these purged snapshots and the kept ones are listed, and each kept one restores and verifies.
    fn assert_intact(&self, read: fn(&Self, &str) -> Done, purged: &[String]) {
        let list = read(self, "snapshot list").well();
        let listed: Vec<&str> =
            list["snapshots"].as_array().unwrap().iter().filter_map(|it| it["id"].as_str()).collect();
        assert_eq!(listed, [purged, &self.kept].concat(), "{list}");
        let target = self.fleet.path("target");
        for id in &self.kept {
            read(self, &format!("restore {id} target")).well();
            assert_same_content(&self.fleet.path(id), &restored_path(&self.fleet.path("source"), &target));
            fs::remove_dir_all(&target).unwrap();
            assert_eq!(number(&read(self, &format!("verify --read-data {id}")).well(), "damages"), 0);
        }
        if purged.is_empty() {
            let verified = read(self, "verify --read-data").well();
            assert_eq!([number(&verified, "snapshots"), number(&verified, "damages")], [self.kept.len() as u64, 0]);
        }
    }
}
