//! The reads of a local user's process, which go to the agent instead of an index and a storage.

use std::collections::BTreeSet;

use bytes::Bytes;
use protocol::{codec::blob::Blob, format::chunk::ChunkRef, ids::ChunkId, limits};

use crate::{
    context::RepoContext, decrypt::ChunkDecryptor, error::RepoError, relay::AgentRelay, view::fetch::FetchedChunks,
};

/// The encrypted bytes of a node whose key the user has: one of an excerpt, or a list of a file's pieces.
pub(crate) async fn read_node(relay: &dyn AgentRelay, id: &ChunkId) -> Result<Blob, RepoError> {
    if let Some(node) = relay.excerpt_node(id) {
        return Ok(node);
    }
    Ok(relay.chunks(vec![*id]).await?.pop().ok_or_else(wrong_count_error)??)
}

/// Fetches and decrypts chunks, as `ChunkFetcher::fetch` does.
pub(crate) async fn fetch_chunks(
    context: &RepoContext,
    relay: &dyn AgentRelay,
    references: &[ChunkRef],
) -> Result<FetchedChunks, RepoError> {
    // The order of the files is that of the packs, so it is kept.
    let mut seen = BTreeSet::new();
    let mut remaining: Vec<ChunkRef> =
        references.iter().copied().filter(|reference| seen.insert(reference.id)).collect();
    let mut fetched = FetchedChunks::default();
    while !remaining.is_empty() {
        let ids = remaining.iter().take(limits::LOCAL_CHUNKS_MAX).map(|reference| reference.id).collect();
        let chunks = relay.chunks(ids).await?;
        // The agent may answer only the first of the chunks, but an empty answer would repeat this loop forever.
        if chunks.is_empty() || chunks.len() > remaining.len() {
            return Err(wrong_count_error());
        }
        fetched.bytes_fetched += chunks.iter().flatten().map(|encrypted| encrypted.0.len() as u64).sum::<u64>();

        let answered: Vec<ChunkRef> = remaining.drain(..chunks.len()).collect();
        let keys = context.keys.clone();
        let decrypt = move || {
            let mut decryptor = ChunkDecryptor::new()?;
            let mut decrypted: Vec<(ChunkId, Result<Bytes, RepoError>)> = Vec::new();
            for (reference, encrypted) in answered.iter().zip(chunks) {
                let plain = encrypted
                    .map_err(RepoError::from)
                    .and_then(|blob| decryptor.decrypt_chunk(&keys, &blob.0, reference));
                decrypted.push((reference.id, plain));
            }
            Ok::<_, RepoError>(decrypted)
        };
        fetched.chunks.extend(context.run_blocking(decrypt).await?);
    }
    Ok(fetched)
}

fn wrong_count_error() -> RepoError {
    RepoError::internal("the agent answered with the wrong number of chunks")
}
