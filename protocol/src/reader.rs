//! Readers: TLS keys that may download a client's snapshots, because its recovery kit or a recovery token admits them.
//!
//! Invariant: a kit or token always admits the same key, so repeated commands need no new admission.

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{
    codec::{self, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    format::kit::Kit,
    ids::{ClientId, ClusterId, PublicKey},
    recovery_token::RecoveryToken,
};

/// A request to admit a reader, signed by the client's recovery kit or by a recovery token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The cluster for which it is meant.
    pub cluster: ClusterId,
    /// The client whose snapshots are read.
    pub client: ClientId,
    /// The number of the client's current key certificate.
    pub certificate: u64,
    /// The reader's TLS key.
    pub reader: PublicKey,
    /// Extension fields.
    pub more: Extensions,
}

/// The secret that admits a reader.
#[derive(Debug, Clone)]
pub enum ReaderCredential {
    /// The client's current recovery kit.
    Kit(Kit),
    /// An admin's recovery token for the client.
    Token(RecoveryToken),
}

impl ReaderCredential {
    /// The seed of the reader's TLS key.
    pub fn tls_seed(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(match self {
            Self::Kit(kit) => blake3::derive_key("nuthatch v2 kit reader key", &kit.0),
            Self::Token(token) => blake3::derive_key("nuthatch v2 token reader key", &token.0.secret),
        })
    }

    /// Signs the admission of that key, for a client whose current key certificate has this number.
    pub fn admit(&self, cluster: ClusterId, client: ClientId, certificate: u64) -> Signed {
        let reader = Signer::from_seed(&self.tls_seed()).public();
        let admission = Admission { cluster, client, certificate, reader, more: Extensions::default() };
        match self {
            Self::Kit(kit) => kit.sign(sign::ADMISSION, &admission),
            Self::Token(token) => Signed::new(&token.0.signer(), sign::ADMISSION, codec::encode(&admission)),
        }
    }
}
