//! The page of a file: its versions, and a preview of the chosen one.

use actors_client::{snapshots, snapshots::SearchResults};
use askama::Template;
use axum::{
    extract::Query,
    response::{IntoResponse as _, Redirect, Response},
};
use node_host::{human, text::safe_path};
use protocol::{format::tree::EntryContent, ids::SnapshotId};
use repo::{CancellationToken, PathVersion};

use super::{
    RestoreFrame, SharedRestore,
    address::{self, EntryAddress},
    display::{self, EntryRow},
    preview::FilePreview,
    search,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{PageContext, render},
};

#[derive(Template)]
#[template(path = "restore/file.html")]
struct FilePage {
    page: PageContext,
    frame: RestoreFrame,
    name: String,
    crumbs: Vec<(String, String)>,
    address: EntryAddress,
    /// The chosen version.
    row: EntryRow,
    backed_up: String,
    is_regular_file: bool,
    preview: FilePreview,
    versions: Vec<VersionRow>,
    unreadable: Option<String>,
    /// The equivalent of each action, after its label.
    commands: Vec<(&'static str, CommandLine)>,
}

struct VersionRow {
    row: EntryRow,
    /// The number of snapshots that have this version.
    snapshots: String,
    is_selected: bool,
}

pub(super) async fn show(
    state: SharedRestore,
    page: PageContext,
    Query(address): Query<EntryAddress>,
) -> Result<Response, PageError> {
    let path = address.path()?;
    let never_cancelled = CancellationToken::new();
    state.snapshots().await?;
    let results = snapshots::versions(&state.catalog, &path, &never_cancelled).await?;
    let address = if address.snapshot.is_empty() {
        match newest_source(&results) {
            Some(id) => EntryAddress::new(
                &super::item::last_moment_with(state.current_machine().await.as_deref(), id, &path),
                &path,
            ),
            None => return Err(PageError::not_found(format!("{} is not in any backup", safe_path(&path)))),
        }
    } else {
        address
    };
    let item = state.item(&address).await?;
    if display::is_folder(&item.entry) {
        return Ok(Redirect::to(&format!("{}/restore?{}", page.base, address.query())).into_response());
    }
    let preview = FilePreview::of(&state, &item).await;
    let id = item.moment;
    let is_regular_file = matches!(item.entry.what, EntryContent::File { .. });
    let mut commands = vec![("List versions", page.client_command("versions").arg(&path))];
    if is_regular_file {
        let dump = address::with_source(page.client_command("dump"), &item.state, &path);
        commands.push(("Download", dump.option("--target", super::download::file_name(&path, None))));
    }
    render(&FilePage {
        frame: state.frame_of_item(&item).await?,
        name: display::entry_name(&path),
        crumbs: display::crumbs(&id, &path),
        address: EntryAddress::new(&id, &path),
        row: EntryRow::new(&id, &path, &item.entry),
        backed_up: human::time(item.snapshot.taken_at()),
        is_regular_file,
        preview,
        versions: version_rows(&results, &item.snapshot.id),
        unreadable: search::unreadable_warning(&results),
        commands,
        page,
    })
}

/// The snapshot from which to read the newest version of the file. Returns `None` if no snapshot has the file.
fn newest_source(results: &SearchResults) -> Option<SnapshotId> {
    Some(results.snapshot_to_restore(results.paths.first()?.versions.first()?)?.record.id)
}

fn version_rows(results: &SearchResults, selected: &SnapshotId) -> Vec<VersionRow> {
    let Some(path) = results.paths.first() else { return Vec::new() };
    let describe = |version: &PathVersion| {
        Some(VersionRow {
            row: EntryRow::new(&results.snapshot_to_restore(version)?.record.id, &path.path, &version.entry),
            snapshots: human::counted(version.snapshots.count() as u64, "backup"),
            is_selected: results.snapshots_of(version).any(|listed| listed.record.id == *selected),
        })
    };
    path.versions.iter().filter_map(describe).collect()
}
