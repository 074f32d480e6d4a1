//! Adopts the packs that expired leases left behind: reads each pack's table of contents from the storage, and writes
//! index segments for them under the current lease.
//!
//! Invariant: a pack is adopted only if its table of contents is authentic and at the recorded position, and the
//! current lease's view names the lease that wrote it. A missing or damaged pack is skipped and its data uploaded
//! again, unless a resumed walk depends on it; that walk must restart.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use protocol::{
    format::pack::{self, PackedChunk},
    ids::ChunkId,
    limits,
    names::ObjectName,
};

use super::journal::StoredPack;
use crate::{
    backup::{
        BackupRun,
        assembly::segments::{self, PackContents},
        pipeline::upload,
    },
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    index::ChunkIndex,
    objects::ExpectedObject,
};

/// Tables that are read at the same time.
const TABLES_IN_FLIGHT: usize = 8;

/// The adopted packs and their index.
#[derive(Default)]
pub struct AdoptedPacks {
    /// The uploaded index segments for the packs.
    pub segments: Vec<ExpectedObject>,
    /// The total size of the segments.
    pub bytes_stored: u64,
    pub packs: Vec<StoredPack>,
    /// The ids of the tree nodes in the packs, which a backup does not look up in the index.
    pub tree_nodes: BTreeSet<ChunkId>,
}

/// Indexes packs that interrupted backups uploaded but never committed, so that their data is not uploaded again.
/// A resumed walk already references the `required` packs, so losing one is an error. The others are optional.
pub async fn adopt_uncommitted_packs(
    context: &RepoContext,
    run: &BackupRun,
    required: &[StoredPack],
    index: &ChunkIndex,
) -> Result<AdoptedPacks, RepoError> {
    let view = &run.lease.view;
    let suspects: BTreeSet<ObjectName> = view.suspects.iter().map(|suspect| suspect.name).collect();
    let is_suspect_or_damaged = |name: &ObjectName| suspects.contains(name) || context.damaged_objects.contains(name);
    let is_allowed = |leftover: &&StoredPack| {
        // `view.left` lists the earlier leases whose uncommitted packs this lease may reuse.
        view.left.contains(&leftover.pack.name.lease) && !is_suspect_or_damaged(&leftover.pack.name)
    };
    if let Some(forbidden) = required.iter().find(|required| !is_allowed(required)) {
        return Err(lost_pack_error(context, forbidden));
    }

    let required_names: BTreeSet<ObjectName> = required.iter().map(|required| required.pack.name).collect();
    // The newest packs are the most useful if the limit is reached.
    let is_optional = |leftover: &&StoredPack| is_allowed(leftover) && !required_names.contains(&leftover.pack.name);
    let mut leftover: Vec<StoredPack> = run.uncommitted_packs.iter().filter(is_optional).copied().collect();
    leftover.sort_unstable_by_key(|stored_pack| std::cmp::Reverse(stored_pack.pack.name));
    leftover.dedup();

    let mut tables_of_contents = stream::iter(required.iter().copied().chain(leftover))
        .map(|leftover| async move { (leftover, read_table_of_contents(context, &leftover).await) })
        .buffered(TABLES_IN_FLIGHT);
    let mut adopted = AdoptedPacks::default();
    let mut unindexed_packs: Vec<PackContents> = Vec::new();
    let mut unindexed_rows = 0;
    while let Some((leftover, rows)) = tables_of_contents.next().await {
        let is_required = required_names.contains(&leftover.pack.name);
        if !is_required && adopted.segments.len() >= limits::LEFTOVER_SEGMENTS_MAX {
            break;
        }
        let rows = match rows {
            Ok(rows) => rows,
            Err(error) if is_required && matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                return Err(lost_pack_error(context, &leftover).because(error));
            }
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                tracing::warn!(error = error.full_message(), "cannot reuse a pack from an interrupted backup");
                continue;
            }
            Err(error) => return Err(error),
        };

        // Tree nodes are not looked up in the index, so their ids are listed separately.
        if leftover.is_tree_pack && adopted.tree_nodes.len() + rows.len() <= limits::LEFTOVER_TREES_MAX {
            adopted.tree_nodes.extend(rows.iter().map(|row| row.id));
        }
        probe::sometimes("a pack that a dead lease left is adopted");
        unindexed_rows += rows.len();
        adopted.packs.push(leftover);
        unindexed_packs.push((leftover.pack, rows));
        if unindexed_rows >= segments::rows_max() {
            unindexed_rows = 0;
            adopted.upload_segment(context, run, index, std::mem::take(&mut unindexed_packs)).await?;
        }
    }

    if !unindexed_packs.is_empty() {
        adopted.upload_segment(context, run, index, unindexed_packs).await?;
    }
    Ok(adopted)
}

impl AdoptedPacks {
    /// Uploads an index segment for these packs, and adds it to the backup's index.
    async fn upload_segment(
        &mut self,
        context: &RepoContext,
        run: &BackupRun,
        index: &ChunkIndex,
        packs: Vec<PackContents>,
    ) -> Result<(), RepoError> {
        let segment = segments::encode(context, packs).await?;
        let name = upload::name_by_hash(context, run.lease.id, segment.clone()).await;
        context.objects.put(context.keys.segment_object(name), segment.clone()).await?;
        index.add_written_segment(name, &segment)?;
        self.segments.push(ExpectedObject { key: context.keys.segment_object(name), len: Some(segment.len() as u64) });
        self.bytes_stored += segment.len() as u64;
        Ok(())
    }
}

fn lost_pack_error(context: &RepoContext, pack: &StoredPack) -> RepoError {
    let pack = context.keys.pack_object(pack.pack.name);
    RepoError::new(
        RepoErrorKind::Poisoned,
        format!("{pack}, which this backup uploaded, is missing from the storage; run the backup again"),
    )
}

async fn read_table_of_contents(
    context: &RepoContext,
    stored_pack: &StoredPack,
) -> Result<Vec<PackedChunk>, RepoError> {
    let key = context.keys.pack_object(stored_pack.pack.name);
    let tail = context.objects.get(&key, Some(stored_pack.pack.tail_range())).await?;
    pack::decrypt_tail(&context.keys.secrets.index, &tail, stored_pack.pack.len.into(), &stored_pack.pack.tail)
        .map_err(|error| RepoError::decoding(key, error))
}
