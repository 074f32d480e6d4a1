//! The rebuild of a household's server with its own folders: killed and continued, by a script, and after a skip.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
    process::Stdio,
    sync::mpsc,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::{
    agent::polls,
    host::{reserve_port, setup_ports},
    household::{AWAY_DISK, HOME_DISK, Household, Machine},
};

const PASSPHRASE: &str = "correct horse battery staple";
const PASSWORD: &str = "one password for the page";
/// The longest silence of a command that is still working.
const SILENCE_MAX: Duration = Duration::from_secs(240);
const LIST_FILES: &str = "find /srv/photos /srv/documents -printf '%p %u %m\\n' -type f -exec sha256sum {} + | sort";

/// A new machine in place of the burnt server. Dropping it ends what `setup` has left running.
struct NewServer {
    machine: Machine,
    /// The questions of `setup`, with their answers.
    answers: Vec<(&'static str, String)>,
    /// The files and the snapshots of the old server.
    files: String,
    snapshots: Vec<Value>,
}

fn snapshot_ids(machine: &Machine) -> Vec<Value> {
    machine.json("snapshot list")["snapshots"].as_array().unwrap().iter().map(|entry| entry["id"].clone()).collect()
}

impl NewServer {
    /// Burns the server, and leaves this disk.
    fn after_fire(home: &mut Household, disk: &str) -> Self {
        let old = home.machine("server");
        let sheet = old.sh("nuthatch sheet");
        let files = old.sh(LIST_FILES);
        let snapshots = snapshot_ids(&old);
        home.server = None;
        fs::remove_dir_all(old.path("/")).unwrap();

        home.install("server", &["nuthatch-web"]);
        let machine = home.server_with(disk);
        machine.sh(&format!("mkdir /mnt/new && umask 077 && echo '{PASSPHRASE}' >/root/passphrase"));
        fs::write(machine.path("/root/sheet"), &sheet).unwrap();
        let lines = sheet.lines().skip_while(|line| !line.starts_with("1: ")).take_while(|line| !line.is_empty());
        let answers = vec![
            ("Line 1:", lines.collect::<Vec<_>>().join("\n")),
            ("Passphrase for the root key: ", PASSPHRASE.into()),
            ("Continue? [y/N]", "y".into()),
            ("New password", PASSWORD.into()),
            ("Repeat the pass", PASSWORD.into()),
            ("was the server itself?", String::new()),
            ("Word 1:", home.words.clone()),
            ("may the page restore?", String::new()),
            ("Put these folders back", "y".into()),
            ("Start them now?", "y".into()),
        ];
        Self { machine, answers, files, snapshots }
    }

    fn set_answer(&mut self, question: &str, answer: &str) {
        self.answers.iter_mut().find(|(asked, _)| *asked == question).unwrap().1 = answer.into();
    }

    /// Types a command, and answers its questions. If it prints `cut_at`, the power fails. Returns its output.
    fn type_in(&self, line: &str, cut_at: Option<&str>) -> String {
        let mut script = self.machine.command("script");
        script.args(["--quiet", "--return", "-c", line, "/dev/null"]);
        let mut terminal = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut screen = terminal.stdout.take().unwrap();
        let (sender, printed) = mpsc::channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(len @ 1..) = screen.read(&mut buffer) {
                let _ = sender.send(String::from_utf8_lossy(&buffer[..len]).replace('\r', ""));
            }
        });

