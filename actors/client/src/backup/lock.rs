//! The backup lock, which lets one backup run at a time for each data directory.
//!
//! Invariant: a crash releases the lock, so its holder is always alive. The right to write comes from the ledger, not
//! from this lock: see `Grant`.

use std::time::Duration;

use env::{Env, disk::Guard};
use repo::{CancellationToken, Kind, Progress, RepoError};

use crate::state::{self, formats::LocalBackup};

/// The polling interval for the lock.
const PAUSE: Duration = Duration::from_millis(500);

/// The action to take if another backup is running in this data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Contention {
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
pub async fn take(
    env: &Env,
    holder_name: &str,
    progress: &Progress,
    cancel: &CancellationToken,
) -> Result<Box<dyn Guard>, RepoError> {
    loop {
        if let Some(guard) = state::try_lock_backups(env, holder_name)? {
            progress.wait_for(None);
            return Ok(guard);
        }
        progress.wait_for(Some(other_backup(env)));
        tokio::select! {
            () = env.clock.sleep(PAUSE) => {}
            () = cancel.cancelled() => return Err(RepoError::cancelled()),
        }
    }
}

/// Waits for the lock as a job, for which a long backup makes way after its next part.
pub async fn queue(
    env: &Env,
    holder_name: &str,
    progress: &Progress,
    cancel: &CancellationToken,
) -> Result<Box<dyn Guard>, RepoError> {
    let announce = async {
        // Another job may hold the lock, and a running backup holds it briefly to test it.
        let _waiting = loop {
            match state::JOB_WAITING.take(&*env.disk) {
                Ok(guard) => break guard,
                Err(_) => env.clock.sleep(PAUSE).await,
            }
        };
        std::future::pending().await
    };
    tokio::select! {
        taken = take(env, holder_name, progress, cancel) => taken,
        never = announce => never,
    }
}

/// The error for a lock that is already held.
pub fn busy_error(env: &Env) -> RepoError {
    RepoError::new(Kind::Busy, other_backup(env))
}

/// Says who holds the lock, and why that backup waits if it does.
fn other_backup(env: &Env) -> String {
    let holder = holder(env);
    match LocalBackup::load(env).and_then(|backup| backup.progress.waits) {
        Some((cause, _)) => {
            format!("another backup of this machine ({holder}) is waiting because {}", control::health::words(cause).0)
        }
        None => format!("another backup of this machine is running ({holder})"),
    }
}

fn holder(env: &Env) -> String {
    // It is written right after the lock is taken, so it may not be there yet.
    let holder = state::BACKUP_HOLDER.load(&*env.disk);
    holder.unwrap_or_else(|| format!("it holds the lock {} in {}", state::BACKUP_LOCK.name, env.disk.location()))
}
