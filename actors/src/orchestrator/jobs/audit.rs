//! Every orchestrator's own check of retention and pruning, against its own ledger.
//!
//! Invariant: it takes the leader's word for nothing. It reports only what it has found twice, because a policy change
//! or a deletion in progress can mislead a single check.

use std::time::Duration;

use control::{health::issues, retention};
use probe::Limit;
use protocol::{
    failure::Failure,
    ids::ClientId,
    limits,
    replicated::{ForgottenBy, cluster_version},
};

use crate::orchestrator::{
    context::Context,
    index::store::DomainStore,
    prune::{Activity, census},
    retention::{history, signed_dates},
};

/// The pause after the start, and between a finding and its confirmation, in seconds.
const PAUSE_SECS: usize = 3600;
/// The time between two checks of the expired snapshots.
const EXPIRIES_INTERVAL: Duration = Duration::from_secs(86_400);

/// The schedule and result of one kind of check.
#[derive(Default)]
struct Check {
    next: Duration,
    is_suspected: bool,
    finding: Option<String>,
}

impl Check {
    fn note(&mut self, found: Result<Option<String>, Failure>, now: Duration, interval: Duration) {
        match found {
            Ok(None) => *self = Self { next: now + interval, ..Self::default() },
            Ok(Some(finding)) if self.is_suspected => {
                tracing::error!(finding, "the audit of retention and pruning found a problem");
                (self.finding, self.next) = (Some(finding), now + EXPIRIES_INTERVAL);
            }
            Ok(Some(_)) => self.is_suspected = true,
            Err(failure) => tracing::warn!(%failure, "cannot run the audit of retention and pruning; will retry"),
        }
    }
}

/// Runs for as long as the orchestrator does.
pub async fn run(context: Context) {
    let (clock, mut expiries, mut data) = (context.env.clock.clone(), Check::default(), Check::default());
    loop {
        clock.sleep(Duration::from_secs(probe::limit(Limit::AuditPauseSecs, PAUSE_SECS) as u64)).await;
        if context.log.ledger().read().level() < cluster_version::RETENTION {
            continue;
        }
        if expiries.next <= clock.monotonic() {
            expiries.note(check_expiries(&context).await, clock.monotonic(), EXPIRIES_INTERVAL);
        }
        if data.next <= clock.monotonic() {
            data.note(check_data(&context).await, clock.monotonic(), Duration::from_secs(limits::PRUNE_INTERVAL_SECS));
        }
        let finding = data.finding.as_deref().or(expiries.finding.as_deref());
        context.audit_finding.write(|concern| *concern = finding.map(issues::audit_failed));
    }
}

/// Looks for a snapshot that expired although its signed policy keeps it.
async fn check_expiries(context: &Context) -> Result<Option<String>, Failure> {
    let clients: Vec<(ClientId, String)> = {
        let (records, ledger) = (context.records.set().read(), context.log.ledger().read());
        let current = ForgottenBy::Policy(ledger.policy_entry());
        let has_any = |client| ledger.forgotten(client).any(|it| retention::is_expired(it) || it.by == current);
        ledger
            .enrollments()
            .filter(|it| has_any(&it.client))
            .map(|it| (it.client, records.client_name(it).into()))
            .collect()
    };
    let mut failed = None;
    for (client, name) in clients {
        let found = async {
            let (history, now) = (history(context, &client, &[])?, context.env.clock.now());
            let audited: Vec<_> = history.audited(now).map(|(snapshot, _)| snapshot.clone()).collect();
            Ok::<_, Failure>(history.unjustified(&signed_dates(context, audited).await?, now))
        };
        match found.await.as_deref() {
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

/// Looks for an unpurged snapshot that lacks data, in every domain that is pruned.
async fn check_data(context: &Context) -> Result<Option<String>, Failure> {
    let mut places = context.stored_domains();
    places.retain(|(repository, domain)| {
        let ledger = context.log.ledger().read();
        let is_pruned = ledger.reuse(repository, domain).is_some_and(|reuse| reuse.pruning().is_pruned());
        is_pruned || ledger.prune_schedule(repository).1.is_some()
    });
    let mut failed = None;
    for (repository, domain) in places {
        let store = DomainStore::open(context, repository, domain)?;
        match census::take(context, &store, None, &Activity::default()).await {
            Ok(census) if census.lacking.is_empty() => {}
            Ok(census) => {
                return Ok(Some(format!("the storage is missing data of {}", census::named(&census.lacking))));
            }
            Err(failure) => failed = Some(failure),
        }
    }
    failed.map_or(Ok(None), Err)
}
