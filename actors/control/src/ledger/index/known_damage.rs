//! The damage in one repository as far as the ledger knows it, for the rounds that repair and copy it.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, DomainId, RepositoryId, SnapshotId},
    names::ObjectKey,
    replicated::Attest,
};

use crate::ledger::{ClientState, DedupState, Ledger};

/// The suspect objects of a repository, and their effect on its snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownDamage {
    /// The suspect objects.
    pub suspects: BTreeSet<ObjectKey>,
    /// The snapshots of each domain that lack data. Those that have lost their commit are left out, because no other
    /// data can make them complete.
    pub incomplete: BTreeMap<DomainId, BTreeSet<SnapshotId>>,
    /// Whether attestation has yet to check the effect of a loss or a repair, so that `incomplete` may be wrong.
    pub awaits_attestation: bool,
}

impl KnownDamage {
    /// Whether every snapshot that has a commit is known to be complete without the suspect objects.
    pub fn is_harmless(&self) -> bool {
        self.incomplete.is_empty() && !self.awaits_attestation
    }
}

impl Ledger {
    /// Whether a client's snapshots are known to lack data, or may need a suspect object of its domain.
    pub fn may_have_lost_data(&self, client: &ClientId, repository: &RepositoryId) -> bool {
        let Some(client_state) = self.clients.get(client) else { return false };
        let dedup = self.dedup_state(repository, &client_state.enrollment.domain);
        let has_suspects = dedup.is_some_and(|dedup| dedup.suspects().next().is_some());
        has_suspects || !self.incomplete_snapshots(client).is_empty()
    }

    /// Collects the suspect objects and incomplete snapshots of a repository, and notes whether attestation has yet to
    /// check any client. A client without keeper keys cannot be attested, so it never counts as unchecked.
    pub fn known_damage(&self, repository: &RepositoryId) -> KnownDamage {
        let mut damage = KnownDamage::default();
        let mut newest_losses = BTreeMap::new();
        for ((_, domain), dedup) in self.dedup_states.iter().filter(|((stored_in, _), _)| stored_in == repository) {
            damage.suspects.extend(dedup.suspects().map(|suspect| suspect.key));
            newest_losses.insert(*domain, dedup.suspects.newest_shared_epoch());
        }

        let attests = self.attestation_results(None, None).filter(|result| result.repository == *repository);
        let mut attests: BTreeMap<ClientId, Attest> = attests.map(|result| (result.client, result.attest)).collect();
        for (id, client) in &self.clients {
            let domain = client.enrollment.domain;
            let Some((dedup, newest_loss)) = self.dedup_state(repository, &domain).zip(newest_losses.get(&domain))
            else {
                continue;
            };

            let attest = attests.remove(id).unwrap_or_default();
            let incomplete = repairable_snapshots(client, dedup, &attest);
            let awaits_recheck = attest.again && !incomplete.is_empty();
            let can_be_attested = !self.keeper_keys(id).is_empty();
            if can_be_attested && (awaits_recheck || has_unattested_before(client, repository, &attest, *newest_loss)) {
                damage.awaits_attestation = true;
            }
            if !incomplete.is_empty() {
                damage.incomplete.entry(domain).or_default().extend(incomplete);
            }
        }
        damage
    }
}

/// The incomplete snapshots whose commit is intact, so that returned data can complete them.
fn repairable_snapshots(client: &ClientState, dedup: &DedupState, attest: &Attest) -> BTreeSet<SnapshotId> {
    let mut incomplete: BTreeSet<SnapshotId> = attest.lacking.iter().map(|incomplete| incomplete.snapshot).collect();
    for commit in dedup.suspects.commits_of(&client.enrollment.client) {
        incomplete.remove(&SnapshotId(commit.hash.0));
    }
    incomplete
}

/// Whether a snapshot from before the suspect epoch `epoch` has no valid result of attestation.
fn has_unattested_before(client: &ClientState, repository: &RepositoryId, attest: &Attest, epoch: u64) -> bool {
    let Some(chain) = client.chains.get(repository) else { return false };
    let mut unattested =
        chain.visible_snapshots().rev().take_while(|snapshot| snapshot.commit.sequence > attest.through);
    unattested.any(|snapshot| snapshot.epoch < epoch)
}
