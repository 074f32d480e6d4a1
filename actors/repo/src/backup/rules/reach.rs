//! Tells whether a backup reaches a path that lies within one of its sources.

use env::{Files, files::Kind};
use protocol::path::{Path, PathBuf};

use super::{BackupRules, deciding_pattern_within, matcher::ExclusionMatcher, rule_files::IgnoreFile};

impl BackupRules {
    /// Whether a backup of `sources` stores all that a backup of `path` would store. The answer errs towards no: any
    /// ignore file or marker on the way counts as an exclusion, whatever it contains. Blocks.
    pub fn certainly_stores(&self, files: &dyn Files, sources: &[PathBuf], path: &Path) -> bool {
        let mut containing_sources = sources.iter().filter(|source| path.starts_with(source)).peekable();
        if containing_sources.peek().is_none() {
            return false;
        }
        let rules = Self { ignores_case: files.system().ignores_case(), ..self.clone() };
        let Ok(matcher) = ExclusionMatcher::new(&rules) else { return false };
        containing_sources.any(|source| certainly_stores_from(files, &matcher, source, path) == Some(true))
    }
}

/// Whether a walk from `source` certainly stores `path`. Returns `None` if something on the way cannot be examined.
fn certainly_stores_from(files: &dyn Files, matcher: &ExclusionMatcher, source: &Path, path: &Path) -> Option<bool> {
    // Patterns come first, because an excluded mount may hang.
    let is_excluded =
        |is_dir| deciding_pattern_within(matcher, source, path, is_dir).is_some_and(|pattern| !pattern.is_negated);
    // Its kind is not known yet, so the path is tested both as a directory and as a file.
    if is_excluded(true) || is_excluded(false) {
        return Some(false);
    }

    let source_device = files.stat(source).ok()?.device;
    for ancestor in path.ancestors().take_while(|ancestor| ancestor.starts_with(source)) {
        let metadata = files.stat(ancestor).ok()?;
        let is_dir = metadata.kind == Kind::Directory;
        if is_dir && metadata.device != source_device && matcher.any_rule_at(ancestor, |rules| rules.one_file_system) {
            return Some(false);
        }
        let is_blocked = if ancestor == path {
            // A device is read only as a source.
            !is_dir && (metadata.kind != Kind::File || matcher.is_too_large(path, metadata.len))
        } else {
            let mut rule_files = IgnoreFile::names_in_effect(matcher, ancestor);
            rule_files.extend(matcher.marker_file_names(ancestor).map(ToOwned::to_owned));
            let is_virtual = || files.directory(ancestor).and_then(|directory| directory.is_virtual()).unwrap_or(true);
            !is_dir || is_virtual() || rule_files.iter().any(|name| files.stat(&ancestor.join(name)).is_ok())
        };
        if is_blocked {
            return Some(false);
        }
    }
    Some(true)
}

/// The paths under which a walk reads a path without symbolic links, unless an ignore file excludes it.
pub fn walked_paths(
    matcher: &ExclusionMatcher,
    files: &dyn Files,
    sources: &[PathBuf],
    real_path: &Path,
) -> Vec<PathBuf> {
    let device = |path: &Path| files.stat(path).ok().map(|metadata| metadata.device);
    let walked_path = |source: &PathBuf| {
        let below = real_path.strip_prefix(crate::paths::resolve_parents(files, source)).ok()?;
        let path: PathBuf = source.iter().chain(below).collect();
        let is_dir = true;
        let is_excluded = deciding_pattern_within(matcher, source, &path, is_dir)
            .is_some_and(|pattern| !pattern.is_negated)
            || matcher.any_rule_at(&path, |rules| rules.one_file_system)
                && device(&path).is_some_and(|found| Some(found) != device(source));
        (!is_excluded).then_some(path)
    };
    sources.iter().filter_map(walked_path).collect()
}
