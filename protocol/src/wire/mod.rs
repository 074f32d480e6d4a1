//! The wire protocol between nodes, over QUIC. `WIRE.md` is the reference.
//!
//! One bidirectional stream per call: the caller sends one `Envelope` and
//! finishes; the callee answers with one `Result<Reply, Failure>` and finishes.
//! Both are postcard, bounded by `limits::FRAME_BYTES_MAX`; nothing may follow.
//! Unidirectional streams carry one gossip message each, between orchestrators.
//!
//! Invariant: variants are only ever appended. Identity comes from the TLS
//! session, never from a message.

mod admin;
mod client;
mod copies;
mod fleet;
mod health;
mod jobs;
mod joining;
mod keys;
mod locks;
mod peer;
mod report;
mod retention;
mod runs;

use serde::{Deserialize, Serialize};

pub use self::{
    admin::*, client::*, copies::*, fleet::*, health::*, jobs::*, joining::*, keys::*, locks::*, peer::*, report::*,
    retention::*, runs::*,
};
use crate::{
    codec,
    failure::Failure,
    ids::SnapshotId,
    limits,
    names::{ObjectKey, ObjectName},
    record::{SignedRecord, reconcile::Part},
    replicated::{Alert, ClientAttest, Clones, Enrollment, Lease, SnapshotRecord, Tenure, View, audit::AuditEntry},
    time::UnixMillis,
};

/// ALPN protocol names, newest first. A node offers all that it speaks.
pub const ALPN: &[&[u8]] = &[b"nuthatch/1"];
/// The server name that every dialer sends: identity is a key, not a name.
pub const SERVER_NAME: &str = "nuthatch";
/// The label under which a redemption's keying material is exported from TLS.
pub const REDEMPTION_EXPORTER: &[u8] = b"EXPORTER-nuthatch-redemption";

/// The label of the TLS exporter that ties an adoption to its connection.
pub const ADOPTION_EXPORTER: &[u8] = b"EXPORTER-nuthatch-adoption";

/// The label of the TLS exporter that ties a recovery kit's proof to its connection.
pub const KIT_EXPORTER: &[u8] = b"EXPORTER-nuthatch-kit";

/// One call.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Envelope {
    /// The caller's timeout in milliseconds.
    pub timeout_ms: u32,
    /// The request.
    pub request: Request,
}

/// Decodes a call. An unknown request number gets an error that advises an upgrade.
pub fn read_call(bytes: &[u8]) -> Result<Envelope, Failure> {
    codec::decode("request", bytes).map_err(|error| {
        // An envelope begins with the timeout, which the number of the request follows.
        let number = postcard::take_from_bytes::<u32>(bytes)
            .and_then(|(_, rest)| postcard::take_from_bytes::<u32>(rest))
            .map(|(number, _)| number);
        match number {
            Ok(number) if number as usize >= Request::NAMES.len() => Failure::invalid(format!(
                "call {number} is not known here: this node runs an older version than the caller, so upgrade it"
            )),
            _ => Failure::invalid(error.to_string()),
        }
    })
}

/// The response to a call.
pub type Answer = Result<Reply, Failure>;

/// A request with a reply of its own type.
pub trait Call: Into<Request> + Clone + Send + 'static {
    /// The name of the request, for logs and errors.
    const NAME: &'static str;
    /// The type of the reply.
    type Reply: Send + 'static;
    /// Takes the reply out of the envelope; `None` if the peer answered something else.
    fn reply(reply: Reply) -> Option<Self::Reply>;
}

