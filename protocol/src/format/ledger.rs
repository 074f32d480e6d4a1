//! Ledger backups, from which a cluster is rebuilt when all orchestrators are lost.
//!
//! A *head* names *volumes*. What a later one says takes the place of what an earlier one said,
//! so that a backup writes what has changed since the one before, and names its volumes again.
//! `header ‖ postcard(Signed)`, the signed body is `postcard(Head)`; a volume is
//! `header ‖ postcard(EncryptedBox)`, which holds `postcard(Vec<Kept>)`.
//!
//! Invariant: an orchestrator that wrote a backup cannot read one, nor can a storage: only
//! the root's private key opens it. What a head says is signed by its author's TLS key.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, blob::Blob, extensions::Extensions},
    crypto::{
        encryption::{self, DecryptionKey, EncryptedBox},
        sign::{self, Signed, Signer},
    },
    format::{self, Magic},
    ids::{ClusterId, EncryptionKey, LeaseId, PublicKey, Sha256},
    limits,
    names::ObjectName,
    record::{Orchestrator, Payload, Record, SecretId, SignedRecord},
    time::UnixMillis,
};

const HEAD: Magic = Magic { bytes: b"nuthledg", name: "ledger backup" };
const VOLUME: Magic = Magic { bytes: b"nuthvolm", name: "volume of a ledger backup" };
/// HPKE's `info` for a volume.
const INFO: &[u8] = b"nuthatch v2 ledger backup";

/// Things in one volume: twice what one of the shortest parts has.
const KEPT_MAX: usize = 512 << 10;

/// Where heads lie, relative to the repository's prefix.
pub const HEADS: &str = "cluster/ledger";
/// Where volumes lie.
pub const VOLUMES: &str = "cluster/volume";

/// What a backup is, and where the rest of it lies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Of which cluster.
    pub cluster: ClusterId,
    /// Of which life of its ledger.
    pub incarnation: u32,
    /// The index of the last entry that was applied.
    pub applied: u64,
    /// The level of the log: who does not speak it cannot read the ledger's parts.
    pub level: u8,
    /// The newest keyset: its author is one of the orchestrators that it names.
    pub keyset: SignedRecord,
    /// When it was written, by its author's clock.
    pub at: UnixMillis,
    /// How many clients are in it.
    pub clients: u64,
    /// How many snapshots.
    pub snapshots: u64,
    /// The volumes, in order: at most `limits::LEDGER_VOLUMES_MAX`.
    pub volumes: Vec<ObjectName>,
    /// Room to grow.
    pub more: Extensions,
}

/// One thing that is kept.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kept {
    /// A converging record, as it was signed.
    Record(SignedRecord),
    /// A secret that the orchestrators share.
    Secret {
        /// Which.
        id: SecretId,
        /// Salt and secret, as they are sealed.
        secret: Vec<u8>,
    },
    /// A part of what the log has decided.
    Part {
        /// Which.
        key: Blob,
        /// Its bytes. None: there is no such part any more.
        part: Option<Blob>,
    },
}

/// Secrets are not printed.
impl std::fmt::Debug for Kept {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Record(signed) => write!(f, "Record({:?})", signed.hash()),
            Self::Secret { id, .. } => write!(f, "Secret({id:?}, ..)"),
            Self::Part { key, .. } => write!(f, "Part({:?}, ..)", key.0),
        }
    }
}

/// The name of an object of a backup: numbered by incarnation and applied index, so that the last of
/// a listing are the newest. Several have the same number if nothing is decided any more.
pub fn name(incarnation: u32, applied: u64, hash: Sha256) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation, index: applied }, hash }
}

/// The key to which backups are sealed: the root's Ed25519 key as an X25519 key. Using one
/// key pair for both is sound (Thormarker, "On using the same key pair for Ed25519 and an
/// X25519 based KEM", 2021).
pub fn sealing_key(root: &PublicKey) -> Result<EncryptionKey, DecodeError> {
    sign::to_x25519(root)
}

/// Writes a volume, for the holder of the root's private key.
pub fn encrypt_volume(
    root: &EncryptionKey,
    kept: &[Kept],
    fill: &mut dyn FnMut(&mut [u8]),
) -> Result<Vec<u8>, DecodeError> {
    let sealed = codec::encode(&encryption::seal_to(root, INFO, &codec::encode(&kept), fill)?);
    let mut bytes = format::begin(VOLUME, sealed.len());
    bytes.extend_from_slice(&sealed);
    format::finish(&mut bytes);
    Ok(bytes)
}

/// Reads a volume.
pub fn open_volume(root: &DecryptionKey, bytes: &[u8]) -> Result<Vec<Kept>, DecodeError> {
    let sealed: EncryptedBox = codec::decode(VOLUME.name, format::body(VOLUME, bytes)?)?;
    let Volume { kept } = codec::decode(VOLUME.name, &root.open(&sealed, INFO)?)?;
    Ok(kept)
}

/// What is in a volume.
#[derive(Deserialize)]
struct Volume {
    #[serde(deserialize_with = "codec::at_most::<KEPT_MAX, _, _>")]
    kept: Vec<Kept>,
}

impl Head {
    /// The bytes of a head.
    pub fn seal(&self, author: &Signer) -> Vec<u8> {
        let mut bytes = format::begin(HEAD, 0);
        bytes.extend_from_slice(&codec::encode(&Signed::new(author, sign::LEDGER, codec::encode(self))));
        format::finish(&mut bytes);
        bytes
    }

    /// Reads a head of a cluster, and who wrote it: an orchestrator of the keyset that it names.
    pub fn open(bytes: &[u8], cluster: &ClusterId) -> Result<(PublicKey, Self), DecodeError> {
        let what = HEAD.name;
        let signed: Signed = codec::decode(what, format::body(HEAD, bytes)?)?;
        signed.verify(what, sign::LEDGER)?;
        let head: Self = codec::decode(what, &signed.body)?;
        if head.cluster != *cluster {
            return Err(DecodeError::Forged { what, reason: "it belongs to another cluster" });
        }
        let volumes: BTreeSet<&ObjectName> = head.volumes.iter().collect();
        if head.volumes.len() > limits::LEDGER_VOLUMES_MAX || volumes.len() < head.volumes.len() {
            let reason = format!("{} volumes, {} of them different", head.volumes.len(), volumes.len());
            return Err(DecodeError::Malformed { what, reason });
        }
        head.more.understood(what, &[])?;
        // Nothing else of it is read if it was not written by who may.
        let keyset = Record::open(head.keyset.clone(), cluster)?;
        let is_author = |node: &Orchestrator| node.key == signed.author;
        match keyset.payload() {
            Payload::Keyset(named) if keyset.roots().is_some() && named.orchestrators.iter().any(is_author) => {
                Ok((signed.author, head))
            }
            _ => Err(DecodeError::Forged { what, reason: "it was not written by an orchestrator of this cluster" }),
        }
    }
}
