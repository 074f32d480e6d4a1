//! Daily history for the fleet overview: the days with good and failed backups, and the space used.
//!
//! Good days follow from the snapshots. Failed days and used space are kept here, and are in no backup of the ledger.
//! Days are UTC days.

use std::{collections::BTreeMap, sync::Arc};

use protocol::{
    ids::{ClientId, DomainId, RepositoryId, SeriesId},
    time::UnixMillis,
    wire::{Activity, UsageSample},
};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, is_complete_backup};

/// Days of used space that are kept: a year can be compared with the month before it, in about 3 kB per domain.
const USAGE_DAYS_MAX: u32 = 400;

/// The stored bytes of one domain in one repository, for each day on which they changed.
pub(in crate::ledger) type UsageDays = BTreeMap<u32, u64>;

/// The recent days on which a client's backups failed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct FailedDays {
    /// The day of the last failure.
    last_day: u32,
    /// Bit `n` stands for the day `n` days before `last_day`.
    bits: u32,
}

impl FailedDays {
    /// The bits, counted back from `today`. That is before `last_day` only if the clocks were set back.
    fn bits_as_of(self, today: u32) -> u32 {
        let shifted = match today.checked_sub(self.last_day) {
            Some(age) => self.bits.checked_shl(age),
            None => self.bits.checked_shr(self.last_day - today),
        };
        shifted.unwrap_or(0) & ((1 << Activity::DAYS) - 1)
    }

    pub fn record_failure(&mut self, today: u32) {
        *self = Self { last_day: today, bits: self.bits_as_of(today) | 1 };
    }
}

impl Ledger {
    /// A client's size, and the days up to `now` on which its backups succeeded or failed. Forgotten snapshots count,
    /// so that retention does not make gaps.
    pub fn activity(&self, client: &ClientId, now: UnixMillis) -> Activity {
        self.activity_by(client, now, |_| true)
    }

    /// The same, where only the series that `is_selected` accepts make a day good. Any job's failure marks its day.
    pub fn activity_by(&self, client: &ClientId, now: UnixMillis, is_selected: impl Fn(&SeriesId) -> bool) -> Activity {
        let today = now.day();
        let age = |at: UnixMillis| today.saturating_sub(self.corrected_time(at).day());
        let mut good = 0;
        for chain in self.chains(client) {
            let recent = chain.snapshots.values().rev().take_while(|snapshot| age(snapshot.at) < Activity::DAYS);
            for snapshot in recent.filter(|snapshot| snapshot.commit.complete && is_selected(&snapshot.commit.series)) {
                let days_ago = age(snapshot.taken_at());
                if days_ago < Activity::DAYS {
                    good |= 1 << days_ago;
                }
            }
        }
        let failed = self.clients.get(client).map_or(0, |client_state| client_state.failed_days.bits_as_of(today));
        Activity { today, good, failed, bytes: self.bytes_of_client(client) }
    }

    /// Records the space that a domain uses now as today's figure.
    pub(in crate::ledger) fn sample_usage(&mut self, repository: RepositoryId, domain: DomainId) {
        if !self.rules().keeps_daily_history {
            return;
        }
        let Some(dedup) = self.dedup_state(&repository, &domain) else { return };
        let measured = dedup.usage().map_or(0, |usage| usage.stored);
        let stored = measured.saturating_add(dedup.committed_since_measurement());

        let today = self.cluster_clock.wall_time().day();
        let days = Arc::make_mut(self.usage_days.entry((repository, domain)).or_default());
        // Later days come from clocks that were wrong.
        days.retain(|day, _| *day < today);
        days.insert(today, stored);
        if days.len() > USAGE_DAYS_MAX as usize {
            days.pop_first();
        }
    }

    /// The bytes that machines stored in a repository up to the end of their first own backup, for each day.
    pub fn first_backup_bytes(&self, repository: &RepositoryId) -> BTreeMap<u32, u64> {
        let mut days = BTreeMap::<u32, u64>::new();
        for chain in self.clients.values().filter_map(|client| client.chains.get(repository)) {
            for snapshot in chain.snapshots.values() {
                let bytes = days.entry(self.corrected_time(snapshot.at).day()).or_default();
                *bytes = bytes.saturating_add(snapshot.commit.bytes_stored);
                if is_complete_backup(snapshot) {
                    break;
                }
            }
        }
        days
    }

    /// The space that all domains used in a repository on each day up to `now`, oldest first.
    pub fn usage_history(&self, repository: &RepositoryId, now: UnixMillis) -> Vec<UsageSample> {
        let of_repository = self.usage_days.iter().filter(|((stored_in, _), _)| stored_in == repository);
        let domains: Vec<&UsageDays> = of_repository.map(|(_, days)| &**days).collect();
        let Some(first_sampled) = domains.iter().filter_map(|days| days.keys().next()).min().copied() else {
            return Vec::new();
        };
        let first_day = first_sampled.max(now.day().saturating_sub(USAGE_DAYS_MAX - 1));

        let mut history = Vec::new();
        for day in first_day..=now.day() {
            // A domain has samples only for the days on which its usage changed.
            let latest = domains.iter().filter_map(|days| days.range(..=day).next_back());
            let stored = latest.map(|(_, stored)| *stored).fold(0, u64::saturating_add);
            history.push(UsageSample { day: UnixMillis::of_day(day), stored });
        }
        history
    }

    /// The size of a repository, which is that of the last sample in its history.
    pub fn stored_bytes(&self, repository: &RepositoryId) -> u64 {
        let of_repository = self.usage_days.iter().filter(|((stored_in, _), _)| stored_in == repository);
        of_repository.filter_map(|(_, days)| days.values().next_back().copied()).fold(0, u64::saturating_add)
    }
}
