//! Dispositions of snapshots, and the steps of a prune run.

use crate::testing::versions;
use protocol::{
    crypto::sign::Signed,
    failure::Code,
    ids::{LeaseId, NodeId, SnapshotId},
    limits,
    names::ObjectName,
    record::{Payload, Person, Role, SignedRecord},
    replicated::{
        Applied, Command, Disposition, DispositionAction, DispositionStatement, Expiry, Forgotten, ForgottenBy,
        NewSegment, Outcome, PruneAction, PruneOptions, PruneStatement, PruneStep, Publication, Suspect,
    },
    time::UnixMillis,
};

use super::code;
use crate::{Ledger, ledger::PruneTask, testing::*};

const ADMIN: u8 = ADMINS[0];
const OWNER: u8 = 50;
const GRACE: u64 = limits::GRACE_SECS * 1000;
const NOW: PruneOptions = PruneOptions { now: true, irreversible: false, ignore_unknown: false, max_unused: 10 };

/// Applies a command, and checks that a voter's disk can follow it.
fn decide(ledger: &mut Ledger, at: u64, command: Command) -> Outcome {
    let before = ledger.clone();
    let mut stored = Stored::new(ledger);
    let outcome = apply(ledger, at, command);
    stored.follow(Some(&before), ledger);
    assert_eq!(stored.read(), *ledger);
    outcome
}

fn back_up(ledger: &mut Ledger, number: u8) -> SnapshotId {
    let commit = commit_of(&grant(ledger, number, 1), true);
    let id = SnapshotId(commit.object.hash.0);
    decide(ledger, 1, Command::Commit { client: client(number), commit }).unwrap();
    id
}

/// Two clients, of which the first has three snapshots.
fn with_snapshots() -> (Ledger, [SnapshotId; 3]) {
    let mut ledger = enrolled(2);
    raise(&mut ledger);
    let ids = [(); 3].map(|()| back_up(&mut ledger, 0));
    (ledger, ids)
}

fn statement(ledger: &Ledger, author: u8, action: DispositionAction, snapshots: &[SnapshotId]) -> Signed {
    let client = client(0);
    let snapshots = snapshots.to_vec();
    let cluster = cluster();
    let number = ledger.statement_count(&client) + 1;
    let more = Default::default();
    DispositionStatement {
        cluster,
        incarnation: INCARNATION,
        client,
        number,
        action,
        snapshots,
        successors: None,
        gives_up_all_at: None,
        undoes_purges: false,
        gives_up_job: None,
        more,
    }
    .sign(&signer(author))
}

fn person(role: Role) -> Option<SignedRecord> {
    let name = "owner".into();
    let expires = UnixMillis(u64::MAX);
    let person = Person { key: key(OWNER), name, role: Some(role), expires, page: None, more: Default::default() };
    Some(record(ADMIN, 1, Payload::Person(person)).signed().clone())
}

pub(super) fn change_disposition(
    ledger: &mut Ledger,
    author: u8,
    action: DispositionAction,
    snapshots: &[SnapshotId],
) -> Outcome {
    let statement = statement(ledger, author, action, snapshots);
    let person = person(Role::Owner(client(0)));
    decide(ledger, 1, Command::MarkSnapshots { statement, person })
}

fn expire(ledger: &mut Ledger, expire: &[u64], restore: &[u64]) -> Outcome {
    let expire = expire.to_vec();
    let restore = restore.to_vec();
    let expiry = Expiry { client: client(0), repository: repository(1), policy: 0, expire, restore };
    decide(ledger, 1, Command::ExpireSnapshots { expiry })
}

/// The state of each snapshot of the first client, as a letter.
fn states(ledger: &Ledger) -> String {
    let letter = |snapshot| match ledger.disposition_of(snapshot) {
        None => '-',
        Some(Disposition::Pinned) => 'P',
        Some(change_disposition) if change_disposition.is_purged() => 'X',
        Some(Disposition::Forgotten(_)) => 'F',
    };
    ledger.history(&client(0)).into_iter().map(letter).collect()
}

pub(super) fn order(ledger: &mut Ledger, author: u8, action: PruneAction) -> Outcome {
    let repository = repository(1);
    let more = Default::default();
    let number = ledger.prune_schedule(&repository).0 + 1;
    let statement = PruneStatement { cluster: cluster(), incarnation: INCARNATION, repository, number, action, more };
    decide(ledger, 1, Command::OrderPrune { statement: statement.sign(&signer(author)) })
}

