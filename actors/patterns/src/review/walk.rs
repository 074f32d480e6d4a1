//! The part of a review that depends on the paths that a backup or a restore has walked.

use protocol::path::{Path, PathBuf};

use super::{Misspelling, PatternFinding, PatternUsage};
use crate::{IsDirectory, Pattern, Patterns, escape_pattern};

/// The directories at the root of Linux and macOS. A list may come from a machine that has more of them than this one.
const SYSTEM_DIRECTORIES: &str = "bin boot cdrom dev etc home lib lib32 lib64 lost+found media mnt nix opt proc root \
                                  run sbin snap srv sys tmp usr var Applications Library System Users Volumes";

/// Finds the patterns of a command that a walk has not matched, and explains them.
#[derive(Default)]
pub struct WalkReview {
    /// The patterns that only an inner slash anchors, each in its form for any depth. `None` if there is none.
    unanchored: Option<Patterns>,
    /// For each of them, the index of the original, and the first path that it has matched.
    examples: Vec<(usize, Option<PathBuf>)>,
}

impl WalkReview {
    /// Prepares for a walk that calls [`Self::record_included`]. The default does without that.
    pub fn new(patterns: &Patterns) -> Self {
        let numbered = patterns.list().iter().enumerate();
        let (examples, list): (Vec<_>, Vec<Pattern>) =
            numbered.filter_map(|(index, pattern)| Some(((index, None), pattern.at_any_depth()?))).unzip();
        let unanchored = if list.is_empty() { None } else { Patterns::new(list).ok() };
        Self { unanchored, examples }
    }

    /// Records a path that no pattern has excluded. `relative` is its part below the source.
    pub fn record_included(&mut self, path: &Path, relative: &Path, is_dir: IsDirectory<'_>) {
        for index in self.unanchored.iter().flat_map(|patterns| patterns.matches(relative, is_dir)) {
            self.examples[index].1.get_or_insert_with(|| path.into());
        }
    }

    /// The findings at the end of the walk. A pattern such as `*.tmp` needs no match.
    pub fn findings(&self, patterns: &Patterns, usage: PatternUsage) -> Vec<PatternFinding> {
        let mut findings = Vec::new();
        let mut unmatched = Vec::new();
        for (index, unused) in patterns.unused() {
            let pattern = unused.text.clone();
            let example = self.examples.iter().find(|(of, _)| *of == index).and_then(|(_, path)| path.clone());
            if let Some(example) = example {
                findings.push(PatternFinding::OnlyDeeper { pattern, example });
            } else if let Some(misspelling) = Misspelling::of(&pattern) {
                findings.push(PatternFinding::Misspelled { pattern, misspelling });
            } else if unused.is_path() {
                unmatched.push(pattern);
            }
        }
        if !unmatched.is_empty() {
            findings.push(PatternFinding::Unmatched { patterns: unmatched, usage });
        }
        findings
    }
}

/// The finding for a path that `pattern` has excluded only because its leading slash stands for the source.
///
/// That is how `/build` is meant. But `/dev` from a list for restic or Borg means the directory of the system, and
/// takes a user's `dev` with it. `is_at_root` says whether the root directory of this machine has a name.
pub fn system_pattern_in_source(
    pattern: &Pattern,
    path: &Path,
    is_dir: IsDirectory<'_>,
    is_at_root: impl Fn(&str) -> bool,
) -> Option<PatternFinding> {
    let names: Vec<&str> = pattern.body.strip_prefix('/')?.split('/').collect();
    let wildcards = names.iter().rev().take_while(|name| matches!(**name, "*" | "**")).count();
    let (leading, contents) = names.split_at(names.len() - wildcards);
    let first = *leading.first()?;
    let is_of_system = SYSTEM_DIRECTORIES.split(' ').any(|name| name == first) || is_at_root(first);
    if !is_of_system || contents.is_empty() && !is_dir() {
        return None;
    }

    let directory = path.ancestors().nth(wildcards)?;
    let escaped = escape_pattern(&directory.to_string_lossy());
    let exception = format!("!{}", [&[escaped.as_str()][..], contents].concat().join("/"));
    Some(PatternFinding::HitsSource { pattern: pattern.text.clone(), directory: directory.into(), exception })
}
