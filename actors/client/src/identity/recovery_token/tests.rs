use protocol::{
    crypto::{aead::Cipher, sign::Signer},
    format::{
        keys::{Generation, IndexKeys},
        kit::{Kit, OwnSecret},
    },
    ids::{ClientId, EncryptionKey, PublicKey, TokenId},
    kit_words::KitWords,
    record::Revoked,
    replicated::{ClientKeys, Enrollment},
    time::UnixMillis,
    token::Welcome,
};

use super::*;
use crate::{
    ClientRecovery,
    configuration::tests::{OURS, records, root},
};

const CLIENT: ClientId = ClientId([4; 16]);
/// The byte of the domain's first secret.
const FIRST: u8 = 10;

fn trust() -> TrustAnchors {
    TrustAnchors::new(root().public(), 1, Vec::new())
}

fn configuration() -> ClientConfiguration {
    let signed = records().iter().map(|record| record.signed().clone()).collect();
    ClientConfiguration::of_domain(signed, &trust(), &OURS).unwrap()
}

fn secrets(first: u8, count: u8) -> Welcome {
    let generation =
        |number: u8| Generation { number: number.into(), cipher: Cipher::Aes256Gcm, secret: [first + number; 32] };
    Welcome {
        generations: (0..count).map(generation).collect(),
        index: IndexKeys::new([7; 32]),
        more: Default::default(),
    }
}

fn recovery_key() -> KitWords {
    KitWords::recovery_key([8; 16])
}

fn opener() -> RingOpener {
    RingOpener::Kit(recovery_key())
}

/// A tenure whose ring has these domain and client secrets, and is in escrow for the recovery key.
fn tenure(number: u64, first_secret: u8, own: &[(u32, u8)]) -> Tenure {
    let kit = Kit::new([5; 16]);
    let commit = Signer::from_seed(&[number as u8; 32]).public();
    let mut signed = kit.issue_first_certificate(root().public(), CLIENT, commit);
    for _ in 1..number {
        signed = kit.issue_next_certificate(&KeyCertificate::verify(&signed).unwrap(), commit, &kit);
    }
    let certificate = KeyCertificate::verify(&signed).unwrap();
    let key = kit.ring_key(&certificate).unwrap();
    let secrets = secrets(first_secret, 1);
    let ring = Ring {
        domain: configuration().domain,
        generations: secrets.generations.clone(),
        index: secrets.index.clone(),
        own: own.iter().map(|&(number, byte)| OwnSecret { number, secret: [byte; 32] }).collect(),
        more: Default::default(),
    };
    let mut ring = WrappedRing::new(signed, &certificate, &key, &ring);
    let recipient = protocol::format::escrow::EscrowRecipient::of(&recovery_key().kit().decryption_key());
    ring.escrow.push(recipient.wrap_ring_key(&ring.key_certificate, &key, &mut |bytes| bytes.fill(1)).unwrap());
    let keys = ClientKeys { tls: PublicKey([1; 32]), commit, sealing: EncryptionKey([2; 32]) };
    Tenure { number, keys, kit: kit.public_keys(), ring: Some(ring) }
}

/// The orchestrator's answer for a token that was created after one rotation of the domain.
fn found(tenures: Vec<Tenure>) -> TokenClient {
    let last = tenures.last().unwrap().clone();
    let token = RecoveryToken(trust().new_token([6; 32]));
    let recovery = RecoveryTerms { client: CLIENT, certificate: last.number, may_replace: true, revoked: Revoked::No };
    let mut terms = TokenTerms {
        token: token.0.id(),
        name: "recover-desk".into(),
        uses: 1,
        expires: UnixMillis(1),
        domain: OURS,
        tags: Vec::new(),
        welcome: token.encrypt_welcome(&recovery, &OURS, &secrets(FIRST, 2)).unwrap(),
        recovery: None,
        more: Default::default(),
    };
    terms.recovery = Some(recovery);
    let enrollment = Enrollment {
        client: CLIENT,
        keys: last.keys,
        kit: last.kit,
        certificate_number: last.number,
        name: "desk".into(),
        token: TokenId([0; 32]),
        domain: OURS,
        tags: Vec::new(),
        at: UnixMillis(0),
        former: None,
        more: Default::default(),
    };
    let status = wire::ClientStatus { ..wire::ClientStatus::new(enrollment) };
    let found = wire::Predecessor {
        status,
        ring: last.ring.unwrap(),
        records: Vec::new(),
        machine: None,
        copies: Vec::new(),
        more: Default::default(),
    };
    TokenClient {
        token,
        predecessor: found,
        recovery_terms: recovery,
        trust: trust(),
        token_terms: terms,
        tenures,
        configuration: configuration(),
    }
}

