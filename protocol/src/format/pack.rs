//! Packs: encrypted chunks back to back, followed by their encrypted table of contents.
//!
//! `header ‖ encrypted chunks ‖ encrypted table ‖ trailer`. The table has a row of chunk id and length for each
//! chunk, in order, encrypted under the domain's index key. Table and trailer are the pack's tail; an index
//! knows its hash.
//!
//! Invariant: the chunks of a pack lie without gaps, so the table alone says
//! where each is, and the pack can be read front to back without any key.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::siv,
    format::{
        self, FieldReader, HEADER_LEN, Magic, VERSION,
        keys::{self, IndexKeys},
    },
    ids::{ChunkId, Hash},
    limits,
};

const MAGIC: Magic = Magic { bytes: b"nuthpack", name: "pack" };
const MAGIC_END: &[u8; 8] = b"kcaphtun";
const ROW_LEN: usize = 32 + 4;
/// Length of the trailer in bytes.
pub const TRAILER_LEN: usize = 24;
/// Enough for the tail of most packs: the table of 1,800 chunks.
pub const TAIL_LEN_USUAL: u64 = 64 << 10;

/// One chunk in a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackedChunk {
    /// The chunk's id.
    pub id: ChunkId,
    /// The offset of the encrypted chunk in the pack.
    pub offset: u32,
    /// Length of its encrypted bytes.
    pub len: u32,
}

/// The last bytes of a pack: its encrypted table of contents, and the trailer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackTail {
    /// Their length.
    pub len: u32,
    /// Their hash.
    pub hash: Hash,
}

impl PackTail {
    /// The length fits in a `u32`, because object sizes are bounded.
    fn of(bytes: &[u8]) -> Self {
        Self { len: bytes.len() as u32, hash: Hash(*blake3::hash(bytes).as_bytes()) }
    }
}

/// Gathers encrypted chunks into a pack.
#[derive(Debug)]
pub struct PackWriter {
    bytes: Vec<u8>,
    rows: Vec<PackedChunk>,
}

/// A finished pack.
#[derive(Debug)]
pub struct Pack {
    /// The object.
    pub bytes: Vec<u8>,
    /// Its chunks, in order.
    pub rows: Vec<PackedChunk>,
    /// The length and hash of its table and trailer.
    pub tail: PackTail,
}

impl PackWriter {
    /// An empty pack with room for `capacity` bytes of chunks.
    pub fn new(capacity: usize) -> Self {
        Self::reusing(Vec::with_capacity(HEADER_LEN + capacity))
    }

    /// An empty pack in the memory of `buffer`. Its content is discarded.
    pub fn reusing(mut buffer: Vec<u8>) -> Self {
        buffer.clear();
        buffer.extend_from_slice(&format::begin(MAGIC, 0));
        Self { bytes: buffer, rows: Vec::new() }
    }

    /// Adds one encrypted chunk.
    pub fn push(&mut self, id: ChunkId, sealed: &[u8]) {
        // Packs stay below `OBJECT_BYTES_MAX`, so both fit.
        let offset = self.bytes.len() as u32;
        let len = sealed.len() as u32;
        self.rows.push(PackedChunk { id, offset, len });
        self.bytes.extend_from_slice(sealed);
    }

