//! Samples of the messages for recovery tokens, all of cluster version 9.

use protocol::{
    codec,
    crypto::sign::{self, Signed},
    format::kit::{KeyCertificate, Kit},
    ids::{ClientId, PublicKey},
    kit_words::KitWords,
    reader::ReaderCredential,
    record::{EscrowExport, Payload, RecoveryTerms, Revoked, TokenTerms},
    recovery_token::RecoveryToken,
    replicated::{Command, Succession, ledger::Item},
    time::UnixMillis,
    wire::{self, Reply, Request},
};

use super::{
    DOMAIN, client_status, cluster, key_certificate, keys,
    keys::{ring, tenure},
    record_of, welcome,
};

const CLIENT: ClientId = ClientId([0x31; 16]);

pub fn payloads() -> Vec<(&'static str, Payload)> {
    let export = EscrowExport { client: Some(CLIENT), at: UnixMillis(5), more: Default::default() };
    vec![("EscrowExport", Payload::EscrowExport(export))]
}

fn token() -> RecoveryToken {
    RecoveryToken(super::token())
}

fn terms() -> TokenTerms {
    let recovery = RecoveryTerms { client: CLIENT, certificate: 2, may_replace: true, revoked: Revoked::Keys };
    let welcome = token().encrypt_welcome(&recovery, &DOMAIN, &welcome()).unwrap();
    let mut terms = TokenTerms { welcome, ..super::terms() };
    terms.recovery = Some(recovery);
    terms
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let mut succession =
        Succession { cluster: cluster(), client: CLIENT, keys: keys(), ring: ring(), more: Default::default() };
    succession.more.set(Succession::BY_TOKEN, &());
    let succession = Signed::new(&token().0.signer(), sign::SUCCESSION, codec::encode(&succession));
    let terms = record_of(Payload::Token(terms())).signed().clone();
    let by_kit = ReaderCredential::Kit(Kit([6; 32])).admit(cluster(), CLIENT, 2);
    let by_token = ReaderCredential::Token(token()).admit(cluster(), CLIENT, 2);
    vec![
        ("ReplaceKeysByToken", Command::ReplaceKeysByToken { terms: terms.clone(), succession }),
        ("AdmitReader by kit", Command::AdmitReader { admission: by_kit, terms: None }),
        ("AdmitReader by token", Command::AdmitReader { admission: by_token, terms: Some(terms) }),
    ]
}

pub fn calls() -> Vec<(Request, Reply)> {
    let client = wire::Predecessor {
        status: client_status(),
        ring: ring(),
        records: Vec::new(),
        machine: None,
        copies: Vec::new(),
        more: Default::default(),
    };
    let tenures = wire::Page { items: vec![tenure()], more: false };
    let found = wire::Recoverable { client, terms: terms(), tenures };
    let admission = ReaderCredential::Token(token()).admit(cluster(), CLIENT, 2);
    vec![
        (wire::FindByToken { proof: token().proof([0x44; 32]), after: 1 }.into(), Reply::FoundByToken(Box::new(found))),
        (wire::AdmitReader { admission }.into(), Reply::ReaderAdmitted(())),
    ]
}

/// Types that travel inside others, and text encodings.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let last = KeyCertificate::verify(&key_certificate(&keys())).unwrap();
    let certificate = Kit([6; 32]).issue_handover_certificate(&last, PublicKey([5; 32]), &token().0.signer());
    vec![
        ("recovery token", token().to_text().into_bytes()),
        ("certificate by a recovery token", codec::encode(&certificate)),
        ("item of a recovered client", codec::encode(&Item::Recovered(CLIENT))),
        ("recovery key", KitWords::recovery_key([7; 16]).words().join(" ").into_bytes()),
    ]
}
