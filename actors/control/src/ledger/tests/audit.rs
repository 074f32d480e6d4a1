//! The audit trail.

use crate::testing::versions;
use protocol::{
    failure::Code,
    ids::NodeId,
    limits,
    record::{Payload, PersonClaim, Record, Storage},
    replicated::{Applied, Command, audit::Act},
};

use crate::{Ledger, testing::*};

fn witness(ledger: &mut Ledger, at: u64, record: &Record) -> protocol::replicated::Outcome {
    apply(ledger, at, Command::AppendAudit { record: record.signed().clone() })
}

#[test]
fn acts_are_entered_once_with_who_and_when() {
    let mut ledger = admitted();
    let revocation = revocation(ADMINS[1], 3);
    assert_eq!(witness(&mut ledger, 70, &revocation), Ok(Applied::AuditAppended));
    assert_eq!(witness(&mut ledger, 80, &revocation), Ok(Applied::AuditAppended));
    assert_eq!(witness(&mut ledger, 90, &keyset(2)), Ok(Applied::AuditAppended));
    ledger.record_voters(vec![NodeId([1; 16])]);
    ledger.record_voters(vec![NodeId([1; 16])]);
    let entries: Vec<_> = ledger.audit_entries_after(0).cloned().collect();
    assert_eq!(entries.iter().map(|entry| (entry.number, entry.at.0)).collect::<Vec<_>>(), [(1, 70), (2, 90), (3, 90)]);
    let Act::Signed { author, name, subject, record, .. } = &entries[0].act else { panic!("{entries:?}") };
    assert_eq!((*author, name.as_str(), *subject), (key(ADMINS[1]), "admin 11", revocation.subject()));
    assert_eq!(record.as_ref(), Some(revocation.signed()), "its signature can be checked by anyone");
    assert!(matches!(&entries[1].act, Act::Signed { name, .. } if name == "root"));
    assert_eq!(entries[2].act, Act::Voters(vec![NodeId([1; 16])]));
    assert_eq!(ledger.audit_entries_after(2).count(), 1);
}

#[test]
fn a_storage_with_certificates_is_kept_whole_from_version_9() {
    let storage = Storage { ca_certificates: vec![vec![0; 1500]; 5], ..storage_named("main") };
    let record = record(ADMINS[0], 1, Payload::Storage(storage));
    for (version, is_kept) in [(versions::COPIES, false), (versions::RECOVERY, true)] {
        let mut ledger = admitted();
        raise_to(&mut ledger, version);
        witness(&mut ledger, 2, &record).unwrap();
        let act = &ledger.audit_entries_after(0).last().unwrap().act;
        assert!(matches!(act, Act::Signed { record, .. } if record.is_some() == is_kept), "{version}");
    }
}

#[test]
fn a_person_is_named_from_version_12_and_only_by_the_key_that_made_the_claim() {
    let entered_name = |version: u8, claimant: u8, name: &str| {
        let mut ledger = admitted();
        raise_to(&mut ledger, version);
        let plain = revocation(ADMINS[1], 3);
        let claim = PersonClaim { key: key(claimant), name: name.into() }.to_extensions();
        let claiming = Record::sign_with(&signer(claimant), cluster(), plain.version(), plain.payload().clone(), claim);
        witness(&mut ledger, 2, &claiming.sign_again(&signer(ADMINS[1]), plain.version())).unwrap();
        let act = &ledger.audit_entries_after(0).last().unwrap().act;
        crate::report::weekly::author_and_action(&cluster(), act).0.to_owned()
    };
    let version = versions::PERSON_CLAIMS;
    assert_eq!(entered_name(version, ADMINS[1], "ada"), "admin 11 for ada");
    assert_eq!(entered_name(version - 1, ADMINS[1], "ada"), "admin 11");
    assert_eq!(entered_name(version, ADMINS[0], "ada"), "admin 11");
    for name in ["", "ada\nroot", "ada\u{202e}", &"a".repeat(limits::PERSON_CLAIM_BYTES_MAX + 1)] {
        assert_eq!(entered_name(version, ADMINS[1], name), "admin 11");
    }
}

#[test]
fn unauthorized_records_are_not_audited() {
    let mut ledger = admitted();
    for forged in [revocation(ORCHESTRATORS[0], 3), revocation(99, 3), revocation(ROOT, 3)] {
        assert_eq!(witness(&mut ledger, 1, &forged).unwrap_err().code, Code::Denied);
    }
    let keyset = record(ADMINS[0], 2, protocol::record::Payload::Keyset(keyset_of(&ADMINS, &ORCHESTRATORS)));
    assert_eq!(witness(&mut ledger, 1, &keyset).unwrap_err().code, Code::Denied);
    assert_eq!(ledger.audit_entries_after(0).count(), 0);
}

#[test]
fn audit_trail_keeps_the_newest_entries() {
    let mut ledger = admitted();
    for number in 0..limits::AUDIT_ENTRIES_MAX as u64 + 5 {
        ledger.record_voters(vec![NodeId([number as u8; 16])]);
    }
    let numbers: Vec<u64> = ledger.audit_entries_after(0).map(|entry| entry.number).collect();
    assert_eq!((numbers.len(), numbers[0]), (limits::AUDIT_ENTRIES_MAX, 6));
}
