//! The patterns of a search by name.

use std::{borrow::Cow, ffi::OsStr, os::unix::ffi::OsStrExt as _};

use globset::{GlobBuilder, GlobMatcher};
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, What},
};

use crate::error::RepoError;

/// The characters that make a pattern a glob.
const WILDCARDS: [char; 5] = ['*', '?', '[', '{', '\\'];

/// A pattern for the names or paths to find.
///
/// A plain word matches every name that contains it, and ignores case unless it has a capital letter. A glob must match
/// the whole name. A pattern with a slash matches the end of a path, or all of it if it starts with a slash. A trailing
/// slash matches only directories.
#[derive(Debug, Clone)]
pub struct NamePattern {
    /// In lower case if case is ignored.
    text: String,
    /// `None` for a plain word.
    glob: Option<GlobMatcher>,
    is_path: bool,
    ignores_case: bool,
    is_directory_only: bool,
}

impl NamePattern {
    /// Compiles a pattern.
    pub fn parse(pattern: &str, ignore_case: bool) -> Result<Self, RepoError> {
        let text = pattern.trim_end_matches('/');
        if text.is_empty() {
            return Err(RepoError::invalid("the pattern is empty: give a part of a name, or a glob such as '*.pdf'"));
        }
        let is_path = text.contains('/');
        let is_word = !is_path && !text.contains(WILDCARDS);
        let ignores_case = ignore_case || (is_word && !text.chars().any(char::is_uppercase));
        // The glob library folds only ASCII letters, so both sides are converted to lower case instead.
        let text = if ignores_case { lower_case(text) } else { text.to_owned() };
        let glob = if is_path && !text.starts_with('/') { format!("**/{text}") } else { text.clone() };
        let glob = (!is_word).then(|| GlobBuilder::new(&glob).literal_separator(true).backslash_escape(true).build());
        let glob = glob.transpose().map_err(|error| {
            RepoError::invalid(format!(
                "the pattern {pattern:?} cannot be used: {}. Put a backslash before a special character to match it",
                error.kind()
            ))
        })?;
        let glob = glob.map(|glob| glob.compile_matcher());
        Ok(Self { text, glob, is_path, ignores_case, is_directory_only: pattern.ends_with('/') })
    }

    /// Whether the entry at this absolute path matches.
    pub(super) fn matches(&self, path: &[u8], entry: &Entry) -> bool {
        if self.is_directory_only && !matches!(entry.what, What::Directory { .. }) {
            return false;
        }
        let subject = if self.is_path { path } else { &entry.name.0[..] };
        let text = match self.ignores_case {
            true => Cow::Owned(lower_case(&String::from_utf8_lossy(subject))),
            false => String::from_utf8_lossy(subject),
        };
        match &self.glob {
            None => text.contains(&self.text),
            // A pasted name such as `notes [old].txt` finds itself, although it looks like a glob.
            Some(glob) => *text == *self.text || glob.is_match(OsStr::from_bytes(text.as_bytes())),
        }
    }

    /// The names with which every matching path starts.
    pub(super) fn fixed_names(&self) -> Vec<Blob> {
        let Some(anchored) = self.text.strip_prefix('/').filter(|_| !self.ignores_case) else { return Vec::new() };
        let names = anchored.split('/').take_while(|name| !name.contains(WILDCARDS));
        names.map(|name| Blob(name.as_bytes().to_vec())).collect()
    }
}

/// Converts each letter by itself. `str::to_lowercase` treats a final sigma differently in a word and in its parts.
fn lower_case(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { text.chars().flat_map(char::to_lowercase).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, ignore_case: bool, path: &str) -> bool {
        let what = if path.ends_with('/') { What::Directory { content: Vec::new() } } else { What::Fifo };
        let path = path.trim_end_matches('/');
        let name = Blob(path.rsplit('/').next().unwrap().as_bytes().to_vec());
        let entry = Entry::new(name, Default::default(), what);
        NamePattern::parse(pattern, ignore_case).unwrap().matches(path.as_bytes(), &entry)
    }

    #[test]
    fn words_globs_and_paths_match_as_documented() {
        for (pattern, path, expected) in [
            ("tax", "/home/Old-Taxes.ods", true),
            ("Tax", "/home/syntax.rs", false),
            ("über", "/Übersicht.txt", true),
            ("home", "/home/ann", false),
            ("*.pdf", "/a/b/c.pdf", true),
            ("*.pdf", "/a/b/c.PDF", false),
            ("*.pdf", "/a/c.pdf.bak", false),
            ("*.{jpg,png}", "/a.png", true),
            ("notes [old].txt", "/notes [old].txt", true),
            ("docs/*.txt", "/home/docs/a.txt", true),
            ("docs/*.txt", "/home/mydocs/a.txt", false),
            ("docs/*.txt", "/home/docs/old/a.txt", false),
            ("docs/**/*.txt", "/home/docs/old/a.txt", true),
            ("/docs/*.txt", "/home/docs/a.txt", false),
            ("/docs/*.txt", "/docs/a.txt", true),
            ("build/", "/src/build", false),
            ("build/", "/src/build/", true),
        ] {
            assert_eq!(matches(pattern, false, path), expected, "{pattern} on {path}");
        }
        assert!(matches("/DOCS/ä*.pdf", true, "/docs/Ä1.PDF"));
    }

    #[test]
    fn empty_and_malformed_patterns_are_refused() {
        for pattern in ["", "/", "a[", "{a"] {
            assert!(NamePattern::parse(pattern, false).is_err(), "{pattern}");
        }
    }

    #[test]
    fn only_an_anchored_pattern_with_exact_case_narrows_the_search() {
        let fixed = |pattern, ignore_case| NamePattern::parse(pattern, ignore_case).unwrap().fixed_names().len();
        assert_eq!([fixed("/a/b/*/c", false), fixed("/a/b/*/c", true), fixed("a/b", false)], [2, 0, 0]);
    }
}
