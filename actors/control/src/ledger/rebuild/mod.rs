//! Rebuild of a lost ledger from its backup, as a new incarnation. `backup` schedules those backups.
//!
//! The *charter* is the statement, signed by the root key, of the new incarnation and of the number and digest of the
//! items to import.
//!
//! Invariant: a ledger that has served clients is never rebuilt. During the import it refuses other work, and the
//! import completes only with exactly the items in the charter. Later lease ids and epochs contain the new incarnation,
//! so none repeats an earlier one. All leases of earlier incarnations have ended.

pub mod backup;

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::{ClientId, Hash, LeaseId, RepositoryId, SnapshotId},
    limits,
    replicated::{
        Disposition, DispositionStatement, Forgotten, ForgottenBy,
        audit::Act,
        ledger::{self, Charter, EMPTY_DIGEST, Item},
    },
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{
    ClientState, Ledger, decode_failure,
    index::attest::AttestationState,
    snapshots::lease::{SnapshotChain, keep_newest},
};

/// Low bits of a suspect epoch, which count within one incarnation.
const EPOCH_BITS: u32 = 32;

/// The progress of an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RebuildProgress {
    charter: Charter,
    /// The number of items imported so far.
    items_imported: u64,
    /// The running digest of those items.
    digest: Hash,
}

impl RebuildProgress {
    fn is_complete(&self) -> bool {
        (self.items_imported, self.digest) == (self.charter.items, self.charter.digest)
    }
}

impl Ledger {
    /// Whether this ledger replaces a lost one.
    pub fn is_rebuilt(&self) -> bool {
        self.rebuild.is_some()
    }

    /// The time at which the rebuild was completed, for as long as the audit trail has it.
    pub fn rebuilt_at(&self) -> Option<UnixMillis> {
        let entry = self.audit_entries_after(0).find(|entry| matches!(entry.act, Act::Rebuilt(_)))?;
        Some(self.corrected_time(entry.at))
    }

    /// Whether a rebuild has begun and is not complete.
    pub fn is_importing(&self) -> bool {
        self.rebuild.as_ref().is_some_and(|import| !import.is_complete())
    }

    /// Begins or resumes a rebuild. Returns the number of items imported so far.
    pub(super) fn begin_rebuild(&mut self, signed: &Signed) -> Result<u64, Failure> {
        let charter = Charter::verify(signed, &self.cluster, &self.root()).map_err(decode_failure)?;
        if let Some(import) = self.rebuild.as_ref().filter(|import| import.charter == charter) {
            return Ok(import.items_imported);
        }
        let is_new = self.clients.is_empty() && self.tokens.is_empty() && self.dedup_states.is_empty();
        if !is_new && !self.is_importing() {
            return Err(Failure::invalid(
                "this cluster is already in use: a ledger can be rebuilt only on new orchestrators",
            ));
        }
        if charter.incarnation <= self.incarnation {
            return Err(Failure::invalid(format!(
                "this ledger is in incarnation {}, so it cannot be rebuilt as incarnation {}",
                self.incarnation, charter.incarnation
            )));
        }
        self.incarnation = charter.incarnation;
        self.begin_import(charter);
        Ok(0)
    }

    fn begin_import(&mut self, charter: Charter) {
        self.clients.clear();
        self.tokens.clear();
        self.open_lease_index.clear();
        self.dedup_states.clear();
        self.clients_by_later_key.clear();
        self.rebuild = Some(RebuildProgress { charter, items_imported: 0, digest: EMPTY_DIGEST });
    }

    /// Imports items that start at position `from`, skipping those already imported. Returns the new total.
    pub(super) fn import_items(&mut self, from: u64, items: &[Item]) -> Result<u64, Failure> {
        if items.len() > limits::IMPORT_ITEMS_MAX {
            return Err(Failure::invalid(format!("{} ledger items are too many for one import request", items.len())));
        }
        let Some(RebuildProgress { items_imported: imported, .. }) = self.rebuild.clone() else {
            return Err(Failure::invalid("this ledger is not being rebuilt, so nothing can be imported"));
        };
        let Some(already_imported) = imported.checked_sub(from) else {
            return Err(Failure::invalid(format!("ledger items {imported} to {from} are missing")));
        };
        let was_importing = self.is_importing();
        let fresh = items.iter().skip(usize::try_from(already_imported).unwrap_or(usize::MAX));
        for item in fresh {
            self.import_item(item)?;
        }
        self.complete_import_if_done(was_importing)
    }

    /// Fails if an import of these items into this empty ledger would.
    pub fn check_import(mut self, items: &[Item]) -> Result<(), Failure> {
        items.iter().try_for_each(|item| self.store_item(item))
    }

    /// Imports the next item, and adds it to the running digest.
    fn import_item(&mut self, item: &Item) -> Result<(), Failure> {
        if self.rebuild.as_ref().is_none_or(|import| import.items_imported >= import.charter.items) {
            return Err(Failure::invalid("the import has more ledger items than the rebuild charter lists"));
        }
        self.store_item(item)?;
        if let Some(import) = &mut self.rebuild {
            import.digest = ledger::extend_digest(&import.digest, item);
            import.items_imported += 1;
        }
        Ok(())
    }

