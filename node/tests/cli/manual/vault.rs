//! Runs the transcript on Vault with a real one in development mode, which is sealed and stopped in between.

use std::{fs, process::Child};

use super::{
    company::{CLUSTER, console, follow},
    read, root,
    transcripts::Walk,
};
use crate::support::{
    agent::eventually,
    fleet::{Node, nuthatch, put, run},
    host::{isolated, reserve_port},
    trees::restored_path,
};

pub const PAGE: &str = "docs/start/unattended.md";
const TOKEN: &str = "the-vault-token";
const FAILURE: &str = "NUTHATCH_PASSPHRASE_COMMAND did not print a passphrase";

/// The state that the page assumes. The token has one use, so a failed enrollment must not spend it.
const MACHINE: &str = "\
you$ nuthatch policy set cluster sources=/srv/www schedule=manual verify=manual fs_snapshot=off on_battery=run
you$ mkdir /srv/www && echo hello > /srv/www/index.html
you$ nuthatch token create --output servers.token
you$ scp servers.token web:";

struct Vault {
    server: Child,
    address: String,
    unseal_key: String,
}

impl Drop for Vault {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

impl Vault {
    fn start(walk: &Walk) -> Self {
        let listen = format!("127.0.0.1:{}", reserve_port());
        // Vault also listens on the next port.
        reserve_port();
        let log = walk.home("vault").join("log");
        let mut command = isolated("vault");
        command.args(["server", "-dev", "-dev-no-store-token", "-dev-root-token-id", TOKEN]);
        command.args(["-dev-listen-address", &listen]).env("HOME", walk.home("vault"));
        command.args(["-log-level", "error"]);
        let server = command.stdout(fs::File::create(&log).unwrap()).spawn().expect("vault is installed");
        let mut vault = Self { server, address: format!("http://{listen}"), unseal_key: String::new() };

        let printed = eventually(|| read(&log), |printed| printed.contains("Root Token: "));
        vault.unseal_key = printed.lines().find_map(|line| line.strip_prefix("Unseal Key: ")).unwrap().into();
        vault.await_secrets();
        vault
    }

    fn succeeds(&self, args: &[&str]) -> bool {
        run(isolated("vault").args(args).env("VAULT_ADDR", &self.address).env("VAULT_TOKEN", TOKEN)).code == 0
    }

    fn await_secrets(&self) {
        eventually(|| self.succeeds(&["kv", "put", "secret/probe", "value=1"]), |works| *works);
    }

    fn while_sealed(&self, work: impl FnOnce()) {
        assert!(self.succeeds(&["operator", "seal"]));
        work();
        assert!(self.succeeds(&["operator", "unseal", &self.unseal_key]));
        self.await_secrets();
    }
}

/// Types a transcript. The page reads the variables once, but here each command has a shell of its own.
fn type_in(walk: &mut Walk, transcript: &str) {
    follow(walk, transcript, |command| {
        let command = command.replace("/srv/www", "${HOME%/*}/www").replace("/etc/nuthatch/", "./");
        let is_local = command.starts_with("nuthatch node run") || command.starts_with("scp ");
        if is_local { command } else { format!("if [ -f vault.env ]; then set -a; . ./vault.env; fi; {command}") }
    });
}

/// Requires that a command on the machine exits with 1, and prints the cause and what has failed.
fn fails(walk: &mut Walk, command: &str, cause: &str) {
    let check = format!("{command} >said 2>&1; [ $? = 1 ] && grep '{cause}' said && grep '{FAILURE}' said");
    type_in(walk, &console(&format!("web$ : && {check}")));
}

#[test]
#[ignore = "needs vault"]
fn machine_enrolls_and_recovers_with_its_secrets_in_vault() {
    let page = read(&root().join(PAGE));
    let mut walk = Walk::new();
    let vault = Vault::start(&walk);
    let variables = page.split_once("```ini\n").unwrap().1.split_once("```").unwrap().0;
    let variables = variables.replace("https://vault.example.org:8200", &vault.address).replace("hvs.EXAMPLE", TOKEN);
    put(&walk.home("web").join("vault.env"), &variables);
    type_in(&mut walk, &[CLUSTER, MACHINE].map(console).concat());

    let enroll = "nuthatch enroll --token-file servers.token --name web --owner company --json";
    vault.while_sealed(|| fails(&mut walk, enroll, "Vault is sealed"));
    let (enrolling, recovering) = page.split_once("<!-- web is lost -->").unwrap();
    type_in(&mut walk, enrolling);
    let secret_on_disk = "grep -rF \"$(vault kv get -field=value secret/nuthatch/web/passphrase)\" .";
    type_in(&mut walk, &console(&format!("web$ ! {secret_on_disk} && ! nuthatch key export")));
    assert!(fs::read(walk.home("web").join("data/client")).unwrap().starts_with(b"nuthseal"));

    // The agent exits with 1 while it cannot get the passphrase, and its unit then starts it again.
    let unit = read(&root().join("deploy/systemd/nuthatch-client.service"));
    assert!(unit.contains("\nRestart=on-failure\nRestartSec=10s\n") && !unit.contains("RestartPreventExitStatus"));
    vault.while_sealed(|| {
        fails(&mut walk, "nuthatch backup", "Vault is sealed");
        fails(&mut walk, "nuthatch node run --config data/client.toml", "Vault is sealed");
    });
    let mut program = nuthatch();
    for (name, value) in variables.lines().filter_map(|line| line.split_once('=')) {
        program.env(name, value.trim_matches('"'));
    }
    program.env_remove("HOME");
    let agent = Node::start_as(program, &walk.home("web").join("data/client.toml"), &["client "]);
    put(&walk.home("www").join("index.html"), "written while Vault is sealed\n");
    vault.while_sealed(|| type_in(&mut walk, &console("you$ nuthatch order back-up client:web --wait 2m")));
    drop(agent);

    fs::remove_dir_all(walk.home("web").join("data")).unwrap();
    type_in(&mut walk, recovering);
    let restored = restored_path(&walk.home("www"), &walk.home("web").join("back"));
    assert_eq!(read(&restored.join("index.html")), "written while Vault is sealed\n");
    assert!(fs::read(walk.home("web").join("data/client")).unwrap().starts_with(b"nuthseal"));

    drop(vault);
    fails(&mut walk, "nuthatch backup", "connection refused");
}
