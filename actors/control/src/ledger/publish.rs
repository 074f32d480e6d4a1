//! Published index segments and suspect objects, which determine the data that a domain's members may reuse in one
//! repository.
//!
//! Invariant: a published segment is named under a claim that was the current one
//! when it was decided, and takes the place only of segments of its own scope that
//! were in use until then: what a client could find before, it finds after. Nothing new
//! relies on an object in doubt, and nobody forgets it either: what was in the storage may
//! come back, and is in use again as soon as it is seen (I16).

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, LeaseId, NodeId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{NewSegment, Publication, SharedSegment, Suspect, View, ledger::Item},
};
use serde::{Deserialize, Serialize};

use super::{Ledger, LogPosition, pruning::Pruning, usage::Measured};
use crate::damage::{SuspectEntry, SuspectSet};

/// What the members of a domain may reuse in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reuse {
    /// The epoch of doubt.
    pub(super) epoch: u64,
    pub(super) claim: Option<Claim>,
    /// Own segments of committed snapshots that no published one replaces.
    pub(super) own: BTreeSet<(ClientId, ObjectName)>,
    /// Published segments. One in doubt stays, for those who read, until all that it may
    /// know stands in others.
    pub(super) published: BTreeMap<ObjectName, Published>,
    pub(super) doubts: SuspectSet,
    /// Leases of which an own segment was lost before it was published: what they
    /// stored is to be indexed again, from the packs' tables of contents.
    pub(super) lost: BTreeSet<(ClientId, LeaseId)>,
    pub(super) pruning: Pruning,
    pub(super) measured: Measured,
}

/// Who publishes, and under which name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    id: LeaseId,
    node: NodeId,
}

/// A published segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// Who may use it. None: every member of the domain.
    pub scope: Option<ClientId>,
    /// Segments of one publication: their ids do not overlap, but at the ends.
    pub run: LeaseId,
    /// How many rows it has.
    pub rows: u64,
    /// The first 32 bits, big-endian, of its first chunk id.
    pub first: u32,
    /// The first 32 bits, big-endian, of its last chunk id.
    pub last: u32,
}

impl Reuse {
    /// The current claim, and the node that has it.
    pub fn claim(&self) -> Option<(LeaseId, NodeId)> {
        self.claim.map(|claim| (claim.id, claim.node))
    }

    /// Own segments that wait to be published.
    pub fn own(&self) -> &BTreeSet<(ClientId, ObjectName)> {
        &self.own
    }

    /// The published segments.
    pub fn published(&self) -> &BTreeMap<ObjectName, Published> {
        &self.published
    }

    /// Leases whose packs are to be indexed again.
    pub fn lost(&self) -> &BTreeSet<(ClientId, LeaseId)> {
        &self.lost
    }

    /// What is missing or damaged.
    pub fn doubted(&self) -> impl Iterator<Item = &Suspect> {
        self.doubts.all().map(|doubted| &doubted.doubt)
    }

    /// The epoch of doubt.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether nothing may rely on an object.
    pub fn is_suspect(&self, key: &ObjectKey) -> bool {
        self.doubts.get(key).is_some()
    }

    /// Whether nothing may rely on a segment.
    pub fn is_segment_suspect(&self, name: &ObjectName) -> bool {
        self.doubts.has_segment(name)
    }

    /// Whether an object is in doubt for what it is, and not as it was missing.
    pub fn is_damaged(&self, key: &ObjectKey) -> bool {
        self.doubts.get(key).is_some_and(|doubted| !doubted.doubt.is_missing)
    }

    /// Since which epoch an object is in doubt.
    pub fn suspects_since(&self, key: &ObjectKey) -> Option<u64> {
        self.doubts.get(key).map(|doubted| doubted.epoch)
    }

    /// Own segments of a commit that was just decided.
    pub(super) fn wrote(&mut self, client: &ClientId, segments: &[ObjectName]) {
        self.own.extend(segments.iter().map(|segment| (*client, *segment)));
    }

