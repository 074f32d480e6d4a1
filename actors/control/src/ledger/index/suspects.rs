//! Marks objects as suspect and clears them again, and queues the indexing that either change requires.
//!
//! Invariant: new backups never reuse a suspect object, but the ledger remembers it and uses it again as soon as it
//! reappears in the storage (I16).

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::Suspect,
};

use super::suspect_set::SuspectEntry;
use crate::ledger::{DedupState, Ledger};

impl DedupState {
    /// Whether a report about this object adds a suspect. It does not if a prune may have deleted the object.
    fn may_become_suspect(&self, key: &ObjectKey) -> bool {
        // Views identify suspects by name alone, so ignore a pack that has the name of a published segment.
        let has_segment_name = matches!(key.prefix, ObjectPrefix::Pack(_)) && self.published.contains_key(&key.name);
        !self.is_suspect(key) && !has_segment_name && !self.may_be_deleted(key)
    }

    /// Refuses new suspects that would exceed the limit. `own_segments` are the unpublished segments among them.
    fn check_suspect_limit(
        &self,
        new_suspects: &BTreeMap<ObjectKey, Suspect>,
        own_segments: &BTreeSet<(ClientId, ObjectName)>,
    ) -> Result<(), Failure> {
        // Clients' own segments and commits do not count against the limit: they are in no other client's view, and an
        // emptied storage loses some for every backup ever made.
        let shared =
            new_suspects.keys().filter(|key| matches!(key.prefix, ObjectPrefix::Pack(_) | ObjectPrefix::Index(_)));
        // After a rebuild, two dishonest clients may have claimed the same segment.
        let own_count = own_segments.iter().map(|(_, name)| name).collect::<BTreeSet<_>>().len();
        if self.suspects.shared_count() + shared.count() - own_count > limits::SUSPECT_OBJECTS_MAX {
            return Err(Failure::invalid(format!(
                "more than {} objects of this domain are missing or damaged. If the storage cannot recover them, \
                 create a new domain and enroll the clients in it with new data directories. Keep the old data \
                 directories: their keys decrypt everything that can still be restored",
                limits::SUSPECT_OBJECTS_MAX
            )));
        }
        Ok(())
    }

    /// Asks for the index to be rebuilt from the packs. A reindex in flight may have read them already, and ends the
    /// request that it began with, so the new request gets another id.
    fn renew_reindex_request(&mut self, first_id: LeaseId) {
        let request = &mut self.pruning.core.reindex_request;
        *request = Some(request.map_or(first_id, |open| LeaseId { index: open.index.wrapping_add(1), ..open }));
    }
}

impl Ledger {
    /// Marks objects as suspect. Returns an epoch that covers all of them.
    pub(in crate::ledger) fn mark_suspect(
        &mut self,
        repository: &RepositoryId,
        domain: &DomainId,
        objects: &[Suspect],
    ) -> Result<u64, Failure> {
        let dedup = self.dedup_states.entry((*repository, *domain)).or_default();

        for corrupt in objects.iter().filter(|suspect| !suspect.is_missing) {
            dedup.suspects.mark_corrupt(&corrupt.key);
        }
        let new_suspects = objects.iter().filter(|suspect| dedup.may_become_suspect(&suspect.key));
        let new_suspects: BTreeMap<ObjectKey, Suspect> = new_suspects.map(|suspect| (suspect.key, *suspect)).collect();
        if new_suspects.is_empty() {
            return Ok(dedup.suspect_epoch);
        }

        let is_new_suspect = |name: &ObjectName| new_suspects.contains_key(&ObjectPrefix::Index(*domain).object(*name));
        let lost_segments: BTreeSet<(ClientId, ObjectName)> =
            dedup.unpublished.iter().filter(|(_, name)| is_new_suspect(name)).copied().collect();
        dedup.check_suspect_limit(&new_suspects, &lost_segments)?;

        probe::sometimes("an object becomes suspect");
        dedup.suspect_epoch += 1;
        let epoch = dedup.suspect_epoch;
        let published = dedup.published.iter().filter(|(name, _)| is_new_suspect(name));
        let affected_scopes: BTreeSet<Option<ClientId>> = published.map(|(_, published)| published.scope).collect();
        for suspect in new_suspects.into_values() {
            dedup.suspects.insert(SuspectEntry { suspect, epoch, unindexed_owner: None });
        }

        for (client, name) in lost_segments {
            dedup.unpublished.remove(&(client, name));
            let chain = self.clients.get(&client).and_then(|client| client.chains.get(repository));
            let sources = chain.into_iter().flat_map(|chain| chain.pack_source_leases(name.lease));
            dedup.leases_to_reindex.extend(sources.chain([name.lease]).map(|lease| (client, lease)));
            if let Some(segment) = dedup.suspects.segment_mut(&name) {
                segment.unindexed_owner = Some(client);
            }
        }
        for scope in affected_scopes {
            self.requeue_segments(repository, domain, &scope);
        }
        self.mark_packs_unindexed(repository, domain);
        Ok(epoch)
    }

