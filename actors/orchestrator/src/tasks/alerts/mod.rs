//! The leader's alert task: detects health issues and delivers alerts. The other orchestrators send `reminders`.
//!
//! Invariant: a delivery is committed only after the target has acknowledged it. Losing the leader in between causes a
//! duplicate message with the same ids.

mod backlog;
mod reminders;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use control::{
    Ledger, RecordSet,
    alerts::{
        self,
        missed_backups::{self, RecentOutages},
    },
    health::{HealthJudge, HealthPolicy, is_storage_issue},
};
use env::notifier::{Notice, SendError};
use futures_util::future::join_all;
use protocol::{
    failure::Failure,
    ids::{Hash, LeaseId},
    limits,
    record::{Channel, Target},
    replicated::{Alert, AlertChange, Command, Condition, Enrollment, HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::{Health, JobHealth},
};
use tokio::sync::Mutex;

use self::backlog::TargetDelivery;
use crate::{
    context::Context,
    delivery,
    health::{client_observations, storages},
    rounds,
};

/// The delay between two rounds: about this long, or this many times as long as a round took if that is longer.
const INTERVAL: Duration = Duration::from_secs(3);
const DELAY_FACTOR: u32 = 20;
/// In a large fleet the delay is at least this long for each client, which takes microseconds unless it has changed.
const DELAY_PER_CLIENT: Duration = Duration::from_millis(1);
/// The limit on that delay, because a full storage must be alerted within a minute.
const FLEET_DELAY_MAX: Duration = Duration::from_secs(30);
/// The number of clients evaluated under one lock of the ledger.
const CLIENTS_PER_LOCK: usize = 500;
/// The delivery timeout.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Tags that one alert names.
const TAGS_MAX: usize = 16;
/// Alerts in one message: a fleet that fails as one is a few messages.
const ALERTS_PER_MESSAGE_MAX: usize = 1000;

/// This node's observations and sent reminders. They outlive the task, so a leader cannot reset timers by crashing it.
#[derive(Clone, Default)]
pub struct SharedReminderState(Arc<Mutex<reminders::ReminderState>>);

/// Runs the task.
pub async fn run(context: Context, reminder_state: SharedReminderState) {
    let judge = HealthJudge::new(context.health.summaries.clone());
    let mut task = AlertTask { context, judge, deliveries: Vec::new(), outages: RecentOutages::default() };
    let mut reminder_state = reminder_state.0.lock().await;
    loop {
        let delay = task
            .round(&mut reminder_state)
            .await
            .inspect_err(|failure| tracing::warn!(%failure, "cannot update alerts"));
        rounds::wait(&*task.context.env.clock, delay.unwrap_or_default().max(INTERVAL)).await;
    }
}

struct AlertTask {
    context: Context,
    judge: HealthJudge,
    deliveries: Vec<TargetDelivery>,
    outages: RecentOutages,
}

/// A client that was judged.
struct JudgedClient<'a> {
    enrollment: &'a Enrollment,
    joined: UnixMillis,
    /// The lease of its newest snapshot.
    newest_lease: Option<LeaseId>,
    tags: Vec<String>,
    jobs: Vec<JobHealth>,
    terms: &'a HealthPolicy,
}

impl JudgedClient<'_> {
    fn condition(&self, records: &RecordSet, issue: HealthIssue) -> Condition {
        let client = Some(self.enrollment.client);
        let about = records.client_name(self.enrollment).to_owned();
        let notify = alerts::targets_to_notify(records, &self.terms.values.notify);
        let mut tags: Vec<String> = self.tags.iter().take(TAGS_MAX).cloned().collect();
        tags.extend(alerts::job_tags(&self.jobs, &issue.kind));
        Condition { client, about, tags, notify, issue }
    }
}

/// A condition that belongs to no client.
fn cluster_condition(about: String, issue: HealthIssue) -> Condition {
    Condition { client: None, about, tags: Vec::new(), notify: Vec::new(), issue }
}

impl AlertTask {
    /// Runs one round, and returns the delay before the next.
    async fn round(&mut self, reminder_state: &mut reminders::ReminderState) -> Result<Duration, Failure> {
        let context = self.context.clone();
        let is_enabled = self.are_alerts_enabled();
        // These alerts question the ledger, so they must not depend on it.
        self.alert_on_forgery(reminder_state).await;
        self.report_integrity_issue(reminder_state).await;
        // A leader that has lost all peers still considers itself the leader.
        if !is_enabled || !context.log.is_leader() || context.log.catch_up().await.is_err() {
            context.unreached_alert_targets.write(Vec::clear);
            if is_enabled {
                self.remind_if_due(reminder_state).await;
            }
            return Ok(Duration::ZERO);
        }

        let began = context.env.clock.monotonic();
        let changes = self.find_changes().await;
        let took = context.env.clock.monotonic() - began;
        self.commit_changes(&changes).await?;
        self.deliver().await;
        self.end_reminders(reminder_state).await;

        let clients = context.log.ledger().read().enrollments().len() as u32;
        let delay_for_fleet = (DELAY_PER_CLIENT * clients).min(FLEET_DELAY_MAX);
        Ok(delay_for_fleet.max(took * DELAY_FACTOR))
    }

