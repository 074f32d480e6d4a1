//! Adopts the packs that expired leases left behind: reads each pack's table of contents from the storage, and writes
//! index segments for them under the current lease.
//!
//! Invariant: a pack is adopted only if its table of contents is authentic and at the recorded position, and the
//! current lease's view names the lease that wrote it. A missing or damaged pack is skipped and its data uploaded
//! again, unless a resumed walk depends on it; that walk must restart.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use protocol::{
    format::pack::{self, Row},
    ids::ChunkId,
    limits,
    names::ObjectName,
};

use super::journal::StoredPack;
use crate::{
    backup::{
        BackupJob,
        assembly::segments::{self, PackContents},
        pipeline::upload,
    },
    context::Context,
    error::{Kind, RepoError},
    index::Index,
    objects::ExpectedObject,
};

/// Tables that are read at the same time.
const TABLES_IN_FLIGHT: usize = 8;

/// The adopted packs and their index.
#[derive(Default)]
pub struct Recovered {
    /// The uploaded index segments for the packs.
    pub segments: Vec<ExpectedObject>,
    /// The total size of the segments.
    pub bytes_stored: u64,
    pub packs: Vec<StoredPack>,
    /// The ids of the tree nodes in the packs, which a backup does not look up in the index.
    pub trees: BTreeSet<ChunkId>,
}

/// Adopts all packs that a resumed walk needs, and those other uncommitted ones that the lease's view allows.
pub async fn recover(
    context: &Context,
    run: &BackupJob,
    required: &[StoredPack],
    index: &Index,
) -> Result<Recovered, RepoError> {
    let view = &run.lease.view;
    let suspects: BTreeSet<ObjectName> = view.suspects.iter().map(|suspect| suspect.name).collect();
    let is_suspect_or_damaged = |name: &ObjectName| suspects.contains(name) || context.damaged.has(name);
    let is_allowed = |leftover: &&StoredPack| {
        view.left.contains(&leftover.pack.name.lease) && !is_suspect_or_damaged(&leftover.pack.name)
    };
    if let Some(forbidden) = required.iter().find(|required| !is_allowed(required)) {
        return Err(lost(context, forbidden));
    }

    let required_names: BTreeSet<ObjectName> = required.iter().map(|required| required.pack.name).collect();
    // The newest packs are the most useful if the limit is reached.
    let is_optional = |leftover: &&StoredPack| is_allowed(leftover) && !required_names.contains(&leftover.pack.name);
    let mut leftover: Vec<StoredPack> = run.left.iter().filter(is_optional).copied().collect();
    leftover.sort_unstable_by_key(|stored_pack| std::cmp::Reverse(stored_pack.pack.name));
    leftover.dedup();

    let mut tables_of_contents = stream::iter(required.iter().copied().chain(leftover))
        .map(|leftover| async move { (leftover, table(context, &leftover).await) })
        .buffered(TABLES_IN_FLIGHT);
    let mut adopted = Recovered::default();
    let mut unindexed_packs: Vec<PackContents> = Vec::new();
    let mut unindexed_rows = 0;
    while let Some((leftover, rows)) = tables_of_contents.next().await {
        let is_required = required_names.contains(&leftover.pack.name);
        if !is_required && adopted.segments.len() >= limits::LEFT_SEGMENTS_MAX {
            break;
        }
        let rows = match rows {
            Ok(rows) => rows,
            Err(error) if is_required && matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                return Err(lost(context, &leftover).because(error));
            }
            Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                tracing::warn!(error = error.full_message(), "cannot reuse a pack from an interrupted backup");
                continue;
            }
            Err(error) => return Err(error),
        };

        if leftover.trees && adopted.trees.len() + rows.len() <= limits::LEFT_TREES_MAX {
            adopted.trees.extend(rows.iter().map(|row| row.id));
        }
        probe::sometimes("a pack that a dead lease left is adopted");
        unindexed_rows += rows.len();
        adopted.packs.push(leftover);
        unindexed_packs.push((leftover.pack, rows));
        if unindexed_rows >= segments::rows_max() {
            unindexed_rows = 0;
            adopted.write(context, run, index, std::mem::take(&mut unindexed_packs)).await?;
        }
    }

    if !unindexed_packs.is_empty() {
        adopted.write(context, run, index, unindexed_packs).await?;
    }
    Ok(adopted)
}

impl Recovered {
    /// Uploads an index segment for these packs, and adds it to the backup's index.
    async fn write(
        &mut self,
        context: &Context,
        run: &BackupJob,
        index: &Index,
        packs: Vec<PackContents>,
    ) -> Result<(), RepoError> {
        let segment = segments::encode(context, packs).await?;
        let name = upload::name(context, run.lease.id, segment.clone()).await;
        context.objects.put(context.keys.segment(name), segment.clone()).await?;
        index.add(name, &segment)?;
        self.segments.push(ExpectedObject { key: context.keys.segment(name), len: Some(segment.len() as u64) });
        self.bytes_stored += segment.len() as u64;
        Ok(())
    }
}

fn lost(context: &Context, pack: &StoredPack) -> RepoError {
    let pack = context.keys.pack(pack.pack.name);
    RepoError::new(
        Kind::Poisoned,
        format!("{pack}, which this backup uploaded, is missing from the storage; run the backup again"),
    )
}

/// Reads a pack's table of contents.
async fn table(context: &Context, stored_pack: &StoredPack) -> Result<Vec<Row>, RepoError> {
    let key = context.keys.pack(stored_pack.pack.name);
    let tail = context.objects.get(&key, Some(stored_pack.pack.tail_range())).await?;
    pack::open_tail(&context.keys.secrets.index, &tail, stored_pack.pack.len.into(), &stored_pack.pack.tail)
        .map_err(|error| RepoError::decoding(key, error))
}
