//! The page that searches all snapshots for names.
//!
//! A long search streams its page: each match is sent as it is found, and the complete results then replace them. The
//! response owns the search, which therefore ends when the browser leaves the page.

use std::{collections::BTreeSet, convert::Infallible, future::ready, io, time::Duration};

use actors_client::{
    snapshots,
    snapshots::{ListedSnapshot, MachineTree, SearchResults},
};
use askama::Template;
use axum::{
    body::Body,
    extract::Query,
    response::{Html, IntoResponse as _, Redirect, Response},
};
use control::policy::windows_pattern;
use env::run_blocking;
use futures_util::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use node_host::{human, os, text::safe_path};
use node_session::error::CliError;
use protocol::{
    format::tree::Entry,
    ids::SnapshotId,
    path::{Path, PathBuf, from_host, is_windows},
    system::System,
};
use repo::{CancellationToken, FoundPath, NamePattern};
use serde::Deserialize;
use tokio::sync::mpsc;

use super::{
    RestoreFrame, RestorePagesState, SharedRestore,
    address::EntryAddress,
    display::{self, EntryRow},
    plan::is_of_this_system,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{PageContext, render},
};

/// The most paths on the page. Beyond that, a better pattern is quicker than reading on.
const RESULTS_MAX: usize = 200;
/// A search that ends within this time sends only its complete results.
const QUIET_TIME: Duration = Duration::from_millis(200);
/// The gap in a template for HTML that is rendered later. Escaped text cannot contain it.
const RESULTS_GAP: &str = "<!--results-->";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct NameSearchQuery {
    pattern: String,
    /// Whether My backups also searches the entries whose names start with a dot.
    hidden: bool,
}

#[derive(Template)]
#[template(path = "restore/search.html")]
struct SearchPage {
    page: PageContext,
    frame: RestoreFrame,
    /// The reason why the pattern cannot be used.
    error: Option<PageError>,
    /// The query of the same search with hidden entries, if this one leaves them out.
    with_hidden: Option<String>,
    command: CommandLine,
}

#[derive(Template)]
#[template(path = "restore/search_progress.html")]
struct SearchProgressView {
    snapshots: String,
}

#[derive(Template)]
#[template(path = "restore/search_match.html")]
struct EarlyMatch<'a> {
    base: &'a str,
    row: EntryRow,
    folder: String,
}

#[derive(Template)]
#[template(path = "restore/search_failed.html")]
struct SearchFailedView {
    error: PageError,
}

#[derive(Template)]
#[template(path = "restore/search_results.html")]
struct SearchResultsView {
    base: String,
    results: Vec<SearchMatchRow>,
    heading: String,
    is_truncated: bool,
    unreadable: Option<String>,
}

struct SearchMatchRow {
    row: EntryRow,
    folder: String,
    versions: usize,
    /// Whether a later backup of the same sources lacks the path.
    is_gone: bool,
    /// The query of a restore to the original path, if that no longer exists.
    put_back: Option<String>,
}

pub(super) async fn show(
    state: SharedRestore,
    page: PageContext,
    Query(query): Query<NameSearchQuery>,
) -> Result<Response, PageError> {
    let text = query.pattern.trim();
    if text.is_empty() {
        return Ok(Redirect::to(&format!("{}/restore", page.base)).into_response());
    }
    let home = os::home_dir().and_then(|home| from_host(&home).to_str().map(str::to_owned));
    let expanded = expand_home(&with_slashes(text, System::CURRENT), home);
    // An absolute Unix pattern keeps its case, so that the search reads only the directories that it names.
    let ignores_case = !expanded.starts_with('/') || is_windows(Path::new(&expanded));
    let words: Vec<&str> = expanded.split_whitespace().collect();
    let escaped = NamePattern::escape_typed(&expanded);
    let is_unbounded = escaped != expanded && !expanded.contains(['*', '/']);
    let single = if is_unbounded { format!("*{escaped}*") } else { escaped };
    let arguments = if NamePattern::is_plain_word(&expanded) { &words[..] } else { &[&*single] };
    let command = arguments.iter().fold(page.client_command("find"), CommandLine::arg);

    let skips_hidden = state.is_own_files && !page.is_household() && !query.hidden && !names_hidden_entry(text);
    let with_hidden = [("pattern", text), ("hidden", "true")];
    let search_page = SearchPage {
        frame: RestoreFrame { pattern: text.to_owned(), ..state.frame_of_all().await? },
        error: None,
        with_hidden: skips_hidden
            .then(|| form_urlencoded::Serializer::new(String::new()).extend_pairs(with_hidden).finish()),
        command: if ignores_case { command.flag("-i") } else { command },
        page,
    };

    let pattern = match NamePattern::of_typed(&expanded, ignores_case) {
        Ok(pattern) if skips_hidden => {
            let listing = state.catalog.snapshots();
            pattern.without_hidden(listing.iter().flat_map(display::sources).collect::<BTreeSet<_>>())
        }
        Ok(pattern) => pattern,
        Err(error) => return render(&SearchPage { error: Some(error.into()), ..search_page }),
    };
    respond_with_results(state, search_page, pattern).await
}

