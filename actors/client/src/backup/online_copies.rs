//! Begins the online copies of the databases and guests that a walk will read.
//!
//! Invariant: each walk has copies of its own. Files that are read after a copy has ended would be newer than its log.

use std::sync::Arc;

use env::{Files, guests::GuestSeries, run_blocking};
use repo::RepoError;

use super::LeasedBackup;
use crate::{BackupRequest, ClientConfiguration};

pub(super) fn guest_series(request: &BackupRequest, configuration: &ClientConfiguration) -> GuestSeries {
    GuestSeries {
        label: format!("{} {:?}", request.job, request.rules.series_names.as_ref().unwrap_or(&request.sources)),
        sources_of_jobs: configuration.policy.layers.jobs().into_iter().flat_map(|job| job.values.sources).collect(),
    }
}

impl LeasedBackup<'_> {
    /// Returns the files for a walk that starts now. The copies last until those files are dropped.
    pub(super) async fn files_for_new_walk(&self) -> Result<Arc<dyn Files>, RepoError> {
        if self.request.stream.is_some() {
            return Ok(self.files.clone());
        }

        let env = &self.client.env;
        let host = env.host.clone();
        let files = self.files.clone();
        let live_files = self.live_files().clone();
        let sources = self.request.sources.clone();
        let rules = self.request.rules.clone();
        let progress = self.progress.clone();
        let series = guest_series(&self.request, &self.configuration);
        let cancel = self.cancel.child_token();
        // A dump must also stop if this future is dropped.
        let _cancel_on_drop = cancel.clone().drop_guard();
        let begin = move || {
            let files = repo::begin_online_copies(&*host, &files, &*live_files, &sources, &rules, &progress, &cancel)?;
            repo::add_guests(&*host, &files, &*live_files, &sources, &rules, &series, &progress)
        };
        tokio::select! {
            biased;
            () = self.cancel.cancelled() => Err(RepoError::cancelled()),
            files = run_blocking(&*env.blocking, begin) => files,
        }
    }

    /// The files without file system snapshots.
    pub(super) fn live_files(&self) -> &Arc<dyn Files> {
        if self.files.snapshot_time().is_some() { &self.client.env.files } else { &self.files }
    }
}
