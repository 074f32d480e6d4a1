//! Reads a client's small index segment and its packs' tables before the publisher judges them, so that the reads of
//! several segments overlap.
//!
//! Invariant: nothing is decided or changed here. The publisher reads again whatever failed, did not verify or was too
//! large, one segment after the other. Memory use and the quotas of suspect objects therefore stay those of one segment.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use protocol::{
    format::{index::PackRow, pack},
    ids::Sha256,
    names::ObjectName,
};

use super::store::{DomainStore, IndexLocation, WholeSegment};

/// The length up to which a segment or a table is read ahead. Such a segment has about 3,000 rows.
const BYTES_MAX: u64 = 128 << 10;
/// The tables of one segment that are read ahead. A small backup has two packs.
const TABLES_MAX: usize = 4;
/// This bounds the delay that a hanging request adds.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The tables of contents of packs.
pub type PrefetchedTables = BTreeMap<PackRow, Vec<pack::PackedChunk>>;

/// A segment that matches the hash in its name. Its author, scope and rows are not checked yet.
pub struct OwnSegment {
    pub whole: WholeSegment,
    pub rows: Vec<IndexLocation>,
    /// The verified tables of some of its packs.
    pub tables: PrefetchedTables,
}

/// Reads a small segment and some of its packs' tables. `None` means that the caller must read it itself, and does not
/// imply damage.
pub async fn read_ahead(store: &DomainStore, name: ObjectName) -> Option<OwnSegment> {
    tokio::time::timeout(TIMEOUT, read_small_segment(store, name)).await.ok()?
}

async fn read_small_segment(store: &DomainStore, name: ObjectName) -> Option<OwnSegment> {
    let bytes = store.peek_range(store.segment_key(name), 0..BYTES_MAX).await?;
    if Sha256::of(&bytes) != name.hash {
        return None;
    }
    let whole = WholeSegment::open(bytes, &store.index_keys).ok()?;
    let rows = whole.all_locations().ok()?;

    let packs: BTreeSet<PackRow> = rows.iter().map(|row| row.pack).collect();
    let tables = join_all(packs.into_iter().take(TABLES_MAX).map(|pack| read_table(store, pack))).await;
    Some(OwnSegment { whole, rows, tables: tables.into_iter().flatten().collect() })
}

async fn read_table(store: &DomainStore, pack: PackRow) -> Option<(PackRow, Vec<pack::PackedChunk>)> {
    let range = pack.tail_range();
    if range.is_empty() || range.end - range.start > BYTES_MAX {
        return None;
    }
    let tail = store.peek_range(store.pack_key(pack.name), range).await?;
    let rows = pack::decrypt_tail(&store.index_keys, &tail, u64::from(pack.len), &pack.tail).ok()?;
    Some((pack, rows))
}
