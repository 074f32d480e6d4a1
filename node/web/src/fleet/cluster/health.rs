//! The cluster's health for the fleet page. The checks can be slow, so they run in the background, one at a time.

use std::{sync::Arc, time::Duration};

use actors_operator::ClusterSurvey;
use axum::http::StatusCode;
use control::cluster_health::{ClusterIssue, ClusterIssues};
use node_admin::{cluster::status, storage::check_roster_needs_no_trash};
use node_session::sheet::ClusterSheet;
use protocol::{
    ids::RepositoryId,
    record::Storage,
    replicated::{HealthIssue, IssueKind, Severity},
    wire::{GetCopies, StorageCopies, StorageHealth},
};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, timeout},
};

use crate::{
    fleet::{FleetState, storage::freeing, widgets::IssueView, with_page_timeout},
    page::PageContext,
};

/// The checks send requests to every storage, so all pages share a result for this long.
const FRESH_FOR: Duration = Duration::from_secs(5);
/// The time that a page waits for a new result.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// An older result says too little about the present to be shown, even while a check is running.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The result of one check.
#[derive(Default)]
pub(crate) struct ClusterHealth {
    pub(crate) cluster_issues: ClusterIssues,
    pub(crate) storages: Vec<StorageHealth>,
    /// `None` if no orchestrator has said.
    pub(crate) has_alert_target: Option<bool>,
    /// Whether this directory has the root key, and no current sheet is confirmed.
    pub(crate) lacks_sheet: bool,
    pub(crate) copies: Vec<StorageCopies>,
    pub(crate) records: Vec<Storage>,
    /// Whether an orchestrator reports a deletion that may have to be undone.
    pub(crate) has_wrongful_deletion: bool,
}

#[derive(Default)]
pub(crate) struct HealthCache {
    latest: watch::Sender<Option<(Instant, Arc<ClusterHealth>)>>,
    check_lock: Arc<Mutex<()>>,
}

pub(crate) fn serious_issues(cluster_issues: &ClusterIssues) -> impl Iterator<Item = &ClusterIssue> {
    let serious = cluster_issues.problems().chain(cluster_issues.warnings());
    serious.filter(|issue| !cluster_issues.is_consequence(issue))
}

impl ClusterHealth {
    /// The problems and warnings, the most severe first, without those that only follow from another.
    pub(crate) fn serious_issues(&self, page: &PageContext) -> Vec<IssueView> {
        serious_issues(&self.cluster_issues).map(|issue| self.issue_view(page, issue)).collect()
    }

    /// An issue, with a button if a storage lacks space.
    pub(crate) fn issue_view(&self, page: &PageContext, issue: &ClusterIssue) -> IssueView {
        let storage = self.storages.iter().find(|storage| storage.name == issue.about);
        let link = storage.and_then(|storage| freeing::link(page, &issue.kind, Some(storage.repository)));
        IssueView::of(issue).with_link(link)
    }

    pub(crate) fn storage(&self, repository: RepositoryId) -> Option<&StorageHealth> {
        self.storages.iter().find(|storage| storage.repository == repository)
    }

    /// Runs the health checks. A failure to run them becomes a critical issue, unless the key lacks the permission.
    pub(crate) async fn check(fleet: &FleetState) -> Self {
        match super::run_health_checks(fleet).await {
            Ok((ClusterSurvey { roster, issues: cluster_issues, .. }, records)) => {
                let statuses = roster.nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
                let has_alert_target = statuses.filter_map(|status| status.has_alert_target).max();
                let lacks_sheet = with_page_timeout(ClusterSheet::is_missing(&fleet.session)).await.unwrap_or(false);
                let mut copies = Vec::new();
                if cluster_issues.can_commit() {
                    copies = with_page_timeout(fleet.session.operator.call(GetCopies {})).await.unwrap_or_default();
                }
                Self {
                    cluster_issues,
                    storages: status::storage_health(&roster),
                    has_alert_target,
                    lacks_sheet,
                    copies,
                    records,
                    has_wrongful_deletion: check_roster_needs_no_trash(&roster, false).is_err(),
                }
            }
            // An owner sees only one machine, whose own issues include those of its storage.
            Err(error) if error.status == StatusCode::FORBIDDEN => Self::default(),
            Err(error) => {
                let text = error.message;
                let advice = error.hint;
                let issue = HealthIssue { kind: IssueKind::NoQuorum, severity: Severity::Critical, text, advice };
                Self { cluster_issues: [ClusterIssue::of("", issue)].into_iter().collect(), ..Self::default() }
            }
        }
    }
}

impl HealthCache {
    fn younger_than(&self, age: Duration) -> Option<Arc<ClusterHealth>> {
        self.latest.borrow().clone().filter(|(at, _)| at.elapsed() < age).map(|(_, health)| health)
    }
}

impl FleetState {
    /// Makes the next page check again, after a change that the last result does not show.
    pub(crate) fn invalidate_health(&self) {
        self.health_cache.latest.send_replace(None);
    }

    /// The cluster's health. Unless the cached result is fresh, this starts a check in the background and waits briefly
    /// for it. Returns `None` if no result is younger than `AGE_MAX`.
    pub(crate) async fn health(self: &Arc<Self>) -> Option<Arc<ClusterHealth>> {
        let mut results = self.health_cache.latest.subscribe();
        if let Some(fresh) = self.health_cache.younger_than(FRESH_FOR) {
            return Some(fresh);
        }
        if let Ok(check_guard) = self.health_cache.check_lock.clone().try_lock_owned() {
            let fleet = self.clone();
            self.tasks.spawn(async move {
                let health = ClusterHealth::check(&fleet).await;
                fleet.health_cache.latest.send_replace(Some((Instant::now(), Arc::new(health))));
                drop(check_guard);
            });
        }
        let _ = timeout(WAIT_MAX, results.changed()).await;
        self.health_cache.younger_than(AGE_MAX)
    }
}
