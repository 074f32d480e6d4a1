//! An orchestrator's metrics: its own state, and each client's state according to the ledger that it has applied.

use actors_net::metrics::{CallMetricNames, CallRecorder, MetricsPage};
use control::{alerts, cluster_health::IssueWatchlist, health::verdict::MachineVerdict, next_run::NextRun};
use protocol::{
    failure::Code,
    replicated::{HealthIssue, IssueKind, PassedCheck},
    time::UnixMillis,
    wire::{Answer, Health, JobHealth, StorageHealth},
};

use crate::{context::Context, health};

/// The number of clients evaluated before the ledger's lock is released.
const CLIENTS_PER_LOCK: usize = 500;

const REQUESTS: CallMetricNames = CallMetricNames {
    counter: ("requests_total", "Number of requests that this orchestrator has handled."),
    histogram: ("request_duration_seconds", "Time that this orchestrator took to handle a request."),
    label: "request",
};
const STORAGE_CALLS: CallMetricNames = CallMetricNames {
    counter: ("storage_calls_total", "Number of calls that this orchestrator has made to a storage."),
    histogram: ("storage_call_duration_seconds", "Time that a call of this orchestrator to a storage took."),
    label: "operation",
};

/// Adds the orchestrator's metrics. `context` is None if the node is not an active cluster member.
pub fn add_all(context: Option<Context>, page: &mut MetricsPage) {
    page.gauge(
        "orchestrator_ready",
        "1 if this node is an active member of a cluster, otherwise 0.",
        &[],
        Some(context.is_some().into()),
    );
    let Some(context) = context else { return };
    let log = context.log.status();
    add_quorum(&context, page);
    page.gauge(
        "orchestrator_applied_index",
        "Index of the last Raft log entry that this orchestrator has applied.",
        &[],
        Some(log.applied),
    );
    page.gauge(
        "orchestrator_voters",
        "Number of orchestrators that are Raft voters.",
        &[],
        Some(log.voters.len() as u64),
    );
    let help = "1 if a leader has sent this orchestrator a ledger that contradicts committed entries, otherwise 0.";
    page.gauge("orchestrator_ledger_forged", help, &[], Some(context.log.forgery().is_some().into()));
    page.gauge(
        "orchestrator_connections",
        "Number of open connections to this orchestrator.",
        &[],
        Some(context.connections.bytes_by_connection().len() as u64),
    );
    add_replicated_state(&context, page);
    add_cluster_issues(&context.health.issues.read(), page);
    let storages = health::storages::describe(&context);
    for state in storages.iter() {
        add_storage(state, page);
    }
    for ((storage, copy), calls) in context.secrets.storage_calls() {
        page.call_statistics(&STORAGE_CALLS, &[("storage", &storage), ("copy", &copy)], &calls);
    }
    add_usage(&context, page);

    let shortfalls = storages.iter().flat_map(|storage| storage.shortfalls.values());
    let incomplete_rounds = shortfalls.filter(|shortfall| shortfall.snapshots > 0).map(|shortfall| shortfall.began);
    add_clients(&context, incomplete_rounds.max(), page);
}

/// The metrics that follow from the records and the ledger.
fn add_replicated_state(context: &Context, page: &mut MetricsPage) {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    page.timestamp(
        "ledger_backup_timestamp_seconds",
        "Time of the last ledger backup.",
        &[],
        ledger.last_ledger_backup().map(|last| last.at),
    );
    let index = records.policy_index().ok().flatten();
    page.gauge("policy_number", "Current policy revision.", &[], index.map(|index| index.number));
    let suspect_count = ledger.dedup_states().map(|(_, reuse)| reuse.suspects().count() as u64).sum();
    page.gauge(
        "objects_doubted",
        "Number of objects that were found to be missing or damaged.",
        &[],
        Some(suspect_count),
    );
    for (target, _) in records.alert_targets() {
        let owed =
            ledger.alerts_after(None).filter(|(_, alert)| alerts::needs_notification(target, alert)).count() as u64;
        page.gauge(
            "alerts_untold",
            "Number of alerts that have not been delivered to the target yet.",
            &[("target", &target.name)],
            Some(owed),
        );
    }
}

/// Adds the counts and durations of requests.
pub fn add_requests(calls: &CallRecorder, page: &mut MetricsPage) {
    page.call_statistics(&REQUESTS, &[], calls);
}

