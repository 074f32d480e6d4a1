//! Encryption of secrets, to one holder's public key or with a shared symmetric key.
//!
//! To a public key: HPKE (RFC 9180) base mode, DHKEM(X25519, HKDF-SHA256), HKDF-SHA256, ChaCha20-Poly1305. A hybrid box
//! encrypts that result again, with X-Wing (ML-KEM-768 and X25519) as the KEM, and so resists a quantum computer. Under
//! a symmetric key: ChaCha20-Poly1305 (RFC 8439).
//!
//! Invariant: a hybrid box opens only with both private keys. A machine consents to an X25519 key, and cannot check
//! that a hybrid key belongs to it, so whoever names the hybrid key must gain nothing by naming their own.
//!
//! Invariant: a nonce is never reused with a symmetric key. Callers derive a key for each object, or number the nonces.

use std::convert::Infallible;

use chacha20poly1305::{AeadInOut as _, ChaCha20Poly1305, KeyInit as _};
use hpke::{
    Deserializable as _, HpkeError, Kem, OpModeR, OpModeS, Serializable as _,
    aead::ChaCha20Poly1305 as HpkeAead,
    kdf::HkdfSha256,
    kem::{X25519HkdfSha256, XWing},
};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{
    codec::{self, DecodeError, blob::Blob},
    crypto::siv,
    ids::EncryptionKey,
};

/// Length of the authentication tag.
pub const TAG_LEN: usize = 16;

/// The algorithm of a box that is encrypted to an X25519 key alone.
pub const X25519: u32 = 1;
/// The algorithm of a box that is encrypted to an X25519 key, and then to a `HybridKey`.
pub const HYBRID: u32 = 2;
/// The length of HPKE's encapsulated key with X25519.
const X25519_ENCAPSULATED_LEN: usize = 32;

/// A public X-Wing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HybridKey(pub Blob);

impl HybridKey {
    /// Its length: the ML-KEM-768 key, and then the X25519 key.
    pub const LEN: usize = 1184 + 32;
}

/// A message encrypted to one recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedBox {
    /// The algorithm's number: 1 for X25519, or 2 for a hybrid box.
    pub algorithm: u32,
    /// The recipient's public X25519 key.
    pub to: EncryptionKey,
    /// HPKE's encapsulated key.
    #[serde(with = "serde_bytes")]
    pub encapsulated: Vec<u8>,
    /// Ciphertext and tag.
    #[serde(with = "serde_bytes")]
    pub ciphertext: Vec<u8>,
}

/// Adapts the caller's source of randomness for `hpke`.
struct RngAdapter<'a>(&'a mut dyn FnMut(&mut [u8]));

impl rand_core::TryRng for RngAdapter<'_> {
    type Error = Infallible;
    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        let mut bytes = [0; 4];
        (self.0)(&mut bytes);
        Ok(u32::from_le_bytes(bytes))
    }
    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let mut bytes = [0; 8];
        (self.0)(&mut bytes);
        Ok(u64::from_le_bytes(bytes))
    }
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        (self.0)(bytes);
        Ok(())
    }
}

impl rand_core::TryCryptoRng for RngAdapter<'_> {}

/// Encrypts `plaintext` to `to`, with randomness from `fill`. Decryption needs the same context string `info`.
pub fn encrypt_to(
    to: &EncryptionKey,
    info: &[u8],
    plaintext: &[u8],
    fill: &mut dyn FnMut(&mut [u8]),
) -> Result<EncryptedBox, DecodeError> {
    let refuse = |_| DecodeError::Malformed { what: "encryption key", reason: "not a usable X25519 key".into() };
    let (encapsulated, ciphertext) = hpke_seal::<X25519HkdfSha256>(&to.0, info, plaintext, fill).map_err(refuse)?;
    Ok(EncryptedBox { algorithm: X25519, to: *to, encapsulated, ciphertext })
}

