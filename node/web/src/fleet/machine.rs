//! The page of one machine: its health issues, its running backup, its jobs, its snapshots and its orders.

use std::time::Duration;

use askama::Template;
use axum::{
    extract::{Path, Query, State},
    response::Response,
};
use control::{
    health::verdict::Grade,
    policy::Layers,
    snapshots::{JobNames, has_named_job},
};
use node_admin::{
    client::summary,
    order::{Authors, answer_text, describe_restore, outcome, task_name},
};
use node_host::{human, text};
use node_session::{
    keys::custody,
    lookup::domain::domains,
    render::{activity, check, jobs::JobRow},
};
use protocol::{
    record::{Order, Selector},
    replicated::{PassedCheck, SnapshotRecord},
    time::UnixMillis,
    wire::{ClientStatus, OrderStatus},
};

use super::{
    Fleet, Shared,
    chosen::Chosen,
    holds::release_command,
    machine_actions::{Action, pause_dates},
    read, read_within,
    runs::Runs,
    simple_settings::Summary,
    standing::{Facts, Machine},
    widgets::{Badge, Issue, Moment, Paged, Pager, label, shown},
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{Page, Prose, render},
};

/// The most recent orders that the page lists.
const ORDERS_MAX: usize = 5;
/// The most held snapshots that are offered above the table, which marks all of them.
const HELD_MAX: usize = 10;
/// Only all orchestrators together know whether a client is connected. The page does not wait for one that is down.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(1500);

/// The page updates quickly for this long after an order. A machine that has not started it by then is probably offline.
const AWAIT_SECS: u64 = 120;
/// Each update lists all clients, so it waits one more second for this many of them.
const CLIENTS_PER_SECOND: usize = 1000;

/// The label of each action whose command the page shows.
const BUTTONS: [(&str, Action); 8] = [
    ("Back up now", Action::Backup),
    ("Verify", Action::Verify),
    ("Pause", Action::Pause),
    ("Resume", Action::Resume),
    ("Diagnose", Action::Diagnose),
    ("Silence alerts (admins)", Action::Silence),
    ("Add a tag (admins)", Action::Tag),
    ("Revoke (admins)", Action::Revoke),
];

/// The seconds between two updates of a page that lists all clients.
pub(super) fn refresh_secs(is_busy: bool, clients: usize) -> usize {
    let least = if is_busy { 2 } else { 15 };
    (least + clients / CLIENTS_PER_SECOND).min(30)
}

