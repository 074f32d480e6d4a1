//! Cluster versions (levels) of the log, and the state that a ledger stores with its version.
//!
//! Invariant: the version never falls, and rises by one once every orchestrator in the current keyset has signed that
//! it supports the next. A ledger holds no state of a later version, so older programs can read all its parts.

use std::collections::BTreeSet;

use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::PublicKey,
    replicated::{
        Command, Entry, LedgerBackup, PruneStep,
        audit::Act,
        cluster_version::{self, Statement},
    },
};
use serde::{Deserialize, Serialize};

use super::{Ledger, decode_failure, min_cluster_version, replay_rules::ReplayRules};

/// The version and the state of the ledger's backups. It is a separate part, which a new ledger lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VersionedState {
    /// The cluster version.
    cluster_version: u8,
    /// The last backup.
    last_backup: Option<LedgerBackup>,
    /// Index of the last entry that calls for a new ledger backup.
    last_changed_index: Option<u64>,
}

impl Default for VersionedState {
    fn default() -> Self {
        Self { cluster_version: cluster_version::FIRST, last_backup: None, last_changed_index: None }
    }
}

impl Ledger {
    /// The cluster version.
    pub fn cluster_version(&self) -> u8 {
        self.versioned.cluster_version
    }

    pub(super) fn rules(&self) -> ReplayRules {
        ReplayRules::at(self.cluster_version())
    }

    /// Whether the cluster version allows backups and changes.
    pub fn is_served(&self) -> bool {
        self.cluster_version() >= cluster_version::OLDEST_SERVED
    }
    /// The last backup of this ledger, as far as it was noted.
    pub fn last_ledger_backup(&self) -> Option<&LedgerBackup> {
        self.versioned.last_backup.as_ref()
    }

    /// Index of the last entry that calls for a new ledger backup. Bookkeeping such as `NoteBackup` does not.
    pub fn last_changed_index(&self) -> Option<u64> {
        if self.rules().tracks_ledger_backups { self.versioned.last_changed_index } else { self.applied_index }
    }

    /// Raises the cluster version by one, if every orchestrator supports the new version.
    pub(super) fn raise_cluster_version(&mut self, version: u8, statements: &[Signed]) -> Result<u8, Failure> {
        if version == self.cluster_version() {
            return Ok(version);
        }
        if Some(version) != self.cluster_version().checked_add(1) {
            return Err(Failure::invalid(format!(
                "the cluster version is {} and can only rise one step at a time, so it cannot become {version}",
                self.cluster_version()
            )));
        }

        let mut supporters: BTreeSet<PublicKey> = BTreeSet::new();
        for signed in statements {
            let statement = Statement::verify(signed, &self.cluster).map_err(decode_failure)?;
            if statement.levels.supports(version) {
                supporters.insert(signed.author);
            }
        }

        let roster = self.keyset().map_or(&[][..], |(_, keyset)| &keyset.orchestrators[..]);
        for orchestrator in roster {
            if !supporters.contains(&orchestrator.key) {
                return Err(Failure::invalid(format!(
                    "{} has not reported that it supports cluster version {version}: upgrade it first",
                    orchestrator.name
                )));
            }
        }
        if roster.is_empty() {
            return Err(Failure::invalid("no keyset is in force yet, so the supported cluster versions are unknown"));
        }

        self.versioned.cluster_version = version;
        self.versioned.last_changed_index = self.applied_index;
        self.record_act(Act::ClusterVersion(version));
        Ok(version)
    }

    pub(super) fn record_ledger_backup(&mut self, backup: &LedgerBackup) {
        self.versioned.last_backup = Some(*backup);
    }

    /// Updates `last_changed_index`, unless the entry contains only bookkeeping commands.
    pub(super) fn update_changed_index(&mut self, index: u64, entry: &Entry) {
        let is_bookkeeping = |command: &Command| {
            matches!(
                command,
                Command::NoteBackup { .. }
                    | Command::RecordAttest { .. }
                    | Command::RecordExtent { .. }
                    | Command::RecordComparison { .. }
                    | Command::RecordFindings { .. }
                    | Command::RecordRuns { .. }
                    | Command::UpdateAlerts { .. }
                    | Command::RecordUsage { .. }
                    | Command::RequestCopy { .. }
                    | Command::ClaimLocation { .. }
                    | Command::Copy { .. }
                    | Command::Prune { step: PruneStep::Progress(_), .. }
            )
        };
        if self.rules().tracks_ledger_backups && !entry.commands.iter().all(is_bookkeeping) {
            self.versioned.last_changed_index = Some(index);
        }
    }

    /// Refuses a command that needs a higher cluster version.
    pub(super) fn check_cluster_version(&self, command: &Command) -> Result<(), Failure> {
        if matches!(command, Command::RaiseVersion { .. }) || min_cluster_version(command) <= self.cluster_version() {
            return Ok(());
        }
        Err(Failure::invalid(format!(
            "this operation needs cluster version {}, but the cluster is at version {}: the version rises once all \
             orchestrators are upgraded",
            min_cluster_version(command),
            self.cluster_version()
        )))
    }
}
