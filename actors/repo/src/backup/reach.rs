//! Tells whether a backup reaches a path that lies within one of its sources.

use env::{Files, files::Kind};
use protocol::path::{Path, PathBuf};

use super::{
    matcher::Matcher,
    rule_files::IgnoreFile,
    rules::{Rules, decide_within},
};

impl Rules {
    /// Whether a backup of `sources` stores all that a backup of `path` would store. The answer errs towards no: any
    /// ignore file or marker on the way counts as an exclusion, whatever it contains. Blocks.
    pub fn reaches(&self, files: &dyn Files, sources: &[PathBuf], path: &Path) -> bool {
        let mut above = sources.iter().filter(|source| path.starts_with(source)).peekable();
        if above.peek().is_none() {
            return false;
        }
        let rules = Self { ignores_case: files.system().ignores_case(), ..self.clone() };
        let Ok(matcher) = Matcher::new(&rules) else { return false };
        above.any(|source| reaches_from(files, &matcher, source, path) == Some(true))
    }
}

/// Whether a walk from `source` certainly stores `path`. Returns `None` if something on the way cannot be examined.
fn reaches_from(files: &dyn Files, matcher: &Matcher, source: &Path, path: &Path) -> Option<bool> {
    // Patterns come first, because an excluded mount may hang.
    let is_excluded = |is_dir| decide_within(matcher, source, path, is_dir).is_some_and(|pattern| !pattern.is_negated);
    if is_excluded(true) || is_excluded(false) {
        return Some(false);
    }

    let device = files.stat(source).ok()?.device;
    for step in path.ancestors().take_while(|step| step.starts_with(source)) {
        let found = files.stat(step).ok()?;
        let is_dir = found.kind == Kind::Directory;
        if is_dir && found.device != device && matcher.any_rule_at(step, |rules| rules.one_file_system) {
            return Some(false);
        }
        let is_blocked = if step == path {
            // A device is read only as a source.
            !is_dir && (found.kind != Kind::File || matcher.is_too_large(path, found.len))
        } else {
            let mut rule_files = IgnoreFile::names(matcher, step);
            rule_files.extend(matcher.markers(step).map(ToOwned::to_owned));
            let is_virtual = || files.directory(step).and_then(|directory| directory.is_virtual()).unwrap_or(true);
            !is_dir || is_virtual() || rule_files.iter().any(|name| files.stat(&step.join(name)).is_ok())
        };
        if is_blocked {
            return Some(false);
        }
    }
    Some(true)
}
