//! The `cluster status` command: queries the orchestrators and prints what `control::cluster_health` finds.

mod json;
mod local_disk;
#[cfg(test)]
mod tests;
mod text;

use std::{collections::BTreeMap, time::Duration};

use actors_operator::{ClusterRoster, ClusterSurvey};
use control::{
    cluster_health::{
        ClusterIssue, ClusterIssues, ClusterVerdict, OrchestratorAnswers, quorum,
        redundancy::{SinglePointOfFailure, single_points},
    },
    health::verdict::FleetCoverage,
    problem::ProblemText,
};
use node_host::text::escape_controls;
use node_session::{
    error::{CliError, CommandExit},
    lookup::domain,
    options::args::HomeArgs,
    render::{protection, protection::IssueText},
    session::OperatorSession,
    storage,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    ids::ClusterId,
    record::Storage,
    replicated::IssueKind,
    time::UnixMillis,
    wire::{PruningStatus, StorageHealth},
};

use super::human_wording;

/// The time for which a call is retried. It outlasts an election, and lets the command answer within ten seconds.
const RETRY_BUDGET: Duration = Duration::from_secs(4);

/// Show the health of the cluster and what needs attention.
///
/// The first line gives the overall health and the number of protected machines. A machine is protected if it has a
/// complete snapshot with files, no torn file and no critical issue, such as a late backup. Each issue follows with its
/// next step, and then the space of each storage, the age of its copies and the list of orchestrators. With several
/// orchestrators, the last lines say whether one can be stopped, and name any single point of failure.
///
/// On an enrolled machine without an operator's directory, `nuthatch status` shows that machine's backups instead.
///
/// The exit code is 1 if a problem stops some or all backups, for example if there is no quorum, a storage is full or
/// unreachable, or a machine's backups are refused. It is 0 with only warnings, and for a machine that is late, held or
/// damaged but can back up.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<json::ClusterStatusReport<'_>>("\
Examples:
  nuthatch cluster status
  nuthatch cluster status --verbose"))]
pub struct ClusterStatusArgs {
    /// Also show other causes and further steps for each issue, and the state of the ledger and of Raft.
    #[arg(short, long)]
    verbose: bool,
    /// The operator's directory.
    #[command(flatten)]
    pub home: HomeArgs,
}

/// Everything that the command reports.
struct ClusterOverview {
    cluster: ClusterId,
    roster: ClusterRoster,
    answers: OrchestratorAnswers,
    cluster_issues: ClusterIssues,
    may_lose_one: bool,
    single_points: Vec<SinglePointOfFailure>,
    maintenance_advice: String,
    coverage: Option<FleetCoverage>,
    /// The number of clients with each verdict, if the clients could be listed.
    client_counts: Option<BTreeMap<String, u64>>,
    client_issues: Vec<IssueText>,
    pruning: Option<PruningStatus>,
    storages: Vec<Storage>,
    /// Whether this directory has the root key, and no confirmed sheet has it with all locations.
    lacks_sheet: bool,
    now: UnixMillis,
}

impl ClusterOverview {
    fn verdict(&self) -> ClusterVerdict {
        self.cluster_issues.verdict(self.coverage)
    }
}

/// Runs `cluster status`. It fails if some or all backups cannot be made now.
pub async fn run(args: ClusterStatusArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let status = OperatorSession::with(&args.home, gather_status).await?;
    output.result_with_advice(json::ClusterStatusReport::of(&status), || text::render(&status, args.verbose));
    // The text already lists the issues.
    if output.is_json() {
        for issue in status.cluster_issues.problems() {
            output.note(&IssueText::new("Problem: ", &issue.problem()).line());
        }
        for issue in status.cluster_issues.warnings() {
            output.note(&IssueText::new("Note: ", &issue.problem()).line());
        }
        for issue in &status.client_issues {
            output.note(&issue.line());
        }
    }
    Ok(if status.verdict().stops_backups() { CommandExit::Failed } else { CommandExit::Success })
}

