//! Repacking: copies the needed chunks out of mostly unused packs, without decrypting them.
//!
//! Invariant: a copy is hashed, stored and published for the whole domain before its source is retired. Its table is
//! encrypted with the source's index key.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use protocol::{
    failure::Failure,
    format::{
        chunk,
        index::PackRow,
        keys::IndexKeys,
        pack::{self, PackWriter},
    },
    ids::ChunkId,
    limits,
    names::ObjectName,
};
use repo::packs::RangeLimits;

use super::{PruneRun, census::is_bucket};
use crate::{
    index::{
        lookup, new_pack,
        reindex::publish_rows,
        store::{IndexLocation, IndexPublisher, ObjectRead, with_retries},
    },
    mark::{self, ChunkHome, MarkedPack},
};

/// New packs that are filled, hashed or uploaded at the same time.
const PACKS_IN_FLIGHT: usize = 3;
/// The unneeded bytes that a read from a bucket may span. At Amazon's prices, they cost as much as another request.
const BUCKET_GAP_BYTES: u32 = 4 << 10;

/// Chunks with their encrypted bytes.
type ReadChunks = Vec<(ChunkId, Bytes)>;

/// The sources that have not been read yet.
struct UnreadSources {
    sources: std::iter::Peekable<std::vec::IntoIter<MarkedPack>>,
    /// The chunks that earlier sources have supplied. Two sources may hold the same one.
    copied: BTreeSet<ChunkId>,
    /// The unneeded bytes that one read may span.
    gap_bytes: u32,
}

/// A new pack in memory.
struct FilledPack {
    writer: PackWriter,
    /// The number of its sources' index key.
    key_number: u32,
    /// The sources whose needed chunks are all in this pack or in earlier ones.
    sources: Vec<ObjectName>,
}

/// The result of storing new packs.
#[derive(Default)]
pub(super) struct RepackTotals {
    /// Rows that await publication.
    rows: Vec<IndexLocation>,
    /// Sources whose needed chunks are all stored again.
    pub sources: Vec<ObjectName>,
    /// The bytes that were written.
    pub bytes: u64,
    /// Whether the storage refused a copy for lack of space.
    pub is_full: bool,
}

