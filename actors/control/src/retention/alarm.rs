//! Groups the backups that have lost data into alarms, and proposes the last good moment of a machine.
//!
//! Orchestrators find those backups by comparing trees, and a reader finds them in the statistics of the snapshots that
//! no orchestrator has examined. Both mark their listing here, and every command and page reads the marks.

use std::collections::BTreeSet;

use protocol::{
    ids::SeriesId,
    replicated::{AlarmMark, LossKind, SnapshotRecord},
    time::UnixMillis,
};

use super::thresholds::{DAY_MS, HABIT_MS, is_similar};

/// Quiet backups do not end a run of encryptions within this time.
const QUIET_MS: u64 = 3 * DAY_MS;

/// A backup that has lost data of its predecessor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LossSign {
    /// Its series.
    pub series: SeriesId,
    /// The way in which the data was lost.
    pub kind: LossKind,
    /// The time of the predecessor.
    pub before_at: UnixMillis,
    /// Its own time.
    pub at: UnixMillis,
    /// The time of the backup at which the loss was large enough for an alarm. A smaller one only joins an alarm.
    pub raised_at: Option<UnixMillis>,
    /// The time of the first later backup that has the data again, or that a release does not cover.
    pub back_at: Option<UnixMillis>,
    /// Whether an admin has said that it was intended.
    pub is_released: bool,
}

impl LossSign {
    /// The sign of an unanswered loss in `after` that is too small for an alarm.
    pub fn between(before: &SnapshotRecord, after: &SnapshotRecord, kind: LossKind) -> Self {
        let (before_at, at) = (before.taken_at(), after.taken_at());
        Self { series: after.commit.series, kind, before_at, at, raised_at: None, back_at: None, is_released: false }
    }
}

/// The positions of the amounts that are no habit of their series, as a daily dump is. Each amount is that of one
/// backup, with its time. In a young series, the first two backups show the habits.
pub fn unusual_amounts(amounts: &[(UnixMillis, u64)]) -> impl Iterator<Item = usize> {
    let changes: Vec<_> = amounts.iter().enumerate().filter(|(_, (_, amount))| *amount > 0).collect();
    (0..amounts.len()).filter(move |index| {
        let (at, amount) = amounts[*index];
        let mut alike = changes.iter().filter(|(position, (other_at, other))| {
            is_similar(*other, amount) && (*position < 2 || other_at.0.abs_diff(at.0) > HABIT_MS)
        });
        amount > 0 && alike.nth(1).is_none()
    })
}

/// The losses of one event, in all jobs of a machine.
#[derive(Debug, Clone, Default)]
pub struct Alarm {
    /// Oldest first.
    signs: Vec<LossSign>,
    /// The series whose signs have raised it.
    raising_series: BTreeSet<SeriesId>,
}

impl Alarm {
    /// The alarms that these signs amount to, oldest first. Those that an admin has released are left out.
    pub fn all_of(mut signs: Vec<LossSign>) -> Vec<Self> {
        signs.sort_by_key(|sign| sign.at);
        let mut alarms = Vec::<Self>::new();
        for sign in signs {
            let position = alarms.iter().rposition(|alarm| alarm.includes(&sign)).unwrap_or_else(|| {
                alarms.push(Self::default());
                alarms.len() - 1
            });
            alarms[position].raising_series.extend(sign.raised_at.map(|_| sign.series));
            alarms[position].signs.push(sign);
        }
        alarms.retain(|alarm| alarm.is_raised() && alarm.unreleased().next().is_some());
        alarms
    }

    /// The open alarm before which the machine was last good: that of a lockout, else the latest with encrypted files,
    /// else the latest.
    pub fn proposed(alarms: &[Self]) -> Option<&Self> {
        let open = alarms.iter().filter(|alarm| alarm.is_open());
        open.max_by_key(|alarm| (alarm.kind().max(LossKind::Replaced), alarm.good_until()))
    }

    /// The alarm that the snapshot of a series at this time comes after, and whether that keeps it out of the last good
    /// state. An open alarm that is not the proposed one does not.
    pub fn after(alarms: &[Self], series: SeriesId, at: UnixMillis) -> Option<(AlarmMark, bool)> {
        let reaching = || alarms.iter().rev().filter_map(|alarm| alarm.mark_for(series, at));
        let proposed = Self::proposed(alarms).and_then(|alarm| alarm.mark_for(series, at));
        let excluding = proposed.or_else(|| reaching().find(|mark| !mark.is_open));
        excluding.map(|mark| (mark, true)).or_else(|| Some((reaching().max_by_key(|mark| mark.kind)?, false)))
    }