    /// A client's own segments, the oldest first.
    pub(super) fn own_of(&self, client: &ClientId) -> impl Iterator<Item = &ObjectName> {
        let least = ObjectName { lease: LeaseId { incarnation: 0, index: 0 }, hash: protocol::ids::Sha256([0; 32]) };
        self.own.range((*client, least)..).take_while(move |(holder, _)| holder == client).map(|(_, name)| name)
    }

    /// What a client may reuse now. Of very many own segments, the newest.
    pub(super) fn view(&self, client: &ClientId, epoch: u64, index: u64, left: &[LeaseId]) -> View {
        let mut own: Vec<ObjectName> = self.own_of(client).copied().collect();
        own.drain(..own.len().saturating_sub(limits::VIEW_SEGMENTS_MAX));
        let usable = self.published.iter().filter(|(_, segment)| segment.scope.is_none_or(|scope| scope == *client));
        let shared = usable.map(|(name, segment)| SharedSegment {
            name: *name,
            first: segment.first,
            last: segment.last,
            private: segment.scope.is_some(),
        });
        let uses = |name: &ObjectName| {
            // A pruned domain withdraws a lost segment, and keeps the doubt about it.
            let published = self.published.get(name);
            published.map_or(self.pruning.is_pruned(), |published| published.scope.is_none_or(|scope| scope == *client))
        };
        let doubted = self.doubts.view(client, uses);
        View { epoch, index, own, shared: shared.collect(), left: left.to_vec(), doubted, more: Default::default() }
    }

    /// All of it, piece by piece.
    pub(super) fn items(&self, repository: RepositoryId, domain: DomainId) -> impl Iterator<Item = Item> {
        let doubted = self.doubts.all().map(move |doubted| {
            let SuspectEntry { doubt, epoch, own } = *doubted;
            Item::Suspect { repository, domain, doubt, epoch, own }
        });
        let own =
            self.own.iter().map(move |(client, name)| Item::Own { repository, domain, client: *client, name: *name });
        let published = self.published.iter().map(move |(name, published)| {
            let Published { scope, run, rows, first, last } = *published;
            let segment = NewSegment { name: *name, rows, first, last };
            Item::Published { repository, domain, scope, run, segment }
        });
        let lost = self.lost.iter().map(move |(client, lease)| Item::Lost {
            repository,
            domain,
            client: *client,
            lease: *lease,
        });
        // The rows of an open batch may be in replaced segments only, and those are not handed over.
        let reindex = self.pruning.batch().is_some() || self.needs_reindex();
        let pruned = self.pruning.is_pruned().then_some(Item::Pruned { repository, domain, reindex });
        doubted.chain(own).chain(published).chain(lost).chain(pruned)
    }

    /// Takes one of those pieces.
    pub(super) fn put(&mut self, item: &Item) {
        match item {
            Item::Own { client, name, .. } => _ = self.own.insert((*client, *name)),
            Item::Published { scope, run, segment, .. } => {
                let NewSegment { name, rows, first, last } = *segment;
                self.published.insert(name, Published { scope: *scope, run: *run, rows, first, last });
            }
            Item::Suspect { doubt, epoch, own, .. } => {
                self.epoch = self.epoch.max(*epoch);
                self.doubts.insert(SuspectEntry { doubt: *doubt, epoch: *epoch, own: *own });
            }
            Item::Lost { client, lease, .. } => _ = self.lost.insert((*client, *lease)),
            Item::Client { .. }
            | Item::Tenure(..)
            | Item::Custody(..)
            | Item::Mark { .. }
            | Item::Pruned { .. }
            | Item::Snapshot(_)
            | Item::Left { .. }
            | Item::Leap { .. }
            | Item::Reading { .. } => {}
        }
    }

