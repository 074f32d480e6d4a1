//! Fleet management state in the ledger: policy revisions, client reports, orders and alerts. Cluster version 4.
//!
//! `runs`, `results` and `daily_history` keep what outlasts a client's latest report, and `reports` serves the report
//! about a period.
//!
//! Invariant: of two policy changes based on the same index, one is committed and the other is refused as superseded.
//! Ledger backups omit this state: policies are also records, and the rest is reported again or expires.

pub(super) mod daily_history;
mod reports;
pub(super) mod results;
pub(super) mod runs;

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use protocol::{
    codec,
    failure::Failure,
    ids::{ClientId, Hash, OrderId, PublicKey, SnapshotId},
    limits,
    record::{Order, Payload, Record, Selector, SignedRecord, Task, Version},
    replicated::{Alert, AlertChange, ClientReport, Condition, JobReport, SnapshotRecord, cluster_version},
    time::UnixMillis,
    wire::Amendment,
};
use serde::{Deserialize, Serialize};

use super::{Ledger, decode_failure, is_complete_backup};

/// The time for which an expired order is still listed.
const ORDER_SHOWN_SECS: u64 = 7 * 24 * 3600;
/// The size limit of an order's record. It is small because an order goes to many clients.
const ORDER_BYTES_MAX: usize = 1024;
/// Bytes of the path in an order to restore, which goes to one client.
pub const RESTORE_PATH_BYTES_MAX: usize = 1024;
// The audit trail keeps such an order whole.
const _: () = assert!(ORDER_BYTES_MAX + RESTORE_PATH_BYTES_MAX <= limits::AUDIT_RECORD_BYTES_MAX);

/// Cluster-wide fleet state. Values are shared copy-on-write between clones of the ledger.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LedgerFleetState {
    /// Keyed by `Amendment::entry`.
    pub amendments: BTreeMap<u64, Arc<(Version, Amendment)>>,
    pub orders: BTreeMap<OrderId, Arc<StoredOrder>>,
    /// Keyed by `Condition::key`.
    pub alerts: BTreeMap<Hash, Arc<Alert>>,
    /// The end of the week whose report each target has received, by the id of the target's record. Cluster version 9.
    pub reports_sent: BTreeMap<Hash, UnixMillis>,
}

/// A committed order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredOrder {
    /// The time of the commit. The order does not apply to clients that enroll later.
    pub committed_at: UnixMillis,
    /// The decoded order.
    pub order: Order,
    /// The signed record.
    pub record: SignedRecord,
}

/// The time until which an order can be started or, for a pause, has an effect.
fn order_end(order: &Order) -> UnixMillis {
    if let Task::Pause(until) = order.task { until.max(order.expires) } else { order.expires }
}

/// A client's latest report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReport {
    /// The cluster time at which it was recorded.
    pub received_at: UnixMillis,
    /// The client's newest complete snapshot of the job `main` when it first reported its last backup.
    pub newest_at_backup: Option<SnapshotId>,
    /// The cluster time since which its policy backups have been failing.
    pub failing_since: Option<UnixMillis>,
    /// The report.
    pub report: ClientReport,
}

impl Ledger {
    /// Replaces the policy index, provided that `after` is the hash of the last committed one.
    pub(super) fn amend_policies(&mut self, after: Option<Hash>, signed: &SignedRecord) -> Result<(), Failure> {
        let record = Record::verify(signed.clone(), &self.cluster).map_err(decode_failure)?;
        let is_retry = self.amendments_after(0).any(|amendment| amendment.index == *signed);
        if is_retry {
            return Ok(());
        }

        if !matches!(record.payload(), Payload::Policies(_)) {
            return Err(Failure::invalid("this record is not a policy index"));
        }
        let is_ahead = self.keyset().is_none_or(|(number, _)| record.version().keyset > number);
        if !self.is_admin(record.author()) || is_ahead {
            return Err(Failure::denied("the policies are not signed by an admin in the current keyset"));
        }

        let last = self.fleet.amendments.values().next_back().map(Arc::as_ref);
        let is_based_on_last = last.map(|(_, amendment)| amendment.index.hash()) == after;
        let has_higher_version = last.is_none_or(|(version, _)| *version < record.version());
        let follows = is_based_on_last && has_higher_version;
        if !follows {
            return Err(Failure::superseded("somebody else has changed the policies in the meantime"));
        }

        let entry = last.map_or(0, |(_, amendment)| amendment.entry) + 1;
        self.append_audit(signed)?;
        let amendment = Amendment { entry, at: self.cluster_time(), index: signed.clone() };
        self.fleet.amendments.insert(entry, Arc::new((record.version(), amendment)));
        if self.fleet.amendments.len() > limits::AMENDMENTS_MAX {
            self.fleet.amendments.pop_first();
        }
        Ok(())
    }

