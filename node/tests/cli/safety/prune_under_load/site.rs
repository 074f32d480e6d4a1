//! Orchestrators whose storage is behind the proxy, and commands that run in the background.

use std::{
    env::var,
    fs::{self, File},
    path::PathBuf,
    process::Command,
    thread,
    time::Duration,
};

use hyper::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use testkit::Process;

use super::proxy::Proxy;
use crate::{
    storage::trash::open_store,
    support::{
        agent::polls_every,
        fleet::{Done, Fleet, Node, nuthatch, put, run},
        host::split_line,
    },
};

const ORCHESTRATORS: [&str; 3] = ["one", "two", "three"];
/// The time after which the test gives up waiting. Nothing should come near it.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// Repeats `attempt` until it has a result, or the time is over.
pub fn poll<T>(timeout: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    polls_every(Duration::from_millis(300), timeout).find_map(|()| attempt())
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// A cluster with the storage `main` and the domain `laptops`.
pub struct Site {
    orchestrators: Vec<Node>,
    pub proxy: Proxy,
    bucket: String,
    pub fleet: Fleet,
}

impl Site {
    pub fn start() -> Self {
        Self::with_orchestrators(ORCHESTRATORS.len())
    }

    /// Uses the S3 of `.ci/rgw start` if `NUTHATCH_TEST_S3` is set, and the built-in storage otherwise.
    pub fn with_orchestrators(count: usize) -> Self {
        let mut fleet = Fleet::waiting();
        fleet.orchestrator.kill();
        let (endpoint, bucket) = match var("NUTHATCH_TEST_S3") {
            Ok(_) => block_on(versioned_bucket(&fleet)),
            Err(_) => (fleet.storage.said[0].clone(), "bucket".into()),
        };
        let mut site = Self { orchestrators: Vec::new(), proxy: Proxy::start(&endpoint), bucket, fleet };
        let mut init = "cluster init --name test".to_owned();
        for name in &ORCHESTRATORS[..count] {
            let config = site.config(name);
            let data = site.fleet.path(name);
            put(&config, &format!("data_dir = {data:?}\nroles = [\"orchestrator\"]\nlisten = \"127.0.0.1:0\"\n"));
            let node = site.start_orchestrator(name);
            init += &format!(" --orchestrator {name}={}#{}", node.said[0], node.said[1]);
            site.orchestrators.push(node);
        }
        site.fleet.rooted(&split_line(&init)).well();
        let mut add = site.admin_command(&format!("storage add main --json --endpoint {}", site.proxy.endpoint));
        run(site.with_bucket(&mut add)).well();
        site.admin("domain create laptops --storage main").well();
        site
    }

    fn config(&self, name: &str) -> PathBuf {
        self.fleet.path(&format!("{name}.toml"))
    }

    fn start_orchestrator(&self, name: &str) -> Node {
        Node::start(&self.config(name), &["listening on ", "code "])
    }

    /// Adds the options that name the bucket and its credential.
    pub fn with_bucket<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.args(["--bucket", &self.bucket, "--prefix", "fleet"]);
        command.args(["--access-key-file", &self.fleet.file("access"), "--secret-key-file", &self.fleet.file("secret")])
    }

    /// A command of the admin, given as one line.
    pub fn admin_command(&self, line: &str) -> Command {
        let mut command = nuthatch();
        command.args(split_line(line)).arg("--home").arg(self.fleet.path("home"));
        command
    }

    pub fn admin(&self, line: &str) -> Done {
        run(self.admin_command(line).arg("--json"))
    }

    /// The line of `cluster status` that says what the prune is doing.
    pub fn activity(&self) -> String {
        let status = run(&mut self.admin_command("cluster status")).stdout;
        status.lines().find(|line| line.starts_with("Pruning of")).unwrap_or_default().to_owned()
    }

    fn leader(&self) -> usize {
        let leader = || {
            let status = self.admin("cluster status").json();
            let node = status["orchestrators"].as_array()?.iter().find(|node| node["leader"] == true)?;
            ORCHESTRATORS.iter().position(|name| node["name"] == *name)
        };
        poll(TIMEOUT, leader).expect("no leader was elected")
    }

    /// Sends SIGKILL to the leader, and returns its number.
    pub fn kill_leader(&mut self) -> usize {
        let leader = self.leader();
        self.orchestrators[leader].kill();
        leader
    }

    /// Starts a killed orchestrator again, once another one leads.
    pub fn restart_after_election(&mut self, killed: usize) {
        assert_ne!(self.leader(), killed);
        self.orchestrators[killed] = self.start_orchestrator(ORCHESTRATORS[killed]);
    }

    pub fn kill_orchestrators(&mut self) {
        self.orchestrators.clear();
    }

    /// The bytes of all objects of every kind. Trash and old versions are not listed.
    pub fn stored_bytes(&self) -> u64 {
        let listed = block_on(async { open_store(&self.fleet, &self.proxy.endpoint, &self.bucket).list("").await });
        listed.unwrap().iter().map(|(_, len)| len).sum()
    }

    /// Starts a command whose output goes to files of this name.
    pub fn spawn(&self, name: &str, command: &mut Command) -> Background {
        let logs = ["stdout", "stderr"].map(|kind| self.fleet.path(&format!("{name}.{kind}")));
        command.stdout(File::create(&logs[0]).unwrap()).stderr(File::create(&logs[1]).unwrap());
        Background { child: Process(command.spawn().unwrap()), logs }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for name in ORCHESTRATORS.iter().filter(|_| thread::panicking()) {
            let log = fs::read_to_string(self.config(name).with_extension("log")).unwrap_or_default();
            eprintln!("The log of {name}:\n{log}");
        }
    }
}

