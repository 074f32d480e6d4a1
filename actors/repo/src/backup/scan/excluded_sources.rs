//! Warns of sources that an exclusion matches. A path that was named is always backed up, but a list from `find` or a
//! shell wildcard can name files that the user expects the exclusions to remove.

use std::collections::BTreeMap;

use env::files::{Directory, Kind, Metadata, Name};
use patterns::ANY_NAME;
use protocol::path::{Path, PathBuf};

use super::{Scanner, exclusions::TOO_LARGE};

/// The number of paths that the warning for one exclusion names. The rest are counted.
const NAMED_MAX: usize = 10;

/// The sources that were backed up in spite of an exclusion.
#[derive(Default)]
pub struct ExcludedSources {
    /// The outermost excluded path that the walk is in, with the reason.
    outermost: Option<(PathBuf, String)>,
    /// The number of sources and the first of them, by reason.
    found: BTreeMap<String, (usize, Vec<String>)>,
}

impl Scanner {
    /// Tests a source, or a directory that leads to one, against the exclusions.
    pub(super) fn check_named(&mut self, here: &dyn Directory, path: &Path, metadata: &Metadata, is_source: bool) {
        if !self.matcher.rules().reports_excluded_sources {
            return;
        }
        let above = self.excluded_sources.outermost.take().filter(|(above, _)| path.starts_with(above));
        let outermost = above.or_else(|| Some((path.into(), self.exclusion_of_named(here, path, metadata)?)));
        if let Some((_, reason)) = outermost.as_ref().filter(|_| is_source) {
            let (count, named) = self.excluded_sources.found.entry(reason.clone()).or_default();
            *count += 1;
            if *count <= NAMED_MAX {
                named.push(path.display().to_string());
            }
        }
        self.excluded_sources.outermost = outermost;
    }

    fn exclusion_of_named(&self, here: &dyn Directory, path: &Path, metadata: &Metadata) -> Option<String> {
        let is_file = metadata.kind == Kind::File;
        let by_pattern = if self.sources.is_empty() {
            let root = Path::new("/");
            let exclusion = |path: &Path| self.exclusion_by_pattern(here, path, &[self.matcher.source(root, &[])]);
            // A pattern such as `/*` is meant for the contents of a source, and not for the way to it.
            exclusion(path).filter(|reason| is_file || exclusion(&root.join(ANY_NAME)).as_ref() != Some(reason))
        } else {
            self.exclusion_by_pattern(here, path, &self.sources)
        };
        if by_pattern.is_some() {
            return by_pattern;
        }
        if is_file && self.matcher.is_too_large(path, metadata.len) {
            return Some(TOO_LARGE.into());
        }

        let mut markers = self.matcher.markers(&self.path).filter(|name| path.file_name() != Some(name));
        let marker = markers.find(|name| Name::new(*name).and_then(|name| here.stat_cached(name)).is_ok())?;
        Some(format!("it is in a directory that contains {}", marker.to_string_lossy()))
    }

    /// Gives one warning for each exclusion, at the end of the walk.
    pub(super) fn report_excluded_sources(&self) {
        for (reason, (count, named)) in &self.excluded_sources.found {
            let more = if *count > NAMED_MAX { format!(" and {} more", count - NAMED_MAX) } else { String::new() };
            self.progress.warn(format!(
                "A path that you name is backed up even though {reason}: {}{more}. To exclude it, leave it out of the \
                 paths to back up.",
                named.join(", ")
            ));
        }
    }
}
