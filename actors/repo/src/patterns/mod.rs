//! Lists of gitignore patterns. Backups, restores, policies and ignore files all match paths through this module.
//!
//! The last pattern that matches a path decides. A pattern that starts with `/` is anchored at the directory that the
//! list belongs to; on the command line it is also tried as an absolute path.

mod deeper;
mod syntax;
#[cfg(test)]
mod tests;
mod wildcard;

use std::sync::atomic::{AtomicBool, Ordering};

use globset::{Candidate, GlobSet, GlobSetBuilder};
use protocol::{
    limits,
    path::{OsStr, Path},
};

pub use self::{
    deeper::DeeperMatches,
    syntax::{Dialect, Pattern, Route, escape_pattern},
    wildcard::{Expansion, Wildcard},
};
use crate::error::RepoError;

/// The number of unmatched patterns that one warning names.
const UNMATCHED_NAMED_MAX: usize = 10;

/// Reports whether the path being matched is a directory. It is called only if a pattern ends with a slash, so that
/// other patterns exclude a path without a system call.
pub type IsDirectory<'a> = &'a dyn Fn() -> bool;

/// A compiled list of patterns.
pub struct Patterns {
    list: Vec<Pattern>,
    globs: GlobSet,
    /// Whether each pattern has matched a path in [`Self::decide`].
    matched: Vec<AtomicBool>,
}

impl Patterns {
    /// Compiles patterns that were parsed already.
    pub fn new(list: Vec<Pattern>) -> Result<Self, String> {
        let mut builder = GlobSetBuilder::new();
        for pattern in &list {
            builder.add(pattern.glob.clone());
        }
        let globs = builder.build().map_err(|error| error.kind().to_string())?;
        Ok(Self { matched: list.iter().map(|_| AtomicBool::new(false)).collect(), list, globs })
    }

    /// Compiles patterns from the command line or a policy. Blank lines and comments are skipped.
    pub fn parse(texts: &[String], ignores_case: bool) -> Result<Self, RepoError> {
        if ignores_case { Self::parse_mixed(&[], texts) } else { Self::parse_mixed(texts, &[]) }
    }

    /// Compiles patterns that respect letter case, followed by patterns that ignore it.
    pub fn parse_mixed(exact: &[String], caseless: &[String]) -> Result<Self, RepoError> {
        let texts = [exact, caseless].concat();
        let count_max = limits::EXCLUDES_MAX;
        let bytes_max = limits::EXCLUDES_BYTES_MAX;
        if texts.len() > count_max || texts.iter().map(String::len).sum::<usize>() > bytes_max {
            return Err(RepoError::invalid(format!("there are more than {count_max} patterns or {bytes_max} bytes")));
        }
        let mut list = Vec::new();
        for (index, text) in texts.iter().enumerate() {
            let refuse = |reason| RepoError::invalid(format!("the pattern {text:?} cannot be used: {reason}"));
            list.extend(Pattern::parse_cased(text, Dialect::Option, index >= exact.len()).map_err(refuse)?);
        }
        Self::new(list).map_err(|reason| RepoError::invalid(format!("the patterns cannot be used: {reason}")))
    }

    /// The patterns, in order.
    pub fn list(&self) -> &[Pattern] {
        &self.list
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
    pub fn decide(&self, matches: impl IntoIterator<Item = usize>) -> Option<&Pattern> {
        let last = matches.into_iter().inspect(|index| self.matched[*index].store(true, Ordering::Relaxed)).max();
        last.map(|index| &self.list[index])
    }

    fn has_matched(&self, index: usize) -> bool {
        self.matched[index].load(Ordering::Relaxed)
    }

    /// A warning for each pattern that has not matched any path and is probably written in another program's syntax.
    pub fn mistakes(&self) -> impl Iterator<Item = String> {
        let unused = self.list.iter().zip(&self.matched).filter(|(_, matched)| !matched.load(Ordering::Relaxed));
        unused.filter_map(|(it, _)| Some(format!("The pattern '{}' matches nothing: {}.", it.text, it.pitfall()?)))
    }

    /// The quoted texts of the selected patterns that have not matched any path, or `None` if there are none.
    pub fn unmatched(&self, is_selected: fn(&Pattern) -> bool) -> Option<String> {
        let unused = self.list.iter().zip(&self.matched).filter(|(_, matched)| !matched.load(Ordering::Relaxed));
        let unused: Vec<&Pattern> = unused.map(|(pattern, _)| pattern).filter(|pattern| is_selected(pattern)).collect();
        let named: Vec<_> = unused.iter().take(UNMATCHED_NAMED_MAX).map(|it| format!("'{}'", it.text)).collect();
        match unused.len() - named.len() {
            _ if unused.is_empty() => None,
            0 => Some(named.join(", ")),
            more => Some(format!("{} and {more} more", named.join(", "))),
        }
    }
}

/// A stored path or name in the form that `globset` matches.
fn candidate(path: &OsStr) -> Candidate<'_> {
    Candidate::from_bytes(path.as_encoded_bytes())
}

/// An absolute path without its leading slash.
pub fn below_root(absolute: &Path) -> &Path {
    absolute.strip_prefix("/").unwrap_or(absolute)
}
