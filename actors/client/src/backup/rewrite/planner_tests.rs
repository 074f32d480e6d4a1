//! Tests of the plan of a rewrite, which decides what may be forgotten.

use protocol::{replicated::Findings, time::UnixMillis};

use super::{RewriteRefusal::*, RewriteState::*, *};
use crate::{
    RetryPolicy,
    tests::{CLIENT, History, Machine, REPOSITORY, in_series, partial, series, snapshot_record, support::noise},
};

const SECRET: &str = "/src/secret";
const FORMER_REPOSITORY: RepositoryId = RepositoryId([9; 16]);

fn own_facts() -> ClientFacts {
    ClientFacts { current_chain: Some((CLIENT, REPOSITORY)), ..ClientFacts::default() }
}

fn history() -> History {
    History::with_files(&[SECRET, "/src/kept", "/src/other", "/etc/file"])
}

async fn try_plan(history: &mut History, path: &str) -> Result<RewritePlan, RepoError> {
    Box::pin(make_plan(history, &[path.into()], &[], own_facts())).await
}

async fn plan(history: &mut History) -> RewritePlan {
    try_plan(history, SECRET).await.unwrap()
}

async fn state_of(history: &mut History, record: &SnapshotRecord) -> Option<RewriteState> {
    let mut affected = plan(history).await.affected.into_iter();
    affected.find(|affected| affected.record.id == record.id).map(|affected| affected.state)
}

fn marked(mut record: SnapshotRecord, mark: u32) -> SnapshotRecord {
    record.more.set(mark, &());
    record
}

#[test]
fn part_is_finished_only_by_a_later_complete_backup_of_its_series() {
    let part = partial(snapshot_record(5));
    let replacement_from = |time| snapshot_record(6).with_imported(Some(UnixMillis(time)));
    for (other, finishes, case) in [
        (snapshot_record(6), true, "a later backup"),
        (SnapshotRecord { at: UnixMillis(1), ..snapshot_record(6) }, true, "a later backup with a wrong clock"),
        (replacement_from(5), true, "the replacement of the backup that has finished it"),
        (replacement_from(4), false, "the replacement of an earlier backup"),
        (snapshot_record(4), false, "an earlier backup"),
        (partial(snapshot_record(6)), false, "a later part"),
        (in_series(snapshot_record(6), series(2, "main")), false, "another series"),
    ] {
        assert_eq!(is_unfinished(&part, &[snapshot_record(1), part.clone(), other]), !finishes, "{case}");
    }
    assert!(!is_unfinished(&snapshot_record(5), &[snapshot_record(5)]));
}

