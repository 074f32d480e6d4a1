use protocol::{
    failure::Code,
    ids::{DomainId, LeaseId},
    names::ObjectKey,
};

use super::*;
use crate::testing::{DOMAIN, client, commit_of, enrolled, grant, object, repository};

fn key(prefix: ObjectPrefix, lease: LeaseId) -> ObjectKey {
    prefix.object(object(lease, 1))
}

fn own_prefixes() -> [ObjectPrefix; 3] {
    [ObjectPrefix::Pack(DOMAIN), ObjectPrefix::Index(DOMAIN), ObjectPrefix::Snapshot(client(0))]
}

fn foreign_prefixes() -> [ObjectPrefix; 3] {
    let domain = DomainId([8; 16]);
    [ObjectPrefix::Pack(domain), ObjectPrefix::Index(domain), ObjectPrefix::Snapshot(client(1))]
}

fn puts(lease: LeaseId, keys: impl IntoIterator<Item = ObjectKey>, len: u64) -> MintPuts {
    let objects = keys.into_iter().map(|key| PutRequest { key, len }).collect();
    MintPuts { lease, repository: repository(1), objects }
}

fn code(outcome: Result<(), Failure>) -> Result<(), Code> {
    outcome.map_err(|failure| failure.code)
}

#[test]
fn client_writes_only_its_own_prefixes_under_its_own_lease() {
    let mut ledger = enrolled(2);
    let lease = grant(&mut ledger, 0, 1).id;
    let put = |request: &MintPuts| code(authorize_uploads(&ledger, &client(0), request));
    assert_eq!(put(&puts(lease, own_prefixes().map(|prefix| key(prefix, lease)), 1)), Ok(()));
    for prefix in foreign_prefixes() {
        assert_eq!(
            put(&puts(lease, [key(own_prefixes()[0], lease), key(prefix, lease)], 1)),
            Err(Code::Denied),
            "{prefix:?}"
        );
    }
    let earlier = LeaseId { index: lease.index - 1, ..lease };
    assert_eq!(put(&puts(lease, [key(ObjectPrefix::Pack(DOMAIN), earlier)], 1)), Err(Code::Denied));
    assert_eq!(put(&puts(earlier, [key(ObjectPrefix::Pack(DOMAIN), earlier)], 1)), Err(Code::Superseded));
    let mut elsewhere = puts(lease, [], 1);
    elsewhere.repository = repository(2);
    assert_eq!(put(&elsewhere), Err(Code::Invalid));
    let other = code(authorize_uploads(&ledger, &client(1), &puts(lease, [], 1)));
    assert_eq!(other, Err(Code::Fenced), "a lease is no right of anyone else");
    assert_eq!(code(authorize_uploads(&ledger, &client(9), &puts(lease, [], 1))), Err(Code::Denied));
}

#[test]
fn a_lease_that_ended_gives_no_tickets() {
    let mut ledger = enrolled(1);
    let old = grant(&mut ledger, 0, 1).id;
    let new = grant(&mut ledger, 0, 1);
    let request = |lease| puts(lease, [key(ObjectPrefix::Pack(DOMAIN), lease)], 1);
    assert_eq!(code(authorize_uploads(&ledger, &client(0), &request(old))), Err(Code::Superseded));
    assert_eq!(code(authorize_uploads(&ledger, &client(0), &request(new.id))), Ok(()));
    let commit = protocol::replicated::Command::Commit { client: client(0), commit: commit_of(&new, true) };
    crate::testing::apply(&mut ledger, 1, commit).unwrap();
    assert_eq!(code(authorize_uploads(&ledger, &client(0), &request(new.id))), Err(Code::Fenced));
}

#[test]
fn lengths_and_counts_are_bounded() {
    let mut ledger = enrolled(1);
    let lease = grant(&mut ledger, 0, 1).id;
    let pack = key(ObjectPrefix::Pack(DOMAIN), lease);
    let put = |keys: Vec<ObjectKey>, len| code(authorize_uploads(&ledger, &client(0), &puts(lease, keys, len)));
    let most = limits::OBJECT_BYTES_MAX as u64;
    assert_eq!((put(vec![pack], 1), put(vec![pack], most)), (Ok(()), Ok(())));
    assert_eq!((put(vec![pack], 0), put(vec![pack], most + 1)), (Err(Code::Invalid), Err(Code::Invalid)));
    let commit = key(ObjectPrefix::Snapshot(client(0)), lease);
    let most = limits::COMMIT_BYTES_MAX as u64;
    assert_eq!((put(vec![commit], most), put(vec![commit], most + 1)), (Ok(()), Err(Code::Invalid)));
    let get = |count| {
        let request = MintGets { repository: repository(1), objects: vec![pack; count] };
        code(authorize_downloads(&ledger, &client(0), &request))
    };
    for (count, expected) in
        [(0, Ok(())), (limits::TICKETS_PER_CALL_MAX, Ok(())), (limits::TICKETS_PER_CALL_MAX + 1, Err(Code::Invalid))]
    {
        assert_eq!(put(vec![pack; count], 1), expected);
        assert_eq!(get(count), expected);
    }
}

#[test]
fn a_client_reports_a_few_packs_and_segments_that_it_could_use() {
    let ledger = enrolled(2);
    let lease = LeaseId { incarnation: 0, index: 0 };
    let report = |objects: Vec<ObjectKey>| {
        code(authorize_damage_report(&ledger, &client(0), &Report { repository: repository(1), objects }))
    };
    let pack = key(ObjectPrefix::Pack(DOMAIN), lease);
    for (count, expected) in
        [(0, Ok(())), (limits::REPORT_OBJECTS_MAX, Ok(())), (limits::REPORT_OBJECTS_MAX + 1, Err(Code::Invalid))]
    {
        assert_eq!(report(vec![pack; count]), expected);
    }
    for prefix in foreign_prefixes() {
        assert_eq!(report(vec![pack, key(prefix, lease)]), Err(Code::Denied), "{prefix:?}");
    }
}

#[test]
fn a_client_reads_its_domain_and_its_own_snapshots() {
    let ledger = enrolled(2);
    let lease = LeaseId { incarnation: 0, index: 0 };
    let get = |prefixes: &[ObjectPrefix]| {
        let objects = prefixes.iter().map(|prefix| key(*prefix, lease)).collect();
        code(authorize_downloads(&ledger, &client(0), &MintGets { repository: repository(1), objects }))
    };
    assert_eq!(get(&own_prefixes()), Ok(()), "under whichever lease it was written");
    for prefix in foreign_prefixes() {
        assert_eq!(get(&[own_prefixes()[0], prefix]), Err(Code::Denied), "{prefix:?}");
    }
    let stranger = MintGets { repository: repository(1), objects: vec![] };
    assert_eq!(code(authorize_downloads(&ledger, &client(9), &stranger)), Err(Code::Denied));
}
