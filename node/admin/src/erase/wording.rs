//! The phrases with which an erasure and a takeover name snapshots and locations.

use std::collections::BTreeSet;

use node_host::human;
use node_session::command;
use protocol::{record::Location, replicated::SnapshotRecord, wire::ReviewedSnapshot};

/// The snapshots that a sentence names. The rest are counted.
const NAMED_MAX: usize = 10;

pub(super) fn quoted_names(locations: &[&Location]) -> String {
    let names: Vec<String> = locations.iter().map(|location| format!("{:?}", location.storage.name)).collect();
    names.join(", ")
}

/// Counts snapshots, and names the newest with their times.
pub(crate) fn describe_snapshots(snapshots: &[&ReviewedSnapshot]) -> String {
    let mut records: Vec<&SnapshotRecord> = snapshots.iter().map(|snapshot| &snapshot.record).collect();
    records.sort_by_key(|record| (!record.commit.complete, std::cmp::Reverse(record.taken_at())));
    let name = |record: &&SnapshotRecord| {
        let kind = if record.commit.complete { "" } else { ", partial" };
        format!("{} of {}{kind}", record.id.short(), human::time(record.taken_at()))
    };
    let mut named: Vec<String> = records.iter().take(NAMED_MAX).map(name).collect();
    if records.len() > NAMED_MAX {
        named.push("and more".into());
    }
    format!("{} ({})", human::counted(records.len() as u64, "snapshot"), named.join("; "))
}

/// The warning of a rebuild, a promotion or a refill that lists the originals of rewritten snapshots.
pub(crate) fn erased_files_warning(originals: &[SnapshotRecord]) -> String {
    let clients: BTreeSet<String> = originals.iter().map(|original| original.client.short()).collect();
    let machines = if clients.len() == 1 { "machine" } else { "machines" };
    format!(
        "Files that a rewrite had removed are back in {}. To erase them, run {} again on the {machines} {}.",
        human::counted(originals.len() as u64, "listed snapshot"),
        command!("nuthatch snapshot rewrite").as_written(),
        Vec::from_iter(clients).join(", ")
    )
}
