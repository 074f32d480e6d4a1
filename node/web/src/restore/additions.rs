//! The page that names the largest additions of a snapshot, each with the pattern that would exclude it.

use actors_client::snapshots::predecessor;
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
    let records: Vec<SnapshotRecord> = listing.iter().map(|listed| listed.record.clone()).collect();

    let mut summary = None;
    let mut rows = Vec::new();
    if let Some(previous) = predecessor(&records, &chosen.record).and_then(|record| state.catalog.get(&record.id)) {
        let view = state.catalog.view(&chosen.record).await?;
        let before = previous.contents?;
        let after = chosen.contents?;
        let additions = repo::find_added_data(&view, &before, &after).await?;
        let since = human::time(previous.record.taken_at());
        summary = Some(format!("{} of data were added since the snapshot of {since}.", human::bytes(additions.bytes)));
        rows = additions.largest.iter().map(|addition| addition_row(&id, addition)).collect();
    }
    render(&AdditionsPage {
        frame: state.frame_of(&id, None).await?,
        snapshot: id,
        time: human::time(chosen.record.taken_at()),
        summary,
        rows,
        advice: MessageHtml::new(EXCLUSION_ADVICE),
        commands: vec![("Show", page.client_command("snapshot show").arg(id.short()))],
        page,
    })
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
