//! The small files behind the users' status. They are apart from `runs`, whose format older programs must still read.
//!
//! Invariant: each file holds one value that is replaced whole, so none needs a lock. A lost file grants no right
//! beyond the status.

use control::{
    health::verdict::Assessment,
    local_users::{Concern, Terms},
};
use env::Env;
use protocol::failure::Failure;

use crate::state;

pub(super) fn terms(env: &Env) -> Terms {
    state::LOCAL_USERS.load(&*env.disk).unwrap_or_default()
}

pub(super) async fn save_terms(env: &Env, terms: Terms) -> Result<(), Failure> {
    state::LOCAL_USERS.save(env, terms).await
}

/// The hold or damage that the orchestrators last reported.
pub(super) fn concern(env: &Env) -> Option<Concern> {
    state::CONCERN.load(&*env.disk).flatten()
}

pub(super) async fn save_concern(env: &Env, concern: Option<Concern>) -> Result<(), Failure> {
    state::CONCERN.save(env, concern).await
}

/// The orchestrators' last answer about the machine's health.
pub(super) fn assessment(env: &Env) -> Option<Assessment> {
    state::ASSESSMENT.load(&*env.disk)
}

pub(super) async fn save_assessment(env: &Env, assessment: Assessment) -> Result<(), Failure> {
    state::ASSESSMENT.save(env, assessment).await
}
