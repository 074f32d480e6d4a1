use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures_util::{FutureExt as _, future::join_all};
use testkit::{Inline, TemporaryFiles};

use super::*;

const MIB: u64 = 1 << 20;

struct Storage {
    object: Bytes,
    bytes_sent: AtomicU64,
}

impl Storage {
    fn new(len: u64) -> Self {
        let mut object = vec![0; len as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut object);
        Self { object: object.into(), bytes_sent: AtomicU64::new(0) }
    }

    fn slice(&self, range: &Range<u64>) -> Bytes {
        let end = self.object.len().min(range.end as usize);
        self.object.slice(end.min(range.start as usize)..end)
    }

    async fn check_read(&self, spool: &Spool<u64>, object: u64, range: Range<u64>) {
        let fetch = |range| async move {
            tokio::task::yield_now().await;
            let bytes = self.slice(&range);
            self.bytes_sent.fetch_add(bytes.len() as u64, SeqCst);
            Ok::<_, ()>(bytes)
        };
        assert!(spool.read(object, range.clone(), fetch).await == Ok(self.slice(&range)), "{range:?}");
    }
}

struct Space {
    free_bytes: u64,
    file_bytes_max: u64,
}

fn spool(Space { free_bytes, file_bytes_max }: Space) -> Spool<u64> {
    let limits = SpoolDiskLimits { file_bytes_max, reserved_bytes: MIB };
    Spool::new(Arc::new(TemporaryFiles { free_bytes }), Arc::new(Inline(1)), limits)
}

#[tokio::test]
async fn overlapping_readers_fetch_each_byte_once_at_ten_times_the_memory() {
    let storage = Storage::new(MEMORY_BYTES as u64);
    let spool = spool(Space { free_bytes: u64::MAX, file_bytes_max: u64::MAX });
    let ranges = [100..200, 150..MIB, 3 * MIB..4 * MIB, 5..5, 0..9 * MIB, 199..201, 7 * MIB..20 * MIB];
    for object in (0..10).chain(0..10) {
        join_all(ranges.clone().map(|range| storage.check_read(&spool, object, range))).await;
    }
    assert_eq!(storage.bytes_sent.load(SeqCst), 10 * MEMORY_BYTES as u64);
    assert!(spool.state().ranges.memory_bytes() <= MEMORY_BYTES);
}

#[tokio::test]
async fn a_full_disk_or_file_costs_only_repeated_downloads() {
    for spool in [
        spool(Space { free_bytes: 0, file_bytes_max: u64::MAX }),
        spool(Space { free_bytes: 10 * MIB, file_bytes_max: u64::MAX }),
        spool(Space { free_bytes: u64::MAX, file_bytes_max: 32 * MIB }),
    ] {
        let storage = Storage::new(4 * MIB);
        for object in (0..80).chain(0..80) {
            storage.check_read(&spool, object, 0..4 * MIB).await;
            assert_eq!(spool.get(object, 10..20), Some(storage.slice(&(10..20))));
        }
        assert!(storage.bytes_sent.load(SeqCst) > 80 * 4 * MIB);
        assert!(spool.state().ranges.memory_bytes() <= MEMORY_BYTES_WITHOUT_FILE);
    }
}

#[tokio::test]
async fn a_failed_or_abandoned_request_does_not_block_the_next_reader() {
    let storage = Storage::new(100);
    let spool = spool(Space { free_bytes: 0, file_bytes_max: 0 });
    assert_eq!(spool.read(1, 0..50, |_| async { Err("no answer") }).await, Err("no answer"));
    assert_eq!(spool.read(1, 0..50, |_| std::future::pending::<Result<Bytes, ()>>()).now_or_never(), None);
    storage.check_read(&spool, 1, 0..100).await;

    assert!(spool.contains(1, 0..100));
    spool.forget(1);
    assert!(!spool.contains(1, 0..1));
}

#[tokio::test]
async fn the_file_is_given_up_when_a_restore_needs_its_space() {
    let storage = Storage::new(10 * MIB);
    let spool = spool(Space { free_bytes: 20 * MIB, file_bytes_max: u64::MAX });
    storage.check_read(&spool, 1, 0..10 * MIB).await;
    for (needed, is_kept) in [(9 * MIB, true), (10 * MIB, false)] {
        spool.release_file_if_needed(needed).await;
        assert_eq!(spool.contains(1, 0..10), is_kept);
    }
    storage.check_read(&spool, 1, 0..10 * MIB).await;
}
