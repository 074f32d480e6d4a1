//! The output of `report --json`.

use control::{
    health::verdict::MachineVerdict,
    report::{AdminChange, ReportTotals},
};
use node_session::render::{
    check::CheckJson,
    space::{LockJson, SpaceJson},
};
use protocol::{
    replicated::HealthIssue,
    wire::{JobFigures, MachineReport, StorageReport},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::PeriodReport;

#[derive(Serialize, JsonSchema)]
pub(super) struct PeriodReportJson<'a> {
    cluster: &'a str,
    since_ms: u64,
    until_ms: u64,
    at_ms: u64,
    totals: ReportTotalsJson,
    machines: Vec<ReportMachineJson<'a>>,
    storages: Vec<ReportStorageJson<'a>>,
    issues: Vec<ReportIssueJson<'a>>,
    changes: Option<Vec<ReportChangeJson<'a>>>,
}

#[derive(Serialize, JsonSchema)]
struct ReportTotalsJson {
    machines: u64,
    protected: u64,
    checked: u64,
    backups: u64,
    missed: u64,
    bytes_added: u64,
    issues: u64,
}

#[derive(Serialize, JsonSchema)]
struct ReportMachineJson<'a> {
    name: &'a str,
    client: String,
    tags: &'a [String],
    health: String,
    protected: bool,
    last_good_ms: Option<u64>,
    backups: u64,
    missed: Option<u64>,
    complete_from_ms: Option<u64>,
    newest_ms: Option<u64>,
    newest_copied_ms: Option<u64>,
    last_passed_check: Option<CheckJson>,
    has_kit: bool,
    has_escrow: bool,
    bytes: u64,
    bytes_added: u64,
    issues: Vec<ReportIssueJson<'a>>,
    jobs: Vec<ReportJobJson>,
}

#[derive(Serialize, JsonSchema)]
struct ReportJobJson {
    name: String,
    backups: u64,
    missed: Option<u64>,
}

impl From<JobFigures> for ReportJobJson {
    fn from(job: JobFigures) -> Self {
        Self { name: job.name.to_string(), backups: job.backups, missed: job.missed }
    }
}

#[derive(Serialize, JsonSchema)]
struct ReportStorageJson<'a> {
    name: &'a str,
    bytes_stored: u64,
    bytes_growth: Option<i64>,
    #[serde(flatten)]
    space: SpaceJson,
    copies: Vec<ReportCopyJson<'a>>,
    locks: Vec<LockJson>,
}

#[derive(Serialize, JsonSchema)]
struct ReportCopyJson<'a> {
    name: &'a str,
    complete_as_of_ms: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct ReportIssueJson<'a> {
    about: &'a str,
    kind: &'a str,
    severity: &'static str,
    text: &'a str,
    advice: &'a str,
}

#[derive(Serialize, JsonSchema)]
struct ReportChangeJson<'a> {
    at_ms: u64,
    who: &'a str,
    action: &'a str,
    details: &'a str,
}

impl<'a> PeriodReportJson<'a> {
    pub(super) fn of(PeriodReport { fleet, changes }: &'a PeriodReport) -> Self {
        let ReportTotals { machines, protected, checked, backups, missed, bytes_added, issues } =
            ReportTotals::of(fleet);
        let totals = ReportTotalsJson { machines, protected, checked, backups, missed, bytes_added, issues };
        let mut machines: Vec<_> = fleet.machines.items.iter().map(ReportMachineJson::of).collect();
        machines.sort_by_key(|machine| machine.name);
        Self {
            cluster: &fleet.cluster,
            since_ms: fleet.period.from.0,
            until_ms: fleet.period.until.0,
            at_ms: fleet.at.0,
            totals,
            machines,
            storages: fleet.storages.iter().map(ReportStorageJson::of).collect(),
            issues: fleet
                .issues
                .iter()
                .map(|condition| ReportIssueJson::of(&condition.about, &condition.issue))
                .collect(),
            changes: changes.as_ref().map(|changes| changes.iter().map(ReportChangeJson::of).collect()),
        }
    }
}

impl<'a> ReportMachineJson<'a> {
    fn of(machine: &'a MachineReport) -> Self {
        let health = machine.health.as_ref();
        let verdict = MachineVerdict::of_report(machine);
        let custody = machine.custody.unwrap_or_default();
        let issues = health.into_iter().flat_map(|health| &health.issues);
        Self {
            name: &machine.name,
            client: machine.client.to_string(),
            tags: health.map(|health| health.tags.as_slice()).unwrap_or_default(),
            health: verdict.name().to_owned(),
            protected: verdict.is_protected,
            last_good_ms: verdict.last_good.time().map(|at| at.0),
            backups: machine.backups,
            missed: machine.missed,
            complete_from_ms: machine.complete_from.map(|at| at.0),
            newest_ms: health.and_then(|health| health.newest).map(|at| at.0),
            newest_copied_ms: health.and_then(|health| health.newest_copied).flatten().map(|at| at.0),
            last_passed_check: machine.check.as_ref().map(CheckJson::from),
            has_kit: custody.kit_kept,
            has_escrow: custody.escrow.is_some(),
            bytes: machine.bytes,
            bytes_added: machine.bytes_added,
            issues: issues.map(|issue| ReportIssueJson::of(&machine.name, issue)).collect(),
            jobs: machine.jobs.iter().cloned().map(ReportJobJson::from).collect(),
        }
    }
}

impl<'a> ReportStorageJson<'a> {
    fn of(StorageReport { health, growth, .. }: &'a StorageReport) -> Self {
        let copies =
            health.copies.iter().map(|(name, at)| ReportCopyJson { name, complete_as_of_ms: at.map(|at| at.0) });
        Self {
            name: &health.name,
            bytes_stored: health.stored,
            bytes_growth: *growth,
            space: SpaceJson::of(health),
            copies: copies.collect(),
            locks: LockJson::all(health),
        }
    }
}

impl<'a> ReportIssueJson<'a> {
    fn of(about: &'a str, issue: &'a HealthIssue) -> Self {
        Self {
            about,
            kind: issue.kind.name(),
            severity: issue.severity.name(),
            text: &issue.text,
            advice: &issue.advice,
        }
    }
}

impl<'a> ReportChangeJson<'a> {
    fn of(change: &'a AdminChange) -> Self {
        Self { at_ms: change.at.0, who: &change.who, action: &change.action, details: &change.details }
    }
}
