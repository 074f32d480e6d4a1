//! The `cluster status` command: queries the orchestrators and prints what `control::cluster_health` finds.

mod json;
#[cfg(test)]
mod tests;
mod text;

use std::{collections::BTreeMap, time::Duration};

use actors_operator::Roster;
use control::{
    cluster_health::{self, Answers, ClusterIssue, ClusterIssues, Verdict, Wording, quorum},
    health::verdict::Coverage,
};
use node_host::text::safe;
use node_session::{
    error::{CliError, Exit},
    lookup::domain,
    options::args::HomeArgs,
    render::{protection, protection::Issue},
    session::OperatorSession,
    storage,
    terminal::{json_help, output::Output},
};
use protocol::{
    ids::ClusterId,
    record::Storage,
    replicated::IssueKind,
    time::UnixMillis,
    wire::{self, PruningStatus, StorageHealth},
};

use super::{view, wording};

/// How often the checks run while a finding may be transient. With the pause, this outlasts an election.
const ATTEMPTS: u32 = 6;
const PAUSE: Duration = Duration::from_millis(500);

/// Show the health of the cluster and what needs attention.
///
/// The first line gives the overall health and the number of protected machines. A machine is protected if it has a
/// complete snapshot and no critical health issue, such as a late backup. Each issue follows with its remedy, and then
/// the space of each storage, the age of its copies and the list of orchestrators.
///
/// On an enrolled machine without an operator's directory, `nuthatch status` shows that machine's backups instead.
///
/// The exit code is 1 if a problem stops some or all backups, for example if there is no quorum, a storage is full or
/// unreachable, or a machine's backups are refused. It is 0 with only warnings, and for a machine that is late, held or
/// damaged but can back up.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<json::Report<'_>>("\
Examples:
  nuthatch cluster status
  nuthatch cluster status --verbose"))]
pub struct Args {
    /// Also show the keyset, the cluster version and the Raft state of each orchestrator.
    #[arg(short, long)]
    verbose: bool,
    /// The operator's directory.
    #[command(flatten)]
    pub home: HomeArgs,
}

/// Everything that the command reports.
struct Status {
    cluster: ClusterId,
    roster: Roster,
    answers: Answers,
    cluster_issues: ClusterIssues,
    may_lose_one: bool,
    coverage: Option<Coverage>,
    /// The number of clients with each verdict, if the clients could be listed.
    client_counts: Option<BTreeMap<String, u64>>,
    client_issues: Vec<Issue>,
    pruning: Option<PruningStatus>,
    storages: Vec<Storage>,
    now: UnixMillis,
}

impl Status {
    fn verdict(&self) -> Verdict {
        self.cluster_issues.verdict(self.coverage)
    }
}

/// Runs `cluster status`. It fails if some or all backups cannot be made now.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let status = OperatorSession::with(&args.home, gather).await?;
    output.result_with_advice(json::Report::of(&status), || text::render(&status, args.verbose));
    // The text already lists the issues.
    if output.is_json() {
        status.cluster_issues.problems().for_each(|problem| output.note(&format!("Problem: {}", line(problem))));
        status.cluster_issues.warnings().for_each(|warning| output.note(&format!("Note: {}", line(warning))));
        status.client_issues.iter().for_each(|issue| output.note(&issue.line()));
    }
    Ok(if status.verdict().stops_backups() { Exit::Failed } else { Exit::Success })
}

/// A finding and its next step on one line, escaped.
fn line(issue: &ClusterIssue) -> String {
    safe(&issue.to_string()).into_owned()
}

/// Runs all health checks of the cluster, without those of its clients.
pub async fn check_cluster(session: &OperatorSession) -> Result<(Roster, Answers, ClusterIssues), CliError> {
    let (roster, answers, mut cluster_issues) = check_until_stable(session, &wording()).await?;
    // The status is most needed when little answers, so a failure here is no reason to withhold it.
    if let (Ok(domains), Ok(storages)) = tokio::join!(domain::domains(session), storage::storages(session)) {
        cluster_issues.check_configuration(&storages, &domains);
    }
    Ok((roster, answers, cluster_issues))
}

/// The space and the copies of each storage. The list is empty if the orchestrators run an older program.
pub fn storages(roster: &Roster) -> Vec<StorageHealth> {
    view(roster).storages()
}

/// Says whether an orchestrator can be stopped now.
pub fn maintenance_advice(roster: &Roster, cluster_issues: &ClusterIssues) -> &'static str {
    if quorum::may_lose_one(&view(roster), cluster_issues) {
        "Any one orchestrator can be stopped now, for example for an upgrade."
    } else if quorum::tolerated_failures(roster.voters().len()) == 0 {
        "If an orchestrator goes down, backups pause until it is back. A cluster of three would keep working."
    } else {
        "Avoid stopping an orchestrator now: the cluster has none to spare."
    }
}

async fn gather(session: &OperatorSession) -> Result<Status, CliError> {
    let (mut roster, answers, mut cluster_issues) = check_cluster(session).await?;
    let mut clients = None;
    let mut pruning = None;
    // Without a quorum, these calls would wait for one.
    if cluster_issues.can_commit() {
        match session.operator.clients().await {
            Ok(all) => {
                session.operator.count_clients_once(&mut roster, all.len()).await;
                clients = Some(all);
            }
            Err(failure) => {
                cluster_issues.raise(
                    IssueKind::Network,
                    format!("The health of the clients is unknown ({failure})."),
                    "Run this command again.",
                );
            }
        }
        // Older orchestrators do not know this call.
        pruning = session.operator.pruning().await.ok();
    }
    let may_lose_one = quorum::may_lose_one(&view(&roster), &cluster_issues);
    Ok(Status {
        cluster: ClusterId::of_root(&session.operator.trust().root),
        roster,
        answers,
        cluster_issues,
        may_lose_one,
        coverage: clients.as_deref().and_then(Coverage::of),
        client_counts: clients.as_deref().map(protection::counts),
        client_issues: clients.as_deref().map(protection::issues).unwrap_or_default(),
        pruning,
        storages: storage::storages(session).await.unwrap_or_default(),
        now: session.env().clock.now(),
    })
}

/// Runs the health checks, and repeats them while a finding may be transient.
async fn check_until_stable(
    session: &OperatorSession,
    wording: &Wording,
) -> Result<(Roster, Answers, ClusterIssues), CliError> {
    let mut attempt = 1;
    loop {
        let mut roster = session.operator.roster().await?;
        let (inspections, supported_versions, examinations) = tokio::join!(
            session.operator.ask_each(&roster, wire::Inspect {}),
            session.operator.ask_each(&roster, wire::GetVersions {}),
            session.operator.ask_each(&roster, wire::GetDiagnostics {}),
        );
        // Those calls have made the orchestrators ask the storages, so a second status has their current space. It is
        // not worth waiting again for an orchestrator that is offline.
        if roster.nodes.iter().all(|(_, status)| status.is_ok()) {
            let statuses = session.operator.ask_each(&roster, wire::Status {}).await;
            roster.nodes.iter_mut().zip(statuses).for_each(|((_, known), status)| *known = status);
        }
        let answers = Answers { inspections, supported_versions, examinations };
        let cluster_issues = cluster_health::check(&view(&roster), &answers, session.env().clock.now(), wording);
        if !cluster_issues.is_transient() || attempt >= ATTEMPTS {
            return Ok((roster, answers, cluster_issues));
        }
        attempt += 1;
        session.env().clock.sleep(PAUSE).await;
    }
}
