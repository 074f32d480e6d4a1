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
    ids::{ClientId, DomainId, RepositoryId, SnapshotId},
    limits,
    names::ObjectPrefix,
    replicated::{Attest, ClientAttest, IncompleteSnapshot, SnapshotRecord, Suspect},
};
use serde::{Deserialize, Serialize};

use super::publish::DedupState;
use crate::ledger::{
    ClientState, Ledger,
    snapshots::lease::{SnapshotChain, keep_newest},
};

/// Snapshots attested in one turn, so that one client cannot starve the others.
const SNAPSHOTS_PER_TURN: usize = 16;

/// A client's keeper keys and attestation results.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct AttestationState {
    /// One key for each of the client's own secrets, oldest first.
    keeper_keys: Vec<KeeperKey>,
    results: BTreeMap<RepositoryId, Attest>,
}

impl AttestationState {
    pub fn new(keepers: Vec<KeeperKey>) -> Self {
        Self { keeper_keys: keepers, ..Self::default() }
    }

    pub fn keeper_keys(&self) -> &[KeeperKey] {
        &self.keeper_keys
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The last result in a repository.
    pub fn result(&self, repository: &RepositoryId) -> Option<&Attest> {
        self.results.get(repository)
    }

    /// The sequence number up to which snapshots were attested, in whichever suspect epoch.
    pub fn attested_through(&self, repository: &RepositoryId) -> u64 {
        self.results.get(repository).map_or(0, |attest| attest.through)
    }

    /// Stops reporting a forgotten snapshot as incomplete.
    pub fn forget_snapshot(&mut self, repository: &RepositoryId, snapshot: &SnapshotId) {
        if let Some(attest) = self.results.get_mut(repository) {
            attest.lacking.retain(|incomplete| incomplete.snapshot != *snapshot);
        }
    }

    /// Schedules a new attestation of the snapshots from this sequence number on.
    pub fn reattest_from(&mut self, repository: &RepositoryId, sequence: u64) {
        if let Some(attest) = self.results.get_mut(repository) {
            attest.through = attest.through.min(sequence - 1);
        }
    }

    /// The snapshots that refer to chunks that were never stored.
    pub fn never_stored(&self, repository: &RepositoryId) -> BTreeSet<SnapshotId> {
        let Some(attest) = self.results.get(repository) else { return BTreeSet::new() };
        let never_stored = attest.lacking.iter().filter(|incomplete| incomplete.never_stored);
        never_stored.map(|incomplete| incomplete.snapshot).collect()
    }
}

/// The snapshots of a client that are due for attestation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttestationWork {
    /// The client's domain.
    pub domain: DomainId,
    /// The keys that reveal which chunks the snapshots need.
    pub keeper_keys: Vec<KeeperKey>,
    /// The results so far that are still valid.
    pub result_so_far: Attest,
    /// The newest snapshot whose chunks were all found.
    pub last_intact: Option<SnapshotRecord>,
    /// The next unattested snapshots, oldest first.
    pub unattested: Vec<SnapshotRecord>,
    /// Snapshots with missing chunks that are due for another check, starting with the newest.
    pub rechecks: Vec<SnapshotRecord>,
    /// The sequence numbers of the snapshots that are left out because they are forgotten.
    pub forgotten: BTreeSet<u64>,
}

/// The snapshots that attestation covers: the newest `INCOMPLETE_SNAPSHOTS_MAX` visible ones, oldest first.
fn attestable_snapshots(chain: &SnapshotChain) -> impl DoubleEndedIterator<Item = &SnapshotRecord> {
    let newest_first: Vec<&SnapshotRecord> =
        chain.visible_snapshots().rev().take(limits::INCOMPLETE_SNAPSHOTS_MAX).collect();
    newest_first.into_iter().rev()
}

/// The ids of incomplete snapshots.
fn ids_of(incomplete: &[IncompleteSnapshot]) -> BTreeSet<SnapshotId> {
    incomplete.iter().map(|incomplete| incomplete.snapshot).collect()
}

