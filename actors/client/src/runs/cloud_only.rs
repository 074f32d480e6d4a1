//! The `cloud-only` and `lapsed` files, which count for the status report the items that recent backups have not read.

use env::Env;
use protocol::job::JobName;
use repo::BackupOutcome;

use super::torn_files::{self, PathsDigest};
use crate::{
    Client,
    state::{self, formats::BackupFileCounts},
};

/// The cloud-only items for the status report. Backups of different paths may overlap, so their counts are not added.
pub(crate) fn largest_count(env: &Env) -> u64 {
    BackupFileCounts::load(env, &state::CLOUD_ONLY).largest()
}

/// The largest number of existing paths that a recent backup of named paths no longer reads.
pub(crate) fn largest_lapsed_count(env: &Env) -> u64 {
    BackupFileCounts::load(env, &state::LAPSED).largest()
}

impl Client {
    /// Records the cloud-only items of a named job's run. The run itself has its other unread items.
    pub(crate) async fn record_cloud_only(&self, job: &JobName, outcome: &BackupOutcome) {
        let digest = torn_files::paths_digest(&[job.as_str().into()]);
        self.record_count(&state::CLOUD_ONLY, Some(digest), outcome.not_stored.cloud_only).await;
    }

    /// Records the unread items of a backup, as [`Self::record_torn_files`] does its torn files.
    pub(crate) async fn record_unread(&self, digest: Option<PathsDigest>, outcome: &BackupOutcome) {
        self.record_count(&state::CLOUD_ONLY, digest, outcome.not_stored.cloud_only).await;
        // The run of a plain backup by policy has its lapsed paths among its problems.
        let lapsed = if digest.is_some() { outcome.shortfall.lapsed_paths } else { 0 };
        self.record_count(&state::LAPSED, digest, lapsed).await;
    }
}
