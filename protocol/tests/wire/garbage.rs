//! Tests of malformed input. It is decoded entirely or refused: nothing panics, no trailing bytes are ignored, and no
//! allocation exceeds what the input can fill.

use std::sync::LazyLock;

use proptest::prelude::*;
use protocol::{
    codec::{self, DecodeError, blob::Blob, text::TextError},
    crypto::{
        aead::Cipher,
        encryption::EncryptedBox,
        sign::{Signed, Signer},
    },
    format::keys::{Generation, IndexKeys},
    ids::{ClientId, LeaseId},
    limits,
    names::{ObjectKey, ObjectName},
    record::{Record, RecordHead, SignedRecord},
    replicated::{Applied, Command, Entry, Redemption},
    time::UnixMillis,
    token::{Token, Welcome},
    wire::{Answer, Envelope, ProposalResult, Reply, Request},
};

use super::samples;

/// Built once, because signing and encryption are slow in unoptimized tests.
static ALL: LazyLock<Vec<(String, Vec<u8>)>> = LazyLock::new(samples::all);
static CALLS: LazyLock<Vec<(Request, Reply)>> = LazyLock::new(samples::calls);

/// Decodes the bytes as every type that a peer can send.
fn read_as_anything(bytes: &[u8]) {
    let _ = codec::decode::<Envelope>("envelope", bytes);
    let _ = codec::decode::<Answer>("answer", bytes);
    let _ = codec::decode::<Entry>("entry", bytes);
    let _ = codec::decode::<RecordHead>("record", bytes);
    let _ = codec::decode::<Redemption>("redemption", bytes);
    let _ = codec::decode::<Welcome>("welcome", bytes);
    if let Ok(sealed) = codec::decode::<EncryptedBox>("box", bytes) {
        assert!(samples::sealing().decrypt(&sealed, b"").is_err());
    }
    if let Ok(signed) = codec::decode::<SignedRecord>("signed", bytes) {
        let _ = Record::verify(signed, &samples::cluster());
    }
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = text.parse::<Token>();
        let _ = text.parse::<ObjectKey>();
        let _ = text.parse::<ObjectName>();
        let _ = text.parse::<LeaseId>();
    }
    let _ = samples::token().decrypt_welcome(&samples::RELEASE, &samples::DOMAIN, bytes);
}

#[test]
fn cut_short_or_prolonged_is_refused() {
    for (request, reply) in samples::calls() {
        let name = request.name();
        let bytes = codec::encode(&samples::envelope(request));
        for end in 0..bytes.len() {
            assert!(codec::decode::<Envelope>("envelope", &bytes[..end]).is_err(), "{name} cut at {end}");
        }
        let longer = [&bytes[..], &[0]].concat();
        let refused = codec::decode::<Envelope>("envelope", &longer).unwrap_err();
        assert_eq!(refused, DecodeError::Trailing { what: "envelope", extra: 1 }, "{name}");
        let answer = codec::encode::<Answer>(&Ok(reply));
        for end in 0..answer.len() {
            assert!(codec::decode::<Answer>("answer", &answer[..end]).is_err(), "answer to {name} cut at {end}");
        }
    }
}

#[test]
fn a_length_that_lies_is_refused() {
    // `Push` with a list of 2^60 records, and `Raft` with a message as long.
    let huge = [0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10];
    for prefix in [&[0, 20][..], &[0, 17, 0]] {
        assert!(codec::decode::<Envelope>("envelope", &[prefix, &huge].concat()).is_err());
    }
}

#[test]
fn lists_of_short_items_are_bounded() {
    let most = limits::COMMANDS_PER_ENTRY_MAX;
    let decision = |count| Reply::Proposed(ProposalResult { index: 1, outcomes: vec![Ok(Applied::Closed); count] });
    let read = |count| codec::decode::<Answer>("answer", &codec::encode::<Answer>(&Ok(decision(count))));
    assert!(read(most).is_ok());
    let refused = read(most + 1).unwrap_err();
    assert!(matches!(&refused, DecodeError::Malformed { what: "answer", .. }), "{refused}");
    let close = Command::CloseLease { client: ClientId([1; 16]), lease: LeaseId { incarnation: 1, index: 1 } };
    let entry = |count| Entry { at: Some(UnixMillis(1)), commands: vec![close.clone(); count] };
    let read = |count| codec::decode::<Entry>("entry", &codec::encode(&entry(count)));
    assert_eq!(read(most), Ok(entry(most)));
    assert!(read(most + 1).is_err());
}

