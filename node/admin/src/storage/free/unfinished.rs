//! Finds the backups that hold space before they have made a complete snapshot, and says how to get it back.

use std::collections::BTreeMap;

use node_host::{human, text::word};
use node_session::{error::CliError, session::OperatorSession};
use protocol::{
    ids::{ClientId, RepositoryId},
    replicated::Cause,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::survey::{NAMED_MAX, Parts};

/// A backup that is running, or that has left partial snapshots.
#[derive(Serialize, JsonSchema)]
pub struct Unfinished {
    client_name: String,
    running: bool,
    waits_for_space: bool,
    bytes_uploaded: u64,
    /// The size of its partial snapshots, which retention keeps until a backup completes.
    pub bytes_in_parts: u64,
    parts: Vec<String>,
}

/// The unfinished backups of the clients that store in this repository, largest first.
pub async fn find(
    session: &OperatorSession,
    repository: RepositoryId,
    parts: &[Parts],
) -> Result<Vec<Unfinished>, CliError> {
    let users = session.operator.usage(repository).await?;
    let clients = session.operator.clients().await?;
    let clients: BTreeMap<ClientId, _> = clients.iter().map(|client| (client.enrollment.client, client)).collect();
    let mut found = Vec::new();
    for user in users {
        let status = clients.get(&user.client);
        let progress = status.and_then(|status| status.health()?.running());
        let running = status.is_some_and(|status| status.lease.is_some());
        let parts = parts.iter().find(|parts| parts.client == user.client);
        if running || parts.is_some() {
            found.push(Unfinished {
                client_name: user.name,
                running,
                waits_for_space: progress
                    .and_then(|it| it.waits)
                    .is_some_and(|(cause, _)| cause == Cause::STORAGE_FULL),
                bytes_uploaded: progress.map_or(0, |progress| progress.uploaded),
                bytes_in_parts: parts.map_or(0, |parts| parts.bytes),
                parts: parts.iter().flat_map(|parts| &parts.snapshots).map(ToString::to_string).collect(),
            });
        }
    }
    found.sort_by_key(|backup| std::cmp::Reverse(backup.bytes_uploaded.max(backup.bytes_in_parts)));
    found.truncate(NAMED_MAX);
    Ok(found)
}

impl Unfinished {
    /// The steps that free its space. `storage` is the name of the storage.
    pub fn advice(&self, storage: &str) -> String {
        let name = &self.client_name;
        let selector = format!("client:{name}");
        let who = word(&selector);
        let size = human::bytes(self.bytes_uploaded.max(self.bytes_in_parts));
        let state = if self.waits_for_space {
            "is waiting for space"
        } else if self.running {
            "is running"
        } else {
            "was interrupted"
        };
        let mut steps = Vec::new();
        if self.running {
            steps.push(format!("Stop it with `nuthatch order pause {who}`, or with Ctrl-C if it was started by hand."));
        }
        steps.push(format!("Leave the unwanted files out with `nuthatch policy set {who} exclude+=PATTERN`."));
        if !self.parts.is_empty() {
            let ids: Vec<String> = self.parts.iter().map(|id| format!("{id:.8}")).collect();
            let forget = format!("nuthatch forget --client {} {} --yes", word(name), ids.join(" "));
            steps.push(format!("Give up its partial snapshots with `{forget}`."));
        }
        steps.push(format!("Run `nuthatch storage free {} --yes`.", word(storage)));
        if self.running {
            steps.push(format!("Run `nuthatch order resume {who}`."));
        }
        let steps: String = (1..).zip(steps).map(|(number, step)| format!("\n  {number}. {step}")).collect();
        format!(
            "The unfinished backup of {name:?} {state}, and has uploaded {size}. If all of its files are wanted, \
             enlarge the storage. Otherwise:{steps}"
        )
    }
}
