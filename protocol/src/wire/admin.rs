//! Calls from admins to orchestrators.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Activity, Health, StorageHealth};
use crate::{
    codec::{
        self,
        extensions::{Extensible, Extensions},
    },
    crypto::sign::Signed,
    ids::{ClientId, DomainId, Hash, LeaseId, NodeId, PublicKey, TokenId},
    limits,
    record::{SignedRecord, Subject},
    replicated::{Custody, Enrollment, HealthIssue, Machine, PassedCheck, ledger::Item},
    time::UnixMillis,
};

/// Adds records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submit {
    /// The records. All are added, or none.
    pub records: Vec<SignedRecord>,
}

/// Stores a token's enrollment secret on an orchestrator.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutEnrollmentSecret {
    /// The token.
    pub token: TokenId,
    /// The value.
    pub value: [u8; 32],
    /// The time by which it is erased.
    pub expires: UnixMillis,
}

impl std::fmt::Debug for PutEnrollmentSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PutEnrollmentSecret({:?}, ..)", self.token)
    }
}

/// Asks how the orchestrator sees the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {}

/// One orchestrator's view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct NodeStatus {
    /// The orchestrator's id.
    pub node: NodeId,
    /// The keyset's number.
    pub keyset: u64,
    /// The voter it believes to lead, if any.
    pub leader: Option<u64>,
    /// Raft's term.
    pub term: u64,
    /// Log index it has applied.
    pub applied: u64,
    /// The cluster time.
    pub decided: UnixMillis,
    /// Its wall clock.
    pub clock: UnixMillis,
    /// Digest of its converging records.
    pub records: Hash,
    /// The number of records that it holds.
    pub records_count: u64,
    /// The roster, as it sees it.
    pub peers: Vec<PeerStatus>,
    /// Clients connected to it now.
    pub clients_connected: u64,
    /// Bytes it has received from clients since its start, on the wire.
    pub client_bytes_received: u64,
    /// The current Raft voters, which may differ from the roster.
    pub voters: Vec<NodeId>,
    /// Open leases that have outlived their time, by its own clock.
    pub leases_overdue: u64,
    /// Unrevoked tokens that more keys have tried to redeem than they have uses.
    pub tokens_overused: u64,
    /// Clients' index segments that wait to be published.
    pub segments_waiting: u64,
    /// Objects that were found lost or damaged.
    pub suspect_objects: u64,
    /// The affected timestamps, if the cluster time is ahead of its own clock and of the majority's.
    pub time_ahead: Option<TimeAhead>,
    /// Clients that have active clones.
    pub clients_shared: u64,
    /// The health issues that only this orchestrator can observe.
    #[tag(2)]
    pub health_issues: Vec<HealthIssue>,
    /// The digest of the records in the newest ledger backup that it wrote as the leader. The outer option is none if
    /// its program does not report that.
    #[tag(4)]
    pub records_backed_up: Option<Option<Hash>>,
    /// The state of each storage. Set it with [`Self::with_storages`].
    #[tag(6)]
    pub storages: Option<Vec<StorageHealth>>,
    /// Whether any target receives alerts, which only admins can see in the records.
    #[tag(20)]
    pub has_alert_target: Option<bool>,
    /// The voters that have recently acknowledged its leader.
    #[tag(22)]
    pub acknowledging_voters: Option<BTreeSet<u64>>,
    /// The `Target::id_of` each alert target, unless there are very many. Set it with [`Self::with_target_ids`].
    #[tag(24)]
    pub target_ids: Option<Vec<Hash>>,
    /// The other extensions.
    pub more: Extensions,
}

/// The numbers of items whose timestamps change if the cluster time is set back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeAhead {
    /// Clients.
    pub clients: u64,
    /// Snapshots.
    pub snapshots: u64,
    /// Open leases.
    pub leases: u64,
}

/// Sets back a cluster time that is ahead of the clocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTime {
    /// A `ledger::TimeCheck`, signed by the root.
    pub check: Signed,
}

/// One orchestrator's view of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The peer's id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: String,
    /// Whether failure detection believes it alive.
    pub alive: bool,
    /// Whether it is a voter of the log.
    pub voter: bool,
}

/// Asks for everyone who is enrolled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListClients {
    /// Only those that come after this one.
    pub after: Option<ClientId>,
}

/// A client, as an orchestrator knows it.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
pub struct ClientStatus {
    /// Its enrollment.
    pub enrollment: Enrollment,
    /// Whether it was revoked.
    pub revoked: bool,
    /// Whether it is connected to the orchestrator that was asked.
    pub connected: bool,
    /// The number of its snapshots.
    pub snapshots: u64,
    /// The time of its newest complete snapshot. An import counts with its original time.
    pub newest: Option<UnixMillis>,
    /// Its open lease.
    pub lease: Option<LeaseId>,
    /// The machines that act as this client, if it has clones.
    pub machines: Vec<Machine>,
    /// The state of its recovery kit and escrow, if it has reported one.
    #[tag(2)]
    pub custody: Option<Custody>,
    /// Whether it is revoked only until its recovery kit gives it other keys.
    #[tag(4)]
    pub is_recoverable: bool,
    /// Its health, unless it is permanently revoked.
    #[tag(6)]
    pub health: Option<Health>,
    /// Its size and recent backups.
    #[tag(8)]
    pub activity: Option<Activity>,
    /// The passed checks that the ledger has kept. Read them with [`Self::passed_checks`].
    #[tag(34)]
    pub kept_checks: Option<Vec<PassedCheck>>,
    /// The guest key and the expiry of each of its open shares.
    #[tag(36)]
    pub shares: Vec<(PublicKey, UnixMillis)>,
    /// The algorithm of each escrow box of its current ring key.
    #[tag(38)]
    pub escrow_algorithms: Vec<u32>,
    /// Whether a copy has returned unlisted backups that may be newer than its snapshots.
    #[tag(92)]
    pub has_returned_backups: bool,
    /// The bytes that it can still store before its storage is full or a quota is reached. Only a client's own status has
    /// them, and only if a limit is known.
    #[tag(110)]
    pub allowance: Option<u64>,
    /// The other extensions.
    pub more: Extensions,
}

