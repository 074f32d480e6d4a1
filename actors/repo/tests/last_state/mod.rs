//! Tests of the last state of a machine, which `recover --to` restores from several snapshots.

mod continuation;
mod model;

use std::{
    collections::BTreeSet,
    io::{self, Cursor, Read as _},
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};

use env::files::Kind;
use proptest::prelude::*;
use protocol::{ids::SeriesId, job::JobName, replicated::ParentSnapshot, time::UnixMillis};
use repo::{
    BackupOutcome, BackupRun, BackupStream, EntrySource, ImportEntry, ImportKind, ImportMetadata, ImportOrigin,
    LastState, OverwritePolicy, PathRegion, RestoreOutcome, SnapshotView,
};

use self::model::{Machine, Model, Tree, histories};
use crate::support::World;

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(Box::pin(future))
}

/// A machine whose snapshots form series, as they do in a ledger.
struct Desk {
    world: World,
    /// The snapshots in the order in which they were taken.
    taken: Vec<BackupOutcome>,
    old_imports: usize,
    /// The job of the next backups.
    job: JobName,
}

impl Desk {
    fn with(files: &[&str]) -> Self {
        let world = World::new();
        for path in files {
            world.files.write(path, "old");
        }
        Self { world, taken: Vec::new(), old_imports: 0, job: JobName::main() }
    }

    fn store(&mut self, series: &str, sources: &[&str], adjust: impl FnOnce(&mut BackupRun)) {
        let mut job = self.world.job(sources);
        let series = SeriesId(blake3::hash(series.as_bytes()).as_bytes()[..16].try_into().unwrap());
        let series = series.in_job(&self.job);
        let previous = self.world.history.iter().rfind(|it| it.commit_facts.series == series);
        job.lease.parent =
            previous.map(|it| ParentSnapshot { id: it.snapshot_id, object: it.commit_facts.object, epoch: 0 });
        job.lease.series = series;
        adjust(&mut job);
        let outcome = block_on(self.world.try_backup(job)).unwrap();
        self.world.clock.wall_ms.fetch_add(60_000, Ordering::SeqCst);
        self.world.history.push(outcome.clone());
        self.taken.push(outcome);
    }

    fn backup(&mut self, sources: &[&str]) {
        self.store(&sources.join(" "), sources, |_| {});
    }

    fn run_job(&mut self, name: &str, source: &str, excluded: &[&str]) {
        self.job = name.parse().unwrap();
        self.store(name, &[source], |job| job.rules.patterns = excluded.iter().map(ToString::to_string).collect());
    }

    /// The snapshots, the newest first.
    async fn snapshots(&self) -> Vec<repo::Snapshot> {
        let mut snapshots = Vec::new();
        for outcome in self.taken.iter().rev() {
            snapshots.push(repo::load_snapshot(&self.world.context, outcome.commit_facts.object).await.unwrap());
        }
        snapshots
    }

    /// Restores the last state to `/out`. Returns the number of snapshots whose trees the search has read.
    async fn restore_last_state(&self, overwrite: OverwritePolicy) -> usize {
        let snapshots = self.snapshots().await;
        let view = SnapshotView::new(self.world.context.clone(), self.world.segments());
        let mut jobs = BTreeSet::new();
        let current = snapshots.iter().filter(|snapshot| jobs.insert(snapshot.commit.series.job()));
        let mut state = LastState::new(&snapshots).completing_from(current.map(|snapshot| snapshot.id).collect());
        let mut examined = 0;
        while let Some(index) = state.next_needed() {
            state.add_snapshot(index, &view).await.unwrap();
            examined += 1;
        }
        let mut layers = state.into_layers();
        if overwrite != OverwritePolicy::Never {
            layers.reverse();
        }
        for layer in layers {
            let mut job = self.world.restore_job(None, "/out");
            job.snapshot = snapshots[layer.snapshot_position].object;
            job.options.overwrite = overwrite;
            job.options.selection.region = Some(Arc::new(layer.region));
            let outcome = repo::restore(self.world.context.clone(), job, Arc::default()).await.unwrap();
            assert_eq!((outcome.problems.count, outcome.kept), (0, 0), "{outcome:?}");
        }
        examined
    }

    fn recovered(&self, overwrite: OverwritePolicy) -> Tree {
        block_on(self.restore_last_state(overwrite));
        let seen = self.world.files.seen("/out").into_iter();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        seen.map(|(path, it)| (path, (it.kind == Kind::File).then(|| text(it.data.bytes())))).collect()
    }