    /// The retained policy changes with a number above `after`, oldest first.
    pub fn amendments_after(&self, after: u64) -> impl DoubleEndedIterator<Item = &Amendment> {
        self.fleet.amendments.range((Bound::Excluded(after), Bound::Unbounded)).map(|(_, stored)| &stored.1)
    }

    /// Stores a client's report, and tracks its failed backups.
    pub(super) fn record_report(&mut self, client: &ClientId, report: &ClientReport) -> Result<(), Failure> {
        check_report(report)?;
        self.store_results(client, report);
        self.store_runs(client, report);

        let previous = self.last_report(client);
        let is_new_backup = previous.is_none_or(|previous| previous.report.backup != report.backup);
        let has_main_failed = report.backup.is_some_and(|run| run.failed.is_some());
        let at = self.cluster_time();
        let newest = match previous {
            Some(previous) if !is_new_backup => previous.newest_at_backup,
            _ => self.newest_of_main(client).map(|newest| newest.id),
        };
        let failing_since = previous.and_then(|previous| previous.failing_since).unwrap_or(at);
        let failing = has_main_failed.then_some(failing_since);

        let has_job_failed =
            self.cluster_version() >= cluster_version::JOBS && self.has_new_job_failure(client, report);
        let has_new_failure = (is_new_backup && has_main_failed) || has_job_failed;
        if has_new_failure && self.cluster_version() >= cluster_version::HISTORY {
            let today = self.cluster_clock.wall_time().day();
            self.enrolled_client_mut(client)?.failed_days.record_failure(today);
        }
        self.enrolled_client_mut(client)?.last_report = Some(StoredReport {
            received_at: at,
            newest_at_backup: newest,
            failing_since: failing,
            report: report.clone(),
        });
        Ok(())
    }

    /// Whether a report has a failed run of a named job that the last report did not have.
    fn has_new_job_failure(&self, client: &ClientId, report: &ClientReport) -> bool {
        let previous = self.last_report(client).map(|previous| previous.report.jobs.as_slice()).unwrap_or_default();
        let is_known =
            |job: &JobReport| previous.iter().any(|previous| previous.job == job.job && previous.backup == job.backup);
        let has_failed = |job: &JobReport| job.job.is_some() && job.backup.is_some_and(|run| run.failed.is_some());
        report.jobs.iter().any(|job| has_failed(job) && !is_known(job))
    }

    /// The newest complete snapshot of a client that is neither an import nor of a named job.
    pub fn newest_of_main(&self, client: &ClientId) -> Option<&SnapshotRecord> {
        // Older programs in the same cluster do not know the mark of a job, and must reach the same state.
        let has_jobs = self.cluster_version() >= cluster_version::JOBS;
        let is_of_main = |snapshot: &&SnapshotRecord| {
            let is_of_job = has_jobs && snapshot.commit.series.job().is_some();
            is_complete_backup(snapshot) && !is_of_job
        };
        let newest = self.chains(client).filter_map(|chain| chain.listed_originals().find(is_of_main));
        newest.max_by_key(|snapshot| (snapshot.at, snapshot.commit.lease))
    }

    /// A client's latest report.
    pub fn last_report(&self, client: &ClientId) -> Option<&StoredReport> {
        self.clients.get(client)?.last_report.as_ref()
    }

