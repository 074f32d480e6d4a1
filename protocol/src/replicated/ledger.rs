//! The ledger's contents as a sequence of items, from which a lost ledger is rebuilt.
//!
//! Invariant: items are only ever appended to, like commands. Put into an empty ledger in
//! the order in which they were written, they make one that knows the same clients and
//! snapshots, in a later incarnation.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::sign::{self, Context, Signed, Signer},
    format::keys::KeeperKey,
    ids::{ClientId, ClusterId, DomainId, Hash, LeaseId, PublicKey, RepositoryId},
    names::ObjectName,
    replicated::{Custody, Enrollment, Mark, NewSegment, SnapshotRecord, Suspect, Tenure},
    time::UnixMillis,
};

/// One piece of a ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Item {
    /// A client. What else is about it comes later.
    Client {
        /// Its enrollment.
        enrollment: Enrollment,
        /// Whether it has opened its token's welcome.
        welcomed: bool,
        /// What shows which chunks its snapshots need.
        keepers: Vec<KeeperKey>,
    },
    /// A decided snapshot. Those of one client in one repository come in order.
    Snapshot(SnapshotRecord),
    /// A lease that was open, or ended without a commit since the last one.
    Left {
        /// Whose.
        client: ClientId,
        /// Where.
        repository: RepositoryId,
        /// Which.
        lease: LeaseId,
    },
    /// A client's own index segment that no published one replaces.
    Own {
        /// Where it lies.
        repository: RepositoryId,
        /// In whose domain.
        domain: DomainId,
        /// Whose.
        client: ClientId,
        /// Its name.
        name: ObjectName,
    },
    /// A published index segment.
    Published {
        /// Where it lies.
        repository: RepositoryId,
        /// In whose domain.
        domain: DomainId,
        /// Who may use it. None: every member of the domain.
        scope: Option<ClientId>,
        /// Of which publication.
        run: LeaseId,
        /// The segment.
        segment: NewSegment,
    },
    /// Something that is in doubt.
    Suspect {
        /// Where it lies.
        repository: RepositoryId,
        /// In whose domain.
        domain: DomainId,
        /// What, and why.
        doubt: Suspect,
        /// Since which epoch.
        epoch: u64,
        /// Whose own index segment it is, if it waited to be published.
        own: Option<ClientId>,
    },
    /// A lease of which an own segment was lost before it was published.
    Lost {
        /// Where.
        repository: RepositoryId,
        /// In whose domain.
        domain: DomainId,
        /// Whose.
        client: ClientId,
        /// Which.
        lease: LeaseId,
    },
    /// The decided time leapt forward: nothing was decided for long, or a clock was wrong.
    Leap {
        /// What it was.
        from: UnixMillis,
        /// What it was then.
        to: UnixMillis,
    },
    /// The decided time was ahead of the clocks.
    Reading {
        /// What it was.
        decided: UnixMillis,
        /// What they showed.
        clock: UnixMillis,
    },
    /// Keys that a client has had, the first ones first. Level 3.
    Tenure(ClientId, Tenure),
    /// Who can open a client's backups. Level 3.
    Custody(ClientId, Custody),
    /// The mark of a snapshot that was named before. Level 5.
    Mark {
        /// Its client.
        client: ClientId,
        /// Its repository.
        repository: RepositoryId,
        /// Its sequence number.
        sequence: u64,
        /// The mark.
        mark: Mark,
    },
    /// A domain from which data may have been deleted. Level 5.
    Pruned {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// Whether its packs have to be indexed again.
        reindex: bool,
    },
}

impl Item {
    pub(super) fn is_about_keys(&self) -> bool {
        matches!(self, Self::Tenure(..) | Self::Custody(..))
    }

    /// Whether it needs level 5.
    pub fn is_about_retention(&self) -> bool {
        matches!(self, Self::Mark { .. } | Self::Pruned { .. })
    }

    /// Whether it needs level 6.
    pub fn is_imported_snapshot(&self) -> bool {
        matches!(self, Self::Snapshot(snapshot) if snapshot.imported().is_some())
    }
}

/// A backup of the ledger that a storage took.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerBackup {
    /// When, by the clock of who wrote it.
    pub at: UnixMillis,
    /// Up to which entry of the log.
    pub applied: u64,
    /// How many clients are in it.
    pub clients: u64,
    /// How many snapshots.
    pub snapshots: u64,
}

/// The root's word that a lost ledger begins again, and with what.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter {
    /// Of which cluster.
    pub cluster: ClusterId,
    /// Its new incarnation: higher than any that there was.
    pub incarnation: u32,
    /// How many items it begins with.
    pub items: u64,
    /// What `digest` comes to after the last of them.
    pub digest: Hash,
    /// What later programs add.
    pub more: Extensions,
}

impl Charter {
    const WHAT: &str = "charter";

    /// Signs it with the root's key.
    pub fn sign(&self, root: &Signer) -> Signed {
        Signed::new(root, sign::CHARTER, codec::encode(self))
    }

    /// Reads one that this root signed for this cluster.
    pub fn open(signed: &Signed, cluster: &ClusterId, root: &PublicKey) -> Result<Self, DecodeError> {
        let charter: Self = open(Self::WHAT, sign::CHARTER, signed, root)?;
        charter.more.understood(Self::WHAT, &[])?;
        of_cluster(Self::WHAT, &charter.cluster, cluster).map(|()| charter)
    }
}

/// The root's word for what time it is: with it, a decided time that is ahead of the clocks
/// is set back to them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeCheck {
    /// Of which cluster.
    pub cluster: ClusterId,
    /// What the operator's own clock shows. It counts while the orchestrators' clocks show the
    /// same, so it cannot be used again later.
    pub now: UnixMillis,
    /// What later programs add.
    pub more: Extensions,
}

impl TimeCheck {
    const WHAT: &str = "signed time statement";

    /// Signs it with the root's key.
    pub fn sign(&self, root: &Signer) -> Signed {
        Signed::new(root, sign::TIME, codec::encode(self))
    }

    /// Reads one that this root signed for this cluster.
    pub fn open(signed: &Signed, cluster: &ClusterId, root: &PublicKey) -> Result<Self, DecodeError> {
        let check: Self = open(Self::WHAT, sign::TIME, signed, root)?;
        check.more.understood(Self::WHAT, &[])?;
        of_cluster(Self::WHAT, &check.cluster, cluster).map(|()| check)
    }
}

/// Reads what this root signed.
fn open<T: DeserializeOwned>(
    what: &'static str,
    context: Context,
    signed: &Signed,
    root: &PublicKey,
) -> Result<T, DecodeError> {
    if signed.author != *root {
        return Err(DecodeError::Forged { what, reason: "it was not signed by the root key" });
    }
    signed.open(what, context)
}

fn of_cluster(what: &'static str, named: &ClusterId, cluster: &ClusterId) -> Result<(), DecodeError> {
    if named == cluster {
        return Ok(());
    }
    Err(DecodeError::Forged { what, reason: "it was signed for another cluster" })
}

/// The digest before the first item.
pub const EMPTY_DIGEST: Hash = Hash([0; 32]);

/// The digest after one more item: BLAKE3 of the one before and the item's bytes.
pub fn digest(before: &Hash, item: &Item) -> Hash {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&before.0).update(&codec::encode(item));
    Hash(*hasher.finalize().as_bytes())
}
