mod replicas;

use std::{collections::BTreeSet, sync::LazyLock};

use proptest::prelude::*;
use protocol::{
    codec::{blob::Blob, extensions::Extensions},
    ids::{ClusterId, Hash, RepositoryId},
    limits,
    record::{
        Chunker, Codec, Revocation, SharedSecret, SubjectId, Trust,
        reconcile::{Prefix, fingerprint_of_hashes, fingerprint_of_parts},
    },
};

use super::*;
use crate::testing::*;

fn set() -> RecordSet {
    RecordSet::new(cluster(), key(ROOT))
}

fn set_of<'a>(records: impl IntoIterator<Item = &'a Record>) -> RecordSet {
    let mut set = set();
    set.insert_all(records.into_iter().cloned());
    set
}

fn domain_named(id: u8, name: &str) -> Payload {
    Payload::Domain(Domain {
        id: DomainId([id; 16]),
        name: name.into(),
        repository: repository(1),
        trust: Trust::Trusting,
        chunker: Chunker { min: 2, average: 4, max: 8 },
        codec: Codec::Raw,
        generation: 0,
        index: Hash::default(),
        escrow: None,
        is_removed: false,
        more: Extensions::default(),
    })
}

fn domain(author: u8, counter: u64, id: u8, name: &str) -> Record {
    record(author, counter, domain_named(id, name))
}

