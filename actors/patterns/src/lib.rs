//! Lists of gitignore patterns. Backups, restores, policies and ignore files all match paths through this crate.
//!
//! The last pattern that matches a path decides. A pattern that starts with `/` is anchored at the directory that the
//! list belongs to; on the command line it is also tried as an absolute path.

mod review;
mod syntax;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};

use globset::{Candidate, GlobSet, GlobSetBuilder};
use protocol::{
    limits,
    path::{OsStr, Path},
};

pub use self::{
    review::{
        DeadExceptions, Misspelling, PatternFinding, PatternReview, PatternUsage, WalkReview, quoted_list,
        system_pattern_in_source, unexpanded_variable,
    },
    syntax::{Pattern, PatternDialect, PatternPrefix, escape_pattern},
};

/// A name that is matched only by patterns that match every name.
pub const ANY_NAME: &str = "\u{1}\u{2}\u{1}\u{2}\u{1}";

/// Reports whether the path being matched is a directory. It is called only if a pattern ends with a slash, so that
/// other patterns exclude a path without a system call.
pub type IsDirectory<'a> = &'a dyn Fn() -> bool;

/// A compiled list of patterns.
pub struct Patterns {
    list: Vec<Pattern>,
    globs: GlobSet,
    /// Whether each pattern has matched a path in [`Self::deciding_pattern`], or has been named by a review.
    is_used: Vec<AtomicBool>,
    /// The texts that were blank or comments.
    skipped_lines: Vec<String>,
}

impl Patterns {
    /// Compiles patterns that were parsed already.
    pub fn new(list: Vec<Pattern>) -> Result<Self, String> {
        let mut builder = GlobSetBuilder::new();
        for pattern in &list {
            builder.add(pattern.glob.clone());
        }
        let globs = builder.build().map_err(|error| error.kind().to_string())?;
        Ok(Self {
            is_used: list.iter().map(|_| AtomicBool::new(false)).collect(),
            list,
            globs,
            skipped_lines: Vec::new(),
        })
    }

    /// Compiles patterns from the command line or a policy. Blank lines and comments are skipped.
    pub fn parse(texts: &[String], ignores_case: bool) -> Result<Self, String> {
        if ignores_case { Self::parse_mixed(&[], texts) } else { Self::parse_mixed(texts, &[]) }
    }

    /// Compiles patterns that respect letter case, followed by patterns that ignore it.
    pub fn parse_mixed(exact: &[String], caseless: &[String]) -> Result<Self, String> {
        let texts = [exact, caseless].concat();
        let count_max = limits::EXCLUDES_MAX;
        let bytes_max = limits::EXCLUDES_BYTES_MAX;
        if texts.len() > count_max || texts.iter().map(String::len).sum::<usize>() > bytes_max {
            return Err(format!("there are more than {count_max} patterns or {bytes_max} bytes"));
        }
        let mut list = Vec::new();
        let mut dropped = Vec::new();
        for (index, text) in texts.iter().enumerate() {
            let refuse = |reason| format!("the pattern {text:?} cannot be used: {reason}");
            match Pattern::parse_cased(text, PatternDialect::Option, index >= exact.len()).map_err(refuse)? {
                Some(pattern) => list.push(pattern),
                None => dropped.push(text.clone()),
            }
        }
        let patterns = Self::new(list).map_err(|reason| format!("the patterns cannot be used: {reason}"))?;
        Ok(Self { skipped_lines: dropped, ..patterns })
    }

    /// The patterns, in order.
    pub fn list(&self) -> &[Pattern] {
        &self.list
    }

    /// The texts that were skipped, because they are blank or comments.
    pub fn skipped_lines(&self) -> &[String] {
        &self.skipped_lines
    }

    /// The indexes of the patterns that match a path relative to the directory of this list.
    pub fn matches(&self, relative: &Path, is_dir: IsDirectory<'_>) -> Vec<usize> {
        self.matches_among(relative, is_dir, |_| true)
    }

    /// The indexes of the patterns that start with `/` and match an absolute path.
    pub fn matches_absolute(&self, absolute: &Path, is_dir: IsDirectory<'_>) -> Vec<usize> {
        self.matches_among(below_root(absolute), is_dir, |pattern| pattern.is_rooted)
    }

    fn matches_among(&self, path: &Path, is_dir: IsDirectory<'_>, applies: fn(&Pattern) -> bool) -> Vec<usize> {
        if self.list.is_empty() || path.as_os_str().is_empty() {
            return Vec::new();
        }
        let mut indexes = self.globs.matches_candidate(&candidate(path.as_os_str()));
        indexes.retain(|index| applies(&self.list[*index]) && (!self.list[*index].is_directory_only || is_dir()));
        indexes
    }

    /// The pattern that decides among those that matched one path. All of them count as used.
    pub fn deciding_pattern(&self, matches: impl IntoIterator<Item = usize>) -> Option<&Pattern> {
        let last = matches.into_iter().inspect(|index| self.count_as_used(*index)).max();
        last.map(|index| &self.list[index])
    }

    fn count_as_used(&self, index: usize) {
        self.is_used[index].store(true, Ordering::Relaxed);
    }

    /// The patterns that have matched a path.
    pub fn used(&self) -> impl Iterator<Item = &Pattern> {
        self.list.iter().zip(&self.is_used).filter(|(_, used)| used.load(Ordering::Relaxed)).map(|(pattern, _)| pattern)
    }

    /// The patterns that have not matched any path, with their indexes.
    pub fn unused(&self) -> impl Iterator<Item = (usize, &Pattern)> {
        self.list.iter().enumerate().filter(|(index, _)| !self.is_used[*index].load(Ordering::Relaxed))
    }
}

/// A stored path or name in the form that `globset` matches.
pub fn candidate(path: &OsStr) -> Candidate<'_> {
    Candidate::from_bytes(path.as_encoded_bytes())
}

/// An absolute path without its leading slash.
pub fn below_root(absolute: &Path) -> &Path {
    absolute.strip_prefix("/").unwrap_or(absolute)
}
