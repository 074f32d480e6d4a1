//! The progress of running backups. A client reports to one orchestrator, which passes that on to the others.
//!
//! Invariant: progress never enters the log, and there is at most one entry for each enrolled client.

use std::{collections::BTreeMap, time::Duration};

use control::Standing;
use protocol::{
    failure::Failure,
    ids::ClientId,
    replicated::Cause,
    wire::{ReportProgress, RunningBackup},
};

use crate::context::Context;

/// A report counts for this long, which allows for a few lost ones and a failover.
const LIFETIME: Duration = Duration::from_secs(30);
/// The number of backups in one call to a peer, which keeps it below 100 kB.
const AT_ONCE: usize = 1000;

pub(super) type Backups = BTreeMap<ClientId, Entry>;

pub(super) struct Entry {
    backup: RunningBackup,
    /// By the monotonic clock.
    expires: Duration,
    /// Whether the other orchestrators still have to get it.
    is_unsent: bool,
}

/// Records the report of a client or of another orchestrator.
pub fn record(context: &Context, caller: &Standing, mut call: ReportProgress) -> Result<(), Failure> {
    let own = caller.client();
    if own.is_some_and(|own| call.backups.iter().any(|(client, _)| *client != own)) {
        return Err(Failure::denied("a machine can report only the progress of its own backup"));
    }
    {
        let ledger = context.log.ledger().read();
        call.backups.retain(|(client, _)| ledger.enrollment(client).is_some());
    }
    let expires = context.env.clock.monotonic() + LIFETIME;
    let is_unsent = own.is_some();
    let entries = call.backups.into_iter().map(|(client, backup)| (client, Entry { backup, expires, is_unsent }));
    context.health.backups.write(|backups| backups.extend(entries));
    Ok(())
}

/// The latest report of each client.
pub(super) fn running(context: &Context) -> BTreeMap<ClientId, RunningBackup> {
    context.health.backups.read().iter().map(|(client, entry)| (*client, entry.backup)).collect()
}

/// Whether a client says that its backup waits for space.
pub fn waits_for_space(context: &Context, client: &ClientId) -> bool {
    let waits = context.health.backups.read().get(client).and_then(|entry| entry.backup.waits);
    waits.is_some_and(|(cause, _)| cause == Cause::STORAGE_FULL)
}

/// Drops old reports, and sends new ones to the other orchestrators.
pub async fn pass_on(context: &Context) {
    let now = context.env.clock.monotonic();
    let mut unsent = Vec::new();
    context.health.backups.write(|backups| {
        backups.retain(|_, entry| now < entry.expires);
        for (client, entry) in backups.iter_mut().filter(|(_, entry)| entry.is_unsent) {
            entry.is_unsent = false;
            unsent.push((*client, entry.backup));
        }
    });
    for some in unsent.chunks(AT_ONCE) {
        context.peers.broadcast(ReportProgress { backups: some.to_vec() }).await;
    }
}
