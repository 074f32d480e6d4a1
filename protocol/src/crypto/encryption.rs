//! Encryption of secrets, to one holder's public key or with a shared symmetric key.
//!
//! To a public key: HPKE (RFC 9180) base mode, DHKEM(X25519, HKDF-SHA256), HKDF-SHA256, ChaCha20-Poly1305. Under a
//! symmetric key: ChaCha20-Poly1305 (RFC 8439).
//!
//! Invariant: a nonce is never reused with a symmetric key. Callers derive a key for each object, or number the nonces.

use std::convert::Infallible;

use chacha20poly1305::{AeadInOut as _, ChaCha20Poly1305, KeyInit as _};
use hpke::{
    Deserializable as _, Kem as _, OpModeR, OpModeS, Serializable as _, aead::ChaCha20Poly1305 as HpkeAead,
    kdf::HkdfSha256, kem::X25519HkdfSha256,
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

/// The only algorithm, yet: X25519, HKDF-SHA256 and ChaCha20-Poly1305.
const ALGORITHM: u32 = 1;

/// A message encrypted to one X25519 key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedBox {
    /// The algorithm's number. Only 1 is defined.
    pub algorithm: u32,
    /// The recipient's public key.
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
    let key = <X25519HkdfSha256 as hpke::Kem>::PublicKey::from_bytes(&to.0).map_err(refuse)?;
    let (encapsulated, ciphertext) = hpke::single_shot_seal_with_rng::<HpkeAead, HkdfSha256, X25519HkdfSha256>(
        &OpModeS::Base,
        &key,
        info,
        plaintext,
        &[],
        &mut RngAdapter(fill),
    )
    .map_err(refuse)?;
    Ok(EncryptedBox { algorithm: ALGORITHM, to: *to, encapsulated: encapsulated.to_bytes().to_vec(), ciphertext })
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
    private: <X25519HkdfSha256 as hpke::Kem>::PrivateKey,
    public: EncryptionKey,
}

impl DecryptionKey {
    /// The key pair that HPKE's `DeriveKeyPair` makes of this seed.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        let (private, public) = X25519HkdfSha256::derive_keypair(seed);
        Self { private, public: EncryptionKey(public.to_bytes().into()) }
    }

    /// The key pair with these 32 secret bytes, as RFC 7748 reads them.
    pub fn from_scalar(scalar: &[u8; 32]) -> Self {
        // Any 32 bytes are a private key: X25519 sets the bits that matter.
        let private = <X25519HkdfSha256 as hpke::Kem>::PrivateKey::from_bytes(scalar)
            .unwrap_or_else(|_| unreachable!("a private key of X25519 has 32 bytes"));
        let public = X25519HkdfSha256::sk_to_pk(&private);
        Self { private, public: EncryptionKey(public.to_bytes().into()) }
    }

    /// The public half.
    pub fn public(&self) -> EncryptionKey {
        self.public
    }

    /// Decrypts a box that was encrypted to this key with the same `info`.
    pub fn decrypt(&self, sealed: &EncryptedBox, info: &[u8]) -> Result<Zeroizing<Vec<u8>>, DecodeError> {
        const WHAT: &str = "encrypted message";
        if sealed.algorithm != ALGORITHM {
            return Err(DecodeError::UnknownKind { what: WHAT, number: sealed.algorithm });
        }
        let refuse = |_| DecodeError::Forged { what: WHAT, reason: "this key does not decrypt it" };
        let encapsulated =
            <X25519HkdfSha256 as hpke::Kem>::EncappedKey::from_bytes(&sealed.encapsulated).map_err(refuse)?;
        hpke::single_shot_open::<HpkeAead, HkdfSha256, X25519HkdfSha256>(
            &OpModeR::Base,
            &self.private,
            &encapsulated,
            info,
            &sealed.ciphertext,
            &[],
        )
        .map(Zeroizing::new)
        .map_err(refuse)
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
