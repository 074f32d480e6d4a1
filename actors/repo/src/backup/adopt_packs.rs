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

use crate::{
    backup::{
        BackupJob,
        journal::StoredPack,
        segments::{self, PackContents},
        upload,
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

/// Adopts all `needed` packs, and those of `job.left` that the lease's view allows.
pub async fn recover(
    context: &Context,
    job: &BackupJob,
    needed: &[StoredPack],
    index: &Index,
) -> Result<Recovered, RepoError> {
    let view = &job.lease.view;
    let suspects: BTreeSet<ObjectName> = view.suspects.iter().map(|suspect| suspect.name).collect();
    let is_bad = |name: &ObjectName| suspects.contains(name) || context.damaged.has(name);
    let is_allowed = |left: &&StoredPack| view.left.contains(&left.pack.name.lease) && !is_bad(&left.pack.name);
    if let Some(forbidden) = needed.iter().find(|needed| !is_allowed(needed)) {
        return Err(lost(context, forbidden));
    }

    let needed_names: BTreeSet<ObjectName> = needed.iter().map(|needed| needed.pack.name).collect();
    // The newest packs are the most useful if the limit is reached.
    let is_optional = |left: &&StoredPack| is_allowed(left) && !needed_names.contains(&left.pack.name);
    let mut left: Vec<StoredPack> = job.left.iter().filter(is_optional).copied().collect();
    left.sort_unstable_by_key(|found| std::cmp::Reverse(found.pack.name));
    left.dedup();

    let mut tables = stream::iter(needed.iter().copied().chain(left))
        .map(|left| async move { (left, table(context, &left).await) })
        .buffered(TABLES_IN_FLIGHT);
    let mut recovered = Recovered::default();
    let mut packs: Vec<PackContents> = Vec::new();
    let mut rows_count = 0;
    while let Some((left, rows)) = tables.next().await {
        let is_needed = needed_names.contains(&left.pack.name);
        if !is_needed && recovered.segments.len() >= limits::LEFT_SEGMENTS_MAX {
            break;
        }
        let rows = match rows {
            Ok(rows) => rows,
            Err(error) if is_needed && matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                return Err(lost(context, &left).because(error));
            }
            Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                tracing::warn!(error = error.full_message(), "cannot reuse a pack from an interrupted backup");
                continue;
            }
            Err(error) => return Err(error),
        };

        if left.trees && recovered.trees.len() + rows.len() <= limits::LEFT_TREES_MAX {
            recovered.trees.extend(rows.iter().map(|row| row.id));
        }
        probe::sometimes("a pack that a dead lease left is adopted");
        rows_count += rows.len();
        recovered.packs.push(left);
        packs.push((left.pack, rows));
        if rows_count >= segments::rows_max() {
            rows_count = 0;
            recovered.write(context, job, index, std::mem::take(&mut packs)).await?;
        }
    }

    if !packs.is_empty() {
        recovered.write(context, job, index, packs).await?;
    }
    Ok(recovered)
}

impl Recovered {
    /// Uploads an index segment for these packs, and adds it to the job's index.
    async fn write(
        &mut self,
        context: &Context,
        job: &BackupJob,
        index: &Index,
        packs: Vec<PackContents>,
    ) -> Result<(), RepoError> {
        let bytes = segments::encode(context, packs).await?;
        let name = upload::name(context, job.lease.id, bytes.clone()).await;
        context.objects.put(context.keys.segment(name), bytes.clone()).await?;
        index.add(name, &bytes)?;
        self.segments.push(ExpectedObject { key: context.keys.segment(name), len: Some(bytes.len() as u64) });
        self.bytes_stored += bytes.len() as u64;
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
async fn table(context: &Context, left: &StoredPack) -> Result<Vec<Row>, RepoError> {
    let key = context.keys.pack(left.pack.name);
    let tail = context.objects.get(&key, Some(left.pack.tail_range())).await?;
    pack::open_tail(&context.keys.secrets.index, &tail, left.pack.len.into(), &left.pack.tail)
        .map_err(|error| RepoError::decoding(key, error))
}
