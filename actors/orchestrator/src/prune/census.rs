//! A census of one domain: the mark, run on the ledger's snapshots and the storage's listing.
//!
//! The mark is the walk through all snapshots that finds the needed chunks. Its roots are the snapshots to walk.
//!
//! Invariant: the roots are read linearizably, and the packs are listed after that. A stale listing therefore only
//! hides candidates or makes a snapshot look broken.

use std::collections::BTreeSet;

use control::{
    advice::Cure,
    damage::Rescue,
    ledger::{MarkInput, MarkRoot, MemberRoots},
    prune::{DuePurges, IndexedFor, PrunePlan, RepackRules},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::commit::CommitObject,
    ids::{ClientId, SnapshotId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{ClientUsage, Command, Measurement, PruneOptions, Suspect, Usage},
};

use super::archive::{ArchivedPacks, is_archive};
use crate::{
    context::Context,
    index::{
        lookup,
        store::{DomainStore, ObjectRead, READS_IN_FLIGHT, retryable_failure, with_retries},
    },
    mark::{ChunkMark, MarkListing, MarkWalk, NodeSource, PackSource, PruneActivity, SnapshotRoots, cache_name},
};

/// Snapshots that one message names.
const NAMED_SNAPSHOTS_MAX: usize = 20;

/// A snapshot, and the name of its client.
pub type NamedSnapshot = (String, SnapshotId);

/// The result of a mark.
pub struct DomainCensus {
    /// All chunks, and who needs them.
    pub mark: ChunkMark,
    /// The figures that do not follow from the chunks.
    pub usage: Usage,
    /// The bytes of all index segments.
    pub segment_bytes: u64,
    /// The bytes of those that nothing uses any more.
    pub stale_segment_bytes: u64,
    /// Snapshots of which data is missing.
    pub missing_data: Vec<NamedSnapshot>,
    /// Damaged packs that nothing needs, and that have left the storage or lost their table. Only a batch can end their
    /// reports.
    pub vanished_packs: BTreeSet<ObjectName>,
    /// The clients in the order of the mark, each with its newest sequence number.
    clients: Vec<(ClientId, u64)>,
}

/// The members whose interrupted backups a run with these options gives up.
pub fn abandonable_clients(context: &Context, store: &DomainStore, options: PruneOptions) -> Vec<ClientId> {
    let now = context.now();
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    ledger.abandonable_clients((&store.repository, &store.domain), now, |client| {
        options.now || records.is_client_revoked(client)
    })
}

/// Lists snapshots for a message, at most `NAMED_SNAPSHOTS_MAX` by name.
pub fn describe_snapshots(snapshots: &[NamedSnapshot]) -> String {
    let listed = snapshots.iter().take(NAMED_SNAPSHOTS_MAX).map(|(client, id)| format!("{} of {client:?}", id.short()));
    let more = snapshots.len().saturating_sub(NAMED_SNAPSHOTS_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("snapshot {}{more}", listed.collect::<Vec<_>>().join(", "))
}

/// Marks everything that the unpurged snapshots need. A `preview` leaves out what a run with those options would purge
/// and give up first.
pub async fn take(
    context: &Context,
    store: &DomainStore,
    preview: Option<PruneOptions>,
    activity: &PruneActivity,
) -> Result<DomainCensus, Failure> {
    take_from(context, store, preview, NodeSource::Storage, activity).await
}

/// The first mark of a run.
pub async fn take_first(
    context: &Context,
    store: &DomainStore,
    activity: &PruneActivity,
) -> Result<DomainCensus, Failure> {
    take_from(context, store, None, NodeSource::StorageIntoCache, activity).await
}

/// The second mark of a run. The first has read the tree nodes from the storage, so this one need not.
pub async fn take_second(
    context: &Context,
    store: &DomainStore,
    activity: &PruneActivity,
) -> Result<DomainCensus, Failure> {
    take_from(context, store, None, NodeSource::Cache, activity).await
}

/// Takes a census: lists the packs, loads their tables, and walks every member's snapshots. A snapshot whose tree
/// cannot be read does not fail it, but sets `usage.blocked`.
async fn take_from(
    context: &Context,
    store: &DomainStore,
    preview: Option<PruneOptions>,
    node_source: NodeSource,
    activity: &PruneActivity,
) -> Result<DomainCensus, Failure> {
    context.log.catch_up().await?;
    let (input, mut usage) = read_mark_input(context, store, preview)?;

    activity.begin("listing the storage", 0);
    let mark = with_retries(&store.env, || list_packs(store)).await?.into_mark().await?;
    let segments = store.list("index").await?;
    // Only a preview may rely on the index, because nothing is deleted by it.
    let archive = (preview.is_some() && is_archive(context, &store.repository)).then_some(ArchivedPacks(store));
    let source: &dyn PackSource = match &archive {
        Some(archive) => {
            archive.add_indexed(&mark).await?;
            archive
        }
        None => store,
    };
    let cache = archive.is_none().then(|| cache_name(&store.repository, &store.domain));
    usage.unreadable = mark.load_tables(source, &store.index_keys, cache, activity).await?;
    let mut vanished = vanished_packs(context, store, &input, &mark);
    classify_packs(store, &input, &mark, &mut vanished).await?;

    activity.begin("finding the data that snapshots need", input.members.len());
    let mut walk = MarkWalk::with_node_source(&mark, node_source);
    for member in &input.members {
        let walked = walk_member(store, source, &mut walk, member).await;
        walked
            .map_err(|failure| Failure::new(failure.code, format!("client {:?}: {}", member.name, failure.message)))?;
        activity.advance(1);
    }
    let results = walk.finish().await?;

    let mut broken = Vec::new();
    let mut missing_data = Vec::new();
    for (member, member_results) in input.members.iter().zip(results) {
        for (root, result) in member.roots.iter().zip(member_results) {
            // After a rebuild, a snapshot that was purged can count as merely forgotten.
            if result.is_broken && !root.was_purged {
                broken.push((member.name.clone(), root.id));
            }
            // A copy may still have the pack that this snapshot needs.
            if (result.is_broken || result.is_missing_data) && !root.was_purged {
                vanished.clear();
            }
            if root.is_forgotten {
                usage.snapshots_forgotten += 1;
                continue;
            }
            if result.is_missing_data {
                missing_data.push((member.name.clone(), root.id));
            }
            usage.snapshots += 1;
            usage.referenced = usage.referenced.saturating_add(result.bytes);
        }
    }
    usage.blocked = (!broken.is_empty()).then(|| {
        let storages = control::copies::location_statuses(&context.records.set().read(), &context.log.ledger().read());
        let storage = storages.iter().find(|storage| storage.repository == store.repository);
        let rescue = storage.map(Rescue::of_status).unwrap_or_default();
        format!(
            "the directories of {} cannot be read, so it is unknown which data they need. Check that the storage has \
             the right disk and all its objects. {rescue} If the client has not backed up since its keys changed, one \
             backup may be enough. Only if the objects are lost for good, restore what is left of these snapshots, and \
             then give them up with {}",
            describe_snapshots(&broken),
            Cure::ForgetNow("NAME")
        )
    });

    let (in_use, claim) =
        store.with_reuse(|reuse| (reuse.segments_in_use(), reuse.publisher_claim())).unwrap_or_default();
    let is_stale = |name: &ObjectName| {
        let is_current = name.lease >= input.horizon || claim.is_some_and(|(claim, _)| claim == name.lease);
        !in_use.contains(name) && !input.pending_leases.contains(&name.lease) && !is_current
    };
    let stale_bytes = segments.iter().filter(|(name, _)| is_stale(name)).map(|(_, len)| len).sum();

    let clients = input.members.iter().map(|member| (member.client, member.newest_sequence)).collect();
    let segment_bytes = segments.iter().map(|(_, len)| len).sum();
    Ok(DomainCensus {
        mark,
        usage,
        segment_bytes,
        stale_segment_bytes: stale_bytes,
        missing_data,
        vanished_packs: vanished,
        clients,
    })
}

/// One attempt to list the packs, without holding their names in memory.
async fn list_packs(store: &DomainStore) -> Result<MarkListing, Failure> {
    let directory = format!("domain/{}/pack", store.domain);
    let mut listing = MarkListing::new(&store.env);
    let mut visit = |path: &str, len: u64| {
        if let Ok(key) = path.parse::<ObjectKey>() {
            listing.push(key.name, len);
        }
    };
    store.objects.list_each(&directory, &mut visit).await.map_err(|error| retryable_failure(&error))?;
    Ok(listing)
}

/// Whether downloads may cost money. Only the built-in storage reports its disk; one that does not answer may be a bucket.
pub async fn is_bucket(store: &DomainStore) -> bool {
    !store.objects.space().await.is_ok_and(|space| space.disk.is_some())
}

/// Reads the snapshots to mark from the ledger, and begins the usage figures. A `preview` leaves out those that a run
/// would purge or give up first.
fn read_mark_input(
    context: &Context,
    store: &DomainStore,
    preview: Option<PruneOptions>,
) -> Result<(MarkInput, Usage), Failure> {
    let abandoned = preview.map(|options| abandonable_clients(context, store, options)).unwrap_or_default();
    let now = context.now();
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let input = ledger.mark_input(&store.repository, &store.domain, &abandoned);
    let mut input = input.ok_or_else(|| Failure::not_found("this domain has stored nothing in this storage"))?;
    for member in &mut input.members {
        if let Some(enrollment) = ledger.enrollment(&member.client) {
            member.name = records.client_name(enrollment).into();
        }
    }
    let mut usage = Usage { at: now, committed: input.committed_bytes, ..Usage::default() };
    if preview.is_none() {
        return Ok((input, usage));
    }
    for member in &mut input.members {
        let due = DuePurges::of((&records, &ledger), &member.client, &store.repository, now).snapshots;
        member.roots.retain(|root| !due.contains(&root.sequence));
        usage.snapshots_due += due.len() as u64;
    }
    Ok((input, usage))
}

/// The damaged packs that the mark knows nothing of: those that are cut off, and those that are not listed, as after a
/// refill from a copy that never had them.
fn vanished_packs(context: &Context, store: &DomainStore, input: &MarkInput, mark: &ChunkMark) -> BTreeSet<ObjectName> {
    if !context.log.ledger().read().is_damage_resolved(&store.repository, &store.domain) {
        return BTreeSet::new();
    }
    let is_damaged_pack =
        |suspect: &Suspect| !suspect.is_missing && matches!(suspect.key.prefix, ObjectPrefix::Pack(_));
    let damaged = store.suspects().into_iter().filter(is_damaged_pack).map(|suspect| suspect.key.name);
    let is_pending = |name: &ObjectName| name.lease >= input.horizon || input.pending_leases.contains(&name.lease);
    damaged.filter(|name| mark.pack_state(name).is_none() && !is_pending(name)).collect()
}

/// Notes for each pack how the index names it, and whether a backup may still use it. Such a pack leaves `vanished`.
async fn classify_packs(
    store: &DomainStore,
    input: &MarkInput,
    mark: &ChunkMark,
    vanished: &mut BTreeSet<ObjectName>,
) -> Result<(), Failure> {
    let suspect_keys = store.suspect_keys();
    let withdrawn = store.with_reuse(|reuse| reuse.pruning().withdrawn_packs()).unwrap_or_default();
    let horizon = input.horizon;
    let pending = input.pending_leases.clone();
    let domain = store.domain;
    mark.update_all_packs(move |name, pack| {
        pack.is_pending = name.lease >= horizon || pending.contains(&name.lease);
        pack.is_suspect = suspect_keys.contains(&ObjectPrefix::Pack(domain).object(name));
    })
    .await?;

    // `None` marks a client's own segment, which is not published yet. Its packs are pending.
    let segments: Vec<(ObjectName, Option<IndexedFor>)> = store
        .with_reuse(|reuse| {
            let scope = |is_private| Some(if is_private { IndexedFor::SomeMembers } else { IndexedFor::AllMembers });
            let published = reuse.published().iter().map(|(name, segment)| (*name, scope(segment.scope.is_some())));
            published.chain(reuse.unpublished().iter().map(|(_, name)| (*name, None))).collect()
        })
        .unwrap_or_default();

    let reads = stream::iter(segments).map(|(name, indexed)| async move {
        (name, indexed, with_retries(&store.env, || lookup::packs_in_segment(store, name)).await)
    });
    let mut reads = reads.buffered(READS_IN_FLIGHT);
    while let Some((name, indexed, named)) = reads.next().await {
        let named = match named? {
            None if indexed.is_some() => return Err(store.unreadable_segment_failure(name).await),
            named => named.unwrap_or_default(),
        };
        let named: Vec<ObjectName> =
            named.iter().map(|row| row.name).filter(|pack| !withdrawn.contains(pack)).collect();
        if indexed.is_none() {
            for name in &named {
                vanished.remove(name);
            }
        }
        mark.update_packs(named, move |pack| {
            pack.indexed_for = pack.indexed_for.max(indexed.unwrap_or_default());
            pack.is_pending |= indexed.is_none();
        })
        .await;
    }
    Ok(())
}

/// Marks one client's snapshots.
async fn walk_member(
    store: &DomainStore,
    source: &dyn PackSource,
    walk: &mut MarkWalk<'_>,
    member: &MemberRoots,
) -> Result<(), Failure> {
    let trees =
        stream::iter(member.roots.clone()).map(|root| read_roots(store, member, root)).buffered(READS_IN_FLIGHT);
    let trees: Vec<Option<SnapshotRoots>> = trees.try_collect().await?;
    walk.walk_client(source, &member.keeper_keys, &trees).await.map(drop)
}

/// Reads the top nodes of a snapshot from its commit. Returns `None` if the commit is lost or damaged, and then marks
/// it as suspect unless the snapshot is forgotten.
async fn read_roots(
    store: &DomainStore,
    member: &MemberRoots,
    root: MarkRoot,
) -> Result<Option<SnapshotRoots>, Failure> {
    let key = ObjectPrefix::Snapshot(member.client).object(root.object);
    let bytes = match with_retries(&store.env, || store.read_verified(key)).await? {
        ObjectRead::Sound(bytes) => bytes,
        ObjectRead::Bad { suspect, .. } => {
            if !root.is_forgotten && store.suspect_since(&key).is_none() {
                store.try_mark_suspect(suspect).await;
            }
            return Ok(None);
        }
    };
    let body = CommitObject::verify(&bytes, &member.commit_keys).ok();
    Ok(body.map(|body| SnapshotRoots { nodes: [body.nodes, body.held].concat(), is_kept: !root.is_forgotten }))
}

/// Proof that a census knows the needs of every snapshot. Only [`DomainCensus::check_complete`] makes one.
pub struct CensusComplete(());

impl DomainCensus {
    /// Fails if some snapshot's needs are unknown.
    pub fn check_complete(&self) -> Result<CensusComplete, Failure> {
        self.usage.blocked.as_ref().map_or(Ok(CensusComplete(())), |why| Err(Failure::invalid(why.clone())))
    }

    /// Plans a batch. The plan's usage is complete.
    pub async fn plan(&self, store: &DomainStore, options: PruneOptions) -> Result<PrunePlan, Failure> {
        let repacking = RepackRules::new(options, is_bucket(store).await);
        let mut plan = self.mark.plan(repacking, store.prune_batch_max()).await?;
        let Usage { stored, live, forgotten, freeable, to_copy, unused, pending, .. } = plan.usage;
        let stored = stored + self.usage.unreadable + self.segment_bytes;
        let freeable = freeable + self.stale_segment_bytes;
        plan.usage = Usage { stored, live, forgotten, freeable, to_copy, unused, pending, ..self.usage.clone() };
        Ok(plan)
    }

    /// Writes the figures into the ledger.
    pub async fn record_usage(
        &self,
        context: &Context,
        store: &DomainStore,
        request: u64,
        plan: &PrunePlan,
    ) -> Result<(), Failure> {
        let bytes = plan.own_and_shared.iter().copied().chain(std::iter::repeat((0, 0)));
        let clients = self.clients.iter().copied().zip(bytes);
        let clients: Vec<_> =
            clients.map(|((client, through), (own, shared))| (client, ClientUsage { own, shared, through })).collect();
        let mut parts: Vec<_> =
            clients.chunks(limits::MARKS_AT_ONCE).map(|batch| Measurement::Clients(batch.to_vec())).collect();
        parts.push(Measurement::Domain { request, result: Ok(Box::new(plan.usage.clone())) });
        for measurement in parts {
            let command = Command::RecordUsage { repository: store.repository, domain: store.domain, measurement };
            context.log.propose(command).await?;
        }
        Ok(())
    }
}
