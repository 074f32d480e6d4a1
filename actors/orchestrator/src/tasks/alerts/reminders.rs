//! Reminders: alerts that a follower sends on its own about machines that remain unprotected.
//!
//! Invariant: a follower does not trust the leader on anything that it can check: whether an alert was sent, or whether
//! and when a snapshot was made. If it cannot confirm that its ledger is current, it reports that instead.

use std::{collections::BTreeMap, time::Duration};

use control::{
    alerts::{
        FollowerReminders,
        missed_backups::{is_missed_backup, is_paused_by_admin},
    },
    commits::check::{self, VerifiedCommit},
    health::{
        is_storage_issue, issues,
        sighting::{CommitReadResult, CommitWatch},
    },
};
use env::{notifier::SendError, store::StoreError};
use futures_util::future::join_all;
use protocol::{
    codec,
    ids::{ClientId, Hash},
    limits,
    names::ObjectPrefix,
    record::Target,
    replicated::{Alert, Condition, HealthIssue, IssueKind, Severity},
    time::UnixMillis,
};

use super::{ALERTS_PER_MESSAGE_MAX, AlertTask, TIMEOUT, cluster_condition};

/// The minimum interval between checks, in absolute terms and as a multiple of the last evaluation's duration.
const INTERVAL: Duration = Duration::from_secs(20);
const DELAY_FACTOR: u32 = 200;
/// The time budget for reading commits in one check. The rest are read in the next.
const READ_BUDGET: Duration = Duration::from_secs(5);
const READS_AT_ONCE: usize = 16;
/// The alerts of a refused reminder that one check sends singly. Chat services accept only short bursts.
const SINGLE_SENDS_MAX: usize = 5;
/// The time before an isolated node alerts. If all other nodes are lost, no backup can run.
const CUT_OFF_ALERT_DELAY: Duration = Duration::from_secs(600);

/// The in-memory state of the reminders.
#[derive(Default)]
pub struct ReminderState {
    of_clients: FollowerReminders,
    of_itself: FollowerReminders,
    forgery: FollowerReminders,
    integrity: FollowerReminders,
    next_check: Duration,
    sightings: BTreeMap<ClientId, CommitWatch>,
}

impl AlertTask {
    /// Runs a check if one is due.
    pub(super) async fn remind_if_due(&mut self, state: &mut ReminderState) {
        let context = self.context.clone();
        let began = self.context.env.clock.monotonic();
        if began < state.next_check {
            return;
        }
        let rank = context.peers.others().iter().filter(|node| node.id() < context.me).count();
        // Without a quorum, this node has no cluster time and counts as cut off.
        let time = context.log.catch_up().await.ok().and(context.log.agreed_time());

        let mut own_conditions = Vec::new();
        if time.is_none()
            && let Some(cut_off) = self.own_condition(issues::cut_off_from_quorum())
        {
            own_conditions.push((cut_off, CUT_OFF_ALERT_DELAY));
        }
        state.of_itself.set_conditions(own_conditions, 0, (began, context.now()));
        self.send_reminders(&mut state.of_itself, |_| true).await;

        let mut delay = INTERVAL;
        if let Some(time) = time {
            let (conditions, took) = self.critical_conditions(&mut state.sightings, time).await;
            state.of_clients.set_conditions(conditions, rank, (began, time));
            state.of_clients.adopt_ids(&context.log.ledger().read());
            let should_send = |alert: &Alert| !context.records.set().read().suppresses_alert(alert, time);
            self.send_reminders(&mut state.of_clients, should_send).await;
            delay = delay.max(took * DELAY_FACTOR);
        }
        state.next_check = context.env.clock.monotonic() + delay;
    }

    /// Ends reminders on a leader, which is not isolated and sends the regular alerts.
    pub(super) async fn end_reminders(&self, state: &mut ReminderState) {
        state.of_itself.set_conditions(Vec::new(), 0, (self.context.env.clock.monotonic(), self.context.now()));
        state.of_clients.resolve_sent(self.context.now());
        for reminders in [&mut state.of_itself, &mut state.of_clients] {
            self.send_reminders(reminders, |alert| alert.over.is_some()).await;
        }
    }

