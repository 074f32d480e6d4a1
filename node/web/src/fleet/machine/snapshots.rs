//! The page that pins, forgets and undeletes a machine's snapshots. Forgetting has a preview, and keeps its delay.

use askama::Template;
use axum::{
    Form,
    extract::{Path, Query, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use control::snapshots::{JobNames, has_named_job};
use node_admin::client::{
    dispositions,
    forget::{ForgetPlan, ForgetRequest},
};
use node_host::human;
use protocol::{
    replicated::{Disposition, DispositionAction, SnapshotRecord},
    wire::ReviewedSnapshot,
};
use serde::Deserialize;

use super::chosen::ChosenMachine;
use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{
        FleetState, SharedFleet,
        widgets::{TablePager, with_query},
        with_page_timeout,
    },
    page::{ActionNotice, MessageHtml, PageContext, render},
};

#[derive(Template)]
#[template(path = "fleet/snapshots.html")]
struct SnapshotsPage {
    page: PageContext,
    machine: ChosenMachine,
    /// Whether the table has the forgotten snapshots instead of the kept ones.
    shows_forgotten: bool,
    kept_count: usize,
    forgotten_count: usize,
    shows_jobs: bool,
    rows: Vec<SnapshotTableRow>,
    pager: TablePager,
    may_change: bool,
    commands: Vec<(&'static str, CommandLine)>,
}

#[derive(Template)]
#[template(path = "fleet/forget.html")]
struct ForgetPage {
    page: PageContext,
    machine: ChosenMachine,
    /// The ids that were ticked. `rows` also has their partial snapshots.
    ticked: Vec<String>,
    shows_jobs: bool,
    rows: Vec<SnapshotTableRow>,
    counted: String,
    warnings: Vec<MessageHtml>,
    /// Identifies the snapshots and the warnings that the page shows.
    digest: String,
    command: CommandLine,
    error: Option<PageError>,
}

struct SnapshotTableRow {
    id: String,
    full_id: String,
    job: String,
    time: String,
    added: String,
    is_complete: bool,
    is_held: bool,
    is_pinned: bool,
    /// The end of a forgotten snapshot's grace period.
    grace_ends: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SnapshotsQuery {
    forgotten: bool,
    page: String,
}

impl SnapshotTableRow {
    fn new(record: &SnapshotRecord, disposition: Option<Disposition>, names: &JobNames) -> Self {
        let forgotten = disposition.as_ref().and_then(Disposition::forgotten);
        Self {
            id: record.id.short(),
            full_id: record.id.to_string(),
            job: names.label(record),
            time: human::time(record.taken_at()),
            added: human::bytes(record.commit.bytes_stored),
            is_complete: record.commit.complete,
            is_held: record.is_held(),
            is_pinned: disposition == Some(Disposition::Pinned),
            grace_ends: forgotten.map(|forgotten| human::time(forgotten.grace_ends())).unwrap_or_default(),
        }
    }
}

impl SnapshotsPage {
    /// Whether the table has a snapshot that is pinned, or one that is not.
    fn has_row(&self, is_pinned: bool) -> bool {
        self.rows.iter().any(|row| row.is_pinned == is_pinned)
    }
}

fn snapshot_command(page: &PageContext, machine: &ChosenMachine, verb: &str, ids: &[impl AsRef<str>]) -> CommandLine {
    let start = page.operator_command(&format!("snapshot {verb}")).option("--client", &machine.command_arg);
    ids.iter().fold(start, |line, id| line.arg(id.as_ref()))
}

pub(crate) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Query(query): Query<SnapshotsQuery>,
) -> Result<Response, PageError> {
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    let review = with_page_timeout(fleet.session.operator.review_snapshots(machine.id, None)).await?;
    let mut snapshots = review.snapshots.items;
    snapshots.retain(|snapshot| !snapshot.disposition.is_some_and(|disposition| disposition.is_purged()));
    snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.record.taken_at()));
    let is_forgotten = |snapshot: &ReviewedSnapshot| matches!(snapshot.disposition, Some(Disposition::Forgotten(_)));
    let (forgotten, kept): (Vec<_>, Vec<_>) = snapshots.into_iter().partition(is_forgotten);

    let listed = if query.forgotten { &forgotten } else { &kept };
    let path = format!("{}{}", page.base, machine.path("/snapshots"));
    let href = with_query(&path, &[("forgotten", if query.forgotten { "true" } else { "" })]);
    let pager = TablePager::new(listed.len(), &query.page, &href);
    let names = JobNames::of_client(&machine.client);
    // The records of a review do not say whether they are held.
    let mut held = with_page_timeout(fleet.session.operator.snapshots(machine.id)).await?;
    held.retain(SnapshotRecord::is_held);
    let rows = listed[pager.range.clone()]
        .iter()
        .map(|snapshot| SnapshotTableRow {
            is_held: held.iter().any(|record| record.id == snapshot.record.id),
            ..SnapshotTableRow::new(&snapshot.record, snapshot.disposition, &names)
        })
        .collect();
    let buttons = [("Pin", "pin"), ("Unpin", "unpin"), ("Forget", "forget"), ("Undelete", "undelete")];
    render(&SnapshotsPage {
        shows_forgotten: query.forgotten,
        kept_count: kept.len(),
        forgotten_count: forgotten.len(),
        shows_jobs: has_named_job(listed.iter().map(|snapshot| &snapshot.record)),
        rows,
        pager,
        may_change: page.is_admin() || is_owner(&page) || page.can_unlock(),
        commands: buttons.map(|(label, verb)| (label, snapshot_command(&page, &machine, verb, &["SNAPSHOT"]))).to_vec(),
        machine,
        page,
    })
}

