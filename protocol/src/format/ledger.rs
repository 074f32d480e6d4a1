//! Ledger backups, from which a cluster is rebuilt when all orchestrators are lost.
//!
//! A *head* lists *volumes*, and later volumes override earlier ones. An incremental backup writes only the changes,
//! and lists the previous backup's volumes again. A head is `header ‖ postcard(Signed)` with the body `postcard(LedgerBackupHead)`.
//! A volume is `header ‖ postcard(EncryptedBox)`, which holds `postcard(Vec<VolumeItem>)`.
//!
//! Invariant: only the root's private key decrypts a backup; its author and the storage cannot. A head is signed by its
//! author's TLS key.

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

/// The limit on items in a volume: twice as many as a volume of the smallest parts holds.
const VOLUME_ITEMS_MAX: usize = 512 << 10;

/// The prefix of heads, relative to the repository's.
pub const HEADS_PREFIX: &str = "cluster/ledger";
/// The prefix of volumes.
pub const VOLUMES_PREFIX: &str = "cluster/volume";

/// The metadata and volume list of a ledger backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerBackupHead {
    /// The cluster.
    pub cluster: ClusterId,
    /// The ledger's incarnation, which each rebuild raises.
    pub incarnation: u32,
    /// The index of the last entry that was applied.
    pub applied: u64,
    /// The cluster version that a program must support to read the ledger's parts.
    pub level: u8,
    /// The newest keyset, which must list the head's author as an orchestrator.
    pub keyset: SignedRecord,
    /// The time of the backup, by its author's clock.
    pub at: UnixMillis,
    /// The number of clients.
    pub clients: u64,
    /// The number of snapshots.
    pub snapshots: u64,
    /// The volumes, in order: at most `limits::LEDGER_VOLUMES_MAX`.
    pub volumes: Vec<ObjectName>,
    /// Extension fields.
    pub more: Extensions,
}

/// One item in a volume.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeItem {
    /// A converging record, as it was signed.
    Record(SignedRecord),
    /// A secret that the orchestrators share.
    Secret {
        /// The secret's id.
        id: SecretId,
        /// The salt, followed by the secret.
        secret: Vec<u8>,
    },
    /// A part of the ledger.
    Part {
        /// The part's encoded key.
        key: Blob,
        /// Its bytes, or `None` if it was deleted.
        part: Option<Blob>,
    },
}

/// Secrets are not printed.
impl std::fmt::Debug for VolumeItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Record(signed) => write!(f, "Record({:?})", signed.hash()),
            Self::Secret { id, .. } => write!(f, "Secret({id:?}, ..)"),
            Self::Part { key, .. } => write!(f, "Part({:?}, ..)", key.0),
        }
    }
}

/// The name of a head or volume. It begins with the incarnation and applied index, so the newest are listed last.
/// Backups share that prefix if nothing was committed between them.
pub fn name(incarnation: u32, applied: u64, hash: Sha256) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation, index: applied }, hash }
}

/// The key to which backups are encrypted: the root's Ed25519 key as an X25519 key. Using one
/// key pair for both is sound (Thormarker, "On using the same key pair for Ed25519 and an
/// X25519 based KEM", 2021).
pub fn encryption_key(root: &PublicKey) -> Result<EncryptionKey, DecodeError> {
    sign::to_x25519(root)
}

/// Writes a volume, for the holder of the root's private key.
pub fn encrypt_volume(
    root: &EncryptionKey,
    kept: &[VolumeItem],
    fill: &mut dyn FnMut(&mut [u8]),
) -> Result<Vec<u8>, DecodeError> {
    let sealed = codec::encode(&encryption::encrypt_to(root, INFO, &codec::encode(&kept), fill)?);
    let mut bytes = format::begin(VOLUME, sealed.len());
    bytes.extend_from_slice(&sealed);
    format::finish(&mut bytes);
    Ok(bytes)
}

/// Reads a volume.
pub fn decrypt_volume(root: &DecryptionKey, bytes: &[u8]) -> Result<Vec<VolumeItem>, DecodeError> {
    let sealed: EncryptedBox = codec::decode(VOLUME.name, format::body(VOLUME, bytes)?)?;
    let VolumePlaintext { kept } = codec::decode(VOLUME.name, &root.decrypt(&sealed, INFO)?)?;
    Ok(kept)
}

/// The plaintext of a volume.
#[derive(Deserialize)]
struct VolumePlaintext {
    #[serde(deserialize_with = "codec::at_most::<VOLUME_ITEMS_MAX, _, _>")]
    kept: Vec<VolumeItem>,
}

impl LedgerBackupHead {
    /// Signs and encodes the head.
    pub fn sign(&self, author: &Signer) -> Vec<u8> {
        let mut bytes = format::begin(HEAD, 0);
        bytes.extend_from_slice(&codec::encode(&Signed::new(author, sign::LEDGER, codec::encode(self))));
        format::finish(&mut bytes);
        bytes
    }

    /// Decodes and verifies a head. Also returns its author, which must be an orchestrator in the head's keyset.
    pub fn verify(bytes: &[u8], cluster: &ClusterId) -> Result<(PublicKey, Self), DecodeError> {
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
        head.more.check_critical(what, &[])?;
        // Check the author before any volume is read.
        let keyset = Record::verify(head.keyset.clone(), cluster)?;
        let is_author = |node: &Orchestrator| node.key == signed.author;
        match keyset.payload() {
            Payload::Keyset(named)
                if keyset.verified_roots().is_some() && named.orchestrators.iter().any(is_author) =>
            {
                Ok((signed.author, head))
            }
            _ => Err(DecodeError::Forged { what, reason: "it was not written by an orchestrator of this cluster" }),
        }
    }
}
