//! Published index segments and suspect objects, which determine the data that a domain's members may reuse in one
//! repository.
//!
//! A client's *own* segments are those that it has committed and that are not published yet. A segment's *scope* is the
//! one client that may use it, or else the whole domain. A *claim* is an orchestrator's exclusive right to publish.
//!
//! Invariant: a segment is published only under the current claim, and replaces only live segments of the same scope,
//! so a client can still find every chunk that it could find before.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, LeaseId, NodeId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectName},
    replicated::{NewSegment, Publication, SharedSegment, Suspect, View, ledger::Item},
};
use serde::{Deserialize, Serialize};

use super::suspect_set::{SuspectEntry, SuspectSet};
use crate::ledger::{
    Ledger, LogPosition, prune::state::DomainPruneState, snapshots::lease::keep_newest, storage::usage::UsageState,
};

/// The data that the members of a domain may deduplicate against in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DedupState {
    /// The suspect epoch, which increases whenever objects become suspect.
    pub(in crate::ledger) suspect_epoch: u64,
    pub(in crate::ledger) publisher_claim: Option<PublisherClaim>,
    /// Segments that clients have committed and that no published segment covers yet.
    pub(in crate::ledger) unpublished: BTreeSet<(ClientId, ObjectName)>,
    /// A suspect segment stays here for readers until other segments cover all that it may contain.
    pub(in crate::ledger) published: BTreeMap<ObjectName, PublishedSegment>,
    pub(in crate::ledger) suspects: SuspectSet,
    /// Leases that lost a segment before it was published. Their packs must be reindexed from the pack tables.
    pub(in crate::ledger) leases_to_reindex: BTreeSet<(ClientId, LeaseId)>,
    pub(in crate::ledger) pruning: DomainPruneState,
    pub(in crate::ledger) usage_state: UsageState,
}

/// The orchestrator that publishes segments, and the id with which their names begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct PublisherClaim {
    id: LeaseId,
    node: NodeId,
}

/// A published segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedSegment {
    /// The only client that may use it, or `None` for all members of the domain.
    pub scope: Option<ClientId>,
    /// The publication that it belongs to. The chunk id ranges within one overlap only at their boundaries.
    pub run: LeaseId,
    /// The number of rows.
    pub rows: u64,
    /// The first 32 bits, big-endian, of its first chunk id.
    pub first_prefix: u32,
    /// The first 32 bits, big-endian, of its last chunk id.
    pub last_prefix: u32,
}

impl PublishedSegment {
    /// Whether this client may use the segment.
    fn is_usable_by(&self, client: &ClientId) -> bool {
        self.scope.is_none_or(|scope| scope == *client)
    }

    /// The segment as a view lists it.
    pub(in crate::ledger) fn view_entry(&self, name: ObjectName) -> SharedSegment {
        SharedSegment { name, first: self.first_prefix, last: self.last_prefix, private: self.scope.is_some() }
    }
}

impl DedupState {
    /// The current claim, and the node that has it.
    pub fn publisher_claim(&self) -> Option<(LeaseId, NodeId)> {
        self.publisher_claim.map(|claim| (claim.id, claim.node))
    }

    /// Own segments that wait to be published.
    pub fn unpublished(&self) -> &BTreeSet<(ClientId, ObjectName)> {
        &self.unpublished
    }

    /// The published segments.
    pub fn published(&self) -> &BTreeMap<ObjectName, PublishedSegment> {
        &self.published
    }

    /// Leases whose packs are to be indexed again.
    pub fn leases_to_reindex(&self) -> &BTreeSet<(ClientId, LeaseId)> {
        &self.leases_to_reindex
    }

    /// The objects that are missing or damaged.
    pub fn suspects(&self) -> impl Iterator<Item = &Suspect> {
        self.suspects.all().map(|entry| &entry.suspect)
    }

    /// The suspect epoch, which increases whenever objects become suspect.
    pub fn suspect_epoch(&self) -> u64 {
        self.suspect_epoch
    }

