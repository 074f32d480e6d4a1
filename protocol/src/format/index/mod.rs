//! Index objects: sorted tables, cut into blocks that can be read independently.
//!
//! `header ‖ index key number ‖ head length ‖ author ‖ signature ‖ encrypted head ‖ encrypted blocks`. The head lists
//! the tables and their blocks.
//!
//! Invariant: the signature covers the fields before `author` and the hash of the encrypted head, which holds every
//! block's tag. A single block is therefore authenticated too. Encoding is deterministic, so equal contents get a
//! different name only through a different edition.

mod rows;

use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use self::rows::{ChunkRow, IndexRow, PackRow};
use crate::{
    codec::{self, DecodeError, blob::Blob, extensions::Extensions},
    crypto::{
        sign::{self, Signature, Signer},
        siv,
    },
    format::{
        self, FieldReader, HEADER_LEN, Magic,
        filter::BloomFilter,
        keys::{self, IndexKeys},
    },
    ids::{ChunkId, DomainId, PublicKey, RepositoryId},
    limits,
    names::ObjectName,
};

const MAGIC: Magic = Magic { bytes: b"nuthindx", name: "index object" };
/// Length of the leading fields that are signed together with the hash of the head.
const SIGNED_LEN: usize = HEADER_LEN + 4 + 4;
/// Length of everything before the encrypted head.
const PREAMBLE_LEN: usize = SIGNED_LEN + 32 + 64;
/// A decoding limit, well above the number of table kinds.
const TABLES_MAX: usize = 16;
const BLOCK_BYTES_MAX: usize = 64 << 10;
/// Twice as many as fit into an object.
const BLOCKS_MAX: usize = 2 * limits::OBJECT_BYTES_MAX / BLOCK_BYTES_MAX;

/// The index that an object belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexScope {
    /// The repository.
    pub repository: RepositoryId,
    /// The domain.
    pub domain: DomainId,
    /// Distinguishes objects that have the same contents.
    pub edition: u64,
}

/// The plaintext of the head.
#[derive(Debug, Serialize, Deserialize)]
struct IndexHead {
    scope: IndexScope,
    /// Sorted by kind.
    #[serde(deserialize_with = "codec::at_most::<TABLES_MAX, _, _>")]
    tables: Vec<TableDescriptor>,
    /// The ids of the chunks in it.
    filter: BloomFilter,
    more: Extensions,
}

#[derive(Debug, Serialize, Deserialize)]
struct TableDescriptor {
    kind: u32,
    #[serde(deserialize_with = "codec::at_most::<BLOCKS_MAX, _, _>")]
    blocks: Vec<BlockDescriptor>,
}

impl TableDescriptor {
    /// Checks that the blocks have valid sizes, that all but the last are full, and that their keys ascend.
    fn check<R: IndexRow>(&self) -> Result<(), DecodeError> {
        let Some((last, others)) = self.blocks.split_last() else { return Ok(()) };
        let is_sane = |block: &BlockDescriptor| {
            let rows = block.rows as usize;
            (1..=rows_per_block::<R>()).contains(&rows) && block.len as usize == rows * R::LEN
        };
        let are_full = others.iter().all(|block| block.rows as usize == rows_per_block::<R>());
        // Adjacent blocks may share a key, because a chunk may be in several packs.
        let ascend = self.blocks.is_sorted_by(|a, b| a.first <= b.first);
        if is_sane(last) && others.iter().all(is_sane) && are_full && ascend {
            Ok(())
        } else {
            Err(malformed("a table does not add up"))
        }
    }
}

/// The number of rows in a full block.
fn rows_per_block<R: IndexRow>() -> usize {
    BLOCK_BYTES_MAX / R::LEN
}

/// The head's entry for one block.
#[derive(Debug, Serialize, Deserialize)]
struct BlockDescriptor {
    /// The key of its first row.
    first: Blob,
    rows: u32,
    len: u32,
    tag: [u8; siv::TAG_LEN],
}