/// The value of the label `outcome` for a request.
pub fn request_outcome(answer: &Answer) -> &'static str {
    let Err(failure) = answer else { return "ok" };
    match failure.code {
        Code::Retry => "retry",
        Code::Fenced => "fenced",
        Code::Denied => "denied",
        Code::Invalid => "invalid",
        Code::Corrupt => "corrupt",
        Code::Internal => "internal",
        Code::NotFound => "not_found",
        Code::Superseded => "superseded",
        Code::Unavailable => "unavailable",
    }
}

/// The metrics that follow from the voters' acknowledgements, as `nuthatch status` does.
fn add_quorum(context: &Context, page: &mut MetricsPage) {
    let quorum = context.log.quorum();
    let has_quorum = quorum.has_quorum();
    let help = "1 if this orchestrator knows of a leader that a majority of voters has recently acknowledged.";
    page.gauge("orchestrator_has_quorum", help, &[], Some(has_quorum.into()));
    let help = "1 if this orchestrator is the Raft leader and has a quorum, otherwise 0.";
    page.gauge("orchestrator_leads", help, &[], Some((has_quorum && context.log.is_leader()).into()));
    let help = "Number of voters that have recently acknowledged the leader, and at least 1 for this orchestrator.";
    page.gauge("orchestrator_voters_alive", help, &[], Some(quorum.acknowledging.len().max(1) as u64));
}

fn add_cluster_issues(watchlist: &IssueWatchlist, page: &mut MetricsPage) {
    for condition in watchlist.conditions() {
        let issue = &condition.issue;
        let labels = [("about", &*condition.about), ("kind", issue.kind.name()), ("severity", issue.severity.name())];
        page.gauge(
            "cluster_concern",
            "A current health issue of the cluster; the value is always 1.",
            &labels,
            Some(1),
        );
    }
}

fn add_client_verdict(client_labels: [(&str, &str); 2], verdict: &MachineVerdict, page: &mut MetricsPage) {
    let help =
        "1 if the client has a complete snapshot, no critical health issue and no empty last backup, otherwise 0.";
    page.gauge("client_protected", help, &client_labels, Some(verdict.is_protected.into()));
    let help = "Time of the client's last good backup. After a sudden change, it is that of the held snapshot.";
    page.timestamp("client_last_good_timestamp_seconds", help, &client_labels, verdict.last_good.time());
}

fn add_client_issues(client_labels: [(&str, &str); 2], issues: &[HealthIssue], page: &mut MetricsPage) {
    for issue in issues {
        let labels =
            [client_labels[0], client_labels[1], ("kind", issue.kind.name()), ("severity", issue.severity.name())];
        page.gauge("client_concern", "A current health issue of the client; the value is always 1.", &labels, Some(1));
    }
}

/// Adds the metrics of one backup job. The label is not `job`, because Prometheus gives every series a label of that
/// name.
fn add_client_job(client_labels: [(&str, &str); 2], job: &JobHealth, page: &mut MetricsPage) {
    let labels = [client_labels[0], client_labels[1], ("backup_job", job.name.as_str())];
    let verdict = MachineVerdict::of_job(job);
    let has = |kind: IssueKind| Some(verdict.issues.contains(&kind).into());
    let help = "Time of the job's last good backup.";
    page.timestamp("job_last_good_timestamp_seconds", help, &labels, verdict.last_good.time());
    let help = "Age of the last good backup at which the job counts as late.";
    page.gauge("job_overdue_after_seconds", help, &labels, job.overdue_secs);
    page.gauge("job_late", "1 if the job is late, otherwise 0.", &labels, has(IssueKind::Late));
    page.gauge("job_failing", "1 if the job's backups fail, otherwise 0.", &labels, has(IssueKind::Failing));
}

/// The space of a storage, and the age of its copies.
fn add_storage(storage: &StorageHealth, page: &mut MetricsPage) {
    let labels = [("storage", &*storage.name)];
    let space = storage.space;
    let help = "Space that the storage has for backups, as measured or as stated by an admin.";
    page.gauge("storage_capacity_bytes", help, &labels, space.map(|space| space.capacity));
    page.gauge("storage_free_bytes", "Space that is left for backups.", &labels, space.map(|space| space.free));
    let left = space.and_then(|space| space.days_left()).map(|days| days.saturating_mul(86_400));
    page.gauge("storage_full_in_seconds", "Time until the storage is full, at its recent growth.", &labels, left);
    for (copy, complete) in &storage.copies {
        let labels = [labels[0], ("copy", copy.as_str())];
        let shortfall = storage.incomplete_copy(copy);
        // A rule that compares the time must keep firing for a copy that has lost everything.
        let about = format!("{}/{copy}", storage.name);
        let is_failing =
            storage.issues.iter().any(|(name, issue)| *name == about && issue.kind == IssueKind::CopyFailing);
        let until =
            complete.or(shortfall.map(|shortfall| shortfall.complete_until)).or(is_failing.then_some(UnixMillis(0)));
        let help = "Time before which the copy has all backups; normally the start of its last round.";
        page.timestamp("copy_complete_timestamp_seconds", help, &labels, until);
        let help = "Number of snapshots from before the copy's last round that it cannot restore.";
        page.gauge(
            "copy_incomplete_snapshots",
            help,
            &labels,
            Some(shortfall.map_or(0, |shortfall| shortfall.snapshots)),
        );
    }
}

