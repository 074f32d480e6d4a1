//! The strip of days on which snapshots were taken, and the times of the chosen day. Every choice is a link.

use std::collections::BTreeMap;

use actors_client::snapshots::{ListedSnapshot, listed_job_names};
use control::snapshots::has_named_job;
use jiff::civil::Date;
use node_host::{human, text::safe_path};
use protocol::path::Path;

use super::{address::EntryAddress, display, folder::common_ancestor};

/// The days in the strip. They fit side by side on a wide screen, and the keyboard passes them quickly.
const STRIP_DAYS: usize = 14;

/// The part of a folder's page that chooses its snapshot.
pub(super) struct DayStrip {
    /// Newest first.
    pub(super) days: Vec<DayLink>,
    /// The queries of the nearest days outside the strip.
    pub(super) later: Option<String>,
    pub(super) earlier: Option<String>,
    /// The chosen day, as `2027-01-31`.
    pub(super) date: String,
    /// The snapshots of that day, in one row for each set of sources.
    pub(super) rows: Vec<TimeRow>,
}

pub(super) struct DayLink {
    pub(super) date: Date,
    pub(super) query: String,
    pub(super) is_selected: bool,
}

pub(super) struct TimeRow {
    pub(super) label: String,
    pub(super) times: Vec<TimeLink>,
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
        Self { listing, by_day, selected, folder, address }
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
        DayStrip {
            days,
            later: start.checked_sub(1).and_then(query_at),
            earlier: query_at(start + STRIP_DAYS),
            date: chosen_day.to_string(),
            rows: self.time_rows(self.by_day.get(&chosen_day).map_or(&[], Vec::as_slice)),
        }
    }

    /// Leads to the day's last snapshot that has the folder, and prefers a complete one of the same job.
    fn query_of_day(&self, snapshots: &[&ListedSnapshot]) -> Option<String> {
        let job = self.selected.record.commit.series.job();
        let rank = |listed: &&&ListedSnapshot| {
            (self.has_folder(listed), listed.can_be_latest(), listed.record.commit.series.job() == job)
        };
        snapshots.iter().max_by_key(rank).map(|listed| self.query(listed))
    }

    fn has_folder(&self, listed: &ListedSnapshot) -> bool {
        display::sources(listed).iter().any(|source| source.starts_with(self.folder) || self.folder.starts_with(source))
    }

    /// A snapshot of other folders opens at its own sources.
    fn query(&self, listed: &ListedSnapshot) -> String {
        let keeps_folder = self.has_folder(listed) || listed.contents.is_err();
        let folder = if keeps_folder { self.folder } else { Path::new("") };
        let EntryAddress { by_size, hidden, .. } = *self.address;
        EntryAddress { by_size, hidden, ..EntryAddress::new(&listed.record.id, folder) }.query()
    }

    fn time_rows(&self, snapshots: &[&ListedSnapshot]) -> Vec<TimeRow> {
        let mut groups: Vec<Vec<&ListedSnapshot>> = Vec::new();
        for listed in snapshots.iter().rev() {
            match groups.iter_mut().find(|group| group[0].record.commit.series == listed.record.commit.series) {
                Some(group) => group.push(listed),
                None => groups.push(vec![listed]),
            }
        }
        let has_jobs = has_named_job(self.listing.iter().map(|listed| &listed.record));
        let names = has_jobs.then(|| listed_job_names(self.listing));

        let mut rows = Vec::new();
        for group in &groups {
            let mut parts = vec![
                names.as_ref().map_or("Snapshot".into(), |names| format!("Job {}", names.label(&group[0].record))),
            ];
            if groups.len() > 1 {
                parts.push(safe_path(&common_ancestor(&display::sources(group[0]))));
            }
            let times = group.iter().map(|listed| self.time_link(listed, group)).collect();
            rows.push(TimeRow { label: parts.join(" · "), times });
        }
        rows
    }

    fn time_link(&self, listed: &ListedSnapshot, group: &[&ListedSnapshot]) -> TimeLink {
        let job = listed.record.commit.series.job();
        let newest = self.listing.iter().rfind(|other| other.record.commit.series.job() == job);
        let is_newest = newest.is_some_and(|newest| newest.record.id == listed.record.id);
        let mut parts = vec![time_of_day(listed, group)];
        parts.extend(display::snapshot_marks(listed, is_newest));
        TimeLink {
            id: listed.record.id.to_string(),
            label: parts.join(" · "),
            exact_time: human::time(listed.record.taken_at()),
            query: self.query(listed),
            is_selected: listed.record.id == self.selected.record.id,
        }
    }
}
