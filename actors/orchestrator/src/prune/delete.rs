//! The second half of a run: mark again, verify the copies, condemn and delete.
//!
//! A mark finds the chunks that snapshots need. A retired pack has been chosen for deletion and leaves the index. After
//! the second mark it is either spared, which returns it to the index, or condemned and deleted.
//!
//! Invariant: a pack with a needed chunk is condemned only if that chunk was just read and hashed in another pack that
//! the index names for the whole domain. Segments are deleted before packs, so that no segment left in the storage
//! names a deleted pack. The mark may have used cached tables, so those of both packs are read again.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{index::PackRow, pack::PackedChunk},
    ids::ChunkId,
    names::{ObjectKey, ObjectName},
    replicated::{PruneOptions, PruneStep},
};

use super::{
    PruneEnding, PruneRun,
    census::{self, CensusComplete},
    permit::DeletionPermit,
};
use crate::{
    index::{
        heads::SegmentHeads,
        lookup::find_chunks,
        store::{retryable_failure, with_retries},
    },
    mark::{self, ChunkHome, ChunkMark, ChunkSelection, MarkedPack, TABLES_IN_FLIGHT},
};

/// Chunks whose copies are looked up together.
const CHUNKS_AT_ONCE: usize = 64 << 10;
/// The number of objects that are deleted between two checks that this run is still current.
const DELETES_PER_CHECK: usize = 128;
const DELETES_IN_FLIGHT: usize = 8;

/// Needed chunks of retired packs: the lowest index key among those packs, and their names.
type NeededChunks = BTreeMap<ChunkId, (u32, Vec<ObjectName>)>;

