//! The torn paths that a backup states in its commit, so that retention keeps their last consistent versions.

use protocol::{format::reading::ProblemKind, path::Path, replicated::TornPaths};

use super::scan::coverage_digest;
use crate::{keys::RepoKeys, problems::FileProblems};

/// The torn paths of a backup with these problems. `before` are those of the last complete snapshot.
pub(super) fn of_backup(keys: &RepoKeys, problems: &FileProblems, before: &TornPaths) -> TornPaths {
    if problems.torn.count > problems.torn.paths.len() as u64 {
        return TornPaths::TooMany;
    }
    let digest = |path: &String| coverage_digest(keys, Path::new(path));
    let mut digests: Vec<u64> = problems.torn.paths.iter().map(digest).collect();

    // An unreadable file keeps its previous version, which is as torn as it was.
    if let TornPaths::Listed(torn_before) = before {
        let unreadable = problems.listed.iter().filter(|problem| problem.kind() == ProblemKind::Unreadable);
        digests.extend(unreadable.map(|problem| digest(&problem.path)).filter(|path| torn_before.contains(path)));
    }
    TornPaths::of(digests)
}
