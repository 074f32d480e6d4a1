//! The marker file that records that this disk has held a Raft log, so that a lost log is detected.
//!
//! Invariant: the marker is written before this node's first Raft reply. An empty log with a marker was lost, and the
//! node must not vote again, because it could contradict its earlier votes and acknowledgements (I3).

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use actors_net::small_file;
use env::Env;
use protocol::failure::Failure;

use crate::consensus::RaftLog;

pub(super) const MARKER_FILE: &str = "log-began";

/// Remembers that the log has begun. Clones share it.
#[derive(Clone)]
pub struct LogMarker {
    env: Env,
    is_written: Arc<AtomicBool>,
}

impl LogMarker {
    /// Reads the marker. Fails if the log was lost.
    pub async fn check(env: &Env, log: &RaftLog) -> Result<Self, Failure> {
        let disk = &*env.disk;
        let is_written = exists(env)?;
        let is_gone = log.is_lost() || (is_written && !log.is_initialized().await);
        if is_gone {
            return Err(Failure::corrupt(format!(
                "the Raft log in {} is lost, so this node can no longer vote: replace it with a node that has an \
                 empty data directory (`nuthatch orchestrator add` with --replace)",
                disk.location()
            )));
        }
        Ok(Self { env: env.clone(), is_written: Arc::new(AtomicBool::new(is_written)) })
    }

    /// Writes the marker once the log is initialized. Called before each reply to another voter.
    pub async fn write_if_begun(&self, log: &RaftLog) -> Result<(), Failure> {
        if self.is_written.load(Ordering::Acquire) || !log.is_initialized().await {
            return Ok(());
        }
        let disk = &*self.env.disk;
        disk.replace(MARKER_FILE, b"").map_err(|error| small_file::disk_failure("write", disk, &error))?;
        self.is_written.store(true, Ordering::Release);
        Ok(())
    }
}

/// Whether the marker exists.
pub fn exists(env: &Env) -> Result<bool, Failure> {
    match env.disk.read(MARKER_FILE) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(small_file::disk_failure("read", &*env.disk, &error)),
    }
}
