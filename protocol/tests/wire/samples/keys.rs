//! Samples of the messages for key changes, all of cluster version 3.

use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::{self, Signed},
    format::{
        escrow::{self, Escrow, EscrowKey, EscrowRecipient, KeyPart, OpenRing},
        kit::WrappedRing,
    },
    ids::*,
    record::*,
    replicated::{
        audit::{Act, AuditEntry},
        ledger::Item,
        *,
    },
    share::ShareToken,
    time::UnixMillis,
    wire::{self, Reply, Request},
};

use super::{
    DOMAIN, admin, client_status, cluster, enrollment, key_certificate, keys, keyset, kit, machine, root, sealing,
};

const CLIENT: ClientId = ClientId([0x31; 16]);

fn fill(bytes: &mut [u8]) {
    bytes.fill(9);
}

fn escrow_key() -> EscrowKey {
    EscrowKey(sealing().public())
}

pub fn ring() -> WrappedRing {
    let key_certificate = key_certificate(&keys());
    let recipient = EscrowRecipient::from(escrow_key());
    let escrow = vec![recipient.wrap_ring_key(&key_certificate, &kit().first_ring_key(), &mut fill).unwrap()];
    WrappedRing { key_certificate, ring: Blob(vec![0xa1; 3]), escrow }
}

fn custody() -> Custody {
    Custody { kit_kept: true, escrow: Some(escrow_key()), ownership: Ownership::Company, generation: 2 }
}

pub fn tenure() -> Tenure {
    Tenure { number: 2, keys: keys(), kit: kit().public_keys(), ring: Some(ring()) }
}

fn share() -> Share {
    Share { salt: [0xa2; 16], expires: UnixMillis(1_800_000_000_000), sealed: Blob(vec![0xa3; 3]) }
}

fn deposition() -> Signed {
    let deposition = Deposition { client: CLIENT, ring: ring(), custody: custody(), more: Default::default() };
    Signed::new(&admin(), sign::DEPOSITION, codec::encode(&deposition))
}

fn succession() -> Signed {
    let succession =
        Succession { cluster: cluster(), client: CLIENT, keys: keys(), ring: ring(), more: Default::default() };
    kit().sign(sign::SUCCESSION, &succession)
}

fn offer() -> Signed {
    let offer = Offer {
        client: CLIENT,
        number: 3,
        guest: PublicKey([0xa4; 32]),
        share: Some(share()),
        more: Default::default(),
    };
    Signed::new(&admin(), sign::OFFER, codec::encode(&offer))
}

fn record() -> SignedRecord {
    super::record().signed().clone()
}

pub fn payloads() -> Vec<(&'static str, Payload)> {
    let secrets = super::welcome();
    let to = [sealing().public()];
    vec![
        ("MemberSecrets", Payload::MemberSecrets(MemberSecrets::encrypt(CLIENT, &secrets, &to, &mut fill).unwrap())),
        ("AdminSecrets", Payload::AdminSecrets(AdminSecrets::encrypt(DOMAIN, &secrets, &to, &mut fill).unwrap())),
    ]
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let items = vec![Item::Tenure(CLIENT, tenure()), Item::Custody(CLIENT, custody())];
    vec![
        ("Deposit", Command::DepositKeyRing { deposition: deposition() }),
        ("Succeed", Command::ReplaceKeys { succession: succession() }),
        ("Rotate", Command::RotateSecrets { secrets: record() }),
        ("Offer", Command::UpdateShare { offer: offer() }),
        ("Import of keys", Command::ImportItems { from: 3, items }),
    ]
}

pub fn outcomes() -> Vec<(&'static str, Outcome)> {
    vec![
        ("Deposited", Ok(Applied::Deposited)),
        ("Succeeded", Ok(Applied::KeysReplaced(enrollment()))),
        ("Rotated", Ok(Applied::Rotated(record()))),
        ("Offered", Ok(Applied::ShareUpdated)),
    ]
}

pub fn calls() -> Vec<(Request, Reply)> {
    let proof = kit().sign(sign::KIT_PROOF, &KitProof { client: [0x31; 4], exporter: [0x44; 32] });
    let mut status = client_status();
    status.custody = Some(custody());
    status.is_recoverable = true;
    let predecessor = wire::Predecessor {
        status,
        ring: ring(),
        records: vec![record()],
        machine: Some(machine()),
        copies: vec![(ClientId([0x32; 16]), "laptop-2".into())],
        more: Default::default(),
    };
    let tenures = wire::Page { items: vec![tenure()], more: false };
    let secrets = wire::LaterSecrets { generations: Some(record()), index: vec![0xa5; 3] };
    vec![
        (wire::DepositKeyRing { deposition: deposition() }.into(), Reply::Deposited(())),
        (wire::FindClient { proof }.into(), Reply::FoundClient(Box::new(predecessor))),
        (wire::ReplaceKeys { succession: succession() }.into(), Reply::KeysReplaced(enrollment())),
        (wire::ListTenures { client: CLIENT, after: 1 }.into(), Reply::Tenures(tenures)),
        (wire::GetSecrets {}.into(), Reply::Secrets(secrets)),
        (wire::Rotate { secrets: record() }.into(), Reply::Rotated(record())),
        (wire::PutShare { offer: offer() }.into(), Reply::ShareUpdated(())),
        (wire::ListShares {}.into(), Reply::Shares(wire::Shares { owner: CLIENT, offers: 3, shares: vec![share()] })),
    ]
}

/// Types that travel inside others, and text encodings.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let mut followed = keyset();
    followed.append_next_root(cluster(), &root(), admin().public()).unwrap();
    let word = Escrow {
        cluster: cluster(),
        domain: DOMAIN,
        key: escrow_key(),
        binding: None,
        hybrid: None,
        set_at: Default::default(),
        more: Default::default(),
    }
    .sign(&root());
    let act = Act::Succeeded { client: CLIENT, name: "laptop-7".into(), new_kit: true };
    let part = KeyPart { key: escrow_key(), needed: 2, share: vec![0xa6; 33] };
    let mut token = super::token();
    token.later_root = Some(admin().public());
    vec![
        ("keyset of a later root", codec::encode(&followed)),
        ("revocation of keys", codec::encode(&Revocation::new(CLIENT, "lost").through_certificate(2))),
        ("escrow", codec::encode(&word)),
        ("audit", codec::encode(&AuditEntry { number: 4, at: UnixMillis(1), act })),
        ("escrow key", escrow_key().to_string().into_bytes()),
        ("escrow part", escrow::PART.encode(1, &part).into_bytes()),
        ("escrow request", escrow::REQUEST.encode(1, &ring()).into_bytes()),
        (
            "escrow answer",
            escrow::ANSWER.encode(1, &OpenRing { ring: ring(), key: kit().first_ring_key() }).into_bytes(),
        ),
        ("token of a later root", token.to_text().into_bytes()),
        ("share", ShareToken(super::token()).to_text().into_bytes()),
        ("guest", ShareToken(super::token()).guest_key().0.to_vec()),
    ]
}
