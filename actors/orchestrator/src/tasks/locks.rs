//! Renews the Object Lock of each location for which an admin has asked, and checks that this happens.
//!
//! Every orchestrator reads the dates in the bucket, and the leader starts a pass when they are due. A pass renews the
//! marker last, so one that was interrupted is still due for whoever leads next.

use std::{sync::Arc, time::Duration};

use control::locks::{LockFindings, is_renewal_due};
use env::{
    Clock, ObjectStore as _,
    locks::{LockError, LockReport, LockTask},
};
use futures_util::future::join_all;
use protocol::{backoff::Backoff, time::UnixMillis, wire::LockStatus};

use crate::{context::Context, health, marker_check::VerifiedStore, rounds};

/// The delay between two checks for a change of the leader or of a storage's record.
const CHANGE_INTERVAL: Duration = Duration::from_secs(3);
/// The time between two readings of the marker's lock. Locks count in days, and providers charge for requests.
const MARKER_INTERVAL: Duration = Duration::from_secs(3600);
/// After this time, a failure to read the locks is more than an outage: other requests may work, so nothing else reports it.
const UNREADABLE_MAX: Duration = Duration::from_secs(86_400);
/// The same while a pass is due or readings fail. A warning that a pass has ended must not last until it is alerted.
const RECHECK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(45));
/// The time between two samples, each of which lists the whole repository.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(86_400);
/// The delay after a pass or a sample that did not succeed, since each may cost a request for every object.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(12 * 3600));

/// The loop of the task.
pub async fn run(context: Context) {
    loop {
        let stores = health::locks::stores(&context);
        let is_leader = context.log.is_leader();
        let cluster_time = || context.now();
        let mut watches = Vec::new();
        for store in &stores {
            watches.push(Box::pin(LockWatch::new(&*context.env.clock, store).run(is_leader, &cluster_time)));
        }
        let work = async {
            join_all(watches).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = until_changed(&context, &stores, is_leader) => {}
            () = work => {}
        }
    }
}

/// Returns when the leadership or a store has changed. Each new record of a storage makes a new store.
async fn until_changed(context: &Context, stores: &[Arc<VerifiedStore>], is_leader: bool) {
    loop {
        rounds::wait(&*context.env.clock, CHANGE_INTERVAL).await;
        let current = health::locks::stores(context);
        let are_same = current.len() == stores.len() && current.iter().zip(stores).all(|(a, b)| Arc::ptr_eq(a, b));
        if !are_same || context.log.is_leader() != is_leader {
            return;
        }
    }
}

/// The delays between the attempts at an expensive task. Times are by the monotonic clock.
#[derive(Default)]
struct AttemptBackoff {
    delay: Duration,
    next_at: Duration,
}

impl AttemptBackoff {
    fn postpone(&mut self, now: Duration) {
        self.delay = RETRY_BACKOFF.after(self.delay);
        self.next_at = now + self.delay;
    }
}

/// The work for one location.
struct LockWatch<'a> {
    clock: &'a dyn Clock,
    store: &'a VerifiedStore,
    /// The last sample, and the time at which it gets too old.
    sample: Option<(LockReport, Duration)>,
    sample_backoff: AttemptBackoff,
    pass_backoff: AttemptBackoff,
    /// The obstacle that the last pass has met.
    pass_obstacle: Option<String>,
    /// The time of the last reading that has succeeded, or at which the watch began.
    read_at: Duration,
}

impl<'a> LockWatch<'a> {
    fn new(clock: &'a dyn Clock, store: &'a VerifiedStore) -> Self {
        let sample_backoff = AttemptBackoff::default();
        let pass_backoff = AttemptBackoff::default();
        Self {
            clock,
            store,
            sample: None,
            sample_backoff,
            pass_backoff,
            pass_obstacle: None,
            read_at: clock.monotonic(),
        }
    }

