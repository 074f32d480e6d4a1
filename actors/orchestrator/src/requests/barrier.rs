//! Refuses backups and changes until the cluster has reached the oldest cluster version that this program serves.
//!
//! Every log begins below that version, and rises within seconds if all orchestrators run. Until then, an orchestrator
//! answers status, restores and its peers, and takes revocations and changes of the roster: a lost member holds the
//! version back until an admin removes it.
//!
//! Invariant: code behind the barrier may propose any command of that version without a check.

use std::time::Duration;

use actors_net::PASS_ON_TIMEOUT;
use control::Ledger;
use protocol::{
    failure::Failure,
    record::{Payload, Record},
    replicated::cluster_version::OLDEST_SERVED,
    wire::{self, Request},
};

use crate::context::Context;

/// The time for which a call waits for the version to rise. The caller's timeout is longer.
const RISE_TIMEOUT: Duration = Duration::from_secs(10);

/// Holds back a call that would start a backup or change the cluster. [`check_records`] decides on `Submit`.
pub async fn check_call(context: &Context, request: &Request) -> Result<(), Failure> {
    match request {
        Request::Redeem(_)
        | Request::Grant(_)
        | Request::Commit(_)
        | Request::Separate(_)
        | Request::RecordRuns(_)
        | Request::DepositKeyRing(_)
        | Request::ReplaceKeys(_)
        | Request::Rotate(_)
        | Request::PutShare(_)
        | Request::AmendPolicies(_)
        | Request::PutOrder(_)
        | Request::MarkSnapshots(_)
        | Request::OrderPrune(_)
        | Request::RunCopy(_)
        | Request::TestLocks(_)
        | Request::BeginRebuild(_)
        | Request::Import(_) => await_served_version(context).await,
        // A restore on another machine needs these. The leader refuses their commands if the version is too low.
        Request::FindByToken(_) | Request::AdmitReader(_) => await_served_version(context).await.or(Ok(())),
        _ => Ok(()),
    }
}

/// Holds back submitted records, unless they only change the roster or revoke something.
pub async fn check_records(context: &Context, records: &[Record]) -> Result<(), Failure> {
    let passes = |record: &Record| {
        matches!(
            record.payload(),
            Payload::Keyset(_) | Payload::Address(_) | Payload::ClientRevocation(_) | Payload::TokenRevocation(_)
        )
    };
    if records.iter().all(passes) { Ok(()) } else { await_served_version(context).await }
}

/// Waits for the version to rise. Fails at once if a member's program keeps it from rising.
#[env::boxed]
async fn await_served_version(context: &Context) -> Result<(), Failure> {
    if context.log.ledger().read().is_served() {
        return Ok(());
    }

    let ask = context.peers.others().into_iter().map(|other| async move {
        let answer = context.peers.call(other.id(), wire::GetVersions {}, PASS_ON_TIMEOUT).await;
        (other.name, answer)
    });
    let mut silent = Vec::new();
    for (name, answer) in futures_util::future::join_all(ask).await {
        match answer {
            Ok(supported) if supported.levels.supports(OLDEST_SERVED) => {}
            Ok(_) => {
                return Err(Failure::invalid(format!(
                    "backups and changes are blocked, because the orchestrator {name} is too old: upgrade nuthatch on \
                     all orchestrators. Restores still work"
                )));
            }
            Err(_) => silent.push(name),
        }
    }

    tokio::select! {
        biased;
        () = context.log.wait_until(Ledger::is_served) => return Ok(()),
        () = context.env.clock.sleep(RISE_TIMEOUT) => {}
    }
    Err(Failure::retry(match silent.first() {
        Some(name) => format!(
            "backups and changes are blocked until all orchestrators have run this release together: start {name}, or \
             remove it with `nuthatch orchestrator remove` if it is lost. Restores still work"
        ),
        None => "the cluster is still starting: try again soon".into(),
    }))
}