/// A finding and all its advice on one line, escaped.
fn issue_line(issue: &ClusterIssue) -> String {
    escape_controls(&issue.to_string()).into_owned()
}

/// Runs all health checks of the cluster, without those of its clients. Also returns the storages.
#[env::boxed]
pub async fn check_cluster(session: &OperatorSession) -> Result<(ClusterSurvey, Vec<Storage>), CliError> {
    let mut survey = session.operator.survey(&human_wording()).await?;
    let (domains, storages) = tokio::join!(domain::domains(session), storage::storages(session));
    // The status is most needed when little answers, so a failure here is no reason to withhold it.
    if let (Ok(domains), Ok(storages)) = (&domains, &storages) {
        survey.issues.check_configuration(storages, domains);
        local_disk::explain_outages(&mut survey.issues, storages, session);
    }
    Ok((survey, storages.unwrap_or_default()))
}

/// The space and the copies of each storage.
pub fn storage_health(roster: &ClusterRoster) -> Vec<StorageHealth> {
    roster.view().storages()
}

/// Says whether an orchestrator can be stopped now, and what would still stop backups. Names are unescaped.
pub fn maintenance_advice(survey: &ClusterSurvey, storages: &[Storage]) -> String {
    if quorum::tolerated_failures(survey.roster.voters().len()) == 0 {
        return "If an orchestrator goes down, backups pause until it is back. A cluster of three would keep working."
            .into();
    }
    if !survey.may_lose_one() {
        return "Avoid stopping an orchestrator now: the cluster has none to spare.".into();
    }

    let points: Vec<String> = single_points(&survey.roster.view(), storages).iter().map(ToString::to_string).collect();
    let remaining = match &points[..] {
        [] => return "Any one orchestrator can be stopped now, for example for an upgrade.".into(),
        [only] => format!("a single point of failure remains: {only}. Backups pause while it is down"),
        _ => format!("single points of failure remain: {}. Backups pause while one is down", points.join("; ")),
    };
    format!("Any one orchestrator can be stopped without losing the quorum, but {remaining}.")
}

/// Surveys the cluster, and adds the health of the clients and the state of pruning if there is a quorum.
async fn gather_status(session: &OperatorSession) -> Result<ClusterOverview, CliError> {
    session.operator.limit_retry_budget(RETRY_BUDGET);
    let (mut survey, mut storages) = check_cluster(session).await?;
    let mut clients = None;
    let mut pruning = None;
    // Without a quorum, these calls would wait for one.
    if survey.issues.can_commit() {
        match session.operator.clients().await {
            Ok(listed_clients) => {
                session.operator.count_clients_once(&mut survey.roster, listed_clients.len()).await;
                clients = Some(listed_clients);
                // The rest of the status is useful without it.
                pruning = session.operator.pruning_status().await.ok();
            }
            Err(failure) => {
                // The quorum may have been lost since the survey.
                (survey, storages) = check_cluster(session).await?;
                let problem = ProblemText::new("The health of the clients is unknown.").error(&failure.to_string());
                survey.issues.add(problem.step("Run this command again.").into_issue(IssueKind::Network));
            }
        }
    }

    Ok(ClusterOverview {
        cluster: ClusterId::of_root(&session.operator.trust().root),
        may_lose_one: survey.may_lose_one(),
        single_points: single_points(&survey.roster.view(), &storages),
        maintenance_advice: maintenance_advice(&survey, &storages),
        roster: survey.roster,
        answers: survey.answers,
        cluster_issues: survey.issues,
        coverage: clients.as_deref().and_then(FleetCoverage::of),
        client_counts: clients.as_deref().map(protection::verdict_counts),
        client_issues: clients.as_deref().map(protection::issues).unwrap_or_default(),
        pruning,
        lacks_sheet: !storages.is_empty() && session.home.lacks_sheet(&storages),
        storages,
        now: session.env().clock.now(),
    })
}
