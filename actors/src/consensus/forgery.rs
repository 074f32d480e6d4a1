//! Records that a leader has sent a forged Raft snapshot of the ledger.
//!
//! Invariant: it is on disk before the image is, and stays until a person removes its file. The image is taken over all
//! the same: a voter that refused an honest one, by a defect, could never vote again.

use env::Env;
use protocol::{failure::Failure, time::UnixMillis};
use serde::{Deserialize, Serialize};

use crate::{shared::Shared, small_file};

const FILE: &str = "forgery";

/// An image that cannot have come of what this node knew to be decided.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Forgery {
    /// The voter that led when it came.
    pub by: Option<u64>,
    /// When, by this node's clock.
    pub at: UnixMillis,
    /// The first thing that is wrong with it.
    pub first: String,
    /// How many things are.
    pub count: u64,
}

/// The first one that this node was handed. Clones share it.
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

    /// Notes that a voter has sent an image with these contradictions, if there are any.
    pub fn note(&self, by: Option<u64>, contradictions: &[String]) {
        let (Some(first), count) = (contradictions.first(), contradictions.len() as u64) else { return };
        probe::sometimes(probe::FORGERY);
        tracing::error!(by, first, count, "the leader's ledger contradicts committed entries");
        let forgery = Forgery { by, at: self.env.clock.now(), first: first.clone(), count };
        let kept = self.first.write(|known| known.get_or_insert(forgery).clone());
        if let Err(failure) = small_file::write(&*self.env.disk, FILE, &kept) {
            tracing::warn!(
                %failure,
                "cannot save the record of the forged ledger; it will be lost at the next restart"
            );
        }
    }
}
