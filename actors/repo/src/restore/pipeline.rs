//! Overlaps the stages of a restore: planning, downloading, decrypting and writing.
//!
//! Batches are collected into plans, whose chunks are downloaded by pack. One plan is made while another is written.
//!
//! Invariant: batches are written in the order of the walk. At most [`batches_in_flight`] of them are being decrypted,
//! one waits and one is written, which bounds the plaintext in memory.

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join, stream};
use probe::Limit;
use protocol::format::content::Piece;
use tokio::sync::mpsc;

use super::{
    plan::{BatchPlanner, batches::step_memory},
    steps::{FollowUpStep, LoadedBatch, RestoreBatch},
    write::{self, TargetWriter, flush::DiskFlusher, write_failures::WriteFailures},
};
use crate::{
    context::RepoContext,
    error::RepoError,
    progress::RunProgress,
    view::downloads::{BatchDelivery, PLAN_BYTES_MAX, PlannedDownloads, batches_in_flight},
};

/// The run's memory divided by that of one plan.
const PLANS_IN_BUDGET: usize = 8;
/// The memory that a plan takes for each batch, entry and piece, apart from names, attributes and inline content.
const ITEM_BYTES: usize = 400;

type DownloadPlan = Vec<(RestoreBatch, BatchDelivery)>;

/// The parts of a restore that its stages share.
pub struct RestorePipeline {
    pub context: RepoContext,
    pub downloads: PlannedDownloads,
    pub write_failures: Arc<WriteFailures>,
    pub progress: Arc<RunProgress>,
    pub memory_bytes: usize,
}

impl RestorePipeline {
    /// Writes all batches. The caller finishes the target.
    pub async fn run(
        self,
        planner: Box<BatchPlanner>,
        writer: TargetWriter,
    ) -> Result<(TargetWriter, DiskFlusher), RepoError> {
        let (sender, receiver) = mpsc::channel(1);
        let planning = Box::pin(self.plan_all(planner, sender));
        let writing = Box::pin(self.write_all(receiver, writer));
        try_join(writing, planning).await.map(|(written, ())| written)
    }

    /// Groups the batches into download plans, and sends them to the write stage until the walk ends.
    async fn plan_all(
        &self,
        mut planner: Box<BatchPlanner>,
        plans: mpsc::Sender<DownloadPlan>,
    ) -> Result<(), RepoError> {
        // Reserving the slot first keeps the planning only one plan ahead of the writer, which bounds the memory.
        while let Ok(slot) = plans.reserve().await {
            let batches = self.collect_batches(&mut planner).await?;
            if batches.is_empty() {
                break;
            }
            let chunks: Vec<_> = batches.iter().map(RestoreBatch::needed_chunks).collect();
            let deliveries = self.downloads.plan(&chunks).await?;
            slot.send(batches.into_iter().zip(deliveries).collect());
        }
        Ok(())
    }

    /// Collects the batches whose downloads are planned together, up to a limit on their memory and their content. The
    /// result is empty after the last batch.
    async fn collect_batches(&self, planner: &mut BatchPlanner) -> Result<Vec<RestoreBatch>, RepoError> {
        let memory_max = probe::limit(Limit::PlanItems, self.memory_bytes / PLANS_IN_BUDGET / ITEM_BYTES) * ITEM_BYTES;
        let mut batches = Vec::new();
        let mut memory = 0;
        let mut content_bytes = 0;
        while memory < memory_max && content_bytes < PLAN_BYTES_MAX as u64 {
            let Some(batch) = planner.next_batch().await? else { break };
            memory += estimated_memory(&batch);
            content_bytes += batch
                .pieces()
                .filter(|file_piece| !file_piece.is_hole())
                .map(|file_piece| file_piece.piece.len())
                .sum::<u64>();

            // A batch that downloads nothing gains nothing by waiting for others.
            let is_ready = batches.is_empty() && batch.needed_chunks().is_empty();
            batches.push(batch);
            if is_ready {
                break;
            }
        }
        self.downloads.make_space_for(content_bytes).await;
        Ok(batches)
    }

    /// Fetches and writes the planned batches in order. Returns the writer and the flusher, which the caller must
    /// finish.
    async fn write_all(
        &self,
        mut plans: mpsc::Receiver<DownloadPlan>,
        mut writer: TargetWriter,
    ) -> Result<(TargetWriter, DiskFlusher), RepoError> {
        let planned = stream::poll_fn(|context| plans.poll_recv(context)).flat_map(stream::iter);
        let admitted = planned.then(|(batch, delivery)| async { (self.drop_unwritable_files(batch).await, delivery) });
        let mut loads = admitted
            .map(|(batch, delivery)| self.fetch_chunks(batch, delivery))
            .buffered(batches_in_flight(&self.context))
            .boxed();

        let mut flusher = DiskFlusher::default();
        let mut next_loaded = loads.try_next().await?;
        while let Some(loaded) = next_loaded.take() {
            let has_files = !loaded.batch.parts.is_empty();
            let writing = write::write_batch(&self.context, writer, loaded, &self.progress);
            // The next batches are fetched while this one is written.
            (writer, next_loaded) = try_join(writing, loads.try_next()).await?;
            if has_files {
                flusher.record_written_batch(&self.context, &writer.disks);
            }
        }
        Ok((writer, flusher))
    }

    /// Removes the files for which the target has turned out to have no space since the batch was planned.
    async fn drop_unwritable_files(&self, mut batch: RestoreBatch) -> RestoreBatch {
        self.write_failures.drop_abandoned_parts(&mut batch);
        if !self.write_failures.has_refusals() {
            return batch;
        }
        let write_failures = self.write_failures.clone();
        let leave_out = move || {
            write_failures.drop_files_without_space(&mut batch);
            batch
        };
        self.context.run_blocking(leave_out).await
    }

    async fn fetch_chunks(&self, batch: RestoreBatch, delivery: BatchDelivery) -> Result<LoadedBatch, RepoError> {
        let fetched = self.downloads.fetch_batch(delivery, &batch.needed_chunks()).await?;
        Ok(LoadedBatch { batch, fetched })
    }
}

/// Estimates the memory that a batch takes while it waits in a plan.
fn estimated_memory(batch: &RestoreBatch) -> usize {
    let parts = batch.parts.iter().map(|planned| step_memory(&planned.destination.path, &planned.part.attributes));
    let steps = batch.follow_ups.iter().map(|step| match step {
        FollowUpStep::HardLink(destination, link) => step_memory(&destination.path, &link.attributes),
        FollowUpStep::FinishDirectory(_, path, attributes, _) => {
            attributes.as_ref().map_or(0, |attributes| step_memory(path, attributes))
        }
    });
    let pieces =
        batch.pieces().map(|file_piece| if let Piece::Bytes(inline) = &file_piece.piece { inline.0.len() } else { 0 });
    ITEM_BYTES + parts.chain(steps).chain(pieces).map(|bytes| ITEM_BYTES + bytes).sum::<usize>()
}
