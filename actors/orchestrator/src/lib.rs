//! The orchestrator role.
//!
//! Before adoption, a node answers only `Hello`, `GetVersions`, `GetReferral`, `Adopt` and `Inspect`. Afterwards it
//! starts its components: records, log, gossip and tasks. A keyset that no longer names the node stops them.
//!
//! Invariant: all components run, or none. If one actor fails, all stop, pending calls are cancelled, and all restart
//! from disk. Callers get `Retry` in the meantime.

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
