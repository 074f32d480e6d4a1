//! Tests of reading without index segments, from the packs' tables of contents.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicUsize, Ordering},
};

use protocol::{
    names::{ObjectKey, ObjectName},
    replicated::SharedSegment,
};
use repo::{FallbackIndex, IndexSegments, ListedPack, ReadData, RepoError, RunProgress, VerifyRun};

use crate::support::{World, noise};

/// A mock storage listing.
#[derive(Debug, Default)]
struct Packs {
    /// Index segments, returned only once.
    segments: Mutex<Vec<ObjectName>>,
    listed: Vec<ListedPack>,
    asked: AtomicUsize,
}

impl Packs {
    fn of(world: &World) -> Arc<Self> {
        let objects = world.objects.objects.lock().unwrap();
        let packs = objects.iter().filter(|(path, _)| path.contains("/pack/"));
        let listed = packs
            .map(|(path, bytes)| ListedPack { name: path.parse::<ObjectKey>().unwrap().name, len: bytes.len() as u64 });
        Arc::new(Self { listed: listed.collect(), ..Self::default() })
    }
}

#[env::boxed]
impl FallbackIndex for Packs {
    async fn replaced_segments(&self) -> Result<Vec<ObjectName>, RepoError> {
        Ok(Vec::new())
    }
    async fn newly_published(&self, _: bool) -> Result<Vec<SharedSegment>, RepoError> {
        let segment = |name| SharedSegment { name, first: 0, last: u32::MAX, private: true };
        Ok(std::mem::take(&mut *self.segments.lock().unwrap()).into_iter().map(segment).collect())
    }
    async fn list_packs(&self) -> Result<Vec<ListedPack>, RepoError> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        Ok(self.listed.clone())
    }
}

async fn restores(world: &World, segments: IndexSegments, target: &str) {
    let mut job = world.restore_job(None, target);
    job.segments = segments;
    world.cache.pages.lock().unwrap().clear();
    let done = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert_eq!(done.problems.count, 0, "{:?}", done.problems);
    for number in 0..3 {
        assert!(world.files.read(format!("{target}/src/f{number}")) == noise(number, 300_000), "f{number}");
    }
}

#[tokio::test]
async fn everything_is_found_by_packs_alone() {
    let mut world = World::new();
    for number in 0..2 {
        world.files.write(format!("/src/f{number}"), noise(number, 300_000));
    }
    world.backup(&["/src"]).await;
    world.files.write("/src/f2", noise(2, 300_000));
    world.backup(&["/src"]).await;
    for path in world.objects.paths("/index/").iter() {
        world.objects.remove(path);
    }
    let packs = Packs::of(&world);
    restores(&world, IndexSegments::default().with_read_fallbacks(packs.clone()), "/target").await;
    assert_eq!(packs.asked.load(Ordering::SeqCst), 1, "they are asked once");
    // If the listing is empty too, the missing data is reported.
    let none = IndexSegments::default().with_read_fallbacks(Arc::new(Packs::default()));
    let job = repo::RestoreRun { segments: none, ..world.restore_job(None, "/none") };
    world.cache.pages.lock().unwrap().clear();
    let done = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await;
    assert!(done.map_or(true, |done| done.problems.count > 0));
}

/// A segment in a newer format, real or forged, must not block a restore.
#[tokio::test]
async fn a_segment_that_is_not_understood_does_not_stop_a_restore() {
    let mut world = World::new();
    for number in 0..3 {
        world.files.write(format!("/src/f{number}"), noise(number, 300_000));
    }
    world.backup(&["/src"]).await;
    let segment = world.objects.paths("/index/").pop().unwrap();
    world.objects.damage(&segment, |bytes| bytes[8] = 99);
    restores(&world, world.segments().with_read_fallbacks(Packs::of(&world)), "/target").await;
}

/// Backs everything up again, as if nothing were known of the first time. Returns the packs of that.
async fn twice(world: &mut World) -> Vec<String> {
    for number in 0..3 {
        world.files.write(format!("/src/f{number}"), noise(number, 300_000));
    }
    world.backup(&["/src"]).await;
    let first = world.objects.paths("/pack/");
    let mut again = world.job(&["/src"]);
    again.lease.view.own.clear();
    again.lease.parent = None;
    again.lease.parent_complete = None;
    world.cache.pages.lock().unwrap().clear();
    world.try_backup(again).await.unwrap();
    assert!(world.objects.paths("/pack/").len() > first.len());
    first
}

/// If a pack is damaged, a restore finds its chunks in another, unindexed pack.
#[tokio::test]
async fn second_copy_of_a_chunk_is_found_without_an_index() {
    let mut world = World::new();
    for path in &twice(&mut world).await {
        world.objects.damage(path, |bytes| bytes[16..].fill(0));
    }
    restores(&world, world.segments().with_read_fallbacks(Packs::of(&world)), "/target").await;
}

/// Verification also falls back to the second copy.
#[tokio::test]
async fn verify_reports_no_loss_if_a_second_copy_exists() {
    let mut world = World::new();
    for path in twice(&mut world).await.iter() {
        world.objects.remove(path);
    }
    // Those of the first backup are asked first.
    let segments = world.objects.paths("/index/").iter().map(|path| path.parse::<ObjectKey>().unwrap().name).collect();
    let segments = Mutex::new(segments);
    let listing = Arc::new(Packs { segments, ..Packs::default() });
    let job = VerifyRun {
        snapshots: world.history.iter().map(|outcome| outcome.commit_facts.object).collect(),
        segments: IndexSegments::default().with_read_fallbacks(listing),
        read_data: ReadData::Nothing,
        memory_bytes: 0,
        downloads: Some(4),
        cancel: repo::CancellationToken::new(),
    };
    let report = repo::verify(world.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap();
    assert!(report.is_intact(), "{report:?}");
    assert!(
        !world.context.damaged_objects.found_by_this_run().is_empty(),
        "the orchestrators must hear of the lost packs"
    );
}