    /// The recovered files, each as `path=content`.
    fn recovered_files(&self) -> Vec<String> {
        let tree = self.recovered(OverwritePolicy::Never).into_iter();
        tree.filter_map(|(path, content)| Some(format!("/{}={}", path.display(), content?))).collect()
    }
}

struct Archive(std::collections::btree_map::IntoIter<PathBuf, Option<String>>, Cursor<String>);

impl EntrySource for Archive {
    fn next_entry(&mut self) -> io::Result<Option<ImportEntry>> {
        let Some((path, content)) = self.0.next() else { return Ok(None) };
        let file = |content: &String| ImportKind::File { len: content.len() as u64, holes: Vec::new() };
        let kind = content.as_ref().map_or(ImportKind::Directory, file);
        self.1 = Cursor::new(content.unwrap_or_default());
        let metadata = ImportMetadata { mode: 0o755, uid: 1000, gid: 1000, ..Default::default() };
        Ok(Some(ImportEntry { path: Path::new("/").join(path), kind, metadata }))
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.read(buffer)
    }
}

fn absolute(sources: &[&str]) -> Vec<String> {
    sources.iter().map(|source| format!("/{source}")).collect()
}

impl Machine for Desk {
    fn remove(&mut self, path: &Path) {
        self.world.files.unlink(Path::new("/").join(path));
    }

    fn put(&mut self, path: &Path, content: Option<&str>) {
        let path = Path::new("/").join(path);
        match content {
            Some(content) => self.world.files.write(path, content),
            None => self.world.files.dir(path),
        }
    }

    fn back_up(&mut self, sources: &[&str]) {
        self.backup(&absolute(sources).iter().map(String::as_str).collect::<Vec<_>>());
    }

    fn import(&mut self, sources: &[&str], entries: &Tree, is_old: bool) {
        let origin = ImportOrigin {
            taken_at: UnixMillis(1000),
            is_dated_by_contents: false,
            name: "a test".into(),
            series: "test".into(),
            is_pinned: false,
        };
        let stream = BackupStream::import(origin, Box::new(Archive(entries.clone().into_iter(), Cursor::default())));
        self.store(&format!("import {sources:?}"), &[], |job| {
            job.sources = absolute(sources).into_iter().map(PathBuf::from).collect();
            job.stream = Some(stream);
        });
        if is_old {
            self.taken[self.old_imports..].rotate_right(1);
            self.old_imports += 1;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, max_shrink_iters: 300, ..ProptestConfig::default() })]
    #[test]
    fn each_path_comes_from_the_newest_backup_that_covered_it(history in histories(24), may_overwrite: bool) {
        let mut desk = Desk::with(&[]);
        let model = Model::play(&history, &mut desk);
        let overwrite = if may_overwrite { OverwritePolicy::IfChanged } else { OverwritePolicy::Never };
        prop_assert_eq!(desk.recovered(overwrite), model.last_state());
    }
}

#[test]
fn excluded_paths_return_only_if_they_were_a_source() {
    let mut desk = Desk::with(&["/home/app.db", "/home/app.db-wal", "/home/cache/old", "/home/vms/disk", "/srv/www"]);
    desk.backup(&["/home", "/srv"]);
    desk.backup(&["/home/vms"]);
    desk.world.files.write("/home/app.db", "new");
    desk.store("home", &["/home"], |job| job.rules.patterns = ["*-wal", "cache", "vms"].map(Into::into).into());
    assert_eq!(desk.recovered_files(), ["/home/app.db=new", "/home/vms/disk=old", "/srv/www=old"]);
}

#[test]
fn excluded_names_come_from_the_newest_job_that_has_them() {
    let names = ["a.psd", "deleted.psd", "note", "raw/film.mov", "raw/inner/f", "raw/list"];
    let paths = names.map(|name| format!("/home/work/{name}"));
    let mut desk = Desk::with(&paths.each_ref().map(String::as_str));
    desk.run_job("main", "/home", &[]);
    let edit = |desk: &Desk, content: &str| {
        for path in &paths {
            desk.world.files.write(path, content);
        }
        desk.world.files.unlink("/home/work/deleted.psd");
    };
    edit(&desk, "daily");
    desk.run_job("daily", "/home/work", &["*.psd", "*.mov"]);
    edit(&desk, "new");
    desk.run_job("inner", "/home/work/raw/inner", &[]);
    desk.run_job("hourly", "/home/work", &["*.psd", "raw"]);
    let expected = ["a.psd=old", "note=new", "raw/film.mov=old", "raw/inner/f=new", "raw/list=daily"];
    assert_eq!(desk.recovered_files(), expected.map(|file| format!("/home/work/{file}")));
}

