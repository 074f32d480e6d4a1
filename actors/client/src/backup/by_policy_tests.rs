//! Tests of the result of a backup by policy.

use std::time::Duration;

use super::*;
use crate::{
    state,
    tests::{Machine, backup_outcome, finished_run, layers, policy_job},
};

#[test]
fn snapshot_does_not_hide_an_earlier_failure_or_unread_files() {
    for (earlier, file_errors, files, problems, expected) in [
        (None, "file_errors=fail", 2, 0, RunOutcome::Complete),
        (None, "file_errors=warn", 2, 1, RunOutcome::Incomplete),
        (None, "file_errors=warn", 0, 0, RunOutcome::Empty),
        (None, "file_errors=fail", 2, 1, RunOutcome::Failed(Cause::FILE_ERRORS)),
        (Some(Cause::SOURCE_MISSING), "file_errors=warn", 2, 0, RunOutcome::Failed(Cause::SOURCE_MISSING)),
        (Some(Cause::BEFORE_HOOK), "file_errors=fail", 2, 1, RunOutcome::Failed(Cause::BEFORE_HOOK)),
    ] {
        let values = policy_job("main", &[file_errors]).values;
        let finished = with_result(finished_run(0, earlier), &Ok(backup_outcome(files, problems)), &values);
        assert_eq!(RunOutcome::of(&finished.run), expected);
    }

    let stopped = Err(with_cause(RepoError::cancelled()));
    let finished = with_result(finished_run(0, Some(Cause::SOURCE_MISSING)), &stopped, &Values::default());
    assert_eq!(RunOutcome::of(&finished.run), RunOutcome::Interrupted);
}

#[test]
fn carried_over_files_do_not_count_as_read() {
    let mut outcome = backup_outcome(3, 0);
    outcome.shortfall.kept_files = 3;
    outcome.shortfall.unnamed_files = 2;
    let run = with_result(finished_run(0, None), &Ok(outcome), &Values::default()).run;
    assert_eq!((run.files, run.problems), (0, 2));
}

#[test]
fn lost_attributes_make_a_run_incomplete_and_add_no_unread_files() {
    for (unread, expected) in [(0, 1), (1, 1), (2, 2)] {
        let mut outcome = backup_outcome(1, unread);
        for cause in ["denied", "broken"] {
            let reason = format!("{}: {cause}", repo::PathProblem::LOST_XATTRS);
            outcome.problems.add(protocol::path::Path::new("/file"), reason);
        }
        assert_eq!(outcome.run_counts().problems, expected, "{unread} unread");
    }
}

#[test]
fn each_kind_of_error_has_its_cause() {
    for (kind, cause) in [
        (RepoErrorKind::Retry, Cause::UNREACHABLE),
        (RepoErrorKind::Fenced, Cause::UNREACHABLE),
        (RepoErrorKind::Denied, Cause::REFUSED),
        (RepoErrorKind::NotFound, Cause::DAMAGED),
        (RepoErrorKind::Corrupt, Cause::DAMAGED),
        (RepoErrorKind::Poisoned, Cause::DAMAGED),
        (RepoErrorKind::Cancelled, Cause::INTERRUPTED),
        (RepoErrorKind::Superseded, Cause::BUSY),
        (RepoErrorKind::Invalid, Cause::OTHER),
    ] {
        assert_eq!(cause_of_error(&RepoError::new(kind, "an error")), cause, "{kind:?}");
    }
}

