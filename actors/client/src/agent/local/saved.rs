//! The small files behind the users' status. They are apart from `runs`, whose format older programs must still read.
//!
//! Invariant: each file holds one value that is replaced whole, so none needs a lock. A lost file grants no right
//! beyond the status.

use control::{
    health::verdict::Assessment,
    local_users::{self, Concern, Terms},
    policy::Layers,
    run_outcome::RunOutcome,
};
use env::Env;
use protocol::{
    failure::Failure,
    record::{Layer, Selector},
    replicated::Run,
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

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

/// The orchestrators' last answer about the machine's health.
pub(super) fn assessment(env: &Env) -> Option<Assessment> {
    state::ASSESSMENT.load(&*env.disk)
}

pub(super) async fn save_assessment(env: &Env, assessment: Assessment) -> Result<(), Failure> {
    state::ASSESSMENT.save(env, assessment).await
}

/// The policy that the last complete backup has followed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BackupPolicy {
    started: UnixMillis,
    token_tags: Vec<String>,
    layers: Vec<(Selector, Layer)>,
}

/// The policy of the backup that started at this time. None if an older program has made it.
pub(super) fn policy_of_backup(env: &Env, started: UnixMillis) -> Option<Layers> {
    let policy = state::BACKUP_POLICY.load(&*env.disk).filter(|policy| policy.started == started)?;
    Some(Layers { token_tags: policy.token_tags, layers: policy.layers, system: env.files.system() })
}

/// The policy of the last complete backup.
pub(crate) fn last_backup_policy(env: &Env) -> Option<Layers> {
    policy_of_backup(env, state::BACKUP_POLICY.load(&*env.disk)?.started)
}

/// Saves the policy of a backup, if the backup is complete.
pub(crate) async fn keep_policy_of_backup(env: &Env, run: &Run, policy: &Layers) {
    let policy = BackupPolicy { started: run.at, token_tags: policy.token_tags.clone(), layers: policy.layers.clone() };
    if is_complete(run)
        && let Err(failure) = state::BACKUP_POLICY.save(env, policy).await
    {
        tracing::warn!(%failure, "cannot save the policy of the last complete backup");
    }
}
