//! The framing and the encryption that all objects of format 1 share.
//!
//! An object starts with 8 magic bytes, the version, 3 zero bytes, and the length of the rest as a little-endian `u32`.

use protocol::{codec::DecodeError, crypto::encryption};
use repo::RepoError;

/// The length of the header of every object.
pub const HEADER_LEN: usize = 16;
/// The version with its three reserved bytes.
pub const VERSION: [u8; 4] = [1, 0, 0, 0];
/// The writer of format 1 never stored a longer object.
pub const OBJECT_BYTES_MAX: usize = 64 << 20;

/// Checks the header of a whole object and returns the bytes that follow it.
pub fn object_body<'a>(what: &'static str, magic: &[u8; 8], bytes: &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let mut rest = bytes;
    if take_field::<8>(what, &mut rest)? != *magic || take_field::<4>(what, &mut rest)? != VERSION {
        return Err(malformed(what, "it does not have the header of format 1"));
    }
    if u32::from_le_bytes(take_field(what, &mut rest)?) as usize != rest.len() {
        return Err(malformed(what, "its length differs from that in its header"));
    }
    Ok(rest)
}

/// Removes a field of `N` bytes from the front of `bytes`.
pub fn take_field<const N: usize>(what: &'static str, bytes: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (field, rest) = bytes.split_first_chunk().ok_or_else(|| malformed(what, "it ends too early"))?;
    *bytes = rest;
    Ok(*field)
}

/// Decrypts with ChaCha20-Poly1305. Format 1 uses each key for one message, so the nonce is zero.
pub fn decrypt(what: &'static str, key: &[u8; 32], encrypted: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut bytes = encrypted.to_vec();
    encryption::open_in_place(what, key, &[0; 12], b"", &mut bytes)?;
    Ok(bytes)
}

/// The error for bytes that no writer produces.
pub fn malformed(what: &'static str, reason: &str) -> DecodeError {
    DecodeError::Malformed { what, reason: reason.into() }
}

/// The error for a stored object that fails a check.
pub fn damaged(object: &str, error: DecodeError) -> RepoError {
    RepoError::corrupt(format!("{object} is damaged: {error}"))
}

/// Lower-case hexadecimal digits, as in the names of objects.
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}