/// Sends a whole page if the search ends soon. Otherwise the page is streamed, with each result as it is found.
async fn respond_with_results(
    state: SharedRestore,
    search_page: SearchPage,
    pattern: NamePattern,
) -> Result<Response, PageError> {
    let snapshots = human::counted(state.catalog.snapshots().len() as u64, "backup");
    let (top, bottom) = around_gap(&search_page)?;
    let (sender, rows) = mpsc::channel(RESULTS_MAX);
    let is_of_this_machine = !search_page.page.is_read_by_kit() && !search_page.page.is_household();
    let mut results = search(state, pattern, search_page.page.base, is_of_this_machine, sender).boxed();
    if let Ok(results) = tokio::time::timeout(QUIET_TIME, &mut results).await {
        return Ok(Html([top, results?, bottom].concat()).into_response());
    }

    let (table_start, table_end) = around_gap(&SearchProgressView { snapshots })?;
    let end = results.map(move |results| {
        let results = results.or_else(|error| render_html(&SearchFailedView { error })).unwrap_or_default();
        [table_end, results, bottom].concat()
    });
    let parts = stream::once(ready([top, table_start].concat())).chain(rows_until(rows, end.boxed()));
    // Without this header, nginx holds the first results back.
    Ok(([("x-accel-buffering", "no")], Html(Body::from_stream(parts.map(Ok::<_, Infallible>)))).into_response())
}

/// Sends a table row for each match as it is found, and returns the HTML of the complete results.
async fn search(
    state: SharedRestore,
    pattern: NamePattern,
    base: String,
    is_of_this_machine: bool,
    rows: mpsc::Sender<String>,
) -> Result<String, PageError> {
    let mut on_match = |snapshot: SnapshotId, path: &Path, entry: &Entry| {
        let folder = path.parent().map(safe_path).unwrap_or_default();
        if let Ok(row) = render_html(&EarlyMatch { base: &base, row: EntryRow::new(&snapshot, path, entry), folder }) {
            _ = rows.try_send(row);
        }
    };
    let never_cancelled = CancellationToken::new();
    let results =
        snapshots::find(&state.catalog, pattern, Path::new("/"), RESULTS_MAX, &mut on_match, &never_cancelled).await?;
    let count = match results.paths.len() {
        0 => "No results".into(),
        count if results.is_truncated => format!("More than {count} results"),
        count => human::counted(count as u64, "result"),
    };
    // The paths of another machine say nothing about this one's.
    let missing = if is_of_this_machine { missing_paths(&state, &results).await } else { BTreeSet::new() };
    let current = state.current_machine().await;
    let row = |path: &FoundPath| match_row(current.as_deref(), &results, path, missing.contains(&path.path));
    render_html(&SearchResultsView {
        base,
        results: results.paths.iter().filter_map(row).collect(),
        heading: format!("{count} in {}", human::counted(results.listing.len() as u64, "backup")),
        is_truncated: results.is_truncated,
        unreadable: unreadable_warning(&results),
    })
}

/// Yields rows while it drives `end`, and then the output of `end`.
fn rows_until(rows: mpsc::Receiver<String>, end: BoxFuture<'static, String>) -> impl Stream<Item = String> {
    stream::unfold(Some((rows, end)), |running| async move {
        let (mut rows, mut end) = running?;
        let row = tokio::select! {
            biased;
            Some(row) = rows.recv() => row,
            last = &mut end => return Some((last, None)),
        };
        Some((row, Some((rows, end))))
    })
}

fn render_html(template: &impl Template) -> Result<String, PageError> {
    Ok(template.render().map_err(|error| CliError::internal(format!("cannot render the page: {error}")))?)
}

