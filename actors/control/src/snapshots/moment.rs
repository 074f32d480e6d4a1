//! The moment at which a machine is read: now, at a time, or in its last good state.
//!
//! A moment only chooses snapshots. `repo::last_state` then gives each path to the newest of them that covered it.

use std::collections::BTreeSet;

use protocol::{record::RestoreSource, replicated::SnapshotRecord, time::UnixMillis};

use super::{SnapshotRef, in_time_order};

/// A point in a machine's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Moment {
    /// All snapshots count.
    #[default]
    Now,
    /// The snapshots count that were taken at or before this time.
    At(UnixMillis),
    /// The snapshots count that no alarm has marked as being from after a loss (see [`super::Alarm`]).
    LastGood,
}

impl Moment {
    /// The snapshots of a listing that count at this moment, in the order in which they were taken.
    pub fn snapshots<'a>(self, listed: impl IntoIterator<Item = &'a SnapshotRecord>) -> Vec<&'a SnapshotRecord> {
        let mut snapshots = in_time_order(listed);
        match self {
            Self::Now => {}
            Self::At(time) => snapshots.retain(|snapshot| snapshot.taken_at() <= time),
            Self::LastGood => snapshots.retain(|snapshot| !snapshot.is_after_loss()),
        }
        snapshots
    }

    /// The moment for which `latest~N` stands. The last good snapshot of a series stands for the last good state, so
    /// that the other jobs are not taken back to its time.
    pub fn of_snapshot(listed: &[&SnapshotRecord], snapshot: &SnapshotRecord) -> Self {
        let is_last_at = |moment: &Self| {
            moment.newest_of_each_series(listed.iter().copied()).iter().any(|last| last.id == snapshot.id)
        };
        [Self::Now, Self::LastGood].into_iter().find(is_last_at).unwrap_or(Self::At(snapshot.taken_at()))
    }

    /// The moment that a page names by a snapshot: that which ends with it, unless it is [`naming_last_good`].
    pub fn ending_with(listed: &[SnapshotRecord], snapshot: &SnapshotRecord) -> Self {
        let is_it = |other: Option<&SnapshotRecord>| other.is_some_and(|other| other.id == snapshot.id);
        if is_it(Self::Now.newest_of_each_series(listed).first().copied()) {
            Self::Now
        } else if is_it(naming_last_good(listed)) {
            Self::LastGood
        } else {
            Self::At(snapshot.taken_at())
        }
    }

    /// The word that an order has for this moment, in place of `latest`. An agent of 0.8.0 finds no such snapshot, and
    /// so restores nothing.
    pub fn ordered_word(self) -> String {
        match self {
            Self::Now => "now".into(),
            Self::LastGood => "last-good".into(),
            Self::At(time) => format!("@{}", time.0),
        }
    }

    /// The last complete snapshot of each series at this moment, the newest first.
    pub fn newest_of_each_series<'a>(
        self,
        listed: impl IntoIterator<Item = &'a SnapshotRecord>,
    ) -> Vec<&'a SnapshotRecord> {
        let mut seen = BTreeSet::new();
        let newest_first = self.snapshots(listed).into_iter().rev();
        newest_first.filter(|snapshot| snapshot.commit.complete && seen.insert(snapshot.commit.series)).collect()
    }
}

/// Whether the last good state differs from the newest one.
pub fn has_earlier_good_state(listed: &[SnapshotRecord]) -> bool {
    Moment::LastGood.newest_of_each_series(listed) != Moment::Now.newest_of_each_series(listed)
}

/// The snapshot that stands for the last good state: the newest good one of the series that have lost files.
pub fn naming_last_good(listed: &[SnapshotRecord]) -> Option<&SnapshotRecord> {
    let newest = Moment::Now.newest_of_each_series(listed);
    Moment::LastGood.newest_of_each_series(listed).into_iter().find(|good| !newest.contains(good))
}

/// The snapshot that an order to restore names, and the moment that its author has chosen.
pub fn ordered_snapshot(source: &RestoreSource) -> (SnapshotRef, Option<Moment>) {
    let time = source.snapshot.strip_prefix('@').and_then(|millis| millis.parse().ok());
    let moments = [Moment::Now, Moment::LastGood, Moment::At(UnixMillis(time.unwrap_or(0)))];
    match moments.into_iter().find(|moment| moment.ordered_word() == source.snapshot) {
        Some(moment) => (SnapshotRef::Latest, Some(moment)),
        None => (source.snapshot.as_str().into(), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshots::tests::{in_series, partial, snapshot};

    /// Snapshots numbered from 1. Each word has a series, and then `p` if it is partial or `x` if it is after a loss.
    fn listing(words: &str) -> Vec<SnapshotRecord> {
        let mut listed = Vec::new();
        for (number, word) in (1..).zip(words.split(' ')) {
            let record = if word.contains('p') { partial(number) } else { snapshot(number) };
            let mut record = in_series(record, word.as_bytes()[0]);
            if word.contains('x') {
                record.more.set(SnapshotRecord::AFTER_LOSS, &());
            }
            listed.push(record);
        }
        listed
    }

    fn newest(moment: Moment, words: &str) -> Vec<u64> {
        moment.newest_of_each_series(&listing(words)).iter().map(|snapshot| snapshot.commit.sequence).collect()
    }

    #[test]
    fn a_time_includes_the_snapshot_taken_at_it_whatever_its_marks() {
        assert_eq!(newest(Moment::Now, "A B Ax B Ap"), [4, 3]);
        assert_eq!(newest(Moment::At(UnixMillis(3)), "A B Ax B Ap"), [3, 2]);
        assert_eq!(newest(Moment::At(UnixMillis(0)), "A B"), [0; 0]);
    }

    #[test]
    fn the_last_good_state_ends_each_series_before_its_loss() {
        let cases: [(&str, &str, &[u64]); 4] = [
            ("no alarm", "A B A", &[3, 2]),
            ("two jobs", "A B Ax Bx", &[2, 1]),
            ("restored after an attack", "A Ax A", &[3]),
            ("a series that began after the loss", "A Ax Bx", &[1]),
        ];
        for (case, words, expected) in cases {
            assert_eq!(newest(Moment::LastGood, words), expected, "{case}");
            assert_eq!(has_earlier_good_state(&listing(words)), expected != newest(Moment::Now, words), "{case}");
        }
    }
}
