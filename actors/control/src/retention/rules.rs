//! The `keep_*` rules, applied to the snapshots of one series. They keep everything that restic's rules keep.

use std::{collections::BTreeSet, fmt};

use jiff::{Timestamp, civil::DateTime};
use protocol::{time::UnixMillis, wire::ReviewedSnapshot};

use crate::policy::keep_rules::KeepRules;

/// A snapshot, as the rules see it.
#[derive(Debug, Clone, Copy)]
pub struct DatedSnapshot {
    /// Its position in the client's chain.
    pub sequence: u64,
    /// Its date.
    pub at: UnixMillis,
    /// Whether it is a whole backup.
    pub is_complete: bool,
    /// Whether it is known to lack data. Such a snapshot displaces no other.
    pub is_missing_data: bool,
}

/// A reason for keeping a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeepReason {
    /// A person has pinned it.
    Pinned,
    /// An open share reads it.
    Shared,
    /// An unfinished recovery reads it.
    Recovering,
    /// No rule is set.
    NoRules,
    /// The policy no longer has its job.
    RemovedJob,
    /// It is the newest complete snapshot of its series.
    Newest,
    /// `keep_last`.
    Last,
    /// `keep_last`, which also keeps one snapshot for each of so many days.
    LastDay,
    /// `keep_hourly`.
    Hourly,
    /// `keep_daily`.
    Daily,
    /// `keep_weekly`.
    Weekly,
    /// `keep_monthly`.
    Monthly,
    /// `keep_yearly`.
    Yearly,
    /// `keep_within`.
    Within,
    /// It is the oldest, and a count is not filled yet.
    Oldest,
    /// It is the oldest of a counted period, and far from its neighbours: its backup has probably ended after midnight.
    FirstOfPeriod,
    /// It is partial, and no complete snapshot follows it.
    Unfinished,
    /// The rules keep it by the date that the client signed.
    ClientClock,
    /// Its commit cannot be read, so its signed date is unknown.
    Unreadable,
    /// It is damaged, and the damaged snapshots of a series expire only together.
    Damaged,
    /// Retention is paused for this client.
    Paused,
    /// It is the last good snapshot of its series before much data disappeared.
    BeforeDeletion,
    /// It is held, because it is the last one with a source or disk that is missing now.
    BeforeMissingSource,
    /// It is the last good snapshot of its series before data was replaced or encrypted.
    BeforeChange,
    /// The machine had it when an alarm was raised that is still open.
    Alarm,
    /// The machine had it when it was locked out, and has not been recovered.
    Lockout,
    /// The machine had it when an alarm or a lockout ended, in the last 30 days.
    AfterAlarm,
    /// It is held, because a change of the policy then excluded nearly all of its data.
    MostlyExcluded,
    /// A change of the policy has excluded a part of it in the last 30 days, which causes no alert.
    BeforeExclusion,
    /// Its series has lost a quarter of its data or whole directories in an unusual way, which causes no alert.
    AtRisk,
    /// The rules keep it among the snapshots that have a source or disk which later ones lack.
    HasMissingSource,
    /// It has the last consistent version of a file or database that later backups have stored torn.
    LastConsistent,
    /// It belongs to neither the policy nor a job, and no kept snapshot has most of its data.
    UniqueByHand,
    /// It or its successor has not been measured, so it may yet be held.
    Unmeasured,
    /// It is imported, and no admin has accepted that retention applies to it.
    Imported,
    /// It is the last import of its series, which need not be the newest by its original time.
    ImportedLast,
}

impl KeepReason {
    /// Whether an integrity check may accuse a leader that has ignored this reason. A later snapshot can give
    /// `FirstOfPeriod` to one that has expired rightly.
    pub(super) fn is_binding(self) -> bool {
        self != Self::FirstOfPeriod
    }

    /// Whether this is a hold after which the backups lack only a source, a disk or excluded files.
    pub(crate) fn is_for_gap(self) -> bool {
        matches!(self, Self::BeforeMissingSource | Self::MostlyExcluded)
    }

    /// The reasons that are holds, which last until the data is back or an admin releases them.
    pub const HOLDS: [Self; 6] = [
        Self::BeforeDeletion,
        Self::BeforeMissingSource,
        Self::BeforeChange,
        Self::Alarm,
        Self::Lockout,
        Self::MostlyExcluded,
    ];

    pub(crate) fn is_hold(self) -> bool {
        Self::HOLDS.contains(&self)
    }

    /// Whether a review gives this reason for a snapshot.
    pub fn keeps(self, snapshot: &ReviewedSnapshot) -> bool {
        snapshot.keep.as_ref().is_some_and(|reasons| reasons.contains(&self.to_string()))
    }
}