    /// Once all items have arrived, completes the import, or restarts it if the digest does not match.
    fn complete_import_if_done(&mut self, was_importing: bool) -> Result<u64, Failure> {
        let Some(import) = &self.rebuild else { return Ok(0) };
        let imported = import.items_imported;
        if imported == import.charter.items && !import.is_complete() {
            let charter = import.charter.clone();
            self.begin_import(charter);
            return Err(Failure::corrupt("the imported ledger does not match the rebuild charter: import it again"));
        }
        if import.is_complete() && was_importing {
            self.record_act(Act::Rebuilt(self.incarnation));
            let first_epoch = u64::from(self.incarnation) << EPOCH_BITS;
            for dedup in self.dedup_states.values_mut() {
                dedup.suspect_epoch = dedup.suspect_epoch.max(first_epoch);
            }
        }
        Ok(imported)
    }

    /// Stores the content of one item.
    fn store_item(&mut self, item: &Item) -> Result<(), Failure> {
        let unknown = || Failure::invalid("a ledger item refers to a client that has not been imported");
        match item {
            Item::Client { enrollment, welcomed, keepers } => {
                self.cluster_clock.import_date(enrollment.at);
                let attestation = AttestationState::new(keepers.clone());
                let client = ClientState { attestation, ..ClientState::new(enrollment.clone(), *welcomed) };
                self.clients.insert(enrollment.client, Arc::new(client));
            }
            Item::Snapshot(snapshot) => {
                let client = self.clients.get_mut(&snapshot.client).map(Arc::make_mut).ok_or_else(unknown)?;
                let chain = client.chains.entry(snapshot.repository).or_default();
                // Gaps are allowed, because snapshots may have been lost.
                let number = snapshot.commit.sequence;
                let newest = chain.newest().map(|newest| newest.commit.sequence);
                if number <= newest.unwrap_or(0) {
                    return Err(Failure::invalid(format!(
                        "snapshot {} is number {number} of its client, but a later one has already been imported",
                        snapshot.id.short()
                    )));
                }
                self.cluster_clock.import_date(snapshot.at);
                chain.snapshots.insert(number, snapshot.clone());
            }
            Item::Left { client, repository, lease } => {
                let client = self.clients.get_mut(client).map(Arc::make_mut).ok_or_else(unknown)?;
                let chain = client.chains.entry(*repository).or_default();
                chain.closed_leases.push(*lease);
                keep_newest(&mut chain.closed_leases, limits::LEFT_LEASES_MAX);
            }
            Item::Own { repository, domain, .. }
            | Item::Published { repository, domain, .. }
            | Item::Suspect { repository, domain, .. }
            | Item::Lost { repository, domain, .. } => {
                self.dedup_states.entry((*repository, *domain)).or_default().import_item(item);
            }
            Item::Tenure(client, tenure) => self.load_tenure(client, tenure.clone()).ok_or_else(unknown)?,
            Item::Custody(client, custody) => self.enrolled_client_mut(client)?.custody = Some(*custody),
            // Reports, shares and clones are not imported, so only the pause keeps the snapshots that they have kept.
            Item::Recovered(client) => {
                let now = self.cluster_time();
                self.enrolled_client_mut(client)?.expiry_guards.recovered_at = Some(now);
            }
            Item::Disposition { client, repository, sequence, disposition } => {
                let disposition = disposition_after_rebuild(*disposition, self.cluster_time());
                let chain = self.enrolled_client_mut(client)?.chains.get_mut(repository);
                let chain = chain.filter(|chain| chain.snapshots.contains_key(sequence));
                let chain =
                    chain.ok_or_else(|| Failure::invalid("a snapshot mark was imported before its snapshot"))?;
                chain.dispositions.insert(*sequence, disposition);
            }
            Item::Pruned { repository, domain, reindex } => {
                // The lost ledger may have fenced any of its leases.
                let start = LeaseId { incarnation: self.incarnation, index: 0 };
                let state = &mut self.dedup_states.entry((*repository, *domain)).or_default().pruning.core;
                state.has_ever_run = true;
                state.fence = Some(start);
                if *reindex && state.reindex_request.is_none() {
                    state.reindex_request = Some(start);
                }
            }
            Item::Floor { client, repository, floor } => self.imported_chain(client, repository)?.floor = Some(*floor),
            Item::Summary { client, repository, summary } => {
                self.imported_chain(client, repository)?.summaries.insert(summary.series, summary.clone());
            }
            Item::Leap { from, to } => self.cluster_clock.import_jump(*from, *to),
            Item::Reading { decided, clock } => self.cluster_clock.import_reading(*decided, *clock),
        }
        Ok(())
    }

    fn imported_chain(&mut self, client: &ClientId, repository: &RepositoryId) -> Result<&mut SnapshotChain, Failure> {
        let chain = self.enrolled_client_mut(client)?.chains.get_mut(repository);
        chain.ok_or_else(|| Failure::invalid("a floor or summary was imported before the snapshots of its client"))
    }

