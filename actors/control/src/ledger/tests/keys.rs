//! Tests of key changes for clients, domains, the root and guests.

use crate::testing::versions;
use protocol::{
    codec::blob::Blob,
    crypto::encryption::{EncryptedBox, EncryptedToMany},
    format::{escrow::EscrowKey, keys::KeeperKey, kit::WrappedRing},
    ids::EncryptionKey,
    limits,
    record::{AdminSecrets, Record, Revocation},
    replicated::{ClientKeys, Custody, Deposition, KitProof, Offer, Ownership, Share, Succession},
};

use super::*;
use crate::{
    CallerRole, RecordSet,
    testing::{raise, raise_to},
};

/// The kit that all test clients use, and a second one.
pub(super) const KITS: [Kit; 2] = [Kit([5; 32]), Kit([6; 32])];

/// Two clients, at a cluster version that supports key changes.
pub(super) fn ledger() -> Ledger {
    let mut ledger = enrolled(2);
    raise(&mut ledger);
    ledger
}

/// Applies a command, and checks that storing only the changed parts reproduces the ledger.
pub(super) fn decide(ledger: &mut Ledger, command: Command) -> Outcome {
    let before = ledger.clone();
    let mut stored = Stored::new(ledger);
    let outcome = apply(ledger, 1, command);
    stored.follow(Some(&before), ledger);
    assert!(stored.read() == *ledger);
    outcome
}

fn standing(ledger: &Ledger, more: &[Record], key: &PublicKey) -> CallerRole {
    let mut records = RecordSet::new(cluster(), crate::testing::key(ROOT));
    for record in [keyset(1)].iter().chain(more) {
        records.insert(record.clone());
    }
    CallerRole::of(&records, ledger, key)
}

fn ring(key_certificate: Signed, content: u8) -> WrappedRing {
    WrappedRing { key_certificate, ring: Blob(vec![content]), escrow: Vec::new() }
}

/// A deposit for client 0.
pub(super) struct Deposit {
    /// The machine whose commit key signs it.
    by: u8,
    /// The byte in the key ring. With 1, the deposit also says that the kit is saved.
    content: u8,
    /// The escrow key for which it has a box.
    escrow: Option<u8>,
    /// The algorithm of that box.
    algorithm: u32,
    ownership: Ownership,
}

pub(super) const FIRST_DEPOSIT: Deposit =
    Deposit { by: 0, content: 1, escrow: None, algorithm: 1, ownership: Ownership::Personal };

pub(super) fn deposit(Deposit { by, content, escrow, algorithm, ownership }: Deposit) -> Command {
    let escrow = escrow.map(|key| EscrowKey(EncryptionKey([key; 32])));
    let sealed =
        |key: EscrowKey| EncryptedBox { algorithm, to: key.0, encapsulated: Vec::new(), ciphertext: vec![content] };
    let ring =
        WrappedRing { escrow: escrow.map(sealed).into_iter().collect(), ..ring(key_certificate(&keys(0)), content) };
    let custody = Custody { escrow, ownership, kit_kept: content == 1, ..Custody::default() };
    let deposition = Deposition { client: client(0), ring, custody, more: Default::default() };
    Command::DepositKeyRing { deposition: Signed::new(&signer(150 + by), sign::DEPOSITION, codec::encode(&deposition)) }
}

/// A key replacement for client 0, signed by `by`, that follows certificate `last` and names `keys` and `kit`.
pub(super) fn succeed(by: &Kit, last: u64, keys: ClientKeys, kit: &Kit) -> Command {
    let last =
        KeyCertificate { number: last, ..KeyCertificate::verify(&key_certificate(&crate::testing::keys(0))).unwrap() };
    let ring = ring(by.issue_next_certificate(&last, keys.commit, kit), 9);
    let succession = Succession { cluster: cluster(), client: client(0), keys, ring, more: Default::default() };
    Command::ReplaceKeys { succession: by.sign(sign::SUCCESSION, &succession) }
}

