//! The page of a folder at one moment, which is also the first Restore page.

use actors_client::snapshots::{ListedSnapshot, MachineTree};
use askama::Template;
use axum::{
    extract::Query,
    http::StatusCode,
    response::{IntoResponse as _, Redirect, Response},
};
use control::snapshots::naming_last_good;
use node_formats::archive::ArchiveFormat;
use node_host::human;
use protocol::{
    codec::blob::Blob,
    format::tree::{Directory, Entry, EntryContent},
    ids::SnapshotId,
    path::{Path, PathBuf},
};
use repo::{DirectorySize, RepoError, RepoErrorKind, SnapshotView};
use serde::Deserialize;

use super::{
    RestoreFrame, RestorePagesState, SharedRestore,
    address::{self, EntryAddress, stored_path},
    days::{DayStrip, SnapshotCalendar},
    display::{self, EntryRow},
    download, sizes,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{PageContext, render},
};

/// The entries on one page. Most folders fit, and a browser lays this many out without a noticeable delay.
pub(super) const ROWS_MAX: usize = 300;
/// The newest snapshots that the menu offers. Search and the versions of a file cover all of them.
const CHOICES_MAX: usize = 1000;

/// The parameter that this page has besides its address.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DayQuery {
    /// A day to go to, as `2027-01-31`.
    day: String,
}

#[derive(Template)]
#[template(path = "restore/folder.html")]
struct FolderPage {
    page: PageContext,
    frame: RestoreFrame,
    name: String,
    crumbs: Vec<(String, String)>,
    address: EntryAddress,
    by_size: bool,
    /// Whether the user has asked for hidden entries.
    shows_hidden: bool,
    strip: DayStrip,
    contents: FolderContents,
    /// The equivalent of each action, after its label.
    commands: Vec<(&'static str, CommandLine)>,
}

#[derive(Template)]
#[template(path = "restore/no_snapshots.html")]
struct NoSnapshotsPage {
    page: PageContext,
    frame: RestoreFrame,
    command: CommandLine,
}

/// The first page while an alarm is open. Each field is the query of one answer.
#[derive(Template)]
#[template(path = "restore/which_files.html")]
struct WhichFilesPage {
    page: PageContext,
    frame: RestoreFrame,
    last_good: String,
    newest: String,
}

/// An item of the snapshot menu.
pub(super) struct SnapshotChoice {
    pub(super) id: String,
    pub(super) label: String,
    pub(super) is_selected: bool,
}

/// One page of a folder's entries.
#[derive(Default)]
struct FolderContents {
    rows: Vec<EntryRow>,
    /// The query of the next page.
    next: Option<String>,
    /// The text in the field that jumps to a name, if the folder has several pages.
    position: Option<String>,
    /// The number of small entries that a listing by size leaves out.
    omitted: u64,
    /// The number of hidden entries on this page, whether they are shown or not.
    hidden: u64,
    /// The query of this page with hidden entries shown if they are not, and left out if they are.
    toggled: String,
    /// The reason why some entries are missing.
    damage: Option<String>,
    /// The reason why the folder cannot be shown at all.
    error: Option<PageError>,
}

pub(super) async fn show(
    state: SharedRestore,
    page: PageContext,
    Query(address): Query<EntryAddress>,
    Query(DayQuery { day }): Query<DayQuery>,
) -> Result<Response, PageError> {
    let result = Box::pin(show_folder(&state, page.clone(), address, &day)).await;
    if result.as_ref().is_err_and(|error| error.status == StatusCode::FORBIDDEN) {
        // The agent's refusal does not say that a household's grant is the cause.
        let frame = state.frame(Vec::new()).await;
        if frame.scope.is_empty() || frame.scope.has_changed {
            return no_snapshots_page(page, frame);
        }
    }
    result
}

async fn show_folder(
    state: &RestorePagesState,
    page: PageContext,
    address: EntryAddress,
    day: &str,
) -> Result<Response, PageError> {
    let Some(listed) = state.snapshot_or_latest(&address).await? else {
        return no_snapshots_page(page, state.frame_of_all().await?);
    };
    let tree = state.catalog.machine_after(&listed).await;
    let sources = tree.as_ref().map(|tree| display::sources_of(&tree.snapshot)).unwrap_or_default();
    let path = if address.path.is_empty() { common_ancestor(&sources) } else { address.path()? };
    let listing = state.catalog.snapshots();
    let calendar = SnapshotCalendar::new(&listing, &listed, &path, &address);
    if !day.is_empty() {
        let date = day.parse().map_err(|_| PageError::invalid("give the day in the form 2027-01-31"))?;
        let query = calendar.query_up_to(date).unwrap_or_default();
        return Ok(Redirect::to(&format!("{}/restore?{query}", page.base)).into_response());
    }

    let id = listed.record.id;
    let own = listing.iter().filter(|other| other.can_be_latest()).map(|other| other.record.clone());
    if address.snapshot.is_empty()
        && let Some(good) = naming_last_good(&Vec::from_iter(own))
    {
        let [last_good, newest] = [good.id, id].map(|id| EntryAddress::new(&id, &path).query());
        return render(&WhichFilesPage { frame: state.frame_of_all().await?, page, last_good, newest });
    }

    let folder_address = EntryAddress::new(&id, &path);
    // The first page of a moment stands for all of it, also for sources that it has lost.
    let focus = (!address.path.is_empty()).then_some(&*path);
    let is_first_page = address.snapshot.is_empty() && focus.is_none() && listed.can_be_latest();
    let mut frame = match &tree {
        Ok(tree) if !is_first_page => state.frame_of(tree, focus).await?,
        _ => state.frame_of_all().await?,
    };
    let mut commands = Vec::new();
    let listed_folder = async {
        let tree = tree.as_ref().map_err(Clone::clone)?;
        if is_first_page {
            frame.notices.extend(display::caution_notices(&tree.cautions, None));
        }
        let view = tree.view(&state.catalog).await?;
        let absent = RepoError::new(RepoErrorKind::NotFound, "it did not exist at that time, or was not backed up");
        let entry = view.require_entry(&tree.snapshot, &path).await;
        let entry = entry.map_err(|error| if error.kind == absent.kind { absent } else { error })?;
        let EntryContent::Directory { content } = entry.what else { return Ok(None) };
        frame.notices.extend(display::flaw_notice(&view.flaws(&tree.snapshot, &path, &|_, _| true).await?));
        commands = folder_commands(&page, tree, &path, address.by_size);
        Ok::<_, RepoError>(Some(if address.by_size {
            list_by_size(state, &view, content, (&id, tree), &path).await?
        } else {
            list_by_name(state, &view, content, (&id, tree), &path, &address).await?
        }))
    };
    let contents = match listed_folder.await {
        Ok(Some(contents)) => contents,
        Ok(None) => {
            return Ok(Redirect::to(&format!("{}/restore/file?{}", page.base, folder_address.query())).into_response());
        }
        // The strip of days stays on the page, because another moment may have the folder.
        Err(error) if matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt) => {
            FolderContents { error: Some(error.into()), ..FolderContents::default() }
        }
        Err(error) => return Err(error.into()),
    };
    render(&FolderPage {
        frame: RestoreFrame { has_focus: focus.is_none(), ..frame },
        shows_hidden: address.hidden,
        name: display::entry_name(&path),
        crumbs: display::crumbs(&id, &path),
        address: folder_address,
        by_size: address.by_size,
        strip: calendar.strip(),
        contents,
        commands,
        page,
    })
}