impl PruneRun<'_> {
    /// Copies what is needed out of these packs. It stops early when the storage is full, so that the run can still free
    /// the packs that need no further copying.
    pub(super) async fn repack(&self, mut sources: Vec<MarkedPack>) -> Result<RepackTotals, Failure> {
        self.activity.begin("repacking", sources.len());
        // Concurrent uploads would compete for the last free space, and could all fail where one would have fitted.
        let is_full = !sources.is_empty() && self.store.objects.is_full().await.unwrap_or(false);
        let in_flight = if is_full { 1 } else { PACKS_IN_FLIGHT };
        // Repacking a damaged pack may free nothing, so it must not take the last free space.
        sources.retain(|source| !(is_full && source.state.is_suspect));
        let gap = if self.may_pay_for_downloads().await { BUCKET_GAP_BYTES } else { RangeLimits::ORCHESTRATOR.gap };

        sources.sort_by_key(group_of);
        let unread = UnreadSources { sources: sources.into_iter().peekable(), copied: BTreeSet::new(), gap_bytes: gap };
        let filled = stream::try_unfold(unread, |unread| self.fill_pack(unread)).boxed();
        // The results must arrive in order, because a source may rely on chunks in an earlier pack.
        let mut stored = filled.map_ok(|pack| self.store_pack(pack).boxed()).try_buffered(in_flight).boxed();

        let mut totals = RepackTotals::default();
        while let Some(stored) = stored.try_next().await? {
            let Some(RepackTotals { rows, sources, bytes, .. }) = stored else {
                tracing::warn!("the storage is full, so this run repacks nothing more");
                totals.is_full = true;
                break;
            };
            totals.rows.extend(rows);
            totals.sources.extend(sources);
            totals.bytes += bytes;
            if totals.rows.len() >= limits::SEGMENT_ROWS_MAX {
                self.publish_repacked(&mut totals).await?;
            }
        }

        // This cancels the remaining uploads to a full storage.
        drop(stored);
        self.publish_repacked(&mut totals).await?;
        Ok(totals)
    }

    async fn may_pay_for_downloads(&self) -> bool {
        let is_on_site = {
            let records = self.context.records.set().read();
            records.storage(&self.store.repository).is_some_and(|storage| is_on_site(&storage.endpoint))
        };
        !is_on_site && is_bucket(&self.store).await
    }

    /// Fills one pack from the next sources that share an index key and a kind of content. None if no source is left.
    async fn fill_pack(&self, mut unread: UnreadSources) -> Result<Option<(FilledPack, UnreadSources)>, Failure> {
        let Some((key, has_nodes)) = unread.sources.peek().map(group_of) else { return Ok(None) };
        let target = if has_nodes { limits::TREE_PACK_BYTES_TARGET } else { limits::PACK_BYTES_TARGET };
        let mut filled = FilledPack { writer: PackWriter::new(target), key_number: key, sources: Vec::new() };
        while filled.writer.len() < target * 3 / 4
            && let Some(source) = unread.sources.next_if(|next| group_of(next) == (key, has_nodes))
        {
            let name = source.row.name;
            if let Some(chunks) = self.read_needed(source, unread.gap_bytes).await? {
                let new = chunks.iter().filter(|(id, _)| unread.copied.insert(*id));
                for (id, encrypted) in new {
                    filled.writer.push(*id, encrypted);
                }
                filled.sources.push(name);
            }
            self.activity.advance(1);
        }
        Ok(Some((filled, unread)))
    }

    /// Reads a source's needed chunks, and checks each against its id. Only if that fails is the whole pack read, to
    /// find out whether it is damaged. Returns `None` if the pack is too large, damaged or contradicts its table.
    async fn read_needed(&self, source: MarkedPack, gap: u32) -> Result<Option<ReadChunks>, Failure> {
        let store = &self.store;
        let PackRow { name, len, .. } = source.row;
        // No client writes a pack of this size, and together with the open pack it could exceed the limit for objects.
        if len as usize > limits::OBJECT_BYTES_MAX - limits::PACK_BYTES_TARGET {
            return Ok(None);
        }
        if let Some(chunks) = self.read_ranges(&source, gap).await? {
            return Ok(Some(chunks));
        }
        if source.state.is_suspect {
            return Ok(None);
        }
        match with_retries(&store.env, || store.read_verified(store.pack_key(name))).await? {
            ObjectRead::Sound(bytes) => {
                let index = store.index_keys.clone();
                let chunks = store.run_blocking(move || needed_chunks(&index, &source, &bytes)).await;
                if chunks.is_none() {
                    tracing::error!(pack = %name, "a pack does not hold the chunks in its table; it is not repacked");
                }
                Ok(chunks)
            }
            ObjectRead::Bad { suspect, reason } => {
                tracing::warn!(key = %suspect.key, reason, "cannot repack a pack; marking it as suspect");
                store.mark_suspect(&[suspect]).await.map(|()| None)
            }
        }
    }

    /// Reads only the table and the needed chunks, in the order of their offsets. None if any of them is bad.
    /// The chunks of a damaged source are read from other packs.
    async fn read_ranges(&self, source: &MarkedPack, gap: u32) -> Result<Option<ReadChunks>, Failure> {
        let store = &self.store;
        let pack = source.row;
        let Some(mut rows) = self.reread_table(pack).await? else { return Ok(None) };
        rows.retain(|row| source.has_chunk_at(row.offset));
        let locations: Vec<IndexLocation> = if source.state.is_suspect {
            lookup::usable_by_all(store, rows.iter().map(|row| row.id).collect()).await?
        } else {
            rows.iter().map(|row| IndexLocation { id: row.id, pack, offset: row.offset, len: row.len }).collect()
        };
        let mut wanted: BTreeMap<ChunkId, Vec<ChunkHome>> = rows.iter().map(|row| (row.id, Vec::new())).collect();
        for IndexLocation { id, pack, offset, len } in locations {
            wanted.entry(id).or_default().push(ChunkHome { pack, offset, len });
        }
        let mut chunks = Vec::new();
        let unread = mark::read_chunks_across(gap, store, wanted, &mut |id, encrypted| {
            chunks.push((*id, Bytes::copy_from_slice(encrypted)));
            Ok(())
        })
        .await?;
        Ok(unread.is_empty().then_some(chunks))
    }

    /// Stores a new pack. None if the storage is full.
    async fn store_pack(
        &self,
        FilledPack { writer, key_number: key, sources }: FilledPack,
    ) -> Result<Option<RepackTotals>, Failure> {
        if writer.is_empty() {
            return Ok(Some(RepackTotals { sources, ..RepackTotals::default() }));
        }

        let stored = new_pack::store_pack(&self.store, self.claim, writer, key).await?;
        Ok(stored.map(|(pack, rows)| RepackTotals { rows, sources, bytes: pack.len.into(), is_full: false }))
    }

    async fn publish_repacked(&self, totals: &mut RepackTotals) -> Result<(), Failure> {
        self.publish_for_all(std::mem::take(&mut totals.rows)).await
    }

    /// Publishes rows for the whole domain, unless another run has begun.
    pub(super) async fn publish_for_all(&self, rows: Vec<IndexLocation>) -> Result<(), Failure> {
        if rows.is_empty() {
            return Ok(());
        }
        let _publishing = self.context.publish_lock.lock().await;
        // The claim is taken first. A run that begins after the check ends it, and with it this publication.
        let publisher = IndexPublisher::open(self.context, self.store.repository, self.store.domain).await?;
        self.check_current().await?;
        publish_rows(&publisher, None, rows).await
    }
}

