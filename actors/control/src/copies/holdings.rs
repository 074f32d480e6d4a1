//! Decides whether a copy can restore a snapshot. Status, alerts, metrics, `promote`, advice and a rebuild render that.
//!
//! A round is one run that transfers objects between the primary and a copy.
//!
//! Invariant: a snapshot is restorable only if a round has covered it, and a check has ruled out that it needs any of
//! the objects which are known to be missing or corrupt in the copy (I25).

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectPrefix},
    replicated::{CopyDamage, CopyShortfall, ForgottenBy, LocationState, SnapshotRange, SnapshotRecord, Suspect},
    time::UnixMillis,
};

use crate::{
    ledger::{Ledger, copy_damage},
    snapshots::{MarkedSnapshot, RewrittenSnapshot, SnapshotsToRelist},
};

/// The answer for one snapshot in one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restorability {
    /// The copy has all of its data.
    Yes,
    /// No round has begun since it was committed.
    NotCopied,
    /// Some of its data is missing or corrupt in the copy.
    Incomplete,
    /// The copy has damage, and its effect on the snapshot is unknown.
    Unknown,
}

/// The ledger's knowledge of the snapshots in one copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyContents {
    /// The start of its last round.
    round_began: Option<UnixMillis>,
    damage: CopyDamage,
}

impl CopyContents {
    /// The holdings of a copy in this state.
    pub fn of(state: &LocationState) -> Self {
        Self { round_began: state.round.map(|round| round.began), damage: copy_damage(state) }
    }

    /// The holdings of a copy after a round that began at this time, and that has left this damage.
    pub fn after_round(began: UnixMillis, damage: CopyDamage) -> Self {
        Self { round_began: Some(began), damage }
    }

    /// The objects and snapshots that are known to be missing or corrupt in the copy.
    pub fn damage(&self) -> &CopyDamage {
        &self.damage
    }

    /// Whether the copy alone can restore an unpurged snapshot, given the corrected time of its commit.
    pub fn restorability(&self, snapshot: &SnapshotRecord, committed_at: UnixMillis) -> Restorability {
        let committed_at = snapshot.relisted_at().unwrap_or(committed_at);
        let sequence = snapshot.commit.sequence;
        let has_snapshot =
            |range: &SnapshotRange| range.client == snapshot.client && (range.first..=range.last).contains(&sequence);
        // A reader can do without a segment, because each pack has a table.
        let may_be_needed =
            |key: &ObjectKey| matches!(key.prefix, ObjectPrefix::Pack(_)) || *key == commit_key(snapshot);

        if self.round_began.is_none_or(|began| began <= committed_at) {
            Restorability::NotCopied
        } else if self.damage.snapshots.iter().any(has_snapshot) {
            Restorability::Incomplete
        } else if self.damage.has_unlisted_snapshots || self.damage.unchecked.iter().any(may_be_needed) {
            Restorability::Unknown
        } else {
            Restorability::Yes
        }
    }

    /// Whether the copy alone can restore an unpurged snapshot, whose time is corrected by this ledger.
    pub fn restorability_in(&self, ledger: &Ledger, snapshot: &SnapshotRecord) -> Restorability {
        self.restorability(snapshot, ledger.corrected_time(snapshot.at))
    }

