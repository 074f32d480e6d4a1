//! Three orchestrators and a storage, as processes of the release program on 127.0.0.1.
//!
//! Invariant: a restarted orchestrator keeps its address, so that the others can reach it.

use std::{
    fs,
    path::{Path, PathBuf},
};

use actors_operator::Candidate;
use protocol::{
    ids::RepositoryId,
    names::ObjectKey,
    record::{Storage, StorageCredential},
};

use crate::{
    error::BenchError,
    node::{self, Node},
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
    candidate: Candidate,
    /// `None` while it is stopped.
    node: Option<Node>,
}

impl Nodes {
    /// Starts them, with their data in `work`. The orchestrators wait to be adopted.
    pub fn start(program: &Path, work: &Path) -> Result<Self, BenchError> {
        let started = NAMES.iter().map(|name| {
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

    /// The orchestrators' names, addresses and adoption codes.
    pub fn candidates(&self) -> Vec<Candidate> {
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
            authorities: Vec::new(),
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

/// The storage's credential.
pub fn credential() -> StorageCredential {
    StorageCredential::new("bench-access", "bench-secret-0123456789abcdef")
}

fn start(program: &Path, work: &Path, name: &str, listen: &str) -> Result<(Node, Candidate), BenchError> {
    let roles = format!("roles = [\"orchestrator\"]\nlisten = {listen:?}\n");
    let (node, [address, code]) = Node::start(program, work, name, &roles, ["listening on ", "code "])?;
    let code =
        code.parse().map_err(|error| BenchError(format!("orchestrator {name} says its code is {code}: {error}")))?;
    Ok((node, Candidate { name: name.into(), address, code }))
}
