//! Statements, expiries and purges, applied to snapshots in every state.

use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::{self, Signed},
    ids::ClusterId,
    replicated::{
        DispositionAction::{Forget, ForgetNow, Pin, Undelete, Unpin},
        Extent, Offer, Share, TreeSize,
    },
};

use super::*;

const ALL: [u64; 9] = [1, 2, 3, 4, 5, 6, 7, 8, 9];

/// Each letter is the new state of the snapshot at that position of `ALL_STATES`, or `!` for a refusal.
#[test]
fn each_action_changes_each_state_as_the_table_says() {
    let site = Site::with_states(ALL_STATES);
    for (author, action, expected) in [
        (ADMIN, Forget, "A!AANORX"),
        (OWNER, Forget, "O!OANORX"),
        (ADMIN, ForgetNow, "N!NNNNNX"),
        (OWNER, ForgetNow, "!!!!!!!!"),
        (ADMIN, Undelete, "PPPPPPP!"),
        (OWNER, Undelete, "PPP!!PP!"),
        (OWNER, Pin, "PP!!!!!!"),
        (ADMIN, Unpin, "--EANORX"),
        (OWNER, Unpin, "!!!!!!!!"),
    ] {
        let mut results = String::new();
        for sequence in 1..=8 {
            let mut changed = site.clone();
            let outcome = changed.sign(author, &site.statement(action, &[sequence]));
            let state = changed.states().chars().nth(sequence as usize - 1).unwrap();
            results.push(if outcome.is_ok() { state } else { '!' });
        }
        assert_eq!(results, expected, "{action:?} by {author}");
    }
}

#[test]
fn statement_applies_to_all_of_its_snapshots_or_to_none() {
    let mut site = Site::with_states("--P");
    let elsewhere = site.commit(Backup { storage: 2, ..BACKUP });
    let foreign = site.commit(Backup { client: 1, ..BACKUP });
    let urgent_changes = site.ledger.urgent_changes();
    assert_eq!(code(site.mark(Forget, &[1, 3])), Code::Invalid);

    let mut statement = site.statement(Forget, &[1, 2]);
    statement.snapshots.extend([elsewhere.id, foreign.id]);
    assert_eq!(code(site.sign(ADMIN, &statement)), Code::NotFound);
    assert_eq!(site.states(), "--P-");

    statement.snapshots.pop();
    site.sign(ADMIN, &statement).unwrap();
    assert_eq!(site.states(), "AAPA");
    assert!(site.ledger.urgent_changes() > urgent_changes, "the ledger is backed up soon");
}

#[test]
fn statement_needs_this_cluster_this_incarnation_and_the_next_number() {
    let mut site = Site::with_states("--");
    site.mark(Pin, &[2]).unwrap();
    let valid = site.statement(Forget, &[1]);
    let mut of_later_release = valid.clone();
    of_later_release.more.set(99, &());

    for (statement, expected) in [
        (DispositionStatement { cluster: ClusterId([9; 32]), ..valid.clone() }, Code::Denied),
        (DispositionStatement { incarnation: INCARNATION - 1, ..valid.clone() }, Code::Denied),
        (DispositionStatement { number: 1, ..valid.clone() }, Code::Superseded),
        (DispositionStatement { number: 3, ..valid }, Code::Superseded),
        (of_later_release, Code::Invalid),
    ] {
        assert_eq!(code(site.sign(ADMIN, &statement)), expected, "{statement:?}");
    }
    assert_eq!(site.states(), "-P");
}

#[test]
fn owner_needs_a_current_record_of_an_admin_for_the_signing_key() {
    let site = Site::with_states("--");
    let statement = site.statement(Forget, &[1]).sign(&signer(OWNER));
    let applied_at = site.now().0 + 1;
    for (person, is_allowed) in [
        (None, false),
        (Some(person_record(OWNER, owner())), false),
        (Some(person_record(ADMIN, Person { key: key(OWNER + 1), ..owner() })), false),
        (Some(person_record(ADMIN, Person { expires: UnixMillis(applied_at), ..owner() })), false),
        (Some(person_record(ADMIN, Person { expires: UnixMillis(applied_at + 1), ..owner() })), true),
    ] {
        let outcome = site.clone().apply(Command::MarkSnapshots { statement: statement.clone(), person });
        assert_eq!(outcome.is_ok(), is_allowed, "{outcome:?}");
    }
}

#[test]
fn retention_expires_only_listed_snapshots_and_restores_only_expired_ones() {
    let mut site = Site::with_states(ALL_STATES);
    site.expire(&ALL, &[]).unwrap();
    assert_eq!(site.states(), "EPEANORX-");
    site.expire(&[], &ALL).unwrap();
    assert_eq!(site.states(), "-P-ANORX-");
}

