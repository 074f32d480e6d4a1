//! Tests of the catalog of snapshots and of searches through it, on real backups in memory.

use std::{
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use actors_client::{
    SnapshotReader, snapshots,
    snapshots::{SearchResults, SnapshotCatalog},
};
use protocol::{
    failure::Failure,
    format::tree::Entry,
    ids::{ClientId, RepositoryId},
    replicated::SnapshotRecord,
    time::UnixMillis,
};
use repo::{CancellationToken, IndexSegments, NamePattern, RepoContext, RepoError, RepoErrorKind, SnapshotSearch};

use crate::support::World;

/// Stands in for the orchestrators.
#[derive(Default)]
struct Cluster {
    records: Mutex<Vec<SnapshotRecord>>,
    is_down: AtomicBool,
}

struct MemoryReader(Arc<Cluster>, RepoContext);

#[env::boxed]
impl SnapshotReader for MemoryReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(self.0.records.lock().unwrap().clone())
    }

    async fn context_to_read(&mut self, _: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        if self.0.is_down.load(SeqCst) {
            Err(RepoError::new(RepoErrorKind::Retry, "no orchestrator answers"))
        } else {
            Ok(RepoContext { damaged_objects: Arc::default(), ..self.1.clone() })
        }
    }

    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        Ok(IndexSegments::of_snapshots(&self.0.records.lock().unwrap(), &snapshot.client, &snapshot.repository))
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }
}

struct Machine {
    world: World,
    cluster: Arc<Cluster>,
    catalog: SnapshotCatalog,
}

impl Machine {
    fn new() -> Self {
        let world = World::new();
        let cluster = Arc::new(Cluster::default());
        let reader = Box::new(MemoryReader(cluster.clone(), world.context.clone()));
        Self { catalog: SnapshotCatalog::new(reader, Default::default(), world.clock.clone()), world, cluster }
    }

    /// Backs up `/src`, empties the cache, and refreshes the catalog.
    async fn back_up(&mut self) -> SnapshotRecord {
        self.back_up_paths(&["/src"]).await
    }

    async fn back_up_paths(&mut self, sources: &[&str]) -> SnapshotRecord {
        let outcome = Box::pin(self.world.backup(sources)).await;
        let record = SnapshotRecord {
            id: outcome.snapshot_id,
            client: ClientId([1; 16]),
            repository: RepositoryId([1; 16]),
            at: UnixMillis(outcome.commit_facts.sequence),
            epoch: 0,
            commit: outcome.commit_facts,
            adopted: Vec::new(),
            more: Default::default(),
        };
        self.cluster.records.lock().unwrap().push(record.clone());
        self.world.cache.pages.lock().unwrap().clear();
        self.catalog.refresh().await.unwrap();
        record
    }

    async fn find(&self, pattern: &str, under: &str, limit: usize) -> SearchResults {
        let pattern = NamePattern::parse(pattern, false).unwrap();
        let never = CancellationToken::new();
        snapshots::find(&self.catalog, pattern, Path::new(under), limit, &mut |_, _, _| {}, &never).await.unwrap()
    }
}

/// Each version as its path and the positions of its snapshots.
fn summary(found: &SearchResults) -> Vec<String> {
    let versions = found.paths.iter().flat_map(|path| path.versions.iter().map(move |version| (&path.path, version)));
    versions.map(|(path, it)| format!("{} {:?}", path.display(), it.snapshots.iter().collect::<Vec<_>>())).collect()
}

/// Three snapshots, in which one file changes and changes back, one is deleted, and one only changes its mode.
async fn three_snapshots() -> Machine {
    let mut machine = Machine::new();
    let files = machine.world.files.clone();
    for path in ["/src/a/gone.txt", "/src/b/edited.txt", "/src/c/deep/same.txt", "/src/c/other.bin"] {
        files.write(path, "first");
    }
    machine.back_up().await;
    files.unlink("/src/a/gone.txt");
    files.write("/src/b/edited.txt", "the second");
    machine.back_up().await;
    files.write("/src/b/edited.txt", "first");
    files.change("/src/c/deep/same.txt", |metadata| (metadata.mode, metadata.ctime.secs) = (0o600, 7));
    machine.back_up().await;
    machine
}

#[tokio::test]
async fn matches_are_grouped_by_content() {
    let machine = three_snapshots().await;
    let edited = ["/src/b/edited.txt [0, 2]", "/src/b/edited.txt [1]"];
    let all = ["/src/a/gone.txt [0]", edited[0], edited[1], "/src/c/deep/same.txt [0, 1, 2]"];
    assert_eq!(summary(&machine.find("*.txt", "/", 10).await), all);
    assert_eq!(summary(&machine.find("*.txt", "/src/b", 10).await), edited);
    assert_eq!(summary(&machine.find("/src/b/*", "/", 10).await), edited);
    assert!(machine.find("/src/b/*", "/src/c", 10).await.paths.is_empty());
    assert_eq!(summary(&machine.find("deep", "/", 10).await), ["/src/c/deep [0, 1, 2]"]);

    let cancel = CancellationToken::new();
    let versions = async |path: &str| snapshots::versions(&machine.catalog, Path::new(path), &cancel).await;
    assert_eq!(summary(&versions("/src/b/edited.txt").await.unwrap()), edited);
    assert_eq!(summary(&versions("/src/a").await.unwrap()), ["/src/a [1, 2]", "/src/a [0]"]);
    assert!(versions("/src/b/edited.txt/below").await.unwrap().paths.is_empty());
    cancel.cancel();
    assert_eq!(versions("/src/a").await.unwrap_err().kind, RepoErrorKind::Cancelled);
}