/// A key replacement that names a new kit without the old kit's handover signature.
fn unhanded() -> Command {
    let Command::ReplaceKeys { succession } = succeed(&KITS[1], 1, keys(7), &KITS[1]) else { unreachable!() };
    let succession: Succession = codec::decode("succession", &succession.body).unwrap();
    Command::ReplaceKeys { succession: KITS[0].sign(sign::SUCCESSION, &succession) }
}

fn offer(by: u8, number: u64, guest: PublicKey, expires: Option<u64>) -> Command {
    let share = expires.map(|at| Share { salt: [1; 16], expires: UnixMillis(at), sealed: Blob(vec![1]) });
    let offer = Offer { client: client(0), number, guest, share, more: Default::default() };
    Command::UpdateShare { offer: Signed::new(&signer(150 + by), sign::OFFER, codec::encode(&offer)) }
}

/// The changes of access in the audit trail, each with its author.
fn access_changes(ledger: &Ledger) -> Vec<(&str, protocol::replicated::audit::AccessChange)> {
    use protocol::{record::Subject, replicated::audit::Act};
    let changes = ledger.audit_entries_after(0).filter_map(|entry| match &entry.act {
        Act::Signed { name, subject: Subject::Access(_, change), .. } => Some((name.as_str(), *change)),
        _ => None,
    });
    changes.collect()
}

#[test]
fn shares_are_audited_up_to_a_daily_limit() {
    use protocol::replicated::audit::AccessChange::{Shared, Unlisted};
    let mut ledger = ledger();
    for number in 1..20 {
        decide(&mut ledger, offer(0, number.into(), key(70 + number), Some(u64::MAX))).unwrap();
    }
    let changes = access_changes(&ledger);
    let first = Shared(*key(71).0.first_chunk().unwrap(), UnixMillis(u64::MAX));
    assert_eq!(changes[0], ("a machine", first));
    assert_eq!(changes[limits::AUDIT_ACCESS_PER_DAY_MAX..], [("a machine", Unlisted)]);

    let next_day = 86_400_000;
    apply(&mut ledger, next_day, offer(0, 20, key(71), Some(u64::MAX - 1))).unwrap();
    assert_eq!(access_changes(&ledger).len(), limits::AUDIT_ACCESS_PER_DAY_MAX + 1, "a renewal gives no more access");
    apply(&mut ledger, next_day, offer(0, 21, key(71), Some(u64::MAX))).unwrap();
    assert_eq!(access_changes(&ledger).last(), Some(&("a machine", first)));
}

#[test]
fn admin_can_end_a_share_but_not_create_one() {
    let by_admin = |expires| {
        let Command::UpdateShare { offer } = offer(0, 0, key(90), expires) else { unreachable!() };
        let body: Offer = codec::decode("offer", &offer.body).unwrap();
        Command::UpdateShare { offer: Signed::new(&signer(ADMINS[0]), sign::OFFER, codec::encode(&body)) }
    };
    let mut ledger = ledger();
    assert_eq!(code(decide(&mut ledger, by_admin(Some(9)))), Code::Denied);
    decide(&mut ledger, offer(0, 1, key(90), Some(9))).unwrap();
    assert_eq!(code(decide(&mut ledger, offer(1, 2, key(90), None))), Code::Denied, "another client");
    decide(&mut ledger, by_admin(None)).unwrap();
    assert_eq!(standing(&ledger, &[], &key(90)), CallerRole::Unauthenticated);
    assert_eq!(code(decide(&mut ledger, offer(0, 2, key(90), Some(9)))), Code::Superseded, "a renewal under way");
    assert_ne!(access_changes(&ledger)[1].0, "a machine");

    let mut older = enrolled(2);
    crate::testing::raise_to(&mut older, 10);
    decide(&mut older, offer(0, 1, key(90), Some(9))).unwrap();
    assert_eq!(code(decide(&mut older, by_admin(None))), Code::Denied);
    assert_eq!(access_changes(&older), []);
}

