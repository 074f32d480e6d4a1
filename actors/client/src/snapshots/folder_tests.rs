//! Tests of the restore of a folder whose parts belong to several jobs.

use repo::CancellationToken;

use super::*;
use crate::{
    ResourceLimits,
    snapshots::SnapshotCatalog,
    tests::{History, layers, series},
};

const POLICY: [&str; 3] = ["sources=/home/docs", "sources@music=/home/music", "sources@photos=/home/photos"];

/// One snapshot each of `music`, `photos` and `main`.
async fn three_jobs() -> History {
    let mut history = History::with_files(&["/home/docs/file", "/home/music/file", "/home/photos/file"]);
    history.policy = Some(layers(&POLICY));
    history.back_up_in(series(1, "music"), true, &["/home/music"]).await;
    history.back_up_in(series(1, "photos"), true, &["/home/photos"]).await;
    history.back_up_in(series(1, "main"), true, &["/home/docs"]).await;
    history
}

async fn search(history: &mut History, reach: FolderReach) -> FolderState {
    let records = history.listed.clone();
    let folders = ["/home".into()];
    let filter = &SnapshotFilter::default();
    FolderSearch { records: &records, filter, selected: &records[2], folders: &folders, reach }.run(history).await
}

fn request(snapshot: &SnapshotRecord, path: &str, target: &str) -> RestoreRequest {
    RestoreRequest {
        snapshot: snapshot.clone(),
        path: Some(path.into()),
        target: target.into(),
        options: Default::default(),
        limits: ResourceLimits::default(),
    }
}

#[tokio::test]
async fn other_jobs_supply_their_parts_under_the_same_overwrite_policy() {
    let mut history = Box::pin(three_jobs()).await;
    let parts = search(&mut history, FolderReach::Latest).await;
    assert!(parts.is_complete());
    let mut first = request(&history.listed[2], "/home", "/out");
    first.options.overwrite = OverwritePolicy::Always;
    let requests = parts.split_request(first);
    let overwrites: Vec<_> = requests.iter().map(|request| request.options.overwrite).collect();
    assert_eq!(overwrites, [OverwritePolicy::Always; 3]);
    assert_eq!(history.restore_all(requests, Arc::default(), CancellationToken::new()).await.unwrap().files, 3);

    assert!(search(&mut history, FolderReach::Completed).await.parts.is_empty());
    history.listed[1].commit.complete = false;
    assert_eq!(search(&mut history, FolderReach::Latest).await.parts.len(), 1);
}

#[tokio::test]
async fn folder_is_incomplete_if_any_part_is_left_out() {
    let mut history = Box::pin(three_jobs()).await;
    let waiting = [&POLICY[..], &["wait_for@music=/home/music"][..]].concat();
    for policy in [&waiting[..], &POLICY[..2]] {
        history.policy = Some(layers(policy));
        let parts = search(&mut history, FolderReach::Latest).await;
        assert_eq!((parts.left_out.len(), parts.parts.len(), parts.is_complete()), (1, 1, false), "{policy:?}");
    }

    history.policy = Some(layers(&POLICY));
    history.lose_manifest(&history.listed[1]);
    let parts = search(&mut history, FolderReach::Latest).await;
    assert_eq!((parts.parts.len(), parts.is_complete()), (1, false));
    history.lose_manifest(&history.listed[2]);
    assert!(!search(&mut history, FolderReach::Latest).await.is_complete());
}

#[tokio::test]
async fn folder_is_incomplete_if_the_directory_of_another_job_is_damaged() {
    let mut history = History::with_files(&[]);
    // Enough names give the directory nodes of its own.
    for number in 0..300 {
        history.world.files.write(format!("/home/work/{number}.psd"), "poster");
    }
    history.back_up_in(series(1, "main"), true, &["/home"]).await;
    let packs_of_main = history.world.objects.paths("/pack/");

    history.world.files.write("/home/work/note", "note");
    let mut hourly = history.world.job(&["/home/work"]);
    hourly.lease.series = series(1, "hourly");
    hourly.rules.patterns = vec!["*.psd".into()];
    let selected = &Box::pin(history.run(hourly)).await;

    let records = history.listed.clone();
    let folders = ["/home/work".into()];
    let filter = &SnapshotFilter::default();
    let search = FolderSearch { records: &records, filter, selected, folders: &folders, reach: FolderReach::Latest };
    let intact = search.run(&mut history).await;
    assert_eq!((intact.parts.len(), intact.is_complete()), (1, true));

    // The manifest stays readable, so only the search for the excluded names meets the damage.
    for pack in &packs_of_main {
        history.world.objects.remove(pack);
    }
    history.world.cache.pages.lock().unwrap().clear();
    let damaged = search.run(&mut history).await;
    assert!(!damaged.is_complete());
    let error = damaged.error.unwrap();
    assert!(error.message.contains("another job excludes"), "{error:?}");
}

#[tokio::test]
async fn restore_of_several_snapshots_fails_if_any_one_does() {
    let mut history = Box::pin(three_jobs()).await;
    let record = history.listed[2].clone();
    let requests = |paths: [&str; 2], target: &str| -> Vec<RestoreRequest> {
        (0..).zip(paths).map(|(number, path)| request(&record, path, &format!("/{target}{number}"))).collect()
    };
    let cancel = CancellationToken::new;
    history.restore_all(requests(["/gone", "/home"], "a"), Arc::default(), cancel()).await.unwrap_err();
    history.restore_all(requests(["/home", "/gone"], "b"), Arc::default(), cancel()).await.unwrap_err();

    let clock = history.world.clock.clone();
    let catalog = SnapshotCatalog::new(Box::new(history), Default::default(), clock);
    catalog.restore(requests(["/gone", "/home"], "c"), Arc::default(), cancel()).await.unwrap_err();
    catalog.restore(requests(["/home", "/gone"], "d"), Arc::default(), cancel()).await.unwrap_err();
    assert_eq!(catalog.restore(requests(["/home", "/home"], "e"), Arc::default(), cancel()).await.unwrap().files, 2);
}

/// The snapshots and the overwrite policies of a restore of `folder` from the newest snapshot.
async fn restored_from(history: &mut History, folder: &str, filter: &SnapshotFilter) -> Vec<(u64, OverwritePolicy)> {
    let records = history.listed.clone();
    let selected = records.last().unwrap();
    let folders = [folder.into()];
    let search = FolderSearch { records: &records, filter, selected, folders: &folders, reach: FolderReach::Latest };
    let mut whole = request(selected, folder, "/out");
    whole.options.overwrite = OverwritePolicy::Always;
    let position = |request: &RestoreRequest| records.iter().position(|record| *record == request.snapshot).unwrap();
    let requests = search.run(history).await.split_request(whole);
    requests.iter().map(|request| (position(request) as u64, request.options.overwrite)).collect()
}

#[tokio::test]
async fn older_snapshot_of_the_same_job_replaces_no_file() {
    let mut history = History::with_files(&["/home/docs/file", "/home/old/file"]);
    history.back_up_in(series(1, "main"), true, &["/home/old"]).await;
    history.back_up_in(series(2, "main"), true, &["/home/docs"]).await;
    let requests = restored_from(&mut history, "/home", &SnapshotFilter::default()).await;
    assert_eq!(requests, [(1, OverwritePolicy::Always), (0, OverwritePolicy::Never)]);
}
