//! Converging records: configuration that a person has signed, and that spreads by gossip.
//!
//! A record's signed head holds its subject, its version and the hash of its body. A node stores and forwards records
//! with unknown subjects, and otherwise ignores them.
//!
//! Invariant: a record is stored and compared as the exact bytes that its author signed. Among the authors that the
//! newest keyset authorizes, a subject's winner is chosen by version, then author, then hash, never by a clock.

pub mod reconcile;

mod client_name;
mod client_settings;
mod domain;
mod domain_secrets;
mod escrow_export;
mod keyset;
mod location;
mod order;
mod payload;
mod person;
mod person_claim;
mod policy;
mod public_address;
mod root;
mod secret;
mod storage;
mod subject;
mod target;
mod token;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::{
    client_name::ClientName,
    client_settings::{AcceptedImports, ReleasedHolds, Silence},
    domain::{Chunker, Codec, Domain, Trust},
    domain_secrets::{AdminSecrets, MemberSecrets},
    escrow_export::EscrowExport,
    keyset::{Admin, Keyset, NodeAddress, Orchestrator, is_address},
    location::{Location, LocationSettings, Slot},
    order::{Order, RestoreSource, Task},
    payload::{Lockout, Payload, Revocation},
    person::{Person, Role, ServedPage},
    person_claim::PersonClaim,
    policy::{Layer, Policy, PolicyIndex, Selector, Setting, Value},
    public_address::{Route, TunnelUrl},
    root::NextRoot,
    secret::{Committed, SecretId, SharedSecret},
    storage::{Storage, StorageCredential, StorageFlag},
    subject::{AllowedAuthors, Subject, SubjectId},
    target::{Channel, Matcher, Target},
    token::{RecoveryTerms, Revoked, TokenTerms},
};
use crate::{
    codec::{self, DecodeError, blob::Blob, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    ids::{ClusterId, Hash, PublicKey},
    limits,
};

const WHAT: &str = "record";

/// Orders the records of one subject, by keyset and then by counter. Anything signed with a stolen key can therefore be
/// superseded under the keyset that removes the key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The number of the keyset under which it was signed or, for a keyset, its own number.
    pub keyset: u64,
    /// Counts the versions under that keyset. 0 in a keyset.
    pub counter: u64,
}

impl Version {
    /// The first one under a keyset.
    pub const fn first(keyset: u64) -> Self {
        Self { keyset, counter: 0 }
    }

    /// The next version under `keyset`. Returns `None` if that keyset is older or the counter overflows.
    pub fn next(self, keyset: u64) -> Option<Self> {
        match self.keyset.cmp(&keyset) {
            std::cmp::Ordering::Less => Some(Self::first(keyset)),
            std::cmp::Ordering::Equal => Some(Self { keyset, counter: self.counter.checked_add(1)? }),
            std::cmp::Ordering::Greater => None,
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.keyset, self.counter)
    }
}

/// The signed part of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHead {
    /// The cluster for which it is meant.
    pub cluster: ClusterId,
    /// The record's subject.
    pub subject: Subject,
    /// Higher replaces lower.
    pub version: Version,
    /// BLAKE3 of the body.
    pub body: Hash,
    /// Extension fields.
    pub more: Extensions,
}

/// A record as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRecord {
    /// A `RecordHead`.
    pub head: Signed,
    /// The encoded `Payload`.
    pub body: Blob,
}

impl SignedRecord {
    /// The hash that identifies the record.
    pub fn hash(&self) -> Hash {
        self.head.hash()
    }

    /// The subject in the head, without any verification.
    pub fn unverified_subject(&self) -> Option<Subject> {
        codec::decode(WHAT, &self.head.body).ok().map(|head: RecordHead| head.subject)
    }

    /// The name of the author's key, followed by the person whom the head names. It verifies no signature.
    pub fn author_name(&self, key_name: String) -> String {
        let extensions = codec::decode::<RecordHead>(WHAT, &self.head.body).map(|head| head.more).unwrap_or_default();
        PersonClaim::author_name(key_name, &self.head.author, &extensions)
    }

    /// An upper bound on its encoded size.
    pub fn len_max(&self) -> usize {
        // Author, signature, and two lengths.
        const REST: usize = 32 + 64 + 2 * 5;
        self.head.body.len() + self.body.0.len() + REST
    }
}

