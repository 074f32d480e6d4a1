//! The `cloud-only` file, which counts for the status report the cloud-only items that recent backups have left out.

use env::Env;
use repo::Outcome;

use super::torn_files::{Counts, Series};
use crate::{Client, state};

/// The count for the status report. Backups of different paths may overlap, so their counts are not added.
pub(crate) fn count(env: &Env) -> u64 {
    Counts::load(env, &state::CLOUD_ONLY).largest()
}

impl Client {
    /// Records the cloud-only items of a backup, as [`Self::record_torn_files`] does its torn files.
    pub(super) async fn record_cloud_only(&self, series: Option<Series>, outcome: &Outcome) {
        self.record_count(&state::CLOUD_ONLY, series, outcome.not_stored.cloud_only).await;
    }
}
