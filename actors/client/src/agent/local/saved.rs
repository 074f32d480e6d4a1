//! The small files behind the users' status. They are apart from `runs`, whose format older programs must still read.
//!
//! Invariant: each file holds one value that is replaced whole, so none needs a lock. A lost file grants no right
//! beyond the status.

use control::{
    local_users::{self, Concern, Terms},
    run_outcome::RunOutcome,
};
use env::Env;
use protocol::{failure::Failure, replicated::Run, time::UnixMillis};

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

/// The end of a user's pause, if one is in force.
pub fn user_pause(env: &Env) -> Option<UnixMillis> {
    state::USER_PAUSE.load(&*env.disk).filter(|until| local_users::is_paused(*until, env.clock.now()))
}

pub(super) async fn save_user_pause(env: &Env, until: UnixMillis) -> Result<(), Failure> {
    state::USER_PAUSE.save(env, until).await
}

/// Ends a user's pause, if there is one.
pub async fn end_user_pause(env: &Env) -> Result<(), Failure> {
    if user_pause(env).is_some() { save_user_pause(env, UnixMillis(0)).await } else { Ok(()) }
}

fn is_complete(run: &Run) -> bool {
    RunOutcome::of(run).protects()
}

/// The start of the last complete backup by policy. `last` is the last run, which covers those of older programs.
pub(super) fn last_complete(env: &Env, last: Option<Run>) -> Option<UnixMillis> {
    last.filter(is_complete).map(|run| run.at).or_else(|| state::LAST_COMPLETE.load(&*env.disk))
}

/// Keeps the time of a complete backup when the run log replaces it with one that is not.
pub(crate) async fn keep_last_complete(env: &Env, replaced: Option<Run>, new: &Run) {
    if let Some(run) = replaced.filter(|run| is_complete(run) && !is_complete(new))
        && let Err(failure) = state::LAST_COMPLETE.save(env, run.at).await
    {
        tracing::warn!(%failure, "cannot save the time of the last complete backup");
    }
}
