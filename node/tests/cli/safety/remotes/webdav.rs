//! A copy on a WebDAV server through rclone, and a user's own mount of it.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    process::{Command, Stdio},
    time::Instant,
};

use testkit::Process;

use super::{
    Household,
    line::{Fault, Line},
    sftp::config,
};
use crate::{
    backup::local_disk_faults::SmallDisk,
    support::{
        agent::polls,
        fleet::{Done, Node, nuthatch, put, run},
        host::{isolated, reserve_port, setup_ports},
        trees::{Noise, files_below},
    },
};

const ADDRESS: &str = "rclone:dav:backups";

/// `rclone serve webdav` on the directory `far`. The file `rclone.conf` defines it as `dav`.
struct Server {
    line: Line,
    _process: Process,
}

impl Server {
    fn of(household: &Household) -> Self {
        let fleet = &household.fleet;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, reserve_port()));
        let mut serve = isolated("rclone");
        serve.args(["serve", "webdav", "--config=", "--user=ada", "--pass=secret", &format!("--addr={address}")]);
        let process = Process(serve.arg(fleet.path("far")).stderr(Stdio::null()).spawn().unwrap());
        assert!(polls().any(|()| TcpStream::connect(address).is_ok()));

        let line = Line::to(address);
        let password = run(isolated("rclone").args(["obscure", "secret"])).stdout;
        for (file, user) in [("rclone.conf", "ada"), ("wrong.conf", "bob")] {
            let text = format!("[dav]\ntype = webdav\nurl = http://{}\nuser = {user}\npass = {password}", line.address);
            put(&fleet.path(file), &text);
        }
        Self { line, _process: process }
    }
}

/// A user's own `rclone mount` at the directory `mounted`.
struct OwnMount<'a> {
    household: &'a Household,
    _process: Process,
}

impl<'a> OwnMount<'a> {
    fn start(household: &'a Household, cache_mode: &str) -> Self {
        let fleet = &household.fleet;
        fs::create_dir_all(fleet.path("mounted")).unwrap();
        let mut mount = isolated("rclone");
        mount.args(["mount", "dav:", &fleet.file("mounted"), "--config", &fleet.file("rclone.conf")]);
        mount.args(["--cache-dir", &fleet.file("cache"), "--vfs-cache-mode", cache_mode, "--vfs-write-back=1h"]);
        let process = Process(mount.stderr(Stdio::null()).spawn().unwrap());
        assert!(polls().any(|()| household.has_mount()));
        Self { household, _process: process }
    }
}

impl Drop for OwnMount<'_> {
    fn drop(&mut self) {
        let _ = Command::new("fusermount3").arg("-uz").arg(self.household.fleet.path("mounted")).status();
    }
}

fn add(household: &Household, address: &str, config: &str) -> Done {
    household.add(&["--remote", address, "--rclone-config", &household.fleet.file(config)])
}

#[test]
#[ignore = "needs root, FUSE and rclone"]
fn copy_survives_a_cut_and_restores_through_rclone() {
    let household = Household::new();
    let server = Server::of(&household);
    household.back_up(Noise { mebibytes: 1, seed: 1 });

    add(&household, ADDRESS, "wrong.conf").fails(1, "retry", &["401", "Nothing was changed"]);
    add(&household, "rclone:other:backups", "rclone.conf").fails(1, "retry", &["Nothing was changed"]);
    put(&household.fleet.path("locked.conf"), "# Encrypted rclone configuration File\n\nRCLONE_ENCRYPT_V0:\nAAAA");
    add(&household, ADDRESS, "locked.conf").fails(1, "invalid", &["is encrypted", "rclone config show"]);
    assert!(household.listed().is_null() && !household.fleet.path("home/remotes").exists());
    let added = add(&household, ADDRESS, "rclone.conf").well();
    assert!(added["remote"] == ADDRESS && added["write_cache"] == false, "{added}");
    household.assert_remote_is_current();

    let fleet = &household.fleet;
    let mistyped = ["--adopt", "--remote", "rclone:dav:bakups", "--rclone-config", &fleet.file("rclone.conf")];
    household.add(&mistyped).fails(1, "not_found", &["no copy to adopt", ADDRESS]);

    // This login works, but the copy cannot move there. The rounds below need the earlier login.
    put(&fleet.path("other/backups/nuthatch-copy"), "not a directory");
    put(&fleet.path("other.conf"), &format!("[dav]\ntype = alias\nremote = {}", fleet.file("other")));
    let adopted = household.add(&["--adopt", "--remote", ADDRESS, "--rclone-config", &fleet.file("other.conf")]);
    assert!(adopted.stdout.contains("nuthatch-copy"), "{}", adopted.stdout);

    household.back_up(Noise { mebibytes: 3, seed: 2 });
    server.line.fail_after(Fault::Cut, 1 << 20);
    household.update();
    assert!(server.line.has_failed());
    household.assert_restores(ADDRESS);
    assert!(!household.has_mount());

    // The mount of a running storage outlives its remote.
    let _node = Node::start(&config(&household), &["serving "]);
    drop(server);
    let began = Instant::now();
    household.copy(&["run", "box"]).fails(1, "retry", &["cannot reach"]);
    assert!(began.elapsed().as_secs() < 100, "only the watch during a round, after two minutes, has found the outage");
}

