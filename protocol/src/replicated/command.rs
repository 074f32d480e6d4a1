//! Commands of the replicated log, and their results.

use serde::{Deserialize, Serialize};

use super::{
    AlertChange, Attest, ClientReport, Clones, Enrollment, Expiry, Extent, Lease, LedgerBackup, Measurement, Presence,
    PruneStep, Publication, Suspect, cluster_version, ledger::Item,
};
use crate::{
    codec::{self, blob::Blob},
    crypto::sign::Signed,
    failure::Failure,
    format::{commit::CommitFacts, keys::KeeperKey},
    ids::{AttemptId, ClientId, DomainId, Hash, LeaseId, LineageId, NodeId, RepositoryId, SnapshotId, TokenId},
    limits,
    names::{ObjectKey, ObjectName},
    record::SignedRecord,
    time::UnixMillis,
};

/// One entry of the log: commands decided together, one fsync for all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The time on a majority of the orchestrators' clocks; none if they disagree. The log's
    /// decided time follows it forward.
    pub at: Option<UnixMillis>,
    /// The commands, in the order in which they are applied.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COMMANDS_PER_ENTRY_MAX }, _, _>")]
    pub commands: Vec<Command>,
}

/// A decision. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Admits a keyset: from now on it says whose records count in commands, or a newer one does.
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
        lineage: LineageId,
        /// The id of this attempt. A repeated attempt gets the same answer.
        attempt: AttemptId,
        /// The lease after which it goes on. If another was granted since, this one is refused.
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
    /// Takes up the publishing of index segments; whoever had taken it up before is fenced.
    ClaimPublisher {
        /// The orchestrator that publishes from now on.
        node: NodeId,
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
    },
    /// Puts published index segments in the place of others.
    PublishSegments {
        /// The new segments, and those that they replace.
        publication: Publication,
    },
    /// Puts missing or damaged objects in doubt: nothing relies on them from now on. The
    /// proposer has looked.
    MarkSuspect {
        /// The repository that holds the objects.
        repository: RepositoryId,
        /// The domain that they belong to.
        domain: DomainId,
        /// Packs, index segments and commits.
        objects: Vec<Suspect>,
    },
    /// Begins a lost ledger again, in a new incarnation. Until it has all that its charter
    /// names, nothing else is decided.
    BeginRebuild {
        /// A `ledger::Charter`, signed by the root.
        charter: Signed,
    },
    /// The next pieces of a ledger that begins again.
    ImportItems {
        /// How many there are before these.
        from: u64,
        /// The pieces.
        #[serde(deserialize_with = "codec::at_most::<{ limits::IMPORT_ITEMS_MAX }, _, _>")]
        items: Vec<Item>,
    },
    /// Enters a record into the audit trail.
    AppendAudit {
        /// The record, signed by the root or by an admin.
        record: SignedRecord,
    },
    /// Raises the log to the next level: every orchestrator of the keyset in force speaks it.
    RaiseVersion {
        /// The next level.
        level: u8,
        /// A `cluster_version::Statement` of each of them, signed by it.
        #[serde(deserialize_with = "codec::at_most::<{ limits::ROSTER_MAX }, _, _>")]
        statements: Vec<Signed>,
    },
    /// Notes that the ledger was backed up. Level 2.
    NoteBackup {
        /// The backup.
        backup: LedgerBackup,
    },
    /// Sets the decided time back to the clocks, and dates again what was dated wrongly.
    SetTime {
        /// A `ledger::TimeCheck`, signed by the root.
        check: Signed,
    },
    /// Ends the doubt of objects that are what they should be, after all. The proposer has
    /// looked.
    ClearSuspect {
        /// The repository that holds the objects.
        repository: RepositoryId,
        /// The domain that they belong to.
        domain: DomainId,
        /// The objects that are intact.
        objects: Vec<ObjectKey>,
    },
    /// Notes that a machine works as a client, and finds out whether others do as well.
    RecordPresence {
        /// The client.
        client: ClientId,
        /// The machine.
        presence: Presence,
    },
    /// Makes one of the machines that work as a client a client of its own.
    SeparateClone {
        /// The client.
        client: ClientId,
        /// A `Separation`, signed by the new TLS key.
        separation: Signed,
    },
    /// Remembers what shows which chunks a client's snapshots need.
    StoreKeeperKey {
        /// The client.
        client: ClientId,
        /// Its keeper key.
        keeper: KeeperKey,
    },
    /// Notes what was found of a client's snapshots.
    RecordAttest {
        /// The client.
        client: ClientId,
        /// The repository.
        repository: RepositoryId,
        /// The result of the check.
        attest: Attest,
    },
    /// Keeps a client's key ring, and who can open it. Level 3.
    DepositKeyRing {
        /// A `Deposition`, signed by the client's commit key.
        deposition: Signed,
    },
    /// Gives a client new keys, and ends those that it had. Level 3.
    ReplaceKeys {
        /// A `Succession`, signed by the client's recovery kit.
        succession: Signed,
    },
    /// Decides which secrets are the next generation of a domain: no number ever means two. Level 3.
    RotateSecrets {
        /// `AdminSecrets`, signed by an admin.
        secrets: SignedRecord,
    },
    /// Begins, renews or ends a share. Level 3.
    UpdateShare {
        /// An `Offer`, signed by the client's commit key.
        offer: Signed,
    },
    /// Wraps the command of a client whose keys were replaced. It is refused unless these keys are current. Level 4.
    UseKeyCertificate {
        /// The number of their authority.
        authority: u64,
        /// A command that has a `caller`, encoded.
        command: Blob,
    },
    /// Puts a policy index in the place of another, unless a third has come between. Level 4.
    AmendPolicies {
        /// The hash of the record that was decided last, if there is one.
        after: Option<Hash>,
        /// A `PolicyIndex`, signed by an admin.
        index: SignedRecord,
    },
    /// Keeps what a client says of its runs. Level 4.
    RecordRuns {
        /// The client.
        client: ClientId,
        /// Its report.
        report: Box<ClientReport>,
    },
    /// Keeps an order until it has expired. Level 4.
    AddOrder {
        /// The `Order`.
        order: SignedRecord,
        /// The `Person` that has signed it, unless an admin has.
        person: Option<SignedRecord>,
    },
    /// Notes what is wrong, and who has heard of it. Level 4.
    UpdateAlerts {
        /// In this order.
        #[serde(deserialize_with = "codec::at_most::<{ limits::ALERT_CHANGES_MAX }, _, _>")]
        changes: Vec<AlertChange>,
    },
    /// Forgets, undeletes, pins or unpins snapshots. Level 5.
    MarkSnapshots {
        /// A `MarkStatement`.
        statement: Signed,
        /// The `Person` that has signed it, unless an admin has.
        person: Option<SignedRecord>,
    },
    /// Applies the retention policy. Level 5.
    ExpireSnapshots {
        /// The result of its evaluation.
        expiry: Expiry,
    },
    /// Starts, schedules or stops pruning. Level 5.
    OrderPrune {
        /// A `PruneStatement`, signed by an admin.
        statement: Signed,
    },
    /// Begins a prune run or takes over its batch. The earlier run and the publisher's claim end. Level 5.
    BeginPrune {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
    },
    /// Takes one step of a prune run. Level 5.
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
    /// Records how much space is used. Level 5.
    RecordUsage {
        /// The repository.
        repository: RepositoryId,
        /// The domain.
        domain: DomainId,
        /// The figures.
        measurement: Measurement,
    },
    /// Records that all packs of a pruned domain were indexed again. Level 5.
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
    /// A `Commit` whose object is marked as an import. Level 6.
    CommitImport {
        /// The client.
        client: ClientId,
        /// The commit; its object was read and checked by the proposer.
        commit: CommitFacts,
        /// The original time that the object states.
        original: UnixMillis,
    },
    /// Records the extent of a snapshot, unless it is known. Level 7.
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
}

