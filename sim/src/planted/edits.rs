//! The edits in `sim/faults/*.toml`, and their application to the text of source files.
//!
//! Snippets are matched token by token, so that reformatting the product or rewording its comments breaks no edit.

use std::{collections::BTreeMap, fs, ops::Range, path::Path};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;

/// The directory of the edits, from the workspace's root.
const DIRECTORY: &str = "sim/faults";
/// Stands for the matched text in a replacement.
const MATCHED: &str = "$0";

/// One replacement in one source file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    /// The source file, from the workspace's root.
    pub file: String,
    /// Code that occurs exactly once in that file.
    pub find: String,
    /// The code that takes its place.
    pub replace: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Topic {
    edit: Vec<Edit>,
}

/// Reads all edits of the workspace at `root`.
pub fn load(root: &Path) -> anyhow::Result<Vec<Edit>> {
    let directory = root.join(DIRECTORY);
    let mut edits = Vec::new();
    for entry in fs::read_dir(&directory).with_context(|| format!("listing {}", directory.display()))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "toml") {
            let topic: Topic = toml::from_str(&read(&path)?).with_context(|| format!("parsing {}", path.display()))?;
            edits.extend(topic.edit);
        }
    }
    Ok(edits)
}

/// The new text of each edited file, by its path from `root`. The error names every edit that does not apply.
pub fn apply(root: &Path, edits: &[Edit]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut by_file: BTreeMap<&str, Vec<&Edit>> = BTreeMap::new();
    for edit in edits {
        by_file.entry(&edit.file).or_default().push(edit);
    }
    let mut edited = BTreeMap::new();
    let mut problems = Vec::new();
    for (file, edits) in by_file {
        match read(&root.join(file)).and_then(|source| apply_to(&source, &edits)) {
            Ok(text) => _ = edited.insert(file.to_owned(), text),
            Err(error) => problems.push(format!("  {file}: {error:#}")),
        }
    }
    ensure!(problems.is_empty(), "these edits in {DIRECTORY} no longer apply; update them:\n{}", problems.join("\n"));
    Ok(edited)
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))
}

/// Matches every edit against the original text, so that their order does not matter.
fn apply_to(source: &str, edits: &[&Edit]) -> anyhow::Result<String> {
    let code = tokens(source);
    let mut matches = Vec::new();
    let mut problems = Vec::new();
    for edit in edits {
        match occurrences(&code, &tokens(&edit.find)).as_slice() {
            [range] => matches.push((range.clone(), edit)),
            ranges => problems.push(format!("`{}` occurs {} times", edit.find.trim(), ranges.len())),
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    matches.sort_by_key(|(range, _)| range.start);
    let mut text = String::new();
    let mut done = 0;
    for (range, edit) in matches {
        if range.start < done {
            bail!("`{}` overlaps another edit", edit.find.trim());
        }
        text.push_str(&source[done..range.start]);
        done = range.end;
        text.push_str(&edit.replace.trim().replace(MATCHED, &source[range]));
    }
    Ok(text + &source[done..])
}

/// A word, a literal or a punctuation mark.
struct Token<'a> {
    offset: usize,
    text: &'a str,
}

/// The byte ranges at which `snippet` occurs in `code`.
fn occurrences(code: &[Token<'_>], snippet: &[Token<'_>]) -> Vec<Range<usize>> {
    let Some(last) = snippet.len().checked_sub(1) else { return Vec::new() };
    code.windows(snippet.len())
        .filter(|window| window.iter().zip(snippet).all(|(have, want)| have.text == want.text))
        .map(|window| window[0].offset..window[last].offset + window[last].text.len())
        .collect()
}

/// Splits Rust code into tokens, without whitespace, line comments and trailing commas.
fn tokens(code: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::<Token<'_>>::new();
    let mut rest = code.trim_start();
    while !rest.is_empty() {
        let (text, after) = rest.split_at(token_len(rest));
        if matches!(text, ")" | "]" | "}") {
            tokens.pop_if(|last| last.text == ",");
        }
        if !text.starts_with("//") {
            tokens.push(Token { offset: code.len() - rest.len(), text });
        }
        rest = after.trim_start();
    }
    tokens
}

/// The length of the first token or line comment. Literals are recognized because they may contain `//` or quotes.
fn token_len(code: &str) -> usize {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let end = if code.starts_with("//") {
        code.find('\n')
    } else if let Some(len) = raw_string_len(code) {
        Some(len)
    } else if code.starts_with('"') {
        string_len(code)
    } else if let Some(quote) = ["'\"'", "'\\\"'"].into_iter().find(|quote| code.starts_with(quote)) {
        Some(quote.len())
    } else if code.starts_with(is_word) {
        code.find(|letter| !is_word(letter))
    } else {
        code.chars().next().map(char::len_utf8)
    };
    end.unwrap_or(code.len())
}

fn string_len(code: &str) -> Option<usize> {
    let mut bytes = code.bytes().enumerate().skip(1);
    loop {
        match bytes.next()? {
            (_, b'\\') => _ = bytes.next(),
            (offset, b'"') => return Some(offset + 1),
            _ => {}
        }
    }
}

fn raw_string_len(code: &str) -> Option<usize> {
    let rest = code.strip_prefix('r').or_else(|| code.strip_prefix("br"))?;
    let content = rest.trim_start_matches('#').strip_prefix('"')?;
    let close = format!("\"{}", "#".repeat(rest.len() - content.len() - 1));
    Some(code.len() - content.len() + content.find(&close)? + close.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(source: &str, edits: &[(&str, &str)]) -> Result<String, String> {
        let edits: Vec<Edit> = edits
            .iter()
            .map(|&(find, replace)| Edit { file: String::new(), find: find.into(), replace: replace.into() })
            .collect();
        apply_to(source, &edits.iter().collect::<Vec<_>>()).map_err(|error| error.to_string())
    }

    #[test]
    fn layout_comments_and_trailing_commas_are_ignored() {
        let call = "f(\n    a, // f(a, b)\n    b,\n)";
        assert_eq!(edited(&format!("if {call} {{}}"), &[("f(a, b)", "!$0")]), Ok(format!("if !{call} {{}}")));
    }

    #[test]
    fn literals_and_parts_of_words_do_not_match() {
        let rest = r##"ab("a \" // a", '"', r#"a " \"#, 'ä');"##;
        assert_eq!(edited(&format!("{rest} a"), &[("a", "b")]), Ok(format!("{rest} b")));
    }

    #[test]
    fn edits_match_the_original_in_any_order() {
        assert_eq!(edited("a + b", &[("b", "a"), ("a", "b")]), Ok("b + a".into()));
    }

    #[test]
    fn missing_ambiguous_and_overlapping_snippets_are_errors() {
        assert_eq!(edited("a + a", &[("b", ""), ("a", "")]), Err("`b` occurs 0 times; `a` occurs 2 times".into()));
        assert_eq!(edited("a", &[("", "b")]), Err("`` occurs 0 times".into()));
        assert_eq!(edited("a + b", &[("a +", ""), ("+ b", "")]), Err("`+ b` overlaps another edit".into()));
    }
}
