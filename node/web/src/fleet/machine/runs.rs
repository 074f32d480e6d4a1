//! The history of runs on a machine's page: two charts, a table, and the button that asks for a run's errors.

use askama::Template;
use axum::{
    Form,
    extract::{Path, State},
    response::Response,
};
use control::{run_history, run_outcome::RunOutcome, snapshots::JobNames};
use node_admin::{
    client::runs::{explain_outcome, has_error_messages, outcome_name},
    order::find_run,
};
use node_host::human;
use node_session::lookup::clients;
use protocol::{
    time::UnixMillis,
    wire::{ClientStatus, ListedRun},
};
use serde::Deserialize;

use super::{
    actions::{ONE_DAY, name_in_commands},
    run_chart::{ChartMeasure, RunChart},
};
use crate::{
    error::PageError,
    fleet::{
        FleetState, SharedFleet,
        widgets::{RelativeTime, StatusBadge, safe_text, to_label},
        with_page_timeout,
    },
    page::PageContext,
};

/// The newest runs that the table shows. The others are folded, except for a few failures.
const ROWS_SHOWN: usize = 5;
/// The failures that the table shows, however old they are.
const FAILURES_SHOWN: usize = 5;
/// The jobs that get charts. Sizes of different jobs have nothing in common, so each has its own.
const CHARTED_JOBS_MAX: usize = 4;

/// The section of a machine's page.
#[derive(Template)]
#[template(path = "fleet/runs.html")]
pub(crate) struct RunsSection {
    /// The address to which the button posts, unless the visitor may give no order.
    errors_href: Option<String>,
    shows_jobs: bool,
    /// The charts of each job, with its name.
    charts: Vec<(String, Vec<RunChart>)>,
    recent: Vec<RunRow>,
    earlier: Vec<RunRow>,
}

struct RunRow {
    started: RelativeTime,
    job: String,
    duration: String,
    size: String,
    added: String,
    badge: StatusBadge,
    explanation: Option<String>,
    /// The run's number, if its machine has messages about it.
    messages: Option<u64>,
}

impl RunRow {
    fn new(listed: &ListedRun, names: &JobNames, now: UnixMillis) -> Self {
        let record = &listed.record;
        let or_dash = |value: Option<String>| value.unwrap_or_else(|| "–".into());
        let tone = match run_history::outcome(listed) {
            Some(RunOutcome::Complete) => "good",
            Some(RunOutcome::Incomplete | RunOutcome::Empty) => "warning",
            Some(RunOutcome::Interrupted) | None => "neutral",
            Some(RunOutcome::Failed(_)) => "critical",
        };
        Self {
            started: RelativeTime::new(record.run.at, now),
            job: names.label_of(record.key.job),
            duration: or_dash(record.duration_ms.map(human::span)),
            size: or_dash(record.bytes.map(human::bytes)),
            added: or_dash(record.bytes_stored.map(human::bytes)),
            badge: StatusBadge::new(tone, outcome_name(listed)),
            explanation: explain_outcome(listed).map(|text| to_label(&text)),
            messages: if has_error_messages(listed) { listed.number } else { None },
        }
    }
}

impl RunsSection {
    /// Returns `None` if there are no runs, or they cannot be listed: the page is useful without them.
    pub(crate) async fn fetch(fleet: &FleetState, page: &PageContext, client: &ClientStatus) -> Option<Self> {
        let id = client.enrollment.client;
        let runs = with_page_timeout(fleet.session.operator.runs(id)).await.ok()?;
        let names = JobNames::of_client(client);

        let mut jobs = Vec::new();
        let mut recent = Vec::new();
        let mut earlier = Vec::new();
        let mut failures = 0;
        for (index, listed) in runs.iter().enumerate() {
            let is_failure = run_history::is_failure(&listed.record);
            failures += usize::from(is_failure);
            let row = RunRow::new(listed, &names, fleet.now());
            if index < ROWS_SHOWN || (is_failure && failures <= FAILURES_SHOWN) {
                recent.push(row);
            } else {
                earlier.push(row);
            }
            if !jobs.contains(&listed.record.key.job) {
                jobs.push(listed.record.key.job);
            }
        }
        jobs.sort();

        let mut charts = Vec::new();
        for job in &jobs {
            let of_job: Vec<&ListedRun> = runs.iter().rev().filter(|listed| listed.record.key.job == *job).collect();
            let measures = [ChartMeasure::Size, ChartMeasure::Duration].into_iter();
            let pair: Vec<RunChart> = measures.filter_map(|measure| RunChart::new(measure, &of_job)).collect();
            if !pair.is_empty() && charts.len() < CHARTED_JOBS_MAX {
                charts.push((names.label_of(*job), pair));
            }
        }

        if runs.is_empty() {
            return None;
        }
        let may_ask_for_errors = page.may_order() && !client.revoked;
        Some(Self {
            errors_href: may_ask_for_errors.then(|| format!("{}/fleet/{id}/errors", page.base)),
            shows_jobs: jobs.iter().any(Option::is_some),
            charts,
            recent,
            earlier,
        })
    }
}

#[derive(Deserialize)]
pub(crate) struct RunErrorsForm {
    run: u64,
}

/// Orders the machine to send the error messages of a run. The page shows them with the order's result.
pub(crate) async fn ask_for_errors(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<RunErrorsForm>,
) -> Result<Response, PageError> {
    let operator = &fleet.session.operator;
    let all_clients = with_page_timeout(operator.clients()).await?;
    let client = clients::find_among(&all_clients, &name_or_id)?;
    let id = client.enrollment.client;
    let run = with_page_timeout(find_run(&fleet.session, client, form.run)).await?;
    operator.order_diagnosis(id, &run, ONE_DAY).await?;

    let command =
        page.operator_command("order diagnose").arg(format!("client:{}", name_in_commands(&all_clients, client)));
    let name = safe_text(&client.enrollment.name);
    let text = format!("Asked {name} for the errors of that backup. They appear under Recent orders when it answers.");
    Ok(page.redirect_with_result(&format!("/fleet/{id}"), text, command.option("--run", form.run.to_string())))
}
