//! Two real accounts read their own files through the agent's socket, and nobody else's.

use std::{
    fs::{self, Permissions},
    io::{Read as _, Write as _},
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _, chown},
        net::UnixStream,
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::Command,
};

use nix::unistd::User;
use protocol::{
    codec,
    failure::{Code, Failure},
    format::{
        chunk::{ChunkRef, PayloadCodec, Under},
        node,
        tree::{self, Branch, Entry, EntryContent, Names},
    },
    local::{
        HEADER_LEN, Request,
        files::{Chunks, FileRequest, KnownSnapshots, OwnExcerpt, OwnNames, SnapshotSource},
        frame,
    },
};
use repo::Snapshot;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    restore::mount::Mounted,
    support::{
        agent::eventually,
        fleet::{Done, Fleet, Node, nuthatch, put, run},
        trees::{copy_tree, noise},
    },
    web::fleet_page::Web,
};

const SOCKET: &str = "run/agent.sock";

/// An account of this machine, which is removed when this is dropped.
pub struct Account {
    name: String,
    uid: u32,
    gid: u32,
    pub home: PathBuf,
    /// The directory of the fleet.
    work: PathBuf,
}

impl Account {
    /// Makes the account with a home that has the file `docs/NAME-thesis`.
    fn new(fleet: &Fleet, name: &str) -> Self {
        let home = fleet.path(&format!("people/{name}"));
        let unique = blake3::hash(home.as_os_str().as_encoded_bytes()).to_hex();
        let login = format!("nuthatch-{name}-{}", &unique[..8]);
        let mut useradd = Command::new("useradd");
        useradd.args(["--no-create-home", "--no-log-init", "--home-dir"]).arg(&home).arg(&login);
        // It fails while another test changes the accounts.
        eventually(|| run(&mut useradd), |done| done.code == 0);
        let user = User::from_name(&login).unwrap().unwrap();
        let account = Self { name: login, uid: user.uid.as_raw(), gid: user.gid.as_raw(), home, work: fleet.path("") };

        let thesis = account.home.join(format!("docs/{name}-thesis"));
        put(&thesis, &thesis_of(name));
        for path in thesis.ancestors().take(3) {
            account.give(path);
        }
        fs::set_permissions(&account.home, Permissions::from_mode(0o700)).unwrap();
        account
    }

    pub fn give(&self, path: &Path) {
        chown(path, Some(self.uid), Some(self.gid)).unwrap();
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(self.work.join("nuthatch"));
        command.args(args).uid(self.uid).gid(self.gid).current_dir(&self.home);
        command.env_clear().env("HOME", &self.home).env("NUTHATCH_SOCKET", self.work.join(SOCKET));
        command
    }

    fn run(&self, args: &[&str]) -> Done {
        run(self.command(args).arg("--json"))
    }

    fn file(&self, name: &str) -> String {
        self.home.join(name).to_str().unwrap().to_owned()
    }

    /// The paths that `ls` shows this user in the directory of the homes.
    fn listed(&self) -> Vec<String> {
        let done = self.run(&["ls", "latest", "--recursive"]);
        assert_eq!(done.code, 0, "{done:?}");
        let entries = done.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let people = format!("{}people/", self.work.display());
        entries.filter_map(|entry| Some(entry["path"].as_str()?.strip_prefix(&people)?.to_owned())).collect()
    }

    /// Connects to the socket as this user. Linux takes the peer's identity from the connecting thread.
    fn connect(&self) -> Socket {
        let uid = rustix::process::Uid::from_raw(self.uid);
        let address = self.work.join(SOCKET);
        let connecting = std::thread::spawn(move || {
            rustix::thread::set_thread_uid(uid).unwrap();
            UnixStream::connect(address).unwrap()
        });
        Socket(connecting.join().unwrap())
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        eventually(|| run(Command::new("userdel").args(["--force", &self.name])), |done| done.code == 0);
    }
}

/// A text that is too long to be stored in its directory's node.
pub fn thesis_of(name: &str) -> String {
    format!("the thesis of {name}\n").repeat(200)
}

