//! The bounds of the rounds, and the way in which their demands fall while directories keep changing.
//!
//! A series is the rounds from one recheck to the next.

use std::{sync::Arc, time::Duration};

use env::Clock;

/// The rounds of a series in which all active directories must be quiet together.
const LINKED_ROUNDS: u32 = 6;
/// The rounds of a series in which only one moment is good enough.
const STRICT_ROUNDS: u32 = 20;
/// The rounds of a series. With their delays they take about `TIME_MIN`.
const ROUNDS_MAX: u32 = 50;
/// The rounds that a series gets although the time is up, unless `SLOW_ROUNDS_MAX` of them take long.
const ROUNDS_MIN: u32 = 10;
const SLOW_ROUNDS_MAX: u32 = 3;
/// The time for all further rounds, unless half the time of the first is longer.
const TIME_MIN: Duration = Duration::from_secs(10);
/// The delay grows by this much with each round, so that short and long bursts of writes both end within the rounds.
const DELAY_STEP: Duration = Duration::from_millis(10);
const DELAY_MAX: Duration = Duration::from_millis(250);
/// The rechecks that take up any change. On a large server, each one would find some. Half of them are made even if the
/// time is up.
const RECHECKS_FOR_CHANGES: u32 = 4;
/// All rechecks, with those that only search for missing entries.
const RECHECKS_MAX: u32 = 12;
/// A file of this length is read again whenever it has changed.
const SHORT_FILE_BYTES_MAX: u64 = 8 << 20;
/// The bytes of longer files that may be read again, unless a quarter of the first round's bytes is more.
const REREAD_BYTES_MIN: u64 = 256 << 20;

pub struct RoundSchedule {
    clock: Arc<dyn Clock>,
    /// The number of the current or last round. The whole walk is round 0.
    round: u32,
    rounds_in_series: u32,
    slow_rounds_in_series: u32,
    rechecks: u32,
    is_linked: bool,
    has_examined_files: bool,
    /// Monotonic times.
    round_started_at: Duration,
    first_round_ended_at: Duration,
    first_round_duration: Duration,
    bytes_read: u64,
    reread_bytes_left: u64,
}

impl RoundSchedule {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            round_started_at: clock.monotonic(),
            clock,
            round: 0,
            rounds_in_series: 0,
            slow_rounds_in_series: 0,
            rechecks: 0,
            is_linked: true,
            has_examined_files: false,
            first_round_ended_at: Duration::ZERO,
            first_round_duration: Duration::ZERO,
            bytes_read: 0,
            reread_bytes_left: 0,
        }
    }

    pub fn round(&self) -> u32 {
        self.round
    }

    pub fn count_read(&mut self, bytes: u64) {
        self.bytes_read += bytes;
    }

    pub fn start_round(&mut self) {
        self.round += 1;
        self.rounds_in_series += 1;
        self.round_started_at = self.clock.monotonic();
    }

    pub fn end_round(&mut self) {
        let now = self.clock.monotonic();
        let duration = now.saturating_sub(self.round_started_at);
        if self.round == 0 {
            self.first_round_ended_at = now;
            self.first_round_duration = duration;
            self.reread_bytes_left = REREAD_BYTES_MIN.max(self.bytes_read / 4);
        } else if duration > TIME_MIN {
            self.slow_rounds_in_series += 1;
        }
        self.is_linked &= self.rounds_in_series <= LINKED_ROUNDS && (self.round <= 2 || !self.has_spent_half());
    }

    fn time_spent(&self) -> Duration {
        self.clock.monotonic().saturating_sub(self.first_round_ended_at)
    }

    fn time_allowed(&self) -> Duration {
        TIME_MIN.max(self.first_round_duration / 2)
    }

    fn has_spent_half(&self) -> bool {
        self.time_spent() > self.time_allowed() / 2
    }

    fn is_time_up(&self) -> bool {
        self.time_spent() > self.time_allowed()
    }

    /// Whether all active directories are judged together. Once they are not, they never are again.
    pub fn links_all_directories(&self) -> bool {
        self.is_linked
    }

    pub fn demands_one_moment(&self) -> bool {
        self.is_linked || self.rounds_in_series <= STRICT_ROUNDS && !self.has_spent_half()
    }

    /// Whether the series has had its last round.
    pub fn has_run_out(&self) -> bool {
        let has_had_minimum = self.rounds_in_series >= ROUNDS_MIN || self.slow_rounds_in_series >= SLOW_ROUNDS_MAX;
        self.rounds_in_series >= ROUNDS_MAX || has_had_minimum && self.is_time_up() && !self.is_linked
    }

    /// The delay before the next round.
    pub fn delay(&self) -> Duration {
        DELAY_MAX.min(DELAY_STEP * self.rounds_in_series)
    }

    pub fn may_look_for_changes(&self) -> bool {
        self.rechecks < if self.is_time_up() { RECHECKS_FOR_CHANGES / 2 } else { RECHECKS_FOR_CHANGES }
    }

    /// Ends a series. Returns false if no recheck is left.
    pub fn start_recheck(&mut self) -> bool {
        self.rounds_in_series = 0;
        self.slow_rounds_in_series = 0;
        self.rechecks += 1;
        self.rechecks <= RECHECKS_MAX
    }

    /// The monotonic time until which a recheck may examine every file, which is as long as the first round has had.
    /// Only one recheck gets it.
    pub fn take_deadline_for_files(&mut self) -> Option<Duration> {
        let is_first = !std::mem::replace(&mut self.has_examined_files, true);
        is_first.then(|| self.clock.monotonic() + TIME_MIN.max(self.first_round_duration))
    }

    /// Whether a changed file of this length may be read again.
    pub fn can_afford_reread(&self, len: u64) -> bool {
        len <= SHORT_FILE_BYTES_MAX.max(self.reread_bytes_left)
    }

    pub fn charge_reread(&mut self, len: u64) {
        if len > SHORT_FILE_BYTES_MAX {
            self.reread_bytes_left = self.reread_bytes_left.saturating_sub(len);
        }
    }
}
