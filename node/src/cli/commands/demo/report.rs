//! The demo's measurements, as a table and as JSON.

use std::time::Duration;

use node_host::human;
use node_s3::client::{ProbeResult, ProbeVerdict, UNSIGNED_HEADERS_CHECK};
use node_session::{error::ErrorCode, storage::probe::ProbeResultJson};
use protocol::format::manifest::BackupStats;
use repo::{FileProblems, RestoreOutcome, VerifyReport};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    compare::{PathFindings, RestoreComparison},
    loss::KilledOrchestrator,
    prune::DemoPrune,
    stage::KeptCluster,
};

const FAILURE_MESSAGE: &str = "The demo failed at least one check; the report has the details.";
/// Names that the table shows.
const SHOWN_MAX: usize = 10;

/// One backup.
pub struct DemoBackup {
    pub stats: BackupStats,
    /// The files that it could not read.
    pub problems: FileProblems,
    pub took: Duration,
}

/// Everything that was measured.
pub struct DemoResults {
    /// A description of the source.
    pub source: String,
    /// The first backup, during which an orchestrator was lost.
    pub first_backup: DemoBackup,
    /// The second, after a small change.
    pub second_backup: DemoBackup,
    /// The killed orchestrator.
    pub killed: Option<KilledOrchestrator>,
    /// From the kill to the first answer of another orchestrator.
    pub failover: Option<Duration>,
    /// The orchestrator that the client ended with.
    pub last_orchestrator: Option<String>,
    pub restored: RestoreOutcome,
    pub restore_took: Duration,
    pub comparison: RestoreComparison,
    /// The error message, if the spent token was refused.
    pub token_refusal: Option<String>,
    /// The result of verifying all stored data.
    pub verified: VerifyReport,
    /// Bytes that the client sent to orchestrators in all of this, on the wire.
    pub bytes_via_orchestrators: u64,
    /// The results of the probe of the user's storage.
    pub storage_findings: Vec<ProbeResult>,
    /// The prune, which runs only on the user's storage.
    pub pruned: Option<DemoPrune>,
}

impl DemoResults {
    fn is_identical(&self) -> bool {
        self.comparison.differences.count == 0 && self.comparison.entries > 0
    }

    fn bytes_stored(&self) -> u64 {
        self.first_backup.stats.bytes_stored + self.second_backup.stats.bytes_stored
    }

    /// The findings that rule the storage out. The copy weakness does not: it depends on the key, and a trial is often
    /// run with the owner's.
    fn storage_faults(&self) -> impl Iterator<Item = &ProbeResult> {
        let findings = self.storage_findings.iter();
        findings.filter(|finding| finding.verdict == ProbeVerdict::Bad && finding.check != UNSIGNED_HEADERS_CHECK)
    }

    /// Whether all went as it should.
    pub fn has_passed(&self) -> bool {
        self.is_identical()
            && self.storage_faults().next().is_none()
            && self.killed.is_some()
            && self.failover.is_some()
            && self.token_refusal.is_some()
            && self.verified.damages_count == 0
            && self.restored.problems.count == 0
    }