impl ClientStatus {
    /// The status of a client of which only the enrollment is known.
    pub fn new(enrollment: Enrollment) -> Self {
        Self {
            enrollment,
            revoked: false,
            connected: false,
            snapshots: 0,
            newest: None,
            lease: None,
            machines: Vec::new(),
            custody: None,
            is_recoverable: false,
            health: None,
            activity: None,
            kept_checks: None,
            shares: Vec::new(),
            escrow_algorithms: Vec::new(),
            has_returned_backups: false,
            allowance: None,
            more: Extensions::default(),
        }
    }

    /// Whether it is permanently revoked.
    pub fn is_permanently_revoked(&self) -> bool {
        self.revoked && !self.is_recoverable
    }
}

/// Asks for the tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTokens {
    /// Only those that come after this one.
    pub after: Option<TokenId>,
}

/// A token, as an orchestrator knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenStatus {
    /// Its id.
    pub token: TokenId,
    /// Its name.
    pub name: String,
    /// The domain that its clients join.
    pub domain: DomainId,
    /// The number of clients that may redeem it.
    pub uses: u32,
    /// The number of clients that have redeemed it.
    pub redeemed: u32,
    /// The time at which it expires.
    pub expires: UnixMillis,
    /// Whether it was revoked.
    pub revoked: bool,
    /// The attempts to redeem it after it was spent, if any.
    pub refused: Option<TokenRefusals>,
}

/// Attempts to redeem a token that had no uses left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRefusals {
    /// The number of attempts.
    pub count: u64,
    /// The cluster time of the last attempt.
    pub last_at: UnixMillis,
    /// The client name in the last attempt.
    pub last_name: String,
}

/// Asks for records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRecords {
    /// Only about these subjects; empty: all.
    pub subjects: Vec<Subject>,
    /// The subject and author of the last record on the previous page.
    pub after: Option<(Subject, PublicKey)>,
    /// Whether to list all stored records, not only the winning ones.
    pub all: bool,
}

impl GetRecords {
    /// Asks for the winning records about these subjects.
    pub fn about(subjects: Vec<Subject>) -> Self {
        Self { subjects, after: None, all: false }
    }
}

/// Starts to rebuild a lost ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRebuild {
    /// A `ledger::Charter`, signed by the root.
    pub charter: Signed,
}

/// Imports the next items of a rebuild.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// The number of items before these.
    pub from: u64,
    /// At most `limits::IMPORT_ITEMS_MAX` items.
    #[serde(deserialize_with = "codec::at_most::<{ limits::IMPORT_ITEMS_MAX }, _, _>")]
    pub items: Vec<Item>,
}

/// Asks for a node's own state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspect {}

/// A node's own state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    /// Its program and version, for people.
    pub agent: String,
    /// Its voter id.
    pub voter: u64,
    /// Whether it participates in the cluster.
    pub readiness: Readiness,
    /// The reason why it does not participate, with advice.
    pub why: String,
    /// The incarnation of its ledger.
    pub incarnation: u32,
    /// Whether the ledger is being rebuilt from a backup.
    pub importing: bool,
    /// The state of ledger backups, which only the leader knows.
    pub backup: Option<BackupStatus>,
}

/// Whether a node takes part in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    /// It participates.
    Open,
    /// It waits to be adopted, or starts.
    Waiting,
    /// The newest keyset that it knows does not name it.
    Removed,
    /// Its disk is failing, or holds state with which it cannot vote safely.
    Unfit,
}

/// The state of ledger backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The time of the newest backup that all storages have, apart from failing ones.
    pub at: Option<UnixMillis>,
    /// The index of the last log entry that it includes.
    pub applied: u64,
    /// The number of clients in it.
    pub clients: u64,
    /// The number of snapshots in it.
    pub snapshots: u64,
    /// A description of a persistent problem with a storage or a secret.
    pub trouble: Option<String>,
    /// The names of the failing storages that are full.
    pub full: Vec<String>,
}

/// Asks a node to check its disk and its access to the storages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetDiagnostics {}

/// The results of a node's checks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDiagnostics {
    /// The space on its data disk, if that can be determined.
    pub disk: Option<DiskSpaceReport>,
    /// The storages that it could not read from just now.
    pub unreachable: Vec<Unreachable>,
}

/// The space on a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpaceReport {
    /// The node's data directory.
    pub directory: String,
    /// The bytes available to the node.
    pub free: u64,
    /// The capacity in bytes.
    pub total: u64,
}

/// A storage that could not be read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreachable {
    /// Its name.
    pub storage: String,
    /// The error message.
    pub why: String,
}

/// Asks for the audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAudit {
    /// Only what came after the entry of this number.
    pub after: u64,
}
