//! Ed25519 signatures over exact bytes, with domain separation.
//!
//! Invariant: the signed message is `len(context) ‖ context ‖ body`, so a signature is valid in only one context.

use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zeroize::Zeroize as _;

use crate::{
    codec::{self, DecodeError},
    crypto::encryption::DecryptionKey,
    ids::{EncryptionKey, Hash, PublicKey},
};

/// The domain separation string for one kind of signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SignatureContext(pub &'static str);

/// A converging record (`record`).
pub const RECORD: SignatureContext = SignatureContext("nuthatch v2 record");
/// The redemption of a token, by the token's own key.
pub const REDEMPTION: SignatureContext = SignatureContext("nuthatch v2 redemption");
/// A commit object, by the client's commit key.
pub const COMMIT: SignatureContext = SignatureContext("nuthatch v2 commit");
/// A client's key certificate, by its recovery kit (`format::kit`).
pub const KEY_CERTIFICATE: SignatureContext = SignatureContext("nuthatch v2 authority");
/// An index object, by its author.
pub const INDEX: SignatureContext = SignatureContext("nuthatch v2 index object");

/// The authorization to rebuild a lost ledger, by the root (`replicated::ledger`).
pub const CHARTER: SignatureContext = SignatureContext("nuthatch v2 charter");
/// The ledger's own backup, by the orchestrator that wrote it.
pub const LEDGER: SignatureContext = SignatureContext("nuthatch v2 ledger backup");
/// The cluster versions that an orchestrator supports, by that orchestrator (`replicated::cluster_version`).
pub const CLUSTER_VERSIONS: SignatureContext = SignatureContext("nuthatch v2 levels");

/// A clone's request to become a separate client, by its new TLS key.
pub const SEPARATION: SignatureContext = SignatureContext("nuthatch v2 separation");
/// A separating clone's new TLS key, by its old commit key.
pub const WARRANT: SignatureContext = SignatureContext("nuthatch v2 separation warrant");
/// A statement of the current time, by the root (`replicated::ledger`).
pub const TIME: SignatureContext = SignatureContext("nuthatch v2 time");
/// The next root key, by the previous one (`record::NextRoot`).
pub const NEXT_ROOT: SignatureContext = SignatureContext("nuthatch v2 next root");
/// A domain's escrow key, by the root (`format::escrow`).
pub const ESCROW: SignatureContext = SignatureContext("nuthatch v2 escrow");

/// A proof of possession of a recovery kit, by the kit.
pub const KIT_PROOF: SignatureContext = SignatureContext("nuthatch v2 kit proof");
/// The replacement of a client's keys, by its recovery kit.
pub const SUCCESSION: SignatureContext = SignatureContext("nuthatch v2 succession");
/// The next recovery kit, by the previous one (`format::kit`).
pub const NEXT_KIT: SignatureContext = SignatureContext("nuthatch v2 next kit");
/// A key ring deposit, by the client's commit key.
pub const DEPOSITION: SignatureContext = SignatureContext("nuthatch v2 deposition");
/// A change to a share, by the client's commit key.
pub const OFFER: SignatureContext = SignatureContext("nuthatch v2 offer");
/// The programs of a version, by the release key.
pub const RELEASE: SignatureContext = SignatureContext("nuthatch v2 release");
/// A change to the marks of snapshots, by an admin or the machine's owner.
pub const DISPOSITIONS: SignatureContext = SignatureContext("nuthatch v2 snapshot marks");
/// An instruction about pruning, by an admin.
pub const PRUNE: SignatureContext = SignatureContext("nuthatch v2 prune");
/// The admission of a reader, by a recovery kit or a recovery token.
pub const ADMISSION: SignatureContext = SignatureContext("nuthatch v2 admission");

/// An Ed25519 key that signs. Its bytes are wiped when it is dropped.
#[derive(Clone)]
pub struct Signer(SigningKey);