/// A machine with a running agent and two users, whose homes have not been backed up yet.
pub struct Machine {
    pub ann: Account,
    pub bob: Account,
    agent: Node,
    fleet: Fleet,
}

impl Machine {
    pub fn new() -> Self {
        let fleet = Fleet::ready().with_source(&["schedule=manual", "local_users=status,restore"]);
        fleet.enroll("c", &fleet.token(&[])).well();
        fs::set_permissions(fleet.dir.path(), Permissions::from_mode(0o755)).unwrap();
        // The build directory may be closed to other users.
        let copied = Command::new("install").arg(nuthatch().get_program()).arg(fleet.path("nuthatch")).status();
        assert!(copied.unwrap().success());
        let ann = Account::new(&fleet, "ann");
        let bob = Account::new(&fleet, "bob");
        let agent = start_agent(&fleet);
        eventually(|| ann.run(&["snapshots"]), |done| done.code == 0);
        Self { ann, bob, agent, fleet }
    }

    pub fn back_up(&self) {
        self.fleet.client("c", &["snapshot", "create", &self.fleet.file("people")]).well();
    }
}

fn start_agent(fleet: &Fleet) -> Node {
    let config = fleet.path("c.toml");
    put(&config, &format!("data_dir = {:?}\nroles = [\"client\"]\n[client]\nrefresh = \"1s\"\n", fleet.path("c")));
    let mut program = nuthatch();
    program.env("NUTHATCH_SOCKET", fleet.path(SOCKET));
    Node::start_as(program, &config, &["client "])
}

/// A connection on which a test sends the requests itself.
struct Socket(UnixStream);

impl Socket {
    fn call<T: DeserializeOwned>(&mut self, request: FileRequest) -> Result<T, Failure> {
        self.0.write_all(&frame(&Request::Files(request))).unwrap();
        let mut header = [0; HEADER_LEN];
        self.0.read_exact(&mut header).unwrap();
        let mut body = vec![0; u32::from_be_bytes(header) as usize];
        self.0.read_exact(&mut body).unwrap();
        codec::decode("answer", &body).unwrap()
    }

    /// The reference to the caller's home in the newest snapshot. Each directory above it must have one entry.
    fn home(&mut self) -> (SnapshotSource, Branch) {
        let KnownSnapshots { list, .. } = self.call(FileRequest::KnownSnapshots).unwrap();
        let newest = list.records.last().unwrap();
        let own: Option<OwnExcerpt> = self.call(FileRequest::Excerpt(newest.id)).unwrap();
        let excerpt = own.unwrap().excerpt;
        assert!(excerpt.commit.ring.0.is_empty() && excerpt.commit.manifest.0.is_empty());

        let mut branch = Snapshot::of_excerpt(&excerpt).unwrap().manifest.root_directory().remove(0);
        for sealed in excerpt.nodes.iter().rev() {
            let (needs, codec, data) = node::decrypt(&sealed.0, &branch.node).unwrap();
            let is_raw = codec == PayloadCodec::Raw;
            let body = if is_raw { data } else { zstd::decode_all(&data[..]).unwrap() };
            let names = tree::decode(&node::Node { needs, body }, &branch).unwrap();
            let [Entry { what: EntryContent::Directory { content }, .. }] = &entries(names)[..] else {
                panic!("{branch:?}")
            };
            branch = content[0].clone();
        }
        (SnapshotSource::of(newest), branch)
    }
}

fn entries(names: Names) -> Vec<Entry> {
    let Names::Entries(entries) = names else { panic!("a small directory has one node") };
    entries
}