    /// Lets go of published segments in doubt, once all that was stored is published again:
    /// then they know nothing that stands in no other. Not while an own one is in doubt: its
    /// packs may be missing for now, too. In a pruned domain `Reindexed` does this instead.
    fn forget_replaced(&mut self) {
        if !self.own.is_empty() || !self.lost.is_empty() || self.doubts.has_own() || self.pruning.is_pruned() {
            return;
        }
        let doubts = &mut self.doubts;
        self.published.retain(|name, _| !doubts.remove_segment(name));
    }

    fn check(&self, publication: &Publication) -> Result<(), Failure> {
        let Publication { claim, scope, segments, covers_own, covers, mends, .. } = publication;
        let invalid = |message: String| Err(Failure::invalid(message));
        let names: BTreeSet<&ObjectName> = segments.iter().map(|segment| &segment.name).collect();
        if names.len() < segments.len() || names.iter().any(|name| name.lease != *claim) {
            return invalid("a published segment is listed twice, or belongs to another claim".into());
        }
        if let Some(name) = names.iter().find(|name| self.doubts.has_segment(name)) {
            return invalid(format!("segment {name} is suspected to be damaged, so it cannot be published"));
        }
        let ours = |holder: &ClientId| scope.is_none_or(|scope| scope == *holder);
        if let Some((_, name)) = covers_own.iter().find(|own| !ours(&own.0) || !self.own.contains(own)) {
            return invalid(format!("segment {name} is not waiting to be published for these members"));
        }
        let replaceable = |name: &ObjectName| self.published.get(name).is_some_and(|old| old.scope == *scope);
        if let Some(name) = covers.iter().find(|name| !replaceable(name)) {
            return invalid(format!("segment {name} is not published for these members"));
        }
        if let Some((_, lease)) = mends.iter().find(|lost| !ours(&lost.0) || !self.lost.contains(lost)) {
            return invalid(format!("no segment of lease {lease} is lost"));
        }
        // What replaces others may always be published: it is how their number falls.
        if covers.is_empty() && self.usable_with(scope.as_ref(), segments.len()) > limits::SHARED_SEGMENTS_MAX {
            return invalid(format!("a client may use at most {} published segments", limits::SHARED_SEGMENTS_MAX));
        }
        Ok(())
    }

