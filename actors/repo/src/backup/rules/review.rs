//! Applies the review of patterns to the lists of a backup: its options, its policy and its ignore files.

use std::{collections::BTreeSet, sync::OnceLock};

use env::{Files, files::Names};
use patterns::{IsDirectory, Pattern, PatternFinding, PatternReview, PatternUsage, WalkReview};
use protocol::path::{OsStr, Path, PathBuf};

use super::{matcher::ExclusionMatcher, rule_files::IgnoreFile};

/// The warnings that need no walk.
pub fn warnings_before_walk(matcher: &ExclusionMatcher, sources: &[PathBuf]) -> Vec<String> {
    let Some(first_source) = sources.first() else { return Vec::new() };
    let named_sources: BTreeSet<&Path> = sources.iter().map(PathBuf::as_path).collect();
    let is_source = |path: &Path| named_sources.contains(path);
    let policy_exclusion = |directory: &Path| matcher.exclusion_by_policy(directory);

    let options = PatternReview::new(matcher.command_line_patterns(), PatternUsage::Backup, first_source);
    let findings = PatternReview { is_source: &is_source, inherited: &policy_exclusion, ..options }.findings();
    let mut warnings: Vec<String> = findings.iter().map(PatternFinding::to_string).collect();

    if let Some(patterns) = matcher.machine_patterns() {
        let policy = PatternReview {
            is_source: &is_source,
            ..PatternReview::new(patterns, PatternUsage::Policy, Path::new("/"))
        };
        warnings.extend(policy.findings().iter().map(|finding| format!("In the policy: {finding}")));
    }
    warnings
}

/// The warning for a directory source of which the options leave nothing.
pub fn emptied_source_warning(matcher: &ExclusionMatcher, source: &Path) -> Option<String> {
    PatternReview::new(matcher.command_line_patterns(), PatternUsage::Backup, source)
        .leaves_nothing_finding(source)
        .map(|finding| finding.to_string())
}

/// The warnings for an ignore file. `is_in_source` says whether its directory is a source.
pub fn ignore_file_warnings(matcher: &ExclusionMatcher, file: &IgnoreFile, is_in_source: bool) -> Vec<String> {
    let policy_exclusion = |directory: &Path| matcher.exclusion_by_policy(directory);
    let review = PatternReview {
        inherited: &policy_exclusion,
        ..PatternReview::new(&file.patterns, PatternUsage::IgnoreFile, &file.directory)
    };
    let mut findings = review.findings();
    // Elsewhere, `*` is the usual way to exclude a directory from within.
    if is_in_source {
        findings.extend(review.leaves_nothing_finding(&file.directory));
    }
    findings.iter().map(|finding| file.warning(finding)).collect()
}

/// The review of a backup's options during its walk.
pub struct OptionsReview {
    pub walk: WalkReview,
    /// The names in the root directory, which are listed at most once.
    root_names: OnceLock<Names>,
}

impl OptionsReview {
    pub fn new(matcher: &ExclusionMatcher) -> Self {
        Self { walk: WalkReview::new(matcher.command_line_patterns()), root_names: OnceLock::new() }
    }

    /// The warning for a path that `pattern` has excluded only because its leading slash stands for the source.
    pub fn anchored_pattern_warning(
        &self,
        files: &dyn Files,
        pattern: &Pattern,
        path: &Path,
        is_dir: IsDirectory<'_>,
    ) -> Option<String> {
        let list_root = || files.directory(Path::new("/")).and_then(|root| root.names()).unwrap_or_default();
        let is_at_root =
            |name: &str| self.root_names.get_or_init(list_root).iter().any(|root_name| root_name == OsStr::new(name));
        patterns::system_pattern_in_source(pattern, path, is_dir, is_at_root).map(|finding| finding.to_string())
    }
}
