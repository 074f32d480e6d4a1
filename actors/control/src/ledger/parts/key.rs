//! The keys of the ledger's parts. They are stored and sent to peers, so variants are only ever appended.

use protocol::{
    ids::{ClientId, DomainId, Hash, OrderId, RepositoryId, SeriesId, TokenId},
    record::Slot,
};
use serde::{Deserialize, Serialize};

/// Identifies a part. The parts of one client sort together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PartKey {
    /// The cluster id, incarnation, applied index, current keyset and rebuild progress.
    Core,
    /// State added after cluster version 1. Absent at that version.
    Versioned,
    /// The cluster time.
    Time,
    /// Audit entries, grouped by `number / AUDIT_ENTRIES_PER_PART`.
    Audit(u64),
    /// A token's redemptions and refusals.
    Token(TokenId),
    /// A part of a client's state.
    Client(ClientId, ClientPart),
    /// A part of a domain's deduplication state in a repository.
    Dedup(RepositoryId, DomainId, DedupPart),
    /// The number of changes that need a prompt ledger backup. Cluster version 3.
    UrgentChanges,
    /// The newest generation of a domain. Cluster version 3.
    Rotation(DomainId),
    /// A change of the policies. Cluster version 4.
    Amendment(u64),
    /// An order. Cluster version 4.
    Order(OrderId),
    /// An alert. Cluster version 4.
    Alert(Hash),
    /// The instructions about pruning a storage. Cluster version 5.
    PruneInstructions(RepositoryId),
    /// The space that a domain has used in a repository over time. Cluster version 6.
    UsageDays(RepositoryId, DomainId),
    /// The state of a location of a storage. Cluster version 8.
    Location(RepositoryId, Slot),
    /// The weekly report that an alert target has received last. Cluster version 9.
    ReportSent(Hash),
}

/// The parts of a client's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClientPart {
    /// Its enrollment and the machines that use its keys.
    Enrollment,
    /// Its open lease, closed leases and lease attempts in a repository.
    Chain(RepositoryId),
    /// Its snapshots in a repository, grouped by `sequence / SNAPSHOTS_PER_PART`.
    Snapshots(RepositoryId, u64),
    /// Its keeper keys and attestation results.
    Attestation,
    /// Its keys under the key certificate with this number. Cluster version 3.
    Tenure(u64),
    /// The parties that can decrypt its backups. Cluster version 3.
    Custody,
    /// Its shares. Cluster version 3.
    Shares,
    /// Its last run report. Cluster version 4.
    LastReport,
    /// Dispositions of its snapshots in a repository, grouped by `sequence / DISPOSITIONS_PER_PART`. Cluster version 5.
    Dispositions(RepositoryId, u64),
    /// The statement about its snapshots that has this number. Cluster version 5.
    Statement(u64),
    /// Facts that keep its snapshots from expiring. Cluster version 5.
    ExpiryGuards,
    /// Its measured usage in a repository. Cluster version 5.
    Usage(RepositoryId),
    /// The recent days on which its backups failed. Cluster version 6.
    FailedDays,
    /// Extents of its snapshots in a repository, grouped by `sequence / EXTENTS_PER_PART`. Cluster version 7.
    Extents(RepositoryId, u64),
    /// The terms of the recovery token that introduced the key certificate with this number. Cluster version 9.
    Approval(u64),
    /// The readers that its recovery kit or recovery tokens have admitted. Cluster version 9.
    Readers,
    /// Its passed checks, and its answers to orders. Cluster version 9.
    Results,
    /// Comparisons of its snapshots in a repository, grouped as the extents are. Cluster version 9.
    Comparisons(RepositoryId, u64),
    /// The floor of its chain in a repository. Cluster version 9.
    Floor(RepositoryId),
    /// The summary of one of its series in a repository. Cluster version 9.
    Summary(RepositoryId, SeriesId),
    /// The history of its backups. Cluster version 10.
    Runs,
}

/// The parts of a domain's deduplication state. Objects are sharded by the first byte of their SHA-256, and lost leases
/// by the first byte of the client id, so that a change rewrites little.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DedupPart {
    /// The publisher's claim and the suspect epoch.
    Claim,
    /// Own segments that wait to be published.
    Unpublished(u8),
    /// Published segments.
    Published(u8),
    /// Suspect objects.
    Suspect(u8),
    /// Leases whose packs are to be indexed again.
    LeasesToReindex(u8),
    /// The state of pruning. Cluster version 5.
    Pruning,
    /// Packs of the open batch. Cluster version 5.
    Retired(u8),
    /// Packs that were taken out of the open batch. Cluster version 5.
    Spared(u8),
    /// Packs of the last condemned batch. Cluster version 5.
    Condemned(u8),
    /// Segments that were in use at the fence. Cluster version 5.
    InUse(u8),
    /// Replaced segments that still serve for reading. Cluster version 5.
    Replaced(u8),
    /// Leases whose commit objects are not snapshots. Cluster version 5.
    Ignored,
    /// The measured usage. Cluster version 5.
    Usage,
}
