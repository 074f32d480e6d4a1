//! Runs the page on erasing, on a home server whose copies are a disk and an SFTP server, or two disks.

use std::{fs, path::Path};

use tempfile::TempDir;
use testkit::sftp::SftpServer;

use super::{
    read, root,
    transcripts::{Step, form, steps},
};
use crate::support::{
    fleet::{Done, Node, put, run},
    host::{isolated, reserve_port},
    trees::{files_below, put_noise},
};

pub const PAGE: &str = "docs/safety/erasing.md";
/// The length of the secret. All other objects together are shorter.
const SECRET_LEN: usize = 300_000;

/// A server that `setup` has made, with the copy `usb`, and a laptop with two backups of a secret.
struct Home {
    _server: Option<Node>,
    dir: TempDir,
}

impl Home {
    fn new() -> Self {
        let mut home = Self { _server: None, dir: tempfile::tempdir().unwrap() };
        put(&home.dir.path().join("passphrase"), "correct horse battery staple\n");
        put_noise(&home.dir.path().join("ada/secret.txt"), "secret", SECRET_LEN);
        let ports = format!("--port {} --storage-port {}", reserve_port(), reserve_port());
        let setup = home.succeed(&format!(
            "mkdir main && nuthatch setup --dir main --address 127.0.0.1 --source \"$PWD/ada\" {ports} --no-service \
             --no-run --passphrase-file passphrase --json"
        ));
        put(&home.dir.path().join("token"), setup.json()["token"].as_str().unwrap());
        home._server = Some(Node::start(&home.dir.path().join("home/server.toml"), &["serving "]));
        home.succeed("nuthatch enroll --token-file token --name laptop --no-start");
        for day in ["one", "two"] {
            home.succeed(&format!("echo {day} > ada/diary && nuthatch backup"));
        }
        home.add_disk("usb");
        home
    }

    fn type_in(&self, line: &str) -> Done {
        let program = Path::new(env!("CARGO_BIN_EXE_nuthatch")).parent().unwrap();
        let mut shell = isolated("sh");
        shell.args(["-c", line]).current_dir(self.dir.path());
        shell.env("PATH", format!("{}:{}", program.display(), std::env::var("PATH").unwrap()));
        shell
            .env("NUTHATCH_HOME", self.dir.path().join("home"))
            .env("NUTHATCH_DATA_DIR", self.dir.path().join("laptop"));
        run(shell.env("NUTHATCH_TEST_WEAK_KDF", "1"))
    }

    #[track_caller]
    fn succeed(&self, line: &str) -> Done {
        let done = self.type_in(line);
        assert_eq!(done.code, 0, "{line}\n{done:?}");
        done
    }

    fn add_disk(&self, name: &str) {
        let port = reserve_port();
        self.succeed(&format!(
            "mkdir {name} && nuthatch storage copy add {name} --dir {name} --any-dir --no-service --port {port}"
        ));
    }

    /// Whether a file in this directory is long enough to be a pack with the secret. Reserved space is all zeros.
    fn has_secret(&self, location: &str) -> bool {
        let is_pack = |path: &Path| {
            let len = path.metadata().unwrap().len() as usize;
            (SECRET_LEN..2 * SECRET_LEN).contains(&len) && fs::read(path).unwrap() != vec![0; len]
        };
        files_below(&self.dir.path().join(location)).iter().any(|path| is_pack(path))
    }

    fn assert_restores(&self, location: &str) {
        let restore = format!("nuthatch restore \"latest:$PWD/ada\" from-{location} --from-storage {location}");
        assert_eq!(self.succeed(&format!("{restore} > /dev/null && cat from-{location}/*")).stdout, "two\n");
    }
}

