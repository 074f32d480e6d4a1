//! Calls from admins to orchestrators.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, extensions::Extensions},
    crypto::sign::Signed,
    ids::{ClientId, DomainId, Hash, LeaseId, NodeId, PublicKey, TokenId},
    limits,
    record::{SignedRecord, Subject},
    replicated::{Custody, Enrollment, HealthIssue, Machine, ledger::Item},
    time::UnixMillis,
};

/// Adds records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submit {
    /// The records. All are added, or none.
    pub records: Vec<SignedRecord>,
}

/// Hands over a release value.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutEnrollmentSecret {
    /// Of which token.
    pub token: TokenId,
    /// The value.
    pub value: [u8; 32],
    /// When it is erased at the latest.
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

/// How one orchestrator sees the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Itself.
    pub node: NodeId,
    /// The keyset's number.
    pub keyset: u64,
    /// The voter it believes to lead, if any.
    pub leader: Option<u64>,
    /// Raft's term.
    pub term: u64,
    /// Log index it has applied.
    pub applied: u64,
    /// The decided time.
    pub decided: UnixMillis,
    /// Its wall clock.
    pub clock: UnixMillis,
    /// Digest of its converging records.
    pub records: Hash,
    /// How many converging records it holds.
    pub records_count: u64,
    /// The roster, as it sees it.
    pub peers: Vec<PeerStatus>,
    /// Clients connected to it now.
    pub clients_connected: u64,
    /// Bytes it has received from clients since its start, on the wire.
    pub client_bytes_received: u64,
    /// Everyone who votes in the log, whoever the roster names.
    pub voters: Vec<NodeId>,
    /// Open leases that have outlived their time, by its own clock.
    pub leases_overdue: u64,
    /// Tokens, not revoked, that were shown by more keys than they have uses.
    pub tokens_overused: u64,
    /// Clients' index segments that wait to be published.
    pub segments_waiting: u64,
    /// Objects that were found lost or damaged.
    pub objects_doubted: u64,
    /// What is dated wrongly, if the decided time is ahead of its clock, and that of a majority.
    pub time_ahead: Option<TimeAhead>,
    /// Clients as which several machines work.
    pub clients_shared: u64,
    /// What later programs add.
    pub more: Extensions,
}

impl NodeStatus {
    const HEALTH_ISSUES: u32 = 2;
    const RECORDS_BACKED_UP: u32 = 4;

    /// The digest of the records in the newest ledger backup that this orchestrator wrote as the leader. The outer
    /// option is none if its program does not report that.
    pub fn records_backed_up(&self) -> Option<Option<Hash>> {
        self.more.read("status", Self::RECORDS_BACKED_UP).ok().flatten()
    }

    /// The same status, which reports that digest.
    pub fn with_records_backed_up(mut self, digest: Option<Hash>) -> Self {
        self.more.set(Self::RECORDS_BACKED_UP, &digest);
        self
    }

    /// What is wrong, and only this orchestrator knows.
    pub fn concerns(&self) -> Vec<HealthIssue> {
        self.more.read("status", Self::HEALTH_ISSUES).ok().flatten().unwrap_or_default()
    }

    /// The same status, which says these.
    pub fn with_health_issues(mut self, concerns: &[HealthIssue]) -> Self {
        if !concerns.is_empty() {
            self.more.set(Self::HEALTH_ISSUES, &concerns);
        }
        self
    }
}

/// What setting back the decided time would date again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeAhead {
    /// Clients.
    pub clients: u64,
    /// Snapshots.
    pub snapshots: u64,
    /// Open leases.
    pub leases: u64,
}

/// Sets back a decided time that is ahead of the clocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTime {
    /// A `ledger::TimeCheck`, signed by the root.
    pub check: Signed,
}

/// How one orchestrator sees another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// Which.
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientStatus {
    /// Its enrollment.
    pub enrollment: Enrollment,
    /// Whether it was revoked.
    pub revoked: bool,
    /// Whether it is connected to the orchestrator that was asked.
    pub connected: bool,
    /// How many snapshots it has.
    pub snapshots: u64,
    /// When its newest complete snapshot was taken. An import counts with its original time.
    pub newest: Option<UnixMillis>,
    /// Its open lease.
    pub lease: Option<LeaseId>,
    /// The machines that work as this client, if they are several.
    pub machines: Vec<Machine>,
    /// What later programs add.
    pub more: Extensions,
}

