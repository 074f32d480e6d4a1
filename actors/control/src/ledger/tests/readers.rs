//! Tests of readers, which a recovery kit or a recovery token admits.

use crate::testing::versions;
use protocol::{
    reader::Admission,
    record::{Record, RecoveryTerms, Revocation, Revoked, Subject},
    replicated::audit::Act,
};

use super::{
    keys::{KITS, decide, ledger, succeed},
    *,
};
use crate::{CallerRole, RecordSet, access::readers::check_reader_access};

const DAY: u64 = 86_400_000;
const TOKEN_EXPIRES: u64 = 2 * DAY;
/// The number of the key of the kit's reader.
const READER: u8 = 90;

fn admission(certificate: u64, reader: PublicKey) -> Admission {
    Admission { cluster: cluster(), client: client(0), certificate, reader, more: Default::default() }
}

fn signed_by(kit: &Kit, admission: &Admission) -> Command {
    Command::AdmitReader { admission: kit.sign(sign::ADMISSION, admission), terms: None }
}

fn by_kit() -> Command {
    signed_by(&KITS[0], &admission(1, key(READER)))
}

/// An admission by a token that was created for a client in this state. The reader's key is `READER + number`.
fn by_token(number: u8, whose: u8, revoked: Revoked) -> Command {
    let mut terms = terms(number, 1, TOKEN_EXPIRES);
    terms.recovery = Some(RecoveryTerms { client: client(whose), certificate: 1, may_replace: false, revoked });
    let admission = codec::encode(&admission(1, key(READER + number)));
    let admission = Signed::new(&token_signer(number), sign::ADMISSION, admission);
    Command::AdmitReader { admission, terms: Some(terms_record(ADMINS[0], 1, terms)) }
}

fn records(more: impl IntoIterator<Item = Record>) -> RecordSet {
    let mut records = RecordSet::new(cluster(), key(ROOT));
    records.insert_all([keyset(1)].into_iter().chain(more));
    records
}

fn reads(ledger: &Ledger, records: &RecordSet, reader: u8, now: u64) -> bool {
    CallerRole::of(records, ledger, &key(reader)) == CallerRole::Reader(client(0))
        && check_reader_access(records, ledger, &client(0), &key(reader), UnixMillis(now)).is_ok()
}

fn audited(ledger: &Ledger) -> usize {
    ledger
        .audit_entries_after(0)
        .filter(|entry| matches!(entry.act, Act::Signed { subject: Subject::Reader(_), .. }))
        .count()
}

#[test]
fn an_admission_lasts_a_week_and_is_audited_at_most_daily() {
    let mut ledger = ledger();
    let before = ledger.enrollment(&client(0)).cloned();
    decide(&mut ledger, by_kit()).unwrap();
    apply(&mut ledger, DAY, by_kit()).unwrap();
    assert_eq!(audited(&ledger), 1);
    assert_eq!(ledger.enrollment(&client(0)).cloned(), before);
    assert_eq!(
        [DAY, DAY + 1].map(|now| ledger.last_read_by_kit(&client(0), UnixMillis(now))),
        [Some(UnixMillis(1)), None]
    );
    assert_eq!([7 * DAY, 7 * DAY + 1].map(|now| reads(&ledger, &records([]), READER, now)), [true, false]);

    apply(&mut ledger, DAY + 1, by_kit()).unwrap();
    assert_eq!(audited(&ledger), 2);
    assert!(reads(&ledger, &records([]), READER, 8 * DAY));
}