    /// Whether a client's snapshots are kept by something that a rebuild loses: a recovery, an open share or its clones.
    /// The pause after a recovery counts because new keys prompt a ledger backup, and a report does not.
    fn needs_pause_after_rebuild(&self, client: &ClientId) -> bool {
        let now = self.corrected_time(self.cluster_time());
        let pause_ends = self.recovered_at(client).map(|at| at.plus_secs(limits::RECOVERY_HOLD_SECS));
        let is_paused = pause_ends.is_some_and(|end| now < end) || !self.active_clones(client).is_empty();
        let is_unfinished = self.last_report(client).is_some_and(|last| last.report.unfinished_recovery().is_some());
        let is_shared = !self.shared_snapshots(client, now).is_empty();
        self.rules().exports_paused_retention && (is_paused || is_unfinished || is_shared)
    }

    /// Exports the ledger for a rebuild. Omits tokens and shares, which become void, and exports open leases as closed.
    pub fn export_items(&self) -> impl Iterator<Item = Item> {
        let clients = self.clients.iter().flat_map(|(id, client)| self.export_client(*id, client));
        let dedup =
            self.dedup_states.iter().flat_map(|((repository, domain), dedup)| dedup.export_items(*repository, *domain));
        clients.chain(dedup).chain(self.cluster_clock.export_items())
    }

    /// Exports one client. Its enrollment comes first, because the import of the other items needs it.
    fn export_client(&self, id: ClientId, client: &ClientState) -> impl Iterator<Item = Item> {
        let keepers = client.attestation.keeper_keys().to_vec();
        let enrollment = Item::Client { enrollment: client.enrollment.clone(), welcomed: client.is_welcomed, keepers };
        let tenures = client.key_history.iter().map(move |tenure| Item::Tenure(id, tenure.clone()));
        let custody = client.custody.map(|custody| Item::Custody(id, custody));
        let recovered = self.needs_pause_after_rebuild(&id).then_some(Item::Recovered(id));
        let chains = client.chains.iter().flat_map(move |(repository, chain)| chain.export_items(id, *repository));
        let pins = client.pins_of_relisted_snapshots();
        std::iter::once(enrollment).chain(tenures).chain(custody).chain(recovered).chain(chains).chain(pins)
    }
}

impl ClientState {
    /// Pins the listed snapshots whose purge was undone. A returned location may have spread the prune record that
    /// names them, and only a pin wins over that in a rebuild.
    fn pins_of_relisted_snapshots(&self) -> Vec<Item> {
        let statements = self.statements.values().filter_map(|(signed, _)| DispositionStatement::verify(signed).ok());
        let undoing = statements.filter(|statement| statement.undoes_purges);
        let relisted: BTreeSet<SnapshotId> = undoing.flat_map(|statement| statement.snapshots).collect();

        let client = self.enrollment.client;
        let mut pins = Vec::new();
        for (&repository, chain) in &self.chains {
            for (&sequence, snapshot) in &chain.snapshots {
                if relisted.contains(&snapshot.id) && !chain.dispositions.contains_key(&sequence) {
                    pins.push(Item::Disposition { client, repository, sequence, disposition: Disposition::Pinned });
                }
            }
        }
        pins
    }
}

impl SnapshotChain {
    /// Exports the chain. Its snapshots come first, because the import of the other items needs them.
    fn export_items(&self, client: ClientId, repository: RepositoryId) -> impl Iterator<Item = Item> {
        let snapshots = self.snapshots.values().map(move |snapshot| Item::Snapshot(self.record_for_rebuild(snapshot)));
        let dispositions = self.dispositions.iter().map(move |(&sequence, &disposition)| Item::Disposition {
            client,
            repository,
            sequence,
            disposition,
        });
        let uncommitted = self.closed_leases.iter().copied().chain(self.open_lease.as_ref().map(|open| open.id));
        let left = uncommitted.map(move |lease| Item::Left { client, repository, lease });
        let floor = self.floor.map(|floor| Item::Floor { client, repository, floor });
        let summaries =
            self.summaries.values().map(move |summary| Item::Summary { client, repository, summary: summary.clone() });
        snapshots.chain(dispositions).chain(left).chain(floor).chain(summaries)
    }
}

/// Converts a disposition for a rebuilt ledger. The grace period begins anew, because a recent undelete may be lost.
fn disposition_after_rebuild(disposition: Disposition, now: UnixMillis) -> Disposition {
    let Disposition::Forgotten(Forgotten { at, by, purged }) = disposition else { return disposition };
    let by = match by {
        // The new ledger numbers its policy amendments from the start.
        ForgottenBy::Policy(_) => ForgottenBy::Policy(u64::MAX),
        ForgottenBy::AdminNow if purged.is_none() => ForgottenBy::Admin,
        other => other,
    };
    Disposition::Forgotten(Forgotten { at: if purged.is_some() { at } else { now }, by, purged })
}
