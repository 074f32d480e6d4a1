//! The small files behind the users' status. They are apart from `runs`, whose format older programs must still read.
//!
//! Invariant: each file holds one value that is replaced whole, so none needs a lock. A lost file grants no right
//! beyond the status.

use control::{
    health::verdict::ClusterAssessment,
    local_users::{LegacyConcern, LocalUserPolicy},
};
use env::Env;
use protocol::failure::Failure;

use crate::state;

pub(super) fn load_terms(env: &Env) -> LocalUserPolicy {
    state::LOCAL_USERS.load(&*env.disk).unwrap_or_default()
}

pub(super) async fn save_terms(env: &Env, terms: LocalUserPolicy) -> Result<(), Failure> {
    state::LOCAL_USERS.save(env, terms).await
}

/// The hold or damage that the orchestrators last reported.
pub(super) fn load_concern(env: &Env) -> Option<LegacyConcern> {
    state::CONCERN.load(&*env.disk).flatten()
}

pub(super) async fn save_concern(env: &Env, concern: Option<LegacyConcern>) -> Result<(), Failure> {
    state::CONCERN.save(env, concern).await
}

/// The orchestrators' last answer about the machine's health.
pub(super) fn load_assessment(env: &Env) -> Option<ClusterAssessment> {
    state::ASSESSMENT.load(&*env.disk)
}

pub(super) async fn save_assessment(env: &Env, assessment: ClusterAssessment) -> Result<(), Failure> {
    state::ASSESSMENT.save(env, assessment).await
}
