//! The notes that follow a rebuild, its preview or its rehearsal.

use actors_operator::Remains;
use control::damage::Rescue;
use node_host::{human, text};
use node_session::{command, terminal::output::Output};

use super::{location, other_locations};
use crate::erase::erased_files_are_back;

/// Prints what the location lacks or has damaged, and which other locations may have more.
pub fn findings(remains: &Remains, output: Output) {
    let note = |note: &str| output.note(&format!("Note: {}", text::safe(note)));
    for warning in other_locations::warnings(remains) {
        output.note(&format!("Warning: {}", text::safe(&warning)));
    }
    if remains.was_rolled_back {
        note(
            "The lost orchestrators had been rolled back to an earlier state, and the rebuild continues the history \
             since then. Only --from-storage lists the snapshots that the rollback made them forget.",
        );
    }
    if let Some(oldest) = remains.absent.iter().map(|snapshot| snapshot.at).min() {
        note(&format!(
            "This location lacks {}, the oldest from {}. If another location turns up, --from-storage reads \
             them there. Otherwise back up the remaining machines soon.",
            human::counted(remains.absent.len() as u64, "snapshot"),
            human::time(oldest)
        ));
    }
    let unerased = remains.unerased();
    if !unerased.is_empty() {
        output.note(&format!("Warning: {}", erased_files_are_back(&unerased)));
    }
    for skipped in &remains.skipped {
        note(&format!("A newer ledger backup cannot be used: {skipped}"));
    }
    if !remains.damaged.is_empty() {
        note(&format!(
            "Up to {} made after the ledger backup cannot be read from the storage: {}. {}",
            human::counted(remains.damaged.len() as u64, "snapshot"),
            remains.damaged.join(", "),
            Rescue::OtherLocation
        ));
    }
}

/// Prints what the operator must check or do after a rebuild.
pub fn next_steps(remains: &Remains, known_keyset: u64, output: Output) {
    let note = |note: &str| output.note(&format!("Note: {}", text::safe(note)));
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
        human::time(remains.at)
    ));
    if let Some(moved) = &remains.moved {
        note(&format!(
            "The storage {} has moved, and all machines now use {}. If that is another provider, run {} with --adopt \
             to detect the upload headers that it needs.",
            moved.name,
            location(moved),
            command!("nuthatch storage add")
        ));
    }
    if remains.promoted.is_some() {
        note(&format!(
            "After a rebuild from a copy, add a new one with {}, and print the recovery kits again. Turn pruning on \
             with {} only when you have recovered the lost machines and found their newest files.",
            command!("nuthatch storage copy add"),
            command!("nuthatch storage prune --enable")
        ));
    }
    if remains.is_unmarked {
        note(&format!(
            "The storage's marker is missing or damaged, so the storage counts as unavailable. Run {} to write it \
             again, or to see what prevents that.",
            command!("nuthatch storage add --adopt")
        ));
    }
    if !remains.unknown.is_empty() {
        note(&format!(
            "{} enrolled after the ledger backup and must enroll again with a new data directory: {}. Keep the old \
             directory, because it has the keys of the existing snapshots.",
            human::counted(remains.unknown.len() as u64, "client"),
            remains.unknown.join(", ")
        ));
    }
    if !remains.succeeded.is_empty() {
        note(&format!(
            "These clients got new keys after the ledger backup and now have their old keys again: {}. For each, run \
             {} here, and {} on the machine that had the new keys. Then back it up. Snapshots made with the new keys \
             can only be read by id, with {}.",
            remains.succeeded.join(", "),
            command!("nuthatch token create --recover NAME --output token"),
            command!("nuthatch key rotate --new-kit --token-file token"),
            command!("nuthatch restore --from-storage")
        ));
    }
    if remains.same_credential {
        note(&format!(
            "The lost orchestrators had this credential too. Create a new one at the storage, set it with {}, and \
             disable the old one.",
            command!("nuthatch storage add --adopt")
        ));
    }
}

/// Names the command that each disk needs before it is updated again.
pub(super) fn disks(remains: &Remains, output: Output) {
    let copies = remains.others.iter().filter(|other| !other.was_primary).map(|other| &other.location);
    for disk in copies.filter(|copy| copy.settings.is_removable) {
        output.note(&format!("Note: {}", crate::storage::copy::adoption_note(disk)));
    }
}
