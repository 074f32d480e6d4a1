//! Restores that run in the background, and the page that follows one with server-sent events.

use std::{
    collections::VecDeque,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use actors_net::tasks::TaskGroup;
use askama::Template;
use axum::{
    Form,
    extract::Path,
    http::StatusCode,
    response::{
        IntoResponse as _, Redirect, Response,
        sse::{Event, Sse},
    },
};
use control::{
    pace::{ProgressEstimate, RateWindow},
    snapshots::SnapshotCaution,
};
use env::Clock as _;
use futures_util::stream;
use node_host::{
    SystemClock, human,
    text::{escape_controls, safe_path},
};
use node_session::{render::activity, restore::summary};
use protocol::path::PathBuf;
use repo::{CancellationToken, FileProblems, RepoError, RepoErrorKind, RestoreOutcome, RunProgress};
use serde::Serialize;

use super::{
    RestoreFrame, RestorePagesState, SharedRestore, SnapshotItem,
    address::EntryAddress,
    confirm,
    display::{self, CautionNotice, EntryRow},
    picks::TickedPaths,
    plan::PlannedRestore,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{PageContext, render},
};

/// The number of restores whose pages are kept. The oldest makes room for a new one.
const RUNS_KEPT_MAX: usize = 32;
/// The failed paths that a page names. The rest are counted.
const PROBLEMS_LISTED_MAX: usize = 50;
/// The time between two progress events.
const EVENT_INTERVAL: Duration = Duration::from_millis(250);
/// The time that a cancelled restore gets to stop before the program exits.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The recent restores. One runs at a time, so two never write to the same files.
#[derive(Default)]
pub(super) struct RestoreRuns {
    recent: Mutex<VecDeque<Arc<BackgroundRestore>>>,
    tasks: TaskGroup,
}

struct BackgroundRestore {
    number: u64,
    row: EntryRow,
    /// The cautions of the restored snapshot.
    notices: Vec<CautionNotice>,
    destination: PathBuf,
    command: CommandLine,
    progress: Arc<RunProgress>,
    clock: SystemClock,
    rate_window: Mutex<RateWindow>,
    cancel: CancellationToken,
    report: OnceLock<RestoreResultView>,
    /// Cancelled once `report` is set.
    ended: CancellationToken,
}

/// The result of a restore.
struct RestoreResultView {
    /// A tone of the stylesheet.
    tone: &'static str,
    title: &'static str,
    paragraphs: Vec<String>,
    problems: Vec<String>,
    cautions: Vec<SnapshotCaution>,
}

/// The progress of a restore, which is also the data of an event.
#[derive(Serialize)]
struct RestoreStatusEvent {
    text: String,
    /// Unknown while the total size is.
    percent: Option<u64>,
    has_ended: bool,
}

#[derive(Template)]
#[template(path = "restore/run.html")]
struct RestoreRunPage<'a> {
    page: PageContext,
    frame: RestoreFrame,
    run: &'a BackgroundRestore,
    destination: String,
    status: RestoreStatusEvent,
    report: Option<&'a RestoreResultView>,
}

impl RestoreRuns {
    fn recent(&self) -> MutexGuard<'_, VecDeque<Arc<BackgroundRestore>>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of the restore that is running.
    pub(super) fn running_number(&self) -> Option<u64> {
        self.recent().back().filter(|run| !run.ended.is_cancelled()).map(|run| run.number)
    }

    fn get(&self, number: u64) -> Result<Arc<BackgroundRestore>, PageError> {
        let run = self.recent().iter().find(|run| run.number == number).cloned();
        run.ok_or_else(|| PageError::not_found("there is no record of this restore"))
    }

    /// Registers a new restore, without starting it. Fails while another one is running.
    fn register(
        &self,
        item: &SnapshotItem,
        plan: &PlannedRestore,
        notices: Vec<CautionNotice>,
    ) -> Result<Arc<BackgroundRestore>, PageError> {
        let mut recent = self.recent();
        if recent.back().is_some_and(|run| !run.ended.is_cancelled()) {
            return Err(PageError::new(StatusCode::CONFLICT, "Another restore is running", "Nothing was started.")
                .hint("Wait for the other restore to finish, or cancel it on the Restore page."));
        }
        let run = Arc::new(BackgroundRestore {
            number: recent.back().map_or(1, |run| run.number + 1),
            row: item.row(),
            notices,
            destination: plan.destination.clone(),
            command: plan.command.clone(),
            progress: Arc::default(),
            clock: SystemClock::new(),
            rate_window: Mutex::default(),
            cancel: CancellationToken::new(),
            report: OnceLock::new(),
            ended: CancellationToken::new(),
        });
        if recent.len() == RUNS_KEPT_MAX {
            recent.pop_front();
        }
        recent.push_back(run.clone());
        Ok(run)
    }

