//! Tests of the decisions that start a backup, continue it and stop it.

use protocol::replicated::Cause;

use super::{readiness::BackupMode, wait_for::AwaitedPathTests, *};
use crate::tests::{Machine, START, backup_outcome, job_name, layer, policy_job, signed_policy, support::World};

fn request(job: &str, sources: &[&str]) -> BackupRequest {
    let sources = sources.iter().map(Into::into).collect();
    let mut request = BackupRequest { job: job_name(job), sources, ..BackupRequest::by_policy("nest".into()) };
    request.retry_policy.timeout = Duration::ZERO;
    request
}

async fn leased_backup(client: &Client) -> LeasedBackup<'_> {
    let configuration = Machine::configuration(&[]);
    let request = request("main", &["/a"]);
    LeasedBackup {
        client,
        series_query: Box::new(client.series_query(&configuration, &request).unwrap()),
        chosen_series: OnceLock::new(),
        files: client.env.files.clone(),
        throttle: Arc::new(PolicyThrottle::new(&client.env, &Default::default())),
        journal: UploadJournal::open(&client.env, configuration.storage.repository).await,
        progress: Arc::default(),
        started_at: START,
        damaged: Arc::default(),
        cancel: CancellationToken::new(),
        configuration,
        request,
    }
}

#[test]
fn request_needs_a_job_that_exists_and_something_to_back_up() {
    let policy = signed_policy(&["sources=", "sources@photos=/photos", "schedule@db=manual"]);
    for (job, sources, is_found) in [
        ("photos", &[][..], true),
        ("db", &[][..], false),
        ("db", &["/dump"][..], true),
        ("main", &[][..], false),
        ("main", &["/home"][..], true),
        ("typo", &["/home"][..], false),
    ] {
        assert_eq!(policy.find_job(&request(job, sources)).is_ok(), is_found, "{job} {sources:?}");
    }
    let overridden = BackupRequest { overrides: layer(&["sources=/dump"]), ..request("db", &[]) };
    policy.find_job(&overridden).unwrap();
}

#[tokio::test(start_paused = true)]
async fn awaited_path_must_exist_and_not_be_an_empty_directory() {
    let machine = Machine::new();
    let client = machine.enroll();
    machine.files.write("/mounted/file", "content");
    machine.files.dir("/empty");
    machine.files.dir("/private");
    machine.files.deny("/private");

    let tests = AwaitedPathTests::default();
    for (path, is_present) in [
        ("/mounted", true),
        ("/mounted", true),
        ("/mounted/file", true),
        ("/private", true),
        ("/empty", false),
        ("/gone", false),
    ] {
        assert_eq!(tests.is_present(&machine.env, path.as_ref()).await, is_present, "{path}");
        let job = policy_job("main", &[format!("wait_for={path}").as_str()]);
        assert_eq!(client.check_awaited_path(&job).await.is_ok(), is_present, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn offline_backup_does_not_begin_if_it_would_disturb_the_machine() {
    let machine = Machine::new();
    let mut client = machine.enroll();
    for (change, job, mode, refusal) in [
        ("after+=start", "main", BackupMode::Job, None),
        ("before+=stop", "main", BackupMode::Job, Some(Cause::UNREACHABLE)),
        ("before+=stop", "main", BackupMode::NamedPaths, None),
        ("fs_snapshot=auto", "main", BackupMode::NamedPaths, Some(Cause::UNREACHABLE)),
        ("least_version=99.0.0", "main", BackupMode::Job, Some(Cause::OUTDATED)),
        ("after+=start", "removed", BackupMode::Job, Some(Cause::INTERRUPTED)),
    ] {
        let mut configuration = Machine::configuration(&["fs_snapshot=off", change]);
        let request = request(job, &[]);
        let progress = RunProgress::default();
        let cancel = CancellationToken::new();
        let ready = Box::pin(client.until_ready(&mut configuration, &request, mode, &progress, &cancel)).await;
        assert_eq!(ready.err().map(|(cause, _)| cause), refusal, "{change}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_part_is_repeated_only_after_a_lost_lease_or_a_bounded_number_of_losses() {
    let client = Machine::new().enroll();
    let backup = Box::pin(leased_backup(&client)).await;
    let lease = World::new().lease();
    for (kind, restarts_for_damage, continues) in [
        (RepoErrorKind::Fenced, 0, true),
        (RepoErrorKind::Poisoned, DAMAGE_RESTARTS_MAX - 1, true),
        (RepoErrorKind::Poisoned, DAMAGE_RESTARTS_MAX, false),
        (RepoErrorKind::Superseded, 0, false),
        (RepoErrorKind::Denied, 0, false),
    ] {
        let mut chain = LeaseChain {
            parts: PartTotals::new(Duration::MAX, u64::MAX),
            checkpoint: None,
            walked_files: None,
            last_lease: None,
            stall_timer: StallTimer::default(),
            restarts_for_damage,
            restarts_for_prunes: 0,
        };
        let error = RepoError::new(kind, "the part has failed");
        let handled = Box::pin(backup.handle_failed_part(error, &lease, false, &mut chain)).await;
        assert_eq!(handled.is_ok(), continues, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn backup_makes_way_only_if_it_has_advanced_and_can_resume() {
    let client = Machine::new().enroll();
    let mut backup = Box::pin(leased_backup(&client)).await;
    let world = World::new();
    world.files.write("/a/file", [0; 100]);
    Box::pin(repo::backup(world.context.clone(), world.job(&["/a"]), &mut None, backup.progress.clone()))
        .await
        .unwrap();
    for (yields_after, has_device, bytes_new, is_job_waiting, yields) in [
        (Some(99), false, 1, true, true),
        (Some(100), false, 1, true, false),
        (None, false, 1, true, false),
        (Some(99), true, 1, true, false),
        (Some(99), false, 0, true, false),
        (Some(99), false, 1, false, false),
    ] {
        backup.request.retry_policy.yields_after_bytes = yields_after;
        backup.request.rules.device_sources = if has_device { vec!["/dev/sda".into()] } else { Vec::new() };
        let _waiting = is_job_waiting.then(|| state::JOB_WAITING.take(&*client.env.disk).unwrap());
        let mut part = backup_outcome(1, 0);
        part.stats.bytes_new = bytes_new;
        assert_eq!(backup.must_yield(&part), yields);
    }
}
