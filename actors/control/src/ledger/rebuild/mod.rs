//! Rebuild of a lost ledger from its backup, as a new incarnation. `backup` schedules those backups.
//!
//! The *charter* is the statement, signed by the root key, of the new incarnation and of the number and digest of the
//! items to import.
//!
//! Invariant: a ledger that has served clients is never rebuilt. During the import it refuses other work, and the
//! import completes only with exactly the items in the charter. Later lease ids and epochs contain the new incarnation,
//! so none repeats an earlier one. All leases of earlier incarnations have ended.

pub mod backup;

use std::sync::Arc;

use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::{ClientId, Hash, LeaseId, RepositoryId},
    limits,
    replicated::{
        Disposition, Forgotten, ForgottenBy,
        audit::Act,
        cluster_version,
        ledger::{self, Charter, EMPTY_DIGEST, Item},
    },
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{
    Client, Ledger,
    index::attest::Attestation,
    refused,
    snapshots::lease::{Chain, keep_newest},
};

/// Low bits of a suspect epoch, which count within one incarnation.
const EPOCH_BITS: u32 = 32;

/// The progress of an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Import {
    charter: Charter,
    /// The number of items imported so far.
    imported: u64,
    /// The running digest of those items.
    digest: Hash,
}

impl Import {
    fn is_complete(&self) -> bool {
        (self.imported, self.digest) == (self.charter.items, self.charter.digest)
    }
}

impl Ledger {
    /// Whether this ledger replaces a lost one.
    pub fn is_rebuilt(&self) -> bool {
        self.import.is_some()
    }

    /// Whether a rebuild has begun and is not complete.
    pub fn is_importing(&self) -> bool {
        self.import.as_ref().is_some_and(|import| !import.is_complete())
    }

    /// Begins or resumes a rebuild. Returns the number of items imported so far.
    pub(super) fn begin_rebuild(&mut self, signed: &Signed) -> Result<u64, Failure> {
        let charter = Charter::open(signed, &self.cluster, &self.root()).map_err(refused)?;
        if let Some(import) = self.import.as_ref().filter(|import| import.charter == charter) {
            return Ok(import.imported);
        }
        let is_new = self.clients.is_empty() && self.tokens.is_empty() && self.reuse.is_empty();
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
        self.open.clear();
        self.reuse.clear();
        self.later_keys.clear();
        self.import = Some(Import { charter, imported: 0, digest: EMPTY_DIGEST });
    }

