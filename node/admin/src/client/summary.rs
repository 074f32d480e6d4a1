//! The description of a client that `client list` and `client show` share, as JSON and as table cells.

use control::{health::verdict::MachineVerdict, next_run::NextRun, policy::reported_system};
use node_host::human;
use node_session::render::{
    activity::{self, RestoringJson, RunningJson},
    check::CheckJson,
    jobs::{self, JobJson},
};
use protocol::{
    replicated::{HealthIssue, Machine, Ownership},
    time::UnixMillis,
    wire::{ClientStatus, Health},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::shares::ClientShareJson;

#[derive(Serialize, JsonSchema)]
pub(super) struct ClientSummaryJson {
    name: String,
    client: String,
    domain: String,
    tags: Vec<String>,
    enrolled_ms: u64,
    revoked: bool,
    recoverable: bool,
    has_kit: bool,
    escrow: Option<String>,
    owner: &'static str,
    generation: u32,
    connected: bool,
    snapshots: u64,
    newest_ms: Option<u64>,
    lease: Option<String>,
    machines: Vec<CloneJson>,
    was: Option<String>,
    health: Option<String>,
    protected: bool,
    last_good_ms: Option<u64>,
    concerns: Vec<HealthIssueJson>,
    sure: Option<&'static str>,
    snapshots_lacking: Option<u64>,
    overdue_secs: Option<u64>,
    next_run_ms: Option<u64>,
    reported_ms: Option<u64>,
    policy: Option<u64>,
    agent: Option<String>,
    system: Option<String>,
    silenced_until_ms: Option<u64>,
    newest_copied_ms: Option<u64>,
    /// The last passed check of each location, newest first.
    passed_checks: Vec<CheckJson>,
    running: Option<RunningJson>,
    restoring: Option<RestoringJson>,
    /// Empty for a machine without named jobs.
    jobs: Vec<JobJson>,
    /// Its open shares.
    shares: Vec<ClientShareJson>,
}

#[derive(Serialize, JsonSchema)]
struct CloneJson {
    host: String,
    since_ms: u64,
    seen_ms: u64,
}

#[derive(Serialize, JsonSchema)]
struct HealthIssueJson {
    kind: String,
    severity: &'static str,
    text: String,
    advice: String,
}

impl ClientSummaryJson {
    pub(super) fn of(client: &ClientStatus) -> Self {
        let enrollment = &client.enrollment;
        let custody = client.custody.unwrap_or_default();
        let health = client.health.as_ref();
        let verdict = MachineVerdict::of_client(client);
        let report = health.and_then(|health| health.report.as_ref());
        let reported_at = report.map(|(at, _)| *at);
        let report = report.map(|(_, report)| report);
        let issues = health.map(|health| health.issues.as_slice()).unwrap_or_default();
        let jobs = health.map(Health::jobs).unwrap_or_default();
        Self {
            name: enrollment.name.clone(),
            client: enrollment.client.to_string(),
            domain: enrollment.domain.to_string(),
            tags: effective_tags(client),
            enrolled_ms: enrollment.at.0,
            revoked: client.revoked,
            recoverable: !client.is_permanently_revoked(),
            has_kit: custody.kit_kept,
            escrow: custody.escrow.map(|key| key.to_string()),
            owner: owner_word(client),
            generation: custody.generation,
            connected: client.connected,
            snapshots: client.snapshots,
            newest_ms: client.newest.map(|newest| newest.0),
            lease: client.lease.map(|lease| lease.to_string()),
            machines: client.machines.iter().map(CloneJson::of).collect(),
            was: enrollment.former.map(|former| former.client.to_string()),
            health: health.map(|_| verdict.name().to_owned()),
            protected: verdict.is_protected,
            last_good_ms: verdict.last_good.time().map(|at| at.0),
            concerns: issues.iter().map(HealthIssueJson::of).collect(),
            sure: health.and_then(attestation_word),
            snapshots_lacking: health.map(|health| health.lacking),
            overdue_secs: health.and_then(|health| health.overdue_secs),
            next_run_ms: health.and_then(|health| NextRun::of_health(health).at).map(|at| at.0),
            reported_ms: reported_at.map(|at| at.0),
            policy: report.map(|report| report.policy),
            agent: report.map(|report| report.agent.clone()),
            system: report.and_then(|report| report.system()).map(|system| system.name().to_lowercase()),
            silenced_until_ms: health.and_then(|health| health.silence.as_ref()).map(|silence| silence.until.0),
            newest_copied_ms: health.and_then(|health| health.newest_copied).flatten().map(|at| at.0),
            passed_checks: client.passed_checks().iter().map(CheckJson::from).collect(),
            running: health.and_then(running_backup),
            restoring: health.and_then(|health| health.restoring).map(RestoringJson::from),
            jobs: jobs.iter().map(JobJson::from).collect(),
            shares: client.shares.iter().copied().map(ClientShareJson::from).collect(),
        }
    }
}

impl CloneJson {
    fn of(machine: &Machine) -> Self {
        Self { host: machine.host.clone(), since_ms: machine.since.0, seen_ms: machine.seen.0 }
    }
}

impl HealthIssueJson {
    fn of(issue: &HealthIssue) -> Self {
        Self {
            kind: issue.kind.to_string(),
            severity: issue.severity.name(),
            text: issue.text.clone(),
            advice: issue.advice.clone(),
        }
    }
}

fn running_backup(health: &Health) -> Option<RunningJson> {
    Some(RunningJson::new(health.running?, health.backup_rate))
}

/// `present` if the newest snapshot was attested, and otherwise `stored`.
fn attestation_word(health: &Health) -> Option<&'static str> {
    health.newest.map(|_| if health.is_present { "present" } else { "stored" })
}

