//! Backups over a link of limited speed that is interrupted, in simulated time.

use std::{
    ops::Range,
    sync::{Arc, Mutex, atomic::Ordering::SeqCst},
    time::Duration,
};

use bytes::Bytes;
use env::Clock;
use protocol::{limits::PACK_BYTES_TARGET, names::ObjectKey, record::Chunker, time::UnixMillis};
use repo::{
    BackupCheckpoint, BackupOutcome, BackupRun, MeteredUpload, RepoError, RepoErrorKind, RepoObjects, RunProgress,
};
use tokio::time::Instant;

use crate::support::{MemoryObjects, START_MS, World, noise};

const SLICE_BYTES: usize = 64 << 10;
/// The bytes that a connection takes before any of them travels.
const BUFFERED_BYTES: usize = 1 << 20;
const UPLOADS: usize = 4;
const TWO_MBIT: u64 = 250_000;
const FAST: u64 = 100_000_000;
const NEVER: u64 = u64::MAX;

/// A link that all uploads share, with the storage behind it. Tokio's paused clock times it.
struct Link {
    storage: Arc<MemoryObjects>,
    progress: Arc<RunProgress>,
    started: Instant,
    /// The bytes per second at a given second.
    rate: fn(u64) -> u64,
    /// The seconds between two interruptions, each of which breaks all connections.
    period: u64,
    wire: tokio::sync::Mutex<()>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    sent: usize,
    /// The lengths of the stored objects, in order.
    stored: Vec<usize>,
    running: usize,
    running_max: usize,
    /// The progress that was shown before the first object was stored.
    shown_early: u64,
    /// The bytes that travelled while the backup said that it was waiting.
    sent_while_waiting: usize,
}

#[env::boxed]
impl Clock for Link {
    fn now(&self) -> UnixMillis {
        UnixMillis(START_MS)
    }
    fn monotonic(&self) -> Duration {
        self.started.elapsed()
    }
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep_until(Instant::now() + duration).await;
    }
}

impl Link {
    /// Returns whether all bytes arrived.
    async fn attempt(&self, len: usize, transfer: &MeteredUpload) -> bool {
        let period = || self.monotonic().as_secs() / self.period;
        let first_period = period();
        let meter = transfer.begin_attempt();
        let mut taken = 0;
        for arrived in (0..len).step_by(SLICE_BYTES) {
            while taken < len.min(arrived + BUFFERED_BYTES) {
                let slice = SLICE_BYTES.min(len - taken);
                meter.record_sent(slice);
                taken += slice;
            }
            self.carry(SLICE_BYTES.min(len - arrived)).await;
            if period() != first_period {
                return false;
            }
        }
        meter.record_stored();
        true
    }

    async fn carry(&self, bytes: usize) {
        let _wire = self.wire.lock().await;
        self.sleep(Duration::from_secs_f64(bytes as f64 / (self.rate)(self.monotonic().as_secs()) as f64)).await;
        let mut seen = self.seen.lock().unwrap();
        seen.sent += bytes;
        if seen.stored.is_empty() {
            seen.shown_early = self.progress.bytes_transferred();
        }
        if self.progress.wait_reason().is_some() {
            seen.sent_while_waiting += bytes;
        }
    }
}

/// Counts an upload as running, also if it is abandoned.
struct Running<'a>(&'a Link);

impl<'a> Running<'a> {
    fn new(link: &'a Link) -> Self {
        let mut seen = link.seen.lock().unwrap();
        seen.running += 1;
        seen.running_max = seen.running_max.max(seen.running);
        Self(link)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.seen.lock().unwrap().running -= 1;
    }
}

#[env::boxed]
impl RepoObjects for Link {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.storage.put(key, body).await
    }

    async fn put_metered(&self, key: ObjectKey, body: Bytes, transfer: &MeteredUpload) -> Result<(), RepoError> {
        let _running = Running::new(self);
        while !self.attempt(body.len(), transfer).await {
            assert!(self.monotonic().as_secs() < 3600, "the backup does not finish");
            self.progress.set_wait_reason(Some("the network has changed".into()));
        }
        self.seen.lock().unwrap().stored.push(body.len());
        self.put(key, body).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        self.storage.get(key, range).await
    }
}

