//! Attestation state: the snapshots with missing chunks, and those that are due for a check.
//!
//! Invariant: a result is valid for the suspect epoch in which it was obtained. Snapshots are attested again when more
//! objects become suspect, and incomplete ones also when segments are published or suspects are cleared.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use protocol::{
    failure::Failure,
    format::keys::KeeperKey,
    ids::{ClientId, DomainId, RepositoryId, SeriesId, SnapshotId},
    limits,
    names::ObjectPrefix,
    replicated::{Attest, ClientAttest, IncompleteSnapshot, SnapshotRecord, Suspect, cluster_version},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{Client, Ledger, lease::Chain, publish::Reuse};

/// Snapshots attested in one turn, so that one client cannot starve the others.
const AT_ONCE: usize = 16;

/// A client's keeper keys and attestation results.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Keeping {
    /// One key for each of the client's own secrets, oldest first.
    keepers: Vec<KeeperKey>,
    attests: BTreeMap<RepositoryId, Attest>,
}

impl Keeping {
    pub fn new(keepers: Vec<KeeperKey>) -> Self {
        Self { keepers, ..Self::default() }
    }

    pub fn keepers(&self) -> &[KeeperKey] {
        &self.keepers
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The sequence number up to which snapshots were attested, in whichever suspect epoch.
    pub fn attested_through(&self, repository: &RepositoryId) -> u64 {
        self.attests.get(repository).map_or(0, |attest| attest.through)
    }

    /// Stops reporting that a forgotten snapshot lacks data.
    pub fn forget(&mut self, repository: &RepositoryId, snapshot: &SnapshotId) {
        self.attests.get_mut(repository).into_iter().for_each(|it| it.lacking.retain(|it| it.snapshot != *snapshot));
    }

    /// Has the snapshots from this sequence number on attested again.
    pub fn attest_again(&mut self, repository: &RepositoryId, sequence: u64) {
        self.attests.get_mut(repository).into_iter().for_each(|it| it.through = it.through.min(sequence - 1));
    }

    /// The snapshots that refer to chunks that were never stored.
    pub fn never_stored(&self, repository: &RepositoryId) -> BTreeSet<SnapshotId> {
        let lacking = self.attests.get(repository).into_iter().flat_map(|attest| &attest.lacking);
        lacking.filter(|lacking| lacking.never_stored).map(|lacking| lacking.snapshot).collect()
    }
}

/// The snapshots of a client that are due for attestation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unattested {
    /// The client's domain.
    pub domain: DomainId,
    /// The keys that reveal which chunks the snapshots need.
    pub keepers: Vec<KeeperKey>,
    /// The results so far that are still valid.
    pub found: Attest,
    /// The newest snapshot whose chunks were all found.
    pub base: Option<SnapshotRecord>,
    /// The next unattested snapshots, oldest first.
    pub fresh: Vec<SnapshotRecord>,
    /// Snapshots with missing chunks that are due for another check, starting with the newest.
    pub again: Vec<SnapshotRecord>,
}

/// A summary of the snapshots that a client could restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Protection {
    /// The corrected time of the newest complete snapshot with no known missing chunks. An import counts with its
    /// original time.
    pub newest: Option<UnixMillis>,
    /// The same without imports.
    pub newest_own: Option<UnixMillis>,
    /// Whether attestation has found all chunks of that snapshot.
    pub is_present: bool,
    /// The number of snapshots with missing chunks.
    pub lacking: u64,
    /// Whether a snapshot later than `newest` has missing chunks.
    pub is_behind: bool,
}

/// The snapshots that attestation covers: the newest `INCOMPLETE_SNAPSHOTS_MAX` visible ones, oldest first.
fn attestable(chain: &Chain) -> impl DoubleEndedIterator<Item = &SnapshotRecord> {
    let newest_first: Vec<&SnapshotRecord> = chain.visible().rev().take(limits::INCOMPLETE_SNAPSHOTS_MAX).collect();
    newest_first.into_iter().rev()
}

