//! The leader's job of expiring snapshots. It evaluates a client when its snapshots or the policies have changed, and
//! once a day.

use std::{collections::BTreeMap, time::Duration};

use control::{Ledger, RecordSet, retention};
use protocol::{
    ids::{ClientId, Hash, LeaseId},
    record::Subject,
    replicated::cluster_version,
};

use crate::{context::Context, retention::apply, rounds};

/// The pause between two rounds: about this long, or this many times as long as a round took if that is longer.
const INTERVAL: Duration = Duration::from_secs(2);
const REST_FACTOR: u32 = 10;
/// The time after which a client is evaluated again although nothing has changed, and after a failure.
const AGAIN: Duration = Duration::from_secs(86_400);
const RETRY: Duration = Duration::from_secs(60);
/// A retry waits this many times as long as the failed attempt took, because measuring can read much.
const RETRY_FACTOR: u32 = 20;
/// Clients that are compared without letting the log go on.
const AT_ONCE: usize = 500;

/// The inputs of an evaluation, as far as is needed to see that they changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Inputs {
    policies: Option<Hash>,
    accepted_imports: Option<LeaseId>,
    released_holds: Option<LeaseId>,
    cluster_version: u8,
    visible: usize,
    expired: usize,
    statements: u64,
    missing_data: usize,
}

impl Inputs {
    fn of((records, ledger): (&RecordSet, &Ledger), client: &ClientId, policies: Option<Hash>) -> Self {
        Self {
            policies,
            accepted_imports: records.accepted_imports(client),
            released_holds: records.released_holds(client),
            cluster_version: ledger.cluster_version(),
            visible: ledger.snapshots_count(client),
            expired: ledger.forgotten(client).filter(|it| retention::is_expired(it)).count(),
            statements: ledger.statements(client),
            missing_data: ledger.lacking_snapshots(client).len(),
        }
    }
}

/// The inputs of each client's last evaluation, and the time of its next one.
type Evaluated = BTreeMap<ClientId, (Inputs, Duration)>;

/// Runs for as long as the orchestrator does.
pub async fn run(context: Context) {
    let clock = context.env.clock.clone();
    let mut evaluated = Evaluated::new();
    let mut last = None;
    loop {
        let began = clock.monotonic();
        let mut rest = INTERVAL;
        let state = {
            let ledger = context.log.ledger().read();
            let is_ready = ledger.cluster_version() >= cluster_version::RETENTION && !ledger.is_importing();
            is_ready.then(|| (ledger.applied(), began.as_secs() / RETRY.as_secs()))
        };
        if state.is_some() && state != last && context.log.leads() {
            last = state;
            let due = due(&context, &evaluated).await;
            rest = rest.max((clock.monotonic() - began) * REST_FACTOR);
            for (client, inputs) in due.into_iter().take_while(|_| context.log.leads()) {
                let began = clock.monotonic();
                let applied = apply(&context, &client).await;
                if let Err(failure) = &applied {
                    tracing::warn!(client = client.short(), %failure, "cannot apply retention; will retry");
                }
                let is_final = applied.is_ok_and(|history| !history.needs_measuring());
                let pause = if is_final { AGAIN } else { RETRY + (clock.monotonic() - began) * RETRY_FACTOR };
                evaluated.insert(client, (inputs, clock.monotonic() + pause.min(AGAIN)));
            }
        }
        rounds::wait(&*clock, rest).await;
    }
}

/// The clients that have to be evaluated.
async fn due(context: &Context, evaluated: &Evaluated) -> Vec<(ClientId, Inputs)> {
    let (has_rules, policies) = {
        let records = context.records.set().read();
        let policies = records.winner(&Subject::Policies).map(|record| *record.hash());
        (retention::any_policy_sets(&records, retention::is_field), policies)
    };
    let now = context.env.clock.monotonic();
    let mut due = Vec::new();
    let mut after = None;
    loop {
        let before = after;
        {
            let records = context.records.set().read();
            let ledger = context.log.ledger().read();
            for client in ledger.enrollments_after(before).take(AT_ONCE).map(|enrollment| enrollment.client) {
                after = Some(client);
                let inputs = Inputs::of((&records, &ledger), &client, policies);
                let is_current = evaluated.get(&client).is_some_and(|(last, next)| *last == inputs && now < *next);
                if !is_current && (has_rules && inputs.visible > 1 || inputs.expired > 0) {
                    due.push((client, inputs));
                }
            }
        }
        if after == before {
            return due;
        }
        tokio::task::yield_now().await;
    }
}
