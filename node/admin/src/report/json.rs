//! The output of `report --json`.

use control::{
    health::verdict::MachineVerdict,
    report::{Change, JobFigures, Totals},
};
use node_session::render::{
    check::CheckJson,
    space::{LockJson, SpaceJson},
};
use protocol::{
    replicated::HealthIssue,
    wire::{Health, MachineReport, StorageReport},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::Report;

#[derive(Serialize, JsonSchema)]
pub(super) struct ReportJson<'a> {
    cluster: &'a str,
    since_ms: u64,
    until_ms: u64,
    at_ms: u64,
    totals: TotalsJson,
    machines: Vec<MachineJson<'a>>,
    storages: Vec<StorageJson<'a>>,
    issues: Vec<IssueJson<'a>>,
    changes: Option<Vec<ChangeJson<'a>>>,
}

#[derive(Serialize, JsonSchema)]
struct TotalsJson {
    machines: u64,
    protected: u64,
    checked: u64,
    backups: u64,
    missed: u64,
    bytes_added: u64,
    issues: u64,
}

#[derive(Serialize, JsonSchema)]
struct MachineJson<'a> {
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
    issues: Vec<IssueJson<'a>>,
    jobs: Vec<JobJson>,
}

#[derive(Serialize, JsonSchema)]
struct JobJson {
    name: String,
    backups: u64,
    missed: Option<u64>,
}

impl From<JobFigures> for JobJson {
    fn from(job: JobFigures) -> Self {
        Self { name: job.name.to_string(), backups: job.backups, missed: job.missed }
    }
}

#[derive(Serialize, JsonSchema)]
struct StorageJson<'a> {
    name: &'a str,
    bytes_stored: u64,
    bytes_growth: Option<i64>,
    #[serde(flatten)]
    space: SpaceJson,
    copies: Vec<CopyJson<'a>>,
    locks: Vec<LockJson>,
}

#[derive(Serialize, JsonSchema)]
struct CopyJson<'a> {
    name: &'a str,
    complete_as_of_ms: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct IssueJson<'a> {
    about: &'a str,
    kind: &'a str,
    severity: &'static str,
    text: &'a str,
    advice: &'a str,
}

#[derive(Serialize, JsonSchema)]
struct ChangeJson<'a> {
    at_ms: u64,
    who: &'a str,
    action: &'a str,
    details: &'a str,
}

impl<'a> ReportJson<'a> {
    pub(super) fn of(Report { fleet, changes }: &'a Report) -> Self {
        let Totals { machines, protected, checked, backups, missed, bytes_added, issues } = Totals::of(fleet);
        let totals = TotalsJson { machines, protected, checked, backups, missed, bytes_added, issues };
        let mut machines: Vec<_> = fleet.machines.items.iter().map(MachineJson::of).collect();
        machines.sort_by_key(|machine| machine.name);
        Self {
            cluster: &fleet.cluster,
            since_ms: fleet.period.from.0,
            until_ms: fleet.period.until.0,
            at_ms: fleet.at.0,
            totals,
            machines,
            storages: fleet.storages.iter().map(StorageJson::of).collect(),
            issues: fleet.issues.iter().map(|condition| IssueJson::of(&condition.about, &condition.issue)).collect(),
            changes: changes.as_ref().map(|changes| changes.iter().map(ChangeJson::of).collect()),
        }
    }
}

impl<'a> MachineJson<'a> {
    fn of(machine: &'a MachineReport) -> Self {
        let health = machine.health.as_ref();
        let verdict = MachineVerdict::of_report(machine);
        let custody = machine.custody.unwrap_or_default();
        let issues = health.into_iter().flat_map(|health| &health.issues);
        Self {
            name: &machine.name,
            client: machine.client.to_string(),
            tags: health.map(|health| health.tags.as_slice()).unwrap_or_default(),
            health: verdict.word().to_owned(),
            protected: verdict.is_protected,
            last_good_ms: verdict.last_good.time().map(|at| at.0),
            backups: machine.backups,
            missed: machine.missed,
            complete_from_ms: machine.complete_from().map(|at| at.0),
            newest_ms: health.and_then(|health| health.newest).map(|at| at.0),
            newest_copied_ms: health.and_then(Health::newest_copied).flatten().map(|at| at.0),
            last_passed_check: machine.check.as_ref().map(CheckJson::from),
            has_kit: custody.kit_kept,
            has_escrow: custody.escrow.is_some(),
            bytes: machine.bytes,
            bytes_added: machine.bytes_added,
            issues: issues.map(|issue| IssueJson::of(&machine.name, issue)).collect(),
            jobs: JobFigures::of(machine).into_iter().map(JobJson::from).collect(),
        }
    }
}

impl<'a> StorageJson<'a> {
    fn of(StorageReport { health, growth, .. }: &'a StorageReport) -> Self {
        let copies = health.copies.iter().map(|(name, at)| CopyJson { name, complete_as_of_ms: at.map(|at| at.0) });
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

impl<'a> IssueJson<'a> {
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

impl<'a> ChangeJson<'a> {
    fn of(change: &'a Change) -> Self {
        Self { at_ms: change.at.0, who: &change.who, action: &change.action, details: &change.details }
    }
}
