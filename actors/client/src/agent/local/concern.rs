//! Learns of holds and damage, which only the orchestrators know, when a user asks for the status.
//!
//! Invariant: the last answer is saved and stands until the next, so going offline does not end a warning.

use std::time::Duration;

use actors_net::{Link, listings};
use control::local_users::Concern;
use env::Env;
use protocol::{failure::Failure, replicated::SnapshotRecord, time::UnixMillis, wire};
use tokio::sync::Mutex;

use super::saved;

/// The least time between two inquiries, so that a user cannot flood the orchestrators through the agent.
const INTERVAL_SECS: u64 = 10;
/// The longest time for which a status waits for the orchestrators.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps the saved concern up to date.
#[derive(Default)]
pub(super) struct Inquiry {
    /// The end of the last inquiry.
    last: Mutex<Option<UnixMillis>>,
}

impl Inquiry {
    /// Asks the orchestrators, unless they are out of reach or have just been asked.
    pub(super) async fn refresh(&self, env: &Env, link: &Link) {
        let mut last = self.last.lock().await;
        let now = env.clock.now();
        let is_recent = last.is_some_and(|at| at <= now && now < at.plus_secs(INTERVAL_SECS));
        if is_recent || link.report().connected.is_none() {
            return;
        }
        // This also counts an inquiry that is dropped with its connection.
        *last = Some(now);
        tokio::select! {
            biased;
            updated = Box::pin(update(env, link)) => {
                if let Err(failure) = updated {
                    tracing::debug!(%failure, "cannot learn of holds and damage for this machine's users");
                }
            }
            () = env.clock.sleep(TIMEOUT) => {}
        }
        *last = Some(env.clock.now());
    }
}

async fn update(env: &Env, link: &Link) -> Result<(), Failure> {
    let page = |last: Option<&SnapshotRecord>| wire::ListSnapshots { client: None, after: last.map(|last| last.id) };
    let snapshots: Vec<SnapshotRecord> = link.list(page).await?;
    let attests = listings::attests(link, false).await?;
    let concern = Concern::of_snapshots(&snapshots, &attests);
    if saved::concern(env) == concern { Ok(()) } else { saved::save_concern(env, concern).await }
}