/// Whether an endpoint has a private address or name, which no provider that charges for downloads has.
fn is_on_site(endpoint: &str) -> bool {
    const PRIVATE_SUFFIXES: [&str; 5] = [".localhost", ".local", ".lan", ".home.arpa", ".internal"];
    let rest = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let host = match rest.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => rest.split([':', '/']).next(),
    };
    let host = host.unwrap_or_default();
    match host.parse() {
        Ok(IpAddr::V4(address)) => address.is_private() || address.is_loopback(),
        Ok(IpAddr::V6(address)) => address.is_unique_local() || address.is_loopback(),
        Err(_) => !host.contains('.') || PRIVATE_SUFFIXES.iter().any(|suffix| host.ends_with(suffix)),
    }
}

/// A source's index key, and whether it holds tree nodes. Sources share a new pack only if they agree in both, so that
/// the same recovery kits open the copy, and tree nodes stay apart from file data.
fn group_of(source: &MarkedPack) -> (u32, bool) {
    (source.state.key_number, source.has_nodes)
}

/// The chunks to copy out of a source's bytes. None if the table is not the one that the mark read, or if a needed chunk
/// does not match its id.
fn needed_chunks(index: &IndexKeys, source: &MarkedPack, bytes: &Bytes) -> Option<ReadChunks> {
    let (rows, _) = pack::decrypt_table(index, bytes).ok().filter(|(_, tail)| *tail == source.row.tail)?;
    let checked = |row: pack::PackedChunk| {
        let encrypted = bytes.slice(row.offset as usize..row.offset as usize + row.len as usize);
        (chunk::id_of(&encrypted) == row.id).then_some((row.id, encrypted))
    };
    rows.into_iter().filter(|row| source.has_chunk_at(row.offset)).map(checked).collect()
}

#[cfg(test)]
mod tests {
    use protocol::{
        format::keys::IndexKey,
        ids::{LeaseId, Sha256},
    };

    use super::*;

    /// A pack of these chunks, of which the first is needed.
    fn source_of(index: &IndexKeys, chunks: [&[u8]; 2]) -> (MarkedPack, pack::Pack) {
        let mut writer = PackWriter::new(0);
        for sealed in chunks {
            writer.push(chunk::id_of(sealed), sealed);
        }
        let built = writer.finish(index);
        let name = ObjectName { lease: LeaseId { incarnation: 0, index: 1 }, hash: Sha256::of(&built.bytes) };
        let pack = PackRow { name, len: built.bytes.len() as u32, tail: built.tail };
        (
            MarkedPack {
                row: pack,
                state: Default::default(),
                has_nodes: false,
                offsets: [built.rows[0].offset].into(),
            },
            built,
        )
    }

    #[test]
    fn only_private_endpoints_are_on_site() {
        for host in ["192.168.1.9:9000", "[fd00::1]:3900", "127.0.0.1", "nas:9000", "nas.local/s3"] {
            assert!(is_on_site(&format!("https://{host}")), "{host}");
        }
        for host in ["s3.example.org", "203.0.113.7:9000", "[2001:db8::1]", "local.example.org/nas.local"] {
            assert!(!is_on_site(&format!("https://{host}")), "{host}");
        }
    }

    #[test]
    fn only_intact_chunks_of_the_marked_pack_are_copied() {
        let key = IndexKey { number: 1, secret: [6; 32] };
        let index: IndexKeys = IndexKeys::from_keys(vec![key]).unwrap();
        let chunks: [&[u8]; 2] = [&[1; 100], &[2; 100]];
        let (source, built) = source_of(&index, chunks);
        let expected = Some(vec![(chunk::id_of(chunks[0]), Bytes::copy_from_slice(chunks[0]))]);
        let with_damage = |offset: usize| {
            let mut bytes = built.bytes.clone();
            bytes[offset] ^= 1;
            needed_chunks(&index, &source, &bytes.into())
        };
        assert_eq!(needed_chunks(&index, &source, &built.bytes.clone().into()), expected);
        assert_eq!(with_damage(built.rows[1].offset as usize), expected, "damage in an unneeded chunk");
        assert_eq!(with_damage(built.rows[0].offset as usize), None, "damage in a needed chunk");
        assert_eq!(with_damage(built.rows[1].offset as usize + 110), None, "damage in the table");
        let (_, other) = source_of(&index, [chunks[1], chunks[0]]);
        assert_eq!(needed_chunks(&index, &source, &other.bytes.into()), None, "another pack");
    }
}
