//! The page that searches all snapshots for names.

use actors::snapshots::{self, Findings, ListedSnapshot};
use askama::Template;
use axum::{
    extract::Query,
    response::{IntoResponse as _, Redirect, Response},
};
use node_host::{human, text::safe_path};
use repo::{CancellationToken, FoundPath, NamePattern};
use serde::Deserialize;

use super::{Frame, Shared, display::Row};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{Page, render},
};

/// The most paths on the page. Beyond that, a better pattern is quicker than reading on.
const RESULTS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SearchQuery {
    pattern: String,
}

#[derive(Template)]
#[template(path = "restore/search.html")]
struct SearchPage {
    page: Page,
    frame: Frame,
    results: Vec<Match>,
    heading: String,
    is_truncated: bool,
    unreadable: Option<String>,
    /// The reason why the pattern cannot be used.
    error: Option<PageError>,
    command: CommandLine,
}

struct Match {
    row: Row,
    folder: String,
    versions: usize,
    /// Whether a later backup of the same sources lacks the path.
    is_gone: bool,
}

pub(super) async fn show(state: Shared, page: Page, Query(query): Query<SearchQuery>) -> Result<Response, PageError> {
    let text = query.pattern.trim();
    if text.is_empty() {
        return Ok(Redirect::to(&format!("{}/restore", page.base)).into_response());
    }
    let expanded = expand_home(text, std::env::var("HOME").ok());
    // An absolute pattern keeps its case, so that the search reads only the directories that it names.
    let ignores_case = !expanded.starts_with('/');
    let command = page.client_command("find").arg(&expanded);
    let mut shown = SearchPage {
        frame: Frame { pattern: text.to_owned(), ..state.frame() },
        results: Vec::new(),
        heading: String::new(),
        is_truncated: false,
        unreadable: None,
        error: None,
        command: if ignores_case { command.flag("-i") } else { command },
        page,
    };
    let pattern = match NamePattern::parse(&expanded, ignores_case) {
        Ok(pattern) => pattern,
        Err(error) => return render(&SearchPage { error: Some(error.into()), ..shown }),
    };
    state.snapshots().await?;
    // The search ends with this future, which the server drops when the browser leaves the page.
    let (root, never) = (std::path::Path::new("/"), CancellationToken::new());
    let found = snapshots::find(&state.catalog, pattern, root, RESULTS_MAX, &never).await?;
    shown.results = found.paths.iter().filter_map(|path| describe(&found, path)).collect();
    let count = match found.paths.len() {
        0 => "No results".into(),
        count if found.is_truncated => format!("More than {count} results"),
        count => human::counted(count as u64, "result"),
    };
    shown.heading = format!("{count} in {}", human::counted(found.listing.len() as u64, "snapshot"));
    (shown.is_truncated, shown.unreadable) = (found.is_truncated, unreadable(&found));
    render(&shown)
}

/// Replaces a leading `~/`, as a shell would.
fn expand_home(pattern: &str, home: Option<String>) -> String {
    match (pattern.strip_prefix("~/"), home) {
        (Some(rest), Some(home)) => format!("{}/{rest}", home.trim_end_matches('/')),
        _ => pattern.to_owned(),
    }
}

fn describe(found: &Findings, path: &FoundPath) -> Option<Match> {
    let newest = path.versions.first()?;
    let last = newest.snapshots.iter().next_back()?;
    let lineage = found.listing.get(last)?.record.commit.lineage;
    let supersedes = |listed: &ListedSnapshot| listed.can_be_latest() && listed.record.commit.lineage == lineage;
    Some(Match {
        row: Row::new(&found.source_of(newest)?.record.id, &path.path, &newest.entry),
        folder: path.path.parent().map(safe_path).unwrap_or_default(),
        versions: path.versions.len(),
        is_gone: found.listing.iter().skip(last + 1).any(supersedes),
    })
}

/// A warning if parts of snapshots could not be searched.
pub(super) fn unreadable(found: &Findings) -> Option<String> {
    let first = found.unreadable.first()?;
    Some(format!(
        "This list may be incomplete, because {} could not be read, such as {} in snapshot {}: {}.",
        human::counted(found.unreadable.len() as u64, "folder"),
        safe_path(&first.path),
        first.snapshot.short(),
        first.error.full_message()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_tilde_directory_is_expanded() {
        let expand = |pattern| expand_home(pattern, Some("/home/ada/".into()));
        assert_eq!(["~/tax/*.pdf", "~lock", "a/~/b"].map(expand), ["/home/ada/tax/*.pdf", "~lock", "a/~/b"]);
    }
}
