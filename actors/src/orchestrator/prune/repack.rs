//! Repacking: copies the needed chunks out of mostly unused packs, without decrypting them.
//!
//! Invariant: a copy is hashed, stored and published for the whole domain before its source is retired. Its table is
//! encrypted with the source's index key.

use std::collections::BTreeSet;

use control::prune::Source;
use env::store::StoreError;
use protocol::{
    failure::Failure,
    format::{
        chunk,
        index::PackRow,
        keys::IndexKeys,
        pack::{self, PackWriter},
    },
    ids::{ChunkId, Sha256},
    limits,
    names::ObjectName,
};

use super::Run;
use crate::orchestrator::index::{
    reindex::publish_rows,
    store::{Location, Publisher, Read, unanswered, with_retries},
};

/// The progress of a repack.
#[derive(Default)]
struct Copies {
    /// The pack that is being filled, and the sources whose last chunks are in it.
    open: Option<(PackWriter, Vec<ObjectName>)>,
    /// Chunks that were copied. Two sources may hold the same one.
    ids: BTreeSet<ChunkId>,
    /// Rows that await publication.
    rows: Vec<Location>,
    /// Sources whose chunks are all stored anew.
    sources: Vec<ObjectName>,
    bytes: u64,
}

impl Run<'_> {
    /// Copies what is needed out of these packs. Returns the packs that can be retired, and the bytes written. It stops
    /// early when the storage is full, so that the run can still free the packs that need no copying.
    pub(super) async fn repack(&self, sources: Vec<Source>) -> Result<(Vec<ObjectName>, u64), Failure> {
        self.activity.begin("repacking", sources.len());
        let mut copies = Copies::default();
        for (number, source) in sources.iter().enumerate() {
            self.copy(source, &mut copies).await?;
            self.activity.advance(1);
            let target = if source.has_nodes { limits::TREE_PACK_BYTES_TARGET } else { limits::PACK_BYTES_TARGET };
            let is_last =
                sources.get(number + 1).is_none_or(|next| (next.key, next.has_nodes) != (source.key, source.has_nodes));
            let is_full = copies.open.as_ref().is_some_and(|(writer, _)| writer.len() >= target * 3 / 4);
            if (is_last || is_full) && !self.store_pack(source.key, &mut copies).await? {
                tracing::warn!("the storage is full, so this run repacks nothing more");
                break;
            }
            if copies.rows.len() >= limits::SEGMENT_ROWS_MAX {
                self.publish_copies(&mut copies).await?;
            }
        }
        self.publish_copies(&mut copies).await?;
        Ok((copies.sources, copies.bytes))
    }

    /// Adds a source's needed chunks to the open pack. A source that is damaged or false is left as it is.
    async fn copy(&self, source: &Source, copies: &mut Copies) -> Result<(), Failure> {
        let (store, name) = (&self.store, source.pack.name);
        // No client writes a pack of this size, and together with the open pack it could exceed the limit for objects.
        if source.pack.len as usize > limits::OBJECT_BYTES_MAX - limits::PACK_BYTES_TARGET {
            return Ok(());
        }
        let bytes = match with_retries(&store.env, || store.read(store.pack(name))).await? {
            Read::Sound(bytes) => bytes,
            Read::Bad { doubt, reason } => {
                tracing::warn!(key = %doubt.key, reason, "cannot repack a pack; marking it as suspect");
                return store.doubt(&[doubt]).await;
            }
        };
        let (index, offsets) = (store.index.clone(), source.offsets.clone());
        let checked = store.run(move || {
            let rows = pack::open(&index, &bytes).ok()?.0.into_iter().filter(|row| offsets.contains(&row.offset));
            let chunks =
                rows.map(|row| (row.id, bytes.slice(row.offset as usize..row.offset as usize + row.len as usize)));
            Some(chunks.collect::<Vec<_>>())
                .filter(|chunks| chunks.iter().all(|(id, sealed)| chunk::id_of(sealed) == *id))
        });
        let Some(chunks) = checked.await else {
            tracing::error!(pack = %name, "a pack does not hold the chunks that its table names; it is not repacked");
            return Ok(());
        };
        let (writer, sources) =
            copies.open.get_or_insert_with(|| (PackWriter::new(limits::PACK_BYTES_TARGET), Vec::new()));
        chunks.iter().filter(|(id, _)| copies.ids.insert(*id)).for_each(|(id, sealed)| writer.push(*id, sealed));
        sources.push(name);
        Ok(())
    }

    /// Stores the open pack. False if the storage is full.
    async fn store_pack(&self, key: u32, copies: &mut Copies) -> Result<bool, Failure> {
        let Some((writer, sources)) = copies.open.take() else { return Ok(true) };
        if !writer.is_empty() {
            let store = &self.store;
            let index = IndexKeys::of(vec![store.index.get("pack", key)?.clone()]);
            let index = index.ok_or_else(|| Failure::internal("a pack has no index key"))?;
            let finish = move || {
                let pack = writer.finish(&index);
                (Sha256::of(&pack.bytes), pack)
            };
            let (hash, pack::Pack { bytes, rows, tail }) = store.run(finish).await;
            let pack = PackRow { name: ObjectName { lease: self.claim, hash }, len: bytes.len() as u32, tail };
            let (path, bytes) = (store.pack(pack.name).to_string(), bytes::Bytes::from(bytes));
            let put = || async {
                match store.objects.put_new(&path, bytes.clone()).await {
                    Ok(()) | Err(StoreError::Exists { .. }) => Ok(true),
                    Err(StoreError::Full { .. }) => Ok(false),
                    Err(error) => Err(unanswered(&error)),
                }
            };
            if !with_retries(&store.env, put).await? {
                return Ok(false);
            }
            copies.rows.extend(rows.into_iter().map(|row| Location {
                id: row.id,
                pack,
                offset: row.offset,
                len: row.len,
            }));
            copies.bytes += u64::from(pack.len);
        }
        copies.sources.extend(sources);
        Ok(true)
    }

    async fn publish_copies(&self, copies: &mut Copies) -> Result<(), Failure> {
        if copies.rows.is_empty() {
            return Ok(());
        }
        let _publishing = self.context.publishing.lock().await;
        // The claim is taken first. A run that begins after the check ends it, and with it this publication.
        let publisher = Publisher::open(self.context, self.store.repository, self.store.domain).await?;
        self.check_current().await?;
        publish_rows(&publisher, None, std::mem::take(&mut copies.rows)).await
    }
}