/// The encryption turns a flipped bit into a read error, which counts as damage only after two minutes.
#[test]
#[ignore = "needs root, FUSE and rclone"]
fn slow_read_repairs_a_pack_that_an_encrypted_remote_cannot_decrypt() {
    let household = Household::new();
    let fleet = &household.fleet;
    let password = run(isolated("rclone").args(["obscure", "secret"])).stdout;
    let text = format!("[dav]\ntype = crypt\nremote = {}\npassword = {password}", fleet.file("far"));
    put(&fleet.path("rclone.conf"), &text);
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    add(&household, ADDRESS, "rclone.conf").well();

    let pack = files_below(&fleet.path("far")).into_iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[5000] ^= 1;
    fs::write(&pack, bytes).unwrap();
    household.copy(&["run", "box", "--read"]).well();
    household.assert_restores(ADDRESS);

    // With another password, the remote looks empty.
    let password = run(isolated("rclone").args(["obscure", "mistyped"])).stdout;
    let text = format!("[dav]\ntype = crypt\nremote = {}\npassword = {password}", fleet.file("far"));
    put(&fleet.path("mistyped.conf"), &text);
    let adopted = household.add(&["--adopt", "--remote", ADDRESS, "--rclone-config", &fleet.file("mistyped.conf")]);
    assert!(adopted.stdout.contains("The remote shows no copy"), "{adopted:?}");
}

/// rclone reports the failure only when the file is closed, and goes on showing the file with its full length.
#[test]
#[ignore = "needs root, FUSE and rclone"]
fn slow_full_remote_is_never_called_up_to_date() {
    let household = Household::new();
    let _disk = SmallDisk::mount(household.fleet.path("far"), "4m");
    let _server = Server::of(&household);
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    add(&household, ADDRESS, "rclone.conf").fails(1, "invalid", &["cannot store a pack", "Nothing was added"]);
    household.resize_remote("64m");
    add(&household, ADDRESS, "rclone.conf").well();
    household.resize_remote("4m");

    household.back_up(Noise { mebibytes: 5, seed: 2 });
    household.copy(&["run", "box"]).fails(1, "retry", &["is not full", "Its last error was"]);
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    household.assert_remote_is_current();

    household.resize_remote("64m");
    household.back_up(Noise { mebibytes: 1, seed: 3 });
    household.update();
}

#[test]
#[ignore = "needs root, FUSE and rclone"]
fn write_cache_of_an_own_mount_is_a_warning_for_as_long_as_it_exists() {
    let household = Household::new();
    let fleet = &household.fleet;
    let _server = Server::of(&household);
    let warns = |done: Done| done.stdout.contains("with a write cache");
    household.back_up(Noise { mebibytes: 1, seed: 1 });
    let mount = OwnMount::start(&household, "off");
    assert!(!warns(household.add(&["--dir", &fleet.file("mounted")])));
    household.assert_remote_is_current();
    drop(mount);

    let mount = OwnMount::start(&household, "writes");
    household.back_up(Noise { mebibytes: 1, seed: 2 });
    assert!(warns(household.copy(&["run", "box"])));
    assert!(household.listed()["write_cache"] == true && warns(fleet.operator(&["status"])));
    assert!(warns(household.copy(&["add", "box", "--dir", &fleet.file("mounted"), "--adopt"])));
    let mut setup = nuthatch();
    setup
        .args(["setup", "--json", "--no-service", "--no-run", "--address", "127.0.0.1"])
        .args(setup_ports().split(' '));
    setup.args(["--dir", &fleet.file("mounted/other"), "--source", &fleet.file("source")]);
    assert!(warns(run(setup.args(["--home", &fleet.file("other"), "--passphrase-file", &fleet.file("passphrase")]))));
    drop(mount);

    // The cache is lost with its uploads, so the round must send them again.
    let _mount = OwnMount::start(&household, "off");
    assert!(!household.update().to_string().contains("write cache"));
    assert!(household.listed()["write_cache"] == false && !warns(fleet.operator(&["status"])));
}