    /// Returns suspect objects to use after they were found intact.
    pub(in crate::ledger) fn clear_suspect(
        &mut self,
        repository: &RepositoryId,
        domain: &DomainId,
        objects: &[ObjectKey],
    ) {
        let renews_requests = self.rules().reindexes_returned_packs;
        let Some(dedup) = self.dedup_states.get_mut(&(*repository, *domain)) else { return };
        let reindexes_packs = renews_requests && dedup.pruning.has_ever_run();
        for key in objects {
            let Some(entry) = dedup.suspects.remove(key) else { continue };
            probe::sometimes("a suspect object is in use again");
            // It may hold chunks or rows that the published index lacks.
            match (entry.unindexed_owner, key.prefix) {
                (Some(_), ObjectPrefix::Pack(_)) if reindexes_packs => dedup.renew_reindex_request(key.name.lease),
                (Some(client), ObjectPrefix::Pack(_)) => _ = dedup.leases_to_reindex.insert((client, key.name.lease)),
                // Its packs may have been deleted since, so those that are left are indexed instead.
                (Some(client), _) if dedup.pruning.has_ever_run() => {
                    let chain = self.clients.get(&client).and_then(|client| client.chains.get(repository));
                    let sources = chain.into_iter().flat_map(|chain| chain.pack_source_leases(key.name.lease));
                    dedup.leases_to_reindex.extend(sources.map(|lease| (client, lease)));
                }
                // The index was rebuilt without it, and the packs that it names may have come back as well.
                (None, ObjectPrefix::Index(_))
                    if dedup.pruning.has_ever_run() && !dedup.published.contains_key(&key.name) =>
                {
                    if renews_requests {
                        dedup.renew_reindex_request(key.name.lease);
                    } else {
                        dedup.pruning.core.reindex_request = Some(key.name.lease);
                    }
                }
                (Some(client), _) => _ = dedup.unpublished.insert((client, key.name)),
                (None, _) => {}
            }
        }
        self.mark_packs_unindexed(repository, domain);
        self.recheck_incomplete(repository, domain);
    }

    /// Notes that the index of a pruned domain may lack the suspect packs, because a reindex skips those that it cannot
    /// read. Only these packs cause another reindex when they return, since that reads every pack of the domain.
    fn mark_packs_unindexed(&mut self, repository: &RepositoryId, domain: &DomainId) {
        if !self.rules().reindexes_returned_packs {
            return;
        }
        let Some(dedup) = self.dedup_states.get_mut(&(*repository, *domain)) else { return };
        let has_suspect_segment = dedup.suspects.segments().next().is_some();
        let may_lack_rows = dedup.needs_reindex() || (dedup.pruning.has_ever_run() && has_suspect_segment);
        if !may_lack_rows {
            return;
        }

        // A reindex publishes for the whole domain, so any member can stand for the owner.
        let member = self.clients.iter().find(|(_, client)| client.enrollment.domain == *domain).map(|(id, _)| *id);
        let unmarked = dedup.suspects.all().filter(|entry| entry.unindexed_owner.is_none());
        let packs: Vec<SuspectEntry> =
            unmarked.filter(|entry| matches!(entry.suspect.key.prefix, ObjectPrefix::Pack(_))).copied().collect();
        for pack in packs {
            dedup.suspects.insert(SuspectEntry { unindexed_owner: member, ..pack });
        }
    }

    /// Queues all client segments of a scope for publication again after a published segment became suspect, because
    /// the ledger does not record which ones it covered. Lost ones are reindexed from their packs again. Rows may then
    /// be duplicated until the next merge. A pruned domain no longer has those segments, and is indexed from its packs.
    fn requeue_segments(&mut self, repository: &RepositoryId, domain: &DomainId, scope: &Option<ClientId>) {
        let dedup = self.dedup_states.get_mut(&(*repository, *domain));
        let Some(dedup) = dedup.filter(|dedup| !dedup.pruning.has_ever_run()) else {
            return;
        };
        let members = self
            .clients
            .iter()
            .filter(|(id, client)| client.enrollment.domain == *domain && scope.is_none_or(|scope| scope == **id));
        for (id, client) in members {
            let Some(chain) = client.chains.get(repository) else { continue };
            for name in chain.committed_segments() {
                match dedup.suspects.segment_mut(&name) {
                    None => _ = dedup.unpublished.insert((*id, name)),
                    Some(entry) => {
                        // If the segment reappears, it may be the only index of these packs.
                        entry.unindexed_owner = Some(*id);
                        dedup.leases_to_reindex.extend(chain.pack_source_leases(name.lease).map(|lease| (*id, lease)));
                    }
                }
            }
        }
    }
}