#[test]
fn database_from_another_job_has_only_its_own_journals() {
    let mut desk = Desk::with(&["/d/a.db", "/d/a.db-wal", "/d/b.db", "/d/c.db", "/d/c.db-wal"]);
    desk.run_job("main", "/d", &[]);
    for name in ["a.db", "a.db-wal", "b.db", "b.db-wal", "c.db", "c.db-wal"] {
        desk.world.files.write(format!("/d/{name}"), "new");
    }
    desk.run_job("hourly", "/d", &["a.db", "b.db", "c.db-wal"]);
    assert_eq!(desk.recovered_files(), ["/d/a.db=old", "/d/a.db-wal=old", "/d/b.db=old", "/d/c.db=new"]);
}

#[test]
fn directory_that_omits_too_many_names_to_record_is_completed() {
    let mut desk = Desk::with(&["/d/first.jpg", "/d/note"]);
    desk.run_job("main", "/d", &[]);
    for number in 0..protocol::format::manifest::Omissions::NAMES_MAX {
        desk.world.files.write(format!("/d/{number}.jpg"), "");
    }
    desk.world.files.write("/d/note", "new");
    desk.run_job("hourly", "/d", &["*.jpg"]);
    assert_eq!(desk.recovered_files(), ["/d/first.jpg=old", "/d/note=new"]);
}

#[test]
fn unreadable_paths_come_from_an_older_backup_but_databases_stay_whole() {
    let names = ["a.db", "a.db-wal", "b.db", "b.db-wal", "c.db", "c.db-wal", "closed/f", "photo"];
    let paths = names.map(|name| format!("/home/{name}"));
    let mut desk = Desk::with(&paths.each_ref().map(String::as_str));
    desk.backup(&["/home"]);
    for path in paths.iter() {
        desk.world.files.write(path, "new");
    }
    desk.world.files.unlink("/home/c.db-wal");
    for name in ["a.db", "b.db-wal", "c.db", "closed", "photo"] {
        desk.world.files.deny(format!("/home/{name}"));
    }
    desk.backup(&["/home"]);
    desk.backup(&["/home"]);
    let expected = ["a.db=old", "a.db-wal=old", "b.db=new", "c.db=old", "c.db-wal=old", "closed/f=old", "photo=old"];
    assert_eq!(desk.recovered_files(), expected.map(|file| format!("/home/{file}")));
}

#[test]
fn unmounted_disk_of_another_series_returns_with_its_owner() {
    let mut desk = Desk::with(&["/mnt/usb/photos/one", "/mnt/note"]);
    for path in ["/mnt/usb", "/mnt/usb/photos", "/mnt/usb/photos/one"] {
        desk.world.files.change(path, |found| (found.device, found.uid) = (9, 1001));
    }
    desk.backup(&["/mnt/usb"]);
    for path in ["/mnt/usb/photos/one", "/mnt/usb/photos", "/mnt/usb"] {
        desk.world.files.unlink(path);
    }
    desk.world.files.dir("/mnt/usb");
    desk.backup(&["/mnt"]);
    assert_eq!(desk.recovered_files(), ["/mnt/note=old", "/mnt/usb/photos/one=old"]);
    assert_eq!(desk.world.files.metadata("/out/mnt/usb".as_ref()).unwrap().uid, 1001);
}

#[test]
fn former_matches_of_a_wildcard_stay_deleted() {
    let mut desk = Desk::with(&["/srv/app.db", "/srv/app.db-wal"]);
    desk.store("/srv/app.*", &["/srv/app.db", "/srv/app.db-wal"], |_| {});
    desk.world.files.write("/srv/app.db", "new");
    desk.store("/srv/app.*", &["/srv/app.db"], |_| {});
    assert_eq!(desk.recovered_files(), ["/srv/app.db=new"]);
}

#[test]
fn database_that_was_backed_up_alone_gets_no_older_journal() {
    let mut desk = Desk::with(&["/srv/app.db", "/srv/app.db-wal", "/srv/page"]);
    desk.backup(&["/srv"]);
    desk.world.files.write("/srv/app.db", "new");
    desk.backup(&["/srv/app.db"]);
    assert_eq!(desk.recovered_files(), ["/srv/app.db=new", "/srv/page=old"]);
}

#[test]
fn stream_survives_a_newer_backup_of_the_root() {
    let mut desk = Desk::with(&["/etc/hosts"]);
    let stream = BackupStream::new("dump.sql".into(), desk.world.tap(b"rows".to_vec(), false)).unwrap();
    desk.store("dump", &["/dump.sql"], |job| job.stream = Some(stream));
    desk.backup(&["/"]);
    assert_eq!(desk.recovered_files(), ["/dump.sql=rows", "/etc/hosts=old"]);
}

