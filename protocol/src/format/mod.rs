//! On-storage formats, version 2. `FORMAT.md` is the reference.
//!
//! Invariant: every object starts with a header of
//! magic, version and length; what does not match is a named error and never
//! read some other way. Nothing here recurses, and what is allocated while
//! decoding is bounded by the length of the bytes at hand.

pub mod address;
pub mod chunk;
pub mod commit;
pub mod content;
pub mod deleted;
pub mod escrow;
pub mod filter;
pub mod guest;
pub mod index;
pub mod keys;
pub mod kit;
pub mod ledger;
pub mod list;
pub mod manifest;
pub mod marker;
pub mod moved;
pub mod node;
pub mod pack;
pub mod platform;
pub mod pruned;
pub mod reading;
pub mod recovery_key;
pub mod split;
pub mod tree;

use crate::codec::DecodeError;

/// The version that this program writes, and the newest that it reads.
pub const VERSION: u8 = 2;
/// Length of the header of every object.
pub const HEADER_LEN: usize = 16;

/// Identifies a kind of object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Magic {
    /// The first eight bytes.
    pub bytes: &'static [u8; 8],
    /// The name in error messages.
    pub name: &'static str,
}

/// Starts an object: a header whose length is filled in by [`finish`].
pub fn begin(magic: Magic, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_LEN + capacity);
    bytes.extend_from_slice(magic.bytes);
    bytes.extend_from_slice(&[VERSION, 0, 0, 0, 0, 0, 0, 0]);
    bytes
}

/// Fills in the length of an object that [`begin`] started. Objects are far
/// below 4 GiB (`limits::OBJECT_BYTES_MAX`).
pub fn finish(bytes: &mut [u8]) {
    let len = u32::try_from(bytes.len() - HEADER_LEN).unwrap_or(u32::MAX);
    bytes[12..HEADER_LEN].copy_from_slice(&len.to_le_bytes());
}

/// Checks the header of the first bytes of an object and returns the length that
/// follows it.
pub fn check_header(magic: Magic, bytes: &[u8]) -> Result<usize, DecodeError> {
    let what = magic.name;
    let mut fields = FieldReader::new(what, bytes);
    if fields.take(8)? != magic.bytes {
        return Err(DecodeError::Malformed { what, reason: "it does not start with its magic bytes".into() });
    }
    match fields.take(4)? {
        [VERSION, 0, 0, 0] => Ok(fields.u32()? as usize),
        [VERSION, ..] => Err(DecodeError::Malformed { what, reason: "its reserved bytes are not zero".into() }),
        [version, ..] => Err(version_error(what, *version)),
        [] => Err(fields.truncated_error()),
    }
}

/// The error for a version other than [`VERSION`].
fn version_error(what: &'static str, found: u8) -> DecodeError {
    match found {
        1 => DecodeError::Draft { what },
        _ => DecodeError::UnknownVersion { what, found, known: VERSION },
    }
}

/// Checks the header of a whole object and returns what follows it.
pub fn body(magic: Magic, bytes: &[u8]) -> Result<&[u8], DecodeError> {
    let len = check_header(magic, bytes)?;
    let rest = &bytes[HEADER_LEN..];
    match rest.len().checked_sub(len) {
        Some(0) => Ok(rest),
        Some(extra) => Err(DecodeError::Trailing { what: magic.name, extra }),
        None => Err(DecodeError::Malformed {
            what: magic.name,
            reason: format!("its header announces {} bytes, but {} are present", len, rest.len()),
        }),
    }
}

/// Reads fixed-width fields, little-endian, front to back.
pub(crate) struct FieldReader<'a> {
    what: &'static str,
    rest: &'a [u8],
}

impl<'a> FieldReader<'a> {
    pub(crate) fn new(what: &'static str, bytes: &'a [u8]) -> Self {
        Self { what, rest: bytes }
    }

    fn truncated_error(&self) -> DecodeError {
        DecodeError::Malformed { what: self.what, reason: "it ends too early".into() }
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or_else(|| self.truncated_error())?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub(crate) fn rest(self) -> &'a [u8] {
        self.rest
    }
}
