//! The reader actor, which drives the directory walk one step at a time within the memory budget.

use std::sync::Arc;

use futures_util::future::join;
use protocol::{format::chunk::ChunkRef, ids::LeaseId};
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::{
    batch::Batch,
    encrypt_worker::{EncryptBatch, EncryptWorker, EncryptWorkerArguments},
    memory::Memory,
    supervisor::RootMessage,
    worker_pool::{self, Load, WorkerPool},
    writer::WriterMessage,
};
use crate::{
    backup::{
        parents::{known_chunks::KnownChunks, read_ahead::ReadAhead},
        scan::{Need, Scanner, Step, Supply},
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
    /// Suspends the walk, so that the part can be committed.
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
    /// Receives the scanner when the walk is suspended or ends.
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
            known: known_chunks,
            known_trees,
            last_complete: last_complete_lease,
            suspects,
            memory: Memory { credit, buffers, encrypted_buffers: ciphertext_buffers, .. },
            part: part_limits,
            writer,
            root: supervisor,
        } = arguments;

        let mut encrypt_workers = WorkerPool::new();
        for _ in 0..context.cores() {
            let load = Load::default();
            let arguments = EncryptWorkerArguments {
                context: context.clone(),
                index: index.clone(),
                known: known_chunks.clone(),
                last_complete: last_complete_lease,
                buffers: buffers.clone(),
                sealed_buffers: ciphertext_buffers.clone(),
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
            part: part_limits,
            held: None,
            encrypt_workers,
            root: supervisor,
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
                // Ending the part needs no credit, and none may be released before the next lease.
                () = self.part.wind_up.cancelled() => self.credit.clone().acquire_many_owned(0).await,
            };
            self.held = Some(credit.map_err(|_| RepoError::internal("the memory budget was closed"))?);
        }

        let walk_step = self.context.run(move || {
            let step = scanner.step();
            (scanner, step)
        });
        let ((mut scanner, step), ()) = join(walk_step, self.read_ahead.fill()).await;
        let has_more = match step {
            Step::Need(request) => {
                self.supply(&mut scanner, request).await?;
                true
            }
            Step::Failed(error) => return Err(error),
            Step::Batch(batch) => {
                let has_more = !batch.last;
                self.hand_on(batch).await?;
                has_more
            }
        };

        if has_more {
            self.scanner = Some(scanner);
        } else {
            let message = RootMessage::Paused(Box::new(scanner));
            self.root.send_message(message).map_err(|_| RepoError::internal("the backup's supervisor has stopped"))?;
        }
        Ok(has_more)
    }

    /// Passes a batch to an encrypting worker with the memory credit that it needs, and releases the rest. It ends the
    /// part once that has read its bytes.
    async fn hand_on(&mut self, batch: Batch) -> Result<(), RepoError> {
        let mut credit = self.held.take().ok_or_else(|| RepoError::internal("a batch has no memory budget"))?;
        let data_len = batch.chunks.last().map_or(0, |range| range.end);
        // The plaintext may need as much memory again for its ciphertext.
        let batch_credit = (2 * data_len + batch.items_len).min(credit.num_permits());
        let batch_credit =
            credit.split(batch_credit).ok_or_else(|| RepoError::internal("cannot split the memory budget"))?;
        self.part.bytes = self.part.bytes.saturating_sub(data_len as u64);
        if self.part.bytes == 0 {
            self.part.wind_up.cancel();
        }
        let work_bytes = data_len as u64 + batch.items_len as u64;
        let slot = self.slots.clone().acquire_owned().await;
        let slot = slot.map_err(|_| RepoError::internal("the queue of batches was closed"))?;
        self.encrypt_workers.give(EncryptBatch { batch, credit: batch_credit, slot, len: work_bytes }, work_bytes)
    }

    /// Gives the walk what it needs, together with the nodes after it if those have been read ahead.
    async fn supply(&mut self, scanner: &mut Scanner, request: Need) -> Result<(), RepoError> {
        if let Need::Names(branch) = &request
            && let Some((names, decoded_nodes)) = self.read_ahead.take(branch)
        {
            self.remember(branch.node);
            for branch in decoded_nodes.branches() {
                self.remember(branch.node);
            }
            scanner.supply(Supply::Names(Some(names)));
            scanner.supply_ahead(decoded_nodes);
            return Ok(());
        }
        let node = self.fetch(&request).await?;
        if let (Need::Names(branch), Supply::Names(Some(names))) = (&request, &node) {
            self.read_ahead.resume_after(branch, names);
        }
        scanner.supply(node);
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
    async fn fetch(&mut self, request: &Need) -> Result<Supply, RepoError> {
        let (reference, read_result) = match request {
            Need::Names(branch) => {
                (branch.node, self.trees.names(branch).await.map(|names| Supply::Names(Some(names))))
            }
            Need::Pieces(list) => (list.node, self.trees.pieces(list).await.map(|pieces| Supply::Pieces(Some(pieces)))),
        };
        match read_result {
            Ok(node) => {
                self.remember(reference);
                Ok(node)
            }
            Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound | Kind::Invalid) => {
                tracing::warn!(%error, "cannot read part of the parent snapshot; reading its files again");
                Ok(if matches!(request, Need::Names(_)) { Supply::Names(None) } else { Supply::Pieces(None) })
            }
            Err(error) => Err(error),
        }
    }
}