/// An owner sees only the own machine, and may change its snapshots like an admin.
fn is_owner(page: &PageContext) -> bool {
    !page.sees_cluster()
}

/// Handles the buttons `pin`, `unpin`, `undelete` and `forget`. The form has one input `snapshot` for each tick.
pub(crate) async fn submit(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
    Form(form): Form<Vec<(String, String)>>,
) -> Result<Response, PageError> {
    let values = |name: &str| -> Vec<String> {
        form.iter().filter(|(key, _)| key == name).map(|(_, value)| value.clone()).collect()
    };
    let verb = values("action").concat();
    let action = match verb.as_str() {
        "pin" => DispositionAction::Pin,
        "unpin" => DispositionAction::Unpin,
        "undelete" => DispositionAction::Undelete,
        "forget" => DispositionAction::Forget,
        _ => return Err(PageError::invalid("the form is incomplete")),
    };
    let machine = ChosenMachine::find(&fleet, &name_or_id).await?;
    if !is_owner(&page) {
        let example = snapshot_command(&page, &machine, &verb, &["SNAPSHOT"]);
        fleet.require_admin_for(&format!("{verb} snapshots"), &example).await?;
    }
    let ticked = values("snapshot");
    if ticked.is_empty() {
        return Err(PageError::invalid("no snapshot is ticked").hint("Go back, and tick at least one."));
    }
    if action == DispositionAction::Forget {
        return Box::pin(preview_or_forget(&fleet, page, machine, ticked, &values("previewed").concat())).await;
    }

    let client = &machine.client.enrollment;
    let ids = Box::pin(dispositions::change(&fleet.session, client, &ticked, action)).await?;
    let text = match action {
        DispositionAction::Undelete => {
            let counted = human::counted(ids.len() as u64, "snapshot");
            format!("Undeleted and pinned {counted}. Unpin hands a snapshot back to retention.")
        }
        _ => dispositions::result_text(client, &ids, action),
    };
    let short_ids: Vec<String> = ids.iter().map(|id| id.short()).collect();
    Ok(page.redirect_with_result(
        &machine.path("/snapshots"),
        text,
        snapshot_command(&page, &machine, &verb, &short_ids),
    ))
}

/// Forgets the ticked snapshots if `previewed_digest` is that of the current preview, which proves that the user has
/// seen it. Otherwise it shows that preview.
async fn preview_or_forget(
    fleet: &FleetState,
    page: PageContext,
    machine: ChosenMachine,
    ticked: Vec<String>,
    previewed_digest: &str,
) -> Result<Response, PageError> {
    let request = ForgetRequest { id_prefixes: &ticked, ..ForgetRequest::default() };
    let plan = with_page_timeout(ForgetPlan::fetch(&fleet.session, machine.client.clone(), &request)).await?;
    if plan.chosen.is_empty() {
        return Err(PageError::invalid("these snapshots are forgotten already"));
    }
    let warnings = plan.warnings(&request);
    let ids: Vec<String> = plan.chosen.iter().map(|snapshot| snapshot.id.short()).collect();
    let digest = blake3::hash(format!("{ids:?}{warnings:?}").as_bytes()).to_hex().to_string();
    let counted = human::counted(ids.len() as u64, "snapshot");
    let command = snapshot_command(&page, &machine, "forget", &ids).flag("--yes");
    let warnings: Vec<MessageHtml> = warnings.iter().map(|warning| MessageHtml::new(warning)).collect();

    if previewed_digest == digest {
        plan.apply(&fleet.session, &request).await?;
        let text = format!("Forgot {counted}. Undelete works for seven days.");
        let path = machine.path("/snapshots?forgotten=true");
        return Ok(
            page.redirect_with_notice(&path, ActionNotice { notes: warnings, ..ActionNotice::new(text, command) })
        );
    }
    let error = (!previewed_digest.is_empty())
        .then(|| PageError::invalid("nothing was forgotten, because the snapshots have changed since the preview"));
    let status = if error.is_some() { StatusCode::CONFLICT } else { StatusCode::OK };
    let shows_jobs = has_named_job(&plan.chosen);
    let rows =
        plan.chosen.iter().rev().map(|snapshot| SnapshotTableRow::new(snapshot, None, &plan.job_names)).collect();
    let preview = ForgetPage { page, machine, ticked, shows_jobs, rows, counted, warnings, digest, command, error };
    Ok((status, render(&preview)?).into_response())
}
