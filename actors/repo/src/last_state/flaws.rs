//! Finds the flaws of a snapshot: the files that it has torn, or lacks because no backup could read them.

use protocol::{
    format::{
        manifest::{Omissions, PathProblem},
        tree::EntryContent,
    },
    path::{Path, is_windows},
};

use super::lookup::{PathLookup, PathState, omitted_names_of};
use crate::{
    error::RepoError,
    problems::FileProblems,
    spelling,
    view::{SnapshotView, snapshot::Snapshot},
};

impl SnapshotView {
    /// The flaws at or below `start` that `is_wanted`, which also learns whether one is a directory.
    /// Those that the manifest only counts may be in any directory.
    #[env::boxed]
    pub async fn flaws(
        &self,
        snapshot: &Snapshot,
        start: &Path,
        is_wanted: &(dyn Fn(&PathProblem, bool) -> bool + Sync),
    ) -> Result<FileProblems, RepoError> {
        let mut flaws = FileProblems::default();
        let mut lookup = PathLookup::new(self, snapshot);
        // A manifest has the paths of its problems as text.
        let start_text = start.to_string_lossy();
        let named_start = Path::new(&*start_text);
        for problem in snapshot.manifest.problems.iter().filter(|problem| !problem.is_about_attributes()) {
            let path = Path::new(&problem.path);
            let is_reached =
                spelling::starts_with(path, named_start, is_windows(start)) || named_start.starts_with(path);
            // A source that did not exist had no files to lack.
            if !is_reached || problem.reason == FileProblems::ABSENT {
                continue;
            }
            let state = lookup.find(path).await?;
            let is_dir =
                matches!(&state, PathState::Entry(entry) if matches!(entry.what, EntryContent::Directory { .. }));
            if (problem.is_torn() || is_lacking(&state)) && is_wanted(problem, is_dir) {
                flaws.add(path, &*problem.reason);
            }
        }
        if snapshot.unnamed_problem_count() > 0 && !lookup.find(start).await?.is_file() {
            flaws.count += snapshot.unnamed_problem_count();
        }
        Ok(flaws)
    }
}

/// Whether a path that a backup could not read has no earlier version in its place.
fn is_lacking(state: &PathState) -> bool {
    let PathState::Entry(entry) = state else { return matches!(state, PathState::Absent { .. }) };
    let EntryContent::Directory { content } = &entry.what else { return false };
    entry.kept_from().is_none() && (content.is_empty() || omitted_names_of(entry) == Some(Omissions::Unknown))
}