    /// Whether an object is suspect, so that backups must not reuse it.
    pub fn is_suspect(&self, key: &ObjectKey) -> bool {
        self.suspects.get(key).is_some()
    }

    /// Whether an index segment is suspect.
    pub fn is_segment_suspect(&self, name: &ObjectName) -> bool {
        self.suspects.has_segment(name)
    }

    /// Whether an object is suspect because it is corrupt rather than missing.
    pub fn is_corrupt(&self, key: &ObjectKey) -> bool {
        self.suspects.get(key).is_some_and(|entry| !entry.suspect.is_missing)
    }

    /// The epoch in which an object became suspect.
    pub fn epoch_of_suspect(&self, key: &ObjectKey) -> Option<u64> {
        self.suspects.get(key).map(|entry| entry.epoch)
    }

    /// Queues the segments of a new commit for publication.
    pub(in crate::ledger) fn queue_segments(&mut self, client: &ClientId, segments: &[ObjectName]) {
        self.unpublished.extend(segments.iter().map(|segment| (*client, *segment)));
    }

    /// A client's own segments, the oldest first.
    pub fn unpublished_of(&self, client: &ClientId) -> impl Iterator<Item = &ObjectName> {
        let lowest_name =
            ObjectName { lease: LeaseId { incarnation: 0, index: 0 }, hash: protocol::ids::Sha256([0; 32]) };
        self.unpublished
            .range((*client, lowest_name)..)
            .take_while(move |(owner, _)| owner == client)
            .map(|(_, name)| name)
    }

    /// The data that a client may reuse now. Only its newest `VIEW_SEGMENTS_MAX` unpublished segments are listed.
    pub(in crate::ledger) fn view(&self, client: &ClientId, epoch: u64, index: u64, closed_leases: &[LeaseId]) -> View {
        let mut own: Vec<ObjectName> = self.unpublished_of(client).copied().collect();
        keep_newest(&mut own, limits::VIEW_SEGMENTS_MAX);

        let usable = self.published.iter().filter(|(_, segment)| segment.is_usable_by(client));
        let shared = usable.map(|(name, segment)| segment.view_entry(*name));

        let uses = |name: &ObjectName| match self.published.get(name) {
            Some(segment) => segment.is_usable_by(client),
            // A pruned domain withdraws a lost segment, but keeps it suspect.
            None => self.pruning.has_ever_run(),
        };
        let suspects = self.suspects.for_view(client, uses);
        View {
            epoch,
            index,
            own,
            shared: shared.collect(),
            left: closed_leases.to_vec(),
            suspects,
            more: Default::default(),
        }
    }

    /// Exports the state as items for a rebuild.
    pub(in crate::ledger) fn export_items(
        &self,
        repository: RepositoryId,
        domain: DomainId,
    ) -> impl Iterator<Item = Item> {
        let suspects = self.suspects.all().map(move |entry| {
            let SuspectEntry { suspect, epoch, unindexed_owner: own } = *entry;
            Item::Suspect { repository, domain, suspect, epoch, own }
        });
        let own = self.unpublished.iter().map(move |&(client, name)| Item::Own { repository, domain, client, name });
        let published = self.published.iter().map(move |(name, published)| {
            let PublishedSegment { scope, run, rows, first_prefix: first, last_prefix: last } = *published;
            let segment = NewSegment { name: *name, rows, first, last };
            Item::Published { repository, domain, scope, run, segment }
        });
        let lost =
            self.leases_to_reindex.iter().map(move |&(client, lease)| Item::Lost { repository, domain, client, lease });

        // The rows of an open batch may be in replaced segments only, and those are not exported.
        let reindex = self.pruning.batch().is_some() || self.needs_reindex();
        let pruned = self.pruning.has_ever_run().then_some(Item::Pruned { repository, domain, reindex });
        suspects.chain(own).chain(published).chain(lost).chain(pruned)
    }

