//! The actors that compress and encrypt batches, one for each core.
//!
//! Invariant: a chunk is deduplicated only if this backup is already storing it, or the index of the lease's view has
//! it.

use std::sync::Arc;

use protocol::{format::chunk, ids::LeaseId, limits};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    batch::{EncryptedBatch, EncryptedChunk, PlaintextBatch, SplitRule},
    batch_encryption::{BatchEncryption, ChunkState, EncryptionTools, PendingChunk},
    worker_pool::WorkerLoad,
    writer::WriterMessage,
};
use crate::{
    buffers::{BufferPool, PooledBuffer},
    context::RepoContext,
    encrypt::ChunkEncryptor,
    error::RepoError,
    index::ChunkIndex,
};

/// The most by which a batch's ciphertext exceeds its plaintext: the overhead of each chunk, and the space that zstd
/// asks for beyond the last one.
const CIPHERTEXT_MARGIN_BYTES: usize = limits::BATCH_ITEMS_MAX * chunk::OVERHEAD + limits::CHUNK_BYTES_MAX / 128;

/// The estimated memory of a small chunk's reference, on its way into a pack of tree nodes.
const SMALL_CHUNK_BYTES: usize = 192;

pub struct EncryptRequest {
    pub batch: PlaintextBatch,
    /// The memory credit for the plaintext and its ciphertext.
    pub credit: OwnedSemaphorePermit,
    /// A permit that limits the number of batches given to the workers.
    pub worker_slot: OwnedSemaphorePermit,
    /// The amount that this batch added to the worker's load.
    pub work_bytes: u64,
}

pub struct EncryptWorkerArguments {
    pub context: RepoContext,
    pub index: Arc<ChunkIndex>,
    pub tools: Arc<EncryptionTools>,
    /// The lease of the last complete snapshot.
    pub last_complete_lease: Option<LeaseId>,
    pub buffers: Arc<BufferPool>,
    pub writer: ActorRef<WriterMessage>,
    pub load: WorkerLoad,
}

pub struct EncryptWorker;

pub struct EncryptWorkerState {
    arguments: EncryptWorkerArguments,
    /// `None` while it is in use on a blocking thread.
    encryptor: Option<ChunkEncryptor>,
}

impl Actor for EncryptWorker {
    type Msg = EncryptRequest;
    type State = EncryptWorkerState;
    type Arguments = EncryptWorkerArguments;

    async fn pre_start(
        &self,
        _: ActorRef<EncryptRequest>,
        arguments: EncryptWorkerArguments,
    ) -> Result<EncryptWorkerState, ActorProcessingErr> {
        let encryptor = ChunkEncryptor::new(arguments.context.keys.domain.codec)?;
        Ok(EncryptWorkerState { arguments, encryptor: Some(encryptor) })
    }

    async fn handle(
        &self,
        _: ActorRef<EncryptRequest>,
        message: EncryptRequest,
        state: &mut EncryptWorkerState,
    ) -> Result<(), ActorProcessingErr> {
        let encryptor = match state.encryptor.take() {
            Some(encryptor) => encryptor,
            None => ChunkEncryptor::new(state.arguments.context.keys.domain.codec)?,
        };
        let (encryptor, encrypted_batch) =
            state.arguments.encrypt_batch(encryptor, message.batch, message.credit).await?;
        state.encryptor = Some(encryptor);
        state.arguments.load.subtract(message.work_bytes);
        drop(message.worker_slot);
        state
            .arguments
            .writer
            .send_message(WriterMessage::Encrypted(encrypted_batch))
            .map_err(|_| RepoError::internal("the backup's writer has stopped"))?;
        Ok(())
    }
}

impl EncryptWorkerArguments {
    /// Encrypts and deduplicates the chunks of a batch, and releases the memory of its plaintext. The encryptor is
    /// returned for the next batch.
    async fn encrypt_batch(
        &self,
        encryptor: ChunkEncryptor,
        batch: PlaintextBatch,
        mut credit: OwnedSemaphorePermit,
    ) -> Result<(ChunkEncryptor, EncryptedBatch), RepoError> {
        let mut ciphertext = PooledBuffer::default();
        if !batch.chunks.is_empty() {
            ciphertext = self.buffers.take(batch.data.len() + CIPHERTEXT_MARGIN_BYTES);
            ciphertext.clear();
        }
        let chunks = Vec::with_capacity(batch.chunks.len());
        let encryption = BatchEncryption { tools: self.tools.clone(), encryptor, batch, ciphertext, chunks };
        let (mut encryption, ()) = self.run_step(encryption, BatchEncryption::encrypt_unknown_chunks).await?;
        self.deduplicate_by_index(&mut encryption).await?;
        if encryption.chunks.iter().any(|chunk| encryption.may_be_stored_shared(chunk)) {
            encryption = Box::pin(self.reuse_shared_chunks(encryption)).await?;
        }
        encryption = self.split_new_chunks(encryption).await?;
        if encryption.chunks.iter().any(|chunk| chunk.state == ChunkState::Missing) {
            (encryption, ()) = self.run_step(encryption, BatchEncryption::encrypt_missing_chunks).await?;
        }

        let BatchEncryption { encryptor, batch, mut ciphertext, chunks, .. } = encryption;
        // Each of these is now in the index or about to be uploaded, so later batches can reuse it without a lookup.
        for chunk in chunks.iter().filter(|chunk| chunk.state != ChunkState::Confirmed) {
            let needs_index_lookup = false;
            self.tools.known_chunks.insert(chunk.encrypted.reference, needs_index_lookup);
        }
        let chunks: Vec<EncryptedChunk> = chunks.into_iter().map(|chunk| chunk.encrypted).collect();
        if chunks.iter().all(|chunk| chunk.new_ciphertext.is_none()) {
            ciphertext = PooledBuffer::default();
        }
        // The reader has reckoned with one reference for each plaintext chunk.
        let items_bytes = batch.items_bytes + (chunks.len() - batch.chunks.len()) * SMALL_CHUNK_BYTES;
        // The plaintext is not needed any more: its memory goes to the next batch.
        let kept_bytes = (ciphertext.capacity() + items_bytes).min(credit.num_permits());
        credit = credit.split(kept_bytes).ok_or_else(|| RepoError::internal("cannot split the memory budget"))?;
        let PlaintextBatch { number, is_last, items, problems, withdrawn_problems, .. } = batch;
        Ok((
            encryptor,
            EncryptedBatch {
                number,
                is_last,
                ciphertext,
                chunks,
                items,
                items_bytes,
                problems,
                withdrawn_problems,
                credit,
            },
        ))
    }

