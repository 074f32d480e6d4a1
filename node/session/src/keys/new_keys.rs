//! The last step of `recover` and `key rotate`, which both give a client new keys.

use actors_client::Client;
use schemars::JsonSchema;
use serde::Serialize;

use super::{custody, retired};
use crate::terminal::output::CommandOutput;

const NEW_KIT_NOTE: &str =
    "This machine has a new recovery kit, which exists only on its disk. Save it now: nuthatch key export";

/// A client that has new keys, in JSON output.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NewKeysReport {
    acted: bool,
    /// The machine's current name.
    pub name: String,
    client: String,
    tags: Vec<String>,
    has_kit: bool,
    in_escrow: bool,
    /// After a new kit: the storages and copies that only the old kit opens without the cluster.
    old_kit_only: Vec<String>,
}

/// Uploads the new key ring, which puts it in escrow if the machine consents, and points out an unsaved recovery kit.
/// With `uses_recovery_key`, the new kit is only a side effect of a recovery by that key, and nobody needs to save it.
pub async fn finish(client: &mut Client, uses_recovery_key: bool, output: CommandOutput) -> NewKeysReport {
    let custody = custody::deposit(client, output).await.unwrap_or_default();
    let has_kit = client.profile().current_keys().is_kit_confirmed();
    let mut old_kit_only = Vec::new();
    if client.profile().current_keys().has_new_kit() && !has_kit {
        let (names, note) = old_kit_locations(client, custody.escrow.is_some()).await;
        old_kit_only = names;
        let is_recovery_key_enough = uses_recovery_key && custody.escrow.is_some();
        if !is_recovery_key_enough {
            if let Some(note) = note {
                output.note(&note);
            }
            output.note(NEW_KIT_NOTE);
        }
    }
    let enrollment = client.current_enrollment().await;
    NewKeysReport {
        acted: true,
        name: enrollment.name.clone(),
        client: enrollment.client.to_string(),
        tags: enrollment.tags.clone(),
        has_kit,
        in_escrow: custody.escrow.is_some(),
        old_kit_only,
    }
}

/// The names of the storages and copies that still need the old kit, and the note that says so.
async fn old_kit_locations(client: &mut Client, has_escrow: bool) -> (Vec<String>, Option<String>) {
    let locations = match client.used_storages().await {
        Ok(used) => retired::old_kit_only(&used),
        Err(error) => {
            let note = format!(
                "Note: with --from-storage, the new kit opens a storage or a copy only after that has received a new \
                 backup. They could not be listed: {error}"
            );
            return (Vec::new(), Some(note));
        }
    };
    let note = (!locations.is_empty()).then(|| retired::old_kit_note(&locations, has_escrow));
    (locations.into_iter().map(|location| location.name).collect(), note)
}

/// The name under which this process takes the client's locks.
pub fn lock_holder() -> String {
    format!("process {}", std::process::id())
}
