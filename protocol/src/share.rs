//! Shares: strings that grant read access to a part of a snapshot.
//!
//! A share's token has the form of one that joins. From its bits come the TLS key by which orchestrators know a
//! *guest*, and the key of an *excerpt*: a snapshot that has nothing but the way to what is shared.
//!
//! Invariant: no secret of its owner or of the domain is in an excerpt. What its references do not lead to stays shut.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{
    codec::{
        self, DecodeError,
        blob::Blob,
        extensions::Extensions,
        text::{Text, TextError},
    },
    crypto::{aead::Cipher, sign::Signer, siv},
    format::{commit::CommitBody, kit::OwnSecret},
    ids::PublicKey,
    names::ObjectName,
    token::Token,
};

/// A share's token, as text.
pub const TEXT: Text = Text { what: "share", prefix: "nuthatch-share-" };
const WHAT: &str = "share";

/// The one string with which a guest reads.
#[derive(Clone)]
pub struct ShareToken(pub Token);

/// A part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    /// What is shared: an absolute path.
    pub path: Blob,
    /// Whether later snapshots of the same sources take its place.
    pub follows: bool,
    /// The snapshot's commit object, which no guest gets.
    pub object: ObjectName,
    /// What that says, without key ring and manifest, and with the nodes of this root.
    pub commit: CommitBody,
    /// A manifest whose root leads to the path, and nowhere else.
    pub manifest: Blob,
    /// The sealed nodes on that way, which are in no pack.
    pub nodes: Vec<Blob>,
    /// Who has signed the owner's index segments.
    pub commit_keys: Vec<PublicKey>,
    /// How the chunks of each generation are sealed.
    pub ciphers: Vec<(u32, Cipher)>,
    /// What later programs add.
    pub more: Extensions,
}

impl ShareToken {
    /// The bits of a token. Its owner makes them again when it needs them, and keeps none.
    pub fn secret(own: &OwnSecret, salt: &[u8; 16]) -> [u8; 32] {
        *blake3::Hasher::new_derive_key("nuthatch v2 share").update(&own.secret).update(salt).finalize().as_bytes()
    }

    /// The secret half of a guest's TLS key.
    pub fn tls_seed(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key("nuthatch v2 share tls key", &self.0.secret))
    }

    /// The public half.
    pub fn guest(&self) -> PublicKey {
        Signer::from_seed(&self.tls_seed()).public()
    }

    /// Seals an excerpt for whoever has this.
    pub fn seal(&self, excerpt: &Excerpt) -> Blob {
        Blob(siv::seal(&self.key(), b"", &Zeroizing::new(codec::encode(excerpt))))
    }

    /// Opens one.
    pub fn open(&self, sealed: &Blob) -> Result<Excerpt, DecodeError> {
        let excerpt: Excerpt = codec::decode(WHAT, &Zeroizing::new(siv::open(WHAT, &self.key(), b"", &sealed.0)?))?;
        excerpt.more.understood(WHAT, &[]).map(|()| excerpt)
    }

    fn key(&self) -> Zeroizing<[u8; 32]> {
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
