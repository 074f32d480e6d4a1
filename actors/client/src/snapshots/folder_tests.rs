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

/// The state of `latest:FOLDER`, and whether it has all files.
async fn search(history: &mut History, folder: &str) -> (FolderState, bool) {
    let records = history.listed.clone();
    let address = SnapshotAddress { snapshot: SnapshotRef::Latest, path: Some(folder.into()) };
    let (selection, state) = select_state(history, &SelectionScope::of(&records), &address, &[]).await.unwrap();
    (state, !selection.cautions.iter().any(SnapshotCaution::is_incomplete))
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
    let (parts, is_complete) = search(&mut history, "/home").await;
    assert!(is_complete);
    let mut first = request(&history.listed[2], "/home", "/out");
    first.options.overwrite = OverwritePolicy::Always;
    let requests = parts.split_request(first);
    let overwrites: Vec<_> = requests.iter().map(|request| request.options.overwrite).collect();
    assert_eq!(overwrites, [OverwritePolicy::Always; 3]);
    assert_eq!(history.restore_all(requests, Arc::default(), CancellationToken::new()).await.unwrap().files, 3);

    history.listed[1].commit.complete = false;
    assert_eq!(search(&mut history, "/home").await.0.layers.len(), 2);
}

#[tokio::test]
async fn folder_has_every_job_whatever_the_policy_is_now_unless_one_is_unreadable() {
    let mut history = Box::pin(three_jobs()).await;
    let waiting = [&POLICY[..], &["wait_for@music=/home/music"][..]].concat();
    for policy in [&waiting[..], &POLICY[..2]] {
        history.policy = Some(layers(policy));
        let (state, is_complete) = search(&mut history, "/home").await;
        assert_eq!((state.layers.len(), is_complete), (3, true), "{policy:?}");
    }

    history.lose_manifest(&history.listed[1]);
    let (state, is_complete) = search(&mut history, "/home").await;
    assert_eq!((state.layers.len(), is_complete), (2, false));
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
    Box::pin(history.run(hourly)).await;
    let (intact, is_complete) = search(&mut history, "/home/work").await;
    assert_eq!((intact.layers.len(), is_complete), (2, true));

    // The manifest stays readable, so only the search for the excluded names meets the damage.
    for pack in &packs_of_main {
        history.world.objects.remove(pack);
    }
    history.world.cache.pages.lock().unwrap().clear();
    assert!(!search(&mut history, "/home/work").await.1);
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

#[tokio::test]
async fn older_snapshot_of_the_same_job_replaces_no_file() {
    let mut history = History::with_files(&["/home/docs/file", "/home/old/file"]);
    history.back_up_in(series(1, "main"), true, &["/home/old"]).await;
    history.back_up_in(series(2, "main"), true, &["/home/docs"]).await;
    let mut whole = request(&history.listed[1], "/home", "/out");
    whole.options.overwrite = OverwritePolicy::Always;
    let requests = search(&mut history, "/home").await.0.split_request(whole);
    let overwrites = Vec::from_iter(requests.iter().map(|request| (request.snapshot.id, request.options.overwrite)));
    assert_eq!(
        overwrites,
        [(history.listed[1].id, OverwritePolicy::Always), (history.listed[0].id, OverwritePolicy::Never)]
    );
}
