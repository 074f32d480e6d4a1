//! Record subjects, which identify the thing that a record describes.
//!
//! Invariant: a subject is its kind's number and an id, and ordered by them, so that programs of all
//! versions list records in the same order.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::SecretId;
use crate::{
    codec::{self, blob::Blob},
    ids::{ClientId, DomainId, Hash, NodeId, OrderId, PublicKey, RepositoryId, TokenId},
    limits,
    replicated::audit::AccessChange,
};

/// The thing that a record describes. Each subject has one winning record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "(u32, Blob)", try_from = "(u32, Blob)")]
pub enum Subject {
    /// The cluster's admins and orchestrators.
    Keyset,
    /// A dedup domain.
    Domain(DomainId),
    /// A repository's storage.
    Storage(RepositoryId),
    /// A token's terms.
    Token(TokenId),
    /// A domain's secrets, for one member.
    MemberSecrets(ClientId),
    /// A domain's secrets, for admins.
    AdminSecrets(DomainId),
    /// The index of all policies.
    Policies,
    /// One policy.
    Policy(Hash),
    /// An alert target.
    Target(Hash),
    /// The role of a person who is not an admin.
    Person(PublicKey),
    /// The name that an admin has given to a client.
    ClientName(ClientId),
    /// The silence of a client's alerts.
    Silence(ClientId),
    /// The imported snapshots of a client to which retention applies.
    AcceptedImports(ClientId),
    /// The release of a client's holds.
    ReleasedHolds(ClientId),
    /// The last export of escrowed keys.
    EscrowExport,
    /// The permanent revocation of a client.
    ClientRevocation(ClientId),
    /// The permanent revocation of a token.
    TokenRevocation(TokenId),
    /// A secret that orchestrators share.
    Secret(SecretId),
    /// An orchestrator's current addresses.
    Address(NodeId),
    /// A one-time instruction to clients.
    Order(OrderId),
    /// The admission of a reader of this client's snapshots. It occurs only in the audit trail.
    Reader(ClientId),
    /// A change in who can read this client's snapshots. It occurs only in the audit trail.
    Access(ClientId, AccessChange),
    /// A record that only newer programs understand.
    Unknown {
        /// Its kind's number: none of those above.
        kind: u32,
        /// The id within that kind.
        id: SubjectId,
    },
}

/// The keys that may sign a kind of record. They follow from the kind's number, even for unknown kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedAuthors {
    /// The root alone.
    Root,
    /// Admins.
    Admins,
    /// Admins and orchestrators.
    Orchestrators,
    /// The orchestrator whose id the subject is.
    Itself,
    /// Nobody: record sets refuse this kind.
    Nobody,
}

/// The id in a subject: at most `limits::SUBJECT_BYTES_MAX` bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubjectId {
    /// Padded with zeros. This field comes first, so that ids sort by their bytes.
    bytes: [u8; limits::SUBJECT_BYTES_MAX],
    len: u8,
}

impl SubjectId {
    /// Returns `None` if the id is longer than `limits::SUBJECT_BYTES_MAX`.
    pub fn new(id: &[u8]) -> Option<Self> {
        let mut bytes = [0; limits::SUBJECT_BYTES_MAX];
        bytes.get_mut(..id.len())?.copy_from_slice(id);
        Some(Self { bytes, len: u8::try_from(id.len()).ok()? })
    }

    /// Its bytes.
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    fn of(id: &[u8]) -> Self {
        Self::new(id).unwrap_or_else(|| unreachable!("no id that this program knows is that long"))
    }
}

impl std::fmt::Debug for SubjectId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(self.as_slice()))
    }
}

