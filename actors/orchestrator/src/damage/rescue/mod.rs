//! Rescues the intact chunks of damaged packs: copies them into new packs, and publishes those.
//!
//! Attestation, backups, prunes and copies all treat a suspect pack as lost. After a rescue, that affects only the
//! snapshots which need a chunk that is really damaged.
//!
//! Invariant: a rescue only adds, and publishes only chunks that it has hashed (I11). The damaged pack stays suspect
//! (I12). A prune keeps it while a snapshot needs its other chunks, so that a copy can still repair it (I13, I24).

mod intact;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use protocol::{
    failure::Failure,
    format::pack::{PackWriter, PackedChunk},
    ids::{ChunkId, DomainId, RepositoryId},
    names::ObjectName,
};

use self::intact::{IntactChunks, read_intact};
use super::inventory;
use crate::{
    context::Context,
    index::{
        lookup,
        new_pack::store_pack,
        reindex::publish_rows,
        store::{DomainStore, IndexPublisher, ObjectRead, WholeSegment, with_retries},
    },
    mark::{PackSource as _, download_table},
    rounds,
    state::rescues::{DomainDamage, RescueOutcome},
};

/// The packs without a table whose rows one scan of the index collects. It bounds the rows in memory.
const PACKS_PER_SCAN: usize = 64;

/// A damaged pack.
struct RescueSource {
    name: ObjectName,
    /// Its length in the storage.
    len: u64,
    /// The number of the index key for the new pack's table. The recovery kits that open the source must open it too.
    key_number: u32,
    /// The chunks that it should hold.
    rows: Vec<PackedChunk>,
}

/// A domain's damage, if a rescue pass is due.
pub fn due_damage(context: &Context, (repository, domain): (RepositoryId, DomainId)) -> Option<DomainDamage> {
    let damage = DomainDamage::of(&context.log.ledger().read(), (repository, domain));
    let has_copies = damage.damaged_packs().next().is_some()
        && context.records.set().read().storage(&repository).is_some_and(|storage| !storage.copies().is_empty());
    let now = context.env.clock.monotonic();
    context.rescues.is_due((repository, domain), &damage, has_copies, now).then_some(damage)
}

/// Whether work that judges a domain's snapshots should wait for a rescue pass.
pub fn is_pending(context: &Context, domain_key: (RepositoryId, DomainId)) -> bool {
    let damage = DomainDamage::of(&context.log.ledger().read(), domain_key);
    context.rescues.is_awaited(domain_key, &damage, context.env.clock.monotonic())
}

/// Waits until new damage has had its rescue pass, the time for that is over, or this node stops leading.
pub async fn wait_while_pending(context: &Context, domain_key: (RepositoryId, DomainId)) {
    while context.log.is_leader() && is_pending(context, domain_key) {
        rounds::wait(&*context.env.clock, Duration::from_secs(1)).await;
    }
}

/// Rescues the chunks of a domain's damaged packs that have no other usable location. Repeating it stores nothing twice.
pub async fn rescue_domain(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
    damage: &DomainDamage,
) -> Result<RescueOutcome, Failure> {
    inventory::require_marker(context, &repository).await?;
    let store = DomainStore::open(context, repository, domain)?;
    let mut packs: Vec<_> = damage.damaged_packs().collect();
    // The older ones have had their turn, and may be slow to read.
    packs.sort_by_cached_key(|key| Reverse(store.suspect_since(key)));

    let mut is_complete = true;
    let mut without_table = Vec::new();
    for key in packs.into_iter().filter(|key| store.is_damaged(key)) {
        let name = key.name;
        let Ok(len) = store.objects.head(&key.to_string()).await else {
            is_complete = false;
            continue;
        };
        if let Some((table, _)) = download_table(&store, &store.index_keys, (name, len)).await? {
            is_complete &= rescue_pack(
                context,
                &store,
                RescueSource { name, len, key_number: table.key_number, rows: table.rows },
            )
            .await?;
        } else if store.read_range(name, 0..1).await?.is_some() {
            without_table.push((name, len));
        } else {
            // The whole pack is unreadable or archived, so a scan of the index would be in vain.
            is_complete = false;
        }
    }

    // The key of a lost table is unknown, and every recovery kit has the oldest one.
    let key = store.index_keys.iter().last().unwrap_or(store.index_keys.newest()).number;
    for batch in without_table.chunks(PACKS_PER_SCAN) {
        let names: Vec<ObjectName> = batch.iter().map(|(name, _)| *name).collect();
        let mut indexed = indexed_rows(&store, &names).await?;
        for (name, len) in batch.iter().copied() {
            // Its rows may still await publication.
            let Some(rows) = indexed.remove(&name) else {
                is_complete = false;
                continue;
            };
            is_complete &= rescue_pack(context, &store, RescueSource { name, len, key_number: key, rows }).await?;
        }
    }
    Ok(if is_complete { RescueOutcome::Complete } else { RescueOutcome::Partial })
}

