//! The reader actor, which drives the directory walk one step at a time within the memory budget.

use std::sync::Arc;

use futures_util::future::join;
use protocol::{format::chunk::ChunkRef, ids::LeaseId};
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::{
    backup::{
        batch::Batch,
        encrypt_worker::{EncryptBatch, EncryptWorker, EncryptWorkerArguments},
        known_chunks::KnownChunks,
        memory::Memory,
        read_ahead::ReadAhead,
        scan::{Need, Scanner, Step, Supply},
        supervisor::RootMessage,
        worker_pool::{self, Load, WorkerPool},
        writer::WriterMessage,
    },
    context::Context,
    error::{Kind, RepoError},
    index::{Index, Suspects},
    view::trees::TreeReader,
};

/// The one message: make the next step.
pub struct Go;

/// The limits of one part of a backup.
pub struct Part {
    /// The file bytes that may still be read.
    pub bytes: u64,
    /// Pauses the walk.
    pub wind_up: CancellationToken,
}

pub struct ReaderArguments {
    pub context: Context,
    pub scanner: Scanner,
    pub index: Arc<Index>,
    pub trees: TreeReader,
    pub known: Arc<KnownChunks>,
    pub known_trees: Arc<KnownChunks>,
    /// The lease of the last complete snapshot.
    pub last_complete: Option<LeaseId>,
    /// Chunks of the parents that were lost since.
    pub suspects: Arc<Suspects>,
    pub memory: Memory,
    pub part: Part,
    pub writer: ActorRef<WriterMessage>,
    /// Receives the scanner when the walk pauses or ends.
    pub root: ActorRef<RootMessage>,
}

pub struct Reader;

pub struct ReaderState {
    context: Context,
    /// `None` while in use on a blocking thread, and after it was returned to the supervisor.
    scanner: Option<Scanner>,
    trees: TreeReader,
    read_ahead: ReadAhead,
    known_trees: Arc<KnownChunks>,
    suspects: Arc<Suspects>,
    credit: Arc<Semaphore>,
    part: Part,
    /// The memory credit for the batch being filled.
    held: Option<OwnedSemaphorePermit>,
    encrypt_workers: WorkerPool<EncryptBatch>,
    /// One permit for each worker. A longer queue would only take more buffers than are kept for reuse.
    slots: Arc<Semaphore>,
    root: ActorRef<RootMessage>,
}

impl Actor for Reader {
    type Msg = Go;
    type State = ReaderState;
    type Arguments = ReaderArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<Go>,
        arguments: ReaderArguments,
    ) -> Result<ReaderState, ActorProcessingErr> {
        let ReaderArguments {
            context,
            scanner,
            index,
            trees,
            known,
            known_trees,
            last_complete,
            suspects,
            memory: Memory { credit, buffers, encrypted_buffers: sealed_buffers, .. },
            part,
            writer,
            root,
        } = arguments;

        let mut encrypt_workers = WorkerPool::new();
        for _ in 0..context.cores() {
            let load = Load::default();
            let arguments = EncryptWorkerArguments {
                context: context.clone(),
                index: index.clone(),
                known: known.clone(),
                last_complete,
                buffers: buffers.clone(),
                sealed_buffers: sealed_buffers.clone(),
                writer: writer.clone(),
                load: load.clone(),
            };
            let (worker, _) = Actor::spawn_linked(None, EncryptWorker, arguments, myself.get_cell()).await?;
            encrypt_workers.add(worker, load);
        }

        myself.send_message(Go).map_err(|_| RepoError::internal("the reader cannot start"))?;
        Ok(ReaderState {
            read_ahead: ReadAhead::new(context.clone())?,
            slots: Arc::new(Semaphore::new(context.cores())),
            context,
            scanner: Some(scanner),
            trees,
            known_trees,
            suspects,
            credit: credit.permits.clone(),
            part,
            held: None,
            encrypt_workers,
            root,
        })
    }

    async fn handle(&self, myself: ActorRef<Go>, _: Go, state: &mut ReaderState) -> Result<(), ActorProcessingErr> {
        if state.step().await? {
            myself.send_message(Go).map_err(|_| RepoError::internal("the reader cannot continue"))?;
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Go>,
        event: SupervisionEvent,
        _: &mut ReaderState,
    ) -> Result<(), ActorProcessingErr> {
        worker_pool::propagate(event)
    }
}

