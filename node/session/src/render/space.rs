//! The space of a storage and the age of its copies, in text and in JSON.

use control::{cluster_health::space::forecast_phrase, locks};
use node_host::{human, text::escape_controls};
use protocol::{time::UnixMillis, wire::StorageHealth};
use schemars::JsonSchema;
use serde::Serialize;

/// The width of the gauge in characters.
const GAUGE_WIDTH: usize = 20;

/// The space of a storage. All but `full` are null if they are unknown.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SpaceJson {
    bytes_capacity: Option<u64>,
    bytes_free: Option<u64>,
    full: bool,
    days_until_full: Option<u64>,
}

impl SpaceJson {
    /// The figures of a storage.
    pub fn of(storage: &StorageHealth) -> Self {
        Self {
            bytes_capacity: storage.space.map(|space| space.capacity),
            bytes_free: storage.space.map(|space| space.free),
            full: storage.is_full,
            days_until_full: storage.space.and_then(|space| space.days_left()),
        }
    }
}

/// The renewed locks of a primary or a copy.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockJson {
    name: String,
    period_days: u32,
    /// The end of the earliest lock that was last read. It is null if an object has no lock.
    locked_until_ms: Option<u64>,
}

impl LockJson {
    /// One for each location of the storage that renews its locks.
    pub fn all(storage: &StorageHealth) -> Vec<Self> {
        let mut all = Vec::new();
        for (name, status) in &storage.locks {
            all.push(Self {
                name: name.clone(),
                period_days: status.period_days,
                locked_until_ms: status.until.map(|at| at.0),
            });
        }
        all
    }
}

/// The space as a phrase, such as `62% of 2.00 TB used, 760 GB free; full in about 41 days`.
pub fn summary(storage: &StorageHealth) -> String {
    let Some(space) = storage.space else {
        return format!("{} stored; its capacity is unknown", human::bytes(storage.stored));
    };
    let capacity = human::bytes(space.capacity);
    let free = human::bytes(space.free);
    if space.free == 0 {
        return format!("full, with a capacity of {capacity}");
    }
    let forecast = forecast_phrase(&space).map(|phrase| format!("; {phrase}")).unwrap_or_default();
    format!("{}% of {capacity} used, {free} free{forecast}", space.percent_used())
}

/// One line with the storage's name, a gauge and the summary.
pub fn line(storage: &StorageHealth) -> String {
    let gauge = storage.space.map(|space| {
        let used = space.percent_used() as usize * GAUGE_WIDTH / 100;
        format!("[{}{}] ", "#".repeat(used), ".".repeat(GAUGE_WIDTH - used))
    });
    format!("Storage {}: {}{}.", escape_controls(&storage.name), gauge.unwrap_or_default(), summary(storage))
}

/// One line for each copy of the storage, with its age, and one for each location that renews its locks.
pub fn copy_lines(storage: &StorageHealth, now: UnixMillis) -> Vec<String> {
    let age = |at: &UnixMillis| human::rough_duration(now.millis_since(*at));
    let line = |(name, complete): &(String, Option<UnixMillis>)| match (complete, storage.incomplete_copy(name)) {
        (Some(at), _) => format!("  The copy {} has all backups until {} ago.", escape_controls(name), age(at)),
        (None, Some(shortfall)) => format!(
            "  The copy {} is not complete. Its last round was {} ago, and it cannot restore {} from before then.",
            escape_controls(name),
            age(&shortfall.began),
            human::counted(shortfall.snapshots, "snapshot")
        ),
        (None, None) => format!("  The copy {} is not known to be complete.", escape_controls(name)),
    };
    let mut lines: Vec<String> = storage.copies.iter().map(line).collect();
    for (name, status) in &storage.locks {
        lines.push(format!("  {}", locks::sentence(&escape_controls(name), status, now, human::time)));
    }
    lines
}
