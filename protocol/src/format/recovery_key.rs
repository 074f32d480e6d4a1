//! Stored keys: each commit carries its ring key for the domain's recovery key, whose words then read any location.
//!
//! Anybody can encrypt to the public half, so a stored key alone proves nothing. The words therefore vouch for the
//! domain's first secret with a `Binding`, which is part of the domain's record and so of every key ring.
//!
//! Invariant: a key ring is trusted only if it holds the secret that the words have vouched for. Neither an
//! orchestrator nor a storage provider knows that secret.

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::{
    codec::{self, DecodeError},
    crypto::{
        encryption::{DecryptionKey, EncryptedBox},
        sign::Signed,
    },
    format::{
        commit::CommitBody,
        escrow::{EscrowRecipient, OpenRing},
        keys::Generation,
        kit::{Ring, RingKey, WrappedRing},
    },
    ids::{DomainId, Hash},
    kit_words::KitWords,
};

/// The secret with which a recovery key vouches for a domain. It decrypts nothing.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct BindingKey(pub [u8; 32]);

/// A recovery key's MAC of a domain's first secret. It is public.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding(pub [u8; 32]);

impl BindingKey {
    /// The binding key of a recovery key.
    pub fn of(words: &KitWords) -> Self {
        Self(blake3::derive_key("nuthatch v2 recovery key binding", &words.kit().0))
    }

    /// Vouches for the first of a domain's generations. Returns `None` if there is none.
    pub fn bind(&self, domain: &DomainId, generations: &[Generation]) -> Option<Binding> {
        let first = generations.iter().min_by_key(|generation| generation.number)?;
        let mut mac = blake3::Hasher::new_keyed(&self.0);
        Some(Binding(*mac.update(&domain.0).update(&first.secret).finalize().as_bytes()))
    }
}

/// The plaintext of a stored key.
#[derive(Serialize, Deserialize)]
pub struct StoredKey {
    /// The ring key of the commit's key certificate.
    pub key: RingKey,
    /// The name under which the client has enrolled.
    pub name: String,
}

impl StoredKey {
    /// Encrypts it to a recovery key, for the commits under a key certificate.
    pub fn encrypt(
        &self,
        to: &EscrowRecipient,
        key_certificate: &Signed,
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<EncryptedBox, DecodeError> {
        to.encrypt(&hpke_info(key_certificate), &Zeroizing::new(codec::encode(self)), fill)
    }
}

/// The contents of an authentic stored key.
pub struct UnlockedRing {
    /// The name under which the client has enrolled.
    pub name: String,
    /// The commit's key ring, with its key.
    pub ring: OpenRing,
    /// A hash of the client's first secret. All of a client's rings have it, and no other member knows it.
    pub origin: Hash,
}

/// The reason why a recovery key does not unlock a commit. The later variants are the more telling ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnlockError {
    /// The commit has no stored key.
    NoKey,
    /// Its key is stored for another recovery key.
    OtherKey,
    /// Its key is stored for this recovery key, but not by a member of a domain that the words have vouched for.
    Forged,
}

/// The private half of a recovery key.
pub struct RecoveryKeyUnlocker {
    secret: DecryptionKey,
    binding_key: BindingKey,
}

impl RecoveryKeyUnlocker {
    /// Derives it from the words of a recovery key.
    pub fn of(words: &KitWords) -> Self {
        Self { secret: words.kit().decryption_key(), binding_key: BindingKey::of(words) }
    }

    /// Decrypts and authenticates the stored key of a commit whose signature has been checked.
    pub fn unlock(&self, commit: &CommitBody) -> Result<UnlockedRing, UnlockError> {
        let sealed = commit.stored_key.clone().ok_or(UnlockError::NoKey)?;
        if sealed.to != self.secret.public() {
            return Err(UnlockError::OtherKey);
        }
        self.decrypt_stored_key(commit, &sealed).ok_or(UnlockError::Forged)
    }

    /// Decrypts a stored key, and with it the key ring of the commit. Returns `None` if either fails, or if the words
    /// have not vouched for that ring.
    fn decrypt_stored_key(&self, commit: &CommitBody, sealed: &EncryptedBox) -> Option<UnlockedRing> {
        let plaintext = self.secret.decrypt(sealed, &hpke_info(&commit.key_certificate)).ok()?;
        let StoredKey { key, name } = codec::decode("stored key", &plaintext).ok()?;
        let key_certificate = commit.key_certificate.clone();
        let wrapped = WrappedRing { key_certificate, ring: commit.ring.clone(), escrow: Vec::new() };
        let (_, ring) = wrapped.decrypt(&key).ok()?;
        if !self.vouches_for(&ring) {
            return None;
        }

        let first = ring.own.iter().min_by_key(|own| own.number)?;
        Some(UnlockedRing { name, origin: Hash::of(&first.secret), ring: OpenRing { ring: wrapped, key } })
    }

    /// Whether the `Binding` in the ring's domain record is this recovery key's MAC of the ring's first secret.
    fn vouches_for(&self, ring: &Ring) -> bool {
        let claimed = ring.domain.unverified_escrow().and_then(|escrow| escrow.binding);
        claimed.is_some() && claimed == self.binding_key.bind(&ring.domain.id, &ring.generations)
    }
}

/// HPKE's `info`.
fn hpke_info(key_certificate: &Signed) -> Vec<u8> {
    [&b"nuthatch v2 stored key"[..], &key_certificate.hash().0].concat()
}