        let mut said = String::new();
        let mut answered = 0;
        let is_cut = loop {
            match printed.recv_timeout(SILENCE_MAX) {
                Ok(text) => said += &text,
                Err(mpsc::RecvTimeoutError::Disconnected) => break false,
                Err(mpsc::RecvTimeoutError::Timeout) => break true,
            }
            if cut_at.is_some_and(|text| said.contains(text)) {
                break true;
            }
            if let Some((_, answer)) = self.answers.iter().find(|(question, _)| said[answered..].contains(question)) {
                writeln!(terminal.stdin.as_mut().unwrap(), "{answer}").unwrap();
                answered = said.len();
            }
        };
        if is_cut {
            self.cut_power();
        }
        let status = terminal.wait().unwrap();
        println!("$ {line}\n{said}");
        assert!(cut_at.map_or(status.success(), |text| said.contains(text)), "{cut_at:?}, {status}:\n{said}");
        said
    }

    /// Kills every process that has this machine's root directory.
    fn cut_power(&self) {
        let identity = |path: &Path| fs::metadata(path).ok().map(|root| (root.dev(), root.ino()));
        let root = identity(&self.machine.path("/")).unwrap();
        let kill_each = || {
            let processes = fs::read_dir("/proc").unwrap().flatten();
            let own = processes.filter(|process| identity(&process.path().join("root")) == Some(root));
            let ids = own.filter_map(|process| Pid::from_raw(process.file_name().to_str()?.parse().ok()?));
            ids.filter(|id| kill_process(*id, Signal::KILL).is_ok()).count()
        };
        assert!(polls().any(|()| kill_each() == 0) || std::thread::panicking());
    }

    /// The server has its files, its name and the first of its snapshots, and no second client stands for it.
    fn assert_is_back(&self) {
        assert_eq!(self.machine.sh(LIST_FILES), self.files);
        assert_eq!(snapshot_ids(&self.machine)[0], self.snapshots[0]);
        let clients = self.machine.json("client list");
        assert_eq!(clients["clients"].as_array().unwrap().len(), 3, "{clients}");
        self.machine.json("backup --wait");
    }

    /// No file has the words, and no key on the server opens the backups of `desk`.
    fn assert_opens_no_other_machine(&self, words: &str) {
        let first_words = words.split_whitespace().take(3).collect::<Vec<_>>().join(" ");
        let search = format!("grep -rlF '{first_words}' /etc /root /var /mnt /tmp /run /srv");
        assert_eq!(self.machine.run(&search).stdout, "");

        self.machine.sh("nuthatch key export --output /tmp/own.kit");
        self.machine.sh("nuthatch token create --recover desk --read-only --output /tmp/desk.token");
        let with_token = "nuthatch ls latest --token-file /tmp/desk.token --json --kit-file";
        self.machine.run(&format!("{with_token} /tmp/own.kit")).fails(1, "denied", &["desk"]);
        assert!(self.machine.sh(&format!("echo {words} | {with_token} -")).contains("/home"));
        let listed = self.machine.sh("nuthatch snapshot list --json --from-storage /mnt/new");
        assert!(listed.contains("/srv/photos") && !listed.contains("/home"), "{listed}");
    }
}

impl Drop for NewServer {
    fn drop(&mut self) {
        self.cut_power();
    }
}

#[test]
#[ignore = "needs root, libfaketime and script"]
fn a_rebuild_that_is_killed_at_each_question_and_stage_brings_the_server_back() {
    let mut home = Household::new();
    let server = NewServer::after_fire(&mut home, HOME_DISK);
    let port = reserve_port();
    let line = format!("nuthatch setup --root-key - --web household --from /mnt/usb --dir /mnt/new --web-port {port}");

    for question in ["Line 1:", "Passphrase for", "Continue?", "New password", "Word 1:", "may the page restore?"] {
        server.type_in(&line, Some(question));
        assert!(!server.machine.path("/root/.config/nuthatch/server").exists(), "a service ran before {question}");
    }
    let mut all_said = String::new();
    for stage in [
        "Starting the server.",
        "Filling the new storage.",
        "Rebuilding the cluster.",
        "Clients that were revoked after",
        "Bringing back the server's own folders.",
        "Put these folders back",
        "Restoring ",
    ] {
        all_said += &server.type_in(&line, Some(stage));
    }
    let said = server.type_in(&line, None);
    all_said += &said;

    let page = include_str!("../../../../docs/emergencies/after-a-fire.md");
    let transcript = page.lines().skip_while(|line| !line.starts_with("server$ nuthatch setup")).skip(1);
    for shown in transcript.take_while(|line| *line != "```").filter(|line| !line.starts_with('>')) {
        assert!(all_said.contains(shown), "{shown:?} is not printed");
    }

    assert!(!said.contains("Word 1:"), "the takeover needs the words only once:\n{said}");
    assert!(said.contains("The server's own folders are back.") && said.contains("Pruning    weekly"), "{said}");
    server.assert_is_back();
    assert_eq!(snapshot_ids(&server.machine)[..server.snapshots.len()], server.snapshots);
    assert_eq!(server.machine.json("web files")["folders"], json!(["/srv/documents", "/srv/music", "/srv/photos"]));
    server.machine.json("schedule status");
    server.assert_opens_no_other_machine(&home.words);
}

