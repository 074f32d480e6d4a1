//! Brings a domain's index in line with packs that have returned to the storage, or left it for good.
//!
//! A lost segment is rebuilt from the packs at once. The result lacks every pack that a copy sends back afterwards, and
//! in a pruned domain no client's segment names those packs any more.

use std::collections::{BTreeMap, BTreeSet};

use control::ledger::{BatchPhase, DedupState};
use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, LeaseId, RepositoryId, Sha256},
    names::ObjectName,
};

use super::{
    lookup,
    merge::merge_without,
    reindex::{index_packs, reindex, store_under_new_name},
    store::{DomainStore, IndexPublisher, READS_IN_FLIGHT, with_retries},
};
use crate::context::Context;

/// The packs that these segments name. An unreadable segment names none.
pub async fn named_packs(store: &DomainStore, segments: Vec<ObjectName>) -> Result<BTreeSet<ObjectName>, Failure> {
    let read = |name| with_retries(&store.env, move || lookup::packs_in_segment(store, name));
    let mut reads = stream::iter(segments).map(read).buffer_unordered(READS_IN_FLIGHT);
    let mut named = BTreeSet::new();
    while let Some(packs) = reads.next().await {
        named.extend(packs?.into_iter().flatten().map(|pack| pack.name));
    }
    Ok(named)
}

/// Publishes the packs of a domain that no segment names. Returns whether there were any.
#[env::boxed]
pub async fn index_returned_packs(
    context: &Context,
    repository: RepositoryId,
    domain: DomainId,
) -> Result<bool, Failure> {
    let _publishing = context.publish_lock.lock().await;
    let publisher = IndexPublisher::open(context, repository, domain).await?;
    if publisher.with_reuse(DedupState::needs_reindex).unwrap_or_default() {
        return reindex(context, &publisher).await.map(|()| true);
    }
    let mut packs = publisher.list("pack").await?;
    let (segments, withdrawn) = {
        let ledger = context.log.ledger().read();
        let Some(reuse) = ledger.dedup_state(&repository, &domain) else { return Ok(false) };
        let pruning = reuse.pruning();
        let is_deleting = pruning.batch().is_some_and(|batch| batch.phase == BatchPhase::Condemned);
        let withdrawn = pruning.withdrawn_packs();
        packs.retain(|(name, _)| {
            let is_being_pruned = pruning.retired_packs().contains(name) || (is_deleting && withdrawn.contains(name));
            // A running backup brings its own segments.
            let is_being_written = ledger.open_lease(&name.lease).is_some();
            !is_being_pruned && !is_being_written && !reuse.is_suspect(&publisher.pack_key(*name))
        });
        let own = reuse.unpublished().iter().map(|(_, name)| name);
        (reuse.published().keys().chain(own).copied().collect::<Vec<_>>(), withdrawn)
    };
    let named = named_packs(&publisher, segments).await?;

    // A pruned pack that has returned is indexed under a new name with the same hash.
    let indexed = packs.iter().filter(|(name, _)| named.contains(name) && !withdrawn.contains(name));
    let indexed: BTreeSet<Sha256> = indexed.map(|(name, _)| name.hash).collect();
    packs.retain(|(name, _)| !indexed.contains(&name.hash));
    if packs.is_empty() {
        return Ok(false);
    }
    for (name, _) in &mut packs {
        if withdrawn.contains(name) {
            *name = store_under_new_name(&publisher, *name).await?.unwrap_or(*name);
        }
    }
    tracing::info!(domain = domain.short(), packs = packs.len(), "indexing packs that have returned to the storage");
    index_packs(&publisher, packs).await.map(|()| true)
}

/// Rewrites the published runs that name any of these packs without them.
pub async fn remove_packs(
    context: &Context,
    repository: RepositoryId,
    domain: DomainId,
    packs: &BTreeSet<ObjectName>,
) -> Result<(), Failure> {
    let _publishing = context.publish_lock.lock().await;
    let publisher = IndexPublisher::open(context, repository, domain).await?;
    let mut segments = publisher.published_segments(|_| true);
    segments.sort_by_key(|(name, segment)| (segment.first_prefix, segment.last_prefix, *name));
    let mut runs: BTreeMap<(Option<ClientId>, LeaseId), Vec<ObjectName>> = BTreeMap::new();
    for (name, segment) in segments {
        runs.entry((segment.scope, segment.run)).or_default().push(name);
    }
    for ((scope, _), run) in runs {
        if !named_packs(&publisher, run.clone()).await?.is_disjoint(packs) {
            merge_without(&publisher, scope, vec![run], packs).await?;
        }
    }
    Ok(())
}
