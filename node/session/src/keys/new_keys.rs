//! The last step of `recover` and `key rotate`, which both give a client new keys.

use actors_client::Client;
use schemars::JsonSchema;
use serde::Serialize;

use super::custody;
use crate::terminal::output::Output;

const NEW_KIT: &str = "This machine has a new recovery kit, which exists only on its disk. Keep the old kit too, until \
    a backup has finished and `nuthatch verify` reports no errors. Save the new kit now: nuthatch key export";

/// A client that has new keys, in JSON output.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NewKeysReport {
    acted: bool,
    name: String,
    client: String,
    tags: Vec<String>,
    has_kit: bool,
    in_escrow: bool,
}

/// Uploads the new key ring, which puts it in escrow if the machine consents, and points out an unsaved recovery kit.
pub async fn finish(client: &mut Client, output: Output) -> NewKeysReport {
    let custody = custody::deposit(client, output).await.unwrap_or_default();
    let enrollment = client.enrollment();
    let keys = client.profile().present();
    if keys.has_new_kit() && !keys.is_kit_kept() {
        output.note(NEW_KIT);
    }
    NewKeysReport {
        acted: true,
        name: enrollment.name.clone(),
        client: enrollment.client.to_string(),
        tags: enrollment.tags.clone(),
        has_kit: keys.is_kit_kept(),
        in_escrow: custody.escrow.is_some(),
    }
}

/// The name under which this process takes the client's locks.
pub fn lock_holder() -> String {
    format!("process {}", std::process::id())
}
