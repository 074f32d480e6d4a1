//! Missing and unreadable commits in a client's chain, and the notes that report them.

use std::{collections::BTreeSet, ops::RangeInclusive};

use actors_client::StorageReader;
use node_host::human;
use repo::{DamageImpact, ReportedDamage};

use crate::{error::CliError, terminal::output::CommandOutput};

/// The most sequence numbers of missing snapshots that JSON output lists.
const MISSING_LISTED_MAX: usize = 1000;

/// Irregularities in a client's chain of commits. They are visible only when reading directly from a storage.
#[derive(Debug, Default)]
pub struct ChainGaps {
    missing: Vec<RangeInclusive<u64>>,
    damaged: Vec<(String, CliError)>,
    /// Those of `damaged` that are unreadable only because they need newer keys. A caution reports them.
    under_newer_keys: BTreeSet<String>,
    /// The number of commits that the cluster has lost together with their keys.
    orphaned_count: usize,
}

impl ChainGaps {
    pub(super) fn of(reader: &StorageReader) -> Self {
        let damaged = reader.damaged().iter().map(|(key, error)| (key.to_string(), CliError::from(error.clone())));
        Self {
            missing: reader.chain().missing_sequences.clone(),
            damaged: damaged.collect(),
            under_newer_keys: reader.needing_newer_keys().map(ToString::to_string).collect(),
            orphaned_count: reader.orphaned().len(),
        }
    }

    /// The first sequence numbers of the snapshots that are missing from the storage.
    pub fn missing(&self) -> Vec<u64> {
        self.missing.iter().cloned().flatten().take(MISSING_LISTED_MAX).collect()
    }

    /// The commit objects in the storage that cannot be read, each with the reason.
    pub fn damaged(&self) -> impl Iterator<Item = (&str, &CliError)> {
        self.damaged.iter().map(|(object, error)| (&**object, error))
    }

    /// The number of snapshots that only newer keys open. They are not damaged.
    pub fn needing_newer_keys(&self) -> u64 {
        self.under_newer_keys.len() as u64
    }

    /// The commit objects that newer keys would not open either.
    fn corrupt(&self) -> impl Iterator<Item = (&str, &CliError)> {
        self.damaged().filter(|(object, _)| !self.under_newer_keys.contains(*object))
    }

    /// The missing and the damaged snapshots, as findings of a verification.
    pub fn as_damage(&self) -> impl Iterator<Item = ReportedDamage> {
        let damage =
            |object, reason| ReportedDamage { object, reason, impact: DamageImpact::Snapshot, files: Vec::new() };
        // The sequence number of a damaged commit is unknown, so it also counts as missing.
        let missing = self.missing_text().filter(|(count, _)| *count > self.damaged.len() as u64);
        let missing = missing
            .map(|(_, numbers)| damage(format!("snapshot number {numbers}"), "it is missing from the storage".into()));
        self.corrupt().map(move |(object, error)| damage(object.to_owned(), error.message.clone())).chain(missing)
    }

    pub(super) fn report(&self, output: CommandOutput) {
        for (object, error) in self.corrupt() {
            output.note(&format!("Note: a snapshot cannot be read: {object}: {}", error.message));
        }
        if self.orphaned_count > 0 {
            output.note(&format!(
                "Note: these keys do not open {} that the cluster lost in a rebuild or a rollback. Only the recovery \
                 kit of that time does. The other snapshots are not affected.",
                human::counted(self.orphaned_count as u64, "backup")
            ));
        }
        if let Some((count, numbers)) = self.missing_text() {
            output.note(&format!(
                "Note: {} {} missing from the storage: number {numbers}.",
                human::counted(count, "snapshot"),
                if count == 1 { "is" } else { "are" },
            ));
        }
        if self.damaged.len() > self.under_newer_keys.len() || !self.missing.is_empty() {
            output.note(&control::damage::Rescue::OtherLocation.to_string());
        }
    }

    /// The count and the sequence numbers of the missing snapshots, if there are any.
    fn missing_text(&self) -> Option<(u64, String)> {
        let count: u64 = self.missing.iter().map(|range| range.end() - range.start() + 1).sum();
        let ranges = self.missing.iter().map(|range| match (range.start(), range.end()) {
            (start, end) if start == end => start.to_string(),
            (start, end) => format!("{start} to {end}"),
        });
        (count > 0).then(|| (count, ranges.collect::<Vec<_>>().join(", ")))
    }
}
