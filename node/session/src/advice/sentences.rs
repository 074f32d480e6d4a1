//! Finds the `nuthatch` commands in advice: those in backticks, and those that follow a colon and end their line.
//!
//! Any message can quote a sentence that came as text from an orchestrator, the ledger or a lower crate.

use std::ops::Range;

const PROGRAM_PREFIX: &str = "nuthatch ";
/// The words after which no option can be added.
pub(super) const TERMINATORS: [&str; 5] = ["--", "|", "<", ">", "&&"];

/// A command in a text, up to the last position at which it can take an option.
pub(super) struct CommandInText<'a> {
    pub range: Range<usize>,
    /// The words after the program's name, with their quotes.
    pub words: Vec<&'a str>,
}

/// The first command in a text.
pub(super) fn find_command(text: &str) -> Option<CommandInText<'_>> {
    text.match_indices(PROGRAM_PREFIX).find_map(|(start, _)| read_command(text, start))
}

/// Reads the command whose program name begins at `start`. Returns `None` unless it follows a backtick, a colon or
/// `&&`, or if its end is uncertain.
fn read_command(text: &str, start: usize) -> Option<CommandInText<'_>> {
    let before = &text[..start];
    let is_enclosed = before.ends_with('`');
    if !(is_enclosed || before.ends_with(": ") || before.ends_with(" && ")) {
        return None;
    }

    let mut words = Vec::new();
    let mut end = start + PROGRAM_PREFIX.trim_end().len();
    while let Some(rest) = text[end..].strip_prefix(' ') {
        let word = first_word(rest)?;
        if word.is_empty() || TERMINATORS.contains(&word) {
            break;
        }
        // Without backticks, the end of a command in the middle of a sentence is not certain.
        if !is_enclosed && word.ends_with([',', '.', ':']) {
            return None;
        }
        words.push(word);
        end += 1 + word.len();
    }
    Some(CommandInText { range: start..end, words })
}

/// The words of a command line, with their quotes. If a quote stays open, the rest is one word.
pub(super) fn split_words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let word = first_word(rest).filter(|word| !word.is_empty()).unwrap_or(rest);
        words.push(word);
        rest = rest[word.len()..].trim_start();
    }
    words
}

/// The first word, as a shell reads it. None if a quote stays open or the line is continued.
fn first_word(text: &str) -> Option<&str> {
    let mut quote = None;
    let mut has_escapes = false;
    let mut letters = text.char_indices();
    while let Some((offset, letter)) = letters.next() {
        match (quote, letter) {
            (None, ' ' | '`' | '\n') => return Some(&text[..offset]),
            (None, '\\') if text[offset..].starts_with("\\\n") => return None,
            (None, '\\') if text[offset..].starts_with("\\'") => _ = letters.next(),
            (None, '\'' | '"') => {
                quote = Some(letter);
                has_escapes = text[..offset].ends_with('$');
            }
            (Some(_), '\n') => return None,
            (Some(_), '\\') if has_escapes => _ = letters.next(),
            (Some(open), _) if open == letter => quote = None,
            _ => {}
        }
    }
    quote.is_none().then_some(text)
}

/// The value of a word that `control::advice::word` has put in quotes.
pub(super) fn unquote(word: &str) -> Option<String> {
    let value = word.strip_prefix('\'')?.strip_suffix('\'')?.replace(r"'\''", "'");
    (control::advice::word(&value) == word).then_some(value)
}