/// Makes a bucket that delays deletion, and writes its credential. Returns the endpoint and the bucket's name.
async fn versioned_bucket(fleet: &Fleet) -> (String, String) {
    let [endpoint, owner_key, owner_secret, minter] =
        ["S3_ENDPOINT", "S3_ACCESS_KEY", "S3_SECRET_KEY", "S3_MINTER_ID"].map(|name| var(name).unwrap());
    let bucket = format!("prune-{}", &blake3::hash(fleet.file("").as_bytes()).to_hex()[..16]);
    let owner = s3::Client::builder(&endpoint)
        .unwrap()
        .region("us-east-1")
        .auth(s3::Auth::Static(s3::Credentials::new(&*owner_key, &*owner_secret).unwrap()))
        .addressing_style(s3::AddressingStyle::Path)
        .build()
        .unwrap();
    owner.buckets().create(&bucket).send().await.unwrap();
    let statement = json!({
        "Effect": "Allow",
        "Principal": { "AWS": [format!("arn:aws:iam:::user/{minter}")] },
        "Action": ["s3:PutObject", "s3:GetObject", "s3:ListBucket", "s3:DeleteObject"],
        "Resource": [format!("arn:aws:s3:::{bucket}"), format!("arn:aws:s3:::{bucket}/*")],
    });
    let policy = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
    let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>".to_owned();
    for (name, document) in [("policy", policy), ("versioning", versioning)] {
        let request = owner.objects().presign(Method::PUT, &bucket, "").query_param(name, "").build().unwrap();
        let http = reqx::prelude::Client::builder(&endpoint).build().unwrap();
        assert!(http.put(request.url.to_string()).body(document).send_response().await.unwrap().status().is_success());
    }
    put(&fleet.path("access"), &var("S3_MINTER_ACCESS_KEY").unwrap());
    put(&fleet.path("secret"), &var("S3_MINTER_SECRET_KEY").unwrap());
    (endpoint, bucket)
}

/// A command that is killed when it is dropped.
pub struct Background {
    child: Process,
    logs: [PathBuf; 2],
}

impl Background {
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child.0), signal).unwrap();
    }

    /// Lets it go on if it was stopped, and waits for its end.
    #[track_caller]
    pub fn finish(mut self) -> Done {
        self.signal(Signal::CONT);
        let status = poll(TIMEOUT, || self.child.0.try_wait().unwrap());
        let [stdout, stderr] = self.logs.each_ref().map(|log| fs::read_to_string(log).unwrap());
        assert!(status.is_some(), "the command has not ended: {stdout}{stderr}");
        Done { code: status.and_then(|status| status.code()).unwrap_or(-1), stdout, stderr }
    }
}
