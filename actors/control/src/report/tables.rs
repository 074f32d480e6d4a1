//! The tables of a report.

use std::{cmp::Reverse, collections::BTreeMap};

use jiff::tz::TimeZone;
use protocol::{
    replicated::PassedCheck,
    time::UnixMillis,
    wire::{FleetReport, Health, JobFigures, MachineReport, StorageHealth, StorageReport},
};

use super::{
    document::{AdminChange, open_issues},
    recovery_label,
};
use crate::{
    cluster_health::space::forecast_phrase,
    health::verdict::{MachineVerdict, Tone},
    problem::ProblemText,
    schedule::local_time,
    text::{count, counted, escape_controls, share},
    units::{SizeRounding, rounded_size},
};

/// The most names that are listed for one issue.
const NAMES_MAX: usize = 5;

/// A table with its heading.
#[derive(Debug, Clone)]
pub struct ReportTable {
    /// The heading.
    pub title: &'static str,
    /// The columns.
    pub columns: Vec<ReportColumn>,
    /// The rows, with one cell for each column.
    pub rows: Vec<Vec<ReportCell>>,
    /// A sentence that says why there are no rows, or how many were left out.
    pub note: Option<String>,
}

/// A column of a table.
#[derive(Debug, Clone, Copy)]
pub struct ReportColumn {
    /// Its heading.
    pub label: &'static str,
    /// Its class in stylesheets: `name`, `word`, `number`, `time` or `prose`.
    pub class: &'static str,
}

impl ReportColumn {
    const fn new(label: &'static str, class: &'static str) -> Self {
        Self { label, class }
    }

    /// Whether it is aligned to the right.
    pub fn is_number(&self) -> bool {
        self.class == "number"
    }

    /// Whether it has sentences, in which backticks mark commands.
    pub fn is_prose(&self) -> bool {
        self.class == "prose"
    }
}

/// A cell of a table.
#[derive(Debug, Clone)]
pub struct ReportCell {
    /// Its text, without control characters.
    pub text: String,
    /// Its tone, if it is a status.
    pub tone: Option<Tone>,
}

impl ReportCell {
    fn new(text: impl AsRef<str>) -> Self {
        Self { text: escape_controls(text.as_ref()).into_owned(), tone: None }
    }

    fn status(text: &str, tone: Tone) -> Self {
        Self { tone: Some(tone), ..Self::new(text) }
    }
}

pub(super) fn size(bytes: u64) -> String {
    rounded_size(bytes, SizeRounding::ThreeDigits)
}

/// Builds the tables of one report.
pub(super) struct TableBuilder<'a> {
    pub report: &'a FleetReport,
    pub zone: &'a TimeZone,
    pub rows_max: usize,
}

