//! The actors that compress and encrypt batches, one for each core.
//!
//! Invariant: a chunk is deduplicated only if this backup is already storing it, or the index of the lease's view has
//! it.

use std::sync::Arc;

use protocol::{
    format::chunk::{ChunkRef, MessageKey, Under},
    ids::LeaseId,
};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    batch::{Batch, EncryptedBatch, EncryptedChunk},
    worker_pool::Load,
    writer::WriterMessage,
};
use crate::{
    backup::parents::known_chunks::KnownChunks, buffers::Buffers, context::Context, encrypt::ChunkEncryptor,
    error::RepoError, index::Index, keys::Keys,
};

pub struct EncryptBatch {
    pub batch: Batch,
    /// The memory credit for the plaintext and its ciphertext.
    pub credit: OwnedSemaphorePermit,
    /// A permit that limits the number of batches given to the workers.
    pub slot: OwnedSemaphorePermit,
    /// The amount that this batch added to the worker's load.
    pub len: u64,
}

pub struct EncryptWorkerArguments {
    pub context: Context,
    pub index: Arc<Index>,
    pub known: Arc<KnownChunks>,
    /// The lease of the last complete snapshot.
    pub last_complete: Option<LeaseId>,
    pub buffers: Arc<Buffers>,
    pub sealed_buffers: Arc<Buffers>,
    pub writer: ActorRef<WriterMessage>,
    pub load: Load,
}

pub struct EncryptWorker;

pub struct EncryptWorkerState {
    arguments: EncryptWorkerArguments,
    /// `None` while it is in use on a blocking thread.
    encryptor: Option<ChunkEncryptor>,
}

/// The state that moves to the blocking thread.
struct Work {
    encryptor: ChunkEncryptor,
    batch: Batch,
    sealed: Vec<u8>,
    chunks: Vec<EncryptedChunk>,
    /// Indexes of the chunks that are known only from the parent snapshot.
    unconfirmed: Vec<usize>,
    /// Indexes of the chunks to record as confirmed in `KnownChunks`.
    learned: Vec<usize>,
}

impl Actor for EncryptWorker {
    type Msg = EncryptBatch;
    type State = EncryptWorkerState;
    type Arguments = EncryptWorkerArguments;

    async fn pre_start(
        &self,
        _: ActorRef<EncryptBatch>,
        arguments: EncryptWorkerArguments,
    ) -> Result<EncryptWorkerState, ActorProcessingErr> {
        let encryptor = ChunkEncryptor::new(arguments.context.keys.domain.codec)?;
        Ok(EncryptWorkerState { arguments, encryptor: Some(encryptor) })
    }