impl Ledger {
    /// Stores a client's keeper key.
    pub(in crate::ledger) fn store_keeper_key(&mut self, client: &ClientId, keeper: &KeeperKey) -> Result<(), Failure> {
        let can_replace_keys = self.rules().replaces_keys;
        let client_state = self.enrolled_client_mut(client)?;
        // One per key certificate, so that a thief cannot use up the slots that a replacement machine needs.
        let keepers_max =
            if can_replace_keys { client_state.enrollment.certificate_number as usize } else { limits::KEEPERS_MAX };
        let keepers = &mut client_state.attestation.keeper_keys;
        if keepers.contains(keeper) {
            return Ok(());
        }
        if keepers.len() >= keepers_max {
            return Err(Failure::invalid(format!(
                "this client has registered {} keeper keys, which is the limit",
                keepers.len()
            )));
        }
        keepers.push(*keeper);
        // Back the key up soon: the only machine that could send it again may be lost next.
        self.urgent_changes += u64::from(can_replace_keys);
        Ok(())
    }

    /// Records an attestation result, unless a newer one is already recorded.
    pub(in crate::ledger) fn record_attestation(
        &mut self,
        client: &ClientId,
        repository: &RepositoryId,
        result: &Attest,
    ) -> Result<(), Failure> {
        let dedup_states = self.dedup_states.iter().filter(|((stored_in, _), _)| stored_in == repository);
        let newest_epoch = dedup_states.map(|(_, dedup)| dedup.suspect_epoch).max().unwrap_or(0);
        let client_state = self.enrolled_client_mut(client)?;
        let chain = client_state.chains.get(repository);
        let newest_sequence = chain.and_then(SnapshotChain::newest).map_or(0, |newest| newest.commit.sequence);

        let incomplete = ids_of(&result.lacking);
        let snapshots = chain.into_iter().flat_map(|chain| chain.snapshots.values());
        let matching = snapshots.filter(|snapshot| incomplete.contains(&snapshot.id)).take(incomplete.len());
        let has_unknown_snapshot = matching.count() < result.lacking.len();
        if has_unknown_snapshot || result.through > newest_sequence || result.epoch > newest_epoch {
            return Err(Failure::invalid("the attestation result refers to snapshots that this client does not have"));
        }

        // A snapshot may have been forgotten while it was attested.
        let visible = chain.into_iter().flat_map(SnapshotChain::visible_snapshots).map(|snapshot| snapshot.id);
        let visible: BTreeSet<SnapshotId> =
            visible.filter(|id| incomplete.contains(id)).take(incomplete.len()).collect();
        let recorded = client_state.attestation.results.entry(*repository).or_default();
        let is_at_least_as_new = (result.epoch, result.through) >= (recorded.epoch, recorded.through);
        if is_at_least_as_new {
            recorded.clone_from(result);
            recorded.lacking.retain(|incomplete| visible.contains(&incomplete.snapshot));
        }
        Ok(())
    }

    /// Schedules another check of a domain's incomplete snapshots, because more chunks have become available.
    pub(in crate::ledger) fn recheck_incomplete(&mut self, repository: &RepositoryId, domain: &DomainId) {
        for member in self.clients.values_mut().filter(|client| client.enrollment.domain == *domain) {
            let attest = member.attestation.results.get(repository);
            let needs_recheck = attest.is_some_and(|attest| !attest.lacking.is_empty() && !attest.again);
            if needs_recheck && let Some(attest) = Arc::make_mut(member).attestation.results.get_mut(repository) {
                attest.again = true;
            }
        }
    }

    /// The keys that reveal which chunks a client's snapshots need.
    pub fn keeper_keys(&self, client: &ClientId) -> &[KeeperKey] {
        self.clients.get(client).map_or(&[], |client| &client.attestation.keeper_keys)
    }