/// The chunks that the published segments locate in these packs.
async fn indexed_rows(
    store: &DomainStore,
    packs: &[ObjectName],
) -> Result<BTreeMap<ObjectName, Vec<PackedChunk>>, Failure> {
    let mut rows: BTreeMap<ObjectName, Vec<PackedChunk>> = BTreeMap::new();
    for (segment, _) in store.published_segments(|_| true) {
        let named = lookup::named_among(store, segment, packs).await?.unwrap_or_default();
        if named.is_empty() {
            continue;
        }
        let ObjectRead::Sound(bytes) =
            with_retries(&store.env, || store.read_verified(store.segment_key(segment))).await?
        else {
            continue;
        };
        let index = store.index_keys.clone();
        let locations = store.run_blocking(move || WholeSegment::open(bytes, &index)?.all_locations()).await?;
        for location in locations.into_iter().filter(|location| named.contains(&location.pack.name)) {
            let row = PackedChunk { id: location.id, offset: location.offset, len: location.len };
            rows.entry(location.pack.name).or_default().push(row);
        }
    }
    Ok(rows)
}

/// Copies the intact chunks that have no other usable location into a new pack, and publishes it. Returns whether the
/// storage answered every read, so that another attempt would find nothing more.
async fn rescue_pack(context: &Context, store: &DomainStore, source: RescueSource) -> Result<bool, Failure> {
    let RescueSource { name, len, key_number, mut rows } = source;
    let usable = lookup::usable_by_all(store, rows.iter().map(|row| row.id).collect()).await?;
    let usable: BTreeSet<ChunkId> = usable.into_iter().map(|location| location.id).collect();
    rows.retain(|row| !usable.contains(&row.id));
    let wanted_count = rows.len();
    let IntactChunks { chunks, is_complete } = read_intact(store, (name, len), rows).await?;
    if chunks.is_empty() {
        return Ok(is_complete);
    }

    // A temporary fault must not double the data (I16).
    let pack = store.pack_key(name);
    if chunks.len() == wanted_count && matches!(store.confirm_damage(pack).await, Ok(None)) {
        return store.clear_suspect(&[pack]).await.map(|()| true);
    }

    let rescued = chunks.len();
    let mut writer = PackWriter::new(chunks.iter().map(|(_, encrypted)| encrypted.len()).sum());
    for (id, encrypted) in chunks {
        writer.push(id, &encrypted);
    }
    let _publishing = context.publish_lock.lock().await;
    // Under an earlier claim, the same chunks could get the name of a pack that is damaged by now.
    let publisher = IndexPublisher::with_new_claim(context, store.repository, store.domain).await?;
    let Some((_, locations)) = store_pack(&publisher, publisher.claim, writer, key_number).await? else {
        return Err(Failure::retry("the storage is full"));
    };
    publish_rows(&publisher, None, locations).await?;
    tracing::warn!(%pack, rescued, lost = wanted_count - rescued, "copied the intact chunks out of a damaged pack");
    Ok(is_complete)
}