    async fn run(mut self, is_leader: bool, cluster_time: &(dyn Fn() -> UnixMillis + Sync)) {
        let mut delay = Duration::ZERO;
        loop {
            let reading = self.read_status().await;
            let needs_pass = reading.as_ref().is_ok_and(|status| is_renewal_due(status, cluster_time()));
            let is_up_to_date = reading.is_ok() && !needs_pass;
            if is_up_to_date {
                self.pass_backoff = AttemptBackoff::default();
                self.pass_obstacle = None;
            }
            self.publish_reading(reading);

            if needs_pass && is_leader && self.now() >= self.pass_backoff.next_at {
                self.renew().await;
            } else if is_up_to_date {
                delay = Duration::ZERO;
                self.clock.sleep(MARKER_INTERVAL).await;
            } else {
                delay = RECHECK_BACKOFF.after(delay);
                self.clock.sleep(delay).await;
            }
        }
    }

    /// Reads the marker's lock, and a new sample if a pass has ended since the last one or that is too old.
    async fn read_status(&mut self) -> Result<LockStatus, LockError> {
        let marker = self.store.locks(LockTask::ReadMarker).await?;
        let now = self.now();
        let is_current = self.sample.is_some_and(|(sample, expires)| {
            now < expires && sample.marker_until == marker.marker_until && sample.period_days == marker.period_days
        });
        if !is_current && now >= self.sample_backoff.next_at {
            self.sample_backoff.postpone(now);
            let sample = self.store.locks(LockTask::ReadSample).await?;
            self.sample = Some((sample, now + SAMPLE_INTERVAL));
            self.sample_backoff = AttemptBackoff::default();
        }
        // While samples fail, the marker alone decides, so that the passes go on.
        let sample = self.sample.filter(|(sample, _)| sample.marker_until == marker.marker_until);
        let until = sample.map_or(marker.until, |(sample, _)| sample.until);
        Ok(LockStatus { period_days: marker.period_days, until })
    }

    async fn renew(&mut self) {
        let result = self.store.locks(LockTask::Renew).await;
        // Even after a success, in case the storage has ignored the requests.
        self.pass_backoff.postpone(self.now());
        self.pass_obstacle = result.as_ref().err().and_then(lasting_obstacle);
        let storage = self.store.name();
        match result {
            Ok(report) => {
                tracing::info!(storage, objects = report.objects, "renewed the locks");
                self.sample = None;
            }
            Err(error) => tracing::warn!(storage, %error, "cannot renew the locks"),
        }
    }

    /// Stores a reading for the health checks. After a failed reading the last status stays, and an outage is reported
    /// as an obstacle only once it has lasted for `UNREADABLE_MAX`.
    fn publish_reading(&mut self, reading: Result<LockStatus, LockError>) {
        if reading.is_ok() {
            self.read_at = self.now();
        }
        let is_lasting = self.now() > self.read_at + UNREADABLE_MAX;
        let describe = |error: &LockError| {
            lasting_obstacle(error)
                .or_else(|| is_lasting.then(|| format!("they have been unreadable for a day ({error})")))
        };
        let obstacle = reading.as_ref().err().and_then(describe).or_else(|| self.pass_obstacle.clone());
        self.store.lock_findings.write(|findings| {
            *findings = LockFindings { status: reading.ok().or(findings.status), obstacle };
        });
    }

    fn now(&self) -> Duration {
        self.clock.monotonic()
    }
}

/// Describes an error that lasts until somebody changes a setting. An outage has a health issue of its own.
fn lasting_obstacle(error: &LockError) -> Option<String> {
    (!matches!(error, LockError::Store(_))).then(|| error.to_string())
}

#[cfg(test)]
mod tests {
    use env::{
        locks::LockTask::{ReadMarker, ReadSample, Renew},
        store::StoreError,
    };
    use testkit::FakeClock;

    use super::*;
    use crate::marker_check::tests::{Bucket, guarded};

    type LockAnswer = Result<LockReport, LockError>;

    const DAY_MS: u64 = 86_400_000;

    /// A report of locks of 30 days. It is now day 0.
    fn locked(marker_day: u64, earliest_day: u64) -> LockAnswer {
        let marker_until = Some(UnixMillis(marker_day * DAY_MS));
        let until = Some(UnixMillis(earliest_day * DAY_MS));
        Ok(LockReport { period_days: 30, marker_until, until, ..LockReport::default() })
    }

    fn outage() -> LockAnswer {
        Err(StoreError::unclear("locks", "no answer").into())
    }

