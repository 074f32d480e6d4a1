//! Runs the manual's transcripts: `console` blocks of `machine$ command` lines and their output.
//!
//! The pages tell one story, in the order of `PAGES`. Each machine is a directory, and the test replaces the
//! addresses, codes and paths of the examples with its own. Output that a page shows must be printed in that order,
//! apart from numbers and ids. The comment `<!-- NAME is lost -->` destroys a machine.

use std::{
    collections::BTreeMap,
    fs::Permissions,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use super::{
    at_a_terminal::{DRILL, QUICK_START},
    markdown_files, read, root,
};
use crate::support::{
    fleet::{Node, put},
    host::isolated,
    trees::{assert_same_content, restored_path},
};

/// The pages with transcripts. Each continues with the cluster that the previous one leaves.
const PAGES: [&str; 13] = [
    "docs/reference/install-reference.md",
    "docs/backup/backup.md",
    "docs/restore/restore.md",
    "docs/backup/policies.md",
    "docs/storage/storage.md",
    "docs/safety/retention.md",
    "docs/fleet/monitoring.md",
    "docs/fleet/orders.md",
    "docs/fleet/cluster.md",
    "docs/safety/keys.md",
    "docs/emergencies/lost-machine.md",
    "docs/emergencies/lost-admin.md",
    "docs/emergencies/lost-server.md",
];
/// Commands that ask for the passphrase of the root key.
const ASK: [&str; 7] = [
    "cluster init",
    "cluster rebuild",
    "orchestrator add",
    "orchestrator remove",
    "admin recover",
    "admin remove",
    "escrow set",
];

/// One step of a transcript.
#[derive(Debug)]
pub enum Step {
    Type { machine: String, command: String, shown: Vec<String> },
    Lose(String),
}

pub fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut typed = false;
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(lost) = line.strip_prefix("<!-- ").and_then(|rest| rest.strip_suffix(" is lost -->")) {
            steps.push(Step::Lose(lost.into()));
        }
        if line.starts_with("```") {
            typed = line == "```console";
        } else if let Some((machine, first)) = line.split_once("$ ").filter(|_| typed) {
            let mut command = first.to_owned();
            while let Some(begun) = command.strip_suffix('\\') {
                command = format!("{begun}{}", lines.next().unwrap().trim_start());
            }
            steps.push(Step::Type { machine: machine.into(), command, shown: Vec::new() });
        } else if typed && !line.is_empty() {
            match steps.last_mut() {
                Some(Step::Type { shown, .. }) => shown.push(line.to_owned()),
                _ => panic!("{line:?} is printed by nobody"),
            }
        }
    }
    steps
}

/// The machines of the walk.
pub(super) struct Walk {
    dir: TempDir,
    pub(super) storage: Node,
    nodes: BTreeMap<String, Node>,
}

impl Walk {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let secrets =
            [("access-key", "the-access-key\n"), ("secret-key", "the-secret-key\n"), ("passphrase", "horse\n")];
        for (machine, (name, secret)) in
            ["you", "store", "spare", "friend"].iter().flat_map(|machine| secrets.map(|one| (machine, one)))
        {
            let path = at(machine).join(name);
            put(&path, secret);
            std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        }
        let config = at("store").join("storage.toml");
        put(
            &config,
            &format!(
                "data_dir = {:?}\nroles = [\"storage\"]\n[storage]\nlisten = \"127.0.0.1:0\"\nbucket = \"backups\"\naccess_key_file = {:?}\nsecret_key_file = {:?}\n",
                at("store"),
                at("store/access-key"),
                at("store/secret-key")
            ),
        );
        for machine in ["laptop", "desk"] {
            put(&at(machine).join("ada/thesis/chapter"), &format!("{machine} says something\n"));
        }
        let storage = Node::start(&config, &["serving "]);
        Self { dir, storage, nodes: BTreeMap::new() }
    }

    pub(super) fn home(&self, machine: &str) -> PathBuf {
        let home = self.dir.path().join(machine);
        std::fs::create_dir_all(&home).unwrap();
        home
    }

    /// A node of a machine, with the example's settings but for where it listens.
    fn start(&mut self, machine: &str) -> String {
        let home = self.home(machine);
        let example = include_str!("../../../../deploy/examples/orchestrator.toml");
        let config = example
            .replace("/var/lib/nuthatch-orchestrator", home.join("data").to_str().unwrap())
            .replace("0.0.0.0:7300", "127.0.0.1:0");
        put(&home.join("orchestrator.toml"), &config);
        let node = Node::start(&home.join("orchestrator.toml"), &["listening on ", "code "]);
        let said = format!("listening on {}\ncode {}\n", node.said[0], node.said[1]);
        self.nodes.insert(machine.into(), node);
        said
    }

    /// The command as it is typed here.
    fn here(&self, machine: &str, command: &str) -> String {
        let mut words: Vec<String> = command.split(' ').map(str::to_owned).collect();
        for word in &mut words {
            if let Some((name, _)) = word.split_once("=192.0.2.") {
                let node = &self.nodes[name];
                *word = format!("{name}={}#{}", node.said[0], node.said[1]);
            } else if word == "192.0.2.1:7300" {
                word.clone_from(&self.nodes["one"].said[0]);
            }
        }
        // One has the paths of the machine whose place it takes, and the other speaks of them.
        let files = self.home(if ["spare", "you"].contains(&machine) { "desk" } else { machine }).join("ada");
        let mut command = words
            .join(" ")
            .replace("https://s3.example.org", &self.storage.said[0])
            .replace("/tmp/", &format!("{}/", self.home(machine).display()))
            .replace("/home/ada", files.to_str().unwrap())
            .replace("ssh spare cat ", &format!("cat {}/", self.home("spare").display()))
            .replace("/var/lib/nuthatch", self.home(machine).join("data").to_str().unwrap());
        if let Some((file, to)) = command.strip_prefix("scp ").and_then(|rest| rest.split_once(' ')) {
            command = format!("cp {file} {}/", self.home(to.trim_end_matches(':')).display());
        }
        if ASK.iter().any(|asks| command.contains(asks)) {
            command += " --passphrase-file passphrase";
        }
        command
    }

    /// Takes a step, and checks the output that the page shows.
    pub(super) fn take(&mut self, step: &Step) {
        match step {
            Step::Lose(machine) => {
                drop(self.nodes.remove(machine));
                let keys = ["data", ".config"].map(|name| std::fs::remove_dir_all(self.home(machine).join(name)));
                assert!(keys.iter().any(Result::is_ok), "{machine} had nothing to lose");
            }
            Step::Type { machine, command, shown } => {
                let began = std::time::Instant::now();
                let said = if command.starts_with("nuthatch node run") {
                    self.start(machine)
                } else {
                    self.type_in(machine, command)
                };
                println!("{machine}$ {command}\n{said}({:.1?})", began.elapsed());
                let mut printed = said.lines().map(form);
                for line in shown {
                    let line_form = form(line);
                    assert!(printed.any(|other| other == line_form), "{machine}$ {command}\n{line}\nis not in\n{said}");
                }
            }
        }
    }

    /// Everything that is printed.
    fn type_in(&self, machine: &str, command: &str) -> String {
        let home = self.home(machine);
        let program = Path::new(env!("CARGO_BIN_EXE_nuthatch")).parent().unwrap();
        let path = format!("{}:{}", program.display(), std::env::var("PATH").unwrap());
        let command = self.here(machine, command);
        let once = || {
            let done = isolated("sh")
                .args(["-c", &format!("exec 2>&1; {command}")])
                .current_dir(&home)
                .env("PATH", &path)
                .env("HOME", &home)
                .env("USER", "you")
                .env_remove("XDG_CONFIG_HOME")
                .env("NUTHATCH_DATA_DIR", home.join("data"))
                .output()
                .unwrap();
            (done.status.success(), String::from_utf8(done.stdout).unwrap())
        };
        // On a busy machine, a leader election may be in progress.
        let chooses = |(well, said): &(bool, String)| !well && said.contains("have not elected a leader");
        let mut attempts = std::iter::repeat_with(once).take(60);
        let (well, said) = attempts.find(|attempt| !chooses(attempt)).expect("nobody ever leads");
        assert!(well, "{machine}$ {command}\n{said}");
        said
    }
}

