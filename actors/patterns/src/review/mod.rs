//! The review of a list of patterns. It names those that cannot work, that were dropped, or that leave nothing.
//!
//! Commands, policies, ignore files and restores all use it, so a mistake gets the same words wherever it is made.
//! [`PatternReview`] needs only the list, and [`WalkReview`] adds what a walk has seen.
//!
//! Invariant: a review changes the meaning of no pattern, because clients of all releases read the same policies.

mod exceptions;
mod finding;
mod spelling;
#[cfg(test)]
mod tests;
mod walk;

use protocol::path::Path;

pub use self::{
    finding::{DeadExceptions, PatternFinding, quoted_list},
    spelling::{Misspelling, unexpanded_variable},
    walk::{WalkReview, system_pattern_in_source},
};
use crate::{ANY_NAME, Pattern, Patterns, below_root};

/// The place in which a list of exclusions was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PatternUsage {
    /// The options of a backup. Patterns are relative to each source, and `/name` is an absolute path too.
    Backup,
    /// The options of a restore. Patterns are read as for a backup, with the restored directory as the source.
    Restore,
    /// A policy. Patterns are relative to the root directory.
    Policy,
    /// An ignore file. Patterns are relative to its directory.
    IgnoreFile,
}

/// A list of exclusions, with the facts that its effect depends on.
pub struct PatternReview<'a> {
    /// The list.
    pub patterns: &'a Patterns,
    /// The place in which it was written.
    pub usage: PatternUsage,
    /// The directory that its patterns are relative to. If there are several, any of them will do.
    pub base: &'a Path,
    /// Whether a path is a source, which is entered whatever excludes it.
    pub is_source: &'a dyn Fn(&Path) -> bool,
    /// The pattern of a weaker list that excludes a directory, unless this list decides on it.
    pub inherited: &'a dyn Fn(&Path) -> Option<String>,
}

impl<'a> PatternReview<'a> {
    /// The review of a list whose base is the only source, and which inherits nothing.
    pub fn new(patterns: &'a Patterns, usage: PatternUsage, base: &'a Path) -> Self {
        Self { patterns, usage, base, is_source: &|_| false, inherited: &|_| None }
    }

    /// The findings that need no walk.
    ///
    /// A misspelling in a command's options may match a real name, so it is left to [`WalkReview`]. A policy names the
    /// [`Misspelling`] of each pattern as it is added.
    pub fn findings(&self) -> Vec<PatternFinding> {
        let comments = self.patterns.skipped_lines().iter().filter(|text| text.starts_with('#'));
        let mut findings: Vec<PatternFinding> =
            comments.map(|text| PatternFinding::Comment { pattern: text.clone() }).collect();
        if self.usage == PatternUsage::IgnoreFile {
            for Pattern { text, .. } in self.patterns.list() {
                let misspelling = Misspelling::of(text).filter(|misspelling| misspelling.is_certain());
                findings.extend(
                    misspelling.map(|misspelling| PatternFinding::Misspelled { pattern: text.clone(), misspelling }),
                );
            }
        }
        findings.extend(self.dead_exceptions().into_iter().map(PatternFinding::DeadExceptions));
        findings
    }

    /// The pattern that excludes every name in a directory, unless an exception follows it.
    pub fn pattern_that_empties(&self, directory: &Path) -> Option<&'a Pattern> {
        let list = self.patterns.list();
        let entry = directory.join(ANY_NAME);
        let for_file = self.matches(&entry, false).into_iter().max()?;
        list[for_file..].iter().all(|pattern| !pattern.is_negated).then(|| &list[for_file])
    }

    /// The finding for a directory of which nothing is left.
    pub fn leaves_nothing_finding(&self, directory: &Path) -> Option<PatternFinding> {
        let pattern = self.pattern_that_empties(directory)?.text.clone();
        Some(PatternFinding::LeavesNothing { pattern, directory: directory.display().to_string() })
    }

    /// The sorted indexes of the patterns that match an absolute path.
    fn matches(&self, path: &Path, is_dir: bool) -> Vec<usize> {
        let is_dir = || is_dir;
        let relative_to =
            |base: &Path| self.patterns.matches(path.strip_prefix(base).unwrap_or(below_root(path)), &is_dir);
        if matches!(self.usage, PatternUsage::Policy | PatternUsage::IgnoreFile) {
            return relative_to(self.base);
        }

        let source = path.ancestors().skip(1).filter(|above| self.is_entered(above)).last().unwrap_or(self.base);
        // A pattern that matches the source itself is not meant for all of its contents.
        let of_source = self.patterns.matches_absolute(source, &|| true);
        let mut matches = self.patterns.matches_absolute(path, &is_dir);
        matches.retain(|index| !of_source.contains(index));
        matches.extend(relative_to(source));
        matches.sort_unstable();
        matches.dedup();
        matches
    }

    /// Whether a walk starts at a directory.
    fn is_entered(&self, directory: &Path) -> bool {
        (self.is_source)(directory) || self.usage != PatternUsage::Policy && directory == self.base
    }
}
