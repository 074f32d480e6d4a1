//! What the walk leaves out.

use std::{
    io,
    path::{Path, PathBuf},
};

use env::files::{Directory, Kind, Metadata, Names};
use protocol::limits;

use super::{
    Scanner, describe,
    frame::{Patterns, below},
};
use crate::backup::rules::{self, IGNORE_FILE, Matcher, Rules};

/// The longest that all patterns may be that hold at one place: ready to be tried, they take ten times
/// as much memory.
const PATTERNS_BYTES_MAX: usize = 4 * limits::EXCLUDES_BYTES_MAX;
/// A name that only patterns match that mean every name.
pub const ANY_NAME: &str = "\u{1}\u{2}\u{1}\u{2}\u{1}";

impl Scanner {
    /// All rules that hold at a path: what any of them leaves out is.
    fn rules_at(&self, path: &Path) -> impl Iterator<Item = &Rules> {
        [&self.rules].into_iter().chain(self.places.at(path).map(|(rules, _)| rules))
    }

    /// The names in a directory that are to be visited, sorted. The next frame is to be this
    /// directory's.
    pub(super) fn list(&mut self, path: &Path, directory: &dyn Directory, metadata: &Metadata) -> io::Result<Names> {
        // A source that is one itself is meant. Only directories tell: an overlay shows its files with the
        // devices of its layers.
        let is_elsewhere = self.within.last().is_some_and(|within| within.device != metadata.device);
        if is_elsewhere
            && (self.rules_at(path).any(|rules| rules.one_file_system) || directory.is_virtual().unwrap_or(false))
        {
            self.skipped.excluded += 1;
            return Ok(Names::default());
        }
        let mut names = directory.names()?;
        names.sort();
        let tag = self.rules_at(path).find_map(|rules| rules::tag(rules, directory, metadata, |name| names.has(name)));
        if let Some(tag) = tag.map(ToOwned::to_owned) {
            self.skipped.excluded += names.len() as u64 - 1;
            names = [&*tag].into_iter().collect();
        }
        if !self.rules_at(path).any(|rules| rules.no_ignore_files) && names.has(IGNORE_FILE.as_ref()) {
            self.read_patterns(path, directory, metadata);
        }
        Ok(names)
    }

    fn read_patterns(&mut self, above: &Path, directory: &dyn Directory, metadata: &Metadata) {
        let path = above.join(IGNORE_FILE);
        let held: usize = self.patterns.iter().map(|patterns| patterns.matcher.len).sum();
        match Matcher::of_file(directory, metadata, IGNORE_FILE) {
            Ok((matcher, _)) if held + matcher.len > PATTERNS_BYTES_MAX => {
                self.problem(
                    &path,
                    "its patterns are not used: those of the directories above it are too long already",
                );
            }
            Ok((matcher, wrong)) => {
                wrong.into_iter().for_each(|reason| self.problem(&path, reason));
                let path_len = above.as_os_str().len();
                self.patterns.push(Patterns { depth: self.stack.len() + 1, path_len, matcher });
            }
            Err(error) => self.problem(&path, format!("its patterns are not used: {}", describe(&error))),
        }
    }

    /// Whether the rules leave out something within a source.
    pub(super) fn is_left_out(&self, path: &Path, metadata: &Metadata) -> bool {
        let is_dir = metadata.kind == Kind::Directory;
        let is_long = |rules: &Rules| rules.largest_file.is_some_and(|most| metadata.len > most);
        if metadata.kind == Kind::File && self.rules_at(path).any(is_long) {
            return true;
        }
        let holds =
            |pattern: &str| self.within.iter().flat_map(|source| &source.overruled).all(|other| other != pattern);
        let of_places = || self.places.decide(path, is_dir).map(|(is_out, _)| is_out);
        let general = || {
            // One source may be within another: the patterns are relative to the outer one in both.
            let path = below(path, self.within.first()?.path_len);
            Some(
                self.matcher.leaves_out(path, is_dir)? && self.matcher.pattern_against(path, is_dir).is_some_and(holds),
            )
        };
        self.said_by_files(path, is_dir).or_else(general).or_else(of_places).unwrap_or(false)
    }

    /// Whether patterns in files leave something out. None if they say nothing.
    pub(super) fn said_by_files(&self, path: &Path, is_dir: bool) -> Option<bool> {
        let from = self.within.iter().rfind(|source| source.is_apart).map_or(0, |source| source.depth);
        let holding = self.patterns.iter().rev().take_while(|patterns| patterns.depth >= from);
        let mut said = holding.map(|patterns| patterns.matcher.leaves_out(below(path, patterns.path_len), is_dir));
        said.find_map(|said| said)
    }

    /// The general patterns that leave out a source which is within another, a directory on the way to it, or all
    /// that is in it.
    pub(super) fn overruled_by(&self, source: &Path) -> Vec<String> {
        let mut looks: Vec<(PathBuf, bool)> = source.ancestors().map(|way| (way.into(), true)).collect();
        // Of patterns that mean the same names, only the last is told.
        for content in [ANY_NAME.into(), format!(".{ANY_NAME}"), format!("{ANY_NAME}/{ANY_NAME}")] {
            looks.extend([true, false].map(|is_dir| (source.join(&content), is_dir)));
        }
        let general = looks.iter().filter_map(|(path, is_dir)| {
            let within =
                Some(below(path, self.within.first()?.path_len)).filter(|rest| !rest.as_os_str().is_empty())?;
            self.matcher.pattern_against(within, *is_dir)
        });
        general.map(str::to_owned).collect()
    }
}