impl fmt::Display for KeepReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pinned => "pinned",
            Self::Shared => "shared",
            Self::Recovering => "needed by an unfinished recovery",
            Self::NoRules => "no retention is set",
            Self::RemovedJob => "its job is not in the policy",
            Self::Newest => "newest",
            Self::Last => "last",
            Self::LastDay => "last of its day",
            Self::Hourly => "hourly",
            Self::Daily => "daily",
            Self::Weekly => "weekly",
            Self::Monthly => "monthly",
            Self::Yearly => "yearly",
            Self::Within => "within",
            Self::Oldest => "oldest",
            Self::FirstOfPeriod => "first of its period",
            Self::Unfinished => "unfinished backup",
            Self::ClientClock => "kept by the client's clock",
            Self::Unreadable => "commit cannot be read",
            Self::Damaged => "damaged",
            Self::Paused => "retention is paused",
            Self::BeforeDeletion => "held: later backups shrank to less than half",
            Self::BeforeMissingSource => "held: later backups lack a source or disk",
            Self::BeforeChange => "held: later backups lack most of its data",
            Self::Alarm => "held: from before an open alarm",
            Self::Lockout => "held: pinned by the lockout",
            Self::AfterAlarm => "kept for 30 days after an alarm or lockout",
            Self::MostlyExcluded => "held: the policy now excludes nearly all of its data",
            Self::BeforeExclusion => "has files that the policy now excludes",
            Self::AtRisk => "later backups lack much of its data",
            Self::HasMissingSource => "has a source or disk that later backups lack",
            Self::LastConsistent => "last consistent version of a torn file",
            Self::UniqueByHand => "made by hand, and no kept snapshot has most of its data",
            Self::Unmeasured => "not yet compared with the next backup",
            Self::Imported => "imported",
            Self::ImportedLast => "imported last",
        })
    }
}

/// A calendar period: the reason that it gives, and a key that is equal within one period.
type CalendarPeriod = (KeepReason, fn(DateTime) -> (i16, i16, i8));

const DAY_KEY: fn(DateTime) -> (i16, i16, i8) = |at| (at.year(), at.day_of_year(), 0);
const PERIODS: [CalendarPeriod; 5] = [
    (KeepReason::Hourly, |at| (at.year(), at.day_of_year(), at.hour())),
    (KeepReason::Daily, DAY_KEY),
    (KeepReason::Weekly, |at| (at.iso_week_date().year(), 0, at.iso_week_date().week())),
    (KeepReason::Monthly, |at| (at.year(), 0, at.month())),
    (KeepReason::Yearly, |at| (at.year(), 0, 0)),
];
/// The greatest length of each of `PERIODS`, in hours.
const PERIOD_HOURS: [u64; 5] = [1, 24, 7 * 24, 31 * 24, 366 * 24];

impl KeepRules {
    /// The reasons for keeping each of these snapshots of one series, in their order.
    pub fn reasons(&self, snapshots: &[DatedSnapshot]) -> Vec<BTreeSet<KeepReason>> {
        if self.is_off() {
            return vec![BTreeSet::from([KeepReason::NoRules]); snapshots.len()];
        }
        let mut reasons = vec![BTreeSet::new(); snapshots.len()];
        let mut keep = |index: usize, reason| _ = reasons[index].insert(reason);

        let complete = || snapshots.iter().enumerate().filter(|(_, snapshot)| snapshot.is_complete);
        let mut good: Vec<(usize, &DatedSnapshot)> =
            complete().filter(|(_, snapshot)| !snapshot.is_missing_data).collect();
        let newest_complete = complete().max_by_key(|(_, snapshot)| snapshot.sequence);
        let newest_good = good.iter().max_by_key(|(_, snapshot)| snapshot.sequence).copied();
        for (index, _) in [newest_complete, newest_good].into_iter().flatten() {
            keep(index, KeepReason::Newest);
        }
        for (index, partial) in snapshots.iter().enumerate().filter(|(_, snapshot)| !snapshot.is_complete) {
            if newest_good.is_none_or(|(_, newest)| newest.sequence < partial.sequence) {
                keep(index, KeepReason::Unfinished);
            }
        }

        good.sort_by_key(|(_, snapshot)| std::cmp::Reverse((snapshot.at, snapshot.sequence)));
        for (index, _) in good.iter().take(self.last as usize) {
            keep(*index, KeepReason::Last);
        }
        for (period, count) in PERIODS.into_iter().zip(self.periods) {
            for (index, reason) in self.newest_of_periods(&good, period, count) {
                keep(index, reason);
            }
        }
        // Malware can make any number of snapshots in a day, but it cannot make days.
        for (index, reason) in self.newest_of_periods(&good, (KeepReason::LastDay, DAY_KEY), self.last) {
            keep(index, reason);
        }
        for index in self.firsts_of_periods(&good) {
            keep(index, KeepReason::FirstOfPeriod);
        }
        for index in self.kept_by_within(&good) {
            keep(index, KeepReason::Within);
        }
        reasons
    }

