//! Renders every health issue and cluster problem. With `--nocapture`, the first test prints them for proofreading.

use std::{collections::BTreeSet, time::Duration};

use protocol::{
    ids::SnapshotId,
    record::{Location, LocationSettings, Storage},
    replicated::{
        Cause, LossKind, Ownership, ReturnedBackups,
        Severity::{Critical, Warning},
    },
    system::System,
    time::UnixMillis,
    wire::StorageSpace,
};

use super::{
    backups::{IdleReason, LateSince, LatenessCause, TornFileFacts},
    copies::MissingDataSource,
    machines::AlarmDetails,
    storages::NamedLocation,
    *,
};
use crate::{
    advice::{Cure, refill_advice, sentences::classify_outage},
    health::{describe_cause, issues},
    quota::ExceededQuota,
    testing::storage_named,
};

const MEDIAN_WORDS_MAX: usize = 25;
const WORDS_MAX: usize = 50;

const AT: UnixMillis = UnixMillis(1_800_000_000_000);
const DAYS: Duration = Duration::from_secs(2 * 86_400);
const PC: &str = "laptop";
const REFUSED: &str = "the storage refused nuthatch: HTTP 403 (SignatureDoesNotMatch). Check the secret key.";
const ROLE_REFUSED: &str = "the storage refused a: HTTP status 403. The provider in [[bucket_role]] must give a key";
const DOWN: &str = "the storage request for nuthatch failed: cannot connect to nas.lan:9300: connection refused";
const SILENT: &str = "cannot reach 192.0.2.7:7300: no answer";
const RULE: &str = "The lifecycle rule \"old\" deletes all objects after 30 days.";
const MOVED: &str = "the data directory /var/lib/n was moved or restored (its files are copies). If it was restored: \
    `nuthatch orchestrator add NAME=HOST:PORT#CODE --replace NAME`. If it was moved, run `nuthatch node vouch`";

fn storage(name: &str) -> Storage {
    Storage { endpoint: "https://s3.example.org".into(), region: "north".into(), ..storage_named(name) }
}

/// An error with advice of its own, as a prune or a check of a copy writes it.
fn loss() -> String {
    format!("snapshot 3fa9 of laptop needs a pack that is missing. {}", Rescue::AnyCopy)
}

/// Each cause that has a description of its own.
fn causes() -> Vec<Cause> {
    let mut described = BTreeSet::new();
    (0..1000).map(Cause).filter(|cause| described.insert(describe_cause(*cause).0)).collect()
}

fn of_backups() -> Vec<HealthIssue> {
    let idle = [IdleReason::LockedOut, IdleReason::Stopped(System::Linux), IdleReason::Stopped(System::Windows)];
    let others =
        [LatenessCause::Running(None), LatenessCause::Silent(AT), LatenessCause::Manual, LatenessCause::Unknown];
    let with_cause = [
        LatenessCause::Running(Some(Cause::STORAGE_FULL)),
        LatenessCause::Waiting(Cause::OUTSIDE_WINDOW),
        LatenessCause::Failed(Cause::UNREACHABLE),
    ];
    let delays = idle.map(LatenessCause::Idle).into_iter().chain(others).chain(with_cause);
    let torn =
        |system, are_snapshots_off| TornFileFacts { files: 2, is_in_named_paths: true, system, are_snapshots_off };

    let mut all = Vec::from_iter(delays.map(|delay| backups::late(PC, LateSince::Backup(AT), DAYS, false, delay)));
    all.extend([
        backups::late(PC, LateSince::Enrollment(AT), DAYS, true, LatenessCause::Unknown),
        backups::late(PC, LateSince::Never, DAYS, false, LatenessCause::Unknown),
        backups::unscheduled(PC, AT, LatenessCause::Waiting(Cause::PAUSED)),
        backups::only_by_hand(PC, AT, false, Some(DAYS)),
        backups::failed(PC, Cause::SOURCE_MISSING, Warning),
        backups::failed(PC, Cause::REFUSED, Warning),
        backups::failed_sources(PC, Cause::OTHER, Warning),
        backups::stopped_sources("3fa9bb34", AT, DAYS),
        backups::empty(PC, true),
        backups::mostly_unread(PC, 90, 2),
        backups::unread(PC, 3),
        backups::lapsed(3),
        backups::missed(2),
        backups::torn_in_job(PC, &"db".parse().unwrap(), torn(System::Linux, true)),
        backups::torn_in_main(PC, torn(System::Linux, true)),
        backups::torn_in_main(PC, torn(System::Windows, false)),
        backups::cloud_only(3, Warning),
        backups::check_failed(PC, Cause::DAMAGED),
        backups::check_failed(PC, Cause::ORIGINAL_DIFFERS),
        backups::check_of_copy_failed(PC, "usb"),
        backups::unchecked(PC, Some(AT), DAYS, None),
        backups::unchecked(PC, None, DAYS, Some(idle[1])),
    ]);
    all
}