fn storage(author: u8, id: u8, name: &str) -> Record {
    let payload = Payload::Storage(Storage {
        repository: repository(id),
        name: name.into(),
        endpoint: "http://127.0.0.1:9000".into(),
        region: "r".into(),
        bucket: "b".into(),
        prefix: String::new(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        credential: Hash::default(),
        flags: 0,
        capacity: None,
        public: None,
        more: Extensions::default(),
    });
    record(author, 1, payload)
}

fn secret(author: u8, counter: u64) -> Record {
    let id = SecretId::StorageMinting(repository(1));
    let more = Extensions::default();
    record(author, counter, Payload::Secret(SharedSecret { id, boxes: vec![], more }))
}

/// A record of a kind that only newer programs know.
fn unknown(author: u8, kind: u32, id: u16) -> Record {
    let id = SubjectId::new(&id.to_be_bytes()).unwrap();
    record(author, 1, Payload::Unknown(Subject::Unknown { kind, id }, Blob(vec![1, 2, 3])))
}

fn keyset_with(number: u64, admins: &[u8], orchestrators: &[u8]) -> Record {
    record(ROOT, number, Payload::Keyset(keyset_of(admins, orchestrators)))
}

#[test]
fn the_highest_version_of_an_author_is_kept() {
    let mut set = set_of(&[keyset(1)]);
    assert_eq!(set.insert(domain(10, 2, 1, "b")), InsertOutcome::New);
    assert_eq!(set.insert(domain(10, 2, 1, "b")), InsertOutcome::Known);
    assert_eq!(set.insert(domain(10, 1, 1, "a")), InsertOutcome::Superseded);
    assert_eq!(set.insert(domain(10, 3, 1, "c")), InsertOutcome::New);
    assert_eq!(set.insert(domain(11, 1, 1, "other author")), InsertOutcome::New);
    assert_eq!(set.count(), 3);
    assert_eq!(set.iter().count(), 3);
}

#[test]
fn a_record_of_another_cluster_is_no_record_here() {
    let foreign = Record::sign(&signer(10), ClusterId([0; 32]), Version::first(1), domain_named(1, "a"));
    assert!(matches!(set().open(foreign.signed().clone()), Err(DecodeError::Forged { .. })));
}

#[test]
fn only_what_the_keyset_admits_is_kept() {
    let mut set = set();
    assert_eq!(set.insert(domain(10, 1, 1, "too early")), InsertOutcome::Refused);
    set.insert(keyset_with(1, &[10], &ORCHESTRATORS));
    assert_eq!(set.insert(domain(10, 1, 1, "by admin")), InsertOutcome::New);
    assert_eq!(set.insert(domain(99, 9, 1, "by stranger")), InsertOutcome::Refused);
    assert_eq!(set.insert(domain(ORCHESTRATORS[0], 9, 1, "by orchestrator")), InsertOutcome::Refused);
    assert_eq!(set.domain(&DomainId([1; 16])).unwrap().name, "by admin");
    // A new keyset replaces the admin: the old admin's record is dropped, and the new one's is accepted.
    set.insert(keyset_with(2, &[99], &ORCHESTRATORS));
    assert_eq!((set.domain(&DomainId([1; 16])), set.count()), (None, 1));
    assert_eq!(set.insert(domain(99, 9, 1, "by stranger")), InsertOutcome::New);
    assert_eq!(set.insert(domain(10, 1, 1, "by admin")), InsertOutcome::Refused);
}

#[test]
fn stolen_keys_record_is_superseded_under_the_next_keyset() {
    let mut set = set_of(&[keyset(1), domain(10, u64::MAX, 1, "the thief's")]);
    let next = Record::sign(&signer(11), cluster(), Version::first(2), domain_named(1, "the owner's"));
    assert_eq!(set.insert(next.clone()), InsertOutcome::Refused, "there is no such keyset yet");
    // This holds even while the stolen key is still an admin's.
    set.insert(keyset(2));
    assert_eq!(set.insert(next), InsertOutcome::New);
    assert_eq!(set.domain(&DomainId([1; 16])).unwrap().name, "the owner's");
}

#[test]
fn the_root_alone_makes_keysets() {
    let mut set = set();
    set.insert(keyset_with(1, &[10], &ORCHESTRATORS));
    assert_eq!(set.insert(record(10, 9, Payload::Keyset(keyset_of(&[10, 66], &[66])))), InsertOutcome::Refused);
    // A keyset with a non-zero counter is refused, so a number cannot be reused.
    let again = Version { keyset: 1, counter: 1 };
    let again = Record::sign(&signer(ROOT), cluster(), again, Payload::Keyset(keyset_of(&[66], &[66])));
    assert_eq!(set.insert(again), InsertOutcome::Refused);
    assert_eq!(set.keyset().map(|(number, keyset)| (number, keyset.admins.len())), Some((1, 1)));
    assert_eq!(set.winner(&Subject::Keyset), set.keyset_record());
    assert_eq!(set.winners().count(), 1);
}

#[test]
fn orchestrators_may_only_reencrypt_secrets() {
    let mut set = set_of(&[keyset_with(1, &[10], &ORCHESTRATORS)]);
    assert_eq!(set.insert(secret(ORCHESTRATORS[0], 1)), InsertOutcome::Refused, "nobody knows such a storage");
    set.insert_all([secret(10, 1), storage(10, 1, "a")]);
    let id = SecretId::StorageMinting(RepositoryId([1; 16]));
    let subject = Subject::Secret(id);
    set.insert(secret(99, 7));
    assert_eq!(set.winner(&subject).map(|record| record.version().counter), Some(1));
    set.insert(secret(ORCHESTRATORS[2], 2));
    assert_eq!(set.winner(&subject).map(|record| *record.author()), Some(key(ORCHESTRATORS[2])));
    assert!(set.secret_ids().eq([id]));
    set.insert(revocation(ORCHESTRATORS[0], 1));
    assert!(!set.is_client_revoked(&client(1)));
}

/// Its boxes may be the only ones that a node can decrypt.
#[test]
fn secret_from_a_removed_orchestrator_stays_available() {
    let records = [keyset_with(1, &[10], &ORCHESTRATORS), storage(10, 1, "a"), secret(ORCHESTRATORS[2], 2)];
    let mut set = set_of(&records);
    let id = SecretId::StorageMinting(RepositoryId([1; 16]));
    set.insert(keyset_with(2, &[10], &ORCHESTRATORS[..2]));
    assert_eq!((set.winner(&Subject::Secret(id)), set.count()), (None, 2));
    assert!(set.secret_ids().eq([id]));
    assert_eq!(set.secret_records(id), [&records[2]]);
    let restored = RecordSet::restore(cluster(), key(ROOT), set.stored_records().cloned());
    assert!(restored == set && restored.secret_records(id) == [&records[2]]);
}

#[test]
fn records_of_unknown_kinds_are_kept() {
    let mut set = set_of(&[keyset(1)]);
    let orchestrator = ORCHESTRATORS[0];
    for (author, kind, expected) in [
        (10, 70, InsertOutcome::New),
        (orchestrator, 70, InsertOutcome::Refused),
        (10, 1, InsertOutcome::Refused),
        (ROOT, 1, InsertOutcome::New),
        (10, 170, InsertOutcome::New),
        (orchestrator, 170, InsertOutcome::Refused),
        (orchestrator, 200, InsertOutcome::Refused),
        (10, 224, InsertOutcome::Refused),
    ] {
        assert_eq!(set.insert(unknown(author, kind, 9)), expected, "{kind} by {author}");
    }
}

#[test]
fn batch_may_contain_its_own_dependencies() {
    let set = set_of(&[keyset_with(1, &[10], &ORCHESTRATORS)]);
    let both = [secret(10, 1), storage(10, 1, "a")];
    assert_eq!((set.first_refused(&both), set.first_refused(&both[..1])), (None, Some(&both[0])));
    let next = Record::sign(&signer(11), cluster(), Version::first(2), domain_named(1, "a"));
    let with_keyset = [next.clone(), keyset_with(2, &[11], &ORCHESTRATORS)];
    assert_eq!((set.first_refused(&with_keyset), set.first_refused(&with_keyset[..1])), (None, Some(&next)));
}

#[test]
fn a_revocation_stays() {
    let mut set = set_of(&[keyset(1), revocation(ADMINS[0], 1)]);
    assert!(set.is_client_revoked(&client(1)));
    assert!(!set.is_client_revoked(&client(2)));
    // A later record for this subject can only be another revocation.
    let payload = Payload::ClientRevocation(Revocation::new(client(1), "by mistake"));
    assert_eq!(set.insert(record(ADMINS[0], 2, payload)), InsertOutcome::New);
    assert!(set.is_client_revoked(&client(1)));
    // It survives its author's removal if another admin has signed it too.
    set.insert(revocation(ADMINS[1], 1));
    set.insert(keyset_with(2, &ADMINS[1..], &ORCHESTRATORS));
    assert!(set.is_client_revoked(&client(1)));
    let payload = Payload::TokenRevocation(Revocation::new(token(1), ""));
    set.insert(record(ADMINS[1], 1, payload));
    assert!(set.is_token_revoked(&token(1)) && !set.is_token_revoked(&token(2)));
}

#[test]
fn things_are_found_by_id_and_name() {
    let records = [
        keyset(1),
        domain(10, 1, 0xff, "last"),
        domain(10, 1, 0, "first"),
        domain(11, 1, 3, "first"),
        domain(99, 1, 4, "not admitted"),
        storage(ADMINS[0], 1, "a"),
        storage(ADMINS[0], 2, "b"),
        record(ADMINS[0], 1, Payload::Token(terms(1, 1, 1))),
    ];
    let set = set_of(&records);
    assert_eq!(set.domains().count(), 3);
    let called = |text: &str| Vec::from_iter(set.storages_called(text).iter().map(|storage| storage.repository));
    assert_eq!(
        [called("b"), called(&repository(2).to_string()), called("c")],
        [vec![repository(2)], vec![repository(2)], vec![]]
    );
    let is_free = |record: Record| set.check_name_is_free(&record).is_ok();
    assert!(!is_free(domain(10, 1, 5, "last")) && !is_free(storage(ADMINS[0], 3, "a")));
    assert!(is_free(domain(10, 1, 5, "a")) && is_free(storage(ADMINS[0], 3, "last")));
    assert!(is_free(domain(10, 2, 3, "first")), "a domain that shares its name can still be changed");
    assert_eq!(set.storage(&repository(1)).map(|storage| storage.name.as_str()), Some("a"));
    assert_eq!(set.storages().count(), 2);
    assert_eq!(set.token(&token(1)).map(|terms| terms.uses), Some(1));
    assert_eq!(set.winners().count(), 7);
}

#[test]
fn records_are_fetched_by_hash() {
    let set = set_of(&many());
    let all: Vec<Hash> = set.iter().map(|record| *record.hash()).collect();
    let none = Hash([7; 32]);
    let some = [all[3], none, all[1], all[3]];
    let found: Vec<Hash> = set.fetch(&some).map(|record| *record.hash()).collect();
    assert_eq!(found, [all[3], all[1], all[3]], "in the order in which they were asked for");
    assert_eq!(set.fetch(&[none]).count(), 0);
    assert_eq!(set.get(&all[0]).map(Record::hash), Some(&all[0]));

    let often: Vec<Hash> = all.iter().copied().cycle().take(limits::RECORDS_PER_FRAME_MAX + 1).collect();
    assert_eq!(set.fetch(&often).count(), limits::RECORDS_PER_FRAME_MAX);
    assert_eq!(set.fetch(&[&[none; 600], &all[..1]].concat()).count(), 1, "what is not there takes no room");
}

/// Records of the maximum size are split over several frames, and none is lost.
#[test]
fn large_records_are_fetched_in_parts() {
    let large = |author: u8| {
        let mut terms = terms(0, 1, 1);
        terms.welcome = vec![author; limits::RECORD_BYTES_MAX - 200];
        record(author, 1, Payload::Token(terms))
    };
    let authors: Vec<u8> = (100..180).collect();
    let all: Vec<Record> = authors.iter().map(|author| large(*author)).collect();
    let set = set_of([keyset_with(1, &authors, &[])].iter().chain(&all));
    // Include unknown hashes, one of them at the end.
    let mut asked: Vec<Hash> = set.by_hash().range(Prefix::ALL).map(|record| *record.hash()).collect();
    asked.insert(40, Hash([7; 32]));
    asked.push(Hash([8; 32]));
    let mut fetched = BTreeSet::new();
    let mut rest = asked.as_slice();
    let mut frames = 0;
    while !rest.is_empty() {
        let given: Vec<_> = set.fetch(rest).map(|record| record.signed().clone()).collect();
        assert!(protocol::codec::encode(&given).len() <= limits::RECORDS_BYTES_MAX);
        rest = &rest[settled_count(rest, given.last().map(|signed| signed.hash()))..];
        assert!(given.iter().all(|signed| fetched.insert(signed.hash())), "fetched twice");
        frames += 1;
    }
    assert_eq!((fetched.len(), frames), (81, 4), "three frames full, and one for what is not there");
}

#[test]
fn merge_separates_records_to_write_from_records_to_drop() {
    let token = |author, counter, id, uses| record(author, counter, Payload::Token(terms(id, uses, 1)));
    let domain = |author, counter, id, uses: u32| domain(author, counter, id, &uses.to_string());
    let makes: [&dyn Fn(u8, u64, u8, u32) -> Record; 2] = [&token, &domain];
    for make in makes {
        let set = set_of(&[keyset(1), make(10, 2, 1, 2), make(11, 1, 1, 7)]);
        let records =
            [(10, 1, 1, 1), (10, 2, 1, 2), (10, 4, 1, 4), (10, 3, 1, 3), (11, 1, 2, 5), (11, 1, 2, 5), (99, 1, 1, 1)];
        let records = records.map(|(author, counter, id, uses)| make(author, counter, id, uses));
        let DiskChanges { to_write: fresh, to_delete: replaced } = set.plan_insert(records.to_vec());
        let hashes = |records: &[Record]| records.iter().map(|record| *record.hash()).collect::<BTreeSet<_>>();
        assert_eq!(hashes(&fresh), hashes(&[make(10, 4, 1, 4), make(11, 1, 2, 5)]));
        assert_eq!(replaced, [*make(10, 2, 1, 2).hash()]);
        assert!(set.plan_insert(fresh_of(&set)).to_write.is_empty());
    }
}

fn fresh_of(set: &RecordSet) -> Vec<Record> {
    set.iter().cloned().collect()
}

/// Forty records of as many authors, spread over the shards, and the keyset that admits them.
fn many() -> Vec<Record> {
    let authors: Vec<u8> = (30..70).collect();
    let theirs = authors.iter().map(|author| domain(*author, u64::from(*author), 1, "x"));
    [keyset_with(1, &authors, &[])].into_iter().chain(theirs).collect()
}

#[test]
fn digests_are_the_fingerprints_of_ranges() {
    let few = [keyset(1), domain(10, 1, 1, "a"), domain(10, 1, 2, "b"), domain(11, 1, 2, "b")];
    let set = set_of(&few);
    let by_rule = |range: Prefix| {
        let held = few.iter().map(|record| *record.hash()).filter(|hash| range.contains(hash));
        fingerprint_of_hashes(&held.collect::<BTreeSet<_>>())
    };
    assert_eq!(set.digest(), by_rule(Prefix::ALL));
    assert!(set.shard_digests().eq(Prefix::ALL.children().map(by_rule)));

    let many = set_of(&many());
    let shards: Vec<Hash> = many.shard_digests().collect();
    assert_eq!(many.digest(), fingerprint_of_parts(&shards), "more than a list may have");
    assert_eq!(shards.len(), protocol::record::reconcile::FANOUT);
}

/// Keysets with different sets of authors.
static KEYSETS: LazyLock<Vec<Record>> = LazyLock::new(|| {
    vec![
        keyset_with(1, &[10], &ORCHESTRATORS),
        keyset_with(2, &[10, 11], &ORCHESTRATORS),
        keyset_with(2, &[11], &ORCHESTRATORS[..1]),
        keyset_with(3, &[11, 99], &[]),
        record(10, 9, Payload::Keyset(keyset_of(&[66], &[66]))),
    ]
});

/// Records with every kind of conflict: in subject, author and version, and in the body alone.
static POOL: LazyLock<Vec<Record>> = LazyLock::new(|| {
    let mut pool = vec![];
    for author in [10, 11, 99] {
        for counter in 1..3 {
            pool.extend([
                domain(author, counter, 1, "a"),
                domain(author, counter, 1, "b"),
                domain(author, counter, 2, "c"),
            ]);
            pool.push(secret(author, counter));
        }
        pool.push(Record::sign(&signer(author), cluster(), Version::first(2), domain_named(1, "under keyset 2")));
        pool.push(revocation(author, 1));
        let payload = Payload::TokenRevocation(Revocation::new(token(1), author.to_string()));
        pool.push(record(author, 1, payload));
        pool.push(record(author, 1, Payload::Token(terms(1, u32::from(author), 1))));
    }
    pool.extend([secret(ORCHESTRATORS[0], 2), secret(ORCHESTRATORS[1], 1), storage(11, 1, "a")]);
    pool
});

fn some_of(pool: &'static [Record]) -> impl Strategy<Value = Vec<Record>> {
    let picks = proptest::collection::vec(0..pool.len(), 0..30);
    picks.prop_map(|picks| picks.into_iter().map(|pick| pool[pick].clone()).collect())
}

/// A keyset that the root signed.
fn some_keyset() -> impl Strategy<Value = Record> {
    (0..KEYSETS.len() - 1).prop_map(|pick| KEYSETS[pick].clone())
}

/// Inserts the records under a keyset twice, since peers resend refused records.
fn merged<'a>(keyset: &Record, records: impl IntoIterator<Item = &'a Record> + Clone) -> RecordSet {
    let mut set = set_of([keyset]);
    for _ in 0..2 {
        for record in records.clone() {
            set.insert(record.clone());
        }
    }
    set
}

