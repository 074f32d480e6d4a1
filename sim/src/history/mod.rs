//! Histories: the requests that people and machines made to a cluster, with their times and responses.
//!
//! Invariant: the checks depend only on Nuthatch's guarantees, not on its implementation. They therefore apply both to
//! simulated runs (`recorder`) and to the real processes of `.ci/lab`, which write histories as JSON lines.

mod check;
mod linear;
mod models;
pub mod recorder;
#[cfg(test)]
mod tests;

pub use check::violations;
use protocol::record::Version;
use serde::{Deserialize, Serialize};

/// The response time of a request that got no response.
pub const NEVER_MS: u64 = u64::MAX;

/// One request and its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The time of the request, in milliseconds since the start of the run.
    pub from_ms: u64,
    /// The time of the response, or `NEVER_MS`.
    pub to_ms: u64,
    /// The operation.
    #[serde(flatten)]
    pub what: What,
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It succeeded and was acknowledged.
    Done,
    /// It was definitively refused.
    Refused,
    /// There was no clear answer: it may have happened, or happen later.
    Unclear,
}

/// An operation or observation. Ids come from the cluster, and other names are chosen by the history's writer. A
/// `digest` covers all names and contents of a file tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "did", rename_all = "snake_case", deny_unknown_fields)]
pub enum What {
    /// An admin created a token.
    Token {
        /// Its name.
        token: String,
        /// The number of clients that may enroll with it.
        uses: u32,
        /// Whether it was made.
        outcome: Outcome,
    },
    /// A machine tried to enroll. It may retry with the same keys.
    Join {
        /// The machine's name.
        machine: String,
        /// The token's name.
        token: String,
        /// Whether it joined.
        outcome: Outcome,
        /// The client id that it received.
        #[serde(default)]
        client: Option<String>,
    },
    /// A client backed up.
    Backup {
        /// The client's id.
        client: String,
        /// Whether a snapshot was made.
        outcome: Outcome,
        /// The new snapshot's id.
        #[serde(default)]
        snapshot: Option<String>,
        /// The digest of the source tree.
        digest: String,
    },
    /// A client restored a snapshot.
    Restore {
        /// The client's id.
        client: String,
        /// The snapshot's id.
        snapshot: String,
        /// Whether it was restored.
        outcome: Outcome,
        /// The digest of the restored tree.
        digest: String,
    },
    /// An admin began to forget a snapshot, so its data may be deleted.
    Forget {
        /// The snapshot.
        snapshot: String,
    },
    /// A client was revoked.
    Revoke {
        /// The client's id.
        client: String,
        /// Whether the revocation succeeded.
        outcome: Outcome,
    },
    /// A token was revoked, or has expired.
    Void {
        /// Its name.
        token: String,
        /// Whether the token became invalid.
        outcome: Outcome,
    },
    /// A client made a request that only enrolled clients may make, such as reading its policy.
    Use {
        /// The client's id.
        client: String,
        /// Whether it was served.
        outcome: Outcome,
    },
    /// A client requested a lease. It may retry the same attempt.
    Grant {
        /// The client's id.
        client: String,
        /// Whether it was granted; an attempt whose lease has ended is refused.
        outcome: Outcome,
        /// The lease's id.
        #[serde(default)]
        lease: Option<String>,
        /// The client's newest snapshot at the time of the grant.
        #[serde(default)]
        after: Option<String>,
        /// The number of the snapshot that may be made under it, from 1.
        number: u64,
    },
    /// A client released a lease.
    Close {
        /// The client's id.
        client: String,
        /// The lease's id.
        lease: String,
        /// Whether it has ended.
        outcome: Outcome,
    },
    /// A client tried to commit a snapshot under a lease.
    Commit {
        /// The client's id.
        client: String,
        /// The lease's id.
        lease: String,
        /// The snapshot's id.
        snapshot: String,
        /// Whether it was made.
        outcome: Outcome,
    },
    /// An orchestrator listed all of a client's snapshots during the run, oldest first.
    Listed {
        /// The client's id.
        client: String,
        /// Their ids.
        snapshots: Vec<String>,
    },
    /// The roster was changed, by a keyset that the root signed.
    Roster {
        /// The keyset's number, or 0 if it is unknown.
        number: u64,
        /// The sorted names of the orchestrators after the change.
        members: Vec<String>,
        /// Whether the change succeeded.
        outcome: Outcome,
    },
    /// The orchestrators reported the roster.
    RosterSeen {
        /// The number of its keyset.
        number: u64,
        /// The sorted names of the orchestrators.
        members: Vec<String>,
    },
    /// A node began to follow this version of a signed record, such as a keyset, domain or storage.
    GoesBy {
        /// The node's name.
        who: String,
        /// The record's name.
        policy: String,
        /// Its version.
        version: Version,
    },
    /// An admin or the root submitted a signed record.
    Act {
        /// The record's subject.
        subject: String,
        /// Its version.
        version: Version,
        /// Whether it was accepted.
        outcome: Outcome,
    },
    /// The cluster reported its audit trail: subjects and versions, oldest first.
    Audit {
        /// Its entries.
        entries: Vec<(String, Version)>,
    },
    /// Faults have stopped, so every valid request must now succeed.
    Calm,
    /// Faults have resumed.
    Trouble,
    /// The cluster's list of clients after faults have stopped.
    Clients {
        /// Their ids.
        clients: Vec<String>,
    },
    /// The cluster's list of a client's complete snapshots after faults have stopped, oldest first.
    Snapshots {
        /// The client's id.
        client: String,
        /// Their ids.
        snapshots: Vec<String>,
    },
    /// An orchestrator's final state.
    Replica {
        /// The orchestrator's name.
        node: String,
        /// A digest of its converging records.
        records: String,
        /// The log index that it has applied.
        applied: u64,
    },
}

/// Reads lines of JSON, one event each.
pub fn parse(text: &str) -> Result<Vec<Event>, (usize, serde_json::Error)> {
    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    lines.map(|(number, line)| serde_json::from_str(line).map_err(|error| (number + 1, error))).collect()
}

/// Whether the refused machine had enrolled and may have been revoked. Such a refusal says nothing about the token.
fn is_refused_as_revoked(history: &[Event], refusal: &Event) -> bool {
    let What::Join { machine, outcome: Outcome::Refused, .. } = &refusal.what else { return false };
    let joined_as = |client: &String| {
        history.iter().any(|event| {
            matches!(&event.what, What::Join { machine: who, client: Some(id), .. } if who == machine && id == client)
        })
    };
    history.iter().filter(|event| event.from_ms <= refusal.to_ms).any(|event| match &event.what {
        What::Revoke { client, outcome } => *outcome != Outcome::Refused && joined_as(client),
        _ => false,
    })
}
