//! The time and the policy of the last complete backup, for which the `runs` file has no room.

use control::{policy::PolicyLayers, run_outcome::RunOutcome};
use env::Env;
use protocol::{replicated::Run, time::UnixMillis};

use crate::state::{self, formats::BackupPolicy};

fn is_complete(run: &Run) -> bool {
    RunOutcome::of(run).protects()
}

/// The start of the last complete backup by policy. `last` is the last run, which the file may not have yet.
pub(crate) fn last_complete(env: &Env, last: Option<Run>) -> Option<UnixMillis> {
    last.filter(is_complete).map(|run| run.at).or_else(|| state::LAST_COMPLETE.load(&*env.disk))
}

/// Keeps the time of a complete backup when the run log replaces it with one that is not.
pub(crate) async fn save_last_complete(env: &Env, replaced: Option<Run>, new: &Run) {
    if let Some(run) = replaced.filter(|run| is_complete(run) && !is_complete(new))
        && let Err(failure) = state::LAST_COMPLETE.save(env, run.at).await
    {
        tracing::warn!(%failure, "cannot save the time of the last complete backup");
    }
}

/// The policy of the backup that started at this time. None if it was not recorded.
pub(crate) fn policy_of_backup(env: &Env, started: UnixMillis) -> Option<PolicyLayers> {
    let policy = state::BACKUP_POLICY.load(&*env.disk).filter(|policy| policy.started == started)?;
    Some(PolicyLayers { token_tags: policy.token_tags, layers: policy.layers, system: env.files.system() })
}

/// The policy of the last complete backup.
pub(crate) fn last_backup_policy(env: &Env) -> Option<PolicyLayers> {
    policy_of_backup(env, state::BACKUP_POLICY.load(&*env.disk)?.started)
}

/// Saves the policy of a backup, if the backup is complete.
pub(crate) async fn save_policy_of_backup(env: &Env, run: &Run, policy: &PolicyLayers) {
    let policy = BackupPolicy { started: run.at, token_tags: policy.token_tags.clone(), layers: policy.layers.clone() };
    if is_complete(run)
        && let Err(failure) = state::BACKUP_POLICY.save(env, policy).await
    {
        tracing::warn!(%failure, "cannot save the policy of the last complete backup");
    }
}
