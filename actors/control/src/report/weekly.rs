//! The weekly report: when it is due, and its message.
//!
//! Invariant: a target counts as served only once the log records it. A leader that is lost between sending and
//! recording causes a duplicate with the same id, and never a gap.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use protocol::{
    codec,
    ids::{ClusterId, Hash},
    limits,
    record::{Channel, Subject, Target},
    replicated::{
        AlertChange,
        audit::{AccessChange, Act},
    },
    time::UnixMillis,
    wire::{FleetReport, ReportPeriod},
};

use super::{AdminChange, ReportDocument, ReportTable, tables::TableBuilder};
use crate::{Ledger, RecordSet, orders};

/// The most issues and storages in the summary for chats.
const SUMMARY_ROWS_MAX: usize = 5;

/// The last whole week, which ends on a Monday at 00:00 UTC.
pub fn last_week(now: UnixMillis) -> ReportPeriod {
    // Day 0 was a Thursday.
    let monday = now.day().saturating_sub(now.day().saturating_add(3) % 7);
    ReportPeriod { from: UnixMillis::of_day(monday.saturating_sub(7)), until: UnixMillis::of_day(monday) }
}

/// The targets that must still get the report of a week. There is none about a week before the first enrollment.
pub fn targets_awaiting_report(records: &RecordSet, ledger: &Ledger, week: ReportPeriod) -> Vec<Target> {
    // A leader whose clock is slightly behind may not have reached the week that its predecessor has reported.
    // A later week than that was reported by clocks that were wrong.
    let next_end = UnixMillis::of_day(week.until.day().saturating_add(7));
    let has_received = |target: &Target| {
        ledger.last_report_week_sent(&target.name).is_some_and(|sent| sent == week.until || sent == next_end)
    };
    let is_owed = |(target, channel): &(&Target, &Channel)| {
        target.wants_weekly_report && !matches!(channel, Channel::Heartbeat { .. }) && !has_received(target)
    };
    let targets: Vec<Target> = records.alert_targets().filter(is_owed).map(|(target, _)| target.clone()).collect();

    let had_machines = || ledger.enrollments().any(|enrollment| ledger.corrected_time(enrollment.at) < week.until);
    if !targets.is_empty() && !ledger.is_importing() && had_machines() { targets } else { Vec::new() }
}

/// The change that records that a target has the report of a week.
pub fn sent_change(target: &Target, week: ReportPeriod) -> AlertChange {
    AlertChange::ReportSent { target: Target::id_of(&target.name), until: week.until }
}

/// The id of a week's message, which is the same on every orchestrator.
pub fn message_id(cluster: &ClusterId, week: ReportPeriod) -> String {
    format!("{:.32}", Hash::of(&codec::encode(&("weekly report", cluster, week))).to_string())
}

/// The administrative changes of a period, with one entry for each author and kind of change, oldest first.
///
/// The details stay in the audit log: only admins may read it, whereas a target may be a chat room.
pub fn admin_changes(ledger: &Ledger, period: ReportPeriod) -> Vec<AdminChange> {
    let mut times: BTreeMap<(&str, &str), Vec<UnixMillis>> = BTreeMap::new();
    let omitted = AdminChange::intermediate_steps(ledger.audit_entries_after(0));
    for entry in
        ledger.audit_entries_after(0).filter(|entry| period.contains(entry.at) && !omitted.contains(&entry.number))
    {
        times.entry(author_and_action(ledger.cluster(), &entry.act)).or_default().push(entry.at);
    }
    let change = |((who, action), times): ((&str, &str), Vec<UnixMillis>)| AdminChange {
        at: times.last().copied().unwrap_or_default(),
        who: who.into(),
        action: action.into(),
        details: if times.len() > 1 { format!("the last of {} times", times.len()) } else { String::new() },
    };
    let lost = AdminChange::of_lost_entries(ledger.audit_entries_after(0), period);
    let mut changes: Vec<AdminChange> = lost.into_iter().chain(times.into_iter().map(change)).collect();
    changes.sort_by_key(|change| change.at);
    changes
}

