//! The progress of running backups and restores. A client reports to one orchestrator, which passes that on.
//!
//! Invariant: progress never enters the log, and there is at most one entry of each kind for each enrolled client.

use std::{collections::BTreeMap, time::Duration};

use control::CallerRole;
use protocol::{
    failure::Failure,
    ids::ClientId,
    replicated::Cause,
    wire::{Health, ReportProgress, ReportRestores, RunningBackup},
};

use crate::{
    context::Context,
    state::health::{BackupWithSpeed, ProgressEntry},
};

/// A report counts for this long, which allows for a few lost ones and a failover.
const REPORT_LIFETIME: Duration = Duration::from_secs(30);
/// The number of reports in one call to a peer, which keeps it below 100 kB.
const REPORTS_PER_CALL: usize = 1000;

/// Records the backups that a client or another orchestrator reports.
pub fn record_backups(context: &Context, caller: &CallerRole, call: ReportProgress) -> Result<(), Failure> {
    let reports = accepted_reports(context, caller, call.backups)?;
    let now = context.env.clock.monotonic();
    context.health.running_backups.write(|backups| {
        for (client, progress) in reports {
            let earlier = backups.remove(&client).filter(|entry| entry.value.progress.started == progress.started);
            let mut window = earlier.map(|entry| entry.value.window).unwrap_or_default();
            let bytes_per_sec = window.measure(now, progress.bytes, progress.waits.is_some());
            backups.insert(client, new_entry(BackupWithSpeed { progress, window, bytes_per_sec }, caller, now));
        }
    });
    Ok(())
}

/// Records the restores that a client or another orchestrator reports.
pub fn record_restores(context: &Context, caller: &CallerRole, call: ReportRestores) -> Result<(), Failure> {
    let reports = accepted_reports(context, caller, call.restores)?;
    let now = context.env.clock.monotonic();
    let entries = reports.into_iter().map(|(client, restore)| (client, new_entry(restore, caller, now)));
    context.health.running_restores.write(|restores| restores.extend(entries));
    Ok(())
}

/// The reports about enrolled clients. Fails if a client reports about another.
fn accepted_reports<T>(
    context: &Context,
    caller: &CallerRole,
    mut reports: Vec<(ClientId, T)>,
) -> Result<Vec<(ClientId, T)>, Failure> {
    if caller.client().is_some_and(|own| reports.iter().any(|(client, _)| *client != own)) {
        return Err(Failure::denied("a machine can report only its own progress"));
    }
    let ledger = context.log.ledger().read();
    reports.retain(|(client, _)| ledger.enrollment(client).is_some());
    Ok(reports)
}

/// A report that has just arrived. Only one that came from the client itself is passed on to the other orchestrators.
fn new_entry<T>(value: T, caller: &CallerRole, now: Duration) -> ProgressEntry<T> {
    ProgressEntry { value, expires_at: now + REPORT_LIFETIME, is_unsent: caller.client().is_some() }
}

/// The latest report of each client.
pub(super) fn running_backups(context: &Context) -> BTreeMap<ClientId, RunningBackup> {
    context.health.running_backups.read().iter().map(|(client, entry)| (*client, entry.value.progress)).collect()
}

/// Adds the speed of a client's backup and the progress of its restore to its health.
pub fn add_to_health(health: Health, context: &Context, client: &ClientId) -> Health {
    let rate = context.health.running_backups.read().get(client).and_then(|entry| entry.value.bytes_per_sec);
    let backup_rate = if health.running.is_some() { rate } else { None };
    let restoring = context.health.running_restores.read().get(client).and_then(|entry| entry.value);
    Health { backup_rate, restoring, ..health }
}

/// Whether a client says that its backup waits for space.
pub fn waits_for_space(context: &Context, client: &ClientId) -> bool {
    let waits = context.health.running_backups.read().get(client).and_then(|entry| entry.value.progress.waits);
    waits.is_some_and(|(cause, _)| cause == Cause::STORAGE_FULL)
}

/// Drops old reports, and sends new ones to the other orchestrators.
pub async fn forward_to_peers(context: &Context) {
    let now = context.env.clock.monotonic();
    let backups = context.health.running_backups.write(|backups| take_unsent(backups, now, |backup| backup.progress));
    let restores = context.health.running_restores.write(|restores| take_unsent(restores, now, |restore| *restore));
    for batch in backups.chunks(REPORTS_PER_CALL) {
        context.peers.broadcast(ReportProgress { backups: batch.to_vec() }).await;
    }
    for batch in restores.chunks(REPORTS_PER_CALL) {
        context.peers.broadcast(ReportRestores { restores: batch.to_vec() }).await;
    }
}

/// Drops the expired entries, and returns the reports that the other orchestrators still need, marking them as sent.
fn take_unsent<T, R>(
    entries: &mut BTreeMap<ClientId, ProgressEntry<T>>,
    now: Duration,
    report: impl Fn(&T) -> R,
) -> Vec<(ClientId, R)> {
    entries.retain(|_, entry| now < entry.expires_at);
    let mut unsent = Vec::new();
    for (client, entry) in entries.iter_mut().filter(|(_, entry)| entry.is_unsent) {
        entry.is_unsent = false;
        unsent.push((*client, report(&entry.value)));
    }
    unsent
}
