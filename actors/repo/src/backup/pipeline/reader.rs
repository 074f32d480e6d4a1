//! The reader actor, which drives the directory walk one step at a time within the memory budget.

use std::sync::Arc;

use futures_util::future::join;
use protocol::{
    format::{
        chunk::ChunkRef,
        tree::{Branch, Names},
    },
    ids::LeaseId,
};
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use super::{
    batch::PlaintextBatch,
    batch_encryption::EncryptionTools,
    encrypt_worker::{EncryptRequest, EncryptWorker, EncryptWorkerArguments},
    memory::PipelineMemory,
    small_chunks::SmallChunkCutter,
    supervisor::BackupSupervisorMessage,
    worker_pool::{self, WorkerLoad, WorkerPool},
    writer::WriterMessage,
};
use crate::{
    backup::{
        parents::{known_chunks::KnownChunks, read_ahead::ParentReadAhead},
        resume::checkpoint::lost_data_error,
        scan::{ParentNode, ParentNodeRequest, SourceScanner, WalkStep},
    },
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, LostChunks},
    view::trees::TreeReader,
};

/// The one message: make the next step.
pub struct NextWalkStep;

/// The limits of one part of a backup.
pub struct PartLimits {
    /// The file bytes that may still be read.
    pub bytes_left: u64,
    /// Suspends the walk, so that the part can be committed.
    pub end_part: CancellationToken,
}

pub struct ReaderArguments {
    pub context: RepoContext,
    pub scanner: SourceScanner,
    pub index: Arc<ChunkIndex>,
    pub tree_reader: TreeReader,
    pub known_chunks: Arc<KnownChunks>,
    pub known_tree_nodes: Arc<KnownChunks>,
    /// The lease of the last complete snapshot.
    pub last_complete_lease: Option<LeaseId>,
    /// Chunks of the parents that were lost since.
    pub suspects: Arc<LostChunks>,
    pub memory: PipelineMemory,
    pub part_limits: PartLimits,
    pub writer: ActorRef<WriterMessage>,
    /// Receives the scanner when the walk is suspended or ends.
    pub supervisor: ActorRef<BackupSupervisorMessage>,
}

pub struct BackupReader;

pub struct ReaderState {
    context: RepoContext,
    /// `None` while in use on a blocking thread, and after it was returned to the supervisor.
    scanner: Option<SourceScanner>,
    tree_reader: TreeReader,
    read_ahead: ParentReadAhead,
    known_tree_nodes: Arc<KnownChunks>,
    suspects: Arc<LostChunks>,
    credit: Arc<Semaphore>,
    part_limits: PartLimits,
    /// The memory credit for the batch being filled.
    batch_credit: Option<OwnedSemaphorePermit>,
    encrypt_workers: WorkerPool<EncryptRequest>,
    /// One permit for each worker. A longer queue would only take more buffers.
    worker_slots: Arc<Semaphore>,
    /// Whether the index resolves the nodes of the walk's previous round.
    is_earlier_round_indexed: bool,
    writer: ActorRef<WriterMessage>,
    supervisor: ActorRef<BackupSupervisorMessage>,
}

