//! What a person leaves out of a backup.
//!
//! Patterns are those of gitignore, relative to each source that is within no other: the last one that matches
//! decides, `!` takes back in, and what is below a directory that is left out is not
//! looked at. Rules are no part of a lineage: with other rules a backup still builds on
//! the one before.
//!
//! Invariant: a source itself is never left out, whatever the patterns say: it was named. Files
//! that rule what is left out of a directory count only where its owner alone may write, or root:
//! whoever else may make one there would have others' files left out.

use std::{
    ffi::{OsStr, OsString},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use env::files::{Directory, Kind, Metadata, Name, SourceFile, Xattr};
use ignore::{
    Match,
    gitignore::{Gitignore, GitignoreBuilder},
};
use protocol::limits;

use crate::{error::RepoError, patterns};

/// The name of a file whose lines are patterns for the directory that it is in.
pub const IGNORE_FILE: &str = ".nuthatchignore";
/// What tells that a directory is a cache (Cache Directory Tagging Specification), if it
/// starts with these bytes.
const CACHE_TAG: &str = "CACHEDIR.TAG";
const CACHE_SIGNATURE: &[u8] = b"Signature: 8a477f597d28d172789f06886806bc55";

/// What is left out, as it was asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// Patterns as in a gitignore file, relative to each source.
    pub patterns: Vec<String>,
    /// What is on another file system than the source. A mount point is kept as an empty
    /// directory.
    pub one_file_system: bool,
    /// What is in a directory with a `CACHEDIR.TAG`, but for the tag.
    pub caches: bool,
    /// What is in a directory that has one of these names in it, but for that.
    pub if_present: Vec<OsString>,
    /// Whether files named `.nuthatchignore` mean nothing.
    pub no_ignore_files: bool,
    /// Files that are longer than this, in bytes.
    pub largest_file: Option<u64>,
    /// What else is left out at and below some paths, each after those that it is in: the deepest counts. Their patterns
    /// are tried on absolute paths, where those above say nothing.
    pub places: Vec<(PathBuf, Rules)>,
}

/// The rules of places, ready to be tried.
pub(crate) struct Places(Vec<(PathBuf, Rules, Matcher)>);

impl Places {
    /// Those that hold at a path.
    pub fn at(&self, path: &Path) -> Option<(&Rules, &Matcher)> {
        self.0.iter().rfind(|(place, ..)| path.starts_with(place)).map(|(_, rules, matcher)| (rules, matcher))
    }

    /// What their patterns say of an absolute path: whether it is left out, and by which.
    pub fn decide(&self, path: &Path, is_dir: bool) -> Option<(bool, &str)> {
        match self.at(path)?.1.patterns.matched(path.strip_prefix("/").ok()?, is_dir) {
            Match::None => None,
            Match::Ignore(pattern) => Some((true, pattern.original())),
            Match::Whitelist(pattern) => Some((false, pattern.original())),
        }
    }
}

impl Rules {
    /// Refuses patterns that make no sense, and more than can be tried on every name.
    pub fn check(&self) -> Result<(), RepoError> {
        self.matcher().and_then(|_| self.ready()).map(drop)
    }

    /// The pattern of a place that decides on a path within a source, and whether it leaves it out. What is in a
    /// directory that is left out is not looked at.
    pub fn pattern_on(&self, source: &Path, path: &Path, is_dir: bool) -> Result<Option<(bool, String)>, RepoError> {
        let places = self.ready()?;
        let way: Vec<&Path> = path.ancestors().take_while(|above| *above != source).collect();
        let mut said = way.iter().rev().map(|step| places.decide(step, is_dir || *step != path));
        let last = said.clone().next_back().flatten();
        let decided = said.find(|said| said.is_some_and(|(is_out, _)| is_out)).unwrap_or(last);
        Ok(decided.map(|(is_out, pattern)| (is_out, pattern.into())))
    }

