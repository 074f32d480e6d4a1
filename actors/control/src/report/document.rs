//! A report in words and tables, from which the text, the HTML and the page are rendered.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use protocol::{
    replicated::{
        HealthIssue, Severity,
        audit::{Act, AuditEntry},
    },
    time::UnixMillis,
    wire::{FleetReport, ReportPeriod},
};

use super::tables::{ReportTable, TableBuilder, size};
use crate::{
    cluster_health::{ClusterIssue, ClusterIssues},
    health::{
        is_storage_issue,
        verdict::{FleetCoverage, MachineVerdict, Tone},
    },
    text::{count, counted, escape_controls},
};

/// An administrative change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminChange {
    /// Its time.
    pub at: UnixMillis,
    /// Its author.
    pub who: String,
    /// Its kind.
    pub action: String,
    /// The details, which may be empty.
    pub details: String,
}

impl AdminChange {
    /// Stands for the changes of a period that the audit log has lost, so that a report does not deny them. The log
    /// drops its oldest entries, and starts afresh in a rebuild. `entries` is the whole log, oldest first.
    pub fn of_lost_entries<'a>(entries: impl Iterator<Item = &'a AuditEntry>, period: ReportPeriod) -> Option<Self> {
        let mut entries = entries.peekable();
        let after_dropped = entries.peek().filter(|oldest| oldest.number > 1).map(|oldest| oldest.at);
        let rebuilds = entries.filter(|entry| matches!(entry.act, Act::Rebuilt(_))).map(|entry| entry.at);
        let complete_from = rebuilds.chain(after_dropped).max().filter(|at| *at > period.from)?;
        Some(Self {
            at: period.from,
            who: "unknown".into(),
            action: "changes may be missing".into(),
            details: format!("the audit log is complete only from {complete_from}"),
        })
    }

    /// The numbers of the entries that a report leaves out. An upgrade raises the cluster version one step at a time,
    /// and only its last step is news. `entries` is the whole log, oldest first.
    pub fn intermediate_steps<'a>(entries: impl Iterator<Item = &'a AuditEntry>) -> BTreeSet<u64> {
        /// Steps that are further apart belong to different upgrades.
        const STEP_MS_MAX: u64 = 10 * 60_000;

        let steps: Vec<&AuditEntry> = entries.filter(|entry| matches!(entry.act, Act::ClusterVersion(_))).collect();
        let followed = steps.windows(2).filter(|pair| pair[1].at.millis_since(pair[0].at) <= STEP_MS_MAX);
        followed.map(|pair| pair[0].number).collect()
    }
}

/// The sums over all machines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReportTotals {
    /// The machines that are not permanently revoked.
    pub machines: u64,
    /// Those that are protected.
    pub protected: u64,
    /// Those that have ever passed a check.
    pub checked: u64,
    /// The backups that were made in the period.
    pub backups: u64,
    /// Those that were missed.
    pub missed: u64,
    /// The bytes that were stored in the period.
    pub bytes_added: u64,
    /// The open warnings and critical issues. That of a storage counts once, and not for each machine.
    pub issues: u64,
}

impl ReportTotals {
    /// Adds up a report.
    pub fn of(report: &FleetReport) -> Self {
        let coverage = coverage(report);
        let mut totals = Self { machines: coverage.total, protected: coverage.protected, ..Self::default() };
        for machine in &report.machines.items {
            let is_enrolled = machine.health.is_some();
            totals.checked += u64::from(is_enrolled && machine.check.is_some());
            totals.backups = totals.backups.saturating_add(machine.backups);
            totals.missed = totals.missed.saturating_add(machine.missed.unwrap_or(0));
            totals.bytes_added = totals.bytes_added.saturating_add(machine.bytes_added);
        }
        totals.issues = open_issues(report).count() as u64;
        totals
    }

    fn headline(&self) -> String {
        let protection = match (self.protected, self.machines) {
            (_, 0) => "No machine is enrolled".to_owned(),
            (0, 1) => "The machine is not protected".to_owned(),
            (_, 1) => "The machine is protected".to_owned(),
            (protected, all) if protected == all => format!("All {} machines are protected", count(all)),
            (1, all) => format!("1 of {} machines is protected", count(all)),
            (protected, all) => format!("{} of {} machines are protected", count(protected), count(all)),
        };
        let joint = if self.machines > 0 && self.protected == self.machines { "but" } else { "and" };
        match self.issues {
            0 => protection,
            1 => format!("{protection}, {joint} 1 issue is open"),
            issues => format!("{protection}, {joint} {} are open", counted(issues, "issue")),
        }
    }

