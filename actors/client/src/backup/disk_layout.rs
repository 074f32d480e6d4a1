//! Has the host record its disk layout before a backup of the whole system, so that the backup includes the record.

use env::{Env, run_blocking};
use repo::{CancellationToken, RunProgress};

use crate::BackupRequest;

/// Records the disk layout if a source is a root directory. It must run before file system snapshots are taken. A
/// failure is only a warning, because the files matter more.
pub(super) async fn record_if_whole_system(
    env: &Env,
    request: &BackupRequest,
    progress: &RunProgress,
    cancel: &CancellationToken,
) {
    if request.stream.is_some() || request.sources.iter().all(|source| source.parent().is_some()) {
        return;
    }
    let host = env.host.clone();
    let sources = request.sources.clone();
    let recording = run_blocking(&*env.blocking, move || host.record_disk_layout(&sources));
    if let Some(Err(warning)) = cancel.run_until_cancelled(recording).await {
        progress.warn(warning);
    }
}
