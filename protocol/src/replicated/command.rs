//! Commands of the replicated log, and their results.

use serde::{Deserialize, Serialize};

use super::{
    AlertChange, Attest, ClientReport, Clones, Comparison, CopyRequest, CopyStep, Enrollment, Expiry, Extent, Findings,
    Lease, LedgerBackup, Measurement, Presence, PruneStep, Publication, Suspect, ledger::Item,
};
use crate::{
    codec::{self, blob::Blob},
    crypto::sign::Signed,
    failure::Failure,
    format::{commit::CommitFacts, keys::KeeperKey},
    ids::{AttemptId, ClientId, DomainId, Hash, LeaseId, NodeId, RepositoryId, SeriesId, SnapshotId, TokenId},
    limits,
    names::{ObjectKey, ObjectName},
    record::{SignedRecord, Slot},
    time::UnixMillis,
};

/// One log entry: a batch of commands that are committed with one fsync.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The majority time of the orchestrators' clocks, or `None` if they disagree. It advances the cluster time.
    pub at: Option<UnixMillis>,
    /// The commands, in the order in which they are applied.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COMMANDS_PER_ENTRY_MAX }, _, _>")]
    pub commands: Vec<Command>,
}

/// A change to the ledger. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Activates a keyset unless a newer one is active. The keyset determines whose signatures commands accept.
    AdmitKeyset {
        /// The keyset's record, signed by the root.
        keyset: SignedRecord,
    },
    /// Redeems a token.
    RedeemToken {
        /// The token's terms, signed by an admin.
        terms: SignedRecord,
        /// The redemption, signed by the token's own key.
        redemption: Signed,
    },
    /// Grants a lease and closes the client's earlier one in this repository.
    GrantLease {
        /// The client that asks for the lease.
        client: ClientId,
        /// The repository that it will write to.
        repository: RepositoryId,
        /// The series of backups that it continues.
        series: SeriesId,
        /// The id of this attempt. A repeated attempt gets the same answer.
        attempt: AttemptId,
        /// The lease that this one continues. If another was granted since, the request is refused.
        after: Option<LeaseId>,
    },
    /// Makes a commit object a snapshot and ends its lease.
    Commit {
        /// The client that commits.
        client: ClientId,
        /// The commit; its object was read and checked by the proposer.
        commit: CommitFacts,
    },
    /// Ends a lease without a snapshot.
    CloseLease {
        /// The client that holds the lease.
        client: ClientId,
        /// The lease.
        lease: LeaseId,
    },
    /// Notes that a client has opened the welcome of its token.
    AcknowledgeToken {
        /// The client.
        client: ClientId,
        /// The token.
        token: TokenId,
    },
    /// Makes an orchestrator the publisher of index segments, and fences the previous one.
    ClaimPublisher {
        /// The orchestrator that publishes from now on.
        node: NodeId,
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
    },
    /// Publishes index segments that replace others.
    PublishSegments {
        /// The new segments, and those that they replace.
        publication: Publication,
    },
    /// Excludes objects from reuse. The proposer has confirmed that they are missing or damaged.
    MarkSuspect {
        /// The repository that holds the objects.
        repository: RepositoryId,
        /// The domain that they belong to.
        domain: DomainId,
        /// Packs, index segments and commits.
        objects: Vec<Suspect>,
    },
    /// Starts to rebuild a lost ledger in a new incarnation. Other commands are refused until the import is complete.
    BeginRebuild {
        /// A `ledger::Charter`, signed by the root.
        charter: Signed,
    },
    /// Imports the next items of a rebuild.
    ImportItems {
        /// The number of items before these.
        from: u64,
        /// The items.
        #[serde(deserialize_with = "codec::at_most::<{ limits::IMPORT_ITEMS_MAX }, _, _>")]
        items: Vec<Item>,
    },
    /// Enters a record into the audit trail.
    AppendAudit {
        /// The record, signed by the root or by an admin.
        record: SignedRecord,
    },
    /// Raises the cluster version by one. Every orchestrator in the current keyset must support it.
    RaiseVersion {
        /// The new cluster version.
        level: u8,
        /// A signed `cluster_version::Statement` from each orchestrator.
        #[serde(deserialize_with = "codec::at_most::<{ limits::ROSTER_MAX }, _, _>")]
        statements: Vec<Signed>,
    },
    /// Notes that the ledger was backed up.
    NoteBackup {
        /// The backup.
        backup: LedgerBackup,
    },
    /// Sets the cluster time back to the clocks, and corrects the affected timestamps.
    SetTime {
        /// A `ledger::TimeCheck`, signed by the root.
        check: Signed,
    },
    /// Returns suspect objects to use. The proposer has confirmed that they are intact.
    ClearSuspect {
        /// The repository that holds the objects.
        repository: RepositoryId,
        /// The domain that they belong to.
        domain: DomainId,
        /// The objects that are intact.
        objects: Vec<ObjectKey>,
    },
    /// Records that a machine acts as a client, and detects clones.
    RecordPresence {
        /// The client.
        client: ClientId,
        /// The machine.
        presence: Presence,
    },
    /// Makes a clone a separate client.
    SeparateClone {
        /// The client.
        client: ClientId,
        /// A `Separation`, signed by the new TLS key.
        separation: Signed,
    },
    /// Stores the key with which orchestrators list the chunks of a client's snapshots.
    StoreKeeperKey {
        /// The client.
        client: ClientId,
        /// Its keeper key.
        keeper: KeeperKey,
    },
    /// Records the result of attesting a client's snapshots.
    RecordAttest {
        /// The client.
        client: ClientId,
        /// The repository.
        repository: RepositoryId,
        /// The result of the check.
        attest: Attest,
    },
    /// Stores a client's key ring and custody state.
    DepositKeyRing {
        /// A `Deposition`, signed by the client's commit key.
        deposition: Signed,
    },
    /// Replaces a client's keys.
    ReplaceKeys {
        /// A `Succession`, signed by the client's recovery kit.
        succession: Signed,
    },
    /// Commits the secrets of a domain's next generation, unless its number is taken.
    RotateSecrets {
        /// `AdminSecrets`, signed by an admin.
        secrets: SignedRecord,
    },
    /// Begins, renews or ends a share.
    UpdateShare {
        /// An `Offer`, signed by the client's commit key.
        offer: Signed,
    },
    /// Wraps a command from a client whose keys were replaced. Only its current keys are accepted.
    UseKeyCertificate {
        /// The number of their key certificate.
        certificate_number: u64,
        /// A command that has a `caller`, encoded.
        command: Blob,
    },
    /// Replaces the policy index, unless it was changed concurrently.
    AmendPolicies {
        /// The hash of the last committed index record, if there is one.
        after: Option<Hash>,
        /// A `PolicyIndex`, signed by an admin.
        index: SignedRecord,
    },
    /// Stores a client's report of its runs.
    RecordRuns {
        /// The client.
        client: ClientId,
        /// Its report.
        report: Box<ClientReport>,
    },
    /// Keeps an order until it has expired.
    AddOrder {
        /// The `Order`.
        order: SignedRecord,
        /// The `Person` that has signed it, unless an admin has.
        person: Option<SignedRecord>,
    },
    /// Opens and resolves alerts, and records their notifications.
    UpdateAlerts {
        /// The changes, which are applied in order.
        #[serde(deserialize_with = "codec::at_most::<{ limits::ALERT_CHANGES_MAX }, _, _>")]
        changes: Vec<AlertChange>,
    },
    /// Forgets, undeletes, pins or unpins snapshots.
    MarkSnapshots {
        /// A `DispositionStatement`.
        statement: Signed,
        /// The `Person` that has signed it, unless an admin has.
        person: Option<SignedRecord>,
    },
    /// Applies the retention policy.
    ExpireSnapshots {
        /// The result of its evaluation.
        expiry: Expiry,
    },
    /// Starts, schedules or stops pruning.
    OrderPrune {
        /// A `PruneStatement`, signed by an admin.
        statement: Signed,
    },
    /// Begins a prune run or takes over its batch. The earlier run and the publisher's claim end.
    BeginPrune {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
    },
    /// Takes one step of a prune run.
    Prune {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// The claim that `BeginPrune` returned.
        run: LeaseId,
        /// The step.
        step: PruneStep,
    },
    /// Records how much space is used.
    RecordUsage {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// The figures.
        measurement: Measurement,
    },
    /// Records that all packs of a pruned domain were indexed again.
    Reindexed {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// The publisher's claim.
        claim: LeaseId,
        /// The log position of the request that this answers, if there was one.
        request: Option<LeaseId>,
        /// The damaged published segments that are no longer needed.
        #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
        segments: Vec<ObjectName>,
    },
    /// A `Commit` whose object is marked as an import.
    CommitImport {
        /// The client.
        client: ClientId,
        /// The commit; its object was read and checked by the proposer.
        commit: CommitFacts,
        /// The original time that the object states.
        original: UnixMillis,
    },
    /// Records the extent of a snapshot, unless it is known.
    RecordExtent {
        /// The client.
        client: ClientId,
        /// The repository.
        repository: RepositoryId,
        /// The snapshot's sequence number.
        sequence: u64,
        /// Its extent.
        extent: Extent,
    },
    /// Requests a run in a location.
    RequestCopy {
        /// The repository.
        repository: RepositoryId,
        /// The location.
        slot: Slot,
        /// The work besides the round.
        request: CopyRequest,
    },
    /// Takes over the work on a location, and fences the previous leader.
    ClaimLocation {
        /// The repository.
        repository: RepositoryId,
        /// The location.
        slot: Slot,
    },
    /// Reports on the work in a location.
    Copy {
        /// The repository.
        repository: RepositoryId,
        /// The location.
        slot: Slot,
        /// The claim that `ClaimLocation` returned.
        claim: LeaseId,
        /// The report.
        step: CopyStep,
    },
    /// Replaces a client's keys and recovery kit with an admin's approval.
    ReplaceKeysByToken {
        /// The terms of a recovery token, signed by an admin.
        terms: SignedRecord,
        /// A `Succession`, signed by the token's key.
        succession: Signed,
    },
    /// Lets a TLS key read a client's snapshots.
    AdmitReader {
        /// A `reader::Admission`, signed by the client's recovery kit or by a recovery token.
        admission: Signed,
        /// The terms of that token, signed by an admin.
        terms: Option<SignedRecord>,
    },
    /// A `RecordExtent` that also records what the snapshot lacks of earlier ones.
    RecordComparison {
        /// The client.
        client: ClientId,
        /// The repository.
        repository: RepositoryId,
        /// The snapshot's sequence number.
        sequence: u64,
        /// Its extent.
        extent: Extent,
        /// Its comparison with earlier snapshots.
        comparison: Comparison,
    },
    /// A `RecordComparison` that also adds findings to the snapshot's record.
    RecordFindings {
        /// The client.
        client: ClientId,
        /// The repository.
        repository: RepositoryId,
        /// The snapshot's sequence number.
        sequence: u64,
        /// Its extent.
        extent: Extent,
        /// Its comparison with earlier snapshots.
        comparison: Comparison,
        /// The findings.
        findings: Findings,
    },
}