impl Ledger {
    /// Stores a client's keeper key.
    pub(super) fn store_keeper_key(&mut self, client: &ClientId, keeper: &KeeperKey) -> Result<(), Failure> {
        let is_counted = self.cluster_version() >= cluster_version::KEYS_CHANGE;
        let holder = self.holder(client)?;
        // One per key certificate, so that a thief cannot use up the slots that a replacement machine needs.
        let most = if is_counted { holder.enrollment.certificate_number as usize } else { limits::KEEPERS_MAX };
        let keepers = &mut holder.keeping.keepers;
        if keepers.contains(keeper) {
            return Ok(());
        }
        if keepers.len() >= most {
            return Err(Failure::invalid(format!(
                "this client has registered {} keeper keys, which is the limit",
                keepers.len()
            )));
        }
        keepers.push(*keeper);
        // Back the key up soon: the only machine that could send it again may be lost next.
        self.key_changes += u64::from(is_counted);
        Ok(())
    }

    /// Records an attestation result, unless a newer one is already recorded.
    pub(super) fn attest(
        &mut self,
        client: &ClientId,
        repository: &RepositoryId,
        result: &Attest,
    ) -> Result<(), Failure> {
        let epoch =
            self.reuse.iter().filter(|((stored_in, _), _)| stored_in == repository).map(|(_, reuse)| reuse.epoch).max();
        let holder = self.holder(client)?;
        let chain = holder.chains.get(repository);
        let newest = chain.and_then(Chain::newest).map_or(0, |newest| newest.commit.sequence);

        let lacking: BTreeSet<SnapshotId> = result.lacking.iter().map(|lacking| lacking.snapshot).collect();
        let snapshots = chain.into_iter().flat_map(|chain| chain.snapshots.values());
        let known_count = snapshots.filter(|snapshot| lacking.contains(&snapshot.id)).take(lacking.len()).count();
        if known_count < result.lacking.len() || result.through > newest || result.epoch > epoch.unwrap_or(0) {
            return Err(Failure::invalid("the attestation result refers to snapshots that this client does not have"));
        }

        let visible = chain.into_iter().flat_map(Chain::visible).map(|snapshot| snapshot.id);
        let visible: BTreeSet<SnapshotId> = visible.filter(|id| lacking.contains(id)).take(lacking.len()).collect();
        let recorded = holder.keeping.attests.entry(*repository).or_default();
        if (result.epoch, result.through) >= (recorded.epoch, recorded.through) {
            recorded.clone_from(result);
            recorded.lacking.retain(|lacking| visible.contains(&lacking.snapshot));
        }
        Ok(())
    }

    /// Schedules another check of a domain's incomplete snapshots, because more chunks have become available.
    pub(super) fn review(&mut self, repository: &RepositoryId, domain: &DomainId) {
        let lacks = |client: &Client| {
            let attest = client.keeping.attests.get(repository);
            client.enrollment.domain == *domain
                && attest.is_some_and(|attest| !attest.lacking.is_empty() && !attest.again)
        };
        for member in self.clients.values_mut().filter(|client| lacks(client)) {
            let attest = Arc::make_mut(member).keeping.attests.get_mut(repository);
            attest.into_iter().for_each(|attest| attest.again = true);
        }
    }

    /// The keys that reveal which chunks a client's snapshots need.
    pub fn keepers(&self, client: &ClientId) -> &[KeeperKey] {
        self.clients.get(client).map_or(&[], |client| &client.keeping.keepers)
    }

