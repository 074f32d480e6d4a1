//! Configuration of worlds and machines.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::IpAddr,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use actors::net::Trust;

use crate::{
    env::files::User,
    history::recorder::Recorder,
    kernel::{
        Life,
        fault::{Node, Weather},
        lock,
    },
};

/// What a world is like.
#[derive(Debug, Clone)]
pub struct Options {
    /// Whether the bytes of the trace are kept, not only their hash.
    pub keep_trace: bool,
    /// What the links are like at first.
    pub weather: Weather,
    /// How long a sync of a disk takes, in microseconds.
    pub sync_us: Range<u64>,
    /// How long a request to the storage takes at first, in milliseconds.
    pub storage_ms: Range<u64>,
    /// How far wall clocks are off at first, at most, either way.
    pub clock_error: Duration,
    /// The least important events of nodes that go into the trace.
    pub log: tracing::level_filters::LevelFilter,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            keep_trace: false,
            weather: Weather::default(),
            sync_us: 300..4_000,
            storage_ms: 4..40,
            clock_error: Duration::from_millis(300),
            log: tracing::level_filters::LevelFilter::INFO,
        }
    }
}

/// What a machine is like.
#[derive(Debug, Clone)]
pub struct Machine {
    /// Its name: other nodes resolve it.
    pub name: String,
    /// Its address.
    pub address: IpAddr,
    /// As whom its process acts on its files.
    pub user: User,
    /// After how long a process that failed is started again, if it is.
    pub restart_after: Option<Duration>,
}

impl Machine {
    /// A machine whose process is root, and is started again after a second if it fails.
    pub fn new(name: impl Into<String>, address: IpAddr) -> Self {
        let restart_after = Some(Duration::from_secs(1));
        Self { name: name.into(), address, user: User::ROOT, restart_after }
    }
}

/// What a process is told at its start, beside its environment.
#[derive(Debug, Clone)]
pub struct BootInfo {
    /// Which machine it runs on.
    pub node: Node,
    /// How often that was booted, from 1.
    pub life: u64,
    /// The machine's address.
    pub address: IpAddr,
    /// Writes lines of its own into the trace.
    pub tracer: Tracer,
    /// Writes down what it asks for, and what comes of it.
    pub recorder: Recorder,
    /// What people keep elsewhere.
    pub copies: Copies,
}

/// A copy of a client's keys, as people keep it in another place.
#[derive(Debug, Clone)]
pub struct KeyCopy {
    /// Whose it is.
    pub node: Node,
    /// What is in the file.
    pub keys: Vec<u8>,
}

/// All that the machine needs that prunes in the background.
#[derive(Debug, Clone)]
pub struct Invitation {
    /// The token with which it joins.
    pub token: String,
    /// The seed of an admin's key.
    pub admin_seed: [u8; 32],
    /// The orchestrators that the admin trusts.
    pub trust: Trust,
}

/// Such copies, by client, a token, and the root key. What happens to machines does not happen to them.
#[derive(Debug, Clone, Default)]
pub struct Copies(Arc<Mutex<Kept>>);

#[derive(Debug, Default)]
struct Kept {
    keys: BTreeMap<String, KeyCopy>,
    token: Option<String>,
    /// The seeds of the root keys that the cluster has had, in order.
    roots: Vec<[u8; 32]>,
    invitation: Option<Invitation>,
    /// Whether a machine needs an invitation, and has not joined yet.
    is_invitation_open: bool,
}

impl Copies {
    /// Keeps a copy, if there is none yet: people do that once.
    pub fn keep(&self, client: &str, copy: impl FnOnce() -> std::io::Result<KeyCopy>) -> std::io::Result<()> {
        if let Entry::Vacant(place) = lock(&self.0).keys.entry(client.to_owned()) {
            place.insert(copy()?);
        }
        Ok(())
    }

    /// Keeps another copy instead: the client has got new keys.
    pub fn renew(&self, client: &str, copy: KeyCopy) {
        lock(&self.0).keys.insert(client.to_owned(), copy);
    }

    /// All of them.
    pub fn all(&self) -> BTreeMap<String, KeyCopy> {
        lock(&self.0).keys.clone()
    }

    /// Keeps the seed of the cluster's root key, or of the one that follows it.
    pub fn keep_root(&self, root: [u8; 32]) {
        lock(&self.0).roots.push(root);
    }

    /// The seeds of the cluster's root keys, the first one first.
    pub fn roots(&self) -> Vec<[u8; 32]> {
        lock(&self.0).roots.clone()
    }

    /// Keeps a token for a domain of strangers that nobody in the play redeems.
    pub fn keep_token(&self, token: String) {
        lock(&self.0).token = Some(token);
    }

    /// The token has ended with its cluster.
    pub fn forget_token(&self) {
        lock(&self.0).token = None;
    }

    /// Such a token, if there is one.
    pub fn token(&self) -> Option<String> {
        lock(&self.0).token.clone()
    }

    /// Asks the founder of the cluster for an invitation.
    pub fn want_invitation(&self) {
        lock(&self.0).is_invitation_open = true;
    }

    /// Whether a machine has asked for an invitation, and has not joined yet.
    pub fn is_invitation_open(&self) -> bool {
        lock(&self.0).is_invitation_open
    }

    /// Keeps the invitation.
    pub fn invite(&self, invitation: Invitation) {
        lock(&self.0).invitation = Some(invitation);
    }

    /// The invitation, once it was made.
    pub fn invitation(&self) -> Option<Invitation> {
        lock(&self.0).invitation.clone()
    }

    /// Notes that the invited machine has joined.
    pub fn accept_invitation(&self) {
        lock(&self.0).is_invitation_open = false;
    }
}

/// Writes lines into the trace.
#[derive(Debug, Clone)]
pub struct Tracer(pub(super) Life);

impl Tracer {
    /// Adds a line, with the name of the node. A life that is over is silent.
    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        if !self.0.is_over() {
            self.0.note(what);
        }
    }
}

/// How a process ended by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exit {
    /// On which machine.
    pub node: Node,
    /// In which of its lives.
    pub life: u64,
    /// What went wrong, if something did.
    pub error: Option<String>,
}
