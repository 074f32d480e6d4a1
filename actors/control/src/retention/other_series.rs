//! Extends the hold of one series to the other series of its machine that the same attack has reached.
//!
//! A small job gets no hold of its own, because the replacement of three files is no sign of an attack. It is one while
//! another series loses data. Without a hold, the job's newer snapshots would put encrypted files into the last good state.
//!
//! Invariant: these holds last only as long as a series has a hold of its own for lost or replaced data.

use std::collections::BTreeMap;

use protocol::{
    ids::{RepositoryId, SeriesId},
    replicated::Measure,
    time::UnixMillis,
};

use super::{
    ClientHolds, HoldReleases, KeepReason,
    holds::snapshot_carrying_hold,
    measured::MeasuredSnapshot,
    thresholds::{is_lost, is_similar},
    tracker::CONTINUED_LOSS_MS,
};

/// The time in which a series has lost data.
#[derive(Clone, Copy)]
struct LossPeriod {
    /// The time of the held snapshot.
    last_good_at: UnixMillis,
    /// The time of the backup after it.
    seen_at: UnixMillis,
}

/// The difference between a snapshot and its predecessor.
struct BackupChange<'s, 'a> {
    before: &'s MeasuredSnapshot<'a>,
    after: &'s MeasuredSnapshot<'a>,
    /// The files that it has replaced by ones that look encrypted.
    encrypted_files: u64,
    has_lost_most: bool,
}

impl<'s, 'a> BackupChange<'s, 'a> {
    /// Returns `None` if the two were not compared, or the ledger has dropped the predecessor's record.
    fn of(series: &'s [MeasuredSnapshot<'a>], after: &'s MeasuredSnapshot<'a>) -> Option<Self> {
        let loss = after.loss().filter(|_| !after.adopts_new_defaults)?;
        let before = &series[series.binary_search_by_key(&loss.base, MeasuredSnapshot::sequence).ok()?];
        let lost = loss.size.minus(after.excluded.as_ref().map(|excluded| excluded.data).unwrap_or_default());
        let encrypted_files = after.comparison.as_ref()?.amount(Measure::EncryptedFiles).seen.min(lost.chunks);
        let bytes = before.extent.size.bytes;
        Some(Self { before, after, encrypted_files, has_lost_most: is_lost(bytes, bytes.saturating_sub(lost.bytes)) })
    }
}

/// Whether a kind of change is usual, as that of a daily dump is. It takes two of the `earlier` changes, so that one
/// attack does not excuse the next, unless there is only one.
fn is_usual(earlier: &[BackupChange<'_, '_>], is_alike: impl Fn(&BackupChange<'_, '_>) -> bool) -> bool {
    earlier.iter().filter(|change| is_alike(change)).count() >= earlier.len().clamp(1, 2)
}

/// The first change of a series that shows the effects of a loss in that period.
fn first_affected<'s, 'a>(series: &'s [MeasuredSnapshot<'a>], period: LossPeriod) -> Option<BackupChange<'s, 'a>> {
    let changes = series.iter().filter_map(|snapshot| BackupChange::of(series, snapshot));
    let (earlier, later): (Vec<_>, Vec<_>) = changes.partition(|change| change.after.record.at <= period.last_good_at);
    let usually_loses_most = is_usual(&earlier, |change| change.has_lost_most);

    later.into_iter().find(|change| {
        let is_encrypted = change.encrypted_files > 0
            && !is_usual(&earlier, |usual| is_similar(usual.encrypted_files, change.encrypted_files));
        // An edit can replace most of a small job, so that counts only near the time of the loss.
        let is_near = change.before.record.at.millis_since(period.seen_at) <= CONTINUED_LOSS_MS;
        is_encrypted || (change.has_lost_most && is_near && !usually_loses_most)
    })
}

impl ClientHolds {
    /// Holds the last good snapshot of each series that has no hold for a loss, but was affected by that of another.
    pub(super) fn add_other_series(
        &mut self,
        all_series: &BTreeMap<(RepositoryId, SeriesId), Vec<MeasuredSnapshot<'_>>>,
        releases: &HoldReleases,
    ) {
        let mut periods = Vec::new();
        let mut others = Vec::new();
        for (key, series) in all_series {
            match self.loss_period(series) {
                Some(period) => periods.push(period),
                None => others.push((*key, series)),
            }
        }
        let Some(period) = periods.into_iter().min_by_key(|period| period.last_good_at) else { return };

        for (key, series) in others {
            let released_through = releases.released_through(&key.1);
            let is_open = |snapshot: &MeasuredSnapshot<'_>| Some(snapshot.record.commit.lease) > released_through;
            if let Some(first) = series.first().filter(|first| first.record.at > period.seen_at) {
                // It began after the loss, so it has no good snapshot to compare with or to hold.
                if is_open(first) {
                    self.affected_since.insert(key, first.sequence());
                }
            } else if let Some(change) = first_affected(series, period).filter(|change| is_open(change.after)) {
                self.affected_since.insert(key, change.before.sequence() + 1);
                let carrier = snapshot_carrying_hold(series, change.before.sequence());
                if let Some(good) = series.iter().find(|snapshot| Some(snapshot.sequence()) == carrier) {
                    self.held.entry(good.record.id).or_insert(KeepReason::BesideLoss);
                    self.add_intact_predecessors(series);
                }
            }
        }
    }

    /// The period of the first loss for which a series has a hold.
    fn loss_period(&self, series: &[MeasuredSnapshot<'_>]) -> Option<LossPeriod> {
        let is_held_for_loss = |snapshot: &MeasuredSnapshot<'_>| {
            !snapshot.looks_attacked && self.held.get(&snapshot.record.id).is_some_and(|reason| !reason.is_for_gap())
        };
        let pair = series.windows(2).find(|pair| is_held_for_loss(&pair[0]))?;
        Some(LossPeriod { last_good_at: pair[0].record.at, seen_at: pair[1].record.at })
    }
}