#[test]
#[ignore = "needs root"]
fn two_accounts_read_their_own_files_and_nobody_elses() {
    let mut machine = Machine::new();
    let Machine { ann, bob, fleet, .. } = &machine;
    put(&fleet.path("people/root-secret"), &thesis_of("root"));
    put(&ann.home.join("root-locked/ann-inside"), "hers, in a directory of root");
    ann.give(&ann.home.join("root-locked/ann-inside"));
    fs::hard_link(fleet.path("people/root-secret"), ann.home.join("link-to-root")).unwrap();
    fs::hard_link(bob.home.join("docs/bob-thesis"), ann.home.join("link-to-bob")).unwrap();
    machine.back_up();
    // A newer snapshot without their files must not be their `latest`.
    fleet.back_up("c").well();
    assert_eq!(ann.run(&["snapshots"]).well()["snapshots"].as_array().unwrap().len(), 1);

    for (user, name, other) in [(ann, "ann", bob), (bob, "bob", ann)] {
        assert_eq!(user.listed(), [name.to_owned(), format!("{name}/docs"), format!("{name}/docs/{name}-thesis")]);
        let found = user.run(&["find", "*-*"]);
        let own = user.file(&format!("docs/{name}-thesis"));
        assert!(found.stdout.contains(&own), "{found:?}");
        for hidden in [&*other.file(""), "root-", "link-to", "ann-inside"] {
            assert!(!found.stdout.contains(hidden), "{hidden}: {found:?}");
        }
        for path in [
            other.file("docs"),
            fleet.file("people/root-secret"),
            ann.file("link-to-root"),
            ann.file("link-to-bob"),
            ann.file("root-locked/ann-inside"),
        ] {
            user.run(&["restore", &format!("latest:{path}"), "stolen"]).fails(1, "not_found", &[]);
        }

        fs::remove_file(&own).unwrap();
        user.run(&["restore", &format!("latest:{own}"), "docs"]).well();
        assert_eq!(fs::read_to_string(&own).unwrap(), thesis_of(name));
        assert_eq!(fs::metadata(&own).unwrap().uid(), user.uid);
    }
    ann.run(&["verify"]).fails(1, "invalid", &["sudo"]);
    ann.run(&["restore", "latest", "out", "--delete"]).fails(1, "invalid", &["sudo"]);

    machine.back_up();
    speak_to_the_socket(&machine);

    // A reference outlives the agent that has made it, and ends with the right.
    let (source, branch) = machine.ann.connect().home();
    machine.agent.kill();
    machine.agent = start_agent(&machine.fleet);
    eventually(|| machine.ann.run(&["status"]), |done| done.code == 0);
    let request = FileRequest::OwnNames { source, branch };
    let mut socket = machine.ann.connect();
    eventually(|| socket.call::<OwnNames>(request.clone()), Result::is_ok).unwrap();
    machine.fleet.set("cluster", &["local_users=status"]);
    eventually(|| socket.call::<OwnNames>(request.clone()).err().map(|it| it.code), |code| *code == Some(Code::Denied));
    machine.ann.run(&["ls", "latest"]).fails(1, "denied", &["local_users"]);
}

/// Ann has all that the socket gives her, and even Bob's reference to his home.
fn speak_to_the_socket(machine: &Machine) {
    let (source, bobs) = machine.bob.connect().home();
    let mut socket = machine.ann.connect();
    let (_, anns) = socket.home();
    let home = entries(socket.call::<OwnNames>(FileRequest::OwnNames { source, branch: anns.clone() }).unwrap().names);
    assert_eq!(home.iter().map(|entry| &entry.name.0[..]).collect::<Vec<_>>(), [b"docs"]);

    let with_filter = |under| Branch { node: ChunkRef { under, ..anns.node }, ..anns.clone() };
    let as_bob = with_filter(Under::Own(machine.bob.uid));
    for branch in [bobs.clone(), as_bob, with_filter(Under::Own(0)), with_filter(Under::Generation(0))] {
        assert_eq!(socket.call::<OwnNames>(FileRequest::OwnNames { source, branch }).unwrap_err().code, Code::Denied);
    }

    let chunks: Chunks = socket.call(FileRequest::Chunks { source, ids: vec![anns.node.id, bobs.node.id] }).unwrap();
    assert_eq!(chunks.len(), 2);
    for (sealed, branch) in chunks.into_iter().zip([anns, bobs]) {
        assert!(node::decrypt(&sealed.unwrap().0, &branch.node).is_err(), "the stored node is readable");
    }
}

