//! Calls for joining a cluster: orchestrators by adoption, and clients with a token.

use serde::{Deserialize, Serialize};

use crate::{
    crypto::sign::Signed,
    ids::{EncryptionKey, Hash, PublicKey, TokenId},
    record::{SignedRecord, TokenTerms},
};

/// The first call on a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The caller's program and version, for people.
    pub agent: String,
}

/// The callee's identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The callee's program and version, for people.
    pub agent: String,
    /// The details that a keyset needs to list it.
    pub card: NodeCard,
    /// The newest keyset it knows. None until it is adopted.
    pub keyset: Option<SignedRecord>,
    /// The node's proof that it knows its adoption code (`crypto::adoption`).
    pub proof: Hash,
}

/// The details that a keyset needs to list a node. Its TLS key comes from the connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCard {
    /// The key to which secrets are encrypted for it.
    pub sealing: EncryptionKey,
    /// Its voter id.
    pub voter: u64,
}

/// Makes a node an orchestrator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopt {
    /// The keyset, signed by the root, that names the node.
    pub keyset: SignedRecord,
    /// The root's public key: from now on the node's cluster is the one of this key.
    pub root: PublicKey,
    /// The caller's proof that it knows the adoption code. A node that is already in this cluster ignores it.
    pub proof: Hash,
}

/// Redeems a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redeem {
    /// A `replicated::Redemption`, signed by the token's key.
    pub redemption: Signed,
}

/// Asks for a token's enrollment secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetEnrollmentSecret {
    /// The token.
    pub token: TokenId,
}

/// The server-held secret that, together with the token, decrypts the token's welcome.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentSecret {
    /// The enrollment secret: 32 random bytes.
    pub value: [u8; 32],
    /// The token's terms, which contain the encrypted welcome.
    pub terms: TokenTerms,
}

impl std::fmt::Debug for EnrollmentSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "EnrollmentSecret({:?}, ..)", self.terms.token)
    }
}

/// Confirms that the caller has decrypted its welcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledge {
    /// The token.
    pub token: TokenId,
}
