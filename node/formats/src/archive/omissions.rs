//! Describes the files that an export lacks.

use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use protocol::path::{Path, is_windows};
use repo::{FileProblems, PathProblem, starts_with_ignoring_case};

use super::ExportSummary;

/// The name of the list of missing files in an archive that is downloaded.
pub(super) const LIST_NAME: &str = "nuthatch-missing-files.txt";

/// The errors of a backup at or below `paths`. The manifest names only some of its `total` errors. The unnamed ones may
/// be anywhere, so all of them are counted.
pub(super) fn backup_errors(named: &[PathProblem], total: u64, paths: &[&Path]) -> FileProblems {
    let unnamed = total.saturating_sub(named.len() as u64);
    let texts: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
    let is_below = |file: &Path| {
        let mut paths = texts.iter().map(|text| Path::new(&**text));
        paths.any(|path| file.starts_with(path) || is_windows(path) && starts_with_ignoring_case(file, path))
    };
    let named: Vec<PathProblem> = named.iter().filter(|problem| is_below(Path::new(&problem.path))).cloned().collect();
    FileProblems { count: unnamed + named.len() as u64, listed: named, ..FileProblems::default() }
}

/// The text of the list of missing files. It is empty if nothing is missing.
pub(super) fn missing_files_text(summary: &ExportSummary) -> String {
    let mut text = String::new();
    for (problems, heading) in [
        (&summary.never_saved, "could not be read or changed during the backup, and may be missing or inconsistent"),
        (&summary.skipped, "could not be put into this archive; a tar archive also holds devices and named pipes"),
        (&summary.in_other_jobs, "must come from the snapshot of another job"),
        (&summary.withheld, "could be read only in part"),
    ] {
        if problems.count > 0 {
            text += &format!("{} {heading}.\n", human::counted(problems.count, "item"));
        }
        for problem in &problems.listed {
            text += &format!("  {}: {}\n", safe_path(&problem.path), escape_controls(&problem.reason));
        }
    }
    text
}
