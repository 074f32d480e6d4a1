//! Records that a leader has sent a forged Raft snapshot of the ledger.
//!
//! Invariant: the record is saved before the snapshot, and stays until an operator deletes its file. The snapshot is
//! still installed, because a voter that refused a genuine one through a bug could never vote again.

use actors_net::{shared::Shared, small_file};
use env::Env;
use protocol::{failure::Failure, time::UnixMillis};
use serde::{Deserialize, Serialize};

const FILE: &str = "forgery";

/// A Raft snapshot that contradicts entries which this node knew to be committed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Forgery {
    /// The leader at the time.
    pub by: Option<u64>,
    /// The local time of its arrival.
    pub at: UnixMillis,
    /// The first contradiction.
    pub first: String,
    /// The number of contradictions.
    pub count: u64,
}

/// Holds the first forgery that this node received. Clones share it.
#[derive(Clone)]
pub struct Forgeries {
    env: Env,
    first: Shared<Option<Forgery>>,
}

impl Forgeries {
    pub fn open(env: &Env) -> Result<Self, Failure> {
        Ok(Self { env: env.clone(), first: Shared::new(small_file::read(&*env.disk, FILE)?) })
    }

    pub fn first(&self) -> Option<Forgery> {
        self.first.read().clone()
    }

    /// Records a forgery if `contradictions` is not empty.
    pub fn note(&self, by: Option<u64>, contradictions: &[String]) {
        let Some(first) = contradictions.first() else { return };
        let count = contradictions.len() as u64;
        probe::sometimes(probe::FORGERY);
        tracing::error!(by, first, count, "the leader's ledger contradicts committed entries");
        let forgery = Forgery { by, at: self.env.clock.now(), first: first.clone(), count };
        let first_forgery = self.first.write(|slot| slot.get_or_insert(forgery).clone());
        if let Err(failure) = small_file::write(&*self.env.disk, FILE, &first_forgery) {
            tracing::warn!(
                %failure,
                "cannot save the record of the forged ledger; it will be lost at the next restart"
            );
        }
    }
}
