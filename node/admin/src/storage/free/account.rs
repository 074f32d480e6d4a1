//! Accounts for every byte that a storage uses.

use node_host::human;
use protocol::wire::{StorageHealth, StoragePruning};
use schemars::JsonSchema;
use serde::Serialize;

use super::{sum_over_domains, trash::TrashContents};

/// The shares of the used space, in bytes. No byte is in two of them.
#[derive(Serialize, JsonSchema)]
pub struct SpaceAccount {
    /// The data of the snapshots that retention keeps.
    pub kept: u64,
    /// The uploads of backups that are running or waiting.
    pub unfinished: u64,
    forgotten: u64,
    prunable: u64,
    unused: u64,
    unreadable: u64,
    /// Index segments, pack tables, and second instances of needed chunks.
    overhead: u64,
    trash: u64,
    /// The objects of other repositories in the same trash.
    foreign_trash: u64,
    /// Everything else on the disk. A full disk also counts the rest that no upload fits into.
    pub other: u64,
}

impl SpaceAccount {
    /// Divides the used space into shares. The overhead is the unexplained rest of the stored bytes, and `other` is the
    /// unexplained rest of the disk.
    pub fn new(measured: &StoragePruning, trash: &TrashContents, state: Option<&StorageHealth>) -> Self {
        let stored = sum_over_domains(measured, |usage| usage.stored);
        let disk = state.and_then(|state| state.space).filter(|space| !space.is_stated);
        let used = disk.map_or(0, |space| space.capacity.saturating_sub(space.free));
        let mut account = Self {
            kept: sum_over_domains(measured, |usage| usage.live),
            unfinished: sum_over_domains(measured, |usage| usage.pending),
            forgotten: sum_over_domains(measured, |usage| usage.forgotten),
            prunable: sum_over_domains(measured, |usage| usage.freeable),
            unused: sum_over_domains(measured, |usage| usage.unused),
            unreadable: sum_over_domains(measured, |usage| usage.unreadable),
            overhead: 0,
            trash: 0,
            foreign_trash: 0,
            other: 0,
        };
        account.overhead = stored.saturating_sub(account.total_bytes());
        account.trash = trash.own_bytes;
        account.foreign_trash = trash.foreign_bytes;
        account.other = used.saturating_sub(account.total_bytes());
        account
    }

    fn shares(&self) -> [(u64, &'static str); 10] {
        [
            (self.kept, "Snapshots that retention keeps"),
            (self.unfinished, "Uploads of running or waiting backups"),
            (self.forgotten, "Forgotten or expired snapshots"),
            (self.prunable, "Data that a prune would delete"),
            (self.unused, "Unused data in packs that are mostly needed"),
            (self.unreadable, "Packs that cannot be read"),
            (self.overhead, "The index and other overhead"),
            (self.trash, "The trash"),
            (self.foreign_trash, "The trash of other repositories"),
            (self.other, "Everything else on the disk"),
        ]
    }

    fn total_bytes(&self) -> u64 {
        self.shares().iter().map(|(bytes, _)| *bytes).fold(0, u64::saturating_add)
    }

    /// A table of the shares, largest first. None if nothing is used.
    pub fn text(&self) -> Option<String> {
        let mut shares = self.shares();
        shares.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        let used = shares.into_iter().filter(|(bytes, _)| *bytes > 0);
        let rows: Vec<_> = used.map(|(bytes, what)| vec![String::new(), human::bytes(bytes), what.into()]).collect();
        (!rows.is_empty())
            .then(|| format!("{} are in use:\n{}", human::bytes(self.total_bytes()), human::columns(&rows, &[1])))
    }
}
