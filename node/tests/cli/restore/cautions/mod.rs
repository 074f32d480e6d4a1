//! Every reading command and page shows the same cautions, from every source.
//!
//! One machine goes through the states in turn. Root is also its local user, because many containers let only root
//! open `/dev/fuse`.

mod readings;

use std::{fs, os::unix::fs::chown, path::PathBuf, process::Command};

use nix::unistd::User;
use tempfile::TempDir;

use self::readings::Expected;
use crate::{
    backup::deduplication::{objects, published},
    emergencies::{lost_machine::recover, recovery_kits::keep},
    safety::{copies::Sites, retention::admin},
    support::{
        agent::eventually,
        fleet::{Fleet, Node, nuthatch, put, run},
        trees::put_noise,
    },
};

const SOCKET: &str = "run/agent.sock";
const FILES: u8 = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Keys,
    Kit,
    Agent,
    Copy,
    CopyByKit,
    Storage,
    StorageByKit,
    Share,
}

struct Machine {
    _agent: Node,
    sites: Sites,
    /// The backed-up folder, in the local user's home.
    folder: TempDir,
    /// The directory that `--from-storage` reads.
    storage: String,
    faults: Vec<String>,
}

impl Machine {
    fn new() -> Self {
        let sites = Sites::new();
        let fleet = &sites.fleet;
        let folder = tempfile::tempdir_in(User::from_uid(0.into()).unwrap().unwrap().dir).unwrap();
        let sources = format!("sources={}", folder.path().display());
        // A scheduled check would report the damage that a test plants, and have it repaired.
        fleet.set(
            "cluster",
            &[&sources, "schedule=manual", "verify=manual", "local_users=status,restore", "keep_last=50"],
        );
        sites.copy(&format!("add far --endpoint {}", sites.far_location())).well();
        keep(fleet, "a", "kit");

        let config = fleet.path("a.toml");
        put(&config, &format!("data_dir = {:?}\nroles = [\"client\"]\n", fleet.path("a")));
        let mut program = nuthatch();
        program.env("NUTHATCH_SOCKET", fleet.path(SOCKET));
        let storage = fleet.file("storage/objects/buckets/bucket/fleet");
        let machine =
            Self { _agent: Node::start_as(program, &config, &["client "]), sites, folder, storage, faults: Vec::new() };
        eventually(|| run(&mut machine.command(Source::Agent, &["snapshots"])), |done| done.code == 0);
        machine
    }

    fn fleet(&self) -> &Fleet {
        &self.sites.fleet
    }

    fn file(&self, number: u8) -> PathBuf {
        self.folder.path().join(format!("file{number}"))
    }

    fn write_files(&self, seed: u8) {
        for number in 0..FILES {
            put_noise(&self.file(number), [seed, number], 10_000 + usize::from(seed));
        }
    }

    fn back_up(&self) -> String {
        self.fleet().client("a", &["backup", "--wait"]).well()["snapshot"].as_str().unwrap().to_owned()
    }

    fn back_up_and_copy(&self) -> String {
        let id = self.back_up();
        published(self.fleet());
        self.sites.copy("run far").well();
        id
    }

    /// A command with the options that name a source.
    fn command(&self, source: Source, args: &[&str]) -> Command {
        let fleet = self.fleet();
        let keys = ["--data-dir", &fleet.file("a")];
        let kit = ["--kit-file", &fleet.file("kit")];
        let orchestrator = ["--orchestrator", &fleet.orchestrator.said[0]];
        let storage = ["--from-storage", &self.storage];
        let copy = ["--from-copy", "far"];

        let mut command = nuthatch();
        command.args(args).env("HOME", fleet.path("nobody"));
        match source {
            Source::Keys => command.args(keys),
            Source::Kit => command.args(kit).args(orchestrator),
            Source::Agent => command.env("NUTHATCH_SOCKET", fleet.path(SOCKET)),
            Source::Copy => command.args(keys).args(copy),
            Source::CopyByKit => command.args(kit).args(orchestrator).args(copy),
            Source::Storage => command.args(keys).args(storage),
            Source::StorageByKit => command.args(kit).args(storage),
            Source::Share => command.args(["--share-file", &fleet.file("share")]),
        };
        command
    }

    fn expect(&mut self, sources: &[Source], expected: &Expected<'_>) {
        for source in sources {
            let faults = readings::faults(self, *source, expected);
            self.faults.extend(faults);
        }
    }

    /// Follows the advice of `snapshot list`, and returns the first file as it was restored.
    fn follow_advice(&self, source: Source) -> Vec<u8> {
        let listed = run(&mut self.command(source, &["snapshots"]));
        let advice = listed.stderr.split('`').find_map(|part| part.strip_prefix("nuthatch ")).unwrap();
        let target = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("\"$0\" {} --json", advice.replace("DIRECTORY", "\"$1\""))]);
        run(shell.arg(nuthatch().get_program()).arg(target.path())).well();
        fs::read(crate::support::trees::restored_path(&self.file(0), target.path())).unwrap()
    }
}