    /// Returns the clients' critical conditions with their delays, and the evaluation's duration.
    async fn critical_conditions(
        &mut self,
        sightings: &mut BTreeMap<ClientId, CommitWatch>,
        time: UnixMillis,
    ) -> (Vec<(Condition, Duration)>, Duration) {
        let clock = self.context.env.clock.clone();
        let began = clock.monotonic();
        let mut conditions = Vec::new();
        let mut due_reads = Vec::new();
        // These two kinds of condition may end when the client's newest commit is read.
        let mut unfounded = Vec::new();
        let mut unseen = Vec::new();
        self.judge_each_client(time, |(records, ledger), judged_client, health| {
            // A follower cannot tell whether the alert of an outage was sent, but it can verify a pause.
            let is_paused = is_paused_by_admin((records, ledger), judged_client.enrollment, &health, time);
            let client = judged_client.enrollment.client;
            let delay = FollowerReminders::interval(health.overdue_secs);
            let overdue = health.overdue_secs.map(Duration::from_secs);
            let delayed = |issue| (judged_client.condition(records, issue), delay);

            let sighting = sightings.entry(client).or_insert(CommitWatch::new(began));
            let read_at = sighting.next_read_at(judged_client.newest_lease, overdue, delay);
            if read_at <= began {
                due_reads.push((read_at, client));
            }
            // Known damage has its own alert.
            if sighting.is_unfounded() && !health.issues.iter().any(|issue| issue.kind == IssueKind::Damaged) {
                unfounded.push((client, delayed(issues::unfounded_snapshot())));
            }
            if let Some(limit) = overdue
                && sighting.is_late(overdue)
                && !is_paused
            {
                unseen.push((client, limit, delayed(issues::no_commit_seen(limit))));
            }

            for issue in health.issues {
                let is_explained = is_storage_issue(&issue) || (is_paused && is_missed_backup(&issue.kind));
                if issue.severity == Severity::Critical && !is_explained {
                    conditions.push(delayed(issue));
                }
            }
            let is_postdated =
                health.newest.unwrap_or(judged_client.joined).millis_since(time) > limits::CLOCKS_APART_MS_MAX;
            if is_postdated {
                conditions.push(delayed(issues::unfounded_snapshot()));
            }
        })
        .await;
        let judged = clock.monotonic();

        self.read_due_commits(due_reads, sightings, began, judged + READ_BUDGET).await;
        for (client, condition) in unfounded {
            if sightings[&client].is_unfounded() {
                conditions.push(condition);
            }
        }
        for (client, limit, condition) in unseen {
            if sightings[&client].is_late(Some(limit)) {
                conditions.push(condition);
            }
        }
        (conditions, judged - began)
    }

    /// Reads these clients' newest commits until the `deadline`, starting with those that have been due for longest.
    async fn read_due_commits(
        &self,
        mut due: Vec<(Duration, ClientId)>,
        sightings: &mut BTreeMap<ClientId, CommitWatch>,
        check_began: Duration,
        deadline: Duration,
    ) {
        due.sort_unstable();
        for batch in due.chunks(READS_AT_ONCE) {
            if self.context.env.clock.monotonic() >= deadline {
                return;
            }
            let reads = join_all(batch.iter().map(|(_, client)| self.read_newest_commit(client))).await;
            for ((_, client), read) in batch.iter().zip(reads) {
                if let Some(sighting) = sightings.get_mut(client) {
                    sighting.record_read(read, check_began);
                }
            }
        }
    }

    /// Alerts immediately, and only once, if a leader has sent this node a forged ledger.
    pub(super) async fn alert_on_forgery(&self, state: &mut ReminderState) {
        let Some(condition) = self.context.forgery_issue().and_then(|issue| self.own_condition(issue)) else { return };
        let now = (self.context.env.clock.monotonic(), self.context.now());
        state.forgery.set_conditions(vec![(condition, Duration::ZERO)], 0, now);
        self.send_reminders(&mut state.forgery, |_| true).await;
    }

