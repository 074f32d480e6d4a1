//! Online copies of running databases and guests. The host makes them; this module tells it what the backup will read.

use std::sync::Arc;

use env::{Files, Host, guests::GuestScope, host::OnlineCopyScope};
use protocol::path::{Path, PathBuf};
use tokio_util::sync::CancellationToken;

use super::{
    rules::{BackupRules, deciding_pattern_within, matcher::ExclusionMatcher},
    sources,
};
use crate::{error::RepoError, paths, progress::RunProgress};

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

/// Returns `files` with the guests that the sources name or contain. `series` is as in [`GuestScope`]. Blocks.
pub fn add_guests(
    host: &dyn Host,
    files: &Arc<dyn Files>,
    live_files: &dyn Files,
    sources: &[PathBuf],
    rules: &BackupRules,
    series: &str,
    progress: &RunProgress,
) -> Result<Arc<dyn Files>, RepoError> {
    let (matcher, _) = sources::prepare_rules(live_files, sources, rules, progress)?;
    let is_excluded = |directory: &Path| {
        let is_dir = true;
        deciding_pattern_within(&matcher, Path::new("/"), directory, is_dir).is_some_and(|pattern| !pattern.is_negated)
    };
    Ok(host.add_guests(&GuestScope {
        files,
        sources,
        series,
        walked_paths: &|real_path| walked_paths(&matcher, live_files, sources, real_path),
        is_excluded: &is_excluded,
        warn: &|warning| progress.warn(warning),
    }))
}

/// The paths under which a walk reads a path without symbolic links, unless an ignore file excludes it.
fn walked_paths(matcher: &ExclusionMatcher, files: &dyn Files, sources: &[PathBuf], real_path: &Path) -> Vec<PathBuf> {
    let device = |path: &Path| files.stat(path).ok().map(|metadata| metadata.device);
    let walked_path = |source: &PathBuf| {
        let below = real_path.strip_prefix(paths::resolve_parents(files, source)).ok()?;
        let path: PathBuf = source.iter().chain(below).collect();
        let is_dir = true;
        let is_excluded = deciding_pattern_within(matcher, source, &path, is_dir)
            .is_some_and(|pattern| !pattern.is_negated)
            || matcher.any_rule_at(&path, |rules| rules.one_file_system)
                && device(&path).is_some_and(|found| Some(found) != device(source));
        (!is_excluded).then_some(path)
    };
    sources.iter().filter_map(walked_path).collect()
}
