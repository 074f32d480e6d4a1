//! The two pages whose commands ask questions: the quick start, and the drill after a fire.

use std::fs;

use serde_json::Value;
use testkit::sftp::SftpServer;

use super::{
    read, root,
    terminal::Terminals,
    transcripts::{Step, steps},
};
use crate::{
    emergencies::recovery_tokens::joined,
    support::{
        host::{reserve_port, setup_ports},
        trees::{assert_same_content, restored_path},
    },
};

pub const QUICK_START: &str = "docs/start/quick-start.md";
pub const DRILL: &str = "docs/emergencies/after-a-fire.md";

const DOCUMENTS: &str = "mkdir -p /home/ada/Documents && cd /home/ada/Documents && echo 'Dear Bob' >letter.txt && \
    echo 'Buy a second USB disk' >list.txt";

/// Starts the server that an earlier `setup` has made.
fn start_again(machine: &str) -> Step {
    Step::Type { machine: machine.into(), command: "nuthatch setup".into(), shown: Vec::new() }
}

#[test]
#[ignore = "needs script"]
fn the_quick_start_takes_three_commands_four_questions_and_two_hundred_words() {
    let mut terminals = Terminals::new();
    terminals.prepare("ada", DOCUMENTS);
    let mut steps = steps(&read(&root().join(QUICK_START)));
    let mut questions = 0;
    for step in &mut steps {
        let Step::Type { command, shown, .. } = step else { panic!("{step:?}") };
        // A question that the page does not answer would keep its command from ending.
        questions += shown.iter().filter(|line| line.starts_with('>')).count();
        if command.starts_with("nuthatch setup") {
            *command += &format!(" {}", setup_ports());
        }
    }
    let said: String = steps.iter().map(|step| terminals.take(step)).collect();

    let words = said.split_whitespace().count();
    assert!(steps.len() <= 3 && questions <= 4 && words <= 200, "{questions} questions and {words} words:\n{said}");
    for term in ["systemctl", "domain", "ledger", "keyset", "token", "firewall"] {
        assert!(!said.contains(term), "{term} does not apply here:\n{said}");
    }
    assert_eq!(read(&terminals.path("home/ada/Restored/letter.txt")), "Dear Bob\n");
    let policy = terminals.prepare("ada", "nuthatch policy get cluster");
    assert!(!policy.contains("Documents"), "other machines lack that folder: {policy}");

    assert_eq!(terminals.stop("ada"), 2, "the server and the agent");
    terminals.take(&start_again("ada"));
    terminals.prepare("ada", "nuthatch restore latest:Documents/list.txt again");
    assert_eq!(terminals.stop("ada"), 2);
}

/// Makes the household that the drill assumes, and takes the words and the sheet's lines from it. Returns the sheet.
fn before_the_fire(terminals: &mut Terminals, add_copy: impl FnOnce(&Terminals)) -> String {
    terminals.prepare("server", DOCUMENTS);
    terminals.prepare("server", "mkdir -p /mnt/usb && umask 077 && echo 'correct horse battery staple' >passphrase");
    let options = format!("--address 127.0.0.1 {} --passphrase-file passphrase --recovery-key --json", setup_ports());
    let made = terminals.prepare("server", &format!("nuthatch setup --dir /mnt/old --source /home/ada {options}"));
    let made: Value = serde_json::from_str(&made).unwrap();
    terminals.answers.insert("(the fifteen words)", joined(&made["recovery_key"]));
    terminals.take(&start_again("server"));

    for machine in ["desk", "laptop"] {
        let token = made["token"].as_str().unwrap();
        terminals.prepare(machine, &format!("echo {token} | nuthatch enroll --name {machine} && nuthatch backup"));
    }
    add_copy(terminals);
    terminals.prepare("laptop", "nuthatch backup --description 'not on the disk'");

    let sheet = terminals.prepare("server", "nuthatch sheet");
    let lines = sheet.lines().skip_while(|line| !line.starts_with("1: ")).take_while(|line| !line.is_empty());
    terminals.answers.insert("(the numbered lines of the sheet)", lines.collect::<Vec<_>>().join("\n"));
    sheet
}

/// The drill's steps for a server without folders of its own. These machines share one root directory, so nothing can be
/// put in place; `emergencies::own_folders` checks those lines of the page.
fn drill_steps() -> Vec<Step> {
    let mut steps = steps(&read(&root().join(DRILL)));
    for step in &mut steps {
        if let Step::Type { command, shown, .. } = step
            && command.starts_with("nuthatch setup")
        {
            let position = |start: &str| shown.iter().position(|line| line.starts_with(start)).unwrap();
            let own_folders = position("Word 1:")..position("The cluster");
            shown.drain(own_folders);
            shown.retain(|line| !line.contains("own folders"));
        }
    }
    steps
}