    /// The JSON output.
    pub fn json<'a>(&'a self, kept: Option<&'a KeptCluster>) -> DemoReport<'a> {
        let first = &self.first_backup.stats;
        let second = &self.second_backup.stats;
        DemoReport {
            ok: self.has_passed(),
            code: (!self.has_passed()).then_some(ErrorCode::Internal.as_str()),
            message: (!self.has_passed()).then(|| self.conclusion()),
            identical: self.is_identical(),
            orchestrator_killed: self.killed.is_some(),
            token_reuse_refused: self.token_refusal.is_some(),
            files: second.files,
            directories: second.directories,
            bytes_source: second.bytes_source,
            bytes_read: first.bytes_read + second.bytes_read,
            bytes_stored: self.bytes_stored(),
            bytes_via_orchestrators: self.bytes_via_orchestrators,
            failover_ms: self.failover.map(|failover| failover.as_millis() as u64),
            killed_after_bytes_stored: self.killed.as_ref().map(|loss| loss.bytes_stored),
            first: backup_json(&self.first_backup),
            second: backup_json(&self.second_backup),
            restore_seconds: self.restore_took.as_secs_f64(),
            restore_problems: self.restored.problems.count,
            entries_compared: self.comparison.entries,
            bytes_compared: self.comparison.bytes,
            differences: self.comparison.differences.count,
            difference_list: paths_json(&self.comparison.differences),
            excluded: self.comparison.excluded.count,
            excluded_list: paths_json(&self.comparison.excluded),
            verify_damages: self.verified.damages_count,
            storage_checks: self.storage_findings.iter().map(ProbeResultJson::new).collect(),
            objects_pruned: self.pruned.as_ref().and_then(|pruned| pruned.as_ref().ok()).map(|work| work.objects),
            kept,
        }
    }

    /// The text output.
    pub fn table(&self) -> String {
        let first = &self.first_backup;
        let second = &self.second_backup;
        let both = |name: &str, cell: fn(&DemoBackup) -> String| vec![name.into(), cell(first), cell(second)];
        let rows = [
            vec![String::new(), "first backup".into(), "after a change".into()],
            both("files", |backup| human::count(backup.stats.files)),
            both("  unchanged", |backup| human::count(backup.stats.files_unchanged)),
            both("size", |backup| human::bytes(backup.stats.bytes_source)),
            both("read", |backup| human::bytes(backup.stats.bytes_read)),
            both("  new data", |backup| human::bytes(backup.stats.bytes_new)),
            both("stored", |backup| human::bytes(backup.stats.bytes_stored)),
            both("  share of size", |backup| human::percent(backup.stats.bytes_stored, backup.stats.bytes_source)),
            both("time", |backup| human::seconds(backup.took.as_secs_f64())),
            both("  throughput", |backup| human::speed(backup.stats.bytes_source, backup.took.as_secs_f64())),
            both("unreadable files", |backup| human::count(backup.problems.count)),
        ];
        let mut text = format!("\n{}\n\n{}\n", self.source, human::columns(&rows, &[1, 2]));
        text.push_str(&human::columns(&self.check_rows(), &[]));
        for (title, names) in
            [("Differences", &self.comparison.differences), ("Not compared", &self.comparison.excluded)]
        {
            if names.count > 0 {
                text.push_str(&format!("\n{title}: {}\n", human::count(names.count)));
            }
            for (path, reason) in names.named.iter().take(SHOWN_MAX) {
                text.push_str(&format!("  {path}: {reason}\n"));
            }
        }
        for problem in self.restored.problems.listed.iter().take(SHOWN_MAX) {
            text.push_str(&format!("  not restored: {}: {}\n", problem.path, problem.reason));
        }
        text.push_str(&format!("\n{}\n", self.conclusion()));
        text
    }

    fn conclusion(&self) -> String {
        if let Some(fault) = self.storage_faults().next() {
            return format!("Do not use this bucket as it is. {} {}", fault.observation, fault.consequence);
        }
        let risks = self.storage_findings.iter().filter(|finding| finding.verdict >= ProbeVerdict::Warning);
        let risks: Vec<&str> = risks.map(|finding| finding.check).collect();
        if !self.has_passed() {
            FAILURE_MESSAGE.into()
        } else if risks.is_empty() {
            "All checks passed.".into()
        } else {
            format!("Backups work on this storage, with the risks that are explained above: {}.", risks.join(", "))
        }
    }

