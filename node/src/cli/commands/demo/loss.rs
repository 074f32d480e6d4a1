//! The kill of an orchestrator in the middle of a backup.
//!
//! The moment is chosen by what was stored, not by a clock: once the first packs
//! are stored, the next upload waits until the orchestrator that the client is
//! using is dead. A backup that is too small for that loses it at the latest before
//! its commit object, which still needs an orchestrator to become a snapshot.
//! Nothing else about the uploads changes.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use actors_net::ClusterLink;
use bytes::Bytes;
use env::{Clock, ObjectStore, Storages, TicketedStore, store::StoreError};
use node_session::error::CliError;
use protocol::{
    record::{Storage, StorageCredential},
    wire::{PutTicket, ReadTicket},
};
use tokio::sync::{Mutex, oneshot};

use super::stage::DemoCluster;

/// Bounds the wait for the client to be connected to an orchestrator that can be killed.
const ATTEMPTS_MAX: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Requests the kill. Uploads resume when the inner sender is dropped.
type KillSender = oneshot::Sender<oneshot::Sender<()>>;

/// Bytes stored before the loss: four packs, or less of a small source.
const BYTES_BEFORE_KILL: u64 = 64 << 20;
/// The divisor for a small source. Data often compresses to half, so a fifth is near the middle of the backup.
const SOURCE_SHARE: u64 = 5;

/// The trigger for the kill.
pub struct KillTrigger {
    bytes_min: u64,
    bytes_stored: AtomicU64,
    kill_sender: Mutex<Option<KillSender>>,
}

impl KillTrigger {
    /// Creates a trigger for a source of this size, and the receiver that it notifies.
    pub fn new(bytes_source: u64) -> (Arc<Self>, oneshot::Receiver<oneshot::Sender<()>>) {
        let (kill_sender, kill_request) = oneshot::channel();
        let bytes_min = BYTES_BEFORE_KILL.min(bytes_source / SOURCE_SHARE);
        (
            Arc::new(Self { bytes_min, bytes_stored: AtomicU64::new(0), kill_sender: Mutex::new(Some(kill_sender)) }),
            kill_request,
        )
    }

    /// Requests the kill once enough is stored or the commit is uploaded, and blocks uploads until the kill is done.
    async fn before_upload(&self, path: &str) {
        let stored = self.bytes_stored.load(Relaxed);
        let has_stored_enough = stored > 0 && stored >= self.bytes_min;
        if !has_stored_enough && !path.contains("/snapshot/") {
            return;
        }
        // Held until it is done, so that no upload slips past.
        let mut kill_sender = self.kill_sender.lock().await;
        if let Some(kill_sender) = kill_sender.take() {
            let (done, wait) = oneshot::channel();
            if kill_sender.send(done).is_ok() {
                // A dropped sender counts as a reply.
                let _ = wait.await;
            }
        }
    }

    /// Bytes stored so far.
    pub fn bytes_stored(&self) -> u64 {
        self.bytes_stored.load(Relaxed)
    }
}

/// Storages whose uploads trigger the kill.
pub struct WatchedStorages {
    pub inner: Arc<dyn Storages>,
    pub trigger: Arc<KillTrigger>,
}

impl Storages for WatchedStorages {
    fn ticketed(&self, storage: &Storage) -> Result<Arc<dyn TicketedStore>, StoreError> {
        Ok(Arc::new(WatchedTicketedStore { inner: self.inner.ticketed(storage)?, trigger: self.trigger.clone() }))
    }
    fn store(&self, storage: &Storage, credential: &StorageCredential) -> Result<Arc<dyn ObjectStore>, StoreError> {
        self.inner.store(storage, credential)
    }
}

struct WatchedTicketedStore {
    inner: Arc<dyn TicketedStore>,
    trigger: Arc<KillTrigger>,
}

#[env::boxed]
impl TicketedStore for WatchedTicketedStore {
    async fn put(&self, ticket: &PutTicket, body: Bytes) -> Result<(), StoreError> {
        self.trigger.before_upload(&ticket.path).await;
        self.inner.put(ticket, body).await?;
        self.trigger.bytes_stored.fetch_add(ticket.len, Relaxed);
        Ok(())
    }
    fn object_at(&self, address: &str) -> Option<String> {
        self.inner.object_at(address)
    }
    async fn get(&self, ticket: &ReadTicket, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.inner.get(ticket, range).await
    }
}

/// An orchestrator that was killed.
#[derive(Debug, Clone)]
pub struct KilledOrchestrator {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: String,
    /// The time of the kill, by the monotonic clock.
    pub killed_at: Duration,
    /// Bytes that the backup had stored by then.
    pub bytes_stored: u64,
}

/// Waits for the request, and kills the orchestrator that the client is using. Returns `None` if none was killed.
/// Uploads resume when this returns, because that drops `_done`.
pub async fn kill_when_triggered(
    kill_request: oneshot::Receiver<oneshot::Sender<()>>,
    trigger: &KillTrigger,
    link: &ClusterLink,
    stage: &mut DemoCluster,
    clock: &dyn Clock,
) -> Result<Option<KilledOrchestrator>, CliError> {
    let Ok(_done) = kill_request.await else { return Ok(None) };
    for _ in 0..ATTEMPTS_MAX {
        if let Some(orchestrator) = link.report().connected {
            let at = clock.monotonic();
            let killed = stage.kill_orchestrator(&orchestrator.name)?;
            return Ok(killed.map(|(name, address)| KilledOrchestrator {
                name,
                address: address.to_string(),
                killed_at: at,
                bytes_stored: trigger.bytes_stored(),
            }));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}