    /// Gives a listed snapshot the result of [`Self::after`].
    pub fn mark(snapshot: &mut SnapshotRecord, after: Option<(AlarmMark, bool)>) {
        let Some((mark, is_excluded)) = after else { return };
        snapshot.set_alarm(&mark);
        if is_excluded {
            snapshot.more.set(SnapshotRecord::AFTER_LOSS, &());
        }
    }

    /// The worst way in which it has lost data.
    pub fn kind(&self) -> LossKind {
        self.unreleased().map(|sign| sign.kind).max().unwrap_or(LossKind::Deleted)
    }

    /// The moment before its first backup.
    pub fn good_until(&self) -> UnixMillis {
        UnixMillis(self.unreleased().next().map_or(0, |first| first.at.0.saturating_sub(1)))
    }

    /// Whether some data is neither back nor given up.
    pub fn is_open(&self) -> bool {
        self.open_series().next().is_some()
    }

    /// The series that still lack data. One may come more than once.
    pub fn open_series(&self) -> impl Iterator<Item = SeriesId> {
        self.deciding().filter(|sign| !sign.is_released && sign.back_at.is_none()).map(|sign| sign.series)
    }

    /// The time of the last backup that has added to it, or that has brought some of its data back.
    pub fn last_event_at(&self) -> UnixMillis {
        let last_time = |sign: &LossSign| sign.back_at.or(sign.raised_at).unwrap_or(sign.at);
        self.unreleased().map(last_time).max().unwrap_or_default()
    }

    /// Its signs, including the released ones.
    pub fn signs(&self) -> &[LossSign] {
        &self.signs
    }

    fn is_raised(&self) -> bool {
        !self.raising_series.is_empty()
    }

    fn unreleased(&self) -> impl Iterator<Item = &LossSign> {
        self.signs.iter().filter(|sign| !sign.is_released)
    }

    /// The signs by which its series are back. The small losses of a series end with its large ones.
    fn deciding(&self) -> impl Iterator<Item = &LossSign> {
        self.signs.iter().filter(|sign| sign.raised_at.is_some() || !self.raising_series.contains(&sign.series))
    }

    /// Whether a later sign is a part of the same event: it continues the last loss, or may have happened at that time.
    fn includes(&self, sign: &LossSign) -> bool {
        let Some(last) = self.signs.last() else { return false };
        if last.kind == LossKind::LockedOut || sign.kind == LossKind::LockedOut {
            return last.kind == sign.kind;
        }
        let is_encryption = |sign: &LossSign| sign.kind == LossKind::Encrypted;
        let is_continued = |earlier: &LossSign| {
            let quiet_ms = if is_encryption(sign) { QUIET_MS } else { 0 };
            // A job that runs rarely must not lead back to a small change in another.
            let is_near =
                self.is_raised() || earlier.series == sign.series || sign.at.millis_since(earlier.at) <= QUIET_MS;
            let is_alike = is_encryption(earlier) == is_encryption(sign);
            is_near
                && (sign.before_at < earlier.at || (is_alike && sign.before_at.millis_since(earlier.at) <= quiet_ms))
        };
        self.signs.iter().rev().any(is_continued)
            && self.deciding().any(|earlier| earlier.back_at.is_none_or(|back_at| sign.at < back_at))
    }

    /// An open alarm reaches every later snapshot, because a job may be hit without a sign. In a series that has signs,
    /// it ends where their data is back.
    fn mark_for(&self, series: SeriesId, at: UnixMillis) -> Option<AlarmMark> {
        let mut own = self.deciding().filter(|sign| sign.series == series).peekable();
        let is_reached = if own.peek().is_some() {
            own.any(|sign| !sign.is_released && sign.back_at.is_none_or(|back_at| at < back_at))
        } else {
            self.is_open()
        };
        (at > self.good_until() && is_reached).then(|| AlarmMark {
            kind: self.kind(),
            good_until: self.good_until(),
            is_open: self.is_open(),
        })
    }
}
