//! Tests of the snapshots that a state leaves out, or cannot read.

use protocol::ids::RepositoryId;

use super::*;
use crate::tests::{History, layers, series};

const POLICY: [&str; 3] = ["sources=/a", "sources@music=/a/music", "sources@disk=/mnt/disk wait_for@disk=/mnt/disk"];

/// One snapshot in each of these series, the newest first.
async fn newest_first(series: &[SeriesId]) -> Vec<SnapshotRecord> {
    let mut history = History::with_files(&["/a/file"]);
    for series in series.iter().rev() {
        history.back_up_in(*series, true, &["/a"]).await;
    }
    history.listed.into_iter().rev().collect()
}

fn policy() -> control::policy::PolicyLayers {
    layers(&POLICY.iter().flat_map(|line| line.split(' ')).collect::<Vec<_>>())
}

#[tokio::test]
async fn only_a_removed_or_waiting_job_is_left_out_and_only_if_it_was_not_requested() {
    let jobs = ["main", "music", "disk", "removed"];
    let records = Box::pin(newest_first(&jobs.map(|job| series(1, job)))).await;
    let reasons = |choice: JobChoice| Vec::from_iter(records.iter().map(|record| choice.reason_to_leave_out(record)));

    let waits = LeftOutReason::WaitsFor("/mnt/disk".into());
    assert_eq!(
        reasons(JobChoice::new(Some(&policy()), Vec::new())),
        [None, None, Some(waits), Some(LeftOutReason::Removed)]
    );
    let requested = records.iter().filter_map(|record| record.commit.series.job()).collect();
    assert_eq!(reasons(JobChoice::new(Some(&policy()), requested)), [None, None, None, None]);
    assert_eq!(reasons(JobChoice::new(None, Vec::new())), [None, None, None, None], "the policy is unreadable");
}

#[tokio::test]
async fn newest_unreadable_snapshot_of_each_series_is_reported_and_an_outage_fails_the_search() {
    use RepoErrorKind::{Corrupt, Retry};
    let reported = |newest_first: &[SnapshotRecord], kinds: [RepoErrorKind; 3]| {
        let manifests = kinds.iter().map(|kind| Some(Err(RepoError::new(*kind, "it cannot be read")))).collect();
        let mut state = MachineState::default();
        let search = StateSearch { newest_first, requested_jobs: Vec::new(), folders: None };
        search.keep_readable(&manifests, &mut state).ok().map(|_| state.unreadable.len())
    };
    let mut records = Box::pin(newest_first(&[1, 2, 1].map(|number| series(number, "main")))).await;
    assert_eq!(reported(&records, [Corrupt, Corrupt, Corrupt]), Some(2));
    assert_eq!(reported(&records, [Corrupt, Retry, Corrupt]), None);
    assert_eq!(reported(&records, [Corrupt, Corrupt, Retry]), None);

    // A former storage may be gone for good.
    records[1].repository = RepositoryId([0xee; 16]);
    assert_eq!(reported(&records, [Corrupt, Retry, Corrupt]), Some(2));
}

#[tokio::test]
async fn layer_supersedes_only_the_snapshots_that_are_older() {
    let records = Box::pin(newest_first(&[series(1, "main"); 5])).await;
    let state = MachineState { records: records[1..].to_vec(), ..MachineState::default() };
    let layer = StateLayer { record: records[2].clone(), region: Arc::default(), job: None, only_adds: false };
    assert_eq!(Vec::from_iter(state.older_than(&layer).cloned()), records[3..]);
    assert_eq!([4, 0].map(|position| state.can_read(&records[position].id)), [true, false]);
}

#[tokio::test]
async fn search_for_a_folder_reads_older_manifests_only_for_a_gap_in_it() {
    let mut history = History::with_files(&["/a/file", "/b/file"]);
    for _ in 0..4 {
        history.back_up_in(series(1, "main"), true, &["/a", "/b"]).await;
    }
    let newest_first: Vec<_> = history.listed.iter().rev().cloned().collect();
    for (folder, read_count) in [("/a", 1), ("/a/absent", 4)] {
        let folders = [folder.into()];
        let search = StateSearch { newest_first: &newest_first, requested_jobs: Vec::new(), folders: Some(&folders) };
        assert_eq!(search.run(&mut history).await.unwrap().records.len(), read_count, "{folder}");
    }
}

#[tokio::test]
async fn current_snapshots_end_at_the_newest_backup_of_each_job_in_the_policy() {
    let mut history = History::with_files(&["/a/file"]);
    let mut newest_first = Vec::new();
    let mut expected = BTreeSet::new();
    for (number, job, is_of_policy, is_current) in [
        (1, "main", false, false),
        (2, "music", true, true),
        (3, "main", true, true),
        (4, "main", false, false),
        (4, "main", false, true),
        (5, "removed", true, false),
    ] {
        let record = history.back_up_in(series(number, job), is_of_policy, &["/a"]).await;
        newest_first.insert(0, history.show(&record).await.unwrap());
        expected.extend(is_current.then_some(record.id));
    }
    assert_eq!(current_snapshots(&newest_first, Some(&policy())), expected);
}
