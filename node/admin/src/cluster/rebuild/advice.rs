//! The notes that follow a rebuild, its preview or its rehearsal.

use actors_operator::RecoveredCluster;
use control::damage::Rescue;
use node_host::{human, text};
use node_session::{command, terminal::output::CommandOutput};

use super::{other_locations, storage_address};
use crate::erase::erased_files_warning;

/// Prints what the location lacks or has damaged, and which other locations may have more.
pub fn print_findings(remains: &RecoveredCluster, output: CommandOutput) {
    let note = |note: &str| output.note(&format!("Note: {}", text::escape_controls(note)));
    for warning in other_locations::staleness_warnings(remains) {
        output.note(&format!("Warning: {}", text::escape_controls(&warning)));
    }
    if remains.was_rolled_back {
        note(
            "The lost orchestrators had been rolled back to an earlier state, and the rebuild continues the history \
             since then. Only --from-storage lists the snapshots that the rollback made them forget.",
        );
    }
    if let Some(oldest) = remains.absent_snapshots.iter().map(|snapshot| snapshot.at).min() {
        note(&format!(
            "This location lacks {}, the oldest from {}. If another location turns up, --from-storage reads \
             them there. Otherwise back up the remaining machines soon.",
            human::counted(remains.absent_snapshots.len() as u64, "snapshot"),
            human::time(oldest)
        ));
    }
    let unerased = remains.listed_originals();
    if !unerased.is_empty() {
        output.note(&format!("Warning: {}", erased_files_warning(&unerased)));
    }
    for skipped in &remains.skipped_backups {
        note(&format!("A newer ledger backup cannot be used: {skipped}"));
    }
    if !remains.damaged_commits.is_empty() {
        note(&format!(
            "Up to {} made after the ledger backup cannot be read from the storage: {}. {}",
            human::counted(remains.damaged_commits.len() as u64, "snapshot"),
            remains.damaged_commits.join(", "),
            Rescue::OtherLocation
        ));
    }
}

/// Prints what the operator must check or do after a rebuild.
pub fn print_next_steps(remains: &RecoveredCluster, known_keyset: u64, output: CommandOutput) {
    let note = |note: &str| output.note(&format!("Note: {}", text::escape_controls(note)));
    let backup_keyset = remains.keyset.0;
    if backup_keyset < known_keyset {
        note(&format!(
            "The ledger backup has keyset {backup_keyset}, but this machine knows keyset {known_keyset}. Run {} to \
             check that no removed admin is back.",
            command!("nuthatch admin list")
        ));
    }
    note(&format!(
        "Clients that were revoked after {} are valid again, so revoke them again, and repeat later changes of \
         admins, the root key, domain secrets and the recovery key. Never restart the lost \
         orchestrators, because they would form a second cluster. Disable the storage credential that they had.",
        human::time(remains.backed_up_at)
    ));
    if let Some(moved) = &remains.moved_storage {
        note(&format!(
            "The storage {} has moved, and all machines now use {}. If that is another provider, run {} with --adopt \
             to detect the upload headers that it needs.",
            moved.name,
            storage_address(moved),
            command!("nuthatch storage add")
        ));
    }
    if remains.promoted_storage.is_some() {
        note(&format!(
            "After a rebuild from a copy, add a new one with {}, and print the recovery kits again.",
            command!("nuthatch storage copy add")
        ));
    }
    if remains.is_unmarked {
        note(&format!(
            "The storage's marker is missing or damaged, so the storage counts as unavailable. Run {} to write it \
             again, or to see what prevents that.",
            command!("nuthatch storage add --adopt")
        ));
    }
    print_client_steps(remains, output);
    if remains.has_same_credential {
        note(&format!(
            "The lost orchestrators had this credential too. Create a new one at the storage, set it with {}, and \
             disable the old one.",
            command!("nuthatch storage add --adopt")
        ));
    }
}

/// Prints the steps for the clients whose keys are newer than the ledger backup.
pub fn print_client_steps(remains: &RecoveredCluster, output: CommandOutput) {
    let note = |note: &str| output.note(&format!("Note: {}", text::escape_controls(note)));
    if !remains.unknown_clients.is_empty() {
        note(&format!(
            "{} enrolled after the ledger backup and must enroll again with a new data directory: {}. Keep the old \
             directory, because it has the keys of the existing snapshots.",
            human::counted(remains.unknown_clients.len() as u64, "client"),
            remains.unknown_clients.join(", ")
        ));
    }
    if !remains.rekeyed_clients.is_empty() {
        note(&format!(
            "These clients got new keys after the ledger backup and now have their old keys again: {}. For each, run \
             {} here, and {} on the machine that had the new keys. Then back it up. Snapshots made with the new keys \
             can only be read by id, with {}.",
            remains.rekeyed_clients.join(", "),
            command!("nuthatch token create --recover NAME --output token"),
            command!("nuthatch key rotate --new-kit --token-file token"),
            command!("nuthatch restore --from-storage")
        ));
    }
}

/// Names the command that each disk needs before it is updated again.
pub(super) fn print_disk_advice(remains: &RecoveredCluster, output: CommandOutput) {
    let copies = remains.other_locations.iter().filter(|other| !other.was_primary).map(|other| &other.location);
    for disk in copies.filter(|copy| copy.settings.is_removable) {
        output.note(&format!("Note: {}", crate::storage::copy::adoption_note(disk)));
    }
}