/// The figures of `storage usage`, and the results of pruning.
fn add_usage(context: &Context, page: &mut MetricsPage) {
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    for ((repository, domain), reuse) in ledger.dedup_states() {
        let Some((storage, domain)) = records.storage(repository).zip(records.domain(domain)) else { continue };
        let labels = [("storage", &*storage.name), ("domain", &*domain.name)];
        let usage = reuse.usage();
        page.timestamp(
            "usage_timestamp_seconds",
            "Time of the last usage measurement.",
            &labels,
            usage.map(|usage| usage.at),
        );
        for (name, help, value) in [
            ("usage_stored_bytes", "Total size of all packs and index segments.", usage.map(|usage| usage.stored)),
            (
                "usage_live_bytes",
                "Size of the data that snapshots need, after deduplication.",
                usage.map(|usage| usage.live),
            ),
            (
                "usage_referenced_bytes",
                "Size of the data that snapshots need, before deduplication.",
                usage.map(|usage| usage.referenced),
            ),
            (
                "usage_forgotten_bytes",
                "Size of the data that only forgotten snapshots need.",
                usage.map(|usage| usage.forgotten),
            ),
            ("usage_freeable_bytes", "Space that the next prune run will free.", usage.map(|usage| usage.freeable)),
        ] {
            page.gauge(name, help, &labels, value);
        }
        let last = reuse.pruning().last_report();
        page.timestamp(
            "prune_last_timestamp_seconds",
            "End time of the last prune run.",
            &labels,
            last.map(|run| run.at),
        );
        page.gauge(
            "prune_last_freed_bytes",
            "Space that the last prune run freed.",
            &labels,
            last.map(|run| run.totals.bytes_freed()),
        );
        page.gauge(
            "prune_last_failed",
            "1 if the last prune run stopped early, otherwise 0.",
            &labels,
            last.map(|run| run.problem.is_some().into()),
        );
    }
}

fn add_client_info(client_labels: [(&str, &str); 2], health: &Health, domain: &str, page: &mut MetricsPage) {
    let tags = health.tags.join(",");
    let agent = health.report.as_ref().map_or("", |(_, report)| &report.agent);
    let labels = [client_labels[0], client_labels[1], ("domain", domain), ("tags", &tags), ("agent", agent)];
    page.gauge("client_info", "A client that is expected to back up; the value is always 1.", &labels, Some(1));
}

fn add_client_schedule(client_labels: [(&str, &str); 2], health: &Health, page: &mut MetricsPage) {
    let help = "Time of the client's newest complete snapshot that has no known missing data.";
    page.timestamp("client_last_success_timestamp_seconds", help, &client_labels, health.newest);
    let help = "Age of the last successful backup at which the client counts as late.";
    page.gauge("client_overdue_after_seconds", help, &client_labels, health.overdue_secs);
    let help = "Time at which the client's next backup is due, as reported by the client.";
    page.timestamp("client_next_run_timestamp_seconds", help, &client_labels, NextRun::of_health(health).at);
}

/// Adds the time of a client's newest copied snapshot. A client whose snapshots may have been lost from every copy gets
/// the time 0, so that a rule on the age keeps firing.
fn add_client_copied(
    client_labels: [(&str, &str); 2],
    health: &Health,
    predates_incomplete_round: bool,
    page: &mut MetricsPage,
) {
    let copied = match health.newest_copied {
        Some(None) if health.newest.is_some() && predates_incomplete_round => Some(UnixMillis(0)),
        newest_copied => newest_copied.flatten(),
    };
    let help = "Time of the client's newest snapshot that a copy of the storage holds.";
    page.timestamp("client_last_copied_timestamp_seconds", help, &client_labels, copied);
}