pub(super) fn begin(ledger: &mut Ledger) -> Outcome {
    decide(ledger, 1, Command::BeginPrune { repository: repository(1), domain: DOMAIN })
}

fn run(ledger: &mut Ledger, options: PruneOptions) -> LeaseId {
    order(ledger, ADMIN, PruneAction::Run(options)).unwrap();
    match begin(ledger) {
        Ok(Applied::Claimed(claim)) => claim,
        other => panic!("{other:?}"),
    }
}

pub(super) fn step(ledger: &mut Ledger, at: u64, run: LeaseId, step: PruneStep) -> Outcome {
    decide(ledger, at, Command::Prune { repository: repository(1), domain: DOMAIN, run, step })
}

fn purge_all() -> PruneStep {
    PruneStep::Purge { client: client(0), policy: 0, snapshots: vec![1, 2, 3] }
}

fn retire(run: LeaseId) -> PruneStep {
    PruneStep::Retire { packs: vec![object(run, 9)], copied: 0, more: false }
}

fn finish() -> PruneStep {
    PruneStep::Finish { objects: 0, bytes: 0, is_recorded: true, more: false, problem: None }
}

/// Lets the time advance to `until` as in a running cluster, which writes an entry every day.
pub(super) fn run_until(ledger: &mut Ledger, until: u64) {
    while ledger.cluster_time().0 < until {
        let at = until.min(ledger.cluster_time().0 + 86_400_000);
        apply(ledger, at, Command::UpdateAlerts { changes: Vec::new() }).unwrap();
    }
}

fn task(ledger: &Ledger, at: u64) -> Option<PruneTask> {
    ledger.prune_task(&repository(1), &DOMAIN, UnixMillis(at))
}

#[test]
fn only_an_admin_or_the_owner_forgets() {
    let (mut ledger, ids) = with_snapshots();
    // The machine's two keys, and an orchestrator.
    for author in [150, 200, ORCHESTRATORS[0]] {
        assert_eq!(code(change_disposition(&mut ledger, author, DispositionAction::Forget, &ids)), Code::Denied);
    }
    for role in [Role::Viewer, Role::Operator, Role::Owner(client(1))] {
        let statement = statement(&ledger, OWNER, DispositionAction::Forget, &ids);
        assert_eq!(
            code(decide(&mut ledger, 1, Command::MarkSnapshots { statement, person: person(role) })),
            Code::Denied
        );
    }
    assert_eq!(code(change_disposition(&mut ledger, OWNER, DispositionAction::ForgetNow, &ids)), Code::Denied);
    assert_eq!(states(&ledger), "---");
    change_disposition(&mut ledger, OWNER, DispositionAction::Forget, &ids[..1]).unwrap();
    change_disposition(&mut ledger, ADMIN, DispositionAction::Forget, &ids[1..2]).unwrap();
    assert_eq!(code(change_disposition(&mut ledger, OWNER, DispositionAction::Undelete, &ids[..2])), Code::Invalid);
    assert_eq!(states(&ledger), "FF-");
}

#[test]
fn a_forget_cannot_be_replayed_after_an_undelete() {
    let (mut ledger, ids) = with_snapshots();
    let forget = Command::MarkSnapshots {
        statement: statement(&ledger, ADMIN, DispositionAction::Forget, &ids[..1]),
        person: None,
    };
    decide(&mut ledger, 1, forget.clone()).unwrap();
    change_disposition(&mut ledger, ADMIN, DispositionAction::Undelete, &ids[..1]).unwrap();
    assert_eq!(states(&ledger), "P--");
    change_disposition(&mut ledger, ADMIN, DispositionAction::Unpin, &ids[..1]).unwrap();
    decide(&mut ledger, 1, forget).unwrap();
    assert_eq!(states(&ledger), "---");
}

#[test]
fn expiry_spares_pins_and_the_newest_snapshot() {
    let (mut ledger, ids) = with_snapshots();
    change_disposition(&mut ledger, OWNER, DispositionAction::Pin, &ids[..1]).unwrap();
    assert_eq!(code(change_disposition(&mut ledger, ADMIN, DispositionAction::ForgetNow, &ids)), Code::Invalid);
    expire(&mut ledger, &[1, 2, 3], &[]).unwrap();
    assert_eq!(states(&ledger), "PF-");
    expire(&mut ledger, &[], &[1, 2, 3]).unwrap();
    assert_eq!(states(&ledger), "P--");
}

