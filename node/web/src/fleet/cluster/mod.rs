//! The pages about the cluster itself: its health, its orchestrators, the alerts and the audit log.
//!
//! `health` caches the health checks for all pages, and `alert_targets` has the forms of the Alerts page.

pub(super) mod alert_targets;
pub(super) mod health;

use std::{cmp::Reverse, sync::Arc, time::Duration};

use actors_operator::Survey;
use askama::Template;
use axum::{
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use control::{cluster_health::quorum, problem::Problem};
use node_admin::{audit, cluster::status, orchestrator};
use node_host::{human, notify, notify::message};
use node_session::error::CliError;
use protocol::{
    failure::Code,
    record::{Storage, Target},
    replicated::Severity,
};

use self::health::{ClusterHealth, issues};
use super::{
    Fleet, Shared,
    machine::standing::Machine,
    read, read_within,
    widgets::{Badge, Issue, Moment, Paged, Pager, shown, tone},
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{Page, Prose, render},
};

/// The health checks wait several seconds for each round of answers from an orchestrator that is down.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Without a quorum, the machines cannot be listed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);

const UNREACHABLE_HINT: &str = "Start the orchestrators, and check that firewalls pass their UDP port. If they have moved, run \
                                `nuthatch cluster reconnect HOST:PORT`. `nuthatch status` shows the addresses that it tries.";

/// Runs the cluster's health checks. Fails if no orchestrator answers, or if all of them refuse this key.
pub(super) async fn check(fleet: &Fleet) -> Result<(Survey, Vec<Storage>), PageError> {
    // Any one orchestrator can send the keyset, even without a quorum. The checks would wait most of a minute for it.
    if read(fleet.session.operator.keyset()).await.is_err_and(|error| error.is_temporary()) {
        return Err(CliError::retry("no orchestrator answers").hint(UNREACHABLE_HINT).into());
    }
    let (survey, storages) = read_within(CHECK_TIMEOUT, Box::pin(status::check_cluster(&fleet.session))).await?;
    // To the checks, orchestrators that refuse to answer would look like orchestrators that are down.
    let mut statuses = survey.roster.nodes.iter().map(|(_, status)| status);
    let have_all_refused = statuses.all(|status| status.as_ref().is_err_and(|failure| failure.code == Code::Denied));
    if have_all_refused {
        return Err(CliError::denied("only admins, operators and viewers can see the orchestrators").into());
    }
    Ok((survey, storages))
}

#[derive(Template)]
#[template(path = "fleet/health.html")]
struct HealthFragment {
    issues: Vec<Issue>,
}

/// The cluster's health issues. During an outage, the fleet page loads them separately.
pub(super) async fn health(State(fleet): Shared) -> Result<Response, PageError> {
    let issues = issues(&ClusterHealth::check(&fleet).await.cluster_issues);
    if issues.is_empty() { Ok(StatusCode::NO_CONTENT.into_response()) } else { render(&HealthFragment { issues }) }
}

#[derive(Template)]
#[template(path = "fleet/orchestrators.html")]
struct OrchestratorsPage {
    page: Page,
    issues: Vec<Issue>,
    has_quorum: bool,
    online: usize,
    voters: usize,
    needed: usize,
    maintenance: String,
    clients: String,
    ledger_backup: Moment,
    nodes: Vec<NodeRow>,
    command: CommandLine,
}

struct NodeRow {
    name: String,
    address: String,
    badge: Badge,
    clients: String,
    applied: String,
}

pub(super) async fn orchestrators(State(fleet): Shared, page: Page) -> Result<Response, PageError> {
    let (survey, storages) = check(&fleet).await?;
    let Survey { roster, answers, issues: cluster_issues } = &survey;
    let voters = roster.voters();
    let mut nodes = Vec::new();
    for (node, status) in &roster.nodes {
        let is_voter = voters.contains(&node.id());
        let tone = match (status, is_voter) {
            (Err(_), _) => "critical",
            (Ok(status), true) if status.leader.is_some() => "good",
            (Ok(_), _) => "warning",
        };
        let [clients, applied] = status.as_ref().map_or_else(
            |_| ["–".into(), "–".into()],
            |status| [status.clients_connected, status.applied].map(human::count),
        );
        let badge = Badge::new(tone, orchestrator::state(node, status, is_voter));
        nodes.push(NodeRow { name: shown(&node.name), address: shown(&node.address), badge, clients, applied });
    }
    // One machine can be connected to two orchestrators, so their counts cannot be added.
    let machines = read_within(CONNECTION_TIMEOUT, Box::pin(fleet.session.operator.clients_anywhere())).await;
    let connected = machines.map(|all_clients| all_clients.iter().filter(|client| client.connected).count() as u64);
    render(&OrchestratorsPage {
        issues: issues(cluster_issues),
        has_quorum: cluster_issues.can_commit(),
        online: voters.intersection(&roster.answering()).count(),
        voters: voters.len(),
        needed: quorum::size(voters.len()),
        maintenance: shown(&status::maintenance_advice(&survey, &storages)),
        clients: connected.map_or_else(|_| "–".into(), human::count),
        ledger_backup: Moment::or(answers.ledger_backup().and_then(|backup| backup.at), fleet.now(), "unknown"),
        nodes,
        command: page.operator_command("cluster status"),
        page,
    })
}

#[derive(Template)]
#[template(path = "fleet/alerts.html")]
struct AlertsPage {
    page: Page,
    alerts: Vec<AlertRow>,
    /// Only admins can see the targets.
    targets: Option<Vec<TargetRow>>,
    /// The health issues for which no alert was raised, if there are no alerts at all.
    issues: Vec<Issue>,
    pager: Pager,
    command: CommandLine,
}

struct TargetRow {
    name: String,
    shown_name: String,
    /// The recipients or the server, without any secret.
    destination: String,
}

impl TargetRow {
    fn new(target: &Target) -> Self {
        let destination = target.channel.as_ref().and_then(|channel| notify::describe(channel).ok());
        Self {
            name: target.name.clone(),
            shown_name: shown(&target.name),
            destination: shown(&destination.unwrap_or_default()),
        }
    }
}

struct AlertRow {
    badge: Badge,
    about: String,
    client: Option<String>,
    text: Prose,
    advice: Prose,
    details: Option<Prose>,
    since: Moment,
    notified: String,
}

/// The health issues to show while there are no alerts. Alerts need a target and a grace period, so their absence must
/// not look like good news.
async fn current_issues(fleet: &Arc<Fleet>) -> Result<Vec<Issue>, PageError> {
    let clients = read(fleet.session.operator.clients()).await?;
    let mut current = fleet.health().await.map(|cluster| issues(&cluster.cluster_issues)).unwrap_or_default();
    let unhealthy = clients.iter().filter(|client| Machine::new(client).verdict.needs_attention()).count() as u64;
    if unhealthy > 0 {
        let text = format!("The fleet page shows {} with a health issue.", human::counted(unhealthy, "machine"));
        current.push(Issue::new(Severity::Warning, &text, ""));
    }
    Ok(current)
}

pub(super) async fn alerts(
    State(fleet): Shared,
    page: Page,
    Query(paged): Query<Paged>,
) -> Result<Response, PageError> {
    let mut all = read(fleet.session.operator.alerts()).await?;
    all.sort_by_key(|alert| (alert.over.is_some(), Reverse(alert.condition.issue.severity), alert.since));
    let pager = Pager::new(all.len(), &paged.page, &format!("{}/alerts", page.base));
    let mut alerts = Vec::new();
    for alert in &all[pager.range.clone()] {
        let issue = &alert.condition.issue;
        let problem = Problem::from(issue);
        alerts.push(AlertRow {
            badge: Badge::new(if alert.over.is_some() { "good" } else { tone(issue.severity) }, message::label(alert)),
            about: shown(&alert.condition.about),
            client: alert.condition.client.map(|client| client.to_string()),
            text: Prose::new(&problem.summary()),
            advice: Prose::new(&problem.next_step),
            details: Some(problem.details()).filter(|details| !details.is_empty()).as_deref().map(Prose::new),
            since: Moment::new(alert.since, fleet.now()),
            notified: if alert.notified.is_empty() { "nobody".into() } else { shown(&alert.notified.join(", ")) },
        });
    }
    let mut targets = None;
    if page.is_admin() {
        let all = read(fleet.session.operator.targets()).await?;
        targets = Some(all.iter().map(TargetRow::new).collect());
    }
    let issues = if all.is_empty() { current_issues(&fleet).await? } else { Vec::new() };
    render(&AlertsPage { alerts, targets, issues, pager, command: page.operator_command("alert list"), page })
}

#[derive(Template)]
#[template(path = "fleet/audit.html")]
struct AuditPage {
    page: Page,
    /// The time, the author, the action and the details of each entry.
    rows: Vec<Vec<String>>,
    pager: Pager,
    command: CommandLine,
}

pub(super) async fn audit_log(
    State(fleet): Shared,
    page: Page,
    Query(paged): Query<Paged>,
) -> Result<Response, PageError> {
    fleet.require_admin("read the audit log", "audit").await?;
    let log = read(audit::Log::fetch(&fleet.session)).await?.without_intermediate_steps();
    let pager = Pager::new(log.count(), &paged.page, &format!("{}/audit", page.base));
    let rows = log.newest_rows(pager.range.clone());
    let rows = rows.into_iter().map(|row| row.iter().map(|cell| shown(cell)).collect()).collect();
    render(&AuditPage { rows, pager, command: page.operator_command("audit"), page })
}
