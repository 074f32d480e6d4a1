//! The phrases with which an erasure and a takeover name snapshots and locations.

use std::collections::BTreeSet;

use actors_operator::ClientRelisting;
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
    describe_erased_files("are", originals)
}

/// The notes of a promotion or a refill about the purged snapshots that it has listed again.
pub(crate) fn relisting_notes(relistings: &[ClientRelisting]) -> Vec<String> {
    let mut notes = Vec::new();
    let expired: Vec<SnapshotRecord> = relistings.iter().flat_map(|plan| plan.possibly_unerased.clone()).collect();
    if !expired.is_empty() {
        notes.push(format!("Warning: {}", describe_erased_files("may be", &expired)));
    }
    for plan in relistings.iter().filter(|plan| !plan.purged.is_empty()) {
        let client = plan.client.short();
        let unpin =
            command!("nuthatch snapshot unpin --client {}", client).args(plan.purged.iter().map(|id| id.short()));
        notes.push(format!(
            "Note: Purged snapshots of the machine {client} are listed again. They are pinned, so that a later rebuild \
             keeps them. When you no longer need them, run {unpin}."
        ));
    }
    notes
}

fn describe_erased_files(verb: &str, originals: &[SnapshotRecord]) -> String {
    let clients: BTreeSet<String> = originals.iter().map(|original| original.client.short()).collect();
    let machines = if clients.len() == 1 { "machine" } else { "machines" };
    format!(
        "Files that a rewrite had removed {verb} back in {}. To erase them, run {} again on the {machines} {}.",
        human::counted(originals.len() as u64, "listed snapshot"),
        command!("nuthatch snapshot rewrite").as_written(),
        Vec::from_iter(clients).join(", ")
    )
}
