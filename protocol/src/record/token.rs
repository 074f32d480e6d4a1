//! The terms of a token.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    ids::{DomainId, TokenId},
    time::UnixMillis,
};

/// The conditions under which a token enrolls clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenTerms {
    /// The token's public key, which verifies redemptions.
    pub token: TokenId,
    /// The display name.
    pub name: String,
    /// The number of clients that may redeem it.
    pub uses: u32,
    /// The cluster time at which it expires.
    pub expires: UnixMillis,
    /// The domain that its clients join.
    pub domain: DomainId,
    /// Tags that its clients get, for policies.
    pub tags: Vec<String>,
    /// The domain's secrets, encrypted with a key derived from the token and its enrollment secret.
    pub welcome: Vec<u8>,
    /// Extension fields.
    pub more: Extensions,
}
