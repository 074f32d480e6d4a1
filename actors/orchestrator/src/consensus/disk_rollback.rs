//! Rollback detection: checks whether this disk is the one on which the node voted, or an old copy of it.
//!
//! A copied file has a new inode, and a reverted virtual machine has a new generation id; such a node does not vote. A
//! file overwritten in place only has a new ctime, as it has after a `chown`. Unless `super::disk_epoch` rules out the
//! overwrite, all peers are consulted first (`super::promises`). I3 does not cover a rollback that none of this detects.
//!
//! Invariant: the identity file's mark is saved before this node first votes or acknowledges an entry. From then on,
//! only `vouch` accepts a different inode or generation id.

use std::io;

use actors_net::{identity, small_file};
use env::{Env, disk::CopyFingerprint};
use protocol::failure::Failure;
use serde::{Deserialize, Serialize};

use crate::consensus::{disk_epoch, log_marker};

/// Holds the saved mark of the identity file.
const MARKER_FILE: &str = "disk-mark";
/// Exists if a peer has revealed a rollback, and holds the explanation.
const ROLLBACK_FILE: &str = "disk-old";

/// The contents of `MARKER_FILE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DiskMark {
    inode: u64,
    born_ns: Option<i128>,
    changed_ns: i128,
    vm_generation: Option<Vec<u8>>,
}

impl DiskMark {
    fn of(marker: CopyFingerprint) -> Self {
        let CopyFingerprint { inode, born_ns, changed_ns, machine } = marker;
        Self { inode, born_ns, changed_ns, vm_generation: machine }
    }

    /// Describes the difference, if any. Ignores fields that are unknown on either side.
    fn describe_difference(&self, now: &Self) -> Option<&'static str> {
        let is_copy = self.inode != now.inode || self.born_ns.zip(now.born_ns).is_some_and(|(then, now)| then != now);
        match (&self.vm_generation, &now.vm_generation) {
            _ if is_copy => Some("its files are copies"),
            (Some(then), Some(now)) if then != now => Some("the machine was cloned or rolled back to a snapshot"),
            _ => None,
        }
    }
}

/// The result of the rollback check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskVerdict {
    /// This is the disk on which the node last voted.
    Current,
    /// Files may have been overwritten in place, so the peers must be consulted.
    Uncertain,
    /// The node must not vote. The message gives the reason and the remedy.
    RolledBack(String),
}

/// Checks the disk for a rollback. It may be moved or copied freely until it holds a Raft log.
pub fn check(env: &Env) -> Result<DiskVerdict, Failure> {
    let directory = env.disk.location();
    if let Some(why) = small_file::read::<String>(&*env.disk, ROLLBACK_FILE)? {
        return Ok(DiskVerdict::RolledBack(format!(
            "{why}. The data directory {directory} can no longer be used: {REMEDY}"
        )));
    }
    let current = current_mark(env)?;
    // A disk that has never held a Raft log has made no promise that a rollback could undo.
    let saved = if log_marker::exists(env)? { small_file::read::<DiskMark>(&*env.disk, MARKER_FILE)? } else { None };
    let has_ctime_changed = saved.as_ref().is_some_and(|saved| saved.changed_ns != current.changed_ns);
    match saved.and_then(|saved| saved.describe_difference(&current)) {
        Some(difference) => Ok(DiskVerdict::RolledBack(format!(
            "the data directory {directory} was moved or restored ({difference}). The node may have lost votes or log \
             entries that it acknowledged, so it does not join the cluster. If the directory was restored from an \
             older copy: {REMEDY}. If it was only moved or changed owner while the node was stopped, confirm that \
             with `nuthatch node vouch`"
        ))),
        None if has_ctime_changed && !disk_epoch::is_current(&*env.disk) => Ok(DiskVerdict::Uncertain),
        None => save_mark(env, current).map(|()| DiskVerdict::Current),
    }
}

const REMEDY: &str = "start the node with an empty data directory, and replace the old node with it (on the \
                      operator's machine: `nuthatch orchestrator add NAME=HOST:PORT#CODE --replace NAME`; if most \
                      orchestrators are affected, `nuthatch cluster rebuild`; on a single server, `nuthatch setup --rebuild`)";

/// Saves the current mark, after all peers have confirmed that this disk lost nothing.
pub fn mark_as_current(env: &Env) -> Result<(), Failure> {
    save_mark(env, current_mark(env)?)
}

/// Permanently records that a peer has revealed a rollback.
pub fn record_rollback(env: &Env, why: &str) -> Result<(), Failure> {
    small_file::write(&*env.disk, ROLLBACK_FILE, &why)
}

/// Accepts the operator's assurance that this disk was not rolled back. Fails if a peer has shown that it was.
pub fn vouch(env: &Env) -> Result<(), Failure> {
    if let Some(why) = small_file::read::<String>(&*env.disk, ROLLBACK_FILE)? {
        return Err(Failure::denied(format!("{why}: {REMEDY}")));
    }
    small_file::write(&*env.disk, MARKER_FILE, &current_mark(env)?)
}

fn current_mark(env: &Env) -> Result<DiskMark, Failure> {
    let marker = env.disk.marker(identity::FILE).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            Failure::not_found(format!("{} holds no node keys: no node has run there yet", env.disk.location()))
        }
        _ => small_file::disk_failure("read", &*env.disk, &error),
    })?;
    Ok(DiskMark::of(marker))
}

/// Saves the identity file's current mark, unless it is unchanged.
fn save_mark(env: &Env, mut current: DiskMark) -> Result<(), Failure> {
    let saved = small_file::read::<DiskMark>(&*env.disk, MARKER_FILE)?;
    // Keep the old generation id if it cannot be read this time.
    current.vm_generation =
        current.vm_generation.or_else(|| saved.as_ref().and_then(|saved| saved.vm_generation.clone()));
    if saved.as_ref() == Some(&current) { Ok(()) } else { small_file::write(&*env.disk, MARKER_FILE, &current) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use testkit::MemoryDisk;

    use super::*;

    #[test]
    fn changed_ctime_needs_peer_confirmation_and_changed_inode_needs_vouching() {
        let disk = Arc::new(MemoryDisk::default());
        let env = testkit::env(disk.clone());
        disk.set_marker(7, 1);
        assert_eq!(check(&env), Ok(DiskVerdict::Current));
        disk.set(log_marker::MARKER_FILE, b"");
        disk.set_marker(7, 2);
        assert_eq!((check(&env), check(&env)), (Ok(DiskVerdict::Uncertain), Ok(DiskVerdict::Uncertain)));
        mark_as_current(&env).unwrap();
        assert_eq!(check(&env), Ok(DiskVerdict::Current));
        disk.set_marker(8, 2);
        assert!(matches!(check(&env), Ok(DiskVerdict::RolledBack(why)) if why.contains("its files are copies")));
        vouch(&env).unwrap();
        assert_eq!(check(&env), Ok(DiskVerdict::Current));
        record_rollback(&env, "it forgot a vote").unwrap();
        assert!(vouch(&env).is_err() && matches!(check(&env), Ok(DiskVerdict::RolledBack(_))));
    }
}
