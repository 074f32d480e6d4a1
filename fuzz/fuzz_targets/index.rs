//! Fuzzes index objects, both raw and correctly encrypted.
#![no_main]

use fuzz::{bounded, index_keys, signer};
use libfuzzer_sys::fuzz_target;
use protocol::{
    codec::{self, blob::Blob, extensions::Extensions},
    crypto::{sign, siv},
    format::{
        self,
        filter::BloomFilter,
        index::{self, ChunkRow, IndexObject, IndexRow, IndexScope, PackRow},
        keys,
    },
    ids::{ChunkId, DomainId, RepositoryId},
};

/// The offsets of the signature and the encrypted header.
const SIGNATURE: usize = 16 + 4 + 4 + 32;
const HEAD: usize = SIGNATURE + 64;
const SCOPE: IndexScope = IndexScope { repository: RepositoryId([1; 16]), domain: DomainId([2; 16]), edition: 3 };

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        open(data);
        // Use the input as the header.
        open(&made(data, &[]));
        // Use the input as blocks of chunk rows and pack rows.
        let (chunks, packs) = data.split_at(data.len() / 2 / ChunkRow::LEN * ChunkRow::LEN);
        let mut filter = BloomFilter::with_capacity(1);
        chunks.first_chunk().into_iter().for_each(|id| filter.insert(&ChunkId(*id)));
        let mut blocks = Vec::new();
        let tables = [table::<ChunkRow>(0, chunks, &mut blocks), table::<PackRow>(1, packs, &mut blocks)];
        open(&made(&codec::encode(&(SCOPE, tables.to_vec(), filter, Extensions::default())), &blocks));
    });
});

/// First key, number of rows, length, tag.
type Block = (Blob, u32, u32, [u8; 32]);

/// Appends one encrypted block to `blocks`, and returns its table's entry for the header.
fn table<R: IndexRow>(number: u32, rows: &[u8], blocks: &mut Vec<u8>) -> (u32, Vec<Block>) {
    let position = [number.to_le_bytes(), [0; 4]].concat();
    let mut sealed = rows.to_vec();
    let key = keys::index_object_key(index_keys().newest());
    let tag = siv::seal_in_place(&key, &position, &mut sealed);
    blocks.extend_from_slice(&sealed);
    let first = Blob(rows.get(..R::KEY_LEN).unwrap_or_default().to_vec());
    (R::KIND, vec![(first, (rows.len() / R::LEN) as u32, rows.len() as u32, tag)])
}

/// Builds a signed object from this header and these encrypted blocks.
fn made(head: &[u8], blocks: &[u8]) -> Vec<u8> {
    let head = siv::seal(&keys::index_object_key(index_keys().newest()), b"", head);
    // Copy the fixed prefix from an empty segment.
    let mut bytes = index::encode_segment(SCOPE, &[], &[], &index_keys(), &signer())[..HEAD].to_vec();
    bytes[20..24].copy_from_slice(&(head.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&head);
    bytes.extend_from_slice(blocks);
    format::finish(&mut bytes);
    let signed = [&bytes[..24], blake3::hash(&head).as_bytes()].concat();
    bytes[SIGNATURE..HEAD].copy_from_slice(&signer().sign(sign::INDEX, &signed).to_bytes());
    bytes
}

fn open(bytes: &[u8]) {
    let Ok(object) = IndexObject::open(bytes, &index_keys()) else { return };
    for block in 0..object.block_count::<ChunkRow>() {
        for row in object.block::<ChunkRow>(bytes, block).unwrap_or_default() {
            let _ = (object.blocks_of_chunk(&row.id), object.block_at::<PackRow>(row.pack));
        }
    }
    for block in 0..object.block_count::<PackRow>() {
        let packs = object.block::<PackRow>(bytes, block).unwrap_or_default();
        assert!(packs.is_sorted_by(|a, b| a.name < b.name));
        packs.iter().for_each(|pack| _ = object.blocks_of_pack(&pack.name));
    }
}