#[test]
fn only_a_company_machine_that_was_in_escrow_is_marked_when_it_becomes_personal() {
    use Ownership::{Company, Personal};
    for (history, is_marked) in [
        (&[(Company, Some(1)), (Personal, None)][..], true),
        (&[(Company, Some(1)), (Personal, None), (Company, Some(1))][..], false),
        (&[(Company, Some(1)), (Company, None)][..], false),
        (&[(Company, None), (Personal, None)][..], false),
        (&[(Personal, Some(1)), (Personal, None)][..], false),
    ] {
        let mut ledger = ledger();
        for &(ownership, escrow) in history {
            decide(&mut ledger, deposit(Deposit { ownership, escrow, ..FIRST_DEPOSIT })).unwrap();
        }
        let mark = ledger.enrollment(&client(0)).unwrap().more.get(protocol::replicated::Enrollment::WAS_COMPANY);
        assert_eq!(mark.is_some(), is_marked, "{history:?}");
    }
}

#[test]
fn keys_change_only_once_every_orchestrator_knows_how() {
    assert_eq!(code(apply(&mut enrolled(1), 1, deposit(FIRST_DEPOSIT))), Code::Invalid);
}

#[test]
fn stolen_machine_cannot_overwrite_its_deposits() {
    let mut ledger = ledger();
    assert_eq!(code(decide(&mut ledger, deposit(Deposit { by: 1, ..FIRST_DEPOSIT }))), Code::Denied, "another member");
    decide(&mut ledger, deposit(Deposit { escrow: Some(1), ..FIRST_DEPOSIT })).unwrap();
    decide(&mut ledger, deposit(Deposit { content: 2, ..FIRST_DEPOSIT })).unwrap();
    decide(&mut ledger, deposit(Deposit { content: 2, escrow: Some(1), ..FIRST_DEPOSIT })).unwrap();
    for key in 2..20 {
        decide(&mut ledger, deposit(Deposit { content: 2, escrow: Some(key), ..FIRST_DEPOSIT })).unwrap();
    }
    let kept = ledger.key_ring(&client(0)).unwrap();
    assert_eq!((&kept.ring.0[..], &kept.escrow[0].ciphertext[..]), (&[1][..], &[1][..]));
    assert_eq!(kept.escrow.len(), limits::ESCROWS_MAX);
    assert!(ledger.custody(&client(0)).unwrap().kit_kept);
    let changes = ledger.urgent_changes();
    decide(&mut ledger, deposit(Deposit { content: 3, escrow: Some(19), ..FIRST_DEPOSIT })).unwrap();
    assert_eq!(ledger.urgent_changes(), changes, "nothing is new in it");
}

#[test]
fn the_first_box_of_each_algorithm_is_kept_from_version_12() {
    let version_12 = versions::HYBRID_BOXES;
    for (version, expected) in [(version_12 - 1, &[(2, 1)][..]), (version_12, &[(2, 1), (1, 2)])] {
        let mut ledger = enrolled(1);
        raise_to(&mut ledger, version);
        for (algorithm, content) in [(2, 1), (1, 2), (2, 3), (1, 4)] {
            decide(&mut ledger, deposit(Deposit { algorithm, content, escrow: Some(1), ..FIRST_DEPOSIT })).unwrap();
        }
        let boxes = &ledger.key_ring(&client(0)).unwrap().escrow;
        let kept: Vec<_> = boxes.iter().map(|sealed| (sealed.algorithm, sealed.ciphertext[0])).collect();
        assert_eq!(kept, expected);
    }
}

#[test]
fn a_kit_gives_its_client_new_keys_and_ends_the_old_ones() {
    let mut ledger = ledger();
    decide(&mut ledger, deposit(Deposit { escrow: Some(1), ..FIRST_DEPOSIT })).unwrap();
    decide(&mut ledger, offer(0, 1, key(90), Some(9))).unwrap();
    let lease = grant(&mut ledger, 0, 1);
    let first = decide(&mut ledger, succeed(&KITS[0], 1, keys(7), &KITS[0])).unwrap();
    assert_eq!(decide(&mut ledger, succeed(&KITS[0], 1, keys(7), &KITS[0])), Ok(first), "the answer was lost");
    let now = ledger.enrollment(&client(0)).unwrap();
    assert_eq!((now.keys, now.certificate_number, &*now.name), (keys(7), 2, "client 0"));
    let of = |key: &PublicKey| standing(&ledger, &[], key);
    assert_eq!(
        [keys(0).tls, keys(7).tls, key(90)].map(|key| of(&key)),
        [CallerRole::Replaced, CallerRole::Client(client(0)), CallerRole::Unauthenticated]
    );
    assert!([0, 7].iter().all(|machine| ledger.commit_keys(&client(0)).contains(&keys(*machine).commit)));
    // Requests that the old machine had in flight are refused.
    assert!(decide(&mut ledger, Command::Commit { client: client(0), commit: commit_of(&lease, true) }).is_err());
    assert_eq!(code(decide(&mut ledger, deposit(Deposit { content: 2, ..FIRST_DEPOSIT }))), Code::Denied);
    assert_eq!(code(decide(&mut ledger, offer(0, 2, key(90), Some(9)))), Code::Denied);
    assert_eq!(
        ledger.key_history(&client(0))[0].ring.as_ref().unwrap().escrow.len(),
        1,
        "escrow still opens what it made"
    );
}

