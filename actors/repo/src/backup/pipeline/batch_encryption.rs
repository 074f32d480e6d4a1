//! The steps of a batch's encryption that need only the processor. The worker looks chunks up in the index between them.
//!
//! Invariant: when the last step has run, the chunks cover the batch's plaintext chunks exactly once.

use std::{ops::Range, sync::Arc};

use protocol::{
    format::chunk::{ChunkRef, MessageKey, Under},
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
            let identity = self.identify(range.clone(), is_private)?;
            let is_split = identity.known.is_none()
                && self.can_split(position)
                && match split_rule {
                    SplitRule::AtOnce => true,
                    SplitRule::AtOnceIfUnchanged => self.are_small_chunks_known(position)?,
                    _ => false,
                };
            if is_split {
                self.add_small_chunks(position)?;
            } else {
                self.add_chunk(position, range, identity)?;
            }
        }
        Ok(())
    }

    /// The positions of the whole chunks that the index lacks, and that may be split instead of uploaded.
    pub fn new_splittable_chunks(&self) -> Vec<usize> {
        let new_chunks = self.chunks.iter().filter(|chunk| chunk.encrypted.new_ciphertext.is_some());
        let whole_chunks = new_chunks.filter(|chunk| chunk.plaintext == self.batch.chunks[chunk.position].range);
        whole_chunks.map(|chunk| chunk.position).filter(|position| self.can_split(*position)).collect()
    }

    /// The ids that the first small chunks at these positions would have, each with its position.
    pub fn probe_ids(&mut self, positions: &[usize]) -> Result<Vec<(usize, ChunkId)>, RepoError> {
        let mut ids = Vec::new();
        for &position in positions {
            for range in self.small_ranges(position, PROBED_CHUNKS) {
                let ChunkIdentity { secret, key, known } = self.identify_small(range.clone())?;
                let reference = match known {
                    Some(known) => known.reference,
                    None => {
                        let chunk_key = (self.tools.keys.chunk_key(secret)?, secret);
                        self.encryptor.encrypt_chunk(chunk_key, key, &self.batch.data[range], &mut Vec::new())
                    }
                };
                ids.push((position, reference.id));
            }
        }
        Ok(ids)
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
            self.add_small_chunks(position)?;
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
                self.chunks[index].encrypted = self.encrypt(chunk.position, chunk.plaintext.clone(), secret, key)?;
            }
        }
        Ok(())
    }

    fn can_split(&self, position: usize) -> bool {
        let chunk = &self.batch.chunks[position];
        chunk.split_rule != SplitRule::Never && self.tools.small_cutter.can_split(chunk.range.len(), chunk.file_offset)
    }

    fn small_ranges(&self, position: usize, count_max: usize) -> Vec<Range<usize>> {
        let chunk = &self.batch.chunks[position];
        self.tools.small_cutter.cut(&self.batch.data, chunk.range.clone(), chunk.file_offset).take(count_max).collect()
    }

    fn are_small_chunks_known(&self, position: usize) -> Result<bool, RepoError> {
        for range in self.small_ranges(position, usize::MAX) {
            if self.identify_small(range)?.known.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn add_small_chunks(&mut self, position: usize) -> Result<(), RepoError> {
        for range in self.small_ranges(position, usize::MAX) {
            let identity = self.identify_small(range.clone())?;
            self.add_chunk(position, range, identity)?;
        }
        Ok(())
    }

    /// A small chunk is as easy to guess as a small file, and gets the same secret.
    fn identify_small(&self, range: Range<usize>) -> Result<ChunkIdentity, RepoError> {
        let is_private = self.tools.keys.encrypts_privately(range.len() as u64);
        self.identify(range, is_private)
    }

    fn identify(&self, range: Range<usize>, is_private: bool) -> Result<ChunkIdentity, RepoError> {
        let EncryptionTools { keys, known_chunks, .. } = &*self.tools;
        let plaintext = &self.batch.data[range];
        let secret = if is_private { keys.newest_own_secret() } else { keys.newest_data_secret() };
        let key = keys.chunk_key(secret)?.message_key(plaintext);
        // Unchanged data keeps its id after a rotation. With a new one it would count as lost, and cause a hold.
        let known = known_chunks.get(&key).or_else(|| known_chunks.get_from_before_rotation(keys, secret, plaintext));
        Ok(ChunkIdentity { secret, key, known })
    }

    fn add_chunk(
        &mut self,
        position: usize,
        plaintext: Range<usize>,
        identity: ChunkIdentity,
    ) -> Result<(), RepoError> {
        let is_confirmed = identity.known.is_some_and(|known| !known.needs_index_lookup);
        let state = if is_confirmed { ChunkState::Confirmed } else { ChunkState::NeedsLookup };
        let encrypted = match identity.known {
            Some(KnownChunk { reference, .. }) => {
                let is_continued = self.is_continued(position, &plaintext);
                EncryptedChunk { reference, new_ciphertext: None, looks_encrypted: false, is_continued }
            }
            None => self.encrypt(position, plaintext.clone(), identity.secret, identity.key)?,
        };
        self.chunks.push(PendingChunk { position, plaintext, encrypted, state });
        Ok(())
    }

    fn encrypt(
        &mut self,
        position: usize,
        range: Range<usize>,
        secret: Under,
        key: MessageKey,
    ) -> Result<EncryptedChunk, RepoError> {
        let is_continued = self.is_continued(position, &range);
        let plaintext = &self.batch.data[range];
        let start = self.ciphertext.len();
        let chunk_key = (self.tools.keys.chunk_key(secret)?, secret);
        let reference = self.encryptor.encrypt_chunk(chunk_key, key, plaintext, &mut self.ciphertext);
        let new_ciphertext = Some(start..self.ciphertext.len());
        Ok(EncryptedChunk { reference, new_ciphertext, looks_encrypted: looks_encrypted(plaintext), is_continued })
    }

    fn is_continued(&self, position: usize, range: &Range<usize>) -> bool {
        range.end < self.batch.chunks[position].range.end
    }
}

/// The key of some plaintext, and the chunk that the backup knows with that content.
struct ChunkIdentity {
    secret: Under,
    key: MessageKey,
    known: Option<KnownChunk>,
}
