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
        missed_backups::{self, Outages},
    },
    health::{Judge, Terms, is_of_storage},
};
use env::notifier::{Notice, SendError};
use futures_util::future::join_all;
use protocol::{
    failure::Failure,
    ids::{Hash, LeaseId},
    limits,
    record::{Channel, Target},
    replicated::{
        Alert, AlertChange, Command, Condition, Enrollment, HealthIssue, IssueKind, Severity, cluster_version,
    },
    time::UnixMillis,
    wire::{Health, JobHealth},
};
use tokio::sync::Mutex;

use self::backlog::Backlog;
use crate::{
    context::Context,
    delivery,
    health::{observed, storages},
    rounds,
};

/// The delay between two rounds: about this long, or this many times as long as a round took if that is longer.
const INTERVAL: Duration = Duration::from_secs(3);
const REST_FACTOR: u32 = 20;
/// In a large fleet the delay is at least this long for each client, which takes microseconds unless it has changed.
const REST_PER_CLIENT: Duration = Duration::from_millis(1);
/// The limit on that delay, because a full storage must be alerted within a minute.
const FLEET_REST_MAX: Duration = Duration::from_secs(30);
/// The number of clients evaluated under one lock of the ledger.
const AT_ONCE: usize = 500;
/// The delivery timeout.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Tags that one alert names.
const TAGS_MAX: usize = 16;
/// Alerts in one message: a fleet that fails as one is a few messages.
const NOTICE_MAX: usize = 1000;

/// This node's observations and sent reminders. They outlive the task, so a leader cannot reset timers by crashing it.
#[derive(Clone, Default)]
pub struct Seen(Arc<Mutex<reminders::State>>);

/// Runs the task.
pub async fn run(context: Context, reminder_state: Seen) {
    let judge = Judge::new(context.health.summaries.clone());
    let mut task = Watch { context, judge, backlogs: Vec::new(), outages: Outages::default() };
    let mut reminder_state = reminder_state.0.lock().await;
    loop {
        let delay = task
            .round(&mut reminder_state)
            .await
            .inspect_err(|failure| tracing::warn!(%failure, "cannot update alerts"));
        rounds::wait(&*task.context.env.clock, delay.unwrap_or_default().max(INTERVAL)).await;
    }
}

struct Watch {
    context: Context,
    judge: Judge,
    backlogs: Vec<Backlog>,
    outages: Outages,
}

/// A client that was judged.
struct Case<'a> {
    enrollment: &'a Enrollment,
    joined: UnixMillis,
    /// The lease of its newest snapshot.
    newest: Option<LeaseId>,
    tags: Vec<String>,
    jobs: Vec<JobHealth>,
    terms: &'a Terms,
}

impl Case<'_> {
    fn condition(&self, records: &RecordSet, issue: HealthIssue) -> Condition {
        let client = Some(self.enrollment.client);
        let about = records.client_name(self.enrollment).to_owned();
        let notify = alerts::notified(records, &self.terms.values.notify);
        let mut tags: Vec<String> = self.tags.iter().take(TAGS_MAX).cloned().collect();
        tags.extend(alerts::job_tags(&self.jobs, &issue.kind));
        Condition { client, about, tags, notify, issue }
    }
}

/// A condition that belongs to no client.
fn unowned(about: String, issue: HealthIssue) -> Condition {
    Condition { client: None, about, tags: Vec::new(), notify: Vec::new(), issue }
}

impl Watch {
    /// Runs one round, and returns the delay before the next.
    async fn round(&mut self, reminder_state: &mut reminders::State) -> Result<Duration, Failure> {
        let context = self.context.clone();
        let is_enabled = self.are_alerts_enabled();
        // These alerts question the ledger, so they must not depend on it.
        self.alert_on_forgery(reminder_state).await;
        self.report_integrity_issue(reminder_state).await;
        // A leader that has lost all peers still considers itself the leader.
        if !is_enabled || !context.log.leads() || context.log.sync().await.is_err() {
            context.unreached.write(Vec::clear);
            if is_enabled {
                self.remind(reminder_state).await;
            }
            return Ok(Duration::ZERO);
        }

        let began = context.env.clock.monotonic();
        let changes = self.find_changes().await;
        let took = context.env.clock.monotonic() - began;
        self.commit(&changes).await?;
        self.deliver().await;
        self.end_reminders(reminder_state).await;

        let clients = context.log.ledger().read().enrollments().len() as u32;
        let delay_for_fleet = (REST_PER_CLIENT * clients).min(FLEET_REST_MAX);
        Ok(delay_for_fleet.max(took * REST_FACTOR))
    }