#[test]
fn invalid_key_replacements_are_refused() {
    let mut ledger = ledger();
    for (command, refused) in [
        (succeed(&KITS[1], 1, keys(7), &KITS[1]), Code::Denied),
        (unhanded(), Code::Denied),
        (succeed(&KITS[0], 2, keys(7), &KITS[0]), Code::Superseded),
        (succeed(&KITS[0], 1, keys(1), &KITS[0]), Code::Denied),
        (succeed(&KITS[0], 1, ClientKeys { tls: key(ADMINS[0]), ..keys(7) }, &KITS[0]), Code::Denied),
    ] {
        assert_eq!(code(decide(&mut ledger, command)), refused);
    }
    decide(&mut ledger, succeed(&KITS[0], 1, keys(7), &KITS[0])).unwrap();
    assert_eq!(code(decide(&mut ledger, succeed(&KITS[0], 1, keys(8), &KITS[0]))), Code::Superseded, "two at once");
    assert_eq!(
        code(decide(&mut ledger, succeed(&KITS[0], 2, keys(0), &KITS[0]))),
        Code::Denied,
        "old keys never return"
    );
}

#[test]
fn replaced_kit_is_refused_with_an_explanation() {
    let mut ledger = ledger();
    decide(&mut ledger, deposit(FIRST_DEPOSIT)).unwrap();
    decide(&mut ledger, succeed(&KITS[0], 1, keys(7), &KITS[1])).unwrap();
    assert!(!ledger.custody(&client(0)).unwrap().kit_kept, "the new one was not read back yet");
    let proof = KitProof { client: *client(0).0.first_chunk().unwrap(), exporter: [0; 32] };
    let [old, new] = KITS.map(|kit| ledger.client_of_kit(&kit.public_keys().signing, &proof).map(|found| found.client));
    assert!(old.unwrap_err().message.contains(&format!("client {} has a newer recovery kit", client(0).short())));
    assert_eq!(new, Ok(client(0)));
    assert_eq!(code(decide(&mut ledger, succeed(&KITS[0], 2, keys(8), &KITS[0]))), Code::Denied);
}

#[test]
fn revoked_keys_can_be_replaced_but_a_revoked_client_cannot() {
    let mut ledger = ledger();
    let keys_only =
        [record(ADMINS[0], 1, Payload::ClientRevocation(Revocation::new(client(0), "stolen").through_certificate(1)))];
    decide(&mut ledger, offer(0, 1, key(90), Some(9))).unwrap();
    assert_eq!(standing(&ledger, &keys_only, &keys(0).tls), CallerRole::Revoked);
    assert_eq!(
        standing(&ledger, &keys_only, &key(90)),
        CallerRole::Unauthenticated,
        "the thief has shared with himself"
    );
    decide(&mut ledger, succeed(&KITS[0], 1, keys(7), &KITS[0])).unwrap();
    assert_eq!(standing(&ledger, &keys_only, &keys(7).tls), CallerRole::Client(client(0)));
    assert_eq!(standing(&ledger, &[revocation(ADMINS[0], 0)], &keys(7).tls), CallerRole::Revoked);
}

