//! The interface through which a local user's process reads from the agent. `own_files` has the agent's side.

use protocol::{
    codec::blob::Blob,
    format::tree::Branch,
    ids::ChunkId,
    local::files::{Chunks, OwnNames},
    names::ObjectName,
    share::Excerpt,
};

use crate::error::RepoError;

/// Reads on behalf of a run that has no keys.
#[env::boxed]
pub trait AgentRelay: Send + Sync {
    /// The user's part of the snapshot with this commit.
    async fn excerpt(&self, commit: ObjectName) -> Result<Excerpt, RepoError>;
    /// One of the nodes above the home directory, which came with an excerpt.
    fn excerpt_node(&self, id: &ChunkId) -> Option<Blob>;
    /// The user's part of any other directory node.
    async fn names(&self, masked: &Branch) -> Result<OwnNames, RepoError>;
    /// The stored bytes of the first of these chunks.
    async fn chunks(&self, ids: Vec<ChunkId>) -> Result<Chunks, RepoError>;
}
