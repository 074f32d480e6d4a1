//! Commits and manifests of format 1.
//!
//! A commit is stored as `client/CLIENT/snapshot/LEASE-HASH`, where the SHA-256 hash of its bytes is the snapshot's id.
//! It is signed by the client, and contains the encrypted manifest.

use std::collections::BTreeSet;

use protocol::{
    codec::{self, DecodeError, blob::Blob},
    crypto::sign::{SignatureContext, Signed},
    ids::Sha256,
};
use repo::{RepoError, RepoErrorKind};
use serde::Deserialize;

use super::{
    keys::V1Keys,
    object::{damaged, decrypt, hex, object_body, take_field},
    storage::{V1Storage, is_damage},
    tree::V1Content,
};

const COMMIT: &str = "commit";
const MANIFEST: &str = "manifest";
const SIGNATURE: SignatureContext = SignatureContext("nuthatch 2026 commit");

/// The incarnation of the ledger, and a position in its log.
type V1LeaseId = (u32, u64);
type V1ObjectName = (V1LeaseId, [u8; 32]);

#[derive(Deserialize)]
struct V1Commit {
    _repository: [u8; 16],
    domain: [u8; 16],
    client: [u8; 16],
    _lease: V1LeaseId,
    _sequence: u64,
    previous: Option<[u8; 32]>,
    _series: [u8; 16],
    complete: bool,
    _reference_list: Option<V1ObjectName>,
    _index_segments: Vec<V1ObjectName>,
    _bytes_stored: u64,
    manifest: Blob,
}

/// The description of a snapshot.
#[derive(Clone, Deserialize)]
pub struct V1Manifest {
    /// The host name.
    pub host: String,
    /// The absolute paths that were backed up.
    pub paths: Vec<Blob>,
    /// The start of the backup, in milliseconds since 1970.
    pub started_ms: u64,
    _finished_ms: u64,
    /// The description.
    pub description: String,
    /// The tags.
    pub tags: Vec<String>,
    _excludes: Vec<String>,
    _program: String,
    /// The nodes of the directory `/`.
    pub(super) root: V1Content,
    _entry_counts: [u64; 4],
    /// The length of all files.
    pub bytes: u64,
    _other_statistics: [u64; 8],
}

/// A snapshot whose commit is authentic.
#[derive(Clone)]
pub struct V1Snapshot {
    /// The id, in hexadecimal digits.
    pub id: String,
    /// False for the part of a backup that was committed when its lease ran out.
    pub is_complete: bool,
    /// The manifest.
    pub manifest: V1Manifest,
    previous: Option<String>,
}

/// The snapshots of one client.
pub struct V1Snapshots {
    /// The readable snapshots, oldest first.
    pub readable: Vec<V1Snapshot>,
    /// One message for each commit that is damaged, or that a later commit names and the storage does not have.
    pub lost: Vec<String>,
}

impl V1Snapshots {
    /// Reads all commits of the client. Only the old ledger knew which of them it had accepted, so all of them count.
    pub async fn read(storage: &V1Storage, keys: &V1Keys) -> Result<Self, RepoError> {
        let listed = storage.list(&format!("client/{}/snapshot", keys.client_id())).await?;
        if listed.is_empty() {
            return Err(RepoError::new(
                RepoErrorKind::NotFound,
                format!(
                    "the storage has no snapshot of the old client {}: check its address and prefix",
                    keys.client_id()
                ),
            ));
        }
        let mut readable = Vec::new();
        let mut lost = Vec::new();
        let mut ids = BTreeSet::new();
        for (path, _) in &listed {
            let id = path.rsplit('-').next().unwrap_or_default();
            ids.insert(id);
            let bytes = storage.get(path).await;
            match bytes.and_then(|bytes| open_commit(keys, id, &bytes).map_err(|error| damaged(path, error))) {
                Ok(snapshot) => readable.push(snapshot),
                Err(error) if is_damage(&error) => lost.push(error.full_message()),
                Err(error) => return Err(error),
            }
        }
        readable.sort_by_key(|snapshot| snapshot.manifest.started_ms);
        for snapshot in &readable {
            if let Some(previous) = snapshot.previous.as_deref().filter(|previous| !ids.contains(previous)) {
                lost.push(format!(
                    "snapshot {}, which came before {}, is missing from the storage, and earlier ones may be too",
                    &previous[..8],
                    &snapshot.id[..8]
                ));
            }
        }
        Ok(Self { readable, lost })
    }
}

/// Checks the hash, the signature and the owner of a commit, and decrypts its manifest.
fn open_commit(keys: &V1Keys, id: &str, bytes: &[u8]) -> Result<V1Snapshot, DecodeError> {
    let forged = |reason| DecodeError::Forged { what: COMMIT, reason };
    if hex(&Sha256::of(bytes).0) != id {
        return Err(forged("its bytes do not match its name"));
    }
    let signed: Signed = codec::decode(COMMIT, object_body(COMMIT, b"nuthcmmt", bytes)?)?;
    if signed.author != keys.commit_key {
        return Err(forged("it was signed by another key"));
    }
    let commit: V1Commit = signed.verify_and_decode(COMMIT, SIGNATURE)?;
    if commit.client != keys.client || commit.domain != keys.domain {
        return Err(forged("it belongs to another client or domain"));
    }
    let mut encrypted = object_body(MANIFEST, b"nuthmani", &commit.manifest.0)?;
    let key = keys.manifest_key(&take_field(MANIFEST, &mut encrypted)?);
    let manifest = codec::decode(MANIFEST, &decrypt(MANIFEST, &key, encrypted)?)?;
    Ok(V1Snapshot {
        id: id.into(),
        is_complete: commit.complete,
        manifest,
        previous: commit.previous.map(|id| hex(&id)),
    })
}