    /// Imports an item that `export_items` exported.
    pub(in crate::ledger) fn import_item(&mut self, item: &Item) {
        match item {
            Item::Own { client, name, .. } => _ = self.unpublished.insert((*client, *name)),
            Item::Published { scope, run, segment, .. } => {
                let NewSegment { name, rows, first, last } = *segment;
                self.published.insert(
                    name,
                    PublishedSegment { scope: *scope, run: *run, rows, first_prefix: first, last_prefix: last },
                );
            }
            Item::Suspect { suspect, epoch, own, .. } => {
                self.suspect_epoch = self.suspect_epoch.max(*epoch);
                self.suspects.insert(SuspectEntry { suspect: *suspect, epoch: *epoch, unindexed_owner: *own });
            }
            Item::Lost { client, lease, .. } => _ = self.leases_to_reindex.insert((*client, *lease)),
            Item::Client { .. }
            | Item::Tenure(..)
            | Item::Custody(..)
            | Item::Recovered(_)
            | Item::Disposition { .. }
            | Item::Pruned { .. }
            | Item::Floor { .. }
            | Item::Summary { .. }
            | Item::Snapshot(_)
            | Item::Left { .. }
            | Item::Leap { .. }
            | Item::Reading { .. } => {}
        }
    }

    /// Drops suspect published segments once everything has been republished, which makes them redundant. It waits
    /// while a client's own segment is suspect, because its packs may be temporarily missing too. In a pruned domain
    /// `Reindexed` does this instead.
    fn drop_redundant_suspects(&mut self) {
        let is_all_republished =
            self.unpublished.is_empty() && self.leases_to_reindex.is_empty() && !self.suspects.has_unindexed();
        if !is_all_republished || self.pruning.has_ever_run() {
            return;
        }
        let suspects = &mut self.suspects;
        self.published.retain(|name, _| !suspects.remove_segment(name));
    }

    /// Refuses a publication whose segments, or the segments that it replaces, do not fit the present state.
    fn check_publication(&self, publication: &Publication) -> Result<(), Failure> {
        let Publication { claim, scope, segments, covers_own, covers, repairs, .. } = publication;
        let invalid = |message: String| Err(Failure::invalid(message));
        let names: BTreeSet<&ObjectName> = segments.iter().map(|segment| &segment.name).collect();
        if names.len() < segments.len() || names.iter().any(|name| name.lease != *claim) {
            return invalid("a published segment is listed twice, or belongs to another claim".into());
        }
        if let Some(name) = names.iter().find(|name| self.suspects.has_segment(name)) {
            return invalid(format!("segment {name} is suspected to be damaged, so it cannot be published"));
        }

        let is_in_scope = |owner: &ClientId| scope.is_none_or(|scope| scope == *owner);
        if let Some((_, name)) = covers_own.iter().find(|own| !is_in_scope(&own.0) || !self.unpublished.contains(own)) {
            return invalid(format!("segment {name} is not waiting to be published for these members"));
        }
        let is_replaceable = |name: &ObjectName| self.published.get(name).is_some_and(|old| old.scope == *scope);
        if let Some(name) = covers.iter().find(|name| !is_replaceable(name)) {
            return invalid(format!("segment {name} is not published for these members"));
        }
        if let Some((_, lease)) =
            repairs.iter().find(|lost| !is_in_scope(&lost.0) || !self.leases_to_reindex.contains(lost))
        {
            return invalid(format!("no segment of lease {lease} is lost"));
        }

        // Merges are exempt from the limit, because they are how the number of segments falls.
        if covers.is_empty() && self.view_len_after_adding(scope.as_ref(), segments.len()) > limits::SHARED_SEGMENTS_MAX
        {
            return invalid(format!("a client may use at most {} published segments", limits::SHARED_SEGMENTS_MAX));
        }
        Ok(())
    }

