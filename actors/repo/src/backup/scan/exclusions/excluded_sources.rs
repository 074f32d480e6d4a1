//! Warns of sources that an exclusion matches. A path that was named is always backed up, but a list from `find` or a
//! shell wildcard can name files that the user expects the exclusions to remove.

use std::collections::BTreeMap;

use env::files::{Directory, Kind, Metadata, Name};
use patterns::ANY_NAME;
use protocol::path::{Path, PathBuf};

use super::{TOO_LARGE, WalkRules};
use crate::backup::scan::directory::DirectoryStack;

/// The number of paths that the warning for one exclusion names. The rest are counted.
const NAMED_MAX: usize = 10;

/// The sources that were backed up in spite of an exclusion.
#[derive(Default)]
pub struct ExcludedSources {
    /// The outermost excluded path that the walk is in, with the reason.
    excluded_ancestor: Option<(PathBuf, String)>,
    /// The number of sources and the first of them, by reason.
    by_reason: BTreeMap<String, (usize, Vec<String>)>,
}

impl WalkRules {
    /// Tests a source, or a directory that leads to one, against the exclusions. A source that they match is noted for
    /// a warning at the end of the walk.
    pub fn note_if_named_path_is_excluded(
        &mut self,
        parent_dir: &dyn Directory,
        path: &Path,
        metadata: &Metadata,
        is_source: bool,
        stack: &DirectoryStack,
    ) {
        if !self.matcher.rules().reports_excluded_sources {
            return;
        }
        // The exclusion of a directory covers the sources below it.
        let excluded_ancestor =
            self.excluded_sources.excluded_ancestor.take().filter(|(ancestor, _)| path.starts_with(ancestor));
        let outermost_exclusion = excluded_ancestor
            .or_else(|| Some((path.into(), self.exclusion_of_named_path(parent_dir, path, metadata, stack)?)));
        if is_source && let Some((_, reason)) = &outermost_exclusion {
            let (count, first_paths) = self.excluded_sources.by_reason.entry(reason.clone()).or_default();
            *count += 1;
            if *count <= NAMED_MAX {
                first_paths.push(path.display().to_string());
            }
        }
        self.excluded_sources.excluded_ancestor = outermost_exclusion;
    }

    /// The reason why a path would be excluded if it had not been named: a pattern, its size, or a marker file.
    fn exclusion_of_named_path(
        &self,
        parent_dir: &dyn Directory,
        path: &Path,
        metadata: &Metadata,
        stack: &DirectoryStack,
    ) -> Option<String> {
        let is_file = metadata.kind == Kind::File;
        let pattern_reason = if self.is_inside_source() {
            self.exclusion_by_pattern(parent_dir, path).map(|exclusion| exclusion.reason)
        } else {
            let root = Path::new("/");
            let reason_from_root = |path: &Path| {
                Some(self.exclusion_in_sources(parent_dir, path, &[self.matcher.prepare_source(root, &[])])?.reason)
            };
            // A pattern such as `/*` is meant for the contents of a source, and not for the way to it.
            let excludes_any_name = |reason: &String| reason_from_root(&root.join(ANY_NAME)).as_ref() == Some(reason);
            reason_from_root(path).filter(|reason| is_file || !excludes_any_name(reason))
        };
        if pattern_reason.is_some() {
            return pattern_reason;
        }
        if is_file && self.matcher.is_too_large(path, metadata.len) {
            return Some(TOO_LARGE.into());
        }

        let mut markers =
            self.matcher.marker_file_names(stack.current_path()).filter(|name| path.file_name() != Some(name));
        let marker = markers.find(|name| Name::new(*name).and_then(|name| parent_dir.stat_cached(name)).is_ok())?;
        Some(format!("it is in a directory that contains {}", marker.to_string_lossy()))
    }

    /// Gives one warning for each exclusion that matches a source, at the end of the walk.
    pub fn warn_of_excluded_sources(&self) {
        for (reason, (count, first_paths)) in &self.excluded_sources.by_reason {
            let more = if *count > NAMED_MAX { format!(" and {} more", count - NAMED_MAX) } else { String::new() };
            self.progress.warn(format!(
                "A path that you name is backed up even though {reason}: {}{more}. To exclude it, leave it out of the \
                 paths to back up.",
                first_paths.join(", ")
            ));
        }
    }
}
