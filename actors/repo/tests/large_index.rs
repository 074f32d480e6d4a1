//! Long runs in an index that has more blocks than stay in memory. Its segments are tiny, so that the tests are fast.

use std::{
    io,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use bytes::Bytes;
use env::{Cache, cache::TemporaryFile};
use protocol::{
    crypto::sign::Signer,
    format::{
        index::{self, ChunkRow, IndexScope, PackRow},
        keys::IndexKeys,
        pack::PackTail,
    },
    ids::{ChunkId, DomainId, Hash, LeaseId, RepositoryId, Sha256},
    limits,
    names::{ObjectName, ObjectPrefix},
    replicated::SharedSegment,
};
use repo::{ChunkIndex, IndexSegments, RepoContext};
use testkit::TemporaryFiles;

use crate::support::{MemoryCache, World, noise};

const SEGMENTS: u32 = limits::INDEX_BLOCKS_OPEN_MAX as u32;
/// Each segment has one block of chunks and one of packs.
const BLOCKS: usize = 2 * SEGMENTS as usize;
/// Each batch needs one chunk of every segment.
const BATCHES: u32 = 15;
/// Each chunk is in all packs, so the rows of some chunks lie in two slices.
const PACKS: u32 = 3;

fn chunk_id(segment: u32, batch: u32) -> ChunkId {
    let prefix = segment * BATCHES + batch;
    let mut id: [u8; 32] = noise(prefix.into(), 32).try_into().unwrap();
    id[..4].copy_from_slice(&prefix.to_be_bytes());
    ChunkId(id)
}

fn object_name(incarnation: u32, number: u32) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation, index: number.into() }, hash: Sha256([0; 32]) }
}

fn pack_name(number: u32) -> ObjectName {
    object_name(1, number)
}

fn encode_segment(segment: u32) -> Bytes {
    let mut chunks = Vec::new();
    for batch in 0..BATCHES {
        let id = chunk_id(segment, batch);
        chunks.extend((0..PACKS).map(|pack| ChunkRow { id, pack, offset: id.leading_bits(), len: 1 }));
    }
    let tail = PackTail { len: 0, hash: Hash([0; 32]) };
    let packs: Vec<_> = (0..PACKS).map(|number| PackRow { name: pack_name(number), len: 0, tail }).collect();
    let scope = IndexScope { repository: RepositoryId([1; 16]), domain: DomainId([2; 16]), edition: 0 };
    index::encode_segment(scope, &chunks, &packs, &IndexKeys::new([6; 32]), &Signer::from_seed(&[1; 32])).into()
}

#[derive(Clone, Copy)]
enum Disk {
    Intact,
    /// It reaches its reserve when a part of the index has been copied.
    NearlyFull,
    Corrupting,
}

struct CacheWithDisk(Arc<MemoryCache>, Disk);

#[env::boxed]
impl Cache for CacheWithDisk {
    async fn get(&self, key: &[u8; 32]) -> Option<Bytes> {
        self.0.get(key).await
    }
    fn insert(&self, key: [u8; 32], page: Bytes) {
        self.0.insert(key, page);
    }
    fn temporary_file(&self) -> io::Result<Arc<dyn TemporaryFile>> {
        let file = |free_bytes| TemporaryFiles { free_bytes }.temporary_file();
        match self.1 {
            Disk::Intact => file(u64::MAX),
            Disk::NearlyFull => file((1 << 30) + (100 << 10)),
            Disk::Corrupting => Ok(Arc::new(CorruptingFile(file(u64::MAX)?))),
        }
    }
}

/// Flips a bit in the offset of the first row that a read returns.
struct CorruptingFile(Arc<dyn TemporaryFile>);

impl TemporaryFile for CorruptingFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buffer)?;
        buffer[36] ^= 1;
        Ok(())
    }
    fn free_space(&self) -> io::Result<u64> {
        self.0.free_space()
    }
}

/// Opens an index whose segments are only in the cache. Each decryption of a head or a block is then one read of that.
fn cached_index(world: &World, disk: Disk) -> ChunkIndex {
    let context = RepoContext { cache: Arc::new(CacheWithDisk(world.cache.clone(), disk)), ..world.context.clone() };
    let earlier_run = ChunkIndex::new(context.clone(), IndexSegments::default());
    let mut shared = Vec::new();
    for segment in 0..SEGMENTS {
        let name = object_name(2, segment);
        earlier_run.add_written_segment(name, &encode_segment(segment)).unwrap();
        let first = segment * BATCHES;
        shared.push(SharedSegment { name, first, last: first + BATCHES - 1, private: false });
    }
    ChunkIndex::new(context, IndexSegments { shared, ..IndexSegments::default() })
}

/// Looks up all chunks and checks the answers. Returns the number of blocks that were decrypted.
async fn locate_every_batch(world: &World, index: &ChunkIndex) -> usize {
    for batch in 0..BATCHES {
        let ids: Vec<_> = (0..SEGMENTS).map(|segment| chunk_id(segment, batch)).collect();
        for (id, location) in ids.iter().zip(index.locate_all(&ids).await.unwrap()) {
            let location = location.unwrap();
            assert_eq!((location.pack.name, location.offset), (pack_name(0), id.leading_bits()));
        }
    }
    assert!(index.damaged_segments_so_far().is_empty());
    assert_eq!(world.objects.gets.load(SeqCst), 0);
    world.cache.gets.load(SeqCst) - SEGMENTS as usize
}

#[tokio::test]
async fn long_run_decrypts_each_block_four_times_and_keeps_all_locations() {
    let world = World::new();
    let index = cached_index(&world, Disk::Intact);
    assert_eq!(locate_every_batch(&world, &index).await, 4 * BLOCKS);

    world.context.damaged_objects.add(ObjectPrefix::Pack(DomainId([2; 16])).object(pack_name(0)));
    let reads_before = world.cache.gets.load(SeqCst);
    for batch in 0..BATCHES {
        let locations = index.all_locations(&chunk_id(7, batch)).await.unwrap();
        let packs: Vec<_> = locations.iter().map(|location| location.pack.name).collect();
        assert_eq!(packs, [pack_name(1), pack_name(2)]);
    }
    assert_eq!(world.cache.gets.load(SeqCst), reads_before);
}

#[tokio::test]
async fn full_or_corrupting_disk_costs_only_decryptions() {
    for disk in [Disk::NearlyFull, Disk::Corrupting] {
        let world = World::new();
        let index = cached_index(&world, disk);
        assert_eq!(locate_every_batch(&world, &index).await, BATCHES as usize * BLOCKS);
    }
}
