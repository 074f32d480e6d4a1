//! The free space of a storage, the forecast of when it is full, and the warning that comes before.

use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    wire::{StorageHealth, StorageSpace, UsageSample},
};

use crate::quota::size;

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

/// The last answer of a storage about itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reading {
    /// The capacity and the free bytes of its disk. Only the built-in storage reports them.
    pub disk: Option<(u64, u64)>,
    /// Whether it refuses backups for lack of space.
    pub is_full: bool,
}

/// The space of a storage: that of its disk or of its stated capacity, whichever runs out first.
pub(super) fn of(reading: Reading, stated: Option<u64>, history: &[UsageSample]) -> Option<StorageSpace> {
    let stored = history.last().map_or(0, |it| it.stored);
    let growth_per_day = growth_per_day(history);
    let space = |capacity, free, is_stated| {
        let free = if reading.is_full { 0 } else { free };
        StorageSpace { capacity, free, is_stated, growth_per_day }
    };
    let measured = reading.disk.map(|(capacity, free)| space(capacity, free, false));
    let stated = stated.map(|capacity| space(capacity, capacity.saturating_sub(stored), true));
    measured.into_iter().chain(stated).min_by_key(|space| space.free)
}

/// A sample is the size at the end of its day, so the first day's full backups do not count as growth.
fn growth_per_day(history: &[UsageSample]) -> Option<u64> {
    let in_use = &history[history.iter().position(|sample| sample.stored > 0)?..];
    let recent = &in_use[in_use.len().saturating_sub(GROWTH_DAYS + 1)..];
    let grown = recent.last()?.stored.saturating_sub(recent.first()?.stored);
    let days = recent.len() as u64 - 1;
    (days >= GROWTH_DAYS_MIN).then(|| grown / days)
}

/// The severity of a storage's lack of space, or none if it has enough.
pub fn severity(storage: &StorageHealth) -> Option<Severity> {
    if storage.is_full {
        return Some(Severity::Critical);
    }
    let space = storage.space?;
    if space.is_stated && space.free == 0 {
        return Some(Severity::Critical);
    }
    let is_nearly_full = space.percent_used() >= LOW_PERCENT && space.free < storage.stored.max(AMPLE_BYTES);
    (is_nearly_full || space.days_left().is_some_and(|days| days <= LOW_DAYS)).then_some(Severity::Warning)
}

/// The forecast as a phrase, such as `full in about 41 days`.
pub fn forecast(space: &StorageSpace) -> Option<String> {
    Some(match space.days_left()? {
        0 | 1 => "full in about a day".into(),
        days @ 2..730 => format!("full in about {days} days"),
        _ => "full in more than two years".into(),
    })
}

/// The issue of a storage that is short of space but still accepts backups.
pub(super) fn issue(storage: &StorageHealth) -> Option<HealthIssue> {
    let severity = severity(storage)?;
    let space = storage.space.filter(|_| !storage.is_full)?;
    let name = &storage.name;
    let capacity = size(space.capacity);
    let (kind, text) = if severity == Severity::Critical {
        (IssueKind::StorageFull, format!("The storage {name} has reached its stated capacity of {capacity}."))
    } else {
        let forecast = forecast(&space).map(|it| format!(" At its recent growth, it is {it}.")).unwrap_or_default();
        let free = size(space.free);
        (
            IssueKind::StorageLow,
            format!("The storage {name} is running out of space: {free} of {capacity} are free.{forecast}"),
        )
    };
    let enlarge =
        if space.is_stated { "Raise it with `nuthatch storage usage --capacity`" } else { "Enlarge the disk" };
    let advice = format!("{enlarge}, keep fewer snapshots, or run `nuthatch storage free` to see what can go today.");
    Some(HealthIssue { kind, severity, text, advice })
}

#[cfg(test)]
mod tests {
    use protocol::{ids::RepositoryId, time::UnixMillis};

    use super::*;

    const GB: u64 = 1_000_000_000;

    fn history(gigabytes: &[u64]) -> Vec<UsageSample> {
        (0..).zip(gigabytes).map(|(day, it)| UsageSample { day: UnixMillis::of_day(day), stored: it * GB }).collect()
    }

    /// The issue of a storage with so much free on a disk of 1000 GB, and with these daily sizes.
    fn judged(free: Option<u64>, stated: Option<u64>, days: &[u64]) -> Option<HealthIssue> {
        let reading = Reading { disk: free.map(|free| (1000 * GB, free * GB)), is_full: false };
        issue(&StorageHealth {
            repository: RepositoryId([1; 16]),
            name: "main".into(),
            stored: days.last().unwrap() * GB,
            space: of(reading, stated.map(|it| it * GB), &history(days)),
            is_full: false,
            copies: Vec::new(),
            issues: Vec::new(),
            more: Default::default(),
        })
    }

    #[test]
    fn growth_ignores_the_first_backup_and_weekly_prunes() {
        assert_eq!(growth_per_day(&[]), None);
        assert_eq!(growth_per_day(&history(&[0, 0, 500, 502])), None);
        assert_eq!(growth_per_day(&history(&[0, 500, 502, 504])), Some(2 * GB));
        let steady: Vec<u64> = (0..60).map(|day| 500 + 10 * (day % 7)).collect();
        assert_eq!(growth_per_day(&history(&steady)), Some(0));
    }

    #[test]
    fn warning_comes_by_share_or_by_forecast() {
        assert_eq!(judged(Some(160), None, &[840]), None);
        assert_eq!(judged(Some(150), None, &[850]).unwrap().kind, IssueKind::StorageLow);
        assert_eq!(judged(Some(100), None, &[5]), None, "other data fills the disk");
        assert!(judged(Some(1), None, &[0]).is_some());
        assert!(judged(Some(600), None, &[340, 370, 400]).unwrap().text.contains("full in about 20 days"));
    }

    #[test]
    fn stated_capacity_applies_if_it_runs_out_first() {
        assert_eq!(judged(None, None, &[90]), None);
        assert_eq!(judged(None, Some(100), &[90]).unwrap().kind, IssueKind::StorageLow);
        assert_eq!(judged(Some(800), Some(100), &[120]).unwrap().kind, IssueKind::StorageFull);
    }
}
