//! Escrow: the key to a client's key rings, encrypted to a public key whose private half is offline.
//!
//! Invariant: nothing that signs is ever in it. Who has the escrow key reads a client's backups, and cannot act as it.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::{
    codec::{
        self, DecodeError,
        extensions::Extensions,
        text::{Text, TextError},
    },
    crypto::{
        encryption::{self, DecryptionKey, EncryptedBox},
        sign::{self, Signed, Signer},
    },
    format::kit::{RingKey, WrappedRing},
    ids::{ClusterId, DomainId, EncryptionKey, PublicKey},
};

/// The public half of an escrow key, as people hand it over.
pub const KEY: Text = Text { what: "escrow key", prefix: "nuthatch-escrow-key-" };
/// One `KeyPart`.
pub const PART: Text = Text { what: "part of an escrow key", prefix: "nuthatch-escrow-part-" };
/// A `WrappedRing` on its way to the machine that is offline.
pub const REQUEST: Text = Text { what: "escrow request", prefix: "nuthatch-escrow-request-" };
/// An `OpenRing` on its way back.
pub const ANSWER: Text = Text { what: "key from escrow", prefix: "nuthatch-escrow-answer-" };

const WHAT: &str = "escrow";

/// The public half of an escrow key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EscrowKey(pub EncryptionKey);

impl fmt::Display for EscrowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&KEY.write(1, self))
    }
}

impl FromStr for EscrowKey {
    type Err = TextError;
    fn from_str(text: &str) -> Result<Self, TextError> {
        KEY.read(text)
    }
}

/// What one person keeps of the private half: a share of its seed (Shamir, 1979), byte by byte in GF(256).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct KeyPart {
    /// Of which key.
    #[zeroize(skip)]
    pub key: EscrowKey,
    /// How many different ones it takes.
    pub needed: u8,
    /// Where the polynomials were evaluated, and the 32 values there.
    pub share: Vec<u8>,
}

/// The root's word that a domain's members are to seal to a key. No admin can say so: it opens backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Escrow {
    /// In which cluster.
    pub cluster: ClusterId,
    /// Whose members.
    pub domain: DomainId,
    /// To which key.
    pub key: EscrowKey,
    /// Room to grow.
    pub more: Extensions,
}

impl Escrow {
    /// Signs it with the root's key.
    pub fn sign(&self, root: &Signer) -> Signed {
        Signed::new(root, sign::ESCROW, codec::encode(self))
    }

    /// The key that this root has named for a domain.
    pub fn open(signed: &Signed, root: &PublicKey, domain: &DomainId) -> Result<EscrowKey, DecodeError> {
        let escrow: Self = signed.open(WHAT, sign::ESCROW)?;
        escrow.more.understood(WHAT, &[])?;
        match signed.author == *root && escrow.domain == *domain {
            true => Ok(escrow.key),
            false => {
                Err(DecodeError::Forged { what: WHAT, reason: "it is not signed by the root key for this domain" })
            }
        }
    }
}

/// A key ring, and the key that escrow had of it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRing {
    /// As it was left with the orchestrators.
    pub ring: WrappedRing,
    /// Opens it, and those in commits of the same authority.
    pub key: RingKey,
}

impl EscrowKey {
    /// Seals the key of the rings of this authority.
    pub fn seal(
        &self,
        authority: &Signed,
        key: &RingKey,
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<EncryptedBox, DecodeError> {
        encryption::seal_to(&self.0, &info(authority), &key.0, fill)
    }
}

impl OpenRing {
    /// Opens a ring with the private half of an escrow key. None if nothing in it is sealed to that.
    pub fn of(ring: WrappedRing, secret: &DecryptionKey) -> Option<Result<Self, DecodeError>> {
        let sealed = ring.escrow.iter().find(|sealed| sealed.to == secret.public())?;
        let key = secret.open(sealed, &info(&ring.authority)).and_then(|key| codec::decode::<RingKey>(WHAT, &key));
        Some(key.and_then(|key| ring.open(&key).map(|_| Self { ring, key })))
    }
}

/// HPKE's `info`.
fn info(authority: &Signed) -> Vec<u8> {
    [&b"nuthatch v2 escrow"[..], &authority.hash().0].concat()
}
