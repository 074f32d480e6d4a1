//! Configuration of worlds and machines.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::IpAddr,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use actors_net::TrustAnchors;

use crate::{
    env::files::User,
    history::recorder::Recorder,
    kernel::{
        Life,
        fault::{Node, Weather},
        lock,
    },
};

/// A world's configuration.
#[derive(Debug, Clone)]
pub struct Options {
    /// Whether the bytes of the trace are kept, not only their hash.
    pub keep_trace: bool,
    /// The initial network conditions.
    pub weather: Weather,
    /// The duration of a disk sync, in microseconds.
    pub sync_us: Range<u64>,
    /// The initial latency of the storage, in milliseconds.
    pub storage_ms: Range<u64>,
    /// The largest initial error of a wall clock, in either direction.
    pub clock_error: Duration,
    /// The lowest log level that goes into the trace.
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

/// A machine's configuration.
#[derive(Debug, Clone)]
pub struct Machine {
    /// Its host name, which other nodes can resolve.
    pub name: String,
    /// Its address.
    pub address: IpAddr,
    /// The user as whom its process accesses files.
    pub user: User,
    /// The delay before a failed process is restarted, or `None` to leave it stopped.
    pub restart_after: Option<Duration>,
}

impl Machine {
    /// A machine whose process is root, and is started again after a second if it fails.
    pub fn new(name: impl Into<String>, address: IpAddr) -> Self {
        let restart_after = Some(Duration::from_secs(1));
        Self { name: name.into(), address, user: User::ROOT, restart_after }
    }
}

/// The information that a process gets at boot, besides its `Env`.
#[derive(Debug, Clone)]
pub struct BootInfo {
    /// The machine that it runs on.
    pub node: Node,
    /// The machine's boot count, from 1.
    pub life: u64,
    /// The machine's address.
    pub address: IpAddr,
    /// Writes lines of its own into the trace.
    pub tracer: Tracer,
    /// Records its requests and their outcomes in the history.
    pub recorder: Recorder,
    /// The keys and tokens that are kept outside the machines.
    pub copies: Copies,
}

/// A backup copy of a client's key file.
#[derive(Debug, Clone)]
pub struct KeyCopy {
    /// The machine that it was copied from.
    pub node: Node,
    /// The file's content.
    pub keys: Vec<u8>,
}

/// The credentials for the machine that prunes in the background.
#[derive(Debug, Clone)]
pub struct Invitation {
    /// The token with which it joins.
    pub token: String,
    /// The seed of an admin's key.
    pub admin_seed: [u8; 32],
    /// The orchestrators that the admin trusts.
    pub trust: TrustAnchors,
}

/// Clients' keys, root keys and tokens that are kept outside the machines, where faults cannot affect them.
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
    /// Saves a client's keys unless a copy exists, because real users also copy them only once.
    pub fn keep(&self, client: &str, copy: impl FnOnce() -> std::io::Result<KeyCopy>) -> std::io::Result<()> {
        if let Entry::Vacant(vacant) = lock(&self.0).keys.entry(client.to_owned()) {
            vacant.insert(copy()?);
        }
        Ok(())
    }

    /// Replaces the copy after the client has got new keys.
    pub fn renew(&self, client: &str, copy: KeyCopy) {
        lock(&self.0).keys.insert(client.to_owned(), copy);
    }

    /// All key copies, by client id.
    pub fn all(&self) -> BTreeMap<String, KeyCopy> {
        lock(&self.0).keys.clone()
    }

    /// Saves the seed of the cluster's current root key.
    pub fn keep_root(&self, root: [u8; 32]) {
        lock(&self.0).roots.push(root);
    }

    /// The seeds of the cluster's root keys, oldest first.
    pub fn roots(&self) -> Vec<[u8; 32]> {
        lock(&self.0).roots.clone()
    }

    /// Saves a spare token for an untrusting domain, with which a dishonest member can enroll after the scenario.
    pub fn keep_token(&self, token: String) {
        lock(&self.0).token = Some(token);
    }

    /// Discards the spare token, which a rebuild or rotation makes unusable.
    pub fn forget_token(&self) {
        lock(&self.0).token = None;
    }

    /// The spare token, if there is one.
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
    /// Adds a line with the node's name, unless this life has ended.
    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        if !self.0.is_over() {
            self.0.note(what);
        }
    }
}

/// The exit of a process that was not killed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exit {
    /// The machine.
    pub node: Node,
    /// The machine's boot count at the time.
    pub life: u64,
    /// The error, if the process failed.
    pub error: Option<String>,
}
