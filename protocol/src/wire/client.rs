//! Calls from clients to orchestrators.

use serde::{Deserialize, Serialize};

use super::{Page, Reply, Request, ReviewSnapshots, SnapshotReview};
use crate::{
    crypto::sign::Signed,
    format::{commit::CommitFacts, keys::KeeperKey},
    ids::{AttemptId, ClientId, Hash, LeaseId, RepositoryId, SeriesId, Sha256, SnapshotId},
    names::ObjectKey,
    record::SignedRecord,
    replicated::{ClientAttest, Presence, SnapshotRecord, View},
    time::UnixMillis,
};

/// Asks for the records that configure a client: keyset, domain, storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configure {}

/// A long poll that returns when the caller's configuration changes, or after a timeout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The edition of the last `Configured` or `Watched` that the caller received.
    pub seen: Hash,
}

impl Watch {
    /// The edition of a configuration: BLAKE3 of the hashes of its records, in their order.
    pub fn edition(configuration: &[SignedRecord]) -> Hash {
        let mut hasher = blake3::Hasher::new();
        for record in configuration {
            hasher.update(&record.hash().0);
        }
        Hash(*hasher.finalize().as_bytes())
    }
}

/// Asks for a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The repository to write to.
    pub repository: RepositoryId,
    /// The series to continue.
    pub series: SeriesId,
    /// A random idempotency key. A retry gets the same answer, and a delayed one does not close a newer lease.
    pub attempt: AttemptId,
    /// The same process's previous lease. If another was granted since, the request is refused. With `None`, any open
    /// lease is closed.
    pub after: Option<LeaseId>,
}

/// Asks for upload tickets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MintPuts {
    /// The lease under which the names were made.
    pub lease: LeaseId,
    /// The repository.
    pub repository: RepositoryId,
    /// The objects to write: at most `limits::TICKETS_PER_CALL_MAX`.
    pub objects: Vec<PutRequest>,
}

/// One object to be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutRequest {
    /// Its address; the name carries the hash.
    pub key: ObjectKey,
    /// Its length in bytes, not 0.
    pub len: u64,
}

/// The right to one PUT: the signed headers of a single request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutTicket {
    /// Path of the request, as it was signed: with bucket and prefix, not escaped.
    pub path: String,
    /// Length of the body in bytes.
    pub len: u64,
    /// SHA-256 of the body.
    pub hash: Sha256,
    /// All headers to send, the signature among them, and no others.
    pub headers: Vec<(String, String)>,
    /// The time at which it expires, by the issuer's clock.
    pub expires: UnixMillis,
}

/// Asks for read tickets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MintGets {
    /// The repository.
    pub repository: RepositoryId,
    /// The objects to read: at most `limits::TICKETS_PER_CALL_MAX`.
    pub objects: Vec<ObjectKey>,
}

/// The right to read one object for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadTicket {
    /// The pre-signed URL.
    pub url: String,
    /// The time at which it expires, by the issuer's clock.
    pub expires: UnixMillis,
}

/// Makes a commit object a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The repository.
    pub repository: RepositoryId,
    /// The commit. The callee reads the commit object and checks that it matches.
    pub commit: CommitFacts,
}

/// Gives a lease back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Close {
    /// The lease.
    pub lease: LeaseId,
}

/// Asks for committed snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSnapshots {
    /// The client, or `None` for the caller.
    pub client: Option<ClientId>,
    /// Only those that come after this one.
    pub after: Option<SnapshotId>,
}

/// Asks for a check that the storage has the objects that the next backup will reuse. Missing ones become suspect
/// before the reply, so every later lease lists them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckStorage {
    /// The repository.
    pub repository: RepositoryId,
}

/// A summary of a client's suspect objects, enough to detect that a view is out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspectSummary {
    /// The epoch of the newest suspect.
    pub epoch: u64,
    /// The number of suspects, which falls when one is cleared.
    pub objects: u64,
}