impl Actor for BackupReader {
    type Msg = NextWalkStep;
    type State = ReaderState;
    type Arguments = ReaderArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<NextWalkStep>,
        arguments: ReaderArguments,
    ) -> Result<ReaderState, ActorProcessingErr> {
        let ReaderArguments {
            context,
            scanner,
            index,
            tree_reader,
            known_chunks,
            known_tree_nodes,
            last_complete_lease,
            suspects,
            memory: PipelineMemory { credit, buffers, .. },
            part_limits,
            writer,
            supervisor,
        } = arguments;

        let small_cutter = SmallChunkCutter::new(&context.keys);
        let tools = Arc::new(EncryptionTools { keys: context.keys.clone(), known_chunks, small_cutter });
        let mut encrypt_workers = WorkerPool::new();
        for _ in 0..context.cores() {
            let load = WorkerLoad::default();
            let arguments = EncryptWorkerArguments {
                context: context.clone(),
                index: index.clone(),
                tools: tools.clone(),
                last_complete_lease,
                buffers: buffers.clone(),
                writer: writer.clone(),
                load: load.clone(),
            };
            let (worker, _) = Actor::spawn_linked(None, EncryptWorker, arguments, myself.get_cell()).await?;
            encrypt_workers.add(worker, load);
        }

        myself.send_message(NextWalkStep).map_err(|_| RepoError::internal("the reader cannot start"))?;
        Ok(ReaderState {
            read_ahead: ParentReadAhead::new(context.clone())?,
            worker_slots: Arc::new(Semaphore::new(context.cores())),
            context,
            scanner: Some(scanner),
            tree_reader,
            known_tree_nodes,
            suspects,
            credit: credit.permits.clone(),
            part_limits,
            batch_credit: None,
            encrypt_workers,
            is_earlier_round_indexed: false,
            writer,
            supervisor,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<NextWalkStep>,
        _: NextWalkStep,
        state: &mut ReaderState,
    ) -> Result<(), ActorProcessingErr> {
        let has_more_steps = state.step().await?;
        if has_more_steps {
            myself.send_message(NextWalkStep).map_err(|_| RepoError::internal("the reader cannot continue"))?;
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<NextWalkStep>,
        event: SupervisionEvent,
        _: &mut ReaderState,
    ) -> Result<(), ActorProcessingErr> {
        worker_pool::propagate_child_failure(event)
    }
}

impl ReaderState {
    /// Advances the walk by one step. Returns false after the last, when the scanner has gone back to the supervisor.
    async fn step(&mut self) -> Result<bool, RepoError> {
        let mut scanner =
            self.scanner.take().ok_or_else(|| RepoError::internal("the state of the directory walk is missing"))?;
        if self.batch_credit.is_none() {
            // Reserve memory (credit) before reading: for the plaintext and, at worst, as much ciphertext.
            let bytes_max = u32::try_from(2 * scanner.batch_len_max()).unwrap_or(u32::MAX);
            let credit = tokio::select! {
                biased;
                credit = self.credit.clone().acquire_many_owned(bytes_max) => credit,
                // Ending the part needs no credit, and none may be released before the next lease.
                () = self.part_limits.end_part.cancelled() => self.credit.clone().acquire_many_owned(0).await,
            };
            self.batch_credit = Some(credit.map_err(|_| RepoError::internal("the memory budget was closed"))?);
        }

        let walk_step = self.context.run_blocking(move || {
            let step = scanner.step();
            (scanner, step)
        });
        let ((mut scanner, step), ()) = join(walk_step, self.read_ahead.fill_next_window()).await;
        let has_more = match step {
            WalkStep::NeedsParentNode(request) => {
                self.supply_parent_node(&mut scanner, request).await?;
                true
            }
            WalkStep::NeedsEarlierNode(branch) => {
                if let Some(names) = self.read_earlier_node(&branch).await? {
                    scanner.supply_earlier_node(names);
                }
                true
            }
            WalkStep::AwaitsNextRound => {
                scanner.wait_for_next_round().await?;
                self.is_earlier_round_indexed = false;
                true
            }
            WalkStep::Failed(error) => return Err(error),
            WalkStep::Batch(batch) => {
                let has_more = !batch.is_last;
                self.send_to_encrypt_worker(batch).await?;
                has_more
            }
        };

        if has_more {
            self.scanner = Some(scanner);
        } else {
            let message = BackupSupervisorMessage::ReaderFinished(Box::new(scanner));
            self.supervisor
                .send_message(message)
                .map_err(|_| RepoError::internal("the backup's supervisor has stopped"))?;
        }
        Ok(has_more)
    }

    /// Passes a batch to an encrypting worker with the memory credit that it needs, and releases the rest. It ends the
    /// part once that has read its bytes.
    async fn send_to_encrypt_worker(&mut self, batch: PlaintextBatch) -> Result<(), RepoError> {
        let mut credit = self.batch_credit.take().ok_or_else(|| RepoError::internal("a batch has no memory budget"))?;
        let data_len = batch.chunks.last().map_or(0, |chunk| chunk.range.end);
        // A buffer counts whole, because earlier batches have filled it. The ciphertext may need a second one.
        let batch_credit = (2 * batch.data.len() + batch.items_bytes).min(credit.num_permits());
        let batch_credit =
            credit.split(batch_credit).ok_or_else(|| RepoError::internal("cannot split the memory budget"))?;
        self.part_limits.bytes_left = self.part_limits.bytes_left.saturating_sub(data_len as u64);
        if self.part_limits.bytes_left == 0 {
            self.part_limits.end_part.cancel();
        }
        let work_bytes = data_len as u64 + batch.items_bytes as u64;
        let slot = self.worker_slots.clone().acquire_owned().await;
        let slot = slot.map_err(|_| RepoError::internal("the queue of batches was closed"))?;
        self.encrypt_workers.send_to_least_busy(
            EncryptRequest { batch, credit: batch_credit, worker_slot: slot, work_bytes },
            work_bytes,
        )
    }

    /// Gives the scanner the tree node of a parent snapshot that it has asked for, together with the nodes after it if
    /// those have been read ahead.
    async fn supply_parent_node(
        &mut self,
        scanner: &mut SourceScanner,
        request: ParentNodeRequest,
    ) -> Result<(), RepoError> {
        if let ParentNodeRequest::DirectoryNode(branch) = &request
            && let Some((names, decoded_nodes)) = self.read_ahead.take_node_and_window(branch)
        {
            self.remember_parent_node(branch.node);
            for branch in decoded_nodes.branches() {
                self.remember_parent_node(branch.node);
            }
            scanner.supply_parent_node(ParentNode::DirectoryNode(Some(names)));
            scanner.supply_decoded_nodes(decoded_nodes);
            return Ok(());
        }
        let node = self.fetch_parent_node(&request).await?;
        if let (ParentNodeRequest::DirectoryNode(branch), ParentNode::DirectoryNode(Some(names))) = (&request, &node) {
            self.read_ahead.resume_after(branch, names);
        }
        scanner.supply_parent_node(node);
        Ok(())
    }

    /// Reads a node of the tree that the walk's previous round has made. If the cache lacks it, it must be uploaded and
    /// indexed first. Returns `None` if the part ends before that.
    async fn read_earlier_node(&mut self, branch: &Branch) -> Result<Option<Names>, RepoError> {
        if let Some(names) = self.read_ahead.read_from_cache(branch).await {
            return Ok(Some(names));
        }
        if !self.is_earlier_round_indexed {
            let (sender, indexed) = oneshot::channel();
            let stopped = || RepoError::internal("the backup's writer has stopped");
            self.writer.send_message(WriterMessage::IndexAll(sender)).map_err(|_| stopped())?;
            let Some(answer) = self.part_limits.end_part.run_until_cancelled(indexed).await else { return Ok(None) };
            answer.map_err(|_| stopped())?;
            self.is_earlier_round_indexed = true;
        }
        match self.tree_reader.node_names(branch).await {
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                Err(lost_data_error())
            }
            result => result.map(Some),
        }
    }

    /// Records a node of the parent, which need not be stored again if it comes out the same.
    fn remember_parent_node(&self, node: ChunkRef) {
        // A node that the storage has lost must be stored again, even if the cache could still supply it.
        if !self.suspects.contains(&node.id) {
            let needs_index_lookup = false;
            self.known_tree_nodes.insert(node, needs_index_lookup);
        }
    }

    /// Reads a tree node of a parent snapshot. One that is damaged or missing is returned with `None` as its content,
    /// so that the scanner reads its files again. A storage that does not answer ends the backup.
    async fn fetch_parent_node(&mut self, request: &ParentNodeRequest) -> Result<ParentNode, RepoError> {
        let (reference, read_result) = match request {
            ParentNodeRequest::DirectoryNode(branch) => (
                branch.node,
                self.tree_reader.node_names(branch).await.map(|names| ParentNode::DirectoryNode(Some(names))),
            ),
            ParentNodeRequest::PieceList(list) => (
                list.node,
                self.tree_reader.read_piece_list(list).await.map(|pieces| ParentNode::PieceList(Some(pieces))),
            ),
        };
        match read_result {
            Ok(node) => {
                self.remember_parent_node(reference);
                Ok(node)
            }
            Err(error)
                if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Invalid) =>
            {
                tracing::warn!(%error, "cannot read part of the parent snapshot; reading its files again");
                Ok(if matches!(request, ParentNodeRequest::DirectoryNode(_)) {
                    ParentNode::DirectoryNode(None)
                } else {
                    ParentNode::PieceList(None)
                })
            }
            Err(error) => Err(error),
        }
    }
}
