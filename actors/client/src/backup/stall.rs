//! Detects a backup that makes no progress, and names the path on which it is blocked.

use std::{convert::Infallible, time::Duration};

use env::Clock;
use repo::{RepoError, RunProgress};

/// A file system call, or a wait for the storage or the orchestrators, is logged if it takes longer than this.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// A backup by policy is abandoned after this many checks without progress, at this interval.
const GIVE_UP_CHECKS: u32 = 12;
const GIVE_UP_INTERVAL: Duration = Duration::from_secs(600);

/// Logs a warning for each file system call that blocks, and for each long wait that no progress display shows.
pub async fn warn_while_blocked(clock: &dyn Clock, progress: &RunProgress) -> Infallible {
    let mut warned_access = None;
    let mut is_wait_logged = false;
    loop {
        let access_before = progress.last_access();
        let was_waiting = progress.wait_reason().is_some();
        clock.sleep(WARN_AFTER).await;
        let waiting_for = progress.wait_reason();
        let long_wait = if was_waiting && !progress.is_watched { waiting_for } else { None };
        if !is_wait_logged && let Some(reason) = &long_wait {
            tracing::warn!(reason, "the backup is waiting, and keeps retrying");
        }
        is_wait_logged = long_wait.is_some();
        let is_blocked = !access_before.path.as_os_str().is_empty() && progress.last_access() == access_before;
        if is_blocked && warned_access != Some(access_before.count) {
            warned_access = Some(access_before.count);
            tracing::warn!(
                "{:?} does not respond, and the backup is waiting for it. If it is on a mount that hangs, repair or \
                 exclude the mount",
                access_before.path
            );
        }
    }
}

/// Returns once the backup has made no progress for two hours without waiting for the network.
pub async fn until_stalled(clock: &dyn Clock, progress: &RunProgress) -> RepoError {
    let tallies = [&progress.files, &progress.directories, &progress.bytes, &progress.bytes_moved];
    let state = || (tallies.map(|tally| tally.get()), progress.last_access());
    let mut stalled_checks = 0;
    while stalled_checks < GIVE_UP_CHECKS {
        let before = state();
        clock.sleep(GIVE_UP_INTERVAL).await;
        let is_stalled = state() == before && progress.wait_reason().is_none();
        stalled_checks = if is_stalled { stalled_checks + 1 } else { 0 };
    }
    let path = progress.last_access().path;
    let cause = if path.as_os_str().is_empty() {
        "check for a mount that hangs".into()
    } else {
        format!("{} does not respond. If it is on a mount that hangs, repair or exclude the mount", path.display())
    };
    RepoError::invalid(format!("the backup has made no progress for two hours: {cause}"))
}

#[cfg(test)]
mod tests {
    use testkit::FakeClock;

    use super::*;

    #[tokio::test]
    async fn abandoned_backup_names_the_blocked_path() {
        let progress = RunProgress::default();
        progress.record_access(Some("/mnt/nas".as_ref()));
        assert!(until_stalled(&FakeClock::default(), &progress).await.message.contains("/mnt/nas does not respond"));
    }
}