fn own_secrets(client: &TokenClient) -> Vec<(u32, u8)> {
    client.decrypt_rings(&opener()).unwrap().ring.own.iter().map(|own| (own.number, own.secret[0])).collect()
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Failure>, words: &str) {
    let failure = result.map(drop).unwrap_err();
    assert!(failure.message.contains(words), "{failure}");
}

#[test]
fn the_token_supplies_the_generations_that_the_ring_lacks() {
    let mut client = found(vec![tenure(1, FIRST, &[(1, 20)])]);
    assert!(client.decrypt_rings(&opener()).unwrap().ring.generations == secrets(FIRST, 2).generations);
    client.configuration.domain.generation = 2;
    assert_refused(client.decrypt_rings(&opener()), "rotated after this token");
}

#[test]
fn a_ring_that_an_orchestrator_has_forged_is_never_used() {
    assert_refused(found(vec![tenure(1, 99, &[(1, 66)])]).decrypt_rings(&opener()), "forged");

    let forged_first = found(vec![tenure(1, 99, &[(1, 66)]), tenure(2, FIRST, &[(1, 20), (2, 21)])]);
    assert_eq!(own_secrets(&forged_first), [(1, 20), (2, 21)]);

    let forged_last = found(vec![tenure(1, FIRST, &[(1, 20)]), tenure(2, 99, &[(2, 66)])]);
    assert_eq!(own_secrets(&forged_last), [(1, 20)]);
    assert_refused(ClientRecovery::with_keys(forged_last, &opener()), "only read its older snapshots");
}

#[test]
fn altered_terms_do_not_open_the_welcome() {
    let mut client = found(vec![tenure(1, FIRST, &[(1, 20)])]);
    client.recovery_terms.certificate = 2;
    client.token_terms.recovery = Some(client.recovery_terms);
    assert_refused(client.decrypt_rings(&opener()), "forged");
}

#[test]
fn a_later_ring_cannot_displace_an_earlier_secret() {
    let client = found(vec![tenure(1, FIRST, &[(1, 20)]), tenure(2, FIRST, &[(1, 66), (2, 21)])]);
    assert_eq!(own_secrets(&client), [(1, 20), (2, 21)]);
}

#[test]
fn keys_of_an_earlier_certificate_read_but_do_not_replace() {
    let mut withdrawn = tenure(2, FIRST, &[(1, 20), (2, 21)]);
    withdrawn.ring.as_mut().unwrap().escrow.clear();
    let client = found(vec![tenure(1, FIRST, &[(1, 20)]), withdrawn]);
    assert_eq!(own_secrets(&client), [(1, 20)]);
    assert_refused(ClientRecovery::with_keys(client, &opener()), "only read its older snapshots");
}

#[test]
fn only_typed_words_are_consent_to_escrow() {
    let tenure = tenure(1, FIRST, &[(1, 20)]);
    let from_file =
        OpenRing::from_escrow(tenure.ring.clone().unwrap(), &recovery_key().kit().decryption_key()).unwrap().unwrap();
    let keeps_escrow = |opener| ClientRecovery::with_keys(found(vec![tenure.clone()]), &opener).unwrap().keeps_escrow();
    assert!(keeps_escrow(opener()));
    assert!(!keeps_escrow(RingOpener::Escrow(vec![from_file])));
}
