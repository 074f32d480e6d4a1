//! Escrow: the key to a client's key rings, encrypted to a public key whose private half is offline.
//!
//! Invariant: no signing key is escrowed. The escrow key can decrypt a client's backups, but cannot impersonate it.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::{
    codec::{
        self, DecodeError,
        extensions::Extensions,
        text::{TextError, TextFormat},
    },
    crypto::{
        encryption::{self, DecryptionKey, EncryptedBox},
        sign::{self, Signed, Signer},
    },
    format::{
        kit::{RingKey, WrappedRing},
        recovery_key::Binding,
    },
    ids::{ClusterId, DomainId, EncryptionKey, PublicKey},
};

/// The text form of an `EscrowKey`.
pub const KEY: TextFormat = TextFormat { what: "escrow key", prefix: "nuthatch-escrow-key-" };
/// One `KeyPart`.
pub const PART: TextFormat = TextFormat { what: "part of an escrow key", prefix: "nuthatch-escrow-part-" };
/// A `WrappedRing` on its way to the machine that is offline.
pub const REQUEST: TextFormat = TextFormat { what: "escrow request", prefix: "nuthatch-escrow-request-" };
/// An `OpenRing` on its way back.
pub const ANSWER: TextFormat = TextFormat { what: "key from escrow", prefix: "nuthatch-escrow-answer-" };

const WHAT: &str = "escrow";

/// The public half of an escrow key.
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Escrow {
    /// The cluster.
    pub cluster: ClusterId,
    /// The domain.
    pub domain: DomainId,
    /// The escrow key.
    pub key: EscrowKey,
    /// Extension fields.
    pub more: Extensions,
}

impl Escrow {
    /// The extension with the `Binding` of a recovery key. A program that skips it stores no key in its commits.
    const BINDING: u32 = 2;

    /// The binding, if this is a recovery key, which reads the storage without the cluster.
    pub fn binding(&self) -> Option<Binding> {
        self.more.read(WHAT, Self::BINDING).ok().flatten()
    }

    /// The same, as a recovery key with this binding.
    pub fn with_binding(mut self, binding: Binding) -> Self {
        self.more.set(Self::BINDING, &binding);
        self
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

impl EscrowKey {
    /// Wraps the ring key of a key certificate for this escrow key.
    pub fn wrap_ring_key(
        &self,
        key_certificate: &Signed,
        key: &RingKey,
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<EncryptedBox, DecodeError> {
        encryption::encrypt_to(&self.0, &hpke_info(key_certificate), &key.0, fill)
    }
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
