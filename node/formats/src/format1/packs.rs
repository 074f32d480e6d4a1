//! Finding and fetching chunks in the packs of format 1.
//!
//! A pack is a header, encrypted chunks without gaps, an encrypted table with the id and the length of each chunk, and
//! a trailer that locates the table. A row of a table proves nothing: the chunk is checked against its reference.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use protocol::codec::DecodeError;
use repo::RepoError;

use super::{
    chunk::V1ChunkRef,
    keys::V1Keys,
    object::{HEADER_LEN, OBJECT_BYTES_MAX, VERSION, damaged, decrypt, hex, malformed, take_field},
    storage::{V1Storage, is_damage},
};

const WHAT: &str = "pack";
const TRAILER_LEN: usize = 64;
/// The first request for a pack's end covers the table of 1,800 chunks.
const TAIL_BYTES: u64 = 64 << 10;
/// Tables are small, so latency dominates and several are requested at once.
const TABLES_IN_FLIGHT: usize = 16;
/// A row takes 20 bytes, so the rows take at most 2.5 GiB. That is about 100 TB of large files.
const ROWS_MAX: usize = 1 << 27;
/// A request reads ahead by this much at first, and twice as far each time that reading continues at its end.
const READ_AHEAD_MIN: u64 = 128 << 10;
const READ_AHEAD_MAX: u64 = 8 << 20;
/// Enough ranges for the trees and the files of several backups to alternate, in at most about 128 MiB.
const RANGES_KEPT_MAX: usize = 16;

struct V1Pack {
    path: String,
    /// The end of the last chunk.
    chunks_end: u64,
}

/// The location of a chunk.
#[derive(Clone, Copy)]
struct V1TableRow {
    /// The first bytes of the chunk's id.
    id_prefix: [u8; 8],
    pack: u32,
    offset: u32,
    len: u32,
}

/// Bytes of a pack that were fetched recently.
struct V1FetchedRange {
    pack: u32,
    range: Range<u64>,
    bytes: Bytes,
}

/// Reads the chunks of a domain.
pub struct V1ChunkReader {
    storage: V1Storage,
    keys: Arc<V1Keys>,
    packs: Vec<V1Pack>,
    /// Sorted by prefix.
    rows: Vec<V1TableRow>,
    /// The errors of the packs whose tables cannot be read.
    table_errors: Vec<String>,
    /// The most recently used range is last.
    recent_ranges: VecDeque<V1FetchedRange>,
}

impl V1ChunkReader {
    /// Reads the tables of all packs of the client's domain. A damaged pack matters only if a snapshot needs it.
    pub async fn open(storage: V1Storage, keys: Arc<V1Keys>) -> Result<Self, RepoError> {
        let listed = storage.list(&format!("domain/{}/pack", hex(&keys.domain))).await?;
        let mut tables = stream::iter(listed)
            .map(|(path, len)| read_table(storage.clone(), keys.clone(), path, len))
            .buffered(TABLES_IN_FLIGHT);
        let mut packs = Vec::new();
        let mut rows = Vec::new();
        let mut unreadable = Vec::new();
        while let Some(table) = tables.next().await {
            match table {
                Ok((pack, table)) => {
                    let number = packs.len() as u32;
                    rows.extend(table.into_iter().map(|row| V1TableRow { pack: number, ..row }));
                    packs.push(pack);
                }
                Err(error) if is_damage(&error) => unreadable.push(error.full_message()),
                Err(error) => return Err(error),
            }
            if rows.len() > ROWS_MAX {
                return Err(RepoError::invalid(format!(
                    "the old domain has more than {ROWS_MAX} chunks: restore its snapshots with the old program"
                )));
            }
        }
        drop(tables);
        rows.sort_unstable_by_key(|row| (row.id_prefix, row.pack));
        Ok(Self { storage, keys, packs, rows, table_errors: unreadable, recent_ranges: VecDeque::new() })
    }

    /// The authenticated plaintext of a chunk, from the first pack that has an intact copy.
    pub(super) async fn read(&mut self, reference: &V1ChunkRef) -> Result<Vec<u8>, RepoError> {
        let prefix = &reference.id[..8];
        let first = self.rows.partition_point(|row| row.id_prefix[..] < *prefix);
        let copies: Vec<V1TableRow> =
            self.rows[first..].iter().take_while(|row| row.id_prefix[..] == *prefix).copied().collect();
        let mut failure = None;
        for row in copies {
            let encrypted = self.fetch(row).await;
            let path = &self.packs[row.pack as usize].path;
            match encrypted.and_then(|bytes| reference.open(&self.keys, &bytes).map_err(|error| damaged(path, error))) {
                Err(error) if is_damage(&error) => failure = Some(error),
                result => return result,
            }
        }
        Err(failure.unwrap_or_else(|| {
            let cause = self.table_errors.first().map(|error| format!(", perhaps because {error}")).unwrap_or_default();
            RepoError::corrupt(format!("chunk {} is missing from the old storage{cause}", hex(prefix)))
        }))
    }