fn same(left: &RecordSet, right: &RecordSet) {
    assert_eq!(left, right);
    assert_eq!(left.digest(), right.digest());
    assert!(left.shard_digests().eq(right.shard_digests()));
    assert!(left.winners().eq(right.winners()));
    assert!(bytes(left) == bytes(right), "the replicas' bytes are not the same");
}

/// All that a replica holds, as it is stored and sent.
fn bytes(set: &RecordSet) -> Vec<u8> {
    set.by_hash().range(Prefix::ALL).flat_map(|record| protocol::codec::encode(record.signed())).collect()
}

/// A reference implementation that picks the winner from all records given under this keyset.
fn winner_by_rule<'a>(root: &'a Record, all: &'a [Record], subject: &Subject) -> Option<&'a Record> {
    let Payload::Keyset(keyset) = root.payload() else { return None };
    let is_admin = |author: &PublicKey| keyset.admins.iter().any(|admin| admin.key == *author);
    let is_orchestrator = |author: &PublicKey| keyset.orchestrators.iter().any(|o| o.key == *author);
    let counts = |record: &&Record| record.version().keyset <= root.version().keyset;
    let secret = match subject {
        Subject::Keyset => return Some(root),
        Subject::Secret(SecretId::StorageMinting(repository)) => {
            winner_by_rule(root, all, &Subject::Storage(*repository))?;
            true
        }
        _ => false,
    };
    let about = all.iter().filter(|record| record.subject() == *subject).filter(counts);
    let admitted = about.filter(|r| is_admin(r.author()) || secret && is_orchestrator(r.author()));
    admitted.max_by_key(|record| (record.version(), *record.author(), *record.hash()))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn merging_is_commutative_associative_and_idempotent(
        keyset in some_keyset(), a in some_of(&POOL), b in some_of(&POOL), c in some_of(&POOL),
    ) {
        let merge = |parts: &[&Vec<Record>]| merged(&keyset, &parts.iter().copied().flatten().cloned().collect::<Vec<_>>());
        same(&merge(&[&a, &b]), &merge(&[&b, &a]));
        // A set's contents can stand in for its inputs, except for secrets whose owner it did not know.
        let is_secret = |record: &Record| matches!(record.subject(), Subject::Secret(_));
        let kept = |records: &Vec<Record>| {
            let secrets = records.iter().filter(|record| is_secret(record)).cloned();
            merged(&keyset, records).iter().cloned().chain(secrets).collect::<Vec<_>>()
        };
        let left = kept(&[a.clone(), b.clone()].concat());
        let right = kept(&[b.clone(), c.clone()].concat());
        same(&merge(&[&left, &c]), &merge(&[&a, &right]));
        same(&merge(&[&a, &a]), &merge(&[&a]));
    }

    #[test]
    fn winners_do_not_depend_on_order(
        keyset in some_keyset(),
        (records, shuffled) in some_of(&POOL).prop_flat_map(|r| (Just(r.clone()), Just(r).prop_shuffle())),
    ) {
        let set = merged(&keyset, &records);
        same(&set, &merged(&keyset, &shuffled));
        same(&set, &set_of(records.iter().chain([&keyset])));
        for record in &records {
            prop_assert_eq!(set.winner(&record.subject()), winner_by_rule(&keyset, &records, &record.subject()));
        }
        prop_assert_eq!(set.count(), set.iter().count());
    }

    /// Only a keyset that removes its author ends a revocation.
    #[test]
    fn revocations_are_terminal(keyset in some_keyset(), before in some_of(&POOL), after in some_of(&POOL)) {
        let all: Vec<Record> = before.iter().chain(&after).cloned().collect();
        let before = merged(&keyset, &before);
        let after = merged(&keyset, &all);
        prop_assert!(after.is_client_revoked(&client(1)) || !before.is_client_revoked(&client(1)));
        prop_assert!(after.is_token_revoked(&token(1)) || !before.is_token_revoked(&token(1)));
    }

    #[test]
    fn judge_predicts_insert(keysets in some_of(&KEYSETS), records in some_of(&POOL)) {
        let mut set = set();
        let mixed = records.chunks(4).zip(keysets.iter().cycle());
        let mixed = mixed.flat_map(|(records, keyset)| [keyset].into_iter().chain(records));
        for record in mixed.cloned() {
            let judged = set.insert_outcome(&record);
            let before = set.digest();
            prop_assert_eq!(set.insert(record), judged);
            prop_assert_eq!(set.digest() != before, judged == InsertOutcome::New);
            prop_assert_eq!(set.digest(), set_of(set.iter()).digest(), "a kept digest was stale");
        }
    }

    /// The disk matches the set, however the records are batched.
    #[test]
    fn a_disk_that_follows_sifting_holds_the_set(
        batches in proptest::collection::vec((proptest::collection::vec(0..KEYSETS.len(), 0..3), some_of(&POOL)), 0..6),
    ) {
        let mut set = set();
        let mut disk = BTreeMap::new();
        for (keysets, mut batch) in batches {
            batch.extend(keysets.into_iter().map(|pick| KEYSETS[pick].clone()));
            let mut whole = set.clone();
            whole.insert_all(batch.clone());
            let DiskChanges { to_write: fresh, to_delete: replaced } = set.plan_insert(batch);
            for hash in replaced {
                prop_assert!(disk.remove(&hash).is_some());
            }
            for record in &fresh {
                prop_assert!(disk.insert(*record.hash(), record.clone()).is_none());
            }
            set.insert_all(fresh);
            same(&set, &whole);
            let held: BTreeSet<Hash> = set.stored_records().map(|record| *record.hash()).collect();
            prop_assert!(disk.keys().eq(&held));
            same(&set, &RecordSet::restore(cluster(), key(ROOT), disk.values().cloned()));
        }
    }

    #[test]
    fn winners_of_a_range_are_those_of_its_subjects(
        keyset in some_keyset(), records in some_of(&POOL), from in 0..40usize, to in 0..40usize,
    ) {
        let set = merged(&keyset, &records);
        let subjects: BTreeSet<Subject> = POOL.iter().map(Record::subject).chain([Subject::Keyset]).collect();
        let all: Vec<Subject> = subjects.into_iter().collect();
        let from = all[from % all.len()];
        let to = all[to % all.len()];
        let (from, to) = (from.min(to), from.max(to));
        let one_by_one = |range: (Bound<Subject>, Bound<Subject>)| {
            let within = all.iter().filter(move |subject| range.contains(*subject));
            within.filter_map(|subject| winner_by_rule(&keyset, &records, subject)).collect::<Vec<_>>()
        };
        for end in [Bound::Included(to), Bound::Excluded(to), Bound::Unbounded] {
            for start in [Bound::Included(from), Bound::Excluded(from), Bound::Unbounded] {
                if from < to || matches!((start, end), (Bound::Unbounded, _) | (_, Bound::Unbounded)) {
                    let range = (start, end);
                    prop_assert_eq!(set.winners_in(range).collect::<Vec<_>>(), one_by_one(range));
                }
            }
        }
    }
}