    async fn handle(
        &self,
        _: ActorRef<EncryptBatch>,
        message: EncryptBatch,
        state: &mut EncryptWorkerState,
    ) -> Result<(), ActorProcessingErr> {
        let encryptor = match state.encryptor.take() {
            Some(encryptor) => encryptor,
            None => ChunkEncryptor::new(state.arguments.context.keys.domain.codec)?,
        };
        let (encryptor, encrypted_batch) = state.arguments.seal(encryptor, message.batch, message.credit).await?;
        state.encryptor = Some(encryptor);
        state.arguments.load.done(message.len);
        drop(message.slot);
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
    async fn seal(
        &self,
        encryptor: ChunkEncryptor,
        batch: Batch,
        mut credit: OwnedSemaphorePermit,
    ) -> Result<(ChunkEncryptor, EncryptedBatch), RepoError> {
        let mut ciphertext = self.sealed_buffers.take();
        ciphertext.clear();
        let chunks = Vec::with_capacity(batch.chunks.len());
        let mut encryption =
            Work { encryptor, batch, sealed: ciphertext, chunks, unconfirmed: Vec::new(), learned: Vec::new() };
        let keys = self.context.keys.clone();
        let known_chunks = self.known.clone();
        encryption =
            self.context.run(move || encryption.seal_unknown(&keys, &known_chunks).map(|()| encryption)).await?;

        let missing_chunks = self.resolve(&mut encryption).await?;
        if !missing_chunks.is_empty() {
            let keys = self.context.keys.clone();
            encryption =
                self.context.run(move || encryption.seal_these(&keys, &missing_chunks).map(|()| encryption)).await?;
        }
        for &chunk_index in &encryption.learned {
            let chunk = &encryption.chunks[chunk_index];
            self.known.insert(chunk.reference, false);
        }

        let Work { encryptor, batch, sealed: ciphertext, chunks, .. } = encryption;
        // The plaintext is not needed any more: its memory goes to the next batch.
        let kept_bytes = (ciphertext.len() + batch.items_len).min(credit.num_permits());
        credit = credit.split(kept_bytes).ok_or_else(|| RepoError::internal("cannot split the memory budget"))?;
        if !batch.data.is_empty() {
            self.buffers.give(batch.data);
        }
        let Batch { number: chunk_index, last, items, items_len, problems, .. } = Batch { data: Vec::new(), ..batch };
        Ok((
            encryptor,
            EncryptedBatch {
                number: chunk_index,
                last,
                sealed: ciphertext,
                chunks,
                items,
                items_len,
                problems,
                credit,
            },
        ))
    }

    /// Looks up new and unconfirmed chunks in the index. Returns the unconfirmed ones that must be encrypted after all.
    async fn resolve(&self, encryption: &mut Work) -> Result<Vec<usize>, RepoError> {
        let new_chunks =
            (0..encryption.chunks.len()).filter(|chunk_index| encryption.chunks[*chunk_index].fresh.is_some());
        let chunks_to_look_up: Vec<usize> = new_chunks.chain(std::mem::take(&mut encryption.unconfirmed)).collect();
        let ids: Vec<_> =
            chunks_to_look_up.iter().map(|chunk_index| encryption.chunks[*chunk_index].reference.id).collect();
        let storing_leases = self.index.reuse(&ids).await?;
        let mut missing_chunks = Vec::new();
        for (chunk_index, storing_lease) in chunks_to_look_up.into_iter().zip(storing_leases) {
            let chunk = &mut encryption.chunks[chunk_index];
            if storing_lease.is_some() {
                // The storage has it, so its ciphertext is not uploaded.
                chunk.fresh = None;
                // A chunk that an interrupted backup has stored is still new to the complete snapshots.
                chunk.looks_encrypted &= storing_lease > self.last_complete;
            } else if chunk.fresh.is_none() {
                // It was skipped as a chunk of the parent snapshot, but the index does not offer it.
                missing_chunks.push(chunk_index);
            }
        }
        Ok(missing_chunks)
    }
}

impl Work {
    /// Encrypts the chunks of the batch that `known_chunks` lacks, and reuses the references of the others. Those that
    /// are known only from a parent snapshot are listed for a lookup in the index.
    fn seal_unknown(&mut self, keys: &Keys, known_chunks: &KnownChunks) -> Result<(), RepoError> {
        for chunk_index in 0..self.batch.chunks.len() {
            let secret = self.under(keys, chunk_index);
            let key = keys.chunk_key(secret)?.of(&self.batch.data[self.batch.chunks[chunk_index].clone()]);
            let chunk = match known_chunks.get(&key) {
                Some(known_chunk) => {
                    if known_chunk.unconfirmed {
                        self.unconfirmed.push(chunk_index);
                        self.learned.push(chunk_index);
                    }
                    EncryptedChunk { reference: known_chunk.reference, fresh: None, looks_encrypted: false }
                }
                None => {
                    self.learned.push(chunk_index);
                    let mut chunk = self.seal_one(keys, chunk_index, secret, key)?;
                    let plaintext = &self.batch.data[self.batch.chunks[chunk_index].clone()];
                    // After a key rotation, old data gives new chunks, and must not count as newly encrypted.
                    chunk.looks_encrypted =
                        chunk.looks_encrypted && !known_chunks.had_before_rotation(keys, secret, plaintext);
                    chunk
                }
            };
            self.chunks.push(chunk);
        }
        Ok(())
    }

    /// The secret with which a chunk of the batch is encrypted.
    fn under(&self, keys: &Keys, chunk_index: usize) -> Under {
        if self.batch.private.contains(&chunk_index) { keys.newest_own() } else { keys.newest() }
    }

    fn seal_these(&mut self, keys: &Keys, chunk_indexes: &[usize]) -> Result<(), RepoError> {
        for &chunk_index in chunk_indexes {
            let ChunkRef { under: secret, key, .. } = self.chunks[chunk_index].reference;
            self.chunks[chunk_index] = self.seal_one(keys, chunk_index, secret, key)?;
        }
        Ok(())
    }

    fn seal_one(
        &mut self,
        keys: &Keys,
        chunk_index: usize,
        secret: Under,
        key: MessageKey,
    ) -> Result<EncryptedChunk, RepoError> {
        let plaintext = &self.batch.data[self.batch.chunks[chunk_index].clone()];
        let start = self.sealed.len();
        let reference = self.encryptor.seal((keys.chunk_key(secret)?, secret), key, plaintext, &mut self.sealed);
        let looks_encrypted = super::file_type::looks_encrypted(plaintext);
        Ok(EncryptedChunk { reference, fresh: Some(start..self.sealed.len()), looks_encrypted })
    }
}
