//! Examines the sources of a backup before the walk starts. Everything here blocks.
//!
//! `plan` arranges their paths for the walk, and `size_estimate` sums their files. A `stream` takes their place.

pub(super) mod plan;
pub(super) mod size_estimate;
pub(super) mod stream;

use std::io;

use env::{Files, files};
use protocol::{limits, path::PathBuf};

use super::{
    rules::{BackupRules, matcher::ExclusionMatcher, protected::ProtectedIdentities, review},
    scan::describe_io_error,
};
use crate::{error::RepoError, progress::RunProgress};

/// The manifest lists the sources. The rest of its space is for exclusions, problems, volumes and owners.
const SOURCES_BYTES_MAX: usize = limits::MANIFEST_BYTES_MAX / 2;

/// Compiles and reviews the rules for these sources, and identifies the protected directories.
pub fn prepare_rules(
    files: &dyn Files,
    sources: &[PathBuf],
    rules: &BackupRules,
    progress: &RunProgress,
) -> Result<(ExclusionMatcher, ProtectedIdentities), RepoError> {
    let mut matcher =
        ExclusionMatcher::new(&BackupRules { ignores_case: files.system().ignores_case(), ..rules.clone() })?;
    for source in sources {
        progress.record_access(Some(source));
        matcher.add_real_path_alias(files, source);
    }
    progress.record_access(None);
    for warning in review::warnings_before_walk(&matcher, sources) {
        progress.warn(warning);
    }
    Ok((matcher, identify_protected_dirs(files, rules)?))
}

/// Fails if none of the sources can be backed up.
pub fn check_any_usable(
    files: &dyn Files,
    sources: &[PathBuf],
    rules: &BackupRules,
    progress: &RunProgress,
) -> Result<(), RepoError> {
    if sources.iter().map(|source| source.as_os_str().len() + 2).sum::<usize>() > SOURCES_BYTES_MAX {
        return Err(RepoError::invalid(format!(
            "the paths to back up are longer than {} MiB in total: name their directories instead, or make several \
             snapshots",
            SOURCES_BYTES_MAX >> 20
        )));
    }

    let protected = identify_protected_dirs(files, rules)?;
    let refusal = |source: &PathBuf| {
        progress.record_access(Some(source));
        let path = source.display();
        if let Some(protection) = protected.protection_of_source(files, source) {
            return Some(RepoError::invalid(format!("{path} cannot be backed up: {}", protection.reason())));
        }
        // A directory that cannot be listed would be stored as an empty one.
        let access_result = files.stat(source).and_then(|metadata| match metadata.kind {
            files::Kind::Directory => files.directory(source)?.names().map(drop),
            _ => Ok(()),
        });
        access_result.err().map(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                RepoError::missing_source(format!("none of the paths to back up exists: {path}"))
            }
            _ => RepoError::invalid(format!(
                "none of the paths to back up is accessible: {path}: {}",
                describe_io_error(&error)
            )),
        })
    };

    // This is `None` as soon as one source is usable. Otherwise the first source's refusal is the error.
    let refusals: Option<Vec<RepoError>> = sources.iter().map(refusal).collect();
    progress.record_access(None);
    refusals.into_iter().flatten().next().map_or(Ok(()), Err)
}

fn identify_protected_dirs(files: &dyn Files, rules: &BackupRules) -> Result<ProtectedIdentities, RepoError> {
    let identities = rules.protected_dirs.identify(files);
    identities.map_err(|error| RepoError::invalid("the client's data directory cannot be read").because(error))
}
