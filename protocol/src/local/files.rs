//! The requests with which a local user reads their own files.
//!
//! Invariant: no answer contains a secret of the client or the domain, a ticket, or the key of a stored directory node.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{at_most, blob::Blob},
    failure::Failure,
    format::tree::{Branch, Names},
    ids::{ChunkId, ClientId, RepositoryId, SnapshotId},
    limits,
    record::Domain,
    replicated::SnapshotRecord,
    share::Excerpt,
};

/// A request for a part of the caller's files. Variants may only be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileRequest {
    /// Keeps the numbers of the later variants.
    Unused0,
    /// Asks for the caller's part of a snapshot. The answer is an `Option<OwnExcerpt>`.
    Excerpt(SnapshotId),
    /// Keeps the numbers of the later variants.
    Unused2,
    /// Fetches encrypted chunks. The answer is [`Chunks`].
    Chunks {
        /// The snapshots that the chunks belong to.
        source: SnapshotSource,
        /// The chunks.
        #[serde(deserialize_with = "at_most::<{ limits::LOCAL_CHUNKS_MAX }, _, _>")]
        ids: Vec<ChunkId>,
    },
    /// Opens a node of one of the caller's directories. The answer is [`OwnNames`], without the entries of others.
    OwnNames {
        /// The snapshots that the node belongs to.
        source: SnapshotSource,
        /// A masked reference from an excerpt or an earlier answer.
        branch: Branch,
    },
    /// Lists the machine's snapshots, also without a quorum. The answer is [`KnownSnapshots`].
    KnownSnapshots,
}

/// The caller's part of a directory node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnNames {
    /// The caller's entries, or the node's branches.
    pub names: Names,
    /// Whether the node also has entries of others.
    pub has_withheld: bool,
}

/// The snapshots that are read with the same keys from the same storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotSource {
    /// This machine, or a former identity of it.
    pub client: ClientId,
    /// The repository.
    pub repository: RepositoryId,
}

impl SnapshotSource {
    /// The source of a snapshot.
    pub fn of(snapshot: &SnapshotRecord) -> Self {
        Self { client: snapshot.client, repository: snapshot.repository }
    }
}

/// The snapshots of a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotList {
    /// The records, oldest first.
    pub records: Vec<SnapshotRecord>,
    /// Those that a clone of the machine made.
    pub of_clones: Vec<SnapshotId>,
}

/// The snapshots that an orchestrator knows, with or without a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownSnapshots {
    /// The snapshots.
    pub list: SnapshotList,
    /// `None` if the list is current. Otherwise the machine's later snapshots that the orchestrator is known to lack.
    pub isolation: Option<Vec<SnapshotRecord>>,
}

/// A snapshot reduced to one user's home directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnExcerpt {
    /// The excerpt. The references to the nodes of the home directory are masked.
    pub excerpt: Excerpt,
    /// The domain's public record.
    pub domain: Domain,
}

/// The stored bytes of the first chunks of a request, in its order. The caller asks again for the rest.
pub type Chunks = Vec<Result<Blob, Failure>>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        codec,
        format::chunk::{ChunkRef, MessageKey, Under},
        local::Request,
    };

    const SOURCE: SnapshotSource =
        SnapshotSource { client: ClientId([1; ClientId::LEN]), repository: RepositoryId([2; 16]) };

    #[test]
    fn file_requests_have_fixed_bytes() {
        let source = [&SOURCE.client.0[..], &[2; 16]].concat();
        let node = ChunkRef { id: ChunkId([3; 32]), key: MessageKey([4; 32]), len: 5, under: Under::Own(6) };
        let branch = Branch { first: Blob(b"a".to_vec()), node };
        let requests = [
            (FileRequest::KnownSnapshots, vec![5]),
            (FileRequest::Excerpt(SnapshotId([7; 32])), [&[1][..], &[7; 32]].concat()),
            (
                FileRequest::OwnNames { source: SOURCE, branch },
                [&[4][..], &source, &[1, b'a'], &[3; 32], &[4; 32], &[5, 0, 6]].concat(),
            ),
            (FileRequest::Chunks { source: SOURCE, ids: vec![node.id] }, [&[3][..], &source, &[1], &[3; 32]].concat()),
        ];
        for (request, bytes) in requests {
            assert_eq!(codec::encode(&request), bytes);
        }
    }

    #[test]
    fn the_longest_request_for_chunks_fits_into_a_frame() {
        let request = |count| {
            codec::encode(&Request::Files(FileRequest::Chunks { source: SOURCE, ids: vec![ChunkId([0; 32]); count] }))
        };
        assert!(request(limits::LOCAL_CHUNKS_MAX).len() <= limits::LOCAL_REQUEST_BYTES_MAX);
        assert!(Request::decode(&request(limits::LOCAL_CHUNKS_MAX)).is_ok());
        assert!(Request::decode(&request(limits::LOCAL_CHUNKS_MAX + 1)).is_err());
    }
}
