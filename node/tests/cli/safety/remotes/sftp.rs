//! A copy on OpenSSH's SFTP server.

use std::{fs, path::PathBuf, thread};

use testkit::sftp::SftpServer;

use super::{
    Household,
    line::{Fault, Line},
};
use crate::{
    backup::local_disk_faults::SmallDisk,
    support::{
        agent::polls,
        fleet::{Done, Node, put},
        host::reserve_port,
        trees::{Noise, files_below, restored_path},
    },
};

/// The household's account on an SFTP server.
struct Account {
    server: SftpServer,
    line: Line,
    /// Its directory has characters that sshfs and the shell would interpret.
    address: String,
}

impl Account {
    fn of(household: &Household) -> Self {
        let fleet = &household.fleet;
        let server = SftpServer::start(&fleet.path("sshd"), &fleet.path("far")).unwrap();
        server.install_owner_login(&fleet.path("programs")).unwrap();
        let line = Line::to(server.address);
        let address = format!("sftp://root@{}/-my backups,ro $x", line.address);
        Self { server, line, address }
    }

    /// Adds the copy `box` as a script does.
    fn add_to(&self, household: &Household) {
        self.server.authorize(&hint(&household.add(&["--remote", &self.address]))).unwrap();
        household.add(&["--remote", &self.address, "--host-key", &self.server.fingerprint().unwrap()]).well();
        assert!(self.line.connections() < 6, "`ufw limit` refuses the sixth of {}", self.line.connections());
    }
}

fn hint(failed: &Done) -> String {
    failed.json()["hint"].as_str().unwrap_or_else(|| panic!("{failed:?}")).to_owned()
}

/// The configuration of the copy's storage.
pub(super) fn config(household: &Household) -> PathBuf {
    let port = household.listed()["url"].as_str().unwrap().split([':', '/']).nth(4).unwrap().to_owned();
    household.fleet.path(&format!("home/copy-{port}.toml"))
}

#[test]
#[ignore = "needs root, FUSE, sshd and sshfs"]
pub fn copy_is_added_by_its_advice_and_survives_a_cut_and_a_new_host_key() {
    let household = Household::new();
    let fleet = &household.fleet;
    let Account { server, line, address } = Account::of(&household);
    household.back_up(Noise { mebibytes: 1, seed: 1 });

    let closed = format!("sftp://root@127.0.0.1:{}/backups", reserve_port());
    household.add(&["--remote", &closed]).fails(1, "retry", &["Connection refused", "Nothing was changed"]);
    assert!(!fleet.path("home/remotes").exists());
    let fingerprint = server.fingerprint().unwrap();
    household.add(&["--remote", &address]).fails(1, "denied", &[&format!("--host-key {fingerprint}")]);
    household.add(&["--remote", &address, "--host-key", "SHA256:other"]).fails(1, "denied", &["names another"]);
    let refused = household.add(&["--remote", &address, "--host-key", &fingerprint]);
    refused.fails(1, "denied", &["does not accept", "ssh-keygen -e"]);
    server.authorize(&hint(&refused)).unwrap();
    household.add(&["--remote", &format!("{address}/deeper")]).fails(1, "not_found", &["Nothing was added"]);
    assert!(household.listed().is_null() && fleet.path("far").read_dir().unwrap().count() == 0);

    household.add(&["--remote", &address]).well();
    household.assert_remote_is_current();
    let listed = household.listed();
    assert!(listed["remote"] == *address && listed["deletion"] == "immediate", "{listed}");
    assert!(listed["max_age_seconds"] == 2 * 86_400 && listed["read_every_seconds"].is_null(), "{listed}");
    household.copy(&["add", "twin", "--no-service", "--remote", &address]).fails(1, "invalid", &["in use as \"box\""]);

    household.back_up(Noise { mebibytes: 3, seed: 2 });
    line.fail_after(Fault::Cut, 1 << 20);
    household.update();
    assert!(line.has_failed());

    server.replace_host_key().unwrap();
    household.back_up(Noise { mebibytes: 1, seed: 3 });
    household.copy(&["run", "box"]).fails(1, "denied", &["host key", "has changed", "--adopt"]);
    let adopt = ["add", "box", "--remote", &address, "--adopt"];
    let fingerprint = server.fingerprint().unwrap();
    household.copy(&adopt).fails(1, "denied", &[&fingerprint]);
    household.copy(&[&adopt[..], &["--host-key", &fingerprint]].concat()).well();
    household.assert_remote_is_current();
    assert_eq!(household.listed()["url"], listed["url"]);

    // The same directory by its absolute path, as most programs write it.
    household.assert_restores(&format!("sftp://root@{}{}/-my backups,ro $x", line.address, fleet.file("far")));
    household.restore(&format!("{address}2")).fails(1, "not_found", &["there is no directory"]);

    fleet.client("a", &["snapshot", "create", &fleet.file("home/remotes")]).well();
    fleet.client("a", &["restore", "latest", &fleet.file("logins")]).well();
    let backed_up = files_below(&restored_path(&fleet.path("home/remotes"), &fleet.path("logins")));
    let has = |name: &str| backed_up.iter().any(|file| file.ends_with(name));
    assert!(has("ssh_key.pub") && !has("ssh_key"), "{backed_up:?}");

    household.copy(&["remove", "box", "--yes"]).well();
    assert!(files_below(&fleet.path("home/remotes")).is_empty() && !household.has_mount());
}

