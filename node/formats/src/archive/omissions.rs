//! Describes the files that an export lacks.

use node_host::{
    human,
    text::{escape_controls, safe_path},
};

use super::ExportSummary;

/// The name of the list of missing files in an archive that is downloaded.
pub(super) const LIST_NAME: &str = "nuthatch-missing-files.txt";

/// The text of the list of missing files. It is empty if nothing is missing.
pub(super) fn missing_files_text(summary: &ExportSummary) -> String {
    let mut text = String::new();
    for (problems, heading) in [
        (&summary.never_saved, "could not be read or changed during the backup, and may be missing or inconsistent"),
        (&summary.skipped, "could not be put into this archive; a tar archive also holds devices and named pipes"),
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
