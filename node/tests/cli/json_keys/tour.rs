//! Runs as many commands with `--json` as one small cluster can, and collects the shape of their output.

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
};

use protocol::release::InstallForm;
use serde_json::Value;

use super::{Shape, add_value};
use crate::{
    emergencies::recovery_kits::by_kit,
    support::{
        agent::eventually,
        fleet::{Done, Fleet, Node, nuthatch, put, run},
    },
};

struct Tour {
    fleet: Fleet,
    shapes: BTreeMap<String, Shape>,
    /// Values for the `{name}` placeholders in command lines, which differ from run to run.
    values: BTreeMap<&'static str, String>,
}

/// The shape of each command's output, by command line.
pub fn run_all() -> BTreeMap<String, Shape> {
    let mut tour = Tour { fleet: Fleet::waiting(), shapes: BTreeMap::new(), values: BTreeMap::new() };
    tour.set_up();
    tour.policies();
    tour.snapshots();
    tour.agent();
    tour.keys();
    tour.administration();
    tour.shapes
}

impl Tour {
    /// Records the output under `label`, and returns its last line.
    fn record(&mut self, label: &str, done: &Done) -> Value {
        // Shown if the test fails.
        eprintln!("{label}: {done:?}");
        let shape = self.shapes.entry(label.into()).or_default();
        shape.entry("exit".into()).or_default().insert(done.code.to_string());
        for line in done.stdout.lines() {
            add_value(shape, "$", &serde_json::from_str(line).unwrap());
        }
        done.json()
    }

    /// Runs a command line in the fleet's directory, as the operator and as the client `a`.
    fn run(&mut self, line: &str) -> Value {
        let fill = |word: &str| {
            self.values.iter().fold(word.to_owned(), |word, (name, value)| word.replace(&format!("{{{name}}}"), value))
        };
        let mut command = nuthatch();
        command.current_dir(self.fleet.dir.path()).args(line.split(' ').map(fill)).arg("--json");
        let done =
            run(command.env("NUTHATCH_HOME", self.fleet.path("home")).env("NUTHATCH_DATA_DIR", self.fleet.path("a")));
        self.record(line, &done)
    }

    fn run_each(&mut self, lines: &[&str]) {
        for line in lines.iter() {
            _ = self.run(line);
        }
    }

    /// Runs a command line, and keeps the string at `key` of its result as the placeholder `name`.
    fn keep(&mut self, name: &'static str, key: &str, line: &str) {
        let result = self.run(line);
        self.values.insert(name, result[key].as_str().unwrap_or_else(|| panic!("{line}: {result}")).into());
    }

    /// Starts an orchestrator that waits for adoption; the placeholder `name` is its address and code.
    fn spare_orchestrator(&mut self, name: &'static str) -> Node {
        let config = self.fleet.path(&format!("{name}.toml"));
        let data = self.fleet.path(name);
        put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n"));
        let node = Node::start(&config, &["listening on ", "code "]);
        self.values.insert(name, node.said.join("#"));
        node
    }

    fn set_up(&mut self) {
        let fleet = &self.fleet;
        self.values.extend([
            ("address", fleet.orchestrator.said[0].clone()),
            ("code", fleet.orchestrator.said[1].clone()),
            ("endpoint", fleet.storage.said[0].clone()),
            ("source", fleet.file("source")),
        ]);
        put(&fleet.path("source/note"), "first\n");
        put(&fleet.path("source/below/other"), "other\n");
        std::os::unix::fs::symlink("note", fleet.path("source/link")).unwrap();
        self.run_each(&[
            "cluster init --name test --orchestrator a={address}#{code} --passphrase-file passphrase",
            "storage add main --endpoint {endpoint} --bucket bucket --prefix fleet --access-key-file access --secret-key-file secret",
            "storage check --access-key-file access --secret-key-file secret",
            "storage list",
            "domain create laptops --storage main",
            "domain list",
            "token create --domain laptops --name spare",
            "token create --domain laptops --uses 3 --tag web --output token",
            "enroll --no-start --name a --token-file token",
            "enroll --no-start --name b --token-file token --data-dir b",
            "token list",
            "token revoke spare",
            "token revoke spare --yes",
            "client show nobody",
            "restore",
            "man pages",
        ]);
    }

    fn policies(&mut self) {
        // Without these sources, the backups of the tour would read the whole machine.
        assert_eq!(self.run("policy set cluster sources={source} schedule=manual on_battery=run")["ok"], true);
        self.run_each(&[
            "policy set tag:web exclude+=*.iso",
            "policy set tag:web exclude+=*.tmp --dry-run",
            "policy list",
            "policy fields",
            "policy history",
            "policy get tag:web",
            "policy explain a",
            "policy test a {source}/big.iso",
            "policy diff",
            "policy rollback 1 --dry-run",
            "policy export policies",
            "policy apply policies --dry-run",
            "client tag a --add sales",
        ]);
    }

