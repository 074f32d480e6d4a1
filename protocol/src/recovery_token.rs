//! Recovery tokens: an admin's approval to use a client's backups without its recovery kit.
//!
//! A recovery token has the same form as an enrollment token. Its key signs in place of the kit.
//!
//! Invariant: the token decrypts nothing by itself. Its welcome opens only with the domain's first secret, which is in
//! every key ring. A ring that opens the welcome was therefore made by a member of the domain, not by an orchestrator.

use std::str::FromStr;

use zeroize::Zeroizing;

use crate::{
    codec::{
        self, DecodeError,
        text::{TextError, TextFormat},
    },
    crypto::sign::{self, Signed},
    ids::DomainId,
    record::{RecoveryTerms, TokenTerms},
    replicated::KitProof,
    token::{Token, Welcome},
};

/// The text form of a recovery token.
pub const TEXT: TextFormat = TextFormat { what: "recovery token", prefix: "nuthatch-recovery-token-" };
const WHAT: &str = "welcome";

/// A recovery token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryToken(pub Token);

impl RecoveryToken {
    /// Proves possession of the token on the connection whose `wire::KIT_EXPORTER` yields `exporter`.
    pub fn proof(&self, exporter: [u8; 32]) -> Signed {
        Signed::new(&self.0.signer(), sign::KIT_PROOF, codec::encode(&KitProof { client: [0; 4], exporter }))
    }

    /// Encrypts a domain's secrets for somebody who has both this token and a key ring of that domain.
    pub fn encrypt_welcome(
        &self,
        recovery: &RecoveryTerms,
        domain: &DomainId,
        secrets: &Welcome,
    ) -> Result<Vec<u8>, DecodeError> {
        Ok(self.0.encrypt_welcome(&*members_secret(recovery, secrets)?, domain, secrets))
    }

    /// Decrypts the welcome with the secrets of a key ring. Success also authenticates the domain and the
    /// `RecoveryTerms` in `terms`.
    pub fn decrypt_welcome(&self, terms: &TokenTerms, known: &Welcome) -> Result<Welcome, DecodeError> {
        let recovery = terms.recovery.ok_or_else(|| malformed("its token is not a recovery token"))?;
        self.0.decrypt_welcome(&*members_secret(&recovery, known)?, &terms.domain, &terms.welcome)
    }

    /// The string to hand over.
    pub fn to_text(&self) -> String {
        self.0.write(TEXT)
    }
}

impl FromStr for RecoveryToken {
    type Err = TextError;
    fn from_str(text: &str) -> Result<Self, TextError> {
        Token::read(TEXT, text).map(Self)
    }
}

/// Derives the value that replaces an enrollment secret for a recovery token. It depends on the domain's first secret,
/// so only a holder of a key ring can compute it, and on the terms, so that they cannot be altered.
fn members_secret(recovery: &RecoveryTerms, secrets: &Welcome) -> Result<Zeroizing<[u8; 32]>, DecodeError> {
    let first = secrets.generations.first().ok_or_else(|| malformed("the domain's first secret is missing"))?;
    let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 recovery welcome");
    hasher.update(&first.secret).update(&codec::encode(recovery));
    Ok(Zeroizing::new(*hasher.finalize().as_bytes()))
}

fn malformed(reason: &str) -> DecodeError {
    DecodeError::Malformed { what: WHAT, reason: reason.into() }
}
