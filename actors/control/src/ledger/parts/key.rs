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
    /// The cluster version and the last ledger backup. A new ledger lacks it.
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
    /// The number of changes that need a prompt ledger backup.
    UrgentChanges,
    /// The newest generation of a domain.
    Rotation(DomainId),
    /// A change of the policies.
    Amendment(u64),
    /// An order.
    Order(OrderId),
    /// An alert.
    Alert(Hash),
    /// The instructions about pruning a storage.
    PruneInstructions(RepositoryId),
    /// The space that a domain has used in a repository over time.
    UsageDays(RepositoryId, DomainId),
    /// The state of a location of a storage.
    Location(RepositoryId, Slot),
    /// The weekly report that an alert target has received last.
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
    /// Its keys under the key certificate with this number.
    Tenure(u64),
    /// The parties that can decrypt its backups.
    Custody,
    /// Its shares.
    Shares,
    /// Its last run report.
    LastReport,
    /// Dispositions of its snapshots in a repository, grouped by `sequence / DISPOSITIONS_PER_PART`.
    Dispositions(RepositoryId, u64),
    /// The statement about its snapshots that has this number.
    Statement(u64),
    /// Facts that keep its snapshots from expiring.
    ExpiryGuards,
    /// Its measured usage in a repository.
    Usage(RepositoryId),
    /// The recent days on which its backups failed.
    FailedDays,
    /// Extents of its snapshots in a repository, grouped by `sequence / EXTENTS_PER_PART`.
    Extents(RepositoryId, u64),
    /// The terms of the recovery token that introduced the key certificate with this number.
    Approval(u64),
    /// The readers that its recovery kit or recovery tokens have admitted.
    Readers,
    /// Its passed checks, and its answers to orders.
    Results,
    /// Comparisons of its snapshots in a repository, grouped as the extents are.
    Comparisons(RepositoryId, u64),
    /// The floor of its chain in a repository.
    Floor(RepositoryId),
    /// The summary of one of its series in a repository.
    Summary(RepositoryId, SeriesId),
    /// The history of its backups.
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
    /// The state of pruning.
    Pruning,
    /// Packs of the open batch.
    Retired(u8),
    /// Packs that were taken out of the open batch.
    Spared(u8),
    /// Packs of the last condemned batch.
    Condemned(u8),
    /// Segments that were in use at the fence.
    InUse(u8),
    /// Replaced segments that still serve for reading.
    Replaced(u8),
    /// Leases whose commit objects are not snapshots.
    Ignored,
    /// The measured usage.
    Usage,
}
