//! Renews the Object Lock of each location for which an admin has asked, and checks that this happens.
//!
//! Every orchestrator reads the dates in the bucket, and the leader starts a pass when they are due. A pass renews the
//! marker last, so one that was interrupted is still due for whoever leads next.

use std::{sync::Arc, time::Duration};

use control::locks::{LockFindings, is_renewal_due};
use env::{
    ObjectStore as _,
    locks::{LockError, LockReport, LockTask},
};
use futures_util::future::join_all;
use protocol::{backoff::Backoff, wire::LockStatus};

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
        let mut watches = Vec::new();
        for store in &stores {
            watches.push(Box::pin(LockWatch::new(&context, store).run(is_leader)));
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
    context: &'a Context,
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
    fn new(context: &'a Context, store: &'a VerifiedStore) -> Self {
        let sample_backoff = AttemptBackoff::default();
        let pass_backoff = AttemptBackoff::default();
        Self {
            context,
            store,
            sample: None,
            sample_backoff,
            pass_backoff,
            pass_obstacle: None,
            read_at: context.env.clock.monotonic(),
        }
    }

    async fn run(mut self, is_leader: bool) {
        let context = self.context;
        let mut delay = Duration::ZERO;
        loop {
            let reading = self.read_status().await;
            let needs_pass = reading.as_ref().is_ok_and(|status| is_renewal_due(status, context.now()));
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
                context.env.clock.sleep(MARKER_INTERVAL).await;
            } else {
                delay = RECHECK_BACKOFF.after(delay);
                context.env.clock.sleep(delay).await;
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
        self.context.env.clock.monotonic()
    }
}

/// Describes an error that lasts until somebody changes a setting. An outage has a health issue of its own.
fn lasting_obstacle(error: &LockError) -> Option<String> {
    (!matches!(error, LockError::Store(_))).then(|| error.to_string())
}
