//! Tests of attestation results and their scheduling.

use protocol::{
    format::keys::KeeperKey,
    names::ObjectPrefix,
    replicated::{Attest, Expiry, IncompleteSnapshot},
};

use super::*;

const KEEPER: KeeperKey = KeeperKey([9; 32]);

fn keep(ledger: &mut Ledger) -> Outcome {
    apply(ledger, 1, Command::StoreKeeperKey { client: client(0), keeper: KEEPER })
}

/// The result of an attestation of client 0.
struct Found<'a> {
    through: u64,
    epoch: u64,
    incomplete: &'a [SnapshotId],
    never_stored: bool,
}

const NO_DAMAGE: Found<'static> = Found { through: 0, epoch: 0, incomplete: &[], never_stored: false };

fn attest(ledger: &mut Ledger, found: Found<'_>) -> Outcome {
    let Found { through, epoch, incomplete, never_stored } = found;
    let lacking =
        incomplete.iter().map(|snapshot| IncompleteSnapshot { snapshot: *snapshot, chunks: 1, never_stored }).collect();
    let attest = Attest { through, epoch, again: false, lacking };
    apply(ledger, 1, Command::RecordAttest { client: client(0), repository: repository(1), attest })
}

/// Commits a snapshot that has no segments to publish.
fn commit(ledger: &mut Ledger) -> SnapshotId {
    let lease = grant(ledger, 0, 1);
    let commit = CommitFacts { segments: Vec::new(), ..commit_of(&lease, true) };
    let id = SnapshotId(commit.object.hash.0);
    apply(ledger, 1, Command::Commit { client: client(0), commit }).unwrap();
    id
}

fn due(ledger: &Ledger) -> Vec<SnapshotId> {
    let due = ledger.attestation_work(&client(0), &repository(1));
    assert_eq!(due.is_some(), ledger.due_for_attestation(None).next().is_some());
    due.into_iter().flat_map(|due| [due.unattested, due.rechecks].concat()).map(|snapshot| snapshot.id).collect()
}

fn ready() -> Ledger {
    enrolled(1)
}

#[test]
fn snapshots_are_attested_once_and_again_when_suspects_change() {
    let mut ledger = ready();
    let first = commit(&mut ledger);
    assert!(due(&ledger).is_empty(), "nobody can see what it needs");
    assert_eq!(keep(&mut ledger), Ok(Applied::KeeperKeyStored));
    assert_eq!(due(&ledger), [first]);
    attest(&mut ledger, Found { through: 1, epoch: 0, ..NO_DAMAGE }).unwrap();
    assert!(due(&ledger).is_empty());
    let second = commit(&mut ledger);
    assert_eq!(due(&ledger), [second]);
    assert_eq!(
        ledger.attestation_work(&client(0), &repository(1)).unwrap().last_intact.map(|base| base.id),
        Some(first)
    );
    attest(&mut ledger, Found { through: 2, epoch: 0, ..NO_DAMAGE }).unwrap();

    let lost = object(grant(&mut ledger, 0, 1).id, 9);
    let domain_key = (repository(1), DOMAIN);
    let suspect = Command::MarkSuspect { repository: domain_key.0, domain: domain_key.1, objects: vec![missing(lost)] };
    assert_eq!(apply(&mut ledger, 1, suspect), Ok(Applied::SuspectMarked(1)));
    assert_eq!(due(&ledger), [first, second]);
    attest(&mut ledger, Found { through: 2, epoch: 0, ..NO_DAMAGE }).unwrap();
    assert_eq!(due(&ledger), [first, second], "what was found before counts no more");
    attest(&mut ledger, Found { through: 2, epoch: 1, incomplete: &[first], ..NO_DAMAGE }).unwrap();
    assert!(due(&ledger).is_empty());
    let third = commit(&mut ledger);
    assert_eq!(due(&ledger), [third]);
    attest(&mut ledger, Found { through: 3, epoch: 1, incomplete: &[first], ..NO_DAMAGE }).unwrap();
    let shown = |ledger: &Ledger| ledger.attestation_results(None, None).next().map(|one| one.attest.through);
    assert_eq!((due(&ledger), shown(&ledger)), (Vec::new(), Some(3)));
    let of = |number, after| ledger.attestation_results(Some(client(number)), after).count();
    assert_eq!((of(0, None), of(1, None), of(0, Some((client(0), repository(1))))), (1, 0, 0));
    let objects = vec![ObjectPrefix::Pack(DOMAIN).object(lost)];
    apply(&mut ledger, 1, Command::ClearSuspect { repository: domain_key.0, domain: domain_key.1, objects }).unwrap();
    assert_eq!(due(&ledger), [first], "it may be whole since");
    attest(&mut ledger, Found { through: 3, epoch: 1, ..NO_DAMAGE }).unwrap();
    // Any snapshot may need a newly lost pack, so all are due again.
    let suspect = Command::MarkSuspect { repository: domain_key.0, domain: domain_key.1, objects: vec![missing(lost)] };
    apply(&mut ledger, 1, suspect).unwrap();
    assert_eq!((due(&ledger), shown(&ledger)), (vec![first, second, third], Some(0)));
    // A suspect commit does not make snapshots due again.
    attest(&mut ledger, Found { through: 3, epoch: 2, ..NO_DAMAGE }).unwrap();
    let own = Suspect { key: ObjectPrefix::Snapshot(client(0)).object(lost), is_missing: true };
    apply(&mut ledger, 1, Command::MarkSuspect { repository: domain_key.0, domain: domain_key.1, objects: vec![own] })
        .unwrap();
    assert!(due(&ledger).is_empty());
    // A result that names an unknown snapshot, sequence number or epoch is refused.
    for (through, epoch, incomplete) in [(3, 3, &[SnapshotId([0; 32])][..]), (4, 3, &[]), (3, 4, &[])] {
        assert_eq!(
            attest(&mut ledger, Found { through, epoch, incomplete, ..NO_DAMAGE }).unwrap_err().code,
            Code::Invalid
        );
    }
}