/// A record whose signature was checked, beside the bytes that were signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    signed: SignedRecord,
    hash: Hash,
    head: RecordHead,
    payload: Payload,
}

impl Record {
    /// Signs a record.
    pub fn sign(signer: &Signer, cluster: ClusterId, version: Version, payload: Payload) -> Self {
        Self::sign_with(signer, cluster, version, payload, Extensions::default())
    }

    /// Signs a record whose head has extensions.
    pub fn sign_with(
        signer: &Signer,
        cluster: ClusterId,
        version: Version,
        payload: Payload,
        more: Extensions,
    ) -> Self {
        let subject = payload.subject();
        let body = payload.encode();
        let head = RecordHead { cluster, subject, version, body: Hash::of(&body), more };
        Self::sign_head(signer, head, Blob(body), payload)
    }

    /// Signs the same contents with another key and version, preserving fields that this program does not know.
    pub fn sign_again(&self, signer: &Signer, version: Version) -> Self {
        let head = RecordHead { version, ..self.head.clone() };
        Self::sign_head(signer, head, self.signed.body.clone(), self.payload.clone())
    }

    fn sign_head(signer: &Signer, head: RecordHead, body: Blob, payload: Payload) -> Self {
        let signed = SignedRecord { head: Signed::new(signer, sign::RECORD, codec::encode(&head)), body };
        Self { hash: signed.hash(), signed, head, payload }
    }

    /// Checks form, size, signature and cluster. It does not check that the keyset authorizes the author.
    pub fn verify(signed: SignedRecord, cluster: &ClusterId) -> Result<Self, DecodeError> {
        let head = signed.head.body.len();
        let body = signed.body.0.len();
        if head > limits::RECORD_HEAD_BYTES_MAX || body > limits::RECORD_BYTES_MAX {
            return Err(DecodeError::Malformed { what: WHAT, reason: format!("{head} and {body} bytes long") });
        }
        signed.head.verify(WHAT, sign::RECORD)?;
        Self::decode_trusted(signed, cluster)
    }

    /// Decodes a record without the costly signature check. Use it only for a record that was verified before and kept
    /// in trusted storage, or whose hash a verified record names.
    pub fn decode_trusted(signed: SignedRecord, cluster: &ClusterId) -> Result<Self, DecodeError> {
        let forged = |reason| DecodeError::Forged { what: WHAT, reason };
        let head: RecordHead = codec::decode(WHAT, &signed.head.body)?;
        if head.cluster != *cluster {
            return Err(forged("it was signed for another cluster"));
        }
        if head.body != Hash::of(&signed.body.0) {
            return Err(forged("its body does not match the signed hash"));
        }
        // An unknown critical extension makes the payload opaque.
        let payload = match head.more.check_critical(WHAT, &[]) {
            Ok(()) => Payload::decode(head.subject, &signed.body.0)?,
            Err(_) => Payload::Unknown(head.subject, signed.body.clone()),
        };
        Ok(Self { hash: signed.hash(), signed, head, payload })
    }

    /// The record's subject.
    pub fn subject(&self) -> Subject {
        self.head.subject
    }
    /// The subject and author. A record set keeps one record for each such pair.
    pub fn subject_and_author(&self) -> (Subject, PublicKey) {
        (self.subject(), *self.author())
    }
    /// The key that signed it.
    pub fn author(&self) -> &PublicKey {
        &self.signed.head.author
    }
    /// Its version.
    pub fn version(&self) -> Version {
        self.head.version
    }
    /// The hash that identifies the record.
    pub fn hash(&self) -> &Hash {
        &self.hash
    }
    /// The decoded body.
    pub fn payload(&self) -> &Payload {
        &self.payload
    }
    /// The bytes as they are stored and sent.
    pub fn signed(&self) -> &SignedRecord {
        &self.signed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_follow_each_other() {
        let first = Version::first(3);
        let last = Version { keyset: 3, counter: u64::MAX };
        assert_eq!(Version::default().next(3), Some(first));
        assert_eq!(first.next(3), Some(Version { keyset: 3, counter: 1 }));
        assert_eq!([last.next(3), first.next(2)], [None, None]);
        assert!(last.next(4).is_some_and(|next| next > last));
        assert_eq!(last.next(4).map(|next| next.to_string()).as_deref(), Some("4.0"));
    }
}
