//! The small files behind the users' status.
//!
//! Invariant: each file holds one value that is replaced whole, so none needs a lock. A lost file grants no right
//! beyond the status.

use control::{health::verdict::ClusterAssessment, local_users::LocalUserPolicy};
use env::Env;
use protocol::failure::Failure;

use crate::state;

pub(super) fn load_terms(env: &Env) -> LocalUserPolicy {
    state::LOCAL_USERS.load(&*env.disk).unwrap_or_default()
}

pub(super) async fn save_terms(env: &Env, terms: LocalUserPolicy) -> Result<(), Failure> {
    state::LOCAL_USERS.save(env, terms).await
}

/// The orchestrators' last answer about the machine's health.
pub(super) fn load_assessment(env: &Env) -> Option<ClusterAssessment> {
    state::ASSESSMENT.load(&*env.disk)
}

pub(super) async fn save_assessment(env: &Env, assessment: ClusterAssessment) -> Result<(), Failure> {
    state::ASSESSMENT.save(env, assessment).await
}
