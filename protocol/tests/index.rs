//! Index objects: golden bytes, round trips, and bytes that were meddled with.
#![allow(clippy::unwrap_used, reason = "a test says by panicking what went wrong")]

use std::ops::Range;

use proptest::prelude::*;
use protocol::{
    codec::DecodeError,
    crypto::sign::Signer,
    format::{
        index::{self, ChunkRow, IndexObject, IndexScope, PackRow},
        keys::IndexKeys,
        pack::PackTail,
    },
    ids::{ChunkId, DomainId, Hash, LeaseId, RepositoryId, Sha256},
    names::ObjectName,
};

fn keys() -> IndexKeys {
    IndexKeys::new([6; 32])
}

fn scope() -> IndexScope {
    IndexScope { repository: RepositoryId([1; 16]), domain: DomainId([2; 16]), edition: 300 }
}

fn id(number: u32) -> ChunkId {
    ChunkId(*blake3::hash(&number.to_le_bytes()).as_bytes())
}

fn name(number: u32) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation: 1, index: number.into() }, hash: Sha256(id(number).0) }
}

fn chunks(count: u32) -> Vec<ChunkRow> {
    let row = |number| ChunkRow { id: id(number), pack: number % 3, offset: 16 + number, len: 100 };
    let mut rows: Vec<_> = (0..count).map(row).collect();
    rows.sort_unstable();
    rows
}

fn packs(count: u32) -> Vec<PackRow> {
    let row =
        |number| PackRow { name: name(number), len: 1 << 20, tail: PackTail { len: 90, hash: Hash(id(number).0) } };
    (0..count).map(row).collect()
}

fn signer() -> Signer {
    Signer::from_seed(&[4; 32])
}

fn object(chunks: &[ChunkRow], packs: &[PackRow]) -> Vec<u8> {
    index::encode_segment(scope(), chunks, packs, &keys(), &signer())
}

fn part(bytes: &[u8], range: Range<u64>) -> &[u8] {
    bytes.get(range.start as usize..range.end as usize).unwrap_or_default()
}

fn open(bytes: &[u8]) -> Result<IndexObject, DecodeError> {
    IndexObject::open(bytes, &keys())
}

#[test]
fn golden_index_object() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/index.v2");
    let written = object(&chunks(5), &packs(3));
    if std::env::var_os("NUTHATCH_WRITE_GOLDEN").is_some() && !path.exists() {
        std::io::Write::write_all(&mut std::fs::File::create_new(&path).unwrap(), &written).unwrap();
    }
    let mut stored = Vec::new();
    std::io::Read::read_to_end(&mut std::fs::OpenOptions::new().read(true).open(path).unwrap(), &mut stored).unwrap();
    assert!(stored == written, "an index object is written differently than version 2 wrote it");
    let object = open(&stored).unwrap();
    assert_eq!(object.scope(), &scope());
    assert_eq!(object.block::<ChunkRow>(&stored, 0).unwrap(), chunks(5));
    assert_eq!(object.block::<PackRow>(&stored, 0).unwrap(), packs(3));
}

#[test]
fn every_row_is_found() {
    let rows = chunks(5000);
    let packs = packs(2000);
    let bytes = object(&rows, &packs);
    let object = open(&bytes).unwrap();
    assert_eq!((object.block_count::<ChunkRow>(), object.block_count::<PackRow>()), (4, 3));
    for row in rows.iter().step_by(97) {
        let mut blocks = object.blocks_of_chunk(&row.id);
        assert!(blocks.any(|block| object.block::<ChunkRow>(&bytes, block).unwrap().binary_search(row).is_ok()));
    }
    for number in [0, 779, 780, 1999] {
        let (block, at) = object.block_at::<PackRow>(number).unwrap();
        assert_eq!(object.block::<PackRow>(&bytes, block).unwrap()[at], packs[number as usize]);
        assert_eq!(object.blocks_of_pack(&packs[number as usize].name).last(), Some(block));
        assert_eq!(object.first_row::<PackRow>(block), number - at as u32);
    }
    assert_eq!(object.block_at::<PackRow>(2000), None);
}

#[test]
fn chunk_locations_may_span_blocks() {
    let homes = |id| (0..2000).map(move |pack| ChunkRow { id, pack, offset: 16, len: 9 });
    let mut ids = [id(1), id(2)];
    ids.sort_unstable();
    let rows: Vec<_> = ids.into_iter().flat_map(homes).collect();
    let bytes = object(&rows, &packs(1));
    let object = open(&bytes).unwrap();
    for id in ids {
        let blocks = object.blocks_of_chunk(&id);
        let found = blocks.flat_map(|block| object.block::<ChunkRow>(&bytes, block).unwrap());
        assert!(found.filter(|row| row.id == id).eq(homes(id)));
    }
}

#[test]
fn duplicate_rows_are_refused() {
    let pack = packs(1)[0];
    let twice = [pack, PackRow { len: pack.len + 1, ..pack }];
    let bytes = object(&[], &twice);
    open(&bytes).unwrap().block::<PackRow>(&bytes, 0).unwrap_err();
}

#[test]
fn equal_contents_have_equal_bytes_in_one_edition() {
    let of =
        |edition| index::encode_segment(IndexScope { edition, ..scope() }, &chunks(9), &packs(3), &keys(), &signer());
    assert!(of(1) == of(1) && of(1) != of(2));
}

#[test]
fn every_flipped_bit_is_noticed() {
    let bytes = object(&chunks(20), &packs(3));
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 4;
        let opened = open(&flipped).and_then(|object| {
            object.block::<ChunkRow>(&flipped, 0)?;
            object.block::<PackRow>(&flipped, 0)
        });
        assert!(opened.is_err(), "{at}");
    }
}

#[test]
fn swapped_block_is_detected() {
    let bytes = object(&chunks(3000), &packs(1));
    let object = open(&bytes).unwrap();
    let first = part(&bytes, object.block_range::<ChunkRow>(0).unwrap());
    object.decrypt_block::<ChunkRow>(0, first).unwrap();
    object.decrypt_block::<ChunkRow>(1, first).unwrap_err();
    object.decrypt_block::<PackRow>(0, first).unwrap_err();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn objects_open_or_are_refused(edits in proptest::collection::vec((0_usize..900, any::<u8>()), 0..4), cut in 0_usize..900) {
        let mut bytes = object(&chunks(5), &packs(3));
        for (at, byte) in edits {
            if let Some(old) = bytes.get_mut(at) {
                *old = byte;
            }
        }
        bytes.truncate(bytes.len().min(cut + 200));
        let _ = open(&bytes);
    }
}