#[test]
fn the_next_backup_builds_on_a_snapshot_that_is_not_forgotten() {
    let (mut ledger, ids) = with_snapshots();
    change_disposition(&mut ledger, ADMIN, DispositionAction::Forget, &ids[2..]).unwrap();
    let lease = grant(&mut ledger, 0, 1);
    assert_eq!((lease.parent.map(|it| it.id), lease.previous, lease.sequence), (Some(ids[1]), Some(ids[2]), 4));
}

#[test]
fn a_purge_waits_for_the_grace_period_and_is_final() {
    let (mut ledger, ids) = with_snapshots();
    change_disposition(&mut ledger, ADMIN, DispositionAction::Forget, &ids[..1]).unwrap();
    change_disposition(&mut ledger, ADMIN, DispositionAction::ForgetNow, &ids[1..2]).unwrap();
    let run = run(&mut ledger, NOW);
    run_until(&mut ledger, GRACE);
    step(&mut ledger, GRACE, run, purge_all()).unwrap();
    assert_eq!(states(&ledger), "FX-");
    step(&mut ledger, GRACE + 1, run, purge_all()).unwrap();
    assert_eq!(states(&ledger), "XX-");
    assert_eq!(code(change_disposition(&mut ledger, ADMIN, DispositionAction::Undelete, &ids[..1])), Code::Invalid);
}

#[test]
fn the_grace_period_lasts_seven_days_for_everyone_also_across_a_leap_of_the_clock() {
    use ForgottenBy::{Admin, AdminNow, Owner, Policy, Rebuild};
    for (by, leap) in
        [Policy(0), Admin, AdminNow, Owner, Rebuild].into_iter().flat_map(|by| [(by, 0), (by, 52 * GRACE)])
    {
        let (mut ledger, ids) = with_snapshots();
        let expected = Disposition::Forgotten(Forgotten { at: UnixMillis(1), by, purged: None });
        match by {
            Policy(_) => _ = expire(&mut ledger, &[1], &[]),
            Admin => _ = change_disposition(&mut ledger, ADMIN, DispositionAction::Forget, &ids[..1]),
            AdminNow => _ = change_disposition(&mut ledger, ADMIN, DispositionAction::ForgetNow, &ids[..1]),
            Owner => _ = change_disposition(&mut ledger, OWNER, DispositionAction::Forget, &ids[..1]),
            Rebuild => {
                for chain in ledger.enrolled_client_mut(&client(0)).unwrap().chains.values_mut() {
                    chain.dispositions.insert(1, expected);
                }
            }
        }
        assert_eq!(ledger.disposition_of(ledger.history(&client(0))[0]), Some(expected));
        let run = run(&mut ledger, NOW);
        let before = ledger.clone();
        step(&mut ledger, 1 + leap, run, purge_all()).unwrap();
        assert_eq!(ledger.contradictions(&before), [""; 0]);
        run_until(&mut ledger, leap + GRACE);
        step(&mut ledger, leap + GRACE, run, purge_all()).unwrap();
        assert_eq!(states(&ledger), if by == AdminNow { "X--" } else { "F--" }, "{by:?}, {leap}");
        step(&mut ledger, leap + GRACE + 1, run, purge_all()).unwrap();
        assert_eq!(states(&ledger), "X--", "{by:?}, {leap}");
    }
}

#[test]
fn an_expired_snapshot_is_not_purged_once_its_successors_are_forgotten() {
    let (mut ledger, ids) = with_snapshots();
    expire(&mut ledger, &[1, 2], &[]).unwrap();
    change_disposition(&mut ledger, ADMIN, DispositionAction::Forget, &ids[2..]).unwrap();
    let run = run(&mut ledger, NOW);
    run_until(&mut ledger, 2 * GRACE);
    step(&mut ledger, 2 * GRACE, run, purge_all()).unwrap();
    assert_eq!(states(&ledger), "FFX");
}

