//! Keeps a new disk or top-level folder out of the backups while it does not fit the storage.
//!
//! Invariant: a disk or source that a backup has read never waits, even if the machine has lost its state. Its data is stored
//! already, and its absence would look like a loss.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    path::{OsString, OsStringExt as _, PathBuf},
    wire,
};
use repo::{BackupRules, CancellationToken, RepoError, RunProgress};

use super::{discovery::FoundPath, sources::ResolvedSources};
use crate::{BackupRequest, Client, ClientConfiguration, SnapshotReader as _, state::formats::FoundSources};

/// The newest snapshots of so many series show which paths are stored already.
const SERIES_MAX: usize = 16;
/// The disks that are remembered while they are absent. Container hosts mount new ones all the time.
const ABSENT_DISKS_MAX: usize = 256;

impl Client {
    /// Makes the new paths among the sources wait that do not fit. Returns the state that the machine has after that.
    pub(super) async fn defer_large_disks(
        &self,
        configuration: &ClientConfiguration,
        request: &BackupRequest,
        sources: &mut ResolvedSources,
        progress: &RunProgress,
        cancel: &CancellationToken,
    ) -> Result<FoundSources, RepoError> {
        let before = FoundSources::load(&self.env);
        let found = sources.findings.found.clone();
        let mut new: Vec<&FoundPath> = found.iter().filter(|found| !before.has(&found.path, found.is_disk)).collect();
        if !new.is_empty() {
            let timeout = request.retry_policy.timeout;
            let list = || self.link.call(wire::ListClients { after: None });
            let own_status = self.retry_until_timeout(timeout, progress, cancel, list).await?;
            if let Some(allowance) = own_status.items.first().and_then(|status| status.allowance) {
                let stored = self.stored_paths(configuration, request, progress, cancel).await?;
                new.retain(|found| !stored.contains(*found));
                let judged = cancel.run_until_cancelled(self.paths_beyond(allowance, &new, sources, progress)).await;
                sources.waiting = judged.ok_or_else(RepoError::cancelled)?;
            }
        }

        let text = |path: &PathBuf| path.to_string_lossy().into_owned();
        let mut after = FoundSources { waiting: sources.waiting.iter().map(text).collect(), ..FoundSources::default() };
        after.disks.extend(before.disks.into_iter().take(ABSENT_DISKS_MAX));
        for FoundPath { path, is_disk } in found.iter().filter(|found| !sources.waiting.contains(&found.path)) {
            let included = if *is_disk { &mut after.disks } else { &mut after.folders };
            included.insert(text(path));
        }
        Ok(after)
    }

    /// The `new` paths that exceed the allowance, if the smallest are taken first.
    async fn paths_beyond(
        &self,
        mut allowance: u64,
        new: &[&FoundPath],
        sources: &ResolvedSources,
        progress: &RunProgress,
    ) -> Vec<PathBuf> {
        let files = sources.host_files.as_ref().unwrap_or(&self.env.files);
        // Each disk is measured by itself, and not as a part of the one around it.
        let all_paths: Vec<PathBuf> = sources.findings.found.iter().map(|found| found.path.clone()).collect();
        let rules = BackupRules {
            rejected_paths: sources.findings.rejected.clone(),
            found_sources: all_paths.clone(),
            waiting_paths: all_paths,
            ..sources.search_rules.clone()
        };
        let mut by_size = BTreeSet::new();
        for FoundPath { path, .. } in new {
            let size = repo::measure_size(files.clone(), &*self.env.blocking, path, &rules, allowance, progress).await;
            by_size.insert((size, path));
        }

        let mut waiting = Vec::new();
        for (size, path) in by_size {
            match allowance.checked_sub(size) {
                Some(rest) => allowance = rest,
                None => waiting.push(path.clone()),
            }
        }
        waiting.sort();
        waiting
    }

    /// The sources and the disks of the machine's recent snapshots in this storage.
    async fn stored_paths(
        &self,
        configuration: &ClientConfiguration,
        request: &BackupRequest,
        progress: &RunProgress,
        cancel: &CancellationToken,
    ) -> Result<BTreeSet<FoundPath>, RepoError> {
        let owner = (&self.enrollment.client, &configuration.storage.repository);
        let records =
            self.retry_until_timeout(request.retry_policy.timeout, progress, cancel, || self.snapshots()).await?;
        let mut newest = BTreeMap::new();
        for record in records.iter().rev().filter(|record| (&record.client, &record.repository) == owner) {
            // A partial snapshot lacks the disks that its walk has not reached.
            if newest.len() < SERIES_MAX {
                newest.entry((record.commit.series, record.commit.complete)).or_insert(record.commit.object);
            }
        }

        let context = self.repo_context(configuration, owner, None)?;
        let objects: Vec<_> = newest.into_values().collect();
        let mut stored = BTreeSet::new();
        for snapshot in repo::load_snapshots(&context, &objects).await.into_iter().flatten() {
            let volumes = snapshot.manifest.volumes.iter().map(|path| OsString::from_vec(path.0.clone()).into());
            stored.extend(volumes.map(|path| FoundPath { path, is_disk: true }));
            stored.extend(repo::sources(&snapshot).map(|path| FoundPath { path, is_disk: false }));
        }
        Ok(stored)
    }
}