    /// Sends this node's own alert when its integrity check of retention and pruning has failed, and when that is over.
    pub(super) async fn report_integrity_issue(&self, state: &mut ReminderState) {
        let integrity_issue = self.context.integrity_issue.read().clone();
        let conditions =
            integrity_issue.and_then(|issue| self.own_condition(issue)).map(|condition| (condition, Duration::ZERO));
        let now = (self.context.env.clock.monotonic(), self.context.now());
        state.integrity.set_conditions(conditions.into_iter().collect(), 0, now);
        self.send_reminders(&mut state.integrity, |_| true).await;
    }

    /// Makes an issue into a condition about this orchestrator. Returns `None` if it is no longer in the roster.
    fn own_condition(&self, issue: HealthIssue) -> Option<Condition> {
        let me = self.context.records.set().read().roster().into_iter().find(|node| node.id() == self.context.me)?;
        Some(cluster_condition(me.name, issue))
    }

    /// Sends each target the reminders that it is owed and that `should_send` accepts.
    async fn send_reminders(&self, reminders: &mut FollowerReminders, should_send: impl Fn(&Alert) -> bool + Sync) {
        let now = self.context.env.clock.monotonic();
        for (target, _) in self.targets() {
            let owed: Vec<Alert> = reminders
                .due_for(&target, now)
                .filter(|alert| should_send(alert))
                .take(ALERTS_PER_MESSAGE_MAX)
                .cloned()
                .collect();
            if owed.is_empty() {
                continue;
            }
            let is_refused = matches!(self.send_reminder(reminders, &target, &owed).await, Err(SendError::Refused(_)));
            // One refused alert must not block the others.
            if is_refused && owed.len() > 1 {
                for alert in owed.chunks(1).take(SINGLE_SENDS_MAX) {
                    if let Err(SendError::Failed(_)) = self.send_reminder(reminders, &target, alert).await {
                        break;
                    }
                }
            }
        }
    }

    async fn send_reminder(
        &self,
        reminders: &mut FollowerReminders,
        target: &Target,
        owed: &[Alert],
    ) -> Result<(), SendError> {
        let id = format!("{:.32}", Hash::of(&codec::encode(&(self.context.me, owed))).to_string());
        let sent = self.send(target, id, owed.to_vec()).await;
        match &sent {
            Ok(()) => reminders.record_reminded(target, owed),
            Err(why) => tracing::warn!(to = target.name, %why, "cannot deliver a reminder; will retry"),
        }
        sent
    }

    /// Reads the commit that the ledger has as a client's newest. None if the storage does not answer.
    async fn read_newest_commit(&self, client: &ClientId) -> Option<CommitReadResult> {
        let (snapshot, keys) = {
            let ledger = self.context.log.ledger().read();
            let Some(snapshot) = ledger.newest_complete_backup(client) else { return Some(CommitReadResult::Nothing) };
            (snapshot.clone(), ledger.commit_keys(client))
        };
        let genuine = CommitReadResult::Genuine(snapshot.commit.lease);
        let unfounded = CommitReadResult::Unfounded(snapshot.commit.lease);
        if self.context.records.set().read().storage(&snapshot.repository).is_none() {
            return Some(unfounded);
        }
        let store = self.context.secrets.primary_store(&snapshot.repository).ok()?;
        let path = ObjectPrefix::Snapshot(*client).object(snapshot.commit.object).to_string();
        let bytes = match tokio::time::timeout(TIMEOUT, store.get(&path, limits::COMMIT_BYTES_MAX)).await.ok()? {
            Err(StoreError::NotFound { .. } | StoreError::TooLong { .. }) => return Some(unfounded),
            bytes => bytes.ok()?,
        };
        let expected = check::ExpectedCommit { client, repository: &snapshot.repository, claimed: &snapshot.commit };
        // The ledger has this snapshot as an ordinary one, so a commit that is marked as an import contradicts it.
        let Some(read) = VerifiedCommit::of(&bytes, &keys).ok().filter(|read| read.imported.is_none()) else {
            return Some(unfounded);
        };
        let agrees = check::check_matches(expected, &read);
        Some(if agrees.is_ok() { genuine } else { unfounded })
    }
}