/// Encodes an index segment. `chunks` must be sorted by id and pack, and refer to `packs` by position. The caller keeps
/// the result below `limits::OBJECT_BYTES_MAX`.
pub fn encode_segment(
    scope: IndexScope,
    chunks: &[ChunkRow],
    packs: &[PackRow],
    index: &IndexKeys,
    signer: &Signer,
) -> Vec<u8> {
    let mut filter = BloomFilter::with_capacity(chunks.len());
    chunks.iter().for_each(|row| filter.insert(&row.id));
    let key = keys::index_object_key(index.newest());
    let mut blocks = Vec::new();
    let tables = vec![encrypt_table(&key, 0, chunks, &mut blocks), encrypt_table(&key, 1, packs, &mut blocks)];
    let head = IndexHead { scope, tables, filter, more: Extensions::default() };
    let head = siv::seal(&key, b"", &codec::encode(&head));

    let mut bytes = format::begin(MAGIC, PREAMBLE_LEN + head.len() + blocks.len());
    bytes.extend_from_slice(&index.newest().number.to_le_bytes());
    bytes.extend_from_slice(&(head.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&signer.public().0);
    bytes.extend_from_slice(&[0; 64]);
    bytes.extend_from_slice(&head);
    bytes.extend_from_slice(&blocks);
    format::finish(&mut bytes);
    let signature = signer.sign(sign::INDEX, &signed_message(&bytes[..SIGNED_LEN], &head));
    bytes[PREAMBLE_LEN - 64..PREAMBLE_LEN].copy_from_slice(&signature.to_bytes());
    bytes
}

/// Encrypts the rows of the table at position `number`, and appends them to `blocks`.
fn encrypt_table<R: IndexRow>(key: &[u8; 32], number: usize, rows: &[R], blocks: &mut Vec<u8>) -> TableDescriptor {
    let seal = |(at, rows): (usize, &[R])| {
        let mut bytes = Vec::with_capacity(rows.len() * R::LEN);
        rows.iter().for_each(|row| row.write(&mut bytes));
        let first = Blob(bytes[..R::KEY_LEN].to_vec());
        let tag = siv::seal_in_place(key, &associated_data(number, at), &mut bytes);
        blocks.extend_from_slice(&bytes);
        BlockDescriptor { first, rows: rows.len() as u32, len: bytes.len() as u32, tag }
    };
    TableDescriptor { kind: R::KIND, blocks: rows.chunks(rows_per_block::<R>()).enumerate().map(seal).collect() }
}

/// The associated data that binds a block to its position.
fn associated_data(table: usize, block: usize) -> [u8; 8] {
    let mut position = [0; 8];
    position[..4].copy_from_slice(&(table as u32).to_le_bytes());
    position[4..].copy_from_slice(&(block as u32).to_le_bytes());
    position
}

/// The message that the author signs.
fn signed_message(begin: &[u8], sealed_head: &[u8]) -> Vec<u8> {
    [begin, blake3::hash(sealed_head).as_bytes()].concat()
}

/// The first bytes of an index object, read before its head.
#[derive(Debug)]
struct Prefix {
    signed: [u8; SIGNED_LEN],
    /// The number of the index key.
    key_number: u32,
    /// The offset at which the encrypted head ends.
    head_end: u64,
    author: PublicKey,
    signature: Signature,
    len: u64,
}

impl Prefix {
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let len = format::check_header(MAGIC, bytes)? as u64 + HEADER_LEN as u64;
        let mut fields = FieldReader::new(MAGIC.name, bytes);
        let signed = fields.array()?;
        let mut numbers = FieldReader::new(MAGIC.name, &signed[HEADER_LEN..]);
        let number = numbers.u32()?;
        let head_len = numbers.u32()?;
        let author = PublicKey(fields.array()?);
        let signature = Signature::from_bytes(fields.array()?);
        let head_end = PREAMBLE_LEN as u64 + u64::from(head_len);
        if len > limits::OBJECT_BYTES_MAX as u64 || head_end > len {
            return Err(malformed("its lengths do not add up"));
        }
        Ok(Self { signed, key_number: number, head_end, author, signature, len })
    }
}

fn malformed(reason: &str) -> DecodeError {
    DecodeError::Malformed { what: MAGIC.name, reason: reason.into() }
}

/// The number of leading bytes needed to open an object, read from its first 120 bytes.
pub fn head_end(bytes: &[u8]) -> Result<u64, DecodeError> {
    Prefix::decode(bytes).map(|prefix| prefix.head_end)
}

/// An index object with a verified head. It locates and decrypts blocks.
#[derive(Debug)]
pub struct IndexObject {
    key: [u8; 32],
    preamble: Prefix,
    head: IndexHead,
    /// For each table, the offsets of its blocks, followed by the end of the last.
    block_offsets: Vec<Vec<u64>>,
}

impl IndexObject {
    /// Verifies the signature and decrypts the head. `bytes` must hold at least the first [`head_end`] bytes.
    pub fn open(bytes: &[u8], index: &IndexKeys) -> Result<Self, DecodeError> {
        let what = MAGIC.name;
        let prefix = Prefix::decode(bytes)?;
        let sealed_head = bytes.get(PREAMBLE_LEN..prefix.head_end as usize);
        let sealed_head = sealed_head.ok_or_else(|| malformed("it ends too early"))?;
        let signed = signed_message(&prefix.signed, sealed_head);
        sign::verify(what, sign::INDEX, &prefix.author, &signed, &prefix.signature)?;
        let key = keys::index_object_key(index.get(what, prefix.key_number)?);
        let head: IndexHead = codec::decode(what, &siv::open(what, &key, b"", sealed_head)?)?;
        head.more.check_critical(what, &[])?;
        if !head.tables.is_sorted_by(|a, b| a.kind < b.kind) {
            return Err(malformed("its tables are not in order"));
        }
        let mut end = prefix.head_end;
        let mut starts = Vec::with_capacity(head.tables.len());
        for table in &head.tables {
            match table.kind {
                ChunkRow::KIND => table.check::<ChunkRow>()?,
                PackRow::KIND => table.check::<PackRow>()?,
                _ => {}
            }
            let mut of_table = vec![end];
            for block in &table.blocks {
                end += u64::from(block.len);
                of_table.push(end);
            }
            starts.push(of_table);
        }
        if end == prefix.len {
            Ok(Self { key, preamble: prefix, head, block_offsets: starts })
        } else {
            Err(malformed("its lengths do not add up"))
        }
    }