#[test]
#[ignore = "needs root and FUSE"]
fn every_command_and_page_shows_every_caution_from_every_source() {
    use Source::{Agent, Copy, CopyByKit, Keys, Kit, Share, Storage, StorageByKit};
    let mut machine = Machine::new();

    // An ordinary backup has no caution.
    machine.write_files(1);
    machine.back_up();
    put(&machine.folder.path().join("notes"), "new");
    machine.back_up_and_copy();
    let good_file = fs::read(machine.file(0)).unwrap();
    machine.fleet().client("a", &["share", "create", "latest", "--output", &machine.fleet().file("share")]).well();
    machine.expect(&[Keys, Agent, CopyByKit, StorageByKit, Share], &Expected::default());

    // The newest snapshot has a file of another account. The copy lacks it, and then its commit is damaged.
    let foreign = machine.folder.path().join("foreign");
    put(&foreign, "of somebody else");
    chown(&foreign, Some(4321), None).unwrap();
    let newest = machine.back_up_and_copy();
    machine.expect(&[Agent], &Expected { has_withheld: true, ..Expected::default() });
    let outdated = Expected { kinds: &["newer_unreadable"], exit_of_latest: 3, ..Expected::default() };
    let commit = objects(machine.fleet(), &newest).remove(0);
    let bytes = fs::read(&commit).unwrap();
    let in_copy =
        commit.to_str().unwrap().replace("storage/objects/buckets/bucket/fleet", "far/objects/buckets/nuthatch/copy");
    fs::remove_file(&in_copy).unwrap();
    machine.expect(&[Copy, CopyByKit], &outdated);
    fs::write(&in_copy, &bytes).unwrap();
    // The leader's jobs must not meet the damage, so the readers get a duplicate of the storage.
    let duplicate = machine.fleet().file("duplicate");
    let primary = std::mem::replace(&mut machine.storage, duplicate.clone());
    assert_eq!(run(Command::new("cp").args(["-a", &primary, &duplicate])).code, 0);
    fs::write(commit.to_str().unwrap().replace(&primary, &duplicate), vec![0; bytes.len()]).unwrap();
    machine.expect(&[Storage, StorageByKit], &Expected { is_damaged: true, ..outdated });
    machine.storage = primary;

    // Ransomware replaces every file.
    fs::remove_file(&foreign).unwrap();
    machine.write_files(2);
    machine.back_up_and_copy();
    admin(machine.fleet(), "snapshot retention a").well();
    eventually(|| machine.fleet().client("a", &["snapshots"]).json(), |listed| listed["snapshots"][2]["held"] == true);
    machine.expect(&[Keys, Kit, Agent, Copy], &Expected::loss(&["held"], &newest));
    machine.expect(&[Storage, StorageByKit], &Expected::loss(&["replaced"], &newest));
    for source in [Keys, CopyByKit, StorageByKit] {
        assert!(machine.follow_advice(source) == good_file, "{source:?}");
    }

    // Most files are deleted, on a machine without holds.
    admin(machine.fleet(), "policy set cluster retention_holds=off").well();
    for number in 1..FILES {
        fs::remove_file(machine.file(number)).unwrap();
    }
    put(&machine.file(0), "");
    machine.back_up_and_copy();
    machine.expect(&[Keys, Kit, Copy], &Expected::default());
    machine.expect(&[Storage, StorageByKit], &Expected::loss(&["replaced"], &newest));

    // A replacement takes over with a new kit, and backs up.
    let fleet = machine.fleet();
    let words = fs::read_to_string(fleet.path("kit")).unwrap();
    recover(fleet, "new", &words, &["--new-kit", "--yes", "--to", &fleet.file("recovered")]).well();
    fleet.client("new", &["backup"]).well();
    let kinds = &["newer_unreadable", "replaced"];
    machine
        .expect(&[StorageByKit], &Expected { exit_of_latest: 1, is_damaged: true, ..Expected::loss(kinds, &newest) });

    assert!(machine.faults.is_empty(), "{}", machine.faults.join("\n\n"));
}

#[test]
#[ignore = "needs root and FUSE"]
fn every_command_and_page_reads_without_a_quorum_and_says_so() {
    let mut machine = Machine::new();
    let fleet = machine.fleet();
    let config = fleet.path("second.toml");
    let role = "roles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n";
    put(&config, &format!("data_dir = {:?}\n{role}", fleet.path("second")));
    let mut second = Node::start(&config, &["listening on ", "code "]);
    fleet.rooted(&["orchestrator", "add", &format!("second={}#{}", second.said[0], second.said[1])]).well();
    machine.write_files(1);
    machine.back_up_and_copy();

    second.kill();
    machine.expect(&[Source::Keys, Source::Agent], &Expected { kinds: &["no_quorum"], ..Expected::default() });
    assert!(machine.faults.is_empty(), "{}", machine.faults.join("\n\n"));
}
