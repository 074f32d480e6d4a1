//! The `runs` file, which records a machine's runs, pauses and orders. The agent and the commands share it.
//!
//! Invariant: each change rereads the file under a lock. After damage to the file, a backup is due at once, and no
//! order that may have run is started. Orders to pause and resume are applied again, which restores an admin's pause.

use std::fmt::Write as _;

use control::schedule::ScheduleProgress;
use env::Env;
use protocol::{
    failure::Failure,
    ids::{OrderId, PublicKey},
    limits,
    record::{Order, Task},
    replicated::{Cause, OrderAnswer, Run},
    time::UnixMillis,
};
use repo::FileProblems;

use crate::state::{
    self,
    formats::{FinishedRun, LOST_ORDERS_ID, NextRunOutlook, RunLog, UNBOUNDED_TIME},
};

const DETAILS_BYTES_MAX: usize = 1800;

impl FinishedRun {
    pub(crate) fn started_at(at: UnixMillis) -> Self {
        Self { run: Run { at, ..Run::default() }, details: String::new() }
    }

    /// Records a failure. The run keeps the cause of its first one.
    pub(crate) fn fail(&mut self, cause: Cause, why: &str) {
        self.run.failed.get_or_insert(cause);
        self.add_detail(why);
    }

    pub(crate) fn add_problems(&mut self, problems: &FileProblems) {
        self.run.problems += problems.count;
        for problem in &problems.listed {
            self.add_detail(&format!("{}: {}", problem.path, problem.reason));
        }
    }

    /// Appends one line to the run's details, which are cut at `DETAILS_BYTES_MAX`.
    pub(crate) fn add_detail(&mut self, line: &str) {
        // Writing into a string does not fail.
        let _ = writeln!(self.details, "{}", line.replace('\n', " "));
        self.details.truncate(self.details.floor_char_boundary(DETAILS_BYTES_MAX));
    }
}

impl RunLog {
    /// Reads the file.
    pub fn load(env: &Env) -> Self {
        state::RUNS.load(&*env.disk).unwrap_or_default()
    }

    /// Reads, modifies and writes the file under its lock.
    pub async fn change<T>(env: &Env, change: impl FnOnce(&mut Self) -> T) -> Result<T, Failure> {
        state::RUNS.change(env, change).await
    }

    /// Forgets all backups and checks, so that both are due as after an enrollment. Pauses, orders and hooks stay.
    pub(crate) fn forget_runs(&mut self) {
        self.backup_schedule = ScheduleProgress::default();
        self.check_schedule = ScheduleProgress::default();
        self.last_backup = None;
        self.last_check = None;
        self.outlook = NextRunOutlook::default();
    }

    /// If the log was lost, the time up to which orders may have been given and run without a record.
    fn lost_until(&self) -> Option<UnixMillis> {
        self.begun_orders.iter().find(|(_, order)| *order == LOST_ORDERS_ID).map(|(until, _)| *until)
    }

    /// Whether the log was lost, and `close_lost_orders` has not been called since.
    pub(crate) fn is_newly_lost(&self) -> bool {
        self.lost_until() == Some(UNBOUNDED_TIME)
    }

    /// Whether a lost log may have recorded this order.
    pub(crate) fn may_have_lost(&self, order: &Order) -> bool {
        self.lost_until().is_some_and(|until| order.given <= until)
    }

    /// Answers as interrupted each of the client's current orders that may have run and must not run twice. The ledger
    /// keeps an earlier answer. Orders that are given from now on run as usual.
    pub(crate) fn close_lost_orders(&mut self, orders: &[(Order, PublicKey)], now: UnixMillis) {
        let run = Run { at: now, failed: Some(Cause::INTERRUPTED), ..Run::default() };
        for (order, _) in orders {
            let is_repeatable = matches!(order.task, Task::Pause(_) | Task::Resume | Task::Diagnose);
            if !is_repeatable && self.may_have_lost(order) && self.mark_begun(order) {
                self.record_answer(OrderAnswer { order: order.id, run, details: None });
            }
        }

        // Orchestrators send a limited number of orders, so older ones may still appear. The earlier of two clocks
        // bounds those, so that one wrong clock cannot block future orders.
        if self.begun_orders.remove(&(UNBOUNDED_TIME, LOST_ORDERS_ID)) {
            let newest = orders.iter().map(|(order, _)| order.given).max();
            self.begun_orders.extend(newest.map(|given| (given.min(now), LOST_ORDERS_ID)));
        }
    }

    /// Whether scheduled runs wait at this time.
    pub fn is_paused(&self, now: UnixMillis) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    pub(crate) fn has_begun(&self, order: &OrderId) -> bool {
        self.begun_orders.iter().any(|(_, begun)| begun == order)
    }

    /// Marks an order as started. Returns false if it already was.
    pub(crate) fn mark_begun(&mut self, order: &Order) -> bool {
        let is_new = !self.has_begun(&order.id);
        if is_new {
            if self.begun_orders.len() > limits::ORDERS_MAX {
                self.begun_orders.pop_first();
            }
            self.begun_orders.insert((order.expires, order.id));
            self.unanswered_orders.push(order.id);
        }
        is_new
    }

    /// Unmarks an order that could not be started, so that it is retried.
    pub(crate) fn unmark_begun(&mut self, order: &OrderId) {
        self.begun_orders.retain(|(_, other)| other != order);
        self.unanswered_orders.retain(|other| other != order);
    }

    /// Records the answer to an order, and drops the oldest beyond the limit. Only the last answer with details keeps
    /// them.
    pub(crate) fn record_answer(&mut self, answer: OrderAnswer) {
        self.unanswered_orders.retain(|other| *other != answer.order);
        if answer.details.is_some() {
            for earlier in &mut self.answers {
                earlier.details = None;
            }
        }
        self.answers.push(answer);
        self.answers.drain(..self.answers.len().saturating_sub(limits::ANSWERS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use protocol::record::Selector;

    use super::*;

    fn order(given: u8) -> (Order, PublicKey) {
        let order = Order {
            id: OrderId([given; 16]),
            to: Selector::Cluster,
            task: Task::BackUp,
            given: UnixMillis(given.into()),
            expires: UnixMillis(1000),
            source: None,
            job: None,
            run: None,
            more: Default::default(),
        };
        (order, PublicKey([0; 32]))
    }

    #[test]
    fn forgetting_the_runs_repeats_no_order_and_ends_no_pause() {
        let (order, _) = order(10);
        let mut kept = RunLog { paused_until: Some(UnixMillis(500)), ..RunLog::default() };
        kept.mark_begun(&order);
        let finished = Some(FinishedRun::started_at(UnixMillis(20)));
        let mut log = RunLog { last_backup: finished.clone(), last_check: finished, ..kept.clone() };

        log.forget_runs();
        assert_eq!(log, kept);
    }

    #[test]
    fn lost_log_starts_only_new_orders_even_with_a_wrong_clock() {
        for now in [15, 25, 900].map(UnixMillis) {
            let mut log = RunLog::after_loss();
            log.close_lost_orders(&[order(20)], now);

            let orders = [10, 20, 30].map(order);
            log.close_lost_orders(&orders, now);
            assert_eq!(orders.map(|(order, _)| log.mark_begun(&order)), [false, false, true], "at {}", now.0);
        }
    }
}
