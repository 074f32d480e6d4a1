//! The leader's task that sends the weekly report. `control::report::weekly` decides who is owed one.

use std::{collections::BTreeMap, time::Duration};

use control::report::weekly::{self, WeeklyMessage};
use env::notifier::{Notice, RenderedReport};
use futures_util::future::join_all;
use protocol::{
    backoff::Backoff,
    failure::Failure,
    limits,
    record::Target,
    replicated::Command,
    wire::{GetReport, ReportPeriod},
};

use crate::{context::Context, delivery, report, rounds};

const INTERVAL: Duration = Duration::from_secs(5);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The first and the longest delay before a failed delivery is repeated.
const BACKOFF_FIRST: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// Runs the task.
pub async fn run(context: Context) {
    let mut task = WeeklyReportTask { context, attempts: BTreeMap::new() };
    loop {
        rounds::wait(&*task.context.env.clock, INTERVAL).await;
        if let Err(failure) = task.round().await {
            tracing::warn!(%failure, "cannot complete the weekly report; will retry");
        }
        let failing = task.failing_targets();
        task.context.unreached_report_targets.write(|unreported| *unreported = failing);
    }
}

struct WeeklyReportTask {
    context: Context,
    /// The last attempt for each target that is still owed a report, by name.
    attempts: BTreeMap<String, ReportAttempt>,
}

#[derive(Clone, Copy)]
enum ReportAttempt {
    /// The target has the report of this week, and the log must still record that.
    Delivered(ReportPeriod),
    /// The next attempt is due at `retry_at`, by the monotonic clock.
    Failed { retry_at: Duration, delay: Duration },
}

impl WeeklyReportTask {
    /// Sends last week's report to each target that is owed one and is not backing off, and commits the deliveries.
    async fn round(&mut self) -> Result<(), Failure> {
        let context = self.context.clone();
        let Some(week) = self.week_to_report() else { return Ok(()) };
        // A new leader may not have applied its predecessor's last entries yet.
        if self.owed_targets(week).is_empty() || context.log.catch_up().await.is_err() || !context.log.is_leader() {
            return Ok(());
        }
        let owed = self.owed_targets(week);
        self.attempts.retain(|name, _| owed.iter().any(|target| target.name == *name));

        let due: Vec<&Target> = owed.iter().filter(|target| self.is_due(target, week)).collect();
        if !due.is_empty() {
            let notice = self.build_notice(week).await?;
            let results = join_all(due.iter().map(|target| self.send(target, &notice))).await;
            for (target, result) in due.into_iter().zip(results) {
                self.record_attempt(target, week, result);
            }
        }

        let delivered = owed.iter().filter(|target| self.is_delivered(target, week));
        let changes: Vec<_> = delivered.map(|target| weekly::sent_change(target, week)).collect();
        for batch in changes.chunks(limits::ALERT_CHANGES_MAX) {
            context.log.propose(Command::UpdateAlerts { changes: batch.to_vec() }).await?;
        }
        Ok(())
    }

    /// The last week by cluster time. `None` unless this node leads and knows that time.
    fn week_to_report(&self) -> Option<ReportPeriod> {
        let now = self.context.log.agreed_time()?;
        self.context.log.is_leader().then(|| weekly::last_week(now))
    }

    fn owed_targets(&self, week: ReportPeriod) -> Vec<Target> {
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        if self.context.awaits_rebuild(&ledger) {
            Vec::new()
        } else {
            weekly::targets_awaiting_report(&records, &ledger, week)
        }
    }

    /// The names of the targets that are still owed a report, and whose last delivery has failed.
    fn failing_targets(&self) -> Vec<String> {
        let Some(week) = self.week_to_report() else { return Vec::new() };
        let owed = self.owed_targets(week).into_iter().map(|target| target.name);
        owed.filter(|name| matches!(self.attempts.get(name), Some(ReportAttempt::Failed { .. }))).collect()
    }

    fn is_delivered(&self, target: &Target, week: ReportPeriod) -> bool {
        matches!(self.attempts.get(&target.name), Some(ReportAttempt::Delivered(delivered)) if *delivered == week)
    }

    fn is_due(&self, target: &Target, week: ReportPeriod) -> bool {
        match self.attempts.get(&target.name) {
            Some(ReportAttempt::Failed { retry_at, .. }) => *retry_at <= self.context.env.clock.monotonic(),
            _ => !self.is_delivered(target, week),
        }
    }

    fn record_attempt(&mut self, target: &Target, week: ReportPeriod, result: Result<(), String>) {
        let attempt = match result {
            Ok(()) => ReportAttempt::Delivered(week),
            Err(why) => {
                tracing::warn!(to = target.name, why, "cannot deliver the weekly report; will retry");
                let delay = match self.attempts.get(&target.name) {
                    Some(ReportAttempt::Failed { delay, .. }) => Backoff::new(BACKOFF_FIRST, BACKOFF_MAX).after(*delay),
                    _ => BACKOFF_FIRST,
                };
                ReportAttempt::Failed { retry_at: self.context.env.clock.monotonic() + delay, delay }
            }
        };
        self.attempts.insert(target.name.clone(), attempt);
    }

    async fn build_notice(&self, week: ReportPeriod) -> Result<Notice, Failure> {
        let context = &self.context;
        let mut report = report::page(context, &GetReport { period: week, after: None }).await?;
        while let Some(call) = report.next_call() {
            report.append(report::page(context, &call).await?);
        }
        let changes = weekly::admin_changes(&context.log.ledger().read(), week);
        let id = weekly::message_id(context.log.ledger().read().cluster(), week);
        let WeeklyMessage { title, summary, text, html } = WeeklyMessage::new(&report, &changes);
        Ok(Notice::of_report(id, report.cluster, RenderedReport { title, summary, text, html }))
    }

    async fn send(&self, target: &Target, notice: &Notice) -> Result<(), String> {
        delivery::send_to_any(&self.context, target, notice, DELIVERY_TIMEOUT).await.map_err(|error| error.to_string())
    }
}
