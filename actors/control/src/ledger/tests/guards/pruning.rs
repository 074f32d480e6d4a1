//! The orders and steps of a prune, and the data that its mark must keep.

use protocol::{
    ids::{ClusterId, DomainId, NodeId},
    limits,
    names::{ObjectName, ObjectPrefix},
    record::TokenTerms,
};

use super::*;
use crate::ledger::DedupState;

impl Site {
    fn dedup(&mut self) -> &mut DedupState {
        self.ledger.dedup_states.get_mut(&(repository(1), DOMAIN)).unwrap()
    }

    fn grant(&mut self, number: u8) -> LeaseId {
        let request = fresh_grant(&self.ledger, number, 1);
        let Ok(Applied::Granted(lease)) = self.apply(request) else { panic!("no lease") };
        lease.id
    }

    /// Begins a backup, and ends its lease without a commit.
    fn interrupt(&mut self, number: u8) -> LeaseId {
        let lease = self.grant(number);
        self.apply(Command::CloseLease { client: client(number), lease }).unwrap();
        lease
    }

    /// Enrolls client 2 in another domain.
    fn enroll_stranger(&mut self) {
        let other_terms = TokenTerms { domain: DomainId([8; 16]), ..terms(2, 1, u64::MAX) };
        self.apply(redeem(terms_record(ADMIN, 1, other_terms), redemption(2, keys(2), "stranger"))).unwrap();
    }

    fn pending_leases(&self, abandoned: &[u8]) -> Vec<LeaseId> {
        let abandoned: Vec<_> = abandoned.iter().copied().map(client).collect();
        self.ledger.mark_input(&repository(1), &DOMAIN, &abandoned).unwrap().pending_leases.into_iter().collect()
    }
}

fn retire(packs: &[ObjectName]) -> PruneStep {
    PruneStep::Retire { packs: packs.to_vec(), copied: 0, more: false }
}

fn purge_first_of(number: u8) -> PruneStep {
    PruneStep::Purge { client: client(number), policy: 0, snapshots: vec![1] }
}

fn abandon(numbers: &[u8]) -> PruneStep {
    PruneStep::Abandon { clients: numbers.iter().copied().map(client).collect(), commits: Vec::new() }
}

#[test]
fn order_needs_this_cluster_this_incarnation_and_the_next_number() {
    let mut site = Site::with_states("-");
    let first = site.prune_statement(PruneAction::Run(PruneOptions::default()));
    site.order_prune(&first).unwrap();
    site.order(PruneAction::Disable);

    let valid = site.prune_statement(first.action);
    for (statement, expected) in [
        (PruneStatement { cluster: ClusterId([9; 32]), ..valid.clone() }, Code::Denied),
        (PruneStatement { incarnation: INCARNATION - 1, ..valid.clone() }, Code::Denied),
        (PruneStatement { number: 4, ..valid }, Code::Superseded),
        (first, Code::Superseded),
    ] {
        assert_eq!(code(site.order_prune(&statement)), expected, "{statement:?}");
    }
    assert_eq!(site.ledger.prune_options(&repository(1), &DOMAIN), None);
}

#[test]
fn order_concerns_one_storage_and_a_schedule_never_skips_a_safeguard() {
    let mut site = Site::with_states("-");
    site.commit(Backup { storage: 2, ..BACKUP });
    let options = |site: &Site| [1, 2].map(|number| site.ledger.prune_options(&repository(number), &DOMAIN));
    let reckless = PruneOptions { now: true, irreversible: true, ignore_unknown: true, max_unused: 5 };

    site.order(PruneAction::Measure(reckless));
    assert_eq!(options(&site), [None, None]);
    site.order(PruneAction::Enable(reckless));
    assert_eq!(options(&site), [Some(PruneOptions { now: false, ignore_unknown: false, ..reckless }), None]);
    site.order(PruneAction::Disable);
    assert_eq!(options(&site), [None, None]);

    site.order(PruneAction::Enable(PruneOptions::default()));
    site.order(PruneAction::Run(PruneOptions::default()));
    assert_eq!(options(&site), [Some(PruneOptions::default()), None]);
}

