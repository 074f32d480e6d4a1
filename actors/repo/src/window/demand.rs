//! Estimates how many concurrent transfers would keep the processor busy, which is as many as deserve memory.
//!
//! A gain in throughput does not show distance. On a busy machine it may be noise, or more connections may only win a
//! nearby storage more processor time. This compares the time of the transfers with that of the run's own work instead
//! (Little's law). Other programs and a slow disk lengthen that work too, whereas distance lengthens only the transfers.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use env::Clock;

use super::NEARBY_TRANSFERS;

/// The share of the cores that the run's work should occupy. The rest goes to the network's code.
const CORE_SHARE: f64 = 0.8;
/// A single core counts as two, because one task may wait for the disk while another computes.
const CORES_MIN: usize = 2;
/// A period with fewer running transfers had little to transfer, as among unchanged files, and says nothing about the link.
const QUIET_TRANSFERS: f64 = 0.25;
/// The most by which the estimate exceeds the transfers that were running. If few were, the run waited for something else.
const GROWTH_MAX: f64 = 3.0;
/// The shortest period that is measured. A shorter one may end before the first downloads have caused any work.
const PERIOD_MIN: Duration = Duration::from_millis(500);
/// The periods that must all show a wait for the network. A storage that stalls once shows in two.
const PERIODS_COMPARED: usize = 3;

/// The sum of the seconds for which some activities have run.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BusyTime {
    pub running: usize,
    seconds: f64,
    updated_at: Duration,
}

impl BusyTime {
    pub fn seconds_at(&self, now: Duration) -> f64 {
        self.seconds + now.saturating_sub(self.updated_at).as_secs_f64() * self.running as f64
    }

    pub fn begin(&mut self, now: Duration) {
        self.set_running(self.running + 1, now);
    }

    pub fn end(&mut self, now: Duration) {
        self.set_running(self.running - 1, now);
    }

    fn set_running(&mut self, running: usize, now: Duration) {
        *self = Self { running, seconds: self.seconds_at(now), updated_at: self.updated_at.max(now) };
    }
}

/// Measures the time that a run's tasks spend on threads, including their waits for the processor and the disk.
#[derive(Debug, Default)]
pub struct WorkMeter(Mutex<BusyTime>);

impl WorkMeter {
    /// Runs a task, and counts its time.
    pub(crate) fn measure<T>(&self, clock: &dyn Clock, task: impl FnOnce() -> T) -> T {
        self.update(BusyTime::begin, clock);
        let result = task();
        self.update(BusyTime::end, clock);
        result
    }

    fn update(&self, change: fn(&mut BusyTime, Duration), clock: &dyn Clock) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), clock.monotonic());
    }

    pub(crate) fn read(&self, clock: &dyn Clock) -> WorkReading {
        let work = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let at = clock.monotonic();
        WorkReading { at, work_seconds: work.seconds_at(at) }
    }
}

/// A moment of a run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WorkReading {
    pub at: Duration,
    /// The sum of the seconds that the run's tasks have taken until then.
    pub work_seconds: f64,
}

/// The estimate, which is renewed after each period.
#[derive(Debug, Clone, Copy)]
pub(super) struct TransferDemand {
    cores: usize,
    /// The start of the period, with the sum of the seconds that transfers had run by then.
    period_start: Option<(WorkReading, f64)>,
    finished_in_period: usize,
    /// The transfers that would have kept the processor busy in each of the last periods.
    saturating_transfers: [f64; PERIODS_COMPARED],
    transfers: usize,
}

impl TransferDemand {
    pub fn new(cores: usize) -> Self {
        Self {
            cores: cores.max(CORES_MIN),
            period_start: None,
            finished_in_period: 0,
            saturating_transfers: [f64::INFINITY; PERIODS_COMPARED],
            transfers: 0,
        }
    }

    pub fn transfers(&self) -> usize {
        self.transfers
    }

    /// `transfer_seconds` is the sum of the seconds that all transfers have run.
    pub fn record_start(&mut self, now: WorkReading, transfer_seconds: f64) {
        self.period_start.get_or_insert((now, transfer_seconds));
    }

    /// Renews the estimate if the period has lasted long enough, and has seen a few transfers end.
    pub fn record_finish(&mut self, now: WorkReading, transfer_seconds: f64) {
        let Some((start, transfer_seconds_at_start)) = self.period_start else { return };
        let period = now.at.saturating_sub(start.at);
        self.finished_in_period += 1;
        if period < PERIOD_MIN || self.finished_in_period < NEARBY_TRANSFERS {
            return;
        }
        self.period_start = Some((now, transfer_seconds));
        self.finished_in_period = 0;

        let running_transfers = (transfer_seconds - transfer_seconds_at_start) / period.as_secs_f64();
        let running_tasks = (now.work_seconds - start.work_seconds) / period.as_secs_f64();
        if running_transfers >= QUIET_TRANSFERS {
            self.saturating_transfers.rotate_right(1);
            self.saturating_transfers[0] =
                running_transfers * CORE_SHARE * self.cores as f64 / running_tasks.max(f64::EPSILON);
        }
        let transfers = self.saturating_transfers.into_iter().fold(running_transfers * GROWTH_MAX, f64::min);
        self.transfers = transfers.ceil() as usize;
    }
}
