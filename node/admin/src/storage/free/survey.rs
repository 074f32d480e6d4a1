//! Finds the snapshots that wait to be purged, and the machines and snapshots that use the most space.

use std::{cmp::Reverse, time::Duration};

use control::snapshots::{ForgetSelection, has_expired_snapshots, leaves_no_complete_snapshot};
use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    ids::{ClientId, RepositoryId, SnapshotId},
    replicated::SnapshotRecord,
    time::UnixMillis,
    wire::{NamedUsage, ReviewedSnapshot, SnapshotReview},
};
use schemars::JsonSchema;
use serde::Serialize;

/// The number of machines and of snapshots that are named.
pub const NAMED_MAX: usize = 5;
/// The time for applying the policy to all clients. That reads from all their storages, and one that is down must not
/// keep another one full.
const EVALUATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The forgotten and expired snapshots of one client.
pub struct ClientPurge {
    pub client: ClientId,
    pub name: String,
    pub review: SnapshotReview,
    pub snapshots: Vec<SnapshotId>,
    pub leaves_no_complete_snapshot: bool,
}

/// The partial snapshots that a client has made since its last complete one.
pub struct PartialSnapshots {
    pub client: ClientId,
    pub snapshots: Vec<SnapshotId>,
    pub bytes: u64,
}

/// The findings about the snapshots in a repository.
pub struct SnapshotSurvey {
    pub purges: Vec<ClientPurge>,
    /// A note for each of the first machines whose expired snapshots are not purged.
    pub spared: Vec<String>,
    pub partial_snapshots: Vec<PartialSnapshots>,
    pub largest: LargestConsumers,
}

/// The users of the most space.
#[derive(Default, Serialize, JsonSchema)]
pub struct LargestConsumers {
    clients: Vec<LargeClientJson>,
    snapshots: Vec<LargeSnapshotJson>,
}

#[derive(Serialize, JsonSchema)]
struct LargeClientJson {
    name: String,
    bytes_own: u64,
    bytes_shared: u64,
}

#[derive(Serialize, JsonSchema)]
struct LargeSnapshotJson {
    id: String,
    client_name: String,
    taken_ms: u64,
    bytes_stored: u64,
}

/// Reviews the snapshots of every client that the last measurement has found in a repository.
pub async fn survey_snapshots(
    session: &OperatorSession,
    repository: RepositoryId,
    plans_purge: bool,
) -> Result<SnapshotSurvey, CliError> {
    let deadline = session.env().clock.monotonic() + EVALUATION_TIMEOUT;
    let mut clients = session.operator.usage(repository).await?;
    clients.sort_by_key(|client| Reverse(client.usage.own.saturating_add(client.usage.shared)));

    let mut survey = SnapshotSurvey {
        purges: Vec::new(),
        spared: Vec::new(),
        partial_snapshots: Vec::new(),
        largest: LargestConsumers::default(),
    };
    for client in &clients {
        let mut review = session.operator.review_snapshots(client.client, None).await?;
        let mut failure = None;
        if plans_purge && has_expired_snapshots(&review.snapshots.items) {
            match evaluate_retention(session, client.client, deadline).await {
                Ok(evaluated) => review = evaluated,
                Err(reason) => failure = Some(reason),
            }
        }
        let mut snapshots = std::mem::take(&mut review.snapshots.items);
        snapshots.retain(|snapshot| snapshot.record.repository == repository);

        survey.largest.add(client, &snapshots);
        survey.partial_snapshots.extend(PartialSnapshots::find(client.client, &snapshots));
        if plans_purge && survey.spared.len() < NAMED_MAX {
            survey.spared.extend(spared_note(client, &review, &snapshots, failure.as_deref()));
        }
        survey.purges.extend(ClientPurge::find(client, review, &snapshots));
    }
    Ok(survey)
}

/// Applies today's policy to a client's snapshots before the deadline, or says why it could not.
async fn evaluate_retention(
    session: &OperatorSession,
    client: ClientId,
    deadline: Duration,
) -> Result<SnapshotReview, String> {
    const TIMED_OUT: &str = "it took too long";
    let time_left = deadline.checked_sub(session.env().clock.monotonic()).ok_or(TIMED_OUT)?;
    let review = session.operator.review_snapshots(client, Some(Vec::new()));
    let answer = tokio::time::timeout(time_left, review).await.map_err(|_| TIMED_OUT)?;
    answer.map_err(|failure| failure.message)
}

