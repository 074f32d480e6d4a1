//! The backup lock, which lets one backup run at a time for each data directory.
//!
//! Invariant: a crash releases the lock, so its holder is always alive. The right to write comes from the ledger, not
//! from this lock: see `Grant`.

use std::time::Duration;

use env::{Env, disk::DiskLockGuard};
use repo::{CancellationToken, RepoError, RepoErrorKind, RunProgress};

use crate::state::{self, formats::LocalBackupProgress};

/// The polling interval for the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a superseded backup has to stop before it is superseded again.
pub const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(15);

/// The action to take if another backup is running in this data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LockContention {
    /// Fail with an error.
    #[default]
    Refuse,
    /// Wait until it has ended.
    Wait,
    /// Wait for at most the timeout, and ask a long backup of the agent to make way.
    Queue,
    /// Stop the other backup, and reuse its uploads.
    TakeOver,
}

/// Waits for the lock.
pub async fn wait_and_take(
    env: &Env,
    holder_name: &str,
    progress: &RunProgress,
    cancel: &CancellationToken,
) -> Result<Box<dyn DiskLockGuard>, RepoError> {
    loop {
        if let Some(guard) = state::try_lock_backups(env, holder_name)? {
            progress.set_wait_reason(None);
            return Ok(guard);
        }
        progress.set_wait_reason(Some(describe_other_backup(env)));
        tokio::select! {
            () = env.clock.sleep(POLL_INTERVAL) => {}
            () = cancel.cancelled() => return Err(RepoError::cancelled()),
        }
    }
}

/// Waits for the lock as a job, for which a long backup makes way after its next part.
pub async fn wait_as_job(
    env: &Env,
    holder_name: &str,
    progress: &RunProgress,
    cancel: &CancellationToken,
) -> Result<Box<dyn DiskLockGuard>, RepoError> {
    let announce = async {
        // Another job may hold the lock, and a running backup holds it briefly to test it.
        let _waiting = loop {
            match state::JOB_WAITING.take(&*env.disk) {
                Ok(guard) => break guard,
                Err(_) => env.clock.sleep(POLL_INTERVAL).await,
            }
        };
        std::future::pending().await
    };
    tokio::select! {
        taken = wait_and_take(env, holder_name, progress, cancel) => taken,
        never = announce => never,
    }
}

/// The error for a lock that is already held.
pub fn busy_error(env: &Env) -> RepoError {
    RepoError::new(RepoErrorKind::Busy, describe_other_backup(env))
}

/// Says who holds the lock, and why that backup waits if it does.
fn describe_other_backup(env: &Env) -> String {
    let holder = holder_name(env);
    match LocalBackupProgress::load(env).and_then(|backup| backup.progress.waits) {
        Some((cause, _)) => {
            format!(
                "another backup of this machine ({holder}) is waiting because {}",
                control::health::describe_cause(cause).0
            )
        }
        None => format!("another backup of this machine is running ({holder})"),
    }
}

fn holder_name(env: &Env) -> String {
    // It is written right after the lock is taken, so it may not be there yet.
    let holder = state::BACKUP_HOLDER.load(&*env.disk);
    holder.unwrap_or_else(|| format!("it holds the lock {} in {}", state::BACKUP_LOCK.name, env.disk.location()))
}