#[test]
fn nothing_is_pruned_unless_an_admin_asks() {
    let (mut ledger, _) = with_snapshots();
    assert_eq!(code(order(&mut ledger, ORCHESTRATORS[0], PruneAction::Run(NOW))), Code::Denied);
    assert_eq!((task(&ledger, GRACE), code(begin(&mut ledger))), (None, Code::Fenced));
    let run = run(&mut ledger, NOW);
    step(&mut ledger, 1, run, retire(run)).unwrap();
    step(&mut ledger, 1, run, PruneStep::Fence).unwrap();
    order(&mut ledger, ADMIN, PruneAction::Disable).unwrap();
    assert_eq!(code(step(&mut ledger, 1, run, PruneStep::Condemn)), Code::Fenced);
    assert_eq!(task(&ledger, 1), Some(PruneTask::Cancel));
}

#[test]
fn a_batch_is_condemned_only_after_earlier_backups_have_ended() {
    let (mut ledger, _) = with_snapshots();
    let run = run(&mut ledger, NOW);
    step(&mut ledger, 1, run, retire(run)).unwrap();
    assert_eq!(code(step(&mut ledger, 1, run, PruneStep::Condemn)), Code::Invalid);
    assert_eq!(code(step(&mut ledger, 1, run, purge_all())), Code::Invalid);
    assert_eq!(code(step(&mut ledger, 1, run, finish())), Code::Invalid);
    let earlier = grant(&mut ledger, 1, 1);
    step(&mut ledger, 1, run, PruneStep::Fence).unwrap();
    grant(&mut ledger, 0, 1);
    assert_eq!((task(&ledger, 1), code(step(&mut ledger, 1, run, PruneStep::Condemn))), (None, Code::Invalid));

    decide(&mut ledger, 1, Command::Commit { client: client(1), commit: commit_of(&earlier, true) }).unwrap();
    assert_eq!(task(&ledger, 1), Some(PruneTask::Delete(NOW)), "a backup that began later is not waited for");
    step(&mut ledger, 1, run, PruneStep::Condemn).unwrap();
    assert_eq!(code(order(&mut ledger, ADMIN, PruneAction::Reindex)), Code::Invalid, "its packs would be indexed");
    step(&mut ledger, 1, run, finish()).unwrap();
    assert_eq!(task(&ledger, 1), None);
}

#[test]
fn only_leases_from_before_the_fence_block_a_run_that_waits_for_nothing_else() {
    for (options, is_blocked) in [(NOW, true), (PruneOptions::default(), false)] {
        let (mut ledger, _) = with_snapshots();
        let blocking = |ledger: &Ledger| -> Vec<LeaseId> {
            ledger.leases_blocking_prune(&repository(1), &DOMAIN, UnixMillis(1)).iter().map(|it| it.id).collect()
        };
        let run = run(&mut ledger, options);
        step(&mut ledger, 1, run, retire(run)).unwrap();
        let earlier = grant(&mut ledger, 1, 1);
        assert_eq!(blocking(&ledger), []);
        step(&mut ledger, 1, run, PruneStep::Fence).unwrap();
        grant(&mut ledger, 0, 1);
        assert_eq!(blocking(&ledger), Vec::from_iter(is_blocked.then_some(earlier.id)));
        order(&mut ledger, ADMIN, PruneAction::Disable).unwrap();
        assert_eq!(blocking(&ledger), [], "a cancelled run deletes nothing");
    }
}

#[test]
fn a_scheduled_run_waits_a_day_before_deleting_and_a_week_before_the_next() {
    let (mut ledger, _) = with_snapshots();
    let options = PruneOptions::default();
    order(&mut ledger, ADMIN, PruneAction::Enable(options)).unwrap();
    assert_eq!(task(&ledger, 1), Some(PruneTask::Start(options)));
    let Ok(Applied::Claimed(run)) = begin(&mut ledger) else { panic!() };
    step(&mut ledger, 1, run, retire(run)).unwrap();
    step(&mut ledger, 1, run, PruneStep::Fence).unwrap();
    let day = limits::PRUNE_WAIT_SECS * 1000 + 1;
    let week = limits::PRUNE_INTERVAL_SECS * 1000;
    assert_eq!([task(&ledger, day - 1), task(&ledger, day)], [None, Some(PruneTask::Delete(options))]);
    step(&mut ledger, day, run, PruneStep::Condemn).unwrap();
    step(&mut ledger, day, run, finish()).unwrap();
    assert_eq!([task(&ledger, day + week - 1), task(&ledger, day + week)], [None, Some(PruneTask::Start(options))]);
}

