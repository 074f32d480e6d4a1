//! The steps of a batch's encryption that need only the processor. The worker looks chunks up in the index between them.
//!
//! Invariant: when the last step has run, the chunks cover the batch's plaintext chunks exactly once.

use std::{ops::Range, sync::Arc};

use protocol::{
    format::{
        chunk::{ChunkRef, MessageKey, Under},
        split::SplitDepth,
    },
    ids::ChunkId,
};

use super::{
    batch::{EncryptedChunk, PlaintextBatch, PlaintextChunk, SplitRule},
    file_type::looks_encrypted,
    small_chunks::SmallChunkCutter,
};
use crate::{
    backup::parents::known_chunks::{KnownChunk, KnownChunks},
    buffers::PooledBuffer,
    encrypt::ChunkEncryptor,
    error::RepoError,
    keys::RepoKeys,
};

/// The small chunks at the start of a new chunk that are sought in the index. They cost 4% of its encryption.
const PROBED_CHUNKS: usize = 2;

/// The keys and tables with which a worker encrypts all its batches.
pub struct EncryptionTools {
    pub keys: Arc<RepoKeys>,
    pub known_chunks: Arc<KnownChunks>,
    pub small_cutter: SmallChunkCutter,
}

/// The state that moves between a worker and a blocking thread.
pub struct BatchEncryption {
    pub tools: Arc<EncryptionTools>,
    pub encryptor: ChunkEncryptor,
    pub batch: PlaintextBatch,
    pub ciphertext: PooledBuffer,
    pub chunks: Vec<PendingChunk>,
}

/// A whole or small chunk of the batch.
pub struct PendingChunk {
    /// The position of its plaintext chunk in the batch.
    pub position: usize,
    /// Its bytes in the batch's data.
    pub plaintext: Range<usize>,
    pub encrypted: EncryptedChunk,
    pub state: ChunkState,
}

/// The knowledge of whether a chunk is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChunkState {
    /// This backup has already confirmed or stored it.
    Confirmed,
    /// It is new, or known only from a parent snapshot.
    NeedsLookup,
    /// The index has it, or it has a ciphertext to upload.
    LookedUp,
    /// It was skipped as a chunk of the parent snapshot, but the index does not offer it.
    Missing,
}

impl BatchEncryption {
    /// Reuses the references of known chunks and encrypts the others, as small chunks where the parent has those.
    pub fn encrypt_unknown_chunks(&mut self) -> Result<(), RepoError> {
        for position in 0..self.batch.chunks.len() {
            let PlaintextChunk { range, is_private, split_rule, .. } = self.batch.chunks[position].clone();
            let identity = self.identify(range, is_private, None)?;
            if let SplitRule::IfParentHasParts { is_newer } = split_rule
                && identity.known.is_none()
                && self.can_split(position)
            {
                let small_chunks = self.identify_small_chunks(position, usize::MAX)?;
                let known_count = small_chunks.iter().filter(|small| small.known.is_some()).count();
                if known_count == 0 {
                    self.batch.chunks[position].split_rule = SplitRule::IfStoredSplit;
                } else if is_newer || known_count == small_chunks.len() {
                    self.add_chunks(position, small_chunks)?;
                    continue;
                }
            }
            self.add_chunks(position, [identity])?;
        }
        Ok(())
    }

    /// The positions of the whole chunks that the index lacks, and that may be split instead of uploaded.
    pub fn new_splittable_chunks(&self) -> Vec<usize> {
        let new_chunks = self.chunks.iter().filter(|chunk| chunk.encrypted.new_ciphertext.is_some());
        let whole_chunks = new_chunks.filter(|chunk| chunk.encrypted.split_depth.is_none());
        whole_chunks.map(|chunk| chunk.position).filter(|position| self.can_split(*position)).collect()
    }

    /// The ids that the first small chunks at these positions would have, each with its position. They include those
    /// from before the last rotation, which a lockout puts between a snapshot and its restore.
    pub fn probe_ids(&mut self, positions: &[usize]) -> Result<Vec<(usize, ChunkId)>, RepoError> {
        let keys = self.tools.keys.clone();
        let mut ids = Vec::new();
        for &position in positions {
            for small in self.identify_small_chunks(position, PROBED_CHUNKS)? {
                if let Some(known) = small.known {
                    ids.push((position, known.reference.id));
                    continue;
                }
                let plaintext = &self.batch.data[small.range];
                for secret in [small.secret].into_iter().chain(keys.secret_before(small.secret)) {
                    let chunk_key = keys.chunk_key(secret)?;
                    let key = chunk_key.message_key(plaintext);
                    let reference = self.encryptor.encrypt_chunk((chunk_key, secret), key, plaintext, &mut Vec::new());
                    ids.push((position, reference.id));
                }
            }
        }
        Ok(ids)
    }

    /// Whether a chunk is new, and may be stored under the domain's secret.
    pub fn may_be_stored_shared(&self, chunk: &PendingChunk) -> bool {
        chunk.encrypted.new_ciphertext.is_some() && self.batch.chunks[chunk.position].may_have_been_shared
    }

    /// The references that such chunks would have there, each with its index in `chunks`.
    pub fn shared_references(&mut self) -> Result<Vec<(usize, ChunkRef)>, RepoError> {
        let keys = self.tools.keys.clone();
        let newest = keys.newest_data_secret();
        let mut references = Vec::new();
        for (index, chunk) in self.chunks.iter().enumerate() {
            if !self.may_be_stored_shared(chunk) {
                continue;
            }
            let plaintext = &self.batch.data[chunk.plaintext.clone()];
            for secret in keys.secret_before(newest).into_iter().chain([newest]) {
                let chunk_key = keys.chunk_key(secret)?;
                let key = chunk_key.message_key(plaintext);
                references
                    .push((index, self.encryptor.encrypt_chunk((chunk_key, secret), key, plaintext, &mut Vec::new())));
            }
        }
        Ok(references)
    }

