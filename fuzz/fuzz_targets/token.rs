//! Fuzzes tokens, shares and escrow messages, as text and as bytes with a correct checksum, and the welcomes encrypted
//! for them.
#![no_main]

use data_encoding::BASE32_NOPAD;
use fuzz::bounded;
use libfuzzer_sys::fuzz_target;
use protocol::{
    crypto::{encryption::DecryptionKey, siv},
    format::escrow::{self, EscrowRecipient, KeyPart, OpenRing},
    ids::{DomainId, PublicKey},
    share::{self, ShareToken},
    token::{self, Token, Welcome},
};

const RELEASE: [u8; 32] = [9; 32];
const DOMAIN: DomainId = DomainId([2; 16]);

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        if let Ok(text) = std::str::from_utf8(data) {
            read(text);
        }
        for version in [1, 2] {
            let mut bytes = [&[version], data].concat();
            let sum = blake3::hash(&bytes);
            bytes.extend_from_slice(&sum.as_bytes()[..4]);
            let digits = BASE32_NOPAD.encode(&bytes).to_ascii_lowercase();
            for kind in [token::TEXT, share::TEXT, escrow::KEY, escrow::PART, escrow::REQUEST, escrow::ANSWER] {
                read(&[kind.prefix, &digits].concat());
            }
        }

        let token = Token::new([3; 32], PublicKey([1; 32]), 0, Vec::new());
        let _ = token.decrypt_welcome(&RELEASE, &DOMAIN, data);
        let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 welcome key");
        hasher.update(&[3; 32]).update(&RELEASE);
        let welcome = siv::seal(hasher.finalize().as_bytes(), &DOMAIN.0, data);
        if let Ok(welcome) = token.decrypt_welcome(&RELEASE, &DOMAIN, &welcome) {
            let again: Result<Welcome, _> =
                token.decrypt_welcome(&RELEASE, &DOMAIN, &token.encrypt_welcome(&RELEASE, &DOMAIN, &welcome));
            assert!(again == Ok(welcome));
        }
    });
});

fn read(text: &str) {
    let _ = (text.parse::<ShareToken>(), text.parse::<EscrowRecipient>(), escrow::PART.read::<KeyPart>(text));
    let _ = escrow::REQUEST.read(text).map(|ring| OpenRing::from_escrow(ring, &DecryptionKey::from_seed(&[1; 32])));
    let _ = escrow::ANSWER.read(text).map(|open: OpenRing| open.ring.decrypt(&open.key));
    if let Ok(token) = text.parse::<Token>() {
        assert!(token.to_text().parse::<Token>() == Ok(token));
    }
}