#[test]
#[ignore = "needs root, FUSE, sshd and sshfs"]
fn four_commands_erase_a_secret_from_a_disk_and_an_sftp_copy() {
    let home = Home::new();
    let far = home.dir.path().join("box");
    fs::create_dir(&far).unwrap();
    let server = SftpServer::start(&home.dir.path().join("sshd"), &far).unwrap();
    let add = format!(
        "nuthatch storage copy add box --remote sftp://root@{}/backups --no-service --port {} --host-key {} --json",
        server.address,
        reserve_port(),
        server.fingerprint().unwrap()
    );
    server.authorize(home.type_in(&add).json()["hint"].as_str().unwrap()).unwrap();
    home.succeed(&add);
    let locations = ["main", "usb", "box"];
    assert_eq!(locations.map(|location| home.has_secret(location)), [true; 3]);

    let steps = steps(&read(&root().join(PAGE)));
    assert!((1..=4).contains(&steps.len()), "{steps:?}");
    let mut printed_erase = String::new();
    for step in steps {
        let Step::Type { command, shown, .. } = step else { panic!("{step:?}") };
        let mut line = command.replace("/home/ada", "\"$PWD\"/ada").replace("/var/lib/nuthatch", "laptop");
        if let Some(example) = command.strip_suffix(" --now --yes") {
            assert_eq!(form(example), form(&printed_erase));
            line = format!("{printed_erase} --now --yes");
        }
        let said = home.succeed(&format!("exec 2>&1; {line}")).stdout;
        let mut printed = said.lines().map(form);
        for line in shown {
            assert!(printed.any(|other| other == form(&line)), "{command}\n{line}\nis not in\n{said}");
        }
        printed_erase.extend(said.lines().find(|line| line.starts_with("  nuthatch snapshot erase")));
    }
    for location in locations {
        assert!(!home.has_secret(location), "{location}");
        home.assert_restores(location);
    }
}

#[test]
#[ignore = "variation"]
pub fn two_disks_that_are_never_plugged_in_together_are_erased_in_turn() {
    let home = Home::new();
    home.add_disk("drawer");
    let rewritten = home.succeed("rm ada/secret.txt && nuthatch snapshot rewrite --remove ada/secret.txt --yes --json");
    let erase = format!("{} --now --yes --json", rewritten.json()["erase_command"].as_str().unwrap());
    let remains = |options: &str| -> Vec<String> {
        let done = home.type_in(&format!("{erase} {options}"));
        assert_eq!(done.code, 3, "{done:?}");
        done.json()["remains"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["location"].as_str().unwrap().to_owned())
            .collect()
    };

    home.succeed("mv drawer away && mkdir drawer");
    assert_eq!(remains(""), ["main", "usb", "drawer"]);
    assert!(home.has_secret("main"), "the originals wait for the disk");
    let status = || home.type_in("nuthatch status").stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(status().contains("are not erased yet"), "{}", status());
    assert_eq!(remains("--without-copy drawer"), ["drawer"]);
    assert_eq!(["main", "usb", "away"].map(|location| home.has_secret(location)), [false, false, true]);
    let said = status();
    assert!(
        said.contains("The copy usb has all backups") && said.contains("The copy drawer is not complete"),
        "{said}"
    );
    assert!(said.contains("Plug its disk in, and run `nuthatch storage copy run drawer"), "{said}");
    let (_, advice) = said.split_once("The copy drawer may still have").expect(&said);
    let advised = advice.split('`').nth(1).expect(advice);

    home.succeed("rmdir drawer && mv away drawer && mv usb away && mkdir usb");
    home.succeed(&format!("{advised} --yes"));
    assert!(!status().contains("erased"), "{}", status());
    assert!(!home.has_secret("drawer"));
    home.assert_restores("drawer");
}

#[test]
#[ignore = "variation"]
fn an_erase_command_that_has_lost_its_last_pair_does_not_succeed() {
    let home = Home::new();
    let rewritten = home.succeed("rm ada/secret.txt && nuthatch snapshot rewrite --remove ada/secret.txt --yes --json");
    let erase = rewritten.json()["erase_command"].as_str().unwrap().to_owned();
    let last_pair = erase.split(' ').rfind(|word| word.contains('=')).unwrap();
    let cut = home.type_in(&format!("{} --now --yes", erase.replace(last_pair, "")));
    assert!(cut.code == 3 && cut.stdout.contains(&last_pair[..8]) && !cut.stdout.contains("is erased"), "{cut:?}");

    home.succeed(&format!("{erase} --now --yes"));
    assert!(!home.has_secret("main") && !home.has_secret("usb"));
}