/// Takes a step of the drill, and returns its output.
fn take(terminals: &mut Terminals, step: &Step) -> String {
    let said = terminals.take(step);
    if matches!(step, Step::Lose(machine) if machine == "server") {
        fs::remove_dir_all(terminals.path("mnt/old")).unwrap();
    }
    said
}

#[test]
#[ignore = "needs script"]
fn the_drill_after_a_fire_works_as_printed() {
    let mut terminals = Terminals::new();
    let add = format!("nuthatch storage copy add usb --dir /mnt/usb --any-dir --port {}", reserve_port());
    let sheet = before_the_fire(&mut terminals, |terminals| _ = terminals.prepare("server", &add));
    assert!(sheet.contains("nuthatch setup --root-key - --from MOUNT_POINT --dir NEW_DISK"), "{sheet}");
    let said: String = drill_steps().iter().map(|step| take(&mut terminals, step)).collect();

    // Both disks of this test are directories on one file system.
    let (preview, rest) = said.split_once("Continue? [y/N]").unwrap();
    assert!(preview.contains("The new storage is on the copy's disk"), "{preview}");
    assert!(!rest.contains("new recovery kit"), "{rest}");
    assert!(rest.contains("Pruning    weekly"), "{rest}");
    assert_all_is_back(&terminals, "/mnt/usb");
}

/// The page's commands with the sheet's address in place of the mount point, and the one command that it adds for this.
#[test]
#[ignore = "needs root, FUSE, sshd, sshfs and script"]
fn the_drill_after_a_fire_works_with_the_sheet_and_an_sftp_copy() {
    let mut terminals = Terminals::for_root();
    let server = SftpServer::start(&terminals.path("sshd"), &terminals.path("far")).unwrap();
    server.install_owner_login(&terminals.path("")).unwrap();
    // Installs the key that a refused `command` names, and returns the step in which the user confirms the host's key.
    let log_in = |terminals: &Terminals, command: String| {
        server.authorize(&terminals.prepare("server", &format!("! {command} 2>&1"))).unwrap();
        Step::Type { machine: "server".into(), command, shown: vec!["Is it the same? [y/N]".into(), "> y".into()] }
    };
    let port = reserve_port();
    let sheet = before_the_fire(&mut terminals, |terminals| {
        let add =
            format!("nuthatch storage copy add box --remote sftp://root@{}/backups --port {port}", server.address);
        log_in(terminals, add.clone());
        terminals.prepare("server", &format!("{add} --host-key {}", server.fingerprint().unwrap()));
    });
    let address = sheet.split_whitespace().skip_while(|word| *word != "--from").nth(1).unwrap();

    let adapt = |text: &str| {
        text.replace("/mnt/usb/nuthatch-copy", address).replace("/mnt/usb", address).replace(" usb", " box")
    };
    let mut said = String::new();
    for mut step in drill_steps() {
        if let Step::Type { command, shown, .. } = &mut step {
            *command = adapt(command);
            *shown = shown.iter().filter(|line| !line.contains("unmount")).map(|line| adapt(line)).collect();
            if command.ends_with("storage copy run box") {
                let adopt = said.split('`').find(|quoted| quoted.ends_with("--adopt")).expect("the rebuild's advice");
                let confirm = log_in(&terminals, format!("{adopt} --port {port}"));
                terminals.take(&confirm);
            }
        }
        said += &take(&mut terminals, &step);
    }
    assert_all_is_back(&terminals, "\"$TOP\"/far");
}

/// Compares the restored files, and checks that the directory `copy` has the laptop's newest snapshot.
fn assert_all_is_back(terminals: &Terminals, copy: &str) {
    assert_eq!(read(&terminals.path("home/friend/urgent/letter.txt")), "Dear Bob\n");
    let files = terminals.path("home/ada");
    assert_same_content(&files, &restored_path(&files, &terminals.path("home/desk/back")));
    let newest = |options: &str| {
        let listed = terminals.prepare("laptop", &format!("nuthatch snapshot show latest --json {options}"));
        serde_json::from_str::<Value>(&listed).unwrap()["id"].as_str().unwrap().to_owned()
    };
    assert_eq!(newest(&format!("--from-storage {copy}")), newest(""), "the round has reached the copy");
}