    /// The unpurged originals that the copy may have in place of their replacements. A purge must wait for these (I27).
    ///
    /// Where its contents are unknown, as before its first round or after a rebuild, it counts as a copy that has every
    /// original and lacks every replacement.
    pub fn awaited_rewrites<'a>(
        &self,
        history: &[MarkedSnapshot<'a>],
        committed_at: &dyn Fn(&SnapshotRecord) -> UnixMillis,
    ) -> Vec<RewrittenSnapshot<'a>> {
        let is_stored = |snapshot: &MarkedSnapshot<'_>| {
            let restorability = self.restorability(snapshot.record, committed_at(snapshot.record));
            if snapshot.is_listed() {
                // No round changes `Unknown`, so waiting for one would block every erasure.
                return restorability.is_possible();
            }
            snapshot.purged_at().is_none() && (self.round_began.is_none() || restorability.is_possible())
        };
        SnapshotsToRelist::find(history, &is_stored).rewritten
    }

    /// Counts the listed snapshots from before the last round that the copy cannot restore. None before the first
    /// round.
    ///
    /// A snapshot whose commit the primary lacks too is no fault of the copy, and counts only once it has returned.
    pub fn shortfall(&self, ledger: &Ledger, repository: &RepositoryId) -> Option<CopyShortfall> {
        let began = self.round_began?;
        let mut shortfall = CopyShortfall { began, complete_until: began, ..CopyShortfall::default() };
        for replacement in self.uncopied_sole_versions(ledger, repository) {
            shortfall.snapshots += 1;
            shortfall.curable += 1;
            shortfall.complete_until = shortfall.complete_until.min(replacement.taken_at());
        }
        if self.damage == CopyDamage::default() {
            return Some(shortfall);
        }

        let suspects = primary_suspects(ledger, repository);
        shortfall.is_exhausted = !suspects.is_empty() && self.lacks_all(suspects.keys());
        for client in self.affected_clients(ledger) {
            let damaged_in_primary = ledger.incomplete_snapshots(&client);
            for snapshot in ledger.history_in(&client, repository).filter(|snapshot| !ledger.is_forgotten(snapshot)) {
                let restorable = self.restorability_in(ledger, snapshot);
                let is_commit_lost = suspects.get(&commit_key(snapshot)).is_some_and(|is_missing| *is_missing);
                if matches!(restorable, Restorability::Yes | Restorability::NotCopied) || is_commit_lost {
                    continue;
                }
                shortfall.snapshots += 1;
                shortfall.curable += u64::from(!damaged_in_primary.contains(&snapshot.id));
                shortfall.complete_until = shortfall.complete_until.min(ledger.corrected_time(snapshot.at));
            }
        }
        Some(shortfall)
    }

    /// The listed replacements that the copy has not received, and whose originals it had and are purged by now. They
    /// were committed after its last round, but stand for backups from before it.
    fn uncopied_sole_versions<'a>(&self, ledger: &'a Ledger, repository: &RepositoryId) -> Vec<&'a SnapshotRecord> {
        let is_copied = |record: &SnapshotRecord| self.restorability_in(ledger, record) != Restorability::NotCopied;
        let mut replacements = Vec::new();
        for client in ledger.enrollments().map(|enrollment| &enrollment.client) {
            // Every status asks, so the whole history is read only for a client with a recent import.
            let mut recent = ledger.history_in(client, repository).take_while(|record| !is_copied(record));
            if !recent.any(|record| record.original_time().is_some()) {
                continue;
            }
            let history = ledger.marked_history(client, repository);
            let mut rewritten = SnapshotsToRelist::find(&history, &|snapshot| is_copied(snapshot.record)).rewritten;
            rewritten.retain(|pair| pair.original.purged_at().is_some());
            replacements.extend(rewritten.iter().map(|pair| pair.replacement.record));
        }
        replacements
    }

    /// Whether a round with the copy may return data that a client's snapshots lack in the primary.
    pub fn may_repair(&self, ledger: &Ledger, repository: &RepositoryId, client: &ClientId) -> bool {
        let damaged_in_primary = ledger.incomplete_snapshots(client);
        let mut damaged = ledger
            .history_in(client, repository)
            .filter(|snapshot| damaged_in_primary.contains(&snapshot.id))
            .peekable();
        if damaged.peek().is_none() {
            return false;
        }
        damaged.any(|snapshot| self.restorability_in(ledger, snapshot) != Restorability::Incomplete)
            || !self.lacks_all(primary_suspects(ledger, repository).keys())
    }

    /// Whether the copy may lack all of these objects: each is listed in its damage, or can be among the unlisted ones.
    fn lacks_all<'a>(&self, keys: impl Iterator<Item = &'a ObjectKey>) -> bool {
        let listed: BTreeSet<ObjectKey> = self.damage.keys().collect();
        keys.filter(|key| !listed.contains(key)).count() as u64 <= self.damage.unlisted_objects
    }

    /// The clients whose snapshots the copy's damage may affect. If its extent is unknown, that is all of them.
    fn affected_clients(&self, ledger: &Ledger) -> BTreeSet<ClientId> {
        if self.damage.has_unlisted_snapshots || !self.damage.unchecked.is_empty() {
            ledger.enrollments().map(|enrollment| enrollment.client).collect()
        } else {
            self.damage.snapshots.iter().map(|range| range.client).collect()
        }
    }
}

/// The key of a snapshot's commit object.
pub fn commit_key(snapshot: &SnapshotRecord) -> ObjectKey {
    ObjectPrefix::Snapshot(snapshot.client).object(snapshot.commit.object)
}

/// The primary's suspect objects, each with whether it is missing.
fn primary_suspects(ledger: &Ledger, repository: &RepositoryId) -> BTreeMap<ObjectKey, bool> {
    let domains = ledger.dedup_states().filter(|((stored_in, _), _)| stored_in == repository);
    domains.flat_map(|(_, dedup)| dedup.suspects()).map(|suspect| (suspect.key, suspect.is_missing)).collect()
}

/// Fits the findings of a check into the ledger's record. `lacks_data` is asked about each unpurged snapshot.
pub fn record_damage(
    ledger: &Ledger,
    repository: &RepositoryId,
    mut objects: Vec<Suspect>,
    lacks_data: impl Fn(&SnapshotRecord) -> bool,
) -> CopyDamage {
    // A listing shows a missing object again, but nothing except this list remembers a corrupt one.
    objects.sort_by_key(|object| (object.is_missing, object.key));
    let unlisted_objects = objects.len().saturating_sub(limits::COPY_DAMAGED_OBJECTS_MAX) as u64;
    objects.truncate(limits::COPY_DAMAGED_OBJECTS_MAX);

    let is_unpurged = |snapshot: &&SnapshotRecord| {
        let forgotten = ledger.disposition_of(snapshot).and_then(|disposition| disposition.forgotten().copied());
        forgotten.is_none_or(|forgotten| forgotten.purged.is_none() && forgotten.by != ForgottenBy::Rebuild)
    };
    let mut snapshots = Vec::new();
    for client in ledger.enrollments().map(|enrollment| enrollment.client) {
        let mut current_range: Option<SnapshotRange> = None;
        for snapshot in ledger.history_in(&client, repository).filter(is_unpurged) {
            let sequence = snapshot.commit.sequence;
            if lacks_data(snapshot) {
                // The history is newest first, so a range grows at its start.
                current_range.get_or_insert(SnapshotRange { client, first: sequence, last: sequence }).first = sequence;
            } else {
                snapshots.extend(current_range.take());
            }
        }
        snapshots.extend(current_range);
    }
    let has_unlisted_snapshots = snapshots.len() > limits::COPY_SNAPSHOT_RANGES_MAX;
    snapshots.truncate(limits::COPY_SNAPSHOT_RANGES_MAX);

    CopyDamage { objects, unlisted_objects, snapshots, has_unlisted_snapshots, unchecked: Vec::new() }
}
