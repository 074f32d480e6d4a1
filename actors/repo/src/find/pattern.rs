//! The patterns of a search by name.

use std::borrow::Cow;

use globset::{Candidate, GlobBuilder, GlobMatcher};
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryContent},
    path::{OsStrExt as _, Path},
};
use unicode_normalization::UnicodeNormalization as _;

use crate::error::RepoError;

/// The characters that make a pattern a glob.
const WILDCARDS: [char; 5] = ['*', '?', '[', '{', '\\'];

/// A pattern for the names or paths to find.
///
/// A plain word matches every name that contains it, and ignores case unless it has a capital letter. A glob must match
/// the whole name. With a slash, plain text matches a part of a path, and a glob its end. A pattern that starts with a
/// slash matches the whole path. A trailing slash matches only directories. Composed and decomposed letters are equal.
#[derive(Debug, Clone)]
pub struct NamePattern {
    /// In Unicode normalization form C, and in lower case if case is ignored.
    text: String,
    /// `None` for a plain word.
    glob: Option<GlobMatcher>,
    is_path: bool,
    ignores_case: bool,
    is_directory_only: bool,
    /// The parts of a search for several words, in the same form as `text`.
    words: Vec<String>,
    /// Hidden entries below these directories do not match. Each path ends with a slash.
    dotfiles_hidden_below: Vec<Vec<u8>>,
}

impl NamePattern {
    /// Compiles a pattern.
    pub fn parse(pattern: &str, ignore_case: bool) -> Result<Self, RepoError> {
        Self::compile(pattern, ignore_case, pattern.contains(WILDCARDS))
    }

    /// Compiles the text of a search field, in which only `*` is a wildcard, and spaces separate words.
    pub fn of_typed(text: &str, ignore_case: bool) -> Result<Self, RepoError> {
        if text.contains('*') || text.starts_with('/') {
            return Self::parse(&Self::escape_typed(text), ignore_case);
        }
        let pattern = Self::compile(text, ignore_case, false)?;
        let words = pattern.text.split_whitespace().filter(|_| !pattern.is_path).map(str::to_owned).collect();
        Ok(Self { words, ..pattern })
    }

    /// Escapes all wildcards but `*`.
    pub fn escape_typed(text: &str) -> String {
        ['\\', '?', '[', '{', '}']
            .iter()
            .fold(text.to_owned(), |text, special| text.replace(*special, &format!("\\{special}")))
    }

    fn compile(pattern: &str, ignore_case: bool, is_glob: bool) -> Result<Self, RepoError> {
        let text = pattern.trim_end_matches('/');
        if text.is_empty() {
            return Err(RepoError::invalid("the pattern is empty: give a part of a name, or a glob such as '*.pdf'"));
        }
        let is_path = text.contains('/');
        let is_word = !text.starts_with('/') && !is_glob;
        // A plain word ignores case unless it has a capital letter.
        let ignores_case = ignore_case || (is_word && !text.chars().any(char::is_uppercase));
        // The glob library folds only ASCII letters, so both sides are converted to lower case instead.
        let text = normalize_for_matching(text.into(), ignores_case).into_owned();
        // A relative path may match at any depth.
        let glob = if is_path && !text.starts_with('/') { format!("**/{text}") } else { text.clone() };
        let glob = (!is_word).then(|| GlobBuilder::new(&glob).literal_separator(true).backslash_escape(true).build());
        let glob = glob.transpose().map_err(|error| {
            RepoError::invalid(format!(
                "the pattern {pattern:?} cannot be used: {}. Put a backslash before a special character to match it",
                error.kind()
            ))
        })?;
        let glob = glob.map(|glob| glob.compile_matcher());
        let is_directory_only = pattern.ends_with('/');
        Ok(Self {
            text,
            glob,
            is_path,
            ignores_case,
            is_directory_only,
            words: Vec::new(),
            dotfiles_hidden_below: Vec::new(),
        })
    }

    /// Whether text can be one of several words, because it is neither a glob nor a path.
    pub fn is_plain_word(text: &str) -> bool {
        !text.contains(WILDCARDS) && !text.contains('/')
    }

    /// Compiles a search for paths that contain all of these plain words, at least one of them in the last name.
    pub fn of_words(words: &[&str], ignore_case: bool) -> Result<Self, RepoError> {
        if let Some(word) = words.iter().find(|word| word.is_empty() || !Self::is_plain_word(word)) {
            return Err(RepoError::invalid(format!(
                "{word:?} is not a plain word, so it must be the only pattern. Put a glob in quotes"
            )));
        }
        Self::of_typed(&words.join(" "), ignore_case)
    }