    /// The newest snapshot of each of the last `count` periods, and the oldest snapshot if there are fewer periods.
    /// `good` has the newest snapshot first, each with the index that is returned.
    fn newest_of_periods(
        &self,
        good: &[(usize, &DatedSnapshot)],
        (reason, period_of): CalendarPeriod,
        count: u32,
    ) -> Vec<(usize, KeepReason)> {
        let mut kept = Vec::new();
        let mut periods_left = count;
        let mut previous_period = None;
        for (position, (index, snapshot)) in good.iter().enumerate() {
            if periods_left == 0 {
                break;
            }
            let period = Some(period_of(self.local_time(snapshot.at)));
            if period != previous_period {
                periods_left -= 1;
                previous_period = period;
                // The last snapshots are kept as such, and need no second reason from `keep_last`.
                if reason != KeepReason::LastDay || position >= self.last as usize {
                    kept.push((*index, reason));
                }
            } else if position + 1 == good.len() && reason != KeepReason::LastDay {
                // The rule has periods to spare, so the oldest snapshot stays too, as it does in restic.
                kept.push((*index, KeepReason::Oldest));
            }
        }
        kept
    }

    /// The snapshots that `keep_within` keeps. `good` has the newest snapshot first, each with the index that is
    /// returned.
    fn kept_by_within(&self, good: &[(usize, &DatedSnapshot)]) -> Vec<usize> {
        let Some(within) = self.within else { return Vec::new() };
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let mut kept = Vec::new();
        let mut age_ms = 0_u64;
        let mut later = None::<UnixMillis>;
        for (index, snapshot) in good {
            // A long sleep or a clock jump must not age the whole history at once.
            let gap_ms = later.map_or(0, |later| later.millis_since(snapshot.at).min(within_ms / 2));
            age_ms = age_ms.saturating_add(gap_ms);
            later = Some(snapshot.at);
            if age_ms <= within_ms {
                kept.push(*index);
            }
        }
        kept
    }

    /// The reasons for keeping the imports of a series, which its backups displace.
    pub(super) fn reasons_of_imports(
        &self,
        imports: &[DatedSnapshot],
        backups: &[DatedSnapshot],
    ) -> Vec<BTreeSet<KeepReason>> {
        let together = self.reasons(&[imports, backups].concat());
        // The ledger lets an import expire only after a later import, so the last ones are found without the backups.
        let judged = together.into_iter().zip(self.reasons(imports));
        let combine = |(mut reasons, alone): (BTreeSet<KeepReason>, BTreeSet<KeepReason>)| {
            reasons.remove(&KeepReason::Newest);
            if alone.contains(&KeepReason::Newest) {
                reasons.insert(KeepReason::ImportedLast);
            }
            if alone.contains(&KeepReason::Unfinished) {
                reasons.insert(KeepReason::Unfinished);
            }
            reasons
        };
        judged.map(combine).collect()
    }

    /// The oldest snapshot of each counted period, if it is more than half a period away from both the snapshot before
    /// it and the period's newest. Otherwise a nightly backup that ends after midnight would be displaced by the next
    /// one that ends before. `good` has the newest snapshot first, each with the index that is returned.
    fn firsts_of_periods(&self, good: &[(usize, &DatedSnapshot)]) -> Vec<usize> {
        let mut firsts = Vec::new();
        for (((_, period), hours), count) in PERIODS.into_iter().zip(PERIOD_HOURS).zip(self.periods) {
            let is_far = |earlier: &DatedSnapshot, later: &DatedSnapshot| {
                later.at.millis_since(earlier.at) > hours * 3_600_000 / 2
            };
            let key = |snapshot: &DatedSnapshot| period(self.local_time(snapshot.at));
            let mut passed = 0;
            for members in good.chunk_by(|(_, one), (_, next)| key(one) == key(next)).take(count as usize) {
                passed += members.len();
                let [(_, newest), .., (index, oldest)] = members else { continue };
                if is_far(oldest, newest) && good.get(passed).is_none_or(|(_, before)| is_far(before, oldest)) {
                    firsts.push(*index);
                }
            }
        }
        firsts
    }

    fn local_time(&self, at: UnixMillis) -> DateTime {
        let at = i64::try_from(at.0).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
        self.zone.to_datetime(at.unwrap_or(Timestamp::MAX))
    }
}
