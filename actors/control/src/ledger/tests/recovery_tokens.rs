//! Tests of key replacements that a recovery token approves.

use crate::testing::versions;
use protocol::{
    codec::blob::Blob,
    format::kit::WrappedRing,
    record::{Record, RecoveryTerms, Revocation, Revoked, TokenTerms},
    replicated::{Succession, audit::Act},
};

use super::{
    keys::{FIRST_DEPOSIT, KITS, decide, deposit, ledger, succeed},
    *,
};
use crate::{RecordSet, access::tokens::check_revocations};

const TOKEN: u8 = 1;
const EXPIRES: u64 = 1000;

fn recovery() -> RecoveryTerms {
    RecoveryTerms { client: client(0), certificate: 1, may_replace: true, revoked: Revoked::No }
}

fn terms_with(recovery: &RecoveryTerms) -> TokenTerms {
    let mut terms = terms(TOKEN, 1, EXPIRES);
    terms.recovery = Some(*recovery);
    terms
}

fn approval(recovery: &RecoveryTerms) -> SignedRecord {
    terms_record(ADMINS[0], 1, terms_with(recovery))
}

/// The terms of a succession by token.
struct Takeover {
    /// The token that signs the succession.
    signed_by: u8,
    /// The token that certifies the new kit.
    handed_over_by: u8,
    /// The number of the key certificate that it replaces.
    after_certificate: u64,
    /// The machine whose keys the client gets.
    machine: u8,
}

const VALID_TAKEOVER: Takeover = Takeover { signed_by: TOKEN, handed_over_by: TOKEN, after_certificate: 1, machine: 7 };

/// A succession of client 0 to new keys and the second kit.
fn succession(Takeover { signed_by, handed_over_by, after_certificate, machine }: Takeover) -> Signed {
    let last =
        KeyCertificate { number: after_certificate, ..KeyCertificate::verify(&key_certificate(&keys(0))).unwrap() };
    let key_certificate =
        KITS[1].issue_handover_certificate(&last, keys(machine).commit, &token_signer(handed_over_by));
    let ring = WrappedRing { key_certificate, ring: Blob(vec![9]), escrow: Vec::new() };
    let mut succession =
        Succession { cluster: cluster(), client: client(0), keys: keys(machine), ring, more: Default::default() };
    succession.more.set(Succession::BY_TOKEN, &());
    Signed::new(&token_signer(signed_by), sign::SUCCESSION, codec::encode(&succession))
}

fn replace(terms: SignedRecord) -> Command {
    Command::ReplaceKeysByToken { terms, succession: succession(VALID_TAKEOVER) }
}

/// Asserts that a command is refused with these words, and changes no client, token or audit entry.
#[track_caller]
fn assert_refused(ledger: &mut Ledger, at: u64, command: Command, words: &str) {
    let before = ledger.clone();
    let failure = apply(ledger, at, command).unwrap_err();
    assert!(failure.message.contains(words), "{words}: {failure}");
    assert!(ledger.clients == before.clients && ledger.tokens == before.tokens && ledger.audit == before.audit);
}

#[test]
fn a_token_replaces_keys_and_kit_once() {
    let mut ledger = ledger();
    decide(&mut ledger, deposit(FIRST_DEPOSIT)).unwrap();
    assert_eq!(ledger.token_use_count(&terms_with(&recovery())), 0);
    let first = decide(&mut ledger, replace(approval(&recovery()))).unwrap();
    let now = ledger.enrollment(&client(0)).unwrap();
    assert_eq!((now.keys, now.kit, now.certificate_number), (keys(7), KITS[1].public_keys(), 2));
    assert_eq!((&*now.name, &now.tags[..]), ("client 0", &["tag".to_owned()][..]));
    assert!(matches!(ledger.audit_entries_after(0).last().unwrap().act, Act::Succeeded { new_kit: true, .. }));
    assert!(!ledger.custody(&client(0)).unwrap().kit_kept);
    assert_eq!(ledger.token_use_count(&terms_with(&recovery())), 1);

    let again = Command::ReplaceKeysByToken {
        terms: approval(&recovery()),
        succession: succession(Takeover { after_certificate: 2, machine: 8, ..VALID_TAKEOVER }),
    };
    assert_refused(&mut ledger, 1, again, "is spent");
    assert_refused(&mut ledger, 1, succeed(&KITS[0], 2, keys(8), &KITS[0]), "current recovery kit");
    let repeated = apply(&mut ledger, EXPIRES, replace(approval(&recovery())));
    assert_eq!(repeated, Ok(first), "a lost answer is repeated after the token has expired");
    decide(&mut ledger, succeed(&KITS[1], 2, keys(8), &KITS[1])).unwrap();
}