#[test]
fn a_record_is_bounded() {
    let good = samples::record().signed().clone();
    let long = vec![0; limits::RECORD_BYTES_MAX + 1];
    let head = Signed::new(&samples::admin(), protocol::crypto::sign::RECORD, long.clone());
    for signed in [SignedRecord { head, ..good.clone() }, SignedRecord { body: Blob(long), ..good }] {
        assert!(matches!(Record::verify(signed, &samples::cluster()), Err(DecodeError::Malformed { .. })));
    }
}

#[test]
fn a_token_says_what_is_wrong_with_it() {
    let text = samples::token().to_text();
    assert!(format!("  {text}\n").parse::<Token>().unwrap() == samples::token(), "copied with white space");
    assert!(text.to_uppercase().replace("NUTHATCH-TOKEN-", "nuthatch-token-").parse::<Token>().is_ok());
    let error = |text: &str| text.parse::<Token>().expect_err("not a token");
    assert!(matches!(error(""), TextError::Other(_)));
    assert!(matches!(error(&text[1..]), TextError::Other(_)));
    for end in 15..text.len() {
        assert!(matches!(error(&text[..end]), TextError::Garbled(_)), "cut at {end}");
    }
    for offset in 15..text.len() {
        let other = if text.as_bytes()[offset] == b'a' { "b" } else { "a" };
        let mistyped = format!("{}{other}{}", &text[..offset], &text[offset + 1..]);
        assert!(matches!(error(&mistyped), TextError::Garbled(_)), "mistyped at {offset}");
    }
    assert!(matches!(error(&with_sum(&[3, 2, 3])), TextError::UnknownVersion(_, 3)));
    assert!(matches!(error(&with_sum(&[])), TextError::Garbled(_)));
    let crowd = vec!["x".to_owned(); limits::TOKEN_ADDRESSES_MAX + 1];
    assert!(matches!(error(&Token::new([0; 32], samples::root().public(), 0, crowd).to_text()), TextError::Garbled(_)));
}

