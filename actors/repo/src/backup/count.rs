//! How many bytes a backup has before it, if no snapshot before tells: for whoever looks on.
//!
//! Invariant: it is a guess, and nothing depends on it. It opens no file that is backed up, passes over whatever it
//! cannot see, and works in steps: it ends soon when nobody waits for it any more.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use env::{
    Blocking, Files,
    files::{Directory, Kind, Metadata, Name, Names},
    run_blocking,
};

use super::rules::{self, IGNORE_FILE, Matcher, Places, Rules};
use crate::progress::Progress;

/// Names that one step looks at.
const STEP_NAMES: usize = 1000;
/// What lies deeper is not counted: each level holds a descriptor.
const DEPTH_MAX: usize = 64;

/// Counts what is in the sources, and tells the `progress`.
pub async fn count(
    files: Arc<dyn Files>,
    blocking: &dyn Blocking,
    sources: &[PathBuf],
    rules: &Rules,
    progress: &Progress,
) {
    let (Ok(matcher), Ok(places)) = (rules.matcher(), rules.ready()) else { return };
    let is_outer = |source: &&PathBuf| !sources.iter().any(|other| other != *source && source.starts_with(other));
    let sources = sources.iter().filter(is_outer).cloned().collect();
    let mut count = Count { files, rules: rules.clone(), matcher, places, sources, open: Vec::new(), bytes: 0 };
    while !(count.sources.is_empty() && count.open.is_empty()) {
        count = run_blocking(blocking, move || {
            (0..STEP_NAMES).for_each(|_| _ = count.next());
            count
        })
        .await;
    }
    progress.expect(count.bytes);
}

struct Count {
    files: Arc<dyn Files>,
    rules: Rules,
    matcher: Matcher,
    places: Places,
    /// Those that are yet to be begun.
    sources: Vec<PathBuf>,
    /// From a source down.
    open: Vec<Level>,
    bytes: u64,
}

struct Level {
    path: PathBuf,
    directory: Arc<dyn Directory>,
    device: u64,
    names: Names,
    next: usize,
    /// Those of its own file of them.
    patterns: Option<Matcher>,
}

impl Count {
    /// Looks at one name. None if nothing came of it.
    fn next(&mut self) -> Option<()> {
        let Some(level) = self.open.last_mut() else {
            let source = self.sources.pop()?;
            let found = self.files.look(&source).ok()?;
            return match found.kind {
                Kind::Directory => self.enter(self.files.directory(&source).ok()?, source),
                _ => self.add(&found),
            };
        };
        level.next += 1;
        let Some(name) = level.names.get(level.next - 1) else { return self.open.pop().map(drop) };
        let (path, here) = (level.path.join(name), level.directory.clone());
        let name = Name::last_of(&path).ok()?;
        let found = here.look(name).ok().filter(|found| !self.leaves_out(&path, found))?;
        match found.kind {
            Kind::Directory if self.open.len() < DEPTH_MAX => self.enter(here.directory(name).ok()?, path),
            _ => self.add(&found),
        }
    }

    fn add(&mut self, found: &Metadata) -> Option<()> {
        (found.kind == Kind::File).then(|| self.bytes = self.bytes.saturating_add(found.len))
    }

    fn enter(&mut self, directory: Arc<dyn Directory>, path: PathBuf) -> Option<()> {
        let (metadata, rules) = (directory.metadata().ok()?, || self.rules_at(&path));
        let is_elsewhere = self.open.first().is_some_and(|source| source.device != metadata.device);
        if is_elsewhere && (rules().any(|rules| rules.one_file_system) || directory.is_virtual().ok()?) {
            return None;
        }
        let mut names = directory.names().ok()?;
        names.sort();
        if rules().any(|rules| rules::tag(rules, &*directory, &metadata, |name| names.has(name)).is_some()) {
            return None;
        }
        let has_patterns = names.has(IGNORE_FILE.as_ref()) && !rules().any(|rules| rules.no_ignore_files);
        let patterns = has_patterns.then(|| Matcher::of_file(&*directory, &metadata, IGNORE_FILE).ok()).flatten();
        let patterns = patterns.map(|(matcher, _)| matcher);
        self.open.push(Level { path, directory, device: metadata.device, names, next: 0, patterns });
        Some(())
    }

    fn rules_at(&self, path: &Path) -> impl Iterator<Item = &Rules> {
        [&self.rules].into_iter().chain(self.places.at(path).map(|(rules, _)| rules))
    }

    fn leaves_out(&self, path: &Path, found: &Metadata) -> bool {
        let is_dir = found.kind == Kind::Directory;
        let says = |matcher: &Matcher, level: &Level| matcher.leaves_out(path.strip_prefix(&level.path).ok()?, is_dir);
        let said = self.open.iter().rev().find_map(|level| says(level.patterns.as_ref()?, level));
        let said = said.or_else(|| says(&self.matcher, self.open.first()?));
        let is_long = self.rules_at(path).any(|rules| rules.largest_file.is_some_and(|most| found.len > most));
        is_long && !is_dir || said.or_else(|| Some(self.places.decide(path, is_dir)?.0)).unwrap_or(false)
    }
}