impl ReaderState {
    /// Advances the walk by one step. Returns false after the last, when the scanner has gone back to the supervisor.
    async fn step(&mut self) -> Result<bool, RepoError> {
        let mut scanner =
            self.scanner.take().ok_or_else(|| RepoError::internal("the state of the directory walk is missing"))?;
        if self.held.is_none() {
            // Credit for the plaintext and, at worst, as much ciphertext.
            let bytes_max = u32::try_from(2 * scanner.batch_len_max()).unwrap_or(u32::MAX);
            let credit = tokio::select! {
                biased;
                credit = self.credit.clone().acquire_many_owned(bytes_max) => credit,
                // Pausing needs no credit, and none may be released before the next lease.
                () = self.part.wind_up.cancelled() => self.credit.clone().acquire_many_owned(0).await,
            };
            self.held = Some(credit.map_err(|_| RepoError::internal("the memory budget was closed"))?);
        }

        let walk = self.context.run(move || {
            let step = scanner.step();
            (scanner, step)
        });
        let ((mut scanner, step), ()) = join(walk, self.read_ahead.fill()).await;
        let more = match step {
            Step::Need(need) => {
                self.supply(&mut scanner, need).await?;
                true
            }
            Step::Failed(error) => return Err(error),
            Step::Batch(batch) => {
                let more = !batch.last;
                self.hand_on(batch).await?;
                more
            }
        };

        if more {
            self.scanner = Some(scanner);
        } else {
            let paused = RootMessage::Paused(Box::new(scanner));
            self.root.send_message(paused).map_err(|_| RepoError::internal("the backup's supervisor has stopped"))?;
        }
        Ok(more)
    }

    /// Passes a batch to an encrypting worker with the memory credit that it needs, and releases the rest. It asks the
    /// walk to pause once the part has read its bytes.
    async fn hand_on(&mut self, batch: Batch) -> Result<(), RepoError> {
        let mut credit = self.held.take().ok_or_else(|| RepoError::internal("a batch has no memory budget"))?;
        let len = batch.chunks.last().map_or(0, |range| range.end);
        // The plaintext may need as much memory again for its ciphertext.
        let needed = (2 * len + batch.items_len).min(credit.num_permits());
        let needed = credit.split(needed).ok_or_else(|| RepoError::internal("cannot split the memory budget"))?;
        self.part.bytes = self.part.bytes.saturating_sub(len as u64);
        if self.part.bytes == 0 {
            self.part.wind_up.cancel();
        }
        let len = len as u64 + batch.items_len as u64;
        let slot = self.slots.clone().acquire_owned().await;
        let slot = slot.map_err(|_| RepoError::internal("the queue of batches was closed"))?;
        self.encrypt_workers.give(EncryptBatch { batch, credit: needed, slot, len }, len)
    }

    /// Gives the walk what it needs, together with the nodes after it if those have been read ahead.
    async fn supply(&mut self, scanner: &mut Scanner, need: Need) -> Result<(), RepoError> {
        if let Need::Names(branch) = &need
            && let Some((names, window)) = self.read_ahead.take(branch)
        {
            self.remember(branch.node);
            for branch in window.branches() {
                self.remember(branch.node);
            }
            scanner.supply(Supply::Names(Some(names)));
            scanner.supply_ahead(window);
            return Ok(());
        }
        let supply = self.fetch(&need).await?;
        if let (Need::Names(branch), Supply::Names(Some(names))) = (&need, &supply) {
            self.read_ahead.resume_after(branch, names);
        }
        scanner.supply(supply);
        Ok(())
    }

    /// Records a node of the parent, which need not be stored again if it comes out the same.
    fn remember(&self, node: ChunkRef) {
        if !self.suspects.has(&node.id) {
            self.known_trees.insert(node, false);
        }
    }

    /// Gets what the walk needs. A parent that is damaged or gone costs reading
    /// files again; a store that does not answer ends the backup.
    async fn fetch(&mut self, need: &Need) -> Result<Supply, RepoError> {
        let (reference, read) = match need {
            Need::Names(branch) => {
                (branch.node, self.trees.names(branch).await.map(|names| Supply::Names(Some(names))))
            }
            Need::Pieces(list) => (list.node, self.trees.pieces(list).await.map(|pieces| Supply::Pieces(Some(pieces)))),
        };
        match read {
            Ok(supply) => {
                self.remember(reference);
                Ok(supply)
            }
            Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound | Kind::Invalid) => {
                tracing::warn!(%error, "cannot read part of the parent snapshot; reading its files again");
                Ok(if matches!(need, Need::Names(_)) { Supply::Names(None) } else { Supply::Pieces(None) })
            }
            Err(error) => Err(error),
        }
    }
}
