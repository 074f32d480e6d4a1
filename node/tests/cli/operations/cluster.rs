//! Tests of adding and removing orchestrators while backups continue.

use serde_json::{Value, json};

use crate::support::{
    agent::polls,
    fleet::{Done, Fleet, Node, nuthatch, put, run},
    host::reserve_port,
    waits::poll_slowly,
};

/// A fleet whose cluster has several orchestrators.
pub struct Cluster {
    pub fleet: Fleet,
    nodes: Vec<(String, Node)>,
}

impl Cluster {
    /// Three orchestrators, a storage and a domain.
    pub fn of_three() -> Self {
        Self::of(&["one", "two", "three"])
    }

    /// The same with these orchestrators.
    pub fn of(names: &[&str]) -> Self {
        let mut cluster = Self { fleet: Fleet::waiting(), nodes: Vec::new() };
        let named: Vec<String> = names.iter().map(|name| cluster.start(name)).collect();
        let mut args = vec!["cluster", "init", "--name", "test", "--passphrase-file"];
        let passphrase = cluster.passphrase();
        args.push(&passphrase);
        for name in named.iter() {
            args.extend(["--orchestrator", name]);
        }
        cluster.fleet.operator(&args).well();
        cluster.fleet.add_storage_and_domain();
        cluster
    }

    pub fn passphrase(&self) -> String {
        self.fleet.path("passphrase").to_str().unwrap().to_owned()
    }

    /// Starts a node that waits to be adopted; `NAME=ADDRESS#CODE`.
    pub fn start(&mut self, name: &str) -> String {
        let config = self.fleet.path(&format!("{name}.toml"));
        let data = self.fleet.path(name);
        put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n"));
        let node = Node::start(&config, &["listening on ", "code "]);
        let named = format!("{name}={}#{}", node.said[0], node.said[1]);
        self.nodes.push((name.to_owned(), node));
        named
    }