/// The author of an act, and the kind of change in a few words.
pub fn author_and_action<'a>(cluster: &ClusterId, act: &'a Act) -> (&'a str, &'static str) {
    match act {
        Act::Signed { name, subject: Subject::Order(_), .. } => (
            name,
            orders::from_audit_entry(cluster, act).map_or("order given", |order| orders::audit_label(order.task)),
        ),
        Act::Signed { name, subject, .. } => (name, action_label(subject)),
        Act::Voters(_) => ("the cluster", "voters changed"),
        Act::ClusterVersion(_) => ("the cluster", "cluster version raised"),
        Act::Rebuilt(_) => ("root", "cluster rebuilt"),
        Act::TimeSet { .. } => ("root", "time set back"),
        Act::Separated { .. } => ("a machine", "client separated"),
        Act::Succeeded { .. } => ("a recovery kit or token", "client keys replaced"),
        Act::DispositionChanged { by, .. } => (by, "snapshots forgotten, undeleted, pinned or unpinned"),
        Act::Pruning { by, .. } => (by, "pruning or a measurement ordered"),
    }
}

/// The kind of change that an entry about this subject stands for.
pub fn action_label(subject: &Subject) -> &'static str {
    match subject {
        Subject::Keyset => "admins and orchestrators set",
        Subject::Domain(_) => "domain saved",
        Subject::Storage(_) => "storage or copy saved",
        Subject::Secret(_) | Subject::AdminSecrets(_) | Subject::MemberSecrets(_) => "credential or keys stored",
        Subject::Token(_) => "token saved",
        Subject::TokenRevocation(_) => "token revoked",
        Subject::ClientName(_) => "client renamed",
        Subject::ClientRevocation(_) => "client revoked",
        Subject::Silence(_) => "silence set or ended",
        Subject::AcceptedImports(_) => "imports accepted",
        Subject::ReleasedHolds(_) => "holds released",
        Subject::EscrowExport => "escrow used",
        Subject::Policies | Subject::Policy(_) => "policies changed",
        Subject::Target(_) => "alert target saved or removed",
        Subject::Person(_) => "role set",
        Subject::Order(_) => "order given",
        Subject::Reader(_) => "snapshots read",
        Subject::Access(_, AccessChange::Shared(..)) => "backups shared",
        Subject::Access(_, AccessChange::ShareEnded(_)) => "share ended",
        Subject::Access(_, AccessChange::EnteredEscrow) => "escrow accepted",
        Subject::Access(_, AccessChange::BecamePersonal) => "machine made personal",
        Subject::Access(_, AccessChange::Unlisted) => "more changes of access",
        Subject::Address(_) | Subject::Unknown { .. } => "other change",
    }
}

/// The forms of a weekly report. Times are in UTC, because the reader's time zone is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WeeklyMessage {
    /// One sentence.
    pub title: String,
    /// A few lines for a chat, the most important first.
    pub summary: String,
    /// The report as plain text.
    pub text: String,
    /// The report as an HTML document.
    pub html: String,
}

impl WeeklyMessage {
    /// Words a report.
    pub fn new(report: &FleetReport, changes: &[AdminChange]) -> Self {
        let document = ReportDocument::new(report, Some(changes), &TimeZone::UTC, limits::REPORT_MESSAGE_ROWS_MAX);
        let short = TableBuilder { report, zone: &TimeZone::UTC, rows_max: SUMMARY_ROWS_MAX };
        let mut summary = document.head_text();
        for table in [short.issues(), short.storages()].iter().filter(|table| !table.rows.is_empty()) {
            summary += &table_as_lines(table);
            summary.extend(table.note.iter().map(|note| format!("{note}\n")));
        }
        summary += "For each machine and change, run `nuthatch report`.";
        Self {
            title: format!("Weekly report: {}", document.headline),
            summary,
            text: document.text(table_as_lines),
            html: document.html(),
        }
    }
}

/// One line for each row, because mail and chats show text in a proportional font.
fn table_as_lines(table: &ReportTable) -> String {
    let mut lines = String::new();
    for row in &table.rows {
        let cells = table.columns.iter().zip(row).skip(1).filter(|(_, cell)| !cell.text.is_empty());
        let values: Vec<String> = cells.map(|(column, cell)| format!("{}: {}", column.label, cell.text)).collect();
        lines += &format!("- {}. {}\n", row[0].text, values.join("; "));
    }
    lines
}
