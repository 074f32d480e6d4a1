//! Follows the losses of a series by one measure, and decides which snapshots are watched and held.
//!
//! A *base* is an earlier snapshot that later ones are compared with. It is *watched* after an unusual loss, *held*
//! from expiring once most of its data is lost, and *passed* if it needs no hold. A *slice* is one of several losses
//! that add up.
//!
//! Invariant: a `SeriesSummary` stores the types in `StoredTracker`, so they are a stored format.

use std::collections::VecDeque;

use protocol::{
    replicated::{Loss, TreeSize},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{
    MeasuredBackup,
    thresholds::{self, DAY_MS, NOTABLE_DIVISOR, is_similar},
};

const HOUR_MS: u64 = 3_600_000;
/// The time for which losses add up: five weekly slices and a day to spare.
const WATCH_MS: u64 = 36 * DAY_MS;
/// The time for which a loss shows what is usual. It covers two changes of a monthly dump.
pub(super) const LOSS_MEMORY_MS: u64 = 70 * DAY_MS;
/// The same for growth, which shows how much a directory of dumps will lose once it drops the oldest ones.
const GROWTH_MEMORY_MS: u64 = 15 * DAY_MS;
/// A loss that follows a similar one within this time continues it, even if hourly backups lie between them.
pub(super) const CONTINUED_LOSS_MS: u64 = 36 * HOUR_MS;
/// A small loss is a part of a large one that follows it within this time.
const RELATED_LOSS_MS: u64 = 2 * CONTINUED_LOSS_MS;
/// The changes that are remembered, which bounds the work for each snapshot.
const CHANGES_MAX: usize = 64;
/// The watched snapshots, and the passed ones, for each measure. Each may cost a comparison after a backup.
const BASES_MAX: usize = 4;
/// A client's count adds no hold beyond this number, so that it cannot crowd out those that orchestrators measure.
const COUNTED_HOLDS_MAX: usize = 2;

/// The difference between a snapshot and its predecessor, by one measure.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct SizeChange {
    /// The size of the predecessor.
    size_before: u64,
    lost: u64,
    gained: u64,
}

impl SizeChange {
    /// Whether the loss or the growth is large enough to be remembered as a sign of what is usual.
    fn is_notable(&self) -> bool {
        // Smaller changes than a notable loss count too, because they can be similar to one.
        is_similar(self.lost.max(self.gained), self.size_before.div_ceil(NOTABLE_DIVISOR))
    }

    fn is_notable_loss(&self) -> bool {
        self.lost > 0 && self.lost >= self.size_before.div_ceil(NOTABLE_DIVISOR)
    }

    /// The part of the loss that counts towards a hold. A slice counts without the usual loss that came with it, or
    /// two monthly updates of a busy disk image would add up to most of it.
    fn unusual_loss(&self, usual: u64) -> u64 {
        if !self.is_notable_loss() || is_similar(usual, self.lost) {
            0
        } else if self.lost > self.size_before / 2 {
            self.lost
        } else {
            self.lost - usual
        }
    }

    /// Scales the loss to a snapshot of this size, so that it is the same share of it.
    fn loss_scaled_to(&self, size: u64) -> u64 {
        let scaled = u128::from(self.lost) * u128::from(size) / u128::from(self.size_before.max(1));
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }
}

/// An earlier snapshot that later ones are compared with.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BaseSnapshot {
    pub sequence: u64,
    /// The time of the first backup that lacked some of its data.
    first_loss_at: UnixMillis,
    /// Its size, or that of the lost part if a client's count has caused its hold.
    size: u64,
    /// How much of its data the last comparison missed.
    missing: u64,
    state: BaseState,
    /// How much of its data the policy has excluded since. It is no part of `missing`. A summary stores it apart.
    #[serde(skip)]
    pub excluded: u64,
}

impl BaseSnapshot {
    pub fn is_held(&self) -> bool {
        matches!(self.state, BaseState::Held { .. })
    }

    /// Whether it is held only because an earlier one is, with which the loss began.
    pub fn is_later_slice(&self) -> bool {
        matches!(self.state, BaseState::Held { first } if first != self.sequence)
    }

    /// Whether it is watched, and has lost a quarter.
    pub fn has_lost_quarter(&self) -> bool {
        matches!(self.state, BaseState::Watched(watch) if !watch.is_released && watch.lost >= self.size / 4)
    }

    /// Orders the bases by the importance of comparing them.
    pub fn comparison_priority(&self) -> u8 {
        match self.state {
            BaseState::Watched(_) => 0,
            BaseState::Held { .. } => 1,
            BaseState::Passed => 2,
        }
    }

