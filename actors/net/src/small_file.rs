//! Checksummed small files in a node's data directory, such as its keys and its cluster membership.
//!
//! `version ‖ postcard ‖ BLAKE3 of all before (32 bytes)`. Invariant: a corrupt file gives an error that names it, and
//! never yields different keys.

use std::io;

use env::Disk;
use protocol::{
    codec::{self, DecodeError},
    failure::Failure,
};
use serde::{Serialize, de::DeserializeOwned};
use zeroize::{Zeroize, Zeroizing};

const VERSION: u8 = 2;
/// The version of files whose format has changed.
const NEXT_VERSION: u8 = 3;
const CHECKSUM_LEN: usize = 32;

/// Replaces a file. Intermediate buffers are zeroed, because they may hold keys.
pub fn write<T: Serialize>(disk: &dyn Disk, name: &str, value: &T) -> Result<(), Failure> {
    write_with_version(disk, name, VERSION, value)
}

/// Like `write`, for a file in its newer format.
pub fn write_new_format<T: Serialize>(disk: &dyn Disk, name: &str, value: &T) -> Result<(), Failure> {
    write_with_version(disk, name, NEXT_VERSION, value)
}

fn write_with_version<T: Serialize>(disk: &dyn Disk, name: &str, version: u8, value: &T) -> Result<(), Failure> {
    let mut body = codec::encode(value);
    let mut bytes = Zeroizing::new(Vec::with_capacity(1 + body.len() + CHECKSUM_LEN));
    bytes.push(version);
    bytes.extend_from_slice(&body);
    body.zeroize();
    let checksum = blake3::hash(&bytes);
    bytes.extend_from_slice(checksum.as_bytes());
    disk.replace(name, &bytes).map_err(|error| disk_failure("write", disk, &error))
}

/// Reads a file; None if there is none.
pub fn read<T: DeserializeOwned>(disk: &dyn Disk, name: &'static str) -> Result<Option<T>, Failure> {
    read_and_verify(disk, name, VERSION, |_, body| codec::decode(name, body))
}

/// Reads a file that may still be in its `Previous` format, and converts that. Returns `None` if there is no file.
pub fn read_either_format<T, Previous>(disk: &dyn Disk, name: &'static str) -> Result<Option<T>, Failure>
where
    T: DeserializeOwned,
    Previous: DeserializeOwned + Into<T>,
{
    read_and_verify(disk, name, NEXT_VERSION, |version, body| match version {
        NEXT_VERSION => codec::decode(name, body),
        _ => codec::decode::<Previous>(name, body).map(Into::into),
    })
}

/// Reads a file, verifies its checksum, and passes its version and body to `decode`. `known` is the newest version that
/// the caller can decode. Returns `None` if there is no file.
fn read_and_verify<T>(
    disk: &dyn Disk,
    name: &'static str,
    known: u8,
    decode: impl FnOnce(u8, &[u8]) -> Result<T, DecodeError>,
) -> Result<Option<T>, Failure> {
    let bytes = match disk.read(name) {
        Ok(bytes) => Zeroizing::new(bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(disk_failure("read", disk, &error)),
    };
    let damaged =
        || Failure::corrupt(format!("the file {name} in {} is damaged: restore it from a copy", disk.location()));
    let (content, checksum) = bytes.split_at_checked(bytes.len().wrapping_sub(CHECKSUM_LEN)).ok_or_else(damaged)?;
    if blake3::hash(content).as_bytes() != checksum {
        return Err(damaged());
    }
    match content.split_first() {
        Some((&found, body)) if (VERSION..=known).contains(&found) => Ok(Some(decode(found, body)?)),
        Some((1, _)) => Err(Failure::corrupt(format!(
            "the file {name} in {} is in format 1, which predates the first release: move that directory aside and keep \
             it, set up this machine again, and import a client's snapshots with `nuthatch import nuthatch-v1`",
            disk.location()
        ))),
        Some((&found, _)) => Err(DecodeError::UnknownVersion { what: name, found, known }.into()),
        None => Err(damaged()),
    }
}

/// A failure of the node's own data directory.
pub fn disk_failure(verb: &str, disk: &dyn Disk, error: &io::Error) -> Failure {
    Failure::internal(format!("cannot {verb} the data directory {}: {error}", disk.location()))
}
