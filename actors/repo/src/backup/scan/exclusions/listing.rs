//! Lists a directory under the rules: a mount point, a skeleton or a marker file excludes its contents, and its ignore
//! files add patterns.

use std::{io, sync::Arc};

use env::files::{Directory, Metadata, Names};
use protocol::{
    limits,
    path::{OsStr, OsString, Path},
};

use super::{OTHER_FILE_SYSTEM, WalkRules};
use crate::backup::{
    rules::{
        review,
        rule_files::{self, IgnoreFile},
    },
    scan::{describe_io_error, directory::DirectoryStack, output::report::WalkReport, prefetch::latency::LatencyScore},
};

/// The total length of the ignore files that apply at one path. Compiled patterns take ten times as much memory.
const PATTERNS_BYTES_MAX: usize = 4 * limits::EXCLUDES_BYTES_MAX;

/// The sorted names in a directory that are to be visited.
pub struct IncludedNames {
    pub names: Names,
    /// False if a rule hides the rest of the directory's contents.
    pub has_all_names: bool,
}

impl WalkRules {
    /// Lists the names to visit in the directory that the walk is about to enter, and loads its ignore files. The next
    /// frame on the stack must be that of this directory.
    pub fn list_included_names(
        &mut self,
        path: &Path,
        directory: &dyn Directory,
        metadata: &Metadata,
        prefetched_names: Option<Names>,
        stack: &DirectoryStack,
        latency: &LatencyScore,
        report: &mut WalkReport,
    ) -> io::Result<IncludedNames> {
        // A prefetched directory is on the file system of its parent, which has been checked.
        let is_virtual = || prefetched_names.is_none() && directory.is_virtual().unwrap_or(false);
        if self.is_on_other_file_system(metadata) && (self.stays_on_one_file_system(path) || is_virtual()) {
            report.count_excluded(1);
            if let Some(dry_run) = report.dry_run() {
                dry_run.list_excluded_contents(path, None, OTHER_FILE_SYSTEM);
            }
            return Ok(IncludedNames { names: Names::default(), has_all_names: false });
        }
        let selected = self.list_skeleton(path, directory, metadata, report);
        if let Some(subdirectories) = selected.or_else(|| self.list_layers(path, directory, report)) {
            return Ok(IncludedNames { names: subdirectories?, has_all_names: false });
        }

        let mut names = match prefetched_names {
            Some(names) => names,
            None => latency.timed_sorted_names(directory, usize::MAX)?,
        };

        let marker = self.find_marker_file(path, directory, metadata, &names);
        if let Some(marker) = &marker {
            // The marker itself is stored.
            report.count_excluded(names.len() as u64 - 1);
            if let Some(dry_run) = report.dry_run() {
                let reason = format!("it contains {}", marker.to_string_lossy());
                let other_names: Names = names.iter().filter(|name| *name != marker.as_os_str()).collect();
                dry_run.list_excluded_contents(path, Some((directory, &other_names)), &reason);
            }
            names = [marker].into_iter().collect();
        }

        for name in IgnoreFile::names_in_effect(&self.matcher, path).iter().filter(|name| names.contains(name)) {
            if let Some(ignore_file) = self.read_ignore_file(path, name, directory, metadata, report) {
                self.ignore_files.push((stack.depth() + 1, Arc::new(ignore_file)));
            }
        }
        Ok(IncludedNames { names, has_all_names: marker.is_none() })
    }

    /// The name of the marker file that excludes the rest of a directory. It warns of a marker that does not count.
    fn find_marker_file(
        &self,
        path: &Path,
        directory: &dyn Directory,
        metadata: &Metadata,
        names: &Names,
    ) -> Option<OsString> {
        let warn_of_invalid = |name: &OsStr, error: &io::Error| {
            let marker = path.join(name);
            let reason = describe_io_error(error);
            self.progress.warn(format!("{} is ignored, so its directory is backed up: {reason}.", marker.display()));
        };
        let listing = (directory, metadata, names);
        let marker = self
            .matcher
            .rules_at(path)
            .find_map(|rules| rule_files::find_trusted_marker(rules, listing, &warn_of_invalid));
        marker.map(ToOwned::to_owned)
    }

    /// Reads an ignore file of the directory that the walk is about to enter. A file or line that cannot be used is
    /// reported as a problem.
    fn read_ignore_file(
        &self,
        directory_path: &Path,
        name: &OsStr,
        directory: &dyn Directory,
        metadata: &Metadata,
        report: &mut WalkReport,
    ) -> Option<IgnoreFile> {
        let file_path = directory_path.join(name);
        let bytes_in_use: usize = self.ignore_files.iter().map(|(_, file)| file.len).sum();
        match IgnoreFile::read(directory_path, name, directory, metadata, self.matcher.rules().ignores_case) {
            Ok((ignore_file, _)) if bytes_in_use + ignore_file.len > PATTERNS_BYTES_MAX => {
                report.add_problem(
                    &file_path,
                    "its patterns are not used: together with the ignore files in parent directories, they exceed \
                     the size limit",
                );
                None
            }
            Ok((ignore_file, line_errors)) => {
                for reason in line_errors {
                    report.add_problem(&file_path, reason);
                }
                let is_directly_in_source = self.is_innermost_source(directory_path);
                for warning in review::ignore_file_warnings(&self.matcher, &ignore_file, is_directly_in_source) {
                    self.progress.warn(warning);
                }
                Some(ignore_file)
            }
            Err(error) => {
                report.add_problem(&file_path, format!("its patterns are not used: {}", describe_io_error(&error)));
                None
            }
        }
    }
}