#[tokio::test]
async fn only_a_windows_path_may_be_typed_in_any_case() {
    let mut machine = Machine::new();
    machine.world.files.write("/C:/Users/Notes.txt", "first");
    machine.world.files.write("/src/Notes.txt", "first");
    machine.back_up_paths(&["/C:", "/src"]).await;
    machine.world.files.unlink("/C:/Users/Notes.txt");
    machine.world.files.write("/C:/Users/notes.txt", "the second");
    machine.back_up_paths(&["/C:", "/src"]).await;
    assert_eq!(machine.find("notes", "/C:/USERS", 10).await.paths.len(), 2);
    assert!(machine.find("notes", "/SRC", 10).await.paths.is_empty());
    let never = CancellationToken::new();
    let found = snapshots::versions(&machine.catalog, Path::new("/C:/users/NOTES.TXT"), &never).await.unwrap();
    assert_eq!(summary(&found), ["/C:/Users/notes.txt [1]", "/C:/Users/notes.txt [0]"]);
}

#[tokio::test]
async fn limit_keeps_all_versions_of_the_paths_that_it_allows() {
    let machine = three_snapshots().await;
    let found = machine.find("*.txt", "/", 1).await;
    assert_eq!(summary(&found), ["/src/b/edited.txt [0, 2]", "/src/b/edited.txt [1]"]);
    assert!(found.is_truncated);
    assert!(!machine.find("*.txt", "/", 3).await.is_truncated);
}

#[tokio::test]
async fn shared_subtrees_are_read_once() {
    let mut machine = Machine::new();
    for directory in 0..50 {
        machine.world.files.write(format!("/src/d{directory}/file"), format!("{directory}"));
    }
    for number in 0..4000 {
        machine.world.files.write(format!("/src/many/with-a-rather-long-name-{number:06}"), format!("{number}"));
    }
    machine.back_up().await;
    for round in 0..3 {
        machine.world.files.write(format!("/src/d{round}/file"), "changed");
        machine.back_up().await;
    }
    let nodes_read = async |mut search: SnapshotSearch| {
        let mut counts = Vec::new();
        for (position, listed) in machine.catalog.snapshots().iter().enumerate() {
            let view = machine.catalog.view(&listed.record).await.unwrap();
            let before = search.nodes_read();
            search.search_snapshot(&view, listed.contents.as_ref().unwrap(), position, &mut |_, _| {}).await.unwrap();
            counts.push(search.nodes_read() - before);
        }
        (counts, search.finish())
    };
    let everything = SnapshotSearch::by_pattern(NamePattern::parse("*", false).unwrap(), Path::new("/"), 5000).unwrap();
    let (counts, found) = nodes_read(everything).await;
    // Each later snapshot costs `/`, `/src` and the directory that changed.
    assert!(counts[0] > 53 && counts[1..] == [3, 3, 3], "{counts:?}");
    assert_eq!(found.len(), 2 + 2 * 50 + 4000);

    let (counts, found) =
        nodes_read(SnapshotSearch::by_path(Path::new("/src/many/with-a-rather-long-name-003000")).unwrap()).await;
    assert!(counts[0] <= 4 && counts[1..] == [2, 2, 2], "{counts:?}");
    assert_eq!(found[0].versions[0].snapshots.count(), 4);
}

#[tokio::test]
async fn scattered_changes_do_not_fetch_a_pack_twice() {
    let mut machine = Machine::new();
    for round in 0..8 {
        for directory in (0..64).filter(|directory| round == 0 || directory % 8 == round) {
            machine.world.files.write(format!("/src/d{directory:02}/file"), "x".repeat(round + 1));
        }
        machine.back_up().await;
    }
    let objects = &machine.world.objects;
    objects.gets.store(0, SeqCst);
    let found = summary(&machine.find("file", "/", 100).await);
    assert_eq!(found.len(), 64 + 56);
    assert_eq!(found[3..5], ["/src/d02/file [2, 3, 4, 5, 6, 7]", "/src/d02/file [0, 1]"]);
    let gets = objects.gets.swap(0, SeqCst);
    assert!(gets <= objects.paths("/pack/").len() + objects.paths("/index/").len(), "{gets} requests");

    assert_eq!(summary(&machine.find("file", "/", 100).await), found);
    assert_eq!(objects.gets.load(SeqCst), 0, "the second search uses the cache");
    for page in machine.world.cache.pages.lock().unwrap().values_mut() {
        page.truncate(page.len() / 2);
    }
    assert_eq!(summary(&machine.find("file", "/", 100).await), found, "a damaged cache changes nothing");
}