    fn snapshots(&mut self) {
        self.keep("first", "snapshot", "snapshot create {source} --description first --tag keep --exclude *.bak");
        put(&self.fleet.path("source/note"), "the second version\n");
        self.run_each(&[
            "snapshot create {source} {source}-absent",
            "snapshot show latest",
            "snapshot create",
            "snapshot list",
            "snapshot show {first}",
            "snapshot ls latest {source} --recursive",
            "snapshot diff {first} latest",
            "restore latest:{source} preview --dry-run",
            "restore latest restored",
            "restore latest restored --overwrite if-changed",
            "restore latest:{source} {source}",
            "restore latest:/absent nowhere",
            "verify --read-data",
            "share create latest:{source}/below --output share",
            "snapshot show latest --share-file share",
        ]);
        self.keep("share", "id", "share create latest:{source}");
        self.run_each(&["share list", "share end {share}"]);
    }

    fn agent(&mut self) {
        let resident = self.fleet.start_agent("a");
        self.keep("order", "order", "order back-up client:a --wait 2m");
        self.run_each(&[
            "order show {order}",
            "order verify client:a --wait 2m",
            "order test-restore client:a --wait 2m",
            "order pause client:a --for 1h --wait 2m",
            "order resume client:a --wait 2m",
            "order list",
            "schedule pause --for 1h",
            "schedule status",
            "schedule resume",
            "client list",
            "client show a",
        ]);
        drop(resident);
        self.values.insert("webhook", webhook());
        self.run_each(&[
            "alert add chat --webhook {webhook} --kind late --tag web",
            "alert targets",
            "alert test chat",
            "alert list",
            "alert remove chat",
        ]);
    }

    fn keys(&mut self) {
        self.keep("escrow", "key", "escrow create --parts 3 --needed 2 --output parts");
        self.run_each(&[
            "escrow set laptops {escrow} --passphrase-file passphrase",
            "escrow set laptops {escrow} --passphrase-file passphrase --yes",
            "escrow consent",
            "escrow consent --yes",
            "escrow request a --output request",
            "escrow recover request --part parts/part-1 --part parts/part-2 --output escrowed",
            "domain explain laptops",
            "domain deliver laptops",
            "domain rotate laptops",
            "domain rotate laptops --yes",
            "key rotate",
            "key rotate --yes",
            "reconnect {address}",
        ]);
        let words = self.run("key export")["words"].as_array().unwrap().clone();
        let kit = Vec::from_iter(words.iter().filter_map(Value::as_str)).join(" ");
        put(&self.fleet.path("kit"), &kit);
        self.record("key check", &self.fleet.typing("a", &["key", "check"], &kit));
        self.record("snapshot list --from-storage", &by_kit(&self.fleet, &["snapshot", "list"]));
        self.run_each(&[
            "recover --orchestrator {address} --kit-file kit --data-dir new",
            "recover --orchestrator {address} --kit-file kit --data-dir new --to back --first {source}/below --yes",
            "separate --name c --data-dir b",
            "separate --name c --data-dir b --yes",
            "key change-passphrase --data-dir b --passphrase-file passphrase",
            "client revoke c",
            "client revoke c --yes",
        ]);
    }

    fn administration(&mut self) {
        put(
            &self.fleet.path("dist").join(InstallForm::Program.file_name("9.0.0", std::env::consts::ARCH)),
            "a program\n",
        );
        self.keep("release", "key", "release key release.json --passphrase-file passphrase");
        self.keep("root", "root", "admin list");
        self.keep("bob", "key", "admin create bob --root {root} --orchestrator {address} --home bob");
        self.keep("eve", "key", "admin create eve --root {root} --orchestrator {address} --home eve");
        self.run_each(&[
            "release trust {release} --passphrase-file passphrase",
            "release trust {release} --passphrase-file passphrase --yes",
            "release sign 9.0.0 dist --key release.json --passphrase-file passphrase",
            "release status",
            "admin add bob {bob} --passphrase-file passphrase",
            "domain create bobs --storage main --home bob",
            "admin remove bob --passphrase-file passphrase",
            "admin remove bob --passphrase-file passphrase --yes",
            "admin recover ann --root-key home/root.json --orchestrator {address} --passphrase-file passphrase --home ann",
            "person add eve {eve} --role owner --client a --expires 1d",
            "person list",
            "person remove eve",
            "audit",
            "cluster set-time",
            "cluster reconnect {address}",
        ]);
        eventually(|| self.fleet.operator(&["cluster", "status"]).json(), |status| status["backup"]["at_ms"].is_u64());
        let others = ["second", "third"].map(|name| self.spare_orchestrator(name));
        self.run_each(&[
            "cluster status",
            "orchestrator list",
            "orchestrator add second={second} --passphrase-file passphrase",
            "orchestrator add third={third} --passphrase-file passphrase",
            "orchestrator remove third --passphrase-file passphrase",
            "orchestrator remove third --passphrase-file passphrase --yes",
            "cluster rotate-root --passphrase-file passphrase",
        ]);
        self.fleet.orchestrator.kill();
        drop(others);
        let _fourth = self.spare_orchestrator("fourth");
        let rebuild = "cluster rebuild --endpoint {endpoint} --bucket bucket --prefix fleet --access-key-file access \
                       --secret-key-file secret --passphrase-file passphrase --orchestrator fourth={fourth}";
        self.run(&format!("{rebuild} --yes"));
    }
}

/// Starts a web server on loopback that accepts every request, and returns its URL.
fn webhook() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = BufReader::new(&stream);
            let head = request.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let lengths = head.filter_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            let length = lengths.last().unwrap_or(0);
            let _ = request.read_exact(&mut vec![0; length]);
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        }
    });
    url
}