macro_rules! calls {
    ($($(#[$doc:meta])* $request:ident => $reply:ident($reply_type:ty)),* $(,)?) => {
        /// All requests.
        #[derive(Debug, Clone, Serialize, Deserialize)]
        pub enum Request { $($(#[$doc])* $request($request)),* }

        /// All replies.
        #[derive(Debug, Clone, Serialize, Deserialize)]
        pub enum Reply { $(
            #[doc = concat!("Answers `", stringify!($request), "`.")]
            $reply($reply_type)
        ),* }

        impl Request {
            /// The names of all requests, by their numbers.
            pub const NAMES: &'static [&'static str] = &[$(stringify!($request)),*];

            /// The name of the request, for logs and errors.
            pub const fn name(&self) -> &'static str {
                match self { $(Self::$request(_) => stringify!($request)),* }
            }
        }

        $(
            impl From<$request> for Request {
                fn from(request: $request) -> Self { Self::$request(request) }
            }
            impl Call for $request {
                const NAME: &'static str = stringify!($request);
                type Reply = $reply_type;
                fn reply(reply: Reply) -> Option<$reply_type> {
                    match reply { Reply::$reply(value) => Some(value), _ => None }
                }
            }
        )*
    };
}

calls! {
    /// The first call on a connection. From anyone.
    Hello => Welcome(Welcome),
    /// Makes a node that has no cluster yet an orchestrator of one. From anyone who
    /// can show a keyset that names the node.
    Adopt => Adopted(()),
    /// Redeems a token. From a peer that is not enrolled yet.
    Redeem => Redeemed(Enrollment),
    /// The enrollment secret of a token. From a client that redeemed it.
    GetEnrollmentSecret => EnrollmentSecret(EnrollmentSecret),
    /// Confirms that the caller has decrypted its welcome, and no longer needs the enrollment secret.
    Acknowledge => Acknowledged(()),
    /// The records that configure the caller. From a client.
    Configure => Configured(Vec<SignedRecord>),
    /// A lease. From a client.
    Grant => Granted(Lease),
    /// Upload tickets. From a client that holds the lease.
    MintPuts => MintedPuts(Vec<PutTicket>),
    /// Read tickets. From a client.
    MintGets => MintedGets(Vec<ReadTicket>),
    /// Makes a commit object a snapshot. From a client that holds the lease.
    Commit => Committed(SnapshotId),
    /// Gives a lease back. From a client.
    Close => Closed(()),
    /// A client's committed snapshots, oldest first. From that client or an admin.
    ListSnapshots => Snapshots(Page<SnapshotRecord>),
    /// Adds records. From an admin.
    Submit => Submitted(()),
    /// Hands over a token's enrollment secret. From an admin, or between orchestrators.
    PutEnrollmentSecret => EnrollmentSecretStored(()),
    /// The callee's view of the cluster. From an admin.
    Status => StatusIs(NodeStatus),
    /// Everyone who is enrolled. From an admin.
    ListClients => Clients(Page<ClientStatus>),
    /// Winning records. From an admin or an orchestrator.
    GetRecords => Records(Page<SignedRecord>),
    /// A Raft message. Between orchestrators.
    Raft => RaftResponse(Vec<u8>),
    /// Commands for the log's leader. Between orchestrators.
    Propose => Proposed(ProposalResult),
    /// The leader's commit index, for a linearizable read. Between orchestrators.
    ReadIndex => ReadIndexIs(u64),
    /// Fresh records, pushed at once. Between orchestrators.
    Push => Pushed(()),
    /// The ranges in which the callee's records differ from the caller's. Between orchestrators.
    Reconcile => Reconciled(Vec<Part>),
    /// Records by their hashes. Between orchestrators.
    Fetch => Fetched(Vec<SignedRecord>),
    /// The tokens and their use. From an admin.
    ListTokens => Tokens(Page<TokenStatus>),
    /// The caller's current view, for reading. From a client.
    GetView => Surveyed(View),
    /// Reports missing or damaged objects. The callee marks those that it confirms as suspect. From a client.
    Report => Reported(Vec<ObjectKey>),
    /// The last Raft promise that the callee has received from a voter. Between orchestrators.
    GetPromise => Recalled(Option<Promise>),
    /// Starts to rebuild a lost ledger, and returns the number of items imported so far. From an admin.
    BeginRebuild => RebuildBegun(u64),
    /// Imports the next items of a rebuild, and returns the new total. From an admin.
    Import => Imported(u64),
    /// The callee's own state. From an admin, or from anyone if the callee does not participate in a cluster.
    Inspect => Inspected(Inspection),
    /// The audit trail, oldest first. From an admin.
    ListAudit => Audit(Page<AuditEntry>),
    /// A long poll for a change in the reply to `Configure`. It returns `None` on timeout. From a client.
    Watch => Watched(Option<Vec<SignedRecord>>),
    /// The cluster versions that the callee supports. From anyone.
    GetVersions => Versions(SupportedVersions),
    /// Checks the callee's disk and its access to the storages. From an admin.
    GetDiagnostics => Diagnostics(NodeDiagnostics),
    /// Sets back a cluster time that is ahead of the clocks, and returns the new time. From an admin.
    SetTime => TimeSet(UnixMillis),
    /// Checks that the objects which the next backup will reuse exist, and marks missing ones as suspect. From a
    /// client.
    CheckStorage => CheckedStorage(SuspectSummary),
    /// The callee has moved, and this is where the caller reaches it. Between orchestrators.
    Moved => Noted(()),
    /// Records the caller's presence, and returns its clones. From a client.
    RecordPresence => PresenceRecorded(Clones),
    /// Makes the caller a client of its own. From a client.
    Separate => Separated(Enrollment),
    /// Stores the key that reveals only the chunk ids of the caller's snapshots. From a client.
    StoreKeeperKey => KeeperKeyStored(()),
    /// Attestation results. A client gets its own, and an admin gets all.
    ListAttests => Attests(Page<ClientAttest>),
    /// Deposits the caller's key ring. From a client.
    DepositKeyRing => Deposited(()),
    /// The client of a recovery kit. From anyone who has that.
    FindClient => FoundClient(Box<Predecessor>),
    /// Gives a client the caller's keys. From anyone who has its recovery kit.
    ReplaceKeys => KeysReplaced(Enrollment),
    /// The keys that a client has had, and their key rings. From an admin.
    ListTenures => Tenures(Page<Tenure>),
    /// The secrets that rotations have added to the caller's domain. From a client or a guest.
    GetSecrets => Secrets(LaterSecrets),
    /// Commits the next generation of a domain, and returns the newest committed one. From an admin.
    Rotate => Rotated(SignedRecord),
    /// Begins, renews or ends a share. From a client.
    PutShare => ShareUpdated(()),
    /// A client gets all its shares, and a guest gets its own share with the owner.
    ListShares => Shares(Shares),
    /// The base for the next policy change. From an admin.
    GetPolicies => Policies(PolicyBase),
    /// Changes the policies, unless somebody else has since. From an admin.
    AmendPolicies => Amended(()),
    /// The policy changes, oldest first. From an admin, an operator or a viewer.
    ListAmendments => Amendments(Page<Amendment>),
    /// Reports the results of the caller's runs. From a client.
    RecordRuns => RunsRecorded(()),
    /// Gives an order. From an admin, an operator or the machine's owner.
    PutOrder => OrderAdded(()),
    /// The orders and their results. From an admin, an operator or a viewer.
    ListOrders => Orders(Page<OrderStatus>),
    /// The alerts and their notifications. From an admin, an operator or a viewer.
    ListAlerts => Alerts(Page<Alert>),
    /// Sends a test notification to a target. From an admin or an operator.
    TestAlert => Tested(()),
    /// The callee's separate address for administrative calls, if it has one. From anyone.
    GetReferral => Referred(Option<String>),
    /// A client's snapshots with their marks. From that client, its owner, an admin, an operator or a viewer.
    ReviewSnapshots => ReviewedSnapshots(SnapshotReview),
    /// Forgets, undeletes, pins or unpins snapshots. From an admin or the machine's owner.
    MarkSnapshots => MarkedSnapshots(()),
    /// Starts, schedules or stops pruning. From an admin.
    OrderPrune => OrderedPrune(()),
    /// The state of pruning, and each domain's usage. From an admin, an operator or a viewer.
    GetPruning => Pruning(PruningStatus),
    /// Each client's usage. From an admin, an operator or a viewer.
    ListUsage => Usages(Page<NamedUsage>),
    /// A repository's used space on each day, oldest first. From an admin, an operator or a viewer.
    GetUsageHistory => UsageHistory(Vec<UsageSample>),
    /// The locations of every storage, with their state. From an admin, an operator or a viewer.
    GetCopies => Copies(Vec<StorageCopies>),
    /// Requests a run in a location, and returns its number. From an admin, or without a sweep from an operator.
    RunCopy => CopyRequested(u64),
    /// Read tickets for a copy. From a client or a guest.
    MintCopyGets => MintedCopyGets(Vec<ReadTicket>),
    /// The index segments in a copy that the caller may use. From a client or a guest.
    ListCopySegments => CopySegments(Page<ObjectName>),
    /// The progress of running backups. From a client, or between orchestrators.
    ReportProgress => ProgressReported(()),
    /// The client of a recovery token. From anyone who has that.
    FindByToken => FoundByToken(Box<Recoverable>),
    /// Lets the caller read a client's snapshots. From anyone who has its recovery kit or a recovery token.
    AdmitReader => ReaderAdmitted(()),
    /// The report about a period. From an admin, an operator or a viewer.
    GetReport => FleetReported(Box<FleetReport>),
    /// The number of snapshot records that the ledger has and has dropped. From an admin, an operator or a viewer.
    CountRecords => CountedRecords(RecordCounts),
    /// The voters that have recently acknowledged the callee as their leader. Between orchestrators.
    GetAcknowledgements => Acknowledgements(Vec<u64>),
    /// Asks every storage now, and returns the names of those that do not answer. Between orchestrators.
    ProbeStorages => UnreachableStorages(Vec<String>),
    /// Makes the callee start an election at once. From the leader.
    TakeOver => TookOver(()),
    /// A read for a restore, which is answered also without a quorum. From a client.
    ReadReplica => ReplicaRead(ReplicaAnswer),
    /// A client's recent backups. From its owner, an admin, an operator or a viewer.
    ListRuns => Runs(RunHistory),
    /// The progress of running restores. From a client, or between orchestrators.
    ReportRestores => RestoresReported(()),
    /// Tests whether the locks of a location can be renewed. From an admin.
    TestLocks => LocksTested(LockTrial),
}

/// One page of a list. Its last item is the cursor for the next page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// The items: at most `limits::PAGE_BYTES_MAX` bytes, unless a single item is larger.
    pub items: Vec<T>,
    /// Whether there is more.
    pub more: bool,
}

impl<T: Serialize> Page<T> {
    /// As much of a list as fits on a page, but at least one item.
    pub fn of(list: impl IntoIterator<Item = T>) -> Self {
        let mut page = Self { items: Vec::new(), more: false };
        let mut bytes_left = limits::PAGE_BYTES_MAX;
        for item in list {
            let left_after = bytes_left.checked_sub(codec::encode(&item).len());
            if left_after.is_none() && !page.items.is_empty() {
                page.more = true;
                break;
            }
            bytes_left = left_after.unwrap_or(0);
            page.items.push(item);
        }
        page
    }
}
