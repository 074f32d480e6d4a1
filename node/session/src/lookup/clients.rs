//! Lookup of clients by name or id.

use protocol::wire::ClientStatus;

use super::choose;
use crate::{error::CliError, session::OperatorSession};

const LIST_COMMAND: &str = "nuthatch client list";

/// Fetches the client with this name or id.
#[env::boxed]
pub async fn find(session: &OperatorSession, wanted: &str) -> Result<ClientStatus, CliError> {
    find_among(&session.operator.clients().await?, wanted).cloned()
}

/// Returns the client with this name or id.
pub fn find_among<'a>(clients: &'a [ClientStatus], wanted: &str) -> Result<&'a ClientStatus, CliError> {
    // A name that was reused after a revocation refers to the current machine.
    let is_named = |client: &ClientStatus| client.enrollment.name == wanted;
    let has_current_match = clients.iter().any(|client| is_named(client) && !client.is_permanently_revoked());
    let is_superseded =
        |client: &ClientStatus| has_current_match && is_named(client) && client.is_permanently_revoked();
    let candidates: Vec<_> = clients.iter().filter(|client| !is_superseded(client)).collect();
    choose::choose(
        &candidates,
        wanted,
        "client",
        LIST_COMMAND,
        |client| &client.enrollment.name,
        |client| client.enrollment.client.to_string(),
    )
    .copied()
}

/// Like [`find_among`], but refuses a name that was reused after a revocation. This is for commands that are as likely to
/// mean the revoked machine, such as those that hand over or delete the backups of a person who has left.
pub fn find_unambiguous<'a>(clients: &'a [ClientStatus], wanted: &str) -> Result<&'a ClientStatus, CliError> {
    let selected = find_among(clients, wanted)?;
    let id = selected.enrollment.client;
    let revoked: Vec<String> = clients
        .iter()
        .filter(|client| client.enrollment.name == wanted && client.is_permanently_revoked() && client.snapshots > 0)
        .map(|client| client.enrollment.client.short())
        .collect();
    if revoked.is_empty() || selected.is_permanently_revoked() || selected.enrollment.name != wanted {
        return Ok(selected);
    }
    Err(CliError::invalid(format!("{wanted:?} is the name of a current machine and of a revoked one")).hint(format!(
        "Give an id instead. Current: {}. Revoked: {}.",
        id.short(),
        revoked.join(", ")
    )))
}