/// The HTML before and after the [`RESULTS_GAP`] of a template.
fn around_gap(template: &impl Template) -> Result<(String, String), PageError> {
    let html = render_html(template)?;
    let (before, after) = html.split_once(RESULTS_GAP).unwrap_or((html.as_str(), ""));
    Ok((before.to_owned(), after.to_owned()))
}

/// Converts a Windows path, also in the quotes that Explorer's "Copy as path" adds.
fn with_slashes(text: &str, system: System) -> String {
    windows_pattern(text.trim_matches('"')).unwrap_or_else(|| match system {
        System::Windows => text.replace('\\', "/"),
        System::Linux | System::MacOs => text.to_owned(),
    })
}

/// Whether a search asks for a hidden entry, as `.bashrc` and `~/.ssh/config` do.
fn names_hidden_entry(text: &str) -> bool {
    text.split(['/', ' ']).any(|part| part.starts_with('.'))
}

/// Replaces a leading `~/`, as a shell would.
fn expand_home(pattern: &str, home: Option<String>) -> String {
    match (pattern.strip_prefix("~/"), home) {
        (Some(rest), Some(home)) => format!("{}/{rest}", home.trim_end_matches('/')),
        _ => pattern.to_owned(),
    }
}

/// The matching paths that do not exist on this machine now.
async fn missing_paths(state: &RestorePagesState, results: &SearchResults) -> BTreeSet<PathBuf> {
    let files = state.env.files.clone();
    let mut paths: BTreeSet<PathBuf> = results.paths.iter().map(|results| results.path.clone()).collect();
    let stat_all = move || {
        let is_missing = |path: &Path| files.stat(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        paths.retain(|path| is_of_this_system(path) && is_missing(path));
        paths
    };
    run_blocking(&*state.env.blocking, stat_all).await
}

/// The result row for a path, which shows its newest version. `is_missing` says that the path does not exist on this
/// machine now, and adds the link that restores it in place.
fn match_row(
    current: Option<&MachineTree>,
    results: &SearchResults,
    path: &FoundPath,
    is_missing: bool,
) -> Option<SearchMatchRow> {
    let newest = path.versions.first()?;
    let last_index = newest.snapshots.iter().next_back()?;
    let series = results.listing.get(last_index)?.record.commit.series;
    let supersedes = |listed: &ListedSnapshot| listed.can_be_latest() && listed.record.commit.series == series;
    let source = super::item::last_moment_with(current, results.snapshot_to_restore(newest)?.record.id, &path.path);
    Some(SearchMatchRow {
        row: EntryRow::new(&source, &path.path, &newest.entry),
        put_back: is_missing.then(|| EntryAddress { in_place: true, ..EntryAddress::new(&source, &path.path) }.query()),
        folder: path.path.parent().map(safe_path).unwrap_or_default(),
        versions: path.versions.len(),
        is_gone: results.listing.iter().skip(last_index + 1).any(supersedes),
    })
}

/// A warning if parts of snapshots could not be searched.
pub(super) fn unreadable_warning(results: &SearchResults) -> Option<String> {
    let first = results.unreadable.first()?;
    Some(format!(
        "This list may be incomplete, because {} could not be read, such as {}: {}.",
        human::counted(results.unreadable.len() as u64, "folder"),
        safe_path(&first.path),
        first.error.full_message()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rows_are_sent_before_the_search_ends() {
        let (sender, rows) = mpsc::channel(1);
        let (finish, finished) = tokio::sync::oneshot::channel();
        let search = async move {
            sender.send("row".to_owned()).await.unwrap();
            finished.await.unwrap()
        };
        let mut parts = rows_until(rows, search.boxed()).boxed();
        assert_eq!(parts.next().await.unwrap(), "row");
        finish.send("results".to_owned()).unwrap();
        assert_eq!(parts.collect::<Vec<_>>().await, ["results"]);
    }

    #[test]
    fn backslashes_separate_names_only_in_windows_paths() {
        assert_eq!(with_slashes(r#""C:\Users\a b""#, System::Linux), "/C:/Users/a b");
        assert_eq!(with_slashes(r"tax\*.pdf", System::Windows), "tax/*.pdf");
        assert_eq!(with_slashes(r"tax\*.pdf", System::Linux), r"tax\*.pdf");
    }

    #[test]
    fn only_a_leading_tilde_directory_is_expanded() {
        let expand = |pattern| expand_home(pattern, Some("/home/ada/".into()));
        assert_eq!(["~/tax/*.pdf", "~lock", "a/~/b"].map(expand), ["/home/ada/tax/*.pdf", "~lock", "a/~/b"]);
    }
}
