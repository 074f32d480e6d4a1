//! Logs enrollments, finished and failed backups, pauses and admin actions, one line each, as they appear in this node's ledger.
//!
//! Invariant: what happened before the task started is not logged, so neither the replay of the Raft log nor a rebuild
//! repeats old events. Names are written as quoted fields, and never as a part of the message.

use std::{collections::BTreeMap, time::Duration};

use control::{Ledger, RecordSet, health, orders, report::weekly::author_and_action, run_history::is_failure};
use protocol::{
    ids::{ClientId, LeaseId},
    record::{Payload, Selector, Subject},
    replicated::{Enrollment, SnapshotRecord, audit::Act},
    time::UnixMillis,
};

use crate::{context::Context, rounds};

/// The delay between two attempts to catch up with the cluster.
const CATCH_UP_DELAY: Duration = Duration::from_secs(2);
/// The delay after a pass over the ledger. A pass visits every client, so the delay grows with their number.
const PASS_DELAY: Duration = Duration::from_millis(200);
const DELAY_PER_CLIENT: Duration = Duration::from_micros(200);

/// Runs the task.
pub async fn run(context: Context) {
    let clock = &*context.env.clock;
    let log = &context.log;
    let started = clock.now();
    while log.catch_up().await.is_err() {
        rounds::wait(clock, CATCH_UP_DELAY).await;
    }
    log.wait_until(|ledger| !ledger.is_importing() && !context.awaits_rebuild(ledger)).await;

    let mut logged = LoggedEvents::before(&log.ledger().read(), started);
    loop {
        let applied = {
            let records = context.records.set().read();
            let ledger = log.ledger().read();
            logged.log_admin_actions(&records, &ledger, context.cluster_versions.last);
            for enrollment in ledger.enrollments() {
                logged.log_client(&records, &ledger, enrollment);
                logged.log_reports(&records, &ledger, enrollment);
            }
            ledger.applied_index()
        };
        clock.sleep(PASS_DELAY + DELAY_PER_CLIENT * logged.clients.len() as u32).await;
        log.wait_until(|ledger| ledger.applied_index() != applied).await;
    }
}

/// The events that need no line any more.
struct LoggedEvents {
    /// The number of the last entry of the audit trail.
    last_audit_entry: u64,
    /// The enrolled clients, each with the lease of its last backup.
    clients: BTreeMap<ClientId, Option<LeaseId>>,
    /// The state of each client's reports.
    reports: BTreeMap<ClientId, LoggedReports>,
}

#[derive(Default)]
struct LoggedReports {
    /// The last change of the client's history of runs.
    last_change: u64,
    /// The end of its pause.
    paused_until: Option<UnixMillis>,
}

impl LoggedEvents {
    /// The events that are dated before `time`.
    fn before(ledger: &Ledger, time: UnixMillis) -> Self {
        let is_old = |at: UnixMillis| ledger.corrected_time(at) < time;
        let last_old_backup = |client: &ClientId| {
            let newest = ledger.newest_complete_backup(client)?;
            if is_old(newest.at) {
                return Some(newest.commit.lease);
            }
            let old_backups = complete_backups(ledger, client).filter(|backup| is_old(backup.at));
            old_backups.map(|backup| backup.commit.lease).max()
        };

        let mut clients = BTreeMap::new();
        let mut reports = BTreeMap::new();
        for enrollment in ledger.enrollments() {
            let client = enrollment.client;
            if is_old(enrollment.at) {
                clients.insert(client, last_old_backup(&client));
            }
            let change = ledger
                .stored_runs(&client)
                .iter()
                .rfind(|run| is_old(run.changed_at))
                .map_or(0, |run| run.change_number);
            reports.insert(client, LoggedReports { last_change: change, paused_until: paused_until(ledger, &client) });
        }

        let last_old_entry = ledger.audit_entries_after(0).filter(|entry| is_old(entry.at)).last();
        Self { last_audit_entry: last_old_entry.map_or(0, |entry| entry.number), clients, reports }
    }

    fn log_admin_actions(&mut self, records: &RecordSet, ledger: &Ledger, highest_version: u8) {
        for entry in ledger.audit_entries_after(self.last_audit_entry) {
            self.last_audit_entry = entry.number;
            // The consensus module logs the changes of membership.
            if matches!(entry.act, Act::Voters(_)) {
                continue;
            }
            // The cluster version rises one step at a time. If it stops below the highest, the leader logs that.
            if matches!(entry.act, Act::ClusterVersion(version) if version < highest_version) {
                continue;
            }
            let (by, action) = author_and_action(ledger.cluster(), &entry.act);
            let about = act_subject_name(records, ledger, &entry.act);
            tracing::info!(target: "events", by, action, about, audit_entry = entry.number, "admin action");
        }
    }