#[test]
fn a_missing_object_needs_attention_until_no_snapshot_lacks_it() {
    let mut ledger = ready();
    keep(&mut ledger).unwrap();
    let snapshot = commit(&mut ledger);
    attest(&mut ledger, Found { through: 1, epoch: 0, ..NO_DAMAGE }).unwrap();
    let unresolved = |ledger: &Ledger| ledger.unresolved_suspects(&repository(1), &DOMAIN);
    let lease = ledger.visible_snapshots(&client(0))[0].commit.lease;
    let objects = vec![missing(object(lease, 8)), Suspect { is_missing: false, ..missing(object(lease, 9)) }];
    apply(&mut ledger, 1, Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects }).unwrap();
    assert_eq!(unresolved(&ledger), 2, "the snapshot has not been checked since");
    attest(&mut ledger, Found { through: 1, epoch: 1, incomplete: &[snapshot], ..NO_DAMAGE }).unwrap();
    assert_eq!(unresolved(&ledger), 2);

    attest(&mut ledger, Found { through: 1, epoch: 1, ..NO_DAMAGE }).unwrap();
    assert_eq!(unresolved(&ledger), 1, "the damaged pack is still stored");
    commit(&mut ledger);
    assert_eq!(unresolved(&ledger), 1, "a later backup cannot have used either");
}

#[test]
fn snapshot_is_lacking_while_its_commit_is_lost() {
    let mut ledger = ready();
    keep(&mut ledger).unwrap();
    let snapshot = commit(&mut ledger);
    attest(&mut ledger, Found { through: 1, epoch: 0, ..NO_DAMAGE }).unwrap();
    let lacking = |ledger: &Ledger| {
        let listed =
            ledger.attestation_results(None, None).flat_map(|one| one.attest.lacking).map(|lacking| lacking.snapshot);
        let protection = ledger.restorable_summary(&client(0));
        (listed.collect::<Vec<_>>(), protection.incomplete_count, protection.is_attested)
    };
    let key = ObjectPrefix::Snapshot(client(0)).object(ledger.visible_snapshots(&client(0))[0].commit.object);
    let objects = vec![Suspect { key, is_missing: true }];
    apply(&mut ledger, 1, Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects }).unwrap();
    assert_eq!(lacking(&ledger), (vec![snapshot], 1, false));
    apply(&mut ledger, 1, Command::ClearSuspect { repository: repository(1), domain: DOMAIN, objects: vec![key] })
        .unwrap();
    assert_eq!(lacking(&ledger), (Vec::new(), 0, true));
}

#[test]
fn snapshot_with_chunks_never_stored_is_not_a_parent() {
    let mut ledger = ready();
    keep(&mut ledger).unwrap();
    let first = commit(&mut ledger);
    let second = commit(&mut ledger);
    let parent = |ledger: &mut Ledger| grant(ledger, 0, 1).parent.map(|parent| parent.id);
    assert_eq!(parent(&mut ledger), Some(second));
    attest(&mut ledger, Found { through: 2, epoch: 0, incomplete: &[second], ..NO_DAMAGE }).unwrap();
    assert_eq!(parent(&mut ledger), Some(second), "its owner finds out what is lost");
    attest(&mut ledger, Found { through: 2, epoch: 0, incomplete: &[second], never_stored: true }).unwrap();
    assert_eq!(parent(&mut ledger), Some(first));
    attest(&mut ledger, Found { through: 2, epoch: 0, incomplete: &[first, second], never_stored: true }).unwrap();
    let lease = grant(&mut ledger, 0, 1);
    assert_eq!((lease.parent, lease.previous, lease.sequence), (None, Some(second), 3));
}

#[test]
fn a_snapshot_that_comes_back_during_an_attestation_is_not_left_unchecked() {
    let mut ledger = ready();
    raise(&mut ledger);
    keep(&mut ledger).unwrap();
    let ids = [(); 3].map(|()| commit(&mut ledger));
    let expiry = |expire, restore| Expiry { client: client(0), repository: repository(1), policy: 0, expire, restore };
    apply(&mut ledger, 1, Command::ExpireSnapshots { expiry: expiry(vec![1, 2], Vec::new()) }).unwrap();
    let forgotten = ledger.attestation_work(&client(0), &repository(1)).unwrap().forgotten;

    apply(&mut ledger, 1, Command::ExpireSnapshots { expiry: expiry(Vec::new(), vec![2]) }).unwrap();
    attest(&mut ledger, Found { through: 3, ..NO_DAMAGE }).unwrap();

    let returned = |through| -> Vec<SnapshotId> {
        let snapshots = ledger.undeleted_snapshots((&client(0), &repository(1)), &forgotten, through);
        snapshots.iter().map(|snapshot| snapshot.id).collect()
    };
    assert!(due(&ledger).is_empty());
    assert_eq!(returned(3), [ids[1]]);
    assert!(returned(1).is_empty(), "a later turn reaches it");
}
