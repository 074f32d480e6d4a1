//! Counts the requests, bytes and round trips of each reader, without a cache, on a snapshot that many backups wrote.

mod recorder;

use std::{collections::BTreeSet, sync::Arc};

use protocol::{format::tree::EntryContent, record::Chunker};
use repo::{
    CancellationToken, ChunkCache, DirectorySizer, PrefetchingWalk, ReadData, SnapshotFileReader, SnapshotView,
    SnapshotWalk, VerifyReport, VerifyRun, WalkEvent,
};
use testkit::TemporaryFiles;

use self::recorder::{Recorder, Traffic};
use crate::{
    own_files,
    support::{World, noise},
};

const HOME: &str = "/home/ann";
const BACKUPS: usize = 40;
const FILES: usize = 640;
/// The objects of the snapshot that are not data packs: a tree pack and a segment of each backup, and the commit.
const METADATA_OBJECTS: usize = 2 * BACKUPS + 1;

struct Aged {
    world: World,
    recorder: Arc<Recorder>,
}

impl Aged {
    /// Each file has a directory of its own, and neighbours were written by different backups.
    async fn new(file_bytes: usize) -> Self {
        let mut world = World::with_chunker(Chunker { min: 256 << 10, average: 1 << 20, max: 4 << 20 });
        for backup in 0..BACKUPS {
            for file in (backup..FILES).step_by(BACKUPS) {
                let path = format!("{HOME}/{:02}/{}/{}/file", file / 64, file / 8 % 8, file % 8);
                world.files.write(path, noise(file as u64, file_bytes));
            }
            world.backup(&[HOME]).await;
        }
        let inner = world.objects.clone();
        let recorder = Arc::new(Recorder { inner, traffic: Default::default(), archived: Default::default() });
        world.context.objects = recorder.clone();
        world.context.cache = Arc::new(TemporaryFiles { free_bytes: u64::MAX });
        Self { world, recorder }
    }

    fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.recorder.traffic.lock().unwrap())
    }

    /// Checks the job that has just ended.
    #[track_caller]
    fn assert_cost(&self, requests_max: usize, round_trips_max: usize) {
        let traffic = self.take_traffic();
        assert_eq!(traffic.repeated(), []);
        assert!((BACKUPS..=requests_max).contains(&traffic.reads.len()), "{} requests", traffic.reads.len());
        assert!(traffic.round_trips <= round_trips_max, "{} round trips", traffic.round_trips);
    }

    fn assert_restored(&self, target: &str) {
        assert!(self.world.files.seen(target) == self.world.files.seen(HOME));
    }

    async fn home(&self) -> (Arc<SnapshotView>, protocol::format::tree::Entry) {
        let view = Arc::new(SnapshotView::new(self.world.context.clone(), self.world.segments()));
        let snapshot = view.open_snapshot(self.world.history[BACKUPS - 1].commit_facts.object).await.unwrap();
        let home = view.require_entry(&snapshot, HOME.as_ref()).await.unwrap();
        (view, home)
    }

    async fn verify(&self, read: ReadData) -> VerifyReport {
        let suspects = self.world.context.damaged_objects.found_by_this_run().iter().map(|key| key.name).collect();
        let job = VerifyRun {
            snapshots: vec![self.world.history[BACKUPS - 1].commit_facts.object],
            segments: repo::IndexSegments { suspects, may_use_suspects: true, ..self.world.segments() },
            read_data: read,
            memory_bytes: 0,
            downloads: None,
            cancel: CancellationToken::new(),
        };
        repo::verify(self.world.context.clone(), job, Arc::default()).await.unwrap()
    }
}

#[tokio::test]
async fn readers_of_trees_fetch_each_object_once_and_ahead_of_need() {
    let aged = Aged::new(600).await;
    let World { context, history, .. } = &aged.world;
    let newest = history[BACKUPS - 1].commit_facts.object;

    let job = crate::support::reading::ListRun {
        snapshot: newest,
        segments: aged.world.segments(),
        path: HOME.into(),
        recursive: true,
    };
    crate::support::reading::ls(context, job, &mut |_, _| true).await.unwrap();
    aged.assert_cost(METADATA_OBJECTS, 12);

    let job = crate::support::reading::DiffRun {
        before: history[0].commit_facts.object,
        after: newest,
        segments: aged.world.segments(),
        path: "/".into(),
    };
    crate::support::reading::diff(context, job, &mut |_| true).await.unwrap();
    aged.assert_cost(METADATA_OBJECTS + 1, 12);

    let (view, home) = aged.home().await;
    assert_eq!(
        DirectorySizer::default().size_of_directory(&view, &home).await.unwrap().unwrap().bytes,
        FILES as u64 * 600
    );
    aged.assert_cost(METADATA_OBJECTS, 12);

    assert!(aged.verify(ReadData::Nothing).await.is_intact());
    aged.assert_cost(METADATA_OBJECTS + 2 * BACKUPS, 16);

    let unchanged = aged.world.try_backup(aged.world.job(&[HOME])).await.unwrap();
    assert_eq!(unchanged.stats.files_unchanged, FILES as u64);
    aged.assert_cost(METADATA_OBJECTS + 4, 16);

    // The lookup of one path reads no further.
    let (view, home) = aged.home().await;
    let EntryContent::Directory { content } = home.what else { unreachable!() };
    assert_eq!(view.list_page(content, None, 100).await.unwrap().entries.len(), FILES / 64);
    assert_eq!(aged.take_traffic().reads.iter().filter(|(path, _)| path.contains("/pack/")).count(), 1);
}

