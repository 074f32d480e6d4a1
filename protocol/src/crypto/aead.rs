//! Ciphers for the contents of files.
//!
//! Invariant: callers never use the same key and nonce for two different payloads.

use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use super::encryption::TAG_LEN;

/// Length of a nonce.
pub const NONCE_LEN: usize = 12;

/// The AEAD that encrypts file contents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cipher {
    /// RFC 8439: fast everywhere.
    #[default]
    ChaCha20Poly1305,
    /// NIST SP 800-38D: faster where the processor has instructions for it, and slow where it has none.
    Aes256Gcm,
}

impl Cipher {
    /// The cipher's number in key derivation, which ensures that two ciphers never share a key.
    pub const fn suite(self) -> u8 {
        match self {
            Self::ChaCha20Poly1305 => 1,
            Self::Aes256Gcm => 2,
        }
    }

    fn keyed(self, key: &[u8; 32]) -> LessSafeKey {
        let algorithm = match self {
            Self::ChaCha20Poly1305 => &CHACHA20_POLY1305,
            Self::Aes256Gcm => &AES_256_GCM,
        };
        let key = UnboundKey::new(algorithm, key).unwrap_or_else(|_| unreachable!("both take a key of 32 bytes"));
        LessSafeKey::new(key)
    }

    /// Encrypts `payload` in place, and returns the tag for the caller to append.
    pub fn seal(self, key: &[u8; 32], nonce: [u8; NONCE_LEN], payload: &mut [u8]) -> [u8; TAG_LEN] {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let sealed = self.keyed(key).seal_in_place_separate_tag(nonce, Aad::empty(), payload);
        // Fails only for plaintexts of 64 GiB and more.
        let sealed = sealed.unwrap_or_else(|_| unreachable!("no object comes near 64 GiB"));
        let mut tag = [0; TAG_LEN];
        tag.copy_from_slice(sealed.as_ref());
        tag
    }

    /// Decrypts a payload and its trailing tag in place. Returns `None` if authentication fails.
    pub fn open<'a>(self, key: &[u8; 32], nonce: [u8; NONCE_LEN], sealed: &'a mut [u8]) -> Option<&'a mut [u8]> {
        self.keyed(key).open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), sealed).ok()
    }
}
