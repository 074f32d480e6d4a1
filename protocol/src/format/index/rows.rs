//! The rows of an index's tables.
//!
//! Invariant: the encoded keys of rows sort in the same order as the rows.

use serde::{Deserialize, Serialize};

use crate::{
    codec::DecodeError,
    format::{FieldReader, pack::PackTail},
    ids::{ChunkId, Hash, LeaseId, Sha256},
    names::ObjectName,
};

/// A row of a table: of fixed length, and found by its first bytes.
pub trait IndexRow: Copy + Ord + Send + Sync + 'static {
    /// The number of its kind of table.
    const KIND: u32;
    /// Length in bytes.
    const LEN: usize;
    /// The length of the lookup key with which the row begins.
    const KEY_LEN: usize;
    /// Whether this row may precede `next` in a table.
    fn is_before(&self, next: &Self) -> bool;
    /// Appends its bytes.
    fn write(&self, bytes: &mut Vec<u8>);
    /// Decodes a row. Returns `None` if the bytes are malformed.
    fn read(bytes: &[u8]) -> Option<Self>;
}

/// The location of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkRow {
    /// The chunk's id.
    pub id: ChunkId,
    /// The number of its pack.
    pub pack: u32,
    /// The offset of the encrypted chunk in the pack.
    pub offset: u32,
    /// Length of its encrypted bytes.
    pub len: u32,
}

impl IndexRow for ChunkRow {
    const KIND: u32 = 1;
    const LEN: usize = 32 + 3 * 4;
    const KEY_LEN: usize = 32;

    fn is_before(&self, next: &Self) -> bool {
        // A chunk may be in several packs.
        (self.id, self.pack) < (next.id, next.pack)
    }

    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.id.0);
        [self.pack, self.offset, self.len].iter().for_each(|field| bytes.extend_from_slice(&field.to_le_bytes()));
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut fields = FieldReader::new("row", bytes);
        let id = ChunkId(fields.array().ok()?);
        let row = Self { id, pack: fields.u32().ok()?, offset: fields.u32().ok()?, len: fields.u32().ok()? };
        fields.rest().is_empty().then_some(row)
    }
}

/// A pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackRow {
    /// Its name.
    pub name: ObjectName,
    /// Its length in bytes.
    pub len: u32,
    /// The length and hash of its table and trailer.
    pub tail: PackTail,
}

impl PackRow {
    /// The position of the table and trailer in the pack.
    pub fn tail_range(&self) -> std::ops::Range<u64> {
        self.len.saturating_sub(self.tail.len).into()..self.len.into()
    }
}

impl IndexRow for PackRow {
    const KIND: u32 = 2;
    const LEN: usize = NAME_LEN + 2 * 4 + 32;
    const KEY_LEN: usize = NAME_LEN;

    fn is_before(&self, next: &Self) -> bool {
        self.name < next.name
    }

    fn write(&self, bytes: &mut Vec<u8>) {
        write_name(&self.name, bytes);
        [self.len, self.tail.len].iter().for_each(|field| bytes.extend_from_slice(&field.to_le_bytes()));
        bytes.extend_from_slice(&self.tail.hash.0);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut fields = FieldReader::new("row", bytes);
        let name = read_name(&mut fields).ok()?;
        let len = fields.u32().ok()?;
        let tail_len = fields.u32().ok()?;
        let tail = PackTail { len: tail_len, hash: Hash(fields.array().ok()?) };
        fields.rest().is_empty().then_some(Self { name, len, tail })
    }
}

const NAME_LEN: usize = 4 + 8 + 32;

/// Encodes a name big-endian, so that the bytes sort like the name.
pub(super) fn write_name(name: &ObjectName, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(&name.lease.incarnation.to_be_bytes());
    bytes.extend_from_slice(&name.lease.index.to_be_bytes());
    bytes.extend_from_slice(&name.hash.0);
}

fn read_name(fields: &mut FieldReader<'_>) -> Result<ObjectName, DecodeError> {
    let incarnation = u32::from_be_bytes(fields.array()?);
    let lease = LeaseId { incarnation, index: u64::from_be_bytes(fields.array()?) };
    Ok(ObjectName { lease, hash: Sha256(fields.array()?) })
}
