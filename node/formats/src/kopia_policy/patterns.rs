//! Conversion of Kopia's ignore rules to the patterns of the field `exclude`.
//!
//! Both follow gitignore. However, Kopia anchors a rule that contains a slash at the directory that is backed up, while
//! `exclude` anchors it at the root directory.

use control::policy;
use repo::BackupRules;

use super::{export::KopiaTarget, review_notes::ReviewNotes};

/// The directory to which a list of rules belongs.
#[derive(Clone, Copy)]
pub enum RuleBase<'a> {
    /// Every source of a machine or of the cluster.
    Unknown,
    /// One source.
    Source(&'a str),
    /// A directory inside a source.
    Subdirectory(&'a str),
}

/// Converts a list of rules, and reports those that cannot be converted.
pub fn convert(rules: &[String], base: RuleBase<'_>, target: &KopiaTarget, notes: &mut ReviewNotes) -> Vec<String> {
    let mut patterns: Vec<String> = Vec::new();
    for rule in rules.iter().filter(|rule| !rule.trim().is_empty()) {
        match convert_rule(rule, base) {
            Ok(pattern) => {
                // The last match decides, and a policy would keep only the first of two equal patterns.
                patterns.retain(|earlier| *earlier != pattern);
                patterns.push(pattern);
            }
            // Without its exception, an earlier rule would exclude files that Kopia backed up.
            Err(why) if rule.trim_start().starts_with('!') => {
                let message = format!("The exception {rule:?} and the rules before it were left out: {why}.");
                notes.add(target, "files.ignore", message);
                patterns.clear();
            }
            Err(why) => notes.add(target, "files.ignore", format!("The rule {rule:?} was left out: {why}.")),
        }
    }
    patterns
}

/// Converts one ignore rule to a pattern for `exclude`, or returns the reason why that is not possible.
fn convert_rule(rule: &str, base: RuleBase<'_>) -> Result<String, String> {
    let rule = if rule.ends_with("\\ ") { rule.trim_start() } else { rule.trim() };
    let (sign, glob) = rule.strip_prefix('!').map_or(("", rule), |rest| ("!", rest));
    if glob.contains("[:") {
        return Err("character classes such as [[:digit:]] are not supported".into());
    }
    let glob = repo::from_kopia_pattern(glob);
    // Even after `**/`, a rule with a further slash needs its anchor, or it could match directories above the source.
    let is_anchored = glob.strip_suffix('/').unwrap_or(&glob).trim_start_matches("**/").contains('/');
    let prefix = |path: &str| repo::escape_pattern(path.trim_end_matches('/'));
    let glob = match base {
        RuleBase::Unknown if is_anchored => {
            return Err("Kopia applies it relative to each source, so it is written only in the [path] section of \
                        each source"
                .into());
        }
        RuleBase::Source(path) | RuleBase::Subdirectory(path) if is_anchored => {
            format!("{}/{}", prefix(path), glob.trim_start_matches('/'))
        }
        // The rule must not match the directory itself.
        RuleBase::Subdirectory(path) => format!("{}/**/{}", prefix(path), glob.trim_start_matches("**/")),
        _ if glob.starts_with(['#', '~']) => format!("\\{glob}"),
        _ => glob,
    };
    let pattern = format!("{sign}{glob}");
    policy::field("exclude")?.check(&pattern)?;
    BackupRules { patterns: vec![pattern.clone()], ..BackupRules::default() }
        .check_patterns()
        .map_err(|error| error.message)?;
    Ok(pattern)
}
