//! Sends the planned requests in order, as far ahead as the window and the memory allow.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use protocol::names::ObjectName;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::schedule::{PackRangeRequest, RANGE_BYTES_MAX};
use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    spool::Spool,
    window::{MemoryCredit, TransferWindow},
};

/// The bytes of a request, or the error of a storage that does not answer. A sender is dropped instead if the pack is
/// damaged or the request is skipped.
pub type PackResponse = Result<Bytes, RepoError>;

/// A request with its recipients.
pub struct QueuedRequest {
    pub request: PackRangeRequest,
    pub spool: Arc<Spool<ObjectName>>,
    pub to_memory: oneshot::Sender<PackResponse>,
    /// It receives no bytes, once the chunks are in the spool.
    pub to_spool: oneshot::Sender<PackResponse>,
}

/// A response that gives its credit back when the last batch has dropped it.
struct CreditedBytes {
    bytes: Bytes,
    _credit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for CreditedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The task that sends a run's requests.
pub struct DownloadQueue {
    pub context: RepoContext,
    pub window: TransferWindow,
    pub credit: Arc<MemoryCredit>,
    pub plans: mpsc::Receiver<Vec<QueuedRequest>>,
    /// The downloaded bytes that no batch has reported yet.
    pub unreported_bytes: Arc<AtomicU64>,
}

impl DownloadQueue {
    /// Starts each request once the window has a free slot and there is memory (credit) for its response.
    pub async fn run(self) {
        let Self { context, mut window, credit, mut plans, unreported_bytes } = self;
        let mut waiting = VecDeque::<QueuedRequest>::new();
        let mut running = FuturesUnordered::new();
        loop {
            credit.resize(window.transfers_needing_memory() * RANGE_BYTES_MAX);
            let next_bytes = waiting.front().map_or(0, |queued| queued.request.memory_bytes() as u32);
            let may_start = !waiting.is_empty() && window.running() < window.size();
            tokio::select! {
                biased;
                Some((started, bytes)) = running.next() => {
                    window.finish(started, context.read_work_meter(), bytes, context.objects.retry_count());
                }
                Ok(permit) = credit.permits.clone().acquire_many_owned(next_bytes), if may_start => {
                    if let Some(queued) = waiting.pop_front().filter(QueuedRequest::is_useful) {
                        let started = window.start(context.read_work_meter());
                        let download = queued.download(&context, permit, &unreported_bytes);
                        running.push(async move { (started, download.await) });
                    }
                }
                Some(plan) = plans.recv() => waiting.extend(plan),
                else => return,
            }
        }
    }
}

impl QueuedRequest {
    /// Whether the request should still be sent: a batch waits for it, and most of its bytes do not go to a spool that
    /// is overflowing.
    fn is_useful(&self) -> bool {
        let is_awaited = !self.to_memory.is_closed() || !self.to_spool.is_closed();
        let spooled_bytes: u64 = self.request.spooled_ranges.iter().map(|range| range.end - range.start).sum();
        let would_be_dropped = self.spool.is_overflowing() && spooled_bytes * 2 > self.request.len() as u64;
        is_awaited && !would_be_dropped
    }

    /// Sends the request, and delivers the response to the batches that need it soon (in memory) or later (through the
    /// spool on disk). Returns its length, or `None` if it failed.
    async fn download(
        self,
        context: &RepoContext,
        credit: OwnedSemaphorePermit,
        unreported_bytes: &AtomicU64,
    ) -> Option<u64> {
        let PackRangeRequest { pack, range, spooled_ranges: spooled } = self.request;
        let bytes = match context.objects.get(&context.keys.pack_object(pack), Some(range.clone())).await {
            Ok(bytes) => bytes,
            // Dropping the senders makes the batches fetch these chunks themselves, from any copy.
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => return None,
            Err(error) => {
                // A recipient that is gone needs no answer.
                let _ = self.to_memory.send(Err(error.clone()));
                let _ = self.to_spool.send(Err(error));
                return None;
            }
        };
        let bytes = Bytes::from_owner(CreditedBytes { bytes, _credit: credit });
        unreported_bytes.fetch_add(bytes.len() as u64, Relaxed);
        let _ = self.to_memory.send(Ok(bytes.clone()));

        let pieces = spooled
            .iter()
            .filter_map(|chunks| Some((chunks.start, super::slice_response(&bytes, range.start, chunks)?)));
        self.spool.insert(pack, pieces.collect()).await;
        // The empty response only signals that the chunks can now be read from the spool.
        let _ = self.to_spool.send(Ok(Bytes::new()));
        Some(bytes.len() as u64)
    }
}
