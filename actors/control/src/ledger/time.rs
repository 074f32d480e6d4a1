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
        cluster_version,
        ledger::{Item, TimeCheck},
    },
    time::UnixMillis,
    wire::TimeAhead,
};
use serde::{Deserialize, Serialize};

use super::{Client, Ledger, OpenLease, redeem::TokenUse, refused};

/// The cluster time, and the history needed to set it back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Time {
    decided: UnixMillis,
    /// The last accepted clock reading.
    clock: UnixMillis,
    /// Forward jumps, oldest first, each longer than all later ones. A wrong clock may have caused one.
    leaps: Vec<Leap>,
    /// Pairs of cluster time and clock time since cluster time got ahead, oldest first.
    readings: Vec<Reading>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Leap {
    from: UnixMillis,
    to: UnixMillis,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Reading {
    decided: UnixMillis,
    clock: UnixMillis,
}

impl Time {
    pub fn cluster_time(&self) -> UnixMillis {
        self.decided
    }

    /// The last accepted clock reading.
    pub fn clock(&self) -> UnixMillis {
        self.clock
    }

    /// Whether it is ahead of the clocks.
    pub fn is_ahead(&self) -> bool {
        !self.readings.is_empty()
    }

    /// Advances to a proposer's clock, which is `None` if no majority agrees with it.
    pub fn follow(&mut self, clock: Option<UnixMillis>) {
        let Some(clock) = clock else { return };
        self.clock = clock;
        if clock >= self.decided {
            let leap = Leap { from: self.decided, to: clock };
            self.decided = clock;
            self.readings.clear();
            if leap.to.since(leap.from) > limits::TIME_AHEAD_MS_MAX {
                self.leap(leap);
            }
            return;
        }
        let is_due = match self.readings.last() {
            None => self.decided.since(clock) > limits::TIME_AHEAD_MS_MAX,
            Some(last) => clock.since(last.clock) >= limits::READING_MS,
        };
        if is_due {
            // Advance by one millisecond, so that each reading has a distinct cluster time.
            self.decided = UnixMillis(self.decided.0.saturating_add(1));
            self.read(Reading { decided: self.decided, clock });
        }
    }

    fn leap(&mut self, leap: Leap) {
        let len = |leap: &Leap| leap.to.since(leap.from);
        self.leaps.retain(|known| len(known) > len(&leap));
        self.leaps.push(leap);
        if self.leaps.len() > limits::TIME_LEAPS_MAX {
            self.leaps.remove(0);
        }
    }

    fn read(&mut self, reading: Reading) {
        if self.readings.len() >= limits::READINGS_MAX {
            let mut index = 0;
            self.readings.retain(|_| {
                index += 1;
                index % 2 == 1
            });
        }
        self.readings.push(reading);
    }

    /// Corrects a timestamp. It is unchanged unless cluster time is ahead of the clocks.
    pub fn corrected(&self, date: UnixMillis) -> UnixMillis {
        let Some(first) = self.readings.first() else { return date };
        let after = self.readings.partition_point(|reading| reading.decided <= date);
        let corrected = match after.checked_sub(1).and_then(|index| self.readings.get(index)) {
            Some(reading) => reading.clock,
            None => self.corrected_before(first, date),
        };
        // Never move it forward: a leader could forge readings in a Raft snapshot to hide late clients.
        corrected.min(self.clock).min(date)
    }

    /// Corrects a timestamp from before the first reading, which may come from a correct clock or the wrong one. The
    /// wrong clock is recognized by a jump at least as long as its lead.
    fn corrected_before(&self, first: &Reading, date: UnixMillis) -> UnixMillis {
        let ahead = first.decided.since(first.clock);
        let is_wrong = |leap: &&Leap| leap.to.since(leap.from) + limits::CLOCKS_APART_MS_MAX >= ahead;
        match self.leaps.iter().rev().find(is_wrong) {
            Some(leap) if date > leap.from => UnixMillis(date.0.saturating_sub(ahead)).max(leap.from),
            Some(_) => date,
            None => date.min(first.clock),
        }
    }

    /// Sets it back to the clocks.
    fn set_back(&mut self) {
        self.decided = self.clock;
        self.readings.clear();
        let now = self.clock;
        self.leaps.retain(|leap| leap.to <= now);
    }

    /// Exports leaps and readings. A rebuild derives the cluster time itself from the imported timestamps.
    pub fn items(&self) -> impl Iterator<Item = Item> {
        let leaps = self.leaps.iter().map(|leap| Item::Leap { from: leap.from, to: leap.to });
        let reading = |reading: &Reading| Item::Reading { decided: reading.decided, clock: reading.clock };
        leaps.chain(self.readings.iter().map(reading))
    }

    /// Advances to an imported timestamp during a rebuild.
    pub fn take_date(&mut self, date: UnixMillis) {
        self.decided = self.decided.max(date);
    }

    /// Imports a leap during a rebuild.
    pub fn take_leap(&mut self, from: UnixMillis, to: UnixMillis) {
        self.leap(Leap { from, to });
    }

    /// Imports a reading during a rebuild.
    pub fn take_reading(&mut self, decided: UnixMillis, clock: UnixMillis) {
        self.decided = self.decided.max(decided);
        self.read(Reading { decided, clock });
    }
}

impl Ledger {
    /// Follows a proposer's clock. A leap does not count towards grace periods, or the pause after a recovery.
    pub(super) fn advance_time(&mut self, clock: Option<UnixMillis>) {
        let before = self.cluster_time();
        self.time.follow(clock);
        let gap_ms = self.cluster_time().since(before);
        if gap_ms <= limits::GRACE_GAP_MS_MAX || self.cluster_version() < cluster_version::HOLDS {
            return;
        }
        let postponed = |at: UnixMillis| UnixMillis(at.0.saturating_add(gap_ms));
        for client in self.clients.values_mut().map(Arc::make_mut) {
            client.holds.recovered = client.holds.recovered.map(postponed);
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
        self.time.cluster_time()
    }

    /// Corrects a timestamp that was assigned while cluster time was ahead.
    pub fn corrected(&self, date: UnixMillis) -> UnixMillis {
        self.time.corrected(date)
    }

    /// The corrected expiry time of a lease.
    pub(super) fn expires(&self, lease: &OpenLease) -> UnixMillis {
        let lasts = lease.expires.since(lease.granted);
        UnixMillis(self.time.corrected(lease.granted).0.saturating_add(lasts))
    }

    /// Counts the wrong timestamps, if cluster time is ahead of `clock`.
    pub fn misdated(&self, clock: UnixMillis) -> Option<TimeAhead> {
        let mut time = self.time.clone();
        time.follow(Some(clock));
        if !time.is_ahead() {
            return None;
        }
        let is_wrong = |date: &UnixMillis| time.corrected(*date) != *date;
        let mut misdated = TimeAhead::default();
        for client in self.clients.values() {
            misdated.clients += u64::from(is_wrong(&client.enrollment.at));
            for chain in client.chains.values() {
                misdated.snapshots += chain.snapshots.values().filter(|snapshot| is_wrong(&snapshot.at)).count() as u64;
                misdated.leases += chain.lease.iter().filter(|lease| is_wrong(&lease.granted)).count() as u64;
            }
        }
        Some(misdated)
    }

    /// If cluster time is ahead, sets it back to the clocks and corrects the wrong timestamps.
    pub(super) fn set_time(&mut self, signed: &Signed) -> Result<UnixMillis, Failure> {
        let check = TimeCheck::open(signed, &self.cluster, &self.root()).map_err(refused)?;
        let clock = self.time.clock;
        if check.now.0.abs_diff(clock.0) > limits::CLOCKS_APART_MS_MAX {
            return Err(Failure::invalid(format!(
                "the orchestrators' clocks show {}, but the operator's clock showed {}: synchronize the clocks with \
                 NTP first",
                clock.utc(),
                check.now.utc()
            )));
        }
        if !self.time.is_ahead() {
            return Ok(self.cluster_time());
        }

        let from = self.cluster_time();
        let time = self.time.clone();
        self.clients.values_mut().for_each(|client| correct(client, &time));
        self.tokens.values_mut().filter_map(|token: &mut TokenUse| token.refused.as_mut()).for_each(|refusals| {
            refusals.last_at = time.corrected(refusals.last_at);
        });
        self.reuse.values_mut().for_each(|reuse| reuse.pruning.correct(|date| time.corrected(date)));
        self.locations.values_mut().for_each(|state| super::locations::correct(state, |date| time.corrected(date)));

        self.time.set_back();
        self.record_act(Act::TimeSet { from, to: self.cluster_time() });
        Ok(self.cluster_time())
    }
}

/// Corrects a client's timestamps. A client with no wrong ones stays shared with clones of the ledger.
fn correct(client: &mut Arc<Client>, time: &Time) {
    let dates = client.chains.values().flat_map(|chain| {
        let snapshots = chain.snapshots.values().map(|snapshot| snapshot.at);
        let forgotten = chain.dispositions.values().filter_map(Disposition::forgotten).map(|forgotten| forgotten.at);
        let dropped = chain.summaries.values().map(|summary| summary.at).chain(chain.floor.map(|floor| floor.at));
        snapshots.chain(forgotten).chain(dropped).chain(chain.lease.iter().map(|lease| lease.granted))
    });
    let dates = dates.chain(client.holds.recovered);
    if dates.chain([client.enrollment.at]).chain(client.machines.last()).all(|date| time.corrected(date) == date) {
        return;
    }

    let client = Arc::make_mut(client);
    client.enrollment.at = time.corrected(client.enrollment.at);
    client.machines.correct(|date| time.corrected(date));
    client.holds.recovered = client.holds.recovered.map(|date| time.corrected(date));

    for chain in client.chains.values_mut() {
        for disposition in chain.dispositions.values_mut() {
            if let Disposition::Forgotten(forgotten) = disposition {
                forgotten.at = time.corrected(forgotten.at);
            }
        }
        for snapshot in chain.snapshots.values_mut() {
            snapshot.at = time.corrected(snapshot.at);
        }
        let summaries = chain.summaries.values_mut().map(|summary| &mut summary.at);
        for at in summaries.chain(chain.floor.as_mut().map(|floor| &mut floor.at)) {
            *at = time.corrected(*at);
        }
        if let Some(lease) = &mut chain.lease {
            let granted = time.corrected(lease.granted);
            let lasts = lease.expires.since(lease.granted);
            lease.granted = granted;
            lease.expires = UnixMillis(granted.0.saturating_add(lasts));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_reading_and_the_last_stay_however_many_come() {
        let mut time = Time::default();
        let count = 3 * limits::READINGS_MAX as u64;
        for number in 0..count {
            time.read(Reading { decided: UnixMillis(number), clock: UnixMillis(number) });
        }
        let kept: Vec<u64> = time.readings.iter().map(|reading| reading.clock.0).collect();
        assert!(kept.len() <= limits::READINGS_MAX && kept.is_sorted(), "{kept:?}");
        assert_eq!((kept.first(), kept.last()), (Some(&0), Some(&(count - 1))));
    }
}
