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
use repo::Addition;

use super::{Frame, Shared, address::Address};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{Page, Prose, render},
};

#[derive(Template)]
#[template(path = "restore/additions.html")]
struct AdditionsPage {
    page: Page,
    frame: Frame,
    snapshot: SnapshotId,
    time: String,
    /// The total and the earlier snapshot's time, or `None` for the first snapshot of its sources.
    summary: Option<String>,
    rows: Vec<AdditionRow>,
    advice: Prose,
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

pub(super) async fn show(state: Shared, page: Page, Query(address): Query<Address>) -> Result<Response, PageError> {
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
        let additions = repo::additions(&view, &before, &after).await?;
        let since = human::time(previous.record.taken_at());
        summary = Some(format!("{} of data were added since the snapshot of {since}.", human::bytes(additions.bytes)));
        rows = additions.largest.iter().map(|addition| row(&id, addition)).collect();
    }
    render(&AdditionsPage {
        frame: state.frame_of(&id, None).await?,
        snapshot: id,
        time: human::time(chosen.record.taken_at()),
        summary,
        rows,
        advice: Prose::new(EXCLUSION_ADVICE),
        commands: vec![("Show", page.client_command("snapshot show").arg(id.short()))],
        page,
    })
}

fn row(snapshot: &SnapshotId, addition: &Addition) -> AdditionRow {
    let query = Address { by_size: addition.is_directory, ..Address::new(snapshot, &addition.path) }.query();
    AdditionRow {
        path: safe_path(&addition.path),
        href: format!("{}?{query}", if addition.is_directory { "" } else { "/file" }),
        change: change(addition),
        size: human::bytes(addition.bytes),
        exclusion: addition.exclusion(),
    }
}
