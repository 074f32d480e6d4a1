//! Tests of the life of file system snapshots, and of the `after` hooks that they let run early.

use std::sync::atomic::Ordering::SeqCst;

use env::fs_snapshot::VolumeState;

use super::*;
use crate::tests::{Machine, policy_job};

fn taken() -> VolumeState {
    VolumeState::Snapshot { method: "lvm", location: "/snapshot".into() }
}

/// A machine with the volumes `/a` and `/b`, and a backup whose `before` hooks have run.
fn begin(states: [VolumeState; 2]) -> (Machine, FsSnapshots) {
    let machine = Machine::new();
    for directory in ["/a", "/b", "/snapshot"] {
        machine.files.dir(directory);
    }
    let [a, b] = states;
    *machine.host.volumes.lock().unwrap() = [("/a".into(), a), ("/b".into(), b)].into();
    let job = policy_job("main", &["before+=stop", "after+=start", "after+=bad"]);
    (machine, FsSnapshots { job_with_open_hooks: Some(Box::new(job)), ..FsSnapshots::default() })
}

async fn take(machine: &Machine, snapshots: &mut FsSnapshots, mode: FsSnapshot) -> Result<(), RepoError> {
    let request = BackupRequest { sources: vec!["/a".into(), "/b".into()], ..BackupRequest::by_policy("nest".into()) };
    snapshots.take_or_reuse(&machine.env, mode, &request, &Arc::default(), &CancellationToken::new()).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn after_hooks_run_early_only_if_every_source_has_a_snapshot() {
    let live = || VolumeState::Unsupported("it is ext4".into());
    for (states, runs_early) in
        [([taken(), taken()], true), ([taken(), live()], false), ([live(), taken()], false), ([live(), live()], false)]
    {
        let (machine, mut snapshots) = begin(states);
        take(&machine, &mut snapshots, FsSnapshot::Auto).await.unwrap();
        take(&machine, &mut snapshots, FsSnapshot::Auto).await.unwrap();

        let events = ["take snapshots", "start main pending pending", "bad main pending pending"];
        assert_eq!(machine.host.take_events(), events[..if runs_early { 3 } else { 1 }]);
        assert_eq!(snapshots.keeps_services_stopped(), !runs_early);
        assert_eq!(snapshots.pending_hooks.map(|hooks| hooks.names), runs_early.then(|| vec!["bad".to_owned()]));
    }
}

#[tokio::test(start_paused = true)]
async fn backup_fails_without_a_required_snapshot() {
    let (machine, mut snapshots) = begin([taken(), VolumeState::Failed("the pool is full".into())]);
    take(&machine, &mut snapshots, FsSnapshot::Required).await.unwrap_err();
    assert!(snapshots.has_failed());
    assert!(!snapshots.end_attempt(&machine.env, &RunProgress::default()).await);
    assert_eq!(machine.host.take_events(), ["take snapshots", "remove snapshots"]);

    snapshots.host_files = Some(machine.env.files.clone());
    take(&machine, &mut snapshots, FsSnapshot::Required).await.unwrap_err();
    take(&machine, &mut snapshots, FsSnapshot::Auto).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_the_loss_of_an_optional_snapshot_restarts_the_backup() {
    for (mode, is_lost, kind, restarts) in [
        (FsSnapshot::Auto, true, RepoErrorKind::Internal, true),
        (FsSnapshot::Auto, false, RepoErrorKind::Internal, false),
        (FsSnapshot::Auto, true, RepoErrorKind::Cancelled, false),
        (FsSnapshot::Auto, true, RepoErrorKind::Superseded, false),
        (FsSnapshot::Required, true, RepoErrorKind::Internal, false),
    ] {
        let (machine, mut snapshots) = begin([taken(), taken()]);
        let progress = RunProgress::default();
        take(&machine, &mut snapshots, mode).await.unwrap();
        machine.host.is_snapshot_lost.store(is_lost, SeqCst);
        let failure = tokio::time::timeout(2 * CHECK_INTERVAL, snapshots.until_failed(&machine.env)).await;
        assert_eq!(failure.is_ok(), is_lost);

        snapshots.explain_error(&machine.env, RepoError::new(kind, "the read has failed"), &progress).await;
        assert_eq!(snapshots.end_attempt(&machine.env, &progress).await, restarts, "{mode:?} {kind:?}");
        assert_eq!(snapshots.loss_count, u32::from(restarts));
        assert_eq!(machine.host.take_events().last().unwrap(), "remove snapshots");
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_losses_end_only_optional_snapshots() {
    for (mode, loss_count, takes) in [
        (FsSnapshot::Auto, LOSSES_MAX - 1, true),
        (FsSnapshot::Auto, LOSSES_MAX, false),
        (FsSnapshot::Required, LOSSES_MAX, true),
    ] {
        let (machine, _) = begin([taken(), taken()]);
        take(&machine, &mut FsSnapshots { loss_count, ..FsSnapshots::default() }, mode).await.unwrap();
        assert_eq!(machine.host.take_events().len(), usize::from(takes));
    }
}

#[tokio::test(start_paused = true)]
async fn hooks_are_spared_only_for_new_exclusions_while_the_services_are_still_stopped() {
    for (outdated_by, has_resumed, restarts) in [
        (Some(PolicyChange::Exclusions), false, true),
        (Some(PolicyChange::Exclusions), true, false),
        (Some(PolicyChange::Sources), false, false),
        (None, false, false),
    ] {
        let (machine, mut snapshots) = begin([taken(), taken()]);
        let progress = RunProgress::default();
        snapshots.outdated_by = outdated_by;
        snapshots.pending_hooks = has_resumed.then(PendingHooks::default);
        assert_eq!(snapshots.restart_within_hooks(&machine.env, &progress).await, restarts);
        assert_eq!(snapshots.keeps_services_stopped(), !has_resumed);
        assert_eq!(snapshots.end_attempt(&machine.env, &progress).await, outdated_by.is_some() && !restarts);
    }
}