#[test]
fn a_share_that_was_ended_stays_ended() {
    let mut ledger = ledger();
    assert_eq!(code(decide(&mut ledger, offer(1, 1, key(90), Some(9)))), Code::Denied, "another member");
    assert_eq!(code(decide(&mut ledger, offer(0, 1, keys(1).tls, Some(9)))), Code::Denied, "a client's key");
    decide(&mut ledger, offer(0, 1, key(90), Some(9))).unwrap();
    assert_eq!(standing(&ledger, &[], &key(90)), CallerRole::Guest(client(0)));
    decide(&mut ledger, offer(0, 2, key(90), None)).unwrap();
    assert_eq!(code(decide(&mut ledger, offer(0, 1, key(90), Some(9)))), Code::Superseded);
    assert_eq!(standing(&ledger, &[], &key(90)), CallerRole::Unauthenticated);
}

#[test]
fn shares_are_few_and_those_that_have_expired_make_room() {
    let mut ledger = ledger();
    let next = |ledger: &mut Ledger, at, guest| {
        let number = ledger.shares(&client(0)).offers + 1;
        apply(ledger, at, offer(0, number, key(guest), Some(at + 5)))
    };
    for guest in 0..limits::SHARES_MAX as u8 {
        next(&mut ledger, 1, 40 + guest).unwrap();
    }
    assert_eq!(code(next(&mut ledger, 1, 90)), Code::Denied);
    next(&mut ledger, 7, 90).unwrap();
    assert_eq!(ledger.shares(&client(0)).shares.len(), 1);
}

#[test]
fn generation_number_is_unique_unless_its_admin_was_removed() {
    let mut ledger = ledger();
    let secrets = |by: u8, generation| {
        let sealed = EncryptedToMany { boxes: Vec::new(), ciphertext: Blob(vec![by]) };
        let secrets = AdminSecrets { domain: DOMAIN, generation, sealed, more: Default::default() };
        record(by, 1, Payload::AdminSecrets(secrets)).signed().clone()
    };
    let rotate = |ledger: &mut Ledger, by, generation| {
        decide(ledger, Command::RotateSecrets { secrets: secrets(by, generation) })
    };
    let [one, other] = ADMINS;
    assert_eq!(code(rotate(&mut ledger, ORCHESTRATORS[0], 1)), Code::Denied);
    assert_eq!(rotate(&mut ledger, one, 1), Ok(Applied::Rotated(secrets(one, 1))));
    assert_eq!(rotate(&mut ledger, other, 1), Ok(Applied::Rotated(secrets(one, 1))));
    rotate(&mut ledger, other, u32::MAX).unwrap();
    admit(&mut ledger, &record(ROOT, 2, Payload::Keyset(keyset_of(&[one], &ORCHESTRATORS)))).unwrap();
    assert_eq!(rotate(&mut ledger, one, 2), Ok(Applied::Rotated(secrets(one, 2))));
}

#[test]
fn rotated_root_key_is_refused() {
    let mut ledger = ledger();
    let mut followed = keyset_of(&ADMINS, &ORCHESTRATORS);
    followed.append_next_root(cluster(), &signer(ROOT), key(2)).unwrap();
    let followed = record(2, 2, Payload::Keyset(followed));
    decide(&mut ledger, Command::AdmitKeyset { keyset: followed.signed().clone() }).unwrap();
    let mut thiefs = keyset_of(&[99], &ORCHESTRATORS);
    let plain = record(ROOT, 9, Payload::Keyset(thiefs.clone()));
    thiefs.append_next_root(cluster(), &signer(ROOT), key(3)).unwrap();
    for thiefs in [plain, record(3, 9, Payload::Keyset(thiefs))] {
        assert_eq!(code(admit(&mut ledger, &thiefs)), Code::Denied);
        assert_eq!(standing(&ledger, &[followed.clone(), thiefs], &key(99)), CallerRole::Unauthenticated);
    }
}

#[test]
fn narrower_revocation_does_not_undo_a_broader_one() {
    let less =
        |by| record(by, 9, Payload::ClientRevocation(Revocation::new(client(0), "stolen").through_certificate(0)));
    for records in
        ADMINS.into_iter().flat_map(|by| [[revocation(ADMINS[0], 0), less(by)], [less(by), revocation(ADMINS[0], 0)]])
    {
        assert_eq!(standing(&ledger(), &records, &keys(0).tls), CallerRole::Revoked);
    }
}

