//! Commit objects: the signed objects in the storage that establish a snapshot.
//!
//! `header ‖ postcard(Signed)`; the signed body is `postcard(CommitBody)`. Only the manifest and the key ring are
//! encrypted, so an orchestrator can check a commit without a decryption key.
//!
//! Invariant: the signature covers the manifest, the key ring, the ids of the root's nodes, the names (and so the
//! hashes) of segments, and the id (the hash) of the previous commit.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        self, DecodeError,
        blob::Blob,
        extensions::{Extensible, Extensions},
    },
    crypto::{
        encryption::EncryptedBox,
        sign::{self, Signed, Signer},
    },
    format::{self, Magic, kit::KeyCertificate, list},
    ids::{ChunkId, ClientId, DomainId, LeaseId, PublicKey, RepositoryId, SeriesId, SnapshotId},
    limits,
    names::ObjectName,
    replicated::{Coverage, Excluded, FileCounts, TornPaths},
    time::UnixMillis,
};

const MAGIC: Magic = Magic { bytes: b"nuthcmmt", name: "commit" };

/// The fields of a commit that the ledger stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitFacts {
    /// The lease under which everything was written.
    pub lease: LeaseId,
    /// The commit object. The snapshot's id is its hash.
    pub object: ObjectName,
    /// The position in the client's chain of commits, from 1.
    pub sequence: u64,
    /// The commit before it in the chain, of whatever series.
    pub previous: Option<SnapshotId>,
    /// The series it belongs to.
    pub series: SeriesId,
    /// Whether it is a whole backup, or a part of one that goes on in the next lease.
    pub complete: bool,
    /// Index segments that the client wrote under this lease.
    pub segments: Vec<ObjectName>,
    /// Bytes of the packs and segments written under this lease, as the client counts them.
    pub bytes_stored: u64,
}

/// The signed contents of a commit object.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
#[extensible(stored)]
pub struct CommitBody {
    /// The repository.
    pub repository: RepositoryId,
    /// The domain whose chunks it refers to.
    pub domain: DomainId,
    /// The client.
    pub client: ClientId,
    /// The lease under which everything new was written.
    pub lease: LeaseId,
    /// The position in the client's chain of commits, from 1.
    pub sequence: u64,
    /// The commit before it in the chain.
    pub previous: Option<SnapshotId>,
    /// The series it belongs to.
    pub series: SeriesId,
    /// Whether it is a whole backup, or a part of one that goes on in the next lease.
    pub complete: bool,
    /// The time of the commit by the client's clock. It is the only source of that time if the ledger is lost.
    pub at: UnixMillis,
    /// The nodes of the root directory: all that the snapshot needs is found through them.
    pub nodes: Vec<ChunkId>,
    /// Nodes that keep the chunks of a partly read file alive for the next commit. The file is not in the tree yet.
    pub held: Vec<ChunkId>,
    /// Index segments written under the lease.
    pub segments: Vec<ObjectName>,
    /// Bytes of packs and segments written under the lease.
    pub bytes_stored: u64,
    /// The `KeyCertificate` of the commit key, signed by the client's recovery kit.
    pub key_certificate: Signed,
    /// The client's key ring, wrapped for the recovery kit.
    pub ring: Blob,
    /// The number of the `OwnSecret` that encrypts the manifest.
    pub own: u32,
    /// The encrypted manifest.
    pub manifest: Blob,
    /// The original time of the backup, if this commit imports it from elsewhere. Every part of an import has it.
    #[tag(2)]
    pub original_time: Option<UnixMillis>,
    /// The disks that the backup has read or missed.
    #[tag(4)]
    pub coverage: Coverage,
    /// The client's count of its files so far. An import has none.
    #[tag(6)]
    pub file_counts: Option<FileCounts>,
    /// Whether those counts leave out the files that only a key rotation has made new.
    #[tag(8)]
    pub counts_across_rotations: bool,
    /// The part of the previous snapshot that the policy newly excludes, as the client reports it.
    #[tag(10)]
    pub excluded: Option<Excluded>,
    /// Whether this imports a snapshot that was pinned. That has no effect until an admin accepts the import.
    #[tag(12)]
    pub requests_pin: bool,
    /// The ring key, encrypted to the domain's recovery key (`format::recovery_key`).
    #[tag(20)]
    pub stored_key: Option<EncryptedBox>,
    /// The paths that the backup has stored torn. A list that cannot be read must not pass for a consistent backup.
    #[tag(130, if_malformed = TornPaths::TooMany)]
    pub torn_paths: TornPaths,
    /// Whether it is a backup of files that belongs to neither the policy nor a job.
    #[tag(132)]
    pub is_by_hand: bool,
    /// The other extensions.
    pub more: Extensions,
}