#[test]
#[ignore = "needs root, libfaketime and script"]
fn recover_finishes_what_an_interrupted_setup_has_begun() {
    let mut home = Household::new();
    let server = NewServer::after_fire(&mut home, HOME_DISK);
    let port = reserve_port();
    let line = format!("nuthatch setup --root-key - --web household --from /mnt/usb --dir /mnt/new --web-port {port}");
    server.type_in(&line, Some("Put these folders back"));
    let config = "/root/.config/nuthatch/server.toml";
    let _node = server.machine.start_node(config, &["serving ", "listening on "]);

    server.type_in("nuthatch recover", None);
    assert_eq!(server.machine.json("web files")["folders"], json!(["/srv/documents", "/srv/music", "/srv/photos"]));
    let said = server.type_in("nuthatch setup", None);
    assert!(!said.contains("not in place") && !said.contains("Bringing back"), "{said}");
    server.assert_is_back();
}

/// The older disk has no record of the server, like every disk that release 0.7.0 has written.
#[test]
#[ignore = "needs root, libfaketime and script"]
fn a_step_that_was_skipped_is_taken_later_while_the_server_is_stopped() {
    let mut home = Household::new();
    let mut server = NewServer::after_fire(&mut home, AWAY_DISK);
    server.set_answer("Word 1:", "");

    let line = "nuthatch setup --root-key /root/sheet --from /mnt/usb --dir /mnt/new";
    server.type_in(line, Some("was the server itself?"));
    let said = server.type_in(line, None);
    assert!(said.contains("of its own. [server]") && said.contains("`nuthatch setup --kit-file -`"), "{said}");
    assert!(!server.machine.path("/srv/photos").exists());
    assert!(server.machine.sh("nuthatch policy get client:server").contains("server_grant"));
    assert!(!server.type_in("nuthatch setup", None).contains("Word 1:"), "the skip is remembered");

    // Stopping the server must spare one that has the same path below another root directory.
    let neighbour = home.install("neighbour", &[]);
    neighbour.sh("mkdir /mnt/backup && umask 077 && echo 'another long passphrase' >/root/passphrase");
    let options = format!("--address 127.0.0.1 --source /srv --passphrase-file /root/passphrase {}", setup_ports());
    let made = neighbour.json(&format!("setup --dir /mnt/backup {options}"));
    let _neighbours_server =
        neighbour.start_node(made["config"].as_str().unwrap(), &["serving ", "listening on ", "code "]);

    server.set_answer("Word 1:", &home.words);
    let said = server.type_in("nuthatch setup --kit-file -", Some("Word 1:"));
    assert!(said.contains("Stopping the server") && said.contains("This server has been running"), "{said}");
    let status = server.machine.run("nuthatch status").stderr;
    assert!(status.contains("`nuthatch setup --home") && !status.contains("nuthatch cluster"), "{status}");

    server.set_answer("Put these folders back", "n");
    let said = server.type_in("! nuthatch setup", None);
    assert!(said.contains("Move them to where they belong") && !said.contains("folders are back"), "{said}");
    let said = server.type_in("! nuthatch setup", None);
    assert!(said.contains("are only below /recovered") && !said.contains("folders are back"), "{said}");
    server.machine.sh("cp -a /recovered/srv/. /srv");
    server.type_in("nuthatch setup", None);
    server.assert_is_back();
    neighbour.json("client list");
}

