//! Restores that run in the background, and the page that follows one with server-sent events.

use std::{
    collections::VecDeque,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use actors_net::tasks::Tasks;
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
    pace::{Completion, RateWindow},
    snapshots::Caution,
};
use env::Clock as _;
use futures_util::stream;
use node_host::{
    SystemClock, human,
    text::{safe, safe_path},
};
use node_session::{render::activity, restore::summary};
use protocol::path::PathBuf;
use repo::{CancellationToken, Kind, Problems, Progress, RepoError, RestoreOutcome};
use serde::Serialize;

use super::{
    Frame, Item, Shared, State,
    address::Address,
    confirm,
    display::{self, Notice, Row},
    picks::Picks,
    plan::Plan,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{Page, render},
};

/// The number of restores whose pages are kept. The oldest makes room for a new one.
const JOBS_KEPT_MAX: usize = 32;
/// The failed paths that a page names. The rest are counted.
const PROBLEMS_LISTED_MAX: usize = 50;
/// The time between two progress events.
const EVENT_INTERVAL: Duration = Duration::from_millis(250);
/// The time that a cancelled restore gets to stop before the program exits.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The recent restores. One runs at a time, so two never write to the same files.
#[derive(Default)]
pub(super) struct Jobs {
    recent: Mutex<VecDeque<Arc<Job>>>,
    tasks: Tasks,
}

struct Job {
    number: u64,
    row: Row,
    /// The cautions of the restored snapshot.
    notices: Vec<Notice>,
    destination: PathBuf,
    command: CommandLine,
    progress: Arc<Progress>,
    clock: SystemClock,
    window: Mutex<RateWindow>,
    cancel: CancellationToken,
    report: OnceLock<Report>,
    /// Cancelled once `report` is set.
    ended: CancellationToken,
}

/// The result of a restore.
struct Report {
    /// A tone of the stylesheet.
    tone: &'static str,
    title: &'static str,
    paragraphs: Vec<String>,
    problems: Vec<String>,
    cautions: Vec<Caution>,
}

/// The progress of a restore, which is also the data of an event.
#[derive(Serialize)]
struct Status {
    text: String,
    /// Unknown while the total size is.
    percent: Option<u64>,
    has_ended: bool,
}

#[derive(Template)]
#[template(path = "restore/run.html")]
struct JobPage<'a> {
    page: Page,
    frame: Frame,
    run: &'a Job,
    destination: String,
    status: Status,
    report: Option<&'a Report>,
}

impl Jobs {
    fn recent(&self) -> MutexGuard<'_, VecDeque<Arc<Job>>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of the restore that is running.
    pub(super) fn running(&self) -> Option<u64> {
        self.recent().back().filter(|run| !run.ended.is_cancelled()).map(|run| run.number)
    }

    fn get(&self, number: u64) -> Result<Arc<Job>, PageError> {
        let run = self.recent().iter().find(|run| run.number == number).cloned();
        run.ok_or_else(|| PageError::not_found("there is no record of this restore"))
    }