impl Command {
    /// The client that requested the command, if only its connection authorizes the request. The command counts
    /// as made with the client's first keys unless `UseKeyCertificate` wraps it.
    pub fn caller(&self) -> Option<ClientId> {
        match self {
            Self::GrantLease { client, .. }
            | Self::Commit { client, .. }
            | Self::CommitImport { client, .. }
            | Self::RecordPresence { client, .. }
            | Self::SeparateClone { client, .. }
            | Self::StoreKeeperKey { client, .. }
            | Self::RecordRuns { client, .. } => Some(*client),
            _ => None,
        }
    }
}

/// The result of one command. An entry has one for each of its commands, in their order.
pub type Outcome = Result<Applied, Failure>;

/// The result of a command that succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The keyset of this number is in force.
    Admitted(u64),
    /// The token was redeemed by this client, now or earlier by the same keys.
    Redeemed(Enrollment),
    /// The lease.
    Granted(Lease),
    /// The id of the snapshot. A retry gets the same result.
    Committed(SnapshotId),
    /// The lease has ended.
    Closed,
    /// The ledger has recorded that the client decrypted its welcome.
    Acknowledged,
    /// The lease under which the publisher names segments.
    Claimed(LeaseId),
    /// The segments are published, or already were.
    Published,
    /// A suspect epoch that covers these objects and all earlier suspects.
    SuspectMarked(u64),
    /// The number of items that the rebuild has imported so far.
    Imported(u64),
    /// The record is in the audit trail, or already was.
    AuditAppended,
    /// The current cluster version.
    VersionRaised(u8),
    /// The ledger knows of its backup.
    BackupNoted,
    /// The cluster time, which now matches the clocks.
    TimeSet(UnixMillis),
    /// The objects are no longer suspect.
    SuspectCleared,
    /// The other machines that act as this client.
    PresenceRecorded(Clones),
    /// The enrollment of the new client.
    Separated(Enrollment),
    /// The ledger has the client's keeper key.
    KeeperKeyStored,
    /// The ledger has recorded the attestation.
    Attested,
    /// The ledger has the client's key ring.
    Deposited,
    /// The client's enrollment with its new keys.
    KeysReplaced(Enrollment),
    /// The newest generation of the domain is in this record: the one that was proposed, or another that came first.
    Rotated(SignedRecord),
    /// The share is updated, or already was.
    ShareUpdated,
    /// The ledger has applied a command that has no other result.
    Noted,
    /// The number of the request for a run in a location.
    CopyRequested(u64),
}