#[test]
#[ignore = "needs root, FUSE, sshd and sshfs"]
fn full_remote_keeps_its_snapshots_and_stops_no_backup() {
    let household = Household::new();
    let _disk = SmallDisk::mount(household.fleet.path("far"), "64m");
    let account = Account::of(&household);
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    account.add_to(&household);
    household.resize_remote("4m");

    household.back_up(Noise { mebibytes: 5, seed: 2 });
    let full = household.copy(&["run", "box"]);
    assert!(full.code == 1 && full.stdout.contains("box is full"), "{full:?}");
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    household.assert_remote_is_current();

    household.resize_remote("64m");
    household.back_up(Noise { mebibytes: 1, seed: 3 });
    household.update();
}

#[test]
#[ignore = "needs root, FUSE, sshd and sshfs"]
fn slow_node_mounts_by_itself_and_serves_a_promoted_remote() {
    let household = Household::new();
    let fleet = &household.fleet;
    let account = Account::of(&household);
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    account.add_to(&household);

    let copy =
        files_below(&fleet.path("far"))[0].ancestors().find(|it| it.ends_with("nuthatch-copy")).unwrap().to_owned();
    fs::rename(&copy, fleet.path("lost")).unwrap();
    household.copy(&["run", "box"]).fails(1, "not_found", &["no longer holds", "--adopt"]);
    fs::rename(fleet.path("lost"), &copy).unwrap();

    let is_pack = |file: &PathBuf| file.to_str().unwrap().contains("/pack/");
    for pack in files_below(&fleet.path("far")).into_iter().filter(is_pack) {
        fs::remove_file(pack).unwrap();
    }
    let mut node = Node::start(&config(&household), &["serving "]);
    household.update();
    household.copy(&["free", "box", "--yes"]).well();

    household.copy(&["promote", "box", "--yes"]).well();
    household.back_up(Noise { mebibytes: 1, seed: 2 });
    household.assert_remote_is_current();
    node.kill();
    assert!(polls().any(|()| !household.has_mount()), "the mount outlives its node");
}

/// AppArmor forbids `fusermount3` to mount in `/run`, where the services have their mounts.
#[test]
#[ignore = "needs root, FUSE, sshd and sshfs"]
fn slow_mount_in_run_is_made_elsewhere_and_leaves_nothing_there() {
    let household = Household::new();
    let account = Account::of(&household);
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    account.add_to(&household);
    let mounts = tempfile::tempdir_in("/run").unwrap().keep();
    let config = config(&household);
    let text = fs::read_to_string(&config).unwrap();
    put(&config, &text.replace(&household.fleet.file("home/mounts"), mounts.to_str().unwrap()));

    let mut node = Node::start(&config, &["serving "]);
    let point = mounts.read_dir().unwrap().next().unwrap().unwrap();
    assert!(!PathBuf::from(format!("/media/.nuthatch-{}", point.file_name().display())).exists());
    household.back_up(Noise { mebibytes: 1, seed: 2 });
    household.update();
    node.kill();
    assert!(polls().any(|()| fs::remove_dir(&mounts).is_ok()), "the mount outlives its node");
}

#[test]
#[ignore = "needs root, FUSE, sshd and sshfs"]
fn slow_hung_remote_fails_its_round_and_stops_no_backup() {
    let household = Household::new();
    let account = Account::of(&household);
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    account.add_to(&household);
    household.copy(&["set", "box", "--max-age", "1s"]).well();
    household.back_up(Noise { mebibytes: 3, seed: 2 });

    account.line.fail_after(Fault::Stall, 1 << 20);
    thread::scope(|scope| {
        let round = scope.spawn(|| household.copy(&["run", "box"]));
        assert!(polls().any(|()| account.line.has_failed()));
        put(&household.fleet.path("source/meanwhile"), "backed up while the remote hangs");
        household.fleet.back_up("a").well();
        round.join().unwrap().fails(1, "retry", &["cannot reach"]);
    });
    assert!(household.listed()["late"] == true && !household.has_mount());
    let status = household.fleet.operator(&["status"]).stdout;
    assert!(status.contains("copy_late") && !status.contains("Plug"), "{status}");

    account.line.repair();
    household.update();
}