#[test]
#[ignore = "needs root"]
fn user_of_a_cloned_machine_cannot_read_a_namesakes_files() {
    let mut machine = Machine::new();
    machine.back_up();
    machine.agent.kill();
    copy_tree(&machine.fleet.path("c"), &machine.fleet.path("clone"));
    machine.agent = start_agent(&machine.fleet);
    let Machine { ann, fleet, .. } = &machine;

    // On the clone, another person uses the account with Ann's name, number and home.
    let diary = ann.file("diary");
    put(diary.as_ref(), &thesis_of("a namesake"));
    ann.give(diary.as_ref());
    let foreign = fleet.client("clone", &["backup", &fleet.file("people")]).well();
    let foreign = foreign["snapshot"].as_str().unwrap();
    fs::remove_file(&diary).unwrap();

    // The agent fills its catalog first. The machines then take turns, which reveals the clone without a new snapshot.
    eventually(|| ann.run(&["snapshots"]), |done| done.code == 0);
    let take_turns = || ["clone", "c"].map(|name| fleet.client(name, &["snapshots"]).stderr);
    eventually(take_turns, |[_, warnings]| warnings.contains("keys are also in use on"));

    assert_eq!(ann.listed(), ["ann", "ann/docs", "ann/docs/ann-thesis"]);
    assert!(!ann.run(&["find", "diary"]).stdout.contains(&diary));
    ann.run(&["restore", &format!("{foreign}:{diary}"), "stolen"]).fails(1, "not_found", &[]);
    // The agent itself must refuse, whatever the user's program leaves out.
    let excerpt: Option<OwnExcerpt> = ann.connect().call(FileRequest::Excerpt(foreign.parse().unwrap())).unwrap();
    assert!(excerpt.is_none());
    fleet.client("c", &["restore", &format!("{foreign}:{diary}"), &fleet.file("by-root")]).well();
}

/// Many containers let only root open `/dev/fuse`, so root is the user here. The agent treats it like any other.
#[test]
#[ignore = "needs root and FUSE"]
fn mount_through_the_agent_shows_only_the_users_own_files() {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "local_users=status,restore"]);
    fleet.enroll("c", &fleet.token(&[])).well();
    let home = User::from_uid(0.into()).unwrap().unwrap().dir;
    let directory = tempfile::tempdir_in(home).unwrap();
    let large = noise("own", 3 << 20);
    fs::write(directory.path().join("own"), &large).unwrap();
    put(&directory.path().join("foreign"), "of somebody else");
    chown(directory.path().join("foreign"), Some(4321), None).unwrap();
    fleet.client("c", &["snapshot", "create", directory.path().to_str().unwrap(), &fleet.file("source")]).well();
    let _agent = start_agent(&fleet);

    let command = |args: &[&str]| {
        let mut command = nuthatch();
        command.args(args).env("NUTHATCH_SOCKET", fleet.path(SOCKET));
        command
    };
    eventually(|| run(&mut command(&["snapshots"])), |done| done.code == 0);
    let mounted = Mounted::start(command(&["mount"]), fleet.path("mount"));
    let shown = mounted.path("latest", directory.path());
    assert_eq!(fs::read_dir(&shown).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>(), ["own"]);
    assert!(fs::read(shown.join("own")).unwrap() == large);
    assert!(!mounted.path("latest", &fleet.path("source")).exists());
}

#[test]
#[ignore = "needs root"]
fn status_says_whether_the_callers_own_home_is_covered() {
    let Machine { ann, bob, fleet, .. } = &Machine::new();
    let homes = || [ann, bob].map(|user| user.run(&["status"]).well()["home"].clone());
    let headlines = || [ann, bob].map(|user| run(&mut user.command(&["status"])).stdout.lines().take(1).collect());
    let sources = |path: &str| format!("sources={}", fleet.file(path));
    let exclude = |path: &str| format!("exclude={}", fleet.file(path));
    std::os::unix::fs::symlink("people", fleet.path("link")).unwrap();

    fleet.client("c", &["backup"]).well();
    fleet.set("cluster", &[&sources("people/ann"), "retention_holds=off"]);
    eventually(homes, |homes| *homes == ["pending", "outside"]);
    fleet.client("c", &["backup"]).well();
    let expected = ["This computer is backed up.", "Your home folder is not backed up."];
    eventually(headlines, |headlines: &[String; 2]| *headlines == expected);

    for (source, excluded, expected) in [
        ("people/*/docs", "nothing", ["partial", "partial"]),
        ("people", "people/bob", ["covered", "outside"]),
        ("people/*", "people/ann", ["outside", "covered"]),
        ("people", "people/bob/*", ["covered", "outside"]),
        ("link", "link/ann", ["outside", "covered"]),
        ("link/*", "nothing", ["covered", "covered"]),
    ] {
        fleet.set("cluster", &[&sources(source), &exclude(excluded)]);
        fleet.client("c", &["backup"]).well();
        eventually(|| (source, excluded, homes()), |(.., homes)| *homes == expected);
        let listing = fleet.client("c", &["ls", "latest", "--recursive"]).stdout;
        assert_eq!(["ann-thesis", "bob-thesis"].map(|name| listing.contains(name)), expected.map(|it| it != "outside"));
    }
}