/// Like [`encrypt_to`], but encrypts the result again, to `hybrid`.
pub fn encrypt_to_hybrid(
    to: &EncryptionKey,
    hybrid: &HybridKey,
    info: &[u8],
    plaintext: &[u8],
    fill: &mut dyn FnMut(&mut [u8]),
) -> Result<EncryptedBox, DecodeError> {
    let refuse = |_| DecodeError::Malformed { what: "encryption key", reason: "not a usable X-Wing key".into() };
    let inner = encrypt_to(to, info, plaintext, fill)?;
    let inner = [inner.encapsulated, inner.ciphertext].concat();
    let (encapsulated, ciphertext) = hpke_seal::<XWing>(&hybrid.0.0, info, &inner, fill).map_err(refuse)?;
    Ok(EncryptedBox { algorithm: HYBRID, to: *to, encapsulated, ciphertext })
}

/// Returns the encapsulated key and the ciphertext.
fn hpke_seal<K: Kem>(
    public_key: &[u8],
    info: &[u8],
    plaintext: &[u8],
    fill: &mut dyn FnMut(&mut [u8]),
) -> Result<(Vec<u8>, Vec<u8>), HpkeError> {
    let (encapsulated, ciphertext) = hpke::single_shot_seal_with_rng::<HpkeAead, HkdfSha256, K>(
        &OpModeS::Base,
        &K::PublicKey::from_bytes(public_key)?,
        info,
        plaintext,
        &[],
        &mut RngAdapter(fill),
    )?;
    Ok((encapsulated.to_bytes().to_vec(), ciphertext))
}

fn hpke_open<K: Kem>(key: &K::PrivateKey, encapsulated: &[u8], info: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
    let encapsulated = K::EncappedKey::from_bytes(encapsulated).ok()?;
    hpke::single_shot_open::<HpkeAead, HkdfSha256, K>(&OpModeR::Base, key, &encapsulated, info, ciphertext, &[]).ok()
}

/// A message for several recipients, encrypted once with a random key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedToMany {
    /// The random key, wrapped for each recipient.
    pub boxes: Vec<EncryptedBox>,
    /// The message, encrypted with `siv`.
    pub ciphertext: Blob,
}

impl EncryptedToMany {
    const WHAT: &str = "encrypted secret";

    /// Like [`encrypt_to`], for several recipients.
    pub fn encrypt(
        to: &[EncryptionKey],
        info: &[u8],
        plaintext: &[u8],
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<Self, DecodeError> {
        let mut key = Zeroizing::new([0; 32]);
        fill(&mut *key);
        let boxes = to.iter().map(|to| encrypt_to(to, info, &*key, fill)).collect::<Result<_, _>>()?;
        Ok(Self { boxes, ciphertext: Blob(siv::seal(&key, info, plaintext)) })
    }

    /// Decrypts the message with one recipient's key.
    pub fn decrypt(&self, secret: &DecryptionKey, info: &[u8]) -> Result<Zeroizing<Vec<u8>>, DecodeError> {
        let own = self.boxes.iter().find(|sealed| sealed.to == secret.public);
        let own = own.ok_or(DecodeError::Forged { what: Self::WHAT, reason: "it is encrypted to other keys" })?;
        let key: Zeroizing<[u8; 32]> = Zeroizing::new(codec::decode(Self::WHAT, &secret.decrypt(own, info)?)?);
        siv::open(Self::WHAT, &key, info, &self.ciphertext.0).map(Zeroizing::new)
    }
}

/// The private half of an `EncryptionKey`.
pub struct DecryptionKey {
    private: <X25519HkdfSha256 as Kem>::PrivateKey,
    public: EncryptionKey,
    /// The private X-Wing key. It is expanded only when it is needed, because most keys never open a hybrid box.
    hybrid_seed: Option<Zeroizing<[u8; 32]>>,
}

impl DecryptionKey {
    /// The key pair that HPKE's `DeriveKeyPair` makes of this seed, and the hybrid key that is derived from it.
    ///
    /// Both derivations are one-way, so the private X25519 key reveals nothing about the hybrid key.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        let (private, public) = X25519HkdfSha256::derive_keypair(seed);
        let hybrid_seed = Zeroizing::new(blake3::derive_key("nuthatch v2 hybrid key", seed));
        Self { private, public: EncryptionKey(public.to_bytes().into()), hybrid_seed: Some(hybrid_seed) }
    }

