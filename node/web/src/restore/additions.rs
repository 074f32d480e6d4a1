//! The page that names the largest additions of a snapshot, each with the pattern that would exclude it, and
//! the part of My backups that names those of the last weeks.

use std::{cmp::Reverse, collections::BTreeSet};

use actors_client::snapshots::{ListedSnapshot, predecessor};
use askama::Template;
use axum::{
    extract::Query,
    response::{IntoResponse as _, Redirect, Response},
};
use node_host::{human, text::safe_path};
use node_session::render::additions::{EXCLUSION_ADVICE, change};
use protocol::{ids::SnapshotId, replicated::SnapshotRecord};
use repo::AddedPath;

use super::{RestoreFrame, SharedRestore, address::EntryAddress};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{MessageHtml, PageContext, render},
};

/// The time over which My backups adds up growth. Somebody who hears of a full disk may look weeks after the cause.
const GROWTH_PERIOD_SECS: u64 = 30 * 86_400;
/// The paths that My backups names. The rest is small, and "Largest additions" has it.
const GROWTH_ROWS_MAX: usize = 5;

#[derive(Template)]
#[template(path = "restore/growth.html")]
struct GrowthView {
    page: PageContext,
    since: String,
    rows: Vec<AdditionRow>,
}

#[derive(Template)]
#[template(path = "restore/additions.html")]
struct AdditionsPage {
    page: PageContext,
    frame: RestoreFrame,
    snapshot: SnapshotId,
    time: String,
    /// The total and the earlier snapshot's time, or `None` for the first snapshot of its sources.
    summary: Option<String>,
    rows: Vec<AdditionRow>,
    advice: MessageHtml,
    commands: Vec<(&'static str, CommandLine)>,
}

struct AdditionRow {
    path: String,
    /// The link to its page, after `/restore`.
    href: String,
    change: &'static str,
    size: String,
    exclusion: Option<String>,
}

pub(super) async fn show(
    state: SharedRestore,
    page: PageContext,
    Query(address): Query<EntryAddress>,
) -> Result<Response, PageError> {
    let listing = state.snapshots().await?;
    let chosen = state.snapshot_or_latest(&address).await?;
    let Some(chosen) = chosen else { return Ok(Redirect::to(&format!("{}/restore", page.base)).into_response()) };
    let id = chosen.record.id;
    let tree = state.catalog.machine_after(&chosen).await?;
    let records: Vec<SnapshotRecord> = listing.iter().map(|listed| listed.record.clone()).collect();

    let mut summary = None;
    let mut rows = Vec::new();
    if let Some(previous) = predecessor(&records, &chosen.record).and_then(|record| state.catalog.get(&record.id)) {
        let view = state.catalog.view(&chosen.record).await?;
        let before = previous.contents?;
        let after = chosen.contents?;
        let additions = repo::find_added_data(&view, &before, &after).await?;
        let since = human::time(previous.record.taken_at());
        summary = Some(format!("{} of data were added since the backup of {since}.", human::bytes(additions.bytes)));
        rows = additions.largest.iter().map(|addition| addition_row(&id, addition)).collect();
    }
    render(&AdditionsPage {
        frame: state.frame_of(&tree, None).await?,
        snapshot: id,
        time: human::time(chosen.record.taken_at()),
        summary,
        rows,
        advice: MessageHtml::new(EXCLUSION_ADVICE),
        commands: vec![("Show", page.client_command("snapshot show").arg(id.short()))],
        page,
    })
}

/// Answers with a part of My backups, which that page loads by itself because a comparison can be slow.
pub(super) async fn growth(state: SharedRestore, page: PageContext) -> Result<Response, PageError> {
    let listing = state.snapshots().await?;
    let pairs = growth_pairs(&listing);
    let mut additions = Vec::new();
    for (before, after) in &pairs {
        let (Ok(old), Ok(new)) = (&before.contents, &after.contents) else { continue };
        let view = state.catalog.view(&after.record).await?;
        let added = repo::find_added_data(&view, old, new).await?;
        additions.extend(added.largest.into_iter().map(|addition| (after.record.id, addition)));
    }

    additions.sort_by_key(|(_, addition)| Reverse(addition.bytes));
    // Two jobs may cover the same folder.
    let mut named = BTreeSet::new();
    additions.retain(|(_, addition)| named.insert(addition.path.clone()));
    let rows = additions.iter().take(GROWTH_ROWS_MAX).map(|(id, addition)| addition_row(id, addition)).collect();
    let since = pairs.iter().map(|(before, _)| before.record.taken_at()).min();
    render(&GrowthView { page, since: since.map(human::date).unwrap_or_default(), rows })
}

/// For each job, its snapshot from the start of the period, or else its first one, and its newest. The sources may
/// differ, because a folder that was added to a job is growth too. The backup that fills a storage never
/// completes, so a later partial snapshot is the end of a second pair.
fn growth_pairs(listing: &[ListedSnapshot]) -> Vec<(&ListedSnapshot, &ListedSnapshot)> {
    let usable: Vec<_> = listing.iter().filter(|listed| listed.can_be_latest() && listed.contents.is_ok()).collect();
    let Some(last) = usable.last() else { return Vec::new() };
    let is_before_period =
        |listed: &&&ListedSnapshot| listed.record.taken_at().plus_secs(GROWTH_PERIOD_SECS) <= last.record.taken_at();
    let origin =
        |listed: &ListedSnapshot| (listed.record.client, listed.record.repository, listed.record.commit.series.job());

    let mut seen_jobs = BTreeSet::new();
    let mut pairs = Vec::new();
    for newest in usable.iter().rev().filter(|listed| seen_jobs.insert(listed.record.commit.series.job())) {
        let comparable: Vec<_> = usable.iter().copied().filter(|listed| origin(listed) == origin(newest)).collect();
        let start = comparable.iter().rfind(is_before_period).or(comparable.first());
        pairs.extend(start.filter(|start| start.record.id != newest.record.id).map(|start| (*start, *newest)));

        let mut later = listing.iter().rev().take_while(|listed| listed.record.id != newest.record.id);
        let partial = later.find(|listed| listed.is_committed && listed.is_own && origin(listed) == origin(newest));
        pairs.extend(start.copied().zip(partial));
    }
    pairs
}

fn addition_row(snapshot: &SnapshotId, addition: &AddedPath) -> AdditionRow {
    let query = EntryAddress { by_size: addition.is_directory, ..EntryAddress::new(snapshot, &addition.path) }.query();
    AdditionRow {
        path: safe_path(&addition.path),
        href: format!("{}?{query}", if addition.is_directory { "" } else { "/file" }),
        change: change(addition),
        size: human::bytes(addition.bytes),
        exclusion: addition.exclude_pattern(),
    }
}