/// Writes and reads commit objects.
#[derive(Debug)]
pub struct CommitObject;

impl CommitObject {
    /// Signs and encodes a commit object.
    pub fn sign(body: &CommitBody, signer: &Signer) -> Vec<u8> {
        let signed = Signed::new(signer, sign::COMMIT, codec::encode(body));
        let mut bytes = format::begin(MAGIC, 0);
        bytes.extend_from_slice(&codec::encode(&signed));
        format::finish(&mut bytes);
        bytes
    }

    /// Decodes a commit object, and checks that one of `commit_keys` signed it. Nothing is decrypted.
    pub fn verify(bytes: &[u8], commit_keys: &[PublicKey]) -> Result<CommitBody, DecodeError> {
        let what = MAGIC.name;
        let signed: Signed = codec::decode(what, format::body(MAGIC, bytes)?)?;
        if !commit_keys.contains(&signed.author) {
            return Err(DecodeError::Forged { what, reason: "it was signed by another key" });
        }
        signed.verify(what, sign::COMMIT)?;
        let body: CommitBody = codec::decode(what, &signed.body)?;
        if body.segments.len() > limits::SEGMENTS_PER_COMMIT_MAX {
            return Err(DecodeError::Malformed { what, reason: format!("{} segments", body.segments.len()) });
        }
        body.more.check_critical(what, &[])?;
        if body.nodes.len() > list::INLINE_ITEMS_MAX || body.held.len() > list::INLINE_ITEMS_MAX {
            return Err(DecodeError::Malformed { what, reason: format!("{} nodes of its root", body.nodes.len()) });
        }
        Ok(body)
    }
}

impl CommitBody {
    /// The time at which the files were backed up, by the client's clock. It is never later than the commit.
    pub fn taken_at(&self) -> UnixMillis {
        self.original_time.map_or(self.at, |original| original.min(self.at))
    }

    /// Decodes a commit, and verifies it against its embedded key certificate. The caller must check that the
    /// certificate's recovery kit is the client's.
    pub fn verify_self_certified(bytes: &[u8], client: &ClientId) -> Result<(Self, KeyCertificate), DecodeError> {
        let what = MAGIC.name;
        let signed: Signed = codec::decode(what, format::body(MAGIC, bytes)?)?;
        let body = CommitObject::verify(bytes, &[signed.author])?;
        let key_certificate = KeyCertificate::verify(&body.key_certificate)?;
        if (key_certificate.client, body.client, key_certificate.commit) == (*client, *client, signed.author) {
            Ok((body, key_certificate))
        } else {
            Err(DecodeError::Forged { what, reason: "its key certificate does not match its author" })
        }
    }

    /// The fields that the ledger stores, for the commit object of this name.
    pub fn facts(&self, object: ObjectName) -> CommitFacts {
        CommitFacts {
            lease: self.lease,
            object,
            sequence: self.sequence,
            previous: self.previous,
            series: self.series,
            complete: self.complete,
            segments: self.segments.clone(),
            bytes_stored: self.bytes_stored,
        }
    }
}
