//! Checks that relative links in Markdown files lead to existing files and headings.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{markdown_files, read, root};
use crate::support::fleet::put;

/// The destinations of a page's links and images.
fn links(page: &str) -> Vec<String> {
    let destination = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => Some(dest_url.into_string()),
        _ => None,
    };
    Parser::new_ext(page, Options::ENABLE_TABLES).filter_map(destination).collect()
}

/// The anchors that GitHub gives to a page's headings. A repeated heading gets a numeric suffix.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut heading = String::new();
    for event in Parser::new_ext(page, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut base = heading.to_lowercase().replace(' ', "-");
                base.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
                let mut anchor = base.clone();
                let mut repeats = 0;
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{base}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

/// The anchors of the pages that have been parsed.
type AnchorCache = BTreeMap<PathBuf, BTreeSet<String>>;

/// The relative links of a file that lead nowhere. External links are not followed.
fn broken_links(file: &Path, cache: &mut AnchorCache) -> Vec<String> {
    let is_broken = |link: &String| {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if path.is_empty() { file.to_path_buf() } else { file.with_file_name(path) };
        let needs_heading = !anchor.is_empty() && target.extension().is_some_and(|extension| extension == "md");
        let Ok(target) = target.canonicalize() else { return true };
        needs_heading && !cache.entry(target).or_insert_with_key(|page| anchors(&read(page))).contains(anchor)
    };
    let is_relative = |link: &String| !link.contains("://") && !link.starts_with("mailto:");
    links(&read(file)).into_iter().filter(is_relative).filter(is_broken).collect()
}

#[test]
fn every_relative_link_resolves() {
    let files = markdown_files();
    assert!(files.contains(&root().join("docs/restore/restore.md")), "{files:?}");
    let mut cache = AnchorCache::new();
    let mut broken = Vec::new();
    for file in &files {
        broken.extend(broken_links(file, &mut cache).iter().map(|link| format!("{}: {link}", file.display())));
    }
    assert!(broken.is_empty(), "These links are broken:\n{}", broken.join("\n"));
}

#[test]
fn missing_files_and_headings_are_found() {
    let dir = tempfile::tempdir().unwrap();
    put(&dir.path().join("other.md"), "# The `--json` flag's use\n## Twice\n## Twice\n```sh\n# Comment\n```\n");
    let page = dir.path().join("docs/page.md");
    put(
        &page,
        "# Top\n[a](#top) [b](../other.md#the---json-flags-use) [c](../other.md#twice-1) [d](https://example.org/x)\n\
         `[e](code.md)` [f](other.md) [g](#bottom) [h](../other.md#comment)\n",
    );
    assert_eq!(broken_links(&page, &mut AnchorCache::new()), ["other.md", "#bottom", "../other.md#comment"]);
}

#[test]
fn the_contents_link_to_every_page() {
    let docs = root().join("docs");
    let linked = links(&read(&docs.join("SUMMARY.md")));
    for file in markdown_files().iter().filter(|file| file.starts_with(&docs)) {
        let page = file.strip_prefix(&docs).unwrap().to_str().unwrap();
        assert!(linked.iter().any(|link| link == page), "docs/SUMMARY.md has no link to {page}");
    }
}
