//! Converging records: configuration that a person has signed, and that spreads by gossip.
//!
//! A record is an envelope: a signed head says what it is about and which version it has, and names the
//! body by its hash. Who does not know what a record is about keeps it, passes it on, and works on.
//!
//! Invariant: a record is kept and compared whole, as the bytes its author
//! signed. The winner of a subject is computed among the authors whom the newest
//! keyset admits: higher version, then author, then hash. No clock takes part.

pub mod reconcile;

mod client_name;
mod client_settings;
mod domain;
mod domain_secrets;
mod keyset;
mod order;
mod payload;
mod person;
mod policy;
mod root;
mod secret;
mod storage;
mod subject;
mod target;
mod token;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, blob::Blob, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    ids::{ClusterId, Hash, PublicKey},
    limits,
};

pub use self::{
    client_name::ClientName,
    client_settings::{AcceptedImports, ReleasedHolds, Silence},
    domain::{Chunker, Codec, Domain, Trust},
    domain_secrets::{AdminSecrets, MemberSecrets},
    keyset::{Admin, Keyset, NodeAddress, Orchestrator, is_address},
    order::{Order, RestoreSource, Task},
    payload::{Payload, Revocation},
    person::{Person, Role},
    policy::{Layer, Policy, PolicyIndex, Selector, Setting, Value},
    root::NextRoot,
    secret::{Committed, SecretId, SharedSecret},
    storage::{Storage, StorageCredential, StorageFlag},
    subject::{Authors, Subject, SubjectId},
    target::{Channel, Matcher, Target},
    token::TokenTerms,
};

/// What a record is called in errors.
const WHAT: &str = "record";

/// Which of two records about one thing is newer: that of the later keyset, and under one keyset the
/// higher counter. So whatever a thief signs loses once a keyset shuts him out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The number of the keyset under which it was signed. A keyset's own number.
    pub keyset: u64,
    /// Counts the versions under that keyset. 0 in a keyset.
    pub counter: u64,
}

impl Version {
    /// The first one under a keyset.
    pub const fn first(keyset: u64) -> Self {
        Self { keyset, counter: 0 }
    }

    /// The one that replaces `self` under a keyset. None if nothing does.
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

/// What the author of a record signs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHead {
    /// The cluster for which it is meant.
    pub cluster: ClusterId,
    /// What it is about.
    pub subject: Subject,
    /// Higher replaces lower.
    pub version: Version,
    /// BLAKE3 of the body.
    pub body: Hash,
    /// Room to grow.
    pub more: Extensions,
}

/// A record as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRecord {
    /// A `RecordHead`.
    pub head: Signed,
    /// What it says: a `Payload`.
    pub body: Blob,
}

impl SignedRecord {
    /// What tells it from every other record.
    pub fn hash(&self) -> Hash {
        self.head.hash()
    }

    /// What it says that it is about. Nothing of it is checked.
    pub fn claims(&self) -> Option<Subject> {
        codec::decode(WHAT, &self.head.body).ok().map(|head: RecordHead| head.subject)
    }

    /// How many bytes it takes at most where it is stored or sent.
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
        let (subject, body) = (payload.subject(), payload.encode());
        let head = RecordHead { cluster, subject, version, body: Hash::of(&body), more: Extensions::default() };
        Self::seal(signer, head, Blob(body), payload)
    }

    /// Signs again what another author said: all of it, also what this program does not know.
    pub fn sign_again(&self, signer: &Signer, version: Version) -> Self {
        let head = RecordHead { version, ..self.head.clone() };
        Self::seal(signer, head, self.signed.body.clone(), self.payload.clone())
    }

    fn seal(signer: &Signer, head: RecordHead, body: Blob, payload: Payload) -> Self {
        let signed = SignedRecord { head: Signed::new(signer, sign::RECORD, codec::encode(&head)), body };
        Self { hash: signed.hash(), signed, head, payload }
    }

    /// Checks form, size, signature and cluster. Whether its author may say this
    /// depends on the newest keyset and is not asked here.
    pub fn open(signed: SignedRecord, cluster: &ClusterId) -> Result<Self, DecodeError> {
        let (head, body) = (signed.head.body.len(), signed.body.0.len());
        if head > limits::RECORD_HEAD_BYTES_MAX || body > limits::RECORD_BYTES_MAX {
            return Err(DecodeError::Malformed { what: WHAT, reason: format!("{head} and {body} bytes long") });
        }
        signed.head.verify(WHAT, sign::RECORD)?;
        Self::reopen(signed, cluster)
    }

    /// Opens a record for which something else answers: it was opened before, and has since been where nobody else
    /// writes, or another one names its hash. Its signature, which is what takes the time, is not checked.
    pub fn reopen(signed: SignedRecord, cluster: &ClusterId) -> Result<Self, DecodeError> {
        let forged = |reason| DecodeError::Forged { what: WHAT, reason };
        let head: RecordHead = codec::decode(WHAT, &signed.head.body)?;
        if head.cluster != *cluster {
            return Err(forged("it was signed for another cluster"));
        }
        if head.body != Hash::of(&signed.body.0) {
            return Err(forged("its body does not match the signed hash"));
        }
        // Of a later program, which says that this one must not work without it.
        let payload = match head.more.understood(WHAT, &[]) {
            Ok(()) => Payload::decode(head.subject, &signed.body.0)?,
            Err(_) => Payload::Unknown(head.subject, signed.body.clone()),
        };
        Ok(Self { hash: signed.hash(), signed, head, payload })
    }

    /// What it is about.
    pub fn subject(&self) -> Subject {
        self.head.subject
    }
    /// Where it stands: one record is kept there.
    pub fn place(&self) -> (Subject, PublicKey) {
        (self.subject(), *self.author())
    }
    /// Who signed it.
    pub fn author(&self) -> &PublicKey {
        &self.signed.head.author
    }
    /// Its version.
    pub fn version(&self) -> Version {
        self.head.version
    }
    /// What tells it from every other record.
    pub fn hash(&self) -> &Hash {
        &self.hash
    }
    /// What it says.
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
        let (first, last) = (Version::first(3), Version { keyset: 3, counter: u64::MAX });
        assert_eq!(Version::default().next(3), Some(first));
        assert_eq!(first.next(3), Some(Version { keyset: 3, counter: 1 }));
        assert_eq!([last.next(3), first.next(2)], [None, None]);
        assert!(last.next(4).is_some_and(|next| next > last));
        assert_eq!(last.next(4).map(|next| next.to_string()).as_deref(), Some("4.0"));
    }
}
