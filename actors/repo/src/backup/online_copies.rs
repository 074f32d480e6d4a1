//! Online copies of running databases and guests. The host makes them; this module tells it what the backup will read.

use std::sync::Arc;

use env::{
    Files, Host,
    guests::{GuestScope, GuestSeries},
    host::OnlineCopyScope,
};
use protocol::path::{Path, PathBuf};
use tokio_util::sync::CancellationToken;

use super::{
    rules::{BackupRules, deciding_pattern_within, reach::walked_paths},
    sources,
};
use crate::{error::RepoError, progress::RunProgress};

/// Begins the online copies for one walk of `files`, and returns the files to walk instead. `live_files` has the same
/// paths without file system snapshots. Blocks.
pub fn begin_online_copies(
    host: &dyn Host,
    files: &Arc<dyn Files>,
    live_files: &dyn Files,
    sources: &[PathBuf],
    rules: &BackupRules,
    progress: &RunProgress,
    cancel: &CancellationToken,
) -> Result<Arc<dyn Files>, RepoError> {
    let (matcher, _) = sources::prepare_rules(live_files, sources, rules, progress)?;
    let walked_paths = |real_path: &Path| walked_paths(&matcher, live_files, sources, real_path);
    let keeps_going = |path: &Path| {
        // A long dump is no stall.
        progress.record_access(Some(path));
        !cancel.is_cancelled()
    };
    let allows_inconsistent = |directory: &Path| matcher.allows_inconsistent(&directory.join(patterns::ANY_NAME));

    let online_files = host.begin_online_copies(&OnlineCopyScope {
        files,
        live_files,
        walked_paths: &walked_paths,
        allows_inconsistent: &allows_inconsistent,
        keeps_going: &keeps_going,
    });
    progress.record_access(None);
    Ok(online_files)
}

/// Returns `files` with the guests that the sources name or contain. Blocks.
pub fn add_guests(
    host: &dyn Host,
    files: &Arc<dyn Files>,
    live_files: &dyn Files,
    sources: &[PathBuf],
    rules: &BackupRules,
    series: &GuestSeries,
    progress: &RunProgress,
) -> Result<Arc<dyn Files>, RepoError> {
    let (matcher, _) = sources::prepare_rules(live_files, sources, rules, progress)?;
    let is_excluded = |directory: &Path| {
        let is_dir = true;
        deciding_pattern_within(&matcher, Path::new("/"), directory, is_dir).is_some_and(|pattern| !pattern.is_negated)
    };
    let paths_of_image = |real_path: &Path| {
        let len = live_files.stat(real_path).map_or(0, |metadata| metadata.len);
        let mut paths = walked_paths(&matcher, live_files, sources, real_path);
        let is_too_large =
            |path: &PathBuf| matcher.any_rule_at(path, |rules| rules.largest_file.is_some_and(|limit| len > limit));
        paths.retain(|path| sources.contains(path) || !is_too_large(path));
        paths
    };
    Ok(host.add_guests(&GuestScope {
        files,
        sources,
        series,
        walked_paths: &paths_of_image,
        is_excluded: &is_excluded,
        warn: &|warning| progress.warn(warning),
    }))
}