#[test]
fn invalid_admissions_change_nothing() {
    let mut ledger = ledger();
    decide(&mut ledger, by_kit()).unwrap();
    let of_other = |reader| Admission { client: client(1), ..admission(1, reader) };
    for (command, words) in [
        (signed_by(&KITS[1], &admission(1, key(80))), "not signed by the current recovery kit"),
        (signed_by(&KITS[0], &admission(2, key(READER))), "new keys"),
        (signed_by(&KITS[0], &admission(1, key(80))), "another reader"),
        (signed_by(&KITS[0], &of_other(key(READER))), "a key of its own"),
        (signed_by(&KITS[0], &of_other(keys(0).tls)), "a key of its own"),
        (signed_by(&KITS[0], &of_other(key(ADMINS[0]))), "a key of its own"),
        (signed_by(&KITS[0], &Admission { client: client(9), ..admission(1, key(80)) }), "not for a client"),
        (by_token(1, 1, Revoked::No), "another client"),
    ] {
        let before = ledger.clone();
        let failure = decide(&mut ledger, command).unwrap_err();
        assert!(failure.message.contains(words), "{words}: {failure}");
        assert!(ledger.clients == before.clients && ledger.audit == before.audit, "{words}");
    }

    let mut older = enrolled(1);
    raise_to(&mut older, versions::RECOVERY - 1);
    assert_eq!(code(apply(&mut older, 1, by_kit())), Code::Invalid);
}

#[test]
fn revocations_end_readers_as_the_table_says() {
    let mut ledger = ledger();
    decide(&mut ledger, by_kit()).unwrap();
    for (number, revoked) in [(1, Revoked::No), (2, Revoked::Keys), (3, Revoked::Client)] {
        decide(&mut ledger, by_token(number, 0, revoked)).unwrap();
    }
    let of_client = |revocation| Some(record(ADMINS[0], 1, Payload::ClientRevocation(revocation)));
    let stolen = || Revocation::new(client(0), "stolen");
    let of_token = Some(record(ADMINS[0], 1, Payload::TokenRevocation(Revocation::new(token(2), "lost"))));
    // The columns are the kit, and tokens created before any revocation, after that of the keys, and after the client's.
    for (revocation, now, expected) in [
        (None, 1, [true, true, true, true]),
        (of_client(stolen().through_certificate(1)), 1, [true, false, true, true]),
        (of_client(stolen()), 1, [false, false, false, true]),
        (of_token, 1, [true, true, false, true]),
        (None, TOKEN_EXPIRES, [true, false, false, false]),
    ] {
        let records = records(revocation);
        assert_eq!([0, 1, 2, 3].map(|number| reads(&ledger, &records, READER + number, now)), expected);
    }

    admit(&mut ledger, &record(ROOT, 2, Payload::Keyset(keyset_of(&ADMINS[1..], &ORCHESTRATORS)))).unwrap();
    assert_eq!([0, 1].map(|number| reads(&ledger, &records([]), READER + number, 1)), [true, false], "admin removed");
}

#[test]
fn new_keys_end_all_readers_and_a_replaced_kit_admits_none() {
    let mut ledger = ledger();
    decide(&mut ledger, by_kit()).unwrap();
    decide(&mut ledger, by_token(1, 0, Revoked::No)).unwrap();
    decide(&mut ledger, succeed(&KITS[0], 1, keys(7), &KITS[1])).unwrap();
    assert_eq!([READER, READER + 1].map(|reader| ledger.client_of_reader(&key(reader))), [None; 2]);
    assert_eq!(ledger.last_read_by_kit(&client(0), UnixMillis(1)), None);

    for command in [by_kit(), signed_by(&KITS[0], &admission(2, key(READER))), by_token(1, 0, Revoked::No)] {
        assert_eq!(code(decide(&mut ledger, command)), Code::Denied);
    }
    decide(&mut ledger, signed_by(&KITS[1], &admission(2, key(80)))).unwrap();
}

#[test]
fn one_reader_too_many_displaces_the_oldest_token_but_not_the_kit() {
    let mut ledger = ledger();
    decide(&mut ledger, by_kit()).unwrap();
    let tokens = limits::READERS_MAX as u8;
    for number in 1..=tokens {
        apply(&mut ledger, 1 + u64::from(number), by_token(number, 0, Revoked::No)).unwrap();
    }
    let ended: Vec<u8> = (0..=tokens).filter(|number| !reads(&ledger, &records([]), READER + number, 20)).collect();
    assert_eq!(ended, [1]);
    assert!(Stored::new(&ledger).read() == ledger);
}