    fn has_lost_most(&self) -> bool {
        matches!(self.state, BaseState::Watched(watch) if watch.lost > self.size / 2)
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum BaseState {
    /// An unusual loss followed it.
    Watched(LossWatch),
    /// Most of its data is lost. The holds of one loss all end when the data of the first of them is back.
    Held { first: u64 },
    /// It needs no hold. Going back to its data, as a restore or a branch switch does, is not a loss.
    Passed,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct LossWatch {
    /// The loss that was usual when the watch began. The slices of one attack must not make each other usual.
    usual_loss: u64,
    /// Whether the loss that began it was less than a quarter.
    is_minor: bool,
    /// The data that unusual losses have taken, and that has not come back.
    lost: u64,
    /// Whether an admin has released the holds since the watch began.
    is_released: bool,
}

/// The changes of a series by one measure.
#[derive(Debug)]
pub(super) struct LossTracker {
    measure: fn(TreeSize) -> u64,
    /// Whether an earlier snapshot was compared. Before that, nothing can be called unusual.
    has_history: bool,
    /// The notable changes with their times, oldest first. Returns to earlier data are left out.
    changes: VecDeque<(UnixMillis, SizeChange)>,
    /// The last notable loss, while the next one may continue it.
    last_notable_loss: Option<(UnixMillis, SizeChange)>,
    /// Oldest first.
    pub bases: Vec<BaseSnapshot>,
}

/// The fields of a `LossTracker` that a summary stores.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredTracker {
    has_history: bool,
    changes: VecDeque<(UnixMillis, SizeChange)>,
    last_notable_loss: Option<(UnixMillis, SizeChange)>,
    bases: Vec<BaseSnapshot>,
}

impl LossTracker {
    pub fn new(measure: fn(TreeSize) -> u64) -> Self {
        Self { measure, has_history: false, changes: VecDeque::new(), last_notable_loss: None, bases: Vec::new() }
    }

    /// Takes over a stored state. Dates after `latest` come from a clock that has been corrected since.
    pub fn resume(
        &mut self,
        StoredTracker { has_history, changes, last_notable_loss: run, bases }: StoredTracker,
        latest: UnixMillis,
    ) {
        *self = Self { measure: self.measure, has_history, changes, last_notable_loss: run, bases };
        let changed_at = self.changes.iter_mut().chain(&mut self.last_notable_loss).map(|(at, _)| at);
        for at in changed_at.chain(self.bases.iter_mut().map(|base| &mut base.first_loss_at)) {
            *at = latest.min(*at);
        }
    }

    pub fn into_stored(self) -> StoredTracker {
        let Self { has_history, changes, last_notable_loss: run, bases, .. } = self;
        StoredTracker { has_history, changes, last_notable_loss: run, bases }
    }

    /// The bases with which a snapshot must be compared, because it has changed notably for them.
    pub fn changed_bases(&self, before: TreeSize, after: TreeSize, loss: &Loss) -> impl Iterator<Item = &BaseSnapshot> {
        let change = self.size_change(before, after, loss);
        let may_be_back =
            move |base: &BaseSnapshot| base.is_held() && change.gained >= base.missing.div_ceil(NOTABLE_DIVISOR);
        self.bases.iter().filter(move |base| change.is_notable() || may_be_back(base))
    }

    /// Holds a snapshot's predecessor until a later one lacks almost nothing of it, measured by the `size` of the part.
    pub fn hold_part(&mut self, backup: &MeasuredBackup<'_>, loss: &Loss, size: u64) {
        let held: Vec<u64> = self.bases.iter().filter(|base| base.is_held()).map(|base| base.sequence).collect();
        if held.len() >= COUNTED_HOLDS_MAX || held.contains(&loss.base) {
            return;
        }
        self.bases.retain(|base| base.sequence != loss.base);
        let mut base = self.base_of_predecessor(backup, loss, size, BaseState::Held { first: loss.base });
        // The excluded amount is too large if files were moved out of an excluded directory. The part is lost anyway.
        let overstated = size.saturating_sub(base.missing).min(base.excluded);
        base.excluded -= overstated;
        base.missing += overstated;
        self.bases.push(base);
    }

    /// The base for the predecessor of a snapshot.
    fn base_of_predecessor(
        &self,
        backup: &MeasuredBackup<'_>,
        loss: &Loss,
        size: u64,
        state: BaseState,
    ) -> BaseSnapshot {
        let missing = (self.measure)(loss.size);
        let excluded = (self.measure)(backup.excluded_data());
        BaseSnapshot { sequence: loss.base, first_loss_at: backup.at, size, missing, state, excluded }
    }

    /// Confirms all losses so far.
    pub fn release(&mut self) {
        for base in &mut self.bases {
            match &mut base.state {
                BaseState::Watched(watch) => watch.is_released = true,
                BaseState::Held { .. } => base.state = BaseState::Passed,
                BaseState::Passed => {}
            }
        }
    }

    fn size_change(&self, before: TreeSize, after: TreeSize, loss: &Loss) -> SizeChange {
        let before = (self.measure)(before);
        let lost = (self.measure)(loss.size).min(before);
        SizeChange { size_before: before, lost, gained: (self.measure)(after).saturating_sub(before - lost) }
    }

    /// How much of a base's data a snapshot lacks although the policy does not exclude it, if the two were compared.
    fn missing_from_base(
        measure: fn(TreeSize) -> u64,
        backup: &MeasuredBackup<'_>,
        base: &BaseSnapshot,
    ) -> Option<u64> {
        let loss = backup.losses().iter().find(|loss| loss.base == base.sequence)?;
        Some(measure(loss.size).saturating_sub(base.excluded))
    }

    /// Updates how much of each base's data the policy excludes.
    fn update_excluded(&mut self, backup: &MeasuredBackup<'_>) {
        let excluded = (self.measure)(backup.excluded_data());
        for base in &mut self.bases {
            let Some(loss) = backup.losses().iter().find(|loss| loss.base == base.sequence) else { continue };
            let lost = (self.measure)(loss.size);
            if lost.saturating_add(base.size / 10) < base.excluded {
                // Excluded data is back, as after a rollback, and must not pass for the data that was lost.
                base.excluded = lost.saturating_sub(base.missing);
            }
            // The base need not have the newly excluded data, so only what it has lost in this very backup can be that.
            base.excluded += excluded.min(lost.saturating_sub(base.excluded).saturating_sub(base.missing));
        }
    }

    /// Records the last loss as one that the next may continue, measured against the `rest` that an exclusion has left.
    /// An exclusion can make a daily dump most of a series, and its next change must not look unusual.
    pub fn continue_in_rest(&mut self, at: UnixMillis, lost: TreeSize, rest: TreeSize) {
        let before = (self.measure)(rest);
        let change = SizeChange { size_before: before, lost: (self.measure)(lost).min(before), gained: 0 };
        if change.is_notable_loss() {
            self.last_notable_loss = Some((at, change));
        }
    }

    /// Adds a snapshot. The size of its predecessor and its loss are given without what the policy has excluded.
    pub fn add(&mut self, backup: &MeasuredBackup<'_>, before: TreeSize, loss: &Loss) {
        self.drop_old_bases(backup);
        self.update_excluded(backup);
        if backup.adopts_new_defaults {
            self.bases.retain(|base| !matches!(base.state, BaseState::Watched(_)));
            return;
        }

        let change = self.size_change(before, backup.size, loss);
        let is_return = backup.ends_holds_from.is_some() || self.is_return_to_earlier_data(backup, change);
        if change.is_notable_loss() && !thresholds::is_tiny(before) {
            let state = if is_return || !self.has_history {
                Some(BaseState::Passed)
            } else {
                self.watch_if_unusual(backup, change)
            };
            if let Some(state) = state {
                self.add_base(self.base_of_predecessor(backup, loss, change.size_before, state));
            }
        }
        self.update_bases(backup, change);
        for base in &mut self.bases {
            if backup.ends_holds_from.is_some_and(|first| base.sequence >= first) {
                base.state = BaseState::Passed;
            }
        }
        self.hold_lost_bases(backup);
        self.record_change(backup, change, is_return);
    }

    /// Drops the watched and passed bases whose time is over. Held ones stay.
    fn drop_old_bases(&mut self, backup: &MeasuredBackup<'_>) {
        self.bases.retain(|base| {
            let age = backup.at.millis_since(base.first_loss_at);
            match base.state {
                // Losses after a release do not add to those that it confirmed.
                BaseState::Watched(watch) => age <= WATCH_MS && watch.is_released == backup.is_released,
                BaseState::Held { .. } => true,
                BaseState::Passed => age <= LOSS_MEMORY_MS,
            }
        });
    }

    /// Whether most of a snapshot's new data is that of an earlier one.
    fn is_return_to_earlier_data(&self, backup: &MeasuredBackup<'_>, change: SizeChange) -> bool {
        self.bases.iter().any(|base| {
            // A base that was not compared has regained nothing.
            let missing_now = Self::missing_from_base(self.measure, backup, base).unwrap_or(u64::MAX);
            let regained = base.missing.saturating_sub(missing_now);
            regained >= base.size.div_ceil(NOTABLE_DIVISOR) && regained >= change.gained / 2
        })
    }

    /// Whether a loss from a snapshot of this size is not usual, and continues no other.
    pub fn is_unusual(&self, now: UnixMillis, size: u64, lost: u64) -> bool {
        let is_continued = self.last_notable_loss.is_some_and(|(_, last)| is_similar(last.loss_scaled_to(size), lost));
        !is_similar(self.usual_loss(now, size), lost) && !is_continued
    }

    /// The watch that a loss starts, unless the loss is usual or continues another.
    fn watch_if_unusual(&self, backup: &MeasuredBackup<'_>, change: SizeChange) -> Option<BaseState> {
        let usual = self.usual_loss(backup.at, change.size_before);
        let is_unusual = self.is_unusual(backup.at, change.size_before, change.lost);
        let is_minor = change.lost < change.size_before / 4;
        is_unusual.then_some(BaseState::Watched(LossWatch {
            usual_loss: usual,
            is_minor,
            lost: 0,
            is_released: backup.is_released,
        }))
    }

    /// The second largest recent change. The largest is left out, so that one attack does not excuse the next.
    fn usual_loss(&self, now: UnixMillis, size: u64) -> u64 {
        let mut largest = 0;
        let mut second = 0;
        for (at, change) in self.changes.iter().filter(|(at, _)| now.millis_since(*at) <= LOSS_MEMORY_MS) {
            let gained = if now.millis_since(*at) <= GROWTH_MEMORY_MS { change.gained } else { 0 };
            let amount = change.loss_scaled_to(size).max(gained);
            second = second.max(amount.min(largest));
            largest = largest.max(amount);
        }
        second
    }

    /// Adds a base. If `BASES_MAX` have its state already, the oldest of those is dropped. Among watched bases the
    /// second oldest is dropped instead, because the oldest has lost the most.
    fn add_base(&mut self, base: BaseSnapshot) {
        let is_same_kind =
            |other: &BaseSnapshot| std::mem::discriminant(&other.state) == std::mem::discriminant(&base.state);
        let same_kind: Vec<usize> = (0..self.bases.len()).filter(|index| is_same_kind(&self.bases[*index])).collect();
        if same_kind.len() >= BASES_MAX {
            let evicted = if matches!(base.state, BaseState::Watched(_)) { same_kind[1] } else { same_kind[0] };
            self.bases.remove(evicted);
        }
        self.bases.push(base);
    }

    /// Takes over the comparisons of a snapshot, and ends the holds whose data is back.
    fn update_bases(&mut self, backup: &MeasuredBackup<'_>, change: SizeChange) {
        let mut recovered_bases = Vec::new();
        for base in &mut self.bases {
            let Some(missing) = Self::missing_from_base(self.measure, backup, base) else { continue };
            base.missing = missing;
            if let BaseState::Watched(watch) = &mut base.state {
                watch.lost = watch.lost.saturating_add(change.unusual_loss(watch.usual_loss)).min(missing);
            }
            let is_data_back = missing <= base.size / 10;
            if is_data_back {
                recovered_bases.push(base.sequence);
            }
        }
        for base in &mut self.bases {
            if matches!(base.state, BaseState::Held { first } if recovered_bases.contains(&first)) {
                base.state = BaseState::Passed;
            }
        }
        self.bases.retain(|base| !matches!(base.state, BaseState::Watched(watch) if watch.lost == 0));
    }

    /// Holds the oldest watched snapshot that has lost most of its data. The later watched ones are held with it,
    /// because the first loss may have been intended, and then one of them is the last good snapshot.
    fn hold_lost_bases(&mut self, backup: &MeasuredBackup<'_>) {
        let Some(newest) = self.bases.iter().rfind(|base| base.has_lost_most()).map(|base| base.first_loss_at) else {
            return;
        };
        // A small loss of days ago is no part of one that suffices by itself.
        let is_unrelated = |base: &BaseSnapshot| {
            matches!(base.state, BaseState::Watched(watch) if watch.is_minor)
                && newest.millis_since(base.first_loss_at) > RELATED_LOSS_MS
        };
        self.bases.retain(|base| !is_unrelated(base));

        let mut first = None;
        for base in self.bases.iter_mut().filter(|base| matches!(base.state, BaseState::Watched(_))) {
            if first.is_none() && base.has_lost_most() {
                first = Some(base.sequence);
            }
            if let Some(first) = first {
                base.state = if backup.is_released { BaseState::Passed } else { BaseState::Held { first } };
            }
        }
    }

    /// Records a change as evidence of what is usual. A return to earlier data is not recorded, and ends the current
    /// run of losses.
    fn record_change(&mut self, backup: &MeasuredBackup<'_>, change: SizeChange, is_return: bool) {
        self.has_history = true;
        self.last_notable_loss =
            self.last_notable_loss.filter(|(at, _)| !is_return && backup.at.millis_since(*at) <= CONTINUED_LOSS_MS);
        if is_return {
            return;
        }
        if change.is_notable_loss() {
            self.last_notable_loss = Some((backup.at, change));
        }
        if change.is_notable() {
            if self.changes.len() == CHANGES_MAX {
                self.changes.pop_front();
            }
            self.changes.push_back((backup.at, change));
        }
    }
}
