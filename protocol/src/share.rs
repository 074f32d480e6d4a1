//! Shares: strings that grant read access to a part of a snapshot.
//!
//! A share's token has the same form as an enrollment token. Its secret yields the TLS key of a *guest*, and the key of
//! an *excerpt*: a snapshot reduced to the shared path.
//!
//! Invariant: an excerpt contains no secret of its owner or the domain, so a guest can decrypt only what it refers to.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{
    codec::{
        self, DecodeError,
        blob::Blob,
        extensions::Extensions,
        text::{TextError, TextFormat},
    },
    crypto::{aead::Cipher, sign::Signer, siv},
    format::{commit::CommitBody, kit::OwnSecret},
    ids::PublicKey,
    names::ObjectName,
    token::Token,
};

/// A share's token, as text.
pub const TEXT: TextFormat = TextFormat { what: "share", prefix: "nuthatch-share-" };
const WHAT: &str = "share";

/// The token with which a guest reads a share.
#[derive(Clone)]
pub struct ShareToken(pub Token);

/// A part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    /// The absolute path that is shared.
    pub path: Blob,
    /// Whether the share moves on to later snapshots of the same sources.
    pub follows: bool,
    /// The snapshot's commit object, which no guest gets.
    pub object: ObjectName,
    /// The commit's body, without key ring and manifest, and with the root nodes of the excerpt.
    pub commit: CommitBody,
    /// A manifest whose root leads to the path, and nowhere else.
    pub manifest: Blob,
    /// The encrypted nodes from the root to the path, which are in no pack.
    pub nodes: Vec<Blob>,
    /// The keys that may have signed the owner's index segments.
    pub commit_keys: Vec<PublicKey>,
    /// The cipher of each generation.
    pub ciphers: Vec<(u32, Cipher)>,
    /// Extension fields.
    pub more: Extensions,
}

impl ShareToken {
    /// Derives a token's secret, so that the owner need not store it.
    pub fn secret(own: &OwnSecret, salt: &[u8; 16]) -> [u8; 32] {
        *blake3::Hasher::new_derive_key("nuthatch v2 share").update(&own.secret).update(salt).finalize().as_bytes()
    }

    /// The secret half of a guest's TLS key.
    pub fn tls_seed(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key("nuthatch v2 share tls key", &self.0.secret))
    }

    /// The guest's public TLS key, which identifies the share.
    pub fn guest_key(&self) -> PublicKey {
        Signer::from_seed(&self.tls_seed()).public()
    }

    /// Encrypts an excerpt for the holder of this token.
    pub fn encrypt_excerpt(&self, excerpt: &Excerpt) -> Blob {
        Blob(siv::seal(&self.excerpt_key(), b"", &Zeroizing::new(codec::encode(excerpt))))
    }

    /// Decrypts an excerpt.
    pub fn decrypt_excerpt(&self, sealed: &Blob) -> Result<Excerpt, DecodeError> {
        let excerpt: Excerpt =
            codec::decode(WHAT, &Zeroizing::new(siv::open(WHAT, &self.excerpt_key(), b"", &sealed.0)?))?;
        excerpt.more.check_critical(WHAT, &[]).map(|()| excerpt)
    }

    fn excerpt_key(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key("nuthatch v2 share key", &self.0.secret))
    }

    /// The string to hand over.
    pub fn to_text(&self) -> String {
        self.0.write(TEXT)
    }
}

impl FromStr for ShareToken {
    type Err = TextError;
    fn from_str(text: &str) -> Result<Self, TextError> {
        Token::read(TEXT, text).map(Self)
    }
}