    /// Runs a watch until it has used up the answers. Returns its requests, and what it has published.
    async fn watch(is_leader: bool, answers: Vec<LockAnswer>) -> (Vec<LockTask>, LockFindings) {
        let (bucket, store) = guarded(Bucket::default());
        let answer_count = answers.len();
        bucket.lock_answers.lock().unwrap().extend(answers);
        let clock = FakeClock::default();
        let cluster_time = || UnixMillis(0);
        let tasks = || bucket.lock_tasks.lock().unwrap().clone();
        let until_unanswered = async {
            while tasks().len() <= answer_count {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            () = LockWatch::new(&clock, &store).run(is_leader, &cluster_time) => {}
            () = until_unanswered => {}
        }
        let findings = store.lock_findings.read().clone();
        (tasks(), findings)
    }

    #[tokio::test]
    async fn only_the_leader_renews_and_the_earliest_sampled_lock_decides() {
        for (is_leader, earliest_day, next_task) in [(true, 1, Renew), (false, 1, ReadMarker), (true, 30, ReadMarker)] {
            let (tasks, findings) = watch(is_leader, vec![locked(30, 30), locked(30, earliest_day)]).await;
            assert_eq!(tasks, [ReadMarker, ReadSample, next_task]);
            assert_eq!(findings.status.unwrap().until, Some(UnixMillis(earliest_day * DAY_MS)));
        }
    }

    #[tokio::test]
    async fn pass_is_followed_by_a_new_sample_only_if_it_has_succeeded() {
        for (pass, next_task, has_obstacle) in [
            (locked(30, 30), ReadSample, false),
            (outage(), ReadMarker, false),
            (Err(LockError::NoDefaultRetention), ReadMarker, true),
        ] {
            let (tasks, findings) = watch(true, vec![locked(1, 1), locked(1, 1), pass, locked(1, 1)]).await;
            assert_eq!(tasks, [ReadMarker, ReadSample, Renew, ReadMarker, next_task]);
            assert_eq!(findings.obstacle.is_some(), has_obstacle);
            assert_eq!(findings.status.unwrap().until, Some(UnixMillis(DAY_MS)), "only a reading shows a renewal");
        }
    }

    #[tokio::test]
    async fn sample_is_read_again_after_a_day_or_a_change_of_the_marker() {
        let shorter_period = locked(30, 30).map(|report| LockReport { period_days: 20, ..report });
        for (waited_ms, marker, earliest_day) in [
            (DAY_MS - 1, locked(30, 30), 29),
            (DAY_MS, locked(30, 30), 2),
            (0, locked(31, 31), 2),
            (0, shorter_period, 2),
        ] {
            let (bucket, store) = guarded(Bucket::default());
            let sample = marker.clone().map(|report| LockReport { until: Some(UnixMillis(2 * DAY_MS)), ..report });
            bucket.lock_answers.lock().unwrap().extend([locked(30, 30), locked(30, 29), marker, sample]);
            let clock = FakeClock::default();
            let mut watch = LockWatch::new(&clock, &store);
            watch.read_status().await.unwrap();
            clock.advance_ms(waited_ms);
            assert_eq!(watch.read_status().await.unwrap().until, Some(UnixMillis(earliest_day * DAY_MS)));
        }
    }

    #[test]
    fn outage_keeps_the_last_status_and_is_reported_after_a_day() {
        let (_, store) = guarded(Bucket::default());
        let clock = FakeClock::default();
        let mut watch = LockWatch::new(&clock, &store);
        let status = LockStatus { period_days: 30, until: Some(UnixMillis(1)) };
        let outage = || outage().map(|_| status);
        for (waited_ms, reading, has_obstacle) in [
            (DAY_MS, Ok(status), false),
            (0, Err(LockError::NoObjectLock), true),
            (DAY_MS, outage(), false),
            (1, outage(), true),
            (0, Ok(status), false),
        ] {
            clock.advance_ms(waited_ms);
            watch.publish_reading(reading);
            let findings = store.lock_findings.read().clone();
            assert_eq!((findings.status, findings.obstacle.is_some()), (Some(status), has_obstacle));
        }
    }
}