    fn figures(&self) -> Vec<ReportFigure> {
        vec![
            ReportFigure { label: "Backups made", value: count(self.backups) },
            ReportFigure { label: "Backups missed", value: count(self.missed) },
            ReportFigure { label: "Data added", value: size(self.bytes_added) },
            ReportFigure {
                label: "Machines with a passed check",
                value: format!("{} of {}", count(self.checked), count(self.machines)),
            },
        ]
    }
}

fn coverage(report: &FleetReport) -> FleetCoverage {
    FleetCoverage::count(report.machines.items.iter().map(MachineVerdict::of_report)).unwrap_or_default()
}

/// The warnings and critical issues, each with the name of what has it.
pub(super) fn open_issues(report: &FleetReport) -> impl Iterator<Item = (&str, &HealthIssue)> {
    let is_repeated = |issue: &HealthIssue| {
        is_storage_issue(issue) && report.issues.iter().any(|condition| condition.issue.kind == issue.kind)
    };
    let of_machines = report.machines.items.iter().flat_map(|machine| {
        machine.health.iter().flat_map(|health| &health.issues).map(|issue| (machine.name.as_str(), issue))
    });
    let of_cluster = report.issues.iter().map(|condition| (condition.about.as_str(), &condition.issue));
    let all = of_cluster.chain(of_machines.filter(move |(_, issue)| !is_repeated(issue)));
    all.filter(|(_, issue)| issue.severity > Severity::Info)
}

/// A number with its caption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportFigure {
    /// The caption.
    pub label: &'static str,
    /// The number.
    pub value: String,
}

/// A report for people. Control characters in its texts are escaped, but markup is not.
#[derive(Debug, Clone)]
pub struct ReportDocument {
    /// The name of the report, with the cluster's.
    pub title: String,
    /// The verdict in one sentence, without a full stop.
    pub headline: String,
    /// The tone of the verdict.
    pub tone: Tone,
    /// The period and its time zone.
    pub period: String,
    /// The sums over all machines.
    pub figures: Vec<ReportFigure>,
    /// The open issues, if there are any, and then the machines, any jobs, storages, copies and changes.
    pub tables: Vec<ReportTable>,
    /// Says which figures are about the period, and when the report was made.
    pub footnote: String,
}

impl ReportDocument {
    /// Words a report. `changes` is None if the reader may not see them. Each table has at most `rows_max` rows.
    pub fn new(report: &FleetReport, changes: Option<&[AdminChange]>, zone: &TimeZone, rows_max: usize) -> Self {
        let totals = ReportTotals::of(report);
        let tables = TableBuilder { report, zone, rows_max };
        let cluster_issues: ClusterIssues =
            report.issues.iter().map(|condition| ClusterIssue::of(&condition.about, condition.issue.clone())).collect();
        let tone = cluster_issues.tone(Some(coverage(report)));
        let from = tables.format_time(report.period.from);
        let until = tables.format_time(report.period.until);
        let mut period = format!("{from} to {until} ({})", zone.iana_name().unwrap_or("local time"));
        let mut footnote = format!(
            "Backups, missed backups, added data, growth and changes are those of the period. Everything else is the \
             state at {}.",
            tables.format_time(report.at)
        );
        if let Some(complete_from) = report.machines.items.iter().filter_map(|machine| machine.complete_from).max() {
            let complete_from = tables.format_time(complete_from);
            period += &format!(", incomplete before {complete_from}");
            footnote += &format!(
                " The cluster keeps no record of purged snapshots that are over 30 days old, so the counts of backups, \
                 missed backups and added data are too low before {complete_from}."
            );
        }
        Self {
            title: format!("Backup report for {}", escape_controls(&report.cluster)),
            headline: totals.headline(),
            tone,
            period,
            figures: totals.figures(),
            tables: tables.all(changes),
            footnote,
        }
    }

    /// The title, the verdict and the figures as plain text.
    pub fn head_text(&self) -> String {
        let figures: Vec<String> =
            self.figures.iter().map(|figure| format!("{}: {}.", figure.label, figure.value)).collect();
        format!("{}, {}\n{}.\n{}\n", self.title, self.period, self.headline, figures.join(" "))
    }

    /// The whole report as plain text. `layout` turns the rows of a table into lines.
    pub fn text(&self, layout: impl Fn(&ReportTable) -> String) -> String {
        let mut text = self.head_text();
        for table in &self.tables {
            text += &format!("\n{}\n", table.title);
            if !table.rows.is_empty() {
                text += &layout(table);
            }
            text.extend(table.note.iter().map(|note| format!("{note}\n")));
        }
        format!("{text}\n{}\n", self.footnote)
    }
}
