//! Builds an index segment for a set of packs.

use bytes::Bytes;
use probe::Limit;
use protocol::{
    format::{
        index::{self, ChunkRow, PackRow, Scope},
        pack::Row,
    },
    limits,
};

use crate::{context::Context, error::RepoError};

/// A pack, and what is in it.
pub type PackContents = (PackRow, Vec<Row>);

/// The number of rows at which a segment is written.
pub fn rows_max() -> usize {
    probe::limit(Limit::OwnSegmentRows, limits::SEGMENT_ROWS_MAX)
}

/// The segment of these packs: its bytes are the same in whatever order they come.
pub async fn encode(context: &Context, mut packs: Vec<PackContents>) -> Result<Bytes, RepoError> {
    let (keys, signer) = (context.keys.clone(), context.keys.signer()?.clone());
    let make = move || {
        packs.sort_unstable_by_key(|(pack, _)| pack.name);
        packs.dedup_by_key(|(pack, _)| pack.name);
        let rows = packs.iter().zip(0..).flat_map(|((_, rows), pack)| {
            rows.iter().map(move |row| ChunkRow { id: row.id, pack, offset: row.offset, len: row.len })
        });
        let mut rows: Vec<ChunkRow> = rows.collect();
        rows.sort_unstable();
        rows.dedup_by_key(|row| row.id);
        let packs: Vec<PackRow> = packs.into_iter().map(|(pack, _)| pack).collect();
        let scope = Scope { repository: keys.repository, domain: keys.domain.id, edition: 0 };
        index::segment(scope, &rows, &packs, &keys.secrets.index, &signer)
    };
    Ok(context.run(make).await.into())
}

/// Takes packs off the end of the list for one segment: until it has `rows_least` rows,
/// or all. A pack overshoots by fewer rows than a segment has room for.
pub fn take(packs: &mut Vec<PackContents>, rows_least: usize) -> Vec<PackContents> {
    let mut rows = 0;
    let wanted = packs.iter().rev().take_while(|(_, more)| {
        let wanted = rows < rows_least;
        rows += more.len();
        wanted
    });
    packs.split_off(packs.len() - wanted.count())
}