    /// How many published segments the client who may use most could use, with so many more for
    /// this scope; or somewhat more than that.
    fn usable_with(&self, scope: Option<&ClientId>, more: usize) -> usize {
        let all = self.published.len() + more;
        if all <= limits::SHARED_SEGMENTS_MAX {
            return all;
        }
        let mut counts: BTreeMap<Option<ClientId>, usize> = BTreeMap::from([(scope.copied(), more)]);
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
    /// What is shared, and what is lost, in a repository and domain.
    pub fn reuse(&self, repository: &RepositoryId, domain: &DomainId) -> Option<&Reuse> {
        self.reuse.get(&(*repository, *domain))
    }

    /// Where anything was ever written, and by members of which domain.
    pub fn reuses(&self) -> impl Iterator<Item = (&(RepositoryId, DomainId), &Reuse)> {
        self.reuse.iter()
    }

    /// What a client could reuse in a repository if it were granted a lease now: what it
    /// reads by.
    pub fn survey(&self, client: &ClientId, repository: &RepositoryId) -> Option<View> {
        let holder = self.clients.get(client)?;
        let index = self.applied.unwrap_or_default();
        let nothing = Reuse::default();
        let reuse = self.reuse.get(&(*repository, holder.enrollment.domain)).unwrap_or(&nothing);
        let left = holder.chains.get(repository).map_or(&[][..], |chain| &chain.left);
        Some(reuse.view(client, reuse.epoch, index, left))
    }

    pub(super) fn claim(
        &mut self,
        place: LogPosition,
        node: &NodeId,
        repository: &RepositoryId,
        domain: &DomainId,
    ) -> Result<LeaseId, Failure> {
        let id = self.lease_id(place)?.of_claim();
        self.reuse.entry((*repository, *domain)).or_default().claim = Some(Claim { id, node: *node });
        Ok(id)
    }

    pub(super) fn publish(&mut self, place: LogPosition, publication: &Publication) -> Result<(), Failure> {
        let Publication { claim, repository, domain, scope, segments, covers_own, covers, mends } = publication;
        let run = self.lease_id(place)?;
        let reuse = self.reuse.entry((*repository, *domain)).or_default();
        if reuse.claim.is_none_or(|current| current.id != *claim) {
            probe::sometimes("segments are published under a claim that has ended");
            return Err(Failure::fenced(format!("claim {claim} has ended: another orchestrator publishes now")));
        }
        // A publication that is proposed again was decided if its segments are there.
        let there = |segment: &NewSegment| reuse.published.get(&segment.name).is_some_and(|old| old.scope == *scope);
        if !segments.is_empty() && segments.iter().all(there) {
            return Ok(());
        }
        reuse.check(publication)?;
        covers_own.iter().for_each(|own| _ = reuse.own.remove(own));
        for (name, segment) in covers.iter().filter_map(|name| reuse.published.remove_entry(name)) {
            reuse.pruning.keep_replaced(name, segment);
        }
        for (client, lease) in mends {
            reuse.lost.remove(&(*client, *lease));
            reuse.doubts.made_up_for(*client, *lease);
        }
        for NewSegment { name, rows, first, last } in segments {
            let published = Published { scope: *scope, run, rows: *rows, first: *first, last: *last };
            reuse.published.insert(*name, published);
        }
        reuse.forget_replaced();
        self.review(repository, domain);
        Ok(())
    }

    /// Puts objects in doubt. Returns the epoch in which all of them are.
    pub(super) fn doubt(
        &mut self,
        repository: &RepositoryId,
        domain: &DomainId,
        objects: &[Suspect],
    ) -> Result<u64, Failure> {
        let reuse = self.reuse.entry((*repository, *domain)).or_default();
        // Clients are told names alone: what is a segment cannot be a pack as well.
        let is_segment =
            |key: &ObjectKey| matches!(key.place, ObjectPrefix::Pack(_)) && reuse.published.contains_key(&key.name);
        let damaged = objects.iter().filter(|doubt| !doubt.is_missing);
        damaged.for_each(|doubt| reuse.doubts.came_back_damaged(&doubt.key));
        let fresh = objects.iter().filter(|doubt| !reuse.is_suspect(&doubt.key) && !is_segment(&doubt.key));
        let fresh = fresh.filter(|doubt| !reuse.may_be_deleted(&doubt.key));
        let fresh: BTreeMap<ObjectKey, Suspect> = fresh.map(|doubt| (doubt.key, *doubt)).collect();
        if fresh.is_empty() {
            return Ok(reuse.epoch);
        }
        let is_fresh = |name: &ObjectName| fresh.contains_key(&ObjectPrefix::Index(*domain).object(*name));
        let lost: BTreeSet<(ClientId, ObjectName)> =
            reuse.own.iter().filter(|(_, name)| is_fresh(name)).copied().collect();
        // A storage that lost everything has lost as many own segments and commits as there were
        // backups: these take no room in others' views.
        let shared = fresh.keys().filter(|key| matches!(key.place, ObjectPrefix::Pack(_) | ObjectPrefix::Index(_)));
        // After a rebuild, two clients that do not tell the truth may have named the same.
        let own = lost.iter().map(|(_, name)| name).collect::<BTreeSet<_>>().len();
        if reuse.doubts.shared() + shared.count() - own > limits::SUSPECT_OBJECTS_MAX {
            return Err(Failure::invalid(format!(
                "more than {} objects of this domain are missing or damaged. If the storage cannot recover them, \
                 create a new domain and enroll the clients in it with new data directories. Keep the old data \
                 directories: their keys decrypt everything that can still be restored",
                limits::SUSPECT_OBJECTS_MAX
            )));
        }
        probe::sometimes("an object is in doubt");
        reuse.epoch += 1;
        let epoch = reuse.epoch;
        let published = reuse.published.iter().filter(|(name, _)| is_fresh(name));
        let scopes: BTreeSet<Option<ClientId>> = published.map(|(_, published)| published.scope).collect();
        fresh.into_values().for_each(|doubt| reuse.doubts.insert(SuspectEntry { doubt, epoch, own: None }));
        for (client, name) in lost {
            reuse.own.remove(&(client, name));
            let chain = self.clients.get(&client).and_then(|client| client.chains.get(repository));
            let sources = chain.into_iter().flat_map(|chain| chain.sources(name.lease));
            reuse.lost.extend(sources.chain([name.lease]).map(|lease| (client, lease)));
            reuse.doubts.segment_mut(&name).into_iter().for_each(|segment| segment.own = Some(client));
        }
        for scope in scopes {
            self.uncover(repository, domain, &scope);
        }
        Ok(epoch)
    }

    /// Takes objects into use again that are what they should be.
    pub(super) fn clear_suspect(&mut self, repository: &RepositoryId, domain: &DomainId, objects: &[ObjectKey]) {
        let Some(reuse) = self.reuse.get_mut(&(*repository, *domain)) else { return };
        for key in objects {
            let Some(doubted) = reuse.doubts.remove(key) else { continue };
            probe::sometimes("an object is in use again that was in doubt");
            // What it knows may stand nowhere else.
            match (doubted.own, key.place) {
                (Some(client), ObjectPrefix::Pack(_)) => _ = reuse.lost.insert((client, key.name.lease)),
                // Its packs may have been deleted since, so those that are left are indexed instead.
                (Some(client), _) if reuse.pruning.is_pruned() => {
                    let chain = self.clients.get(&client).and_then(|client| client.chains.get(repository));
                    let sources = chain.into_iter().flat_map(|chain| chain.sources(key.name.lease));
                    reuse.lost.extend(sources.map(|lease| (client, lease)));
                }
                // The index was rebuilt without it, and the packs that it names may have come back as well.
                (None, ObjectPrefix::Index(_))
                    if reuse.pruning.is_pruned() && !reuse.published.contains_key(&key.name) =>
                {
                    reuse.pruning.state.reindex = Some(key.name.lease);
                }
                (own, _) => reuse.own.extend(own.map(|client| (client, key.name))),
            }
        }
        self.review(repository, domain);
    }

    /// A published segment is in doubt, and which own segments it had replaced is not kept:
    /// all of its scope wait to be published again, and what was made up for from packs is
    /// made up for again. Rows that are published still are then there twice, until the next
    /// merge. A pruned domain no longer has those segments, and is indexed from its packs instead.
    fn uncover(&mut self, repository: &RepositoryId, domain: &DomainId, scope: &Option<ClientId>) {
        let reuse = self.reuse.get_mut(&(*repository, *domain));
        let Some(reuse) = reuse.filter(|reuse| !reuse.pruning.is_pruned()) else {
            return;
        };
        let members = self
            .clients
            .iter()
            .filter(|(id, client)| client.enrollment.domain == *domain && scope.is_none_or(|scope| scope == **id));
        for (id, client) in members {
            let Some(chain) = client.chains.get(repository) else { continue };
            for name in chain.segments() {
                match reuse.doubts.segment_mut(&name) {
                    None => _ = reuse.own.insert((*id, name)),
                    Some(doubted) => {
                        // If it comes back, it may be all that knows these packs.
                        doubted.own = Some(*id);
                        reuse.lost.extend(chain.sources(name.lease).map(|lease| (*id, lease)));
                    }
                }
            }
        }
    }
}