    /// The results of one client or of all, starting after `after`. An outdated result has `through` set to 0.
    pub fn attests(
        &self,
        of: Option<ClientId>,
        after: Option<(ClientId, RepositoryId)>,
    ) -> impl Iterator<Item = ClientAttest> {
        let start = of.or(after.map(|(client, _)| client)).map_or(Bound::Unbounded, Bound::Included);
        let end = of.map_or(Bound::Unbounded, Bound::Included);
        // The oldest epoch whose results are valid. `None` if the suspect set is too full to record every loss.
        let newest = |reuse: &Reuse| reuse.has_room().then(|| reuse.suspects.newest_shared());
        let epochs: BTreeMap<_, _> =
            self.reuse.iter().map(|(domain_key, reuse)| (*domain_key, newest(reuse))).collect();
        self.clients.range((start, end)).flat_map(move |(client, holder)| {
            let attests = holder.keeping.attests.iter();
            let attests = attests.filter(|(repository, _)| after.is_none_or(|after| (*client, **repository) > after));
            let attests = attests.map(|(repository, attest)| {
                let epoch = epochs.get(&(*repository, holder.enrollment.domain));
                let counts = epoch.is_none_or(|epoch| epoch.is_some_and(|epoch| attest.epoch >= epoch));
                let through = if counts { attest.through } else { 0 };
                let attest = Attest { through, lacking: self.lacking(holder, repository), ..*attest };
                ClientAttest { client: *client, repository: *repository, attest }
            });
            attests.collect::<Vec<_>>()
        })
    }

    /// The snapshots that attestation found lacking, and those whose commit object is suspect: the loss of a commit
    /// starts no new attestation.
    fn lacking(&self, holder: &Client, repository: &RepositoryId) -> Vec<IncompleteSnapshot> {
        let mut lacking = holder.keeping.attests.get(repository).map(|found| found.lacking.clone()).unwrap_or_default();
        let reuse = self.reuse.get(&(*repository, holder.enrollment.domain));
        let commits = reuse.into_iter().flat_map(|reuse| reuse.suspects.commits_of(&holder.enrollment.client));
        let mut lost: BTreeSet<SnapshotId> = commits.map(|name| SnapshotId(name.hash.0)).collect();
        lacking.iter().for_each(|known| _ = lost.remove(&known.snapshot));
        if let Some(chain) = holder.chains.get(repository).filter(|_| !lost.is_empty()) {
            let lost = attestable(chain).filter(|snapshot| lost.contains(&snapshot.id));
            lacking.extend(lost.map(|snapshot| IncompleteSnapshot {
                snapshot: snapshot.id,
                chunks: 1,
                never_stored: false,
            }));
            super::lease::keep_newest(&mut lacking, limits::INCOMPLETE_SNAPSHOTS_MAX);
        }
        lacking
    }

    /// The snapshots of a client that are known to lack data.
    pub fn lacking_snapshots(&self, client: &ClientId) -> BTreeSet<SnapshotId> {
        let Some(holder) = self.clients.get(client) else { return BTreeSet::new() };
        holder.chains.keys().flat_map(|repository| self.lacking(holder, repository)).map(|it| it.snapshot).collect()
    }

    /// Those of them that refer to chunks which no index segment has.
    pub fn never_stored_snapshots(&self, client: &ClientId, repository: &RepositoryId) -> BTreeSet<SnapshotId> {
        self.clients.get(client).map(|holder| holder.keeping.never_stored(repository)).unwrap_or_default()
    }

    /// The number of a domain's suspect objects that need attention.
    ///
    /// An object that is gone for good stays suspect, so that no backup relies on it. It stops counting once every
    /// snapshot is known to be whole or was given up. A damaged pack counts until a prune has deleted it.
    pub fn unresolved_suspects(&self, repository: &RepositoryId, domain: &DomainId) -> u64 {
        let Some(reuse) = self.reuse(repository, domain).filter(|reuse| reuse.suspects().next().is_some()) else {
            return 0;
        };
        let is_resolved = self.is_damage_resolved(repository, domain);
        let is_damaged_pack = |it: &Suspect| !it.is_missing && matches!(it.key.prefix, ObjectPrefix::Pack(_));
        reuse.suspects().filter(|suspect| !is_resolved || is_damaged_pack(suspect)).count() as u64
    }