    /// Whether there is a target or an open alert, and the ledger is ready to record alerts.
    fn are_alerts_enabled(&self) -> bool {
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        let is_in_use = records.alert_targets().next().is_some() || ledger.alerts_after(None).next().is_some();
        is_in_use && !ledger.is_importing() && !self.context.awaits_rebuild(&ledger)
    }

    /// Judges the cluster and all clients, and compares the result with the ledger's alerts.
    async fn find_changes(&mut self) -> Vec<AlertChange> {
        let mut conditions = self.cluster_conditions();
        let mut unknown = self.unknown_kinds();
        let mut of_clients = Vec::new();
        match self.context.log.agreed_time() {
            Some(now) => {
                let mut outages = std::mem::take(&mut self.outages);
                self.judge_each_client(now, |(records, ledger), judged_client, health| {
                    let opening =
                        outages.alert_timing((records, ledger), judged_client.enrollment, &health, &conditions, now);
                    for issue in health.issues.into_iter().filter(|issue| !is_storage_issue(issue)) {
                        let condition = judged_client.condition(records, issue);
                        let is_routed = || records.alert_targets().any(|(to, _)| alerts::is_routed_to(to, &condition));
                        if condition.issue.severity > Severity::Info || is_routed() {
                            of_clients.push((condition, opening));
                        }
                    }
                })
                .await;
                self.outages = outages;
            }
            // No client can be judged without cluster time.
            None => unknown.extend(IssueKind::ALL),
        }

        // The records are locked before the ledger everywhere, so that no two readers wait for each other.
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        let now = self.context.now();
        conditions.extend(missed_backups::select_alerted((&records, &ledger), of_clients, now));
        let by_key = conditions.into_iter().map(|condition| (condition.key(), condition)).collect();
        alerts::alert_changes(&ledger, &records, by_key, &unknown, now)
    }