impl Command {
    /// The client on whose word alone this is proposed. From level 4 on that is the word of its first keys, unless
    /// `UseKeyCertificate` names others.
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

    /// The level that a program has to speak to take this.
    pub fn level(&self) -> u8 {
        match self {
            Self::NoteBackup { .. } => cluster_version::BACKUPS_NOTED,
            Self::DepositKeyRing { .. }
            | Self::ReplaceKeys { .. }
            | Self::RotateSecrets { .. }
            | Self::UpdateShare { .. } => cluster_version::KEYS_CHANGE,
            Self::MarkSnapshots { .. }
            | Self::ExpireSnapshots { .. }
            | Self::OrderPrune { .. }
            | Self::BeginPrune { .. }
            | Self::Prune { .. }
            | Self::RecordUsage { .. }
            | Self::Reindexed { .. } => cluster_version::RETENTION,
            Self::RecordExtent { .. } => cluster_version::HOLDS,
            Self::CommitImport { .. } => cluster_version::HISTORY,
            Self::ImportItems { items, .. } if items.iter().any(Item::is_imported_snapshot) => cluster_version::HISTORY,
            Self::ImportItems { items, .. } if items.iter().any(Item::is_about_retention) => cluster_version::RETENTION,
            Self::ImportItems { items, .. } if items.iter().any(Item::is_about_keys) => cluster_version::KEYS_CHANGE,
            Self::UseKeyCertificate { .. }
            | Self::AmendPolicies { .. }
            | Self::RecordRuns { .. }
            | Self::AddOrder { .. }
            | Self::UpdateAlerts { .. } => cluster_version::FLEET,
            Self::RaiseVersion { level, .. } => *level,
            _ => cluster_version::FIRST,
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
    /// The commit is a snapshot, now or since earlier.
    Committed(SnapshotId),
    /// The lease has ended.
    Closed,
    /// The client has what its token was for.
    Acknowledged,
    /// The lease under which the publisher names segments.
    Claimed(LeaseId),
    /// The segments are published, now or since earlier.
    Published,
    /// The epoch of doubt in which these objects, and all others before, are in doubt.
    SuspectMarked(u64),
    /// How many pieces of a ledger that begins again are there.
    Imported(u64),
    /// The record is in the audit trail, now or since earlier.
    AuditAppended,
    /// The log speaks this level, now or since earlier.
    VersionRaised(u8),
    /// The ledger knows of its backup.
    BackupNoted,
    /// The decided time, which is that of the clocks, now or since earlier.
    TimeSet(UnixMillis),
    /// The objects are not in doubt any more.
    SuspectCleared,
    /// The other machines that act as this client.
    PresenceRecorded(Clones),
    /// The machine is this client, now or since earlier.
    Separated(Enrollment),
    /// The ledger has the client's keeper key.
    KeeperKeyStored,
    /// The ledger knows what was found of the client's snapshots.
    Attested,
    /// The ledger has the client's key ring.
    Deposited,
    /// The client has these keys, now or since earlier.
    KeysReplaced(Enrollment),
    /// The newest generation of the domain is in this record: the one that was proposed, or another that came first.
    Rotated(SignedRecord),
    /// The share is as its client says, now or since earlier.
    ShareUpdated,
    /// The ledger has applied a command of level 4 or 5 that has no other result.
    Noted,
}
