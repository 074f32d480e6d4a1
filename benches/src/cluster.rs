//! Up to three orchestrators and a storage, as processes of the release program on 127.0.0.1.
//!
//! Invariant: a restarted orchestrator keeps its address, so that the others can reach it.

use std::{
    fs,
    path::{Path, PathBuf},
};

use actors_operator::AdoptionCandidate;
use protocol::{
    ids::RepositoryId,
    names::ObjectKey,
    record::{Storage, StorageCredential},
};

use crate::{
    error::BenchError,
    node::{self, Node},
    operator::words,
    relay::Relay,
};

/// The orchestrators' names. Three are the fewest that survive the loss of one.
pub const NAMES: [&str; 3] = ["a", "b", "c"];
const ANY_PORT: &str = "127.0.0.1:0";
const BUCKET: &str = "bench";
const PREFIX: &str = "repository";

/// The nodes of a cluster.
pub struct Nodes {
    program: PathBuf,
    work: PathBuf,
    orchestrators: Vec<Orchestrator>,
    endpoint: String,
    _storage: Node,
}

struct Orchestrator {
    candidate: AdoptionCandidate,
    /// `None` while it is stopped.
    node: Option<Node>,
}

impl Nodes {
    /// Starts them, with their data in `work`. The orchestrators wait to be adopted.
    pub fn start(program: &Path, work: &Path) -> Result<Self, BenchError> {
        Self::with_orchestrators(program, work, NAMES.len())
    }

    /// Like `start`, with only the first `count` orchestrators.
    pub fn with_orchestrators(program: &Path, work: &Path, count: usize) -> Result<Self, BenchError> {
        let started = NAMES.iter().take(count).map(|name| {
            let (node, candidate) = start(program, work, name, ANY_PORT)?;
            Ok(Orchestrator { candidate, node: Some(node) })
        });
        let orchestrators = started.collect::<Result<_, BenchError>>()?;
        let credential = credential();
        let access = node::write(work, "access-key", &credential.access_key)?;
        let secret = node::write(work, "secret-key", &credential.secret_key)?;
        let roles = format!(
            "roles = [\"storage\"]\n[storage]\nlisten = {ANY_PORT:?}\nbucket = {BUCKET:?}\ndir = {:?}\naccess_key_file = {access:?}\nsecret_key_file = {secret:?}\n",
            work.join("objects"),
        );
        let (storage, [endpoint]) = Node::start(program, work, "storage", &roles, ["serving "])?;
        let program = program.to_owned();
        let work = work.to_owned();
        Ok(Self { program, work, orchestrators, endpoint, _storage: storage })
    }

    /// Puts a relay without delay in front of the storage. `storage` names the relay from then on.
    pub fn add_relay(&mut self) -> Result<Relay, BenchError> {
        let relay = Relay::start(&self.endpoint)?;
        self.endpoint = relay.endpoint();
        Ok(relay)
    }

    /// The orchestrators' names.
    pub fn names(&self) -> &'static [&'static str] {
        &NAMES[..self.orchestrators.len()]
    }

    /// The arguments that name the storage and its credential, with `option` before its address.
    pub fn storage_arguments(&self, option: &str) -> Vec<String> {
        let mut arguments = words(&[option, &self.endpoint, "--bucket", BUCKET, "--prefix", PREFIX]);
        for (word, file) in [("--access-key-file", "access-key"), ("--secret-key-file", "secret-key")] {
            arguments.extend([word.into(), self.work.join(file).display().to_string()]);
        }
        arguments
    }

    /// The orchestrators' names, addresses and adoption codes.
    pub fn candidates(&self) -> Vec<AdoptionCandidate> {
        self.orchestrators.iter().map(|orchestrator| orchestrator.candidate.clone()).collect()
    }

    /// The storage, as a repository of this id.
    pub fn storage(&self, repository: RepositoryId) -> Storage {
        Storage {
            repository,
            name: "main".into(),
            endpoint: self.endpoint.clone(),
            region: "us-east-1".into(),
            bucket: BUCKET.into(),
            prefix: PREFIX.into(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
            credential: Default::default(),
        }
    }

    /// The process of an orchestrator.
    pub fn orchestrator(&self, name: &str) -> Option<u32> {
        self.orchestrators.iter().find(|one| one.candidate.name == name)?.node.as_ref().map(Node::id)
    }

    /// The processes of the orchestrators that run.
    pub fn orchestrators(&self) -> Vec<u32> {
        self.orchestrators.iter().filter_map(|one| one.node.as_ref()).map(Node::id).collect()
    }

    /// The data directory of an orchestrator.
    pub fn directory(&self, name: &str) -> PathBuf {
        self.work.join(name)
    }

    /// Kills an orchestrator.
    pub fn stop(&mut self, name: &str) {
        self.orchestrators.iter_mut().filter(|one| one.candidate.name == name).for_each(|one| one.node = None);
    }

    /// Kills an orchestrator and deletes its data directory.
    pub fn lose(&mut self, name: &str) -> Result<(), BenchError> {
        self.stop(name);
        let directory = self.directory(name);
        fs::remove_dir_all(&directory).map_err(|error| BenchError::about("remove", &directory, &error))
    }

    /// Starts an orchestrator that was stopped or lost.
    pub fn again(&mut self, name: &str) -> Result<(), BenchError> {
        for one in self.orchestrators.iter_mut().filter(|one| one.candidate.name == name) {
            let (node, candidate) = start(&self.program, &self.work, name, &one.candidate.address)?;
            *one = Orchestrator { candidate, node: Some(node) };
        }
        Ok(())
    }
}

/// The file in which the built-in storage under `work` keeps an object.
pub fn object(work: &Path, key: &ObjectKey) -> PathBuf {
    work.join(format!("objects/buckets/{BUCKET}/{PREFIX}/{key}="))
}

/// Creates the file of an object in the built-in storage under `work`, without a request.
pub fn create_object(work: &Path, key: &ObjectKey) -> Result<fs::File, BenchError> {
    let path = object(work, key);
    let created = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::File::create(&path));
    created.map_err(|error| BenchError::about("write", &path, &error))
}

/// An orchestrator as commands name it.
pub fn argument(candidate: &AdoptionCandidate) -> String {
    format!("{}={}#{}", candidate.name, candidate.address, candidate.code)
}

/// The storage's credential.
pub fn credential() -> StorageCredential {
    StorageCredential::new("bench-access", "bench-secret-0123456789abcdef")
}

fn start(program: &Path, work: &Path, name: &str, listen: &str) -> Result<(Node, AdoptionCandidate), BenchError> {
    let roles = format!("roles = [\"orchestrator\"]\nlisten = {listen:?}\n");
    let (node, [address, code]) = Node::start(program, work, name, &roles, ["listening on ", "code "])?;
    let code =
        code.parse().map_err(|error| BenchError(format!("orchestrator {name} says its code is {code}: {error}")))?;
    Ok((node, AdoptionCandidate { name: name.into(), address, public_address: None, code }))
}