    /// Calls `visit` with the health of each client. It releases the locks after every `CLIENTS_PER_LOCK` clients.
    async fn judge_each_client(
        &mut self,
        now: UnixMillis,
        mut visit: impl FnMut((&RecordSet, &Ledger), JudgedClient<'_>, Health),
    ) {
        let mut after = None;
        self.judge.trim_cache();
        self.judge.set_observations(client_observations(&self.context));
        loop {
            let before = after;
            {
                let records = self.context.records.set().read();
                let ledger = self.context.log.ledger().read();
                for enrollment in ledger.enrollments_after(before).take(CLIENTS_PER_LOCK) {
                    after = Some(enrollment.client);
                    if let Some((mut health, terms)) = self.judge.health(&records, &ledger, enrollment, now) {
                        let tags = std::mem::take(&mut health.tags);
                        let joined = ledger.corrected_time(enrollment.at);
                        let newest =
                            ledger.newest_complete_backup(&enrollment.client).map(|newest| newest.commit.lease);
                        let judged_client = JudgedClient {
                            enrollment,
                            joined,
                            newest_lease: newest,
                            tags,
                            jobs: health.jobs(),
                            terms: &terms,
                        };
                        visit((&records, &ledger), judged_client, health);
                    }
                }
            }
            if after == before {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// The cluster's health issues that deserve an alert.
    fn cluster_conditions(&self) -> Vec<Condition> {
        let context = &self.context;
        let mut open = BTreeMap::new();
        for (key, alert) in context.log.ledger().read().alerts_after(None) {
            if alert.condition.client.is_none() && alert.over.is_none() {
                open.insert(*key, alert.condition.clone());
            }
        }

        let mut conditions = context.health.issues.read().conditions_to_alert(&open, context.env.clock.monotonic());
        let targets = self.targets();
        let is_routed = |condition: &Condition| targets.iter().any(|(to, _)| alerts::is_routed_to(to, condition));
        conditions.retain(|condition| condition.issue.severity > Severity::Info || is_routed(condition));
        conditions
    }

    /// The kinds of issue that this node cannot evaluate yet.
    fn unknown_kinds(&self) -> Vec<IssueKind> {
        let context = &self.context;
        let mut unknown = Vec::new();
        if context
            .ledger_backup_status
            .borrow()
            .as_ref()
            .is_none_or(|status| status.at.is_none() || status.trouble.is_some())
        {
            // The size of the ledger backup is one of the limits.
            unknown.extend([IssueKind::LedgerBackup, IssueKind::Limit]);
        }
        if context.secrets.primary_stores().iter().any(|store| !store.is_expiry_known()) {
            unknown.push(IssueKind::Lifecycle);
        }
        if storages::stores(context).iter().any(|store| !store.was_certificate_checked()) {
            unknown.push(IssueKind::Certificate);
        }
        if crate::health::locks::are_some_unread(context) {
            unknown.push(IssueKind::Lock);
        }
        unknown
    }

    fn cluster_name(&self) -> String {
        self.context.records.set().read().keyset().map(|(_, keyset)| keyset.name.clone()).unwrap_or_default()
    }

    fn targets(&self) -> Vec<(Target, Channel)> {
        self.context
            .records
            .set()
            .read()
            .alert_targets()
            .map(|(target, channel)| (target.clone(), channel.clone()))
            .collect()
    }

    async fn commit_changes(&self, changes: &[AlertChange]) -> Result<(), Failure> {
        for batch in changes.chunks(limits::ALERT_CHANGES_MAX) {
            self.context.log.propose(Command::UpdateAlerts { changes: batch.to_vec() }).await?;
        }
        Ok(())
    }

    /// Delivers pending alerts to all targets concurrently.
    async fn deliver(&mut self) {
        let mut before = std::mem::take(&mut self.deliveries);
        let mut deliveries = Vec::new();
        for (target, _) in self.targets() {
            let position = before.iter().position(|delivery| delivery.target == target);
            deliveries.push(position.map_or_else(|| TargetDelivery::new(target), |at| before.swap_remove(at)));
        }
        // Withhold heartbeats while alerts have been undeliverable for minutes. Their absence is the only signal left.
        let may_send_heartbeats = !deliveries.iter().any(TargetDelivery::is_stuck);
        let served = deliveries.iter_mut().filter(|delivery| may_send_heartbeats || !delivery.is_heartbeat());
        join_all(served.map(|delivery| self.attempt_delivery(delivery))).await;

        let failing = deliveries.iter().filter(|delivery| delivery.is_failing());
        let mut names: Vec<String> = failing.map(|delivery| delivery.target.name.clone()).collect();
        names.sort();
        self.context.unreached_alert_targets.write(|unreached| *unreached = names);
        self.deliveries = deliveries;
    }

    /// Sends a target's next message, if one is due.
    async fn attempt_delivery(&self, delivery: &mut TargetDelivery) {
        let clock = &self.context.env.clock;
        let began = clock.monotonic();
        let mut owed = self.next_message(delivery);
        if !delivery.is_due(&owed, began) {
            return;
        }
        owed.sort_by_key(|alert| (alert.over.is_some(), std::cmp::Reverse(alert.condition.issue.severity)));
        let is_idle = owed.is_empty() && !delivery.is_heartbeat();
        let sent = if is_idle { Ok(()) } else { self.send_and_commit(&delivery.target, &owed).await };
        match sent {
            Ok(()) => delivery.record_success(began),
            Err(why) => {
                tracing::warn!(to = delivery.target.name, %why, "cannot deliver an alert; will retry");
                delivery.record_failure(&owed, &why, clock.monotonic());
            }
        }
    }

    /// Selects the alerts for a target's next message, among those that it is owed and that are not held back.
    fn next_message(&self, TargetDelivery { target, refusals, .. }: &mut TargetDelivery) -> Vec<Alert> {
        let now = self.context.now();
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        let owed =
            ledger.alerts_after(None).map(|(_, alert)| alert).filter(|alert| alerts::needs_notification(target, alert));
        refusals.next_message(owed.filter(|alert| !records.suppresses_alert(alert, now)), ALERTS_PER_MESSAGE_MAX)
    }

    /// Sends alerts to a target, and then commits their delivery. The message id depends only on the changes and their
    /// severities, so a repeated message has the same id.
    async fn send_and_commit(&self, target: &Target, owed: &[Alert]) -> Result<(), SendError> {
        let changes: Vec<AlertChange> = owed.iter().map(|alert| alerts::notified_change(alert, target)).collect();
        let severities: Vec<Severity> = owed.iter().map(|alert| alert.condition.issue.severity).collect();
        let id = format!("{:.32}", Hash::of(&protocol::codec::encode(&(&changes, severities))).to_string());
        self.send(target, id, owed.to_vec()).await?;
        self.commit_changes(&changes).await.map_err(|failure| failure.message.into())
    }

    async fn send(&self, target: &Target, id: String, alerts: Vec<Alert>) -> Result<(), SendError> {
        let notice = Notice::of_alerts(id, self.cluster_name(), alerts);
        delivery::send_to_any(&self.context, target, &notice, TIMEOUT).await
    }
}
