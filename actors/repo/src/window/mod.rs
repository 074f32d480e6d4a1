//! Chooses the number of concurrent transfers, for uploads and downloads alike.
//!
//! The window doubles for as long as that raises the throughput. A step that gains nothing is taken back, and is tried
//! again later. The window halves when the storage makes requests fail, which is how providers throttle.
//!
//! Memory follows the window in both directions, but only as far as the run waits for the network (`demand`).
//!
//! The throughput is measured in rounds. A round ends when as many transfers have succeeded as the window holds.

mod demand;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use protocol::limits;
use tokio::sync::Semaphore;

pub use self::demand::WorkMeter;
pub(crate) use self::demand::WorkReading;
use self::demand::{BusyTime, TransferDemand};

/// The factor by which a larger window must raise the throughput.
const GAIN_MIN: f64 = 1.1;
/// The rounds between a step back and the next attempt to grow.
const COOLDOWN_ROUNDS: u32 = 4;
/// Transfers that take this long show a slow link, on which more of them would only increase what an interruption loses.
const SLOW_TRANSFER: Duration = Duration::from_secs(7);
/// The bytes that each request counts for, so that many small ones are seen to gain from a larger window.
const REQUEST_BYTES: u64 = 256 << 10;
/// The bytes per second and core above which a connection is fast: the initial window of those feeds every core.
const FAST_RATE_PER_CORE: f64 = 32e6;
/// The transfers that have memory before a run has seen a wait for the network.
const NEARBY_TRANSFERS: usize = limits::TRANSFERS_INITIAL - 1;
/// The rate of a shorter transfer shows mostly buffers.
const RATED_BYTES_MIN: u64 = 4 << 20;

/// The state of the search for the best window.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TransferWindow {
    size: usize,
    initial_size: usize,
    max_size: usize,
    /// The transfers that always deserve memory.
    assured_transfers: usize,
    transfer_time: BusyTime,
    demand: TransferDemand,
    round: MeasuringRound,
    /// The size and the throughput before the last growth, until that has been judged.
    before_growth: Option<(usize, f64)>,
    cooldown_rounds: u32,
    retries_seen: u64,
    fast_rate: f64,
    /// Whether any transfer has reached that rate. Slower ones may only have waited for the processor.
    is_link_fast: bool,
}

/// The totals of the transfers that began at the current size. A round ends with as many as the window holds.
#[derive(Debug, Clone, Copy, Default)]
struct MeasuringRound {
    number: u64,
    /// Whether it follows a back-off. Failures of the transfers before it cause no second one.
    is_recovering: bool,
    transfers: usize,
    bytes: u64,
    seconds: f64,
    busy_seconds: f64,
}

/// The start of a transfer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TransferStart {
    round: u64,
    at: Duration,
    busy_seconds: f64,
}

impl TransferWindow {
    /// A window that starts at `configured` and never exceeds it, or else one that starts small. `retries` is the
    /// current value of [`RepoObjects::retry_count`](crate::RepoObjects::retry_count).
    pub fn new(configured: Option<usize>, cores: usize, retries: u64) -> Self {
        let configured = configured.map(|transfers| transfers.clamp(1, limits::TRANSFERS_MAX));
        let initial = configured.unwrap_or(limits::TRANSFERS_INITIAL);
        Self {
            size: initial,
            initial_size: initial,
            max_size: configured.unwrap_or(limits::TRANSFERS_MAX),
            transfer_time: BusyTime::default(),
            assured_transfers: configured.unwrap_or(NEARBY_TRANSFERS),
            demand: TransferDemand::new(cores),
            round: MeasuringRound::default(),
            before_growth: None,
            cooldown_rounds: 0,
            retries_seen: retries,
            fast_rate: FAST_RATE_PER_CORE * cores as f64,
            is_link_fast: false,
        }
    }

    /// The transfers that deserve memory. Beyond those, a larger window helps only requests that are short.
    pub fn transfers_needing_memory(&self) -> usize {
        let useful_transfers = if self.is_link_fast { 0 } else { self.demand.transfers() };
        self.size.min(useful_transfers.max(self.assured_transfers))
    }

    pub fn size(&self) -> usize {
        self.size
    }

    pub fn initial_size(&self) -> usize {
        self.initial_size
    }

    pub fn max_size(&self) -> usize {
        self.max_size
    }

    pub fn running(&self) -> usize {
        self.transfer_time.running
    }

    pub fn start(&mut self, now: WorkReading) -> TransferStart {
        self.transfer_time.begin(now.at);
        let busy_seconds = self.transfer_time.seconds_at(now.at);
        self.demand.record_start(now, busy_seconds);
        TransferStart { round: self.round.number, at: now.at, busy_seconds }
    }

