//! Escrow: the key to a client's key rings, encrypted to a public key whose private half is offline.
//!
//! Invariant: no signing key is escrowed. The escrow key can decrypt a client's backups, but cannot impersonate it.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::{
    codec::{
        self, DecodeError,
        extensions::{Extensible, Extensions},
        text::{TextError, TextFormat},
    },
    crypto::{
        encryption::{self, DecryptionKey, EncryptedBox, HybridKey},
        sign::{self, Signed, Signer},
    },
    format::{
        kit::{RingKey, WrappedRing},
        recovery_key::Binding,
    },
    ids::{ClusterId, DomainId, EncryptionKey, PublicKey},
    time::UnixMillis,
};

/// The text form of an `EscrowKey` (version 1), or of one with its hybrid key (version 2).
pub const KEY: TextFormat = TextFormat { what: "escrow key", prefix: "nuthatch-escrow-key-" };
/// One `KeyPart`.
pub const PART: TextFormat = TextFormat { what: "part of an escrow key", prefix: "nuthatch-escrow-part-" };
/// A `WrappedRing` on its way to the machine that is offline.
pub const REQUEST: TextFormat = TextFormat { what: "escrow request", prefix: "nuthatch-escrow-request-" };
/// An `OpenRing` on its way back.
pub const ANSWER: TextFormat = TextFormat { what: "key from escrow", prefix: "nuthatch-escrow-answer-" };

const WHAT: &str = "escrow";

/// The public X25519 half of an escrow key. It also names the key in consents, ledgers and messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EscrowKey(pub EncryptionKey);

impl fmt::Display for EscrowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&KEY.encode(1, self))
    }
}

impl FromStr for EscrowKey {
    type Err = TextError;
    fn from_str(text: &str) -> Result<Self, TextError> {
        KEY.read(text)
    }
}

/// The public keys to which machines encrypt their ring keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EscrowRecipient {
    /// The escrow key.
    pub key: EscrowKey,
    /// Its hybrid key. Old terms have none.
    pub hybrid: Option<HybridKey>,
}

impl EscrowRecipient {
    /// The public halves of a private escrow key.
    pub fn of(secret: &DecryptionKey) -> Self {
        Self { key: EscrowKey(secret.public()), hybrid: secret.hybrid_public() }
    }

    /// Wraps the ring key of a key certificate for this recipient.
    pub fn wrap_ring_key(
        &self,
        key_certificate: &Signed,
        key: &RingKey,
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<EncryptedBox, DecodeError> {
        self.encrypt(&hpke_info(key_certificate), &key.0, fill)
    }

    /// Makes a hybrid box if there is a hybrid key, and otherwise an X25519 box.
    pub(super) fn encrypt(
        &self,
        info: &[u8],
        plaintext: &[u8],
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<EncryptedBox, DecodeError> {
        match &self.hybrid {
            Some(hybrid) => encryption::encrypt_to_hybrid(&self.key.0, hybrid, info, plaintext, fill),
            None => encryption::encrypt_to(&self.key.0, info, plaintext, fill),
        }
    }
}

impl From<EscrowKey> for EscrowRecipient {
    fn from(key: EscrowKey) -> Self {
        Self { key, hybrid: None }
    }
}

impl fmt::Display for EscrowRecipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hybrid {
            Some(hybrid) => f.write_str(&KEY.encode(2, &(self.key, hybrid))),
            None => fmt::Display::fmt(&self.key, f),
        }
    }
}

impl FromStr for EscrowRecipient {
    type Err = TextError;
    fn from_str(text: &str) -> Result<Self, TextError> {
        match KEY.decode_versioned(text)? {
            (1, body) => KEY.decode::<EscrowKey>(&body).map(Self::from),
            (2, body) => KEY.decode(&body).map(|(key, hybrid)| Self { key, hybrid: Some(hybrid) }),
            (version, _) => Err(TextError::UnknownVersion(KEY, version)),
        }
    }
}

/// One person's share of the private key's seed (Shamir, 1979), split byte by byte in GF(256).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct KeyPart {
    /// The public key that it belongs to.
    #[zeroize(skip)]
    pub key: EscrowKey,
    /// The number of distinct shares that recover the key.
    pub needed: u8,
    /// The x coordinate, followed by the values of the 32 polynomials there.
    pub share: Vec<u8>,
}

/// Names a domain's escrow key. It needs the root's signature, not an admin's, because that key decrypts backups.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct Escrow {
    /// The cluster.
    pub cluster: ClusterId,
    /// The domain.
    pub domain: DomainId,
    /// The escrow key.
    pub key: EscrowKey,
    /// The binding, if this is a recovery key, which reads the storage without the cluster.
    #[tag(2)]
    pub binding: Option<Binding>,
    /// The key that makes its boxes resist a quantum computer.
    #[tag(4)]
    pub hybrid: Option<HybridKey>,
    /// The time at which these terms were set. It orders the terms of one domain.
    #[tag(6)]
    pub set_at: UnixMillis,
    /// The other extensions.
    pub more: Extensions,
}

impl Escrow {
    /// The keys to encrypt to.
    pub fn recipient(&self) -> EscrowRecipient {
        EscrowRecipient { key: self.key, hybrid: self.hybrid.clone() }
    }

    /// Whether its boxes resist a quantum computer.
    pub fn is_hybrid(&self) -> bool {
        self.hybrid.is_some()
    }

    /// Signs it with the root's key.
    pub fn sign(&self, root: &Signer) -> Signed {
        Signed::new(root, sign::ESCROW, codec::encode(self))
    }

    /// Decodes it, and checks that this root has signed it for this domain.
    pub fn verify(signed: &Signed, root: &PublicKey, domain: &DomainId) -> Result<Self, DecodeError> {
        let escrow: Self = signed.verify_and_decode(WHAT, sign::ESCROW)?;
        escrow.more.check_critical(WHAT, &[])?;
        if signed.author == *root && escrow.domain == *domain {
            Ok(escrow)
        } else {
            Err(DecodeError::Forged { what: WHAT, reason: "it is not signed by the root key for this domain" })
        }
    }
}

/// A key ring with its key, recovered from escrow.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRing {
    /// The ring as it was deposited with the orchestrators.
    pub ring: WrappedRing,
    /// Decrypts this ring, and the rings in commits under the same key certificate.
    pub key: RingKey,
}

impl OpenRing {
    /// Recovers a ring's key with a private escrow key. Returns `None` if the ring has no box for that key.
    pub fn from_escrow(ring: WrappedRing, secret: &DecryptionKey) -> Option<Result<Self, DecodeError>> {
        let sealed = ring.escrow.iter().find(|sealed| sealed.to == secret.public())?;
        let key = secret
            .decrypt(sealed, &hpke_info(&ring.key_certificate))
            .and_then(|key| codec::decode::<RingKey>(WHAT, &key));
        Some(key.and_then(|key| ring.decrypt(&key).map(|_| Self { ring, key })))
    }
}

/// HPKE's `info`.
fn hpke_info(key_certificate: &Signed) -> Vec<u8> {
    [&b"nuthatch v2 escrow"[..], &key_certificate.hash().0].concat()
}