#[test]
#[ignore = "needs root and libfaketime"]
fn a_script_names_the_server_and_pipes_the_words() {
    let mut home = Household::new();
    let server = NewServer::after_fire(&mut home, AWAY_DISK);
    let rebuild = |options: &str| {
        server.machine.run(&format!(
            "echo {} | nuthatch setup --root-key /root/sheet --passphrase-file /root/passphrase --from /mnt/usb \
             --dir /mnt/new --yes --json --kit-file - {options}",
            home.words
        ))
    };

    rebuild("").fails(2, "usage", &["--client server"]);
    rebuild("--client laptop").fails(1, "denied", &["do not open", "laptop"]);
    assert!(!server.machine.path("/mnt/new/nuthatch").exists(), "a refusal changes nothing");
    assert_eq!(rebuild("--client server").well()["pruning"], true);
    assert_eq!(server.machine.sh(LIST_FILES), server.files);

    fs::write(server.machine.path("/srv/photos/cat.txt"), "A new cat\n").unwrap();
    rebuild("--client server").well();
    assert_eq!(server.machine.sh("cat /srv/photos/cat.txt"), "A new cat\n", "a second run restores nothing");
}

#[test]
#[ignore = "needs root and libfaketime"]
fn a_newer_disk_stops_the_rebuild_if_it_is_mounted_and_is_recovered_from_if_it_returns_later() {
    let mut home = Household::new();
    let server = NewServer::after_fire(&mut home, AWAY_DISK);
    home.server_with(HOME_DISK).sh("cp -a /mnt/usb /root/newer && mkdir /mnt/other");
    let rebuild = "nuthatch setup --root-key /root/sheet --passphrase-file /root/passphrase --from /mnt/usb \
        --dir /mnt/new --yes --json";

    let refused = server.machine.run(&format!("mount --bind /root/newer /mnt/other && {rebuild}"));
    refused.fails(1, "invalid", &["that the given location lacks", "--from /mnt/other"]);
    let known_is_compared = |mount: &str| {
        let preview = "nuthatch setup --root-key /root/sheet --passphrase-file /root/passphrase --from /root/newer \
            --dir /mnt/new";
        !server.machine.run(&format!("{mount} {preview}")).stderr.contains("a disk that is not connected")
    };
    assert!(known_is_compared("") && !known_is_compared("umount /mnt/usb &&"));
    server.machine.run(rebuild).well();
    home.start_server();

    let add = format!("storage copy add {HOME_DISK} --dir /mnt/usb --any-dir --no-service --port 0");
    home.server_with(HOME_DISK).sh(&format!("nuthatch {add}"));
    let token = server.machine.sh("nuthatch token create --recover desk --output /line >/dev/null; cat /line");
    let spare = home.install_replacement("spare");
    fs::write(spare.path("/line"), token).unwrap();
    let recover = format!("echo {} | nuthatch recover --token-file /line --to /back --yes", home.words);
    let recovered = spare.run(&recover);
    assert!(recovered.code == 0 && !recovered.stderr.contains("may have newer backups"), "{recovered:?}");

    let list = format!("echo {} | nuthatch snapshots --kit-file - --from-storage /mnt/usb --client desk", home.words);
    let stored = home.server_with(HOME_DISK).run(&format!("{list} --json")).well();
    assert_eq!(stored["snapshots"].as_array().unwrap().len(), snapshot_ids(&spare).len(), "{stored}");
}