    /// Cancels a running restore, and says so in the terminal, because its page can no longer tell.
    pub(super) async fn stop(&self) {
        let running = self.recent().back().filter(|run| !run.ended.is_cancelled()).cloned();
        if let Some(run) = running {
            run.cancel.cancel();
            tracing::warn!("the restore to {} was stopped before it had finished", safe_path(&run.destination));
            let _ = tokio::time::timeout(STOP_TIMEOUT, run.ended.cancelled()).await;
        }
        self.tasks.abort_all();
    }
}

impl BackgroundRestore {
    fn status(&self) -> RestoreStatusEvent {
        let bytes_done = self.progress.bytes_done();
        let waiting = self.progress.wait_reason();
        let mut window = self.rate_window.lock().unwrap_or_else(PoisonError::into_inner);
        let rate = window.measure(self.clock.monotonic(), bytes_done, waiting.is_some());
        let completion = ProgressEstimate::new(bytes_done, self.progress.bytes_expected(), rate);
        let text = match waiting {
            _ if self.cancel.is_cancelled() => "Stopping…".into(),
            Some(reason) => format!("Waiting: {}", escape_controls(&reason)),
            None => activity::progress_text(completion, self.progress.files.get(), bytes_done),
        };
        let percent = completion.map(|completion| completion.percent);
        RestoreStatusEvent { text, percent, has_ended: self.ended.is_cancelled() }
    }
}

/// Starts a restore in the background, and redirects to its page. If a restore in place would overwrite other paths
/// than the user has agreed to, it shows a new preview instead.
pub(super) async fn start(
    state: SharedRestore,
    page: PageContext,
    picks: TickedPaths,
    Form(address): Form<EntryAddress>,
) -> Result<Response, PageError> {
    let item = state.item_with_picks(&address, &picks).await?;
    let plan = PlannedRestore::new(&state, &page, &item, address.in_place).await?;
    if address.in_place
        && let Some(preview) = confirm::preview_if_changed(&state, &page, &item, &plan, &address.replaced).await?
    {
        return Ok(preview);
    } else if !address.in_place {
        plan.check_space(&state).await?;
    }
    let frame = state.frame_of(&item.tree, Some(&item.path)).await?;
    let run = state.runs.register(&item, &plan, frame.notices)?;
    let location = format!("{}/restore/jobs/{}", page.base, run.number);
    state.runs.tasks.spawn(carry_out(state.0.clone(), plan, run));
    Ok(Redirect::to(&location).into_response())
}

async fn carry_out(state: Arc<RestorePagesState>, plan: PlannedRestore, run: Arc<BackgroundRestore>) {
    let result = state.catalog.restore(plan.requests, run.progress.clone(), run.cancel.clone()).await;
    let mut report = result.map_or_else(RestoreResultView::of_error, |outcome| {
        RestoreResultView::of_outcome(&outcome, plan.has_all_layers)
    });
    report.paragraphs.extend(run.progress.warnings());
    let _ = run.report.set(report);
    run.ended.cancel();
}

pub(super) async fn show(
    state: SharedRestore,
    page: PageContext,
    Path(number): Path<u64>,
) -> Result<Response, PageError> {
    let run = state.runs.get(number)?;
    let mut frame = state.frame(run.notices.clone()).await;
    frame.notices.extend(run.report.get().iter().flat_map(|report| display::caution_notices(&report.cautions, None)));
    // The restore's own page needs no notice that it is running.
    frame.running.take_if(|running| *running == number);
    let destination = safe_path(&run.destination);
    render(&RestoreRunPage { page, frame, run: &run, destination, status: run.status(), report: run.report.get() })
}

