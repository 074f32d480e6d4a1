//! Builds an index segment for a set of packs.

use bytes::Bytes;
use probe::Limit;
use protocol::{
    format::{
        index::{self, ChunkRow, IndexScope, PackRow},
        pack::PackedChunk,
    },
    limits,
};

use crate::{context::RepoContext, error::RepoError};

/// A pack, and what is in it.
pub type PackContents = (PackRow, Vec<PackedChunk>);

/// The number of rows at which a segment is written.
pub fn rows_max() -> usize {
    probe::limit(Limit::OwnSegmentRows, limits::SEGMENT_ROWS_MAX)
}

/// Encodes the segment for these packs. The result does not depend on their order.
#[env::boxed]
pub async fn encode(context: &RepoContext, mut packs: Vec<PackContents>) -> Result<Bytes, RepoError> {
    let keys = context.keys.clone();
    let signer = context.keys.signer()?.clone();
    let build_segment = move || {
        packs.sort_unstable_by_key(|(pack, _)| pack.name);
        packs.dedup_by_key(|(pack, _)| pack.name);
        let rows = packs.iter().zip(0..).flat_map(|((_, rows), pack)| {
            rows.iter().map(move |row| ChunkRow { id: row.id, pack, offset: row.offset, len: row.len })
        });
        let mut rows: Vec<ChunkRow> = rows.collect();
        rows.sort_unstable();
        // One location is enough for a chunk that several of the packs have.
        rows.dedup_by_key(|row| row.id);
        let packs: Vec<PackRow> = packs.into_iter().map(|(pack, _)| pack).collect();
        let scope = IndexScope { repository: keys.repository, domain: keys.domain.id, edition: 0 };
        index::encode_segment(scope, &rows, &packs, &keys.secrets.index, &signer)
    };
    Ok(context.run_blocking(build_segment).await.into())
}

/// Removes packs from the end of the list until they total `rows_min` rows or none are left. A segment has enough
/// capacity for the overshoot of the last pack.
pub fn take_packs_for_segment(packs: &mut Vec<PackContents>, rows_min: usize) -> Vec<PackContents> {
    let mut row_count = 0;
    let taken_packs = packs.iter().rev().take_while(|(_, pack_rows)| {
        let needs_more = row_count < rows_min;
        row_count += pack_rows.len();
        needs_more
    });
    packs.split_off(packs.len() - taken_packs.count())
}