#[tokio::test]
async fn tree_of_several_batches_is_searched_completely() {
    let mut machine = Machine::new();
    for directory in 0..1100 {
        machine.world.files.write(format!("/src/d{directory:04}/below/file"), "first");
    }
    machine.back_up().await;
    machine.world.files.write("/src/d1099/below/file", "the second");
    machine.back_up().await;
    let mut expected: Vec<_> = (0..1099).map(|directory| format!("/src/d{directory:04}/below/file [0, 1]")).collect();
    expected.extend([1, 0].map(|position| format!("/src/d1099/below/file [{position}]")));
    assert_eq!(summary(&machine.find("file", "/", 2000).await), expected);
}

#[tokio::test]
async fn match_is_reported_before_older_snapshots_are_read() {
    let mut machine = Machine::new();
    machine.world.files.write("/src/file", "first");
    machine.back_up().await;
    machine.world.files.write("/src/file", "the second");
    let newest = machine.back_up().await;
    let objects = &machine.world.objects;
    let mut reported = Vec::new();
    let mut on_match = |snapshot, path: &Path, _: &Entry| {
        reported.push((snapshot, path.display().to_string()));
        *objects.fail_gets.lock().unwrap() = Some(RepoError::new(RepoErrorKind::Retry, "the storage is down"));
    };
    let pattern = NamePattern::parse("file", false).unwrap();
    let never = CancellationToken::new();
    let found = snapshots::find(&machine.catalog, pattern, Path::new("/"), 10, &mut on_match, &never).await;
    assert_eq!(found.unwrap_err().kind, RepoErrorKind::Retry);
    assert_eq!(reported, [(newest.id, "/src/file".to_owned())]);
}

#[tokio::test]
async fn damaged_snapshot_is_reported_and_the_others_are_searched() {
    let mut machine = Machine::new();
    machine.world.files.write("/src/file", "first");
    machine.back_up().await;
    let intact = machine.world.objects.paths("/pack/");
    machine.world.files.write("/src/file", "the second");
    let damaged = machine.back_up().await;
    for pack in machine.world.objects.paths("/pack/").iter().filter(|pack| !intact.contains(pack)) {
        machine.world.objects.remove(pack);
    }
    let found = machine.find("file", "/", 10).await;
    assert_eq!(summary(&found), ["/src/file [0]"]);
    assert_eq!(found.unreadable.iter().map(|it| it.snapshot).collect::<Vec<_>>(), [damaged.id]);
}

#[tokio::test]
async fn view_is_shared_until_it_is_old_or_lacks_a_snapshot() {
    let mut machine = Machine::new();
    machine.world.files.write("/src/file", "first");
    let first = machine.back_up().await;
    let before_backup = machine.catalog.view(&first).await.unwrap();
    machine.world.files.write("/src/file", "the second");
    let second = machine.back_up().await;
    let Machine { catalog, cluster, .. } = &machine;
    assert_eq!(catalog.overview(None).await.unwrap().latest, Some(second.id));
    let view = catalog.view(&second).await.unwrap();
    assert!(!Arc::ptr_eq(&view, &before_backup));
    catalog.refresh().await.unwrap();
    assert!(Arc::ptr_eq(&view, &catalog.view(&first).await.unwrap()));

    machine.world.clock.monotonic_ms.fetch_add(3_600_000, SeqCst);
    cluster.is_down.store(true, SeqCst);
    assert!(catalog.refresh().await.is_err() && catalog.snapshots().len() == 2);
    assert!(Arc::ptr_eq(&view, &catalog.view(&first).await.unwrap()), "an outage keeps the old view");
    machine.world.clock.monotonic_ms.fetch_add(3_600_000, SeqCst);
    cluster.is_down.store(false, SeqCst);
    assert!(!Arc::ptr_eq(&view, &catalog.view(&first).await.unwrap()));

    catalog.close().await.unwrap();
    assert!(catalog.view(&first).await.is_err());
}

#[tokio::test]
async fn path_search_examines_each_snapshot_of_a_wildcard_series() {
    let mut machine = Machine::new();
    machine.world.files.write("/home/ann/file", "x");
    machine.world.files.write("/home/bob/docs/file", "x");
    let mut whole = machine.back_up_paths(&["/home/ann", "/home/bob"]).await;
    let without = machine.back_up_paths(&["/home/ann"]).await;
    let part = machine.back_up_paths(&["/home/bob/docs"]).await;
    // The source `/home/*` puts both into one series.
    whole.commit.series = without.commit.series;
    let newest_first = [&part, &without, &without, &without, &without, &whole];
    for (path, expected) in [
        ("/home/bob", (Some(0), Some(5))),
        ("/home/ann", (Some(1), Some(1))),
        ("/home", (Some(0), None)),
        ("/home/eve", (None, None)),
    ] {
        let search =
            repo::search_path(&machine.world.context, machine.world.segments(), &newest_first, Path::new(path));
        let found = Box::pin(search).await.unwrap();
        assert_eq!((found.first_containing, found.first_complete), expected, "{path}");
    }
}
