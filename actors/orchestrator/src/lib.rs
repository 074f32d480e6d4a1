//! The orchestrator role.
//!
//! Before adoption, a node answers only `Hello`, `GetVersions`, `GetReferral`, `Adopt` and `Inspect`. Afterwards it
//! starts its components: records, log, gossip and tasks. A keyset that no longer names the node stops them.
//!
//! Invariant: all components run, or none. If one actor fails, all stop, pending calls are cancelled, and all restart
//! from disk. Callers get `Retry` in the meantime.
//!
//! # Modules
//!
//! Dependencies run one way. No module imports one on a later floor.
//!
//! ```text
//! mark, scrubber, state, records, secrets, gossip, consensus ◀── context ◀── reads, health ◀── index ◀── damage
//! ◀── rollback, extents ◀── retention ◀── prune ◀── copy ◀── requests, tasks ◀── gate ◀── actor
//! ```
//!
//! - `actor` adopts the node, and starts and restarts all components.
//! - `consensus` is openraft on redb: the log, Raft snapshots, membership, batching, linearizable reads, the quorum,
//!   hand-over and rollback detection.
//! - `gate` admits callers, `requests` answers them, and `tasks` runs background work. Requests and tasks share
//!   `context`, `index`, `health`, `report` and `prune`, and never call each other. `state` declares what they share in
//!   memory.
//! - `index` publishes index segments, `extents` measures snapshots for holds, and `health` gathers the facts that
//!   `control::health` judges. Results that take a pass over a client's records are cached until the client changes.
//! - `rollback` compares the ledger of a cluster's only orchestrator with its storages after each start. Once it finds
//!   a rollback, `requests/rolled_back` refuses calls, and the tasks that trust the ledger stop.
//! - `requests/barrier` holds back backups and changes while the cluster version is too low, as in a new cluster.
//! - `tasks/turns` lets attestation and retention serve many clients at once, and `reads` is their shared cache of
//!   recent reads. The cache is not in `context`, so no other check can reach it.
//! - `tasks/leadership` hands over the leadership, `tasks/events` writes the event log, `delivery` sends alerts, and
//!   `measured_store` times the calls to storages.
//! - `tasks/locks` renews Object Lock, and `health/locks` checks a sample. The dates in the bucket are their only
//!   state.
//! - `mark` finds the chunks that snapshots need, for prunes and copies.
//! - `copy` maintains copies, and `prune` deletes unneeded data (see `docs/design/pruning.md`). A prune also drops the
//!   records of old purged snapshots, which leave only a floor in `control::ledger`.
//! - `scrubber` reads an object that was reported as damaged.
//! - In `damage`, `inventory` finds missing objects, `recheck` clears those that are back, `rescue` copies the intact
//!   chunks out of damaged packs, and `missing_chunks` finds the snapshots that need lost chunks. The ledger
//!   holds the resulting suspect set.

mod actor;
mod address;
mod audit;
mod commits;
mod configurations;
pub mod consensus;
mod context;
mod copy;
mod damage;
mod delivery;
mod enrollment_secrets;
mod extents;
mod gate;
mod gossip;
mod health;
mod index;
pub mod mark;
mod marker_check;
mod measured_store;
mod message;
mod metrics;
mod prune;
mod reads;
mod records;
mod referral;
mod report;
mod requests;
mod retention;
mod rollback;
mod rounds;
mod scrubber;
mod secrets;
mod settings;
mod state;
mod tasks;

use actors_net::small_file;
use env::Env;
use protocol::crypto::adoption::AdoptionCode;

#[cfg(fuzzing)]
pub use self::gossip::read as read_gossip;
pub use self::{
    actor::{is_adopted, start},
    consensus::disk_rollback::vouch,
    message::OrchestratorMessage,
    settings::OrchestratorSettings,
};

const CODE_FILE: &str = "adoption-code";

/// The adoption code of the node that has this data directory. None if it has not started yet.
pub fn adoption_code(disk: &dyn env::Disk) -> Option<AdoptionCode> {
    small_file::read(disk, CODE_FILE).ok().flatten()
}

/// Loads the adoption code, or generates one.
pub fn load_or_create_code(env: &Env) -> AdoptionCode {
    // A problem with this file must not stop a node that is already adopted.
    if let Some(code) = adoption_code(&*env.disk) {
        return code;
    }
    let code = AdoptionCode::new(env.rng.array());
    if let Err(failure) = small_file::write(&*env.disk, CODE_FILE, &code) {
        tracing::warn!(%failure, "cannot save this node's adoption code; it will change at the next restart");
    }
    code
}