    /// The results of one client or of all, starting after `after`. An outdated result has `through` set to 0.
    pub fn attestation_results(
        &self,
        only: Option<ClientId>,
        after: Option<(ClientId, RepositoryId)>,
    ) -> impl Iterator<Item = ClientAttest> {
        let first_client = only.or(after.map(|(client, _)| client));
        let start = first_client.map_or(Bound::Unbounded, Bound::Included);
        let end = only.map_or(Bound::Unbounded, Bound::Included);
        let oldest_valid_epochs: BTreeMap<_, _> =
            self.dedup_states.iter().map(|(domain_key, dedup)| (*domain_key, dedup.oldest_valid_epoch())).collect();

        self.clients.range((start, end)).flat_map(move |(client, client_state)| {
            let mut results = Vec::new();
            for (repository, attest) in &client_state.attestation.results {
                if after.is_some_and(|after| (*client, *repository) <= after) {
                    continue;
                }
                let is_valid = match oldest_valid_epochs.get(&(*repository, client_state.enrollment.domain)) {
                    Some(oldest) => oldest.is_some_and(|oldest| attest.epoch >= oldest),
                    None => true,
                };
                let through = if is_valid { attest.through } else { 0 };
                let attest = Attest { through, lacking: self.incomplete_in(client_state, repository), ..*attest };
                results.push(ClientAttest { client: *client, repository: *repository, attest });
            }
            results
        })
    }

    /// The snapshots in which attestation found missing chunks, and those whose commit object is suspect. The latter
    /// are added here because the loss of a commit starts no new attestation.
    pub(in crate::ledger) fn incomplete_in(
        &self,
        client_state: &ClientState,
        repository: &RepositoryId,
    ) -> Vec<IncompleteSnapshot> {
        let attest = client_state.attestation.results.get(repository);
        let mut incomplete = attest.map(|attest| attest.lacking.clone()).unwrap_or_default();
        let Some(dedup) = self.dedup_state(repository, &client_state.enrollment.domain) else { return incomplete };
        let Some(chain) = client_state.chains.get(repository) else { return incomplete };

        let suspect_commits = dedup.suspects.commits_of(&client_state.enrollment.client);
        let mut lost_commits: BTreeSet<SnapshotId> = suspect_commits.map(|name| SnapshotId(name.hash.0)).collect();
        for listed in &incomplete {
            lost_commits.remove(&listed.snapshot);
        }
        if lost_commits.is_empty() {
            return incomplete;
        }

        for snapshot in attestable_snapshots(chain).filter(|snapshot| lost_commits.contains(&snapshot.id)) {
            incomplete.push(IncompleteSnapshot { snapshot: snapshot.id, chunks: 1, never_stored: false });
        }
        keep_newest(&mut incomplete, limits::INCOMPLETE_SNAPSHOTS_MAX);
        incomplete
    }

    /// The snapshots of a client that are known to have missing chunks or a lost commit.
    pub fn incomplete_snapshots(&self, client: &ClientId) -> BTreeSet<SnapshotId> {
        let Some(client_state) = self.clients.get(client) else { return BTreeSet::new() };
        client_state
            .chains
            .keys()
            .flat_map(|repository| ids_of(&self.incomplete_in(client_state, repository)))
            .collect()
    }

    /// The incomplete snapshots that refer to chunks which no index segment has.
    pub fn never_stored_snapshots(&self, client: &ClientId, repository: &RepositoryId) -> BTreeSet<SnapshotId> {
        self.clients
            .get(client)
            .map(|client_state| client_state.attestation.never_stored(repository))
            .unwrap_or_default()
    }

    /// The number of a domain's suspect objects that need attention.
    ///
    /// An object that is gone for good stays suspect, so that no backup relies on it. It stops counting once every
    /// snapshot is known to be whole or was given up. A damaged pack counts until a prune has deleted it.
    pub fn unresolved_suspects(&self, repository: &RepositoryId, domain: &DomainId) -> u64 {
        let Some(dedup) = self.dedup_state(repository, domain) else { return 0 };
        if dedup.suspects().next().is_none() {
            return 0;
        }
        let is_resolved = self.is_damage_resolved(repository, domain);
        let is_damaged_pack =
            |suspect: &Suspect| !suspect.is_missing && matches!(suspect.key.prefix, ObjectPrefix::Pack(_));
        dedup.suspects().filter(|suspect| !is_resolved || is_damaged_pack(suspect)).count() as u64
    }

