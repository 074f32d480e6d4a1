//! Finds the backups that hold space before they have made a complete snapshot, and says how to get it back.

use std::collections::BTreeMap;

use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    ids::{ClientId, RepositoryId},
    replicated::Cause,
    wire::ClientStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::survey::{NAMED_MAX, PartialSnapshots};

/// A backup that is running, or that has left partial snapshots.
#[derive(Serialize, JsonSchema)]
pub struct UnfinishedBackupJson {
    client_name: String,
    running: bool,
    pub waits_for_space: bool,
    bytes_uploaded: u64,
    /// The size of its partial snapshots, which retention keeps until a backup completes.
    pub bytes_in_parts: u64,
    parts: Vec<String>,
}

/// The unfinished backups of the clients that store in this repository, largest first.
pub async fn find(
    session: &OperatorSession,
    repository: RepositoryId,
    partial_snapshots: &[PartialSnapshots],
) -> Result<Vec<UnfinishedBackupJson>, CliError> {
    let usages = session.operator.usage(repository).await?;
    let clients = session.operator.clients().await?;
    let clients: BTreeMap<ClientId, _> = clients.iter().map(|client| (client.enrollment.client, client)).collect();

    let mut backups = Vec::new();
    for usage in usages {
        let status = clients.get(&usage.client).copied();
        let partial = partial_snapshots.iter().find(|partial| partial.client == usage.client);
        let backup = UnfinishedBackupJson::new(usage.name, status, partial);
        if backup.running || partial.is_some() {
            backups.push(backup);
        }
    }
    backups.sort_by_key(|backup| std::cmp::Reverse(backup.size()));
    backups.truncate(NAMED_MAX);
    Ok(backups)
}

impl UnfinishedBackupJson {
    fn new(client_name: String, status: Option<&ClientStatus>, partial: Option<&PartialSnapshots>) -> Self {
        let progress = status.and_then(|status| status.health.as_ref()?.running);
        let wait = progress.and_then(|progress| progress.waits);
        Self {
            client_name,
            running: status.is_some_and(|status| status.lease.is_some()),
            waits_for_space: wait.is_some_and(|(cause, _)| cause == Cause::STORAGE_FULL),
            bytes_uploaded: progress.map_or(0, |progress| progress.uploaded),
            bytes_in_parts: partial.map_or(0, |partial| partial.bytes),
            parts: partial.iter().flat_map(|partial| &partial.snapshots).map(ToString::to_string).collect(),
        }
    }

    fn size(&self) -> u64 {
        self.bytes_uploaded.max(self.bytes_in_parts)
    }

    /// Says what the backup is doing, and how to free its space. `storage` is the name of the storage.
    pub fn advice(&self, storage: &str) -> String {
        let mut text = self.introduction();
        for (number, step) in (1..).zip(self.steps_to_give_up(storage)) {
            text += &format!("\n  {number}. {step}");
        }
        text
    }

    /// The sentences before the steps.
    pub fn introduction(&self) -> String {
        let name = &self.client_name;
        let size = human::bytes(self.size());
        let state = if self.waits_for_space {
            "is waiting for space"
        } else if self.running {
            "is running"
        } else {
            "was interrupted"
        };
        format!(
            "The unfinished backup of {name:?} {state}, and has uploaded {size}. If all of its files are wanted, \
             enlarge the storage. Otherwise:"
        )
    }

    pub fn steps_to_give_up(&self, storage: &str) -> Vec<String> {
        let name = &self.client_name;
        let selector = format!("client:{name}");

        let mut steps = Vec::new();
        if self.running {
            steps.push(format!(
                "Stop it with {}, or with Ctrl-C if it was started by hand.",
                command!("nuthatch order pause {}", selector)
            ));
        }
        steps.push(format!(
            "Leave the unwanted files out with {}.",
            command!("nuthatch policy set {} exclude+=PATTERN", selector)
        ));
        if !self.parts.is_empty() {
            let ids: Vec<String> = self.parts.iter().map(|id| format!("{id:.8}")).collect();
            let forget = command!("nuthatch forget --client {}", name).args(ids).words("--yes");
            steps.push(format!("Give up its partial snapshots with {forget}."));
        }
        steps.push(format!("Run {}.", command!("nuthatch storage free {} --yes", storage)));
        if self.running {
            steps.push(format!("Run {}.", command!("nuthatch order resume {}", selector)));
        }
        steps
    }
}
