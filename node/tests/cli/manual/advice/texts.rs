//! Collects the texts that users read: the product's string literals, the web pages and the code in the manual.

use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::manual::{files, read, root};

/// A text in which backticks enclose code, and `{…}` stands for a value.
pub struct Text {
    /// The file and line where it starts.
    pub origin: String,
    pub content: String,
}

/// A text and its offset in a file.
type Found = (usize, String);

/// The messages of the program, its web pages and the Prometheus rules.
pub fn messages() -> Vec<Text> {
    let mut texts = Vec::new();
    for file in product_files("rs") {
        texts.extend(texts_of(&file, string_literals));
    }
    for file in product_files("html") {
        texts.extend(texts_of(&file, lines));
    }
    texts.extend(texts_of(&root().join("deploy/prometheus/alerts.yml"), lines));
    texts
}

/// The code spans and code blocks of all Markdown files. The command reference has those of the help.
pub fn manual() -> Vec<Text> {
    files("md").iter().flat_map(|file| texts_of(file, markdown_code)).collect()
}

fn product_files(extension: &str) -> Vec<PathBuf> {
    let is_product = |file: &PathBuf| {
        let path = file.strip_prefix(root()).unwrap().to_str().unwrap();
        let is_test = path.contains("/tests/") || path.ends_with("tests.rs");
        ["actors/", "node/", "protocol/"].iter().any(|directory| path.starts_with(directory)) && !is_test
    };
    files(extension).into_iter().filter(is_product).collect()
}

fn texts_of(file: &Path, find: fn(&str) -> Vec<Found>) -> Vec<Text> {
    let source = read(file);
    if !source.contains("nuthatch") && !source.contains("--") {
        return Vec::new();
    }
    let path = file.strip_prefix(root()).unwrap().display();
    let locate = |(offset, content): Found| {
        let line = source[..offset].matches('\n').count() + 1;
        Text { origin: format!("{path}:{line}"), content }
    };
    let is_relevant = |(_, content): &Found| content.contains("nuthatch ") || content.contains("--");
    find(&source).into_iter().filter(is_relevant).map(locate).collect()
}

fn lines(source: &str) -> Vec<Found> {
    let mut found = Vec::new();
    let mut offset = 0;
    for line in source.split_inclusive('\n') {
        let text = line.replace("<code>", "`").replace("<code class=\"nowrap\">", "`").replace("</code>", "`");
        found.push((offset, text));
        offset += line.len();
    }
    found
}

fn markdown_code(source: &str) -> Vec<Found> {
    let mut found = Vec::new();
    let mut block: Option<Found> = None;
    for (event, range) in Parser::new_ext(source, Options::ENABLE_TABLES).into_offset_iter() {
        match (event, &mut block) {
            (Event::Code(code), _) => found.push((range.start, format!("`{code}`"))),
            (Event::Start(Tag::CodeBlock(_)), _) => block = Some((range.start, String::new())),
            (Event::Text(text), Some((_, content))) => content.push_str(&text),
            (Event::End(TagEnd::CodeBlock), _) => found.extend(block.take()),
            _ => {}
        }
    }
    found
}

/// The string literals of a Rust file, without those of its unit tests.
pub fn string_literals(source: &str) -> Vec<Found> {
    let source = source.split("\nmod tests {").next().unwrap();
    let mut found = Vec::new();
    let mut offset = 0;
    while let Some(letter) = source[offset..].chars().next() {
        let rest = &source[offset..];
        offset += if !matches!(letter, '/' | '\'' | '"' | 'r') {
            letter.len_utf8()
        } else if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if let Some(skipped) = ["'\"'", "'\\\"'"].iter().find(|quote| rest.starts_with(**quote)) {
            skipped.len()
        } else if let Some((content, len)) = raw_literal(rest).or_else(|| plain_literal(rest)) {
            // `command!` adds the backticks when its command is printed.
            let before = source[..offset].trim_end();
            let is_command = before.ends_with("command!(") || before.ends_with(".words(");
            found.push((offset, if is_command { format!("`{content}`") } else { content }));
            len
        } else {
            letter.len_utf8()
        };
    }
    found
}

/// The content and length of the raw string with which `source` starts.
fn raw_literal(source: &str) -> Option<(String, usize)> {
    let after_prefix = source.strip_prefix('r')?;
    let after_hashes = after_prefix.trim_start_matches('#');
    let rest = after_hashes.strip_prefix('"')?;
    let end = format!("\"{}", "#".repeat(after_prefix.len() - after_hashes.len()));
    let (content, after) = rest.split_once(&end)?;
    Some((content.to_owned(), source.len() - after.len()))
}

/// The content and length of the ordinary string with which `source` starts.
fn plain_literal(source: &str) -> Option<(String, usize)> {
    let mut letters = source.strip_prefix('"')?.chars();
    let mut content = String::new();
    loop {
        match letters.next()? {
            '"' => return Some((content.replace("\\x20", " "), source.len() - letters.as_str().len())),
            '\\' => match letters.next()? {
                '\n' => letters = letters.as_str().trim_start().chars(),
                'n' => content.push('\n'),
                letter @ ('"' | '\'' | '\\') => content.push(letter),
                letter => content.extend(['\\', letter]),
            },
            letter => content.push(letter),
        }
    }
}