    /// Whether every snapshot of a domain is known to need no suspect object, or was given up.
    pub fn is_damage_resolved(&self, repository: &RepositoryId, domain: &DomainId) -> bool {
        let Some(reuse) = self.reuse(repository, domain) else { return true };
        let epoch = reuse.suspects.newest_shared();
        let mut members = self.clients.values().filter(|client| client.enrollment.domain == *domain);
        reuse.has_room()
            && reuse.lost.is_empty()
            && !reuse.needs_reindex()
            && members.all(|member| self.is_whole(member, repository, epoch))
    }

    /// Whether a client's snapshots are known to need no object that was suspect in this epoch.
    fn is_whole(&self, holder: &Client, repository: &RepositoryId, epoch: u64) -> bool {
        let Some(chain) = holder.chains.get(repository) else { return true };
        let attest = holder.keeping.attests.get(repository).filter(|attest| attest.epoch >= epoch);
        let first = attestable(chain).next().map_or(0, |snapshot| snapshot.commit.sequence);
        let attested = first..=attest.map_or(0, |attest| attest.through);
        self.lacking(holder, repository).is_empty()
            && chain.visible().all(|snapshot| snapshot.epoch >= epoch || attested.contains(&snapshot.commit.sequence))
    }

    /// Summarizes the snapshots that a client could restore.
    pub fn protection(&self, client: &ClientId) -> Protection {
        self.protection_by(client, |_| true)
    }

    /// The same for some of its series. `lacking` still counts all snapshots.
    pub fn protection_by(&self, client: &ClientId, counts: impl Fn(&SeriesId) -> bool) -> Protection {
        let mut protection = Protection::default();
        let mut newest_lacking = None;
        let Some(holder) = self.clients.get(client) else { return protection };
        for (repository, chain) in &holder.chains {
            let attest = holder.keeping.attests.get(repository);
            let lacking = self.lacking(holder, repository);
            protection.lacking += lacking.len() as u64;
            let last_backups = std::cell::LazyCell::new(|| chain.last_backup_times());

            for snapshot in chain.visible().rev().filter(|it| it.commit.complete && counts(&it.commit.series)) {
                let at = Some(self.time.corrected(snapshot.at).min(snapshot.taken_at()));
                if lacking.iter().any(|lacking| lacking.snapshot == snapshot.id) {
                    newest_lacking = newest_lacking.max(at);
                    continue;
                }

                let reuse = self.reuse.get(&(*repository, holder.enrollment.domain));
                let is_current = |attest: &Attest| {
                    reuse.is_none_or(|it| it.has_room() && attest.epoch >= it.suspects.newest_shared())
                };
                if at > protection.newest {
                    protection.newest = at;
                    protection.is_present =
                        attest.is_some_and(|it| is_current(it) && it.through >= snapshot.commit.sequence);
                }
                // Whatever was committed before the newest backup was also taken before it.
                if snapshot.imported().is_none() {
                    protection.newest_own = protection.newest_own.max(at);
                    break;
                }
                // A rewritten snapshot stands for its forgotten original, but cannot claim a later time than any backup.
                let backup_at = last_backups.get(&snapshot.commit.series).map(|at| self.time.corrected(*at));
                protection.newest_own = protection.newest_own.max(at.min(backup_at));
            }
        }
        Protection { is_behind: newest_lacking > protection.newest, ..protection }
    }

    /// The clients, starting at `from`, that are due for attestation. Skips those with unpublished segments.
    pub fn unattested(&self, from: Option<ClientId>) -> impl Iterator<Item = (ClientId, RepositoryId)> {
        let epochs: BTreeMap<_, _> =
            self.reuse.iter().map(|(domain_key, reuse)| (*domain_key, reuse.suspects.newest_shared())).collect();
        let from = from.map_or(Bound::Unbounded, Bound::Included);
        self.clients.range((from, Bound::Unbounded)).flat_map(move |(id, client)| {
            let is_due = |repository: &&RepositoryId| {
                let epoch = epochs.get(&(**repository, client.enrollment.domain));
                epoch.is_some_and(|epoch| self.is_due(id, client, repository, *epoch))
            };
            client.chains.keys().filter(is_due).map(|repository| (*id, *repository)).collect::<Vec<_>>()
        })
    }