    /// Leaves out the entries below these directories that have a name with a leading dot on their way.
    pub fn without_hidden<'a>(self, directories: impl IntoIterator<Item = &'a Path>) -> Self {
        let with_slash = |directory: &Path| [directory.as_os_str().as_bytes(), b"/"].concat();
        Self { dotfiles_hidden_below: directories.into_iter().map(with_slash).collect(), ..self }
    }

    fn is_hidden(&self, path: &[u8]) -> bool {
        let mut below = self.dotfiles_hidden_below.iter().filter_map(|directory| path.strip_prefix(&directory[..]));
        below.any(|below| below.split(|byte| *byte == b'/').any(|name| name.starts_with(b".")))
    }

    /// Whether the entry at this absolute path matches.
    pub(super) fn matches(&self, path: &[u8], entry: &Entry) -> bool {
        let has_wrong_type = self.is_directory_only && !matches!(entry.what, EntryContent::Directory { .. });
        !has_wrong_type && self.matches_text(path, entry) && !self.is_hidden(path)
    }

    /// Whether the entry's name, or its whole path for a pattern with a slash, matches the words, text or glob.
    fn matches_text(&self, path: &[u8], entry: &Entry) -> bool {
        let subject = if self.is_path { path } else { &entry.name.0[..] };
        let text = normalize_for_matching(String::from_utf8_lossy(subject), self.ignores_case);
        if !self.words.is_empty() {
            // All words must be in the path, and one in the name, so that a directory is found without its contents.
            let has_all = |path: Cow<'_, str>| self.words.iter().all(|word| path.contains(word));
            return self.words.iter().any(|word| text.contains(word))
                && has_all(normalize_for_matching(String::from_utf8_lossy(path), self.ignores_case));
        }
        match &self.glob {
            None => match (self.text.rsplit_once('/'), text.rsplit_once('/')) {
                // The match must end in the entry's own name, so that a directory is found without all its contents.
                (Some((before, start)), Some((parent, name))) => parent.ends_with(before) && name.starts_with(start),
                _ => text.contains(&self.text),
            },
            // A pasted name such as `notes [old].txt` finds itself, although it looks like a glob.
            Some(glob) => *text == *self.text || glob.is_match_candidate(&Candidate::from_bytes(text.as_bytes())),
        }
    }

    /// The names with which every matching path starts, so that the search can skip all other directories.
    pub(super) fn literal_prefix_names(&self) -> Vec<Blob> {
        let Some(anchored) = self.text.strip_prefix('/') else { return Vec::new() };
        if self.ignores_case {
            return Vec::new();
        }
        // A name outside ASCII may be stored in another Unicode form.
        let names = anchored.split('/').take_while(|name| name.is_ascii() && !name.contains(WILDCARDS));
        names.map(|name| Blob(name.as_bytes().to_vec())).collect()
    }
}

/// The form in which patterns and names are compared. macOS writes `é` as two code points, and keyboards as one.
fn normalize_for_matching(text: Cow<'_, str>, ignores_case: bool) -> Cow<'_, str> {
    let text: Cow<'_, str> = if ignores_case { Cow::Owned(lower_case(&text)) } else { text };
    if text.is_ascii() { text } else { Cow::Owned(text.chars().nfc().collect()) }
}

/// Converts each letter by itself. `str::to_lowercase` treats a final sigma differently in a word and in its parts.
fn lower_case(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { text.chars().flat_map(char::to_lowercase).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, ignore_case: bool, path: &str) -> bool {
        finds(&NamePattern::parse(pattern, ignore_case).unwrap(), path)
    }

    fn finds(pattern: &NamePattern, path: &str) -> bool {
        let what =
            if path.ends_with('/') { EntryContent::Directory { content: Vec::new() } } else { EntryContent::Fifo };
        let path = path.trim_end_matches('/');
        let name = Blob(path.rsplit('/').next().unwrap().as_bytes().to_vec());
        let entry = Entry::new(name, Default::default(), what);
        pattern.matches(path.as_bytes(), &entry)
    }

    #[test]
    fn several_words_may_be_anywhere_in_the_path_if_one_is_in_the_name() {
        let pattern = NamePattern::of_words(&["taxes", "2025"], false).unwrap();
        for path in ["/a/Taxes/2025.pdf", "/a/2025/old/taxes.ods", "/a/2025 Taxes/"] {
            assert!(finds(&pattern, path), "{path}");
        }
        for path in ["/a/Taxes/2024.pdf", "/a/Taxes/2025/receipt.jpg"] {
            assert!(!finds(&pattern, path), "{path}");
        }
        assert!(NamePattern::of_words(&["taxes", "*.pdf"], false).is_err());
        assert!(NamePattern::of_words(&["taxes", ""], false).is_err());
    }

    #[test]
    fn only_dots_below_the_given_directories_hide_a_match() {
        let pattern = NamePattern::parse("note", false).unwrap().without_hidden([Path::new("/.homes/a")]);
        let paths = ["/.homes/a/docs/note.txt", "/.homes/a/.cache/x/note", "/.homes/a/.note"];
        assert_eq!(paths.map(|path| finds(&pattern, path)), [true, false, false]);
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
            ("caf\u{e9}", "/Cafe\u{301}.txt", true),
            ("cafe\u{301}", "/caf\u{e9}.txt", true),
            ("/caf\u{e9}/*.txt", "/cafe\u{301}/a.txt", true),
            ("Documents/thesis", "/home/Documents/thesis-final.odt", true),
            ("documents/thesis", "/home/My Documents/Thesis/", true),
            ("Documents/thesis", "/home/Documents/thesis/a.tex", false),
            ("Documents/thesis", "/home/Documents/old/thesis", false),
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
        let fixed =
            |pattern, ignore_case| NamePattern::parse(pattern, ignore_case).unwrap().literal_prefix_names().len();
        assert_eq!([fixed("/a/b/*/c", false), fixed("/a/b/*/c", true), fixed("a/b", false)], [2, 0, 0]);
        assert_eq!(fixed("/a/caf\u{e9}/c", false), 1);
    }
}
