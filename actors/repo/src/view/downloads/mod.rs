//! Downloads by pack, for a run that knows far ahead which chunks it needs: a restore or a verification.
//!
//! The files of an old snapshot alternate between the packs of many backups. A plan covers many batches of files, and
//! asks each pack once for all of them.
//!
//! Invariant: a plan only saves requests. A chunk that it does not deliver intact is left to the [`ChunkFetcher`], which
//! tries every copy and reports the damage.

mod queue;
mod schedule;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::Shared};
use protocol::{format::chunk::ChunkRef, ids::ChunkId, limits, names::ObjectName};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
};

use self::{
    queue::{DownloadQueue, PackResponse, QueuedRequest},
    schedule::{ChunkRoute, IN_MEMORY_SPAN_BYTES},
};
use super::{
    SnapshotView,
    fetch::{BatchDecryptor, ChunkFetcher, FetchedChunks},
};
use crate::{
    context::RepoContext,
    error::RepoError,
    index::ChunkIndex,
    spool::{Spool, SpoolDiskLimits},
    window::{MemoryCredit, TransferWindow},
};

/// The plaintext of one batch, which is decrypted on one core.
pub const BATCH_BYTES: usize = 4 << 20;
/// The plaintext of one plan. Two plans overlap, and at worst each spools that much.
pub const PLAN_BYTES_MAX: usize = 1 << 30;
/// The part of a run's memory that is not for responses, but for decrypted batches, plans and spools.
const NON_RESPONSE_BYTES: usize = 40 << 20;
/// The memory of a plan's spool. Only a large restore spools, and that can afford a file.
const SPOOL_MEMORY_BYTES: usize = 1 << 20;

/// The batches to load at the same time, so that decryption keeps up with the link. More than the cores can decrypt would
/// only take memory.
pub fn batches_in_flight(context: &RepoContext) -> usize {
    context.cores().clamp(2, 4)
}

/// The planned downloads of one run. Dropping it ends them.
pub struct PlannedDownloads {
    context: RepoContext,
    index: Arc<ChunkIndex>,
    fetcher: ChunkFetcher,
    plans: mpsc::Sender<Vec<QueuedRequest>>,
    unreported_bytes: Arc<AtomicU64>,
    _queue: JoinSet<()>,
}

/// The planned chunks of one batch. Batches must be loaded or dropped in the order in which they were planned.
pub struct BatchDelivery {
    chunks: BTreeMap<ChunkId, (Arc<ChunkSource>, Range<u64>)>,
}

/// A response, or the part of it that goes to the spool.
struct ChunkSource {
    response: Shared<oneshot::Receiver<PackResponse>>,
    pack: ObjectName,
    /// The offset of the response in the pack.
    pack_offset: u64,
    spool: Option<Arc<Spool<ObjectName>>>,
}

impl PlannedDownloads {
    /// `transfers` is the number of concurrent requests, if it is not to be found automatically.
    pub fn new(view: &SnapshotView, transfers: Option<usize>, memory_bytes: usize) -> Self {
        let context = view.context.clone();
        let window = TransferWindow::new(transfers, context.cores(), context.objects.retry_count());
        let credit = MemoryCredit::new(IN_MEMORY_SPAN_BYTES, context.memory_budget(memory_bytes) - NON_RESPONSE_BYTES);
        let unreported_bytes = Arc::<AtomicU64>::default();
        let (sender, plans) = mpsc::channel(1);
        let mut queue = JoinSet::new();
        queue.spawn(
            DownloadQueue {
                context: context.clone(),
                window,
                credit,
                plans,
                unreported_bytes: unreported_bytes.clone(),
            }
            .run(),
        );

        let fetcher = view.new_fetcher(transfers.unwrap_or(limits::TRANSFERS_INITIAL));
        Self { context, index: view.index.clone(), fetcher, plans: sender, unreported_bytes, _queue: queue }
    }