#[derive(Template)]
#[template(path = "fleet/machine.html")]
struct MachinePage {
    page: Page,
    machine: Chosen,
    facts: Facts,
    /// Whether the machine is late, or waits for a replacement.
    may_be_lost: bool,
    is_revoked: bool,
    is_paused: bool,
    /// The seconds between two updates of the page.
    refresh_secs: usize,
    issues: Vec<Issue>,
    /// Empty for a machine without named jobs.
    jobs: Vec<JobRow>,
    /// Whether its checks are unknown, as after a rebuild.
    is_report_lost: bool,
    /// Whether the table of snapshots has a column for their jobs.
    shows_jobs: bool,
    details: Vec<(&'static str, String)>,
    /// The last passed check of each location, and what it read.
    checks: Vec<(Moment, String)>,
    /// The settings of each job. It is empty if the policies cannot be read.
    settings: Vec<Summary>,
    /// The first and the last date on which a pause can end.
    pause_dates: (String, String),
    held: Vec<SnapshotRow>,
    snapshot_count: String,
    snapshots: Vec<SnapshotRow>,
    pager: Pager,
    orders: Vec<OrderRow>,
    runs: Option<Runs>,
    commands: Vec<(&'static str, CommandLine)>,
}

struct SnapshotRow {
    id: String,
    full_id: String,
    job: String,
    time: String,
    age: Moment,
    added: String,
    is_complete: bool,
    is_held: bool,
}

struct OrderRow {
    task: String,
    given: Moment,
    author: String,
    badge: Badge,
    outcome: String,
    /// The machine's own error messages, which only the key that gave the order can decrypt.
    details: Option<String>,
    /// The source, the destination and the next step of a restore.
    notes: Vec<Prose>,
    /// Whether the result may arrive at any moment.
    is_awaited: bool,
}

impl MachinePage {
    /// The link that restores a snapshot: the Restore pages if the server runs on this machine, and otherwise the form
    /// that orders the machine to restore.
    fn restore_href(&self, snapshot: &SnapshotRow) -> String {
        let is_own = self.page.is_own_machine(self.machine.id);
        let path = if is_own { "/restore".into() } else { self.machine.path("/restore") };
        format!("{}{path}?snapshot={}", self.page.base, snapshot.full_id)
    }

    fn release_command(&self, snapshot: &SnapshotRow) -> CommandLine {
        release_command(&self.page, &self.machine, Some(&snapshot.id))
    }
}

impl SnapshotRow {
    fn new(snapshot: &SnapshotRecord, names: &JobNames, now: UnixMillis) -> Self {
        Self {
            id: snapshot.id.short(),
            full_id: snapshot.id.to_string(),
            job: names.label(snapshot),
            time: human::time(snapshot.taken_at()),
            age: Moment::new(snapshot.taken_at(), now),
            added: human::bytes(snapshot.commit.bytes_stored),
            is_complete: snapshot.commit.complete,
            is_held: snapshot.is_held(),
        }
    }
}

impl OrderRow {
    fn new(fleet: &Fleet, client: &ClientStatus, order: &Order, status: &OrderStatus, authors: &Authors) -> Self {
        let now = fleet.now();
        let answer = status.clients.first().and_then(|(_, _, answer)| answer.as_ref());
        let run = answer.map(|answer| answer.run);
        let details = answer.and_then(|answer| fleet.details(answer.details.as_ref()?));
        let details = details.filter(|it| !it.trim().is_empty()).map(|it| text::printable(it.trim()).into_owned());
        let is_running = run.is_none() && control::orders::is_running(order, client, true, now);
        let is_awaited = is_running || (run.is_none() && now < order.given.plus_secs(AWAIT_SECS));
        let badge = match run {
            Some(run) if run.failed.is_some() => Badge::new("critical", "failed"),
            Some(_) => match node_admin::order::backup_outcome(order.task, answer) {
                None | Some(control::run_outcome::RunOutcome::Complete) => Badge::new("good", "done"),
                Some(outcome) => Badge::new("warning", outcome.name()),
            },
            None if is_running => Badge::new("info", "running"),
            None if now < order.expires => Badge::new("info", "pending"),
            None => Badge::new("neutral", "expired"),
        };
        let task = label(&task_name(order.task).replace('-', " "));
        let given = Moment::new(order.given, now);
        let outcome = answer.map(|answer| answer_text(order.task, answer)).unwrap_or_default();
        let notes = describe_restore(order, status).iter().map(|note| Prose::new(note)).collect();
        Self { task, given, author: shown(&authors.name(status)), badge, outcome, details, notes, is_awaited }
    }
}

/// The label and the value of each known fact about a machine. The state "offline" is left out unless
/// `knows_connection`, because the machine may be connected to an orchestrator that did not answer.
fn details(machine: &Machine<'_>, domain: Option<String>, knows_connection: bool) -> Vec<(&'static str, String)> {
    let client = machine.client;
    let health = &machine.health;
    let state = Some(summary::state(client)).filter(|state| knows_connection || *state != "offline");
    let report = health.report.as_ref();
    let rows = [
        ("State", state.map(label)),
        ("Last report", report.map(|(at, _)| human::time(*at))),
        (
            "Last failure",
            report.and_then(|(_, it)| it.backup).filter(|run| run.failed.is_some()).map(|run| label(&outcome(run))),
        ),
        ("System", summary::system(client)),
        ("Version", report.map(|(_, report)| report.agent.clone())),
        ("Late after", health.overdue_secs.map(|seconds| human::roughly(seconds.saturating_mul(1000)))),
        ("Silenced until", health.silence().map(|silence| human::time(silence.until))),
        ("Domain", domain),
        ("Owner", Some(label(summary::owner(client)))),
        ("Recovery", Some(label(custody::recovery(client.custody(), client.health().as_ref())))),
        ("Enrolled", Some(human::time(client.enrollment.at))),
        ("Id", Some(client.enrollment.client.short())),
    ];
    rows.into_iter().filter_map(|(name, value)| Some((name, shown(&value?)))).collect()
}

/// Returns all clients, and whether it is known which of them are connected.
async fn list_clients(fleet: &Fleet) -> Result<(Vec<ClientStatus>, bool), PageError> {
    let operator = &fleet.session.operator;
    let (all, knows_connection) = match read_within(CONNECTION_TIMEOUT, Box::pin(operator.clients_anywhere())).await {
        Ok(all) => (all, true),
        Err(_) => (read(operator.clients()).await?, false),
    };
    Ok((fleet.sample.with_days(all), knows_connection))
}

/// The latest orders that were given to this client alone, newest first.
async fn recent_orders(fleet: &Fleet, client: &ClientStatus) -> Result<Vec<OrderRow>, PageError> {
    let mut orders = read(fleet.session.operator.orders(None)).await?;
    orders.retain(|(order, _)| order.to == Selector::Client(client.enrollment.client));
    orders.reverse();
    orders.truncate(ORDERS_MAX);

    let statuses: Vec<&OrderStatus> = orders.iter().map(|(_, status)| status).collect();
    let authors = Authors::of(&fleet.session, &statuses).await;
    Ok(orders.iter().map(|(order, status)| OrderRow::new(fleet, client, order, status, &authors)).collect())
}

/// The name of the client's domain. None if the cluster has only one.
async fn domain_name(fleet: &Fleet, client: &ClientStatus) -> Result<Option<String>, PageError> {
    let domains = read(domains(&fleet.session)).await?;
    if domains.len() <= 1 {
        return Ok(None);
    }
    Ok(domains.into_iter().find(|domain| domain.id == client.enrollment.domain).map(|domain| domain.name))
}

async fn job_settings(fleet: &Fleet, page: &Page, client: &ClientStatus) -> Vec<Summary> {
    // An owner may not read the policies, and the page is useful without them.
    if !page.sees_cluster() || client.is_ended() {
        return Vec::new();
    }
    match read(fleet.session.operator.policies()).await {
        Ok((_, policies)) => Summary::of_jobs(&Layers::as_read_by(&policies, client)),
        Err(_) => Vec::new(),
    }
}

pub(super) async fn show(
    State(fleet): Shared,
    page: Page,
    Path(wanted): Path<String>,
    Query(paged): Query<Paged>,
) -> Result<Response, PageError> {
    let operator = &fleet.session.operator;
    let (all, knows_connection) = list_clients(&fleet).await?;
    let chosen = Chosen::among(&all, &wanted)?;
    let client = &chosen.client;
    let mut snapshots = read(operator.snapshots(chosen.id)).await?;
    let orders = recent_orders(&fleet, client).await?;
    let domain = domain_name(&fleet, client).await?;
    let settings = job_settings(&fleet, &page, client).await;
    let runs = Runs::fetch(&fleet, &page, client).await;

    let now = fleet.now();
    let machine = Machine::new(client);
    let is_busy = client.lease.is_some()
        || machine.health.running().is_some()
        || machine.health.restoring().is_some()
        || orders.iter().any(|order| order.is_awaited);

    snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.taken_at()));
    let pager = Pager::new(snapshots.len(), &paged.page, &format!("{}/fleet/{}", page.base, chosen.id));
    let names = JobNames::of_client(client);
    let snapshot_row = |snapshot: &SnapshotRecord| SnapshotRow::new(snapshot, &names, now);
    let check_row = |passed: &PassedCheck| (Moment::new(passed.at, now), check::scope_text(passed));
    render(&MachinePage {
        facts: machine.facts(now),
        may_be_lost: machine.verdict.grade == Grade::Late || (client.revoked && !client.is_ended()),
        is_revoked: client.revoked,
        is_paused: machine.is_paused(now),
        refresh_secs: refresh_secs(is_busy, all.len()),
        issues: machine.health.issues.iter().map(|it| Issue::new(it.severity, &it.text, &it.advice)).collect(),
        jobs: JobRow::of_health(&machine.health, now),
        is_report_lost: activity::is_report_lost(&machine.health),
        shows_jobs: has_named_job(&snapshots),
        details: details(&machine, domain, knows_connection),
        checks: client.passed_checks().iter().map(check_row).collect(),
        settings,
        pause_dates: pause_dates(now),
        held: snapshots.iter().filter(|snapshot| snapshot.is_held()).take(HELD_MAX).map(snapshot_row).collect(),
        snapshot_count: human::count(snapshots.len() as u64),
        snapshots: snapshots[pager.range.clone()].iter().map(snapshot_row).collect(),
        pager,
        orders,
        runs,
        commands: BUTTONS.map(|(label, action)| (label, action.command(&page, &chosen.word, "TAG"))).to_vec(),
        machine: chosen,
        page,
    })
}