    /// Runs one step of the encryption on a blocking thread.
    async fn run_step<T: Send + 'static>(
        &self,
        mut encryption: BatchEncryption,
        step: impl FnOnce(&mut BatchEncryption) -> Result<T, RepoError> + Send + 'static,
    ) -> Result<(BatchEncryption, T), RepoError> {
        self.context.run_blocking(move || step(&mut encryption).map(|result| (encryption, result))).await
    }

    /// Looks up new and unconfirmed chunks in the index. An unconfirmed chunk was not encrypted, because a parent
    /// snapshot has it.
    async fn deduplicate_by_index(&self, encryption: &mut BatchEncryption) -> Result<(), RepoError> {
        let chunks: Vec<&mut PendingChunk> =
            encryption.chunks.iter_mut().filter(|chunk| chunk.state == ChunkState::NeedsLookup).collect();
        let ids: Vec<_> = chunks.iter().map(|chunk| chunk.encrypted.reference.id).collect();
        let storing_leases = self.index.find_reusable(&ids).await?;
        for (PendingChunk { encrypted, state, .. }, storing_lease) in chunks.into_iter().zip(storing_leases) {
            *state = ChunkState::LookedUp;
            if storing_lease.is_some() {
                // The storage has it, so its ciphertext is not uploaded.
                encrypted.new_ciphertext = None;
                // Only data since the last complete snapshot is a sign of ransomware. That includes the chunks which an
                // interrupted backup has stored under a later lease.
                encrypted.looks_encrypted &= storing_lease > self.last_complete_lease;
            } else if encrypted.new_ciphertext.is_none() {
                *state = ChunkState::Missing;
            }
        }
        Ok(())
    }

    /// Lets a moved private file keep the chunk that it has under the domain's secret. With a new one it would count as
    /// lost, and a renamed folder would raise an alarm.
    async fn reuse_shared_chunks(&self, encryption: BatchEncryption) -> Result<BatchEncryption, RepoError> {
        let (mut encryption, references) = self.run_step(encryption, BatchEncryption::shared_references).await?;
        let ids: Vec<_> = references.iter().map(|(_, reference)| reference.id).collect();
        for ((index, reference), storing_lease) in references.into_iter().zip(self.index.find_reusable(&ids).await?) {
            if storing_lease.is_some() {
                let encrypted = &mut encryption.chunks[index].encrypted;
                encrypted.reference = reference;
                encrypted.new_ciphertext = None;
                encrypted.looks_encrypted &= storing_lease > self.last_complete_lease;
            }
        }
        Ok(encryption)
    }

    /// Splits the chunks that the index lacks, if their file is edited in place or is stored in small chunks already.
    async fn split_new_chunks(&self, mut encryption: BatchEncryption) -> Result<BatchEncryption, RepoError> {
        let is_edited = |position: &usize| encryption.batch.chunks[*position].split_rule != SplitRule::IfStoredSplit;
        let (mut to_split, unrelated): (Vec<usize>, Vec<usize>) =
            encryption.new_splittable_chunks().into_iter().partition(is_edited);

        if !unrelated.is_empty() && self.index.has_earlier_segments() {
            let probed = unrelated.clone();
            let probes;
            (encryption, probes) = self.run_step(encryption, move |encryption| encryption.probe_ids(&probed)).await?;
            let (positions, ids): (Vec<usize>, Vec<_>) = probes.into_iter().unzip();
            let answers = positions.into_iter().zip(self.index.find_reusable(&ids).await?);
            let found: Vec<usize> = answers.filter_map(|(position, lease)| lease.map(|_| position)).collect();
            // The probed bytes of one chunk may have changed, so its neighbours in the file speak for it too.
            let chunks = &encryption.batch.chunks;
            let are_neighbours = |one: &usize, next: &usize| {
                chunks[*one].file_offset + chunks[*one].range.len() as u64 == chunks[*next].file_offset
            };
            let runs = unrelated.chunk_by(are_neighbours);
            to_split.extend(runs.filter(|run| run.iter().any(|position| found.contains(position))).flatten());
            to_split.sort_unstable();
        }

        if !to_split.is_empty() {
            (encryption, ()) = self.run_step(encryption, move |encryption| encryption.split_chunks(&to_split)).await?;
            self.deduplicate_by_index(&mut encryption).await?;
        }
        Ok(encryption)
    }
}