fn of_machines() -> Vec<HealthIssue> {
    let alarm = |kind| AlarmDetails {
        kind,
        good_at: AT,
        last_good: vec!["3fa9bb34 (job main)".into()],
        before_gaps: vec!["77c0aa12 (job usb)".into()],
        other_alarm_at: Some(AT),
        only_series: None,
        is_damaged: true,
        is_locked_out: false,
        is_replaced: false,
    };
    let raise = format!("An admin can raise the quota with {}.", Cure::SetPolicy("client:laptop", "quota=4GB"));
    let exceeded = ExceededQuota { text: "This client stores 2.0 GB, and its quota is 2.0 GB.".into(), advice: raise };
    let version = semver::Version::new(0, 6, 0);
    vec![
        machines::damaged(PC, true, &Rescue::Copies(vec!["usb".into(), "far".into()])),
        machines::damaged(PC, false, &Rescue::Copies(Vec::new())),
        machines::alarm(PC, &alarm(LossKind::Encrypted)),
        machines::alarm(PC, &alarm(LossKind::Deleted)),
        machines::alarm(PC, &AlarmDetails { is_locked_out: true, ..alarm(LossKind::LockedOut) }),
        machines::missing_source(PC, "3fa9bb34", AT, true),
        machines::unfinished_lockout(PC),
        machines::mostly_excluded(PC, "3fa9bb34", AT),
        machines::forgotten_by_owner(PC, 2),
        machines::over_quota(&exceeded),
        machines::storage_full("main"),
        machines::storage_unreachable("main"),
        machines::uploads_refused("main"),
        machines::no_kit(Warning),
        machines::earlier_escrow_key(Ownership::Company),
        machines::earlier_escrow_key(Ownership::Personal),
        machines::left_escrow(PC),
        machines::cloned(),
        machines::read_by_kit(AT),
        machines::unfinished_recovery(),
        machines::disk_waiting(PC, &protocol::replicated::WaitingDisks { count: 2, first_path: "/data".into() }),
        machines::disk_waiting(PC, &protocol::replicated::WaitingDisks { count: 1, first_path: "/`a` `b`".into() }),
        machines::too_many_jobs(PC, "photos"),
        machines::unusable_policy("the policy names the storage \"far\", which does not exist"),
        machines::ahead_of_server(),
        machines::policy_lost(PC, protocol::replicated::PolicyLoss { settings: 2, revision: 3 }),
        machines::ignored_settings(),
        machines::manual(PC, None, true),
        machines::manual(PC, Some(IdleReason::Stopped(System::Linux)), false),
        machines::paused(PC, AT),
        machines::silenced(PC, AT, "holiday"),
        machines::outdated(Some("nuthatch/0.5.0"), &version, true),
        machines::refused_program(&version),
        machines::outdated(None, &version, false),
        machines::upgrade_failed(PC, "0.6.0", Cause::NOT_SIGNED),
    ]
}

