//! The built-in storage: one directory with an S3 interface.
//!
//! Invariant: an object is visible only when its bytes have the length and hash
//! that its ticket signed, and are on the disk; it never changes afterwards. What
//! a request asks for that this storage does not have is refused, never ignored.
//!
//! `StorageActor` owns the listener. `admission` refuses requests by their headers,
//! the `s3s` crate checks signatures and speaks S3, `handlers` answers, and
//! `directory` keeps the objects. `trash` delays deletion, and `reserve` keeps space for pruning.

mod access;
mod admission;
mod authorization;
mod capacity;
mod connections;
mod directory;
mod directory_id;
mod handlers;
mod listener;
mod reading;
mod remote;
mod reserve;
mod served_disk;
mod temp_file;
mod tls;
pub mod trash;

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use ::env::{Blocking, Clock, run_blocking};
use node_host::{ThreadPool, remote_fs};
use protocol::{limits::STORAGE_CONNECTIONS_MAX, record::StorageCredential};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use tokio::{sync::watch, task::JoinSet, time::timeout};

#[cfg(fuzzing)]
pub use self::admission::check as check_request;
pub use self::{
    access::AccessFiles,
    capacity::capacity,
    directory_id::check_directory_id,
    remote::test_large_upload,
    tls::{TlsAcceptor, TlsFiles},
};
use self::{directory::StorageDirectory, listener::StorageListener, trash::StorageTrash};

/// The time that running requests get to finish at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// The attempts to open a locked directory, and the delay between them.
const OPEN_TRIES: usize = 10;
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The settings of the built-in storage.
#[derive(Debug, Clone)]
pub struct StorageSettings {
    /// The storage directory. If missing, it is created with access for its owner only.
    pub directory: PathBuf,
    /// A loopback address, or with TLS any; port 0 takes any free one.
    pub listen: SocketAddr,
    /// The TLS certificate and key. They are read at every start, so a restart picks up renewed ones.
    pub tls: Option<TlsFiles>,
    /// A bucket that exists from the start.
    pub bucket: String,
    /// The credential that grants full access.
    pub credential: StorageCredential,
}

/// The startup arguments of a `StorageActor`.
pub struct StorageArguments {
    /// The storage's settings.
    pub settings: StorageSettings,
    /// For delays, and for the age of the trash.
    pub clock: Arc<dyn Clock>,
}

/// The messages of a `StorageActor`.
#[derive(Debug)]
pub enum StorageMessage {
    /// Requests the address that clients connect to.
    Address(RpcReplyPort<SocketAddr>),
    /// The listener ended by itself: the actor fails, for its supervisor to see.
    ListenerEnded,
}

/// The state of a `StorageActor`.
pub struct StorageState {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    // Ends the listener, and with it all connections, when it is dropped.
    listener: JoinSet<()>,
    trash_expiry: JoinSet<()>,
}

/// Serves one directory. Startup completes once it listens. Stopping it lets requests finish; killing it aborts them.
#[derive(Debug)]
pub struct StorageActor;

impl Actor for StorageActor {
    type Msg = StorageMessage;
    type State = StorageState;
    type Arguments = StorageArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<StorageMessage>,
        arguments: StorageArguments,
    ) -> Result<StorageState, ActorProcessingErr> {
        let StorageArguments { settings, clock } = arguments;
        if settings.tls.is_none() && !settings.listen.ip().is_loopback() {
            let reason = format!(
                "a storage without TLS can listen on loopback only, not on {}: use 127.0.0.1, or give it a certificate",
                settings.listen
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason).into());
        }
        // The disk may hang for a minute per bad sector, or forever, so reads and writes get dedicated pools.
        let blocking: Arc<dyn Blocking> = Arc::new(ThreadPool::with_threads_max(STORAGE_CONNECTIONS_MAX)?);
        let reading = Arc::new(ThreadPool::with_threads_max(reading::READING_THREADS)?);
        let files = settings.tls.clone();
        let tls = run_blocking(&*blocking, move || files.map(|files| files.acceptor()).transpose()).await?;
        let directory = open_with_retries(&settings, &*blocking, &*clock).await?;
        let path = settings.directory.clone();
        let trash_clock = clock.clone();
        let trash = Arc::new(run_blocking(&*blocking, move || StorageTrash::open(&path, trash_clock)).await?);
        let listener = node_host::sockets::async_tcp_listener(settings.listen).map_err(|error| {
            io::Error::new(error.kind(), format!("it cannot listen on {}: {error}", settings.listen))
        })?;
        let address = listener.local_addr()?;
        let (stop, stopping) = watch::channel(false);
        let mut expiry = JoinSet::new();
        expiry.spawn(trash.clone().expire_until_stopped(blocking.clone(), stopping.clone()));
        let listener = StorageListener {
            listener,
            tls,
            service: handlers::service(Arc::new(directory), trash, blocking, reading, &settings.credential),
            clock,
            stopping,
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            listener.serve(SHUTDOWN_GRACE).await;
            // The actor may already have stopped.
            let _ = myself.send_message(StorageMessage::ListenerEnded);
        });
        tracing::info!(target: "node::s3_server", %address, directory = %settings.directory.display(), "the storage is serving");
        Ok(StorageState { address, stop, listener: tasks, trash_expiry: expiry })
    }

    async fn handle(
        &self,
        _: ActorRef<StorageMessage>,
        message: StorageMessage,
        state: &mut StorageState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            StorageMessage::Address(reply) => {
                // Whoever asked may have gone.
                let _ = reply.send(state.address);
                Ok(())
            }
            StorageMessage::ListenerEnded => Err("the storage's listener has ended".into()),
        }
    }

    async fn post_stop(&self, _: ActorRef<StorageMessage>, state: &mut StorageState) -> Result<(), ActorProcessingErr> {
        let _ = state.stop.send(true);
        if timeout(SHUTDOWN_GRACE * 2, state.listener.join_next()).await.is_err() {
            tracing::warn!(target: "node::s3_server", "closing the storage's remaining connections after the shutdown timeout");
        }
        // Running time that is not saved only keeps the trash for longer.
        let _ = timeout(SHUTDOWN_GRACE, state.trash_expiry.join_next()).await;
        Ok(())
    }
}

/// Opens the directory, and creates its bucket. Disk work of a previous actor holds the lock until it is done, so a
/// locked directory is tried up to `OPEN_TRIES` times.
async fn open_with_retries(
    settings: &StorageSettings,
    blocking: &dyn Blocking,
    clock: &dyn Clock,
) -> io::Result<StorageDirectory> {
    let mut tries = 0;
    loop {
        let path = settings.directory.clone();
        let bucket = settings.bucket.clone();
        let opened = run_blocking(blocking, move || {
            let directory = StorageDirectory::open(&path)?;
            directory.create_bucket(&bucket)?;
            if remote_fs::has_write_cache(&path).unwrap_or(false) {
                tracing::warn!(target: "node::s3_server", "{}", remote_fs::write_cache_warning(&path.to_string_lossy()));
            }
            io::Result::Ok(directory)
        });
        tries += 1;
        let shown_path = settings.directory.display();
        match opened.await {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                return Err(io::Error::new(error.kind(), format!("{shown_path} cannot hold a storage: {error}")));
            }
            Err(error) if tries == OPEN_TRIES => {
                return Err(io::Error::new(error.kind(), format!("another process serves {shown_path} already")));
            }
            Err(_) => clock.sleep(OPEN_RETRY_DELAY).await,
            Ok(directory) => return Ok(directory),
        }
    }
}
