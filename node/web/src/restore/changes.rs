//! The page of the differences between two moments. Ticked entries are restored from the earlier one.

use actors_client::snapshots::ListedSnapshot;
use askama::Template;
use axum::{
    extract::Query,
    response::{IntoResponse as _, Redirect, Response},
};
use node_host::{human, text::safe_path};
use protocol::{
    ids::SnapshotId,
    path::{OsStrExt as _, Path, PathBuf},
};
use repo::{ChangeKind, PathChange};
use serde::Deserialize;

use super::{
    RestoreFrame, RestorePagesState, SharedRestore,
    address::EntryAddress,
    display::{self, EntryRow},
    folder::{ROWS_MAX, SnapshotChoice, common_ancestor, snapshot_choices},
    picks,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{PageContext, render},
};

/// The parameters that this page has besides its address.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ComparisonQuery {
    /// The full id of the other snapshot, or nothing for the previous one.
    since: String,
    /// The number of changes on the preceding pages.
    skip: usize,
}

#[derive(Template)]
#[template(path = "restore/changes.html")]
struct ChangesPage {
    page: PageContext,
    frame: RestoreFrame,
    name: String,
    crumbs: Vec<(String, String)>,
    /// The folder in the later snapshot.
    later: EntryAddress,
    /// The same in the earlier one, from which ticked entries are restored.
    address: EntryAddress,
    has_earlier: bool,
    earlier_choices: Vec<SnapshotChoice>,
    later_choices: Vec<SnapshotChoice>,
    shows_hidden: bool,
    rows: Vec<ChangeRow>,
    summary: String,
    /// The number of changes to hidden entries, whether they are shown or not.
    hidden: u64,
    /// The queries of this page with hidden entries toggled, and of the neighbouring pages.
    toggled: String,
    previous: Option<String>,
    next: Option<String>,
    commands: Vec<(&'static str, CommandLine)>,
}

struct ChangeRow {
    entry: EntryRow,
    /// A tone of the stylesheet.
    tone: &'static str,
    word: &'static str,
    /// Whether the earlier snapshot has the entry.
    is_restorable: bool,
}

/// Collects one page of changes. A folder that was added or deleted stands for all that is in it.
struct ChangeCollector<'a> {
    folder: &'a Path,
    /// The earlier and the later snapshot.
    snapshots: [SnapshotId; 2],
    /// The sources, if entries below them are hidden by a leading dot.
    hides_below: Option<Vec<&'a Path>>,
    shows_hidden: bool,
    to_skip: usize,
    /// The last folder that is listed in place of its contents.
    collapsed_folder: Option<PathBuf>,
    rows: Vec<ChangeRow>,
    hidden: u64,
    has_more: bool,
}

impl ChangeCollector<'_> {
    /// Adds a change to the page, unless a listed folder covers it, it is hidden, or it belongs to an earlier page.
    /// Returns false to end the comparison once a change no longer fits.
    fn visit(&mut self, change: &PathChange<'_>) -> bool {
        let is_covered = self.collapsed_folder.as_ref().is_some_and(|folder| change.path.starts_with(folder));
        if is_covered || change.path == self.folder {
            return true;
        }
        if change.kind != ChangeKind::Metadata {
            self.collapsed_folder = Some(change.path.to_path_buf());
        }
        if self.is_hidden(change.path) {
            self.hidden += 1;
            if !self.shows_hidden {
                return true;
            }
        }

        if self.to_skip > 0 {
            self.to_skip -= 1;
        } else if self.rows.len() == ROWS_MAX {
            self.has_more = true;
        } else {
            self.rows.extend(self.row(change));
        }
        !self.has_more
    }

    /// Whether a component of `path` below the compared folder starts with a dot. A source of the backup and the
    /// folders above it do not count. Without `hides_below`, nothing is hidden.
    fn is_hidden(&self, path: &Path) -> bool {
        let Some(sources) = &self.hides_below else { return false };
        let has_dot = |path: &Path| path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"."));
        let mut below_folder = path.ancestors().take_while(|ancestor| *ancestor != self.folder);
        below_folder.any(|ancestor| has_dot(ancestor) && !sources.iter().any(|source| source.starts_with(ancestor)))
    }

    /// The row for a change. It links to the later snapshot's entry, or to the earlier one's if the entry was deleted.
    fn row(&self, change: &PathChange<'_>) -> Option<ChangeRow> {
        let [earlier, later] = &self.snapshots;
        let mut entry = match change.after {
            Some(after) => EntryRow::new(later, change.path, after),
            None => EntryRow::new(earlier, change.path, change.before?),
        };
        let relative = change.path.strip_prefix(self.folder).ok()?;
        entry.name = safe_path(relative);
        entry.pick = picks::checkbox_value(relative);
        let size = if change.after.is_some() { change.directory_added } else { change.directory_removed };
        if let Some(size) = size {
            entry.size = human::bytes(size.bytes);
        }

        let (tone, word) = match change.kind {
            ChangeKind::Added => ("added", "Added"),
            ChangeKind::Removed => ("deleted", "Deleted"),
            ChangeKind::Modified | ChangeKind::Type => ("changed", "Changed"),
            ChangeKind::Metadata => ("neutral", "Attributes"),
        };
        // Restoring a folder for the sake of its attributes would also put back all that is in it.
        let is_mere_folder = entry.is_folder && change.kind == ChangeKind::Metadata;
        Some(ChangeRow { entry, tone, word, is_restorable: change.before.is_some() && !is_mere_folder })
    }

    /// Counts the changes of each kind, unless other pages have some too.
    fn summary(&self, skipped: usize) -> String {
        if self.has_more || skipped > 0 {
            return format!("Changes {}–{}", skipped.saturating_add(1), skipped.saturating_add(self.rows.len()));
        }
        let mut parts = Vec::new();
        for (tone, words) in [
            ("added", "added"),
            ("changed", "changed"),
            ("deleted", "deleted"),
            ("neutral", "with a new time, owner or mode"),
        ] {
            let count = self.rows.iter().filter(|row| row.tone == tone).count();
            if count > 0 {
                parts.push(format!("{count} {words}"));
            }
        }
        parts.join(", ")
    }
}