fn of_storages() -> Vec<HealthIssue> {
    let main = NamedLocation::Primary("main");
    let unreachable =
        |error: &str, is_built_in| storages::unreachable("main", classify_outage(error), error, is_built_in);
    let empty = format!("its marker is missing: check that its disk is mounted. {}", refill_advice(&storage("main")));
    let space = |is_stated| StorageSpace { capacity: 1 << 40, free: 1 << 36, is_stated, growth_per_day: Some(1 << 32) };
    vec![
        storages::none(),
        unreachable(&empty, true),
        unreachable(&empty, false),
        unreachable("its marker names another repository, 0f3a, so it is not used", true),
        unreachable(REFUSED, false),
        unreachable(ROLE_REFUSED, false),
        unreachable("the storage's disk failed: Input/output error (os error 5)", true),
        unreachable(DOWN, false),
        storages::not_mounted(&unreachable(&empty, true), "/mnt/backup/nuthatch"),
        storages::with_promotion(&unreachable(DOWN, false), "far", &AT.utc(), true),
        storages::partly_unreachable("main", "two", DOWN),
        storages::copy_refuses_role("far"),
        storages::full("main"),
        storages::short_of_space(main, &space(true), true, 1 << 41),
        storages::short_of_space(main, &space(false), false, 1 << 41),
        storages::short_of_space(NamedLocation::Copy("usb"), &space(false), false, 1 << 41),
        storages::damaged_objects("3 objects", false, "main", &Rescue::Copies(vec!["usb".into()])),
        storages::damaged_objects("1 object", true, "main", &Rescue::Copies(Vec::new())),
        storages::repaired("usb", 2, AT, false),
        storages::repaired("usb", 2, AT, true),
        storages::locks_blocked("far", "its credential may not set retention"),
        storages::locks_late("far", "Some backups in far are not locked."),
        storages::certificate_ends(main, "https://s3.example.org", AT, Warning),
        storages::temporary_credential(main, &storage("main")),
        storages::renewal_fails(main, "no answer from https://sts.example.org", true, Some(AT)),
        storages::renewal_fails(main, "no answer from https://sts.example.org", false, None),
        storages::unsigned_copy_source(&storage("main")),
        storages::shared_name(
            "2 domains are called \"home\" (0f3a, 77c0). Commands need the id in place of that name.",
        ),
    ]
}

fn location(settings: LocationSettings) -> Location {
    Location { slot: 1, storage: storage("far"), settings, since: AT }
}

fn remote() -> Location {
    location(LocationSettings {
        remote: Some("sftp://box.example.org/backups".into()),
        ..LocationSettings::removable()
    })
}

fn of_copies() -> Vec<HealthIssue> {
    let bucket = location(LocationSettings::default());
    let disk = location(LocationSettings::removable());
    let no_versions = "The storage does not keep deleted objects. Turn on bucket versioning. Or keep another copy.";
    let returned = ReturnedBackups { at: AT, count: 1, newest: vec![(PC.into(), SnapshotId([3; SnapshotId::LEN]))] };
    let mut all = vec![
        copies::none("main"),
        copies::late("usb", &disk.settings, Some(AT), Some(DOWN)),
        copies::late("far", &bucket.settings, None, Some(DOWN)),
        copies::unchecked_since_rebuild("usb", &disk.settings, Warning),
        copies::write_cache("far"),
        copies::failing("far", Some(&bucket), AT, classify_outage(DOWN), DOWN, Warning),
        copies::failing("far", Some(&bucket), AT, classify_outage(REFUSED), REFUSED, Warning),
        copies::failing("far", Some(&remote()), AT, classify_outage(DOWN), DOWN, Warning),
        copies::unserved(&remote(), AT, DOWN, Warning),
        copies::emptied(&bucket, false),
        copies::emptied(&disk, true),
        copies::emptied(&remote(), true),
        copies::full("usb"),
        copies::expiring("far", RULE),
        copies::deletes_at_once("far", no_versions),
        copies::failed_check("far", &loss()),
        copies::returned_backups("usb", &returned),
        copies::unpurged_originals(PC),
        copies::unerased(PC, "usb", &disk.settings, ("5c4bda16", "0134c11c=9bc9556a")),
    ];
    all.extend(
        [
            MissingDataSource::Unknown,
            MissingDataSource::AlsoMissingInPrimary,
            MissingDataSource::OnDisk,
            MissingDataSource::Online,
        ]
        .map(|gap| copies::incomplete("usb", 2, true, gap)),
    );
    all
}