/// A line without what is different each time: addresses, ids, times, counts, paths,
/// and how wide the columns are.
pub fn form(line: &str) -> String {
    let word = |word: &str| {
        let end = word.trim_end_matches(['.', ',', ':']);
        let bare = end.trim_matches(['"', '(', ')', '[', ']']);
        let is_id = bare.len() >= 8 && bare.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_code = bare.len() == 19 && bare.split('-').all(|group| group.len() == 4);
        let differs = is_id || is_code || bare.starts_with('/') || bare.bytes().any(|byte| byte.is_ascii_digit());
        // The choice of the leader is not deterministic.
        let leads = ["leader", "follower"].contains(&word);
        if differs || leads { "#".to_owned() } else { word.to_owned() }
    };
    line.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
}

#[test]
fn every_page_with_a_transcript_is_run() {
    let is_prompt = |line: &str| {
        let machine = line.split_once("$ nuthatch ").map_or("", |(machine, _)| machine);
        !machine.is_empty() && machine.bytes().all(|byte| byte.is_ascii_lowercase())
    };
    for file in markdown_files() {
        let is_listed = PAGES
            .iter()
            .chain(&[
                super::recipes::PAGE,
                super::recipes::REBUILDS,
                super::jobs::PAGE,
                super::erasing::PAGE,
                super::company::PAGE,
                super::vault::PAGE,
                super::migrating::PAGE,
                super::attacks::RANSOMWARE,
                super::attacks::STOLEN,
                QUICK_START,
                DRILL,
                // `.ci/guests/drill.py` runs this one.
                "docs/backup/guests.md",
            ])
            .any(|page| root().join(page) == file);
        let has_transcript = read(&file).lines().any(is_prompt);
        assert_eq!(is_listed, has_transcript, "PAGES must list {} exactly if it has a transcript", file.display());
    }
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn transcripts_work_as_printed() {
    let mut walk = Walk::new();
    // The rollback needs a server that `setup` has made, so it has a test of its own.
    let before_rollback = |page: String| steps(page.split(crate::emergencies::rollback::HEADING).next().unwrap());
    let steps: Vec<Step> = PAGES.iter().flat_map(|page| before_rollback(read(&root().join(page)))).collect();
    assert!(steps.len() > 20, "{steps:?}");
    for step in &steps {
        walk.take(step);
    }
    let restored = walk.home("laptop").join("thesis");
    let found = Command::new("find").arg(&restored).args(["-name", "chapter"]).output().unwrap();
    assert!(!found.stdout.is_empty(), "nothing was restored to {}", restored.display());
    assert_eq!(read(&walk.home("laptop").join("one-file/chapter")), "laptop says something\n");
    let files = walk.home("desk").join("ada");
    for target in ["spare/recovered", "spare/again", "friend/read", "friend/shared"] {
        assert_same_content(&files, &restored_path(&files, &walk.dir.path().join(target)));
    }
}