/// Sends the status of a restore until it has ended.
pub(super) async fn events(state: SharedRestore, Path(number): Path<u64>) -> Result<Response, PageError> {
    let statuses = stream::unfold(Some(state.runs.get(number)?), |run| async move {
        let run: Arc<BackgroundRestore> = run?;
        let _ = tokio::time::timeout(EVENT_INTERVAL, run.ended.cancelled()).await;
        let status = run.status();
        let event = Event::default().data(serde_json::json!(status).to_string());
        Some((Ok::<_, Infallible>(event), (!status.has_ended).then_some(run)))
    });
    Ok(Sse::new(statuses).into_response())
}

pub(super) async fn cancel(
    state: SharedRestore,
    page: PageContext,
    Path(number): Path<u64>,
) -> Result<Response, PageError> {
    state.runs.get(number)?.cancel.cancel();
    Ok(Redirect::to(&format!("{}/restore/jobs/{number}", page.base)).into_response())
}

impl RestoreResultView {
    fn of_outcome(outcome: &RestoreOutcome, has_all_layers: bool) -> Self {
        let is_whole = outcome.problems.count == 0 && outcome.skipped_data_dirs.is_empty();
        let (tone, title) = match (is_whole, outcome.is_empty()) {
            (true, _) if outcome.has_withheld => ("warning", "Only your own files were restored"),
            (true, _) if !has_all_layers || outcome.flaws.count > 0 => {
                ("warning", "Some files are missing or may be inconsistent")
            }
            (true, _) => ("good", "The restore is complete"),
            (false, false) => ("warning", "Some files could not be restored"),
            (false, true) => ("critical", "No file could be restored completely"),
        };
        let mut paragraphs = vec![format!("Restored {}.", summary::text(outcome))];
        paragraphs.extend(summary::notes(outcome));
        if outcome.no_space_problems > 0 {
            paragraphs.push("There was not enough disk space. Free some space, and restore again.".into());
        }
        let cautions = Vec::from_iter(outcome.has_withheld.then_some(SnapshotCaution::Withheld));
        Self { tone, title, paragraphs, problems: problem_lines(&outcome.other_problems()), cautions }
    }

    fn of_error(error: RepoError) -> Self {
        if error.kind == RepoErrorKind::Cancelled {
            let kept = "The files that were restored until then are kept.";
            let title = "The restore was cancelled";
            let paragraphs = vec![kept.into()];
            return Self { tone: "warning", title, paragraphs, problems: Vec::new(), cautions: Vec::new() };
        }
        let PageError { message, hint, .. } = PageError::from(error);
        let paragraphs = vec![format!("{message} {hint}")];
        Self { tone: "critical", title: "The restore failed", paragraphs, problems: Vec::new(), cautions: Vec::new() }
    }
}

/// One line for each of the first paths that failed, and one that counts the rest.
pub(super) fn problem_lines(problems: &FileProblems) -> Vec<String> {
    let listed = problems.listed.iter().take(PROBLEMS_LISTED_MAX);
    let mut lines: Vec<String> =
        listed.map(|problem| format!("{}: {}", safe_path(&problem.path), escape_controls(&problem.reason))).collect();
    let rest = problems.count.saturating_sub(lines.len() as u64);
    if rest > 0 {
        lines.push(format!("and {} more", human::count(rest)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_is_shown_as_complete_only_if_nothing_is_left_out() {
        let whole = RestoreOutcome { files: 1, ..RestoreOutcome::default() };
        let problems = FileProblems { count: 1, ..FileProblems::default() };
        for (outcome, has_all_layers, tone) in [
            (whole.clone(), true, "good"),
            (whole.clone(), false, "warning"),
            (RestoreOutcome { flaws: problems.clone(), ..whole.clone() }, true, "warning"),
            (RestoreOutcome { has_withheld: true, ..whole.clone() }, true, "warning"),
            (RestoreOutcome { skipped_data_dirs: vec![PathBuf::from("/data")], ..whole.clone() }, true, "warning"),
            (RestoreOutcome { problems: problems.clone(), ..whole }, true, "warning"),
            (RestoreOutcome { problems, ..RestoreOutcome::default() }, true, "critical"),
        ] {
            assert_eq!(RestoreResultView::of_outcome(&outcome, has_all_layers).tone, tone, "{outcome:?}");
        }
    }
}