#[test]
fn each_obstacle_refuses_a_snapshot() {
    let mut planner = RewritePlanner { own_facts: own_facts(), ..RewritePlanner::default() };
    planner.missing_chunks.insert(snapshot_record(2).id);
    planner.own_facts.shared_snapshots.insert(snapshot_record(3).id);
    let plain = || snapshot_record(1);
    let mut attacked = plain();
    attacked.set_findings(&Findings { looks_attacked: true, ..Findings::default() });

    for (record, is_later_held, refusal) in [
        (plain(), true, None),
        (SnapshotRecord { repository: FORMER_REPOSITORY, ..plain() }, false, Some(Elsewhere)),
        (SnapshotRecord { client: ClientId([9; 16]), ..plain() }, false, Some(Elsewhere)),
        (snapshot_record(2), false, Some(Damaged)),
        (partial(snapshot_record(2)), false, None),
        (snapshot_record(3), false, Some(Shared)),
        (marked(plain(), SnapshotRecord::HELD), false, None),
        (attacked, true, None),
        (marked(plain(), SnapshotRecord::PINNED), false, None),
        (marked(partial(plain()), SnapshotRecord::PINNED), false, Some(PinnedPart)),
        (partial(snapshot_record(9)), false, Some(Unfinished)),
    ] {
        let later = if is_later_held { marked(snapshot_record(8), SnapshotRecord::HELD) } else { snapshot_record(8) };
        assert_eq!(planner.refusal(&record, &[record.clone(), later]), refusal, "{record:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_replaced_and_dispensable_snapshots_are_forgettable() {
    let replacement = snapshot_record(9);
    let states =
        [Pending, Replaced(Box::new(replacement.clone())), Refused(Shared), Mismatched(replacement.id), Dispensable];
    let affected = |(number, state)| AffectedSnapshot { record: snapshot_record(number), files: 1, bytes: 1, state };
    let plan = RewritePlan { affected: (1..).zip(states).map(affected).collect(), ..RewritePlan::default() };
    assert_eq!(plan.forgettable(), [&snapshot_record(2), &snapshot_record(5)]);
    assert_eq!(plan.listed_pairs(), [(&snapshot_record(2), &replacement)]);
    assert_eq!(plan.first_mismatch(), Some((snapshot_record(4).id, replacement.id)));

    let refusal = Machine::new().enroll().rewrite(plan, &RetryPolicy::default(), &|_| {}).await.unwrap_err();
    assert!(refusal.message.contains("another replacement"), "{refusal}");
}

#[tokio::test]
async fn original_is_replaced_only_by_a_listed_intact_and_exact_replacement() {
    let mut history = history();
    let original = history.back_up(&["/src"]).await;
    assert_eq!(state_of(&mut history, &original).await, Some(Pending));

    let of_other_path = history.rewrite(&original, "/src/other").await;
    assert_eq!(state_of(&mut history, &original).await, Some(Mismatched(of_other_path.id)));
    let replacement = history.rewrite(&original, SECRET).await;
    assert_eq!(state_of(&mut history, &original).await, Some(Replaced(Box::new(replacement.clone()))));
    history.listed.remove(1);

    history.with_missing_chunks = vec![snapshot_record(1).id, replacement.id];
    assert_eq!(state_of(&mut history, &original).await, Some(Mismatched(replacement.id)));
    history.with_missing_chunks.clear();

    history.listed[1] = replacement.clone().with_imported(Some(UnixMillis(1)));
    assert_eq!(state_of(&mut history, &original).await, Some(Mismatched(replacement.id)));

    history.forget(&replacement);
    assert_eq!(state_of(&mut history, &original).await, Some(Pending));
}

#[tokio::test]
async fn snapshot_is_dispensable_only_without_other_sources_or_as_a_part_of_a_finished_backup() {
    let mut history = history();
    history.back_up(&["/src"]).await;
    history.listed[0].commit.complete = false;
    history.back_up(&[SECRET]).await;
    history.back_up(&["/etc", SECRET]).await;
    history.back_up(&["/etc"]).await;
    history.back_up(&["/src"]).await;
    history.listed[4].commit.complete = false;

    let states: Vec<_> = plan(&mut history).await.affected.into_iter().map(|affected| affected.state).collect();
    assert_eq!(states, [Dispensable, Dispensable, Pending, Refused(Unfinished)]);
}

#[tokio::test]
async fn part_that_ends_within_a_file_goes_with_its_series_unless_it_is_needed() {
    let mut history = history();
    history.world.files.write("/src/large", noise(1, 6 << 20));
    let mut run = history.world.job(&["/src/large"]);
    run.part_bytes_max = 1;
    let part = history.run(run).await;
    assert!(!history.show(&part).await.unwrap().commit.held.is_empty());
    let complete = history.back_up(&[SECRET, "/etc"]).await;
    assert_eq!(state_of(&mut history, &part).await, Some(Dispensable));
    assert!(try_plan(&mut history, "/src/typo").await.unwrap().affected.is_empty());

    history.listed[0] = marked(part.clone(), SnapshotRecord::PINNED);
    assert_eq!(state_of(&mut history, &part).await, None);
    history.listed[0] = part.clone();
    history.listed[0].commit.sequence = complete.commit.sequence + 1;
    assert_eq!(state_of(&mut history, &part).await, None);

    history.forget(&part);
    assert_eq!(plan(&mut history).await.unlisted_originals, [part]);
}

#[tokio::test]
async fn forgotten_snapshots_count_until_they_are_purged() {
    let mut history = history();
    let replaced = history.back_up(&["/src"]).await;
    let unreplaced = history.back_up(&["/src"]).await;
    let purged = history.back_up(&["/src"]).await;
    let unaffected = history.back_up(&["/etc"]).await;
    let unreadable = history.back_up(&["/etc"]).await;
    let replacement = history.rewrite(&replaced, SECRET).await;
    for record in [&purged, &replaced, &unreplaced, &unaffected, &unreadable] {
        history.forget(record);
    }
    history.forgotten[0].1.as_mut().unwrap().purged = Some(purged.commit.lease);
    history.lose_manifest(&unreadable);

    let plan = plan(&mut history).await;
    assert!(plan.affected.is_empty() && plan.unknown_paths.is_empty());
    assert_eq!(plan.unpurged_pairs(), [(&replaced, &replacement)]);
    assert_eq!(plan.unlisted_originals, [unreplaced, unreadable]);
}

#[tokio::test]
async fn damaged_snapshot_is_refused_and_an_outage_fails_the_plan() {
    let mut history = history();
    history.back_up(&["/src"]).await;
    let damaged = history.back_up(&["/etc"]).await;
    history.lose_manifest(&damaged);
    assert_eq!(state_of(&mut history, &damaged).await, Some(Refused(Damaged)));

    history.take_storage_offline();
    assert_eq!(try_plan(&mut history, SECRET).await.unwrap_err().kind, RepoErrorKind::Retry);
}

#[tokio::test]
async fn only_a_former_storage_without_listed_snapshots_may_be_offline() {
    let mut history = history();
    let current = history.back_up(&["/src"]).await;
    let former = SnapshotRecord { repository: FORMER_REPOSITORY, ..snapshot_record(1) };
    history.listed.push(former.clone());
    history.offline_repository = Some(FORMER_REPOSITORY);
    try_plan(&mut history, SECRET).await.unwrap_err();

    history.forget(&former);
    assert_eq!(plan(&mut history).await.unlisted_originals, [former]);

    history.forget(&current);
    history.offline_repository = Some(REPOSITORY);
    try_plan(&mut history, SECRET).await.unwrap_err();
}

#[tokio::test]
async fn path_is_in_the_newest_backup_until_each_job_has_backed_up_its_place_without_it() {
    let mut history = history();
    history.back_up_in(series(1, "main"), true, &["/src"]).await;
    history.world.files.unlink(SECRET);
    history.back_up_in(series(2, "main"), false, &["/etc"]).await;
    history.back_up_in(series(1, "db"), true, &["/src"]).await;
    assert_eq!(plan(&mut history).await.in_newest_backup.len(), 1);

    history.back_up_in(series(1, "main"), true, &["/src"]).await;
    assert!(plan(&mut history).await.in_newest_backup.is_empty());
}
