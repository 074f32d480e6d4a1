//! Tokens: strings with which a machine enrolls.
//!
//! A token carries a 256-bit secret, the cluster's root key and the addresses of orchestrators. The secret yields an
//! Ed25519 key, whose public half an admin signs, and, with the enrollment secret, the key that encrypts the domain's
//! secrets. Orchestrators never see the token's secret. `codec::text` defines the text form.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

use crate::{
    codec::{
        self, DecodeError,
        extensions::Extensions,
        text::{TextError, TextFormat},
    },
    crypto::{sign::Signer, siv},
    format::keys::{self, Generation, IndexKeys},
    ids::{ClusterId, DomainId, PublicKey, TokenId},
    limits,
    record::Version,
};

/// The text form of an enrollment token.
pub const TEXT: TextFormat = TextFormat { what: "token", prefix: "nuthatch-token-" };

/// An enrollment token. Its secret is wiped when it is dropped.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub(crate) secret: [u8; 32],
    /// The cluster's first root key, which is the client's trust anchor.
    pub root: PublicKey,
    /// The keyset number when the token was made. The client refuses older keysets.
    pub keyset_floor: u64,
    /// The `host:port` addresses of orchestrators.
    pub addresses: Vec<String>,
    /// The root key when the token was made, if it had been rotated. The client refuses earlier root keys.
    #[serde(skip)]
    pub later_root: Option<PublicKey>,
}

impl Drop for Token {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Token({}, ..)", self.id().short())
    }
}

impl Token {
    /// Creates a token from a random secret.
    pub fn new(secret: [u8; 32], root: PublicKey, keyset_floor: u64, addresses: Vec<String>) -> Self {
        Self { secret, root, keyset_floor, addresses, later_root: None }
    }

    /// The cluster it belongs to.
    pub fn cluster(&self) -> ClusterId {
        ClusterId::of_root(&self.root)
    }

    /// The key with which it is redeemed.
    pub fn signer(&self) -> Signer {
        let mut seed = blake3::derive_key("nuthatch v2 token signing key", &self.secret);
        let signer = Signer::from_seed(&seed);
        seed.zeroize();
        signer
    }

    /// Its id: the public half of that key.
    pub fn id(&self) -> TokenId {
        TokenId(self.signer().public().0)
    }

    /// Encrypts the domain's secrets for new clients. Decryption needs the token and the enrollment secret.
    pub fn encrypt_welcome(&self, enrollment_secret: &[u8; 32], domain: &DomainId, welcome: &Welcome) -> Vec<u8> {
        siv::seal(&self.welcome_key(enrollment_secret), &domain.0, &Zeroizing::new(codec::encode(welcome)))
    }

    /// Decrypts a welcome.
    pub fn decrypt_welcome(
        &self,
        enrollment_secret: &[u8; 32],
        domain: &DomainId,
        welcome: &[u8],
    ) -> Result<Welcome, DecodeError> {
        const WHAT: &str = "welcome";
        let opened = Zeroizing::new(siv::open(WHAT, &self.welcome_key(enrollment_secret), &domain.0, welcome)?);
        let welcome: Welcome = codec::decode(WHAT, &opened)?;
        welcome.more.check_critical(WHAT, &[]).map(|()| welcome)
    }

    fn welcome_key(&self, enrollment_secret: &[u8; 32]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 welcome key");
        hasher.update(&self.secret).update(enrollment_secret);
        *hasher.finalize().as_bytes()
    }

    /// The string to hand over.
    pub fn to_text(&self) -> String {
        self.write(TEXT)
    }

    /// Encodes the token as text. It uses the shorter version 1, unless the root key was rotated.
    pub(crate) fn write(&self, kind: TextFormat) -> String {
        match &self.later_root {
            None => kind.encode(1, self),
            Some(later) => kind.encode(2, &(self, later)),
        }
    }

    /// Decodes the text form of a token. Version 2 also holds the root key after a rotation.
    pub(crate) fn read(kind: TextFormat, text: &str) -> Result<Self, TextError> {
        let (mut token, later_root): (Self, _) = match kind.decode_versioned(text)? {
            (1, body) => (kind.decode(&body)?, None),
            (2, body) => kind.decode(&body).map(|(token, later)| (token, Some(later)))?,
            (version, _) => return Err(TextError::UnknownVersion(kind, version)),
        };
        token.later_root = later_root;
        if token.addresses.len() > limits::TOKEN_ADDRESSES_MAX { Err(TextError::Garbled(kind)) } else { Ok(token) }
    }
}

impl FromStr for Token {
    type Err = TextError;
    fn from_str(text: &str) -> Result<Self, TextError> {
        Self::read(TEXT, text)
    }
}

/// The domain's secrets, which a client receives when it enrolls.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// All generations, oldest first.
    pub generations: Vec<Generation>,
    /// The domain's index keys.
    pub index: IndexKeys,
    /// Extension fields.
    pub more: Extensions,
}

/// Policy constraints from a token's creator. They are inside the welcome, so orchestrators cannot alter them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyTerms {
    /// The tags of the token's clients.
    pub tags: Vec<String>,
    /// The version of the policy index, if there is one. The client refuses older versions.
    pub floor: Option<Version>,
}

impl Welcome {
    /// The extension that has `PolicyTerms`.
    const POLICY: u32 = 2;

    /// A copy that carries these policy terms.
    pub fn with_terms(&self, terms: &PolicyTerms) -> Self {
        let mut welcome = self.clone();
        welcome.more.set(Self::POLICY, terms);
        welcome
    }

    /// Removes and returns the policy terms, if there are any.
    pub fn take_terms(&mut self) -> Option<PolicyTerms> {
        let terms = self.more.read("welcome", Self::POLICY).ok().flatten();
        self.more.remove(Self::POLICY);
        terms
    }

    /// The number of the newest generation.
    pub fn newest_generation(&self) -> u32 {
        self.generations.last().map_or(0, |newest| newest.number)
    }

    /// Adds the missing generations. An existing number keeps its secret.
    pub fn add_generations(&mut self, others: &[Generation]) {
        keys::add_missing(&mut self.generations, others, |generation| generation.number);
    }

    /// Adds the missing generations and index keys.
    pub fn add_missing(&mut self, other: &Self) {
        self.add_generations(&other.generations);
        self.index.add_missing(&other.index);
    }
}

impl Drop for Welcome {
    fn drop(&mut self) {
        self.generations.iter_mut().for_each(|generation| generation.secret.zeroize());
    }
}

impl std::fmt::Debug for Welcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Welcome({} generations)", self.generations.len())
    }
}
