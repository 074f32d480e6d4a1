//! The terms of a token.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    ids::{DomainId, TokenId},
    time::UnixMillis,
};

/// What a token is good for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenTerms {
    /// The token's public key: who redeems it signs with the private one.
    pub token: TokenId,
    /// For people.
    pub name: String,
    /// How many different clients may redeem it.
    pub uses: u32,
    /// When it ends, by the decided time of the log.
    pub expires: UnixMillis,
    /// Which domain its clients join.
    pub domain: DomainId,
    /// Tags that its clients get, for policies.
    pub tags: Vec<String>,
    /// The domain's secrets, sealed under the token's box key and the release value.
    pub welcome: Vec<u8>,
    /// Room to grow.
    pub more: Extensions,
}