    /// Stores an order signed by an admin, or by a person whose role allows it.
    pub(super) fn add_order(&mut self, signed: &SignedRecord, person: Option<&SignedRecord>) -> Result<(), Failure> {
        let open = |signed: &SignedRecord| Record::verify(signed.clone(), &self.cluster).map_err(decode_failure);
        let record = open(signed)?;
        let person = person.map(open).transpose()?;
        let order = match record.payload() {
            Payload::Order(order) if self.is_valid_order(order, signed.len_max()) => order,
            _ => return Err(Failure::invalid("this record is not a valid order")),
        };
        let Some(author_name) = self.authorized_author_name(record.author(), person.as_ref(), order) else {
            return Err(Failure::denied("the signer of this order is not allowed to give it"));
        };

        if let Some(existing) = self.fleet.orders.get(&order.id) {
            return if existing.record == *signed {
                Ok(())
            } else {
                Err(Failure::invalid("another order has this id"))
            };
        }
        self.check_order_times(order)?;
        self.drop_old_orders();
        self.check_order_count(record.author())?;

        let stored = StoredOrder { committed_at: self.cluster_time(), order: order.clone(), record: signed.clone() };
        self.fleet.orders.insert(order.id, Arc::new(stored));
        if self.is_order_audited(order.task) {
            self.record_signed_act(&record, author_name);
        }
        Ok(())
    }

    /// The name of an order's author, if that is an admin, or a person whose record from an admin allows the order.
    fn authorized_author_name(&self, author: &PublicKey, person: Option<&Record>, order: &Order) -> Option<String> {
        if let Some(name) = self.admin_name(author) {
            return Some(name);
        }
        let record = person.filter(|record| self.is_admin(record.author()))?;
        let Payload::Person(person) = record.payload() else { return None };
        let may_order = person.key == *author && person.may_order(&order.to, self.cluster_clock.wall_time());
        may_order.then(|| person.name.clone())
    }

    /// Refuses an order that was dated by a wrong clock, lasts too long, or expired before it was given.
    fn check_order_times(&self, order: &Order) -> Result<(), Failure> {
        let is_clock_right = order.given.0.abs_diff(self.cluster_clock.wall_time().0) <= limits::CLOCKS_APART_MS_MAX;
        if !is_clock_right || order_end(order) > order.given.plus_secs(limits::ORDER_SECS_MAX) {
            return Err(Failure::invalid(
                "an order's expiry and a pause are limited to 30 days, and the sender's clock must be correct",
            ));
        }
        // Such an order would never count towards its author's limit, and many could push everything out of the audit
        // trail.
        if order.expires < order.given && self.cluster_version() >= cluster_version::RUNS {
            return Err(Failure::invalid("this order has expired before it was given"));
        }
        Ok(())
    }

    /// Drops the orders that expired long ago, or all expired ones if the table is full.
    fn drop_old_orders(&mut self) {
        let now = self.cluster_clock.wall_time();
        // A pause withholds alerts while it lasts. Older programs drop it sooner, and replicas must agree.
        let keeps_pauses = self.cluster_version() >= cluster_version::SEPARATE_JOBS;
        let end = |order: &Order| if keeps_pauses { order_end(order) } else { order.expires };
        let orders = &mut self.fleet.orders;
        let shown_secs = if orders.len() < limits::ORDERS_MAX { ORDER_SHOWN_SECS } else { 0 };
        orders.retain(|_, stored| end(&stored.order).plus_secs(shown_secs) > now);
    }

    /// Refuses a further order of this author if there are too many.
    fn check_order_count(&self, author: &PublicKey) -> Result<(), Failure> {
        let count = self.fleet.orders.len();
        let is_full = if self.is_admin(author) {
            count >= limits::ORDERS_MAX
        } else {
            // The owner of one machine must not be able to fill the order table or flood the log.
            let own_count = self.orders().filter(|stored| stored.record.head.author == *author).count();
            count >= limits::ORDERS_MAX / 2 || own_count >= limits::ORDERS_OF_ONE_MAX
        };
        if is_full {
            return Err(Failure::denied(
                "there are too many orders: each counts until a week after it expires, so use a shorter --expires",
            ));
        }
        Ok(())
    }