    /// The key pair with these 32 secret bytes, as RFC 7748 reads them. It has no hybrid key.
    pub fn from_scalar(scalar: &[u8; 32]) -> Self {
        // Any 32 bytes are a private key: X25519 sets the bits that matter.
        let private = <X25519HkdfSha256 as Kem>::PrivateKey::from_bytes(scalar)
            .unwrap_or_else(|_| unreachable!("a private key of X25519 has 32 bytes"));
        let public = X25519HkdfSha256::sk_to_pk(&private);
        Self { private, public: EncryptionKey(public.to_bytes().into()), hybrid_seed: None }
    }

    /// The public half.
    pub fn public(&self) -> EncryptionKey {
        self.public
    }

    /// The public half of the hybrid key, if there is one.
    pub fn hybrid_public(&self) -> Option<HybridKey> {
        let public = XWing::sk_to_pk(&self.hybrid_private()?);
        Some(HybridKey(Blob(public.to_bytes().to_vec())))
    }

    fn hybrid_private(&self) -> Option<<XWing as Kem>::PrivateKey> {
        <XWing as Kem>::PrivateKey::from_bytes(self.hybrid_seed.as_ref()?.as_slice()).ok()
    }

    /// Decrypts a box that was encrypted to this key with the same `info`.
    pub fn decrypt(&self, sealed: &EncryptedBox, info: &[u8]) -> Result<Zeroizing<Vec<u8>>, DecodeError> {
        const WHAT: &str = "encrypted message";
        let plaintext = match sealed.algorithm {
            X25519 => hpke_open::<X25519HkdfSha256>(&self.private, &sealed.encapsulated, info, &sealed.ciphertext),
            HYBRID => self.decrypt_hybrid(sealed, info),
            number => return Err(DecodeError::UnknownKind { what: WHAT, number }),
        };
        plaintext.map(Zeroizing::new).ok_or(DecodeError::Forged { what: WHAT, reason: "this key does not decrypt it" })
    }

    fn decrypt_hybrid(&self, sealed: &EncryptedBox, info: &[u8]) -> Option<Vec<u8>> {
        let inner = hpke_open::<XWing>(&self.hybrid_private()?, &sealed.encapsulated, info, &sealed.ciphertext)?;
        let (encapsulated, ciphertext) = inner.split_at_checked(X25519_ENCAPSULATED_LEN)?;
        hpke_open::<X25519HkdfSha256>(&self.private, encapsulated, info, ciphertext)
    }
}

/// A 96-bit counter nonce, for keys that encrypt a numbered sequence.
pub fn counter_nonce(number: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_be_bytes());
    nonce
}

/// Encrypts `buffer` in place with a symmetric key, and appends the tag.
pub fn seal_in_place(key: &[u8; 32], nonce: &[u8; 12], associated: &[u8], buffer: &mut Vec<u8>) {
    // Fails only for plaintexts of 256 GiB and more.
    ChaCha20Poly1305::new(key.into())
        .encrypt_in_place(nonce.into(), associated, buffer)
        .unwrap_or_else(|_| unreachable!("no object comes near the 256 GiB that ChaCha20-Poly1305 can seal"));
}

/// Decrypts `buffer` in place.
pub fn open_in_place(
    what: &'static str,
    key: &[u8; 32],
    nonce: &[u8; 12],
    associated: &[u8],
    buffer: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    ChaCha20Poly1305::new(key.into())
        .decrypt_in_place(nonce.into(), associated, buffer)
        .map_err(|_| DecodeError::Forged { what, reason: "it is damaged, or was encrypted with another key" })
}