    /// Ends a transfer, which has moved `bytes` if it has succeeded. `retries` is the storage's count of retried
    /// requests; an increase is taken as throttling.
    pub fn finish(&mut self, started: TransferStart, now: WorkReading, bytes: Option<u64>, retries: u64) {
        self.transfer_time.end(now.at);
        let busy_seconds = self.transfer_time.seconds_at(now.at);
        self.demand.record_finish(now, busy_seconds);

        let seconds = now.at.saturating_sub(started.at).as_secs_f64();
        // The rate of a short transfer shows mostly buffers.
        let rated_bytes = bytes.filter(|bytes| *bytes >= RATED_BYTES_MIN && seconds > 0.0);
        self.is_link_fast |= rated_bytes.is_some_and(|bytes| bytes as f64 / seconds > self.fast_rate);

        let is_of_current_round = started.round == self.round.number;
        let is_throttled = retries > self.retries_seen;
        self.retries_seen = retries;
        // Failures of the transfers that began before a back-off cause no second one.
        if is_throttled && (is_of_current_round || !self.round.is_recovering) {
            return self.back_off();
        }
        // Only a transfer that began in this round says anything about the current size.
        if !is_of_current_round {
            return;
        }
        let Some(bytes) = bytes else { return };
        self.round.transfers += 1;
        // Each request counts for extra bytes, so that many small ones are seen to gain from a larger window.
        self.round.bytes += bytes + REQUEST_BYTES;
        self.round.seconds += seconds;
        self.round.busy_seconds += busy_seconds - started.busy_seconds;
        // The first round must not wait for a transfer that had no memory.
        let round_transfers = if self.round.number == 0 { self.assured_transfers } else { self.size };
        if self.round.transfers >= round_transfers && self.round.seconds > 0.0 {
            self.end_round();
        }
    }

    /// Halves the number of concurrent transfers, because the storage is throttling, and delays the next growth.
    fn back_off(&mut self) {
        self.size = (self.size / 2).max(1);
        self.before_growth = None;
        self.cooldown_rounds = COOLDOWN_ROUNDS;
        self.round = MeasuringRound { number: self.round.number + 1, is_recovering: true, ..MeasuringRound::default() };
    }

    /// Chooses the number of concurrent transfers for the next measuring round. It undoes a growth that gained too
    /// little, waits out a cooldown, or else doubles a window that is below its initial size or is well used.
    fn end_round(&mut self) {
        let next_round = MeasuringRound { number: self.round.number + 1, ..MeasuringRound::default() };
        let round = std::mem::replace(&mut self.round, next_round);
        // This is the average number of transfers that ran at once.
        let concurrency = round.busy_seconds / round.seconds;
        let throughput = round.bytes as f64 / round.seconds * concurrency;

        if let Some((earlier_size, earlier_throughput)) = self.before_growth.take()
            && throughput < earlier_throughput * GAIN_MIN
        {
            self.size = earlier_size;
            self.cooldown_rounds = COOLDOWN_ROUNDS;
            return;
        }
        if self.cooldown_rounds > 0 {
            self.cooldown_rounds -= 1;
            return;
        }

        // On a slow link, more transfers would only increase what an interruption loses.
        let is_slow = round.seconds / round.transfers as f64 > SLOW_TRANSFER.as_secs_f64();
        // A window that is mostly empty waits for the disk or the processor.
        let is_well_used = concurrency * 2.0 >= self.size as f64;
        if self.size < self.initial_size {
            self.size = (self.size * 2).min(self.initial_size);
        } else if self.size < self.max_size && is_well_used && !is_slow {
            self.before_growth = Some((self.size, throughput));
            self.size = (self.size * 2).min(self.max_size);
        }
    }
}

/// A run's memory for data in flight, with a permit for each byte. It follows the window, up to the run's budget.
pub(crate) struct MemoryCredit {
    pub permits: Arc<Semaphore>,
    initial_bytes: usize,
    bytes_max: usize,
    granted_bytes: AtomicUsize,
}

impl MemoryCredit {
    pub fn new(initial_bytes: usize, bytes_max: usize) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(initial_bytes));
        Arc::new(Self { permits, initial_bytes, bytes_max, granted_bytes: initial_bytes.into() })
    }

    /// The memory that holds data now.
    pub fn bytes_in_use(&self) -> usize {
        self.granted_bytes.load(Relaxed).saturating_sub(self.permits.available_permits())
    }

    /// Sets the memory for the transfers beyond `TRANSFERS_INITIAL`, each of `transfer_bytes`. See [`Self::resize`].
    pub fn resize_for_transfers(&self, transfers: usize, transfer_bytes: usize) -> usize {
        let extra_transfers = transfers.saturating_sub(limits::TRANSFERS_INITIAL);
        self.resize(self.initial_bytes + extra_transfers * transfer_bytes)
    }

    /// Sets the memory, within its initial size and the budget. Memory that is in use is taken back by a later call.
    /// Returns the bytes that it took back. Calls must not overlap.
    pub fn resize(&self, bytes: usize) -> usize {
        let wanted = bytes.min(self.bytes_max).max(self.initial_bytes);
        let granted = self.granted_bytes.load(Relaxed);
        if wanted > granted {
            self.granted_bytes.fetch_add(wanted - granted, Relaxed);
            self.permits.add_permits(wanted - granted);
            return 0;
        }
        let taken_back = self.permits.forget_permits(granted - wanted);
        self.granted_bytes.fetch_sub(taken_back, Relaxed);
        taken_back
    }
}

/// The most memory that a run uses for data in flight on a machine with this much.
pub(crate) fn memory_budget(machine_bytes: u64) -> usize {
    // This fills 4 Gbit/s at 75 ms. Only a large server is likely to have a faster link.
    const USUAL_BYTES: u64 = 224 << 20;
    let bytes = (machine_bytes / 8).min(USUAL_BYTES).max(machine_bytes / 128);
    bytes.clamp(limits::MEMORY_BYTES_MIN as u64, limits::MEMORY_BYTES_MAX as u64) as usize
}