#[test]
fn run_removes_nothing_of_another_domain_or_after_pruning_was_disabled() {
    let mut site = Site::with_states("N-");
    site.enroll_stranger();
    let run = site.begin_prune();
    let drop_records = PruneStep::Drop { client: client(2), snapshots: vec![1], summary: None };
    for step in [purge_first_of(2), abandon(&[0, 2]), drop_records] {
        assert_eq!(code(site.prune(run, step.clone())), Code::Invalid, "{step:?}");
    }

    site.order(PruneAction::Disable);
    for step in [purge_first_of(0), retire(&[object(run, 9)])] {
        assert_eq!(code(site.prune(run, step.clone())), Code::Fenced, "{step:?}");
    }
    assert_eq!(site.states(), "N-");
}

#[test]
fn batch_condemns_only_the_packs_that_were_retired_before_its_fence_and_not_spared() {
    let mut site = Site::with_states("-");
    let run = site.begin_prune();
    let packs = [1, 2, 3, 4].map(|salt| object(run, salt));
    site.prune(run, retire(&packs[..3])).unwrap();
    assert_eq!(code(site.prune(run, abandon(&[0]))), Code::Invalid);

    site.prune(run, PruneStep::Fence).unwrap();
    assert_eq!(code(site.prune(run, retire(&packs[3..]))), Code::Invalid);
    site.prune(run, PruneStep::Spare { packs: packs[1..].to_vec() }).unwrap();
    site.prune(run, PruneStep::Condemn).unwrap();

    let is_condemned =
        |name| site.ledger.may_be_pruned(&repository(1), &DOMAIN, &ObjectPrefix::Pack(DOMAIN).object(name));
    assert_eq!(packs.map(is_condemned), [true, false, false, false]);
}

#[test]
fn publication_that_was_prepared_before_a_change_of_the_batch_loses_its_claim() {
    let mut site = Site::with_states("-");
    let claim = || Command::ClaimPublisher { node: NodeId([1; 16]), repository: repository(1), domain: DOMAIN };
    site.claim(claim());
    let run = site.begin_prune();
    assert!(site.dedup().publisher_claim().is_none());

    let packs = vec![object(run, 9)];
    for step in [retire(&packs), PruneStep::Spare { packs }] {
        site.claim(claim());
        site.prune(run, step.clone()).unwrap();
        assert!(site.dedup().publisher_claim().is_none(), "{step:?}");
    }
}

#[test]
fn batch_deletes_only_old_segments_that_no_lease_can_know() {
    let mut site = Site::with_states("-");
    let commit = site.snapshot(1).commit;
    let in_use_at_fence = commit.segments[0];
    let [stale, in_use_again] = [5, 6].map(|salt| object(commit.lease, salt));
    let open_at_fence = site.grant(1);
    let run = site.begin_prune();
    site.prune(run, retire(&[object(run, 9)])).unwrap();
    let after_batch = site.interrupt(0);

    site.prune(run, PruneStep::Fence).unwrap();
    site.apply(Command::CloseLease { client: client(1), lease: open_at_fence }).unwrap();
    site.dedup().unpublished = [(client(0), in_use_again)].into();
    let names = [in_use_at_fence, stale, in_use_again, object(open_at_fence, 5), object(after_batch, 5)];
    let listed = names.map(|name| (name, 1_u64));
    assert!(site.dedup().condemned_segments(&listed).is_empty());

    site.prune(run, PruneStep::Condemn).unwrap();
    assert_eq!(site.dedup().condemned_segments(&listed), [(stale, 1)]);
}

#[test]
fn purge_fence_and_condemnation_each_invalidate_a_listing() {
    let mut site = Site::with_states("N-");
    let run = site.begin_prune();
    for (step, is_invalidated) in [
        (purge_first_of(0), true),
        (retire(&[object(run, 9)]), false),
        (PruneStep::Fence, true),
        (PruneStep::Condemn, true),
    ] {
        let before = site.ledger.prune_generation(&repository(1));
        site.prune(run, step.clone()).unwrap();
        assert_eq!(site.ledger.prune_generation(&repository(1)) != before, is_invalidated, "{step:?}");
    }
}

