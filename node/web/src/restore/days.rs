//! The strip of days on which backups were made, and the times of the chosen day. Every choice is a link.

use std::collections::BTreeMap;

use actors_client::snapshots::ListedSnapshot;
use jiff::civil::Date;
use node_host::human;
use protocol::{path::Path, time::UnixMillis};

use super::{address::EntryAddress, display};

/// The days in the strip. They fit side by side on a wide screen, and the keyboard passes them quickly.
const STRIP_DAYS: usize = 14;

/// The part of a folder's page that chooses its moment.
pub(super) struct DayStrip {
    /// Newest first.
    pub(super) days: Vec<DayLink>,
    /// The queries of the nearest days outside the strip.
    pub(super) later: Option<String>,
    pub(super) earlier: Option<String>,
    /// The chosen day, as `2027-01-31`.
    pub(super) date: String,
    /// The backups of that day, newest first.
    pub(super) times: Vec<TimeLink>,
}

pub(super) struct DayLink {
    pub(super) date: Date,
    pub(super) query: String,
    pub(super) is_selected: bool,
}

pub(super) struct TimeLink {
    pub(super) id: String,
    /// The time of day, and the snapshot's marks.
    pub(super) label: String,
    pub(super) exact_time: String,
    pub(super) query: String,
    pub(super) is_selected: bool,
}

/// The snapshots by day, and the page from which another one is chosen.
pub(super) struct SnapshotCalendar<'a> {
    listing: &'a [ListedSnapshot],
    by_day: BTreeMap<Date, Vec<&'a ListedSnapshot>>,
    selected: &'a ListedSnapshot,
    folder: &'a Path,
    /// The time of the first complete backup of the folder.
    first_covered: Option<UnixMillis>,
    /// The request, whose order and hidden entries each link keeps.
    address: &'a EntryAddress,
}

fn day_of(listed: &ListedSnapshot) -> Date {
    human::date(listed.record.taken_at()).parse().unwrap_or(Date::MAX)
}

/// The time of day, with seconds only if another of the snapshots has the same minute.
fn time_of_day(listed: &ListedSnapshot, neighbours: &[&ListedSnapshot]) -> String {
    let minute = |listed: &ListedSnapshot| listed.record.taken_at().0 / 60_000;
    let is_ambiguous = neighbours.iter().filter(|other| minute(other) == minute(listed)).count() > 1;
    let length = if is_ambiguous { "12:00:00".len() } else { "12:00".len() };
    human::time(listed.record.taken_at()).chars().skip("2027-01-31 ".len()).take(length).collect()
}

impl<'a> SnapshotCalendar<'a> {
    pub(super) fn new(
        listing: &'a [ListedSnapshot],
        selected: &'a ListedSnapshot,
        folder: &'a Path,
        address: &'a EntryAddress,
    ) -> Self {
        let mut by_day: BTreeMap<Date, Vec<&ListedSnapshot>> = BTreeMap::new();
        for listed in listing {
            by_day.entry(day_of(listed)).or_default().push(listed);
        }
        let first = listing.iter().find(|listed| listed.can_be_latest() && display::covers(listed, folder));
        Self { listing, by_day, selected, folder, first_covered: first.map(|first| first.record.taken_at()), address }
    }

    /// The query of the last day with a snapshot up to `date`, or else of the first day.
    pub(super) fn query_up_to(&self, date: Date) -> Option<String> {
        let (_, snapshots) = self.by_day.range(..=date).next_back().or_else(|| self.by_day.first_key_value())?;
        self.query_of_day(snapshots)
    }

    pub(super) fn strip(&self) -> DayStrip {
        let chosen_day = day_of(self.selected);
        let all_days: Vec<_> = self.by_day.iter().rev().collect();
        let position = all_days.iter().position(|(date, _)| **date == chosen_day).unwrap_or(0);
        // The days stay in their places while the user tries one after the other.
        let start = position - position % STRIP_DAYS;
        let query_at = |index: usize| self.query_of_day(all_days.get(index)?.1);

        let mut days = Vec::new();
        for (date, snapshots) in all_days.iter().skip(start).take(STRIP_DAYS) {
            let is_selected = **date == chosen_day;
            let query = if is_selected { Some(self.query(self.selected)) } else { self.query_of_day(snapshots) };
            days.extend(query.map(|query| DayLink { date: **date, query, is_selected }));
        }
        let of_day = self.by_day.get(&chosen_day).map_or(&[][..], Vec::as_slice);
        DayStrip {
            days,
            later: start.checked_sub(1).and_then(query_at),
            earlier: query_at(start + STRIP_DAYS),
            date: chosen_day.to_string(),
            times: of_day.iter().rev().map(|listed| self.time_link(listed, of_day)).collect(),
        }
    }

    /// Leads to the day's last state.
    fn query_of_day(&self, snapshots: &[&ListedSnapshot]) -> Option<String> {
        snapshots.iter().max_by_key(|listed| listed.can_be_latest()).map(|listed| self.query(listed))
    }

    /// A moment at which the folder had no backup opens at its own sources.
    fn query(&self, listed: &ListedSnapshot) -> String {
        let is_after_first =
            listed.can_be_latest() && self.first_covered.is_some_and(|first| first <= listed.record.taken_at());
        let keeps_folder = is_after_first || display::covers(listed, self.folder) || listed.contents.is_err();
        let folder = if keeps_folder { self.folder } else { Path::new("") };
        let EntryAddress { by_size, hidden, .. } = *self.address;
        EntryAddress { by_size, hidden, ..EntryAddress::new(&listed.record.id, folder) }.query()
    }

    fn time_link(&self, listed: &ListedSnapshot, group: &[&ListedSnapshot]) -> TimeLink {
        let mut parts = vec![time_of_day(listed, group)];
        parts.extend(display::snapshot_marks(listed, self.listing));
        TimeLink {
            id: listed.record.id.to_string(),
            label: parts.join(" · "),
            exact_time: human::time(listed.record.taken_at()),
            query: self.query(listed),
            is_selected: listed.record.id == self.selected.record.id,
        }
    }
}
