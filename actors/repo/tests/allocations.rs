//! Counts the bytes that a run allocates. Once its buffers go round, more data must need no more of them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "support/mod.rs"]
mod support;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use protocol::{names::ObjectKey, record::Chunker};
use repo::{RepoError, RepoObjects};

use self::support::{MemoryObjects, World, noise};

const MIB: usize = 1 << 20;
const SHORT_FILE_MIB: usize = 96;

/// Copies what it stores, so that the run gets its buffer back, and leaves that copy out of the count.
struct CopyingObjects(Arc<MemoryObjects>);

#[env::boxed]
impl RepoObjects for CopyingObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        let mut copy = Bytes::new();
        allocation_counter::opt_out(|| copy = Bytes::copy_from_slice(&body));
        self.0.put(key, copy).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        self.0.get(key, range).await
    }
}

/// The MiB that a run allocates. The test environment does all its work on this thread.
fn allocated_mib(run: impl Future<Output = ()>) -> u64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    allocation_counter::measure(|| runtime.block_on(run)).bytes_total >> 20
}

/// The allocations of the first backup of a file, of a backup that reads it again, and of reading its chunks as a restore
/// does. Half of the file can be compressed.
fn allocations_for_file(file_mib: usize) -> [u64; 3] {
    let mut world = World::with_chunker(Chunker::default());
    world.context.objects = Arc::new(CopyingObjects(world.objects.clone()));
    let mut image = noise(1, file_mib * MIB);
    let zeros = vec![0; 4096];
    for block in image.chunks_mut(16 * MIB).flat_map(|stretch| stretch[8 * MIB..].chunks_mut(2 * zeros.len())) {
        block[..zeros.len()].copy_from_slice(&zeros);
    }
    world.files.write("/src/image", image);

    let first_backup = allocated_mib(async { drop(world.backup(&["/src"]).await) });
    world.files.change("/src/image", |metadata| metadata.mtime.secs += 1);
    let second_backup = allocated_mib(async {
        assert_eq!(world.backup(&["/src"]).await.stats.bytes_read, (file_mib * MIB) as u64);
    });
    let reading = allocated_mib(async { assert!(world.verify_all_data().await.is_intact()) });
    [first_backup, second_backup, reading]
}

#[test]
fn twice_the_data_allocates_no_further_buffers() {
    let short = allocations_for_file(SHORT_FILE_MIB);
    let long = allocations_for_file(2 * SHORT_FILE_MIB);
    for (short_mib, long_mib) in short.into_iter().zip(long) {
        // The margin is one pack, since the longer run may once have one more in flight.
        assert!(short_mib > 4 && long_mib <= short_mib + 24, "{short:?} MiB, and {long:?} for twice the data");
    }
}
