//! The pages about the cluster itself: its health, its orchestrators, the alerts and the audit log.
//!
//! `health` caches the health checks for all pages, and `alert_targets` has the forms of the Alerts page.

pub(super) mod alert_targets;
pub(super) mod health;

use std::{cmp::Reverse, sync::Arc, time::Duration};

use actors_operator::ClusterSurvey;
use askama::Template;
use axum::{
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use control::{cluster_health::quorum, problem::ProblemText};
use node_admin::{audit, cluster::status, orchestrator};
use node_host::{human, notify, notify::message};
use node_session::error::CliError;
use protocol::{
    failure::Code,
    record::{Storage, Target},
    replicated::Severity,
};

use self::health::{ClusterHealth, serious_issues};
use super::{
    FleetState, SharedFleet,
    machine::standing::JudgedMachine,
    widgets::{IssueView, PagerQuery, RelativeTime, StatusBadge, TablePager, safe_text, severity_tone},
    with_page_timeout, with_timeout,
};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{MessageHtml, PageContext, render},
};

/// The health checks wait several seconds for each round of answers from an orchestrator that is down.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Without a quorum, the machines cannot be listed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);

const UNREACHABLE_HINT: &str = "Start the orchestrators, and check that firewalls pass their UDP port. If they have moved, run \
                                `nuthatch cluster reconnect HOST:PORT`. `nuthatch status` shows the addresses that it tries.";

/// Runs the cluster's health checks. Fails if no orchestrator answers, or if all of them refuse this key.
pub(super) async fn run_health_checks(fleet: &FleetState) -> Result<(ClusterSurvey, Vec<Storage>), PageError> {
    // Any one orchestrator can send the keyset, even without a quorum. The checks would wait most of a minute for it.
    if with_page_timeout(fleet.session.operator.keyset()).await.is_err_and(|error| error.is_temporary()) {
        return Err(CliError::retry("no orchestrator answers").hint(UNREACHABLE_HINT).into());
    }
    let (survey, storages) = with_timeout(CHECK_TIMEOUT, Box::pin(status::check_cluster(&fleet.session))).await?;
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
    issues: Vec<IssueView>,
}

/// The cluster's health issues. During an outage, the fleet page loads them separately.
pub(super) async fn health(State(fleet): SharedFleet, page: PageContext) -> Result<Response, PageError> {
    let issues = ClusterHealth::check(&fleet).await.serious_issues(&page);
    if issues.is_empty() { Ok(StatusCode::NO_CONTENT.into_response()) } else { render(&HealthFragment { issues }) }
}

#[derive(Template)]
#[template(path = "fleet/orchestrators.html")]
struct OrchestratorsPage {
    page: PageContext,
    issues: Vec<IssueView>,
    has_quorum: bool,
    online: usize,
    voters: usize,
    needed: usize,
    maintenance: String,
    clients: String,
    ledger_backup: RelativeTime,
    nodes: Vec<OrchestratorRow>,
    command: CommandLine,
}

struct OrchestratorRow {
    name: String,
    address: String,
    badge: StatusBadge,
    clients: String,
    applied: String,
}

pub(super) async fn orchestrators(State(fleet): SharedFleet, page: PageContext) -> Result<Response, PageError> {
    let (survey, storages) = run_health_checks(&fleet).await?;
    let ClusterSurvey { roster, answers, issues: cluster_issues } = &survey;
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
        let badge = StatusBadge::new(tone, orchestrator::state_word(node, status, is_voter));
        nodes.push(OrchestratorRow {
            name: safe_text(&node.name),
            address: safe_text(&node.address),
            badge,
            clients,
            applied,
        });
    }
    // One machine can be connected to two orchestrators, so their counts cannot be added.
    let machines = with_timeout(CONNECTION_TIMEOUT, Box::pin(fleet.session.operator.clients_with_connections())).await;
    let connected = machines.map(|all_clients| all_clients.iter().filter(|client| client.connected).count() as u64);
    render(&OrchestratorsPage {
        issues: serious_issues(cluster_issues).map(IssueView::of).collect(),
        has_quorum: cluster_issues.can_commit(),
        online: voters.intersection(&roster.answering()).count(),
        voters: voters.len(),
        needed: quorum::quorum_size(voters.len()),
        maintenance: safe_text(&status::maintenance_advice(&survey, &storages)),
        clients: connected.map_or_else(|_| "–".into(), human::count),
        ledger_backup: RelativeTime::or_placeholder(
            answers.ledger_backup().and_then(|backup| backup.at),
            fleet.now(),
            "unknown",
        ),
        nodes,
        command: page.operator_command("cluster status"),
        page,
    })
}

