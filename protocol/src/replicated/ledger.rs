//! The ledger's contents as a sequence of items, from which a lost ledger is rebuilt.
//!
//! Invariant: variants are only ever appended, as for commands. Importing the items in order into an empty ledger
//! restores the same clients and snapshots, in a later incarnation.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::sign::{self, SignatureContext, Signed, Signer},
    format::keys::KeeperKey,
    ids::{ClientId, ClusterId, DomainId, Hash, LeaseId, PublicKey, RepositoryId},
    names::ObjectName,
    replicated::{Custody, Disposition, Enrollment, Floor, NewSegment, SeriesSummary, SnapshotRecord, Suspect, Tenure},
    time::UnixMillis,
};

/// One piece of a ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Item {
    /// A client. It precedes all other items about that client.
    Client {
        /// Its enrollment.
        enrollment: Enrollment,
        /// Whether it has opened its token's welcome.
        welcomed: bool,
        /// Its keeper keys.
        keepers: Vec<KeeperKey>,
    },
    /// A committed snapshot. Those of one client in one repository come in order.
    Snapshot(SnapshotRecord),
    /// A lease that was open, or ended without a commit since the last one.
    Left {
        /// The client.
        client: ClientId,
        /// The repository.
        repository: RepositoryId,
        /// The lease.
        lease: LeaseId,
    },
    /// A client's own index segment that no published one replaces.
    Own {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// The client.
        client: ClientId,
        /// Its name.
        name: ObjectName,
    },
    /// A published index segment.
    Published {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// The only client that may use it, or `None` for all members of the domain.
        scope: Option<ClientId>,
        /// The publication that it belongs to.
        run: LeaseId,
        /// The segment.
        segment: NewSegment,
    },
    /// A suspect object.
    Suspect {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// The object, and whether it is missing or damaged.
        suspect: Suspect,
        /// The epoch in which it became suspect.
        epoch: u64,
        /// The owner, if the published index may lack the object's contents.
        own: Option<ClientId>,
    },
    /// A lease of which an own segment was lost before it was published.
    Lost {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// The client.
        client: ClientId,
        /// The lease.
        lease: LeaseId,
    },
    /// The cluster time jumped forward, because the log was idle for long or a clock was wrong.
    Leap {
        /// The cluster time before.
        from: UnixMillis,
        /// The cluster time afterwards.
        to: UnixMillis,
    },
    /// The cluster time was ahead of the clocks.
    Reading {
        /// The cluster time.
        decided: UnixMillis,
        /// The time on the clocks.
        clock: UnixMillis,
    },
    /// An entry of a client's key history. They come oldest first.
    Tenure(ClientId, Tenure),
    /// The state of a client's recovery kit and escrow.
    Custody(ClientId, Custody),
    /// The disposition of a snapshot that was named before.
    Disposition {
        /// Its client.
        client: ClientId,
        /// Its repository.
        repository: RepositoryId,
        /// Its sequence number.
        sequence: u64,
        /// The disposition.
        disposition: Disposition,
    },
    /// A domain from which data may have been deleted.
    Pruned {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// Whether its packs have to be indexed again.
        reindex: bool,
    },
    /// The floor of a chain whose snapshots were named before.
    Floor {
        /// The client.
        client: ClientId,
        /// The repository.
        repository: RepositoryId,
        /// The floor.
        floor: Floor,
    },
    /// The summary of a series in such a chain.
    Summary {
        /// The client.
        client: ClientId,
        /// The repository.
        repository: RepositoryId,
        /// The summary.
        summary: SeriesSummary,
    },
    /// A client whose retention pauses after the rebuild, because of a recovery, a share or clones.
    Recovered(ClientId),
}

/// A ledger backup that was written to a storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerBackup {
    /// The time of the ledger backup, by the clock of the orchestrator that wrote it.
    pub at: UnixMillis,
    /// The index of the last log entry that it includes.
    pub applied: u64,
    /// The number of clients.
    pub clients: u64,
    /// The number of snapshots.
    pub snapshots: u64,
}

/// The root's authorization to rebuild a lost ledger from a specific sequence of items.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its new incarnation: higher than any that there was.
    pub incarnation: u32,
    /// The number of items.
    pub items: u64,
    /// The value of `digest` after the last item.
    pub digest: Hash,
    /// Extension fields.
    pub more: Extensions,
}

impl Charter {
    const WHAT: &str = "charter";

    /// Signs it with the root's key.
    pub fn sign(&self, root: &Signer) -> Signed {
        Signed::new(root, sign::CHARTER, codec::encode(self))
    }

    /// Decodes a charter, and checks that `root` has signed it for this cluster.
    pub fn verify(signed: &Signed, cluster: &ClusterId, root: &PublicKey) -> Result<Self, DecodeError> {
        let charter: Self = verify_root_signed(Self::WHAT, sign::CHARTER, signed, root)?;
        charter.more.check_critical(Self::WHAT, &[])?;
        check_cluster(Self::WHAT, &charter.cluster, cluster).map(|()| charter)
    }
}

/// The root's statement of the current time. It authorizes setting back a cluster time that is ahead of the clocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeCheck {
    /// The cluster.
    pub cluster: ClusterId,
    /// The time on the operator's clock. It must match the orchestrators' clocks, which prevents a later replay.
    pub now: UnixMillis,
    /// Extension fields.
    pub more: Extensions,
}

impl TimeCheck {
    const WHAT: &str = "signed time statement";

    /// Signs it with the root's key.
    pub fn sign(&self, root: &Signer) -> Signed {
        Signed::new(root, sign::TIME, codec::encode(self))
    }

    /// Decodes a time statement, and checks that `root` has signed it for this cluster.
    pub fn verify(signed: &Signed, cluster: &ClusterId, root: &PublicKey) -> Result<Self, DecodeError> {
        let check: Self = verify_root_signed(Self::WHAT, sign::TIME, signed, root)?;
        check.more.check_critical(Self::WHAT, &[])?;
        check_cluster(Self::WHAT, &check.cluster, cluster).map(|()| check)
    }
}

/// Checks that `root` has signed a message in this context, and decodes its body.
fn verify_root_signed<T: DeserializeOwned>(
    what: &'static str,
    context: SignatureContext,
    signed: &Signed,
    root: &PublicKey,
) -> Result<T, DecodeError> {
    if signed.author != *root {
        return Err(DecodeError::Forged { what, reason: "it was not signed by the root key" });
    }
    signed.verify_and_decode(what, context)
}

fn check_cluster(what: &'static str, named: &ClusterId, cluster: &ClusterId) -> Result<(), DecodeError> {
    if named == cluster {
        return Ok(());
    }
    Err(DecodeError::Forged { what, reason: "it was signed for another cluster" })
}

/// The digest before the first item.
pub const EMPTY_DIGEST: Hash = Hash([0; 32]);

/// The digest after one more item: BLAKE3 of the one before and the item's bytes.
pub fn extend_digest(before: &Hash, item: &Item) -> Hash {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&before.0).update(&codec::encode(item));
    Hash(*hasher.finalize().as_bytes())
}