#[test]
fn only_a_listed_complete_backup_of_the_same_series_lets_a_snapshot_expire() {
    for (successor, states, expected) in [
        (BACKUP, "--", "E-"),
        (BACKUP, "-A", "-A"),
        (Backup { is_complete: false, ..BACKUP }, "--", "--"),
        (Backup { series: series_id(2), ..BACKUP }, "--", "--"),
        (Backup { storage: 2, ..BACKUP }, "-", "--"),
    ] {
        let mut site = Site::with_states("-");
        site.commit(successor);
        site.set_states(states);
        site.expire(&[1], &[]).unwrap();
        assert_eq!(site.states(), expected);
    }
}

#[test]
fn nothing_expires_or_is_purged_by_an_outdated_policy() {
    let mut site = Site::with_states("E--");
    site.wait(7);
    let index = policy_records(2, &Default::default()).last().unwrap().signed().clone();
    site.apply(Command::AmendPolicies { after: None, index }).unwrap();
    let run = site.begin_prune();
    let purge = |policy| PruneStep::Purge { client: client(0), policy, snapshots: vec![1] };

    assert_eq!(code(site.expire(&[2], &[])), Code::Retry);
    assert_eq!(code(site.prune(run, purge(0))), Code::Retry);
    assert_eq!(site.states(), "E--");

    // An integrity check judges a purge by the policy under which it was made.
    site.prune(run, purge(1)).unwrap();
    assert_eq!(site.states(), "X--");
    assert_eq!(site.chain().forgotten(1).unwrap().by, ForgottenBy::Policy(1));
}

#[test]
fn purge_takes_the_named_snapshots_that_are_due_and_counts_each_once() {
    let mut site = Site::with_states(ALL_STATES);
    assert_eq!(site.purgeable_in_days(6), [5]);
    assert_eq!(site.purgeable_in_days(7), [3, 4, 5, 6, 7]);

    site.wait(7);
    let run = site.begin_prune();
    let snapshots = vec![1, 2, 3, 3, 5, 6, 8, 9];
    site.prune(run, PruneStep::Purge { client: client(0), policy: 0, snapshots }).unwrap();
    assert_eq!(site.states(), "-PXAXXRX-");
    assert_eq!(site.ledger.dedup_state(&repository(1), &DOMAIN).unwrap().pruning().totals().snapshots, 3);
}

impl Site {
    /// Gives a guest a share, which names the snapshot with this sequence number unless an older client has made it.
    pub(super) fn share(&mut self, guest: u8, sequence: Option<u64>, expires: UnixMillis) {
        let share = Some(Share { salt: [1; 16], expires, sealed: Blob(vec![1]) });
        let number = self.ledger.shares(&client(0)).offers + 1;
        let mut offer = Offer { client: client(0), number, guest: key(guest), share, more: Default::default() };
        if let Some(sequence) = sequence {
            offer.more.set(Offer::SNAPSHOT, &self.snapshot(sequence).id);
        }
        let offer = Signed::new(&signer(150), sign::OFFER, codec::encode(&offer));
        self.apply(Command::UpdateShare { offer }).unwrap();
    }
}

#[test]
fn expired_snapshot_is_not_purged_while_any_share_may_read_it() {
    let mut site = Site::with_states("EEEA-");
    site.share(90, Some(1), site.in_days(20));
    site.share(91, Some(2), site.in_days(10));
    assert_eq!(site.purgeable_in_days(8), [3, 4]);
    assert_eq!(site.purgeable_in_days(11), [2, 3, 4]);

    site.share(90, Some(3), site.in_days(20));
    assert_eq!(site.purgeable_in_days(11), [1, 2, 4], "the protection follows the share");

    site.share(90, None, site.in_days(21));
    assert_eq!(site.purgeable_in_days(11), [4], "an older client does not say which snapshot it shares");
}

#[test]
fn rebuild_keeps_pins_and_purges_and_begins_each_grace_period_anew() {
    let mut site = Site::with_states("-PEANORX");
    site.wait(8);
    site.commit(BACKUP);
    site.rebuild();
    assert_eq!(site.states(), "-PEAAORX-");
    assert!(site.purgeable_in_days(6).is_empty());
    assert_eq!(site.purgeable_in_days(7), [3, 4, 5, 6, 7]);
}

#[test]
fn first_measurement_stays_and_a_purged_snapshot_is_measured_only_for_its_replacement() {
    let mut site = Site::with_states("---");
    site.rewrite(2);
    site.link(&[(2, 4)]).unwrap();
    site.set_states("XX--");
    for chunks in [1, 2] {
        for sequence in 1..=3 {
            let extent = Extent { size: TreeSize { chunks, bytes: 0 }, ..Extent::default() };
            site.apply(Command::RecordExtent { client: client(0), repository: repository(1), sequence, extent })
                .unwrap();
        }
    }
    let measured = site.chain().extents.iter().map(|(sequence, extent)| (*sequence, extent.size.chunks));
    assert_eq!(measured.collect::<Vec<_>>(), [(2, 1), (3, 1)]);
}
