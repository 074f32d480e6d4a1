//! Tracks the highest cluster version in this node's log, so that an older program refuses to open it.
//!
//! Invariant: this high-water mark is saved no later than the entry that raises the version, committed or not, and
//! precedes every Raft message. It never decreases.

use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering},
};

use control::ledger::min_cluster_version;
use openraft::EntryPayload;
use protocol::{
    failure::Failure,
    replicated::{Command, cluster_version::ClusterVersions},
};

use super::types::RaftEntry;

/// The high-water mark, and the versions that this program supports. Clones share it.
#[derive(Debug, Clone)]
pub struct VersionMarker {
    supported: ClusterVersions,
    highest: Arc<AtomicU8>,
}

impl VersionMarker {
    /// Fails unless this program supports the saved mark. `directory` names the directory in the error.
    pub fn new(versions: ClusterVersions, highest: u8, directory: &str) -> Result<Self, Failure> {
        if versions.supports(highest) {
            return Ok(Self { supported: versions, highest: Arc::new(AtomicU8::new(highest)) });
        }
        Err(Failure::invalid(format!(
            "the Raft log in {directory} is at cluster version {highest}, but this program supports {versions}: run \
             the newer version of nuthatch that wrote it; nothing was changed"
        )))
    }

    /// The highest cluster version in the log, committed or not.
    pub fn highest_version(&self) -> u8 {
        self.highest.load(Ordering::Acquire)
    }

    /// The mark that these entries need, if it is a higher one.
    pub fn raised_by(&self, entries: &[RaftEntry]) -> Option<u8> {
        entries
            .iter()
            .flat_map(commands_of)
            .filter_map(raised_version)
            .max()
            .filter(|version| *version > self.highest_version())
    }

    /// Raises the mark. The new value must already be on disk.
    pub fn raise(&self, version: u8) {
        self.highest.fetch_max(version, Ordering::AcqRel);
    }

    /// Fails unless this program supports the cluster version.
    pub fn check_supported(&self, version: u8) -> Result<(), Failure> {
        if self.supported.supports(version) {
            return Ok(());
        }
        Err(Failure::invalid(format!(
            "the cluster version is {version}, but this node's program supports {}: upgrade nuthatch on this node",
            self.supported
        )))
    }

    /// Refuses entries that this program does not know.
    pub fn check_entries(&self, entries: &[RaftEntry]) -> Result<(), Failure> {
        entries.iter().flat_map(commands_of).try_for_each(|command| self.check_supported(min_cluster_version(command)))
    }
}

fn commands_of(entry: &RaftEntry) -> &[Command] {
    match &entry.payload {
        EntryPayload::Normal(batch) => &batch.commands,
        _ => &[],
    }
}

fn raised_version(command: &Command) -> Option<u8> {
    match command {
        Command::RaiseVersion { level: version, .. } => Some(*version),
        _ => None,
    }
}