impl TableBuilder<'_> {
    pub fn all(&self, changes: Option<&[AdminChange]>) -> Vec<ReportTable> {
        let if_filled = |table: ReportTable| (!table.rows.is_empty()).then_some(table);
        let tables = [
            if_filled(self.issues()),
            Some(self.machines()),
            if_filled(self.jobs()),
            if_filled(self.guests()),
            Some(self.storages()),
            Some(self.copies()),
            if_filled(self.locks()),
            Some(self.changes(changes)),
        ];
        tables.into_iter().flatten().collect()
    }

    pub fn format_time(&self, at: UnixMillis) -> String {
        local_time(self.zone, at).strftime("%Y-%m-%d %H:%M").to_string()
    }

    fn time_cell_or(&self, at: Option<UnixMillis>, word: &str) -> ReportCell {
        at.map_or_else(|| ReportCell::new(word), |at| ReportCell::new(self.format_time(at)))
    }

    /// A table of as many rows as are allowed. `empty` is its note if there are none.
    fn table(
        &self,
        title: &'static str,
        columns: &[ReportColumn],
        rows: impl ExactSizeIterator<Item = Vec<ReportCell>>,
        empty: &str,
    ) -> ReportTable {
        let note = match rows.len() {
            0 => Some(empty.to_owned()),
            all if all > self.rows_max => Some(format!(
                "These are the first {} of {} rows. `nuthatch report` lists all.",
                count(self.rows_max as u64),
                count(all as u64)
            )),
            _ => None,
        };
        ReportTable { title, columns: columns.to_vec(), rows: rows.take(self.rows_max).collect(), note }
    }

    /// Machines that have the same issue share a row.
    pub fn issues(&self) -> ReportTable {
        let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for (name, issue) in open_issues(self.report) {
            groups.entry((Reverse(issue.severity), &issue.text, &issue.advice)).or_default().push(name);
        }
        let rows = groups.into_iter().map(|((Reverse(severity), text, advice), mut names)| {
            names.sort_unstable();
            let mut about = names[..names.len().min(NAMES_MAX)].join(", ");
            if names.len() > NAMES_MAX {
                about += &format!(" and {} more", count((names.len() - NAMES_MAX) as u64));
            }
            let issue = ReportCell::new(ProblemText::from_issue_text(text, advice).without_details());
            vec![ReportCell::new(about), ReportCell::status(severity.name(), Tone::of(severity)), issue]
        });
        let columns = [
            ReportColumn::new("About", "name"),
            ReportColumn::new("Severity", "word"),
            ReportColumn::new("Issue", "prose"),
        ];
        self.table("Open issues", &columns, rows, "No issue is open.")
    }

    /// The machines that need attention come first.
    fn machines(&self) -> ReportTable {
        let mut machines: Vec<&MachineReport> = self.report.machines.items.iter().collect();
        machines.sort_by_cached_key(|machine| (MachineVerdict::of_report(machine).tone(), machine.name.clone()));
        let has_copies = self.report.storages.iter().any(|storage| !storage.health.copies.is_empty());
        let mut columns = vec![
            ReportColumn::new("Machine", "name"),
            ReportColumn::new("Health", "word"),
            ReportColumn::new("Backups", "number"),
            ReportColumn::new("Missed", "number"),
            ReportColumn::new("Newest good", "time"),
        ];
        if has_copies {
            columns.push(ReportColumn::new("Newest in a copy", "time"));
        }
        columns.extend([
            ReportColumn::new("Last passed check", "time"),
            ReportColumn::new("Recovery", "word"),
            ReportColumn::new("Size", "number"),
            ReportColumn::new("Added", "number"),
        ]);
        let rows = machines.into_iter().map(|machine| self.machine_row(machine, has_copies));
        self.table("Machines", &columns, rows, "No machine is enrolled.")
    }

    fn machine_row(&self, machine: &MachineReport, has_copies: bool) -> Vec<ReportCell> {
        let health = machine.health.as_ref();
        // The snapshots of a revoked machine are not judged.
        let absent = if health.is_some() { "none" } else { "not tracked" };
        let verdict = MachineVerdict::of_report(machine);
        let manual = if verdict.is_manual { ", manual" } else { "" };
        let silenced = if verdict.is_silenced { ", silenced" } else { "" };
        let status = format!("{}{silenced}{manual}", verdict.name().replace('_', " "));

        let mut cells = vec![
            ReportCell::new(&machine.name),
            ReportCell::status(&status, verdict.tone()),
            ReportCell::new(count(machine.backups)),
            ReportCell::new(machine.missed.map_or_else(|| "-".into(), count)),
            self.time_cell_or(verdict.last_good.time(), verdict.last_good.placeholder(absent)),
        ];
        if has_copies {
            cells.push(self.time_cell_or(health.and_then(|health| health.newest_copied).flatten(), absent));
        }
        cells.extend([
            ReportCell::new(machine.check.as_ref().map_or_else(|| "never".into(), |check| self.describe_check(check))),
            ReportCell::new(recovery_label(machine.custody, health)),
            ReportCell::new(size(machine.bytes)),
            ReportCell::new(size(machine.bytes_added)),
        ]);
        cells
    }

    /// The jobs of the machines that have named ones. Those that need attention or have missed a run come first.
    fn jobs(&self) -> ReportTable {
        let mut rows = Vec::new();
        for machine in &self.report.machines.items {
            let current = machine.health.as_ref().map(Health::jobs).unwrap_or_default();
            for job in &machine.jobs {
                let verdict = current.iter().find(|health| health.name == job.name).map(MachineVerdict::of_job);
                let is_fine =
                    job.missed.unwrap_or(0) == 0 && !verdict.as_ref().is_some_and(MachineVerdict::needs_attention);
                rows.push(((is_fine, &machine.name), self.job_row(machine, job, verdict)));
            }
        }
        rows.sort_by_key(|(order, _)| *order);
        let columns = [
            ReportColumn::new("Machine", "name"),
            ReportColumn::new("Job", "word"),
            ReportColumn::new("Health", "word"),
            ReportColumn::new("Backups", "number"),
            ReportColumn::new("Missed", "number"),
            ReportColumn::new("Newest good", "time"),
        ];
        self.table("Jobs", &columns, rows.into_iter().map(|(_, cells)| cells), "No machine has jobs.")
    }

    /// The guests in the machines' backups. Those that have failed to boot come first.
    fn guests(&self) -> ReportTable {
        let machines = self.report.machines.items.iter();
        let mut guests: Vec<_> =
            machines.flat_map(|machine| machine.guests.iter().map(|boot| (&machine.name, boot))).collect();
        guests.sort_by_key(|(machine, boot)| (!boot.has_failed, *machine, &boot.guest));
        let rows = guests.into_iter().map(|(machine, boot)| {
            let status = match (boot.has_failed, boot.booted_at) {
                (true, _) => ReportCell::status("failed", Tone::Warning),
                (false, Some(_)) => ReportCell::status("booted", Tone::Good),
                (false, None) => ReportCell::status("not proven", Tone::Neutral),
            };
            vec![
                ReportCell::new(machine),
                ReportCell::new(&boot.guest),
                status,
                self.time_cell_or(boot.booted_at, "never"),
            ]
        });
        let columns = [
            ReportColumn::new("Machine", "name"),
            ReportColumn::new("Guest", "name"),
            ReportColumn::new("Boot test", "word"),
            ReportColumn::new("Last booted from a backup", "time"),
        ];
        self.table("Guests", &columns, rows, "No machine has guests.")
    }

    /// The row of one job. `verdict` is `None` if the job was removed, or if it is `main` and all others were.
    fn job_row(&self, machine: &MachineReport, job: &JobFigures, verdict: Option<MachineVerdict>) -> Vec<ReportCell> {
        let (health, newest) = match verdict {
            Some(verdict) => (
                ReportCell::status(&verdict.name().replace('_', " "), verdict.tone()),
                self.time_cell_or(verdict.last_good.time(), verdict.last_good.placeholder("none")),
            ),
            None => (ReportCell::status("not judged", Tone::Neutral), ReportCell::new("-")),
        };
        let missed = ReportCell::new(job.missed.map_or_else(|| "-".into(), count));
        vec![
            ReportCell::new(&machine.name),
            ReportCell::new(job.name.as_str()),
            health,
            ReportCell::new(count(job.backups)),
            missed,
            newest,
        ]
    }

    /// Describes a passed check: its time and, if they are known, how much it read or restored and from which location.
    fn describe_check(&self, check: &PassedCheck) -> String {
        let time = self.format_time(check.at);
        let Some(scope) = &check.scope else { return time };
        let read = format!("read {}", share(scope.share()));
        let restored = format!("restored {}", counted(scope.files_restored, "file"));
        let done = match (scope.bytes_read, scope.files_restored) {
            (_, 0) => read,
            (0, _) => restored,
            _ => format!("{read} and {restored}"),
        };
        format!("{time}, {done} from {}", scope.location)
    }

    pub fn storages(&self) -> ReportTable {
        let row = |StorageReport { health, growth, .. }: &StorageReport| {
            let growth = match *growth {
                Some(bytes) => format!("{}{}", if bytes < 0 { "-" } else { "+" }, size(bytes.unsigned_abs())),
                None => "unknown".into(),
            };
            vec![
                ReportCell::new(&health.name),
                ReportCell::new(size(health.stored)),
                ReportCell::new(growth),
                ReportCell::new(describe_space(health)),
            ]
        };
        let columns = [
            ReportColumn::new("Storage", "name"),
            ReportColumn::new("Stored", "number"),
            ReportColumn::new("Growth", "number"),
            ReportColumn::new("Space", "prose"),
        ];
        self.table("Storages", &columns, self.report.storages.iter().map(row), "There is no storage.")
    }

    fn copies(&self) -> ReportTable {
        let mut rows = Vec::new();
        for StorageReport { health, .. } in &self.report.storages {
            for (name, complete) in &health.copies {
                let placeholder = if health.incomplete_copy(name).is_some() { "not complete" } else { "unknown" };
                rows.push(vec![
                    ReportCell::new(name),
                    ReportCell::new(&health.name),
                    self.time_cell_or(*complete, placeholder),
                ]);
            }
        }
        let columns = [
            ReportColumn::new("Copy", "name"),
            ReportColumn::new("Storage", "word"),
            ReportColumn::new("Has all backups until", "time"),
        ];
        self.table("Copies", &columns, rows.into_iter(), "There is no second copy of the backups.")
    }

    fn locks(&self) -> ReportTable {
        let mut rows = Vec::new();
        for StorageReport { health, .. } in &self.report.storages {
            for (name, status) in &health.locks {
                rows.push(vec![
                    ReportCell::new(name),
                    ReportCell::new(&health.name),
                    self.time_cell_or(status.until, "not locked"),
                ]);
            }
        }
        let columns = [
            ReportColumn::new("Location", "name"),
            ReportColumn::new("Storage", "word"),
            ReportColumn::new("Locked until", "time"),
        ];
        self.table("Object Lock", &columns, rows.into_iter(), "No locks are renewed.")
    }

    /// The newest come first.
    fn changes(&self, changes: Option<&[AdminChange]>) -> ReportTable {
        let empty = if changes.is_some() { "Nothing was changed." } else { "Only admins can see the changes." };
        let row = |change: &AdminChange| {
            [&self.format_time(change.at), &change.who, &change.action, &change.details].map(ReportCell::new).to_vec()
        };
        let columns = [
            ReportColumn::new("Time", "time"),
            ReportColumn::new("Who", "word"),
            ReportColumn::new("Action", "word"),
            ReportColumn::new("Details", "prose"),
        ];
        self.table("Administrative changes", &columns, changes.unwrap_or_default().iter().rev().map(row), empty)
    }
}

fn describe_space(storage: &StorageHealth) -> String {
    match storage.space {
        _ if storage.is_full => "full".into(),
        None => "its capacity is unknown".into(),
        Some(space) => {
            let forecast = forecast_phrase(&space).map(|phrase| format!("; {phrase}")).unwrap_or_default();
            format!("{}% of {} used, {} free{forecast}", space.percent_used(), size(space.capacity), size(space.free))
        }
    }
}