    pub(crate) fn ready(&self) -> Result<Places, RepoError> {
        let ready = |(path, rules): &(PathBuf, Self)| Ok((path.clone(), rules.clone(), rules.matcher()?));
        self.places.iter().map(ready).collect::<Result<_, _>>().map(Places)
    }

    pub(crate) fn matcher(&self) -> Result<Matcher, RepoError> {
        let bytes: usize = self.patterns.iter().map(String::len).sum();
        if self.patterns.len() > limits::EXCLUDES_MAX || bytes > limits::EXCLUDES_BYTES_MAX {
            let most = limits::EXCLUDES_MAX;
            return Err(RepoError::invalid(format!("there are more than {most} patterns of what to leave out")));
        }
        let mut builder = GitignoreBuilder::new("");
        for pattern in &self.patterns {
            let added = patterns::add(&mut builder, pattern);
            added.map_err(|error| RepoError::invalid(format!("the pattern {pattern:?} cannot be used: {error}")))?;
        }
        let built = builder.build();
        let patterns = built.map_err(|error| RepoError::invalid(format!("the patterns cannot be used: {error}")))?;
        Ok(Matcher { patterns, len: bytes })
    }

    /// For people: the patterns, and the rest as options of the command line.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut all = self.patterns.clone();
        let options = [
            (self.one_file_system, "--one-file-system"),
            (self.caches, "--exclude-caches"),
            (self.no_ignore_files, "--no-ignore-files"),
        ];
        all.extend(options.iter().filter(|(asked, _)| *asked).map(|(_, option)| (*option).into()));
        all.extend(self.if_present.iter().map(|name| format!("--exclude-if-present {}", name.to_string_lossy())));
        all.extend(self.largest_file.map(|bytes| format!("largest_file={bytes}B")));
        let mut above = Vec::new();
        for (path, rules) in &self.places {
            // Most of it is said of the first already.
            let said: Vec<String> = rules.describe().into_iter().filter(|one| !above.contains(one)).collect();
            all.extend((!said.is_empty()).then(|| format!("[{}: {}]", path.display(), said.join(" "))));
            above.extend(said.into_iter().filter(|_| path.parent().is_none()));
        }
        all
    }
}

/// Patterns that are ready to be tried.
pub(crate) struct Matcher {
    patterns: Gitignore,
    /// How long they are.
    pub len: usize,
}

impl Matcher {
    /// What the patterns say of a path, relative to where they hold: whether it is left
    /// out. None if they say nothing.
    pub fn leaves_out(&self, path: &Path, is_dir: bool) -> Option<bool> {
        match self.patterns.matched(path, is_dir) {
            Match::None => None,
            Match::Ignore(_) => Some(true),
            Match::Whitelist(_) => Some(false),
        }
    }

    /// The pattern that leaves out a path.
    pub fn pattern_against(&self, path: &Path, is_dir: bool) -> Option<&str> {
        match self.patterns.matched(path, is_dir) {
            Match::Ignore(pattern) => Some(pattern.original()),
            _ => None,
        }
    }

    /// The patterns in a file, one a line, and what is wrong with some of them. `above` is what the
    /// directory is.
    pub fn of_file(directory: &dyn Directory, above: &Metadata, name: &str) -> io::Result<(Self, Vec<String>)> {
        let mut file = directory.file(Name::new(name)?)?;
        if !may_rule(&file.metadata()?, || file.xattrs(), directory, above) {
            let reason = "others than the directory's owner may write to it, or put another in its place";
            return Err(io::Error::other(reason));
        }
        let bytes = head(&mut *file, limits::EXCLUDES_BYTES_MAX + 1)?;
        if bytes.len() > limits::EXCLUDES_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is too long for a list of patterns"));
        }
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let mut builder = GitignoreBuilder::new("");
        let mut wrong = Vec::new();
        for (number, line) in (1..).zip(bytes.split(|byte| *byte == b'\n')) {
            if number > limits::EXCLUDES_MAX {
                wrong.push(format!("only its first {} lines are used", limits::EXCLUDES_MAX));
                break;
            }
            let added = match std::str::from_utf8(line) {
                Ok(line) => patterns::add(&mut builder, line.trim_end_matches('\r')),
                Err(_) => Err("it is not UTF-8".into()),
            };
            if let Err(reason) = added {
                wrong.push(format!("line {number} is not used: {reason}"));
            }
        }
        let built = builder.build().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
        Ok((Self { patterns: built, len: bytes.len() }, wrong))
    }
}

