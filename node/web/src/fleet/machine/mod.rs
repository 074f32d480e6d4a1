//! The page of one machine: its health issues, its running backup, its jobs, its history and its orders.
//!
//! `actions` handles its buttons, and `runs` draws its history. `snapshots`, `holds`, `lockout`, `order_restore` and
//! `recovery` are the pages below it, which find their machine with `chosen`. `standing` has what the overview shows too.

pub(super) mod actions;
pub(super) mod chosen;
pub(super) mod holds;
pub(super) mod lockout;
pub(super) mod order_restore;
pub(super) mod recovery;
mod run_chart;
pub(super) mod runs;
pub(super) mod snapshots;
pub(super) mod standing;

use std::{sync::Arc, time::Duration};

use askama::Template;
use axum::{
    extract::{Path, State},
    response::Response,
};
use control::{
    health::verdict::HealthGrade,
    policy::PolicyLayers,
    snapshots::{JobNames, has_earlier_good_state, has_named_job},
};
use node_admin::{
    client::summary,
    order::{OrderAuthors, answer_text, describe_restore, run_summary, task_name},
};
use node_host::{human, text};
use node_session::{
    keys::custody,
    lookup::domain::domains,
    render::{activity, check, jobs::JobRow},
};
use protocol::{
    ids::RepositoryId,
    record::{Order, Selector},
    replicated::{HealthIssue, IssueKind, SnapshotRecord},
    wire::{ClientStatus, Health, OrderStatus},
};

use self::{
    actions::{MachineAction, pause_dates},
    chosen::ChosenMachine,
    holds::release_command,
    runs::RunsSection,
    standing::{JudgedMachine, MachineSummaryView},
};
use super::{
    FleetState, SharedFleet,
    policies::simple_settings::JobSettingsSummary,
    storage::freeing,
    widgets::{IssueView, RelativeTime, StatusBadge, machine_advice, machine_needs_sudo, safe_text, to_label},
    with_page_timeout, with_timeout,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{MessageHtml, PageContext, render},
};

/// The most recent orders that the page lists.
const ORDERS_MAX: usize = 5;
/// The orders are unfolded for this long after the newest was given.
const ORDERS_OPEN_SECS: u64 = 3600;
/// The most held snapshots that are offered. The page of the snapshots marks all of them.
const HELD_SNAPSHOTS_MAX: usize = 10;
/// Only all orchestrators together know whether a client is connected. The page does not wait for one that is down.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(1500);

/// The page updates quickly for this long after an order. A machine that has not started it by then is probably offline.
const ORDER_AWAITED_SECS: u64 = 120;
/// Each update lists all clients, so it waits one more second for this many of them.
const CLIENTS_PER_SECOND: usize = 1000;

/// The label of each action whose command the page shows.
const BUTTONS: [(&str, MachineAction); 8] = [
    ("Back up now", MachineAction::Backup),
    ("Check", MachineAction::Verify),
    ("Pause", MachineAction::Pause),
    ("Resume", MachineAction::Resume),
    ("Show its errors", MachineAction::Diagnose),
    ("Silence alerts (admins)", MachineAction::Silence),
    ("Add a tag (admins)", MachineAction::Tag),
    ("Revoke (admins)", MachineAction::Revoke),
];

/// The seconds between two updates of a page that lists all clients.
pub(super) fn refresh_secs(is_busy: bool, clients: usize) -> usize {
    let base_secs = if is_busy { 2 } else { 15 };
    (base_secs + clients / CLIENTS_PER_SECOND).min(30)
}