impl Signer {
    /// The key with these 32 secret bytes.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(SigningKey::from_bytes(seed))
    }

    /// The public half.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// The X25519 key pair that belongs to this one.
    pub fn decryption_key(&self) -> DecryptionKey {
        let mut scalar = self.0.to_scalar_bytes();
        let secret = DecryptionKey::from_scalar(&scalar);
        scalar.zeroize();
        secret
    }

    /// Signs `body` in a context.
    pub fn sign(&self, context: SignatureContext, body: &[u8]) -> Signature {
        Signature::from_bytes(self.0.sign(&signed_message(context, body)).to_bytes())
    }
}

impl std::fmt::Debug for Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Signer({})", self.public().short())
    }
}

/// An Ed25519 signature, in two halves because serde knows arrays up to 32.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Signature([u8; 32], [u8; 32]);

impl Signature {
    /// From the 64 bytes of RFC 8032.
    pub fn from_bytes(bytes: [u8; 64]) -> Self {
        let mut r = [0; 32];
        let mut s = [0; 32];
        r.copy_from_slice(&bytes[..32]);
        s.copy_from_slice(&bytes[32..]);
        Self(r, s)
    }

    /// The 64 bytes of RFC 8032.
    pub fn to_bytes(self) -> [u8; 64] {
        let mut bytes = [0; 64];
        bytes[..32].copy_from_slice(&self.0);
        bytes[32..].copy_from_slice(&self.1);
        bytes
    }
}

impl std::fmt::Debug for Signature {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Signature({:02x}{:02x}..)", self.0[0], self.0[1])
    }
}

/// The X25519 public key that belongs to an Ed25519 one: the same point in Montgomery form.
pub fn to_x25519(key: &PublicKey) -> Result<EncryptionKey, DecodeError> {
    let forged = |_| DecodeError::Forged { what: "public key", reason: "it is not an Ed25519 key" };
    let key = VerifyingKey::from_bytes(&key.0).map_err(forged)?;
    Ok(EncryptionKey(key.to_montgomery().to_bytes()))
}

fn signed_message(context: SignatureContext, body: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(1 + context.0.len() + body.len());
    message.push(context.0.len() as u8);
    message.extend_from_slice(context.0.as_bytes());
    message.extend_from_slice(body);
    message
}

/// Checks a signature strictly (RFC 8032, no small-order keys).
pub fn verify(
    what: &'static str,
    context: SignatureContext,
    key: &PublicKey,
    body: &[u8],
    signature: &Signature,
) -> Result<(), DecodeError> {
    let forged = |reason| DecodeError::Forged { what, reason };
    let key = VerifyingKey::from_bytes(&key.0).map_err(|_| forged("its author is not a valid public key"))?;
    let signature = ed25519_dalek::Signature::from_bytes(&signature.to_bytes());
    key.verify_strict(&signed_message(context, body), &signature).map_err(|_| forged("the signature does not match"))
}

/// A signed message with its author.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    /// The signer's public key.
    pub author: PublicKey,
    /// The signed bytes, exactly as they were signed.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    /// The author's signature over the body.
    pub signature: Signature,
}

impl Signed {
    /// Signs a body.
    pub fn new(signer: &Signer, context: SignatureContext, body: Vec<u8>) -> Self {
        let signature = signer.sign(context, &body);
        Self { author: signer.public(), body, signature }
    }

    /// Checks the signature, but not whether the author is authorized.
    pub fn verify(&self, what: &'static str, context: SignatureContext) -> Result<(), DecodeError> {
        verify(what, context, &self.author, &self.body, &self.signature)
    }

    /// Checks the signature and decodes the body.
    pub fn verify_and_decode<T: DeserializeOwned>(
        &self,
        what: &'static str,
        context: SignatureContext,
    ) -> Result<T, DecodeError> {
        self.verify(what, context)?;
        codec::decode(what, &self.body)
    }

    /// BLAKE3 of author and body, which identifies the message. It omits the signature, since an author can produce
    /// several valid signatures for one body.
    pub fn hash(&self) -> Hash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.author.0).update(&self.body);
        Hash(*hasher.finalize().as_bytes())
    }
}