    /// Whether every snapshot of a domain is known to need no suspect object, or was given up.
    pub fn is_damage_resolved(&self, repository: &RepositoryId, domain: &DomainId) -> bool {
        let Some(dedup) = self.dedup_state(repository, domain) else { return true };
        let epoch = dedup.suspects.newest_shared_epoch();
        let mut members = self.clients.values().filter(|client| client.enrollment.domain == *domain);
        dedup.can_record_losses()
            && dedup.leases_to_reindex.is_empty()
            && !dedup.needs_reindex()
            && members.all(|member| self.is_unaffected_by_suspects(member, repository, epoch))
    }

    /// Whether a client's snapshots are known to need no object that was suspect in this epoch.
    fn is_unaffected_by_suspects(&self, client_state: &ClientState, repository: &RepositoryId, epoch: u64) -> bool {
        let Some(chain) = client_state.chains.get(repository) else { return true };
        let attest = client_state.attestation.results.get(repository).filter(|attest| attest.epoch >= epoch);
        let first = attestable_snapshots(chain).next().map_or(0, |snapshot| snapshot.commit.sequence);
        let attested = first..=attest.map_or(0, |attest| attest.through);
        // A backup that began in this epoch or later was told about the suspects, and has not reused them.
        let is_cleared =
            |snapshot: &SnapshotRecord| snapshot.epoch >= epoch || attested.contains(&snapshot.commit.sequence);
        self.incomplete_in(client_state, repository).is_empty() && chain.visible_snapshots().all(is_cleared)
    }

    /// The clients, starting at `from`, that are due for attestation. Skips those with unpublished segments.
    pub fn due_for_attestation(&self, from: Option<ClientId>) -> impl Iterator<Item = (ClientId, RepositoryId)> {
        let epochs: BTreeMap<_, _> = self
            .dedup_states
            .iter()
            .map(|(domain_key, dedup)| (*domain_key, dedup.suspects.newest_shared_epoch()))
            .collect();
        let from = from.map_or(Bound::Unbounded, Bound::Included);
        self.clients.range((from, Bound::Unbounded)).flat_map(move |(id, client)| {
            let is_due = |repository: &&RepositoryId| {
                let epoch = epochs.get(&(**repository, client.enrollment.domain));
                epoch.is_some_and(|epoch| self.is_attestation_due(id, client, repository, *epoch))
            };
            client.chains.keys().filter(is_due).map(|repository| (*id, *repository)).collect::<Vec<_>>()
        })
    }

    /// Whether a client's snapshots in a repository need attestation and can be attested. `epoch` is the suspect epoch
    /// of the domain's newest loss.
    fn is_attestation_due(&self, id: &ClientId, client: &ClientState, repository: &RepositoryId, epoch: u64) -> bool {
        let Some(chain) = client.chains.get(repository) else { return false };
        let Some(newest) = chain.visible_snapshots().next_back() else { return false };
        let Some(dedup) = self.dedup_state(repository, &client.enrollment.domain) else { return false };

        let is_behind = client.attestation.results.get(repository).is_none_or(|attest| {
            let has_new_snapshot = attest.through < newest.commit.sequence;
            let has_new_loss = attest.epoch < epoch;
            let awaits_recheck = attest.again && !attest.lacking.is_empty();
            has_new_snapshot || has_new_loss || awaits_recheck
        });
        !client.attestation.keeper_keys.is_empty() && is_behind && dedup.is_published_for(id)
    }