fn of_cluster() -> Vec<HealthIssue> {
    let sides = ["The side with one has no quorum.".into(), "The side with two and three has the quorum.".into()];
    vec![
        cluster::too_few_orchestrators(3, 1, 2),
        cluster::no_connected_quorum(3, 2),
        cluster::no_leader(),
        issues::rolled_back("snapshot 1a2b3c4d of \"pc\""),
        cluster::unfit("two", MOVED),
        cluster::unfit("two", "its log is damaged: run `nuthatch orchestrator add NAME=HOST:PORT#CODE --replace NAME`"),
        cluster::waiting("two"),
        cluster::removed("two"),
        cluster::unreachable_from_here("two", SILENT),
        cluster::down("two", SILENT),
        cluster::disk_nearly_full("two", "100 MB", "40.0 GB", "/var/lib/nuthatch-orchestrator"),
        cluster::partitioned(&sides),
        cluster::broken_link("one", "two", "192.0.2.7:7300"),
        cluster::not_voting("two"),
        cluster::removed_voters("1 removed orchestrator"),
        cluster::old_keyset("two", 3, 4),
        cluster::records_differ(),
        cluster::lagging("two", "900 changes"),
        cluster::different_programs("nuthatch/0.5.0", "nuthatch/0.6.0", "two"),
        cluster::too_old("two", 10, 1, 9),
        cluster::version_blocks_backups("two does not answer"),
        cluster::version_held_back(9, 10, "two is not up to date"),
        cluster::wrong_clock("two", "20 minutes ahead of", true),
        cluster::wrong_local_clock("20 minutes behind", 3),
        cluster::time_ahead(&AT.utc(), "3 days ahead of", "31 snapshots, 2 clients"),
        cluster::rebuilding(),
        cluster::ledger_backup(DOWN, Some(&AT.utc()), None),
        cluster::ledger_backup("the secret DomainIndex(3fa9) has not reached this orchestrator yet", None, None),
        cluster::tokens_overused("1 token"),
        cluster::clients_cloned("A client is"),
        cluster::leases_overdue("2 leases"),
        limits::ledger_backup(200, Some("main"), Warning),
        limits::policies(900, 80),
        limits::signed_records(750_000),
        limits::alerts(15_000),
        limits::key_certificates(PC, "3fa9bb34", 48),
        limits::slow_prunes("main/home", "main"),
        limits::segments("main/home", 3000),
        limits::backlog(Duration::from_secs(3600), 2, 3),
    ]
}

fn of_one_orchestrator() -> Vec<HealthIssue> {
    vec![
        issues::of_cluster(IssueKind::OrchestratorDown, Critical, "An orchestrator is down."),
        issues::unconfirmed_disk(&["two".into()]),
        issues::cut_off_from_quorum(),
        issues::clocks_disagree(),
        issues::unfounded_snapshot(),
        issues::no_commit_seen(DAYS),
        issues::forged_ledger(Some("two"), AT, "a client is missing", 2),
        issues::cloned_orchestrator("two", &"192.0.2.7:7300".parse().unwrap()),
        issues::alerts_undelivered("ops"),
        issues::report_undelivered("ops"),
        issues::rejected_recipients("ops", "ada@example.org: 550 no such user"),
        issues::prune_stopped("main", &loss()),
        issues::integrity_check_failed("a pack that snapshot 3fa9 needs was deleted"),
        issues::expiring_objects("main", RULE),
        issues::archived_objects("domain/1/pack/2"),
    ]
}

fn all() -> Vec<HealthIssue> {
    [of_backups(), of_machines(), of_storages(), of_copies(), of_cluster(), of_one_orchestrator()].concat()
}

/// A name in backticks, such as that of a field, is no command.
fn commands(text: &str) -> usize {
    text.split('`').skip(1).step_by(2).filter(|code| code.contains(' ')).count()
}