#[test]
#[ignore = "needs root"]
fn my_backups_hides_dot_folders_and_searches_by_words() {
    let machine = Machine::new();
    let ann = &machine.ann;
    for name in ["Taxes/2025.pdf", ".cache/taxes-2025.tmp"] {
        let file = ann.home.join(name);
        put(&file, "content");
        for path in file.ancestors().take(2) {
            ann.give(path);
        }
    }
    machine.back_up();
    let web = Web::start_my_backups(ann.command(&["web", "--json"]));

    let first = web.get("/restore").is(200, &["Taxes", " autofocus", "Show 1 hidden item<"]);
    assert!(!first.body.contains(".cache"));
    web.get("/restore?hidden=true").is(200, &[".cache", "Hide 1 hidden item<"]);

    let search = |query: &str| web.get(&format!("/restore/search?pattern={query}"));
    search("taxes+2025").is(200, &["1 result in", "2025.pdf", "Also search hidden"]);
    search("taxes+2025&hidden=true").is(200, &["2 results in", "taxes-2025.tmp"]);
    search(".cache").is(200, &["1 result in"]);
    assert_eq!(ann.run(&["find", "taxes", "2025"]).well()["paths"], 2);

    compare_and_tick_only_own_files(&machine, &web);
}

fn compare_and_tick_only_own_files(machine: &Machine, web: &Web) {
    let Machine { ann, bob, .. } = machine;
    for (account, name) in [(ann, "docs/ann-letter"), (ann, ".cache/ann-thumb"), (bob, "docs/bob-letter")] {
        put(&account.home.join(name), "a letter");
        account.give(&account.home.join(name));
    }
    put(&ann.home.join("docs/of-root"), "a secret");
    machine.back_up();

    web.get("/my-backups").is(200, &["/restore/growth"]);
    let growth = web.get("/restore/growth").is(200, &["What grew", "ann-letter"]);
    assert!(!growth.body.contains("bob-letter") && !growth.body.contains("of-root"), "{growth:?}");

    let people = machine.fleet.file("people");
    let changes = web.get(&format!("/restore/changes?path={people}")).is(200, &["ann-letter", "hidden items"]);
    assert!(!changes.body.contains("ann-thumb"));
    let all = web.get(&format!("/restore/changes?path={people}&hidden=true")).is(200, &["ann-thumb"]);
    assert!(!all.body.contains("bob-letter") && !all.body.contains("of-root"), "{all:?}");
    assert_ne!(web.get(&format!("/restore/changes?path={people}/bob")).status, 200);

    let snapshot = all.between("<option value=\"", "\"");
    let ticked = |route: &str, pick: &str| {
        web.get(&format!("/restore/{route}?snapshot={snapshot}&path={people}&pick=ann/docs/ann-thesis&pick={pick}"))
    };
    for pick in ["bob", "bob/docs/bob-letter", "ann/docs/of-root", "ann/../bob"] {
        for route in ["confirm", "download/tar"] {
            let status = ticked(route, pick).status;
            assert!([400, 403, 404].contains(&status), "{route} {pick}: {status}");
        }
    }
    let tar = ticked("download/tar", "ann/docs").is(200, &["a letter"]);
    assert!(!tar.body.contains("a secret") && !tar.body.contains("bob-"));
}