    /// An upper bound on the published segments in the view of any client in `scope`, after `added` are added to that
    /// scope. While the domain's total is within the limit, the total serves as the bound.
    fn view_len_after_adding(&self, scope: Option<&ClientId>, added: usize) -> usize {
        let total = self.published.len() + added;
        if total <= limits::SHARED_SEGMENTS_MAX {
            return total;
        }
        let mut counts: BTreeMap<Option<ClientId>, usize> = BTreeMap::from([(scope.copied(), added)]);
        for segment in self.published.values() {
            *counts.entry(segment.scope).or_default() += 1;
        }
        let shared = counts.remove(&None).unwrap_or_default();
        let private = match scope {
            Some(client) => counts.get(&Some(*client)).copied(),
            None => counts.into_values().max(),
        };
        shared + private.unwrap_or_default()
    }
}

impl Ledger {
    /// The index and suspect state of a domain in a repository.
    pub fn dedup_state(&self, repository: &RepositoryId, domain: &DomainId) -> Option<&DedupState> {
        self.dedup_states.get(&(*repository, *domain))
    }

    /// The state of every repository and domain that has been written to.
    pub fn dedup_states(&self) -> impl Iterator<Item = (&(RepositoryId, DomainId), &DedupState)> {
        self.dedup_states.iter()
    }

    /// The view that a lease granted now would give the client. Reads use it too.
    pub fn current_view(&self, client: &ClientId, repository: &RepositoryId) -> Option<View> {
        let client_state = self.clients.get(client)?;
        let index = self.applied_index.unwrap_or_default();
        let empty = DedupState::default();
        let dedup = self.dedup_states.get(&(*repository, client_state.enrollment.domain)).unwrap_or(&empty);
        let closed_leases = client_state.chains.get(repository).map_or(&[][..], |chain| &chain.closed_leases);
        Some(dedup.view(client, dedup.suspect_epoch, index, closed_leases))
    }

    /// Makes a node the publisher of a domain, which ends any earlier claim.
    pub(in crate::ledger) fn claim_publisher(
        &mut self,
        log_position: LogPosition,
        node: &NodeId,
        repository: &RepositoryId,
        domain: &DomainId,
    ) -> Result<LeaseId, Failure> {
        let id = self.lease_id_at(log_position)?.of_claim();
        self.dedup_states.entry((*repository, *domain)).or_default().publisher_claim =
            Some(PublisherClaim { id, node: *node });
        Ok(id)
    }

    /// Adds published segments, and removes the segments that they cover.
    pub(in crate::ledger) fn publish_segments(
        &mut self,
        log_position: LogPosition,
        publication: &Publication,
    ) -> Result<(), Failure> {
        let Publication { claim, repository, domain, scope, segments, covers_own, covers, repairs } = publication;
        let run = self.lease_id_at(log_position)?;
        let dedup = self.dedup_states.entry((*repository, *domain)).or_default();
        if dedup.publisher_claim.is_none_or(|current| current.id != *claim) {
            probe::sometimes("segments are published under a claim that has ended");
            return Err(Failure::fenced(format!("claim {claim} has ended: another orchestrator publishes now")));
        }

        // If all its segments are present, this is a retry of a committed publication.
        let is_published =
            |segment: &NewSegment| dedup.published.get(&segment.name).is_some_and(|old| old.scope == *scope);
        if !segments.is_empty() && segments.iter().all(is_published) {
            return Ok(());
        }
        dedup.check_publication(publication)?;

        for own in covers_own.iter() {
            dedup.unpublished.remove(own);
        }
        for name in covers {
            if let Some(segment) = dedup.published.remove(name) {
                dedup.pruning.keep_replaced(*name, segment);
            }
        }
        for (client, lease) in repairs {
            dedup.leases_to_reindex.remove(&(*client, *lease));
            dedup.suspects.mark_reindexed(*client, *lease);
        }

        for NewSegment { name, rows, first, last } in segments {
            let published =
                PublishedSegment { scope: *scope, run, rows: *rows, first_prefix: *first, last_prefix: *last };
            dedup.published.insert(*name, published);
        }
        dedup.drop_redundant_suspects();
        self.recheck_incomplete(repository, domain);
        Ok(())
    }
}
