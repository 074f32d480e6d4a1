//! A fallback index built from the packs' tables of contents, for chunks that are in no index segment.
//!
//! Each table is read once, so that everything can be restored from a storage without an index.
//!
//! Invariant: a row is only a hint. The reader verifies the bytes against the chunk's full id.

use std::ops::Range;

use futures_util::{StreamExt as _, stream};
use protocol::{
    format::{
        index::PackRow,
        pack::{self, TAIL_LEN_USUAL, TRAILER_LEN},
    },
    ids::ChunkId,
    limits,
};

use super::{ChunkLocation, segments::ListedPack};
use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    packs,
};

/// The number of concurrent reads. Tables are small, so latency dominates.
const TABLES_IN_FLIGHT: usize = 16;

/// A chunk in a pack.
struct PackTableRow {
    /// The first bytes of its id: enough to find it by.
    id_prefix: u64,
    /// An index into `PackTables::packs`.
    pack_position: u32,
    offset: u32,
    len: u32,
}

/// The tables of contents of many packs.
#[derive(Default)]
pub(super) struct PackTables {
    packs: Vec<PackRow>,
    /// Sorted by `id_prefix`.
    rows: Vec<PackTableRow>,
}

impl PackTables {
    /// Reads the tables of these packs. One that is missing, damaged or not understood is left
    /// out: its chunks may be elsewhere.
    pub async fn read(context: &RepoContext, packs: Vec<ListedPack>) -> Result<Self, RepoError> {
        let mut reads = stream::iter(packs)
            .map(|pack| async move { (pack, read_pack_table(context, pack).await) })
            .buffered(TABLES_IN_FLIGHT);
        let mut tables = Self::default();
        while let Some((pack, table)) = reads.next().await {
            match table {
                Ok((pack_row, rows)) => tables.add(pack_row, &rows),
                // Others wrote it after a rotation that a recovery kit's last backup has not seen. That is no fault.
                Err(error) if error.is_missing_key() => {
                    tracing::debug!(pack = %pack.name, error = error.full_message(), "skipping a pack");
                }
                Err(error)
                    if matches!(
                        error.kind,
                        RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Invalid
                    ) =>
                {
                    tracing::warn!(pack = %pack.name, error = error.full_message(), "cannot read a pack's table of contents");
                }
                Err(error) => return Err(error),
            }
            if tables.rows.len() >= limits::PACK_TABLE_ROWS_MAX {
                tracing::warn!("there are too many chunks to search without an index; skipping the oldest packs");
                break;
            }
        }
        tables.rows.sort_unstable_by_key(|pack_row| (pack_row.id_prefix, pack_row.pack_position));
        Ok(tables)
    }

    fn add(&mut self, pack: PackRow, rows: &[pack::PackedChunk]) {
        let pack_position = self.packs.len() as u32;
        self.packs.push(pack);
        let row = |row: &pack::PackedChunk| PackTableRow {
            id_prefix: id_prefix_of(&row.id),
            pack_position,
            offset: row.offset,
            len: row.len,
        };
        let mut rows: Vec<PackTableRow> = rows.iter().map(row).collect();
        // Drop duplicates, with which a malicious pack could use up the row limit.
        rows.sort_unstable_by_key(|row| row.id_prefix);
        rows.dedup_by_key(|row| row.id_prefix);
        self.rows.extend(rows);
    }

    /// The candidate locations of a chunk.
    pub fn candidate_locations(&self, id: &ChunkId) -> impl Iterator<Item = ChunkLocation> {
        let prefix = id_prefix_of(id);
        let start = self.rows.partition_point(|row| row.id_prefix < prefix);
        let rows = self.rows[start..].iter().take_while(move |row| row.id_prefix == prefix);
        rows.map(|row| ChunkLocation { pack: self.packs[row.pack_position as usize], offset: row.offset, len: row.len })
    }
}

fn id_prefix_of(id: &ChunkId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = id.0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

async fn read_pack_table(
    context: &RepoContext,
    pack: ListedPack,
) -> Result<(PackRow, Vec<pack::PackedChunk>), RepoError> {
    let key = context.keys.pack_object(pack.name);
    let read = |range: Range<u64>| async move {
        let is_first_read = range.start == pack.len.saturating_sub(TAIL_LEN_USUAL);
        match context.objects.get(&key, Some(range)).await {
            // The unreadable bytes may precede the table, so retry with only the trailer.
            Err(error) if is_first_read && error.kind == RepoErrorKind::Corrupt => {
                context.objects.get(&key, Some(pack.len.saturating_sub(TRAILER_LEN as u64)..pack.len)).await
            }
            result => result,
        }
    };
    let table = packs::read_table(&context.keys.secrets.index, (pack.name, pack.len), TAIL_LEN_USUAL, read).await?;
    table.map(|table| (table.pack, table.rows)).map_err(|error| RepoError::decoding(key, error))
}