/// An attempt that passes its hooks and finds a source ends at the missing network.
#[tokio::test(start_paused = true)]
async fn attempt_records_failed_hooks_and_missing_sources() {
    for (changes, ends_with, recorded, stops_services) in [
        (&["sources=/a"][..], Cause::UNREACHABLE, None, false),
        (&["sources=/a", "sources+=/gone"][..], Cause::UNREACHABLE, Some(Cause::SOURCE_MISSING), false),
        (&["sources=/gone"][..], Cause::SOURCE_MISSING, None, false),
        (&["sources=/a", "before+=bad"][..], Cause::BEFORE_HOOK, None, false),
        (&["sources=/a", "before+=dump"][..], Cause::UNREACHABLE, Some(Cause::BEFORE_HOOK), false),
        (&["sources=/a", "after+=start"][..], Cause::UNREACHABLE, None, false),
        (&["sources=/a", "before+=stop", "after+=start"][..], Cause::UNREACHABLE, None, true),
    ] {
        let machine = Machine::new();
        machine.files.dir("/a");
        let mut request = BackupRequest::by_policy("nest".into());
        request.retry_policy.timeout = Duration::ZERO;
        let (progress, cancel, snapshots, finished) = Default::default();
        let mut run = JobRun { request, progress, cancel, snapshots, finished, is_plain: true, has_yielded: false };
        let configuration = Machine::configuration(changes);
        let job = policy_job("main", changes);
        let result = Box::pin(machine.enroll().attempt_with_hooks(&configuration, &job, &mut run)).await;

        assert_eq!((result.unwrap_err().0, run.finished.run.failed), (ends_with, recorded), "{changes:?}");
        assert_eq!(run.snapshots.keeps_services_stopped(), stops_services, "{changes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn offline_backup_alerts_the_monitor_of_the_last_complete_backup() {
    let machine = Machine::new();
    let mut client = machine.enroll();
    let policy = layers(&["before+=stop", "after+=start", "after_upload+=ping"]);
    save_policy_of_backup(&machine.env, &finished_run(0, None).run, &policy).await;
    save_policy_of_backup(&machine.env, &finished_run(1, Some(Cause::OTHER)).run, &layers(&[])).await;

    let request = BackupRequest::by_policy("nest".into());
    client.back_up_by_policy(request, Arc::default(), CancellationToken::new()).await.unwrap_err();
    assert_eq!(machine.host.take_events(), ["ping main failed failed"]);
    assert_eq!(history::records(&machine.env)[0].run.failed, Some(Cause::UNREACHABLE));
}

#[tokio::test(start_paused = true)]
async fn second_backup_leaves_the_hooks_and_snapshots_of_the_first_alone() {
    let machine = Machine::new();
    let mut client = machine.enroll();
    let _lock = state::BACKUP_LOCK.take(&*machine.env.disk).unwrap();
    machine.env.disk.replace(state::FS_SNAPSHOTS.name, b"[]").unwrap();
    RunLog::change(&machine.env, |log| log.pending_hooks.names = vec!["start".into()]).await.unwrap();

    for contention in [LockContention::Refuse, LockContention::Queue] {
        let mut request = BackupRequest::by_policy("nest".into());
        request.retry_policy.contention = contention;
        request.retry_policy.timeout = Duration::from_secs(1);
        let by_policy = client.back_up_by_policy(request.clone(), Arc::default(), CancellationToken::new()).await;
        assert_eq!(by_policy.unwrap_err().kind, RepoErrorKind::Busy);
        let named = client.back_up_named(request, Arc::default(), CancellationToken::new()).await;
        assert_eq!(named.unwrap_err().kind, RepoErrorKind::Busy);
    }
    assert!(machine.host.take_events().is_empty());
}

#[tokio::test(start_paused = true)]
async fn useless_backup_of_named_paths_is_reported_unless_the_policy_protects_the_machine() {
    let failed = Some(finished_run(0, Some(Cause::REFUSED)));
    for (last_backup, files, problems, is_reported) in [
        (None, 0, 0, true),
        (None, 2, 3, true),
        (None, 2, 2, false),
        (Some(finished_run(0, None)), 0, 0, false),
        (failed, 0, 0, true),
    ] {
        let machine = Machine::new();
        let client = machine.enroll();
        let earlier_failure = last_backup.as_ref().and_then(|last| last.run.failed);
        RunLog::change(&machine.env, |log| log.last_backup = last_backup).await.unwrap();

        // The report fails, because the machine is offline.
        let named_run = Run { files, problems, ..Run::default() };
        let report = client.report_if_unprotected(&named_run, &FileProblems::default()).await;
        assert_eq!(report.is_err(), is_reported, "{named_run:?}");
        let saved = RunLog::load(&machine.env).last_backup.unwrap_or_default().run;
        assert_eq!(saved.failed, earlier_failure);
        assert!(!is_reported || (saved.files, saved.problems) == (files, problems));
    }
}