#[derive(Template)]
#[template(path = "fleet/machine.html")]
struct MachinePage {
    page: PageContext,
    machine: ChosenMachine,
    facts: MachineSummaryView,
    /// Whether the machine is late, or waits for a replacement.
    may_be_lost: bool,
    is_revoked: bool,
    /// Whether it has not come back since a rebuild, so that nothing would carry an order out.
    is_not_back: bool,
    is_paused: bool,
    /// The seconds between two updates of the page.
    refresh_secs: usize,
    issues: Vec<IssueView>,
    jobs: Vec<JobCard>,
    /// Whether its checks are unknown, as after a rebuild.
    is_report_lost: bool,
    details: Vec<(&'static str, String)>,
    /// The last passed check of each location, and what it read.
    checks: Vec<(RelativeTime, String)>,
    /// Each guest, its last boot from a backup, and whether the latest attempt has failed.
    guests: Vec<(String, Option<RelativeTime>, bool)>,
    /// The first and the last date on which a pause can end.
    pause_dates: (String, String),
    held: Vec<HeldSnapshotRow>,
    /// Whether a hold is for lost or replaced data, and the machine still has its keys.
    may_be_attacked: bool,
    snapshot_count: String,
    orders: Vec<OrderRow>,
    runs: Option<RunsSection>,
    commands: Vec<(&'static str, CommandLine)>,
}

/// The state and the settings of one job.
struct JobCard {
    name: String,
    /// `None` if the orchestrators do not judge the job by itself, as on a machine that has only `main`.
    state: Option<JobRow>,
    /// `None` if the policies cannot be read.
    settings: Option<JobSettingsSummary>,
}

struct HeldSnapshotRow {
    id: String,
    full_id: String,
    /// `None` if the machine has only the job `main`.
    job: Option<String>,
    age: RelativeTime,
}

struct OrderRow {
    task: String,
    given: RelativeTime,
    author: String,
    badge: StatusBadge,
    outcome: String,
    /// The machine's own error messages, which only the key that gave the order can decrypt.
    details: Option<String>,
    /// The source, the destination and the next step of a restore.
    notes: Vec<MessageHtml>,
    /// Whether the result may arrive at any moment.
    is_awaited: bool,
    is_recent: bool,
}

impl MachinePage {
    fn has_recent_order(&self) -> bool {
        self.orders.iter().any(|order| order.is_recent)
    }

    fn release_command(&self, snapshot: &HeldSnapshotRow) -> CommandLine {
        release_command(&self.page, &self.machine, Some(&snapshot.id))
    }
}

/// Joins the states of a machine's jobs with their settings. Every machine gets at least one card.
fn job_cards(states: Vec<JobRow>, settings: Vec<JobSettingsSummary>) -> Vec<JobCard> {
    let card = |state: JobRow| JobCard { name: state.name.clone(), state: Some(state), settings: None };
    let mut cards: Vec<JobCard> = states.into_iter().map(card).collect();
    for summary in settings {
        match cards.iter_mut().find(|card| card.name == summary.job.as_str()) {
            Some(card) => card.settings = Some(summary),
            None => cards.push(JobCard { name: summary.job.to_string(), state: None, settings: Some(summary) }),
        }
    }
    if cards.is_empty() {
        cards.push(JobCard { name: "main".into(), state: None, settings: None });
    }
    cards
}

impl OrderRow {
    fn new(
        fleet: &FleetState,
        client: &ClientStatus,
        order: &Order,
        status: &OrderStatus,
        authors: &OrderAuthors,
    ) -> Self {
        let now = fleet.now();
        let answer = status.clients.first().and_then(|(_, _, answer)| answer.as_ref());
        let run = answer.map(|answer| answer.run);
        let details = answer.and_then(|answer| fleet.decrypt_details(answer.details.as_ref()?));
        let details = details
            .filter(|messages| !messages.trim().is_empty())
            .map(|messages| text::printable(messages.trim()).into_owned());
        let is_running = run.is_none() && control::orders::is_running(order, client, now);
        let is_awaited = is_running || (run.is_none() && now < order.given.plus_secs(ORDER_AWAITED_SECS));
        let badge = match run {
            Some(run) if run.failed.is_some() => StatusBadge::new("critical", "failed"),
            Some(_) => match node_admin::order::backup_outcome(order.task, answer) {
                None | Some(control::run_outcome::RunOutcome::Complete) => StatusBadge::new("good", "done"),
                Some(outcome) => StatusBadge::new("warning", outcome.name()),
            },
            None if is_running => StatusBadge::new("info", "running"),
            None if now < order.expires => StatusBadge::new("info", "pending"),
            None => StatusBadge::new("neutral", "expired"),
        };
        let task = to_label(&task_name(order.task).replace("verify", "check").replace('-', " "));
        let is_recent = is_awaited || now < order.given.plus_secs(ORDERS_OPEN_SECS);
        let given = RelativeTime::new(order.given, now);
        let outcome = answer.map(|answer| answer_text(order.task, answer)).unwrap_or_default();
        let notes = describe_restore(order, status).iter().map(|note| MessageHtml::new(note)).collect();
        Self {
            task,
            given,
            author: safe_text(&authors.name_for(status)),
            badge,
            outcome,
            details,
            notes,
            is_awaited,
            is_recent,
        }
    }
}

/// The label and the value of each known fact about a machine. The state "offline" is left out unless
/// `knows_connection`, because the machine may be connected to an orchestrator that did not answer.
fn detail_rows(
    machine: &JudgedMachine<'_>,
    domain: Option<String>,
    knows_connection: bool,
) -> Vec<(&'static str, String)> {
    let client = machine.client;
    let health = &machine.health;
    let state = Some(summary::state_word(client)).filter(|state| knows_connection || *state != "offline");
    let report = health.report.as_ref();
    let failed_backup = report.and_then(|(_, report)| report.backup).filter(|run| run.failed.is_some());
    let rows = [
        ("State", state.map(to_label)),
        ("Last report", report.map(|(at, _)| human::time(*at))),
        ("Last failure", failed_backup.map(|run| to_label(&run_summary(run)))),
        ("System", summary::system_name(client)),
        ("Version", report.map(|(_, report)| report.agent.clone())),
        ("Late after", health.overdue_secs.map(|seconds| human::rough_duration(seconds.saturating_mul(1000)))),
        ("Silenced until", health.silence.as_ref().map(|silence| human::time(silence.until))),
        ("Domain", domain),
        ("Owner", Some(to_label(summary::owner_word(client)))),
        ("Recovery", Some(to_label(custody::recovery_label(client.custody, client.health.as_ref())))),
        ("Enrolled", Some(human::time(client.enrollment.at))),
        ("Id", Some(client.enrollment.client.short())),
    ];
    rows.into_iter().filter_map(|(name, value)| Some((name, safe_text(&value?)))).collect()
}

/// The full storage that stops a machine's backups. Of several, it is the one with the machine's newest snapshot.
async fn full_storage(
    fleet: &Arc<FleetState>,
    health: &Health,
    newest: Option<&SnapshotRecord>,
) -> Option<RepositoryId> {
    if !health.issues.iter().any(|issue| issue.kind == IssueKind::StorageFull) {
        return None;
    }
    let cluster = fleet.health().await?;
    let full = cluster.storages.iter().filter(|storage| storage.is_full).map(|storage| storage.repository);
    let used = newest.map(|snapshot| snapshot.repository);
    full.max_by_key(|repository| Some(*repository) == used).or(used)
}

fn issue_views(page: &PageContext, health: &Health, storage: Option<RepositoryId>) -> Vec<IssueView> {
    let needs_sudo = machine_needs_sudo(health);
    let view = |issue: &HealthIssue| {
        let advice = machine_advice(&issue.advice, needs_sudo);
        IssueView::new(issue.severity, &issue.text, &advice).with_link(freeing::link(page, &issue.kind, storage))
    };
    health.issues.iter().map(view).collect()
}

/// Returns all clients, and whether it is known which of them are connected.
async fn list_clients(fleet: &FleetState) -> Result<(Vec<ClientStatus>, bool), PageError> {
    let operator = &fleet.session.operator;
    let (clients, knows_connection) =
        match with_timeout(CONNECTION_TIMEOUT, Box::pin(operator.clients_with_connections())).await {
            Ok(clients) => (clients, true),
            Err(_) => (with_page_timeout(operator.clients()).await?, false),
        };
    Ok((fleet.sample_history.add_activity(clients), knows_connection))
}

/// The latest orders that were given to this client alone, newest first.
async fn recent_orders(fleet: &FleetState, client: &ClientStatus) -> Result<Vec<OrderRow>, PageError> {
    let mut orders = with_page_timeout(fleet.session.operator.orders(None)).await?;
    orders.retain(|(order, _)| order.to == Selector::Client(client.enrollment.client));
    orders.reverse();
    orders.truncate(ORDERS_MAX);

    let statuses: Vec<&OrderStatus> = orders.iter().map(|(_, status)| status).collect();
    let authors = OrderAuthors::fetch(&fleet.session, &statuses).await;
    Ok(orders.iter().map(|(order, status)| OrderRow::new(fleet, client, order, status, &authors)).collect())
}

/// The name of the client's domain. None if the cluster has only one.
async fn domain_name(fleet: &FleetState, client: &ClientStatus) -> Result<Option<String>, PageError> {
    let domains = with_page_timeout(domains(&fleet.session)).await?;
    if domains.len() <= 1 {
        return Ok(None);
    }
    Ok(domains.into_iter().find(|domain| domain.id == client.enrollment.domain).map(|domain| domain.name))
}

async fn job_settings(fleet: &FleetState, page: &PageContext, client: &ClientStatus) -> Vec<JobSettingsSummary> {
    // An owner may not read the policies, and the page is useful without them.
    if !page.sees_cluster() || client.is_permanently_revoked() {
        return Vec::new();
    }
    match with_page_timeout(fleet.session.operator.policies()).await {
        Ok((_, policies)) => JobSettingsSummary::of_jobs(&PolicyLayers::as_read_by(&policies, client)),
        Err(_) => Vec::new(),
    }
}

pub(super) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Path(name_or_id): Path<String>,
) -> Result<Response, PageError> {
    let operator = &fleet.session.operator;
    let (all_clients, knows_connection) = list_clients(&fleet).await?;
    let chosen = ChosenMachine::among(&all_clients, &name_or_id)?;
    let client = &chosen.client;
    let mut snapshots = with_page_timeout(operator.snapshots(chosen.id)).await?;
    let orders = recent_orders(&fleet, client).await?;
    let domain = domain_name(&fleet, client).await?;
    let settings = job_settings(&fleet, &page, client).await;
    let runs = RunsSection::fetch(&fleet, &page, client).await;

    let now = fleet.now();
    let machine = JudgedMachine::new(client);
    let is_busy = client.lease.is_some()
        || machine.health.running.is_some()
        || machine.health.restoring.is_some()
        || orders.iter().any(|order| order.is_awaited);

    let may_be_attacked = !client.revoked && has_earlier_good_state(&snapshots);
    snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.taken_at()));
    let storage = full_storage(&fleet, &machine.health, snapshots.first()).await;
    let job_names = has_named_job(&snapshots).then(|| JobNames::of_client(client));
    let snapshot_row = |snapshot: &SnapshotRecord| HeldSnapshotRow {
        id: snapshot.id.short(),
        full_id: snapshot.id.to_string(),
        job: job_names.as_ref().map(|names| names.label(snapshot)),
        age: RelativeTime::new(snapshot.taken_at(), now),
    };
    render(&MachinePage {
        facts: machine.facts(now),
        is_not_back: machine.health.is_awaited_since_rebuild,
        may_be_lost: machine.verdict.grade == HealthGrade::Late || (client.revoked && !client.is_permanently_revoked()),
        is_revoked: client.revoked,
        is_paused: machine.is_paused(now),
        refresh_secs: refresh_secs(is_busy, all_clients.len()),
        issues: issue_views(&page, &machine.health, storage),
        jobs: job_cards(JobRow::of_health(&machine.health, now), settings),
        is_report_lost: activity::is_report_lost(&machine.health),
        details: detail_rows(&machine, domain, knows_connection),
        checks: client
            .passed_checks()
            .iter()
            .map(|passed| (RelativeTime::new(passed.at, now), check::scope_text(passed)))
            .collect(),
        guests: client
            .guest_boots()
            .into_iter()
            .map(|boot| (boot.guest, boot.booted_at.map(|at| RelativeTime::new(at, now)), boot.has_failed))
            .collect(),
        pause_dates: pause_dates(now),
        may_be_attacked,
        held: snapshots
            .iter()
            .filter(|snapshot| snapshot.is_before_loss())
            .take(HELD_SNAPSHOTS_MAX)
            .map(snapshot_row)
            .collect(),
        snapshot_count: human::counted(snapshots.len() as u64, "snapshot"),
        orders,
        runs,
        commands: BUTTONS.map(|(label, action)| (label, action.command(&page, &chosen.command_arg, "TAG"))).to_vec(),
        machine: chosen,
        page,
    })
}