    /// The index that it belongs to.
    pub fn scope(&self) -> &IndexScope {
        &self.head.scope
    }

    /// The key that signed it.
    pub fn author(&self) -> &PublicKey {
        &self.preamble.author
    }

    /// The number of leading bytes needed to open it.
    pub fn head_end(&self) -> u64 {
        self.preamble.head_end
    }

    /// The table of this kind with its position in the head, or `None` if the object has none.
    fn table(&self, kind: u32) -> Option<(usize, &TableDescriptor)> {
        let at = self.head.tables.binary_search_by_key(&kind, |table| table.kind).ok()?;
        Some((at, self.head.tables.get(at)?))
    }

    /// The number of blocks in a table.
    pub fn block_count<R: IndexRow>(&self) -> usize {
        self.table(R::KIND).map_or(0, |(_, table)| table.blocks.len())
    }

    /// The blocks that may hold rows with this key, usually one.
    fn blocks_of<R: IndexRow>(&self, key: &[u8]) -> Range<usize> {
        let Some((_, TableDescriptor { blocks, .. })) = self.table(R::KIND) else { return 0..0 };
        // Rows with this key may begin in the last block whose first key is smaller.
        let start = blocks.partition_point(|block| *block.first.0 < *key).saturating_sub(1);
        start..blocks.partition_point(|block| *block.first.0 <= *key)
    }

    /// The blocks that may hold the locations of a chunk.
    pub fn blocks_of_chunk(&self, id: &ChunkId) -> Range<usize> {
        if self.head.filter.may_contain(id) { self.blocks_of::<ChunkRow>(&id.0) } else { 0..0 }
    }

    /// The blocks that may hold the row of a pack.
    pub fn blocks_of_pack(&self, name: &ObjectName) -> Range<usize> {
        let mut key = Vec::with_capacity(PackRow::KEY_LEN);
        rows::write_name(name, &mut key);
        self.blocks_of::<PackRow>(&key)
    }

    /// The block that holds a row, and the row's position in it.
    pub fn block_at<R: IndexRow>(&self, row: u32) -> Option<(usize, usize)> {
        let block = row as usize / rows_per_block::<R>();
        let at = row as usize % rows_per_block::<R>();
        let rows = self.table(R::KIND)?.1.blocks.get(block)?.rows as usize;
        (at < rows).then_some((block, at))
    }

    /// The number of the first row of a block.
    pub fn first_row<R: IndexRow>(&self, block: usize) -> u32 {
        (block * rows_per_block::<R>()) as u32
    }

    /// The byte range of a block in the object.
    pub fn block_range<R: IndexRow>(&self, block: usize) -> Option<Range<u64>> {
        let starts = self.block_offsets.get(self.table(R::KIND)?.0)?;
        Some(*starts.get(block)?..*starts.get(block + 1)?)
    }

    /// Decrypts a block, and checks that its rows are sorted.
    pub fn decrypt_block<R: IndexRow>(&self, block: usize, sealed: &[u8]) -> Result<Vec<R>, DecodeError> {
        let (bytes, rows_count) = self.block_plaintext(R::KIND, block, sealed)?;
        let rows: Option<Vec<R>> = bytes.chunks(R::LEN).map(R::read).collect();
        let rows = rows.filter(|rows| rows.len() == rows_count && rows.is_sorted_by(R::is_before));
        rows.ok_or_else(|| malformed_block("its rows do not add up"))
    }

    /// Decrypts a block, given the bytes of the whole object.
    pub fn block<R: IndexRow>(&self, object: &[u8], block: usize) -> Result<Vec<R>, DecodeError> {
        let range = self.block_range::<R>(block).unwrap_or_default();
        self.decrypt_block(block, object.get(range.start as usize..range.end as usize).unwrap_or_default())
    }

    /// Decrypts a block, and returns its plaintext with the number of rows that the head states for it.
    fn block_plaintext(&self, kind: u32, block: usize, sealed: &[u8]) -> Result<(Vec<u8>, usize), DecodeError> {
        let found = self.table(kind).and_then(|(number, table)| Some((number, table.blocks.get(block)?)));
        let (number, entry) = found.ok_or_else(|| malformed_block("there is no such block"))?;
        let mut bytes = sealed.to_vec();
        siv::open_in_place(BLOCK, &self.key, &associated_data(number, block), &entry.tag, &mut bytes)?;
        Ok((bytes, entry.rows as usize))
    }
}

const BLOCK: &str = "block of an index object";

fn malformed_block(reason: &str) -> DecodeError {
    DecodeError::Malformed { what: BLOCK, reason: reason.into() }
}