/// A machine with one file that fills this many packs, and its link.
fn machine(packs: usize, rate: fn(u64) -> u64, period: u64) -> (World, Arc<Link>) {
    let world = World::with_chunker(Chunker::default());
    world.files.write("/src/video", noise(1, packs * PACK_BYTES_TARGET + (8 << 20)));
    let link = Link {
        storage: world.objects.clone(),
        progress: Arc::default(),
        started: Instant::now(),
        rate,
        period,
        wire: tokio::sync::Mutex::default(),
        seen: Mutex::default(),
    };
    (world, Arc::new(link))
}

async fn back_up(
    world: &World,
    link: &Arc<Link>,
    job: BackupRun,
    checkpoint: &mut Option<BackupCheckpoint>,
) -> Result<BackupOutcome, RepoError> {
    let context = repo::RepoContext { clock: link.clone(), objects: link.clone(), ..world.context.clone() };
    repo::backup(context, BackupRun { parallel_uploads: Some(UPLOADS), ..job }, checkpoint, link.progress.clone()).await
}

async fn assert_restores(world: &mut World, outcome: BackupOutcome) {
    world.history.push(outcome);
    world.restore(Some("/src"), "/back").await.unwrap();
    assert!(world.files.read("/back/video") == world.files.read("/src/video"));
}

#[tokio::test(start_paused = true)]
async fn slow_interrupted_link_stores_most_of_what_it_sends() {
    let (mut world, link) = machine(4, |_| TWO_MBIT, 100);
    let outcome = back_up(&world, &link, world.job(&["/src"]), &mut None).await.unwrap();

    let seen = std::mem::take(&mut *link.seen.lock().unwrap());
    let stored: usize = seen.stored.iter().sum();
    assert!(seen.sent > 3 * 100 * TWO_MBIT as usize, "the link must be interrupted several times");
    assert!(stored * 100 >= seen.sent * 80, "{stored} of {} bytes were stored", seen.sent);
    assert!(seen.shown_early > 0);
    let interruptions = link.monotonic().as_secs() / 100;
    assert!(seen.sent_while_waiting as u64 <= interruptions * 3 * TWO_MBIT, "{}", seen.sent_while_waiting);
    assert_eq!(link.progress.bytes_transferred(), stored as u64);
    assert_restores(&mut world, outcome).await;
}

#[tokio::test(start_paused = true)]
async fn fast_link_keeps_full_packs_and_all_uploads() {
    let (world, link) = machine(4, |_| FAST, NEVER);
    back_up(&world, &link, world.job(&["/src"]), &mut None).await.unwrap();

    let seen = link.seen.lock().unwrap();
    assert_eq!(seen.stored.iter().filter(|len| **len > PACK_BYTES_TARGET * 3 / 4).count(), 4);
    assert_eq!(seen.sent, seen.stored.iter().sum::<usize>());
    assert_eq!(seen.running_max, UPLOADS);
}

#[tokio::test(start_paused = true)]
async fn packs_grow_again_when_the_link_becomes_fast() {
    let (world, link) = machine(5, |second| if second < 40 { TWO_MBIT } else { FAST }, NEVER);
    back_up(&world, &link, world.job(&["/src"]), &mut None).await.unwrap();

    let seen = link.seen.lock().unwrap();
    assert!(seen.stored[0] < PACK_BYTES_TARGET / 3, "{:?}", seen.stored);
    assert!(seen.stored.iter().any(|len| *len > PACK_BYTES_TARGET * 3 / 4), "{:?}", seen.stored);
}

#[tokio::test(start_paused = true)]
async fn rest_of_a_split_pack_is_stored_under_the_next_lease() {
    let (mut world, link) = machine(1, |_| TWO_MBIT, NEVER);
    *world.objects.fail_put_from.lock().unwrap() =
        Some((2, RepoError::new(RepoErrorKind::Fenced, "the lease has ended")));
    let mut checkpoint = None;
    let first = world.job(&["/src"]);
    let ended = back_up(&world, &link, first.clone(), &mut checkpoint).await.unwrap_err();
    assert_eq!(ended.kind, RepoErrorKind::Fenced);
    assert!(world.objects.puts.load(SeqCst) > 2);

    *world.objects.fail_put_from.lock().unwrap() = None;
    let mut next = world.job(&["/src"]);
    next.lease.id.index += 1;
    next.lease.view.left = vec![first.lease.id];
    let outcome = back_up(&world, &link, next, &mut checkpoint).await.unwrap();
    assert_restores(&mut world, outcome).await;
}
