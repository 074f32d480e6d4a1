//! The page that asks where to restore, and shows what a restore in place would overwrite.

use std::sync::{Arc, Mutex, PoisonError};

use askama::Template;
use axum::{
    extract::Query,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use control::snapshots::SnapshotCaution;
use node_host::{human, text::safe_path};
use protocol::path::{OsStrExt as _, Path};
use repo::{CancellationToken, RestoreAction, RestoreListener};

use super::{
    RestoreFrame, RestorePagesState, SharedRestore, SnapshotItem,
    address::EntryAddress,
    display::{self, EntryRow},
    picks::TickedPaths,
    plan::PlannedRestore,
    runs,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{PageContext, render},
};

/// The changed paths of one kind that the page names. The rest are counted, and `--dry-run` lists all.
const PATHS_LISTED_MAX: usize = 100;

#[derive(Template)]
#[template(path = "restore/confirm.html")]
struct ConfirmRestorePage {
    page: PageContext,
    frame: RestoreFrame,
    crumbs: Vec<(String, String)>,
    address: EntryAddress,
    /// The name of each ticked entry, and the parameters that pass them on.
    picked: Vec<String>,
    picks: String,
    in_place: bool,
    /// Whether this preview replaces one that the user confirmed after files had changed.
    is_outdated: bool,
    row: EntryRow,
    backed_up: String,
    destination: String,
    unwritable: Option<String>,
    changes: DryRunChanges,
    /// The reason why the dry run failed.
    error: Option<PageError>,
    command: CommandLine,
}

/// The result of a dry run.
#[derive(Default)]
struct DryRunChanges {
    replaced: u64,
    /// The first of the replaced paths.
    replaced_paths: Vec<String>,
    /// The sum of the hashes of all replaced paths. A dry run reports them in no fixed order.
    replaced_hash_sum: u128,
    created: u64,
    kept: u64,
    adjusted: u64,
    /// The first of the paths whose attributes are reset.
    adjusted_paths: Vec<String>,
    warnings: Vec<String>,
    has_withheld: bool,
}

impl DryRunChanges {
    fn record(&mut self, action: RestoreAction, path: &Path) {
        match action {
            RestoreAction::Replaced => {
                self.replaced += 1;
                let mut hash = [0; 16];
                blake3::Hasher::new().update(path.as_os_str().as_bytes()).finalize_xof().fill(&mut hash);
                self.replaced_hash_sum = self.replaced_hash_sum.wrapping_add(u128::from_le_bytes(hash));
                if self.replaced_paths.len() < PATHS_LISTED_MAX {
                    self.replaced_paths.push(safe_path(path));
                }
            }
            RestoreAction::Made => self.created += 1,
            RestoreAction::Adjusted => {
                self.adjusted += 1;
                if self.adjusted_paths.len() < PATHS_LISTED_MAX {
                    self.adjusted_paths.push(safe_path(path));
                }
            }
            RestoreAction::Kept => self.kept += 1,
        }
    }

    /// Identifies the set of replaced paths in the form.
    fn digest(&self) -> String {
        format!("{:032x}", self.replaced_hash_sum)
    }

    fn replaced_text(&self) -> String {
        human::counted(self.replaced, "file")
    }

    /// The number of replaced paths that the page does not name.
    fn unlisted_replaced(&self) -> u64 {
        self.replaced - self.replaced_paths.len() as u64
    }

    fn unlisted_adjusted(&self) -> u64 {
        self.adjusted - self.adjusted_paths.len() as u64
    }

    /// Describes the changes that overwrite no content.
    fn summary(&self) -> String {
        let mut sentences = Vec::new();
        if self.created > 0 {
            sentences.push(format!("{} will be recreated.", human::counted(self.created, "missing item")));
        }
        if self.adjusted > 0 {
            let items = human::counted(self.adjusted, "item");
            sentences.push(format!("The times, permissions or owner of {items} will be reset."));
        }
        if self.kept > 0 {
            sentences.push(format!(
                "{} will be kept, because only an outdated backup has them.",
                human::counted(self.kept, "item")
            ));
        }
        if self.replaced == 0 && sentences.is_empty() && self.warnings.is_empty() && !self.has_withheld {
            sentences.push("The original is identical to this version.".to_owned());
        }
        sentences.join(" ")
    }
}

impl ConfirmRestorePage {
    /// Makes the page. For a restore in place, that takes a dry run.
    async fn new(
        state: &RestorePagesState,
        page: PageContext,
        item: &SnapshotItem,
        plan: &PlannedRestore,
        in_place: bool,
    ) -> Result<Self, PageError> {
        let dry_run_result = if in_place { Box::pin(dry_run(state, plan)).await } else { Ok(DryRunChanges::default()) };
        let SnapshotItem { moment, snapshot, path, .. } = item;
        let mut frame = state.frame_of_item(item).await?;
        let dry_run_result = plan.check_space(state).await.and(dry_run_result);
        if dry_run_result.as_ref().is_ok_and(|changes| changes.has_withheld) {
            frame.notices.extend(display::caution_notices(&[SnapshotCaution::Withheld], None));
        }
        Ok(Self {
            page,
            frame,
            crumbs: display::crumbs(moment, path),
            address: EntryAddress::new(moment, path),
            picked: item.picked_paths().iter().map(safe_path).collect(),
            picks: state.ticks.keep(TickedPaths(item.picked_paths())),
            in_place,
            is_outdated: false,
            row: item.row(),
            backed_up: human::time(snapshot.taken_at()),
            destination: safe_path(&plan.destination),
            unwritable: plan.unwritable.as_deref().map(safe_path),
            error: dry_run_result.as_ref().err().cloned(),
            changes: dry_run_result.unwrap_or_default(),
            command: plan.command.clone(),
        })
    }
}

pub(super) async fn show(
    state: SharedRestore,
    page: PageContext,
    picks: TickedPaths,
    Query(address): Query<EntryAddress>,
) -> Result<Response, PageError> {
    let item = state.item_with_picks(&address, &picks).await?;
    let plan = PlannedRestore::new(&state, &page, &item, address.in_place).await?;
    render(&ConfirmRestorePage::new(&state, page, &item, &plan, address.in_place).await?)
}

/// Repeats the dry run of a restore in place. Returns a new preview unless the restore would overwrite exactly the
/// paths whose digest is `agreed_digest`.
pub(super) async fn preview_if_changed(
    state: &RestorePagesState,
    page: &PageContext,
    item: &SnapshotItem,
    plan: &PlannedRestore,
    agreed_digest: &str,
) -> Result<Option<Response>, PageError> {
    let preview = ConfirmRestorePage::new(state, page.clone(), item, plan, true).await?;
    if let Some(error) = preview.error {
        return Err(error);
    }
    if preview.changes.digest() == agreed_digest {
        return Ok(None);
    }
    let html = render(&ConfirmRestorePage { is_outdated: true, ..preview })?;
    Ok(Some((StatusCode::CONFLICT, html).into_response()))
}

/// Runs the planned restore without writing, and collects the changes that it would make.
async fn dry_run(state: &RestorePagesState, plan: &PlannedRestore) -> Result<DryRunChanges, PageError> {
    let changes = Arc::new(Mutex::new(DryRunChanges::default()));
    let mut requests = plan.requests.clone();
    let recorded = changes.clone();
    let listing = RestoreListener::new(move |action, path| {
        recorded.lock().unwrap_or_else(PoisonError::into_inner).record(action, path);
    });
    for request in &mut requests {
        request.options.dry_run = Some(listing.clone());
    }
    // The dry run stops if the browser leaves the page.
    let cancel = CancellationToken::new();
    let _stop = cancel.clone().drop_guard();
    let outcome = state.catalog.restore(requests, Arc::default(), cancel).await?;
    let changes = std::mem::take(&mut *changes.lock().unwrap_or_else(PoisonError::into_inner));
    let skipped = outcome.skipped_data_dirs.iter();
    let skipped = skipped.map(|path| format!("{}: the data directory in use is never overwritten", safe_path(path)));
    Ok(DryRunChanges {
        warnings: skipped.chain(runs::problem_lines(&outcome.problems)).collect(),
        has_withheld: outcome.has_withheld,
        ..changes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replacing(paths: &[&str]) -> DryRunChanges {
        let mut changes = DryRunChanges::default();
        for path in paths {
            changes.record(RestoreAction::Replaced, Path::new(path));
        }
        changes
    }

    #[test]
    fn the_digest_depends_only_on_the_set_of_overwritten_paths() {
        let agreed = replacing(&["/a", "/b"]).digest();
        for other in [&["/a", "/c"][..], &["/a", "/b", "/c"], &["/a"], &["/a/b"], &[]] {
            assert_ne!(replacing(other).digest(), agreed, "{other:?}");
        }
        let mut same = replacing(&["/b", "/a"]);
        same.record(RestoreAction::Made, Path::new("/c"));
        same.record(RestoreAction::Adjusted, Path::new("/d"));
        assert_eq!(same.digest(), agreed);
    }

    #[test]
    fn the_digest_covers_paths_that_the_page_only_counts() {
        let ending_with = |last: &str| {
            let mut changes = DryRunChanges::default();
            for number in 0..PATHS_LISTED_MAX {
                changes.record(RestoreAction::Replaced, Path::new(&number.to_string()));
            }
            changes.record(RestoreAction::Replaced, Path::new(last));
            assert_eq!(changes.unlisted_replaced(), 1);
            changes.digest()
        };
        assert_ne!(ending_with("/a"), ending_with("/b"));
    }
}