    /// Logs a client's enrollment when it is first seen, and each backup that is newer than the last one logged.
    fn log_client(&mut self, records: &RecordSet, ledger: &Ledger, enrollment: &Enrollment) {
        let client = &enrollment.client;
        let last = self.clients.entry(*client).or_insert_with(|| {
            let name = records.client_name(enrollment);
            let domain = records.domain(&enrollment.domain).map(|domain| domain.name.as_str());
            tracing::info!(target: "events", name, client = client.short(), domain, "client enrolled");
            None
        });
        let previous = *last;
        let is_new = |backup: &&SnapshotRecord| Some(backup.commit.lease) > previous;
        if ledger.newest_complete_backup(client).filter(is_new).is_none() {
            return;
        }
        for backup in complete_backups(ledger, client).filter(is_new) {
            *last = Some(backup.commit.lease).max(*last);
            tracing::info!(
                target: "events",
                name = records.client_name(enrollment),
                client = client.short(),
                snapshot = backup.id.short(),
                storage = records.storage(&backup.repository).map(|storage| storage.name.as_str()),
                "backup finished"
            );
        }
    }

    /// Logs new failures, and a new pause. That includes a pause by the machine's own user, which is no admin action.
    fn log_reports(&mut self, records: &RecordSet, ledger: &Ledger, enrollment: &Enrollment) {
        let client = &enrollment.client;
        let logged = self.reports.entry(*client).or_default();
        let runs = ledger.stored_runs(client);
        for kept_run in &runs[runs.partition_point(|kept_run| kept_run.change_number <= logged.last_change)..] {
            logged.last_change = kept_run.change_number;
            if let Some(cause) = kept_run.record.run.failed
                && is_failure(&kept_run.record)
            {
                tracing::info!(
                    target: "events",
                    name = records.client_name(enrollment),
                    client = client.short(),
                    run = kept_run.number,
                    cause = health::describe_cause(cause).0,
                    "backup failed"
                );
            }
        }

        let paused = paused_until(ledger, client);
        if let Some(until) = paused
            && paused > logged.paused_until
        {
            let name = records.client_name(enrollment);
            tracing::info!(target: "events", name, client = client.short(), %until, "client paused");
        }
        logged.paused_until = paused;
    }
}

/// The end of the pause that was in force at a client's last report.
fn paused_until(ledger: &Ledger, client: &ClientId) -> Option<UnixMillis> {
    let reported = ledger.last_report(client)?;
    reported.report.paused.filter(|until| *until > ledger.corrected_time(reported.received_at))
}

/// A client's snapshots without checkpoints and imports, oldest first.
fn complete_backups<'a>(ledger: &'a Ledger, client: &ClientId) -> impl Iterator<Item = &'a SnapshotRecord> + use<'a> {
    ledger.history(client).into_iter().filter(|snapshot| snapshot.commit.complete && snapshot.original_time().is_none())
}

/// The name of the thing that an act concerns, if it has one.
fn act_subject_name<'a>(records: &'a RecordSet, ledger: &'a Ledger, act: &'a Act) -> Option<&'a str> {
    match act {
        Act::Signed { subject: Subject::Order(_), .. } => match orders::from_audit_entry(ledger.cluster(), act)?.to {
            Selector::Client(client) => Some(records.client_name(ledger.enrollment(&client)?)),
            _ => None,
        },
        Act::Signed { subject, .. } => subject_name(records, ledger, subject),
        Act::Separated { client, .. } | Act::Succeeded { client, .. } | Act::DispositionChanged { client, .. } => {
            Some(records.client_name(ledger.enrollment(client)?))
        }
        Act::Pruning { repository, .. } => Some(&records.storage(repository)?.name),
        Act::Voters(_) | Act::Rebuilt(_) | Act::ClusterVersion(_) | Act::TimeSet { .. } => None,
    }
}

fn subject_name<'a>(records: &'a RecordSet, ledger: &'a Ledger, subject: &Subject) -> Option<&'a str> {
    match subject {
        Subject::ClientName(client)
        | Subject::ClientRevocation(client)
        | Subject::Silence(client)
        | Subject::AcceptedImports(client)
        | Subject::ReleasedHolds(client)
        | Subject::Access(client, _)
        | Subject::Reader(client) => Some(records.client_name(ledger.enrollment(client)?)),
        Subject::Token(token) | Subject::TokenRevocation(token) => Some(&records.token(token)?.name),
        _ => match records.winner(subject)?.payload() {
            Payload::Domain(domain) => Some(&domain.name),
            Payload::Storage(storage) => Some(&storage.name),
            Payload::Target(target) => Some(&target.name),
            Payload::Person(person) => Some(&person.name),
            _ => None,
        },
    }
}
