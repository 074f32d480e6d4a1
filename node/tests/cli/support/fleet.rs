//! The test fixture: one orchestrator, a storage and any clients that a test needs, in the test's own directory.

use std::{
    fs::Permissions,
    io::Write as _,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use actors_operator::ExpectedMarker;
use node_session::{
    session::OperatorSession,
    storage::{args::BucketArgs, location::read_storage},
};
use protocol::{
    crypto::aead::Cipher,
    ids::RepositoryId,
    record::{StorageCredential, Trust},
};
use serde_json::Value;
use tempfile::TempDir;
use testkit::Process;

use crate::support::{
    host::{isolated, reserve_port},
    trees::{assert_same_content, restored_path},
};

/// The usual paths of libfaketime.
pub const FAKETIME: [&str; 2] =
    ["/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1", "/usr/lib/faketime/libfaketimeMT.so.1"];

/// The output and exit code of a command.
#[derive(Debug)]
pub struct Done {
    /// Its exit code.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Done {
    /// The object on the last line of stdout.
    #[track_caller]
    pub fn json(&self) -> Value {
        let last = self.stdout.lines().last().unwrap_or_default();
        serde_json::from_str(last).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Asserts success and returns the JSON result.
    #[track_caller]
    pub fn well(&self) -> Value {
        let json = self.json();
        assert!(self.code == 0 && json["ok"] == true, "{self:?}");
        json
    }

    /// Checks that it failed with this code and words.
    #[track_caller]
    pub fn fails(&self, exit: i32, code: &str, words: &[&str]) {
        let json = self.json();
        assert_eq!(
            (self.code, &json["ok"], &json["code"]),
            (exit, &Value::Bool(false), &Value::from(code)),
            "{self:?}"
        );
        let said = [&json["message"], &json["hint"]].map(|text| text.as_str().unwrap_or_default()).join(" ");
        for word in words.iter() {
            assert!(said.contains(word), "{word:?} is not said: {said}");
        }
    }
}

/// The program that was built, or the one that `NUTHATCH_TEST_PROGRAM` names, such as an earlier release.
pub fn nuthatch() -> Command {
    let program = std::env::var_os("NUTHATCH_TEST_PROGRAM");
    isolated(program.unwrap_or_else(|| env!("CARGO_BIN_EXE_nuthatch").into()))
}

pub fn run(command: &mut Command) -> Done {
    let output = command.output().unwrap();
    Done {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// A node that runs until it is dropped.
pub struct Node {
    child: Process,
    /// The lines printed at startup, without their prefixes.
    pub said: Vec<String>,
}

impl Node {
    /// Starts a node and waits for one line that starts with each of `words`.
    pub fn start(config: &Path, words: &[&str]) -> Self {
        Self::start_as(nuthatch(), config, words)
    }

    /// Starts a node whose clock is off by so much (`+10d`). It needs libfaketime.
    pub fn start_at(config: &Path, words: &[&str], off: &str) -> Self {
        let faketime = FAKETIME.iter().find(|path| Path::new(path).exists()).expect("libfaketime is installed");
        let mut program = nuthatch();
        program.env("LD_PRELOAD", faketime).env("FAKETIME", off).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        Self::start_as(program, config, words)
    }

    /// The same with a program that was prepared.
    pub fn start_as(mut program: Command, config: &Path, words: &[&str]) -> Self {
        pin_port(config);
        let (child, said) = Process::start_node(program.args(["node", "run"]), config, words).unwrap();
        Self { child, said }
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.child.0), signal).unwrap();
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.0.id()
    }

    /// The resource limits of the process.
    pub fn limits(&self) -> String {
        let path = format!("/proc/{}/limits", self.child.0.id());
        std::fs::OpenOptions::new().read(true).open(path).and_then(std::io::read_to_string).unwrap()
    }

    pub fn wait(mut self) -> Option<i32> {
        self.child.0.wait().unwrap().code()
    }

    /// Asks it to end, and waits until it has.
    pub fn stop(&mut self) {
        self.signal(rustix::process::Signal::TERM);
        self.child.0.wait().unwrap();
    }

    /// Kills it; when this returns it holds nothing any more.
    pub fn kill(&mut self) {
        self.child.kill();
    }
}

pub struct Fleet {
    pub orchestrator: Node,
    pub storage: Node,
    pub dir: TempDir,
}

impl Fleet {
    /// Nodes that wait to be made a cluster.
    pub fn waiting() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        put(&at("access"), "the-access-key\n");
        put(&at("secret"), "the-secret-key\n");
        put(&at("passphrase"), "correct horse battery staple\n");
        put(
            &at("orchestrator.toml"),
            &format!("data_dir = {:?}\nroles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n", at("orchestrator")),
        );
        put(
            &at("storage.toml"),
            &format!(
                "data_dir = {:?}\nroles = [\"storage\"]\n[storage]\nlisten = \"127.0.0.1:0\"\nbucket = \"bucket\"\naccess_key_file = {:?}\nsecret_key_file = {:?}\n",
                at("storage"),
                at("access"),
                at("secret")
            ),
        );
        let orchestrator = Node::start(&at("orchestrator.toml"), &["listening on ", "code "]);
        let storage = Node::start(&at("storage.toml"), &["serving "]);
        Self { orchestrator, storage, dir }
    }

    /// Has the storage be at another address.
    pub fn relocate_storage(&mut self) {
        let config = self.path("storage.toml");
        let old = self.storage.said[0].clone();
        self.storage.kill();
        let text = std::fs::read_to_string(&config).unwrap();
        put(&config, &text.replace(old.trim_start_matches("http://"), "127.0.0.1:0"));
        self.storage = Node::start(&config, &["serving "]);
        assert_ne!(self.storage.said[0], old);
    }

    /// A cluster with a storage and a domain.
    pub fn ready() -> Self {
        let fleet = bare_cluster();
        fleet.add_storage_and_domain();
        fleet
    }

    /// Does the work of `storage add` and `domain create`, without the probe of the storage, which costs more than all
    /// other set-up.
    pub fn add_storage_and_domain(&self) {
        let submit = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(self.submit_storage_and_domain());
        };
        // The test's own thread may already run a runtime.
        std::thread::scope(|scope| scope.spawn(submit).join()).unwrap();
    }

    #[env::boxed]
    async fn submit_storage_and_domain(&self) {
        let session = OperatorSession::open(&self.path("home")).await.unwrap();
        let operator = &session.operator;
        let address = format!("{}/bucket/fleet", self.storage.said[0]);
        let options = BucketArgs { region: Some("us-east-1".into()), ..BucketArgs::default() };
        let mut storage = read_storage(&address, &options, "main").unwrap();
        storage.repository = RepositoryId(session.env().rng.array());
        let credential = StorageCredential::new("the-access-key", "the-secret-key");
        let storage = operator.add_storage(storage, &credential, ExpectedMarker::Nothing).await.unwrap();
        let secrets = operator.make_secrets(Cipher::Aes256Gcm);
        operator.add_domain("laptops", &storage, Trust::Trusting, Default::default(), &secrets).await.unwrap();
        session.close(Ok(())).await.unwrap();
    }

    /// Kills the storage, and starts it again.
    pub fn restart_storage(&mut self) {
        // It holds its directory until it is gone.
        self.storage.kill();
        self.storage = Node::start(&self.path("storage.toml"), &["serving "]);
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A path in the fleet's directory, as a string.
    pub fn file(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    /// A command of the operator that takes the root key.
    pub fn rooted(&self, args: &[&str]) -> Done {
        self.operator(&[args, &["--passphrase-file", &self.file("passphrase")]].concat())
    }

    /// A command of an admin who has another directory.
    pub fn admin(&self, home: &str, args: &[&str]) -> Done {
        run(nuthatch().args(args).arg("--json").arg("--home").arg(self.path(home)))
    }

    /// Has a client back up the directory `source`.
    pub fn back_up(&self, client: &str) -> Done {
        self.client(client, &["snapshot", "create", &self.file("source")])
    }

    /// Fails unless a restore below `target` has brought this path back as it is.
    #[track_caller]
    pub fn assert_restored(&self, path: &str, target: &str) {
        assert_same_content(&self.path(path), &restored_path(&self.path(path), &self.path(target)));
    }

    pub fn init(&self, code: &str) -> Done {
        let address = format!("a={}#{code}", self.orchestrator.said[0]);
        let passphrase = self.path("passphrase");
        self.operator(&[
            "cluster",
            "init",
            "--name",
            "test",
            "--orchestrator",
            &address,
            "--passphrase-file",
            passphrase.to_str().unwrap(),
        ])
    }

    pub fn add_storage(&self, name: &str, more: &[&str]) -> Done {
        let access = self.path("access");
        let secret = self.path("secret");
        let mut args = vec!["storage", "add", name, "--bucket", "bucket"];
        if !more.contains(&"--prefix") {
            args.extend(["--prefix", "fleet"]);
        }
        args.extend(["--access-key-file", access.to_str().unwrap(), "--secret-key-file", secret.to_str().unwrap()]);
        if !more.contains(&"--endpoint") {
            args.extend(["--endpoint", &self.storage.said[0]]);
        }
        args.extend(more);
        self.operator(&args)
    }

    /// A command of the operator, for scripts.
    pub fn operator(&self, args: &[&str]) -> Done {
        self.admin("home", args)
    }

    /// A command of a client, for scripts.
    pub fn client(&self, name: &str, args: &[&str]) -> Done {
        run(self.client_command(name, args).arg("--json"))
    }

    pub fn client_command(&self, name: &str, args: &[&str]) -> Command {
        let mut command = nuthatch();
        command.args(args).arg("--data-dir").arg(self.path(name));
        command
    }

    pub fn token(&self, more: &[&str]) -> String {
        let made = self.operator(&[&["token", "create", "--domain", "laptops"], more].concat()).well();
        made["token"].as_str().unwrap().to_owned()
    }

    /// Joins with a token on standard input.
    pub fn enroll(&self, name: &str, token: &str) -> Done {
        self.typing(name, &["enroll", "--name", name], token)
    }

    /// A command of a client, with this on standard input.
    pub fn typing(&self, name: &str, args: &[&str], input: &str) -> Done {
        let mut command = self.client_command(name, &[args, &["--json"]].concat());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // It may have ended before it has read everything.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        Done {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

/// A cluster that has neither a storage nor a domain.
pub fn bare_cluster() -> Fleet {
    let fleet = Fleet::waiting();
    fleet.init(&fleet.orchestrator.said[1]).well();
    fleet
}

/// Replaces port 0 in a node's configuration by a reserved port, so that restarts keep the address.
fn pin_port(config: &Path) {
    const ANY_PORT: &str = "\nlisten = \"127.0.0.1:0\"";
    let text = std::fs::read_to_string(config).unwrap();
    if text.contains(ANY_PORT) {
        put(config, &text.replacen(ANY_PORT, &format!("\nlisten = \"127.0.0.1:{}\"", reserve_port()), 1));
    }
}

/// Writes a file, and creates its directory. A new file gets mode 644, whatever the umask is.
pub fn put(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let is_new = !path.exists();
    let mut file = std::fs::File::create(path).unwrap();
    if is_new {
        file.set_permissions(Permissions::from_mode(0o644)).unwrap();
    }
    file.write_all(text.as_bytes()).unwrap();
}