    /// The names of the running nodes.
    pub fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|(name, _)| name.clone()).collect()
    }

    pub fn node(&self, name: &str) -> &Node {
        &self.nodes.iter().find(|(other, _)| other == name).unwrap().1
    }

    /// Kills a node, and starts it again.
    pub fn restart(&mut self, name: &str) {
        let config = self.fleet.path(&format!("{name}.toml"));
        let (_, node) = self.nodes.iter_mut().find(|(other, _)| other == name).unwrap();
        node.kill();
        *node = Node::start(&config, &["listening on ", "code "]);
    }

    /// Kills a node.
    pub fn stop(&mut self, name: &str) {
        self.nodes.retain(|(other, _)| other != name);
    }

    /// Starts a node that was stopped.
    pub fn again(&mut self, name: &str) -> String {
        let config = self.fleet.path(&format!("{name}.toml"));
        let node = Node::start(&config, &["listening on ", "code "]);
        let named = format!("{name}={}#{}", node.said[0], node.said[1]);
        self.nodes.push((name.to_owned(), node));
        named
    }

    /// Starts a node that was stopped, with a clock that is off by so much.
    pub fn again_at(&mut self, name: &str, off: &str) {
        let config = self.fleet.path(&format!("{name}.toml"));
        let node = Node::start_at(&config, &["listening on ", "code "], off);
        self.nodes.push((name.to_owned(), node));
    }

    /// Stops a node if it runs, and starts it at another address, which this returns.
    pub fn relocate(&mut self, name: &str) -> String {
        self.stop(name);
        let config = self.fleet.path(&format!("{name}.toml"));
        let data = self.fleet.path(name);
        put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n"));
        let node = Node::start(&config, &["listening on ", "code "]);
        let address = node.said[0].clone();
        self.nodes.push((name.to_owned(), node));
        address
    }

    /// Asks for the status until something is so.
    #[track_caller]
    pub fn wait_status(&self, reached: impl Fn(&Value) -> bool) -> Value {
        poll_slowly(|| self.fleet.operator(&["cluster", "status"]).json(), reached)
    }

    /// Asks for the status until one of its warnings is about this orchestrator, and says this.
    #[track_caller]
    pub fn status_warning(&self, name: &str, says: &str) -> String {
        let find_warning = |status: &Value| {
            let mut texts = status["warnings"].as_array().unwrap().iter().filter_map(Value::as_str);
            texts.find(|text| text.starts_with(name) && text.contains(says)).map(str::to_owned)
        };
        find_warning(&self.wait_status(|status| find_warning(status).is_some())).unwrap()
    }

    /// Asks for the status until nothing is wrong.
    #[track_caller]
    pub fn wait_well(&self) {
        self.wait_status(|status| status["problems"] == json!([]) && status["warnings"] == json!([]));
    }

    /// Kills a node, and its disk is gone.
    pub fn lose(&mut self, name: &str) {
        self.nodes.retain(|(other, _)| other != name);
        std::fs::remove_dir_all(self.fleet.path(name)).unwrap();
    }

    /// An operator's command that needs the root key.
    pub fn rooted(&self, args: &[&str]) -> Done {
        let passphrase = self.passphrase();
        self.fleet.operator(&[args, &["--passphrase-file", &passphrase]].concat())
    }

    fn voters(&self) -> Vec<String> {
        let listed = self.fleet.operator(&["orchestrator", "list"]).well();
        let nodes = listed["orchestrators"].as_array().unwrap().clone();
        let votes = nodes.iter().filter(|node| node["voter"] == true);
        votes.map(|node| node["name"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn adding_and_removing_orchestrators_loses_no_data() {
    let mut cluster = Cluster::of_three();
    let early = cluster.fleet.token(&["--uses", "2"]);
    cluster.fleet.enroll("c", &early).well();
    let source = cluster.fleet.path("source");
    put(&source.join("file"), "first\n");
    let source = source.to_str().unwrap().to_owned();
    let first = cluster.fleet.client("c", &["snapshot", "create", &source]).well();

    let four = cluster.start("four");
    let added = cluster.rooted(&["orchestrator", "add", &four]).well();
    assert_eq!((&added["name"], &added["voters"], &added["keyset"]), (&json!("four"), &json!(4), &json!(2)));
    // Repeating the command changes nothing.
    let again = cluster.rooted(&["orchestrator", "invite", &four]).well();
    assert_eq!((&again["voters"], &again["keyset"]), (&json!(4), &json!(2)));
    assert_eq!(cluster.voters(), ["one", "two", "three", "four"]);

    // A lost orchestrator can be removed without contacting it, but only after confirmation.
    cluster.lose("one");
    let shown = cluster.rooted(&["orchestrator", "remove", "one"]).well();
    assert_eq!(shown["acted"], false, "{shown}");
    assert_eq!(cluster.voters(), ["one", "two", "three", "four"]);
    let removed = cluster.rooted(&["orchestrator", "remove", "one", "--yes"]).well();
    assert_eq!((&removed["acted"], &removed["voters"]), (&json!(true), &json!(3)));
    cluster.rooted(&["orchestrator", "remove", "one", "--yes"]).fails(1, "not_found", &["one", "orchestrator list"]);

    // With two of the original three lost, every quorum needs the new orchestrator.
    cluster.lose("two");
    let refused = ["three", "two", "not a quorum", "nothing was changed"];
    cluster.rooted(&["orchestrator", "remove", "three", "--yes"]).fails(1, "invalid", &refused);
    put(&cluster.fleet.path("source/file"), "second\n");
    cluster.fleet.client("c", &["snapshot", "create", &source]).well();
    // A token that was made before the newcomer came.
    cluster.fleet.enroll("d", &early).well();

    let five = cluster.start("five");
    let replace = ["orchestrator", "add", &five, "--replace", "two"];
    assert_eq!(cluster.rooted(&replace).well()["acted"], false);
    let replaced = cluster.rooted(&[&replace[..], &["--yes"]].concat()).well();
    assert_eq!((&replaced["replaced"], &replaced["voters"]), (&json!("two"), &json!(3)));
    assert_eq!(cluster.voters(), ["three", "four", "five"]);

    // The last of the first three goes: only newcomers know how to reach the storage.
    cluster.rooted(&["orchestrator", "remove", "three", "--yes"]).well();
    assert_eq!(cluster.voters(), ["four", "five"]);
    let log = cluster.fleet.path("three.log");
    let heard = || std::fs::read_to_string(&log).unwrap().contains("this orchestrator was removed from the cluster");
    assert!(polls().any(|()| heard()), "the removed orchestrator does not learn of its removal");
    assert_eq!(cluster.voters(), ["four", "five"]);
    let target = cluster.fleet.path("target");
    let id = first["snapshot"].as_str().unwrap();
    cluster.fleet.client("c", &["restore", id, target.to_str().unwrap()]).well();
    let restored = target.join(source.trim_start_matches('/')).join("file");
    assert_eq!(std::fs::read_to_string(restored).unwrap(), "first\n");
    cluster.fleet.client("d", &["snapshot", "create", &source]).well();

    let status = cluster.fleet.operator(&["cluster", "status"]).well();
    assert_eq!((&status["keyset"], &status["problems"], &status["warnings"]), (&json!(5), &json!([]), &json!([])));
    let refused = ["five", "add another orchestrator"];
    cluster.rooted(&["orchestrator", "remove", "five", "--yes"]).fails(1, "invalid", &refused);
    // A removed orchestrator can be added again unchanged.
    let three = cluster.nodes.iter().find(|(name, _)| name == "three").unwrap().1.said.clone();
    cluster.rooted(&["orchestrator", "add", &format!("three={}#{}", three[0], three[1])]).well();
    assert_eq!(cluster.voters(), ["four", "five", "three"]);
}

#[test]
fn status_names_each_problem_and_its_next_step() {
    let mut cluster = Cluster::of_three();
    // Wait for the cluster version to rise, because a lost node would block that too.
    let well = cluster
        .wait_status(|status| status["level"] == protocol::replicated::cluster_version::ClusterVersions::OWN.last);
    assert_eq!((&well["problems"], &well["warnings"]), (&json!([]), &json!([])), "{well}");

    cluster.lose("two");
    cluster.status_warning("two does not answer", "--replace two");
    let home = cluster.fleet.file("home");
    let skips_two = || {
        let listed = run(nuthatch().args(["orchestrator", "list", "--home", &home]).env("NUTHATCH_LOG", "info"));
        assert!(listed.stdout.contains("two"), "{listed:?}");
        listed.stderr.contains("reports that two is offline")
    };
    assert!((0..10).any(|_| skips_two()), "a command does not wait for a node that a majority reports");

    cluster.lose("three");
    assert!(!skips_two(), "the word of one orchestrator is not enough");
    let status = cluster.fleet.operator(&["cluster", "status"]);
    status.fails(1, "retry", &["1 of 3"]);
    assert_eq!(status.json()["warnings"].as_array().map(Vec::len), Some(2), "{status:?}");
    let reachable = |node: &Value| node["reachable"].as_bool().unwrap();
    assert_eq!(status.json()["orchestrators"].as_array().unwrap().iter().filter(|node| reachable(node)).count(), 1);
    // A newcomer cannot be admitted by a minority: nothing is signed.
    let four = cluster.start("four");
    cluster.rooted(&["orchestrator", "add", &four]).fails(1, "retry", &["only 1 of 3"]);
    assert_eq!(cluster.fleet.operator(&["cluster", "status"]).json()["keyset"], 1);
}

#[test]
#[ignore = "variation"]
fn invalid_new_orchestrators_are_refused() {
    let mut cluster = Cluster::of(&["one"]);
    let one = cluster.node("one").said.clone();
    let two = cluster.start("two");
    let (_, address) = two.split_once('=').unwrap();
    let (bare, code) = address.split_once('#').unwrap();
    cluster.rooted(&["orchestrator", "add", &format!("one={address}")]).fails(1, "invalid", &["\"one\"", "--replace"]);
    let wrong = format!("two={bare}#{}", one[1]);
    cluster.rooted(&["orchestrator", "add", &wrong]).fails(1, "denied", &[bare, "printed", &one[1]]);
    let unused = format!("127.0.0.1:{}", reserve_port());
    cluster.rooted(&["orchestrator", "add", &format!("two={unused}#{code}")]).fails(1, "retry", &[&unused]);
    let garbled = cluster.rooted(&["orchestrator", "add", &format!("two={bare}#{}", &code[1..])]);
    garbled.fails(2, "usage", &["is not a valid code", "16 letters and digits"]);
    put(&cluster.fleet.path("passphrase"), "wrong\n");
    cluster.rooted(&["orchestrator", "add", &two]).fails(1, "denied", &["passphrase"]);
    assert_eq!(cluster.voters(), ["one"]);
}