impl Subject {
    /// The number of its kind, and its id.
    pub fn parts(&self) -> (u32, SubjectId) {
        match self {
            Self::Keyset => (0, SubjectId::of(&[])),
            Self::Domain(id) => (64, SubjectId::of(&id.0)),
            Self::Storage(id) => (65, SubjectId::of(&id.0)),
            Self::Token(id) => (66, SubjectId::of(&id.0)),
            Self::MemberSecrets(id) => (67, SubjectId::of(&id.0)),
            Self::AdminSecrets(id) => (68, SubjectId::of(&id.0)),
            Self::Policies => (72, SubjectId::of(&[])),
            Self::Policy(id) => (73, SubjectId::of(&id.0)),
            Self::Target(id) => (74, SubjectId::of(&id.0)),
            Self::Person(id) => (75, SubjectId::of(&id.0)),
            Self::ClientName(id) => (90, SubjectId::of(&id.0)),
            Self::Silence(id) => (91, SubjectId::of(&id.0)),
            Self::AcceptedImports(id) => (92, SubjectId::of(&id.0)),
            Self::ReleasedHolds(id) => (93, SubjectId::of(&id.0)),
            Self::EscrowExport => (100, SubjectId::of(&[])),
            Self::ClientRevocation(id) => (128, SubjectId::of(&id.0)),
            Self::TokenRevocation(id) => (130, SubjectId::of(&id.0)),
            Self::Secret(id) => (160, SubjectId::of(&id.to_bytes())),
            Self::Address(id) => (192, SubjectId::of(&id.0)),
            Self::Order(id) => (240, SubjectId::of(&id.0)),
            Self::Reader(id) => (241, SubjectId::of(&id.0)),
            Self::Access(id, change) => (242, SubjectId::of(&codec::encode(&(id, change)))),
            Self::Unknown { kind, id } => (*kind, *id),
        }
    }

    /// The keys that may sign records with this subject.
    pub fn authors(&self) -> AllowedAuthors {
        match self.parts().0 {
            0..64 => AllowedAuthors::Root,
            64..160 => AllowedAuthors::Admins,
            160..192 => AllowedAuthors::Orchestrators,
            192..224 => AllowedAuthors::Itself,
            _ => AllowedAuthors::Nobody,
        }
    }
}

impl From<Subject> for (u32, Blob) {
    fn from(subject: Subject) -> Self {
        let (kind, id) = subject.parts();
        (kind, Blob(id.as_slice().to_vec()))
    }
}

impl TryFrom<(u32, Blob)> for Subject {
    type Error = &'static str;

    fn try_from((kind, Blob(id)): (u32, Blob)) -> Result<Self, Self::Error> {
        const WRONG: &str = "a subject has an id of the wrong length";
        fn whole<const LEN: usize>(id: &[u8]) -> Result<[u8; LEN], &'static str> {
            id.try_into().map_err(|_| WRONG)
        }
        Ok(match kind {
            0 => whole(&id).map(|[]| Self::Keyset)?,
            64 => Self::Domain(DomainId(whole(&id)?)),
            65 => Self::Storage(RepositoryId(whole(&id)?)),
            66 => Self::Token(TokenId(whole(&id)?)),
            67 => Self::MemberSecrets(ClientId(whole(&id)?)),
            68 => Self::AdminSecrets(DomainId(whole(&id)?)),
            72 => whole(&id).map(|[]| Self::Policies)?,
            73 => Self::Policy(Hash(whole(&id)?)),
            74 => Self::Target(Hash(whole(&id)?)),
            75 => Self::Person(PublicKey(whole(&id)?)),
            90 => Self::ClientName(ClientId(whole(&id)?)),
            91 => Self::Silence(ClientId(whole(&id)?)),
            92 => Self::AcceptedImports(ClientId(whole(&id)?)),
            93 => Self::ReleasedHolds(ClientId(whole(&id)?)),
            100 => whole(&id).map(|[]| Self::EscrowExport)?,
            128 => Self::ClientRevocation(ClientId(whole(&id)?)),
            130 => Self::TokenRevocation(TokenId(whole(&id)?)),
            160 => match whole(&id).ok().and_then(SecretId::from_bytes) {
                Some(secret) => Self::Secret(secret),
                None => Self::Unknown { kind, id: SubjectId::new(&id).ok_or(WRONG)? },
            },
            192 => Self::Address(NodeId(whole(&id)?)),
            240 => Self::Order(OrderId(whole(&id)?)),
            241 => Self::Reader(ClientId(whole(&id)?)),
            242 => match codec::decode("subject", &id) {
                Ok((client, change)) => Self::Access(client, change),
                Err(_) => Self::Unknown { kind, id: SubjectId::new(&id).ok_or(WRONG)? },
            },
            _ => Self::Unknown { kind, id: SubjectId::new(&id).ok_or(WRONG)? },
        })
    }
}

impl Ord for Subject {
    fn cmp(&self, other: &Self) -> Ordering {
        self.parts().cmp(&other.parts())
    }
}

impl PartialOrd for Subject {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
