//! The free space of a location, the forecast of when it is full, and the limits at which it counts as short of space.

use std::collections::BTreeMap;

use protocol::{
    replicated::Severity,
    wire::{StorageHealth, StorageSpace, UsageSample},
};

pub use crate::problem::forecast_phrase;

/// Growth is averaged over whole weeks, because weekly prunes make the stored bytes rise and fall.
const GROWTH_DAYS: usize = 28;
/// A forecast needs the growth of this many days.
const GROWTH_DAYS_MIN: u64 = 2;
/// Space that a prune frees returns after a week of grace and two weeks in the trash, so the warning must come earlier.
const LOW_DAYS: u64 = 30;
/// The used share from which a storage is nearly full, whatever the forecast.
const LOW_PERCENT: u64 = 85;
/// Other data may fill most of a large disk. That is harmless while this much is free, and the backups could double.
const AMPLE_BYTES: u64 = 2_000_000_000;

/// The last answer of a location about its space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpaceReading {
    /// The capacity and the free bytes of its disk. Only the built-in storage reports them.
    pub disk: Option<(u64, u64)>,
    /// Whether it refuses backups for lack of space.
    pub is_full: bool,
}

/// The space of a location: that of its disk or of its stated capacity, whichever runs out first.
pub(super) fn effective_space(
    reading: SpaceReading,
    stated_capacity: Option<u64>,
    stored: u64,
    growth_per_day: Option<u64>,
) -> Option<StorageSpace> {
    let space = |capacity, free, is_stated| {
        let free = if reading.is_full { 0 } else { free };
        StorageSpace { capacity, free, is_stated, growth_per_day }
    };
    let measured = reading.disk.map(|(capacity, free)| space(capacity, free, false));
    let stated_capacity = stated_capacity.map(|capacity| space(capacity, capacity.saturating_sub(stored), true));
    measured.into_iter().chain(stated_capacity).min_by_key(|space| space.free)
}

/// The recent average growth of a repository. `first_backups` has the bytes of machines' first backups by day, which
/// happen once and so do not count. A sample is the size at the end of its day.
pub(super) fn growth_per_day(history: &[UsageSample], first_backups: &BTreeMap<u32, u64>) -> Option<u64> {
    let in_use = &history[history.iter().position(|sample| sample.stored > 0)?..];
    let recent = &in_use[in_use.len().saturating_sub(GROWTH_DAYS + 1)..];
    let mut grown = recent.last()?.stored.saturating_sub(recent.first()?.stored);
    for (before, sample) in recent.iter().zip(&recent[1..]) {
        // Clients count these bytes themselves, so a false figure must not hide the growth of other days.
        let rise = sample.stored.saturating_sub(before.stored);
        let first_backup_bytes = first_backups.get(&sample.day.day()).copied().unwrap_or(0);
        grown = grown.saturating_sub(first_backup_bytes.min(rise));
    }
    let days = recent.len() as u64 - 1;
    (days >= GROWTH_DAYS_MIN).then(|| grown / days)
}

/// The severity of a storage's lack of space, or none if it has enough.
pub fn severity(storage: &StorageHealth) -> Option<Severity> {
    if storage.is_full { Some(Severity::Critical) } else { shortage_severity(&storage.space?, storage.stored) }
}

/// The severity of the lack of space in a location that still accepts uploads, or `None` if it has enough. `stored` is
/// the size of the repository.
pub(super) fn shortage_severity(space: &StorageSpace, stored: u64) -> Option<Severity> {
    if space.is_stated && space.free == 0 {
        return Some(Severity::Critical);
    }
    let is_nearly_full = space.percent_used() >= LOW_PERCENT && space.free < stored.max(AMPLE_BYTES);
    (is_nearly_full || space.days_left().is_some_and(|days| days <= LOW_DAYS)).then_some(Severity::Warning)
}

/// A capacity with which there is no shortage, now or soon.
pub(super) fn ample_capacity(space: &StorageSpace, stored: u64) -> u64 {
    let growth = space.growth_per_day.unwrap_or(0).saturating_mul(LOW_DAYS);
    stored.saturating_add(growth).saturating_mul(2)
}

#[cfg(test)]
mod tests {
    use protocol::time::UnixMillis;

    use super::*;

    const GB: u64 = 1_000_000_000;

    /// The growth with these daily sizes, and with first backups of these sizes on these days. Sizes are in gigabytes.
    fn growth(days: &[u64], first_backups: &[(u32, u64)]) -> Option<u64> {
        let sample = |(day, size): (u32, &u64)| UsageSample { day: UnixMillis::of_day(day), stored: size * GB };
        let history: Vec<UsageSample> = (0..).zip(days).map(sample).collect();
        growth_per_day(&history, &first_backups.iter().map(|(day, size)| (*day, size * GB)).collect())
    }

    /// The space with so much free on a disk of 1000 GB, and with these daily sizes.
    fn space(free: Option<u64>, stated: Option<u64>, days: &[u64]) -> Option<StorageSpace> {
        let reading = SpaceReading { disk: free.map(|free| (1000 * GB, free * GB)), is_full: false };
        effective_space(reading, stated.map(|it| it * GB), days.last().unwrap() * GB, growth(days, &[]))
    }

    fn judged(free: Option<u64>, stated: Option<u64>, days: &[u64]) -> Option<Severity> {
        shortage_severity(&space(free, stated, days)?, days.last().unwrap() * GB)
    }

    #[test]
    fn growth_ignores_the_first_day_and_weekly_prunes() {
        assert_eq!(growth(&[], &[]), None);
        assert_eq!(growth(&[0, 0, 500, 502], &[]), None);
        assert_eq!(growth(&[0, 500, 502, 504], &[(1, 500)]), Some(2 * GB));
        let steady: Vec<u64> = (0..60).map(|day| 500 + 10 * (day % 7)).collect();
        assert_eq!(growth(&steady, &[]), Some(0));
    }

    #[test]
    fn growth_ignores_the_first_backup_of_a_later_machine() {
        assert_eq!(growth(&[100, 302, 304], &[(0, 100), (1, 200)]), Some(2 * GB));
        assert_eq!(growth(&[100, 100, 120], &[(1, 9000)]), Some(10 * GB), "the client has exaggerated");
    }

    #[test]
    fn warning_comes_by_share_or_by_forecast() {
        assert_eq!(judged(Some(160), None, &[840]), None);
        assert_eq!(judged(Some(150), None, &[850]), Some(Severity::Warning));
        assert_eq!(judged(Some(100), None, &[5]), None, "other data fills the disk");
        assert_eq!(judged(Some(1), None, &[0]), Some(Severity::Warning));
        let growing = [340, 370, 400];
        assert_eq!(judged(Some(600), None, &growing), Some(Severity::Warning));
        assert_eq!(forecast_phrase(&space(Some(600), None, &growing).unwrap()).unwrap(), "full in about 20 days");
    }

    #[test]
    fn stated_capacity_applies_if_it_runs_out_first() {
        assert_eq!(judged(None, None, &[90]), None);
        assert_eq!(judged(None, Some(100), &[90]), Some(Severity::Warning));
        assert_eq!(judged(Some(800), Some(100), &[120]), Some(Severity::Critical));
    }

    #[test]
    fn the_advised_capacity_ends_the_shortage() {
        for days in [&[90][..], &[500], &[10, 40, 70]] {
            let short = space(None, Some(100), days).unwrap();
            let ample = ample_capacity(&short, days.last().unwrap() * GB) / GB;
            assert_eq!(judged(None, Some(ample), days), None, "{days:?}");
        }
    }
}