    /// Bytes so far.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether it has no chunk yet.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Appends the table, encrypted under the domain's newest index key.
    pub fn finish(mut self, index: &IndexKeys) -> Pack {
        let mut table = Vec::with_capacity(4 + self.rows.len() * ROW_LEN + 1);
        table.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        for row in &self.rows {
            table.extend_from_slice(&row.id.0);
            table.extend_from_slice(&row.len.to_le_bytes());
        }
        table.extend(codec::encode(&Extensions::default()));
        let start = self.bytes.len();
        let key = index.newest();
        let sealed = siv::seal(&keys::pack_table_key(key), b"", &table);
        self.bytes.extend_from_slice(&sealed);
        self.bytes.extend_from_slice(&(sealed.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(&key.number.to_le_bytes());
        self.bytes.extend_from_slice(&[VERSION, 0, 0, 0, 0, 0, 0, 0]);
        self.bytes.extend_from_slice(MAGIC_END);
        format::finish(&mut self.bytes);
        let tail = PackTail::of(&self.bytes[start..]);
        Pack { bytes: self.bytes, rows: self.rows, tail }
    }
}

/// Checks the first [`HEADER_LEN`] bytes of a pack of `pack_len` bytes.
pub fn check_head(bytes: &[u8], pack_len: u64) -> Result<(), DecodeError> {
    let len = format::check_header(MAGIC, bytes)?;
    match pack_len.checked_sub(HEADER_LEN as u64) {
        Some(rest) if rest == len as u64 => Ok(()),
        _ => Err(DecodeError::Malformed {
            what: MAGIC.name,
            reason: format!("it says that {len} bytes follow its header"),
        }),
    }
}

/// The result of decoding the last bytes of a pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecodedPackEnd {
    /// The table of contents, with the length and hash of the tail.
    Table(Vec<PackedChunk>, PackTail),
    /// Too few bytes were given: the tail has this length.
    NeedsBytes(u32),
}

impl DecodedPackEnd {
    /// The table, or an error if too few bytes were given.
    pub fn into_table(self) -> Result<(Vec<PackedChunk>, PackTail), DecodeError> {
        match self {
            Self::Table(rows, tail) => Ok((rows, tail)),
            Self::NeedsBytes(_) => Err(DecodeError::Malformed { what: MAGIC.name, reason: "it ends too early".into() }),
        }
    }
}

/// Decrypts a pack's table from its last bytes, when the length of the tail is not known from an index.
pub fn decrypt_end(index: &IndexKeys, end: &[u8], pack_len: u64) -> Result<DecodedPackEnd, DecodeError> {
    let what = MAGIC.name;
    let malformed = |reason: &str| DecodeError::Malformed { what, reason: reason.into() };
    let trailer = end.last_chunk::<TRAILER_LEN>().filter(|trailer| trailer.ends_with(MAGIC_END));
    let mut fields = FieldReader::new(what, trailer.ok_or_else(|| malformed("it does not end with its trailer"))?);
    let table_len = fields.u32()?;
    let number = fields.u32()?;
    match fields.array()? {
        [VERSION, 0, 0, 0, 0, 0, 0, 0] => {}
        [VERSION, ..] => return Err(malformed("its reserved bytes are not zero")),
        [found, ..] => return Err(format::version_error(what, found)),
    }
    let tail_len = u64::from(table_len) + TRAILER_LEN as u64;
    let chunks_end = pack_len.checked_sub(tail_len).filter(|end| *end >= HEADER_LEN as u64);
    let chunks_end = match chunks_end {
        Some(offset) if pack_len <= limits::OBJECT_BYTES_MAX as u64 => offset,
        _ => return Err(malformed("its table is not where the trailer says")),
    };
    let Some(at) = end.len().checked_sub(tail_len as usize) else {
        return Ok(DecodedPackEnd::NeedsBytes(tail_len as u32));
    };
    let tail = &end[at..];
    let key = keys::pack_table_key(index.get(what, number)?);
    let table = siv::open("pack's table of contents", &key, b"", &tail[..table_len as usize])?;
    Ok(DecodedPackEnd::Table(decode_rows(&table, chunks_end)?, PackTail::of(tail)))
}

/// The number of the index key that encrypts a pack's table, from the pack's last bytes.
pub fn key_number(end: &[u8]) -> Option<u32> {
    let [_, _, _, _, a, b, c, d, ..] = *end.last_chunk::<TRAILER_LEN>()?;
    Some(u32::from_le_bytes([a, b, c, d]))
}

/// Decodes a table, and checks that its chunks end at `chunks_end`.
fn decode_rows(table: &[u8], chunks_end: u64) -> Result<Vec<PackedChunk>, DecodeError> {
    const WHAT: &str = "pack's table of contents";
    let uneven = || DecodeError::Malformed { what: WHAT, reason: "its lengths do not add up".into() };
    let mut fields = FieldReader::new(WHAT, table);
    let count = fields.u32()? as usize;
    let mut ids = FieldReader::new(WHAT, fields.take(count.checked_mul(ROW_LEN).ok_or_else(uneven)?)?);
    let mut offset = HEADER_LEN as u32;
    let mut rows = Vec::with_capacity(count);
    for _ in 0..count {
        let id = ChunkId(ids.array()?);
        let len = ids.u32()?;
        rows.push(PackedChunk { id, offset, len });
        offset = offset.checked_add(len).ok_or_else(uneven)?;
    }
    codec::decode::<Extensions>(WHAT, fields.rest())?.check_critical(WHAT, &[])?;
    if u64::from(offset) == chunks_end { Ok(rows) } else { Err(uneven()) }
}

/// Decrypts a pack's table, and checks it against the `tail` from the index. This also detects a truncated pack, for
/// which the storage returns fewer bytes.
pub fn decrypt_tail(
    index: &IndexKeys,
    bytes: &[u8],
    pack_len: u64,
    tail: &PackTail,
) -> Result<Vec<PackedChunk>, DecodeError> {
    if PackTail::of(bytes) != *tail {
        return Err(DecodeError::Forged { what: MAGIC.name, reason: "it does not end as the index says" });
    }
    match decrypt_end(index, bytes, pack_len)?.into_table()? {
        (rows, found) if found == *tail => Ok(rows),
        _ => Err(DecodeError::Malformed { what: MAGIC.name, reason: "its table is not where the index says".into() }),
    }
}

/// Decrypts the table, given the bytes of the whole pack.
pub fn decrypt_table(index: &IndexKeys, bytes: &[u8]) -> Result<(Vec<PackedChunk>, PackTail), DecodeError> {
    format::body(MAGIC, bytes)?;
    decrypt_end(index, bytes, bytes.len() as u64)?.into_table()
}