    /// The encrypted bytes of a chunk. Neighbouring files were stored next to each other, so this reads ahead.
    async fn fetch(&mut self, row: V1TableRow) -> Result<Bytes, RepoError> {
        let start = u64::from(row.offset);
        let end = u64::from(row.offset) + u64::from(row.len);
        let starts_in =
            |kept: &V1FetchedRange| kept.pack == row.pack && (kept.range.start..=kept.range.end).contains(&start);
        let kept =
            self.recent_ranges.iter().rposition(starts_in).and_then(|position| self.recent_ranges.remove(position));
        let fetched = match kept {
            Some(kept) if end <= kept.range.end => kept,
            kept => {
                let ahead = kept.map_or(0, |kept| 2 * kept.bytes.len() as u64).clamp(READ_AHEAD_MIN, READ_AHEAD_MAX);
                let pack = &self.packs[row.pack as usize];
                let range = start..end.max(start + ahead).min(pack.chunks_end);
                V1FetchedRange {
                    pack: row.pack,
                    bytes: self.storage.get_range(&pack.path, range.clone()).await?,
                    range,
                }
            }
        };
        let bytes = fetched.bytes.slice((start - fetched.range.start) as usize..(end - fetched.range.start) as usize);
        if self.recent_ranges.len() == RANGES_KEPT_MAX {
            self.recent_ranges.pop_front();
        }
        self.recent_ranges.push_back(fetched);
        Ok(bytes)
    }
}

/// Reads and decrypts the table of a pack of `len` bytes. A second request is needed only if the table starts before
/// the fetched tail. The caller sets `pack` in the rows.
async fn read_table(
    storage: V1Storage,
    keys: Arc<V1Keys>,
    path: String,
    len: u64,
) -> Result<(V1Pack, Vec<V1TableRow>), RepoError> {
    if !((HEADER_LEN + TRAILER_LEN) as u64..=OBJECT_BYTES_MAX as u64).contains(&len) {
        return Err(damaged(&path, malformed(WHAT, "no pack has this length")));
    }
    let tail_start = len.saturating_sub(TAIL_BYTES);
    let tail = storage.get_range(&path, tail_start..len).await?;
    let (before, trailer) = tail.split_at(tail.len() - TRAILER_LEN);
    let (object_id, table) = decode_trailer(trailer, len).map_err(|error| damaged(&path, error))?;
    let encrypted = match table.start.checked_sub(tail_start) {
        Some(start) => tail.slice(start as usize..before.len()),
        None => storage.get_range(&path, table.clone()).await?,
    };
    let rows = decrypt(WHAT, &keys.pack_table_key(&object_id), &encrypted)
        .and_then(|plain| decode_table(&plain, table.start))
        .map_err(|error| damaged(&path, error))?;
    Ok((V1Pack { path, chunks_end: table.start }, rows))
}

/// Returns the id from which the table's key is derived, and the table's position in the pack.
fn decode_trailer(mut bytes: &[u8], pack_len: u64) -> Result<([u8; 32], Range<u64>), DecodeError> {
    let object_id = take_field(WHAT, &mut bytes)?;
    let start = u64::from_le_bytes(take_field(WHAT, &mut bytes)?);
    let end = start.saturating_add(u32::from_le_bytes(take_field(WHAT, &mut bytes)?).into());
    if bytes != [&[0; 8][..], &VERSION, b"kcaphtun"].concat() || end != pack_len - TRAILER_LEN as u64 {
        return Err(malformed(WHAT, "it does not end with a valid trailer"));
    }
    Ok((object_id, start..end))
}

/// Decodes a pack's table. It stores only ids and lengths, so the offsets are summed up, and must end at `chunks_end`.
fn decode_table(mut bytes: &[u8], chunks_end: u64) -> Result<Vec<V1TableRow>, DecodeError> {
    let mut rows = Vec::new();
    let mut offset = HEADER_LEN as u32;
    while !bytes.is_empty() {
        let prefix = take_field(WHAT, &mut bytes)?;
        let _ = take_field::<24>(WHAT, &mut bytes)?;
        let len = u32::from_le_bytes(take_field(WHAT, &mut bytes)?);
        rows.push(V1TableRow { id_prefix: prefix, pack: 0, offset, len });
        offset = offset.saturating_add(len);
    }
    if u64::from(offset) == chunks_end { Ok(rows) } else { Err(malformed(WHAT, "its table does not match its length")) }
}