#[derive(Template)]
#[template(path = "fleet/alerts.html")]
struct AlertsPage {
    page: PageContext,
    alerts: Vec<AlertRow>,
    /// Only admins can see the targets.
    targets: Option<Vec<AlertTargetRow>>,
    /// The health issues for which no alert was raised, if there are no alerts at all.
    issues: Vec<IssueView>,
    pager: TablePager,
    command: CommandLine,
}

struct AlertTargetRow {
    name: String,
    shown_name: String,
    /// The recipients or the server, without any secret.
    destination: String,
}

impl AlertTargetRow {
    fn new(target: &Target) -> Self {
        let destination = target.channel.as_ref().and_then(|channel| notify::describe(channel).ok());
        Self {
            name: target.name.clone(),
            shown_name: safe_text(&target.name),
            destination: safe_text(&destination.unwrap_or_default()),
        }
    }
}

struct AlertRow {
    badge: StatusBadge,
    about: String,
    client: Option<String>,
    text: MessageHtml,
    advice: MessageHtml,
    details: Option<MessageHtml>,
    since: RelativeTime,
    notified: String,
}

/// The health issues to show while there are no alerts. Alerts need a target and a grace period, so their absence must
/// not look like good news.
async fn current_issues(fleet: &Arc<FleetState>, page: &PageContext) -> Result<Vec<IssueView>, PageError> {
    let clients = with_page_timeout(fleet.session.operator.clients()).await?;
    let mut current = fleet.health().await.map(|cluster| cluster.serious_issues(page)).unwrap_or_default();
    let unhealthy = clients.iter().filter(|client| JudgedMachine::new(client).verdict.needs_attention()).count() as u64;
    if unhealthy > 0 {
        let verb = if unhealthy == 1 { "needs" } else { "need" };
        let text = format!("{} {verb} attention.", human::counted(unhealthy, "machine"));
        let link = (format!("{}/fleet?show=attention", page.base), "Show the machines");
        current.push(IssueView::new(Severity::Warning, &text, "").with_link(Some(link)));
    }
    Ok(current)
}

pub(super) async fn alerts(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(paged): Query<PagerQuery>,
) -> Result<Response, PageError> {
    let mut all = with_page_timeout(fleet.session.operator.alerts()).await?;
    all.sort_by_key(|alert| (alert.over.is_some(), Reverse(alert.condition.issue.severity), alert.since));
    let pager = TablePager::new(all.len(), &paged.page, &format!("{}/alerts", page.base));
    let mut alerts = Vec::new();
    for alert in &all[pager.range.clone()] {
        let issue = &alert.condition.issue;
        let problem = ProblemText::from(issue);
        alerts.push(AlertRow {
            badge: StatusBadge::new(
                if alert.over.is_some() { "good" } else { severity_tone(issue.severity) },
                message::label(alert),
            ),
            about: safe_text(&alert.condition.about),
            client: alert.condition.client.map(|client| client.to_string()),
            text: MessageHtml::new(&problem.summary()),
            advice: MessageHtml::new(&problem.next_step),
            details: Some(problem.details()).filter(|details| !details.is_empty()).as_deref().map(MessageHtml::new),
            since: RelativeTime::new(alert.since, fleet.now()),
            notified: if alert.notified.is_empty() { "nobody".into() } else { safe_text(&alert.notified.join(", ")) },
        });
    }
    let mut targets = None;
    if page.is_admin() {
        let all = with_page_timeout(fleet.session.operator.alert_targets()).await?;
        targets = Some(all.iter().map(AlertTargetRow::new).collect());
    }
    let issues = if all.is_empty() { current_issues(&fleet, &page).await? } else { Vec::new() };
    render(&AlertsPage { alerts, targets, issues, pager, command: page.operator_command("alert list"), page })
}

#[derive(Template)]
#[template(path = "fleet/audit.html")]
struct AuditPage {
    page: PageContext,
    /// The time, the author, the action and the details of each entry.
    rows: Vec<Vec<String>>,
    pager: TablePager,
    command: CommandLine,
}

pub(super) async fn audit_log(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(paged): Query<PagerQuery>,
) -> Result<Response, PageError> {
    fleet.require_admin("read the audit log", "audit").await?;
    let log = with_page_timeout(audit::FetchedAuditLog::fetch(&fleet.session)).await?.without_intermediate_steps();
    let pager = TablePager::new(log.entry_count(), &paged.page, &format!("{}/audit", page.base));
    let rows = log.newest_rows(pager.range.clone());
    let rows = rows.into_iter().map(|row| row.iter().map(|cell| safe_text(cell)).collect()).collect();
    render(&AuditPage { rows, pager, command: page.operator_command("audit"), page })
}