/// The two moments to compare, the earlier one first: `chosen`, and `since` or else the moment before the folder's last
/// backup. Both are `chosen` if there is none.
async fn snapshots_to_compare(
    state: &RestorePagesState,
    chosen: ListedSnapshot,
    since: &str,
    folder: &Path,
) -> Result<(ListedSnapshot, ListedSnapshot), PageError> {
    let other = if since.is_empty() {
        let listing = state.snapshots().await?;
        let up_to_chosen = listing.iter().rev().skip_while(|listed| listed.record.id != chosen.record.id);
        let counts = |listed: &ListedSnapshot| listed.record.id == chosen.record.id || listed.can_be_latest();
        let mut backups = up_to_chosen
            .filter(|listed| counts(listed) && is_comparable(listed, &chosen) && display::covers(listed, folder));
        backups.nth(1).unwrap_or(&chosen).clone()
    } else {
        state.snapshot(&EntryAddress { snapshot: since.into(), ..EntryAddress::default() }).await?
    };
    Ok(if other.record.taken_at() <= chosen.record.taken_at() { (other, chosen) } else { (chosen, other) })
}

fn is_comparable(one: &ListedSnapshot, other: &ListedSnapshot) -> bool {
    (one.record.client, one.record.repository) == (other.record.client, other.record.repository)
}

pub(super) async fn show(
    state: SharedRestore,
    page: PageContext,
    Query(address): Query<EntryAddress>,
    Query(comparison): Query<ComparisonQuery>,
) -> Result<Response, PageError> {
    let chosen = state.snapshot_or_latest(&address).await?;
    let Some(chosen) = chosen else { return Ok(Redirect::to(&format!("{}/restore", page.base)).into_response()) };
    let folder = if address.path.is_empty() { sources_folder(&state, &chosen).await? } else { address.path()? };
    let (earlier, later) = snapshots_to_compare(&state, chosen, &comparison.since, &folder).await?;
    let earlier_id = earlier.record.id;
    let later_id = later.record.id;
    let before = state.catalog.machine_after(&earlier).await?;
    let after = state.catalog.machine_after(&later).await?;
    let sources = [&before, &after].map(|tree| display::sources_of(&tree.snapshot)).concat();
    let view = before.view_with(&after, &state.catalog).await?;
    let mut collector = ChangeCollector {
        folder: &folder,
        snapshots: [earlier_id, later_id],
        hides_below: state.is_own_files.then_some(sources),
        shows_hidden: address.hidden,
        to_skip: comparison.skip,
        collapsed_folder: None,
        rows: Vec::new(),
        hidden: 0,
        has_more: false,
    };
    let mut visit = |change: &PathChange<'_>| collector.visit(change);
    repo::compare_snapshots(&view, &before.snapshot, &after.snapshot, &folder, &mut visit).await?;

    let query = |hidden: bool, skip: usize| {
        let address = EntryAddress { hidden, ..EntryAddress::new(&later_id, &folder) };
        format!("{}&since={earlier_id}&skip={skip}", address.query())
    };
    let skip = comparison.skip;
    let listing = state.catalog.snapshots();
    let comparable: Vec<ListedSnapshot> =
        listing.iter().filter(|other| is_comparable(other, &later)).cloned().collect();
    let diff = page.client_command("snapshot diff").arg(earlier_id.short()).arg(later_id.short()).arg(&folder);
    // The command compares two single snapshots.
    let is_equivalent = before.state.layers.len() == 1 && after.state.layers.len() == 1;
    let frame = state.frame_of(&after, None).await?;
    render(&ChangesPage {
        frame,
        name: display::entry_name(&folder),
        crumbs: display::crumbs(&later_id, &folder),
        later: EntryAddress::new(&later_id, &folder),
        address: EntryAddress::new(&earlier_id, &folder),
        has_earlier: earlier_id != later_id,
        earlier_choices: snapshot_choices(&comparable, &earlier),
        later_choices: snapshot_choices(&comparable, &later),
        shows_hidden: address.hidden,
        summary: collector.summary(skip),
        hidden: collector.hidden,
        toggled: query(!address.hidden, 0),
        previous: (skip > 0).then(|| query(address.hidden, skip.saturating_sub(ROWS_MAX))),
        next: collector.has_more.then(|| query(address.hidden, skip.saturating_add(ROWS_MAX))),
        rows: collector.rows,
        commands: Vec::from_iter(is_equivalent.then_some(("Compare", diff))),
        page,
    })
}

/// The deepest folder that contains all sources. If the only source is a file, that is its parent.
async fn sources_folder(state: &RestorePagesState, snapshot: &ListedSnapshot) -> Result<PathBuf, PageError> {
    let path = common_ancestor(&display::sources_of(&state.catalog.machine_after(snapshot).await?.snapshot));
    let item = state.item(&EntryAddress::new(&snapshot.record.id, &path)).await?;
    if display::is_folder(&item.entry) {
        return Ok(path);
    }
    Ok(path.parent().unwrap_or(&path).to_path_buf())
}
