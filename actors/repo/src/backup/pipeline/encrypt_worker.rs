//! The actors that compress and encrypt batches, one for each core.
//!
//! Invariant: a chunk is deduplicated only if this backup is already storing it, or the index of the lease's view has
//! it.

use std::sync::Arc;

use protocol::{
    format::chunk::{self, ChunkRef, MessageKey, Under},
    ids::LeaseId,
    limits,
};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    batch::{EncryptedBatch, EncryptedChunk, PlaintextBatch},
    worker_pool::WorkerLoad,
    writer::WriterMessage,
};
use crate::{
    backup::parents::known_chunks::KnownChunks,
    buffers::{BufferPool, PooledBuffer},
    context::RepoContext,
    encrypt::ChunkEncryptor,
    error::RepoError,
    index::ChunkIndex,
    keys::RepoKeys,
};

/// The most by which a batch's ciphertext exceeds its plaintext: the overhead of each chunk, and the space that zstd
/// asks for beyond the last one.
const CIPHERTEXT_MARGIN_BYTES: usize = limits::BATCH_ITEMS_MAX * chunk::OVERHEAD + limits::CHUNK_BYTES_MAX / 128;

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
    pub known_chunks: Arc<KnownChunks>,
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

/// The state that moves to the blocking thread.
struct BatchEncryption {
    encryptor: ChunkEncryptor,
    batch: PlaintextBatch,
    ciphertext: PooledBuffer,
    chunks: Vec<EncryptedChunk>,
    /// Indexes of the chunks that are known only from the parent snapshot.
    unconfirmed_chunks: Vec<usize>,
    /// Indexes of the chunks to record as confirmed in `KnownChunks`.
    chunks_to_remember: Vec<usize>,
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
        if !batch.chunk_ranges.is_empty() {
            ciphertext = self.buffers.take(batch.data.len() + CIPHERTEXT_MARGIN_BYTES);
            ciphertext.clear();
        }
        let chunks = Vec::with_capacity(batch.chunk_ranges.len());
        let mut encryption = BatchEncryption {
            encryptor,
            batch,
            ciphertext,
            chunks,
            unconfirmed_chunks: Vec::new(),
            chunks_to_remember: Vec::new(),
        };
        let keys = self.context.keys.clone();
        let known_chunks = self.known_chunks.clone();
        encryption = self
            .context
            .run_blocking(move || encryption.encrypt_unknown_chunks(&keys, &known_chunks).map(|()| encryption))
            .await?;

        let missing_chunks = self.deduplicate_by_index(&mut encryption).await?;
        if !missing_chunks.is_empty() {
            let keys = self.context.keys.clone();
            encryption = self
                .context
                .run_blocking(move || encryption.encrypt_chunks(&keys, &missing_chunks).map(|()| encryption))
                .await?;
        }
        // Each of these is now in the index or about to be uploaded, so later batches can reuse it without a lookup.
        for &chunk_index in &encryption.chunks_to_remember {
            let chunk = &encryption.chunks[chunk_index];
            let needs_index_lookup = false;
            self.known_chunks.insert(chunk.reference, needs_index_lookup);
        }