/// Whether a file may say what is left out of a directory: nobody but that one's owner, and root, has a
/// say in what it is and has in it.
fn may_rule(
    file: &Metadata,
    xattrs: impl FnOnce() -> io::Result<Vec<Xattr>>,
    directory: &dyn Directory,
    above: &Metadata,
) -> bool {
    // Anybody may do anything with a link, as its mode says, which means nothing.
    let is_shared = file.kind != Kind::Symlink && file.is_shared(xattrs);
    !above.is_shared(|| directory.xattrs()) && !is_shared && (file.uid == above.uid || file.uid == 0)
}

/// The name in a directory that says that the rest of it is left out. `above` is what the directory is.
pub(crate) fn tag<'a>(
    rules: &'a Rules,
    directory: &dyn Directory,
    above: &Metadata,
    has: impl Fn(&OsStr) -> bool,
) -> Option<&'a OsStr> {
    let counts = |name: &OsStr| {
        let found = || directory.look(Name::new(name)?);
        let xattrs = || directory.hold(Name::new(name)?)?.xattrs();
        has(name) && found().is_ok_and(|found| may_rule(&found, xattrs, directory, above))
    };
    if let Some(name) = rules.if_present.iter().find(|name| counts(name)) {
        return Some(name);
    }
    let is_cache = rules.caches && counts(CACHE_TAG.as_ref()) && has_signature(directory);
    is_cache.then(|| CACHE_TAG.as_ref())
}

/// Whether a file is the tag of a cache. One that cannot be read is none: what is kept
/// without need does less harm than what is left out by mistake.
fn has_signature(directory: &dyn Directory) -> bool {
    let read = || head(&mut *directory.file(Name::new(CACHE_TAG)?)?, CACHE_SIGNATURE.len());
    read().is_ok_and(|bytes: Vec<u8>| bytes == CACHE_SIGNATURE)
}

/// The first bytes of a file.
fn head(file: &mut dyn SourceFile, len_max: usize) -> io::Result<Vec<u8>> {
    struct Reading<'a>(&'a mut dyn SourceFile);
    impl io::Read for Reading<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(buffer)
        }
    }
    let mut bytes = Vec::new();
    Reading(file).take(len_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(patterns: &[&str]) -> Rules {
        Rules { patterns: patterns.iter().map(ToString::to_string).collect(), ..Rules::default() }
    }

    #[test]
    fn patterns_mean_what_they_mean_in_gitignore() {
        let matcher = rules(&["*.o", "!keep.o", "/build", "cache/", "docs/**/*.pdf", "# not a pattern", ""]).matcher();
        let matcher = matcher.ok().unwrap();
        for (path, is_dir, expected) in [
            ("a.o", false, Some(true)),
            ("deep/below/a.o", false, Some(true)),
            ("deep/keep.o", false, Some(false)),
            ("build", true, Some(true)),
            ("src/build", true, None),
            ("x/cache", true, Some(true)),
            ("x/cache", false, None),
            ("docs/a/b/c.pdf", false, Some(true)),
            ("other/c.pdf", false, None),
        ] {
            assert_eq!(matcher.leaves_out(Path::new(path), is_dir), expected, "{path}");
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        let error = rules(&["fine", "a{b"]).check().unwrap_err();
        assert!(error.message.contains("a{b"), "{error:?}");
        assert!(rules(&["x"; limits::EXCLUDES_MAX + 1]).check().is_err());
        assert!(rules(&[&"x".repeat(limits::EXCLUDES_BYTES_MAX + 1)]).check().is_err());
    }
}
