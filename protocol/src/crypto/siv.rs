//! Deterministic encryption (SIV): equal plaintexts give equal ciphertexts, and nothing else is revealed.
//!
//! The construction is SIV (Rogaway and Shrimpton 2006) built from BLAKE3: a keyed hash of the plaintext is the tag,
//! and the tag selects the key stream.
//!
//! Invariant: decryption recomputes the tag, so no ciphertext is valid under two keys (key commitment).

use crate::{codec::DecodeError, kernels};

/// Length of a tag.
pub const TAG_LEN: usize = 32;
/// Bytes of the key stream that are made at a time.
const STREAM_BYTES: usize = 16 << 10;

struct Keys {
    tag: [u8; 32],
    stream: [u8; 32],
}

impl Keys {
    fn derive(key: &[u8; 32]) -> Self {
        let mut keys = [[0; 32]; 2];
        blake3::Hasher::new_derive_key("nuthatch v2 siv").update(key).finalize_xof().fill(keys.as_flattened_mut());
        let [tag, stream] = keys;
        Self { tag, stream }
    }

    fn tag(&self, associated: &[u8], plain: &[u8]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.tag);
        hasher.update(&(associated.len() as u64).to_le_bytes()).update(associated).update(plain).finalize()
    }

    /// XORs the key stream into `bytes`, which both encrypts and decrypts.
    fn apply_keystream(&self, tag: &[u8; TAG_LEN], bytes: &mut [u8]) {
        let mut stream = blake3::Hasher::new_keyed(&self.stream).update(tag).finalize_xof();
        let mut buffer = vec![0; bytes.len().min(STREAM_BYTES)];
        for piece in bytes.chunks_mut(STREAM_BYTES) {
            stream.fill(&mut buffer[..piece.len()]);
            kernels::xor(piece, &buffer);
        }
    }
}

/// Encrypts `bytes` in place, and returns the tag that must be stored with them.
pub fn seal_in_place(key: &[u8; 32], associated: &[u8], bytes: &mut [u8]) -> [u8; TAG_LEN] {
    let keys = Keys::derive(key);
    let tag = *keys.tag(associated, bytes).as_bytes();
    keys.apply_keystream(&tag, bytes);
    tag
}

/// Decrypts `bytes` in place. They are zeroed if authentication fails.
pub fn open_in_place(
    what: &'static str,
    key: &[u8; 32],
    associated: &[u8],
    tag: &[u8; TAG_LEN],
    bytes: &mut [u8],
) -> Result<(), DecodeError> {
    let keys = Keys::derive(key);
    keys.apply_keystream(tag, bytes);
    // Compared in constant time.
    if keys.tag(associated, bytes) == *tag {
        return Ok(());
    }
    bytes.fill(0);
    Err(DecodeError::Forged { what, reason: "it is damaged, or was encrypted with another key" })
}

/// Encrypts `plain`, and returns `tag ‖ ciphertext`.
pub fn seal(key: &[u8; 32], associated: &[u8], plain: &[u8]) -> Vec<u8> {
    let mut sealed = Vec::with_capacity(TAG_LEN + plain.len());
    sealed.extend_from_slice(&[0; TAG_LEN]);
    sealed.extend_from_slice(plain);
    let tag = seal_in_place(key, associated, &mut sealed[TAG_LEN..]);
    sealed[..TAG_LEN].copy_from_slice(&tag);
    sealed
}

/// Decrypts the first `N` bytes without authenticating them. Trust them only after [`open`] has succeeded.
pub fn peek_unauthenticated<const N: usize>(key: &[u8; 32], sealed: &[u8]) -> Option<[u8; N]> {
    let (tag, sealed) = sealed.split_first_chunk()?;
    let mut start = *sealed.first_chunk()?;
    Keys::derive(key).apply_keystream(tag, &mut start);
    Some(start)
}

/// Decrypts the output of [`seal`].
pub fn open(what: &'static str, key: &[u8; 32], associated: &[u8], sealed: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let (tag, sealed) = sealed
        .split_first_chunk()
        .ok_or_else(|| DecodeError::Malformed { what, reason: "it is shorter than its tag".into() })?;
    let mut plain = sealed.to_vec();
    open_in_place(what, key, associated, tag, &mut plain).map(|()| plain)
}