#[tokio::test]
async fn readers_of_data_ask_each_pack_about_once() {
    let mut aged = Aged::new(128 << 10).await;
    aged.world.restore(Some(HOME), "/out").await.unwrap();
    aged.assert_restored("/out");
    aged.assert_cost(METADATA_OBJECTS + BACKUPS, 24);

    assert_eq!(aged.verify(ReadData::All).await.bytes_read, FILES as u64 * (128 << 10));
    aged.assert_cost(METADATA_OBJECTS + 3 * BACKUPS, 28);

    let agent = own_files::agent(&aged.world, "user-1000", HOME).await.unwrap();
    let job = aged.world.restore_job(Some(HOME), "/own");
    repo::restore(own_files::context(&aged.world, &agent), job, Arc::default()).await.unwrap();
    aged.assert_restored("/own");
    aged.assert_cost(METADATA_OBJECTS + 4 * BACKUPS, 32);

    // A mount and an archive read like this.
    let (view, home) = aged.home().await;
    let EntryContent::Directory { content } = home.what else { unreachable!() };
    let cache = ChunkCache::default();
    let mut walk = PrefetchingWalk::new(view.clone(), cache.clone(), SnapshotWalk::new(HOME.into(), content));
    while let Some(event) = walk.next().await.unwrap() {
        let WalkEvent::NonDirectory(path, entry) = event else { continue };
        let EntryContent::File { content, .. } = entry.what else { unreachable!() };
        let read = SnapshotFileReader::new(view.clone(), cache.clone(), content).read_at(0, 1 << 20).await.unwrap();
        assert!(read == aged.world.files.read(path));
    }
    aged.assert_cost(METADATA_OBJECTS + 3 * BACKUPS, 32);

    aged.world.context.cache = Arc::new(TemporaryFiles { free_bytes: 0 });
    aged.world.restore(Some(HOME), "/without-a-disk").await.unwrap();
    aged.assert_restored("/without-a-disk");
    assert!(aged.take_traffic().bytes() < 2 * aged.world.objects.bytes("") as u64);
}

#[tokio::test]
async fn check_touches_only_its_share_and_skips_archived_packs() {
    let aged = Aged::new(600).await;
    let data_packs = aged.verify(ReadData::All).await.packs_read_named;
    assert_eq!(data_packs.len(), BACKUPS);
    aged.take_traffic();

    for percent in [0, 1, 25] {
        let report = aged.verify(ReadData::Slice { from: 0, percent, bytes_min: 0 }).await;
        let paths = aged.take_traffic().reads.into_iter().map(|(path, _)| path);
        let touched: BTreeSet<String> = paths.filter(|path| data_packs.contains(path)).collect();
        assert_eq!(touched.is_empty(), percent == 0);
        assert!(touched.len() < BACKUPS / 2);
        assert_eq!(touched, report.packs_read_named.into_iter().collect());
    }

    *aged.recorder.archived.lock().unwrap() = data_packs[1..].to_vec();
    let report = aged.verify(ReadData::Slice { from: 0, percent: 100, bytes_min: 0 }).await;
    assert_eq!(report.damages, []);
    assert_eq!(report.bytes_read, report.bytes / BACKUPS as u64);
    assert!(aged.world.restore(Some(HOME), "/out").await.unwrap().has_archived);
    assert_eq!(aged.world.context.damaged_objects.found_by_this_run(), []);

    // A loss that is known fails every check, whatever its share.
    aged.recorder.archived.lock().unwrap().clear();
    aged.world.objects.remove(&data_packs[0]);
    assert!(!aged.verify(ReadData::Nothing).await.is_intact());
    assert!(!aged.verify(ReadData::Slice { from: 0, percent: 0, bytes_min: 0 }).await.is_intact());
}
