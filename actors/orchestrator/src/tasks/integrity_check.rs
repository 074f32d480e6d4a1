//! Every orchestrator's own check of retention and pruning, against its own ledger.
//!
//! Invariant: it takes the leader's word for nothing. It reports only what it has found twice, because a policy change
//! or a deletion in progress can mislead a single check.

use std::{collections::BTreeMap, time::Duration};

use control::{health::issues, retention};
use probe::Limit;
use protocol::{
    backoff::Backoff,
    failure::Failure,
    ids::{ClientId, DomainId, RepositoryId},
    limits,
    replicated::ForgottenBy,
};

use crate::{
    context::Context,
    index::store::DomainStore,
    mark::PruneActivity,
    prune::{census, is_archive},
    reads::ClientReads,
    retention::{current_history, signed_facts},
};

/// The delay after the start, and between a finding and its confirmation, in seconds.
const DELAY_SECS: usize = 3600;
/// The time between two checks of the expired snapshots.
const EXPIRIES_INTERVAL: Duration = Duration::from_secs(86_400);
/// The time between two checks of a domain's data.
const DATA_INTERVAL: Duration = Duration::from_secs(limits::PRUNE_INTERVAL_SECS);

fn check_delay() -> Duration {
    Duration::from_secs(probe::limit(Limit::IntegrityPauseSecs, DELAY_SECS) as u64)
}

/// The schedule and result of one check.
#[derive(Default)]
struct IntegrityCheck {
    due_at: Duration,
    /// The delay after the last attempt, if that failed. It doubles, because a provider may charge for every read.
    backoff: Duration,
    is_suspected: bool,
    confirmed_problem: Option<String>,
}

impl IntegrityCheck {
    /// Records the result of one check, and schedules the next. `Ok(None)` means that all is well, `Ok(Some(_))`
    /// describes a problem, and an error means that the check could not run.
    fn record_outcome(&mut self, outcome: Result<Option<String>, Failure>, now: Duration, interval: Duration) {
        let previous_backoff = std::mem::take(&mut self.backoff);
        match outcome {
            Ok(None) => *self = Self { due_at: now + interval, ..Self::default() },
            Ok(Some(problem)) if self.is_suspected => {
                tracing::error!(finding = problem, "the audit of retention and pruning found a problem");
                self.confirmed_problem = Some(problem);
                // A confirmed problem is checked again daily, whatever the usual interval is.
                self.due_at = now + EXPIRIES_INTERVAL;
            }
            // A first finding leaves `due_at` in the past, so that the check is repeated after one delay to confirm it.
            Ok(Some(_)) => self.is_suspected = true,
            Err(failure) => {
                self.backoff = Backoff::new(2 * check_delay(), interval / 2).after(previous_backoff);
                self.due_at = now + self.backoff;
                tracing::warn!(%failure, retry_in = ?self.backoff, "cannot run the audit of retention and pruning");
            }
        }
    }
}

/// Runs for as long as the orchestrator does.
pub async fn run(context: Context) {
    let clock = context.env.clock.clone();
    let mut expiries = IntegrityCheck::default();
    let mut data = BTreeMap::<_, IntegrityCheck>::new();
    loop {
        clock.sleep(check_delay()).await;
        if expiries.due_at <= clock.monotonic() {
            expiries.record_outcome(check_expiries(&context).await, clock.monotonic(), EXPIRIES_INTERVAL);
        }
        // Each domain has its own schedule, so that a failure in one does not have the others read again.
        let domains = pruned_domains(&context);
        data.retain(|key, _| domains.contains(key));
        for key in domains {
            let check = data.entry(key).or_default();
            if check.due_at <= clock.monotonic() {
                check.record_outcome(check_data(&context, key).await, clock.monotonic(), DATA_INTERVAL);
            }
        }
        let problem = data.values().chain([&expiries]).find_map(|check| check.confirmed_problem.as_deref());
        context.integrity_issue.write(|issue| *issue = problem.map(issues::integrity_check_failed));
    }
}

/// Looks for a snapshot that expired although its signed policy keeps it, and describes the first one. A client that
/// cannot be checked causes an error only if no problem was found in the others.
async fn check_expiries(context: &Context) -> Result<Option<String>, Failure> {
    let clients: Vec<(ClientId, String)> = {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        let current = ForgottenBy::Policy(ledger.policy_entry());
        let mut clients = Vec::new();
        for enrollment in ledger.enrollments() {
            // An expiry can be checked while it can be undone, or while the policy that caused it is in force.
            let mut marks = ledger.forgotten_snapshots(&enrollment.client);
            if marks.any(|mark| retention::is_expired(mark) || mark.by == current) {
                clients.push((enrollment.client, records.client_name(enrollment).into()));
            }
        }
        clients
    };
    let mut failed = None;
    for (client, name) in clients {
        let unjustified = async {
            let history = current_history(context, &client, &[])?;
            let now = context.env.clock.now();
            let checkable: Vec<_> = history.checkable_snapshots(now).map(|(snapshot, _)| snapshot.clone()).collect();
            let signed = signed_facts(context, &client, checkable, &ClientReads::direct()).await?;
            Ok::<_, Failure>(history.unjustified_expiries(&signed, now))
        };
        match unjustified.await.as_deref() {
            Ok([]) => {}
            Ok([first, ..]) => {
                return Ok(Some(format!(
                    "snapshot {} of {name:?} has expired although its policy keeps it",
                    first.short()
                )));
            }
            Err(failure) => failed = Some(failure.clone()),
        }
    }
    failed.map_or(Ok(None), Err)
}

/// The domains that are pruned or have been, except in storages whose packs are archived.
fn pruned_domains(context: &Context) -> Vec<(RepositoryId, DomainId)> {
    let mut domains = context.stored_domains();
    domains.retain(|(repository, _)| !is_archive(context, repository));
    let ledger = context.log.ledger().read();
    domains.retain(|(repository, domain)| {
        let is_pruned = ledger.dedup_state(repository, domain).is_some_and(|reuse| reuse.pruning().has_ever_run());
        is_pruned || ledger.prune_schedule(repository).1.is_some()
    });
    domains
}

/// Looks for an unpurged snapshot that lacks data.
async fn check_data(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
) -> Result<Option<String>, Failure> {
    let store = DomainStore::open(context, repository, domain)?;
    let incomplete = census::take(context, &store, None, &PruneActivity::default()).await?.missing_data;
    Ok((!incomplete.is_empty())
        .then(|| format!("the storage is missing data of {}", census::describe_snapshots(&incomplete))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integrity_check_backs_off_until_it_succeeds() {
        let mut check = IntegrityCheck::default();
        let mut hours_after = |found| {
            let now = check.due_at;
            check.record_outcome(found, now, DATA_INTERVAL);
            check.due_at.saturating_sub(now).as_secs() / 3600
        };
        let failed = || Err(Failure::retry("the storage does not answer"));
        assert_eq!([(); 8].map(|()| hours_after(failed())), [2, 4, 8, 16, 32, 64, 84, 84]);
        assert_eq!([Ok(None), failed(), Ok(Some("missing".into())), failed()].map(hours_after), [168, 2, 0, 2]);
    }
}
