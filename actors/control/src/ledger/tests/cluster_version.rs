//! Tests of the cluster version.

use protocol::{
    ids::ClusterId,
    replicated::{
        LedgerBackup,
        audit::Act,
        cluster_version::{ClusterVersions, Statement},
    },
};

use super::*;

fn statement(node: u8, last: u8) -> Signed {
    Statement { cluster: cluster(), levels: ClusterVersions { first: 1, last }, more: Default::default() }
        .sign(&signer(node))
}

pub fn raise(ledger: &mut Ledger, level: u8, statements: Vec<Signed>) -> Outcome {
    apply(ledger, 50, Command::RaiseVersion { level, statements })
}

fn note(applied: u64) -> Command {
    let backup = LedgerBackup { at: UnixMillis(70), applied, clients: 1, snapshots: 2 };
    Command::NoteBackup { backup }
}

pub fn all(last: u8) -> Vec<Signed> {
    ORCHESTRATORS.iter().map(|node| statement(*node, last)).collect()
}

#[test]
fn version_rises_when_all_orchestrators_support_it() {
    let mut ledger = admitted();
    assert_eq!(ledger.cluster_version(), 1);
    let refused = raise(&mut ledger, 2, all(2)[..2].to_vec()).unwrap_err();
    assert!(refused.message.contains("orchestrator 22 has not reported"), "{refused}");
    let mut one_old = all(2);
    one_old[1] = statement(ORCHESTRATORS[1], 1);
    assert!(raise(&mut ledger, 2, one_old).unwrap_err().message.contains("orchestrator 21"));
    // A statement counts only if the orchestrator itself signed it, for this cluster.
    let mut of_admin = all(2);
    of_admin[0] = statement(ADMINS[0], 2);
    assert_eq!(code(raise(&mut ledger, 2, of_admin)), Code::Invalid);
    let mut forged = all(2);
    forged[0].author = key(ORCHESTRATORS[1]);
    assert_eq!(code(raise(&mut ledger, 2, forged)), Code::Denied);
    let mut elsewhere = all(2);
    let other = Statement {
        cluster: ClusterId([1; 32]),
        levels: ClusterVersions { first: 1, last: 2 },
        more: Default::default(),
    };
    elsewhere[0] = other.sign(&signer(ORCHESTRATORS[0]));
    assert_eq!(code(raise(&mut ledger, 2, elsewhere)), Code::Denied);
    assert_eq!(ledger.cluster_version(), 1);

    assert_eq!(raise(&mut ledger, 2, all(2)), Ok(Applied::VersionRaised(2)));
    assert_eq!(raise(&mut ledger, 2, Vec::new()), Ok(Applied::VersionRaised(2)), "it is there");
    for level in [0, 1, 4, u8::MAX] {
        assert_eq!(code(raise(&mut ledger, level, all(u8::MAX))), Code::Invalid, "one at a time, and never down");
    }
    let levels: Vec<&Act> = ledger.audit_entries_after(0).map(|entry| &entry.act).collect();
    assert_eq!(levels.last(), Some(&&Act::ClusterVersion(2)));
}

#[test]
fn raising_the_version_needs_statements_from_new_orchestrators() {
    let mut ledger = admitted();
    let four = [20, 21, 22, 23];
    admit(&mut ledger, &record(ROOT, 2, Payload::Keyset(keyset_of(&ADMINS, &four)))).unwrap();
    assert_eq!(code(raise(&mut ledger, 2, all(2))), Code::Invalid);
    let statements = four.iter().map(|node| statement(*node, 2)).collect();
    assert_eq!(raise(&mut ledger, 2, statements), Ok(Applied::VersionRaised(2)));
    let mut nobody = Ledger::new(cluster(), key(ROOT), INCARNATION);
    assert_eq!(code(raise(&mut nobody, 2, all(2))), Code::Invalid);
}

#[test]
fn command_is_refused_below_its_cluster_version() {
    let mut ledger = admitted();
    let early = apply(&mut ledger, 60, note(1)).unwrap_err();
    assert!(early.message.contains("needs cluster version 2, but the cluster is at version 1"), "{early}");
    assert_eq!(ledger.last_ledger_backup(), None);
    raise(&mut ledger, 2, all(2)).unwrap();
    let raised = ledger.applied_index();
    assert_eq!(apply(&mut ledger, 60, note(2)), Ok(Applied::BackupNoted));
    assert_eq!(ledger.last_ledger_backup().map(|backup| (backup.at.0, backup.applied)), Some((70, 2)));
    assert_eq!(ledger.last_changed_index(), raised, "a note is no reason for another backup");
    assert!(ledger.applied_index() > raised);
    // An entry that also holds another command counts as a change.
    let index = ledger.applied_index().unwrap() + 1;
    ledger.apply(index, &entry(61, vec![note(3), Command::AdmitKeyset { keyset: keyset(2).signed().clone() }]));
    assert_eq!(ledger.last_changed_index(), Some(index));
}

/// A ledger at cluster version 1 has no part that requires version 2.
#[test]
fn stored_parts_match_the_cluster_version() {
    let mut ledger = enrolled(2);
    assert!(!Stored::new(&ledger).parts().contains_key(&PartKey::Versioned));
    raise(&mut ledger, 2, all(2)).unwrap();
    apply(&mut ledger, 60, note(2)).unwrap();
    let stored = Stored::new(&ledger);
    assert!(stored.parts().contains_key(&PartKey::Versioned));
    assert_eq!(stored.read(), ledger);
}
