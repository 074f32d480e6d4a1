//! The actors that compress and encrypt batches, one for each core.
//!
//! Invariant: a chunk is deduplicated only if this job is already storing it, or the index of the lease's view has it.

use std::sync::Arc;

use protocol::{
    format::chunk::{ChunkRef, MessageKey, Under},
    ids::LeaseId,
};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    backup::{
        batch::{Batch, EncryptedBatch, EncryptedChunk},
        known_chunks::KnownChunks,
        worker_pool::Load,
        writer::WriterMessage,
    },
    buffers::Buffers,
    context::Context,
    encrypt::ChunkEncryptor,
    error::RepoError,
    index::Index,
    keys::Keys,
};

pub struct EncryptBatch {
    pub batch: Batch,
    /// The memory credit for the plaintext and its ciphertext.
    pub credit: OwnedSemaphorePermit,
    /// A permit that limits the number of batches given to the workers.
    pub slot: OwnedSemaphorePermit,
    /// The amount that this batch added to the worker's `Load`.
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
        let sealer = ChunkEncryptor::new(arguments.context.keys.domain.codec)?;
        Ok(EncryptWorkerState { arguments, encryptor: Some(sealer) })
    }

    async fn handle(
        &self,
        _: ActorRef<EncryptBatch>,
        message: EncryptBatch,
        state: &mut EncryptWorkerState,
    ) -> Result<(), ActorProcessingErr> {
        let sealer = match state.encryptor.take() {
            Some(sealer) => sealer,
            None => ChunkEncryptor::new(state.arguments.context.keys.domain.codec)?,
        };
        let sealed = state.arguments.seal(sealer, message.batch, message.credit).await?;
        state.encryptor = Some(sealed.0);
        state.arguments.load.done(message.len);
        drop(message.slot);
        state
            .arguments
            .writer
            .send_message(WriterMessage::Encrypted(sealed.1))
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
        let mut sealed = self.sealed_buffers.take();
        sealed.clear();
        let chunks = Vec::with_capacity(batch.chunks.len());
        let mut work = Work { encryptor, batch, sealed, chunks, unconfirmed: Vec::new(), learned: Vec::new() };
        let keys = self.context.keys.clone();
        let known = self.known.clone();
        work = self.context.run(move || work.seal_unknown(&keys, &known).map(|()| work)).await?;

        let not_stored = self.resolve(&mut work).await?;
        if !not_stored.is_empty() {
            let keys = self.context.keys.clone();
            work = self.context.run(move || work.seal_these(&keys, &not_stored).map(|()| work)).await?;
        }
        for &number in &work.learned {
            let chunk = &work.chunks[number];
            self.known.insert(chunk.reference, false);
        }

        let Work { encryptor, batch, sealed, chunks, .. } = work;
        // The plaintext is not needed any more: its memory goes to the next batch.
        let kept_bytes = (sealed.len() + batch.items_len).min(credit.num_permits());
        credit = credit.split(kept_bytes).ok_or_else(|| RepoError::internal("cannot split the memory budget"))?;
        if !batch.data.is_empty() {
            self.buffers.give(batch.data);
        }
        let Batch { number, last, items, items_len, problems, .. } = Batch { data: Vec::new(), ..batch };
        Ok((encryptor, EncryptedBatch { number, last, sealed, chunks, items, items_len, problems, credit }))
    }

    /// Looks up new and unconfirmed chunks in the index. Returns the unconfirmed ones that must be encrypted after all.
    async fn resolve(&self, work: &mut Work) -> Result<Vec<usize>, RepoError> {
        let fresh = (0..work.chunks.len()).filter(|number| work.chunks[*number].fresh.is_some());
        let looked_up: Vec<usize> = fresh.chain(std::mem::take(&mut work.unconfirmed)).collect();
        let ids: Vec<_> = looked_up.iter().map(|number| work.chunks[*number].reference.id).collect();
        let stored = self.index.reuse(&ids).await?;
        let mut not_stored = Vec::new();
        for (number, stored_under) in looked_up.into_iter().zip(stored) {
            let chunk = &mut work.chunks[number];
            if stored_under.is_some() {
                chunk.fresh = None;
                // A chunk that an interrupted backup has stored is still new to the complete snapshots.
                chunk.looks_encrypted &= stored_under > self.last_complete;
            } else if chunk.fresh.is_none() {
                not_stored.push(number);
            }
        }
        Ok(not_stored)
    }
}

impl Work {
    /// Encrypts the chunks of the batch that `known` lacks, and reuses the references of the others. Those that are
    /// known only from a parent snapshot are listed for a lookup in the index.
    fn seal_unknown(&mut self, keys: &Keys, known: &KnownChunks) -> Result<(), RepoError> {
        for number in 0..self.batch.chunks.len() {
            let under = self.under(keys, number);
            let key = keys.chunk_key(under)?.of(&self.batch.data[self.batch.chunks[number].clone()]);
            let chunk = match known.get(&key) {
                Some(known) => {
                    if known.unconfirmed {
                        self.unconfirmed.push(number);
                        self.learned.push(number);
                    }
                    EncryptedChunk { reference: known.reference, fresh: None, looks_encrypted: false }
                }
                None => {
                    self.learned.push(number);
                    let mut chunk = self.seal_one(keys, number, under, key)?;
                    let plain = &self.batch.data[self.batch.chunks[number].clone()];
                    chunk.looks_encrypted = chunk.looks_encrypted && !known.had_before_rotation(keys, under, plain);
                    chunk
                }
            };
            self.chunks.push(chunk);
        }
        Ok(())
    }

    /// The secret with which a chunk of the batch is encrypted.
    fn under(&self, keys: &Keys, number: usize) -> Under {
        if self.batch.private.contains(&number) { keys.newest_own() } else { keys.newest() }
    }

    fn seal_these(&mut self, keys: &Keys, numbers: &[usize]) -> Result<(), RepoError> {
        for &number in numbers {
            let ChunkRef { under, key, .. } = self.chunks[number].reference;
            self.chunks[number] = self.seal_one(keys, number, under, key)?;
        }
        Ok(())
    }

    fn seal_one(
        &mut self,
        keys: &Keys,
        number: usize,
        under: Under,
        key: MessageKey,
    ) -> Result<EncryptedChunk, RepoError> {
        let plain = &self.batch.data[self.batch.chunks[number].clone()];
        let start = self.sealed.len();
        let reference = self.encryptor.seal((keys.chunk_key(under)?, under), key, plain, &mut self.sealed);
        let looks_encrypted = super::file_type::looks_encrypted(plain);
        Ok(EncryptedChunk { reference, fresh: Some(start..self.sealed.len()), looks_encrypted })
    }
}
