//! Records that a leader has sent a forged Raft snapshot of the ledger.
//!
//! Invariant: the record is saved before the snapshot, and stays until an operator deletes its file. The snapshot is
//! still installed, because a voter that refused a genuine one through a bug could never vote again.

use actors_net::{shared::SingleWriter, small_file};
use env::Env;
use protocol::{failure::Failure, time::UnixMillis};
use serde::{Deserialize, Serialize};

const FORGERY_FILE: &str = "forgery";

/// A Raft snapshot that contradicts entries which this node knew to be committed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LedgerForgery {
    /// The leader at the time.
    pub sender: Option<u64>,
    /// The local time of its arrival.
    pub received_at: UnixMillis,
    /// The first contradiction.
    pub first_contradiction: String,
    /// The number of contradictions.
    pub count: u64,
}

/// Holds the first forgery that this node received. Clones share it.
#[derive(Clone)]
pub struct ForgeryLog {
    env: Env,
    first: SingleWriter<Option<LedgerForgery>>,
}

impl ForgeryLog {
    pub fn open(env: &Env) -> Result<Self, Failure> {
        Ok(Self { env: env.clone(), first: SingleWriter::new(small_file::read(&*env.disk, FORGERY_FILE)?) })
    }

    pub fn first(&self) -> Option<LedgerForgery> {
        self.first.read().clone()
    }

    /// Records a forgery if `contradictions` is not empty.
    pub fn record_if_any(&self, by: Option<u64>, contradictions: &[String]) {
        let Some(first) = contradictions.first() else { return };
        let count = contradictions.len() as u64;
        probe::sometimes(probe::FORGERY);
        tracing::error!(by, first, count, "the leader's ledger contradicts committed entries");
        let forgery =
            LedgerForgery { sender: by, received_at: self.env.clock.now(), first_contradiction: first.clone(), count };
        let first_forgery = self.first.write(|slot| slot.get_or_insert(forgery).clone());
        if let Err(failure) = small_file::write(&*self.env.disk, FORGERY_FILE, &first_forgery) {
            tracing::warn!(
                %failure,
                "cannot save the record of the forged ledger; it will be lost at the next restart"
            );
        }
    }
}