/// The cells for the client's health, its newest snapshot and its next backup.
pub(super) fn health_cells(client: &ClientStatus, now: UnixMillis) -> [String; 3] {
    let Some(health) = &client.health else {
        return ["-".into(), client.newest.map_or_else(|| "-".into(), human::time), "-".into()];
    };
    let newest = health.newest.map_or_else(|| "-".into(), |at| age_text(at, now));
    let verdict = MachineVerdict::of(health);
    let manual = if verdict.is_manual { " (manual)" } else { "" };
    let silenced = if verdict.is_silenced { ", silenced" } else { "" };
    let jobs = match &jobs::names_in_state(&health.jobs(), verdict.name())[..] {
        [] => String::new(),
        [only] => format!(" (job {only})"),
        [first, second] => format!(" (jobs {first}, {second})"),
        many => format!(" ({} jobs)", many.len()),
    };
    [format!("{}{jobs}{manual}{silenced}", verdict.name()), newest, activity::next_backup(client, now)]
}

/// The age of the client's newest snapshot in a copy. None if the cluster has no copy.
pub(super) fn copied_cell(client: &ClientStatus, now: UnixMillis) -> Option<String> {
    Some(client.health.as_ref()?.newest_copied?.map_or_else(|| "none".into(), |at| age_text(at, now)))
}

fn age_text(at: UnixMillis, now: UnixMillis) -> String {
    format!("{} ago", human::rough_duration(now.millis_since(at)))
}

/// The client's tags, including the changes that its own policy makes.
pub fn effective_tags(client: &ClientStatus) -> Vec<String> {
    client.health.as_ref().map_or_else(|| client.enrollment.tags.clone(), |health| health.tags.clone())
}

/// The name of the operating system that the client has reported.
pub fn system_name(client: &ClientStatus) -> Option<String> {
    reported_system(client).map(|system| system.name().to_owned())
}

/// The state of the enrollment, as lists show it.
pub fn state_word(client: &ClientStatus) -> &'static str {
    if client.revoked && client.is_permanently_revoked() {
        "revoked"
    } else if client.revoked {
        "keys revoked"
    } else if !client.machines.is_empty() {
        "several machines"
    } else if client.lease.is_some() {
        "backing up"
    } else if client.connected {
        "connected"
    } else {
        "offline"
    }
}

/// The owner of the machine, as lists show it.
pub fn owner_word(client: &ClientStatus) -> &'static str {
    match client.custody.unwrap_or_default().ownership {
        Ownership::Personal => "personal",
        Ownership::Company => "company",
    }
}