#[test]
fn invalid_tokens_are_refused_with_their_cause_and_change_nothing() {
    let with = |succession| Command::ReplaceKeysByToken { terms: approval(&recovery()), succession };
    let mut ledger = ledger();
    for (command, words) in [
        (replace(approval(&RecoveryTerms { client: client(1), ..recovery() })), "another client"),
        (replace(approval(&RecoveryTerms { client: client(9), ..recovery() })), "not for a client of this cluster"),
        (replace(approval(&RecoveryTerms { may_replace: false, ..recovery() })), "read-only"),
        (replace(approval(&RecoveryTerms { certificate: 2, ..recovery() })), "is spent"),
        (replace(terms_record(ADMINS[0], 1, terms(TOKEN, 1, EXPIRES))), "only enrolls"),
        (replace(terms_record(ORCHESTRATORS[0], 1, terms_with(&recovery()))), "current admin"),
        (
            with(succession(Takeover { signed_by: 2, handed_over_by: 2, ..VALID_TAKEOVER })),
            "not signed with its token's key",
        ),
        (with(succession(Takeover { handed_over_by: 2, ..VALID_TAKEOVER })), "has not certified"),
        (with(succession(Takeover { machine: 1, ..VALID_TAKEOVER })), "all new"),
        (Command::ReplaceKeys { succession: succession(VALID_TAKEOVER) }, "succession"),
        (redeem(approval(&recovery()), redemption(TOKEN, keys(7), "new")), "cannot enroll"),
    ] {
        assert_refused(&mut ledger, 1, command, words);
    }
    assert_refused(&mut ledger, EXPIRES, replace(approval(&recovery())), "has expired");
}

#[test]
fn a_token_needs_cluster_version_9() {
    let mut ledger = enrolled(1);
    raise_to(&mut ledger, versions::COPIES);
    assert_refused(&mut ledger, 1, replace(approval(&recovery())), "needs cluster version 9");
}

#[test]
fn a_lagging_voter_accepts_a_replacement_only_with_an_admins_terms() {
    let earlier = ledger();
    let mut later = earlier.clone();
    decide(&mut later, replace(approval(&recovery()))).unwrap();
    decide(&mut later, succeed(&KITS[1], 2, keys(8), &KITS[0])).unwrap();
    assert_eq!(later.contradictions(&earlier), [""; 0]);

    let mut other_token = terms_with(&recovery());
    other_token.token = token(2);
    for forged_terms in [
        None,
        Some(terms_record(ORCHESTRATORS[0], 1, terms_with(&recovery()))),
        Some(terms_record(ADMINS[0], 1, terms(TOKEN, 1, EXPIRES))),
        Some(terms_record(ADMINS[0], 1, other_token)),
        Some(approval(&RecoveryTerms { client: client(1), ..recovery() })),
        Some(approval(&RecoveryTerms { certificate: 2, ..recovery() })),
        Some(approval(&RecoveryTerms { may_replace: false, ..recovery() })),
    ] {
        let mut forged = later.clone();
        forged.enrolled_client_mut(&client(0)).unwrap().recovery_approvals =
            forged_terms.map(|terms| (2, terms)).into_iter().collect();
        let found = forged.contradictions(&earlier);
        assert!(matches!(&found[..], [one] if one.contains("neither its recovery kit nor")), "{found:?}");
        assert_eq!(forged.contradictions(&later).len(), 1, "terms that a voter has seen must stay");
    }
}

#[test]
fn a_revocation_ends_the_tokens_that_were_created_before_it() {
    let revoke = |revocation| record(ADMINS[0], 1, Payload::ClientRevocation(revocation));
    let valid_under = |revocation: Option<Record>| {
        let mut records = RecordSet::new(cluster(), key(ROOT));
        records.insert_all([keyset(1)].into_iter().chain(revocation));
        [Revoked::No, Revoked::Keys, Revoked::Client].map(|revoked| {
            let recovery = RecoveryTerms { certificate: 2, revoked, ..recovery() };
            check_revocations(&records, &token(TOKEN), &recovery).is_ok()
        })
    };
    let of_client = || Revocation::new(client(0), "stolen");
    assert_eq!(valid_under(None), [true; 3]);
    assert_eq!(valid_under(Some(revoke(of_client().through_certificate(1)))), [true; 3], "earlier keys do not matter");
    assert_eq!(valid_under(Some(revoke(of_client().through_certificate(2)))), [false, true, true]);
    assert_eq!(valid_under(Some(revoke(of_client()))), [false, false, true]);
    let of_token = record(ADMINS[0], 1, Payload::TokenRevocation(Revocation::new(token(TOKEN), "lost")));
    assert_eq!(valid_under(Some(of_token)), [false; 3]);
}