    fn check_rows(&self) -> Vec<Vec<String>> {
        let lost = match &self.killed {
            Some(loss) => {
                format!("{} at {}, after {} had been stored", loss.name, loss.address, human::bytes(loss.bytes_stored))
            }
            None => "none: the client was not connected at that moment".into(),
        };
        let went_on = match (&self.failover, &self.last_orchestrator) {
            (Some(took), Some(name)) => format!("to {name} in {:.2} s", took.as_secs_f64()),
            _ => "not observed".into(),
        };
        let share = human::percent(self.bytes_via_orchestrators, self.bytes_stored());
        let comparison = &self.comparison;
        let verdict = if self.is_identical() { "identical" } else { "NOT identical" };
        let damages = match self.verified.damages_count {
            0 => format!("no damage; {} read and decrypted", human::bytes(self.verified.bytes_read)),
            count => format!("{} DAMAGED", human::count(count)),
        };
        let pruned = self.pruned.as_ref().map(|pruned| match pruned {
            Ok(work) => format!("{} deleted", human::counted(work.objects, "object")),
            Err(refusal) => format!("not possible: {refusal}"),
        });
        [
            ("orchestrator killed", lost),
            ("client failed over", went_on),
            (
                "sent to orchestrators",
                format!("{}, {share} of the stored data", human::bytes(self.bytes_via_orchestrators)),
            ),
            (
                "restored",
                format!(
                    "{} in {} ({})",
                    human::bytes(self.restored.bytes),
                    human::seconds(self.restore_took.as_secs_f64()),
                    human::speed(self.restored.bytes, self.restore_took.as_secs_f64())
                ),
            ),
            (
                "compared",
                format!(
                    "{verdict}: {}, {}",
                    human::counted(comparison.entries, "path"),
                    human::bytes(comparison.bytes)
                ),
            ),
            ("verified", damages),
            ("token reuse", self.token_refusal.as_ref().map_or_else(|| "NOT refused".into(), |_| "refused".into())),
        ]
        .into_iter()
        .chain(pruned.map(|text| ("pruned", text)))
        .map(|(name, value)| vec![name.into(), value])
        .collect()
    }
}

/// The demo's JSON output. It sets `ok` itself, because a demo that fails a check still has measurements.
#[derive(Serialize, JsonSchema)]
pub struct DemoReport<'a> {
    ok: bool,
    code: Option<&'a str>,
    message: Option<String>,
    identical: bool,
    orchestrator_killed: bool,
    token_reuse_refused: bool,
    files: u64,
    directories: u64,
    bytes_source: u64,
    bytes_read: u64,
    bytes_stored: u64,
    bytes_via_orchestrators: u64,
    failover_ms: Option<u64>,
    killed_after_bytes_stored: Option<u64>,
    first: DemoBackupJson,
    second: DemoBackupJson,
    restore_seconds: f64,
    restore_problems: u64,
    entries_compared: u64,
    bytes_compared: u64,
    differences: u64,
    difference_list: Vec<DemoPathJson<'a>>,
    excluded: u64,
    excluded_list: Vec<DemoPathJson<'a>>,
    verify_damages: u64,
    storage_checks: Vec<ProbeResultJson>,
    objects_pruned: Option<u64>,
    #[serde(flatten)]
    kept: Option<&'a KeptCluster>,
}

#[derive(Serialize, JsonSchema)]
struct DemoBackupJson {
    files: u64,
    files_unchanged: u64,
    bytes_source: u64,
    bytes_read: u64,
    bytes_new: u64,
    bytes_stored: u64,
    seconds: f64,
    problems: u64,
}

#[derive(Serialize, JsonSchema)]
struct DemoPathJson<'a> {
    path: &'a str,
    reason: &'a str,
}

fn backup_json(DemoBackup { stats, problems, took }: &DemoBackup) -> DemoBackupJson {
    DemoBackupJson {
        files: stats.files,
        files_unchanged: stats.files_unchanged,
        bytes_source: stats.bytes_source,
        bytes_read: stats.bytes_read,
        bytes_new: stats.bytes_new,
        bytes_stored: stats.bytes_stored,
        seconds: took.as_secs_f64(),
        problems: problems.count,
    }
}

fn paths_json(names: &PathFindings) -> Vec<DemoPathJson<'_>> {
    names.named.iter().map(|(path, reason)| DemoPathJson { path, reason }).collect()
}
