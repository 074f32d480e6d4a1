//! Gives each upload its turn, when the link and the transfer window have room for it.

use std::sync::Arc;

use protocol::limits::PACK_BYTES_TARGET;
use tokio::sync::watch;

use crate::{
    buffers::BufferPool,
    context::RepoContext,
    objects::uplink::{MeteredUpload, UplinkMeter, UplinkState},
    progress::RunProgress,
    window::{MemoryCredit, TransferStart, TransferWindow},
};

/// The link that the uploads of one lease share.
pub struct Uplink {
    context: RepoContext,
    credit: Arc<MemoryCredit>,
    buffers: Arc<BufferPool>,
    meter: Arc<UplinkMeter>,
    /// Gives out turns in the order of arrival.
    queue: tokio::sync::Mutex<()>,
}

impl Uplink {
    /// A link that counts as fast.
    pub(crate) fn new(
        context: RepoContext,
        progress: Arc<RunProgress>,
        window: TransferWindow,
        credit: Arc<MemoryCredit>,
        buffers: Arc<BufferPool>,
    ) -> Arc<Self> {
        let state = watch::Sender::new(UplinkState { window, sent_bytes: 0, slow_link_rate: None });
        let meter = Arc::new(UplinkMeter { clock: context.clock.clone(), progress, state });
        Arc::new(Self { context, credit, buffers, meter, queue: tokio::sync::Mutex::default() })
    }

    /// Waits until the link has room for another upload.
    pub async fn wait_for_slot(self: &Arc<Self>) -> UploadSlot {
        // The lock is fair, so uploads get their slots in the order of arrival.
        let _queue_guard = self.queue.lock().await;
        // The sender is a part of `self`, so this does not fail.
        let _ = self.meter.state.subscribe().wait_for(|state| state.window.running() < state.uploads_max()).await;
        let mut started = TransferStart::default();
        self.meter.state.send_modify(|state| started = state.window.start(self.context.read_work_meter()));
        UploadSlot { uplink: self.clone(), started, stored_bytes: None }
    }

    /// Records that an upload was abandoned while it was sending. Its retries can no longer end a wait that they began.
    pub fn record_abandoned_upload(&self) {
        self.meter.progress.set_wait_reason(None);
    }
}

/// The right to upload one object.
pub struct UploadSlot {
    uplink: Arc<Uplink>,
    started: TransferStart,
    stored_bytes: Option<u64>,
}

impl UploadSlot {
    /// The size to which a pack of `len` bytes should be cut, if it is too large for the link.
    pub fn split_size(&self, len: usize) -> Option<usize> {
        let size = self.uplink.meter.state.borrow().pack_bytes_max();
        // The margin lies below that of `MeteredUpload::wait_until_too_large`, so that no upload is abandoned as it
        // starts.
        (len > size.saturating_add(size / 4)).then_some(size)
    }

    /// Begins the upload of `len` bytes.
    pub fn begin_upload(&self, len: usize) -> MeteredUpload {
        MeteredUpload { uplink: self.uplink.meter.clone(), len: len as u64, too_large: Arc::default() }
    }

    /// Releases the slot by dropping it, with the length of the object if it has been stored.
    pub fn finish(mut self, stored_bytes: Option<u64>) {
        self.stored_bytes = stored_bytes;
    }
}

impl Drop for UploadSlot {
    fn drop(&mut self) {
        let Uplink { context, credit, buffers, meter, .. } = &*self.uplink;
        meter.state.send_modify(|state| {
            state.window.finish(
                self.started,
                context.read_work_meter(),
                self.stored_bytes,
                context.objects.retry_count(),
            );
            // Memory follows the number of uploads only on a fast link. A slow one keeps little data in flight.
            if self.stored_bytes.is_some() && state.slow_link_rate.is_none() {
                let taken_back =
                    credit.resize_for_transfers(state.window.transfers_needing_memory(), PACK_BYTES_TARGET);
                if taken_back > 0 {
                    buffers.release_free_buffers();
                }
            }
        });
    }
}