    /// Starts to download the chunks of these batches, after those of earlier plans. Returns one delivery for each.
    pub async fn plan(&self, batches: &[Vec<ChunkRef>]) -> Result<Vec<BatchDelivery>, RepoError> {
        let mut deliveries: Vec<BatchDelivery> =
            batches.iter().map(|_| BatchDelivery { chunks: BTreeMap::new() }).collect();
        // Only the agent knows the packs of a local user's files. With empty deliveries, `fetch_batch` asks it instead.
        if self.context.relay.is_some() {
            return Ok(deliveries);
        }
        let ids: Vec<ChunkId> = batches.iter().flatten().map(|chunk| chunk.id).collect();
        let batch_numbers =
            batches.iter().enumerate().flat_map(|(batch_number, batch)| std::iter::repeat_n(batch_number, batch.len()));
        let batch_numbers: Vec<usize> = batch_numbers.collect();
        let locations = self.index.locate_without_waiting(&ids).await?;
        let (requests, routes) = schedule::plan_requests(&batch_numbers, &locations);

        let spool = Arc::new(self.spool_for(batches));
        let mut queued = Vec::new();
        let mut sources = Vec::new();
        for request in requests {
            // Each response has two channels: for the chunks that are needed soon, and for those that wait in the
            // spool.
            let (to_memory, in_memory) = ChunkSource::new(request.pack, request.range.start, None);
            let (to_spool, in_spool) = ChunkSource::new(request.pack, request.range.start, Some(spool.clone()));
            sources.push((in_memory, in_spool));
            queued.push(QueuedRequest { request, spool: spool.clone(), to_memory, to_spool });
        }
        for ((id, batch), route) in ids.into_iter().zip(batch_numbers).zip(routes) {
            let Some(ChunkRoute { request, range, is_spooled }) = route else { continue };
            let (in_memory, in_spool) = &sources[request];
            let source = if is_spooled { in_spool } else { in_memory };
            deliveries[batch].chunks.insert(id, (source.clone(), range));
        }

        self.plans.send(queued).await.map_err(|_| RepoError::internal("the downloads have stopped"))?;
        Ok(deliveries)
    }

    /// Frees the disk space of the run's metadata, if two plans of this size may need it for their files.
    pub async fn make_space_for(&self, plan_bytes: u64) {
        self.index.release_files_if_needed(2 * plan_bytes).await;
    }

    /// A spool that leaves enough space for the files that a restore writes while it exists, if they share its disk.
    fn spool_for(&self, batches: &[Vec<ChunkRef>]) -> Spool<ObjectName> {
        let plain_bytes: u64 = batches.iter().flatten().map(|chunk| u64::from(chunk.len)).sum();
        let reserved_bytes = SpoolDiskLimits::METADATA.reserved_bytes + 2 * plain_bytes;
        self.context
            .new_spool(SpoolDiskLimits { file_bytes_max: u64::MAX, reserved_bytes })
            .with_memory(SPOOL_MEMORY_BYTES)
    }

    /// Returns the plaintext of these chunks of a batch. Fails only if the storage does not answer.
    pub async fn fetch_batch(
        &self,
        mut delivery: BatchDelivery,
        chunks: &[ChunkRef],
    ) -> Result<FetchedChunks, RepoError> {
        let mut arrived = Vec::new();
        for chunk in chunks {
            let Some((source, range)) = delivery.chunks.remove(&chunk.id) else { continue };
            // The sender is dropped if the pack is damaged or the request was skipped.
            let Ok(response) = source.response.clone().await else { continue };
            arrived.push((*chunk, source, response?, range));
        }
        // Unused responses hold memory credit, which the following downloads wait for.
        drop(delivery);

        let decryptor = self.fetcher.decryptor();
        let decrypt = move || {
            let buffer_len = BatchDecryptor::buffer_len(arrived.iter().map(|(chunk, ..)| chunk));
            // Spooled chunks are read one at a time, so that they can share one buffer.
            let encrypted = arrived.into_iter().filter_map(|(chunk, source, response, range)| {
                let bytes = match &source.spool {
                    Some(spool) => {
                        let buffer = decryptor.chunk_buffer((range.end - range.start) as usize);
                        spool.get_with_buffer(source.pack, range, buffer)
                    }
                    None => slice_response(&response, source.pack_offset, &range),
                };
                Some((chunk, bytes?))
            });
            decryptor.decrypt_all(buffer_len, encrypted)
        };
        let decrypted = self.context.run_blocking(decrypt).await?;
        let mut intact: BTreeMap<_, _> = decrypted.into_iter().filter(|(_, plain)| plain.is_ok()).collect();

        // The fetcher tries every copy of the remaining chunks, and reports the damage.
        let undelivered: Vec<ChunkRef> =
            chunks.iter().filter(|chunk| !intact.contains_key(&chunk.id)).copied().collect();
        let mut fetched = self.fetcher.fetch(&undelivered).await?;
        fetched.chunks.append(&mut intact);
        fetched.bytes_fetched += self.unreported_bytes.swap(0, Relaxed);
        Ok(fetched)
    }
}

impl ChunkSource {
    fn new(
        pack: ObjectName,
        start: u64,
        spool: Option<Arc<Spool<ObjectName>>>,
    ) -> (oneshot::Sender<PackResponse>, Arc<Self>) {
        let (sender, receiver) = oneshot::channel();
        (sender, Arc::new(Self { response: receiver.shared(), pack, pack_offset: start, spool }))
    }
}

/// Cuts a range of a pack out of a response that begins at `start`. Returns None if the response is too short.
pub(super) fn slice_response(response: &Bytes, start: u64, range: &Range<u64>) -> Option<Bytes> {
    let part = response.get((range.start - start) as usize..(range.end - start) as usize)?;
    Some(response.slice_ref(part))
}
