//! The handler for commits: reads and checks the commit object before the snapshot is entered in the ledger.

use std::{sync::Arc, time::Duration};

use control::commits::check::{self, VerifiedCommit};
use env::store::StoreError;
use protocol::{
    failure::{Code, Failure},
    ids::{ClientId, SnapshotId},
    limits,
    replicated::{Applied, Command, cluster_version},
    wire,
};
use tokio::sync::Semaphore;

use crate::{
    consensus::unexpected_result,
    context::Context,
    requests::{AuthorizedCaller, BusyClients, await_cluster_version, check_or_catch_up, not_caught_up},
};

/// The timeout for a storage request, well below the caller's timeout for the commit.
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
const FETCH_ATTEMPTS: u32 = 3;
/// Commit objects that are read at the same time.
const READS_IN_FLIGHT: usize = 8;

/// Limits concurrent reads of commit objects, which can be large.
#[derive(Clone)]
pub struct CommitReadLimits {
    permits: Arc<Semaphore>,
    /// The clients with a read in progress.
    busy_clients: BusyClients,
}

impl Default for CommitReadLimits {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(READS_IN_FLIGHT)), busy_clients: BusyClients::default() }
    }
}

/// Reads a commit object, and commits its snapshot to the ledger.
pub async fn commit(
    context: &Context,
    read_limits: &CommitReadLimits,
    caller: &AuthorizedCaller<'_>,
    call: wire::Commit,
) -> Result<SnapshotId, Failure> {
    let client = caller.client()?;
    let commit_key = {
        let ledger = context.log.ledger().read();
        ledger.enrollment(&client).map(|enrollment| enrollment.keys.commit).ok_or_else(not_caught_up)?
    };
    context.log.check_clock()?;
    check_or_catch_up(context, || check_lease(context, &client, &call)).await?;

    let path = protocol::names::ObjectPrefix::Snapshot(client).object(call.commit.object).to_string();
    if !is_lease_open(context, &call) {
        // This replica may not have applied the grant yet.
        context.log.catch_up().await?;
        if !is_lease_open(context, &call) {
            return late_commit(context, &client, &call, &path).await;
        }
    }

    let store = context.secrets.primary_store(&call.repository)?;
    let read = {
        // Read one commit at a time for each client, so that a single client cannot take all permits.
        let _client_guard = read_limits.busy_clients.try_begin(client)?;
        let shutting_down = |_| Failure::retry("this orchestrator is shutting down");
        let _permit = read_limits.permits.acquire().await.map_err(shutting_down)?;
        let bytes = with_retries(|| store.get(&path, limits::COMMIT_BYTES_MAX)).await?;
        VerifiedCommit::of_new(&bytes, &[commit_key])?
    };
    let expected = check::ExpectedCommit { client: &client, repository: &call.repository, claimed: &call.commit };
    check::check_matches(expected, &read)?;

    let command = match read.imported {
        None => Command::Commit { client, commit: call.commit },
        Some(original) => {
            await_cluster_version(context, cluster_version::HISTORY).await?;
            Command::CommitImport { client, commit: call.commit, original }
        }
    };
    match caller.propose(context, command).await? {
        Applied::Committed(snapshot) => Ok(snapshot),
        other => Err(unexpected_result(&other)),
    }
}

/// Answers a commit whose lease has ended. An ended lease never reopens, so the ledger already has the answer.
async fn late_commit(
    context: &Context,
    client: &ClientId,
    call: &wire::Commit,
    path: &str,
) -> Result<SnapshotId, Failure> {
    let snapshot = context.log.ledger().read().late_commit_outcome(client, &call.commit)?;

    // A retried commit must not succeed if its object has been lost since.
    let store = context.secrets.primary_store(&call.repository)?;
    let len = with_retries(|| store.head(path)).await?;
    // A power loss may have left an empty object.
    if len > 0 { Ok(snapshot) } else { Err(commit_missing()) }
}

fn is_lease_open(context: &Context, call: &wire::Commit) -> bool {
    context.log.ledger().read().open_lease(&call.commit.lease).is_some()
}

/// Checks that an open lease belongs to this client and repository. An ended lease is left to the ledger, because the
/// call may repeat an accepted commit.
fn check_lease(context: &Context, client: &ClientId, call: &wire::Commit) -> Result<(), Failure> {
    let ledger = context.log.ledger().read();
    match ledger.open_lease(&call.commit.lease) {
        Some(lease) if lease.client != *client || lease.repository != call.repository => {
            Err(Failure::denied(format!("lease {} was granted for another client or repository", lease.id)))
        }
        _ => Ok(()),
    }
}

/// Asks the storage for a commit object. A request that gets no clear answer is sent again: it
/// may have been lost.
async fn with_retries<T, A: Future<Output = Result<T, StoreError>>>(request: impl Fn() -> A) -> Result<T, Failure> {
    let mut last_failure = Failure::retry("the storage timed out");
    for _ in 0..FETCH_ATTEMPTS {
        match tokio::time::timeout(FETCH_TIMEOUT, request()).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(StoreError::NotFound { .. })) => return Err(commit_missing()),
            Ok(Err(error)) => last_failure = Failure::retry(format!("cannot read the commit object: {error}")),
            Err(_) => {}
        }
    }
    Err(last_failure)
}

fn commit_missing() -> Failure {
    Failure::new(Code::NotFound, "the commit object is missing from the storage: run the backup again")
}
