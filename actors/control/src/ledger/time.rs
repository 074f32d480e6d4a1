//! The replicated clock, which dates log entries and expires tokens and leases.
//!
//! Invariant: cluster time follows only proposers' clocks that a majority agrees with, and only the root key can set it
//! back. While it is ahead of the clocks it almost stops, and their readings are recorded so that wrong timestamps can
//! be corrected.

use std::sync::Arc;

use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    limits,
    replicated::{
        Disposition,
        audit::Act,
        ledger::{Item, TimeCheck},
    },
    time::UnixMillis,
    wire::TimeAhead,
};
use serde::{Deserialize, Serialize};

use super::{ClientState, Ledger, OpenLease, decode_failure, snapshots::lease::SnapshotChain};

/// The cluster time, and the history needed to set it back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClusterClock {
    cluster_time: UnixMillis,
    /// The last accepted clock reading.
    last_reading: UnixMillis,
    /// Forward jumps, oldest first, each longer than all later ones. A wrong clock may have caused one.
    forward_jumps: Vec<ForwardJump>,
    /// Pairs of cluster time and clock time since cluster time got ahead, oldest first.
    readings: Vec<ClockReading>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ForwardJump {
    from: UnixMillis,
    to: UnixMillis,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ClockReading {
    cluster_time: UnixMillis,
    clock: UnixMillis,
}

impl ClusterClock {
    pub fn cluster_time(&self) -> UnixMillis {
        self.cluster_time
    }

    /// The last accepted clock reading.
    pub fn wall_time(&self) -> UnixMillis {
        self.last_reading
    }

    /// Whether the cluster time is ahead of the clocks.
    pub fn is_ahead(&self) -> bool {
        !self.readings.is_empty()
    }

    /// Advances to a proposer's clock, which is `None` if no majority agrees with it. A clock that is behind never sets
    /// the cluster time back. If it is far behind, its readings are recorded at intervals for `corrected_time`.
    pub fn follow(&mut self, clock: Option<UnixMillis>) {
        let Some(clock) = clock else { return };
        self.last_reading = clock;
        if clock >= self.cluster_time {
            let jump = ForwardJump { from: self.cluster_time, to: clock };
            self.cluster_time = clock;
            self.readings.clear();
            if jump.to.millis_since(jump.from) > limits::TIME_AHEAD_MS_MAX {
                self.record_jump(jump);
            }
            return;
        }
        let is_reading_due = match self.readings.last() {
            None => self.cluster_time.millis_since(clock) > limits::TIME_AHEAD_MS_MAX,
            Some(last) => clock.millis_since(last.clock) >= limits::READING_MS,
        };
        if is_reading_due {
            // Advance by one millisecond, so that each reading has a distinct cluster time.
            self.cluster_time = UnixMillis(self.cluster_time.0.saturating_add(1));
            self.record_reading(ClockReading { cluster_time: self.cluster_time, clock });
        }
    }

    /// Records a forward jump, and drops the earlier ones that are not longer.
    fn record_jump(&mut self, jump: ForwardJump) {
        let len = |jump: &ForwardJump| jump.to.millis_since(jump.from);
        self.forward_jumps.retain(|earlier| len(earlier) > len(&jump));
        self.forward_jumps.push(jump);
        if self.forward_jumps.len() > limits::TIME_LEAPS_MAX {
            self.forward_jumps.remove(0);
        }
    }

    /// Records a reading. At the limit, every second one is dropped first.
    fn record_reading(&mut self, reading: ClockReading) {
        if self.readings.len() >= limits::CLOCK_READINGS_MAX {
            self.readings = self.readings.iter().copied().step_by(2).collect();
        }
        self.readings.push(reading);
    }

    /// Converts a timestamp in cluster time to the time that the clocks showed then. It is unchanged unless cluster
    /// time is ahead of the clocks.
    pub fn corrected_time(&self, date: UnixMillis) -> UnixMillis {
        let Some(first) = self.readings.first() else { return date };
        let after = self.readings.partition_point(|reading| reading.cluster_time <= date);
        let last_reading_before = after.checked_sub(1).and_then(|index| self.readings.get(index));
        let corrected = match last_reading_before {
            Some(reading) => reading.clock,
            None => self.corrected_before_readings(first, date),
        };
        // Never move it forward: a leader could forge readings in a Raft snapshot to hide late clients.
        corrected.min(self.last_reading).min(date)
    }

    /// Corrects a timestamp from before the first reading, which may come from a correct clock or the wrong one. The
    /// wrong clock is recognized by a jump at least as long as its lead.
    fn corrected_before_readings(&self, first: &ClockReading, date: UnixMillis) -> UnixMillis {
        let lead_ms = first.cluster_time.millis_since(first.clock);
        let is_wrong = |jump: &&ForwardJump| jump.to.millis_since(jump.from) + limits::CLOCKS_APART_MS_MAX >= lead_ms;
        match self.forward_jumps.iter().rev().find(is_wrong) {
            Some(jump) if date > jump.from => UnixMillis(date.0.saturating_sub(lead_ms)).max(jump.from),
            Some(_) => date,
            None => date.min(first.clock),
        }
    }

    /// Sets the cluster time back to the clocks.
    fn set_back(&mut self) {
        self.cluster_time = self.last_reading;
        self.readings.clear();
        let now = self.last_reading;
        self.forward_jumps.retain(|leap| leap.to <= now);
    }

    /// Exports leaps and readings. A rebuild derives the cluster time itself from the imported timestamps.
    pub fn export_items(&self) -> impl Iterator<Item = Item> {
        let leaps = self.forward_jumps.iter().map(|leap| Item::Leap { from: leap.from, to: leap.to });
        let reading = |reading: &ClockReading| Item::Reading { decided: reading.cluster_time, clock: reading.clock };
        leaps.chain(self.readings.iter().map(reading))
    }

    /// Advances to an imported timestamp during a rebuild.
    pub fn import_date(&mut self, date: UnixMillis) {
        self.cluster_time = self.cluster_time.max(date);
    }

    /// Imports a leap during a rebuild.
    pub fn import_jump(&mut self, from: UnixMillis, to: UnixMillis) {
        self.record_jump(ForwardJump { from, to });
    }

    /// Imports a reading during a rebuild.
    pub fn import_reading(&mut self, cluster_time: UnixMillis, clock: UnixMillis) {
        self.cluster_time = self.cluster_time.max(cluster_time);
        self.record_reading(ClockReading { cluster_time, clock });
    }
}

impl Ledger {
    /// Follows a proposer's clock. A leap does not count towards grace periods, or the pause after a recovery.
    pub(super) fn advance_time(&mut self, clock: Option<UnixMillis>) {
        let before = self.cluster_time();
        self.cluster_clock.follow(clock);
        let gap_ms = self.cluster_time().millis_since(before);
        if gap_ms <= limits::GRACE_GAP_MS_MAX || !self.rules().postpones_grace_periods {
            return;
        }
        let postponed = |at: UnixMillis| UnixMillis(at.0.saturating_add(gap_ms));
        for client in self.clients.values_mut().map(Arc::make_mut) {
            client.expiry_guards.recovered_at = client.expiry_guards.recovered_at.map(postponed);
            for disposition in client.chains.values_mut().flat_map(|chain| chain.dispositions.values_mut()) {
                if let Disposition::Forgotten(forgotten) = disposition
                    && forgotten.purged.is_none()
                {
                    forgotten.at = postponed(forgotten.at);
                }
            }
        }
    }

    /// The cluster time.
    pub fn cluster_time(&self) -> UnixMillis {
        self.cluster_clock.cluster_time()
    }

    /// Corrects a timestamp that was assigned while cluster time was ahead.
    pub fn corrected_time(&self, date: UnixMillis) -> UnixMillis {
        self.cluster_clock.corrected_time(date)
    }

    /// The corrected expiry time of a lease.
    pub(super) fn lease_expiry(&self, lease: &OpenLease) -> UnixMillis {
        let duration_ms = lease.expires.millis_since(lease.granted_at);
        UnixMillis(self.cluster_clock.corrected_time(lease.granted_at).0.saturating_add(duration_ms))
    }

    /// Counts the enrollments, snapshots and leases with wrong timestamps. Returns `None` unless cluster time is ahead
    /// of `clock`.
    pub fn count_misdated(&self, clock: UnixMillis) -> Option<TimeAhead> {
        let mut time = self.cluster_clock.clone();
        time.follow(Some(clock));
        if !time.is_ahead() {
            return None;
        }
        let is_wrong = |date: &UnixMillis| time.corrected_time(*date) != *date;
        let mut misdated = TimeAhead::default();
        for client in self.clients.values() {
            misdated.clients += u64::from(is_wrong(&client.enrollment.at));
            for chain in client.chains.values() {
                misdated.snapshots += chain.snapshots.values().filter(|snapshot| is_wrong(&snapshot.at)).count() as u64;
                misdated.leases += chain.open_lease.iter().filter(|lease| is_wrong(&lease.granted_at)).count() as u64;
            }
        }
        Some(misdated)
    }

    /// If cluster time is ahead, sets it back to the clocks and corrects the wrong timestamps.
    pub(super) fn set_time_back(&mut self, signed: &Signed) -> Result<UnixMillis, Failure> {
        let check = TimeCheck::verify(signed, &self.cluster, &self.root()).map_err(decode_failure)?;
        let clock = self.cluster_clock.last_reading;
        if check.now.0.abs_diff(clock.0) > limits::CLOCKS_APART_MS_MAX {
            return Err(Failure::invalid(format!(
                "the orchestrators' clocks show {}, but the operator's clock showed {}: synchronize the clocks with \
                 NTP first",
                clock.utc(),
                check.now.utc()
            )));
        }
        if !self.cluster_clock.is_ahead() {
            return Ok(self.cluster_time());
        }

        let from = self.cluster_time();
        let time = self.cluster_clock.clone();
        for client in self.clients.values_mut() {
            // A client without wrong timestamps stays shared with clones of the ledger.
            if client.has_wrong_dates(&time) {
                Arc::make_mut(client).correct_dates(&time);
            }
        }
        for refusals in self.tokens.values_mut().filter_map(|token| token.refusals.as_mut()) {
            refusals.last_at = time.corrected_time(refusals.last_at);
        }
        for dedup in self.dedup_states.values_mut() {
            dedup.pruning.correct_dates(|date| time.corrected_time(date));
        }
        for state in self.locations.values_mut() {
            super::storage::locations::correct_dates(state, |date| time.corrected_time(date));
        }

        self.cluster_clock.set_back();
        self.record_act(Act::TimeSet { from, to: self.cluster_time() });
        Ok(self.cluster_time())
    }
}

impl ClientState {
    /// Whether a correction would change any of its timestamps.
    fn has_wrong_dates(&self, time: &ClusterClock) -> bool {
        let own_dates = [Some(self.enrollment.at), self.expiry_guards.recovered_at, self.clone_tracker.last_seen()]
            .into_iter()
            .flatten();
        let mut dates = own_dates.chain(self.chains.values().flat_map(SnapshotChain::dates));
        dates.any(|date| time.corrected_time(date) != date)
    }

    fn correct_dates(&mut self, time: &ClusterClock) {
        self.enrollment.at = time.corrected_time(self.enrollment.at);
        self.clone_tracker.correct_dates(|date| time.corrected_time(date));
        self.expiry_guards.recovered_at = self.expiry_guards.recovered_at.map(|date| time.corrected_time(date));
        for chain in self.chains.values_mut() {
            chain.correct_dates(time);
        }
    }
}

impl SnapshotChain {
    /// The timestamps that `correct_dates` can change.
    fn dates(&self) -> impl Iterator<Item = UnixMillis> {
        let snapshots = self.snapshots.values().map(|snapshot| snapshot.at);
        let forgotten = self.dispositions.values().filter_map(Disposition::forgotten).map(|forgotten| forgotten.at);
        let summaries = self.summaries.values().map(|summary| summary.at);
        let floor = self.floor.map(|floor| floor.at);
        let lease = self.open_lease.as_ref().map(|lease| lease.granted_at);
        snapshots.chain(forgotten).chain(summaries).chain(floor).chain(lease)
    }

    /// Corrects all its timestamps. The open lease keeps its duration.
    fn correct_dates(&mut self, time: &ClusterClock) {
        for disposition in self.dispositions.values_mut() {
            if let Disposition::Forgotten(forgotten) = disposition {
                forgotten.at = time.corrected_time(forgotten.at);
            }
        }
        for snapshot in self.snapshots.values_mut() {
            snapshot.at = time.corrected_time(snapshot.at);
        }
        for summary in self.summaries.values_mut() {
            summary.at = time.corrected_time(summary.at);
        }
        if let Some(floor) = &mut self.floor {
            floor.at = time.corrected_time(floor.at);
        }
        if let Some(lease) = &mut self.open_lease {
            let granted = time.corrected_time(lease.granted_at);
            let duration_ms = lease.expires.millis_since(lease.granted_at);
            lease.granted_at = granted;
            lease.expires = UnixMillis(granted.0.saturating_add(duration_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_reading_and_the_last_stay_however_many_come() {
        let mut time = ClusterClock::default();
        let count = 3 * limits::CLOCK_READINGS_MAX as u64;
        for number in 0..count {
            time.record_reading(ClockReading { cluster_time: UnixMillis(number), clock: UnixMillis(number) });
        }
        let kept: Vec<u64> = time.readings.iter().map(|reading| reading.clock.0).collect();
        assert!(kept.len() <= limits::CLOCK_READINGS_MAX && kept.is_sorted(), "{kept:?}");
        assert_eq!((kept.first(), kept.last()), (Some(&0), Some(&(count - 1))));
    }
}