    /// Registers a new restore, without starting it. Fails while another one is running.
    fn add(&self, item: &Item, plan: &Plan, notices: Vec<Notice>) -> Result<Arc<Job>, PageError> {
        let mut recent = self.recent();
        if recent.back().is_some_and(|run| !run.ended.is_cancelled()) {
            return Err(PageError::new(StatusCode::CONFLICT, "Another restore is running", "Nothing was started.")
                .hint("Wait for the other restore to finish, or cancel it on the Restore page."));
        }
        let run = Arc::new(Job {
            number: recent.back().map_or(1, |run| run.number + 1),
            row: item.row(),
            notices,
            destination: plan.destination.clone(),
            command: plan.command.clone(),
            progress: Arc::default(),
            clock: SystemClock::new(),
            window: Mutex::default(),
            cancel: CancellationToken::new(),
            report: OnceLock::new(),
            ended: CancellationToken::new(),
        });
        if recent.len() == JOBS_KEPT_MAX {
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

impl Job {
    fn status(&self) -> Status {
        let bytes_done = self.progress.bytes_done();
        let waiting = self.progress.waiting();
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        let rate = window.measure(self.clock.monotonic(), bytes_done, waiting.is_some());
        let completion = Completion::new(bytes_done, self.progress.bytes_expected(), rate);
        let text = match waiting {
            _ if self.cancel.is_cancelled() => "Stopping…".into(),
            Some(reason) => format!("Waiting: {}", safe(&reason)),
            None => activity::amount(completion, self.progress.files.get(), bytes_done),
        };
        let percent = completion.map(|completion| completion.percent);
        Status { text, percent, has_ended: self.ended.is_cancelled() }
    }
}

/// Starts a restore in the background, and redirects to its page. If a restore in place would overwrite other paths
/// than the user has agreed to, it shows a new preview instead.
pub(super) async fn start(
    state: Shared,
    page: Page,
    picks: Picks,
    Form(address): Form<Address>,
) -> Result<Response, PageError> {
    let item = state.item_with(&address, &picks).await?;
    let plan = Plan::new(&state, &page, &item, address.in_place).await?;
    if address.in_place
        && let Some(preview) = confirm::preview_if_changed(&state, &page, &item, &plan, &address.replaced).await?
    {
        return Ok(preview);
    }
    let frame = state.frame_of(&item.snapshot.id, Some(&item.path)).await?;
    let run = state.jobs.add(&item, &plan, [frame.notices, plan.notices.clone()].concat())?;
    let location = format!("{}/restore/jobs/{}", page.base, run.number);
    state.jobs.tasks.spawn(carry_out(state.0.clone(), plan, run));
    Ok(Redirect::to(&location).into_response())
}

async fn carry_out(state: Arc<State>, plan: Plan, run: Arc<Job>) {
    let result = state.catalog.restore(plan.requests, run.progress.clone(), run.cancel.clone()).await;
    let mut report = result.map_or_else(Report::of_error, |outcome| Report::of_outcome(&outcome, plan.is_whole));
    report.paragraphs.extend(run.progress.warnings());
    let _ = run.report.set(report);
    run.ended.cancel();
}

pub(super) async fn show(state: Shared, page: Page, Path(number): Path<u64>) -> Result<Response, PageError> {
    let run = state.jobs.get(number)?;
    let mut frame = state.frame(run.notices.clone());
    frame.notices.extend(run.report.get().iter().flat_map(|report| display::notices(&report.cautions, None)));
    // The restore's own page needs no notice that it is running.
    frame.running.take_if(|running| *running == number);
    let destination = safe_path(&run.destination);
    render(&JobPage { page, frame, run: &run, destination, status: run.status(), report: run.report.get() })
}

/// Sends the status of a restore until it has ended.
pub(super) async fn events(state: Shared, Path(number): Path<u64>) -> Result<Response, PageError> {
    let statuses = stream::unfold(Some(state.jobs.get(number)?), |run| async move {
        let run: Arc<Job> = run?;
        let _ = tokio::time::timeout(EVENT_INTERVAL, run.ended.cancelled()).await;
        let status = run.status();
        let event = Event::default().data(serde_json::json!(status).to_string());
        Some((Ok::<_, Infallible>(event), (!status.has_ended).then_some(run)))
    });
    Ok(Sse::new(statuses).into_response())
}

pub(super) async fn cancel(state: Shared, page: Page, Path(number): Path<u64>) -> Result<Response, PageError> {
    state.jobs.get(number)?.cancel.cancel();
    Ok(Redirect::to(&format!("{}/restore/jobs/{number}", page.base)).into_response())
}

impl Report {
    fn of_outcome(outcome: &RestoreOutcome, has_all_jobs: bool) -> Self {
        let is_whole = outcome.problems.count == 0 && outcome.skipped_data_dirs.is_empty();
        let (tone, title) = match (is_whole, outcome.is_empty()) {
            (true, _) if outcome.has_withheld => ("warning", "Only your own files were restored"),
            (true, _) if !has_all_jobs => ("warning", "The files of another job were not restored"),
            (true, _) => ("good", "The restore is complete"),
            (false, false) => ("warning", "Some files could not be restored"),
            (false, true) => ("critical", "No file could be restored completely"),
        };
        let mut paragraphs = vec![format!("Restored {}.", summary::text(outcome))];
        paragraphs.extend(summary::notes(outcome));
        if outcome.no_room > 0 {
            paragraphs.push("There was not enough disk space. Free some space, and restore again.".into());
        }
        if outcome.never_saved > 0 {
            let items = human::counted(outcome.never_saved, "item");
            paragraphs.push(format!(
                "{items} changed during the backup or could not be read. If a file is missing, try an older snapshot."
            ));
        }
        let cautions = Vec::from_iter(outcome.has_withheld.then_some(Caution::Withheld));
        Self { tone, title, paragraphs, problems: problems(&outcome.other_problems()), cautions }
    }

    fn of_error(error: RepoError) -> Self {
        if error.kind == Kind::Cancelled {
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
pub(super) fn problems(problems: &Problems) -> Vec<String> {
    let listed = problems.named.iter().take(PROBLEMS_LISTED_MAX);
    let mut lines: Vec<String> =
        listed.map(|problem| format!("{}: {}", safe_path(&problem.path), safe(&problem.reason))).collect();
    let rest = problems.count.saturating_sub(lines.len() as u64);
    if rest > 0 {
        lines.push(format!("and {} more", human::count(rest)));
    }
    lines
}