#[test]
fn mark_begins_at_every_snapshot_that_is_not_purged() {
    let mut site = Site::with_states(ALL_STATES);
    site.commit(Backup { client: 1, ..BACKUP });
    let members = site.ledger.mark_input(&repository(1), &DOMAIN, &[]).unwrap().members;
    assert_eq!(members.len(), 2);

    let roots = &members.iter().find(|member| member.client == client(0)).unwrap().roots;
    let found: Vec<_> = roots.iter().map(|root| (root.sequence, root.is_forgotten, root.was_purged)).collect();
    let expected = [1, 2, 3, 4, 5, 6, 7, 9].map(|sequence| (sequence, (3..=7).contains(&sequence), sequence == 7));
    assert_eq!(found, expected);
    assert_eq!(site.ledger.purged_snapshots(&repository(1), &DOMAIN), [site.snapshot(7).id, site.snapshot(8).id]);

    let required = site.ledger.required_objects(&repository(1));
    for sequence in 1..=9 {
        let commit = crate::copies::commit_key(&site.snapshot(sequence));
        assert_eq!(required.contains(&commit), sequence != 7 && sequence != 8, "{sequence}");
        assert_eq!(site.ledger.is_forgotten_by_rebuild(&repository(1), &commit), sequence == 7, "{sequence}");
    }
}

#[test]
fn mark_keeps_the_uploads_of_running_interrupted_and_unpublished_backups() {
    let mut site = Site::new();
    let adopted = site.interrupt(0);
    let unpublished = site.commit(BACKUP).commit.lease;
    let given_up = site.interrupt(0);
    let resumed = site.interrupt(1);
    let running = site.grant(1);
    assert_eq!(site.pending_leases(&[]), [adopted, unpublished, given_up, resumed, running]);
    assert_eq!(site.pending_leases(&[0]), [adopted, unpublished, resumed, running]);

    let run = site.begin_prune();
    site.prune(run, abandon(&[1, 0])).unwrap();
    assert_eq!(site.pending_leases(&[]), [adopted, unpublished, resumed, running]);
}

#[test]
fn interrupted_backup_is_given_up_only_after_a_long_silence_and_never_while_its_client_backs_up() {
    let mut site = Site::new();
    site.wait(1);
    let silent_from = site.commit(BACKUP).at.plus_secs(limits::ABANDON_UPLOADS_SECS);
    site.interrupt(0);
    site.interrupt(1);
    site.grant(1);
    let abandonable =
        |now, is_at_once: bool| site.ledger.abandonable_clients((&repository(1), &DOMAIN), now, |_| is_at_once);

    assert!(abandonable(UnixMillis(silent_from.0 - 1), false).is_empty());
    assert_eq!(abandonable(silent_from, false), [client(0)]);
    assert_eq!(abandonable(site.now(), true), [client(0)]);
}

#[test]
fn commit_of_a_running_backup_or_of_another_domain_is_no_stray() {
    let mut site = Site::new();
    site.enroll_stranger();
    let given_up = site.interrupt(0);
    let running = site.grant(0);
    let run = site.begin_prune();
    site.prune(run, PruneStep::Abandon { clients: Vec::new(), commits: vec![given_up] }).unwrap();

    // Client 9 is not enrolled, as after a rebuild from an older ledger.
    let listed = [(0, given_up), (0, running), (2, run), (1, running), (9, run)]
        .map(|(number, lease)| ObjectPrefix::Snapshot(client(number)).object(object(lease, 0)));
    let strays = site.ledger.stray_commits(&repository(1), &DOMAIN, &listed);
    assert_eq!(strays.abandoned, listed[..1]);
    assert!(strays.interrupted.is_empty());
    assert_eq!(strays.unknown, listed[3..]);
    assert_eq!(
        listed.map(|key| site.ledger.may_be_stray(&repository(1), &DOMAIN, &key)),
        [true, true, false, true, true]
    );
}
