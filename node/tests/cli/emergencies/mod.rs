//! Tests of the manual's chapter "Emergencies": lost machines, lost servers and lost objects.

pub mod attestation;
pub mod former_identities;
mod guided;
pub mod hybrid_key;
pub mod last_state;
mod lockout;
pub mod lost_machine;
mod own_folders;
pub mod rebuild;
pub mod recovery_job;
pub mod recovery_key;
pub mod recovery_kits;
pub mod recovery_tokens;
pub mod rollback;
pub mod stale_rebuild;
pub mod without_orchestrators;
pub mod without_quorum;
