//! A signer's claim that it acts for a person, as a web service makes it behind an authenticating proxy.
//!
//! Invariant: a claim grants nothing, and is shown only after the name of the key that has signed it.

use serde::{Deserialize, Serialize};

use crate::{codec::extensions::Extensions, ids::PublicKey, limits};

/// The person for whom a key has signed a record or a statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonClaim {
    /// The key that makes the claim. Whoever signs a record again copies its extensions, but does not adopt the claim.
    pub key: PublicKey,
    /// The person's name.
    pub name: String,
}

impl PersonClaim {
    /// The extension of a `RecordHead`, a `DispositionStatement` and a `PruneStatement`.
    const TAG: u32 = 64;

    /// Whether a name can be shown as it is. The ledger applies this rule, so it must never change.
    pub fn is_valid_name(name: &str) -> bool {
        let is_invisible = |char: char| {
            char.is_control()
                || matches!(char, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
        };
        (1..=limits::PERSON_CLAIM_BYTES_MAX).contains(&name.len()) && !name.chars().any(is_invisible)
    }

    /// Extensions that have only this claim.
    pub fn to_extensions(&self) -> Extensions {
        let mut extensions = Extensions::default();
        extensions.set(Self::TAG, self);
        extensions
    }

    /// Adds the person whom `author` has named in `extensions` to its key's name, as in `web for ada@example.org`.
    pub fn author_name(key_name: String, author: &PublicKey, extensions: &Extensions) -> String {
        match extensions.read::<Self>("claim of a person", Self::TAG) {
            Ok(Some(claim)) if claim.key == *author && Self::is_valid_name(&claim.name) => {
                format!("{key_name} for {}", claim.name)
            }
            _ => key_name,
        }
    }
}
