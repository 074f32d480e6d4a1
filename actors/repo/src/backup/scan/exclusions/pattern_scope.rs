//! The patterns that apply in one directory, for use outside the walk.

use std::sync::Arc;

use patterns::IsDirectory;
use protocol::path::Path;

use super::WalkRules;
use crate::backup::rules::{
    matcher::{ExclusionMatcher, WalkedSource},
    rule_files::IgnoreFile,
};

pub struct PatternScope {
    /// The sources that contain the directory, outermost first.
    pub sources: Vec<WalkedSource>,
    /// The nearest first.
    ignore_files: Vec<Arc<IgnoreFile>>,
}

impl PatternScope {
    /// The scope of the open directory at a stack depth.
    pub fn at_depth(rules: &WalkRules, depth: usize) -> Self {
        Self {
            sources: rules.sources_at_depth(depth).to_vec(),
            ignore_files: rules.ignore_files_at_depth(depth).cloned().collect(),
        }
    }

    /// Whether a pattern excludes an entry of the directory.
    pub fn excludes(&self, matcher: &ExclusionMatcher, path: &Path, is_dir: IsDirectory<'_>) -> bool {
        let ignore_pattern = self.ignore_files.iter().find_map(|file| file.deciding_pattern(path, is_dir));
        matcher.deciding_pattern(path, is_dir, &self.sources, ignore_pattern).is_some_and(|pattern| !pattern.is_negated)
    }
}