    /// Replaces the whole chunks at these sorted positions with small ones.
    pub fn split_chunks(&mut self, positions: &[usize]) -> Result<(), RepoError> {
        self.chunks.retain(|chunk| positions.binary_search(&chunk.position).is_err());
        // The buffer has space for one ciphertext of each byte, so the gaps are closed first.
        let mut end = 0;
        for range in self.chunks.iter_mut().filter_map(|chunk| chunk.encrypted.new_ciphertext.as_mut()) {
            self.ciphertext.copy_within(range.clone(), end);
            *range = end..end + range.len();
            end = range.end;
        }
        self.ciphertext.truncate(end);

        for &position in positions {
            let small_chunks = self.identify_small_chunks(position, usize::MAX)?;
            self.add_chunks(position, small_chunks)?;
        }
        self.chunks.sort_by_key(|chunk| chunk.position);
        Ok(())
    }

    /// Encrypts the chunks of the parent snapshot that the storage no longer offers.
    pub fn encrypt_missing_chunks(&mut self) -> Result<(), RepoError> {
        for index in 0..self.chunks.len() {
            let chunk = &self.chunks[index];
            if chunk.state == ChunkState::Missing {
                let ChunkRef { under: secret, key, .. } = chunk.encrypted.reference;
                let range = chunk.plaintext.clone();
                let identity =
                    ChunkIdentity { range, split_depth: chunk.encrypted.split_depth, secret, key, known: None };
                self.chunks[index].encrypted = self.encrypt_unless_known(chunk.position, &identity)?;
            }
        }
        Ok(())
    }

    fn can_split(&self, position: usize) -> bool {
        let chunk = &self.batch.chunks[position];
        chunk.split_rule != SplitRule::Never && self.tools.small_cutter.can_split(chunk.range.len(), chunk.file_offset)
    }

    /// Cuts the chunk at this position, and identifies its first small chunks.
    fn identify_small_chunks(&self, position: usize, count_max: usize) -> Result<Vec<ChunkIdentity>, RepoError> {
        let EncryptionTools { keys, small_cutter, .. } = &*self.tools;
        let chunk = &self.batch.chunks[position];
        let split_depth = small_cutter.depth_at(chunk.file_offset);
        let identify = |range: Range<usize>| {
            // A small chunk is as easy to guess as a small file, but a trusting domain shares all large files.
            let may_be_shared = true;
            let is_private = keys.encrypts_privately(range.len() as u64, may_be_shared);
            self.identify(range, is_private, split_depth)
        };
        small_cutter
            .cut(&self.batch.data, chunk.range.clone(), chunk.file_offset)
            .take(count_max)
            .map(identify)
            .collect()
    }

    fn identify(
        &self,
        range: Range<usize>,
        is_private: bool,
        split_depth: Option<SplitDepth>,
    ) -> Result<ChunkIdentity, RepoError> {
        let EncryptionTools { keys, known_chunks, .. } = &*self.tools;
        let plaintext = &self.batch.data[range.clone()];
        let secret = if is_private { keys.newest_own_secret() } else { keys.newest_data_secret() };
        let key = keys.chunk_key(secret)?.message_key(plaintext);
        // Unchanged data keeps its id after a rotation. With a new one it would count as lost, and cause a hold.
        let known = known_chunks.get(&key).or_else(|| known_chunks.get_under_other_secret(keys, secret, plaintext));
        Ok(ChunkIdentity { range, split_depth, secret, key, known })
    }

    /// Adds the whole chunk or the small ones that cover the plaintext chunk at this position.
    fn add_chunks(
        &mut self,
        position: usize,
        identities: impl IntoIterator<Item = ChunkIdentity>,
    ) -> Result<(), RepoError> {
        for identity in identities {
            let is_confirmed = identity.known.is_some_and(|known| !known.needs_index_lookup);
            let state = if is_confirmed { ChunkState::Confirmed } else { ChunkState::NeedsLookup };
            let encrypted = self.encrypt_unless_known(position, &identity)?;
            self.chunks.push(PendingChunk { position, plaintext: identity.range, encrypted, state });
        }
        Ok(())
    }

    fn encrypt_unless_known(&mut self, position: usize, identity: &ChunkIdentity) -> Result<EncryptedChunk, RepoError> {
        let &ChunkIdentity { ref range, split_depth, secret, key, known } = identity;
        let is_continued = range.end < self.batch.chunks[position].range.end;
        if let Some(KnownChunk { reference, .. }) = known {
            return Ok(EncryptedChunk {
                reference,
                new_ciphertext: None,
                looks_encrypted: false,
                split_depth,
                is_continued,
            });
        }
        let plaintext = &self.batch.data[range.clone()];
        let start = self.ciphertext.len();
        let chunk_key = (self.tools.keys.chunk_key(secret)?, secret);
        let reference = self.encryptor.encrypt_chunk(chunk_key, key, plaintext, &mut self.ciphertext);
        let new_ciphertext = Some(start..self.ciphertext.len());
        let looks_encrypted = looks_encrypted(plaintext);
        Ok(EncryptedChunk { reference, new_ciphertext, looks_encrypted, split_depth, is_continued })
    }
}

/// Some plaintext of the batch, its key, and the chunk that the backup knows with that content.
struct ChunkIdentity {
    range: Range<usize>,
    /// Its size, if it is a small chunk.
    split_depth: Option<SplitDepth>,
    secret: Under,
    key: MessageKey,
    known: Option<KnownChunk>,
}