impl ClientStatus {
    /// The extension that has its `Custody`.
    pub const CUSTODY: u32 = 2;
    /// The extension, empty, of a client that is revoked until its recovery kit gives it other keys.
    pub const RECOVERABLE: u32 = 4;
    /// The extension that has its `Health`.
    pub const HEALTH: u32 = 6;
    /// The extension that has its `Activity`.
    pub const ACTIVITY: u32 = 8;

    /// Its size and recent backups. None if the orchestrator runs an older program.
    pub fn activity(&self) -> Option<super::Activity> {
        self.more.read("activity", Self::ACTIVITY).ok().flatten()
    }

    /// Whether it is protected. None if it has ended, or the orchestrator is of an older program.
    pub fn health(&self) -> Option<super::Health> {
        self.more.read("health", Self::HEALTH).ok().flatten()
    }

    /// Who, beside its machine, can open its backups. None if it has never said so.
    pub fn custody(&self) -> Option<Custody> {
        self.more.read("custody", Self::CUSTODY).ok().flatten()
    }

    /// Whether it was revoked, and nothing brings it back.
    pub fn is_ended(&self) -> bool {
        self.revoked && self.more.get(Self::RECOVERABLE).is_none()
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
    /// How many clients may redeem it.
    pub uses: u32,
    /// How many did.
    pub redeemed: u32,
    /// When it ends.
    pub expires: UnixMillis,
    /// Whether it was revoked.
    pub revoked: bool,
    /// Redemptions by surplus keys, if there were any.
    pub refused: Option<TokenRefusals>,
}

/// Redemptions of a spent token by surplus keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRefusals {
    /// How many.
    pub count: u64,
    /// When the last was, by decided time.
    pub last_at: UnixMillis,
    /// What the last called itself.
    pub last_name: String,
}

/// Asks for records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRecords {
    /// Only about these subjects; empty: all.
    pub subjects: Vec<Subject>,
    /// Only those that come after this one's record about this subject.
    pub after: Option<(Subject, PublicKey)>,
    /// All that are kept, and not only those that win.
    pub all: bool,
}

impl GetRecords {
    /// Asks for the winning records about these subjects.
    pub fn about(subjects: Vec<Subject>) -> Self {
        Self { subjects, after: None, all: false }
    }
}

/// Begins a lost ledger again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRebuild {
    /// A `ledger::Charter`, signed by the root.
    pub charter: Signed,
}

/// The next pieces of a ledger that begins again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// How many there are before these.
    pub from: u64,
    /// The pieces: at most `limits::IMPORT_ITEMS_MAX`.
    #[serde(deserialize_with = "codec::at_most::<{ limits::IMPORT_ITEMS_MAX }, _, _>")]
    pub items: Vec<Item>,
}

/// Asks how a node itself is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspect {}

/// How a node is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    /// Its program and version, for people.
    pub agent: String,
    /// Its voter id.
    pub voter: u64,
    /// Whether it takes part.
    pub readiness: Readiness,
    /// Why it does not, and what to do, for a person.
    pub why: String,
    /// Which life of the ledger it knows.
    pub incarnation: u32,
    /// Whether that is being rebuilt from a backup.
    pub importing: bool,
    /// How the ledger's backups are. Only the leader knows.
    pub backup: Option<BackupStatus>,
}

/// Whether a node takes part in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    /// It does.
    Open,
    /// It waits to be adopted, or starts.
    Waiting,
    /// The newest keyset that it knows does not name it.
    Removed,
    /// It cannot: its disk is not one to vote with, or fails.
    Unfit,
}

/// How the ledger's backups are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// When the newest backup was written that every storage has, but for those in trouble.
    pub at: Option<UnixMillis>,
    /// Up to which entry of the log.
    pub applied: u64,
    /// How many clients are in it.
    pub clients: u64,
    /// How many snapshots.
    pub snapshots: u64,
    /// What is wrong with a storage or a secret, for a person, once it has lasted for a while.
    pub trouble: Option<String>,
    /// The names of the storages among those that have no room.
    pub full: Vec<String>,
}

/// Asks a node to look at what it works with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetDiagnostics {}

/// What a node found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDiagnostics {
    /// Where its data lies; none if that cannot be told.
    pub disk: Option<DiskSpaceReport>,
    /// The storages that it could not read from just now.
    pub unreachable: Vec<Unreachable>,
}

/// Room on a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpaceReport {
    /// The node's data directory.
    pub place: String,
    /// Bytes that the node may still take.
    pub free: u64,
    /// Bytes that there are in all.
    pub total: u64,
}

/// A storage that could not be read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreachable {
    /// Its name.
    pub storage: String,
    /// What happened, for a person.
    pub why: String,
}

/// Asks for the audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAudit {
    /// Only what came after the entry of this number.
    pub after: u64,
}