#[test]
fn newer_directory_replaces_an_older_file() {
    let mut desk = Desk::with(&["/a/b", "/a/other"]);
    desk.backup(&["/a"]);
    desk.world.files.unlink("/a/b");
    desk.world.files.write("/a/b/c/f", "new");
    desk.backup(&["/a/b/c"]);
    assert_eq!(desk.recovered_files(), ["/a/b/c/f=new", "/a/other=old"]);
}

#[test]
fn empty_source_inside_a_blank_one_returns() {
    let mut desk = Desk::with(&["/b/f"]);
    desk.world.files.dir("/a/x");
    desk.backup(&["/a/x", "/b"]);
    desk.world.files.unlink("/a/x");
    desk.backup(&["/a", "/b"]);
    assert_eq!(desk.recovered(OverwritePolicy::Never).get(Path::new("a/x")), Some(&None));
}

#[test]
fn damaged_directory_is_filled_from_the_newest_snapshot_that_can_read_it() {
    let mut desk = Desk::with(&["/home/photos/one"]);
    // Enough names give the directory nodes of its own.
    let mut edit_papers = |content: &str| {
        for number in 0..300 {
            desk.world.files.write(format!("/home/papers/{number}"), content);
        }
        let earlier = desk.world.objects.paths("/pack/");
        desk.backup(&["/home"]);
        let mut packs = desk.world.objects.paths("/pack/");
        packs.retain(|pack| !earlier.contains(pack));
        packs
    };
    edit_papers("first");
    edit_papers("second");
    let lost_packs = edit_papers("third");
    for content in ["fourth", "fifth"] {
        desk.world.files.write("/home/photos/one", content);
        desk.backup(&["/home"]);
    }
    for pack in &lost_packs {
        desk.world.objects.remove(pack);
    }
    desk.world.cache.pages.lock().unwrap().clear();

    let (lost, layers) = block_on(async {
        let snapshots = desk.snapshots().await;
        let view = SnapshotView::new(desk.world.context.clone(), desk.world.segments());
        let lost = view.unreadable_paths(&snapshots[0], &PathRegion::of(["/home".into()])).await.unwrap();
        let mut state = LastState::for_lost_paths(&snapshots[1..], &lost);
        while let Some(index) = state.next_needed() {
            state.add_snapshot(index, &view).await.unwrap();
        }
        (lost, state.into_layers())
    });
    assert!(lost.contains("/home/papers/7".as_ref()) && !lost.overlaps("/home/photos".as_ref()), "{lost:?}");
    assert_eq!(layers, [repo::SnapshotLayer { snapshot_position: 2, region: lost }]);
}

#[test]
fn source_that_was_always_empty_costs_no_search_of_the_history() {
    let mut desk = Desk::with(&["/home/f"]);
    desk.world.files.dir("/srv");
    for _ in 0..5 {
        desk.backup(&["/home", "/srv"]);
    }
    assert_eq!(block_on(desk.restore_last_state(OverwritePolicy::Never)), 1);
    assert!(desk.world.files.metadata("/out/srv".as_ref()).is_ok());
}

#[tokio::test]
async fn accounts_count_as_restored_only_if_the_target_gets_them() {
    let mut world = World::new();
    world.files.write("/etc/passwd", "old");
    world.files.write("/var/data", "rows");
    world.backup(&["/etc", "/var"]).await;
    world.files.write("/fresh/etc/passwd", "of the new system");
    let restore = async |path: Option<&str>, target: &str, overwrite, exclude: &[&str]| -> RestoreOutcome {
        let mut job = world.restore_job(path, target);
        job.options.overwrite = overwrite;
        job.options.selection.exclude = exclude.iter().map(ToString::to_string).collect();
        repo::restore(world.context.clone(), job, Arc::default()).await.unwrap()
    };
    assert!(restore(None, "/a", OverwritePolicy::Never, &[]).await.has_restored_passwd);
    assert!(restore(None, "/a", OverwritePolicy::Never, &[]).await.has_restored_passwd, "a resumed restore must agree");
    assert!(restore(Some("/etc"), "/b", OverwritePolicy::Never, &[]).await.has_restored_passwd);
    assert!(!restore(Some("/var"), "/c", OverwritePolicy::Never, &[]).await.has_restored_passwd);
    assert!(!restore(None, "/d", OverwritePolicy::Never, &["/etc/passwd"]).await.has_restored_passwd);
    assert!(!restore(None, "/fresh", OverwritePolicy::Never, &[]).await.has_restored_passwd);
    assert!(restore(None, "/fresh", OverwritePolicy::IfChanged, &[]).await.has_restored_passwd);
}