    /// Whether there is a target or an open alert, and the ledger is ready to record alerts.
    fn are_alerts_enabled(&self) -> bool {
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        let is_in_use = records.targets().next().is_some() || ledger.alerts(None).next().is_some();
        is_in_use
            && ledger.cluster_version() >= cluster_version::FLEET
            && !ledger.is_importing()
            && !self.context.is_rebuilt_later(&ledger)
    }

    /// Judges the cluster and all clients, and compares the result with the ledger's alerts.
    async fn find_changes(&mut self) -> Vec<AlertChange> {
        let mut conditions = self.cluster_conditions();
        let mut unknown = self.unknown_kinds();
        let mut of_clients = Vec::new();
        match self.context.log.time() {
            Some(now) => {
                let mut outages = std::mem::take(&mut self.outages);
                self.each_client(now, |(records, ledger), judged_client, health| {
                    let opening =
                        outages.opening((records, ledger), judged_client.enrollment, &health, &conditions, now);
                    for issue in health.issues.into_iter().filter(|issue| !is_of_storage(issue)) {
                        let condition = judged_client.condition(records, issue);
                        let is_routed = || records.targets().any(|(to, _)| alerts::is_routed_to(to, &condition));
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
        conditions.extend(missed_backups::select((&records, &ledger), of_clients, now));
        let by_key = conditions.into_iter().map(|condition| (condition.key(), condition)).collect();
        alerts::changes(&ledger, &records, by_key, &unknown, now)
    }

    /// Calls `visit` with the health of each client. It releases the locks after every `CLIENTS_PER_LOCK` clients.
    async fn each_client(&mut self, now: UnixMillis, mut visit: impl FnMut((&RecordSet, &Ledger), Case<'_>, Health)) {
        let mut after = None;
        self.judge.tidy();
        self.judge.observe(observed(&self.context));
        loop {
            let before = after;
            {
                let records = self.context.records.set().read();
                let ledger = self.context.log.ledger().read();
                for enrollment in ledger.enrollments_after(before).take(AT_ONCE) {
                    after = Some(enrollment.client);
                    if let Some((mut health, terms)) = self.judge.health(&records, &ledger, enrollment, now) {
                        let tags = std::mem::take(&mut health.tags);
                        let joined = ledger.corrected(enrollment.at);
                        let newest = ledger.snapshot_newest(&enrollment.client).map(|newest| newest.commit.lease);
                        let judged_client =
                            Case { enrollment, joined, newest, tags, jobs: health.jobs(), terms: &terms };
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
        for (key, alert) in context.log.ledger().read().alerts(None) {
            if alert.condition.client.is_none() && alert.over.is_none() {
                open.insert(*key, alert.condition.clone());
            }
        }

        let mut conditions = context.health.issues.read().alerted(&open, context.env.clock.monotonic());
        let targets = self.targets();
        let is_routed = |condition: &Condition| targets.iter().any(|(to, _)| alerts::is_routed_to(to, condition));
        conditions.retain(|condition| condition.issue.severity > Severity::Info || is_routed(condition));
        conditions
    }

    /// The kinds of issue that this node cannot evaluate yet.
    fn unknown_kinds(&self) -> Vec<IssueKind> {
        let context = &self.context;
        let mut unknown = Vec::new();
        if context.backups.borrow().as_ref().is_none_or(|status| status.at.is_none() || status.trouble.is_some()) {
            // The size of the ledger backup is one of the limits.
            unknown.extend([IssueKind::LedgerBackup, IssueKind::Limit]);
        }
        if context.secrets.stores().iter().any(|store| !store.is_expiry_known()) {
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

    fn cluster(&self) -> String {
        self.context.records.set().read().keyset().map(|(_, keyset)| keyset.name.clone()).unwrap_or_default()
    }

    fn targets(&self) -> Vec<(Target, Channel)> {
        self.context.records.set().read().targets().map(|(target, channel)| (target.clone(), channel.clone())).collect()
    }

    async fn commit(&self, changes: &[AlertChange]) -> Result<(), Failure> {
        for batch in changes.chunks(limits::ALERT_CHANGES_MAX) {
            self.context.log.propose(Command::UpdateAlerts { changes: batch.to_vec() }).await?;
        }
        Ok(())
    }

    /// Delivers pending alerts to all targets concurrently.
    async fn deliver(&mut self) {
        let mut before = std::mem::take(&mut self.backlogs);
        let mut deliveries = Vec::new();
        for (target, _) in self.targets() {
            let position = before.iter().position(|delivery| delivery.target == target);
            deliveries.push(position.map_or_else(|| Backlog::new(target), |at| before.swap_remove(at)));
        }
        // Withhold heartbeats while alerts have been undeliverable for minutes. Their absence is the only signal left.
        let may_send_heartbeats = !deliveries.iter().any(Backlog::is_stuck);
        let served = deliveries.iter_mut().filter(|delivery| may_send_heartbeats || !delivery.is_heartbeat());
        join_all(served.map(|delivery| self.attempt(delivery))).await;

        let failing = deliveries.iter().filter(|delivery| delivery.is_failing());
        let mut names: Vec<String> = failing.map(|delivery| delivery.target.name.clone()).collect();
        names.sort();
        self.context.unreached.write(|unreached| *unreached = names);
        self.backlogs = deliveries;
    }

    /// Sends a target's next message, if one is due.
    async fn attempt(&self, delivery: &mut Backlog) {
        let clock = &self.context.env.clock;
        let began = clock.monotonic();
        let mut owed = self.next_message(delivery);
        if !delivery.is_due(&owed, began) {
            return;
        }
        owed.sort_by_key(|alert| (alert.over.is_some(), std::cmp::Reverse(alert.condition.issue.severity)));
        let is_idle = owed.is_empty() && !delivery.is_heartbeat();
        let sent = if is_idle { Ok(()) } else { self.notify(&delivery.target, &owed).await };
        match sent {
            Ok(()) => delivery.succeeded(began),
            Err(why) => {
                tracing::warn!(to = delivery.target.name, %why, "cannot deliver an alert; will retry");
                delivery.failed(&owed, &why, clock.monotonic());
            }
        }
    }

    /// Selects the alerts for a target's next message, among those that it is owed and that are not held back.
    fn next_message(&self, Backlog { target, refusals, .. }: &mut Backlog) -> Vec<Alert> {
        let now = self.context.now();
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        let owed = ledger.alerts(None).map(|(_, alert)| alert).filter(|alert| alerts::is_owed(target, alert));
        refusals.next_message(owed.filter(|alert| !records.holds_back(alert, now)), NOTICE_MAX)
    }

    /// Sends alerts to a target, and then commits their delivery. The message id depends only on the changes and their
    /// severities, so a repeated message has the same id.
    async fn notify(&self, target: &Target, owed: &[Alert]) -> Result<(), SendError> {
        let changes: Vec<AlertChange> = owed.iter().map(|alert| alerts::notified_change(alert, target)).collect();
        let severities: Vec<Severity> = owed.iter().map(|alert| alert.condition.issue.severity).collect();
        let id = format!("{:.32}", Hash::of(&protocol::codec::encode(&(&changes, severities))).to_string());
        self.send(target, id, owed.to_vec()).await?;
        self.commit(&changes).await.map_err(|failure| failure.message.into())
    }

    async fn send(&self, target: &Target, id: String, alerts: Vec<Alert>) -> Result<(), SendError> {
        let notice = Notice::of_alerts(id, self.cluster(), alerts);
        delivery::send_to_any(&self.context, target, &notice, TIMEOUT).await
    }
}
