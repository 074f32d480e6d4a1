//! Warns of a backup whose named path or stream has a new date in each run.
//!
//! Each such run begins a series, whose last snapshot never expires. The series are not merged, because folders that
//! differ only in a date may have different data.

use std::collections::BTreeSet;

use control::series::without_path_dates;
use protocol::{ids::SeriesId, replicated::SnapshotRecord, time::UnixMillis};
use repo::RepoContext;

use super::LeasedBackup;

/// The most recent series of the job that are compared. Each costs the read of one manifest.
const SERIES_MAX: usize = 16;

impl LeasedBackup<'_> {
    /// Warns if `series` is new, and an earlier backup of the job has the same sources except for a date. `records` are
    /// the client's snapshots, oldest first. Nothing is read unless a source has a date.
    pub(super) async fn warn_of_dated_sources(
        &self,
        context: &RepoContext,
        records: &[SnapshotRecord],
        series: SeriesId,
    ) {
        let has_policy_sources = self.request.rules.series_names.is_some();
        if has_policy_sources || records.iter().any(|record| record.commit.series == series) {
            return;
        }
        let sources: BTreeSet<String> =
            self.request.sources.iter().map(|path| path.to_string_lossy().into_owned()).collect();
        let undated = without_dates(&sources, self.started_at);
        let Some(dated) = sources.difference(&undated).next() else { return };

        let mut seen_series = BTreeSet::new();
        let mut newest_commits = Vec::new();
        for record in records.iter().rev() {
            let is_backup_of_job = record.original_time().is_none() && record.commit.series.job() == series.job();
            if is_backup_of_job && newest_commits.len() < SERIES_MAX && seen_series.insert(record.commit.series) {
                newest_commits.push(record.commit.object);
            }
        }

        // A manifest that cannot be read must not fail the backup.
        let snapshots = repo::load_snapshots(context, &newest_commits).await;
        let has_predecessor = snapshots.iter().flatten().any(|snapshot| {
            let manifest = &snapshot.manifest;
            let earlier: BTreeSet<String> =
                manifest.paths.iter().map(|path| String::from_utf8_lossy(&path.0).into_owned()).collect();
            earlier != sources && without_dates(&earlier, manifest.started) == undated
        });
        if !has_predecessor {
            return;
        }
        let advice = if self.request.stream.is_some() {
            "give every run the same --stdin-filename"
        } else {
            "back up a directory above it whose name has no date"
        };
        self.progress.warn(format!(
            "{dated} differs from the source of an earlier backup only in a date. Retention keeps the last snapshots \
             of each name, so these backups never expire. If each one replaces the last, {advice}."
        ));
    }
}

fn without_dates(paths: &BTreeSet<String>, at: UnixMillis) -> BTreeSet<String> {
    paths.iter().map(|path| without_path_dates(path, at)).collect()
}