        let BatchEncryption { encryptor, batch, mut ciphertext, chunks, .. } = encryption;
        if chunks.iter().all(|chunk| chunk.new_ciphertext.is_none()) {
            ciphertext = PooledBuffer::default();
        }
        // The plaintext is not needed any more: its memory goes to the next batch.
        let kept_bytes = (ciphertext.capacity() + batch.items_bytes).min(credit.num_permits());
        credit = credit.split(kept_bytes).ok_or_else(|| RepoError::internal("cannot split the memory budget"))?;
        let PlaintextBatch { number, is_last, items, items_bytes, problems, .. } = batch;
        Ok((encryptor, EncryptedBatch { number, is_last, ciphertext, chunks, items, items_bytes, problems, credit }))
    }

    /// Looks up new and unconfirmed chunks in the index. An unconfirmed chunk was not encrypted, because a parent
    /// snapshot has it. Returns the positions of those that the index lacks, which must be encrypted after all.
    async fn deduplicate_by_index(&self, encryption: &mut BatchEncryption) -> Result<Vec<usize>, RepoError> {
        let new_chunks =
            (0..encryption.chunks.len()).filter(|chunk_index| encryption.chunks[*chunk_index].new_ciphertext.is_some());
        let chunks_to_look_up: Vec<usize> =
            new_chunks.chain(std::mem::take(&mut encryption.unconfirmed_chunks)).collect();
        let ids: Vec<_> =
            chunks_to_look_up.iter().map(|chunk_index| encryption.chunks[*chunk_index].reference.id).collect();
        let storing_leases = self.index.find_reusable(&ids).await?;
        let mut missing_chunks = Vec::new();
        for (chunk_index, storing_lease) in chunks_to_look_up.into_iter().zip(storing_leases) {
            let chunk = &mut encryption.chunks[chunk_index];
            if storing_lease.is_some() {
                // The storage has it, so its ciphertext is not uploaded.
                chunk.new_ciphertext = None;
                // Only data since the last complete snapshot is a sign of ransomware. That includes the chunks which an
                // interrupted backup has stored under a later lease.
                chunk.looks_encrypted &= storing_lease > self.last_complete_lease;
            } else if chunk.new_ciphertext.is_none() {
                // It was skipped as a chunk of the parent snapshot, but the index does not offer it.
                missing_chunks.push(chunk_index);
            }
        }
        Ok(missing_chunks)
    }
}

impl BatchEncryption {
    /// Encrypts the chunks of the batch that `known_chunks` lacks, and reuses the references of the others. Those that
    /// are known only from a parent snapshot are listed for a lookup in the index.
    fn encrypt_unknown_chunks(&mut self, keys: &RepoKeys, known_chunks: &KnownChunks) -> Result<(), RepoError> {
        for chunk_index in 0..self.batch.chunk_ranges.len() {
            let secret = self.secret_for_chunk(keys, chunk_index);
            let plaintext = &self.batch.data[self.batch.chunk_ranges[chunk_index].clone()];
            let key = keys.chunk_key(secret)?.message_key(plaintext);
            // Unchanged data keeps its id after a rotation. With a new one it would count as lost, and cause a hold.
            let known =
                known_chunks.get(&key).or_else(|| known_chunks.get_from_before_rotation(keys, secret, plaintext));
            let chunk = match known {
                Some(known_chunk) => {
                    if known_chunk.needs_index_lookup {
                        self.unconfirmed_chunks.push(chunk_index);
                        self.chunks_to_remember.push(chunk_index);
                    }
                    EncryptedChunk { reference: known_chunk.reference, new_ciphertext: None, looks_encrypted: false }
                }
                None => {
                    self.chunks_to_remember.push(chunk_index);
                    self.encrypt_chunk(keys, chunk_index, secret, key)?
                }
            };
            self.chunks.push(chunk);
        }
        Ok(())
    }

    fn secret_for_chunk(&self, keys: &RepoKeys, chunk_index: usize) -> Under {
        if self.batch.private_chunks.contains(&chunk_index) {
            keys.newest_own_secret()
        } else {
            keys.newest_data_secret()
        }
    }

    fn encrypt_chunks(&mut self, keys: &RepoKeys, chunk_indexes: &[usize]) -> Result<(), RepoError> {
        for &chunk_index in chunk_indexes {
            let ChunkRef { under: secret, key, .. } = self.chunks[chunk_index].reference;
            self.chunks[chunk_index] = self.encrypt_chunk(keys, chunk_index, secret, key)?;
        }
        Ok(())
    }

    fn encrypt_chunk(
        &mut self,
        keys: &RepoKeys,
        chunk_index: usize,
        secret: Under,
        key: MessageKey,
    ) -> Result<EncryptedChunk, RepoError> {
        let plaintext = &self.batch.data[self.batch.chunk_ranges[chunk_index].clone()];
        let start = self.ciphertext.len();
        let reference =
            self.encryptor.encrypt_chunk((keys.chunk_key(secret)?, secret), key, plaintext, &mut self.ciphertext);
        let looks_encrypted = super::file_type::looks_encrypted(plaintext);
        Ok(EncryptedChunk { reference, new_ciphertext: Some(start..self.ciphertext.len()), looks_encrypted })
    }
}
