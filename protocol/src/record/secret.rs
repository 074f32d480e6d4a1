//! Secrets that orchestrators share.

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use super::{Slot, Subject};
use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::encryption::{self, EncryptedBox},
    ids::{DomainId, EncryptionKey, Hash, RepositoryId},
};

/// Identifies a shared secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SecretId {
    /// The credential of a storage's first location, which may put, get and list.
    StorageMinting(RepositoryId),
    /// The index keys of a domain.
    DomainIndex(DomainId),
    /// The credential of a later location, whose slot is not 0.
    StorageLocation(RepositoryId, Slot),
}

/// The kind byte of a later location's secret is this plus its slot.
const LOCATION_KINDS: u8 = 16;

/// A secret that orchestrators share, encrypted to each of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedSecret {
    /// The secret's id.
    pub id: SecretId,
    /// One box for each orchestrator of the roster, with a `Committed`. HPKE's `info` is the encoded `Subject`.
    pub boxes: Vec<EncryptedBox>,
    /// Extension fields.
    pub more: Extensions,
}

/// A shared secret with its salt. The admin-signed storage or domain record holds its hash, so an orchestrator that
/// re-encrypts the secret cannot substitute another.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct Committed {
    salt: [u8; SALT_BYTES],
    secret: Vec<u8>,
}

/// The salt prevents the hash from being used to confirm guesses.
const SALT_BYTES: usize = 32;

impl Committed {
    /// A secret, with a salt that was drawn for it.
    pub fn new(salt: [u8; SALT_BYTES], secret: Vec<u8>) -> Self {
        Self { salt, secret }
    }

    /// Decodes `salt ‖ secret`.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let malformed = || DecodeError::Malformed { what: "shared secret", reason: "it is too short".into() };
        let (salt, secret) = bytes.split_first_chunk().ok_or_else(malformed)?;
        Ok(Self { salt: *salt, secret: secret.to_vec() })
    }

    /// Encodes `salt ‖ secret`, the plaintext of a box.
    pub fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new([&self.salt[..], &self.secret].concat())
    }

    /// The secret itself.
    pub fn secret(&self) -> &[u8] {
        &self.secret
    }

    /// The binding and hiding commitment that the admin-signed record holds.
    pub fn hash(&self, id: &SecretId) -> Hash {
        let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 commitment");
        hasher.update(&id.to_bytes()).update(&self.salt).update(&self.secret);
        Hash(*hasher.finalize().as_bytes())
    }
}

impl SharedSecret {
    /// Encrypts a secret to each key. It is deterministic, so any holder of the secret can check the result.
    pub fn encrypt(
        id: SecretId,
        secret: &Committed,
        to: impl IntoIterator<Item = EncryptionKey>,
    ) -> Result<Self, DecodeError> {
        let info = codec::encode(&Subject::Secret(id));
        let plaintext = secret.to_bytes();
        let boxes = to.into_iter().map(|key| {
            let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 box");
            hasher.update(&plaintext).update(&key.0);
            let mut random = hasher.finalize_xof();
            encryption::encrypt_to(&key, &info, &plaintext, &mut |bytes| random.fill(bytes))
        });
        Ok(Self { id, boxes: boxes.collect::<Result<_, _>>()?, more: Extensions::default() })
    }

    /// Whether all boxes contain this secret, including those that the caller cannot decrypt.
    pub fn all_boxes_contain(&self, secret: &Committed) -> bool {
        Self::encrypt(self.id, secret, self.boxes.iter().map(|sealed| sealed.to))
            .is_ok_and(|right| right.boxes == self.boxes)
    }

    /// The box that one orchestrator can open.
    pub fn box_for(&self, key: EncryptionKey) -> Option<&EncryptedBox> {
        self.boxes.iter().find(|sealed| sealed.to == key)
    }
}

impl SecretId {
    /// The secret that holds the credential of a location.
    pub fn of_location(repository: RepositoryId, slot: Slot) -> Self {
        if slot == 0 { Self::StorageMinting(repository) } else { Self::StorageLocation(repository, slot) }
    }

    /// The subject of the record that holds the commitment to this secret.
    pub fn owner_subject(&self) -> Subject {
        match self {
            Self::StorageMinting(repository) | Self::StorageLocation(repository, _) => Subject::Storage(*repository),
            Self::DomainIndex(domain) => Subject::Domain(*domain),
        }
    }

    /// The encoding in a record's subject: a kind byte, followed by the owner's id.
    pub(super) fn to_bytes(self) -> [u8; 17] {
        let (what, id) = match self {
            Self::StorageMinting(id) => (1, id.0),
            Self::DomainIndex(id) => (3, id.0),
            Self::StorageLocation(id, slot) => (LOCATION_KINDS.saturating_add(slot), id.0),
        };
        let mut bytes = [what; 17];
        bytes[1..].copy_from_slice(&id);
        bytes
    }

    /// Reverses `to_bytes`. Returns `None` for a kind of secret that only later programs know.
    pub(super) fn from_bytes([what, id @ ..]: [u8; 17]) -> Option<Self> {
        match what {
            1 => Some(Self::StorageMinting(RepositoryId(id))),
            3 => Some(Self::DomainIndex(DomainId(id))),
            _ if what > LOCATION_KINDS => Some(Self::StorageLocation(RepositoryId(id), what - LOCATION_KINDS)),
            _ => None,
        }
    }
}