fn no_snapshots_page(page: PageContext, frame: RestoreFrame) -> Result<Response, PageError> {
    render(&NoSnapshotsPage { command: page.client_command("backup"), page, frame })
}

fn folder_commands(
    page: &PageContext,
    tree: &MachineTree,
    path: &Path,
    by_size: bool,
) -> Vec<(&'static str, CommandLine)> {
    let command = |name| address::with_source(page.client_command(name), &tree.state, path);
    let archive = |format| command("dump").option("--target", download::file_name(path, Some(format)));
    vec![
        ("List", if by_size { command("ls").option("--sort", "size") } else { command("ls") }),
        ("Download zip", archive(ArchiveFormat::Zip)),
        ("Download tar", archive(ArchiveFormat::Tar)),
    ]
}

/// Lists the page of a folder that `address` asks for.
async fn list_by_name(
    state: &RestorePagesState,
    view: &SnapshotView,
    directory: Directory,
    (snapshot, tree): (&SnapshotId, &MachineTree),
    path: &Path,
    address: &EntryAddress,
) -> Result<FolderContents, RepoError> {
    let from = &address.from;
    let query = |from: String, hidden: bool| EntryAddress { from, hidden, ..EntryAddress::new(snapshot, path) }.query();
    // One entry more than fits is read, because its name is where the next page starts.
    let mut listed = view.list_page(directory, just_before(address::decode(from)), ROWS_MAX + 1).await?;
    let first_of_next_page = if listed.entries.len() > ROWS_MAX { listed.entries.pop() } else { None };
    let next = first_of_next_page.map(|entry| query(address::encode(&entry.name.0), address.hidden));
    let is_paged = next.is_some() || !from.is_empty();

    let sources = display::sources_of(&tree.snapshot);
    let leads_to_source =
        |entry: &Entry| sources.iter().any(|source| source.starts_with(path.join(stored_path(&entry.name.0))));
    let is_hidden = |entry: &Entry| state.is_own_files && entry.name.0.starts_with(b".") && !leads_to_source(entry);
    let hidden = listed.entries.iter().filter(|entry| is_hidden(entry)).count() as u64;
    listed.entries.retain(|entry| address.hidden || !is_hidden(entry));

    let sizes = sizes::measure_briefly(state, view, &listed.entries).await;
    let rows = listed.entries.iter().zip(sizes).map(|(entry, size)| sized_row(snapshot, tree, path, entry, size));
    let mut rows: Vec<EntryRow> = rows.collect();
    if address.hidden {
        for row in rows.iter_mut().filter(|row| row.is_folder) {
            row.href.push_str("&hidden=true");
        }
    }
    // Pages have to follow the stored order, which is by bytes.
    if !is_paged {
        rows.sort_by_cached_key(|row| (!row.is_folder, row.name.to_lowercase()));
    }
    Ok(FolderContents {
        rows,
        next,
        position: is_paged.then(|| from.clone()),
        hidden,
        toggled: query(from.clone(), !address.hidden),
        damage: listed.damage.map(|error| error.full_message()),
        ..FolderContents::default()
    })
}