#[test]
fn a_request_during_a_run_is_reported_together_with_that_run() {
    let (mut ledger, _) = with_snapshots();
    let freed = |ledger: &Ledger| {
        let status = ledger.prune_status(&repository(1), &DOMAIN, UnixMillis(1)).unwrap();
        status.last.unwrap().totals.bytes_freed()
    };
    let waiting = run(&mut ledger, PruneOptions::default());
    step(&mut ledger, 1, waiting, retire(waiting)).unwrap();
    step(&mut ledger, 1, waiting, PruneStep::Fence).unwrap();
    order(&mut ledger, ADMIN, PruneAction::Run(NOW)).unwrap();
    step(&mut ledger, 1, waiting, PruneStep::Condemn).unwrap();
    let deleted = PruneStep::Finish { objects: 1, bytes: 700, is_recorded: true, more: false, problem: None };
    step(&mut ledger, 1, waiting, deleted).unwrap();
    assert_eq!((freed(&ledger), task(&ledger, 1)), (700, Some(PruneTask::Start(NOW))));

    let Ok(Applied::Claimed(following)) = begin(&mut ledger) else { panic!() };
    step(&mut ledger, 1, following, finish()).unwrap();
    assert_eq!((freed(&ledger), task(&ledger, 1)), (700, None));

    let later = run(&mut ledger, NOW);
    step(&mut ledger, 1, later, finish()).unwrap();
    assert_eq!(freed(&ledger), 0);
}

#[test]
fn a_pack_counts_as_deleted_only_after_a_complete_deletion() {
    let interrupted = PruneStep::Finish { objects: 0, bytes: 0, is_recorded: false, more: true, problem: None };
    let failed = PruneStep::Finish { objects: 0, bytes: 0, is_recorded: true, more: false, problem: Some("no".into()) };
    for (ending, is_deleted) in [(finish(), true), (interrupted, false), (failed, false)] {
        let (mut ledger, _) = with_snapshots();
        let run = run(&mut ledger, NOW);
        let has_deleted = |ledger: &Ledger| {
            ledger.dedup_state(&repository(1), &DOMAIN).unwrap().pruning().has_deleted(&object(run, 9))
        };
        for next in [retire(run), PruneStep::Fence, PruneStep::Condemn] {
            step(&mut ledger, 1, run, next).unwrap();
            assert!(!has_deleted(&ledger));
        }
        step(&mut ledger, 1, run, ending).unwrap();
        assert_eq!(has_deleted(&ledger), is_deleted);
    }
}

#[test]
fn a_commit_that_arrives_after_its_backup_was_given_up_is_not_unknown() {
    let (mut ledger, _) = with_snapshots();
    let slept = grant(&mut ledger, 1, 1);
    decide(&mut ledger, 1, Command::CloseLease { client: client(1), lease: slept.id }).unwrap();
    let run = run(&mut ledger, NOW);
    step(&mut ledger, 1, run, PruneStep::Abandon { clients: vec![client(1)], commits: Vec::new() }).unwrap();
    let commit = |lease| protocol::names::ObjectPrefix::Snapshot(client(1)).object(object(lease, 9));
    let strays = ledger.stray_commits(&repository(1), &DOMAIN, &[commit(slept.id), commit(run)]);
    assert_eq!((strays.interrupted, strays.unknown), (vec![commit(slept.id)], vec![commit(run)]));
}

#[test]
fn a_deposed_leader_takes_no_more_steps() {
    let (mut ledger, _) = with_snapshots();
    let run = run(&mut ledger, NOW);
    step(&mut ledger, 1, run, retire(run)).unwrap();
    let Ok(Applied::Claimed(next)) = begin(&mut ledger) else { panic!() };
    assert_eq!(code(step(&mut ledger, 1, run, PruneStep::Fence)), Code::Fenced);
    step(&mut ledger, 1, next, PruneStep::Fence).unwrap();
}

#[test]
fn a_backup_that_slept_through_a_fence_cannot_continue() {
    let (mut ledger, _) = with_snapshots();
    let slept = grant(&mut ledger, 1, 1);
    decide(&mut ledger, 1, Command::CloseLease { client: client(1), lease: slept.id }).unwrap();
    let run = run(&mut ledger, NOW);
    step(&mut ledger, 1, run, retire(run)).unwrap();
    step(&mut ledger, 1, run, PruneStep::Fence).unwrap();
    let mut again = fresh_grant(&ledger, 1, 1);
    if let Command::GrantLease { after, .. } = &mut again {
        *after = Some(slept.id);
    }
    assert_eq!(code(decide(&mut ledger, 1, again)), Code::Fenced);
    back_up(&mut ledger, 1);
}