    /// The next attestation work for a client, if any is due.
    pub fn attestation_work(&self, client: &ClientId, repository: &RepositoryId) -> Option<AttestationWork> {
        let client_state = self.clients.get(client)?;
        let chain = client_state.chains.get(repository)?;
        let domain = client_state.enrollment.domain;
        let dedup = self.dedup_states.get(&(*repository, domain))?;
        let epoch = dedup.suspects.newest_shared_epoch();
        if !self.is_attestation_due(client, client_state, repository, epoch) {
            return None;
        }

        let recorded = client_state.attestation.results.get(repository).filter(|attest| attest.epoch >= epoch);
        let mut result = recorded.cloned().unwrap_or(Attest { epoch: dedup.suspect_epoch, ..Attest::default() });

        let (attested, unattested): (Vec<&SnapshotRecord>, Vec<&SnapshotRecord>) =
            attestable_snapshots(chain).partition(|snapshot| snapshot.commit.sequence <= result.through);
        let fresh: Vec<SnapshotRecord> = unattested.into_iter().take(SNAPSHOTS_PER_TURN).cloned().collect();

        // Snapshots after `through` are attested again: an undelete may have lowered it.
        let attested_ids: BTreeSet<SnapshotId> = attested.iter().map(|snapshot| snapshot.id).collect();
        result.lacking.retain(|incomplete| attested_ids.contains(&incomplete.snapshot));
        let incomplete_ids = ids_of(&result.lacking);
        let (incomplete, intact): (Vec<&SnapshotRecord>, Vec<&SnapshotRecord>) =
            attested.into_iter().partition(|snapshot| incomplete_ids.contains(&snapshot.id));

        let base = intact.last().copied().cloned();
        let rechecks = if result.again && fresh.is_empty() {
            self.choose_rechecks(client, dedup, &incomplete)
        } else {
            Vec::new()
        };
        let forgotten =
            chain.dispositions.keys().copied().filter(|sequence| chain.forgotten(*sequence).is_some()).collect();
        Some(AttestationWork {
            domain,
            keeper_keys: client_state.attestation.keeper_keys.clone(),
            last_intact: base,
            unattested: fresh,
            rechecks,
            result_so_far: result,
            forgotten,
        })
    }

    /// The snapshots up to `through` that were `forgotten` when an attestation began, and have come back since. Its
    /// result has cancelled the attestation that their return asked for.
    pub fn undeleted_snapshots(
        &self,
        (client, repository): (&ClientId, &RepositoryId),
        forgotten: &BTreeSet<u64>,
        through: u64,
    ) -> Vec<SnapshotRecord> {
        let Some(chain) = self.chain(client, repository) else { return Vec::new() };
        let returned = forgotten.range(..=through).filter(|sequence| chain.forgotten(**sequence).is_none());
        returned.filter_map(|sequence| chain.snapshots.get(sequence)).cloned().collect()
    }

    /// Chooses the incomplete snapshots to check again in one turn. `incomplete` has the oldest first.
    fn choose_rechecks(
        &self,
        client: &ClientId,
        dedup: &DedupState,
        incomplete: &[&SnapshotRecord],
    ) -> Vec<SnapshotRecord> {
        let mut rechecks: Vec<SnapshotRecord> = incomplete.iter().rev().copied().cloned().collect();
        // Always check the newest, and rotate through the older ones.
        if let [_newest, older @ ..] = rechecks.as_mut_slice()
            && !older.is_empty()
        {
            let turn = self.applied_index.unwrap_or_default() % older.len() as u64;
            older.rotate_left(turn as usize);
        }
        // Snapshots whose commit is lost go last, because no returned data can complete them.
        rechecks
            .sort_by_key(|snapshot| dedup.is_suspect(&ObjectPrefix::Snapshot(*client).object(snapshot.commit.object)));
        rechecks.truncate(SNAPSHOTS_PER_TURN);
        rechecks
    }
}

impl DedupState {
    /// Whether nothing that this client has stored waits to be published.
    fn is_published_for(&self, client: &ClientId) -> bool {
        !self.needs_reindex()
            && self.unpublished_of(client).next().is_none()
            && !self.leases_to_reindex.iter().any(|(client_state, _)| client_state == client)
    }

    /// Whether all of the domain's uploads are published, so that a chunk absent from the index was never stored.
    pub fn is_fully_published(&self) -> bool {
        self.unpublished.is_empty() && self.leases_to_reindex.is_empty() && !self.needs_reindex()
    }

    /// The oldest suspect epoch whose attestation results are valid. None if some losses may be unrecorded.
    pub(in crate::ledger) fn oldest_valid_epoch(&self) -> Option<u64> {
        self.can_record_losses().then(|| self.suspects.newest_shared_epoch())
    }

    /// Whether the suspect set can take another batch. If not, some losses may be unrecorded.
    fn can_record_losses(&self) -> bool {
        self.suspects.shared_count() + limits::SUSPECTS_AT_ONCE <= limits::SUSPECT_OBJECTS_MAX
    }
}