    fn is_due(&self, id: &ClientId, client: &Client, repository: &RepositoryId, epoch: u64) -> bool {
        let newest = client.chains.get(repository).and_then(|chain| chain.visible().next_back());
        let Some(newest) = newest else { return false };
        let Some(reuse) = self.reuse.get(&(*repository, client.enrollment.domain)) else { return false };
        let is_behind = client.keeping.attests.get(repository).is_none_or(|attest| {
            attest.through < newest.commit.sequence
                || attest.epoch < epoch
                || attest.again && !attest.lacking.is_empty()
        });
        !client.keeping.keepers.is_empty() && is_behind && reuse.is_indexed(id)
    }

    /// The next attestation work for a client, if any is due.
    pub fn to_attest(&self, client: &ClientId, repository: &RepositoryId) -> Option<Unattested> {
        let holder = self.clients.get(client)?;
        let chain = holder.chains.get(repository)?;
        let domain = holder.enrollment.domain;
        let reuse = self.reuse.get(&(*repository, domain))?;
        let epoch = reuse.suspects.newest_shared();
        if !self.is_due(client, holder, repository, epoch) {
            return None;
        }

        let recorded = holder.keeping.attests.get(repository).filter(|attest| attest.epoch >= epoch);
        let mut found = recorded.cloned().unwrap_or(Attest { epoch: reuse.epoch, ..Attest::default() });
        let covered: Vec<&SnapshotRecord> = attestable(chain).collect();
        let covered = || covered.iter().copied();
        // Snapshots after `through` are attested again: an undelete may have lowered it.
        let attested = covered().filter(|snapshot| snapshot.commit.sequence <= found.through);
        let attested_ids: BTreeSet<SnapshotId> = attested.map(|snapshot| snapshot.id).collect();
        found.lacking.retain(|lacking| attested_ids.contains(&lacking.snapshot));
        let lacking: BTreeSet<SnapshotId> = found.lacking.iter().map(|lacking| lacking.snapshot).collect();

        let is_new = |snapshot: &&SnapshotRecord| snapshot.commit.sequence > found.through;
        let fresh: Vec<SnapshotRecord> = covered().filter(is_new).take(AT_ONCE).cloned().collect();

        let again = covered().rev().filter(|snapshot| lacking.contains(&snapshot.id));
        let mut again: Vec<SnapshotRecord> =
            if found.again && fresh.is_empty() { again.cloned().collect() } else { Vec::new() };
        // Always check the newest, and rotate through the older ones.
        if let Some((_, older)) = again.split_first_mut().filter(|(_, older)| !older.is_empty()) {
            older.rotate_left((self.applied.unwrap_or_default() % older.len() as u64) as usize);
        }
        // No returned data completes a snapshot without its commit, so those must not use up the checks.
        again.sort_by_key(|snapshot| reuse.is_suspect(&ObjectPrefix::Snapshot(*client).object(snapshot.commit.object)));
        again.truncate(AT_ONCE);

        let mut intact = covered().rev().filter(|snapshot| !is_new(snapshot) && !lacking.contains(&snapshot.id));
        let base = intact.next().cloned();
        Some(Unattested { domain, keepers: holder.keeping.keepers.clone(), base, fresh, again, found })
    }
}

impl Reuse {
    /// Whether nothing that this client has stored waits to be published.
    fn is_indexed(&self, client: &ClientId) -> bool {
        !self.needs_reindex()
            && self.own_of(client).next().is_none()
            && !self.lost.iter().any(|(holder, _)| holder == client)
    }

    /// Whether all of the domain's uploads are published, so that a chunk absent from the index was never stored.
    pub fn is_settled(&self) -> bool {
        self.own.is_empty() && self.lost.is_empty() && !self.needs_reindex()
    }

    /// Whether the suspect set can take another batch. If not, some losses may be unrecorded.
    fn has_room(&self) -> bool {
        self.suspects.shared() + limits::SUSPECTS_AT_ONCE <= limits::SUSPECT_OBJECTS_MAX
    }
}