    /// Imports items that start at position `from`, skipping those already imported. Returns the new total.
    pub(super) fn import(&mut self, from: u64, items: &[Item]) -> Result<u64, Failure> {
        if items.len() > limits::IMPORT_ITEMS_MAX {
            return Err(Failure::invalid(format!("{} ledger items are too many for one import request", items.len())));
        }
        let Some(Import { imported, .. }) = self.import.clone() else {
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
        self.end_import(was_importing)
    }

    /// Fails if an import of these items into this empty ledger would.
    pub fn check_import(mut self, items: &[Item]) -> Result<(), Failure> {
        items.iter().try_for_each(|item| self.put(item))
    }

    /// Imports the next item, and adds it to the running digest.
    fn import_item(&mut self, item: &Item) -> Result<(), Failure> {
        if self.import.as_ref().is_none_or(|import| import.imported >= import.charter.items) {
            return Err(Failure::invalid("the import has more ledger items than the rebuild charter lists"));
        }
        self.put(item)?;
        if let Some(import) = &mut self.import {
            import.digest = ledger::digest(&import.digest, item);
            import.imported += 1;
        }
        Ok(())
    }

    /// Once all items have arrived, completes the import, or restarts it if the digest does not match.
    fn end_import(&mut self, was_importing: bool) -> Result<u64, Failure> {
        let Some(import) = &self.import else { return Ok(0) };
        let imported = import.imported;
        if imported == import.charter.items && !import.is_complete() {
            let charter = import.charter.clone();
            self.begin_import(charter);
            return Err(Failure::corrupt("the imported ledger does not match the rebuild charter: import it again"));
        }
        if import.is_complete() && was_importing {
            self.record_act(Act::Rebuilt(self.incarnation));
            let first_epoch = u64::from(self.incarnation) << EPOCH_BITS;
            for dedup in self.reuse.values_mut() {
                dedup.epoch = dedup.epoch.max(first_epoch);
            }
        }
        Ok(imported)
    }

    /// Stores the content of one item.
    fn put(&mut self, item: &Item) -> Result<(), Failure> {
        let unknown = || Failure::invalid("a ledger item refers to a client that has not been imported");
        match item {
            Item::Client { enrollment, welcomed, keepers } => {
                self.time.import_date(enrollment.at);
                let attestation = Attestation::new(keepers.clone());
                let client = Client { attestation, ..Client::new(enrollment.clone(), *welcomed) };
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
                self.time.import_date(snapshot.at);
                chain.snapshots.insert(number, snapshot.clone());
            }
            Item::Left { client, repository, lease } => {
                let client = self.clients.get_mut(client).map(Arc::make_mut).ok_or_else(unknown)?;
                let chain = client.chains.entry(*repository).or_default();
                chain.left.push(*lease);
                keep_newest(&mut chain.left, limits::LEFT_LEASES_MAX);
            }
            Item::Own { repository, domain, .. }
            | Item::Published { repository, domain, .. }
            | Item::Suspect { repository, domain, .. }
            | Item::Lost { repository, domain, .. } => {
                self.reuse.entry((*repository, *domain)).or_default().put(item);
            }
            Item::Tenure(client, tenure) => self.put_tenure(client, tenure.clone()).ok_or_else(unknown)?,
            Item::Custody(client, custody) => self.enrolled_mut(client)?.custody = Some(*custody),
            // Reports are not imported, so only the pause keeps the snapshots of a recovery until the next report.
            Item::Recovered(client) => {
                let now = self.cluster_time();
                self.enrolled_mut(client)?.holds.recovered = Some(now);
            }
            Item::Disposition { client, repository, sequence, disposition } => {
                let disposition = imported(*disposition, self.cluster_time());
                let chain = self.enrolled_mut(client)?.chains.get_mut(repository);
                let chain = chain.filter(|chain| chain.snapshots.contains_key(sequence));
                let chain =
                    chain.ok_or_else(|| Failure::invalid("a snapshot mark was imported before its snapshot"))?;
                chain.dispositions.insert(*sequence, disposition);
            }
            Item::Pruned { repository, domain, reindex } => {
                // The lost ledger may have fenced any of its leases.
                let start = LeaseId { incarnation: self.incarnation, index: 0 };
                let state = &mut self.reuse.entry((*repository, *domain)).or_default().pruning.state;
                state.is_pruned = true;
                state.fence = Some(start);
                if *reindex && state.reindex.is_none() {
                    state.reindex = Some(start);
                }
            }
            Item::Floor { client, repository, floor } => self.imported_chain(client, repository)?.floor = Some(*floor),
            Item::Summary { client, repository, summary } => {
                self.imported_chain(client, repository)?.summaries.insert(summary.series, summary.clone());
            }
            Item::Leap { from, to } => self.time.import_leap(*from, *to),
            Item::Reading { decided, clock } => self.time.import_reading(*decided, *clock),
        }
        Ok(())
    }

    fn imported_chain(&mut self, client: &ClientId, repository: &RepositoryId) -> Result<&mut Chain, Failure> {
        let chain = self.enrolled_mut(client)?.chains.get_mut(repository);
        chain.ok_or_else(|| Failure::invalid("a floor or summary was imported before the snapshots of its client"))
    }

    /// Whether a client's snapshots are still kept for a recovery, because the pause after it lasts or its last report
    /// says that it is unfinished. The pause counts because new keys prompt a ledger backup, and a report does not.
    fn may_be_recovering(&self, client: &ClientId) -> bool {
        let pause_ends = self.recovered(client).map(|at| at.plus_secs(limits::RECOVERY_HOLD_SECS));
        let is_paused = pause_ends.is_some_and(|end| self.corrected(self.cluster_time()) < end);
        let is_unfinished = self.reported(client).is_some_and(|last| last.report.unfinished_recovery().is_some());
        self.cluster_version() >= cluster_version::JOBS && (is_paused || is_unfinished)
    }

    /// Exports the ledger for a rebuild. Omits tokens and shares, which become void, and exports open leases as closed.
    pub fn items(&self) -> impl Iterator<Item = Item> {
        let clients = self.clients.iter().flat_map(|(id, client)| self.client_items(*id, client));
        let dedup = self.reuse.iter().flat_map(|((repository, domain), dedup)| dedup.items(*repository, *domain));
        clients.chain(dedup).chain(self.time.items())
    }

    /// Exports one client. Its enrollment comes first, because the import of the other items needs it.
    fn client_items(&self, id: ClientId, client: &Client) -> impl Iterator<Item = Item> {
        let keepers = client.attestation.keepers().to_vec();
        let enrollment = Item::Client { enrollment: client.enrollment.clone(), welcomed: client.welcomed, keepers };
        let tenures = client.tenures.iter().map(move |tenure| Item::Tenure(id, tenure.clone()));
        let custody = client.custody.map(|custody| Item::Custody(id, custody));
        let recovered = self.may_be_recovering(&id).then_some(Item::Recovered(id));
        let chains = client.chains.iter().flat_map(move |(repository, chain)| chain.items(id, *repository));
        std::iter::once(enrollment).chain(tenures).chain(custody).chain(recovered).chain(chains)
    }
}

impl Chain {
    /// Exports the chain. Its snapshots come first, because the import of the other items needs them.
    fn items(&self, client: ClientId, repository: RepositoryId) -> impl Iterator<Item = Item> {
        let snapshots = self.snapshots.values().map(move |snapshot| Item::Snapshot(self.exported(snapshot)));
        let dispositions = self.dispositions.iter().map(move |(&sequence, &disposition)| Item::Disposition {
            client,
            repository,
            sequence,
            disposition,
        });
        let uncommitted = self.left.iter().copied().chain(self.lease.as_ref().map(|open| open.id));
        let left = uncommitted.map(move |lease| Item::Left { client, repository, lease });
        let floor = self.floor.map(|floor| Item::Floor { client, repository, floor });
        let summaries =
            self.summaries.values().map(move |summary| Item::Summary { client, repository, summary: summary.clone() });
        snapshots.chain(dispositions).chain(left).chain(floor).chain(summaries)
    }
}

/// Converts a disposition for a rebuilt ledger. The grace period begins anew, because a recent undelete may be lost.
fn imported(disposition: Disposition, now: UnixMillis) -> Disposition {
    let Disposition::Forgotten(Forgotten { at, by, purged }) = disposition else { return disposition };
    let by = match by {
        // The new ledger numbers its policy amendments from the start.
        ForgottenBy::Policy(_) => ForgottenBy::Policy(u64::MAX),
        ForgottenBy::AdminNow if purged.is_none() => ForgottenBy::Admin,
        other => other,
    };
    Disposition::Forgotten(Forgotten { at: if purged.is_some() { at } else { now }, by, purged })
}
