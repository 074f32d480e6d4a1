//! Asks every orchestrator about itself, and runs the cluster's health checks on the answers.
//!
//! Invariant: no step needs a quorum, and the checks are repeated only while they can end within `TIME_BUDGET`.
//! `status` therefore answers within ten seconds in any partition.

use std::time::Duration;

use control::cluster_health::{self, ClusterIssues, IssueFormatters, OrchestratorAnswers, quorum};
use protocol::{failure::Failure, wire};

use super::{ClusterRoster, Operator, RETRY_DELAY};

/// How often the checks run while a finding may be transient. With the delays, this outlasts an election.
const ATTEMPTS: u32 = 6;
/// It leaves time for a last round that is slower than the others, and for the list of machines.
const TIME_BUDGET: Duration = Duration::from_secs(6);

/// The orchestrators' answers, and the health issues that follow from them.
#[derive(Debug)]
pub struct ClusterSurvey {
    /// The orchestrators and their statuses.
    pub roster: ClusterRoster,
    /// Their other answers.
    pub answers: OrchestratorAnswers,
    /// The health issues of the cluster, without those of its clients.
    pub issues: ClusterIssues,
}

impl ClusterSurvey {
    /// Whether backups would go on if any one orchestrator were stopped now.
    pub fn may_lose_one(&self) -> bool {
        quorum::may_lose_one(&self.roster.view(), &self.answers, &self.issues)
    }
}

impl Operator {
    /// Runs the health checks, and repeats them while a finding may be transient.
    #[env::boxed]
    pub async fn survey(&self, wording: &IssueFormatters) -> Result<ClusterSurvey, Failure> {
        let clock = &self.env.clock;
        let deadline = clock.monotonic() + TIME_BUDGET;
        let mut attempt = 1;
        let mut longest = Duration::ZERO;
        loop {
            let began = clock.monotonic();
            let survey = self.survey_once(wording).await?;
            let now = clock.monotonic();
            longest = longest.max(now - began);
            let has_time = now + RETRY_DELAY + longest <= deadline;
            if !survey.issues.is_transient() || attempt >= ATTEMPTS || !has_time {
                self.leave_minority(&survey.roster).await;
                return Ok(survey);
            }
            attempt += 1;
            clock.sleep(RETRY_DELAY).await;
        }
    }

    async fn survey_once(&self, wording: &IssueFormatters) -> Result<ClusterSurvey, Failure> {
        let mut roster = self.roster().await?;
        let (inspections, supported_versions, examinations) = tokio::join!(
            self.call_each_node(&roster, wire::Inspect {}),
            self.call_each_node(&roster, wire::GetVersions {}),
            self.call_each_node(&roster, wire::GetDiagnostics {}),
        );
        // By now the orchestrators have asked the storages, and have noticed a peer that failed just before the start.
        self.refresh_statuses(&mut roster).await;

        let answers = OrchestratorAnswers { inspections, supported_versions, diagnostics: examinations };
        let issues = cluster_health::check_cluster(&roster.view(), &answers, self.env.clock.now(), wording);
        Ok(ClusterSurvey { roster, answers, issues })
    }

    /// Asks again for the status of each orchestrator that has answered.
    async fn refresh_statuses(&self, roster: &mut ClusterRoster) {
        let answering = roster.nodes.iter_mut().filter(|(_, status)| status.is_ok());
        let calls =
            answering.map(|(node, status)| async move { *status = self.call_node(node, wire::Status {}).await });
        futures_util::future::join_all(calls).await;
    }

    /// Makes the next call try another orchestrator, if the connected one is outside the quorum.
    async fn leave_minority(&self, roster: &ClusterRoster) {
        let quorum = quorum::leader_support(&roster.view());
        let link = self.link.report();
        let is_outside = link.connected.as_ref().is_some_and(|node| !quorum.acknowledging.contains(&node.voter));
        if quorum.has_quorum() && is_outside {
            self.link.fail_over(&link).await;
        }
    }

    /// Limits the time for which later calls are retried.
    pub fn limit_retry_budget(&self, timeout: Duration) {
        self.link.limit_retry_budget(timeout);
    }
}