fn with_sum(bytes: &[u8]) -> String {
    let bytes = [bytes, &blake3::hash(bytes).as_bytes()[..4]].concat();
    format!("nuthatch-token-{}", data_encoding::BASE32_NOPAD.encode(&bytes).to_lowercase())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        read_as_anything(&bytes);
    }

    #[test]
    fn damaged_messages_never_panic(
        which: prop::sample::Index,
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = ALL[which.index(ALL.len())].1.clone();
        for (offset, byte) in damage {
            let offset = offset.index(bytes.len());
            bytes[offset] = byte;
        }
        read_as_anything(&bytes);
    }

    #[test]
    fn arbitrary_text_is_no_token(text in "\\PC{0,200}") {
        prop_assert!(text.parse::<Token>().is_err());
        let prefixed = format!("nuthatch-token-{text}");
        prop_assert!(prefixed.parse::<Token>().is_err());
    }

    #[test]
    fn tokens_survive_as_text(
        secret: [u8; 32], root: [u8; 32], keyset_floor: u64,
        addresses in proptest::collection::vec("[a-z0-9.:\\[\\]-]{0,40}", 0..=limits::TOKEN_ADDRESSES_MAX),
    ) {
        let token = Token::new(secret, protocol::ids::PublicKey(root), keyset_floor, addresses);
        prop_assert!(token.to_text().parse::<Token>().unwrap() == token);
    }

    #[test]
    fn welcome_needs_its_enrollment_secret(
        secrets in proptest::collection::vec((any::<u32>(), any::<[u8; 32]>()), 0..4),
        index: [u8; 32], release: [u8; 32], other: [u8; 32], elsewhere: [u8; 16],
    ) {
        let generation = |(number, secret)| Generation { number, cipher: Cipher::Aes256Gcm, secret };
        let generations = secrets.into_iter().map(generation).collect();
        let welcome = Welcome { generations, index: IndexKeys::new(index), more: Default::default() };
        let token = samples::token();
        let here = samples::DOMAIN;
        let elsewhere = protocol::ids::DomainId(elsewhere);
        let sealed = token.encrypt_welcome(&release, &here, &welcome);
        prop_assert!(token.decrypt_welcome(&release, &here, &sealed).unwrap() == welcome);
        prop_assert_eq!(token.decrypt_welcome(&other, &here, &sealed).is_ok(), other == release);
        prop_assert_eq!(token.decrypt_welcome(&release, &elsewhere, &sealed).is_ok(), elsewhere == here);
    }

    #[test]
    fn boxes_open_for_their_holder(seed: [u8; 32], plaintext: Vec<u8>, info: Vec<u8>, noise: u8) {
        let secret = protocol::crypto::encryption::DecryptionKey::from_seed(&seed);
        let fill = &mut |bytes: &mut [u8]| bytes.fill(noise);
        let sealed = protocol::crypto::encryption::encrypt_to(&secret.public(), &info, &plaintext, fill).unwrap();
        let sent: EncryptedBox = codec::decode("box", &codec::encode(&sealed)).unwrap();
        prop_assert_eq!(&*secret.decrypt(&sent, &info).unwrap(), &plaintext);
        prop_assert!(samples::sealing().decrypt(&sent, &info).is_err() || seed == [8; 32]);
    }

    #[test]
    fn envelopes_round_trip(timeout_ms: u32, which: prop::sample::Index) {
        let request = CALLS[which.index(CALLS.len())].0.clone();
        let envelope = Envelope { timeout_ms, request };
        let read: Envelope = codec::decode("envelope", &codec::encode(&envelope)).unwrap();
        prop_assert_eq!(format!("{read:?}"), format!("{envelope:?}"));
    }

    #[test]
    fn commits_round_trip(
        incarnation: u32, index: u64, sequence: u64, previous: Option<[u8; 32]>, complete: bool,
        hashes in proptest::collection::vec(any::<[u8; 32]>(), 0..5), bytes_stored: u64,
    ) {
        let lease = LeaseId { incarnation, index };
        let name = |hash| ObjectName { lease, hash: protocol::ids::Sha256(hash) };
        let commit = protocol::format::commit::CommitFacts {
            lease,
            object: name([1; 32]),
            sequence,
            previous: previous.map(protocol::ids::SnapshotId),
            series: protocol::ids::SeriesId([7; 16]),
            complete,
            segments: hashes.into_iter().map(name).collect(),
            bytes_stored,
        };
        prop_assert_eq!(codec::decode("commit", &codec::encode(&commit)), Ok(commit));
        prop_assert_eq!(lease.to_string().parse(), Ok(lease));
        prop_assert_eq!(name([2; 32]).to_string().parse(), Ok(name([2; 32])));
    }
}

proptest! {
    // Fewer: each case costs several signatures.
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(32) })]

    #[test]
    fn signatures_hold_for_exactly_what_was_signed(seed: [u8; 32], body: Vec<u8>, other: Vec<u8>) {
        let signed = Signed::new(&Signer::from_seed(&seed), protocol::crypto::sign::INDEX, body.clone());
        prop_assert!(signed.verify("segment", protocol::crypto::sign::INDEX).is_ok());
        let swapped = Signed { body: other.clone(), ..signed };
        prop_assert_eq!(swapped.verify("segment", protocol::crypto::sign::INDEX).is_ok(), other == body);
    }
}

/// An unknown call is reported as a version mismatch, not as corruption.
#[test]
fn a_call_that_is_not_known_yet_is_named() {
    let newest = samples::calls().len() as u8;
    let read = |bytes: &[u8]| protocol::wire::read_call(bytes).unwrap_err();
    let newer = read(&[5, newest, 1, 2, 3]);
    assert_eq!(newer.code, protocol::failure::Code::Invalid);
    assert!(newer.message.contains(&format!("call {newest} is not known here")), "{newer}");
    // A truncated known call, and empty input.
    for garbage in [&[5, 2][..], &[]] {
        assert!(read(garbage).message.contains("malformed request"), "{}", read(garbage));
    }
    for (request, _) in samples::calls() {
        let bytes = protocol::codec::encode(&samples::envelope(request.clone()));
        assert_eq!(protocol::wire::read_call(&bytes).unwrap().request.name(), request.name());
    }
}
