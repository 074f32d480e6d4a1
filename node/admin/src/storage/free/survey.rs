//! Finds the snapshots that wait to be purged, and the machines and snapshots that use the most space.

use std::cmp::Reverse;

use control::snapshots::{ForgetSelection, leaves_no_complete_snapshot};
use node_host::human;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{
    ids::{ClientId, RepositoryId, SnapshotId},
    time::UnixMillis,
    wire::SnapshotReview,
};
use schemars::JsonSchema;
use serde::Serialize;

/// The number of machines and of snapshots that are named.
pub const NAMED_MAX: usize = 5;

/// The forgotten and expired snapshots of one client.
pub struct Purge {
    pub client: ClientId,
    pub name: String,
    pub review: SnapshotReview,
    pub snapshots: Vec<SnapshotId>,
    pub leaves_nothing: bool,
}

/// The partial snapshots that a client has made since its last complete one.
pub struct Parts {
    pub client: ClientId,
    pub snapshots: Vec<SnapshotId>,
    pub bytes: u64,
}

/// The findings about the snapshots in a repository.
pub struct Survey {
    pub purges: Vec<Purge>,
    pub parts: Vec<Parts>,
    pub largest: Largest,
}

/// The users of the most space.
#[derive(Default, Serialize, JsonSchema)]
pub struct Largest {
    clients: Vec<LargeClient>,
    snapshots: Vec<LargeSnapshot>,
}

#[derive(Serialize, JsonSchema)]
struct LargeClient {
    name: String,
    bytes_own: u64,
    bytes_shared: u64,
}

#[derive(Serialize, JsonSchema)]
struct LargeSnapshot {
    id: String,
    client_name: String,
    taken_ms: u64,
    bytes_stored: u64,
}

/// Reviews the snapshots of every client that the last measurement has found in a repository.
pub async fn survey(session: &OperatorSession, repository: RepositoryId) -> Result<Survey, CliError> {
    let mut clients = session.operator.usage(repository).await?;
    clients.sort_by_key(|client| Reverse(client.usage.own.saturating_add(client.usage.shared)));
    let mut purges = Vec::new();
    let mut parts = Vec::new();
    let mut largest = Largest::default();
    for user in clients {
        let mut review = session.operator.review_snapshots(user.client, None).await?;
        let mut all = std::mem::take(&mut review.snapshots.items);
        all.retain(|it| it.record.repository == repository);
        let kept = all.iter().filter(|it| it.disposition.is_none_or(|disposition| disposition.forgotten().is_none()));
        let complete = all.iter().filter(|it| it.record.commit.complete).map(|it| it.record.commit.sequence).max();
        let partial: Vec<_> = kept.clone().filter(|it| Some(it.record.commit.sequence) > complete).collect();
        if !partial.is_empty() {
            parts.push(Parts {
                client: user.client,
                snapshots: partial.iter().map(|it| it.record.id).collect(),
                bytes: partial.iter().map(|it| it.record.commit.bytes_stored).fold(0, u64::saturating_add),
            });
        }
        largest.snapshots.extend(kept.map(|it| LargeSnapshot {
            id: it.record.id.to_string(),
            client_name: user.name.clone(),
            taken_ms: it.record.taken_at().0,
            bytes_stored: it.record.commit.bytes_stored,
        }));
        largest.snapshots.sort_by_key(|it| Reverse(it.bytes_stored));
        largest.snapshots.truncate(NAMED_MAX);
        let bytes_own = user.usage.own;
        let bytes_shared = user.usage.shared;
        largest.clients.push(LargeClient { name: user.name.clone(), bytes_own, bytes_shared });
        let chosen = ForgetSelection { forgotten: true, now: true, ..ForgetSelection::default() }.apply(&all);
        if !chosen.is_empty() {
            let leaves_nothing = leaves_no_complete_snapshot(&all, &chosen);
            let snapshots = chosen.iter().map(|snapshot| snapshot.id).collect();
            purges.push(Purge { client: user.client, name: user.name, review, snapshots, leaves_nothing });
        }
    }
    largest.clients.truncate(NAMED_MAX);
    Ok(Survey { purges, parts, largest })
}

impl Largest {
    /// Two tables, and the commands that make space.
    pub fn text(&self) -> String {
        if self.snapshots.is_empty() {
            return "The storage holds no snapshots. Enlarge it, remove other data from its disk, or back up less."
                .into();
        }
        let mut clients = vec![["CLIENT", "OWN", "SHARED"].map(String::from).to_vec()];
        for it in &self.clients {
            clients.push(vec![it.name.clone(), human::bytes(it.bytes_own), human::bytes(it.bytes_shared)]);
        }
        let mut snapshots = vec![["SNAPSHOT", "TIME", "ADDED", "CLIENT"].map(String::from).to_vec()];
        for it in &self.snapshots {
            let id = format!("{:.8}", it.id);
            let time = human::time(UnixMillis(it.taken_ms));
            snapshots.push(vec![id, time, human::bytes(it.bytes_stored), it.client_name.clone()]);
        }
        format!(
            "Retention keeps the remaining snapshots. These use the most space:\n\n{}\n{}\n\
             Data stays until every snapshot that has it is gone. Enlarge the storage, keep fewer snapshots with \
             `nuthatch policy set`, or run `nuthatch forget --client NAME SNAPSHOT`. Then run this command again.",
            human::columns(&clients, &[1, 2]),
            human::columns(&snapshots, &[2]),
        )
    }
}
