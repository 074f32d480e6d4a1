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

use super::{Home, segments::ListedPack};
use crate::{
    context::Context,
    error::{Kind, RepoError},
    packs,
};

/// The number of concurrent reads. Tables are small, so latency dominates.
const TABLES_IN_FLIGHT: usize = 16;

/// A chunk in a pack.
struct Row {
    /// The first bytes of its id: enough to find it by.
    lead: u64,
    /// An index into `PackTables::packs`.
    pack: u32,
    offset: u32,
    len: u32,
}

/// The tables of contents of many packs.
#[derive(Default)]
pub(super) struct Tables {
    packs: Vec<PackRow>,
    /// Sorted by `id_prefix`.
    rows: Vec<Row>,
}

impl Tables {
    /// Reads the tables of these packs. One that is missing, damaged or not understood is left
    /// out: its chunks may be elsewhere.
    pub async fn read(context: &Context, packs: Vec<ListedPack>) -> Result<Self, RepoError> {
        let mut reads = stream::iter(packs)
            .map(|pack| async move { (pack, table(context, pack).await) })
            .buffered(TABLES_IN_FLIGHT);
        let mut tables = Self::default();
        while let Some((pack, table)) = reads.next().await {
            match table {
                Ok((pack_row, rows)) => tables.add(pack_row, &rows),
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound | Kind::Invalid) => {
                    tracing::warn!(pack = %pack.name, error = error.full_message(), "cannot read a pack's table of contents");
                }
                Err(error) => return Err(error),
            }
            if tables.rows.len() >= limits::TABLE_ROWS_MAX {
                tracing::warn!("there are too many chunks to search without an index; skipping the oldest packs");
                break;
            }
        }
        tables.rows.sort_unstable_by_key(|pack_row| (pack_row.lead, pack_row.pack));
        Ok(tables)
    }

    fn add(&mut self, pack: PackRow, rows: &[pack::Row]) {
        let pack_position = self.packs.len() as u32;
        self.packs.push(pack);
        let row = |row: &pack::Row| Row { lead: lead(&row.id), pack: pack_position, offset: row.offset, len: row.len };
        let mut rows: Vec<Row> = rows.iter().map(row).collect();
        // Drop duplicates, with which a malicious pack could use up the row limit.
        rows.sort_unstable_by_key(|row| row.lead);
        rows.dedup_by_key(|row| row.lead);
        self.rows.extend(rows);
    }

    /// The candidate locations of a chunk.
    pub fn homes(&self, id: &ChunkId) -> impl Iterator<Item = Home> {
        let prefix = lead(id);
        let start = self.rows.partition_point(|row| row.lead < prefix);
        let rows = self.rows[start..].iter().take_while(move |row| row.lead == prefix);
        rows.map(|row| Home { pack: self.packs[row.pack as usize], offset: row.offset, len: row.len })
    }
}

fn lead(id: &ChunkId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = id.0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

async fn table(context: &Context, pack: ListedPack) -> Result<(PackRow, Vec<pack::Row>), RepoError> {
    let key = context.keys.pack(pack.name);
    let read = |range: Range<u64>| async move {
        let is_first_read = range.start == pack.len.saturating_sub(TAIL_LEN_USUAL);
        match context.objects.get(&key, Some(range)).await {
            // The unreadable bytes may precede the table, so retry with only the trailer.
            Err(error) if is_first_read && error.kind == Kind::Corrupt => {
                context.objects.get(&key, Some(pack.len.saturating_sub(TRAILER_LEN as u64)..pack.len)).await
            }
            result => result,
        }
    };
    let table = packs::read_table(&context.keys.secrets.index, (pack.name, pack.len), TAIL_LEN_USUAL, read).await?;
    table.map(|table| (table.pack, table.rows)).map_err(|error| RepoError::decoding(key, error))
}