#[test]
fn every_problem_is_short_and_has_at_most_one_command_before_the_fold() {
    let mut lengths = Vec::new();
    for issue in all() {
        let problem = ProblemText::from(&issue);
        let short = problem.without_details();
        let length = short.split_whitespace().count();
        println!("{length:3} {}: {short}\n      {}", issue.kind, problem.details());
        assert!(commands(&short) <= 1 && length <= WORDS_MAX, "{short}");
        assert!(!problem.next_step.is_empty() || problem.alternatives.is_empty(), "no step comes first: {issue:?}");
        assert_eq!((problem.text(), problem.advice()), (issue.text, issue.advice));
        lengths.push(length);
    }
    lengths.sort_unstable();
    let median = lengths[lengths.len() / 2];
    println!("{} problems; median {median} words, longest {}", lengths.len(), lengths[lengths.len() - 1]);
    assert!(median <= MEDIAN_WORDS_MAX, "{median}");

    for cause in causes() {
        let short = ProblemText::from(&backups::failed(PC, cause, Warning)).without_details();
        assert!(commands(&short) <= 1 && short.split_whitespace().count() <= WORDS_MAX, "{short}");
    }

    let short = machines::locked_out(PC).without_details();
    assert!(commands(&short) <= 1 && short.split_whitespace().count() <= WORDS_MAX, "{short}");
}

#[test]
fn every_kind_and_every_wording_has_a_sample() {
    let kinds: BTreeSet<IssueKind> = all().into_iter().map(|issue| issue.kind).collect();
    for kind in IssueKind::ALL {
        assert!(kinds.contains(&kind), "{kind} has no sample");
    }
    for (module, source) in [
        ("backups", include_str!("backups.rs")),
        ("cluster", include_str!("cluster.rs")),
        ("copies", include_str!("copies.rs")),
        ("limits", include_str!("limits.rs")),
        ("machines", include_str!("machines.rs")),
        ("storages", include_str!("storages.rs")),
        ("issues", include_str!("../health/issues.rs")),
    ] {
        for (name, _) in source.lines().filter_map(|line| line.strip_prefix("pub fn ")?.split_once('(')) {
            assert!(include_str!("tests.rs").contains(&format!("{module}::{name}(")), "{module}::{name} has no sample");
        }
    }
}

#[test]
fn a_long_error_is_folded_whole_and_a_name_cannot_cut_a_command() {
    let problem = ProblemText::new("It failed.").error("usb is gone: run `nuthatch a. b`, or `nuthatch c`. Sorry.");
    assert_eq!(problem.summary(), "It failed. Reason: usb is gone.");
    assert_eq!(problem.details(), "usb is gone: run `nuthatch a. b`, or `nuthatch c`. Sorry.");
    assert!(ProblemText::new("It failed.").error(&"word ".repeat(200)).without_details().split(' ').count() < 30);

    let full = ProblemText::from(&copies::full("a. Details: b"));
    assert!(full.next_step.contains("free 'a. Details: b'` shows"), "{full:?}");
}

#[test]
fn an_idle_remote_is_not_called_failing_and_its_advice_names_its_node() {
    let mut copy = remote();
    copy.storage.endpoint = "https://nas.lan:9301".into();
    let issue = copies::unserved(&copy, AT, DOWN, Severity::Info);
    assert!(issue.text.contains("normal between rounds") && !issue.text.contains("failing"), "{issue:?}");
    assert!(issue.advice.contains("node run") && issue.advice.contains("copy-9301.toml"), "{issue:?}");

    copy.settings = LocationSettings::default();
    assert_eq!(crate::advice::serve_copy_advice(&copy), None);
}

#[test]
fn a_remote_gets_advice_about_its_login_and_not_about_a_disk() {
    for issue in [
        copies::emptied(&remote(), true),
        copies::failing("far", Some(&remote()), AT, classify_outage(DOWN), DOWN, Warning),
    ] {
        assert!(issue.advice.contains("--remote sftp://box.example.org/backups --adopt"), "{issue:?}");
        assert!(!issue.advice.contains("disk") && !issue.advice.contains("--endpoint"), "{issue:?}");
    }
}