/// Says why a client's expired snapshots stay, if they do. `failure` is the reason why retention was not evaluated.
pub fn spared_note(
    client: &NamedUsage,
    review: &SnapshotReview,
    snapshots: &[ReviewedSnapshot],
    failure: Option<&str>,
) -> Option<String> {
    if !has_expired_snapshots(snapshots) {
        return None;
    }
    let stay = format!("Note: The expired snapshots of {:?} stay", client.name);
    let purge = command!("nuthatch snapshot forget --client {} --forgotten --now", client.client.short());
    if let Some(pause) = &review.hold {
        return Some(format!("{stay}: {pause}. To give them up all the same, run {purge}."));
    }
    let failure = failure?;
    Some(format!("{stay}, because retention could not be checked: {failure}. To give them up, run {purge}."))
}

/// The records of the snapshots that are neither forgotten nor expired.
fn kept_records(snapshots: &[ReviewedSnapshot]) -> impl Iterator<Item = &SnapshotRecord> {
    snapshots
        .iter()
        .filter(|snapshot| snapshot.disposition.is_none_or(|disposition| disposition.forgotten().is_none()))
        .map(|snapshot| &snapshot.record)
}

impl ClientPurge {
    /// None if the client has nothing to purge.
    pub fn find(client: &NamedUsage, review: SnapshotReview, snapshots: &[ReviewedSnapshot]) -> Option<Self> {
        let spares_expired = review.hold.is_some();
        let selection =
            ForgetSelection { forgotten: true, spares_expired, skips_grace: true, ..ForgetSelection::default() };
        let selected = selection.apply(snapshots);
        if selected.is_empty() {
            return None;
        }
        Some(Self {
            client: client.client,
            name: client.name.clone(),
            review,
            snapshots: selected.iter().map(|snapshot| snapshot.id).collect(),
            leaves_no_complete_snapshot: leaves_no_complete_snapshot(snapshots, &selected),
        })
    }
}

impl PartialSnapshots {
    /// None if the client has none.
    fn find(client: ClientId, snapshots: &[ReviewedSnapshot]) -> Option<Self> {
        let commits = snapshots.iter().map(|snapshot| &snapshot.record.commit);
        let last_complete = commits.filter(|commit| commit.complete).map(|commit| commit.sequence).max();
        let partial: Vec<&SnapshotRecord> = kept_records(snapshots)
            .filter(|record| last_complete.is_none_or(|last| record.commit.sequence > last))
            .collect();
        if partial.is_empty() {
            return None;
        }
        Some(Self {
            client,
            snapshots: partial.iter().map(|record| record.id).collect(),
            bytes: partial.iter().map(|record| record.commit.bytes_stored).fold(0, u64::saturating_add),
        })
    }
}

impl LargestConsumers {
    /// Takes a client and its snapshots into account. The largest clients must be added first.
    fn add(&mut self, client: &NamedUsage, snapshots: &[ReviewedSnapshot]) {
        if self.clients.len() < NAMED_MAX {
            self.clients.push(LargeClientJson {
                name: client.name.clone(),
                bytes_own: client.usage.own,
                bytes_shared: client.usage.shared,
            });
        }
        for record in kept_records(snapshots) {
            self.snapshots.push(LargeSnapshotJson {
                id: record.id.to_string(),
                client_name: client.name.clone(),
                taken_ms: record.taken_at().0,
                bytes_stored: record.commit.bytes_stored,
            });
        }
        self.snapshots.sort_by_key(|snapshot| Reverse(snapshot.bytes_stored));
        self.snapshots.truncate(NAMED_MAX);
    }

    /// Two tables, and the commands that make space.
    pub fn text(&self) -> String {
        if self.snapshots.is_empty() {
            return "The storage holds no snapshots. Enlarge it, remove other data from its disk, or back up less."
                .into();
        }
        let mut clients = vec![["CLIENT", "OWN", "SHARED"].map(String::from).to_vec()];
        for client in &self.clients {
            clients.push(vec![client.name.clone(), human::bytes(client.bytes_own), human::bytes(client.bytes_shared)]);
        }
        let mut snapshots = vec![["SNAPSHOT", "TIME", "ADDED", "CLIENT"].map(String::from).to_vec()];
        for snapshot in &self.snapshots {
            let id = format!("{:.8}", snapshot.id);
            let time = human::time(UnixMillis(snapshot.taken_ms));
            snapshots.push(vec![id, time, human::bytes(snapshot.bytes_stored), snapshot.client_name.clone()]);
        }
        format!(
            "Retention keeps the remaining snapshots. These use the most space:\n\n{}\n{}\n\
             Data stays until every snapshot that has it is gone. Enlarge the storage, keep fewer snapshots with {}, \
             or run {}. Then run this command again.",
            human::columns(&clients, &[1, 2]),
            human::columns(&snapshots, &[2]),
            command!("nuthatch policy set"),
            command!("nuthatch forget --client NAME SNAPSHOT")
        )
    }
}
