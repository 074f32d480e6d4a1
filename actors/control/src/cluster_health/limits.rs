//! The health issue `limit`: bounds that a growing or ageing cluster approaches, and work that does not keep up.
//!
//! A limit that only refuses an admin's command with its own advice, such as that on orders, needs no issue.

use std::time::Duration;

use protocol::{
    codec,
    ids::{ClientId, RepositoryId},
    limits,
    record::{Storage, StorageFlag},
    replicated::{HealthIssue, Severity},
    time::UnixMillis,
};

use crate::{Ledger, RecordSet, problem};

/// The age from which a snapshot should have been published and attested, in seconds. Both usually take seconds.
const OVERDUE_SECS: u64 = 3600;
/// The time for which there must always be such snapshots, so that catching up after an outage raises no issue.
const BACKLOG_GRACE: Duration = Duration::from_secs(3 * 3600);
/// The batches after which a scheduled prune is behind. Each waits a day, so two more runs are due by then.
const PRUNE_BATCHES_MAX: u64 = 2 * limits::PRUNE_INTERVAL_SECS / limits::PRUNE_WAIT_SECS;
/// The number of domains that are reported for a storage.
const DOMAINS_MAX: usize = 8;

/// Whether three quarters of a limit are used.
fn is_near_limit(used: usize, limit: usize) -> bool {
    used >= limit - limit / 4
}

/// The issues of the cluster as a whole. `volumes` is the size of the last full ledger backup.
pub fn cluster_issues((records, ledger): (&RecordSet, &Ledger), volumes: usize) -> Vec<HealthIssue> {
    let issues = [
        ledger_backup_issue((records, ledger), volumes),
        policy_index_issue(records),
        record_count_issue(records.count()),
        alert_count_issue(ledger.alerts_after(None).count()),
        key_certificate_issue((records, ledger)),
    ];
    issues.into_iter().flatten().collect()
}

/// The issue of a ledger backup that uses at least half of the allowed volumes. Every record, import and statement
/// takes space in it, so this covers their growth too.
fn ledger_backup_issue((records, ledger): (&RecordSet, &Ledger), volumes: usize) -> Option<HealthIssue> {
    let limit = limits::LEDGER_VOLUMES_MAX;
    if volumes < limit / 2 {
        return None;
    }

    let is_used =
        |storage: &&Storage| ledger.dedup_states().any(|((repository, _), _)| *repository == storage.repository);
    let mut used = records.storages().filter(is_used);
    let unpruned = used.find(|storage| ledger.prune_schedule(&storage.repository).1.is_none());
    // A pruned ledger stays the same size, so a large fleet may stay above the half for good.
    let is_steady = unpruned.is_none();
    let severity = if is_steady && !is_near_limit(volumes, limit) { Severity::Info } else { Severity::Warning };
    Some(problem::limits::ledger_backup(volumes, unpruned.map(|storage| storage.name.as_str()), severity))
}

/// The issue of a policy index that is near the size limit of a record. One signed record lists all policies.
fn policy_index_issue(records: &RecordSet) -> Option<HealthIssue> {
    let index = records.policy_index().ok()??;
    let bytes = codec::encode(index).len();
    let percent = bytes * 100 / limits::RECORD_BYTES_MAX;
    is_near_limit(bytes, limits::RECORD_BYTES_MAX).then(|| problem::limits::policies(index.policies.len(), percent))
}

fn record_count_issue(count: usize) -> Option<HealthIssue> {
    is_near_limit(count, limits::LIST_ITEMS_MAX).then(|| problem::limits::signed_records(count))
}

fn alert_count_issue(count: usize) -> Option<HealthIssue> {
    is_near_limit(count, limits::ALERTS_MAX).then(|| problem::limits::alerts(count))
}