/// Lists the largest entries of a folder. Its subfolders then open in the same order.
async fn list_by_size(
    state: &RestorePagesState,
    view: &SnapshotView,
    directory: Directory,
    (snapshot, tree): (&SnapshotId, &MachineTree),
    path: &Path,
) -> Result<FolderContents, RepoError> {
    let listed = sizes::largest_entries(state, view, directory, ROWS_MAX).await?;
    let mut rows: Vec<EntryRow> =
        listed.entries.iter().map(|(entry, size)| sized_row(snapshot, tree, path, entry, *size)).collect();
    for row in rows.iter_mut().filter(|row| row.is_folder) {
        row.href.push_str("&by_size=true");
    }
    let damage = listed.damage.map(|error| error.full_message());
    Ok(FolderContents { rows, omitted: listed.omitted, damage, ..FolderContents::default() })
}

fn sized_row(
    moment: &SnapshotId,
    tree: &MachineTree,
    folder: &Path,
    entry: &Entry,
    size: Option<DirectorySize>,
) -> EntryRow {
    let path = folder.join(stored_path(&entry.name.0));
    // The last good state can have later snapshots than the one that names it, whose own version a link would mean.
    let mut later = tree.state.layers.iter().filter(|layer| layer.record.taken_at() > tree.state.snapshot().taken_at());
    let supplier = later.find(|layer| !display::is_folder(entry) && layer.region.contains(&path));
    let row = EntryRow::new(supplier.map_or(moment, |layer| &layer.record.id), &path, entry);
    match size {
        Some(size) => EntryRow { size: human::bytes(size.bytes), ..row },
        None => row,
    }
}

/// The greatest possible name that sorts before `name`, or `None` if the name is empty.
fn just_before(mut name: Vec<u8>) -> Option<Blob> {
    /// Longer than the names of any file system.
    const PADDING_BYTES: usize = 1024;
    if let Some(last) = name.pop()?.checked_sub(1) {
        name.push(last);
        name.resize(name.len() + PADDING_BYTES, u8::MAX);
    }
    Some(Blob(name))
}

/// The deepest path that contains all sources. Browsing starts there.
pub(super) fn common_ancestor(sources: &[&Path]) -> PathBuf {
    let mut ancestors = sources.iter().take(1).flat_map(|first| first.ancestors());
    ancestors.find(|path| sources.iter().all(|source| source.starts_with(path))).unwrap_or(Path::new("/")).into()
}

/// A menu of moments to compare, newest first. Beyond `CHOICES_MAX`, it has only the selected one.
pub(super) fn snapshot_choices(listing: &[ListedSnapshot], selected: &ListedSnapshot) -> Vec<SnapshotChoice> {
    let is_selected = |listed: &ListedSnapshot| listed.record.id == selected.record.id;
    let mut choices = Vec::new();
    for (_, listed) in
        listing.iter().rev().enumerate().filter(|(age, listed)| *age < CHOICES_MAX || is_selected(listed))
    {
        let parts = [vec![human::time(listed.record.taken_at())], display::snapshot_marks(listed, listing)].concat();
        choices.push(SnapshotChoice {
            id: listed.record.id.to_string(),
            label: parts.join(" · "),
            is_selected: is_selected(listed),
        });
    }
    choices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_starts_with_the_name_that_was_asked_for() {
        let after = just_before(b"photo".to_vec()).unwrap().0;
        assert!(after.as_slice() < b"photo".as_slice() && after.as_slice() > b"photn\xff\xff.jpg".as_slice());
        assert_eq!(just_before(Vec::new()), None);
    }

    #[test]
    fn browsing_starts_at_the_folder_that_holds_all_sources() {
        let start = |sources: &[&str]| common_ancestor(&sources.iter().map(Path::new).collect::<Vec<_>>());
        assert_eq!(start(&["/home/ann"]), Path::new("/home/ann"));
        assert_eq!(start(&["/home/ann", "/home/anna/x"]), Path::new("/home"));
        assert_eq!(start(&["/etc", "/home"]), Path::new("/"));
        assert_eq!(start(&[]), Path::new("/"));
    }
}