fn add_client_check(client_labels: [(&str, &str); 2], check: Option<PassedCheck>, page: &mut MetricsPage) {
    let Some(PassedCheck { at, scope }) = check else { return };
    page.timestamp(
        "client_last_check_timestamp_seconds",
        "Time of the client's last passed check.",
        &client_labels,
        Some(at),
    );
    let Some(scope) = scope else { return };
    let labels = [client_labels[0], client_labels[1], ("location", &scope.location)];
    let help = "Size of the file data that the client's last passed check has read.";
    page.gauge("client_last_check_read_bytes", help, &labels, Some(scope.bytes_read));
    let help = "Size of the file data in the snapshots of that check.";
    page.gauge("client_last_check_snapshot_bytes", help, &labels, Some(scope.bytes_total));
}

/// Adds the metrics of every client, releasing the locks after every `CLIENTS_PER_LOCK` of them. `incomplete_round` is
/// the start of the last round that has left a copy incomplete.
fn add_clients(context: &Context, incomplete_round: Option<UnixMillis>, page: &mut MetricsPage) {
    let mut judge = health::judge_with_copies(context);
    let now = context.now();
    let mut after = None;
    loop {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        let before = after;
        for enrollment in ledger.enrollments_after(before).take(CLIENTS_PER_LOCK) {
            after = Some(enrollment.client);
            let Some((health, _)) = judge.health(&records, &ledger, enrollment, now) else { continue };
            let id = enrollment.client.to_string();
            let client_labels = [("client", &*id), ("name", records.client_name(enrollment))];
            let domain = records.domain(&enrollment.domain).map_or("", |domain| &domain.name);
            add_client_info(client_labels, &health, domain, page);
            add_client_schedule(client_labels, &health, page);
            for storage in records.storages() {
                let usage = ledger.client_usage(&enrollment.client, &storage.repository);
                let labels = [client_labels[0], client_labels[1], ("storage", &storage.name)];
                let help = "Size of the data that only this client needs.";
                page.gauge("client_own_bytes", help, &labels, usage.map(|usage| usage.own));
                let help = "Size of this client's data that other clients also need.";
                page.gauge("client_shared_bytes", help, &labels, usage.map(|usage| usage.shared));
            }
            add_client_copied(client_labels, &health, Some(enrollment.at) < incomplete_round, page);
            add_client_check(client_labels, ledger.last_passed_check(&enrollment.client), page);
            add_client_verdict(client_labels, &MachineVerdict::of(&health), page);
            add_client_issues(client_labels, &health.issues, page);
            for job in health.jobs() {
                add_client_job(client_labels, &job, page);
            }
        }
        if after == before {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use actors_net::metrics::MetricsRegistry;
    use control::cluster_health::{ClusterIssue, ClusterIssues};
    use protocol::replicated::Severity;

    use super::*;

    #[test]
    fn each_job_has_its_own_series() {
        let late = HealthIssue {
            kind: IssueKind::Late,
            severity: Severity::Critical,
            text: String::new(),
            advice: String::new(),
        };
        let metrics = MetricsRegistry::default();
        metrics.set_collector("test", move |page| {
            let who = [("client", "1"), ("name", "a")];
            for (name, issues) in [("main", vec![]), ("db", vec![late.clone()]), ("usb", vec![late.clone()])] {
                add_client_job(who, &JobHealth { name: name.parse().unwrap(), issues, ..JobHealth::default() }, page);
            }
        });
        let text = metrics.render();
        for (job, value) in [("main", 0), ("db", 1), ("usb", 1)] {
            assert!(
                text.contains(&format!(r#"nuthatch_job_late{{client="1",name="a",backup_job="{job}"}} {value}"#)),
                "{text}"
            );
        }
    }

    #[test]
    fn every_kind_has_a_series() {
        let issues = IssueKind::ALL.map(|kind| HealthIssue {
            kind,
            severity: Severity::Critical,
            text: String::new(),
            advice: String::new(),
        });
        let found: ClusterIssues = issues.iter().map(|issue| ClusterIssue::of("main", issue.clone())).collect();
        let metrics = MetricsRegistry::default();
        let mut watchlist = IssueWatchlist::default();
        watchlist.update(&found, "home", Duration::ZERO);
        metrics.set_collector("test", move |page| {
            add_cluster_issues(&watchlist, page);
            add_client_issues([("client", "1"), ("name", "a")], &issues, page);
        });
        let text = metrics.render();
        for kind in IssueKind::NAMES {
            for series in [r#"cluster_concern{about="main""#, r#"client_concern{client="1",name="a""#] {
                assert!(
                    text.contains(&format!(r#"nuthatch_{series},kind="{kind}",severity="critical"}} 1"#)),
                    "{kind}"
                );
            }
        }
    }
}
