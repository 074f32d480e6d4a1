//! Decides from the text of a policy which paths a job backs up.
//!
//! Only the wildcard `*` is evaluated. Another one can cause a needless warning, but cannot hide a dropped source.

use protocol::{path::Path, system::System};

use super::EffectiveJob;
use crate::policy::source_text::covers;

impl EffectiveJob {
    /// Whether a source contains all of `path`, whatever is excluded.
    pub(super) fn has_source_above(&self, path: &str) -> bool {
        self.sources().iter().any(|source| covers(&source.text, path, self.layers.system))
    }

    /// Whether a source contains all of `path`, and no pattern excludes it.
    pub(super) fn backs_up(&self, path: &str) -> bool {
        let mut sources = self.sources().iter().filter(|source| covers(&source.text, path, self.layers.system));
        sources.any(|source| !self.excludes(&source.text, path))
    }

    /// Whether a pattern excludes `path` or a directory above it. Patterns apply only below the source.
    fn excludes(&self, source: &str, path: &str) -> bool {
        let names: Vec<&str> = path.split_terminator('/').collect();
        let source_depth = source.split_terminator('/').count();
        if names.len() == source_depth {
            return false;
        }
        let patterns = self.layers.resolve_at(Path::new(path)).texts("exclude");
        let last_match = |names: &[&str]| {
            patterns
                .iter()
                .rfind(|pattern| certainly_matches(pattern.trim_start_matches('!'), names, self.layers.system))
        };
        let is_excluded = |names: &[&str]| last_match(names).is_some_and(|pattern| !pattern.starts_with('!'));
        // The last step finds a pattern for the whole content of the path.
        let with_content = [&names[..], &["*"]].concat();
        (source_depth + 1..=with_content.len()).any(|depth| is_excluded(&with_content[..depth]))
    }
}

/// Whether an exclude pattern is certain to match the absolute path with these names.
fn certainly_matches(pattern: &str, names: &[&str], system: System) -> bool {
    let pattern = unescaped(pattern.trim_start_matches("**/").trim_end_matches('/')).replace("**", "*");
    // An absolute pattern begins with an empty name, as the path does.
    let Some(start) = names.len().checked_sub(pattern.split('/').count()) else { return false };
    !pattern.is_empty() && covers(&pattern, &names[start..].join("/"), system)
}

fn unescaped(pattern: &str) -> String {
    Vec::from_iter(pattern.split(r"\\").map(|part| part.replace('\\', ""))).join(r"\")
}
