//! Reports the bytes of an upload to the backup's meter as the connection takes them.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use env::{
    TicketedStore,
    store::{StoreError, Throttle},
};
use protocol::wire::PutTicket;
use repo::MeteredUpload;

/// Counts what the policy's throttle admits.
struct MeteredThrottle {
    throttle: Option<Arc<dyn Throttle>>,
    /// It is weak because a connection may keep the body after the attempt has ended.
    meter: Weak<repo::UploadMeter>,
}

#[env::boxed]
impl Throttle for MeteredThrottle {
    async fn admit(&self, bytes: usize) {
        if let Some(throttle) = &self.throttle {
            throttle.admit(bytes).await;
        }
        if let Some(meter) = self.meter.upgrade() {
            meter.record_sent(bytes);
        }
    }
}

/// Makes one attempt at an upload.
pub async fn put(
    store: &dyn TicketedStore,
    ticket: &PutTicket,
    body: Bytes,
    throttle: Option<Arc<dyn Throttle>>,
    transfer: Option<&MeteredUpload>,
) -> Result<(), StoreError> {
    let meter = transfer.map(|transfer| Arc::new(transfer.begin_attempt()));
    let metered = MeteredThrottle { throttle, meter: meter.as_ref().map_or_else(Weak::new, Arc::downgrade) };
    store.put_throttled(ticket, body, Arc::new(metered)).await?;
    if let Some(meter) = meter {
        meter.record_stored();
    }
    Ok(())
}