impl SuspectSummary {
    /// Summarizes the suspects in a view.
    pub fn of(view: &View) -> Self {
        // `view.epoch` also rises for other clients' suspects, which must not restart this client's backup.
        let epoch = view.suspects.iter().map(|suspect| suspect.epoch).max().unwrap_or_default();
        Self { epoch, objects: view.suspects.len() as u64 }
    }
}

/// Asks for the caller's current view, without a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetView {
    /// The repository.
    pub repository: RepositoryId,
}

/// Reports objects that seem to be missing or damaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The repository.
    pub repository: RepositoryId,
    /// Packs and index segments of the caller's domain, and its own commits: at most `limits::REPORT_OBJECTS_MAX`.
    pub objects: Vec<ObjectKey>,
}

/// Says that a machine begins to work as the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPresence {
    /// The machine's marks and host name.
    pub presence: Presence,
}

/// Asks to make the calling clone a separate client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Separate {
    /// A `replicated::Separation`, signed by the new TLS key.
    pub separation: Signed,
}

/// Gives orchestrators the key that reveals only the chunk ids of the caller's snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreKeeperKey {
    /// The keeper key (FORMAT.md).
    pub keeper: KeeperKey,
}

/// Asks for attestation results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAttests {
    /// The client and repository of the last result on the previous page.
    pub after: Option<(ClientId, RepositoryId)>,
    /// Whether to list only results with missing data.
    pub lacking: bool,
}

/// Makes a read that the callee answers from its own replica of the ledger if it cannot reach a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReplica {
    /// The read.
    pub query: ReplicaQuery,
    /// A snapshot of the caller. A replica that lacks it answers only with a quorum.
    pub needs: Option<SnapshotId>,
}

/// The reads that a restore needs. Variants may only be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaQuery {
    /// The caller's snapshots.
    Snapshots(ListSnapshots),
    /// Its view of the index.
    View(GetView),
    /// Its attestation results.
    Attests(ListAttests),
    /// Its snapshots with their marks.
    Review(ReviewSnapshots),
}

impl ReplicaQuery {
    /// The query that stands for a request, if a replica can answer that.
    pub fn of(request: Request) -> Option<Self> {
        match request {
            Request::ListSnapshots(call) => Some(Self::Snapshots(call)),
            Request::GetView(call) => Some(Self::View(call)),
            Request::ListAttests(call) => Some(Self::Attests(call)),
            Request::ReviewSnapshots(call) => Some(Self::Review(call)),
            _ => None,
        }
    }

    /// The same read as a request that needs a quorum.
    pub fn request(&self) -> Request {
        match self.clone() {
            Self::Snapshots(call) => call.into(),
            Self::View(call) => call.into(),
            Self::Attests(call) => call.into(),
            Self::Review(call) => call.into(),
        }
    }
}

/// The answer to `ReadReplica`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaAnswer {
    /// `None` if a quorum has confirmed that the data is current. Otherwise the log index that the replica has applied.
    pub isolated_at: Option<u64>,
    /// The result of the query.
    pub data: ReplicaData,
}

/// The result of the `ReplicaQuery` with the same name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ReplicaData {
    /// The reply to `ListSnapshots`.
    Snapshots(Page<SnapshotRecord>),
    /// The reply to `GetView`.
    View(View),
    /// The reply to `ListAttests`.
    Attests(Page<ClientAttest>),
    /// The reply to `ReviewSnapshots`.
    Review(SnapshotReview),
}

impl ReplicaData {
    /// The same data as the reply to [`ReplicaQuery::request`].
    pub fn into_reply(self) -> Reply {
        match self {
            Self::Snapshots(page) => Reply::Snapshots(page),
            Self::View(view) => Reply::Surveyed(view),
            Self::Attests(page) => Reply::Attests(page),
            Self::Review(review) => Reply::ReviewedSnapshots(review),
        }
    }
}