#[test]
fn stolen_machine_cannot_use_up_the_keeper_key_slots() {
    let mut ledger = ledger();
    let keep = |byte| Command::StoreKeeperKey { client: client(0), keeper: KeeperKey([byte; 32]) };
    assert_eq!((0..100).filter(|byte| apply(&mut ledger, 1, keep(*byte)).is_ok()).count(), 1);
    decide(&mut ledger, succeed(&KITS[0], 1, keys(7), &KITS[0])).unwrap();
    let changes = ledger.urgent_changes();
    let next = ledger.with_key_certificate(&keys(7).tls, keep(200)).unwrap();
    decide(&mut ledger, next).unwrap();
    assert!(ledger.urgent_changes() > changes, "without it, snapshots seem not to be whole after a rebuild");
}

#[test]
fn key_history_survives_a_rebuild() {
    let mut old = ledger();
    decide(&mut old, deposit(Deposit { escrow: Some(1), ..FIRST_DEPOSIT })).unwrap();
    decide(&mut old, succeed(&KITS[0], 1, keys(7), &KITS[0])).unwrap();
    let mut new = admitted();
    raise(&mut new);
    super::rebuild::begin(&mut new, &old.export_items().collect::<Vec<_>>());
    assert_eq!(
        (new.key_history(&client(0)), new.custody(&client(0))),
        (old.key_history(&client(0)), old.custody(&client(0)))
    );
    assert_eq!(
        [0, 7].map(|machine| standing(&new, &[], &keys(machine).tls)),
        [CallerRole::Replaced, CallerRole::Client(client(0))]
    );
}

#[test]
fn rebuild_renews_the_pause_of_a_recent_or_unfinished_recovery() {
    let is_paused_after_rebuild = |old: &Ledger| {
        let mut new = admitted();
        raise(&mut new);
        super::rebuild::begin(&mut new, &old.export_items().collect::<Vec<_>>());
        [0, 1].map(|number| new.recovered_at(&client(number)).is_some())
    };
    let mut old = ledger();
    decide(&mut old, deposit(Deposit { escrow: Some(1), ..FIRST_DEPOSIT })).unwrap();
    decide(&mut old, succeed(&KITS[0], 1, keys(7), &KITS[0])).unwrap();
    assert_eq!(is_paused_after_rebuild(&old), [true, false]);

    let report = Box::new(protocol::replicated::ClientReport::default().with_unfinished_recovery(Some(Vec::new())));
    for day in 1..=31 {
        apply(&mut old, day * 86_400_000, Command::RecordRuns { client: client(1), report: report.clone() }).unwrap();
    }
    assert_eq!(is_paused_after_rebuild(&old), [false, true]);
}

#[test]
fn lagging_orchestrator_cannot_commit_for_replaced_keys() {
    let mut ledger = ledger();
    decide(&mut ledger, deposit(FIRST_DEPOSIT)).unwrap();
    let keep = Command::StoreKeeperKey { client: client(0), keeper: KeeperKey([1; 32]) };
    for (certificate_number, old, new) in [(1, 0, 7), (2, 7, 8)] {
        let lagging = ledger.clone();
        decide(&mut ledger, succeed(&KITS[0], certificate_number, keys(new), &KITS[0])).unwrap();
        let taken = lagging.with_key_certificate(&keys(old).tls, keep.clone()).unwrap();
        assert_eq!(code(decide(&mut ledger, taken)), Code::Retry);
        ledger.with_key_certificate(&keys(old).tls, keep.clone()).unwrap_err();
        let taken = ledger.with_key_certificate(&keys(new).tls, keep.clone()).unwrap();
        assert_eq!(decide(&mut ledger, taken), Ok(Applied::KeeperKeyStored));
    }
    let within =
        |command: &Command| Command::UseKeyCertificate { certificate_number: 3, command: Blob(codec::encode(command)) };
    assert_eq!(code(decide(&mut ledger, within(&within(&keep)))), Code::Invalid);
}