impl PruneRun<'_> {
    /// Deletes the packs of the fenced batch that are still unneeded, and the segments that nothing uses.
    pub async fn delete_batch(&self, options: PruneOptions) -> Result<(), Failure> {
        let context = self.context;
        let store = &self.store;
        let permit = DeletionPermit::obtain(context, store, options).await?;

        let mut census = census::take_second(context, store, self.activity).await?;
        let completeness = census.check_complete()?;
        let retired = self.with_reuse(|reuse| reuse.pruning().retired_packs().clone());
        let unneeded = self.unneeded_packs(&census.mark, &retired).await?;
        let is_deletable = |name: &ObjectName| unneeded.contains_key(name) || census.vanished_packs.contains(name);
        let still_needed: Vec<_> = retired.iter().filter(|name| !is_deletable(name)).copied().collect();
        self.spare_packs(&still_needed).await?;

        self.write_prune_records(permit.strays(), true).await?;
        let segments = store.list("index").await?;
        // The checks above say nothing about a location that was promoted meanwhile.
        self.check_current().await?;
        self.commit_step(PruneStep::Condemn).await?;

        let (segments, more) = self.with_reuse(|reuse| {
            let more = reuse.pruning().batch().is_some_and(|batch| batch.has_more_work);
            (reuse.condemned_segments(&segments), more)
        });
        let segment_bytes: u64 = segments.iter().map(|(_, len)| len).sum();
        let segments: Vec<_> = segments.into_iter().map(|(name, len)| (store.segment_key(name), len)).collect();
        let mut packs: Vec<_> = unneeded.iter().map(|(name, len)| (store.pack_key(*name), *len)).collect();
        for name in census.vanished_packs.intersection(&retired) {
            if let Some(len) = census.mark.listed_len(name) {
                packs.push((store.pack_key(*name), len));
                census.usage.unreadable = census.usage.unreadable.saturating_sub(len);
            }
        }

        self.activity.begin("deleting", segments.len() + packs.len());
        let mut ending =
            PruneEnding { is_recorded: true, has_more_work: more && !packs.is_empty(), ..PruneEnding::default() };
        // A copy may still have a vanished pack, which is no longer suspect. The record makes its sweep delete the pack.
        let condemned_packs: Vec<ObjectName> = retired.iter().copied().filter(is_deletable).collect();
        let condemned_segments: Vec<ObjectName> = segments.iter().map(|(key, _)| key.name).collect();
        if let Err(failure) = self.write_deletion_records(&condemned_segments, &condemned_packs).await {
            return self.finish(PruneEnding { has_more_work: false, problem: Some(failure.message), ..ending }).await;
        }
        for objects in [segments, packs] {
            if let Err(failure) = self.delete_all(&permit, &completeness, objects, &mut ending).await {
                return self
                    .finish(PruneEnding { has_more_work: false, problem: Some(failure.message), ..ending })
                    .await;
            }
        }

        census.mark.update_packs(unneeded.into_keys().collect(), |pack| pack.is_absent = true).await;
        census.segment_bytes = census.segment_bytes.saturating_sub(segment_bytes);
        census.stale_segment_bytes = 0;
        let plan = census.plan(store, options).await?;
        census.record_usage(context, store, 0, &plan).await?;
        self.finish(ending).await
    }

    /// The retired packs that may be deleted, with their lengths. A pack that the mark could not read is not among them.
    async fn unneeded_packs(
        &self,
        mark: &ChunkMark,
        retired: &BTreeSet<ObjectName>,
    ) -> Result<BTreeMap<ObjectName, u64>, Failure> {
        let mut packs = mark.select_named_packs(retired.iter().copied().collect(), ChunkSelection::Needed).await?;
        packs.retain(|_, pack| !pack.state.is_pending);
        self.activity.begin("checking the packs to delete", 0);
        self.retain_confirmed(&mut packs).await?;
        let mut unneeded: BTreeMap<ObjectName, u64> =
            packs.values().map(|pack| (pack.row.name, pack.row.len.into())).collect();

        let sources: Vec<_> = packs.into_values().filter(|pack| !pack.offsets.is_empty()).collect();
        self.activity.begin("verifying the copies of needed data", sources.len());
        let mut needed = NeededChunks::new();
        for (number, source) in sources.iter().enumerate() {
            match self.reread_table(source.row).await? {
                None => _ = unneeded.remove(&source.row.name),
                Some(rows) => {
                    for row in rows.iter().filter(|row| source.has_chunk_at(row.offset)) {
                        let (key, holders) = needed.entry(row.id).or_insert((source.state.key_number, Vec::new()));
                        *key = source.state.key_number.min(*key);
                        holders.push(source.row.name);
                    }
                }
            }

            if needed.len() >= CHUNKS_AT_ONCE || number + 1 == sources.len() {
                for id in self.chunks_without_copy(&needed, mark).await? {
                    let Some((_, holders)) = needed.get(&id) else { continue };
                    for holder in holders {
                        unneeded.remove(holder);
                    }
                }
                needed.clear();
            }
            self.activity.advance(1);
        }
        Ok(unneeded)
    }

    /// Reads a pack's table from the storage. None if it is not the one that the mark used.
    pub(super) async fn reread_table(&self, pack: PackRow) -> Result<Option<Vec<PackedChunk>>, Failure> {
        let store = &self.store;
        let rows = mark::reread_table(store, &store.index_keys, pack).await?;
        if rows.is_none() {
            // Otherwise every later run would propose the same deletion.
            let disk = store.env.disk.clone();
            let name = mark::cache_name(&store.repository, &store.domain);
            let removed = store.run_blocking(move || disk.remove(&name)).await;
            tracing::warn!(pack = %pack.name, ?removed, "a pack's table has become unreadable; dropping the table cache");
        }
        Ok(rows)
    }

    /// Keeps only the packs whose tables in the storage are those that the mark used.
    async fn retain_confirmed(&self, packs: &mut BTreeMap<ObjectName, MarkedPack>) -> Result<(), Failure> {
        let rows: Vec<PackRow> = packs.values().map(|pack| pack.row).collect();
        let tables = stream::iter(rows).map(|row| async move { (row.name, self.reread_table(row).await) });
        let mut tables = tables.buffered(TABLES_IN_FLIGHT);
        while let Some((name, table)) = tables.next().await {
            if table?.is_none() {
                packs.remove(&name);
            }
        }
        Ok(())
    }

    /// The chunks among these that cannot be read from a pack that stays.
    async fn chunks_without_copy(&self, needed: &NeededChunks, mark: &ChunkMark) -> Result<Vec<ChunkId>, Failure> {
        let store = &self.store;
        let ids = needed.keys().copied().collect::<Vec<_>>();
        let segments = store.published_segments(|scope| scope.is_none());
        let (locations, _) = find_chunks(store, segments, &ids, &SegmentHeads::default()).await?;

        let withdrawn = self.with_reuse(|reuse| reuse.pruning().withdrawn_packs());
        let suspect_keys = store.suspect_keys();
        let mut names: BTreeSet<ObjectName> = locations.iter().map(|location| location.pack.name).collect();
        names.retain(|name| !withdrawn.contains(name) && !suspect_keys.contains(&store.pack_key(*name)));
        let mut packs = mark.select_named_packs(names.into_iter().collect(), ChunkSelection::Nothing).await?;
        self.retain_confirmed(&mut packs).await?;

        let mut homes: BTreeMap<ChunkId, Vec<ChunkHome>> = ids.into_iter().map(|id| (id, Vec::new())).collect();
        for location in locations {
            let name = location.pack.name;
            let Some((pack, (source_key, _))) = packs.get(&name).zip(needed.get(&location.id)) else { continue };
            // A recovery kit from before a key rotation opens only the older index keys.
            let has_old_enough_key = pack.state.key_number <= *source_key;
            if has_old_enough_key {
                let home = ChunkHome { pack: location.pack, offset: location.offset, len: location.len };
                homes.entry(location.id).or_default().push(home);
            }
        }

        let unread = mark::read_chunks(store, homes.clone(), &mut |_, _| Ok(())).await?;
        // Unless a bad copy becomes suspect, backups reuse it, and every later run retires and spares the same source.
        let bad_packs: BTreeSet<ObjectName> =
            unread.iter().filter_map(|id| homes.get(id)).flatten().map(|home| home.pack.name).collect();
        for name in bad_packs {
            if let Some((suspect, reason)) = store.confirm_damage(store.pack_key(name)).await? {
                tracing::warn!(key = %suspect.key, reason, "a copy of needed data is damaged; marking it as suspect");
                store.mark_suspect(&[suspect]).await?;
            }
        }

        let unindexed = needed.iter().filter(|(id, _)| homes.get(id).is_some_and(Vec::is_empty));
        let keys = unindexed.map(|(id, (key, _))| (*id, *key)).collect();
        Box::pin(self.publish_lost_rows(keys, mark)).await?;
        Ok(unread)
    }

    /// Deletes objects in batches, and counts them in `ending`. Before each batch it checks that this run is still
    /// current.
    async fn delete_all(
        &self,
        _: &DeletionPermit,
        _: &CensusComplete,
        objects: Vec<(ObjectKey, u64)>,
        ending: &mut PruneEnding,
    ) -> Result<(), Failure> {
        let store = &self.store;
        for batch in objects.chunks(DELETES_PER_CHECK).map(<[_]>::to_vec) {
            self.check_current().await?;
            let deletes = stream::iter(batch).map(|(key, len)| async move {
                let path = key.to_string();
                let delete = || async { store.objects.delete(&path).await.map_err(|error| retryable_failure(&error)) };
                with_retries(&store.env, delete).await.map(|()| len)
            });
            let mut deletes = deletes.buffer_unordered(DELETES_IN_FLIGHT);
            while let Some(len) = deletes.next().await.transpose()? {
                ending.objects_deleted += 1;
                ending.bytes_deleted += len;
                self.activity.advance(1);
            }
        }
        Ok(())
    }
}