/// Begins a prune, and publishes a segment. Returns the publisher's claim and the segment's name.
fn publish_in_pruned_domain(ledger: &mut Ledger) -> (LeaseId, ObjectName) {
    let repository = repository(1);
    let domain = DOMAIN;
    run(ledger, NOW);
    let claimed = decide(ledger, 1, Command::ClaimPublisher { node: NodeId([1; 16]), repository, domain });
    let Ok(Applied::Claimed(claim)) = claimed else { panic!("{claimed:?}") };
    let name = object(claim, 1);
    let segments = vec![NewSegment { name, rows: 1, first: 0, last: 0 }];
    let (covers_own, covers, repairs) = Default::default();
    let publication = Publication { claim, repository, domain, scope: None, segments, covers_own, covers, repairs };
    decide(ledger, 1, Command::PublishSegments { publication }).unwrap();
    (claim, name)
}

#[test]
fn a_pack_that_a_reindex_has_skipped_is_indexed_when_it_returns() {
    let repository = repository(1);
    let domain = DOMAIN;
    let request = |ledger: &Ledger| ledger.dedup_state(&repository, &domain).unwrap().pruning().reindex_request();
    let mark = |objects: &[Suspect]| Command::MarkSuspect { repository, domain, objects: objects.to_vec() };
    let clear = |object: Suspect| Command::ClearSuspect { repository, domain, objects: vec![object.key] };

    for (version, is_indexed) in [(versions::RETURNED_PACKS - 1, false), (versions::RETURNED_PACKS, true)] {
        let ledger = &mut enrolled(2);
        raise_to(ledger, version);
        back_up(ledger, 0);
        let (claim, name) = publish_in_pruned_domain(ledger);
        let reindexed = |request, segments| Command::Reindexed { repository, domain, claim, request, segments };
        let packs = [2, 3].map(|salt| missing(object(claim, salt)));

        decide(ledger, 1, mark(&packs)).unwrap();
        decide(ledger, 1, clear(packs[0])).unwrap();
        assert_eq!(request(ledger), None, "an intact index still has the pack");

        decide(ledger, 1, mark(&[packs[0], missing_segment(name)])).unwrap();
        decide(ledger, 1, reindexed(None, vec![name])).unwrap();
        decide(ledger, 1, clear(missing_segment(name))).unwrap();
        let for_segment = request(ledger);
        decide(ledger, 1, reindexed(for_segment, Vec::new())).unwrap();
        assert_eq!(request(ledger), None);

        decide(ledger, 1, clear(packs[0])).unwrap();
        let in_flight = request(ledger);
        assert_eq!(in_flight.is_some(), is_indexed, "version {version}");
        decide(ledger, 1, clear(packs[1])).unwrap();
        decide(ledger, 1, reindexed(in_flight, Vec::new())).unwrap();
        assert_eq!(request(ledger).is_some(), is_indexed, "the second pack has returned during the reindex");
    }
}

#[test]
fn a_segment_that_returns_after_the_index_was_rebuilt_has_it_rebuilt_again() {
    let (mut ledger, _) = with_snapshots();
    let repository = repository(1);
    let domain = DOMAIN;
    let (claim, name) = publish_in_pruned_domain(&mut ledger);
    let needs_reindex = |ledger: &Ledger| ledger.dedup_state(&repository, &domain).unwrap().needs_reindex();

    decide(&mut ledger, 1, Command::MarkSuspect { repository, domain, objects: vec![missing_segment(name)] }).unwrap();
    assert!(needs_reindex(&ledger));
    decide(&mut ledger, 1, Command::Reindexed { repository, domain, claim, request: None, segments: vec![name] })
        .unwrap();
    assert!(!needs_reindex(&ledger));
    let view = grant(&mut ledger, 0, 1).view;
    assert!(view.shared.is_empty() && view.suspects.iter().any(|it| it.is_segment), "{view:?}");
    decide(&mut ledger, 1, Command::ClearSuspect { repository, domain, objects: vec![missing_segment(name).key] })
        .unwrap();
    assert!(needs_reindex(&ledger));
}