    /// Whether an order enters the audit trail. Programs below cluster version 10 enter no pause, and replicas must
    /// agree.
    fn is_order_audited(&self, task: Task) -> bool {
        match task {
            Task::Restore => true,
            Task::Pause(_) | Task::Resume => self.cluster_version() >= cluster_version::RUNS,
            Task::BackUp | Task::Verify(_) | Task::TestRestore | Task::Diagnose => false,
        }
    }

    /// Whether an order of `len` bytes is well-formed. Programs below cluster version 6 cannot read a restore order, so
    /// until then it is refused in the same way as they refuse it.
    fn is_valid_order(&self, order: &Order, len: usize) -> bool {
        if order.task != Task::Restore {
            return len <= ORDER_BYTES_MAX;
        }
        self.cluster_version() >= cluster_version::HISTORY
            && matches!(order.to, Selector::Client(_))
            && order.restore_source().is_some()
            && len <= ORDER_BYTES_MAX + RESTORE_PATH_BYTES_MAX
    }

    /// The orders, by their ids.
    pub fn orders(&self) -> impl Iterator<Item = &StoredOrder> {
        self.fleet.orders.values().map(Arc::as_ref)
    }

    /// Applies an alert change from the log entry at `index`. Updates to alerts that no longer exist are ignored.
    pub(super) fn update_alert(&mut self, index: u64, change: &AlertChange) {
        let now = self.cluster_clock.wall_time();
        let alerts = &mut self.fleet.alerts;
        match change {
            AlertChange::Holds(condition) => self.raise_alert(index, condition),
            AlertChange::Over(key) => {
                if let Some(open) = alerts.get_mut(key).filter(|alert| alert.over.is_none()).map(Arc::make_mut) {
                    open.over = Some(now);
                    open.notified = Vec::new();
                }
            }
            AlertChange::Notified { key, entry, over, target } => {
                let is_unsent = |alert: &Alert| {
                    alert.entry == *entry && alert.over.is_some() == *over && !alert.notified.contains(target)
                };
                if let Some(alert) = alerts.get_mut(key).filter(|alert| is_unsent(alert)) {
                    Arc::make_mut(alert).notified.push(target.clone());
                }
            }
            AlertChange::Forget(key) => {
                if alerts.get(key).is_some_and(|alert| alert.over.is_some()) {
                    alerts.remove(key);
                }
            }
            AlertChange::ReportSent { target, until } => self.record_report_sent(*target, *until),
        }
    }

    /// Opens an alert for a condition, or updates the open one. A higher severity is notified again.
    fn raise_alert(&mut self, index: u64, condition: &Condition) {
        let key = condition.key();
        let alerts = &mut self.fleet.alerts;
        if let Some(open) = alerts.get_mut(&key).filter(|alert| alert.over.is_none()).map(Arc::make_mut) {
            if condition.issue.severity > open.condition.issue.severity {
                open.notified.clear();
            }
            open.condition = condition.clone();
        } else if alerts.contains_key(&key) || alerts.len() < limits::ALERTS_MAX {
            let since = self.cluster_clock.wall_time();
            let alert = Alert { condition: condition.clone(), entry: index, since, over: None, notified: Vec::new() };
            alerts.insert(key, Arc::new(alert));
        }
    }

    /// The alerts in the order of their condition keys, starting after the key `after`.
    pub fn alerts_after(&self, after: Option<Hash>) -> impl Iterator<Item = (&Hash, &Alert)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.fleet.alerts.range((start, Bound::Unbounded)).map(|(key, alert)| (key, alert.as_ref()))
    }
}

/// Checks a report before it is proposed. Only this check refuses a malformed extension: a log may already hold one, and
/// must replay as it did.
pub fn check_new_report(report: &ClientReport) -> Result<(), Failure> {
    check_report(report)?;
    report.check_extensions().map_err(|error| Failure::invalid(error.to_string()))
}

/// Refuses a report that is too large, or whose `agent` is unsafe to display.
fn check_report(report: &ClientReport) -> Result<(), Failure> {
    let is_plain = report.agent.len() <= 64
        && report.agent.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/.+-".contains(&byte));
    if is_plain && codec::encode(report).len() <= limits::REPORT_BYTES_MAX {
        Ok(())
    } else {
        Err(Failure::invalid("this is not a valid client report"))
    }
}
