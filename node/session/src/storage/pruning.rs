//! The state of retention and pruning, as shown by `cluster status`, `storage usage` and `storage prune`.

use node_host::human;
use protocol::{
    ids::RepositoryId,
    record::{Storage, StorageFlag},
    replicated::Usage,
    wire::{DomainPruning, PruningStatus, StoragePruning},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::command;

/// The part of `cluster status --json` about retention and pruning.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PruningJson {
    retention: bool,
    storages: Vec<StorageUsageJson>,
}

/// The usage of one storage.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StorageUsageJson {
    storage: String,
    scheduled: bool,
    domains: Vec<DomainUsageJson>,
}

/// The usage of one domain. The figures are null until it has been measured.
#[derive(Debug, Serialize, JsonSchema)]
struct DomainUsageJson {
    name: String,
    domain: String,
    measured_ms: Option<u64>,
    snapshots: Option<u64>,
    snapshots_forgotten: Option<u64>,
    snapshots_due: Option<u64>,
    bytes_stored: Option<u64>,
    bytes_live: Option<u64>,
    bytes_referenced: Option<u64>,
    bytes_forgotten: Option<u64>,
    bytes_freeable: Option<u64>,
    bytes_to_copy: Option<u64>,
    bytes_to_download: Option<u64>,
    bytes_unused: Option<u64>,
    bytes_pending: Option<u64>,
    bytes_unreadable: Option<u64>,
    blocked: Option<String>,
    running: bool,
    waiting_until_ms: Option<u64>,
    last_run: Option<LastRunJson>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct LastRunJson {
    at_ms: u64,
    snapshots_purged: u64,
    bytes_freed: u64,
    problem: Option<String>,
}

impl StorageUsageJson {
    /// Converts the state that the leader reports.
    pub fn new(storage: &StoragePruning) -> Self {
        Self {
            storage: storage.name.clone(),
            scheduled: storage.schedule.is_some(),
            domains: storage.domains.iter().map(domain_json).collect(),
        }
    }
}

fn domain_json(domain: &DomainPruning) -> DomainUsageJson {
    let figure = |figure: fn(&Usage) -> u64| domain.usage.as_ref().map(figure);
    DomainUsageJson {
        name: domain.name.clone(),
        domain: domain.domain.to_string(),
        measured_ms: figure(|usage| usage.at.0),
        snapshots: figure(|usage| usage.snapshots),
        snapshots_forgotten: figure(|usage| usage.snapshots_forgotten),
        snapshots_due: figure(|usage| usage.snapshots_due),
        bytes_stored: figure(|usage| usage.stored),
        bytes_live: figure(|usage| usage.live),
        bytes_referenced: figure(|usage| usage.referenced),
        bytes_forgotten: figure(|usage| usage.forgotten),
        bytes_freeable: figure(|usage| usage.freeable),
        bytes_to_copy: figure(|usage| usage.to_copy),
        bytes_to_download: figure(|usage| control::prune::repack_download_bytes(usage.to_copy)),
        bytes_unused: figure(|usage| usage.unused),
        bytes_pending: figure(|usage| usage.pending),
        bytes_unreadable: figure(|usage| usage.unreadable),
        blocked: domain.usage.as_ref().and_then(|usage| usage.blocked.clone()),
        running: domain.is_pruning,
        waiting_until_ms: domain.wait.and_then(|wait| wait.until).map(|until| until.0),
        last_run: domain.last.as_ref().map(|last| LastRunJson {
            at_ms: last.at.0,
            snapshots_purged: last.totals.snapshots,
            bytes_freed: last.totals.bytes_freed(),
            problem: last.problem.clone(),
        }),
    }
}

/// Returns the state of retention and pruning for JSON output.
pub fn status_json(status: &PruningStatus) -> PruningJson {
    PruningJson {
        retention: status.has_retention,
        storages: status.storages.iter().map(StorageUsageJson::new).collect(),
    }
}

/// Whether a storage can never be pruned.
pub fn is_archive(storages: &[Storage], repository: RepositoryId) -> bool {
    storages.iter().any(|storage| storage.repository == repository && storage.has_flag(StorageFlag::Archive))
}

/// Whether snapshots expire in a storage, and only the lack of weekly prunes keeps their space in use.
pub fn lacks_schedule(status: &PruningStatus, storage: &StoragePruning, storages: &[Storage]) -> bool {
    let is_off = storage.schedule.is_none() && !storage.domains.is_empty();
    is_off && status.has_retention && !is_archive(storages, storage.repository)
}

/// Describes retention and pruning in whole lines of text. `storages` identifies the archives, which cannot be pruned.
pub fn status_text(status: &PruningStatus, storages: &[Storage]) -> String {
    let mut lines = Vec::new();
    if !status.has_retention && status.storages.iter().any(|storage| !storage.domains.is_empty()) {
        lines.push(format!(
            "No retention is set, so every snapshot is kept. To set one: {}",
            command!("nuthatch policy set cluster --preset retention").as_written().line()
        ));
    }
    for storage in &status.storages {
        let StoragePruning { name, domains, .. } = storage;
        if status.has_retention && is_archive(storages, storage.repository) {
            lines.push(format!("{name:?} is an archive storage, which is never pruned, so no space is freed."));
        } else if lacks_schedule(status, storage, storages) {
            lines.push(format!(
                "Scheduled pruning is off for {name:?}, so no space is freed. To turn it on, run {}.",
                control::advice::Cure::EnablePrunes(name)
            ));
        }
        for domain in domains {
            if let Some(state) = domain_state(domain) {
                lines.push(format!("Pruning of {name:?}, domain {:?}: {state}.", domain.name));
            }
        }
    }
    lines.into_iter().map(|line: String| line + "\n").collect()
}

/// Describes the running prune of a domain, or else its last one.
fn domain_state(domain: &DomainPruning) -> Option<String> {
    let mut state = if domain.is_pruning
        && let Some((activity, count)) = activity(domain)
    {
        format!("{activity}{count}")
    } else {
        let last = domain.last.as_ref()?;
        let time = human::time(last.at);
        match &last.problem {
            Some(problem) => format!("the last run stopped at {time}: {problem}"),
            None => format!("the last run ended at {time} and freed {}", human::bytes(last.totals.bytes_freed())),
        }
    };
    if let Some(progress) = &domain.progress
        && let Some(error) = &progress.error
    {
        state += &format!("; it keeps failing: {error}");
    }
    Some(state)
}

/// The current activity in a domain, and a suffix such as ` (3 of 10)` that is empty without a total. Returns `None` if
/// no activity is reported.
pub fn activity(domain: &DomainPruning) -> Option<(String, String)> {
    let activity = match (domain.wait, &domain.progress) {
        _ if domain.is_reindexing => "rebuilding the index from the packs".into(),
        _ if domain.is_measuring => "measuring".into(),
        (Some(wait), _) => match wait.until {
            Some(until) => {
                format!("waiting until {} before deleting, so that running restores can finish", human::time(until))
            }
            None => {
                let backups = human::counted(wait.backups, "running backup");
                format!("waiting for {backups}, until {} at the latest", human::time(wait.backups_until))
            }
        },
        (None, Some(progress)) if progress.total > 0 => {
            let count = format!(" ({} of {})", human::count(progress.done), human::count(progress.total));
            return Some((progress.activity.clone(), count));
        }
        (None, progress) => {
            progress.as_ref().map(|reported| reported.activity.clone()).filter(|activity| !activity.is_empty())?
        }
    };
    Some((activity, String::new()))
}