/// Warns about the client that is nearest to its limit of key certificates.
///
/// A recovery takes a key certificate too, so the refusal would come at the worst time.
fn key_certificate_issue((records, ledger): (&RecordSet, &Ledger)) -> Option<HealthIssue> {
    let limit = limits::KEY_CERTIFICATES_MAX as usize;
    let near = ledger.enrollments().filter(|enrollment| is_near_limit(enrollment.certificate_number as usize, limit));
    let active = near.filter(|enrollment| !records.is_client_revoked(&enrollment.client));
    let worst = active.max_by_key(|enrollment| enrollment.certificate_number)?;
    let name = records.client_name(worst);
    Some(problem::limits::key_certificates(name, &worst.client.short(), worst.certificate_number as usize))
}

/// The issues of a storage's domains, each with the name of its subject.
pub(super) fn storage_issues(
    (records, ledger): (&RecordSet, &Ledger),
    storage: &Storage,
) -> Vec<(String, HealthIssue)> {
    let repository = &storage.repository;
    let (_, schedule) = ledger.prune_schedule(repository);
    let is_scheduled = schedule.is_some();
    let mut issues = Vec::new();
    for ((_, id), dedup) in ledger.dedup_states().filter(|((stored_in, _), _)| stored_in == repository) {
        let Some(domain) = records.domain(id) else { continue };
        let about = format!("{}/{}", storage.name, domain.name);

        // A run with --now does not wait between its batches.
        let waits_between_batches =
            is_scheduled && ledger.prune_options(repository, id).is_some_and(|options| !options.now);
        if waits_between_batches && ledger.batches_of_unfinished_prune(repository, id) >= PRUNE_BATCHES_MAX {
            issues.push((about.clone(), problem::limits::slow_prunes(&about, &storage.name)));
        }

        let limit = limits::SHARED_SEGMENTS_MAX;
        let shared_segments = dedup.published().values().filter(|segment| segment.scope.is_none()).count();
        if is_near_limit(shared_segments, limit) {
            issues.push((about.clone(), problem::limits::segments(&about, shared_segments)));
        }
    }
    issues.truncate(DOMAINS_MAX);
    issues
}

/// Follows the snapshots that wait too long for the leader. Times are by the local monotonic clock.
#[derive(Debug, Clone, Default)]
pub struct LeaderBacklog {
    /// The time since which there always were some.
    since: Option<Duration>,
    issue: Option<HealthIssue>,
}

impl LeaderBacklog {
    /// Counts the chains whose publication or attestation is overdue.
    pub fn update(&mut self, (records, ledger): (&RecordSet, &Ledger), cluster_time: UnixMillis, now: Duration) {
        let overdue_before = UnixMillis(cluster_time.0.saturating_sub(OVERDUE_SECS * 1000));
        let is_served = |(client, repository): &(ClientId, RepositoryId)| {
            let is_readable =
                records.storage(repository).is_some_and(|storage| !storage.has_flag(StorageFlag::Archive));
            is_readable && !records.is_storage_removed(repository) && !records.is_client_revoked(client)
        };
        let unpublished = ledger.unpublished_before(overdue_before).into_iter().filter(is_served).count();
        let unattested = ledger.unattested_before(overdue_before).into_iter().filter(is_served).count();
        if unpublished + unattested == 0 {
            *self = Self::default();
            return;
        }

        let since = *self.since.get_or_insert(now);
        let waited = Duration::from_secs(OVERDUE_SECS);
        self.issue = (since + BACKLOG_GRACE <= now).then(|| problem::limits::backlog(waited, unpublished, unattested));
    }

    /// The issue, if the backlog has lasted.
    pub fn issue(&self) -> Option<HealthIssue> {
        self.issue.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_reported_from_three_quarters_of_their_limits() {
        assert!(alert_count_issue(14_999).is_none() && record_count_issue(749_999).is_none());
        assert!(alert_count_issue(15_000).unwrap().text.contains("15000 of at most 20000"));
        assert!(record_count_issue(750_000).unwrap().text.contains("750000"));
    }
}
