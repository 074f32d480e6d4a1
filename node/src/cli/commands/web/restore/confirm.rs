//! The page that asks where to restore, and shows what a restore in place would overwrite.

use std::{
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use askama::Template;
use axum::{extract::Query, response::Response};
use repo::{CancellationToken, Listing, RestoreAction};

use super::{
    Frame, Item, Shared, State,
    address::Address,
    display::{self, Row},
    jobs,
    plan::Plan,
};
use crate::{
    cli::commands::web::{
        command::CommandLine,
        error::PageError,
        page::{Page, render},
    },
    terminal::{human, text::safe_path},
};

/// The overwritten paths that the page names. The rest are counted, and `--dry-run` lists all.
const PATHS_LISTED_MAX: usize = 100;

#[derive(Template)]
#[template(path = "restore/confirm.html")]
struct ConfirmPage {
    page: Page,
    frame: Frame,
    crumbs: Vec<(String, String)>,
    address: Address,
    in_place: bool,
    row: Row,
    backed_up: String,
    destination: String,
    changes: Changes,
    /// The reason why the dry run failed.
    error: Option<PageError>,
    command: CommandLine,
}

/// The result of a dry run.
#[derive(Default)]
struct Changes {
    replaced: u64,
    /// The first of the replaced paths.
    replaced_paths: Vec<String>,
    created: u64,
    adjusted: u64,
    warnings: Vec<String>,
}

impl Changes {
    fn record(&mut self, action: RestoreAction, path: &Path) {
        match action {
            RestoreAction::Replaced => {
                self.replaced += 1;
                if self.replaced_paths.len() < PATHS_LISTED_MAX {
                    self.replaced_paths.push(safe_path(path));
                }
            }
            RestoreAction::Made => self.created += 1,
            RestoreAction::Adjusted => self.adjusted += 1,
            _ => {}
        }
    }

    fn replaced_text(&self) -> String {
        human::counted(self.replaced, "file")
    }

    fn unlisted(&self) -> u64 {
        self.replaced - self.replaced_paths.len() as u64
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
        if self.replaced == 0 && sentences.is_empty() && self.warnings.is_empty() {
            sentences.push("The original is identical to this version.".to_owned());
        }
        sentences.join(" ")
    }
}

pub(super) async fn show(state: Shared, page: Page, Query(address): Query<Address>) -> Result<Response, PageError> {
    let item = state.item(&address).await?;
    let plan = Plan::new(&state, &page, &item, address.in_place).await?;
    let tried = if address.in_place { Box::pin(dry_run(&state, &plan)).await } else { Ok(Changes::default()) };
    let Item { snapshot, path, entry, .. } = &item;
    render(&ConfirmPage {
        page,
        frame: state.frame(),
        crumbs: display::crumbs(&snapshot.id, path),
        address: Address::new(&snapshot.id, path),
        in_place: address.in_place,
        row: Row::new(&snapshot.id, path, entry),
        backed_up: format!("{} from {}", snapshot.id.short(), human::time(snapshot.taken_at())),
        destination: safe_path(&plan.destination),
        error: tried.as_ref().err().cloned(),
        changes: tried.unwrap_or_default(),
        command: plan.command,
    })
}

/// Fails if a restore in place would now overwrite more files than the `agreed` number that its page showed.
pub(super) async fn check_agreed(state: &State, plan: &Plan, agreed: u64) -> Result<(), PageError> {
    if Box::pin(dry_run(state, plan)).await?.replaced > agreed {
        return Err(PageError::invalid("files have changed since the preview, so nothing was restored")
            .hint("Go back and reload the page to see what would be overwritten now."));
    }
    Ok(())
}

async fn dry_run(state: &State, plan: &Plan) -> Result<Changes, PageError> {
    let (changes, mut request) = (Arc::new(Mutex::new(Changes::default())), plan.request.clone());
    let recorded = changes.clone();
    request.options.dry_run = Some(Listing::new(move |action, path| {
        recorded.lock().unwrap_or_else(PoisonError::into_inner).record(action, path);
    }));
    // The dry run stops if the browser leaves the page.
    let cancel = CancellationToken::new();
    let _stop = cancel.clone().drop_guard();
    let outcome = state.catalog.restore(request, Arc::default(), cancel).await?;
    let changes = std::mem::take(&mut *changes.lock().unwrap_or_else(PoisonError::into_inner));
    let skipped = outcome.skipped_data_dirs.iter();
    let skipped = skipped.map(|path| format!("{}: the data directory in use is never overwritten", safe_path(path)));
    Ok(Changes { warnings: skipped.chain(jobs::problems(&outcome.problems)).collect(), ..changes })
}
