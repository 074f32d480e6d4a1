//! The exclusion rules of a backup, as the command line and the policy give them. `matcher` applies them.
//!
//! Rules are not part of a lineage: a backup with other rules still builds on the previous one.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use super::{
    matcher::{Matcher, Source},
    protected::ProtectedDirs,
};
use crate::error::RepoError;

/// The exclusion rules of a backup, or of one place in a policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// Gitignore patterns. Those of a backup are relative to each outermost source, and one that starts with `/` also
    /// matches as an absolute path. Those of a place are relative to the root directory.
    pub patterns: Vec<String>,
    /// The patterns of a place that take precedence over ignore files: fixed by an admin, or given with `--set`.
    pub overriding: Vec<String>,
    /// Excludes other file systems than that of the source. A mount point is kept as an empty directory.
    pub one_file_system: bool,
    /// Excludes the content of a directory that has a `CACHEDIR.TAG`, except for the tag.
    pub caches: bool,
    /// Excludes the content of a directory that has one of these marker files, except for the marker.
    pub if_present: Vec<OsString>,
    /// Disables files named `.nuthatchignore`.
    pub no_ignore_files: bool,
    /// Excludes files that are longer than this, in bytes.
    pub largest_file: Option<u64>,
    /// The policy's rules at and below some paths, parents first. The deepest place applies.
    pub places: Vec<(PathBuf, Rules)>,
    /// Sources that were reached through a symbolic link, each with the path of the link. Rules apply under both.
    pub aliases: Vec<(PathBuf, PathBuf)>,
    /// Directories that are excluded whatever the other rules say.
    pub protected: ProtectedDirs,
}

impl Rules {
    /// Refuses malformed patterns, and more patterns than can be tried on every name.
    pub fn check(&self) -> Result<(), RepoError> {
        Matcher::new(self).map(drop)
    }

    /// The pattern that decides on a path within a source, and whether it excludes the path. A backup decides in the
    /// same way, unless it finds an ignore file.
    pub fn pattern_on(&self, source: &Path, path: &Path, is_dir: bool) -> Result<Option<(bool, String)>, RepoError> {
        let matcher = Matcher::new(self)?;
        let sources: [Source; 1] = [matcher.source(source, &[])];
        let steps: Vec<&Path> = path.ancestors().take_while(|above| *above != source).collect();
        let mut decided = None;
        for step in steps.into_iter().rev() {
            decided = matcher.decide(step, &|| is_dir || step != path, &sources, None);
            if decided.is_some_and(|pattern| !pattern.is_negated) {
                // A backup does not enter an excluded directory.
                break;
            }
        }
        Ok(decided.map(|pattern| (!pattern.is_negated, pattern.text.clone())))
    }

    /// For people: the patterns, and the rest as options of the command line.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut all = self.patterns.clone();
        let options = [
            (self.one_file_system, "--one-file-system"),
            (self.caches, "--exclude-caches"),
            (self.no_ignore_files, "--no-ignore-files"),
        ];
        all.extend(options.iter().filter(|(asked, _)| *asked).map(|(_, option)| (*option).into()));
        all.extend(self.if_present.iter().map(|name| format!("--exclude-if-present {}", name.to_string_lossy())));
        all.extend(self.largest_file.map(|bytes| format!("largest_file={bytes}B")));
        let mut above = Vec::new();
        for (path, rules) in &self.places {
            // Most of it is said of the first already.
            let said: Vec<String> = rules.describe().into_iter().filter(|one| !above.contains(one)).collect();
            all.extend((!said.is_empty()).then(|| format!("[{}: {}]", path.display(), said.join(" "))));
            above.extend(said.into_iter().filter(|_| path.parent().is_none()));
        }
        all
    }
}
